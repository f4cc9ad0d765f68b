//! Batches the job outcomes that a worker reports to the sending node of a lane (rule `job-reports`).
//!
//! A job is either *done*, or *nacked*: returned unfinished. Reports are numbered, and the sending node acknowledges
//! them in order. An outcome *counts* if the sending node still had the lane when the report arrived.
//!
//! Two numberings meet here: that of the jobs in their lane, and that of the reports, which begins at 1, so that 0
//! means none. A *run* is a range of consecutive job numbers. *Acknowledged* and *confirmed* mean the same.

use std::{collections::VecDeque, ops::Range};

use rangemap::RangeSet;

use super::LaneFault;
use crate::{
    LaneId,
    wire::{NackReason, Report},
};

/// The size at which a report is full. A control frame has room for several.
const MAX_REPORT_BYTES: usize = 16 * 1024;
/// The maximum number of runs of finished jobs in one report. They take about [`MAX_REPORT_BYTES`].
const MAX_RUNS: usize = 2048;
/// The maximum number of reports that a sending node may leave unacknowledged. A correct node acknowledges each at
/// once.
const MAX_UNACKED: u64 = 16 * 1024;

/// The job outcomes of one lane. They are kept for retransmission until the sending node acknowledges them
/// (rule `job-reports`).
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(crate) struct Reports {
    /// Finished jobs that are in no report yet, without `current_run`.
    done: RangeSet<u64>,
    /// The jobs that finished last, if their numbers are consecutive. Most jobs finish in order, and need no range set.
    current_run: Range<u64>,
    /// Jobs that were returned unfinished and are in no report yet.
    nacked: VecDeque<(u64, NackReason)>,
    /// Full reports of finished jobs that were not sent yet, oldest first.
    full: VecDeque<Report>,
    /// Reports that the sending node has not confirmed, oldest first.
    sent: VecDeque<Report>,
    /// The number of the last report that was created.
    last: u64,
    /// The number of the last confirmed report.
    acked: u64,
    /// The number of the last report whose outcomes count for the sending node.
    counted: u64,
}

impl Reports {
    /// Records that a job is finished.
    #[inline]
    pub(crate) fn add_done(&mut self, number: u64) {
        if number != self.current_run.end {
            self.end_run();
            self.current_run = number..number;
        }
        self.current_run.end += 1;

        // A full report is completed at once, and not split when it is sent, so that each job is in the report that
        // `next_number` has named for it. `LaneId::CONTROL` is a placeholder, which `next_report` replaces.
        if self.done.len() >= MAX_RUNS {
            let report = self.report_done(LaneId::CONTROL);
            self.full.push_back(report);
        }
    }

    /// Creates the next report, of all finished jobs that are in none yet.
    fn report_done(&mut self, lane: LaneId) -> Report {
        self.last += 1;
        self.end_run();

        let jobs = std::mem::take(&mut self.done);
        let done = jobs.iter().map(|run| (run.start, run.end - run.start)).collect();
        Report { lane, number: self.last, done, nacked: Vec::new() }
    }

    /// Moves `current_run` to the other finished jobs.
    fn end_run(&mut self) {
        if !self.current_run.is_empty() {
            self.done.insert(std::mem::take(&mut self.current_run));
        }
    }

    /// Records that a job was not finished, and why.
    pub(crate) fn add_nacked(&mut self, number: u64, why: NackReason) {
        self.nacked.push_back((number, why));
    }

    /// The number of the report that will have the next finished job. Call this before [`add_done`](Self::add_done),
    /// which may complete that report.
    pub(crate) fn next_number(&self) -> u64 {
        self.last + 1
    }

    /// Whether there are outcomes that [`next_report`](Self::next_report) has not returned yet.
    pub(crate) fn has_unsent(&self) -> bool {
        let has_done = !self.current_run.is_empty() || !self.done.is_empty();
        has_done || !self.nacked.is_empty() || !self.full.is_empty()
    }

    /// Whether the sending node has confirmed all outcomes.
    pub(crate) fn all_acked(&self) -> bool {
        !self.has_unsent() && self.sent.is_empty()
    }

    /// Whether the sending node counted the outcomes in this report. It does not if it had already abandoned the lane.
    /// Returns `None` if the report is not acknowledged yet.
    pub(crate) fn has_counted(&self, number: u64) -> Option<bool> {
        if number > self.acked {
            return None;
        }
        Some(number <= self.counted)
    }

    /// The number of the last report whose outcomes count for the sending node, or 0 if there is none. An outcome does
    /// not count before it is acknowledged. Returns `None` if all outcomes count.
    pub(crate) fn last_counted(&self) -> Option<u64> {
        let all_count = !self.has_unsent() && self.counted >= self.last;
        if all_count { None } else { Some(self.counted) }
    }

    /// Creates a report of the new outcomes, and keeps it until it is [confirmed](Self::on_report_ack). `None` if there
    /// are none. Many outcomes take several reports, so call this until it returns `None`.
    pub(crate) fn next_report(&mut self, lane: LaneId) -> Option<Report> {
        if !self.has_unsent() {
            return None;
        }

        // Full reports have their numbers already, so they go first.
        let report = match self.full.pop_front() {
            Some(full) => Report { lane, ..full },
            None => self.report_rest(lane),
        };
        self.sent.push_back(report.clone());
        Some(report)
    }

    /// Creates the next report, of all finished jobs that are in none yet, and of as many nacked jobs as fit.
    fn report_rest(&mut self, lane: LaneId) -> Report {
        let mut report = self.report_done(lane);
        while report.held() < MAX_REPORT_BYTES
            && let Some(nacked) = self.nacked.pop_front()
        {
            report.nacked.push(nacked);
        }
        report
    }

    /// The unconfirmed reports, which must be repeated in a new connection.
    pub(crate) fn unacked(&self) -> impl Iterator<Item = &Report> {
        self.sent.iter()
    }

    /// Ends all unacknowledged reports, because the lane was abandoned and their outcomes are not
    /// [counted](Self::has_counted). Removes and returns the finished jobs in them. Unfinished jobs are reported again
    /// if the lane resumes.
    pub(crate) fn give_up(&mut self) -> RangeSet<u64> {
        self.end_run();
        let mut done = std::mem::take(&mut self.done);
        let mut nacked = VecDeque::new();
        for report in self.sent.drain(..).chain(self.full.drain(..)) {
            done.extend(report.done.iter().map(|(first, count)| *first..first + count));
            nacked.extend(report.nacked);
        }

        // The nacked jobs of the reports are older than those that were in no report.
        nacked.append(&mut self.nacked);
        self.nacked = nacked;

        // The finished jobs that were in no report were promised the next number, so that number ends too.
        self.last += 1;
        self.acked = self.last;
        done
    }

    /// The number of the last report.
    pub(crate) fn last_number(&self) -> u64 {
        self.last
    }

    /// Returns an error if the sending node has left more reports unconfirmed than a correct one can.
    pub(crate) fn check_unconfirmed(&self) -> Result<(), LaneFault> {
        let unacked = self.sent.len() as u64;
        if unacked > MAX_UNACKED {
            return Err(LaneFault::Unconfirmed { expected: MAX_UNACKED, found: unacked });
        }
        Ok(())
    }

    /// Removes all reports up to `number`, which the sending node has confirmed. `counted` says whether that node still
    /// knows the lane, so that their outcomes count.
    pub(crate) fn on_report_ack(&mut self, number: u64, counted: bool) {
        while self.sent.front().is_some_and(|report| report.number <= number) {
            self.sent.pop_front();
        }

        // The number comes from the peer, and must not confirm reports that do not exist yet.
        self.acked = self.acked.max(number.min(self.last));
        if counted {
            self.counted = self.acked;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LANE: LaneId = LaneId(17);

    #[test]
    fn what_is_not_confirmed_is_told_again() {
        let mut reports = Reports::default();
        assert_eq!(reports.next_report(LANE), None);
        [3, 1, 2, 9].iter().for_each(|number| reports.add_done(*number));
        let first = reports.next_number();
        let report = reports.next_report(LANE).unwrap();
        assert_eq!((report.number, report.end()), (first, 10));
        assert_eq!(report.done, [(1, 3), (9, 1)]);
        reports.add_nacked(4, NackReason::Failed("x".into()));
        let second = reports.next_report(LANE).unwrap();
        assert_eq!(reports.unacked().cloned().collect::<Vec<_>>(), [report, second.clone()]);
        reports.on_report_ack(first, true);
        assert_eq!(
            (reports.has_counted(first), reports.has_counted(second.number)),
            (Some(true), None)
        );
        assert_eq!(reports.unacked().collect::<Vec<_>>(), [&second]);
        assert_eq!(reports.last_counted(), Some(first));
        reports.on_report_ack(u64::MAX, false);
        assert!(reports.all_acked());
        let counted =
            [first, second.number, second.number + 1].map(|number| reports.has_counted(number));
        assert_eq!(counted, [Some(true), Some(false), None]);
        assert_eq!(reports.last_counted(), Some(first));
    }

    #[test]
    fn a_lane_that_was_given_up_has_no_finished_jobs_to_report() {
        let mut reports = Reports::default();
        (0..3).for_each(|number| reports.add_done(number));
        let first = reports.next_report(LANE).unwrap().number;
        reports.on_report_ack(first, true);
        reports.add_done(5);
        reports.add_nacked(6, NackReason::Returned);
        let second = reports.next_report(LANE).unwrap().number;
        reports.add_done(8);
        reports.add_nacked(7, NackReason::Returned);
        let third = reports.next_number();
        let done: Vec<_> = reports.give_up().into_iter().collect();
        assert_eq!(done, [5..6, 8..9]);
        let counted = [first, second, third].map(|number| reports.has_counted(number));
        assert_eq!(counted, [Some(true), Some(false), Some(false)]);
        assert_eq!(reports.last_counted(), Some(first));
        let again = reports.next_report(LANE).unwrap();
        assert!(again.number > third && again.done.is_empty());
        assert_eq!(again.nacked, [(6, NackReason::Returned), (7, NackReason::Returned)]);
    }

    #[test]
    fn many_long_reasons_go_in_several_reports() {
        let mut reports = Reports::default();
        let reason = "r".repeat(Report::MAX_REASON_BYTES);
        (0..100).for_each(|number| reports.add_nacked(number, NackReason::Refused(reason.clone())));
        let told: Vec<_> = std::iter::from_fn(|| reports.next_report(LANE)).collect();
        assert!(
            told.iter()
                .all(|report| report.held() <= MAX_REPORT_BYTES + 2 * Report::MAX_REASON_BYTES)
        );
        assert_eq!(told.iter().map(|report| report.nacked.len()).sum::<usize>(), 100);
    }

    #[test]
    fn each_report_fits_into_a_frame() {
        let mut reports = Reports::default();
        let mut reported_in = Vec::new();
        for number in (0..100_000).step_by(2) {
            reported_in.push((number, reports.next_number()));
            reports.add_done(number);
        }
        let mut reported_in = reported_in.into_iter();
        while let Some(report) = reports.next_report(LANE) {
            for run in &report.done {
                assert_eq!(reported_in.next(), Some((run.0, report.number)));
            }
            let len = crate::wire::Control::Report(report).encode(Vec::new()).len();
            assert!(len <= crate::Frame::MAX / 4, "{len} bytes");
        }
        assert_eq!(reported_in.next(), None);
    }
}
