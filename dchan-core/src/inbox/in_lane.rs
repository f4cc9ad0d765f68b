//! The receiving end of one lane.
//!
//! A lane outlives connections, and is *attached* to at most one of them. A lane that has *ended* gets no more messages,
//! but stays until it is *drained*, which means that all of its messages are settled. This node *gives up* a lane by
//! ending it without a `Fin`.

use super::{
    Batch, Body, Fence, Source, StreamEnd, announced_type::AnnouncedTypes, effects::Effect,
    lane_jobs::LaneJobs,
};
use crate::{
    LaneId, NodeId,
    id::ConnectionNumber,
    lane::{AccountId, Arrival, ArrivalBody, Inbound},
    wire::{Closed, NackReason, Report, SenderFates, TypeSchema},
};

/// A lane's sender, how far the lane is in its life, and what it has delivered.
pub(super) struct InLane {
    source: Source,
    /// Counts the messages that have arrived and those that are settled, and knows the lane's connection.
    pub(super) inbound: Inbound,
    pub(super) jobs: LaneJobs,
    types: AnnouncedTypes,
    /// No more messages arrive: the sending node has sent `Fin`, or is lost.
    ended: bool,
    /// The sending node may still need to know how many of its messages were settled, so it gets `Closed` with that
    /// number when the lane is removed.
    expects_closed: bool,
    /// What the lane's end means for its broadcasts.
    stream_end: StreamEnd,
    /// What the sending node has told of its senders, if the channel is private.
    pub(super) sender_fates: SenderFates,
}

/// Whether the sending node of a lane that was [lost](super::Core::sender_lost) may still ask how the lane ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LostSender {
    /// Its process only seems to have ended, so it may still have the lane. A worker keeps that until the node has learnt of
    /// its unfinished jobs, which would otherwise lose an attempt. The lane is lost again after `times.lane`.
    MayResume,
    /// The node may connect again, so it gets `Closed` when the lane is removed.
    MayAsk,
    /// Its process has ended, or it has violated the protocol.
    NeverAsks,
}

impl InLane {
    /// Creates a lane without a connection.
    pub(super) fn new(source: Source) -> Self {
        Self {
            expects_closed: matches!(source, Source::Remote { .. }),
            source,
            inbound: Inbound::default(),
            jobs: LaneJobs::default(),
            types: AnnouncedTypes::default(),
            ended: false,
            stream_end: StreamEnd::default(),
            sender_fates: SenderFates::default(),
        }
    }

    #[inline]
    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    /// The node that sends on the lane.
    #[inline]
    pub(super) fn node(&self) -> NodeId {
        self.source.node()
    }

    /// Whether the sender is in this process.
    #[inline]
    pub(super) fn is_local(&self) -> bool {
        matches!(self.source, Source::Local { .. })
    }

    /// Whether the lane comes from another node, and is in no connection.
    fn is_detached(&self) -> bool {
        !self.is_local() && !self.inbound.has_connection()
    }

    // ---- messages ----

    /// Records the type that the sending node has announced for the next messages. The receiver converts them to its
    /// own type when it decodes them.
    pub(super) fn on_schema(&mut self, connection: ConnectionNumber, schema: &TypeSchema) {
        if self.inbound.is_attached(connection) {
            self.types.on_schema(self.source.node(), schema);
        }
    }

    /// Records that the sending node does not know the type of the next messages.
    pub(super) fn on_unknown_type(&mut self, connection: ConnectionNumber) {
        if self.inbound.is_attached(connection) {
            self.types.on_unknown(self.source.node());
        }
    }

    /// Makes a batch of the messages that the lane has counted last.
    #[inline]
    pub(super) fn batch_of(&self, account: AccountId, arrival: Arrival, bytes: u64) -> Batch {
        let body = match arrival.body {
            ArrivalBody::Records(records) => Body::Records(records),
            ArrivalBody::Large { flags, pieces } => Body::Single { flags, pieces, meta: None },
        };
        let count = u64::from(arrival.count);
        let first = self.inbound.received() - count;
        let announced_type = self.types.unverified();
        Batch { account, from: self.node(), first, count, bytes, body, announced_type }
    }

    // ---- jobs ----

    /// Records the outcome of job `number`. Returns the notification for a sender in this process, which gets `value`
    /// back. A sending node learns the outcome from a report.
    #[inline]
    pub(super) fn settle_job(
        &mut self,
        number: u64,
        nack: Option<NackReason>,
        value: Option<Body>,
        fence: Option<&Fence>,
    ) -> Option<Effect> {
        self.jobs.on_settled(number, nack.as_ref(), fence);

        match &self.source {
            Source::Local { sender, .. } => {
                Some(Effect::JobSettled { sender: sender.clone(), number, nack, value })
            }
            Source::Remote { lane: id, upstream, .. } => {
                let is_late = self.jobs.add_outcome(number, nack);
                if is_late {
                    let done = std::iter::once(number..number + 1).collect();
                    upstream.done_late(self.inbound.newest(), *id, &done);
                }
                None
            }
        }
    }

    /// The [repeated reports](LaneJobs::repeated_reports). Empty if the lane is not in `connection`.
    pub(super) fn repeated_reports(
        &mut self,
        id: LaneId,
        connection: ConnectionNumber,
    ) -> Vec<Report> {
        if !self.inbound.is_attached(connection) {
            return Vec::new();
        }
        self.jobs.repeated_reports(id)
    }

    /// The new reports, which the caller sends. Empty if the lane is not in `connection`.
    pub(super) fn new_reports(&mut self, id: LaneId, connection: ConnectionNumber) -> Vec<Report> {
        self.jobs.on_report_fetched();
        if !self.inbound.is_attached(connection) {
            return Vec::new();
        }
        self.jobs.new_reports(id)
    }

    /// Whether the lane has ended or was given up, so that its sender may have passed its jobs to other workers.
    pub(super) fn may_have_lost_jobs(&self) -> bool {
        self.ended || self.jobs.is_given_up()
    }

    /// Whether the sender may have passed the lane's jobs on, or may do so unnoticed because the lane has no
    /// connection.
    pub(super) fn has_orphans(&self) -> bool {
        self.may_have_lost_jobs() || self.is_detached()
    }

    // ---- the end ----

    /// Records that no more messages arrive.
    pub(super) fn end(&mut self) {
        self.ended = true;
    }

    #[inline]
    pub(super) fn has_ended(&self) -> bool {
        self.ended
    }

    /// Gives the lane up, before the caller [ends](Self::end) it. With `keeps_jobs`, the lane stays for now, so that a
    /// sending node which resumes it learns of its unfinished jobs.
    pub(super) fn give_up(&mut self, sender: LostSender, keeps_jobs: bool) {
        self.inbound.abandon();

        // Finished jobs whose reports are unconfirmed may still count, if the sending node hears of them before another
        // worker finishes them (rule `job-late-done`).
        let done = self.jobs.give_up();
        if let Source::Remote { lane: id, upstream, .. } = &self.source
            && !done.is_empty()
        {
            upstream.done_late(self.inbound.newest(), *id, &done);
        }
        self.jobs.set_may_resume(sender == LostSender::MayResume && keeps_jobs);
        if sender == LostSender::NeverAsks {
            self.expects_closed = false;
        }

        if !self.ended {
            self.stream_end =
                StreamEnd { is_lost: true, may_resume: sender != LostSender::NeverAsks };
        }
    }

    /// Revives an ended lane at an `Attach`, if its sending node still needs acknowledgements or job outcomes. That node
    /// repeats its `Fin`, if it has sent one. Even if this node has given the lane up, the `Attach` shows that the sending
    /// node has not.
    pub(super) fn revive_if_awaited(&mut self) {
        if self.jobs.must_report() || self.awaits_acks() {
            self.ended = false;
            self.jobs.recover();
        }
    }

    /// Whether the sending node has finished the lane, and waits until its messages are taken.
    fn awaits_acks(&self) -> bool {
        self.ended && !self.jobs.is_given_up() && !self.inbound.is_drained()
    }

    /// Records that another lane of the same sender may follow this one, and continue its broadcasts.
    pub(super) fn expect_successor(&mut self) {
        self.stream_end = StreamEnd { is_lost: true, may_resume: true };
    }

    pub(super) fn stream_end(&self) -> StreamEnd {
        self.stream_end
    }

    /// Whether the lane has the last messages before a gap, or may get them with its next connection.
    pub(super) fn may_be_ending(&self) -> bool {
        self.ended || self.stream_end.is_lost || self.is_detached()
    }

    /// Whether a closing receiver must wait for the lane. It need not for one without a connection, unless that has
    /// unconfirmed job reports: its sending node learns how it ended when it connects again.
    pub(super) fn is_busy(&self) -> bool {
        !self.inbound.is_drained() || self.inbound.has_connection() || !self.jobs.is_over()
    }

    /// Whether the lane has ended, all of its messages are settled, and no outcome of a job must still be confirmed.
    #[inline]
    pub(super) fn is_over(&self) -> bool {
        self.ended
            && self.inbound.is_drained()
            && self.jobs.is_over()
            && !self.jobs.keeps_unfinished_jobs()
    }

    /// The notification that asks the sender to send no more messages.
    pub(super) fn stop_effect(&self) -> Effect {
        match &self.source {
            Source::Remote { lane, upstream, .. } => {
                Effect::Stop(upstream.clone(), self.inbound.newest(), *lane)
            }
            Source::Local { sender, .. } => Effect::StopLocal(sender.clone()),
        }
    }

    /// The notification that tells the sending node how the lane ended. `None` if that node will not ask, or is in this
    /// process.
    pub(super) fn closed_effect(&self) -> Option<Effect> {
        let Source::Remote { lane, upstream, .. } = &self.source else {
            return None;
        };
        if !self.expects_closed {
            return None;
        }

        let closed = Closed {
            lane: *lane,
            settled: self.inbound.settled(),
            skipped: self.inbound.skipped(),
        };
        Some(Effect::Closed(upstream.clone(), self.inbound.newest(), closed))
    }
}
