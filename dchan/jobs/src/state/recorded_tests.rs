//! The bytes of format 1. Every later version must read them, and reach the same state from them.
//!
//! If a test fails, fix the code and not the bytes.

use std::time::Duration;

use bytes::Bytes;
use dchan_core::{Headers, JobId, Namespace, StoredMessage};
use dchan_raft::internal::StateMachine;

use super::{State, tests::Replica};
use crate::{
    JobState, JobStatus, Priority,
    base::content,
    entry::*,
    options::{
        limits::{Limits, Rate},
        timing::{Rule, Timing},
    },
};

const ENTRY: &[u8] = include_bytes!("recorded-1/entry.bin");
/// The state after that entry.
const CHECKPOINT: &[u8] = include_bytes!("recorded-1/checkpoint.bin");

/// Returns an entry with every kind of operation, step and outcome.
fn entry() -> Entry {
    let (queue, gone) = (Namespace::new("mails").unwrap(), Namespace::new("gone").unwrap());
    let second = Duration::from_secs(1);
    let settings = Settings {
        attempts: Some(3),
        backoff: Some((second, second * 9)),
        keep_outcomes: Some(second * 70),
    };
    let origin =
        |id| Origin { queue: 4, id: JobId(id), content: 5, number: Some(6), pushed_at: Some(7) };
    let rest = Some(Cursor { first: 8, end: 9, failed_until: 10 });
    let push = |job, lend| Step::Push { queue: queue.clone(), job, payload: 1, lend };
    let large = NewJob {
        delay: 11,
        unique: Some("key".into()),
        remember: 12,
        upload: Some(Upload { id: 13, parts: 1 }),
        past: Some(Past {
            pushed_at: 14,
            attempts: 2,
            reason: Some("old".into()),
            is_failed: false,
        }),
        arrival: Some(Box::new(Arrival::Moved {
            origin: origin(1),
            after: Some(origin(0)),
            keep: 15,
        })),
        ..NewJob::new(JobId(u128::MAX))
    };
    let arrival =
        Some(Box::new(Arrival::PassedOn { origin: origin(2), within: 16, is_repeat: true }));
    let mut steps = vec![
        Step::Open(gone.clone(), settings.clone()),
        Step::Delete(gone),
        Step::Adopt(queue.clone(), settings, Some(origin(0))),
        Step::SetPaused(queue.clone(), false),
        push(large, false),
        push(NewJob { arrival, remember: 17, ..NewJob::new(JobId(20)) }, true),
        Step::Release(vec![origin(1)], 18),
    ];
    steps.extend(
        (21..30).map(|id| {
            push(NewJob { delay: u64::from(id == 29), ..NewJob::new(JobId(id)) }, id < 26)
        }),
    );
    steps.extend([Step::Discard(vec![12], rest), Step::Retry(vec![13], None)]);
    let states = [JobState::Waiting, JobState::Delayed, JobState::Running, JobState::Failed];
    steps.extend(
        states.map(|state| Step::Answer(Outcome::Known { id: JobId(19), state: Some(state) })),
    );
    use Outcome::*;
    let limit = TooLarge { limit: 30 };
    steps.extend(
        [Moved, OutOfTurn, NoQueue, HasJobs, TooManyQueues, limit, PartsMissing, Full]
            .map(Step::Answer),
    );
    let ops = vec![
        Op::Part { upload: 13, index: 0, payload: 0 },
        Op::Part { upload: 31, index: 2, payload: 3 },
        Op::Abandon { upload: 32 },
        Op::Bundle(BundleId { session: 33, sequence: 34, seen: 35 }, steps),
        Op::Done(4),
        Op::Back(5, Return::Unbegun),
        Op::Back(6, Return::Missing),
        Op::Back(7, Return::Unreadable { delay: 36 }),
        Op::Back(8, Return::RetryWithoutCause { delay: 37, reason: "busy".into() }),
        Op::Back(9, Return::FailWithoutCause { reason: "never".into() }),
        Op::Lend { job: 10, is_counted: true },
    ];
    Entry { format: Format::One, wall: 1_800_000_000, ops }
}

#[test]
fn recorded_entries_are_written_and_read() {
    assert_eq!(entry().encode(), ENTRY);
    assert_eq!(Entry::decode(ENTRY).unwrap(), entry());
    let later = [&[5], &ENTRY[1..]].concat();
    assert!(Entry::decode(&later).unwrap_err().to_string().contains("format 5"));
}

#[test]
fn recorded_entries_lead_to_the_recorded_checkpoint() {
    let mut replica = Replica::at(5000);
    replica.apply(entry().ops);
    assert_eq!(replica.checkpoint(), CHECKPOINT);
    replica.state = State::load(&mut { CHECKPOINT }).unwrap();
    assert_eq!(replica.checkpoint(), CHECKPOINT);
    let (number, lent) = replica.state.jobs().by_id(1, JobId(26)).unwrap();
    assert_eq!((number, lent.is_counted, lent.stamp(number)), (10, true, 974_732_820_373_348_040));
}

/// Returns an entry with every operation and step for options, limits and schedules.
fn extended_entry() -> Entry {
    let (queue, second) = (Namespace::new("mails").unwrap(), Duration::from_secs(1));
    let options = |priority, replaces| PushOptions {
        priority,
        group: Some("group".into()),
        expires_in: Some(90),
        replaces,
    };
    let push = |id, options, lend| {
        let job = NewJob { unique: (id > 2).then(|| "key".into()), ..NewJob::new(JobId(id)) };
        Step::PushWith { queue: queue.clone(), job, options, payload: 0, lend, held: None }
    };
    let schedule = |name: &str, rule| {
        let (timing, priority, group) = (Timing(rule), Priority::Low, Some("nightly".into()));
        let recurring =
            Recurring { timing, priority, group, may_overlap: true, content: "job".into() };
        Step::Schedule(queue.clone(), name.into(), Box::new(recurring))
    };
    let limits =
        Limits { at_once: Some(3), per_group: Some(2), rate: Some(Rate { jobs: 4, per: second }) };
    let steps = vec![
        Step::Limit(queue.clone(), limits, true),
        push(1, options(Priority::High, false), true),
        push(2, options(Priority::Normal, false), true),
        push(3, options(Priority::Low, false), false),
        push(4, options(Priority::Low, true), false),
        Step::Cancel { queue: queue.clone(), id: JobId(1), running: Some(1) },
        schedule(
            "cron",
            Rule::Cron { expression: "0 3 * * *".into(), zone: "Europe/Berlin".into() },
        ),
        schedule("every", Rule::Every(5000)),
        Step::Unschedule(queue.clone(), "other".into()),
        Step::Answer(Outcome::Status(JobStatus::Expired)),
        Step::Answer(Outcome::TooManySchedules),
        Step::Answer(Outcome::UnknownTiming),
    ];
    let (after, last) =
        (LastTick { time: 5000, wall: None }, LastTick { time: 5000, wall: Some(6) });
    let ops = vec![
        Op::Bundle(BundleId { session: 7, sequence: 8, seen: 9 }, steps),
        Op::Back(2, Return::Snoozed { delay: 10 }),
        Op::Tick(Tick { queue: 0, name: "cron".into(), after, last, id: JobId(11), payload: 0 }),
    ];
    Entry { format: Format::One, wall: 1_800_000_000, ops }
}

#[test]
fn recorded_options_limits_and_schedules_lead_to_the_recorded_checkpoint() {
    let (entry, checkpoint) = (
        include_bytes!("recorded-1/extended-entry.bin"),
        include_bytes!("recorded-1/extended-checkpoint.bin"),
    );
    let mut replica = Replica::at(5000);
    replica.apply(extended_entry().ops);
    assert_eq!(
        (&*extended_entry().encode(), &*replica.checkpoint()),
        (&entry[..], &checkpoint[..])
    );
    assert_eq!(Entry::decode(entry).unwrap(), extended_entry());
    replica.state = State::load(&mut &checkpoint[..]).unwrap();
    assert_eq!(replica.checkpoint(), checkpoint);
    let jobs = replica.state.jobs();
    assert_eq!(
        [1, 2, 3, 4, 11].map(|id| jobs.by_id(0, JobId(id)).is_some()),
        [true, true, false, true, true]
    );
    assert_eq!((jobs.cancelled().len(), replica.state.schedules().len()), (1, 2));
}

#[test]
fn a_recorded_resume_is_written_and_read() {
    let (step, recorded) = (Step::Resume(Namespace::new("q").unwrap()), b"\x0e\x01q");
    assert_eq!(postcard::to_vec(&step).unwrap(), recorded);
    assert_eq!(postcard::from_bytes(recorded), Ok(step));
}

#[test]
fn recorded_content_is_written_and_read() {
    let recorded = Bytes::from_static(b"\x01\x01k\x01v\x06schemavalue");
    let headers = Headers::from_iter([("k", "v")]);
    let message = StoredMessage { schema: "schema".into(), value: "value".into() };
    assert_eq!(content::encode(&headers, &message), recorded);
    assert_eq!(content::decode(&recorded), Some((headers, message)));
}
