//! What a worker knows of the jobs of one lane: how many are unsettled, and the reports of their outcomes.
//!
//! When a job arrives, its lane counts it as taken, and the sending node keeps it until the worker reports its outcome.
//! A *report* lists outcomes by the numbers of their jobs, and is repeated until the sending node *confirms* it. A
//! *nack* is the reason why a job was not finished.
//!
//! A lane is *given up* if one of its two nodes has stopped waiting for the other, so that its jobs may have gone to
//! other workers. A job is *late* if it is done, but its lane was given up before the sending node confirmed that. This
//! node then reports the job outside the lane, with `Upstream::done_late`, and the sending node answers whether it counts
//! (rule `job-late-done`).

use std::collections::BTreeMap;

use rangemap::RangeSet;

use super::{Fence, FencedJob};
use crate::{
    JobId, LaneId,
    id::JobOrigin,
    lane::{LaneFault, Reports},
    wire::{NackReason, Report, ReportAck},
};

/// The worker's state for the jobs of one lane.
#[derive(Default)]
pub(super) struct LaneJobs {
    /// The sender is another node, which learns the outcomes from reports.
    is_remote: bool,
    /// Unconfirmed reports must be repeated in this connection. A later report must not overtake them, because its
    /// confirmation covers all reports before it.
    must_repeat: bool,
    /// How many jobs have arrived and are not settled.
    unsettled: u64,
    reports: Reports,
    /// The connection's writer was asked to fetch the next report, so further outcomes need not ask again.
    report_queued: bool,
    /// The lane was given up, by this node or by the sending one: finished jobs are [late](super::Upstream::done_late).
    given_up: bool,
    /// Only this node has given the lane up, as far as it knows.
    may_resume: bool,
    /// Jobs that were finished while the lane was given up.
    late: RangeSet<u64>,
    /// What the ids of the jobs are derived from.
    origin: JobOrigin,
    /// The fenced jobs that have left the inbox and are not settled, by their numbers in the lane.
    begun: BTreeMap<u64, FencedJob>,
}

impl LaneJobs {
    /// Sets what the ids of the jobs are derived from.
    pub(super) fn set_origin(&mut self, origin: JobOrigin) {
        self.origin = origin;
    }

    /// The id that the job with this number has for applications.
    #[inline]
    pub(super) fn id_of(&self, number: u64) -> JobId {
        self.origin.job(number)
    }

    /// Counts jobs that have arrived. Returns an error if the sending node has left too many reports unconfirmed.
    #[inline]
    pub(super) fn on_arrived(&mut self, count: u64) -> Result<(), LaneFault> {
        self.unsettled += count;
        self.reports.check_unconfirmed()
    }

    pub(super) fn unsettled(&self) -> u64 {
        self.unsettled
    }

    /// Keeps track of a fenced job that leaves the inbox until it is settled, because its queue may ask for it.
    pub(super) fn on_fenced_begun(&mut self, number: u64, job: FencedJob) {
        self.begun.insert(number, job);
    }

    /// The fenced jobs that have begun and are not settled, by their numbers.
    pub(super) fn begun_fenced(&self) -> &BTreeMap<u64, FencedJob> {
        &self.begun
    }

    /// Counts a job as settled. If it is fenced, `fence` remembers its outcome.
    #[inline]
    pub(super) fn on_settled(
        &mut self,
        number: u64,
        nack: Option<&NackReason>,
        fence: Option<&Fence>,
    ) {
        self.unsettled = self.unsettled.saturating_sub(1);

        // An undecodable job goes on to another worker under the same stamp, so this is not its outcome.
        if let Some(job) = self.begun.remove(&number)
            && let Some(fence) = fence
            && nack != Some(&NackReason::Undecodable)
        {
            fence.remember(job, nack);
        }
    }

    // ---- reports, which are sent again on a new connection ----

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

    /// Adds the outcome of a job to the next report, unless the job is late. Returns whether it is.
    #[inline]
    #[must_use]
    pub(super) fn add_outcome(&mut self, number: u64, nack: Option<NackReason>) -> bool {
        match nack {
            None if self.given_up => {
                self.late.insert(number..number + 1);
                return true;
            }
            None => self.reports.add_done(number),
            Some(why) => self.reports.add_nacked(number, why),
        }
        false
    }

    /// Whether the writer is about to fetch the next report.
    pub(super) fn is_report_queued(&self) -> bool {
        self.report_queued
    }

    /// Records that the writer is asked to fetch the next report. A local sender gets only credit, and no report.
    pub(super) fn on_report_queued(&mut self) {
        self.report_queued = self.is_remote;
    }

    /// Records that the writer has come for the next report, so that a further outcome must ask it again.
    pub(super) fn on_report_fetched(&mut self) {
        self.report_queued = false;
    }

    /// Prepares the reports for a new connection.
    pub(super) fn on_attached(&mut self) {
        self.is_remote = true;
        self.report_queued = false;
        self.must_repeat = true;
    }

    /// The reports with which the lane begins in its connection, if they were not sent yet: an empty one, and all
    /// unconfirmed ones. The caller sends them before the [new ones](Self::new_reports).
    pub(super) fn repeated_reports(&mut self, id: LaneId) -> Vec<Report> {
        if !self.must_repeat {
            return Vec::new();
        }
        self.must_repeat = false;

        // The empty report identifies the receiver as a worker.
        let empty = Report { lane: id, number: 0, done: Vec::new(), nacked: Vec::new() };
        std::iter::once(empty).chain(self.reports.unacked().cloned()).collect()
    }

    /// The new reports, which the caller sends.
    pub(super) fn new_reports(&mut self, id: LaneId) -> Vec<Report> {
        std::iter::from_fn(|| self.reports.next_report(id)).collect()
    }

    /// Records that the sending node has confirmed a report and those before it.
    pub(super) fn on_report_ack(&mut self, ack: &ReportAck) {
        self.reports.on_report_ack(ack.number, ack.counted);
        if !ack.counted {
            // The sending node has given the lane up, so later reports would not count either.
            self.given_up = true;
        }
    }

    /// Whether the outcomes in a report count for the sending node. `None` if that has yet to confirm it.
    pub(super) fn has_counted(&self, report: u64) -> Option<bool> {
        // No confirmation is expected in a lane that was given up.
        self.reports.has_counted(report).or(self.given_up.then_some(false))
    }

    /// The number of the last report whose outcomes count, or 0 if none does. `None` if all count.
    pub(super) fn last_counted(&self) -> Option<u64> {
        if self.is_remote {
            self.reports.last_counted()
        } else {
            None
        }
    }

    /// Whether there are outcomes that were not reported in this connection yet.
    pub(super) fn has_unsent(&self) -> bool {
        self.must_repeat || self.reports.has_unsent()
    }

    /// Whether no job of the lane is left, and its sending node knows all outcomes or needs none.
    pub(super) fn is_over(&self) -> bool {
        self.unsettled == 0 && self.is_confirmed()
    }

    /// Whether the sending node knows all outcomes that there are, or needs none.
    pub(super) fn is_confirmed(&self) -> bool {
        self.given_up || self.reports.all_acked()
    }

    /// Whether the sending node waits for outcomes of jobs.
    pub(super) fn must_report(&self) -> bool {
        self.is_remote && (!self.is_over() || self.keeps_unfinished_jobs())
    }

    // ---- a lane that is given up ----

    /// Records that this node or the sending node has given the lane up. Returns the finished jobs whose report was not
    /// confirmed. They are late, like all jobs that finish from now on.
    #[must_use]
    pub(super) fn give_up(&mut self) -> RangeSet<u64> {
        let was_given_up = self.given_up;
        self.given_up = true;
        if was_given_up || !self.is_remote {
            return RangeSet::new();
        }

        let done = self.reports.give_up();
        self.late.extend(done.iter().cloned());
        done
    }

    /// Sets whether the sending node may still have the lane, which this node has given up.
    pub(super) fn set_may_resume(&mut self, may_resume: bool) {
        self.may_resume = may_resume;
    }

    /// Whether the lane was given up, by this node or by the sending one.
    pub(super) fn is_given_up(&self) -> bool {
        self.given_up
    }

    pub(super) fn has_late_jobs(&self) -> bool {
        !self.late.is_empty()
    }

    /// Whether a lane that was given up has jobs to return if it is resumed. A closing worker does not wait for that.
    pub(super) fn keeps_unfinished_jobs(&self) -> bool {
        self.may_resume && self.reports.has_unsent()
    }

    /// Records that the sending node still has the lane, which this node had given up: outcomes are reported again.
    pub(super) fn recover(&mut self) {
        self.given_up = false;
        self.may_resume = false;
    }

    /// Reports the late jobs for which `is_late` returns `false` as failed, when the lane is resumed. This node has
    /// stopped reporting them as done, for example after a timeout, so the sending node would wait for them forever. It
    /// ignores any that it has already settled.
    pub(super) fn return_forgotten(&mut self, is_late: impl Fn(u64) -> bool) {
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
}
