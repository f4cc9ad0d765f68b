//! Tracks whether the sending node has counted a local worker's completion of a job. After a redelivery, only the first
//! completion counts.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use rangemap::RangeSet;

use super::{Settling, Work};
use crate::{
    LaneId,
    inbox::{
        InboxJobId, Source, Upstream,
        core::{Core, InLane},
    },
    lane::SlotId,
    wire::NackReason,
};

/// The maximum number of lanes, and of jobs, whose outcomes are remembered as not counted.
const MAX_UNCOUNTED: usize = 1024;

/// The job outcomes that their sending nodes have not counted.
#[derive(Default)]
pub(in crate::inbox::core) struct Uncounted {
    /// Removed lanes with such outcomes. Newest first.
    lanes: VecDeque<RemovedLane>,
    /// Jobs that another worker had finished before. Newest first.
    jobs: VecDeque<InboxJobId>,
}

/// A removed lane with outcomes that do not count, unless its sending node has said otherwise since.
struct RemovedLane {
    slot: SlotId,
    /// The last report whose outcomes count.
    last_counted: u64,
    id: LaneId,
    upstream: Weak<dyn Upstream>,
}

/// Whether an outcome counts.
pub(crate) enum Verdict {
    Known(bool),
    /// The lane was given up before the outcome was confirmed: ask [`Upstream::counts_late`].
    Late(Arc<dyn Upstream>, LaneId),
}

impl Work {
    /// Records that this node or the sending node has abandoned the lane. Returns the finished jobs whose report was
    /// not acknowledged. They are late, like all jobs that finish from now on.
    #[must_use]
    pub(in crate::inbox::core) fn lose(&mut self) -> RangeSet<u64> {
        let is_first = !std::mem::replace(&mut self.lost, true);
        if !is_first || self.settling != Settling::ByNumber {
            return RangeSet::new();
        }
        let done = self.reports.give_up();
        self.late.extend(done.iter().cloned());
        done
    }

    /// Whether the lane was given up, by this node or by the sending one.
    pub(in crate::inbox::core) fn is_lost(&self) -> bool {
        self.lost
    }

    /// Records that the sending node still has the lane, which this node had given up: outcomes are reported again.
    pub(in crate::inbox::core) fn recover(&mut self) {
        self.lost = false;
    }

    /// Returns to the sending node the late jobs for which `is_late` returns `false`. This node no longer reports them
    /// as done, so the sending node would wait for them forever. It ignores any that it has already settled.
    pub(in crate::inbox::core) fn return_forgotten(&mut self, is_late: impl Fn(u64) -> bool) {
        let late = std::mem::take(&mut self.late);
        for number in late.into_iter().flatten() {
            if is_late(number) {
                self.late.insert(number..number + 1);
            } else {
                let why = "its worker was unreachable when it was done";
                self.reports.add_nacked(number, NackReason::Failed(why.into()));
            }
        }
    }

    /// The number of the report that will have the next finished job. In a lane that was given up, where there is none,
    /// that of the last one, or `None` if the sending node does not settle by number.
    pub(super) fn report_of_next(&self) -> Option<u64> {
        match self.settling {
            _ if !self.lost => Some(self.reports.next_number()),
            Settling::ByNumber => Some(self.reports.last_number()),
            _ => None,
        }
    }
}

impl Core {
    /// Whether the sending node of a lane waits for outcomes of jobs.
    pub(crate) fn must_report(&self, slot: SlotId) -> bool {
        self.lanes.get(&slot).is_some_and(|lane| lane.work.must_report())
    }

    /// Whether the outcome of a job, which is in the report `report`, counts for the sending node. `None` if that has
    /// not confirmed it yet. A node that does not settle by number confirms nothing: its jobs always count.
    pub(crate) fn has_counted(&self, job: InboxJobId, report: u64) -> Option<Verdict> {
        if self.uncounted.jobs.contains(&job) {
            return Some(Verdict::Known(false));
        }
        let Some(lane) = self.lanes.get(&job.slot) else {
            return Some(self.uncounted.verdict(job, report));
        };
        let Source::Remote { lane: id, upstream, .. } = &lane.source else {
            return Some(Verdict::Known(true));
        };
        if lane.work.settling == Settling::InOrder {
            return Some(Verdict::Known(true));
        }
        if !lane.work.late.is_empty() && upstream.is_late(*id, job.number) {
            return Some(Verdict::Late(upstream.clone(), *id));
        }
        let counted = lane.work.reports.has_counted(report);
        counted.or(lane.work.lost.then_some(false)).map(Verdict::Known)
    }

    /// Remembers a lane that is about to be removed, if some outcomes of its jobs do not count for its sending node, as
    /// far as is known.
    pub(in crate::inbox::core) fn note_uncounted(&mut self, slot: SlotId) {
        let lane = self.lanes.get(&slot).filter(|lane| lane.work.settling == Settling::ByNumber);
        if let Some(InLane { source: Source::Remote { lane, upstream, .. }, work, .. }) = lane
            && let Some(last_counted) = work.reports.last_counted()
        {
            let upstream = Arc::downgrade(upstream);
            self.uncounted.lanes.truncate(MAX_UNCOUNTED - 1);
            self.uncounted.lanes.push_front(RemovedLane {
                slot,
                last_counted,
                id: *lane,
                upstream,
            });
        }
    }

    /// Records that another worker had finished these jobs before, so that they do not count here.
    pub(crate) fn on_done_elsewhere(&mut self, slot: SlotId, jobs: &[u64]) {
        for number in jobs {
            self.uncounted.jobs.truncate(MAX_UNCOUNTED - 1);
            self.uncounted.jobs.push_front(InboxJobId { slot, number: *number });
        }
    }
}

impl Uncounted {
    /// Whether the outcome of a job counts whose lane was removed.
    fn verdict(&self, job: InboxJobId, report: u64) -> Verdict {
        let lane = self.lanes.iter().find(|lane| lane.slot == job.slot);
        let Some(lane) = lane.filter(|lane| report > lane.last_counted) else {
            return Verdict::Known(true);
        };
        match lane.upstream.upgrade().filter(|upstream| upstream.is_late(lane.id, job.number)) {
            Some(upstream) => Verdict::Late(upstream, lane.id),
            None => Verdict::Known(false),
        }
    }
}
