//! What format 2 adds to the state, and its bytes. If a test fails, fix the code and not the bytes.

use std::time::Duration;

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::StateMachine;

use super::{
    End, Phase, State,
    apply::{MAX_OUTCOMES, MAX_SWEPT},
    group_key,
    tests::Replica,
};
use crate::{
    entry::*,
    options::{
        limits::{Limits, Rate},
        retry::Retries,
    },
};

fn queue() -> Namespace {
    Namespace::new("q").unwrap()
}

fn replica() -> Replica {
    let mut replica = Replica::at(5000);
    replica.format = Format::Two;
    replica
}

fn in_group(group: &str) -> PushOptions {
    PushOptions { group: Some(group.into()), ..PushOptions::default() }
}

fn push(job: NewJob, group: &str) -> Step {
    Step::PushWith {
        queue: queue(),
        job,
        options: in_group(group),
        payload: 0,
        lend: false,
        held: None,
    }
}

fn cancel(group: &str) -> Step {
    Step::CancelGroup { queue: queue(), group: group.into(), held: Vec::new() }
}

fn bundle(steps: Vec<Step>) -> Op {
    Op::Bundle(BundleId { session: 1, sequence: 2, seen: 3 }, steps)
}

fn reload(replica: &mut Replica) {
    let bytes = replica.checkpoint();
    replica.state = State::load(&mut &bytes[..]).unwrap();
    assert!(replica.checkpoint() == bytes);
}

#[test]
fn dead_jobs_are_gone_before_their_sweep_and_evict_no_outcome() {
    let mut replica = replica();
    replica.step(push(NewJob::new(JobId(0)), "other"));
    replica.apply(vec![Op::Done(1)]);
    let last = MAX_OUTCOMES as u128;
    replica.apply(vec![bundle((1..=last).map(|id| push(NewJob::new(JobId(id)), "a")).collect())]);
    let keyed = |id, delay| NewJob { unique: Some("key".into()), delay, ..NewJob::new(JobId(id)) };
    replica.step(push(keyed(last + 1, 1000), "a"));
    replica.step(push(NewJob { delay: 1, ..NewJob::new(JobId(last + 2)) }, "a"));
    assert_eq!(replica.step(cancel("a")), Outcome::Changed { jobs: last as u32 + 2, rest: None });
    reload(&mut replica);

    replica.now += 10;
    assert!(
        replica
            .apply(vec![Op::Lend { job: last as u64, is_counted: false }])
            .lent
            .is_empty()
    );
    assert_eq!((replica.state.jobs().total(0), replica.state.jobs().ready().best(0)), (0, None));
    assert_eq!(replica.state.end_of(0, JobId(last), 0), Some(End::Cancelled));
    assert_eq!(replica.step(push(keyed(last, 0), "a")), Outcome::Added);
    assert_eq!(replica.state.jobs().in_phase(0, Phase::Waiting, 0).count(), 1);

    for _ in 0..MAX_OUTCOMES / MAX_SWEPT {
        replica.apply(Vec::new());
    }
    let jobs = replica.state.jobs();
    assert_eq!((jobs.table().len(), replica.state.next_due()), (1, None));
    assert!(jobs.by_key(0, "key").is_some() && jobs.ready().best(0).is_some());
    assert_eq!(replica.state.end_of(0, JobId(0), 0), Some(End::Done));
}

#[test]
fn recorded_additions_lead_to_the_recorded_checkpoint() {
    let second = Duration::from_secs(1);
    let retries = Box::new(Retries::new(Some(300), Some((second, 2 * second))));
    let past = Some(Past { pushed_at: 4, attempts: u8::MAX, reason: None, is_failed: false });
    let job = NewJob { past, ..NewJob::new(JobId(1)) };
    let grant = |offer, token| Op::Grant {
        name: "s".into(),
        holder: Holder { offer, node: "n:1".into(), token },
        epoch: 1,
    };
    let recurring = Recurring {
        timing: crate::every(second),
        priority: crate::Priority::Low,
        group: None,
        may_overlap: false,
        content: "c".into(),
    };
    let restored = Namespace::new("r").unwrap();
    let at = |record| RestorePosition { backup: 8, record };
    let ops = vec![
        bundle(vec![
            Step::LimitWithGroupRate(
                queue(),
                Limits::default(),
                true,
                Rate { jobs: 5, per: second },
            ),
            Step::PushWithRetries {
                queue: queue(),
                job,
                options: in_group("a"),
                retries,
                payload: 0,
                lend: true,
                held: None,
            },
            push(NewJob::new(JobId(2)), "b"),
            cancel("b"),
            Step::Schedule(queue(), "s".into(), Box::new(recurring)),
            Step::SetSchedulePaused(queue(), "s".into(), true),
            Step::RunSchedule { queue: queue(), name: "s".into(), id: JobId(3), payload: 0 },
            Step::Cancel { queue: queue(), id: JobId(3), running: None },
            Step::Restore {
                queue: restored.clone(),
                at: at(0),
                records: vec![backup::Record::Part("".into())],
                payload: 0,
                wall: 9,
            },
            Step::ResumeRestored(restored.clone()),
            Step::Restored(restored, at(1)),
        ]),
        Op::Back(1, Return::RetryWithoutCause { delay: 6, reason: "busy".into() }),
        grant(7, 100),
        grant(8, 200),
        Op::Revoke { name: "s".into(), offer: 7 },
        grant(9, 50),
        Op::RestoreToken(500),
    ];
    let entry = Entry { format: Format::Two, wall: 1, ops };
    let mut replica = replica();
    replica.apply(entry.ops.clone());
    reload(&mut replica);
    assert_eq!(entry.encode()[..], include_bytes!("recorded-2/entry.bin")[..]);
    assert_eq!(replica.checkpoint(), include_bytes!("recorded-2/checkpoint.bin"));
    assert!(Entry::decode(&Entry { format: Format::One, ..entry }.encode()).is_err());

    let state = &replica.state;
    assert_eq!(state.jobs().attempts(1, state.jobs().get(1).unwrap()), 256);
    assert_eq!(state.singletons().token("s", 9), Some(101));
    let (key, schedule) = state.schedules_of(0).next().unwrap();
    assert!(state.is_schedule_paused(key));
    assert_eq!(state.last_end(0, schedule), Some(End::Cancelled));
    assert!(state.restore(1).is_some_and(|restore| restore.is_whole));
    assert!(state.group_rates().recent_of(0).eq([(group_key(Some("a")), 5001)]));
}

#[test]
fn a_group_with_the_same_hash_is_not_cancelled() {
    let [one, other] = ["gpgiehpniimicdok", "enajldgfhjkajdnf"];
    assert_eq!(group_key(Some(one)), group_key(Some(other)));
    let mut replica = replica();
    replica.step(push(NewJob::new(JobId(1)), one));
    assert_eq!(replica.step(cancel(other)), Outcome::OK);
    replica.step(push(NewJob::new(JobId(2)), other));
    assert_eq!(replica.step(cancel(one)), Outcome::Changed { jobs: 1, rest: None });
    assert!(replica.state.jobs().by_id(0, JobId(2)).is_some());
}
