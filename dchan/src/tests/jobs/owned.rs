//! Handlers that own the values of their jobs.

use std::future::pending;

use dchan_core::{FailureKind, JobId};
use serde::{Deserialize, Serialize};

use super::*;
use crate::JobEnd;

/// It is not `Clone`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Mail(String);

fn mail() -> Mail {
    Mail("ann".into())
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_owns_its_value_has_the_id_the_attempt_and_all_outcomes() {
    // The leader's own worker gets its jobs by another path than the others.
    for at in [0, 1] {
        let cluster = Cluster::start(2).founders(1).await;
        let queue = cluster.node(1).jobs::<Mail>("q").await.unwrap();

        let runs = Seen::<(Mail, JobId, u32)>::default();
        let seen = runs.clone();
        let handler = async move |job: Job<Mail>| {
            let (mail, job) = Job::into_parts(job);
            seen.lock().push((mail, job.id(), job.attempt()));

            let run = seen.lock().len();
            match run {
                1 => job.hand_back(),
                2 => job.snooze(SECOND),
                3 => job.retry_in(SECOND),
                4 => return Err("no server"),
                5 => pending().await,
                6 => job.refuse("no address"),
                // The result decides, however early the rest is dropped.
                _ => drop(job),
            }
            Ok(())
        };
        let failures = Seen::<FailureKind>::default();
        let seen = failures.clone();
        let worker = cluster.node(at).worker("q").within(SECOND);
        let worker = worker.on_failure(move |failure| seen.lock().push(failure.kind));
        cluster.spawn(at, worker.run(handler));

        let id = queue.push(mail()).await.unwrap().id();
        let end = async || timeout(LONG, queue.outcome(id)).await.unwrap().unwrap();
        assert_eq!(end().await, JobEnd::Failed("no address".into()));
        queue.retry(id).await.unwrap();
        assert_eq!(end().await, JobEnd::Done);

        assert_eq!(*runs.lock(), [1, 1, 1, 2, 3, 4, 1].map(|attempt| (mail(), id, attempt)));
        let kinds =
            [FailureKind::Error, FailureKind::Error, FailureKind::TimeLimit, FailureKind::Refusal];
        assert_eq!(*failures.lock(), kinds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sender_on_the_same_node_can_repeat_a_job_whose_value_was_moved_out() {
    let cluster = Cluster::start(1).await;
    let mut worker = cluster.node(0).worker::<Mail>("c").await.unwrap();
    let sender = cluster.node(0).sender::<Mail>("c").at_least_once().attempts(2).await.unwrap();
    sender.send(mail()).await.unwrap();

    let (value, first) = Job::into_parts(next(&mut worker).await);
    let id = first.id();
    assert_eq!(value, mail());
    drop(first);

    let (value, second) = Job::into_parts(next(&mut worker).await);
    assert_eq!((value, second.id(), second.attempt()), (mail(), id, 2));
    second.done();
    sender.flush().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_value_that_serde_cannot_copy_is_moved_out_and_its_failure_is_reported() {
    #[derive(Serialize, Deserialize)]
    struct Unreadable(#[serde(deserialize_with = "refuse")] u32);

    fn refuse<'de, D: serde::Deserializer<'de>>(_: D) -> Result<u32, D::Error> {
        Err(serde::de::Error::custom("never"))
    }

    let cluster = Cluster::start(1).await;
    let mut worker = cluster.node(0).worker::<Unreadable>("c").await.unwrap();
    let sender = cluster.node(0).sender::<Unreadable>("c").await.unwrap();
    sender.send(Unreadable(7)).await.unwrap();

    let (value, job) = Job::into_parts(next(&mut worker).await);
    assert_eq!(value.0, 7);
    job.hand_back();
    assert_eq!(timeout(LONG, sender.flush()).await.unwrap().unwrap_err().dropped, 1);
}
