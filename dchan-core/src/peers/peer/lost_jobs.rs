//! The sender's side of late job completions. Jobs that a worker of the peer held when their lane ended are redelivered
//! to other workers, but the original worker may still finish them. The first `done` counts (protocol rule 26).
//!
//! A job's *number* is its position in its lane. Its *receipt* is the shared cell that takes its outcome, once. The
//! *verdict* tells the worker's node whether its `done` *counts*, which means that it was the one that settled the job.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

use rangemap::RangeSet;

use super::{
    Peer,
    late::{MAX_JOBS_PER_MESSAGE, MAX_LATE_JOBS},
};
use crate::{
    LaneId,
    id::ConnectionNumber,
    lane::{Outbound, ReceiptCell, Returned},
    link::ProtocolError,
    peers::{LaneOwner, OutLane},
    wire::{Control, Counted, LateDone, Report},
};

/// The maximum number of lanes whose settled jobs are remembered.
const MAX_LANES: usize = 100;
/// The maximum number of runs of consecutive settled jobs that are remembered for one lane. The newest are kept.
const MAX_RUNS: usize = 1000;

/// The outcomes of the jobs in ended lanes to workers. If there are too many, the jobs of the oldest lanes are
/// forgotten and do not count.
#[derive(Default)]
pub(super) struct LostJobs {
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
struct OpenJob {
    owner: Weak<dyn LaneOwner>,
    /// The receipt travels with the job, wherever that is now.
    receipt: Weak<ReceiptCell>,
}

impl LostJobs {
    /// Adds a lane that has ended. `jobs`: those that its worker may still finish, with their receipts. `settled`:
    /// those that were settled before.
    fn add(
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
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// How many jobs there are that the worker had.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// The job with this lane and number, unless the worker has reported it as done before.
    fn open(&self, job: (LaneId, u64)) -> Option<OpenJob> {
        match self.jobs.get(&job)? {
            LostJob::Open(open) => Some(open.clone()),
            LostJob::Done { .. } => None,
        }
    }

    /// Records the verdict on a job that the worker has finished, so that a repeated report gets the same answer.
    fn on_done(&mut self, lane: LaneId, number: u64, counts: bool) {
        self.jobs.insert((lane, number), LostJob::Done { counts });
    }

    /// Whether the worker's completion of the job was counted.
    fn has_counted(&self, lane: LaneId, number: u64) -> bool {
        match self.jobs.get(&(lane, number)) {
            Some(LostJob::Done { counts }) => *counts,
            Some(LostJob::Open(_)) => false,
            None => self.settled.get(&lane).is_some_and(|settled| settled.contains(&number)),
        }
    }
}

impl Peer {
    /// Takes all messages out of a lane that ends, by calling `take`, and lets its owner send them through other lanes.
    /// Remembers the jobs that a worker of the peer may still finish, unless its process is gone.
    pub(super) fn take_back_all(
        &self,
        lane: &Arc<OutLane>,
        mut take: impl FnMut(&mut Outbound) -> Vec<Returned>,
    ) {
        let mut at_worker = Vec::new();
        let mut settled = None;
        let mut take_and_note_jobs = |outbound: &mut Outbound| {
            // Only jobs can be settled late. The requests of calls also go to workers, but are left out.
            if !outbound.leads_to_worker() || outbound.namespace.is_service() {
                return take(outbound);
            }

            settled = Some(outbound.counted_jobs());
            let mut messages = take(outbound);
            for returned in &mut messages {
                if let Some(number) = returned.number_at_worker {
                    at_worker.push((number, returned.message.meta.ensure_receipt().clone()));
                }
            }
            messages
        };
        lane.take_back(&mut take_and_note_jobs, true);

        let Some(owner) = lane.owner() else {
            return;
        };
        let Some(settled) = settled else {
            return;
        };
        let mut state = self.state.lock();
        if state.link.leads_to(lane.receiver.boot) && !state.link.has_left() {
            state.lost_jobs.add(lane.id, &Arc::downgrade(&owner), at_worker, &settled);
        }
    }

    /// Settles jobs that a worker has finished after either node had given up their lane, and answers which of them
    /// count. Does not answer if this node still has the lane and has not resumed it in this connection: the worker's
    /// node reports the jobs again after it has resumed the lane, or has said that it has ended.
    pub(super) fn on_late_done(
        &self,
        connection: ConnectionNumber,
        late: &LateDone,
    ) -> Result<(), ProtocolError> {
        // Held so that the lane is not given up meanwhile, when its jobs are neither in the lane nor in `lost_jobs`.
        let _transition = self.transition_lock.lock();
        if self.outbox_of(connection).is_none() {
            return Ok(());
        }

        let jobs: BTreeSet<u64> = late.jobs.iter().copied().collect();
        // This stays `None` if the lane exists, but is not resumed in this connection.
        let mut counted = None;
        if self.out_lane(late.lane).is_some() {
            self.update_out_lane(late.lane, |lane| {
                counted = lane.on_late_done(connection, &jobs);
                Ok(())
            })?;
        } else {
            counted = Some(self.settle_lost(late.lane, &jobs));
        }

        if let Some(counted) = counted {
            let uncounted: Vec<_> = jobs.difference(&counted).copied().collect();
            self.send_verdict(connection, late.lane, &uncounted, false);
            self.send_verdict(connection, late.lane, &Vec::from_iter(counted), true);
        }
        Ok(())
    }

    /// Settles the jobs of an ended lane that no other worker has finished. Returns the jobs that count, including
    /// those that counted when the worker reported them earlier.
    fn settle_lost(&self, lane: LaneId, jobs: &BTreeSet<u64>) -> BTreeSet<u64> {
        let state = self.state.lock();
        let mut open = Vec::new();
        for &number in jobs {
            if let Some(job) = state.lost_jobs.open((lane, number)) {
                open.push((number, job));
            }
        }
        drop(state);

        // The state is not locked here, because the last reference to a receipt or to the router may be dropped. All
        // jobs of one lane have the same router.
        let owner = open.first().and_then(|(_, job)| job.owner.upgrade());
        let mut numbers = Vec::new();
        let mut receipts = Vec::new();
        for (number, job) in &open {
            if let Some(receipt) = job.receipt.upgrade() {
                numbers.push(*number);
                receipts.push(receipt);
            }
        }
        let verdicts = match owner {
            Some(owner) => owner.done_late(&receipts),
            None => Vec::new(),
        };

        let mut state = self.state.lock();
        for (number, counts) in numbers.into_iter().zip(verdicts) {
            state.lost_jobs.on_done(lane, number, counts);
        }
        jobs.iter()
            .copied()
            .filter(|number| state.lost_jobs.has_counted(lane, *number))
            .collect()
    }

    /// Tells the peer which jobs in a report do not count, as other workers had finished them before. Must precede the
    /// confirmation of the report.
    pub(super) fn send_done_elsewhere(
        &self,
        connection: ConnectionNumber,
        lane: &OutLane,
        report: &Report,
    ) {
        let jobs = lane.read(|out| out.lane.done_elsewhere(report));
        self.send_verdict(connection, lane.id, &jobs, false);
    }

    /// Tells the peer whether these jobs of a lane count, in as many messages as that takes.
    fn send_verdict(&self, connection: ConnectionNumber, lane: LaneId, jobs: &[u64], counts: bool) {
        for jobs in jobs.chunks(MAX_JOBS_PER_MESSAGE) {
            let counted = Counted { lane, jobs: jobs.to_vec(), counts };
            self.control_in(connection, Control::Counted(counted));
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
