//! Jobs of queues, which keep them until they are done.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{
    cluster::{Cluster, kill, remove},
    jobs::{next, soon},
    lending::{job, lender, loan_of, outcomes, send},
    node_with,
};
use crate::{
    CallError, Headers, JobId, Node,
    base::retry::Failure,
    internal::{EncodedJob, JobOutcome, JobState, NodeService, QueueHost},
};

const SECOND: Duration = Duration::from_secs(1);
/// A service that this crate does not offer by itself.
const SERVICE: NodeService = NodeService::Overview;

/// Asks `at` for jobs with this stamp, as a later leader does. The fence stays as it is.
async fn find(
    asking: &Node,
    at: &Node,
    ids: &[u128],
    stamp: u64,
) -> Result<Vec<(u128, JobState)>, CallError> {
    let jobs: Vec<_> = ids.iter().map(|id| (JobId(*id), stamp)).collect();
    let found = QueueHost(asking).fence_and_find(at.id(), 0, &jobs).await?;
    Ok(found.into_iter().map(|(id, _, state)| (id.0, state)).collect())
}

#[tokio::test(start_paused = true)]
async fn only_workers_get_them_wherever_they_are() {
    let Cluster { a: home, b: here, c: elsewhere, .. } = Cluster::start().await;
    let mut plain = elsewhere.receiver::<u64>("jobs").await.unwrap();
    let queue = lender(&home, "jobs");
    assert!(timeout(60 * SECOND, queue.has_room()).await.is_err(), "a plain receiver");
    for node in [&home, &here] {
        let mut worker = node.worker::<u64>("jobs").await.unwrap();
        assert!(soon("room", queue.has_room()).await);
        let headers = Headers::from_iter([("shop", "eu")]);
        send(&queue, EncodedJob { attempts: 2, headers, ..job(7, &70u64) });
        let got = next(&mut worker).await;
        assert_eq!((*got, got.id(), got.attempt(), got.from()), (70, JobId(7), 3, home.id()));
        assert_eq!(got.headers().get("shop"), Some("eu"));
        assert!(got.done().await);
        assert_eq!(outcomes(&queue).await, [(7, JobOutcome::Done)]);
    }
    assert!(plain.try_recv().is_err());
    assert!(home.ledger("jobs").balances());
}

#[tokio::test(start_paused = true)]
async fn one_that_fails_goes_back_with_the_reason() {
    let Cluster { a: home, b: other, .. } = Cluster::start().await;
    let queue = lender(&home, "jobs");
    for node in [&home, &other] {
        let mut worker = node.worker::<u64>("jobs").await.unwrap();
        assert!(soon("room", queue.has_room()).await);
        send(&queue, job(1, &10u64));
        next(&mut worker).await.fail("no paper");
        send(&queue, job(2, &20u64));
        next(&mut worker).await.retry_in(90 * SECOND);
        send(&queue, job(3, &30u64));
        next(&mut worker).await.refuse("no such printer");
        let mut all = Vec::new();
        while all.len() < 3 {
            all.extend(outcomes(&queue).await);
        }
        let failed =
            |reason: &str, retry_in| JobOutcome::Failed(Failure::Failed(reason.into(), retry_in));
        let later = failed("its worker asked for a later attempt", Some(90 * SECOND));
        let refused = JobOutcome::Failed(Failure::Refused("no such printer".into()));
        assert_eq!(all, [(1, failed("no paper", None)), (2, later), (3, refused)]);
        assert!(timeout(600 * SECOND, worker.recv()).await.is_err(), "nobody else tries again");
    }
    assert!(home.ledger("jobs").balances());
    assert_eq!(home.ledger("jobs").in_flight, 0);
}

#[tokio::test(start_paused = true)]
async fn one_whose_worker_is_killed_goes_back_and_can_go_to_another_one() {
    let Cluster { a: home, b: first, c: second, .. } = Cluster::start().await;
    let queue = lender(&home, "jobs");
    let mut lost = first.worker::<u64>("jobs").await.unwrap();
    assert!(soon("room", queue.has_room()).await);
    let lent = send(&queue, job(1, &10u64));
    let _begun = next(&mut lost).await;
    let mut worker = second.worker::<u64>("jobs").await.unwrap();
    kill(&first).await;
    assert_eq!(outcomes(&queue).await, [(1, JobOutcome::Lost)]);

    let retry = EncodedJob { attempts: 1, ..job(1, &10u64) };
    let loan = loan_of(&retry, 1);
    queue.lend_fenced(retry, loan, Some(lent));
    let again = next(&mut worker).await;
    assert_eq!((again.id(), again.attempt()), (JobId(1), 2));
    again.done();
    assert_eq!(outcomes(&queue).await, [(1, JobOutcome::Done)]);
}

#[tokio::test(start_paused = true)]
async fn one_that_no_worker_can_read_goes_back() {
    let Cluster { a: home, b: other, .. } = Cluster::start().await;
    let queue = lender(&home, "jobs");
    let mut worker = other.worker::<(String, String)>("jobs").await.unwrap();
    tokio::spawn(async move { worker.recv().await });
    assert!(soon("room", queue.has_room()).await);
    send(&queue, job(1, &10u64));
    let mut all = Vec::new();
    timeout(60 * SECOND, queue.outcomes(&mut all)).await.unwrap();
    assert_eq!(all, [(JobId(1), JobOutcome::Unreadable)]);
}

/// Each job is read by its own schema, also if the last one had another.
#[tokio::test(start_paused = true)]
async fn those_of_two_versions_reach_a_worker_in_any_order() {
    #[derive(Serialize)]
    struct Before {
        copies: u64,
        to: String,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Mail {
        to: String,
        copies: u64,
    }
    let Cluster { a: home, b: other, .. } = Cluster::start().await;
    let queue = lender(&home, "jobs");
    let mut worker = other.worker::<Mail>("jobs").await.unwrap();
    for (id, is_old) in [true, true, false, false, true, false].into_iter().enumerate() {
        let (to, copies) = (format!("ann{id}"), id as u64);
        let job = match is_old {
            true => job(id as u128, &Before { copies, to: to.clone() }),
            false => job(id as u128, &Mail { to: to.clone(), copies }),
        };
        assert!(soon("room", queue.has_room()).await);
        send(&queue, job);
        let got = soon("a job", worker.recv()).await.unwrap().unwrap();
        assert_eq!(*got, Mail { to, copies });
        got.done();
    }
}

/// The process of the queue is killed while workers have its jobs.
#[tokio::test(start_paused = true)]
async fn a_later_process_finds_out_what_has_become_of_them() {
    let Cluster { network, list, a: home, b: first, c: second } = Cluster::start().await;
    let queue = lender(&home, "jobs");
    let mut worker = first.worker::<u64>("jobs").at_once(8).await.unwrap();
    let _other = second.worker::<u64>("jobs").at_once(8).await.unwrap();
    assert!(soon("room", queue.has_room()).await);
    // As many as both workers have slots for.
    for id in 1..=16 {
        send(&queue, job(id, &0u64));
    }
    let mut begun = Vec::new();
    for _ in 0..4 {
        begun.push(next(&mut worker).await);
    }
    let ids: Vec<u128> = begun.iter().map(|job| job.id().0).collect();
    let mut begun = begun.into_iter();
    begun.next().unwrap().done();
    begun.next().unwrap().fail("no paper");
    kill(&home).await;
    begun.next().unwrap().done();
    drop(queue);
    remove(&list, &home);
    let home = node_with(&network, &list, "d:1", |_| {}).await;
    let asked: Vec<u128> = (1..=17).collect();
    let mut found = find(&home, &first, &asked, 1).await.unwrap();
    found.extend(find(&home, &second, &asked, 1).await.unwrap());
    let state = |id: &u128| found.iter().find(|(job, _)| job == id).map(|(_, state)| state);
    assert_eq!(state(&ids[0]), Some(&JobState::Over(JobOutcome::Done)));
    let failed = JobOutcome::Failed(Failure::Failed("no paper".into(), None));
    assert_eq!(state(&ids[1]), Some(&JobState::Over(failed)));
    assert_eq!(state(&ids[2]), Some(&JobState::Over(JobOutcome::Done)));
    assert_eq!(state(&ids[3]), Some(&JobState::InHand));
    assert_eq!(found.len(), 16, "those that have not begun are at workers, too: {found:?}");
    assert_eq!(state(&17), None);
    // One that does not answer may have any job.
    network.partition(home.addr(), second.addr());
    find(&home, &second, &asked, 1).await.unwrap_err();
}

/// Otherwise a new leader would drop a job that has never run.
#[tokio::test(start_paused = true)]
async fn a_done_job_is_not_taken_for_another_one_with_its_id() {
    let Cluster { a: home, b: other, c: asking, .. } = Cluster::start().await;
    let queue = lender(&home, "mails");
    let mut worker = other.worker::<u64>("mails").at_once(2).await.unwrap();
    assert!(soon("room", queue.has_room()).await);
    let _lent = [7, 8].map(|id| send(&queue, job(id, &0u64)));
    assert!(next(&mut worker).await.done().await);
    let _in_hand = next(&mut worker).await;

    let both = [(7, JobState::Over(JobOutcome::Done)), (8, JobState::InHand)];
    assert_eq!(find(&asking, &other, &[7, 8], 1).await.unwrap(), both);
    assert_eq!(find(&asking, &other, &[7, 8], 2).await.unwrap(), [], "later jobs");
}

#[tokio::test(start_paused = true)]
async fn a_long_partition_does_not_prove_that_a_worker_lacks_a_job() {
    let Cluster { network, a: home, b: other, c: asking, .. } = Cluster::start().await;
    let queue = lender(&home, "mails");
    let mut worker = other.worker::<u64>("mails").await.unwrap();
    assert!(soon("room", queue.has_room()).await);
    let _lent = send(&queue, job(7, &0u64));
    let _running = next(&mut worker).await;
    [&home, &other]
        .iter()
        .for_each(|node| network.partition(asking.addr(), node.addr()));

    let ask_all_the_time = async { while find(&asking, &other, &[7], 1).await.is_err() {} };
    let answered = timeout(100 * SECOND, ask_all_the_time).await;
    assert!(answered.is_err(), "the job counts as missing");
}

#[tokio::test(start_paused = true)]
async fn a_lender_gets_back_what_a_worker_has_lost_and_hears_of_a_late_done() {
    let Cluster { network, a: home, b: first, c: second, .. } = Cluster::start().await;
    let queue = lender(&home, "jobs");
    let mut cut_off = first.worker::<u64>("jobs").await.unwrap();
    assert!(soon("room", queue.has_room()).await);
    let lent = send(&queue, job(1, &10u64));
    let begun = next(&mut cut_off).await;
    let mut other = second.worker::<u64>("jobs").await.unwrap();
    network.partition(home.addr(), first.addr());
    assert!(timeout(60 * SECOND, other.recv()).await.is_err(), "only the queue sends it again");
    assert_eq!(outcomes(&queue).await, [(1, JobOutcome::Lost)]);
    let retry = EncodedJob { attempts: 1, ..job(1, &10u64) };
    let loan = loan_of(&retry, 1);
    let _lent = queue.lend_fenced(retry, loan, Some(lent));
    let again = next(&mut other).await;
    network.heal(home.addr(), first.addr());
    assert!(begun.done().await);
    assert_eq!(outcomes(&queue).await, [(1, JobOutcome::Done)]);
    assert!(!again.done().await, "the first `done` counts");
    assert!(home.ledger("jobs").balances());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_leaves_them_to_their_workers() {
    let Cluster { a: home, b: other, c: third, .. } = Cluster::start().await;
    let queue = lender(&home, "jobs");
    let mut worker = other.worker::<u64>("jobs").await.unwrap();
    assert!(soon("room", queue.has_room()).await);
    send(&queue, job(1, &10u64));
    let begun = next(&mut worker).await;
    let before = tokio::time::Instant::now();
    home.shutdown().await.unwrap();
    assert!(before.elapsed() < 2 * SECOND, "{:?}", before.elapsed());
    assert!(!queue.has_room().await);
    assert_eq!(find(&third, &other, &[1], 1).await.unwrap(), [(1, JobState::InHand)]);
    begun.done();
    let done = JobState::Over(JobOutcome::Done);
    assert_eq!(find(&third, &other, &[1], 1).await.unwrap(), [(1, done)]);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_does_not_take_back_a_running_job_that_another_worker_could_not_read() {
    let Cluster { a: home, b: other, .. } = Cluster::start().await;
    let queue = lender(&home, "jobs");
    let mut unable = home.worker::<String>("jobs").await.unwrap();
    let mut worker = other.worker::<u64>("jobs").await.unwrap();
    tokio::spawn(async move { while let Ok(Some(_)) = unable.recv().await {} });
    let mut begun = Vec::new();
    while begun.is_empty() {
        assert!(soon("room", queue.has_room()).await);
        let _lent = send(&queue, job(1, &10u64));
        tokio::select! {
            biased;
            job = worker.recv() => begun.extend(job.unwrap()),
            _ = outcomes(&queue) => {}
        }
    }
    home.shutdown().await.unwrap();
    assert_eq!(outcomes(&queue).await.last(), Some(&(1, JobOutcome::Unknown)));
    begun.pop().unwrap().done();
    assert!(timeout(60 * SECOND, worker.recv()).await.is_err(), "the job has begun again");
}

#[tokio::test(start_paused = true)]
async fn a_service_of_a_node_is_found_by_those_that_have_asked_too_early() {
    let Cluster { a: asking, b: serving, .. } = Cluster::start().await;
    let ask = async || {
        let answer = asking.ask_node::<u32, u32>(serving.id(), SERVICE, 1, SECOND);
        soon("an answer", answer).await
    };
    for _ in 0..3 {
        assert!(matches!(ask().await, Err(CallError::NoServer { .. })));
    }
    serving.serve_nodes(SERVICE, async |number: u32| number + 1).unwrap();
    assert_eq!(ask().await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_lane_that_the_other_node_has_given_up_does_not_prove_that_it_lacks_a_service() {
    let Cluster { network, a: asking, b: serving, .. } = Cluster::start().await;
    serving.serve_nodes(SERVICE, async |number: u32| number + 1).unwrap();
    let ask = || asking.ask_node::<u32, u32>(serving.id(), SERVICE, 1, 20 * SECOND);
    assert_eq!(ask().await.unwrap(), 2);
    network.partition(asking.addr(), serving.addr());
    network.cut(asking.addr(), serving.addr());
    sleep(SECOND).await;
    serving.inner().peers.peer(asking.id(), None).give_up();
    network.heal_all();
    let answer = ask().await;
    assert!(matches!(answer, Err(CallError::Busy { .. })), "{answer:?}");
    assert_eq!(ask().await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_falls_silent_holds_up_no_other_caller_of_a_service() {
    // How many slots the first caller holds depends on how many it has used.
    for earlier_calls in 1..=40 {
        let Cluster { network, a: silent, b: serving, c: asking, .. } = Cluster::start().await;
        serving.serve_nodes(SERVICE, async |number: u32| number + 1).unwrap();
        for _ in 0..earlier_calls {
            silent.ask_node::<u32, u32>(serving.id(), SERVICE, 1, SECOND).await.unwrap();
        }
        network.partition(silent.addr(), serving.addr());

        let answer = asking.ask_node::<u32, u32>(serving.id(), SERVICE, 1, SECOND).await;
        assert!(matches!(answer, Ok(2)), "after {earlier_calls} calls: {answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slot_that_a_queue_no_longer_needs_goes_to_a_keyed_job_of_the_same_process() {
    let Cluster { a: node, .. } = Cluster::start().await;
    let mut worker = node.worker::<u64>("jobs").await.unwrap();
    let queue = lender(&node, "jobs");
    let slot = soon("a slot", queue.keep_place()).await;
    let sender = node.sender::<u64>("jobs").keyed(|number| *number).await.unwrap();
    sender.send(7).await.unwrap();
    assert!(timeout(SECOND, worker.recv()).await.is_err(), "the queue has the only slot");
    drop(slot);
    assert_eq!(*next(&mut worker).await, 7);
}
