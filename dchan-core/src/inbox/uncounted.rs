//! Tells whether the sending node has counted a local worker's completion of a job. After a redelivery, only the first
//! completion counts. An application that awaits `Done` gets this *verdict*.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use super::{InboxJobId, Source, Upstream, in_lane::InLane};
use crate::{LaneId, lane::AccountId};

/// The maximum number of lanes, and of jobs, whose outcomes are remembered as not counted.
const MAX_UNCOUNTED: usize = 1024;

/// The job outcomes that their sending nodes have not counted.
#[derive(Default)]
pub(super) struct Uncounted {
    /// Removed lanes with such outcomes. Newest first.
    lanes: VecDeque<RemovedLane>,
    /// Jobs that another worker had finished before. Newest first.
    jobs: VecDeque<InboxJobId>,
}

/// A removed lane with outcomes that do not count, unless its sending node has said otherwise since.
struct RemovedLane {
    account: AccountId,
    /// The number of the last report whose outcomes count, or 0 if none does. Reports are numbered from 1 on.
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

impl Uncounted {
    /// Remembers a removed lane if its sending node is not known to have counted all outcomes of its jobs.
    pub(super) fn on_lane_removed(&mut self, account: AccountId, lane: &InLane) {
        let Source::Remote { lane: id, upstream, .. } = lane.source() else {
            return;
        };
        let Some(last_counted) = lane.jobs.last_counted() else {
            // All outcomes count, which is also the verdict for a lane that is not remembered.
            return;
        };

        let upstream = Arc::downgrade(upstream);
        self.lanes.truncate(MAX_UNCOUNTED - 1);
        self.lanes.push_front(RemovedLane { account, last_counted, id: *id, upstream });
    }

    /// Records that another worker had finished these jobs before, so that they do not count here.
    pub(super) fn on_done_elsewhere(&mut self, account: AccountId, jobs: &[u64]) {
        for number in jobs {
            self.jobs.truncate(MAX_UNCOUNTED - 1);
            self.jobs.push_front(InboxJobId { account, number: *number });
        }
    }

    /// Returns whether the outcome of a job counts for the sending node, or `None` if that node has yet to confirm it.
    /// `report` is the number of the report with the outcome, and `lane` that of the job, unless it was removed.
    pub(super) fn verdict(
        &self,
        job: InboxJobId,
        report: u64,
        lane: Option<&InLane>,
    ) -> Option<Verdict> {
        if self.jobs.contains(&job) {
            return Some(Verdict::Known(false));
        }
        let Some(lane) = lane else {
            return Some(self.verdict_without_lane(job, report));
        };

        // Local senders confirm nothing, so their jobs always count.
        let Source::Remote { lane: id, upstream, .. } = lane.source() else {
            return Some(Verdict::Known(true));
        };

        if lane.jobs.has_late_jobs() && upstream.is_late(*id, job.number) {
            return Some(Verdict::Late(upstream.clone(), *id));
        }
        lane.jobs.has_counted(report).map(Verdict::Known)
    }

    /// Returns whether the outcome of a job counts, after its lane was removed.
    fn verdict_without_lane(&self, job: InboxJobId, report: u64) -> Verdict {
        let Some(lane) = self.lanes.iter().find(|lane| lane.account == job.account) else {
            return Verdict::Known(true);
        };
        if report <= lane.last_counted {
            return Verdict::Known(true);
        }

        match lane.upstream.upgrade() {
            Some(upstream) if upstream.is_late(lane.id, job.number) => {
                Verdict::Late(upstream, lane.id)
            }
            _ => Verdict::Known(false),
        }
    }
}
