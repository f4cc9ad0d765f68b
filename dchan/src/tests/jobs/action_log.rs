//! The leader's log of who has changed jobs.

use tokio::time::sleep;
use tracing::Level;

use super::{captured_log::Log, *};
use crate::internal::queue_client;

const MINUTE: Duration = Duration::from_secs(60);

/// Adds up the jobs that these lines count.
fn count_jobs(lines: &[String]) -> usize {
    let counts = lines.iter().map(|line| {
        let (_, rest) = line.split_once(" jobs=").unwrap();
        rest.split(' ').next().unwrap().parse::<usize>().unwrap()
    });
    counts.sum()
}

#[tokio::test(start_paused = true)]
async fn each_change_of_a_single_job_is_logged_with_its_id_unless_it_changes_nothing() {
    let (log, _subscriber) = Log::capture_up_to(Level::INFO);
    let (cluster, queue) = start().await;
    let failed = queue.push(0).await.unwrap().id();
    next(&mut worker(&cluster.node(WORKER), 1).await).await.refuse("no");
    reaches(&queue, failed, JobStatus::Failed).await;
    let delayed = queue.push_all(1..4).after(HOUR).await.unwrap();

    let node = cluster.node(CLIENT);
    for _ in 0..2 {
        queue.retry(failed).await.unwrap();
        queue.discard(delayed[0]).await.unwrap();
        queue.cancel(delayed[1]).await.unwrap();
        queue_client(&node).run_now(queue.name(), delayed[2]).await.unwrap();
    }

    let lines = log.lines_with("dchan::actions");
    let expected = [
        ("retried", failed),
        ("discarded", delayed[0]),
        ("cancelled", delayed[1]),
        ("run now", delayed[2]),
    ];
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, (done, id)) in lines.iter().zip(expected) {
        assert!(line.contains(&format!("jobs {done}: id {id} queue=\"q\" jobs=1")), "{line}");
        assert!(line.contains(node.addr().as_str()), "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_cancellations_is_counted_in_few_lines_and_hides_no_discard() {
    const QUEUES: usize = 20;
    const JOBS: u32 = 50;
    let (log, _subscriber) = Log::capture_up_to(Level::INFO);
    let (cluster, queue) = start().await;

    for name in 0..QUEUES {
        let busy = cluster.node(CLIENT).jobs::<u32>(&format!("busy-{name}")).await.unwrap();
        let ids = busy.push_all(0..JOBS).await.unwrap();
        futures::future::try_join_all(ids.iter().map(|id| busy.cancel(*id)))
            .await
            .unwrap();
    }
    let id = queue.push(0).await.unwrap().id();
    queue.discard(id).await.unwrap();
    assert_eq!(log.lines_with(&format!("jobs discarded: id {id}")).len(), 1);

    // No further command has to wake the leader.
    sleep(MINUTE + SECOND).await;
    let lines = log.lines_with("jobs cancelled");
    assert_eq!(lines.len(), 16 * 6 + 1);
    assert_eq!(count_jobs(&lines), QUEUES * JOBS as usize);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_stops_logs_what_it_has_held_back() {
    let (log, _subscriber) = Log::capture_up_to(Level::INFO);
    let (cluster, queue) = start().await;
    let ids = queue.push_all(0..10).await.unwrap();
    for id in &ids {
        queue.discard(*id).await.unwrap();
    }

    cluster.node(leader(&cluster, &queue).await).shutdown().await.unwrap();
    let lines = log.lines_with("jobs discarded");
    assert_eq!((lines.len(), count_jobs(&lines)), (6, 10), "{lines:#?}");
    assert!(ids.iter().all(|id| lines.concat().contains(&id.to_string())), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_deletion_is_logged_with_the_jobs_that_it_has_discarded() {
    let (log, _subscriber) = Log::capture_up_to(Level::INFO);
    let (cluster, queue) = start().await;
    queue.push_all(0..3).await.unwrap();
    queue_client(&cluster.node(CLIENT)).delete(queue.name()).await.unwrap();

    let lines = log.lines_with("dchan::actions");
    let [jobs, deletion] = &lines[..] else {
        panic!("{lines:#?}")
    };
    assert!(jobs.contains("jobs discarded") && jobs.contains("jobs=3"), "{jobs}");
    assert!(deletion.contains("queue deleted"), "{deletion}");
}
