//! The sending side of a lane to a worker, which acknowledges jobs individually and in any order (protocol rule 26).
//!
//! Like any receiver, the worker first acknowledges the arrival of messages, in order. The lane still keeps each
//! message until the worker [reports](crate::wire::Report) its outcome.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use rangemap::RangeSet;

use super::{Outbound, Phase};
use crate::{
    lane::{Epoch, LaneFault, Message, Outcome, ReceiptCell, Returned, send_buffer::SentFrame},
    wire::{NackReason, Report},
};

/// The maximum number of jobs that a lane remembers as finished first by another worker.
const MAX_DONE_ELSEWHERE: usize = 1000;

/// The jobs that have arrived at a worker and are not settled yet.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Jobs {
    /// The frames that hold these jobs, keyed by first message number and frame number. The chunks of a large message
    /// share the message number.
    frames: BTreeMap<(u64, u64), SentFrame>,
    /// The settled messages above `low`.
    settled: RangeSet<u64>,
    /// All messages below this number are settled.
    low: u64,
    /// How many messages are not settled.
    open: u64,
    /// The worker has reclaimed slots that waiting messages of this node were about to use. They are returned once no
    /// message is waiting.
    place_return_due: bool,
    /// The most recent jobs that this worker finished after another worker already had. These duplicates are not
    /// counted.
    done_elsewhere: BTreeSet<u64>,
}

impl Jobs {
    /// How many messages have arrived at the worker and are not settled.
    pub(super) fn open(&self) -> u64 {
        self.open
    }

    /// All messages below this number are settled.
    pub(super) fn settled_below(&self) -> u64 {
        self.low
    }

    /// All settled messages.
    pub(super) fn settled(&self) -> RangeSet<u64> {
        let mut settled = self.settled.clone();
        if self.low > 0 {
            settled.insert(0..self.low);
        }
        settled
    }

    /// Whether the worker has reported the outcome of this message. The sending node ignores later reports on it.
    pub(super) fn is_settled(&self, number: u64) -> bool {
        number < self.low || self.settled.contains(&number)
    }

    /// Whether all of these messages are settled.
    fn are_settled(&self, Range { start, end }: Range<u64>) -> bool {
        end <= self.low || self.settled.get(&start.max(self.low)).is_some_and(|run| run.end >= end)
    }

    /// Adds a frame whose messages have arrived at the worker. `frame_no`: its number in the lane.
    pub(super) fn keep(&mut self, frame_no: u64, frame: SentFrame) {
        self.frames.insert((frame.first_seq, frame_no), frame);
    }

    /// Marks messages as settled. Returns the ranges that were not settled before.
    fn mark_settled(&mut self, numbers: Range<u64>) -> Vec<Range<u64>> {
        let numbers = numbers.start.max(self.low)..numbers.end;
        if numbers.is_empty() {
            return Vec::new();
        }
        let news: Vec<_> = self.settled.gaps(&numbers).collect();
        self.open -= news.iter().map(|run| run.end - run.start).sum::<u64>();
        self.settled.insert(numbers);
        news
    }

    /// Removes the frames that contain some of these messages and are settled as a whole.
    fn release(&mut self, numbers: &Range<u64>) -> Vec<SentFrame> {
        let last = (numbers.end.saturating_sub(1), u64::MAX);
        let mut settled = Vec::new();
        for (key, frame) in self.frames.range(..=last).rev() {
            let held = frame.numbers();
            if held.end <= numbers.start {
                break;
            }
            if self.are_settled(held) {
                settled.push(*key);
            }
        }
        settled.iter().filter_map(|key| self.frames.remove(key)).collect()
    }

    /// Raises `low` to the first unsettled message.
    fn advance(&mut self) {
        while let Some(run) = self.settled.first().filter(|run| run.start <= self.low).cloned() {
            self.low = self.low.max(run.end);
            self.settled.remove(run);
        }
    }

    /// Removes all frames, oldest first.
    pub(super) fn drain(&mut self) -> Vec<SentFrame> {
        std::mem::take(&mut self.frames).into_values().collect()
    }

    /// The frames that this node still keeps although their messages have arrived at the worker: each is kept until all
    /// its messages are settled.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(super) fn volume(&self) -> crate::lane::Volume {
        self.frames
            .values()
            .fold(crate::lane::Volume::default(), |sum, frame| sum + frame.volume())
    }
}

impl Outbound {
    /// Whether the lane leads to a worker that settles by number. `false` also before the first report of that worker.
    pub(crate) fn leads_to_worker(&self) -> bool {
        self.jobs.is_some()
    }

    /// Settles the messages that a worker reports, and adds those that it has returned unfinished to `nacked`. Returns
    /// `false` for a report from another connection, which the worker will repeat.
    pub(crate) fn on_report(
        &mut self,
        epoch: Epoch,
        report: &Report,
        nacked: &mut Vec<Returned>,
    ) -> Result<bool, LaneFault> {
        if epoch != self.epoch || self.phase != Phase::Attached {
            return Ok(false);
        }
        if report.end() > self.settled {
            return Err(LaneFault::Settled { expected: self.settled, found: report.end() });
        }
        if self.jobs.is_none() {
            if self.settled > 0 {
                return Err(LaneFault::Part("a worker that was none"));
            }
            self.jobs = Some(Box::default());
        }
        if report.number == 0 {
            // Report 0 is the first on each connection. The worker has ignored the credit request in `Attach`, so the
            // lane requests a slot if a message is waiting.
            (self.signals.wanting, self.signals.active) = (!self.unsent.is_empty(), false);
            self.signals.want_due |= self.signals.wanting;
        }
        for (first, count) in &report.done {
            self.settle_as_done(*first..first + count);
        }
        for (number, why) in &report.nacked {
            nacked.extend(self.take_nacked(*number, why));
        }
        self.unsent.reclaim_buffers();
        Ok(true)
    }

    /// Records that all messages below the number `end` have arrived at the worker. An error if that splits a frame, as
    /// a worker accepts whole frames only.
    pub(super) fn move_to_worker(&mut self, end: u64) -> Result<(), LaneFault> {
        let Some(jobs) = &mut self.jobs else {
            return Ok(());
        };
        jobs.open += end - self.settled;
        self.settled = end;
        while self.retained.front().is_some_and(|oldest| oldest.is_settled_by(end)) {
            let frame_no = self.next_frame - self.retained.len() as u64;
            self.retained
                .pop_front()
                .into_iter()
                .for_each(|frame| jobs.keep(frame_no, frame));
        }
        match self.retained.front() {
            Some(oldest) if oldest.first_seq < end => {
                Err(LaneFault::Part("half a frame at a worker"))
            }
            _ => Ok(()),
        }
    }

    /// Removes the unsettled messages at the worker, as it will not report them any more. Appends them to `into` with
    /// their numbers, oldest first.
    pub(super) fn drain_jobs(&mut self, into: &mut Vec<(u64, Message)>) {
        // The lane must still lead to a worker while the jobs are unpacked, or they would lose their ids.
        let Some(mut jobs) = self.jobs.as_mut().map(std::mem::take) else {
            return;
        };
        self.unpack(jobs.drain(), |number| !jobs.is_settled(number), into);
    }

    /// The frames whose arrival the worker has reported, and whose messages are not all settled.
    pub(super) fn frames_at_worker(&self) -> impl Iterator<Item = &SentFrame> {
        self.jobs.iter().flat_map(|jobs| jobs.frames.values())
    }

    /// Forgets all messages at the worker, as the lane is over.
    pub(super) fn end_jobs(&mut self) {
        if let Some(jobs) = &mut self.jobs {
            **jobs = Jobs { low: self.settled, ..Jobs::default() };
        }
    }

    /// Settles those of the messages as taken that are not settled yet.
    pub(super) fn settle_as_done(&mut self, numbers: Range<u64>) {
        let Some(jobs) = &mut self.jobs else {
            return;
        };
        let news = jobs.mark_settled(numbers.clone());
        let count: u64 = news.iter().map(|run| run.end - run.start).sum();
        self.ledger.taken += count;
        let mut elsewhere = Vec::new();
        for run in news {
            let receipts = self.meta.settle(run);
            let is_second = |(_, cell): &(u64, Arc<ReceiptCell>)| !cell.try_settle(Outcome::Taken);
            elsewhere.extend(receipts.filter(is_second).map(|(number, _)| number));
        }
        self.release_frames(&numbers);
        if !elsewhere.is_empty() {
            self.on_done_elsewhere(elsewhere);
        }
    }

    /// Removes frames that contain some of these messages and are settled as a whole.
    fn release_frames(&mut self, numbers: &Range<u64>) {
        let Some(jobs) = &mut self.jobs else {
            return;
        };
        for frame in jobs.release(numbers) {
            self.held = self.held.saturating_sub(frame.volume());
        }
        jobs.advance();
    }

    /// Removes a message that the worker has returned unfinished. `None` if it is settled already.
    fn take_nacked(&mut self, number: u64, why: &NackReason) -> Option<Returned> {
        let numbers = number..number + 1;
        let jobs = self.jobs.as_mut().filter(|jobs| !jobs.is_settled(number))?;
        let in_frame = |frame: &&SentFrame| frame.numbers().contains(&number);
        let frames = jobs.frames.range(..=(number, u64::MAX)).rev().map(|(_, frame)| frame);
        let mut frames: Vec<SentFrame> = frames.take_while(in_frame).cloned().collect();
        frames.reverse();
        let mut found = Vec::new();
        self.unpack(frames, |at| at == number, &mut found);
        if let Some(jobs) = &mut self.jobs {
            jobs.mark_settled(numbers.clone());
        }
        self.release_frames(&numbers);
        self.ledger.rerouted += 1;
        let (_, mut message) = found.pop()?;
        message.content.unshare();
        Some(Returned::nacked(message, why.clone()))
    }

    /// Returns the unused slots that the worker has reclaimed, except those that permits hold or that messages are
    /// about to use (protocol rule 27). `waiting` is the number of this node's messages that wait for a slot; the slots
    /// kept for them are returned once [no message is waiting](Self::return_unneeded_places). The result is whether the
    /// lane has a `Want` to send.
    pub(crate) fn on_reclaim_from_worker(&mut self, epoch: Epoch, waiting: u64) -> bool {
        let kept = self.credit().min(waiting);
        self.limits.reserved += kept;
        let says = self.on_reclaim(epoch);
        self.limits.reserved -= kept;
        if says {
            self.signals.credit_return_due = self.limits.reserved > 0;
            self.signals.wanting = waiting > 0 || !self.unsent.is_empty();
            if let Some(jobs) = &mut self.jobs {
                jobs.place_return_due = kept > 0;
            }
        }
        says
    }

    /// Whether the lane has kept slots that the worker has reclaimed.
    pub(crate) fn owes_places(&self) -> bool {
        self.jobs.as_ref().is_some_and(|jobs| jobs.place_return_due)
    }

    /// Returns the slots that the worker has reclaimed, and cancels the request for more. The caller has checked that
    /// no waiting message may go to this worker. The result is whether the lane has a `Want` to send.
    pub(crate) fn return_unneeded_places(&mut self) -> bool {
        let no_credit = self.credit() == 0;
        let Some(jobs) = &mut self.jobs else {
            return false;
        };
        if std::mem::take(&mut jobs.place_return_due) {
            return self.on_reclaim_from_worker(self.epoch, 0);
        }
        let cancels = self.signals.wanting && no_credit && self.unsent.is_empty();
        if cancels && self.phase == Phase::Attached {
            self.signals.wanting = false;
            self.signals.want_due = true;
        }
        cancels
    }

    /// Settles jobs that the worker has finished while its node had given up the lane. Returns those that count, or
    /// `None` if the lane is not resumed in this connection yet.
    pub(crate) fn on_late_done(
        &mut self,
        epoch: Epoch,
        jobs: &BTreeSet<u64>,
    ) -> Option<BTreeSet<u64>> {
        if epoch != self.epoch || self.phase != Phase::Attached {
            return None;
        }
        let arrived = jobs.range(..self.settled).copied();
        arrived.clone().for_each(|number| self.settle_as_done(number..number + 1));
        let elsewhere = self.jobs.as_ref().map(|jobs| &jobs.done_elsewhere);
        let counts = |number: &u64| elsewhere.is_some_and(|jobs| !jobs.contains(number));
        Some(arrived.filter(counts).collect())
    }

    /// Records that the worker has finished jobs which another one had finished before.
    fn on_done_elsewhere(&mut self, jobs: Vec<u64>) {
        if let Some(Jobs { done_elsewhere, .. }) = self.jobs.as_deref_mut() {
            done_elsewhere.extend(jobs);
            while done_elsewhere.len() > MAX_DONE_ELSEWHERE {
                done_elsewhere.pop_first();
            }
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

    /// The jobs in a report that the worker has finished and another one had finished before.
    pub(crate) fn done_elsewhere(&self, report: &Report) -> Vec<u64> {
        let Some(jobs) = &self.jobs else {
            return Vec::new();
        };
        let is_in = |number: &&u64| {
            report
                .done
                .iter()
                .any(|(first, count)| (*first..first + count).contains(*number))
        };
        jobs.done_elsewhere.iter().filter(is_in).copied().collect()
    }
}
