//! The counts of failed jobs are true, and no action changes more jobs than were shown.

use dchan::{
    ReplicatedQueue,
    overview::{Act, Action, ReasonRow},
    testing::Cluster,
};
use futures::future::try_join_all;

use super::{channel, until};

async fn start() -> (Cluster, ReplicatedQueue<String>) {
    let cluster = Cluster::start(1).founders(1).await;
    let queue = cluster.node(0).jobs("q").await.unwrap();
    (cluster, queue)
}

/// Refuses so many jobs, each with its content as the reason.
async fn refuse(cluster: &Cluster, jobs: usize) {
    let mut worker = cluster.node(0).worker::<String>("q").at_once(500).await.unwrap();
    for _ in 0..jobs {
        let job = worker.recv().await.unwrap().unwrap();
        let reason = String::clone(&job);
        job.refuse(reason);
    }
}

/// Waits until so many jobs have failed, and returns the rows that `dchan top --once` would show.
async fn rows(cluster: &Cluster, failed: u64) -> Vec<ReasonRow> {
    let mut overview = cluster.node(0).overview();
    until(&mut overview, |seen| channel(seen, "q").filter(|row| row.failed == failed)).await;

    loop {
        let snapshot = overview.next().await;
        if !overview.is_warming_up() {
            return channel(&snapshot, "q").unwrap().reasons;
        }
    }
}

async fn act(cluster: &Cluster, action: &Action) -> String {
    let result = cluster.node(0).overview().act(action).await;
    result.unwrap_or_else(|error| format!("Error: {error}"))
}

fn shown(act: Act, row: &ReasonRow) -> Action {
    Action::shown(act, "q", &row.reason, &row.cursor)
}

#[tokio::test(start_paused = true)]
async fn all_jobs_are_counted_behind_any_number_of_rare_reasons() {
    let (cluster, queue) = start().await;
    let rare = (1..=200).map(|len| "a".repeat(len));
    let frequent = (0..20_100).map(|job| format!("order {job} got {}", [401, 410, 503][job % 3]));
    try_join_all(rare.chain(frequent).map(|job| queue.push(job).into_future()))
        .await
        .unwrap();
    refuse(&cluster, 20_300).await;

    let before = rows(&cluster, 20_300).await;
    for (row, status) in before[..3].iter().zip([401, 410, 503]) {
        assert_eq!(row.reason, format!("order <*> got {status}"));
        assert_eq!(row.count, 6700);
    }

    // The maximum holds by itself, as it must for jobs that fail in the millisecond of the count, and across entries.
    let mut smaller = before[0].clone();
    smaller.cursor = smaller.cursor.replacen("6700", "6699", 1);
    assert_eq!(act(&cluster, &shown(Act::DiscardShown, &smaller)).await, "6699 jobs discarded.");

    let up_to_newest = Action::reason(Act::Discard, "q", &before[1].reason, &before[1].jobs[0].id);
    assert_eq!(act(&cluster, &up_to_newest).await, "6700 jobs discarded.");
    assert_eq!(rows(&cluster, 6901).await[0].reason, "order <*> got 503");
}

#[tokio::test(start_paused = true)]
async fn later_failures_are_spared_even_if_the_newest_job_fails_again() {
    let (cluster, queue) = start().await;
    for _ in 0..3 {
        queue.push("no ink".into()).await.unwrap();
    }
    refuse(&cluster, 3).await;
    let row = rows(&cluster, 3).await.remove(0);

    queue.push("no ink".into()).await.unwrap();
    assert_eq!(
        act(&cluster, &Action::job(Act::Retry, "q", &row.jobs[0].id)).await,
        "1 job requeued."
    );
    refuse(&cluster, 2).await;
    assert_eq!(rows(&cluster, 4).await[0].count, 4);

    let discard = shown(Act::DiscardShown, &row);
    assert_eq!(act(&cluster, &discard).await, "2 jobs discarded.");
    assert_eq!(act(&cluster, &discard).await, "Error: these jobs are retried or discarded already");
}

#[tokio::test(start_paused = true)]
async fn a_row_changes_only_the_jobs_that_it_has_counted() {
    let (cluster, queue) = start().await;
    for order in 0..2 {
        for status in [401, 503] {
            queue.push(format!("order {order}: status {status}")).await.unwrap();
        }
    }
    refuse(&cluster, 4).await;
    let before = rows(&cluster, 4).await;
    assert_eq!(before[0].reason, "order <*>: status 401");

    queue.push("order 7: status 401".into()).await.unwrap();
    refuse(&cluster, 1).await;
    assert_eq!(rows(&cluster, 5).await[0].count, 3);

    let mut altered = before[0].clone();
    altered.cursor += " 3";
    let refusal = act(&cluster, &shown(Act::DiscardShown, &altered)).await;
    assert_eq!(refusal, "Error: the cursor is invalid");

    assert_eq!(act(&cluster, &shown(Act::DiscardShown, &before[0])).await, "2 jobs discarded.");
    assert_eq!(act(&cluster, &shown(Act::RetryShown, &before[1])).await, "2 jobs requeued.");
    assert_eq!(rows(&cluster, 1).await[0].reason, "order 7: status 401");
}

#[tokio::test(start_paused = true)]
async fn a_group_beside_a_cursor_is_refused_and_not_ignored() {
    let (cluster, queue) = start().await;
    queue.push("no ink".into()).await.unwrap();
    refuse(&cluster, 1).await;

    let mut discard = shown(Act::DiscardShown, &rows(&cluster, 1).await[0]);
    discard.group = Some("acme".into());
    assert!(act(&cluster, &discard).await.contains("expected only `reason` with `cursor`"));
}
