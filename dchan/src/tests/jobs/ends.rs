//! How jobs end other than by a worker's word: cancelled, expired or replaced. And waiting for the end.

use std::future::pending;

use dchan_core::JobId;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use super::*;
use crate::{JobEnd, JobState, PushError, PushOutcome};

#[tokio::test(start_paused = true)]
async fn a_cancelled_job_that_waits_is_gone_at_once_even_if_it_is_lent_ahead() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let ids = queue.push_all([0, 1]).await.unwrap();
    let delayed = queue.push(2).after(SECOND).await.unwrap().id();
    let running = next(&mut worker).await;
    for id in [ids[1], delayed] {
        assert_eq!(queue.cancel(id).await, Ok(JobStatus::Cancelled));
        assert_eq!(queue.outcome(id).await, Ok(JobEnd::Cancelled));
    }
    running.done();
    assert_idle(&mut worker).await;
    assert_eq!(queue.cancel(ids[0]).await, Ok(JobStatus::Done));
    assert_eq!(queue.cancel(JobId(7)).await, Ok(JobStatus::Unknown));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_handler_stops_within_a_second_also_during_a_failover() {
    let (cluster, queue) = start().await;
    let (begins, mut begun) = mpsc::channel(8);
    let handler = async move |_job: Job<u32>| {
        let (_running, stopped) = tokio::sync::oneshot::channel::<()>();
        begins.try_send(stopped).unwrap();
        pending::<Result<(), &str>>().await
    };
    cluster.spawn(WORKER, cluster.node(WORKER).worker("q").run(handler));
    for kills_after in [None, Some(0), Some(1), Some(2), Some(3), Some(5), Some(8)] {
        let id = queue.push(0).await.unwrap().id();
        let stopped = timeout(LONG, begun.recv()).await.unwrap().unwrap();
        let leader = leader(&cluster, &queue).await;
        cluster.delay(SECOND / 1000..SECOND / 500);
        let killing = async {
            let Some(millis) = kills_after else {
                return;
            };
            sleep(Duration::from_millis(millis)).await;
            cluster.kill(leader).await;
        };
        let (status, ()) = tokio::join!(queue.cancel(id), killing);
        assert!(matches!(status, Ok(JobStatus::Running | JobStatus::Cancelled)), "{status:?}");
        assert!(timeout(SECOND, stopped).await.is_ok(), "killed after {kills_after:?} ms");
        assert_eq!(queue.outcome(id).await, Ok(JobEnd::Cancelled));
        if kills_after.is_some() {
            cluster.restart(leader).await;
        }
        assert!(timeout(10 * SECOND, begun.recv()).await.is_err(), "it runs again");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_job_counts_as_done_if_it_succeeds_and_never_follows_a_lost_worker() {
    let (cluster, queue) = start().await;
    let mut first = worker(&cluster.node(WORKER), 2).await;
    let ids = queue.push_all([0, 1]).await.unwrap();
    let (done, lost) = (next(&mut first).await, next(&mut first).await);
    for (id, job) in ids.iter().zip([&done, &lost]) {
        assert_eq!(queue.cancel(*id).await, Ok(JobStatus::Running));
        timeout(SECOND, job.cancelled()).await.unwrap();
    }
    done.done();
    assert_eq!(queue.outcome(ids[0]).await, Ok(JobEnd::Done));
    let mut second = worker(&cluster.node(CLIENT), 1).await;
    cluster.kill(leader(&cluster, &queue).await).await;
    cluster.kill(WORKER).await;
    assert_idle(&mut second).await;
    assert_eq!(queue.outcome(ids[1]).await, Ok(JobEnd::Cancelled));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_job_is_gone_for_everybody_while_its_worker_stops_it() {
    let (cluster, queue) = start().await;
    let node = cluster.node(WORKER);
    let mut worker = worker(&node, 1).await;
    let id = queue.push(0).group("a").unique("k").await.unwrap().id();
    let stopping = next(&mut worker).await;
    assert_eq!(queue.cancel(id).await, Ok(JobStatus::Running));

    assert_eq!(queue.counts().await, Ok(Default::default()));
    assert_eq!(queue.group("a").counts().await, Ok(Default::default()));
    assert_eq!(queue.jobs(JobState::Running, None, 9).await, Ok(Vec::new()));
    assert!(export(&node, &queue).await.unwrap().is_empty());

    // Its key goes to one of two pushes in the same entry.
    let began = Instant::now();
    let (first, second) = tokio::join!(queue.push(1).unique("k"), queue.push(2).unique("k"));
    let Ok(PushOutcome::Added(added)) = first else {
        panic!("{first:?}")
    };
    assert!(matches!(second, Ok(PushOutcome::Known { id, .. }) if id == added), "{second:?}");
    assert!(began.elapsed() < SECOND);

    // A push with its id waits for it, holds up no other push, and gives up in the end.
    let other = async {
        sleep(SECOND).await;
        timeout(SECOND, queue.push(3)).await.unwrap().unwrap();
    };
    let (refused, ()) = tokio::join!(queue.push(4).id(id), other);
    assert!(
        matches!(&refused, Err(PushError::Disk { reason, .. }) if reason.contains("cancelled")),
        "{refused:?}"
    );
    let stop = async {
        sleep(3 * SECOND).await;
        drop(stopping);
    };
    let (pushed, ()) = tokio::join!(queue.push(5).id(id), stop);
    assert_eq!(pushed.unwrap(), PushOutcome::Added(id));
    for expected in [1, 3, 5] {
        let job = next(&mut worker).await;
        assert_eq!(*job, expected);
        job.done();
    }
}

#[tokio::test(start_paused = true)]
async fn a_push_in_the_entry_of_a_cancellation_is_a_new_job() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 2).await;
    let id = queue.push(0).unique("k").await.unwrap().id();
    let _stopping = next(&mut worker).await;
    let (status, pushed) = tokio::join!(biased; queue.cancel(id), queue.push(1).unique("k"));
    assert_eq!(status, Ok(JobStatus::Running));
    assert!(matches!(pushed, Ok(PushOutcome::Added(_))), "{pushed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_push_does_not_replace_a_retried_job_that_has_taken_the_key_of_a_cancelled_one() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let failed = queue.push(0).unique("k").await.unwrap().id();
    next(&mut worker).await.refuse("no");
    reaches(&queue, failed, JobStatus::Failed).await;

    let cancelled = queue.push(1).unique("k").await.unwrap().id();
    let _stopping = next(&mut worker).await;
    queue.cancel(cancelled).await.unwrap();

    let (retried, pushed) = tokio::join!(biased; queue.retry(failed), queue.push(2).unique("k"));
    assert_eq!((retried, pushed.unwrap().id()), (Ok(true), failed));
    assert_eq!(queue.state(failed).await, Ok(JobStatus::Waiting));
}

#[tokio::test(start_paused = true)]
async fn a_deletion_waits_for_a_cancelled_job() {
    let (cluster, queue) = start().await;
    let node = cluster.node(WORKER);
    let mut worker = worker(&node, 1).await;
    let id = queue.push(0).await.unwrap().id();
    let stopping = next(&mut worker).await;
    queue.cancel(id).await.unwrap();
    let stop = async {
        sleep(SECOND).await;
        drop(stopping);
    };
    let (deleted, ()) = tokio::join!(node.replicated().client().delete(queue.name()), stop);
    assert_eq!(deleted, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn outcome_waits_across_a_failover_and_never_for_a_job_that_is_gone() {
    let (cluster, queue) = start().await;
    assert_eq!(queue.outcome(JobId(7)).await, Ok(JobEnd::Unknown));
    let mut worker = worker(&cluster.node(WORKER), 2).await;
    let ids = queue.push_all([0, 1, 2]).await.unwrap();
    let (done, refused) = (next(&mut worker).await, next(&mut worker).await);
    let waiting = futures::future::try_join_all(ids.iter().map(|id| queue.outcome(*id)));
    let ending = async {
        cluster.kill(leader(&cluster, &queue).await).await;
        sleep(LONG).await;
        queue.discard(ids[2]).await.unwrap();
        done.done();
        refused.refuse("no");
    };
    let (ends, ()) = timeout(2 * LONG, futures::future::join(waiting, ending)).await.unwrap();
    assert_eq!(ends.unwrap(), [JobEnd::Done, JobEnd::Failed("no".into()), JobEnd::Cancelled]);
}

#[tokio::test(start_paused = true)]
async fn a_job_expires_unless_it_is_running() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let ids = queue.push_all([0, 1]).expires_after(5 * SECOND).await.unwrap();
    let pushed = Instant::now();
    let delayed = queue.push(2).after(SECOND).expires_after(2 * SECOND).await.unwrap().id();
    let running = next(&mut worker).await;
    assert_eq!(queue.outcome(delayed).await, Ok(JobEnd::Expired));
    assert_eq!(queue.outcome(ids[1]).await, Ok(JobEnd::Expired));
    assert!((4 * SECOND..6 * SECOND).contains(&pushed.elapsed()), "{:?}", pushed.elapsed());
    assert_eq!(queue.state(ids[0]).await, Ok(JobStatus::Running));
    running.retry_in(Duration::ZERO);
    assert_idle(&mut worker).await;
    assert_eq!(queue.state(ids[0]).await, Ok(JobStatus::Expired));
}

#[tokio::test(start_paused = true)]
async fn replace_debounces_and_leaves_a_running_job_alone() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    let replace = |n| queue.push(n).unique("key").replace();
    let first = replace(0).after(2 * SECOND).await.unwrap().id();
    for n in 1..5 {
        sleep(SECOND).await;
        assert!(matches!(replace(n).after(2 * SECOND).await, Ok(PushOutcome::Added(_))));
    }
    assert_eq!(queue.state(first).await, Ok(JobStatus::Cancelled));
    let running = next(&mut worker).await;
    for n in [5, 6] {
        replace(n).await.unwrap();
    }
    assert!(matches!(queue.push(7).unique("key").await, Ok(PushOutcome::Known { .. })));
    assert_eq!(*running, 4);
    running.done();
    let last = next(&mut worker).await;
    assert_eq!(*last, 6);
    last.done();
    assert_idle(&mut worker).await;
    assert!(queue.push(8).replace().await.unwrap_err().to_string().contains("unique key"));
}

#[tokio::test(start_paused = true)]
async fn push_all_keeps_the_order_and_accounts_for_each_job() {
    let (cluster, queue) = start().await;
    let ids = queue.push_all(0..3000).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    for (n, id) in (0..).zip(ids) {
        let job = next(&mut worker).await;
        assert_eq!((*job, job.id()), (n, id));
        job.done();
    }
    cluster.isolate(CLIENT);
    let error = queue.push_all(0..3000).await.unwrap_err();
    assert_eq!((error.added.len(), error.errors.len() + error.unsent.len()), (0, 3000));
}

#[tokio::test(start_paused = true)]
async fn a_snooze_uses_no_attempt() {
    let (cluster, _) = start().await;
    let queue = cluster.node(CLIENT).jobs("q").attempts(1).await.unwrap();
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    queue.push(0).await.unwrap();
    let mut job = next(&mut worker).await;
    for _ in 0..20 {
        let snoozed = Instant::now();
        job.snooze(5 * SECOND);
        job = next(&mut worker).await;
        assert!(job.attempt() == 1 && snoozed.elapsed() >= 5 * SECOND, "{:?}", snoozed.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancellation_is_no_failure_of_the_job_or_its_worker() {
    let (cluster, queue) = start().await;
    let mut worker = worker(&cluster.node(WORKER), 1).await;
    for n in 0..20 {
        queue.push(n).await.unwrap();
        let job = timeout(SECOND / 2, worker.recv()).await.expect("the worker is avoided");
        let job = job.unwrap().unwrap();
        let id = job.id();
        queue.cancel(id).await.unwrap();
        job.cancelled().await;
        job.fail("it was stopped");
        assert_eq!(queue.outcome(id).await, Ok(JobEnd::Cancelled));
    }
    let text = cluster.node(WORKER).metrics().to_prometheus();
    let failures: Vec<_> =
        text.lines().filter(|line| line.contains("attempts_failed_total{")).collect();
    assert!(!failures.is_empty() && failures.iter().all(|line| line.ends_with(" 0")), "{text}");
}
