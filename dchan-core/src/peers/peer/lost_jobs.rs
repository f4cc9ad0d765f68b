//! The sender's side of late job completions. Jobs that a worker of the peer held when their lane ended are redelivered
//! to other workers, but the original worker may still finish them. The first `done` counts (protocol rule 26).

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
    lane::{Epoch, Outbound, ReceiptCell, Returned},
    link::ProtocolError,
    peers::{LaneOwner, OutLane},
    wire::{Control, Counted, Features, LateDone, Report},
};

/// The maximum number of lanes whose settled jobs are remembered, and of runs of such jobs in one lane.
const MAX_LANES: usize = 100;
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
    /// The worker has not finished it. The receipt goes with the job, wherever that is now.
    Open(Weak<dyn LaneOwner>, Weak<ReceiptCell>),
    /// The worker has finished it. Whether that counts.
    Done(bool),
}

impl LostJobs {
    /// Adds a lane that has ended. `jobs`: those that its worker may still finish, with their receipts. `settled`: those
    /// that were settled before.
    fn add(
        &mut self,
        lane: LaneId,
        owner: &Weak<dyn LaneOwner>,
        jobs: Vec<(u64, Arc<ReceiptCell>)>,
        settled: &RangeSet<u64>,
    ) {
        for (number, receipt) in jobs {
            let job = LostJob::Open(owner.clone(), Arc::downgrade(&receipt));
            self.jobs.insert((lane, number), job);
            if self.jobs.len() > MAX_LATE_JOBS {
                self.jobs.pop_first();
            }
        }
        self.settled
            .insert(lane, settled.iter().rev().take(MAX_RUNS).cloned().collect());
        if self.settled.len() > MAX_LANES {
            self.settled.pop_first();
        }
    }

    /// Whether the worker had no job when a lane ended.
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// How many jobs there are that the worker had.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// The owner and the receipt of a job that the worker has not finished before.
    fn open(&self, job: (LaneId, u64)) -> Option<(Weak<dyn LaneOwner>, Weak<ReceiptCell>)> {
        match self.jobs.get(&job)? {
            LostJob::Open(owner, receipt) => Some((owner.clone(), receipt.clone())),
            LostJob::Done(_) => None,
        }
    }

    /// Whether the worker's completion of the job was counted.
    fn has_counted(&self, lane: LaneId, number: u64) -> bool {
        match self.jobs.get(&(lane, number)) {
            Some(LostJob::Done(counts)) => *counts,
            Some(LostJob::Open(..)) => false,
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
        let (mut lost, mut settled) = (Vec::new(), None);
        let mut take = |out: &mut Outbound| {
            let is_work = out.leads_to_worker() && !out.namespace.is_service();
            settled = is_work.then(|| out.counted_jobs());
            let mut messages = take(out);
            for returned in messages.iter_mut().filter(|_| is_work) {
                if let Some(number) = returned.number_at_worker {
                    lost.push((number, returned.message.meta.ensure_receipt().clone()));
                }
            }
            messages
        };
        lane.take_back(&mut take, true);
        let (Some(owner), Some(settled)) = (lane.owner(), settled) else {
            return;
        };
        let mut state = self.state.lock();
        let lives = state.hello.as_ref().is_some_and(|hello| hello.boot == lane.receiver.boot);
        if lives && state.goodbye != state.epoch {
            state.lost_jobs.add(lane.id, &Arc::downgrade(&owner), lost, &settled);
        }
    }

    /// Settles jobs that a worker has finished after it or this node had given up their lane, and answers which of them
    /// count. Does not answer if this node still has the lane and the worker's node is about to resume it: it reports
    /// them again then.
    pub(super) fn on_late_done(&self, epoch: Epoch, late: &LateDone) -> Result<(), ProtocolError> {
        // No lane ends meanwhile.
        let _transition = self.transition_lock.lock();
        if self.outbox_of(epoch).is_none() {
            return Ok(());
        }
        let jobs: BTreeSet<u64> = late.jobs.iter().copied().collect();
        let counted = if self.out_lane(late.lane).is_some() {
            let mut counted = None;
            self.update_out_lane(late.lane, |lane| {
                counted = lane.on_late_done(epoch, &jobs);
                Ok(())
            })?;
            counted
        } else {
            Some(self.settle_lost(late.lane, &jobs))
        };
        if let Some(counted) = counted {
            let others: Vec<_> = jobs.difference(&counted).copied().collect();
            self.say_counted(epoch, late.lane, &others, false);
            self.say_counted(epoch, late.lane, &Vec::from_iter(counted), true);
        }
        Ok(())
    }

    /// Settles the jobs of an ended lane that no other worker has finished. Returns the jobs that count, including
    /// those that counted when the worker reported them earlier.
    fn settle_lost(&self, lane: LaneId, jobs: &BTreeSet<u64>) -> BTreeSet<u64> {
        let state = self.state.lock();
        let open = |number: &u64| Some((*number, state.lost_jobs.open((lane, *number))?));
        let open: Vec<_> = jobs.iter().filter_map(open).collect();
        drop(state);
        // Not with the state locked: the last reference to a receipt or an owner may be dropped here.
        let owner = open.first().and_then(|(_, (owner, _))| owner.upgrade());
        let open = open
            .iter()
            .filter_map(|(number, (_, receipt))| Some((*number, receipt.upgrade()?)));
        let (numbers, receipts): (Vec<u64>, Vec<_>) = open.unzip();
        let counted = owner.map(|owner| owner.done_late(&receipts)).unwrap_or_default();
        let mut state = self.state.lock();
        for (number, counts) in numbers.into_iter().zip(counted) {
            state.lost_jobs.jobs.insert((lane, number), LostJob::Done(counts));
        }
        let has_counted = |number: &u64| state.lost_jobs.has_counted(lane, *number);
        jobs.iter().copied().filter(has_counted).collect()
    }

    /// Tells the peer which jobs in a report do not count, as other workers had finished them before. Must precede the
    /// confirmation of the report. A peer that does not understand this takes them as counted.
    pub(super) fn say_done_elsewhere(&self, epoch: Epoch, lane: &OutLane, report: &Report) {
        let jobs = lane.read(|out| out.lane.done_elsewhere(report));
        if self.features_in(epoch).has(Features::LATE_OUTCOMES) {
            self.say_counted(epoch, lane.id, &jobs, false);
        }
    }

    fn say_counted(&self, epoch: Epoch, lane: LaneId, jobs: &[u64], counts: bool) {
        for jobs in jobs.chunks(MAX_JOBS_PER_MESSAGE).map(<[u64]>::to_vec) {
            self.control_in(epoch, Control::Counted(Counted { lane, jobs, counts }));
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
        let receipt = Arc::new(ReceiptCell::patient());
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
