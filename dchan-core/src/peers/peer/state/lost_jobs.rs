//! The sender's side of late job completions. Jobs that a worker of the peer held when their lane ended are redelivered
//! to other workers, but the original worker may still finish them. The first `done` counts (rule `job-late-done`).
//!
//! A job's *number* is its position in its lane. Its *receipt* is the shared cell that takes its outcome, once. The
//! *verdict* tells the worker's node whether its `done` *counts*, which means that it was the one that settled the job.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use rangemap::RangeSet;

use crate::{
    LaneId,
    lane::ReceiptCell,
    peers::{LaneOwner, late::MAX_LATE_JOBS},
};

/// The maximum number of lanes whose settled jobs are remembered.
const MAX_LANES: usize = 100;
/// The maximum number of runs of consecutive settled jobs that are remembered for one lane. The newest are kept.
const MAX_RUNS: usize = 1000;

/// The outcomes of the jobs in ended lanes to workers. If there are too many, the jobs of the oldest lanes are
/// forgotten and do not count.
#[derive(Default)]
pub(in crate::peers) struct LostJobs {
    /// Jobs that the worker had, by lane and number.
    jobs: BTreeMap<(LaneId, u64), LostJob>,
    /// Jobs that were settled before their lane ended. The worker may have missed the acknowledgement.
    settled: BTreeMap<LaneId, RangeSet<u64>>,
}

enum LostJob {
    /// The worker has not reported the job as done.
    Open(OpenJob),
    /// The worker has reported the job as done. That counts unless another worker was first.
    Done { counts: bool },
}

/// What is needed to settle a job that has gone back to its router.
#[derive(Clone)]
pub(in crate::peers) struct OpenJob {
    owner: Weak<dyn LaneOwner>,
    /// The receipt travels with the job, wherever that is now.
    receipt: Weak<ReceiptCell>,
}

impl OpenJob {
    /// The job's router, unless that is gone.
    pub(in crate::peers) fn owner(&self) -> Option<Arc<dyn LaneOwner>> {
        self.owner.upgrade()
    }

    /// The job's receipt, unless the job is gone.
    pub(in crate::peers) fn receipt(&self) -> Option<Arc<ReceiptCell>> {
        self.receipt.upgrade()
    }
}

impl LostJobs {
    /// Adds a lane that has ended. `jobs`: those that its worker may still finish, with their receipts. `settled`:
    /// those that were settled before.
    pub(super) fn add(
        &mut self,
        lane: LaneId,
        owner: &Weak<dyn LaneOwner>,
        jobs: Vec<(u64, Arc<ReceiptCell>)>,
        settled: &RangeSet<u64>,
    ) {
        for (number, receipt) in jobs {
            let job = OpenJob { owner: owner.clone(), receipt: Arc::downgrade(&receipt) };
            self.jobs.insert((lane, number), LostJob::Open(job));
            if self.jobs.len() > MAX_LATE_JOBS {
                self.jobs.pop_first();
            }
        }

        let newest_runs = settled.iter().rev().take(MAX_RUNS).cloned().collect();
        self.settled.insert(lane, newest_runs);
        if self.settled.len() > MAX_LANES {
            self.settled.pop_first();
        }
    }

    /// Whether no job is remembered that a worker had when its lane ended.
    pub(in crate::peers) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// How many jobs there are that the worker had.
    #[cfg(test)]
    pub(in crate::peers) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// The job with this lane and number, unless the worker has reported it as done before.
    pub(in crate::peers) fn open(&self, job: (LaneId, u64)) -> Option<OpenJob> {
        match self.jobs.get(&job)? {
            LostJob::Open(open) => Some(open.clone()),
            LostJob::Done { .. } => None,
        }
    }

    /// Records the verdict on a job that the worker has finished, so that a repeated report gets the same answer.
    pub(super) fn on_done(&mut self, lane: LaneId, number: u64, counts: bool) {
        self.jobs.insert((lane, number), LostJob::Done { counts });
    }

    /// Whether the worker's completion of the job was counted.
    pub(in crate::peers) fn has_counted(&self, lane: LaneId, number: u64) -> bool {
        match self.jobs.get(&(lane, number)) {
            Some(LostJob::Done { counts }) => *counts,
            Some(LostJob::Open(_)) => false,
            None => self.settled.get(&lane).is_some_and(|settled| settled.contains(&number)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::Router;

    #[test]
    fn the_oldest_lanes_are_forgotten() {
        const JOBS: u64 = 2 * MAX_RUNS as u64;
        let (oldest, newest) = (LaneId(16), LaneId(216));
        let owner: Weak<dyn LaneOwner> = Weak::<Router>::new();
        let receipt = Arc::new(ReceiptCell::with_delayed_ack());
        // Every other job is settled.
        let settled = (0..JOBS).map(|at| 2 * at..2 * at + 1).collect();
        let mut lost = LostJobs::default();
        for lane in oldest.0..=newest.0 {
            let jobs = (0..JOBS).map(|at| (2 * at + 1, receipt.clone())).collect();
            lost.add(LaneId(lane), &owner, jobs, &settled);
        }
        assert_eq!((lost.jobs.len(), lost.settled.len()), (MAX_LATE_JOBS, MAX_LANES));
        assert!(lost.settled.values().all(|runs| runs.iter().count() == MAX_RUNS));
        assert!(lost.open((oldest, 1)).is_none() && lost.open((newest, 1)).is_some());
        let (open, last) = (2 * JOBS - 1, 2 * JOBS - 2);
        let counted = |lane| [0, open, last].map(|number| lost.has_counted(lane, number));
        assert_eq!((counted(oldest), counted(newest)), ([false; 3], [false, false, true]));
    }
}
