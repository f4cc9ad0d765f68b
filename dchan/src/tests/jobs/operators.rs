//! What `Node::queues`, `Node::change_queue`, the overview and the metrics see of a queue.

use dchan_core::Namespace;

use super::*;
use crate::{
    JobState, QueueChange, QueueError,
    overview::{Act, Action},
};

fn name() -> Namespace {
    Namespace::new("q").unwrap()
}

#[tokio::test(start_paused = true)]
async fn any_node_lists_the_queues_with_their_status() {
    let cluster = Cluster::start(4).founders(3).await;
    let client = cluster.node(CLIENT);
    assert_eq!(client.queues().await, Ok(Vec::new()));

    let opening = client.jobs::<u32>("videos").attempts(3).retry_after(SECOND..=HOUR);
    opening.at_most(9).await.unwrap().pause().await.unwrap();
    let mails = client.jobs::<u32>("mails").await.unwrap();
    mails.push(1).await.unwrap();
    mails.push(2).after(HOUR).await.unwrap();

    for at in 0..4 {
        let queues = cluster.node(at).queues().await.unwrap();
        let [mails, videos] = &queues[..] else {
            panic!("{queues:?}")
        };

        assert_eq!((mails.name.as_str(), videos.name.as_str()), ("mails", "videos"));
        assert_eq!((mails.jobs.waiting, mails.jobs.delayed), (1, 1));
        assert_eq!((mails.is_paused, videos.is_paused), (false, true));
        assert_eq!((mails.at_most, videos.at_most), (None, Some(9)));
        assert_eq!((mails.attempts, videos.attempts), (15, 3));
        assert_eq!(mails.retry_after, SECOND..=600 * SECOND);
        assert_eq!(videos.retry_after, SECOND..=HOUR);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_leader_reports_and_changes_a_queue() {
    let (cluster, queue) = start().await;
    queue.push_all([1, 2]).await.unwrap();
    let leader = leader(&cluster, &queue).await;

    for at in FOUNDERS {
        let text = cluster.node(at).metrics().to_prometheus();
        let series = "dchan_waiting_jobs{namespace=\"q\",replicated=\"true\"} 2\n";
        assert_eq!(text.contains(series), at == leader, "{text}");
    }

    let changed = cluster.node(CLIENT).change_queue(&name(), QueueChange::DiscardAll(None)).await;
    assert_eq!(Vec::from_iter(changed.into_iter().map(|(_, jobs)| jobs)), [Ok(2)]);
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_offers_every_feature_while_one_founder_is_down() {
    for down in FOUNDERS {
        let (cluster, queue) = start().await;
        let node = cluster.node(CLIENT);
        let delayed = queue.push(1).after(HOUR).await.unwrap().id();
        cluster.kill(down).await;

        assert_eq!(queue.select().run_now().await, Ok(1));
        assert_eq!(queue.state(delayed).await, Ok(JobStatus::Waiting));

        let in_2099 = std::time::UNIX_EPOCH + 129 * 365 * 24 * HOUR;
        queue.push(2).at(in_2099).await.unwrap();
        queue.push(3).attempts(3).await.unwrap();
        node.jobs::<u32>("q").at_most(1000).subscribe("order.*").await.unwrap();

        let status = node.queues().await.unwrap().remove(0);
        assert_eq!((status.jobs.waiting, status.jobs.delayed), (2, 1));
        assert_eq!((status.at_most, status.subscriptions), (Some(1000), 1));
    }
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
        assert_eq!((row.failed, &*row.reasons[0].jobs[0].job), (1, "7"));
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
    let status = client.queues().await;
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
