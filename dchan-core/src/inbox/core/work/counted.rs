//! Tracks whether the sending node has counted a local worker's completion of a job. After a redelivery, only the first
//! completion counts. An application that awaits `Done` gets this *verdict*.
//!
//! A lane is *given up* if one of its two nodes has stopped waiting for the other. A job is *late* if it is done, but
//! its lane was given up before the sending node confirmed that. This node then reports the job outside the lane, with
//! `Upstream::done_late`, and the sending node answers whether it counts (protocol rule 26).

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
};

use rangemap::RangeSet;

use super::Work;
use crate::{
    LaneId,
    inbox::{InboxJobId, Source, Upstream, core::Core},
    lane::AccountId,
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

impl Work {
    /// Records that this node or the sending node has given the lane up. Returns the finished jobs whose report was not
    /// confirmed. They are late, like all jobs that finish from now on.
    #[must_use]
    pub(in crate::inbox::core) fn give_up(&mut self) -> RangeSet<u64> {
        let was_given_up = self.given_up;
        self.given_up = true;
        if was_given_up || !self.is_remote {
            return RangeSet::new();
        }

        let done = self.reports.give_up();
        self.late.extend(done.iter().cloned());
        done
    }

    /// Whether the lane was given up, by this node or by the sending one.
    pub(in crate::inbox::core) fn is_given_up(&self) -> bool {
        self.given_up
    }

    /// Records that the sending node still has the lane, which this node had given up: outcomes are reported again.
    pub(in crate::inbox::core) fn recover(&mut self) {
        self.given_up = false;
        self.may_resume = false;
    }

    /// Reports the late jobs for which `is_late` returns `false` as failed, when the lane is resumed. This node has
    /// stopped reporting them as done, for example after a timeout, so the sending node would wait for them forever. It
    /// ignores any that it has already settled.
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

    /// The number of the report that will have the next finished job.
    ///
    /// A lane that was given up reports no more finished jobs. The result is then the number of its last report, which
    /// has not counted: so the verdict is `false` unless the job counts as a late one. The result is `None` if the
    /// sender of such a lane is in this process.
    pub(super) fn next_report_number(&self) -> Option<u64> {
        if !self.given_up {
            return Some(self.reports.next_number());
        }

        self.is_remote.then(|| self.reports.last_number())
    }
}

impl Core {
    /// Whether the sending node of a lane waits for outcomes of jobs.
    pub(crate) fn must_report(&self, account: AccountId) -> bool {
        self.lanes.get(&account).is_some_and(|lane| lane.work.must_report())
    }

    /// Returns whether the outcome of a job counts for the sending node, or `None` if that node has yet to confirm it.
    /// `report` is the number of the report with the outcome.
    pub(crate) fn verdict(&self, job: InboxJobId, report: u64) -> Option<Verdict> {
        if self.uncounted.jobs.contains(&job) {
            return Some(Verdict::Known(false));
        }
        let Some(lane) = self.lanes.get(&job.account) else {
            return Some(self.uncounted.verdict(job, report));
        };

        // Local senders confirm nothing, so their jobs always count.
        let Source::Remote { lane: id, upstream, .. } = &lane.source else {
            return Some(Verdict::Known(true));
        };

        if !lane.work.late.is_empty() && upstream.is_late(*id, job.number) {
            return Some(Verdict::Late(upstream.clone(), *id));
        }

        match lane.work.reports.has_counted(report) {
            Some(counts) => Some(Verdict::Known(counts)),
            // No confirmation is expected in a lane that was given up.
            None if lane.work.given_up => Some(Verdict::Known(false)),
            None => None,
        }
    }

    /// Remembers a lane that is about to be removed, if some outcomes of its jobs do not count for its sending node, as
    /// far as is known.
    pub(in crate::inbox::core) fn note_uncounted(&mut self, account: AccountId) {
        let Some(lane) = self.lanes.get(&account) else {
            return;
        };
        let Source::Remote { lane: id, upstream, .. } = &lane.source else {
            return;
        };
        if !lane.work.is_remote {
            return;
        }
        let Some(last_counted) = lane.work.reports.last_counted() else {
            // All outcomes count, which is also the verdict for a lane that is not remembered.
            return;
        };

        let upstream = Arc::downgrade(upstream);
        self.uncounted.lanes.truncate(MAX_UNCOUNTED - 1);
        self.uncounted
            .lanes
            .push_front(RemovedLane { account, last_counted, id: *id, upstream });
    }

    /// Records that another worker had finished these jobs before, so that they do not count here.
    pub(crate) fn on_done_elsewhere(&mut self, account: AccountId, jobs: &[u64]) {
        for number in jobs {
            self.uncounted.jobs.truncate(MAX_UNCOUNTED - 1);
            self.uncounted.jobs.push_front(InboxJobId { account, number: *number });
        }
    }
}

impl Uncounted {
    /// Returns whether the outcome of a job counts, after its lane was removed.
    fn verdict(&self, job: InboxJobId, report: u64) -> Verdict {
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
