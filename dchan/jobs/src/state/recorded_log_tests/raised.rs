//! Members agree in format 4, whichever checkpoints of the recorded logs they have started from.
//!
//! The raise rewrites no job, so the indexes of a member that has run since format 1 differ from those that a checkpoint
//! rebuilds. No entry may depend on that.

use std::time::Duration;

use dchan_core::JobId;
use dchan_raft::internal::StateMachine;

use super::{Logged, Member};
use crate::{
    entry::*,
    state::{Job, Phase, State},
};

const LOGS: [&[u8]; 3] = [
    include_bytes!("../recorded-1/log.bin"),
    include_bytes!("../recorded-2/log.bin"),
    include_bytes!("../recorded-3/log.bin"),
];
/// The number of places at which each log is cut off, and goes on in format 4.
const CUTS: usize = 16;
const RAISED_ENTRIES: u64 = 150;

#[test]
fn members_that_are_raised_from_different_checkpoints_agree() {
    let mut failed_with_keys = 0;
    for log in LOGS {
        let log: Vec<Logged> = postcard::from_bytes(log).unwrap();
        for cut in 1..=CUTS {
            let log = &log[..log.len() * cut / CUTS];
            let members = [None, Some(log.len() / 2), Some(log.len() - 1)]
                .map(|restart| replay(log, restart));

            let jobs = members[0].state.jobs().table().iter();
            failed_with_keys += jobs
                .filter(|(_, job)| job.phase == Phase::Failed && job.unique().is_some())
                .count();
            go_on(members, cut as u64);
        }
    }
    assert!(failed_with_keys >= 5, "only {failed_with_keys} failed jobs have held keys");
}

/// Returns a member that has applied a log, and has gone on from a checkpoint after the entry `restart`.
fn replay(log: &[Logged], restart: Option<usize>) -> Member {
    let mut member = Member::default();
    for (index, (now, entry, _)) in log.iter().enumerate() {
        member.apply(*now, entry);
        if restart == Some(index) {
            reload(&mut member);
        }
    }
    member
}

fn reload(member: &mut Member) {
    member.state = State::load(&mut &member.checkpoint()[..]).unwrap();
}

/// Applies the same random entries of format 4 to all members. The first one never restarts.
fn go_on(mut members: [Member; 3], seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    for sequence in 1..=RAISED_ENTRIES {
        let state = &members[0].state;
        let now = Duration::from_millis(state.now().saturating_add(rng.u64(..20)));
        let ops = random_ops(&mut rng, state, sequence);
        let entry = Entry { format: Format::Four, wall: 1_800_000_000, ops };

        let [steady, early, late] = members.each_mut().map(|member| {
            let applied = member.state.apply(&entry.encode(), now, &mut member.blobs).unwrap();
            format!("{applied:?} {}", describe(member))
        });
        assert_eq!(steady, early, "seed {seed}: {entry:?}");
        assert_eq!(steady, late, "seed {seed}: {entry:?}");
        assert_each_key_has_one_holder(&members[0].state);

        if rng.u8(..10) == 0 {
            reload(&mut members[rng.usize(1..3)]);
        }
    }
}

/// Describes what format 4 can change. Whole checkpoints would not do, because one of format 1 lacks how the last job of a
/// schedule has ended.
fn describe(member: &Member) -> String {
    let State { jobs, batches, remembered, .. } = &member.state;
    let all: Vec<_> = jobs
        .table()
        .iter()
        .map(|(number, job)| (number, job, jobs.options(number), jobs.stay(number)))
        .collect();
    format!("{all:?} {:?} {:?} {:?}", batches.all(), remembered.ends(), member.blobs.payloads)
}

fn assert_each_key_has_one_holder(state: &State) {
    let jobs = state.jobs();
    for (number, job) in jobs.table().iter().filter(|(number, _)| !jobs.is_dead(*number)) {
        if let Some(key) = job.unique() {
            let holds = jobs.by_key(job.queue, key).is_some_and(|(holder, _)| holder == number);
            assert_eq!(holds, job.phase != Phase::Failed, "{job:?}");
        }
    }
}

/// Returns operations that concern one of the jobs, or its id, key, group or batch.
fn random_ops(rng: &mut fastrand::Rng, state: &State, sequence: u64) -> Vec<Op> {
    let jobs: Vec<_> = state.jobs().table().iter().collect();
    let Some((number, job)) = rng.choice(jobs) else {
        return Vec::new();
    };
    let queue = state.queue(job.queue).unwrap().name.clone();

    let lend = Op::Lend { job: number, is_counted: false };
    let reason = "no".into();
    let cause = rng.choice([JobCause::Failed, JobCause::WorkerLost]).unwrap();
    let delay = rng.u64(..3) * 30;
    let step = match rng.u8(..16) {
        0 => return vec![Op::Done(number)],
        1..4 => return vec![lend, Op::Back(number, Return::Fail { reason, cause })],
        4 => return vec![lend, Op::Back(number, Return::Retry { delay, reason, cause })],
        5 => return vec![lend, Op::Back(number, Return::Snoozed { delay })],
        6 => Step::Cancel { queue, id: job.id(), running: Some(number) },
        7 => Step::Force(number),
        8 | 9 => Step::Retry(vec![number], None),
        10 => Step::SetBound(queue, rng.bool().then(|| rng.u64(1..9))),
        11 => {
            // The dead jobs of the group are still in the tables for the steps that follow.
            let group = state.jobs().options(number).group.clone().unwrap_or("g".into());
            let cancel = Step::CancelGroup { queue, group, held: Vec::new() };
            let all = state.jobs().table().iter().map(|(number, _)| number).collect();
            let steps = vec![cancel, random_push(rng, state, job), Step::Retry(all, None)];
            return vec![bundle(sequence, steps)];
        }
        _ => random_push(rng, state, job),
    };
    vec![bundle(sequence, vec![step])]
}

/// Returns a push that can have the key, the id or the batch of a job.
fn random_push(rng: &mut fastrand::Rng, state: &State, other: &Job) -> Step {
    let mut job = NewJob::new(JobId(rng.u128(1..40)));
    let mut supplement = Supplement { has_chosen_id: rng.bool(), ..Supplement::default() };

    let batch = match other.role() {
        Some(Role::Member(batch) | Role::FollowUp(batch)) => *batch,
        _ => JobId(rng.u128(1..4)),
    };
    let role = rng
        .choice([None, Some(Role::Member(batch)), Some(Role::FollowUp(batch))])
        .unwrap();
    if role == Some(Role::FollowUp(batch)) {
        supplement.needs_complete_batch = true;
    } else {
        job.unique = Some(other.unique().unwrap_or("key").into());
    }
    if role.is_none() && rng.bool() {
        job.past = Some(Past { pushed_at: 5, attempts: 1, reason: None, is_failed: true });
    }

    let options = PushOptions {
        group: rng.bool().then(|| "g".into()),
        replaces: job.unique.is_some() && rng.bool(),
        ..PushOptions::default()
    };
    Step::PushWithSupplement {
        queue: state.queue(other.queue).unwrap().name.clone(),
        job,
        options,
        retries: None,
        role: role.map(Box::new),
        supplement,
        payload: 0,
        lend: false,
        held: None,
    }
}

fn bundle(sequence: u64, steps: Vec<Step>) -> Op {
    Op::Bundle(BundleId { session: u64::MAX, sequence, seen: u64::MAX }, steps)
}
