//! Jobs of queues, whose leader changes, and the last calls of a node that shuts down.

use std::{
    future::{pending, ready},
    time::Duration,
};

use futures::FutureExt;
use tokio::time::{Instant, sleep, timeout};

use super::{
    cluster::{Cluster, remove},
    jobs::{next, soon},
    lending::{job, lender, loan_of, outcomes, send},
};
use crate::{
    JobId, Namespace, Node, Worker,
    base::retry::Failure,
    internal::{
        EncodedJob, FencedOutcome, FinalCalls, JobOutcome, JobState, NodeService, QueueHost,
        QueueSender,
    },
};

const SECOND: Duration = Duration::from_secs(1);
const DONE: JobState = JobState::Over(JobOutcome::Done);
const RETURNED: JobState = JobState::Over(JobOutcome::Returned);

fn number(id: u128) -> EncodedJob {
    job(id, &7u64)
}

/// Lends a job, whose stamp is its fence, and waits until it has arrived.
async fn lend(queue: &QueueSender, job: EncodedJob, fence: u64) {
    assert!(soon("room", queue.has_room()).await);
    let loan = loan_of(&job, fence);
    queue.lend_fenced(job, loan, None);
    sleep(SECOND).await;
}

/// Raises the fence of `at`, and asks for the jobs 1 to 4 with the stamp 1.
async fn ask(leader: &Node, at: &Node, fence: u64) -> Vec<(u128, JobState)> {
    let jobs = [1, 2, 3, 4].map(|id| (JobId(id), 1));
    let found = QueueHost(leader).fence_and_find(at.id(), fence, &jobs).await.unwrap();
    found.into_iter().map(|(id, _, state)| (id.0, state)).collect()
}

async fn gets_nothing<T: serde::de::DeserializeOwned + Send>(worker: &mut Worker<T>) {
    assert!(timeout(60 * SECOND, worker.recv()).await.is_err(), "a job has begun");
}

#[tokio::test(start_paused = true)]
async fn a_job_of_an_earlier_leader_is_reported_or_never_begins() {
    // The worker is in the process of the old leader, in that of the new one, and in a third.
    for at in 0..3 {
        let cluster = Cluster::start().await;
        let ([old, new, _], at) = (cluster.nodes(), cluster.nodes()[at]);
        let mut worker = at.worker::<u64>("jobs").at_once(4).await.unwrap();
        let queue = lender(old, "jobs");
        for id in 1..=3 {
            lend(&queue, number(id), 1).await;
        }
        assert!(next(&mut worker).await.done().await);
        assert_eq!(outcomes(&queue).await, [(1, JobOutcome::Done)]);
        let _begun = next(&mut worker).await;
        assert_eq!(ask(new, at, 2).await, [(1, DONE), (2, JobState::InHand), (3, RETURNED)]);
        lend(&queue, number(4), 1).await;
        gets_nothing(&mut worker).await;
        assert_eq!(outcomes(&queue).await, [3, 4].map(|id| (id, JobOutcome::Returned)));
        let queue = lender(new, "jobs");
        lend(&queue, number(3), 2).await;
        assert_eq!(next(&mut worker).await.id(), JobId(3));
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_waits_in_an_inbox_during_a_handover_is_not_missing_afterwards() {
    let Cluster { a: old, b: new, c: at, .. } = Cluster::start().await;
    let mut worker = at.worker::<u64>("jobs").await.unwrap();
    let queue = lender(&old, "jobs");
    lend(&queue, job(1, &"no number"), 1).await;
    assert_eq!(ask(&old, &at, 1).await, [(1, JobState::InHand)]);

    gets_nothing(&mut worker).await;
    assert_eq!(ask(&new, &at, 2).await, [(1, RETURNED)]);
}

#[tokio::test(start_paused = true)]
async fn a_question_without_a_fence_stops_no_job() {
    let Cluster { a: leader, b: at, .. } = Cluster::start().await;
    let mut worker = at.worker::<u64>("jobs").await.unwrap();
    let queue = lender(&leader, "jobs");
    lend(&queue, number(1), 1).await;

    assert_eq!(ask(&leader, &at, 0).await, [(1, JobState::InHand)]);
    assert_eq!(next(&mut worker).await.id(), JobId(1));
}

#[tokio::test(start_paused = true)]
async fn the_fence_holds_for_a_first_worker_that_opens_later() {
    let Cluster { a: old, b: new, c: at, .. } = Cluster::start().await;
    assert_eq!(QueueHost(&new).fence_and_find(at.id(), 2, &[]).await.unwrap(), []);
    let mut worker = at.worker::<u64>("jobs").await.unwrap();
    let queue = lender(&old, "jobs");
    lend(&queue, number(1), 1).await;
    gets_nothing(&mut worker).await;
    assert_eq!(outcomes(&queue).await, [(1, JobOutcome::Returned)]);
}

#[tokio::test(start_paused = true)]
async fn a_job_raises_the_fence_for_all_queues() {
    let Cluster { a: old, b: new, c: at, .. } = Cluster::start().await;
    let mut mails = at.worker::<u64>("mails").await.unwrap();
    let mut worker = at.worker::<u64>("jobs").await.unwrap();
    let (deposed, queue) = (lender(&old, "jobs"), lender(&new, "mails"));
    lend(&deposed, number(1), 1).await;
    lend(&queue, number(2), 2).await;
    next(&mut mails).await.done();
    gets_nothing(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn large_jobs_are_found_and_fenced() {
    let Cluster { a: old, b: new, c: other, .. } = Cluster::start().await;
    let large = |id| job(id, &"x".repeat(300_000));
    for at in [&old, &other] {
        let mut worker = at.worker::<String>("jobs").at_once(2).await.unwrap();
        let queue = lender(&old, "jobs");
        lend(&queue, large(1), 1).await;
        lend(&queue, large(2), 1).await;
        let begun = soon("a job", worker.recv()).await.unwrap().unwrap();
        assert_eq!(ask(&new, at, 1).await, [1, 2].map(|id| (id, JobState::InHand)));
        assert_eq!(ask(&new, at, 2).await, [(1, JobState::InHand), (2, RETURNED)]);
        gets_nothing(&mut worker).await;
        assert_eq!(outcomes(&queue).await, [(2, JobOutcome::Returned)]);
        begun.done();
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_sender_leaves_workers_only_the_jobs_that_they_have_begun() {
    let Cluster { a: old, b: new, c: other, .. } = Cluster::start().await;
    for at in [&old, &other] {
        let mut worker = at.worker::<u64>("jobs").at_once(3).await.unwrap();
        let queue = lender(&old, "jobs");
        for id in 1..=3 {
            lend(&queue, number(id), 1).await;
        }
        // This one waits in the router.
        send(&queue, number(4));
        let (first, second) = (next(&mut worker).await, next(&mut worker).await);
        drop(queue);
        let later = lender(&old, "jobs");
        sleep(SECOND).await;
        first.done();
        gets_nothing(&mut worker).await;
        assert_eq!(ask(&new, at, 2).await, [(1, DONE), (2, JobState::InHand), (3, RETURNED)]);
        second.fail("no paper");
        let failed = JobOutcome::Failed(Failure::Failed("no paper".into(), None));
        assert_eq!(
            ask(&new, at, 2).await,
            [(1, DONE), (2, JobState::Over(failed.clone())), (3, RETURNED)]
        );
        let newest = QueueHost(at).fenced_outcomes(1);
        let read = |it: &FencedOutcome| (it.id, it.stamp, it.outcome());
        assert_eq!(newest.iter().map(read).collect::<Vec<_>>(), [(JobId(2), 1, failed)]);
        // All slots are free again.
        let mut begun = Vec::new();
        for id in 5..=7 {
            lend(&later, number(id), 2).await;
            begun.push(next(&mut worker).await);
        }
        begun.into_iter().for_each(|job| drop(job.done()));
    }
    sleep(60 * SECOND).await;
    assert!(old.inner().routers_of(&Namespace::new("jobs").unwrap()).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_process_that_does_not_answer_is_an_error() {
    let Cluster { network, list, a: leader, b: at, .. } = Cluster::start().await;
    assert_eq!(ask(&leader, &at, 1).await, []);
    network.partition(leader.addr(), at.addr());
    for _ in 0..20 {
        assert!(QueueHost(&leader).fence_and_find(at.id(), 2, &[]).await.is_err());
    }
    let process = remove(&list, &at).boot;
    assert!(QueueHost(&leader).has_ended(at.id(), process));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_shuts_down_reports_its_running_job_and_loses_no_worker() {
    let Cluster { a: old, b: new, c: other, .. } = Cluster::start().await;
    let queue = lender(&old, "jobs");
    let mut there = other.worker::<u64>("jobs").await.unwrap();
    lend(&queue, number(1), 1).await;
    let _running_there = next(&mut there).await;
    let mut here = old.worker::<u64>("jobs").await.unwrap();
    lend(&queue, number(2), 1).await;
    let running_here = next(&mut here).await;
    let shutdown = tokio::spawn(old.clone().shutdown());
    sleep(SECOND).await;
    assert_eq!(ask(&new, &old, 2).await, [(2, JobState::InHand)]);
    running_here.done();
    shutdown.await.unwrap().unwrap();
    assert_eq!(outcomes(&queue).await, [(2, JobOutcome::Done), (1, JobOutcome::Unknown)]);
    assert_eq!(ask(&new, &other, 2).await, [(1, JobState::InHand)]);
}

#[tokio::test(start_paused = true)]
async fn final_calls_run_concurrently_within_their_shares() {
    for (shares, seconds) in [([0.1, 0.2], 20), ([0.1, 1.0], 85), ([f64::NAN, -1.0], 0)] {
        let Cluster { a: node, .. } = Cluster::start().await;
        let final_calls = shares.map(|share| FinalCalls { share, calls: pending().boxed() });
        let before = Instant::now();
        QueueHost(&node)
            .shutdown(Some(100 * SECOND), Box::pin(async {}), final_calls.into())
            .await
            .unwrap();
        assert_eq!(before.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_no_request_to_a_service_of_a_node() {
    let Cluster { a: asking, b: serving, .. } = Cluster::start().await;
    // The handler never returns if the request is `true`.
    let handler = |hangs: bool| if hangs { pending().boxed() } else { ready(()).boxed() };
    serving.serve_nodes_to_the_end(NodeService::Overview, handler).unwrap();
    let (caller, to) = (asking.clone(), serving.id());
    asking
        .ask_node::<_, ()>(to, NodeService::Overview, false, SECOND)
        .await
        .unwrap();
    let call = tokio::spawn(async move {
        caller.ask_node::<_, ()>(to, NodeService::Overview, true, 600 * SECOND).await
    });
    sleep(SECOND).await;
    let before = Instant::now();
    asking.shutdown().await.unwrap();
    assert!(before.elapsed() < SECOND, "{:?}", before.elapsed());
    assert!(call.await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn the_services_from_32_on_are_not_bound_by_a_low_message_limit() {
    let Cluster { a, b, .. } = Cluster::start_with([|config| config.limits.message = 100; 3]).await;
    let text = "x".repeat((4 << 20) - 100);
    let services = [
        (NodeService::Overview, false),
        (NodeService::GroupControl, true),
        (NodeService::QueueHistory, true),
    ];
    for (service, fits) in services {
        b.serve_nodes(service, ready::<String>).unwrap();
        for asking in [&a, &b] {
            let answer = asking.ask_node::<_, String>(b.id(), service, text.clone(), 60 * SECOND);
            assert_eq!(answer.await.is_ok_and(|answer| answer == text), fits, "{service:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[should_panic = "the node service Overview is offered twice"]
async fn a_second_handler_for_a_service_is_not_ignored() {
    let cluster = Cluster::start().await;
    cluster.a.serve_nodes(NodeService::Overview, ready::<u8>).unwrap();
    cluster.a.serve_nodes_to_the_end(NodeService::Overview, ready::<u8>).unwrap();
}
