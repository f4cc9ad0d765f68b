use std::{collections::BTreeSet, time::Duration};

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::{Blobs, StateMachine};

use super::{apply::MAX_OUTCOMES, *};
use crate::{
    JobState,
    entry::{Arrival, Cursor, NewJob, Op, Origin, Outcome, Past, Return, Step, Upload},
    leader::fuzzing::propose,
    protocol::Request,
};

/// A member without files.
#[derive(Default)]
pub(crate) struct Replica {
    pub(crate) state: State,
    pub(super) format: Format,
    blobs: CountedBlobs,
    pub(super) now: Millis,
    sequence: u64,
}

#[derive(Clone, Default)]
struct CountedBlobs {
    next: u64,
    live: BTreeSet<u64>,
}

impl Blobs for CountedBlobs {
    fn keep(&mut self, _payload: usize) -> Option<u64> {
        self.next += 1;
        self.live.insert(self.next);
        Some(self.next)
    }

    fn release(&mut self, blob: u64) {
        assert!(self.live.remove(&blob), "blob {blob} is released twice");
    }
}

impl Replica {
    pub(crate) fn at(now: Millis) -> Self {
        Self { now, ..Self::default() }
    }

    pub(crate) fn apply(&mut self, ops: Vec<Op>) -> Applied {
        let entry = Entry { format: self.format, wall: 1_800_000_000, ops }.encode();
        self.state
            .apply(&entry, Duration::from_millis(self.now), &mut self.blobs)
            .unwrap()
    }

    pub(super) fn steps(&mut self, steps: Vec<Step>) {
        self.sequence += 1;
        self.bundle(BundleId { session: 99, sequence: self.sequence, seen: u64::MAX }, steps);
    }

    fn bundle(&mut self, bundle: BundleId, steps: Vec<Step>) -> Verdict {
        self.apply(vec![Op::Bundle(bundle, steps)]).verdicts.pop().unwrap()
    }

    pub(crate) fn step(&mut self, step: Step) -> Outcome {
        self.sequence += 1;
        match self
            .bundle(BundleId { session: 99, sequence: self.sequence, seen: u64::MAX }, vec![step])
        {
            Verdict::Applied(outcomes) => outcomes[0],
            Verdict::Forgotten => panic!("the session is forgotten"),
        }
    }

    fn number(&self, id: u128) -> u64 {
        let (number, _) = self.state.jobs().by_id(0, JobId(id)).unwrap();
        number
    }

    fn complete(&mut self, id: u128) {
        self.apply(vec![Op::Done(self.number(id))]);
    }

    pub(super) fn checkpoint(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.state.freeze()(&mut bytes).unwrap();
        bytes
    }
}

fn name(name: &str) -> Namespace {
    Namespace::new(name).unwrap()
}

fn job(id: u128) -> NewJob {
    NewJob::new(JobId(id))
}

fn push(job: NewJob) -> Step {
    Step::Push { queue: name("q"), job, payload: 0, lend: false }
}

#[test]
fn a_repeated_bundle_adds_nothing_although_its_job_is_done() {
    let mut replica = Replica::default();
    let bundle = BundleId { session: 7, sequence: 1, seen: 0 };
    let added = Verdict::Applied(vec![Outcome::Added]);
    assert_eq!(replica.bundle(bundle, vec![push(job(1))]), added);
    replica.complete(1);
    assert_eq!(replica.bundle(bundle, vec![push(job(1))]), added);
    assert!(replica.blobs.live.is_empty());
    // The user's own second push of the id is a new job, and a straggler of the first bundle changes nothing.
    assert_eq!(replica.bundle(BundleId { sequence: 2, ..bundle }, vec![push(job(1))]), added);
    assert_eq!(replica.bundle(bundle, vec![push(job(2))]), Verdict::Forgotten);
    assert_eq!(replica.blobs.live.len(), 1);
}

#[test]
fn ids_are_found_although_the_numbers_of_their_jobs_end_alike() {
    let mut replica = Replica::default();
    let numbers = [7, (1 << 32) - 1, 1 << 32, (1 << 32) + 7, (5 << 32) + 7, u64::MAX];
    for (id, number) in (0..).zip(numbers) {
        replica.blobs.next = number - 1;
        assert_eq!(replica.step(push(job(id))), Outcome::Added);
    }
    for (id, number) in (0..).zip(numbers) {
        assert_eq!((replica.number(id), replica.number(5)), (number, u64::MAX));
        replica.complete(id);
        assert!(replica.state.jobs().by_id(0, JobId(id)).is_none());
    }
}

#[test]
fn a_repeat_from_an_evicted_session_is_not_applied() {
    let mut replica = Replica::default();
    let bundle = BundleId { session: 0, sequence: 1, seen: 0 };
    replica.bundle(bundle, vec![push(job(1))]);
    replica.complete(1);
    for session in 1..300 {
        let seen = replica.state.entries;
        replica
            .bundle(BundleId { session, sequence: 1, seen }, vec![Step::Answer(Outcome::OK); 1000]);
    }
    assert_eq!(replica.bundle(bundle, vec![push(job(1))]), Verdict::Forgotten);
    assert!(replica.blobs.live.is_empty());
    let later = BundleId { sequence: 2, seen: replica.state.entries, ..bundle };
    assert_eq!(replica.bundle(later, vec![push(job(2))]), Verdict::Applied(vec![Outcome::Added]));
}

#[test]
fn a_remembered_id_outlasts_the_limit_of_outcomes_and_then_expires() {
    let mut replica = Replica::default();
    replica.step(push(NewJob { remember: 5000, ..job(0) }));
    replica.complete(0);
    replica.step(push(job(1)));
    replica.complete(1);
    replica.now = 1;
    let ids = 2..MAX_OUTCOMES as u128 + 2;
    replica.bundle(
        BundleId { session: 1, sequence: 1, seen: 0 },
        ids.clone().map(|id| push(job(id))).collect(),
    );
    replica.apply(ids.map(|id| Op::Done(replica.number(id))).collect());
    let known = |id| replica.state.end_of(0, JobId(id), replica.now).is_some();
    assert_eq!([0, 1, 2].map(known), [true, false, true]);
    assert_eq!(replica.step(push(job(0))), Outcome::Known { id: JobId(0), state: None });
    replica.now = 5001;
    assert_eq!(replica.step(push(job(0))), Outcome::Added);
}

#[test]
fn the_jobs_of_a_store_move_once_and_in_order() {
    let mut replica = Replica::default();
    assert_eq!(replica.step(moved(origin(5), Some(3))), Outcome::OutOfTurn);
    assert_eq!(replica.step(moved(origin(3), None)), Outcome::Added);
    replica.complete(3);
    assert_eq!(replica.step(moved(origin(3), None)), Outcome::Moved);
    assert_eq!(replica.step(moved(origin(5), Some(3))), Outcome::Added);
}

#[test]
fn a_receipt_covers_the_copies_of_its_job_and_no_other_job() {
    let mut replica = Replica::default();
    let first = Origin { number: Some(4), pushed_at: Some(100), ..origin(3) };
    for other in [first, Origin { content: 9, ..first }, Origin { pushed_at: Some(101), ..first }] {
        assert_eq!(replica.step(moved(other, None)), Outcome::Added);
        replica.complete(3);
    }
    for copy in [Origin { pushed_at: None, ..first }, origin(3)] {
        assert_eq!(replica.step(moved(copy, None)), Outcome::Moved);
    }
}

#[test]
fn a_receipt_expires_only_after_its_release() {
    let mut replica = Replica::default();
    replica.step(moved(origin(3), None));
    replica.now += 1 << 40;
    replica.step(Step::Release(Vec::new(), 0));
    assert!(replica.state.receipts.has(origin(3)));
    replica.step(Step::Release(vec![origin(3)], 10));
    assert!(replica.state.receipts.has(origin(3)));
    replica.now += 10;
    replica.apply(Vec::new());
    assert!(replica.state.receipts.all().is_empty());
}

fn origin(id: u128) -> Origin {
    Origin { queue: 1, id: JobId(id), content: 2, number: None, pushed_at: None }
}

fn moved(from: Origin, after: Option<u128>) -> Step {
    let arrival = Arrival::Moved { origin: from, after: after.map(origin), keep: Millis::MAX };
    push(NewJob { arrival: Some(Box::new(arrival)), ..job(from.id.0) })
}

#[test]
fn parts_are_released_if_their_job_is_known_incomplete_or_never_pushed() {
    let mut replica = Replica::default();
    let parts = |upload, indexes: &[u32]| {
        indexes.iter().map(|&index| Op::Part { upload, index, payload: 0 }).collect()
    };
    let large = |id| push(NewJob { upload: Some(Upload { id, parts: 2 }), ..job(1) });
    replica.apply(parts(1, &[1]));
    assert_eq!(replica.step(large(1)), Outcome::PartsMissing);
    replica.apply(parts(2, &[1, 0, 1]));
    assert_eq!(replica.step(large(2)), Outcome::Added);
    let blobs: Vec<_> = replica.state.jobs().get(4).unwrap().blobs(4).collect();
    assert_eq!(blobs, [3, 2, 4]);
    replica.apply(parts(3, &[0, 1]));
    assert_eq!(
        replica.step(large(3)),
        Outcome::Known { id: JobId(1), state: Some(JobState::Waiting) }
    );
    replica.apply(parts(4, &[0]));
    replica.now = replica.state.next_due().unwrap();
    replica.complete(1);
    assert_eq!(replica.blobs.live, BTreeSet::new());
}

/// Returns any operation, whether or not a leader would propose it.
fn random_op(rng: &mut fastrand::Rng, sequence: u64, blobs: u64) -> Op {
    let number = blobs.saturating_sub(rng.u64(..12));
    let queue = name(["a", "b"][rng.usize(..2)]);
    let delay = rng.u64(..3) * 20;
    let reason = || Box::from("why");
    let new = NewJob {
        delay,
        unique: (rng.u8(..3) == 0).then(|| rng.u8(..4).to_string().into()),
        remember: rng.u64(..2) * 50,
        upload: (rng.u8(..8) == 0).then(|| Upload { id: rng.u64(..3), parts: rng.u32(..3) }),
        past: (rng.u8(..8) == 0).then(|| Past {
            pushed_at: 5,
            attempts: 255,
            reason: None,
            is_failed: rng.bool(),
        }),
        arrival: (rng.u8(..8) == 0).then(|| {
            let origin = origin((sequence + rng.u64(..9)).into());
            Box::new(Arrival::Moved { origin, after: None, keep: rng.u64(..500) })
        }),
        ..job(rng.u128(..30))
    };
    let rest = Some(Cursor { first: 1, end: 2, failed_until: 3 });
    let step = match rng.u8(..16) {
        0 => return Op::Part { upload: rng.u64(..3), index: rng.u32(..2), payload: 0 },
        1 => return Op::Lend { job: number, is_counted: rng.bool() },
        2 | 3 => return Op::Done(number),
        4 => return Op::Back(number, Return::RetryWithoutCause { delay, reason: reason() }),
        5 => return Op::Back(number, Return::FailWithoutCause { reason: reason() }),
        6 => {
            return Op::Back(
                number,
                [Return::Missing, Return::Unbegun, Return::Unreadable { delay }][rng.usize(..3)]
                    .clone(),
            );
        }
        7 => Step::Retry(vec![number], rest),
        8 => Step::Discard((0..=blobs).collect(), None),
        9 => Step::Delete(queue),
        10 if rng.bool() => Step::Resume(queue),
        10 => Step::SetPaused(queue, rng.bool()),
        11 => Step::Open(queue, Settings { attempts: Some(rng.u32(..)), ..Settings::default() }),
        _ => Step::Push { queue, job: new, payload: 0, lend: rng.bool() },
    };
    Op::Bundle(
        BundleId { session: rng.u64(..3), sequence: sequence - rng.u64(..2), seen: 0 },
        vec![step],
    )
}

#[test]
fn a_member_that_restarts_from_checkpoints_agrees_with_one_that_never_does() {
    for seed in 0..20 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut steady = Replica::default();
        let mut restarted = Replica::default();
        for sequence in 1..400 {
            steady.now += rng.u64(..10);
            restarted.now = steady.now;
            let op = random_op(&mut rng, sequence, steady.blobs.next);
            let applied = [&mut steady, &mut restarted]
                .map(|replica| format!("{:?}", replica.apply(vec![op.clone()])));
            assert_eq!(applied[0], applied[1], "seed {seed}: {op:?}");
            if rng.u8(..8) == 0 {
                restarted.state = State::load(&mut &restarted.checkpoint()[..]).unwrap();
            }
        }
        assert_eq!(steady.checkpoint(), restarted.checkpoint(), "seed {seed}");
        assert_eq!(steady.state.total_usage(), restarted.state.total_usage(), "seed {seed}");
        steady.now = Millis::MAX;
        steady.step(Step::Answer(Outcome::OK));
        steady.apply((0..=steady.blobs.next).map(Op::Done).collect());
        assert_eq!(steady.blobs.live, BTreeSet::new(), "seed {seed}: blobs have leaked");
        assert_eq!(steady.state.jobs.usages.total(), Usage::default(), "seed {seed}");
    }
}

#[test]
fn a_damaged_checkpoint_causes_no_panic() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut replica = Replica::default();
    for sequence in 1..100 {
        replica.apply(vec![random_op(&mut rng, sequence, replica.blobs.next)]);
    }
    let intact = replica.checkpoint();
    for cut in 0..intact.len() {
        assert!(State::load(&mut &intact[..cut]).is_err());
        assert!(State::check(&mut &intact[..cut]).is_err());
        let mut flipped = intact.clone();
        flipped[cut] ^= 1 << rng.u8(..8);
        assert_eq!(State::check(&mut &flipped[..]).is_ok(), State::load(&mut &flipped[..]).is_ok());
        let Ok(mut state) = State::load(&mut &flipped[..]) else {
            continue;
        };
        let entry = Entry {
            format: super::Format::One,
            wall: 0,
            ops: (1..9).map(|job| Op::Lend { job, is_counted: false }).collect(),
        };
        state
            .apply(&entry.encode(), Duration::from_secs(1), &mut replica.blobs.clone())
            .unwrap();
    }
}

#[test]
fn a_bundle_is_the_last_of_its_session_only_if_the_next_entry_really_applies_it() {
    let id = |session, sequence, seen| BundleId { session, sequence, seen };
    let bundle = |id, commands| Op::Bundle(id, vec![Step::Answer(Outcome::OK); commands]);
    let is_last = |replica: &Replica, last, ops| {
        replica.state.are_last_bundles(&[last], &Entry { ops, ..Entry::default() })
    };

    let mut replica = Replica::default();
    replica.apply(vec![bundle(id(1, 1, 0), 1)]);
    assert!(is_last(&replica, id(1, 1, 0), vec![]));
    assert!(!is_last(&replica, id(1, 2, 0), vec![]));
    assert!(is_last(&replica, id(1, 2, 0), vec![bundle(id(1, 2, 0), 1)]));
    assert!(!is_last(&replica, id(1, 1, 0), vec![bundle(id(1, 2, 0), 1)]));

    // The first bundle is so large that it evicts the session of the second, which is then forgotten.
    let evicting = vec![bundle(id(2, 1, 1), 199_990), bundle(id(1, 2, 0), 1)];
    assert!(!is_last(&replica, id(1, 2, 0), evicting));
}

#[test]
fn a_leader_raises_an_older_state_with_any_entry() {
    for format in [Format::One, Format::Two, Format::Three] {
        let mut replica = Replica { format, ..Replica::default() };
        replica.apply(Vec::new());
        assert_eq!(replica.state.format(), format);

        let without_content = Request::Outcomes(Vec::new());
        let (entry, _) = propose(&replica.state, without_content, false, Duration::ZERO).unwrap();
        replica.state.apply(&entry, Duration::ZERO, &mut replica.blobs).unwrap();
        assert_eq!(replica.state.format(), Format::LATEST);
    }
}
