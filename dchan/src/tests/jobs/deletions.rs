//! Deletions of queues, also of those that are in use.

use dchan_core::Namespace;
use tokio::time::sleep;

use super::*;
use crate::{JobState, PushError, QueueError, QueueStatus, every, internal::queue_client};

const MILLISECOND: Duration = Duration::from_millis(1);

async fn delete(node: &Node) -> Result<usize, String> {
    let deleted = queue_client(node).delete(&Namespace::new("q").unwrap()).await;
    deleted.map_err(|error| error.to_string())
}

async fn status(node: &Node) -> Option<QueueStatus> {
    queue_client(node).status(&Namespace::new("q").unwrap()).await.unwrap()
}

#[track_caller]
fn assert_told<T: std::fmt::Debug>(error: &PushError<T>) {
    let is_told =
        matches!(error, PushError::Refused { reason, .. } if reason.contains("was deleted"));
    assert!(is_told, "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_handle_deletes_its_queue_with_all_that_it_has_once_no_job_runs() {
    let cluster = Cluster::start(2).founders(1).await;
    let node = cluster.node(1);
    let queue = node.jobs::<u32>("q").attempts(3).at_most(5).subscribe("t").await.unwrap();
    queue.schedule("s", every(HOUR), 0).await.unwrap();
    let first = queue.push(1).await.unwrap().id();
    queue.push(2).await.unwrap();
    queue.push(3).after(HOUR).await.unwrap();

    let mut worker = worker(&node, 1).await;
    let running = next(&mut worker).await;
    queue.pause().await.unwrap();
    let before = status(&node).await;
    let refusal = queue.delete().await;
    assert!(matches!(&refusal, Err(QueueError::Refused(why)) if why.contains("workers have jobs")));
    assert_eq!(status(&node).await, before);

    running.done();
    reaches(&queue, first, JobStatus::Done).await;
    assert_eq!(queue.delete().await, Ok(2));
    assert_eq!(node.queues().await, Ok(Vec::new()));
    assert_eq!(queue.delete().await, Ok(0));

    // A push creates the queue again, and nothing of the old one is left.
    queue.push(4).await.unwrap();
    assert_eq!(*next(&mut worker).await, 4);
    let new = status(&node).await.unwrap();
    assert_eq!((new.attempts, new.at_most, new.schedules, new.subscriptions), (15, None, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_is_refused_for_a_waiting_producer_changes_nothing() {
    let cluster = Cluster::start(2).founders(1).await;
    let operator = cluster.node(0);
    let queue = cluster.node(1).jobs::<u32>("q").at_most(5).subscribe("t").await.unwrap();
    queue.schedule("s", every(HOUR), 0).await.unwrap();
    let pushing = tokio::spawn(queue.push_all(0..100).wait_for_room().into_future());
    sleep(SECOND).await;
    let before = status(&operator).await;

    let error = delete(&operator).await.unwrap_err();
    assert!(error.ends_with("stop its producers first"), "{error}");
    sleep(SECOND).await;
    assert_eq!(status(&operator).await, before);

    let mut contents = Vec::new();
    for job in queue.jobs(JobState::Waiting, None, 100).await.unwrap() {
        contents.push(queue.read(job.id).await.unwrap().unwrap());
    }
    assert_eq!(contents, [0, 1, 2, 3, 4]);

    pushing.abort();
    sleep(SECOND).await;
    assert_eq!(delete(&operator).await, Ok(5));
    assert_eq!(status(&operator).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_producer_that_stalls_is_told_of_the_deletion() {
    // It stalls before its grant of room arrives, with that grant, and after its push.
    for stalls_after in [5, 15, 25] {
        let cluster = Cluster::start(2).founders(1).await;
        let operator = cluster.node(0);
        let queue = cluster.node(1).jobs::<u32>("q").at_most(5).await.unwrap();
        let first = queue.push(0).await.unwrap().id();
        let pushing = tokio::spawn(queue.push_all(1..100).wait_for_room().into_future());
        sleep(SECOND).await;

        cluster.delay(10 * MILLISECOND..11 * MILLISECOND);
        operator.jobs::<u32>("q").await.unwrap().cancel(first).await.unwrap();
        sleep(stalls_after * MILLISECOND).await;
        cluster.isolate(1);
        sleep(SECOND).await;
        delete(&operator).await.unwrap();
        cluster.reconnect(1);

        assert_told(&pushing.await.unwrap().unwrap_err().errors[0]);
        assert_eq!(status(&operator).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_push_that_does_not_wait_creates_its_queue() {
    let cluster = Cluster::start(2).founders(1).await;
    let node = cluster.node(1);
    let queue = node.jobs::<String>("q").at_most(5).await.unwrap();
    delete(&node).await.unwrap();

    for job in ["small".to_owned(), "large".repeat(300_000)] {
        let error = queue.push(job.clone()).wait_for_room().await.unwrap_err();
        assert_told(&error);
        let error = queue.push_all([job.clone(), job]).wait_for_room().await.unwrap_err();
        assert_told(&error.errors[0]);
        assert_eq!(status(&node).await, None);
    }

    queue.push("plain".into()).await.unwrap();
    queue.push("patient".into()).wait_for_room().await.unwrap();
    assert_eq!(queue.counts().await.unwrap().waiting, 2);
}

/// With so many producers, the entry of the deletion has pushes too.
#[tokio::test(start_paused = true)]
async fn a_deletion_among_busy_producers_counts_each_confirmed_job() {
    const NODES: usize = 9;
    const PUSHES: usize = 60;

    for waits_for_room in [false, true] {
        let cluster = Cluster::start(NODES).founders(3).await;
        let operator = cluster.node(0);
        let mut queues = Vec::new();
        for at in 1..NODES {
            queues.push(cluster.node(at).jobs::<u32>("q").at_most(1000).await.unwrap());
        }
        cluster.delay(2 * MILLISECOND..8 * MILLISECOND);

        let producers = queues.iter().map(|queue| count_confirmed(queue, PUSHES, waits_for_room));
        let deleting = async {
            sleep(200 * MILLISECOND).await;
            delete(&operator).await.unwrap()
        };
        let (confirmed, deleted) = tokio::join!(futures::future::join_all(producers), deleting);

        let left = status(&operator).await.map(|status| status.jobs.waiting);
        assert_eq!(left.is_none(), waits_for_room);
        assert_eq!(deleted + left.unwrap_or(0), confirmed.iter().sum::<usize>());
    }
}

/// Pushes so many jobs one by one, or until the queue is deleted.
async fn count_confirmed(queue: &ReplicatedQueue<u32>, jobs: usize, waits_for_room: bool) -> usize {
    for confirmed in 0..jobs {
        let push = if waits_for_room {
            queue.push(0).wait_for_room()
        } else {
            queue.push(0)
        };
        if let Err(error) = push.await {
            assert_told(&error);
            return confirmed;
        }
    }
    jobs
}

#[tokio::test(start_paused = true)]
async fn a_deletion_of_many_entries_lets_no_job_begin_and_outlasts_a_failover() {
    const JOBS: usize = 20_100;
    let (cluster, queue) = start().await;
    queue.push_all(0..JOBS as u32).await.unwrap();
    let leading = leader(&cluster, &queue).await;
    let at_leader = cluster.node(leading).jobs::<u32>("q").await.unwrap();

    // The operator is cut off after the first entry, before its answer arrives.
    cluster.delay(50 * MILLISECOND..51 * MILLISECOND);
    let operator = cluster.node(CLIENT);
    let deleting = tokio::spawn(async move { delete(&operator).await });
    let has_begun = async {
        while cluster.node(leading).metrics().replica.unwrap().leader.unwrap().queues[queue.name()]
            .waiting
            == JOBS
        {
            sleep(MILLISECOND).await;
        }
    };
    timeout(LONG, has_begun).await.unwrap();
    cluster.isolate(CLIENT);
    cluster.delay(Duration::ZERO..MILLISECOND);

    let mut worker = worker(&cluster.node(WORKER), 1).await;
    assert_eq!(at_leader.counts().await.unwrap().waiting, 100);
    cluster.restart(leading).await;
    sleep(2 * SECOND).await;
    cluster.reconnect(CLIENT);

    assert_eq!(deleting.await.unwrap(), Ok(JOBS));
    assert_eq!(status(&cluster.node(CLIENT)).await, None);
    assert_idle(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_waits_in_vain_for_a_cancelled_job_changes_nothing() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let id = queue.push(0).await.unwrap().id();
    let _never_stops = next(&mut worker).await;
    queue.push(1).after(HOUR).await.unwrap();
    queue.cancel(id).await.unwrap();

    let error = delete(&cluster.node(CLIENT)).await.unwrap_err();
    assert!(error.starts_with("a cancelled job is in the way"), "{error}");
    assert_eq!(queue.counts().await.unwrap().delayed, 1);
}
