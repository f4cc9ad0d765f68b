//! Holds the counts of a batch against a model, under random entries.

use std::collections::BTreeMap;

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::StateMachine;

use super::{End, Phase, State, tests::Replica};
use crate::entry::*;

const BATCH: JobId = JobId(1 << 100);
const FOLLOW_UP: JobId = JobId(1 << 101);

fn queue() -> Namespace {
    Namespace::new("q").unwrap()
}

fn push(job: NewJob, options: PushOptions, role: Role) -> Step {
    let role = Box::new(role);
    Step::PushWithRole {
        queue: queue(),
        job,
        options,
        retries: None,
        role,
        payload: 0,
        lend: false,
        held: None,
    }
}

fn random_member(rng: &mut fastrand::Rng, id: JobId) -> Step {
    let unique = rng.bool().then(|| "key".into());
    let options = PushOptions {
        group: rng.bool().then(|| "group".into()),
        expires_in: rng.bool().then(|| rng.u64(..20)),
        replaces: unique.is_some() && rng.bool(),
        ..PushOptions::default()
    };
    let job = NewJob { delay: rng.u64(..3), unique, ..NewJob::new(id) };
    push(job, options, Role::Member(BATCH))
}

/// Lets something happen to a member that is still in the queue.
fn disturb(rng: &mut fastrand::Rng, replica: &mut Replica, id: JobId) {
    let Some((job, _)) = replica.state.jobs().by_id(0, id) else {
        return;
    };

    let lend = Op::Lend { job, is_counted: false };
    let reason = "no".into();
    match rng.u8(..9) {
        0 => drop(replica.apply(vec![lend])),
        1 => drop(replica.apply(vec![Op::Done(job), Op::Done(job)])),
        2 | 3 => {
            drop(replica.apply(vec![lend, Op::Back(job, Return::FailWithoutCause { reason })]))
        }
        4 => drop(
            replica
                .apply(vec![lend, Op::Back(job, Return::RetryWithoutCause { delay: 2, reason })]),
        ),
        5 => replica.steps(vec![Step::Retry(vec![job], None)]),
        6 => replica.steps(vec![Step::Discard(vec![job], None)]),
        7 => replica.steps(vec![Step::Cancel { queue: queue(), id, running: Some(job) }]),
        _ => replica.steps(vec![Step::CancelGroup {
            queue: queue(),
            group: "group".into(),
            held: Vec::new(),
        }]),
    }
}

/// Derives what a member counts as from the jobs and their outcomes, without the batch.
fn observe(state: &State, id: JobId, before: Progress) -> Progress {
    match state.jobs().by_id(0, id) {
        Some((_, job)) if job.phase == Phase::Failed => Progress::Failed,
        Some(_) => Progress::Unfinished,
        None if state.end_of(0, id, 0) == Some(End::Done) => Progress::Done,
        None if before == Progress::Failed => Progress::Failed,
        None => Progress::Removed,
    }
}

#[test]
fn the_counts_follow_every_way_in_which_a_member_leaves_fails_or_returns() {
    let ended = (0..150).filter(|seed| run(*seed)).count();
    assert!(ended > 50, "only {ended} batches have ended");
}

/// Returns whether the batch has ended.
fn run(seed: u64) -> bool {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut replica = Replica::at(1000);
    replica.format = Format::Three;
    let mut members = BTreeMap::new();
    let mut has_ended = false;

    for round in 0..80 {
        replica.now += 1;
        if round == 20 {
            let close = push(NewJob::new(FOLLOW_UP), PushOptions::default(), Role::FollowUp(BATCH));
            assert_eq!(replica.step(close), Outcome::Added);
        } else if round < 5 || rng.u8(..8) == 0 {
            let outcome = replica.step(random_member(&mut rng, JobId(round)));
            if outcome == Outcome::Added {
                assert!(!has_ended, "seed {seed}");
                members.insert(JobId(round), Progress::Unfinished);
            }
        } else {
            let id = *rng.choice(members.keys()).unwrap();
            disturb(&mut rng, &mut replica, id);
        }

        if rng.u8(..10) == 0 {
            let loaded = State::load(&mut &replica.checkpoint()[..]).unwrap();
            assert_eq!(loaded.usage(0), replica.state.usage(0), "seed {seed}");
            replica.state = loaded;
        }

        if !has_ended {
            for (id, progress) in &mut members {
                *progress = observe(&replica.state, *id, *progress);
            }
        }
        let kinds = [Progress::Unfinished, Progress::Done, Progress::Failed, Progress::Removed];
        let expected = kinds.map(|kind| members.values().filter(|it| **it == kind).count() as u64);
        has_ended = round >= 20 && expected[0] == 0;

        let counts = replica.state.batches().get(BATCH).unwrap().counts();
        assert_eq!(
            [counts.unfinished(), counts.done, counts.failed, counts.removed],
            expected,
            "seed {seed}"
        );
        let follow_up = replica.state.jobs().by_id(0, FOLLOW_UP);
        let is_ready = follow_up.is_some_and(|(_, job)| job.phase == Phase::Waiting);
        assert_eq!((counts.has_ended, is_ready), (has_ended, has_ended), "seed {seed}");
    }
    has_ended
}
