//! The mutable state of an inbox, which its lock guards.

mod activity;
mod arrive;
mod close;
mod credit;
mod done;
mod lanes;
mod take;
mod work;

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    task::Waker,
};

use litemap::LiteMap;

pub use self::activity::FailedAttempt;
pub(crate) use self::work::{Arrived, InboxJobId, JobBody, NextJob, Verdict};
use super::{Batch, Body, Inbox, LocalSender, Source, Upstream, announced_type::AnnouncedTypes};
use crate::{
    LaneId, NodeId,
    headers::HeaderBlock,
    lane::{Epoch, ErasedQueue, Inbound, Ledger, SlotId, Volume, Window},
    wire::{Closed, Credit, NackReason, ReceiverKind, Report, Resumed},
};

/// The state of an inbox: its lanes, flow control window and buffered batches. Methods queue their notifications as
/// [`Effect`]s, which run after the lock is released.
pub(crate) struct Core {
    /// The inbox that this is the state of.
    inbox: Weak<Inbox>,
    window: Window,
    /// A sorted vector, as there are few in general.
    lanes: LiteMap<SlotId, InLane>,
    queue: VecDeque<Batch>,
    /// An empty queue of values, for the next message of a sender in this process.
    spare: Option<Box<dyn ErasedQueue>>,
    current: Option<CurrentBatch>,
    /// How many messages of the receiver's batch were counted as taken when the inbox handed everything back. That may
    /// happen again before the receiver notices: the first number counts.
    counted: Option<u64>,
    state: State,
    /// The largest message, without entries of its sending node.
    max_message: u64,
    /// Whether lost sending nodes are reported to the receiver.
    report_lost: bool,
    /// Lost nodes that have not been reported to the receiver yet.
    lost: VecDeque<NodeId>,
    senders: done::Senders,
    /// Lanes with taken messages whose report is [scheduled](Self::ack_soon).
    pending_acks: Vec<SlotId>,
    /// [`Inbox::flush_acks`] will be called with a heartbeat.
    flush_scheduled: bool,
    /// Notifications to be sent once the lock is free.
    effects: Vec<Effect>,
    /// A thread is sending notifications. Other threads leave theirs to it, so that they keep their order.
    running_effects: bool,
    /// Wakes the receiver, which waits as it has found nothing.
    waiting: Option<Waker>,
    /// To be called once the lock is free.
    woken: Option<Waker>,
    /// The receiver is a worker: see [`work`].
    is_worker: bool,
    /// The number of jobs that the worker held in excess of its slots when they were last distributed.
    excess: u64,
    /// Broadcasts do not wait for this receiver.
    may_miss: bool,
    /// The worker is draining: it finishes its current jobs, and takes no new ones.
    takes_no_jobs: bool,
    /// The jobs are requests: see [`answer_calls`](Self::answer_calls).
    answers_calls: bool,
    /// How many jobs wait for the node to stop: see [`stop_within_job`](Self::stop_within_job).
    stopping_jobs: u64,
    uncounted: work::Uncounted,
    activity: activity::Activity,
    /// Remembers the outcomes of jobs that queues keep.
    memory: Option<work::Memory>,
}

/// The receiving end of a lane.
struct InLane {
    source: Source,
    inbound: Inbound,
    /// No more messages arrive: the sending node has sent `Fin`, or is lost.
    ended: bool,
    /// The sending node may ask how the lane ended.
    wants_end: bool,
    work: work::Work,
    types: AnnouncedTypes,
}

/// The batch that the receiver is currently consuming.
struct CurrentBatch {
    slot: SlotId,
    /// The messages of the batch that are settled.
    accounted: Volume,
    /// All messages of the batch.
    all: Volume,
}

/// Whether messages may arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Open,
    /// No new lanes and messages. Those that were sent before still arrive.
    Closing,
    /// Nothing more arrives, and nothing is left.
    Closed,
    /// The node has stopped.
    Stopped,
}

/// The next item for the receiver.
pub(crate) enum Next {
    Batch(Batch),
    Lost(NodeId),
    Empty,
    Closed,
    Stopped,
}

/// A call to a sender, made once the lock is free. See [`Upstream`] and [`LocalSender`].
pub(crate) enum Effect {
    Kind(Arc<dyn Upstream>, Epoch, LaneId, ReceiverKind),
    Resumed(Arc<dyn Upstream>, Epoch, Resumed),
    Credit(Arc<dyn Upstream>, Epoch, Credit),
    SendCredit(Arc<dyn Upstream>, Epoch, LaneId),
    PiggybackCredit(Arc<dyn Upstream>, Epoch, LaneId),
    Reclaim(Arc<dyn Upstream>, Epoch, LaneId),
    Stop(Arc<dyn Upstream>, Epoch, LaneId),
    Closed(Arc<dyn Upstream>, Epoch, Closed),
    Granted(Arc<dyn LocalSender>),
    StopLocal(Arc<dyn LocalSender>),
    Returned(Arc<dyn LocalSender>, Vec<Batch>),
    Settled(Arc<dyn LocalSender>, Ledger),
    Report(Arc<dyn Upstream>, Epoch, Report),
    NotFound(Arc<dyn Upstream>, Epoch, LaneId),
    /// Its sender gets the value back if the job was not finished.
    Job(Arc<dyn LocalSender>, u64, Option<NackReason>, Option<Body>),
}

impl Effect {
    /// Notifies the sender that this is for. The lock of the inbox must be free.
    pub(crate) fn run(self) {
        match self {
            Self::Kind(upstream, epoch, lane, kind) => upstream.kind(epoch, lane, kind),
            Self::Resumed(upstream, epoch, resumed) => upstream.resumed(epoch, resumed),
            Self::Credit(upstream, epoch, credit) => upstream.credit(epoch, credit),
            Self::SendCredit(upstream, epoch, lane) => upstream.send_credit(epoch, lane),
            Self::PiggybackCredit(upstream, epoch, lane) => upstream.piggyback_credit(epoch, lane),
            Self::Reclaim(upstream, epoch, lane) => upstream.reclaim(epoch, lane),
            Self::Stop(upstream, epoch, lane) => upstream.stop(epoch, lane),
            Self::Closed(upstream, epoch, closed) => upstream.closed(epoch, closed),
            Self::Granted(sender) => sender.granted(),
            Self::StopLocal(sender) => sender.stop(),
            Self::Returned(sender, batches) => sender.returned(batches),
            Self::Settled(sender, ledger) => sender.settled(ledger),
            Self::Report(upstream, epoch, report) => upstream.report(epoch, report),
            Self::NotFound(upstream, epoch, lane) => upstream.not_found(epoch, lane),
            Self::Job(sender, number, nack, value) => sender.job_settled(number, nack, value),
        }
    }
}

/// Returns the maximum size of a message including the sending node's entries, given the limit `max` for its value and
/// headers.
fn with_node_entries(max: u64) -> u64 {
    max.saturating_add(HeaderBlock::NODE as u64)
}

impl Core {
    /// Creates an open inbox without lanes. `capacity` limits the buffered and in-flight messages of all lanes
    /// together. With `report_lost`, lost sending nodes are reported to the receiver.
    pub(crate) fn new(
        inbox: Weak<Inbox>,
        capacity: Volume,
        max_message: u64,
        report_lost: bool,
    ) -> Self {
        Self {
            inbox,
            window: Window::new(capacity).largest(with_node_entries(max_message)),
            lanes: LiteMap::new(),
            queue: VecDeque::new(),
            spare: None,
            current: None,
            counted: None,
            state: State::Open,
            max_message,
            report_lost,
            lost: VecDeque::new(),
            senders: done::Senders::default(),
            pending_acks: Vec::new(),
            flush_scheduled: false,
            effects: Vec::new(),
            running_effects: false,
            waiting: None,
            woken: None,
            is_worker: false,
            excess: 0,
            may_miss: false,
            takes_no_jobs: false,
            answers_calls: false,
            stopping_jobs: 0,
            uncounted: work::Uncounted::default(),
            activity: activity::Activity::default(),
            memory: None,
        }
    }

    /// Grants no lane more than half of the capacity. Call this before any lane is opened.
    pub(crate) fn keep_half_free(&mut self) {
        self.window.keep_half_free();
    }

    /// Makes this the inbox of a worker. `capacity` limits the number of jobs that are buffered, running or in transit,
    /// and the bytes of the jobs that have not started. Call this before any lane is opened.
    pub(crate) fn work(&mut self, capacity: Volume) {
        let largest = with_node_entries(self.max_message);
        self.window = Window::new(capacity).largest(largest).lends_places();
        self.activity.note_times(capacity.messages);
        self.is_worker = true;
    }

    /// Whether the receiver is a worker, whose messages are settled one by one.
    pub(crate) fn is_worker(&self) -> bool {
        self.is_worker
    }

    /// Lets broadcasts skip this receiver while its buffer is full. Call this before any lane is opened.
    pub(crate) fn may_miss(&mut self) {
        self.may_miss = true;
    }

    /// Returns the kind of receiver.
    pub(crate) fn kind(&self) -> ReceiverKind {
        match (self.is_worker, self.may_miss) {
            (true, _) => ReceiverKind::Worker,
            (false, true) => ReceiverKind::MayMiss,
            (false, false) => ReceiverKind::Plain,
        }
    }

    /// Announces the kind of receiver to the sending node of a lane, if that node supports it. The lane must be
    /// attached to connection `epoch`.
    pub(crate) fn tell_kind(&mut self, slot: SlotId, epoch: Epoch) {
        if let Some(InLane { source: Source::Remote { lane, upstream, .. }, inbound, .. }) =
            self.lanes.get(&slot)
            && inbound.is_attached(epoch)
        {
            self.effects.push(Effect::Kind(upstream.clone(), epoch, *lane, self.kind()));
        }
    }

    /// Whether a sender must be notified or the receiver woken.
    #[inline]
    pub(crate) fn has_effects(&self) -> bool {
        !self.effects.is_empty() || self.woken.is_some()
    }

    /// Returns the notifications that the caller must send, after which it calls this with `again`, until there are
    /// none. Empty if another thread is sending them.
    pub(crate) fn take_effects(&mut self, again: bool) -> Vec<Effect> {
        if self.running_effects && !again {
            return Vec::new();
        }
        self.running_effects = !self.effects.is_empty();
        std::mem::take(&mut self.effects)
    }

    /// Registers the waker of the receiver. Returns the one that it replaces, to be dropped without the lock.
    #[must_use]
    pub(crate) fn wait(&mut self, waker: &Waker) -> Option<Waker> {
        match &self.waiting {
            Some(known) if known.will_wake(waker) => None,
            _ => self.waiting.replace(waker.clone()),
        }
    }

    /// Schedules the waker of the receiver: it is called once the lock is free.
    #[inline]
    fn wake(&mut self) {
        if self.waiting.is_some() {
            self.woken = self.waiting.take();
        }
    }

    /// Removes the scheduled waker of the receiver, which the caller calls once the lock is free.
    pub(crate) fn take_woken(&mut self) -> Option<Waker> {
        self.woken.take()
    }

    /// Whether fewer messages are here than the receiver may have.
    pub(crate) fn has_room(&self) -> bool {
        self.queued(Volume::default()).is_within(self.window.capacity())
    }

    /// The messages that are not taken. `progress`: how far the receiver is in its current batch.
    pub(crate) fn queued(&self, progress: Volume) -> Volume {
        let batches = self.queue.iter().map(|batch| Volume::new(batch.count, batch.bytes));
        let left = self.current.as_ref().map(|current| current.all.saturating_sub(progress));
        batches.chain(left).fold(Volume::default(), |sum, volume| sum + volume)
    }

    /// Whether messages may still arrive.
    pub(crate) fn state(&self) -> State {
        self.state
    }
}
