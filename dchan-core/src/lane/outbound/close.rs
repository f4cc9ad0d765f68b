//! Closing and aborting a lane, and the outcome of the messages left in it.

use std::time::Duration;

use super::{Limits, Outbound, Phase, RetainedMeta};
use crate::{
    base::retry::Failure,
    lane::{LaneFault, Message, Outcome, Returned, Volume, send_buffer::SentFrame},
    wire::{DataHeader, Flags, Skipped},
};

impl Outbound {
    /// Stops the lane. It accepts no more messages, completes a partly sent large message, and ends when all sent
    /// messages are settled.
    ///
    /// Returns the unsent messages for rerouting. It returns none while a large message is partly sent. Except in a
    /// lane to a worker, it also returns none while sent messages may still come back, because those must be rerouted
    /// first (protocol rule 21); all are then returned when the lane ends. The receiver repeats its `Stop` on each
    /// connection, so messages that were lost with the last connection are returned as well.
    pub(crate) fn stop(&mut self) -> Vec<Returned> {
        if self.phase == Phase::Ended {
            return Vec::new();
        }
        self.signals.stopping = true;
        // Jobs are unordered, and one may take an hour, so the others do not wait for it.
        let comes_first = self.sent.messages > self.settled && !self.leads_to_worker();
        if comes_first || self.unsent.is_mid_large_message() {
            return Vec::new();
        }
        let mut messages = Vec::new();
        self.drain_unsent(self.sent.messages, &mut messages);
        self.held = self.held.saturating_sub(self.accepted.saturating_sub(self.sent));
        self.accepted = self.sent;
        if self.newest == 0 {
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
    /// has not ended.
    pub(crate) fn on_closed(
        &mut self,
        settled: u64,
        skipped: &Skipped,
    ) -> Result<Vec<Returned>, LaneFault> {
        self.settle_below(settled, skipped)?;
        // Jobs that the worker had begun and did not report.
        let mut begun = Vec::new();
        self.drain_jobs(&mut begun);
        let mut messages = self.return_begun(
            begun,
            &Failure::Failed("the worker stopped".into(), Some(Duration::ZERO)),
        );
        let mut rest = Vec::new();
        self.drain_retained(&mut rest);
        self.drain_unsent(self.sent.messages, &mut rest);
        self.end();
        messages.extend(self.return_unbegun(rest));
        Ok(messages)
    }

    /// Ends the lane without a response from its receiver, because the receiver does not know the lane, its process is
    /// gone, or it was unreachable for too long. Returns the unsent messages and the at-least-once messages. The
    /// outcome of the others is unknown (protocol rule 23).
    pub(crate) fn abort(&mut self) -> Vec<Returned> {
        let sent = self.sent.messages;
        let mut messages = Vec::new();
        self.drain_jobs(&mut messages);
        self.drain_retained(&mut messages);
        self.drain_unsent(sent, &mut messages);
        self.end();
        let rest = messages.split_off(messages.partition_point(|(seq, _)| *seq < sent));
        let mut kept = self.return_begun(messages, &Failure::Lost);
        kept.extend(self.return_unbegun(rest));
        kept
    }

    /// Returns the at-least-once messages, marked as redelivered, and settles the others as unknown. `why` is the
    /// reason that their receiver did not finish them, and decides whether they get another attempt.
    fn return_begun(&mut self, messages: Vec<(u64, Message)>, why: &Failure) -> Vec<Returned> {
        let mut returned = Vec::new();
        for (seq, message) in messages {
            if message.flags.has(Flags::AT_LEAST_ONCE) {
                let number_at_worker = self.leads_to_worker().then_some(seq);
                let message = Returned::new(message, Some(why.clone()));
                returned.push(Returned { number_at_worker, ..message });
                self.ledger.rerouted += 1;
            } else {
                message.meta.settle(Outcome::Unknown);
                self.ledger.unknown += 1;
            }
        }
        returned
    }

    /// Returns messages that their receiver has not started, marked as rerouted.
    fn return_unbegun(&mut self, messages: Vec<(u64, Message)>) -> Vec<Returned> {
        self.ledger.rerouted += messages.len() as u64;
        messages.into_iter().map(|(_, message)| Returned::new(message, None)).collect()
    }

    /// Returns whether each message that is sent but unsettled is at-least-once, and may therefore be redelivered.
    pub(crate) fn redeliverable(&self) -> impl Iterator<Item = bool> {
        let frames = self.frames_at_worker().chain(&self.retained);
        let flags = frames.flat_map(|frame| match frame.chunk {
            Some(chunk) => vec![chunk.flags],
            None => frame.records().map(|record| record.flags).collect(),
        });
        flags.map(|flags| flags.has(Flags::AT_LEAST_ONCE))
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

    /// Removes all unsent messages, and appends them to `into`. `seq`: the number of the first one. If a part of it was
    /// sent, that part must be the last one in `into`.
    fn drain_unsent(&mut self, mut seq: u64, into: &mut Vec<(u64, Message)>) {
        let mut sent_frames = Vec::new();
        while let Some(frame) = self.unsent.pop_front() {
            let count = frame.count;
            let header = DataHeader { frame_no: 0, first_seq: seq, count, settled: 0 };
            sent_frames.push(frame.into_sent(&header));
            seq += u64::from(count);
        }
        self.unpack(sent_frames, |_| true, into);
    }
}
