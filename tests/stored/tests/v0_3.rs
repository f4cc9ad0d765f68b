//! The local queues of 0.3, which have no watermark, and its copies, which have no labels.

use std::{collections::BTreeSet, fs, time::Duration};

use dchan::{Job, JobId, JobState, PushOutcome};
use serde::{Deserialize, Serialize};

use crate::support::{
    FAR, all_jobs, copy_of, files, next, open, recorded, start_all, start_alone, until_async,
    until_moved, until_waiting,
};

const KEEPER: &str = "keeper:7001";

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Mail {
    to: String,
    kind: Kind,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Kind {
    Welcome,
    Invoice { number: u32 },
}

/// A later version of [`Mail`], which can only be read with the stored schema.
#[derive(Debug, PartialEq, Deserialize)]
struct NewMail {
    kind: Kind,
    #[serde(default)]
    locale: String,
    to: String,
}

#[tokio::test]
async fn every_job_of_a_keeper_moves() {
    let dir = copy_of("0.3.0/keeper");
    let node = start_alone(KEEPER, dir.path()).await;
    assert_eq!(node.id().to_string(), fs::read_to_string(dir.path().join("known")).unwrap());
    until_moved(dir.path()).await;

    // Job 1 is done, job 2 is discarded, and job 5 was in an attempt, which does not count.
    let mails = open::<Mail>(&node, "mails").await;
    let jobs = all_jobs(&mails).await;
    let found: Vec<_> = jobs.iter().map(|job| (job.id.0, job.state, job.attempts)).collect();
    let expected = [
        (3, JobState::Failed, 1),
        (4, JobState::Delayed, 1),
        (5, JobState::Waiting, 0),
        (6, JobState::Delayed, 0),
        (7, JobState::Waiting, 0),
        (8, JobState::Waiting, 0),
    ];
    assert_eq!(found, expected);
    assert_eq!(jobs[0].reason.as_deref(), Some("no such user"));
    assert_eq!(jobs[0].unique.as_deref(), Some("invoice 3"));
    assert_eq!(jobs[1].reason.as_deref(), Some("mailbox full"));
    assert!(jobs[1].due_in > FAR && jobs[3].due_in > FAR, "{jobs:?}");

    let repeated = mails.push(mail(9)).unique("invoice 7").await.unwrap();
    assert_eq!(repeated, PushOutcome::Known { id: JobId(7), state: Some(JobState::Waiting) });

    for id in [3, 4, 6] {
        assert_eq!(mails.retry(JobId(id)).await, Ok(true));
    }
    let mut worker = node.worker::<NewMail>("mails").await.unwrap();
    let mut left = BTreeSet::from_iter(3..=8);
    while !left.is_empty() {
        let job = next(&mut worker).await;
        let JobId(id) = job.id();
        assert!(left.remove(&id), "{id}");

        let Mail { to, kind } = mail(id);
        assert_eq!(*job, NewMail { to, kind, locale: String::new() });
        assert_eq!(job.attempt(), 1);
        assert_eq!(job.headers().get("tenant"), (id == 8).then_some("acme"));
        job.done();
    }
}

#[tokio::test]
async fn a_pause_and_settings_move() {
    let dir = copy_of("0.3.0/keeper");
    let node = start_alone(KEEPER, dir.path()).await;
    until_moved(dir.path()).await;
    until_waiting(&node, "Print/A4", 1).await;

    let print = open::<String>(&node, "Print/A4").await;
    assert_eq!(print.is_paused().await, Ok(true));
    assert_eq!(open::<Mail>(&node, "mails").await.is_paused().await, Ok(false));
    print.resume().await.unwrap();

    // The queue had two attempts, with a backoff of 50 years.
    let mut worker = node.worker::<String>("Print/A4").await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!((job.id(), job.as_str()), (JobId(20), "letter"));
    job.fail("no paper");
    until_async("it is delayed", async || print.counts().await.unwrap().delayed == 1).await;
    assert!(all_jobs(&print).await[0].due_in > Duration::from_hours(49 * 365 * 24));

    assert_eq!(print.select().run_now().await, Ok(1));
    assert!(Job::info(&next(&mut worker).await).unwrap().is_last_attempt);
}

/// Node 1 has taken over `taken` while node 0 was away, so both have these jobs. Node 2 has only copies.
#[tokio::test]
async fn jobs_that_were_copied_and_taken_over_move_once() {
    let root = copy_of("0.3.0/copies");
    let dirs = ["node-0", "node-1", "node-2"].map(|name| root.path().join(name));
    let nodes = start_all(&["zero:7001", "one:7001", "two:7001"], &dirs).await;
    for dir in &dirs {
        until_moved(dir).await;
    }

    for (name, ids) in [("taken", [31, 32]), ("held", [41, 42])] {
        assert_eq!(all_jobs(&open::<Mail>(&nodes[2], name).await).await.len(), 2, "{name}");
        let mut worker = nodes[2].worker::<Mail>(name).at_once(1).await.unwrap();
        for id in ids {
            let job = next(&mut worker).await;
            assert_eq!((job.id(), &*job), (JobId(id), &mail(id)));
            assert_eq!(job.headers().get("tenant"), Some("acme"));
            job.done();
        }
    }

    for copies in ["node-1/queue-copies", "node-2/queue-copies"] {
        assert!(files(&root.path().join(copies)) == files(&recorded("0.3.0/copies").join(copies)));
    }
}

/// Returns the job with this id.
fn mail(id: u128) -> Mail {
    let kind = if id.is_multiple_of(2) {
        Kind::Welcome
    } else {
        Kind::Invoice { number: id as u32 }
    };
    Mail { to: format!("user{id}@example.org"), kind }
}
