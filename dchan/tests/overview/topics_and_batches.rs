//! Topics and batches in the snapshot and in the metrics.

use std::time::Duration;

use dchan::{
    JobId, JobStatus, Node,
    overview::{Act, Action},
    testing::Cluster,
};

use super::{channel, trouble, until};

fn assert_samples(node: &Node, samples: &[&str]) {
    let text = node.metrics().to_prometheus();
    for sample in samples {
        assert!(text.lines().any(|line| line == *sample), "{sample} is not in:\n{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn events_that_are_missed_or_have_no_subscriber_are_shown() {
    let cluster = Cluster::start(2).founders(1).await;
    let node = cluster.node(1);
    // These patterns come first in the alphabet, and are more than a report lists.
    let mut stats = node.jobs::<u32>("stats").at_most(1);
    for number in 0..25 {
        stats = stats.subscribe(format!("cart.{number}"));
    }
    stats.subscribe("order.*").may_miss().await.unwrap();

    for topic in ["order.placed", "order.placed", "order.placed", "oder.paid"] {
        node.topic::<u32>(topic).await.unwrap().publish(7).await.unwrap();
    }

    let mut overview = node.overview();
    let problem = trouble(&mut overview, "no-subscriber").await;
    assert_eq!(problem.what, "1 event of oder.paid had no subscriber");

    let dispatch = channel(&overview.next().await, "stats").unwrap().dispatch;
    assert_eq!((dispatch.subscriptions.len(), dispatch.subscription_count), (20, 26));
    let last = dispatch.subscriptions.last().unwrap();
    assert_eq!((&*last.pattern, last.may_miss, last.missed), ("order.*", true, 2));

    let samples = [
        r#"dchan_publishes_total{topic="order.placed"} 3"#,
        r#"dchan_publishes_unrouted_total{topic="order.placed"} 0"#,
        r#"dchan_publishes_unrouted_total{topic="oder.paid"} 1"#,
        r#"dchan_jobs_pushed_total{namespace="stats",replicated="true"} 1"#,
        r#"dchan_subscriptions{namespace="stats",replicated="true"} 26"#,
        r#"dchan_missed_events{namespace="stats",replicated="true"} 2"#,
    ];
    assert_samples(&cluster.node(0), &samples);
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_nobody_closes_is_found_among_many() {
    let cluster = Cluster::start(2).founders(1).await;
    let node = cluster.node(1);
    let mails = node.jobs::<u32>("mails").await.unwrap();
    for number in 1..=25 {
        mails.push(0).batch(JobId(number)).await.unwrap();
    }

    let import = JobId(100);
    let rows = node.jobs::<u32>("rows").await.unwrap();
    rows.push_all(0..3).batch(import).await.unwrap();
    let mut worker = node.worker::<u32>("rows").await.unwrap();
    worker.recv().await.unwrap().unwrap().refuse("no price");
    for _ in 0..2 {
        assert!(worker.recv().await.unwrap().unwrap().done().await);
    }

    let mut overview = node.overview();
    let row = until(&mut overview, |seen| seen.batches.get(20).cloned()).await;
    assert_eq!((&*row.queue, row.total, row.done, row.failed), ("rows", 3, 2, 1));
    assert!(row.idle.is_some() && !row.abandoned, "{row:?}");
    assert_eq!(overview.next().await.batch_count, 26);

    let hour = Duration::from_secs(3600);
    cluster.skip(hour).await;
    let problem = trouble(&mut overview, "batch-open").await;
    assert_eq!(problem.todo, format!("Close it, or run `dchan batch {import} --forget`."));
    let metrics = cluster.node(0).metrics().replica.unwrap().leader.unwrap();
    assert!(metrics.oldest_idle_batch >= hour, "{metrics:?}");

    mails.push(0).after_batch(import).await.unwrap();
    let troubles = node.overview().next().await.troubles;
    assert!(troubles.iter().all(|one| one.kind != "batch-open"), "{troubles:?}");
    let samples = [
        r#"dchan_batches{state="unfinished"} 25"#,
        r#"dchan_batches{state="ended"} 1"#,
        "dchan_oldest_idle_batch_seconds 0",
    ];
    assert_samples(&cluster.node(0), &samples);
}

#[tokio::test(start_paused = true)]
async fn a_follow_up_cannot_be_run_before_its_batch_ends() {
    let cluster = Cluster::start(1).founders(1).await;
    let rows = cluster.node(0).jobs::<u32>("rows").await.unwrap();
    rows.push(1).batch(JobId(1)).await.unwrap();
    let follow_up = rows.push(2).after_batch(JobId(1)).await.unwrap().id();

    let mut overview = cluster.node(0).overview();
    let run_now = Action::job(Act::RunNow, "rows", &follow_up.to_string());
    let error = overview.act(&run_now).await.unwrap_err();
    assert!(error.to_string().contains("batch"), "{error}");

    let snapshot = overview.next().await;
    assert_eq!(channel(&snapshot, "rows").unwrap().later, Some(1));
    assert!(snapshot.batches[0].closed);
}

#[tokio::test(start_paused = true)]
async fn a_follow_up_of_an_incomplete_batch_is_run_only_by_its_id() {
    let cluster = Cluster::start(1).founders(1).await;
    let rows = cluster.node(0).jobs::<u32>("rows").await.unwrap();
    let member = rows.push(1).batch(JobId(1)).await.unwrap().id();
    let follow_up = rows.push(2).after_batch(JobId(1)).await.unwrap().id();
    rows.cancel(member).await.unwrap();

    let mut overview = cluster.node(0).overview();
    let failed = trouble(&mut overview, "failed").await;
    assert!(failed.todo.contains("A retry by its own id"), "{failed:?}");

    let row = channel(&overview.next().await, "rows").unwrap().reasons.remove(0);
    assert_eq!(serde_json::json!(row.jobs[0])["cause"], "incomplete_batch");
    let retry_all = Action::shown(Act::RetryShown, "rows", &row.reason, &row.cursor);
    let error = overview.act(&retry_all).await.unwrap_err();
    assert!(error.to_string().contains("incomplete batches"), "{error}");

    overview
        .act(&Action::job(Act::Retry, "rows", &follow_up.to_string()))
        .await
        .unwrap();
    assert_eq!(rows.state(follow_up).await.unwrap(), JobStatus::Waiting);
}
