//! The advice for queues that are full or skip ticks. Each test follows it, and sees the problem go.

use std::time::Duration;

use dchan::{JobState, Node, PushError, QueueChange, ReplicatedQueue, every, testing::Cluster};
use dchan_jobs::internal::MEMORY_TAG;

use super::{kinds, trouble, until, until_gone};

const HOUR: Duration = Duration::from_hours(1);
/// The job that the worker refuses.
const BAD: u32 = 13;

/// Returns a queue with a bound of 5.
async fn start() -> (Cluster, Node, ReplicatedQueue<u32>) {
    let cluster = Cluster::start(1).founders(1).await;
    let node = cluster.node(0);
    let queue = node.jobs("q").at_most(5).await.unwrap();
    (cluster, node, queue)
}

async fn work(cluster: &Cluster) {
    let mut worker = cluster.node(0).worker::<u32>("q").await.unwrap();
    cluster.spawn(0, async move {
        while let Ok(Some(job)) = worker.recv().await {
            if *job == BAD {
                job.refuse("bad");
            } else {
                job.done();
            }
        }
    });
}

async fn until_advised(node: &Node, kind: &str, advice: &str) {
    until(&mut node.overview(), |seen| {
        let problem = seen.troubles.iter().find(|one| one.kind == kind)?;
        problem.todo.starts_with(advice).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_gets_the_advice_that_empties_it() {
    let (cluster, node, queue) = start().await;
    queue.push_all(0..5).await.unwrap();
    until_advised(&node, "queue-full", "Run more workers").await;
    assert_eq!(kinds(&node).await, ["queue-full"]);
    work(&cluster).await;
    cluster.drain().await.unwrap();
    until_gone(&node, "queue-full").await;

    queue.pause().await.unwrap();
    queue.push_all(0..5).await.unwrap();
    until_advised(&node, "queue-full", "Resume the queue").await;
    queue.resume().await.unwrap();
    until_gone(&node, "queue-full").await;
    cluster.drain().await.unwrap();

    for _ in 0..5 {
        let id = queue.push(BAD).await.unwrap().id();
        queue.outcome(id).await.unwrap();
    }
    assert_eq!(kinds(&node).await, ["failed"], "failed jobs fill no queue");
    queue.change(QueueChange::Discard(None)).await.unwrap();

    node.jobs::<u32>("q").rate(1, HOUR).await.unwrap();
    queue.push_all(0..5).await.unwrap();
    until_advised(&node, "queue-full", "Raise the limit `rate`").await;
    node.jobs::<u32>("q").rate(3600, HOUR).await.unwrap();
    until_gone(&node, "queue-full").await;
}

#[tokio::test(start_paused = true)]
async fn a_shortage_of_memory_gets_the_advice_that_ends_it() {
    let (cluster, node, queue) = start().await;
    node.jobs::<u32>("q").at_most(None).await.unwrap();
    let limit_memory = |bytes: u64| node.set_reserved_tag(MEMORY_TAG, Some(bytes.to_string()));
    limit_memory(8_000_000);
    let until_relieved = async || {
        until_gone(&node, "memory-full").await;
        until_gone(&node, "memory-low").await;
    };

    fill_memory(&queue, Duration::ZERO).await;
    until_advised(&node, "memory-full", "Run workers for the largest queue").await;
    work(&cluster).await;
    until_relieved().await;

    queue.pause().await.unwrap();
    fill_memory(&queue, Duration::ZERO).await;
    until_advised(&node, "memory-full", "Resume the queue").await;
    queue.resume().await.unwrap();
    until_relieved().await;

    fill_memory(&queue, HOUR).await;
    until_advised(&node, "memory-full", "Run its delayed jobs early or cancel them").await;
    queue.select().run_now().await.unwrap();
    until_relieved().await;

    fill_memory(&queue, HOUR).await;
    let full = trouble(&mut node.overview(), "memory-full").await;
    assert!(full.todo.ends_with("more memory (--max-memory)."), "{full:?}");
    limit_memory(500_000_000);
    until_relieved().await;
}

/// Pushes jobs with long keys, which stay in memory, until the founders refuse one.
async fn fill_memory(queue: &ReplicatedQueue<u32>, delay: Duration) {
    for job in 0..1000 {
        match queue.push(0).unique(format!("{job:04000}")).after(delay).await {
            Ok(_) => {}
            Err(PushError::Disk { .. }) => return,
            Err(error) => panic!("{error}"),
        }
    }
    panic!("no push was refused");
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_is_full_of_delayed_jobs_reports_its_skipped_ticks() {
    let (cluster, node, queue) = start().await;
    work(&cluster).await;
    queue.push_all(0..5).after(HOUR * 24).await.unwrap();
    queue.schedule("hourly", every(HOUR), 0).await.unwrap();
    cluster.skip(HOUR * 4).await;

    let skips = trouble(&mut node.overview(), "skips").await;
    assert!(skips.what.contains("hourly") && skips.why == "Its queue is full.", "{skips:?}");
    for kind in ["skips", "queue-full"] {
        until_advised(&node, kind, "Run its delayed jobs early or cancel them").await;
    }

    for job in queue.jobs(JobState::Delayed, None, 5).await.unwrap() {
        queue.cancel(job.id).await.unwrap();
    }
    assert_eq!(kinds(&node).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_schedule_whose_job_waits_needs_a_worker_and_no_paused_one_hides_it() {
    let (cluster, node, queue) = start().await;
    node.jobs::<u32>("q").at_most(None).await.unwrap();
    let paused: Vec<_> = (0..50).map(|number| format!("old-{number}")).collect();
    for name in &paused {
        queue.schedule(name, every(HOUR), 0).await.unwrap();
    }
    cluster.skip(HOUR * 7).await;
    for name in &paused {
        queue.pause_schedule(name).await.unwrap();
    }

    queue.schedule("hourly", every(HOUR), 0).await.unwrap();
    cluster.skip(HOUR * 5).await;
    until_advised(&node, "skips", "Run more workers").await;
    work(&cluster).await;
    until_gone(&node, "skips").await;
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_subscriber_is_to_be_unsubscribed() {
    let (_cluster, node, queue) = start().await;
    node.jobs::<u32>("q").subscribe("order.*").await.unwrap();
    let topic = node.topic::<u32>("order.paid").await.unwrap();
    for event in 0..5 {
        topic.publish(event).await.unwrap();
    }
    topic.publish(5).await.unwrap_err();

    let advice = "If it is abandoned, run `dchan jobs q --unsubscribe 'order.*'` and discard";
    until_advised(&node, "queue-full", advice).await;
    assert_eq!(kinds(&node).await, ["queue-full"]);

    assert!(queue.unsubscribe("order.*").await.unwrap());
    queue.change(QueueChange::DiscardAll(None)).await.unwrap();
    assert_eq!(kinds(&node).await, [""; 0]);
    topic.publish(5).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_set_aside_is_named_until_it_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1).founders(1).data_dir(dir.path()).await;
    let aside = dir.path().join("node-0").join("replicated").join("superseded-1");
    std::fs::create_dir_all(&aside).unwrap();
    std::fs::write(aside.join("log"), vec![0; 50 * 1024]).unwrap();

    let mut overview = cluster.node(0).overview();
    let hint = until(&mut overview, |seen| seen.hints.first().cloned()).await;
    assert!(
        hint.why.contains(&format!("{} on node-0:7001 (50.0 KiB)", aside.display())),
        "{hint:?}"
    );

    std::fs::remove_dir_all(aside).unwrap();
    assert_eq!(overview.next().await.hints, []);
}
