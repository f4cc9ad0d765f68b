//! What `QueueAt`, `Node::change_queue`, release 0.3, the overview and the metrics see of a replicated queue.

use dchan_core::Namespace;
use dchan_local_queue::internal::{Answer, QUEUES, Request, Timeouts, ask_only};

use super::*;
use crate::{
    JobState, QueueChange, QueueError,
    overview::{Act, Action},
};

fn name() -> Namespace {
    Namespace::new("q").unwrap()
}

#[tokio::test]
async fn only_the_leader_reports_a_queue_beside_its_own_of_that_name() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(4).founders(3).data_dir(dir.path()).await;
    let queue = cluster.node(CLIENT).jobs("q").await.unwrap();
    let (leader, client) = (cluster.node(leader(&cluster, &queue).await), cluster.node(CLIENT));
    let own = leader.local_queue::<u32>("q").await.unwrap();
    let mut ids = vec![own.push(0).await.unwrap()];
    for n in 1..3 {
        ids.push(queue.push(n).await.unwrap().id());
    }
    for founder in FOUNDERS.map(|at| cluster.node(at)) {
        let status = client.queues_at(founder.id()).try_status().await.unwrap();
        let seen = Vec::from_iter(status.iter().map(|one| (one.is_replicated, one.jobs.waiting)));
        let leads = founder.id() == leader.id();
        assert_eq!(seen, if leads { vec![(false, 1), (true, 2)] } else { Vec::new() });
        let text = founder.metrics().to_prometheus();
        for series in ["{namespace=\"q\"} 1\n", "{namespace=\"q\",replicated=\"true\"} 2\n"] {
            assert_eq!(text.contains(&format!("dchan_waiting_jobs{series}")), leads, "{text}");
        }
    }
    let (at, mut last) = (client.queues_at(leader.id()), None);
    for (n, id) in ids.iter().enumerate() {
        last = at.try_jobs(&name(), JobState::Waiting, last.as_ref(), 1).await.unwrap().pop();
        assert_eq!(last.as_ref().map(|job| job.id), Some(*id));
        assert_eq!(at.excerpt(&name(), *id).await, Ok(Some(n.to_string())));
    }

    let timeouts = Timeouts { silence: LONG, total: LONG };
    let as_old =
        async |request| ask_only(&client, leader.id(), QUEUES, request, timeouts).await.unwrap();
    let Answer::Status(all) = as_old(Request::Status).await else {
        panic!("no status")
    };
    assert_eq!(Vec::from_iter(all.iter().map(|one| one.jobs.waiting)), [3]);
    let change = QueueChange::Discard(Some(ids[2]));
    assert!(matches!(as_old(Request::Change { queue: name(), change }).await, Answer::Changed(1)));

    let changed = client.change_queue(&name(), QueueChange::DiscardAll(None)).await;
    assert_eq!(changed.into_iter().map(|(_, jobs)| jobs.unwrap()).sum::<usize>(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_overview_keeps_failed_jobs_during_an_election_and_retries_them_after_it() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    queue.push(7).await.unwrap();
    next(&mut worker).await.refuse("no such user");
    let mut overview = cluster.node(CLIENT).overview();
    Wait::at_most(LONG)
        .until_async("it has failed", async || queue.counts().await.unwrap().failed == 1)
        .await;
    overview.next().await;
    cluster.kill(leader(&cluster, &queue).await).await;
    for _ in 0..5 {
        let row = overview.next().await.channels.remove(0);
        assert_eq!((row.replicated, row.failed, &*row.reasons[0].jobs[0].job), (true, 1, "7"));
    }
    let failed = overview.next().await.channels.remove(0).reasons.remove(0);
    let said = overview
        .act(&Action::reason(Act::Retry, "q", &failed.reason, &failed.jobs[0].id))
        .await;
    assert!(said.unwrap().starts_with("1 job requeued."));
    assert_eq!(*next(&mut worker).await, 7);
}

#[tokio::test(start_paused = true)]
async fn running_a_job_now_keeps_its_attempts_and_its_expiry() {
    let (cluster, queue) = start().await;
    let overview = cluster.node(CLIENT).overview();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let fresh = queue.push(0).after(HOUR).await.unwrap().id();
    overview.act(&Action::job(Act::RunNow, "q", &fresh.to_string())).await.unwrap();
    next(&mut worker).await.done();

    let id = queue.push(1).expires_after(2 * HOUR).await.unwrap().id();
    next(&mut worker).await.retry_in(HOUR);
    reaches(&queue, id, JobStatus::Delayed).await;
    let action = Action::job(Act::RunNow, "q", &id.to_string());
    overview.act(&action).await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!(job.attempt(), 2);
    assert!(queue.jobs(JobState::Running, None, 1).await.unwrap()[0].expires_in.is_some());

    job.refuse("no");
    reaches(&queue, id, JobStatus::Failed).await;
    assert!(overview.act(&action).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_no_change_is_confirmed_and_no_queue_is_empty() {
    let (cluster, _queue) = start().await;
    for at in [0, 1] {
        cluster.kill(at).await;
    }
    let (client, survivor) = (cluster.node(CLIENT), cluster.node(2));
    let changed = client.change_queue(&name(), QueueChange::Pause).await;
    assert!(
        changed.iter().any(|(_, made)| matches!(made, Err(QueueError::NoQuorum(_)))),
        "{changed:?}"
    );
    let status = client.queues_at(survivor.id()).try_status().await;
    assert!(matches!(status, Err(QueueError::NoQuorum(_))), "{status:?}");
    let knows_none = async || !survivor.metrics().replica.unwrap().has_leader;
    Wait::at_most(LONG).until_async("the metrics show no leader", knows_none).await;
    let troubles = client.overview().next().await.troubles;
    assert!(troubles.iter().any(|trouble| trouble.kind == "queues-no-leader"), "{troubles:?}");
}

#[tokio::test(start_paused = true)]
async fn silent_founders_are_not_taken_for_a_cluster_without_queues() {
    let cluster = Cluster::start(4).founders(3).await;
    let client = cluster.node(CLIENT);
    cluster.isolate(0);
    assert_eq!(crate::internal::has_replicated_queues(&client).await, Ok(false));
    cluster.isolate(CLIENT);
    let answer = crate::internal::has_replicated_queues(&client).await;
    assert!(matches!(answer, Err(QueueError::NoQuorum(_))), "{answer:?}");
    let changed = client.change_queue(&name(), QueueChange::Pause).await;
    assert!(changed.iter().any(|(_, made)| made.is_err()), "{changed:?}");
}

#[tokio::test(start_paused = true)]
async fn the_oldest_job_is_the_one_that_has_been_ready_for_the_longest_time() {
    let (cluster, queue) = start().await;
    // The first job becomes ready last, and the one with the highest priority in between.
    queue.push(0).after(2 * LONG).await.unwrap();
    queue.push(1).await.unwrap();
    tokio::time::sleep(LONG).await;
    queue.push(2).priority(crate::Priority::High).await.unwrap();
    tokio::time::sleep(2 * LONG).await;
    let snapshot = cluster.node(CLIENT).overview().next().await;
    let oldest = snapshot.channels.iter().find_map(|channel| channel.oldest).unwrap();
    assert!((179.0..190.0).contains(&oldest), "{oldest}");
}
