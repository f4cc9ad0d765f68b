//! Closing and aborting a lane, and the outcome of the messages left in it (rule `lane-close`).
//!
//! A lane ends in order when it is [stopped](Outbound::stop) and its receiver reports it as
//! [closed](Outbound::on_closed). Otherwise it is [aborted](Outbound::abort). Either way, each unsettled message is
//! returned to the router, or ends as unknown. A message counts as *begun* if its receiver may have taken it.
//!
//! An *at-least-once* message may be delivered twice, so it is returned even if it was begun. The `drain_…` functions
//! collect messages as pairs of their number (`seq`) and the message, oldest first: those that have arrived at a
//! worker, then the *retained* ones, which are sent and not acknowledged, and then the unsent ones.

use super::{Limits, Outbound, Phase, RetainedMeta};
use crate::{
    base::retry::Failure,
    lane::{LaneFault, Message, Outcome, Returned, Volume, send_buffer::SentFrame},
    wire::{DataHeader, Flags, Skipped},
};

impl Outbound {
    /// Tells the receiver of a private channel that a sender is lost, after the messages that were accepted so far.
    pub(crate) fn on_sender_lost(&mut self) {
        if !self.sender_fates.is_final {
            self.sender_fates.losses = self.sender_fates.losses.saturating_add(1);
            self.signals.fates_due = true;
        }
    }

    /// Tells the receiver of a private channel that nothing follows the messages that were accepted so far, because the
    /// node stops. With `is_sender_lost`, that has cut a sender off.
    pub(crate) fn on_senders_closed(&mut self, is_sender_lost: bool) {
        if is_sender_lost {
            self.on_sender_lost();
        }
        self.sender_fates.is_final = true;
        self.signals.fates_due = true;
    }

    /// Stops the lane. It accepts no more messages, completes a partly sent large message, and ends when all sent
    /// messages are settled.
    ///
    /// Returns the unsent messages for rerouting. It returns none while a large message is partly sent. Except in a
    /// lane to a worker, it also returns none while sent messages may still come back, because those must be rerouted
    /// first (rule `lane-reroute`); all are then returned when the lane ends. The receiver repeats its `Stop` on each
    /// connection, so messages that were lost with the last connection are returned as well.
    pub(crate) fn stop(&mut self) -> Vec<Returned> {
        if self.phase == Phase::Ended {
            return Vec::new();
        }
        self.signals.stopping = true;

        // Jobs are unordered, and one may take an hour, so unsent jobs do not wait for those that were sent.
        let must_wait_for_sent = self.sent.messages > self.settled && !self.leads_to_worker();
        if must_wait_for_sent || self.unsent.is_mid_large_message() {
            return Vec::new();
        }

        // The lane goes on as if it had never accepted the unsent messages.
        let mut messages = Vec::new();
        self.drain_unsent(self.sent.messages, &mut messages);
        self.held = self.held.saturating_sub(self.unsent());
        self.accepted = self.sent;

        if !self.was_announced() {
            // The receiver does not know of the lane, and need not confirm its end.
            self.end();
        }
        self.return_unbegun(messages)
    }

    /// Whether a stopped lane has unsent jobs that have since become returnable, because the connection broke or a
    /// large message was completed. [`stop`](Self::stop) returns them.
    pub(crate) fn has_stranded_jobs(&self) -> bool {
        self.signals.stopping
            && self.leads_to_worker()
            && !self.unsent.is_empty()
            && !self.unsent.is_mid_large_message()
    }

    /// Ends the lane after its receiver has closed it. Returns the messages that the receiver did not take, and jobs
    /// without a reported outcome if they may be sent twice. Other such jobs end as unknown. After an error the lane
    /// has not ended. The receiver has settled the messages below the number `settled`, and could not decode those in
    /// `skipped`.
    pub(crate) fn on_closed(
        &mut self,
        settled: u64,
        skipped: &Skipped,
    ) -> Result<Vec<Returned>, LaneFault> {
        let mut returned = self.settle_below(settled, skipped)?;

        // The jobs that are still at the worker were begun, and not reported. They are retried without a delay.
        let mut begun = Vec::new();
        self.drain_jobs(&mut begun);
        if self.namespace.is_service() && !self.namespace.is_unlisted() {
            // An unknown outcome would tell the application's callers that their server is lost, but it has stopped.
            for (_, request) in &begun {
                request.meta.settle(Outcome::Failed);
            }
        }
        returned.extend(self.return_begun(begun, &Failure::WorkerStopped));

        // The receiver has named all that it took, so it has certainly not begun the other messages.
        let mut unbegun = Vec::new();
        self.drain_retained(&mut unbegun);
        self.drain_unsent(self.sent.messages, &mut unbegun);
        self.end();

        returned.extend(self.return_unbegun(unbegun));
        Ok(returned)
    }

    /// Ends the lane without a response from its receiver, because the receiver does not know the lane, its process is
    /// gone, or it was unreachable for too long. Returns the unsent messages and the at-least-once messages. The
    /// outcome of the others is unknown (rule `lane-unknown`).
    pub(crate) fn abort(&mut self) -> Vec<Returned> {
        let sent = self.sent.messages;
        let mut messages = Vec::new();
        self.drain_jobs(&mut messages);
        self.drain_retained(&mut messages);
        self.drain_unsent(sent, &mut messages);
        self.end();

        // Any message that was sent may have been begun. A large message counts as sent only with its last chunk.
        let first_unsent = messages.partition_point(|(seq, _)| *seq < sent);
        let unbegun = messages.split_off(first_unsent);

        let mut returned = self.return_begun(messages, &Failure::Lost);
        returned.extend(self.return_unbegun(unbegun));
        returned
    }

    /// Returns the at-least-once messages, marked as redelivered, and settles the others as unknown. `why` is the
    /// reason that their receiver did not finish them, and decides whether they get another attempt.
    fn return_begun(&mut self, messages: Vec<(u64, Message)>, why: &Failure) -> Vec<Returned> {
        let mut returned = Vec::new();
        for (seq, message) in messages {
            if message.flags.has(Flags::AT_LEAST_ONCE) {
                let mut redelivered = Returned::new(message, Some(why.clone()));
                if self.leads_to_worker() {
                    // The worker may still finish the job, and then reports it by this number (rule `job-late-done`).
                    redelivered.number_at_worker = Some(seq);
                }
                returned.push(redelivered);
                self.ledger.rerouted += 1;
            } else {
                message.meta.settle(Outcome::Unknown);
                self.ledger.unknown += 1;
                self.ledger.lost_copies.unknown += u64::from(message.flags.is_copy());
            }
        }
        returned
    }

    /// Returns messages that their receiver has not started, marked as rerouted.
    fn return_unbegun(&mut self, messages: Vec<(u64, Message)>) -> Vec<Returned> {
        self.ledger.rerouted += messages.len() as u64;
        messages.into_iter().map(|(_, message)| Returned::new(message, None)).collect()
    }

    /// Yields for each message that is sent and not settled whether it is at-least-once, and may therefore be
    /// redelivered. A large message appears once for each of its chunks.
    pub(crate) fn redeliverable(&self) -> impl Iterator<Item = bool> {
        let frames = self.frames_at_worker().chain(&self.retained);
        let messages = frames.flat_map(|frame| {
            let flags: Vec<Flags> = match frame.chunk {
                Some(chunk) => vec![chunk.flags],
                None => frame.records().map(|record| record.flags).collect(),
            };
            frame.numbers().zip(flags)
        });

        // A frame is kept until all its messages are settled, so some of them may be settled already.
        messages
            .filter(|(number, _)| !self.is_settled(*number))
            .map(|(_, flags)| flags.has(Flags::AT_LEAST_ONCE))
    }

    /// Whether the message `number` is settled. A worker settles its jobs in any order.
    fn is_settled(&self, number: u64) -> bool {
        match &self.jobs {
            Some(jobs) => jobs.is_settled(number),
            None => number < self.settled,
        }
    }

    /// Marks the lane as over, after all messages were taken out, and frees its memory.
    fn end(&mut self) {
        self.phase = Phase::Ended;
        self.limits = Limits::default();
        self.held = Volume::default();
        self.sent = self.accepted;
        self.settled = self.accepted.messages;
        self.meta = RetainedMeta::default();
        self.end_jobs();

        // Senders may hold the lane for as long as the channel exists.
        self.release_memory();
        self.retained.shrink_to_fit();
    }

    /// Removes all sent frames, and appends their unsettled messages to `into`.
    fn drain_retained(&mut self, into: &mut Vec<(u64, Message)>) {
        let sent_frames: Vec<SentFrame> = self.retained.drain(..).collect();
        let settled = self.settled;
        self.unpack(sent_frames, |seq| seq >= settled, into);
    }

    /// Removes all unsent messages, and appends them to `into`. `seq` is the number of the first of them. If some
    /// chunks of that message were sent, they must be the last entry of `into`.
    fn drain_unsent(&mut self, mut seq: u64, into: &mut Vec<(u64, Message)>) {
        // `unpack` reads the numbers of messages from sent frames. These frames never leave the lane, so the other
        // fields of their headers do not matter.
        let mut frames = Vec::new();
        while let Some(frame) = self.unsent.pop_front() {
            let count = frame.count;
            let header = DataHeader { frame_no: 0, first_seq: seq, count, settled: 0 };
            frames.push(frame.into_sent(&header));
            seq += u64::from(count);
        }

        self.unpack(frames, |_| true, into);
    }
}
