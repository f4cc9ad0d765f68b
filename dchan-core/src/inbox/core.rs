//! The mutable state of an inbox, which its lock guards.
//!
//! A lane is opened in `lanes`, and gets its credit in `credit`. Its messages are stored in `arrive`, and leave through
//! `take`, or through `work` if the receiver is a worker. `close` hands back the messages that are left.
//!
//! A lane outlives the connections to its sending node, and is *attached* to at most one of them. A *slot* is the
//! credit for one job at a worker.

mod activity;
mod arrive;
mod broadcasts;
mod close;
mod credit;
mod done;
mod held;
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
pub(crate) use self::{
    done::Round,
    held::BegunBatch,
    lanes::LostSender,
    work::{Arrived, InboxJobId, JobBody, NextJob, Verdict},
};
use super::{
    Batch, Body, Fence, Inbox, LocalSender, Source, StreamEnd, Upstream,
    announced_type::AnnouncedTypes,
};
use crate::{
    LaneId, NodeId,
    headers::HeaderBlock,
    id::ConnectionNumber,
    lane::{AccountId, ErasedQueue, Inbound, Volume, Window},
    wire::{Closed, Credit, NackReason, ReceiverKind, Report, Resumed},
};

/// The state of an inbox: its lanes, flow control window and buffered batches. Methods queue their notifications as
/// [`Effect`]s, which run after the lock is released.
pub(crate) struct Core {
    /// The inbox that this is the state of.
    inbox: Weak<Inbox>,
    window: Window,
    /// A sorted vector, because there are usually few lanes.
    lanes: LiteMap<AccountId, InLane>,
    /// The batches of all lanes that wait for the receiver, in the order of their arrival.
    queue: VecDeque<Batch>,
    /// An empty queue of values, for the next message of a sender in this process.
    spare: Option<Box<dyn ErasedQueue>>,
    current: Option<CurrentBatch>,
    /// The batches before `current` that are not settled yet, oldest first: see [`held`].
    held: Vec<CurrentBatch>,
    /// How many messages of the receiver's batch were settled when the inbox handed the others back. The receiver must
    /// deliver exactly these to the application. A second hand-back finds no current batch, and leaves this number.
    settled_at_hand_back: Option<u64>,
    state: State,
    /// The size limit of a message in bytes, without the header entries that its sending node adds.
    max_message: u64,

    /// Whether lost sending nodes are reported to the receiver.
    report_lost: bool,
    /// Lost nodes that have not been reported to the receiver yet.
    lost: VecDeque<NodeId>,
    /// Decides when the receiver closes because its senders have finished.
    senders: done::Senders,

    /// Lanes whose acknowledgement is [scheduled](Self::ack_soon).
    pending_acks: Vec<AccountId>,
    /// [`Inbox::flush_acks`] will be called with a heartbeat.
    flush_scheduled: bool,

    /// Notifications to be sent once the lock is free.
    effects: Vec<Effect>,
    /// A thread is sending notifications. Other threads leave theirs to it, so that they keep their order.
    running_effects: bool,
    /// The waker of the receiver, while that waits because it has found nothing.
    waker: Option<Waker>,
    /// The waker of the receiver, if it must be woken once the lock is free.
    due_waker: Option<Waker>,

    /// The receiver is a worker: see [`work`].
    is_worker: bool,
    /// The number of jobs that the worker held in excess of its slots when credit was last distributed. When that
    /// number falls, a job has got its slot, and the worker is woken.
    last_excess: u64,
    /// Broadcasts do not wait for this receiver.
    may_miss: bool,
    /// The worker is draining: it finishes its current jobs, and takes no new ones.
    takes_no_jobs: bool,
    /// The jobs are requests: see [`answer_calls`](Self::answer_calls).
    answers_calls: bool,
    waiting_answers: work::WaitingAnswers,
    /// How many jobs wait for the node to stop: see [`stop_within_job`](Self::stop_within_job).
    stopping_jobs: u64,
    /// Finished jobs that do not count for their sending nodes, for example because another worker was faster.
    uncounted: work::Uncounted,
    /// Set for a server that grows with its lanes.
    large_requests: Option<Box<work::LargeRequests>>,
    activity: activity::Activity,
    /// The fence of this process, if this is the inbox of a worker. It also remembers the outcomes of fenced jobs.
    fence: Option<Arc<Fence>>,
}

/// The receiving end of a lane.
struct InLane {
    source: Source,
    /// Counts the messages that have arrived and those that are settled, and knows the lane's connection.
    inbound: Inbound,
    /// No more messages arrive: the sending node has sent `Fin`, or is lost.
    ended: bool,
    /// The sending node may still need to know how many of its messages were settled, so it gets `Closed` with that
    /// number when the lane is removed.
    expects_closed: bool,
    /// What the lane's end means for its broadcasts.
    stream_end: StreamEnd,
    work: work::Work,
    types: AnnouncedTypes,
}

/// The batch that the receiver is currently consuming.
struct CurrentBatch {
    account: AccountId,
    /// The messages of the batch that are settled.
    settled: Volume,
    /// All messages of the batch.
    total: Volume,
}

impl CurrentBatch {
    /// Whether the receiver is still in the middle of the batch.
    fn has_unsettled(&self) -> bool {
        self.settled.messages < self.total.messages
    }
}

/// Whether messages may arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Open,
    /// No new lanes are accepted, and the senders were asked to stop. Messages that were sent before still arrive.
    Closing,
    /// Nothing more arrives, and nothing is left.
    Closed,
    /// The node has stopped.
    Stopped,
}

/// The next item for the receiver.
pub(crate) enum Next {
    Batch(Batch),
    /// This sending node is gone without having finished its lanes.
    Lost(NodeId),
    /// Broadcasts may have been missed.
    Gap,
    /// All known senders have finished. The receiver must have the nodes asked for others, and then call again.
    MayBeDone(Round),
    Empty,
    Closed,
    Stopped,
}

/// A call to a sender, made once the lock is free. See [`Upstream`] and [`LocalSender`].
pub(crate) enum Effect {
    Kind(Arc<dyn Upstream>, ConnectionNumber, LaneId, ReceiverKind),
    Resumed(Arc<dyn Upstream>, ConnectionNumber, Resumed),
    Credit(Arc<dyn Upstream>, ConnectionNumber, Credit),
    SendCredit(Arc<dyn Upstream>, ConnectionNumber, LaneId),
    PiggybackCredit(Arc<dyn Upstream>, ConnectionNumber, LaneId),
    Stop(Arc<dyn Upstream>, ConnectionNumber, LaneId),
    Closed(Arc<dyn Upstream>, ConnectionNumber, Closed),
    Granted(Arc<dyn LocalSender>),
    StopLocal(Arc<dyn LocalSender>),
    Returned(Arc<dyn LocalSender>, Vec<Batch>),
    Taken(Arc<dyn LocalSender>, u64),
    Skipped(Arc<dyn LocalSender>, Body),
    Report(Arc<dyn Upstream>, ConnectionNumber, Report),
    JobSettled {
        sender: Arc<dyn LocalSender>,
        number: u64,
        nack: Option<NackReason>,
        /// The message, which its sender gets back if the job was not finished.
        value: Option<Body>,
    },
}

impl Effect {
    /// Notifies the sender that this is for. The lock of the inbox must be free.
    pub(crate) fn run(self) {
        match self {
            Self::Kind(upstream, connection, lane, kind) => upstream.kind(connection, lane, kind),
            Self::Resumed(upstream, connection, resumed) => upstream.resumed(connection, resumed),
            Self::Credit(upstream, connection, credit) => upstream.credit(connection, credit),
            Self::SendCredit(upstream, connection, lane) => upstream.send_credit(connection, lane),
            Self::PiggybackCredit(upstream, connection, lane) => {
                upstream.piggyback_credit(connection, lane)
            }
            Self::Stop(upstream, connection, lane) => upstream.stop(connection, lane),
            Self::Closed(upstream, connection, closed) => upstream.closed(connection, closed),
            Self::Granted(sender) => sender.granted(),
            Self::StopLocal(sender) => sender.stop(),
            Self::Returned(sender, batches) => sender.returned(batches),
            Self::Taken(sender, count) => sender.taken(count),
            Self::Skipped(sender, message) => sender.skipped(message),
            Self::Report(upstream, connection, report) => upstream.report(connection, report),
            Self::JobSettled { sender, number, nack, value } => {
                sender.job_settled(number, nack, value);
            }
        }
    }
}

/// Returns the maximum size of a message in a frame, given the limit `max` for its value and the application's headers.
/// The sending node adds header entries of its own, such as the id of a job, which do not count against that limit.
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
            held: Vec::new(),
            settled_at_hand_back: None,
            state: State::Open,
            max_message,
            report_lost,
            lost: VecDeque::new(),
            senders: done::Senders::default(),
            pending_acks: Vec::new(),
            flush_scheduled: false,
            effects: Vec::new(),
            running_effects: false,
            waker: None,
            due_waker: None,
            is_worker: false,
            last_excess: 0,
            may_miss: false,
            takes_no_jobs: false,
            answers_calls: false,
            waiting_answers: work::WaitingAnswers::default(),
            stopping_jobs: 0,
            uncounted: work::Uncounted::default(),
            large_requests: None,
            activity: activity::Activity::default(),
            fence: None,
        }
    }

    /// Grants no node more than half of the capacity, if it has at most `lanes_of_node` lanes. Call this before any lane
    /// is opened, and for a worker after [`set_worker`](Self::set_worker).
    pub(crate) fn keep_half_free(&mut self, lanes_of_node: u64) {
        self.window.keep_half_free(lanes_of_node);
    }

    /// Makes this the inbox of a worker. `capacity` limits the number of jobs that are buffered, running or in transit,
    /// and the bytes of the jobs that have not started. Call this before any lane is opened.
    pub(crate) fn set_worker(&mut self, capacity: Volume) {
        let largest = with_node_entries(self.max_message);
        self.window = Window::new(capacity).largest(largest).lends_slots();
        self.activity.track_start_times(capacity.messages);
        self.is_worker = true;
    }

    /// Makes the inbox of a worker that of a server, which lends some slots in advance. Call this before any lane is
    /// opened.
    pub(crate) fn keep_standing_slots(&mut self) {
        self.window.keep_standing_slots();
    }

    /// Gives a server two further slots for each lane. Its running requests are then limited by their size instead.
    pub(crate) fn grow_with_lanes(&mut self) {
        self.window.grow_with_lanes();
        self.large_requests = Some(Box::default());
    }

    /// Whether the receiver is a worker, whose messages are settled one by one.
    pub(crate) fn is_worker(&self) -> bool {
        self.is_worker
    }

    /// Lets broadcasts skip this receiver while its buffer is full. Call this before any lane is opened.
    pub(crate) fn set_may_miss(&mut self) {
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

    /// Whether a sender must be notified or the receiver woken.
    #[inline]
    pub(crate) fn has_effects(&self) -> bool {
        !self.effects.is_empty() || self.due_waker.is_some()
    }

    /// Removes the effects that the caller must run. Returns none if another thread is running effects, because that
    /// thread will run these too.
    ///
    /// A caller that gets effects is the running thread from then on. It must call this again with `is_running_thread`,
    /// until it gets none.
    pub(crate) fn take_effects(&mut self, is_running_thread: bool) -> Vec<Effect> {
        if self.running_effects && !is_running_thread {
            return Vec::new();
        }

        self.running_effects = !self.effects.is_empty();
        std::mem::take(&mut self.effects)
    }

    /// Registers the waker of the receiver. Returns the waker that it replaces, to be dropped without the lock.
    #[must_use]
    pub(crate) fn register_waker(&mut self, waker: &Waker) -> Option<Waker> {
        match &self.waker {
            Some(known) if known.will_wake(waker) => None,
            _ => self.waker.replace(waker.clone()),
        }
    }

    /// Has the receiver woken once the lock is free, if it is waiting.
    #[inline]
    fn wake(&mut self) {
        if self.waker.is_some() {
            self.due_waker = self.waker.take();
        }
    }

    /// Removes the waker that the caller must wake once the lock is free.
    pub(crate) fn take_due_waker(&mut self) -> Option<Waker> {
        self.due_waker.take()
    }

    /// Whether the buffered messages are below the capacity, both in number and in bytes.
    pub(crate) fn has_capacity(&self) -> bool {
        self.window.stored().is_within(self.window.capacity())
    }

    /// Whether the buffered messages fill half of the capacity, in number or in bytes.
    pub(crate) fn is_half_full(&self) -> bool {
        !self.window.stored().is_within(self.window.capacity() / 2)
    }

    /// The messages that are not taken. `progress` says how far the receiver is in its current batch.
    pub(crate) fn queued(&self, progress: Volume) -> Volume {
        let mut queued = Volume::default();
        for batch in &self.queue {
            queued += Volume::new(batch.count, batch.bytes);
        }
        if let Some(current) = &self.current {
            queued += current.total.saturating_sub(progress);
        }
        for batch in &self.held {
            queued += batch.total.saturating_sub(batch.settled);
        }
        queued
    }

    /// Counts the messages that the application has yet to get, up to `max`. It has got `delivered` of the current batch.
    pub(crate) fn waiting(&self, delivered: u64, max: u64) -> u64 {
        if self.state == State::Stopped {
            return 0;
        }

        let current = self.current.as_ref().map_or(0, |current| current.total.messages);
        let mut waiting = current.saturating_sub(delivered);
        for batch in &self.queue {
            // Each of many thousand messages may be a batch of its own.
            if waiting >= max {
                break;
            }
            waiting += batch.count;
        }
        waiting.min(max)
    }

    /// Whether messages may still arrive.
    pub(crate) fn state(&self) -> State {
        self.state
    }
}
