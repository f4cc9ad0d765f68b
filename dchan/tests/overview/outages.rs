//! What is shown when founders fail.

use std::time::Duration;

use dchan::{JobStatus, Node, ReplicatedQueue, overview::CopyState, testing::Cluster};
use tokio::time::sleep;

use super::{channel, kinds, trouble, until};

const WORKER: usize = 4;
/// After this time, all that follows from an outage is detected.
const SETTLING_TIME: Duration = Duration::from_secs(30);

async fn start() -> (Cluster, Node, ReplicatedQueue<u32>) {
    let cluster = Cluster::start(5).founders(3).await;
    let node = cluster.node(3);
    let queue = node.jobs("q").await.unwrap();
    until(&mut node.overview(), |seen| {
        (seen.copies.iter().filter(|copy| copy.votes).count() == 3).then_some(())
    })
    .await;
    (cluster, node, queue)
}

fn leader(cluster: &Cluster) -> usize {
    (0..3)
        .find(|at| cluster.node(*at).metrics().replica.unwrap().leader.is_some())
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_one_problem_until_the_founders_are_started() {
    let (cluster, node, _queue) = start().await;
    let mut overview = node.overview();
    overview.next().await;

    for (at, kind) in [(0, "copy-missing"), (1, "queues-no-leader")] {
        cluster.kill(at).await;
        for _ in 0..SETTLING_TIME.as_secs() {
            overview.next().await;
        }

        let troubles = overview.next().await.troubles;
        let [only] = &troubles[..] else {
            panic!("{troubles:#?}")
        };
        assert_eq!((&*only.kind, only.level), (kind, 2));
        assert!(
            only.includes.contains(&"silent".into()) && only.todo.starts_with("Start"),
            "{only:?}"
        );
    }

    for at in 0..2 {
        cluster.restart(at).await;
    }
    until(&mut overview, |seen| seen.troubles.is_empty().then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_has_shut_down_is_critical_once_it_is_no_restart_and_a_crash_at_once() {
    let (cluster, node, _queue) = start().await;
    let level = async || trouble(&mut node.overview(), "copy-missing").await.level;

    cluster.node(0).shutdown().await.unwrap();
    sleep(Duration::from_secs(270)).await;
    assert_eq!(level().await, 1);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(level().await, 2);

    cluster.restart(0).await;
    sleep(SETTLING_TIME).await;
    assert_eq!(kinds(&node).await, [""; 0]);

    cluster.kill(0).await;
    sleep(SETTLING_TIME).await;
    assert_eq!(level().await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_starts_without_its_lost_replica_gets_another() {
    let (cluster, node, _queue) = start().await;
    cluster.kill(0).await;
    let missing = trouble(&mut node.overview(), "copy-missing").await;
    assert!(missing.todo.starts_with("Start that node"), "{missing:?}");

    cluster.replace_disk(0).await;
    until(&mut node.overview(), |seen| {
        let voters =
            seen.copies.iter().filter(|copy| copy.votes && copy.state == CopyState::InStep);
        (voters.count() == 3 && seen.troubles.is_empty()).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn founders_that_run_without_their_replicas_need_a_recovery() {
    let (cluster, node, _queue) = start().await;
    for at in 0..2 {
        cluster.kill(at).await;
    }
    for at in 0..2 {
        cluster.replace_disk(at).await;
    }
    sleep(SETTLING_TIME).await;

    let mut overview = node.overview();
    let outage = trouble(&mut overview, "queues-no-leader").await;
    assert!(outage.todo.contains("`dchan recover`"), "{outage:?}");
    assert!(outage.why.contains("disks: node-0:7001 and node-1:7001"), "{outage:?}");
    assert_eq!(overview.next().await.troubles.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn jobs_that_a_new_leader_seeks_are_not_shown_as_running() {
    let (cluster, node, queue) = start().await;
    queue.push_all(0..4).await.unwrap();
    let last = queue.push(4).await.unwrap().id();
    let mut worker = cluster.node(WORKER).worker::<u32>("q").await.unwrap();
    let _running = worker.recv().await.unwrap().unwrap();

    // The search takes a while, because it waits for the machine of the old leader. So do the answers.
    let old = leader(&cluster);
    cluster.isolate(old);
    let (state, counts) = tokio::join!(queue.state(last), queue.counts());
    assert_eq!((state.unwrap(), counts.unwrap().running), (JobStatus::Waiting, 1));
    cluster.reconnect(old);
    sleep(SETTLING_TIME).await;

    // Nobody can know which jobs a silent worker has.
    cluster.isolate(WORKER);
    cluster.kill(leader(&cluster)).await;
    let row =
        until(&mut node.overview(), |seen| channel(seen, "q").filter(|row| row.sought > 0)).await;
    assert_eq!((row.sought, row.running, row.dispatch.running.len()), (5, Some(0), 0));
    assert_eq!(queue.counts().await.unwrap().running, 5, "a wait after a pause must not end");
}
