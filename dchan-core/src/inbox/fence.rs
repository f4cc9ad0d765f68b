//! The fence of a process, which keeps its workers from beginning the jobs of a deposed leader (fencing tokens,
//! rule `queue-fencing`).
//!
//! Each leader of the replicated queues has a *fence*: a number that is higher than those of all earlier leaders. A job
//! carries the fence of the leader that has *lent* it, which means handed it to a worker for one attempt. The fence of
//! a process is the highest one that it has seen, and a job *passes* unless its own is lower.
//!
//! A job passes the fence while it leaves its inbox, under the lock of that inbox. A new leader first raises the fence,
//! and then looks into the inboxes. So it finds each job that has passed, and no other job of an earlier leader passes.
//!
//! The fence also remembers how the jobs ended, for a leader that asks later. A job is identified by its id and its
//! *stamp*, which distinguishes one loan of the job from the others.

use std::{
    collections::{BTreeSet, VecDeque},
    num::NonZeroU64,
};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::{
    JobId,
    base::environment::{Step, observe},
    wire::NackReason,
};

/// The number of outcomes that are remembered for the present leader, and as many for all earlier ones.
const MAX_OUTCOMES: usize = 64 * 1024;
/// The reasons of this many of the newest outcomes are kept whole.
const MAX_WHOLE_REASONS: usize = 4096;
/// The number of bytes that is kept of an older reason.
const SHORT_REASON_BYTES: usize = 64;

/// The highest fence that this process has seen, and the outcomes of its fenced jobs.
#[derive(Debug, Default)]
pub(crate) struct Fence {
    /// May be locked while an inbox is locked.
    state: Mutex<State>,
    /// An inbox may be locked while this is locked.
    pub(crate) cancelled: watch::Sender<CancelledJobs>,
    /// Notified when a job comes to the fence, and so may begin.
    pub(crate) passed: Notify,
}

/// The ids and stamps of fenced jobs that were cancelled while workers of this process had them.
pub(crate) type CancelledJobs = BTreeSet<(JobId, u64)>;

#[derive(Debug, Default)]
struct State {
    /// The highest fence that this process has seen, which is that of the present leader.
    highest: u64,
    /// The ids and stamps of the jobs that must not begin any more, because their leader hands over.
    recalled: BTreeSet<(JobId, u64)>,
    /// Counts the outcomes, to number them.
    next_number: u64,
    /// The outcomes of the present leader's jobs.
    present: Outcomes,
    /// The outcomes of earlier leaders' jobs. No lane reports these any more, so they are kept apart, where the jobs of
    /// the present leader cannot displace them.
    earlier: Outcomes,
}

/// A bounded history of outcomes, oldest first.
#[derive(Debug, Default)]
struct Outcomes(VecDeque<Remembered>);

/// The outcome of one loan of a job.
#[derive(Debug)]
struct Remembered {
    id: JobId,
    stamp: u64,
    /// Orders the outcomes of all leaders by their time.
    number: u64,
    /// Why the job was not done. `None` if it was.
    nack: Option<Box<NackReason>>,
}

/// A job that the leader of replicated queues has lent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FencedJob {
    pub(crate) id: JobId,
    pub(crate) stamp: u64,
    pub(crate) fence: NonZeroU64,
}

/// The id and the stamp of a job that is over, and why it was not done.
pub(crate) type Ended = (JobId, u64, Option<NackReason>);

impl Fence {
    /// Raises the fence, unless it is as high already. Returns its height afterwards.
    pub(crate) fn raise(&self, to: u64) -> u64 {
        let mut state = self.state.lock();
        state.raise(to);
        state.highest
    }

    /// Raises the fence to that of a job, and returns whether the job may begin.
    pub(crate) fn pass(&self, job: FencedJob) -> bool {
        self.passed.notify_one();

        let mut state = self.state.lock();
        state.raise(job.fence.get());
        job.fence.get() == state.highest && !state.recalled.contains(&(job.id, job.stamp))
    }

    /// Keeps the `asked` jobs from beginning, if they have not yet. Only the jobs that are `held` in the inboxes stay marked,
    /// which bounds the number of marks.
    pub(crate) fn recall(&self, asked: &BTreeSet<(JobId, u64)>, mut held: BTreeSet<(JobId, u64)>) {
        let mut state = self.state.lock();
        held.retain(|job| asked.contains(job) || state.recalled.contains(job));
        state.recalled = held;
    }

    /// Remembers the outcome of a job: done or, with `nack`, why not.
    pub(crate) fn remember(&self, job: FencedJob, nack: Option<&NackReason>) {
        let FencedJob { id, stamp, fence } = job;
        let nack = nack.cloned().map(Box::new);

        let mut state = self.state.lock();
        state.next_number += 1;
        let outcome = Remembered { id, stamp, number: state.next_number, nack };
        if fence.get() < state.highest {
            state.earlier.push(outcome);
        } else {
            state.present.push(outcome);
        }
    }

    /// Returns the outcomes of the asked jobs that have ended here. `asked` has their ids and stamps.
    pub(crate) fn find(&self, asked: &BTreeSet<(JobId, u64)>) -> Vec<Ended> {
        let state = self.state.lock();
        state
            .all()
            .filter(|outcome| asked.contains(&(outcome.id, outcome.stamp)))
            .map(Remembered::ended)
            .collect()
    }

    /// Returns the newest `max` outcomes, oldest first.
    pub(crate) fn newest(&self, max: usize) -> Vec<Ended> {
        let state = self.state.lock();
        let mut all: Vec<_> = state.all().collect();
        all.sort_by_key(|outcome| outcome.number);

        let first = all.len().saturating_sub(max);
        all[first..].iter().map(|outcome| outcome.ended()).collect()
    }
}

impl State {
    fn raise(&mut self, to: u64) {
        if to <= self.highest {
            return;
        }
        self.highest = to;
        observe(|| Step::Fenced { fence: to });

        for outcome in std::mem::take(&mut self.present).0 {
            self.earlier.push(outcome);
        }
    }

    fn all(&self) -> impl Iterator<Item = &Remembered> {
        self.earlier.0.iter().chain(&self.present.0)
    }
}

impl Outcomes {
    /// Appends an outcome, and evicts the oldest one if the history is full.
    fn push(&mut self, outcome: Remembered) {
        if self.0.len() == MAX_OUTCOMES {
            self.0.pop_front();
        }

        // With the new outcome, one older outcome drops out of the newest `MAX_WHOLE_REASONS`.
        if let Some(aged) = self.0.len().checked_sub(MAX_WHOLE_REASONS) {
            self.0[aged].shorten_reason();
        }
        self.0.push_back(outcome);
    }
}

impl Remembered {
    fn ended(&self) -> Ended {
        (self.id, self.stamp, self.nack.as_deref().cloned())
    }

    /// Cuts the reason to at most [`SHORT_REASON_BYTES`], at a character boundary, and frees the rest of its memory.
    fn shorten_reason(&mut self) {
        use NackReason::{Failed, Later, Refused};
        if let Some(Failed(reason) | Refused(reason) | Later(reason, _)) = self.nack.as_deref_mut()
        {
            reason.truncate(reason.floor_char_boundary(SHORT_REASON_BYTES));
            reason.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(number: usize, fence: u64) -> FencedJob {
        let (id, fence) = (JobId(number as u128), NonZeroU64::new(fence).unwrap());
        FencedJob { id, stamp: 1, fence }
    }

    fn find(fence: &Fence, number: usize) -> Option<Option<NackReason>> {
        let found = fence.find(&BTreeSet::from([(JobId(number as u128), 1)]));
        found.into_iter().next().map(|(_, _, nack)| nack)
    }

    #[test]
    fn old_failures_lose_only_the_end_of_their_reasons() {
        let (fence, long) = (Fence::default(), NackReason::Failed("€".repeat(333)));
        (0..=MAX_OUTCOMES).for_each(|number| fence.remember(job(number, 1), Some(&long)));
        let short = Some(Some(NackReason::Failed("€".repeat(21))));
        let last_short = MAX_OUTCOMES - MAX_WHOLE_REASONS;
        let found = [0, 1, last_short, last_short + 1].map(|number| find(&fence, number));
        assert_eq!(found, [None, short.clone(), short, Some(Some(long))]);
    }

    #[test]
    fn the_jobs_of_a_new_leader_do_not_displace_those_of_its_predecessor() {
        let fence = Fence::default();
        assert!(fence.pass(job(0, 1)) && fence.pass(job(1, 1)));
        fence.remember(job(0, 1), None);
        assert!(fence.pass(job(2, 2)) && !fence.pass(job(3, 1)));
        (10..10 + 2 * MAX_OUTCOMES).for_each(|number| fence.remember(job(number, 2), None));
        fence.remember(job(1, 1), None);
        fence.remember(job(2, 2), None);
        assert_eq!([0, 1, 10].map(|number| find(&fence, number)), [Some(None), Some(None), None]);
        assert_eq!(fence.newest(2), [(JobId(1), 1, None), (JobId(2), 1, None)]);
    }
}
