//! The sending side of a lane to a worker, which acknowledges jobs individually and in any order (rule `job-reports`).
//!
//! Like any receiver, the worker first acknowledges the arrival of messages, in order. The lane still keeps each
//! message until the worker [reports](crate::wire::Report) its outcome: the job is *done*, or it is *nacked*, which
//! means that the worker returns it unfinished. A worker's credit in messages is its *slots* (rule `job-slots`).
//!
//! Two things are called *settled* here. `Outbound::settled`, the field, is the number below which jobs have *arrived*
//! at the worker. `Jobs` knows which of those have been reported, and only these are really settled.
//!
//! The worker *lends* slots to lanes in which a message waits, and *reclaims* unused ones for other lanes. A job is
//! *done elsewhere* if an earlier worker, which was considered lost, has reported it first. Only the first report
//! *counts*, and the worker is told whether its own did.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use rangemap::RangeSet;

use super::{Outbound, Phase};
use crate::{
    id::ConnectionNumber,
    lane::{LaneFault, Message, Outcome, Returned, send_buffer::SentFrame},
    wire::{Closed, NackReason, Report},
};

/// The maximum number of jobs that a lane remembers as finished first by another worker.
const MAX_DONE_ELSEWHERE: usize = 1000;

/// The jobs that have arrived at a worker and are not settled yet.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Jobs {
    /// The frames that hold these jobs. A frame is kept until all its jobs are settled.
    frames: BTreeMap<FrameKey, SentFrame>,
    /// The settled messages above `settled_below`.
    settled: RangeSet<u64>,
    /// All messages below this number are settled.
    settled_below: u64,
    /// How many messages are not settled.
    unsettled: u64,
    /// The worker has reclaimed slots that waiting messages of this node were about to use. They are returned once no
    /// message is waiting.
    slot_return_due: bool,
    /// The most recent jobs that this worker finished after another worker already had. These duplicates are not
    /// counted.
    done_elsewhere: BTreeSet<u64>,
    /// Jobs that the worker has reported as done before it answered the lane's `Attach`. They are settled if the answer
    /// is that the lane has ended.
    done_early: BTreeSet<u64>,
}

/// Orders frames as they were sent, and finds them by the number of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct FrameKey {
    first_seq: u64,
    /// Tells the chunks of a large message apart, which all have the same `first_seq`.
    frame_no: u64,
}

impl FrameKey {
    /// The highest key of any frame that begins with the message `number`, or with an earlier one.
    fn last_up_to(number: u64) -> Self {
        Self { first_seq: number, frame_no: u64::MAX }
    }
}

impl Jobs {
    /// How many messages have arrived at the worker and are not settled.
    pub(super) fn unsettled(&self) -> u64 {
        self.unsettled
    }

    /// All messages below this number are settled.
    pub(super) fn settled_below(&self) -> u64 {
        self.settled_below
    }

    /// All settled messages.
    pub(super) fn settled(&self) -> RangeSet<u64> {
        let mut settled = self.settled.clone();
        if self.settled_below > 0 {
            settled.insert(0..self.settled_below);
        }
        settled
    }

    /// Whether the worker has reported the outcome of this message. The sending node ignores later reports on it.
    pub(super) fn is_settled(&self, number: u64) -> bool {
        number < self.settled_below || self.settled.contains(&number)
    }

    /// Whether all of these messages are settled.
    fn are_settled(&self, Range { start, end }: Range<u64>) -> bool {
        if end <= self.settled_below {
            return true;
        }

        // The set merges adjacent runs, so a single run must cover the messages from `settled_below` on.
        let first = start.max(self.settled_below);
        self.settled.get(&first).is_some_and(|run| run.end >= end)
    }

    /// Adds a frame whose messages have arrived at the worker. `frame_no` is the number of the frame in its lane.
    pub(super) fn keep(&mut self, frame_no: u64, frame: SentFrame) {
        self.frames.insert(FrameKey { first_seq: frame.first_seq, frame_no }, frame);
    }

    /// Returns the frame that has the message `number`, or all chunks of a large message, in order.
    fn frames_of(&self, number: u64) -> Vec<SentFrame> {
        let mut frames = Vec::new();
        for (_, frame) in self.frames.range(..=FrameKey::last_up_to(number)).rev() {
            if !frame.numbers().contains(&number) {
                break;
            }
            frames.push(frame.clone());
        }

        frames.reverse();
        frames
    }

    /// Marks messages as settled. Returns the ranges that were not settled before.
    fn mark_settled(&mut self, numbers: Range<u64>) -> Vec<Range<u64>> {
        let numbers = numbers.start.max(self.settled_below)..numbers.end;
        if numbers.is_empty() {
            return Vec::new();
        }

        let newly_settled: Vec<_> = self.settled.gaps(&numbers).collect();
        self.unsettled -= count_messages(&newly_settled);
        self.settled.insert(numbers);
        newly_settled
    }

    /// Removes the frames that contain some of these messages and are settled as a whole.
    fn remove_settled_frames(&mut self, numbers: &Range<u64>) -> Vec<SentFrame> {
        // The first of the frames may begin below `numbers`, so the search runs backwards from the last.
        let last = FrameKey::last_up_to(numbers.end.saturating_sub(1));
        let mut keys = Vec::new();
        for (key, frame) in self.frames.range(..=last).rev() {
            let in_frame = frame.numbers();
            if in_frame.end <= numbers.start {
                break;
            }
            if self.are_settled(in_frame) {
                keys.push(*key);
            }
        }

        keys.iter().filter_map(|key| self.frames.remove(key)).collect()
    }

    /// Raises `settled_below` to the first unsettled message.
    fn raise_settled_below(&mut self) {
        while let Some(run) = self.settled.first().cloned()
            && run.start <= self.settled_below
        {
            self.settled_below = self.settled_below.max(run.end);
            self.settled.remove(run);
        }
    }

    /// Removes all frames, oldest first.
    pub(super) fn drain(&mut self) -> Vec<SentFrame> {
        std::mem::take(&mut self.frames).into_values().collect()
    }
}

/// The number of messages in these runs.
fn count_messages(runs: &[Range<u64>]) -> u64 {
    runs.iter().map(|run| run.end - run.start).sum()
}

impl Outbound {
    /// Whether the lane leads to a worker that settles jobs by their numbers. This is known from the worker's first
    /// report on, and `false` before.
    pub(crate) fn leads_to_worker(&self) -> bool {
        self.jobs.is_some()
    }

    /// Settles the messages that a worker reports, and adds those that it has returned unfinished to `nacked`. Returns
    /// `false` for a report from another connection, which the worker will repeat.
    pub(crate) fn on_report(
        &mut self,
        connection: ConnectionNumber,
        report: &Report,
        nacked: &mut Vec<Returned>,
    ) -> Result<bool, LaneFault> {
        if !self.is_attached_to(connection) {
            return Ok(false);
        }
        // A worker acknowledges the arrival of a job before it reports the outcome.
        if report.end() > self.settled {
            return Err(LaneFault::Settled { expected: self.settled, found: report.end() });
        }

        // The first report shows that the receiver is a worker. It precedes the acknowledgement of any message, which
        // the lane would have counted as taken.
        if self.jobs.is_none() {
            if self.settled > 0 {
                return Err(LaneFault::Part("a worker that was none"));
            }
            self.jobs = Some(Box::default());
        }

        // Report 0 is the first on each connection. The worker has ignored the credit request in `Attach`, so the lane
        // requests a slot if a message is waiting.
        if report.number == 0 {
            self.signals.active = false;
            self.signals.wanting = !self.unsent.is_empty();
            if self.signals.wanting {
                self.signals.want_due = true;
            }
        }

        for &(first, count) in &report.done {
            self.settle_as_done(first..first + count);
        }
        for (number, why) in &report.nacked {
            if let Some(returned) = self.take_nacked(*number, why) {
                nacked.push(returned);
            }
        }
        self.unsent.reclaim_buffers();
        Ok(true)
    }

    /// Records that all messages below the number `end` have arrived at the worker. Returns an error if `end` is within
    /// a frame, as a worker accepts whole frames only.
    pub(super) fn move_to_worker(&mut self, end: u64) -> Result<(), LaneFault> {
        let Some(jobs) = &mut self.jobs else {
            return Ok(());
        };
        jobs.unsettled += end - self.settled;
        self.settled = end;

        while self.retained.front().is_some_and(|oldest| oldest.ends_before(end)) {
            let frame_no = self.next_frame - self.retained.len() as u64;
            if let Some(oldest) = self.retained.pop_front() {
                jobs.keep(frame_no, oldest);
            }
        }

        if self.retained.front().is_some_and(|oldest| oldest.first_seq < end) {
            return Err(LaneFault::Part("half a frame at a worker"));
        }
        Ok(())
    }

    /// Removes the unsettled messages at the worker, as it will not report them any more. Appends them to `into` with
    /// their numbers, oldest first.
    pub(super) fn drain_jobs(&mut self, into: &mut Vec<(u64, Message)>) {
        let Some(jobs) = &mut self.jobs else {
            return;
        };

        // An empty table stays behind: the lane must still lead to a worker while the jobs are unpacked, or they would
        // lose their ids.
        let mut jobs = std::mem::take(jobs);
        let frames = jobs.drain();
        self.unpack(frames, |number| !jobs.is_settled(number), into);
    }

    /// The frames whose arrival the worker has reported, and whose messages are not all settled.
    pub(super) fn frames_at_worker(&self) -> impl Iterator<Item = &SentFrame> {
        self.jobs.iter().flat_map(|jobs| jobs.frames.values())
    }

    /// Forgets all messages at the worker, as the lane is over.
    pub(super) fn end_jobs(&mut self) {
        if let Some(jobs) = &mut self.jobs {
            **jobs = Jobs { settled_below: self.settled, ..Jobs::default() };
        }
    }

    /// Settles these jobs as taken, except those that are settled already.
    pub(super) fn settle_as_done(&mut self, numbers: Range<u64>) {
        let Some(jobs) = &mut self.jobs else {
            return;
        };
        let newly_settled = jobs.mark_settled(numbers.clone());
        self.ledger.taken += count_messages(&newly_settled);

        // A receipt has an outcome already if an earlier worker, which was considered lost, has finished the job.
        let mut done_elsewhere = Vec::new();
        for run in newly_settled {
            for (number, receipt) in self.meta.settle(run) {
                let is_first = receipt.try_settle(Outcome::Taken);
                if !is_first {
                    done_elsewhere.push(number);
                }
            }
        }

        self.release_frames(&numbers);
        if !done_elsewhere.is_empty() {
            self.on_done_elsewhere(done_elsewhere);
        }
    }

    /// Frees the frames that contain some of these messages, which were just settled, and no unsettled message.
    fn release_frames(&mut self, numbers: &Range<u64>) {
        let Some(jobs) = &mut self.jobs else {
            return;
        };
        for frame in jobs.remove_settled_frames(numbers) {
            self.held = self.held.saturating_sub(frame.volume());
        }
        jobs.raise_settled_below();
    }

    /// Removes a message that the worker has returned unfinished. `None` if it is settled already.
    fn take_nacked(&mut self, number: u64, why: &NackReason) -> Option<Returned> {
        let jobs = self.jobs.as_ref()?;
        if jobs.is_settled(number) {
            return None;
        }

        // The frames are cloned, because they may have other jobs that stay at the worker.
        let frames = jobs.frames_of(number);
        let mut unpacked = Vec::new();
        self.unpack(frames, |seq| seq == number, &mut unpacked);

        // The job has no outcome yet, but this lane is finished with it.
        let numbers = number..number + 1;
        if let Some(jobs) = &mut self.jobs {
            jobs.mark_settled(numbers.clone());
        }
        self.release_frames(&numbers);
        self.ledger.rerouted += 1;

        // The job may wait long for its next attempt, and must not keep its whole frame in memory.
        let (_, mut message) = unpacked.pop()?;
        message.content.unshare();
        Some(Returned::nacked(message, why.clone()))
    }

    /// Returns the unused slots that the worker has reclaimed, except those that permits hold or that messages are
    /// about to use (rule `job-slots`). `waiting` is the number of this node's messages that wait for a slot; the slots
    /// kept for them are returned once [no message is waiting](Self::return_unneeded_slots). The result is whether the
    /// lane has a `Want` to send.
    pub(crate) fn on_reclaim_from_worker(
        &mut self,
        connection: ConnectionNumber,
        waiting: u64,
    ) -> bool {
        // `on_reclaim` leaves the credit of permits in the lane, so the slots to keep count as permits during that
        // call.
        let kept = self.credit().min(waiting);
        self.limits.reserved += kept;
        let has_want = self.on_reclaim(connection);
        self.limits.reserved -= kept;
        if !has_want {
            return false;
        }

        // Only real permits return their credit by themselves. The kept slots are noted separately.
        self.signals.credit_return_due = self.limits.reserved > 0;
        if let Some(jobs) = &mut self.jobs {
            jobs.slot_return_due = kept > 0;
        }

        // A worker lends its slots only for messages that wait, however busy the lane has been.
        self.signals.wanting = waiting > 0 || !self.unsent.is_empty();
        true
    }

    /// Whether the lane has kept slots that the worker has reclaimed.
    pub(crate) fn owes_slots(&self) -> bool {
        self.jobs.as_ref().is_some_and(|jobs| jobs.slot_return_due)
    }

    /// Returns the slots that the worker has reclaimed, and cancels the request for more. The caller has checked that
    /// no waiting message may go to this worker. The result is whether the lane has a `Want` to send.
    pub(crate) fn return_unneeded_slots(&mut self) -> bool {
        let Some(jobs) = &mut self.jobs else {
            return false;
        };
        if jobs.slot_return_due {
            jobs.slot_return_due = false;
            return self.on_reclaim_from_worker(self.connection, 0);
        }

        // The lane is still waiting for a slot that no message would use.
        let is_request_needless =
            self.signals.wanting && self.credit() == 0 && self.unsent.is_empty();
        if is_request_needless && self.phase == Phase::Attached {
            self.signals.wanting = false;
            self.signals.want_due = true;
        }
        is_request_needless
    }

    /// Settles the jobs with these `numbers`, which the worker has finished while its node had given up the lane.
    /// Returns the jobs whose completion counts, or `None` if the lane is not resumed in this connection yet.
    pub(crate) fn on_late_done(
        &mut self,
        connection: ConnectionNumber,
        numbers: &BTreeSet<u64>,
    ) -> Option<BTreeSet<u64>> {
        if self.is_attached_to(connection) {
            return Some(self.settle_late(numbers));
        }

        // Only the worker's answer says which jobs have arrived.
        if let Some(jobs) = &mut self.jobs {
            let mut done = std::mem::take(&mut jobs.done_early);
            done.extend(numbers.range(..self.sent.messages));
            done.retain(|number| !jobs.is_settled(*number));
            jobs.done_early = done;
        }
        None
    }

    /// Settles the jobs that the worker has [reported](Self::on_late_done) ahead of `closed`, so that the end of the
    /// lane does not return them for another attempt.
    pub(crate) fn settle_done_early(&mut self, closed: &Closed) -> Result<(), LaneFault> {
        let Some(jobs) = self.jobs.as_mut().filter(|jobs| !jobs.done_early.is_empty()) else {
            return Ok(());
        };
        let done = std::mem::take(&mut jobs.done_early);

        self.settle_below(closed.settled, &closed.skipped)?;
        self.settle_late(&done);
        Ok(())
    }

    /// Settles jobs that the worker has reported outside the lane. Returns those whose completion counts.
    fn settle_late(&mut self, numbers: &BTreeSet<u64>) -> BTreeSet<u64> {
        // As in a report, only jobs count whose arrival the worker has acknowledged.
        let arrived = numbers.range(..self.settled).copied();
        for number in arrived.clone() {
            self.settle_as_done(number..number + 1);
        }

        let Some(jobs) = &self.jobs else {
            return BTreeSet::new();
        };
        arrived.filter(|number| !jobs.done_elsewhere.contains(number)).collect()
    }

    /// Records that the worker has finished jobs which another worker had finished before.
    fn on_done_elsewhere(&mut self, numbers: Vec<u64>) {
        let Some(jobs) = &mut self.jobs else {
            return;
        };

        jobs.done_elsewhere.extend(numbers);
        while jobs.done_elsewhere.len() > MAX_DONE_ELSEWHERE {
            jobs.done_elsewhere.pop_first();
        }
    }

    /// The settled jobs of the lane, except those that another worker had finished before this one.
    pub(crate) fn counted_jobs(&self) -> RangeSet<u64> {
        let Some(jobs) = &self.jobs else {
            return RangeSet::new();
        };

        let mut counted = jobs.settled();
        for number in &jobs.done_elsewhere {
            counted.remove(*number..number + 1);
        }
        counted
    }

    /// The jobs that `report` lists as done, and that another worker had finished before.
    pub(crate) fn done_elsewhere(&self, report: &Report) -> Vec<u64> {
        let Some(jobs) = &self.jobs else {
            return Vec::new();
        };
        jobs.done_elsewhere
            .iter()
            .copied()
            .filter(|number| report.lists_as_done(*number))
            .collect()
    }
}
