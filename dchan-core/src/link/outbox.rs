//! The send queue of one connection. It holds control messages, credit, requests, and the lanes that have frames to
//! send, behind one lock. The writer task takes batches from it.

mod backlog;
mod control_queue;
mod queues;
mod writer;

use std::{
    fmt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, task::yield_now, time::Instant};

pub(crate) use self::{backlog::Backlog, control_queue::ControlQueue, writer::WakeReason};

use self::queues::Queues;
use super::inline_task::Drive;
use crate::{
    Frame, FrameBatch, LaneId, Version,
    lane::Epoch,
    metrics::QueueMetrics,
    wire::{Control, Features},
};

/// The maximum number of queued control messages and frames. Most of them are responses to the peer, so a peer that
/// sends requests without reading the responses is disconnected.
const MAX_QUEUED_FRAMES: usize = 64 * 1024;
/// The maximum size of the queued control messages and frames: enough for a dozen of the largest responses.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// The lower and upper bounds of the message backlog, as multiples of the flow control ceiling. Between them, the limit
/// is the amount that the connection sends in [`BACKLOG_TIME`]. With less, ten thousand lanes would each send one
/// message at a time, which costs both nodes as much as sending several. With more, a slow connection would only get a
/// longer queue.
const BACKLOG_BOUNDS: (u64, u64) = (4, 16);
const BACKLOG_TIME: Duration = Duration::from_millis(100);

/// Once this many lanes are waiting for their senders to yield, they are flushed at once. The senders may have
/// thousands more lanes, and each would fill a buffer of its own.
const MAX_DEFERRED_LANES: usize = 128;

/// With this many bytes waiting, which fill a frame, the sender is assumed to be sending in bulk.
const BULK_THRESHOLD_BYTES: u64 = 64 * 1024;

/// A lane that has something to send.
pub(crate) trait ReadyLane: Send + Sync {
    /// Adds frames to the batch until that holds `budget` bytes, including what was in it before. Adds none if the lane
    /// is not in the connection `epoch`.
    fn poll(&self, epoch: Epoch, batch: &mut FrameBatch, budget: usize) -> Polled;
    /// Called for a [blocked lane](Outbox::add_blocked_lane) when the connection's backlog is small enough for new
    /// messages.
    fn on_room(self: Arc<Self>);
}

/// The result of [`ReadyLane::poll`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Polled {
    /// The lane has more that it could send now.
    pub(crate) more: bool,
    /// The number of messages that end in the added frames.
    pub(crate) messages: u64,
    /// The unsent bytes that the lane had counted in the [`Backlog`] before.
    pub(crate) waited: u64,
    /// The unsent bytes that it could send now, and that it counts from now on.
    pub(crate) waits: u64,
    /// The lane was not polled, because the application is encoding a message for it.
    pub(crate) is_busy: bool,
}

/// The send queue of one connection. Any task can add to it, and the writer task drains it.
pub(crate) struct Outbox {
    pub(crate) epoch: Epoch,
    began: Instant,
    queues: Mutex<Queues>,
    /// Wakes [`flush_senders`](Outbox::flush_senders).
    opened: Notify,
    writer: OnceLock<Weak<dyn Drive>>,
    /// The peer has sent something since a sender last polled the writer.
    heard: AtomicBool,
    /// The last batch from the peer had several frames.
    heard_several: AtomicBool,
    /// The last messages from the peer arrived in a batch, so the replies should be batched too. With 64 concurrent
    /// calls, the kernel uses nearly half of the CPU time, for writes, wakeups and context switches.
    answers_several: AtomicBool,
    /// Shared with the lanes, which read it without locking the queues.
    backlog: Arc<Backlog>,
    /// The peer's features, once its first heartbeat has arrived. They hold for this connection only, as the peer may
    /// come back as an older version.
    features: OnceLock<Features>,
    /// The version of the peer's membership view, as of its last heartbeat.
    peer_view: AtomicU64,
}

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox").field("epoch", &self.epoch).finish_non_exhaustive()
    }
}

impl Outbox {
    /// Creates an empty outbox. `ceiling`: the most bytes of data that may be in flight.
    pub(crate) fn new(epoch: Epoch, ceiling: u64) -> Self {
        Self {
            epoch,
            began: Instant::now(),
            queues: Mutex::new(Queues::new(ceiling)),
            opened: Notify::new(),
            writer: OnceLock::new(),
            heard: AtomicBool::new(true),
            heard_several: AtomicBool::new(false),
            answers_several: AtomicBool::new(false),
            backlog: Arc::new(Backlog::new(BACKLOG_BOUNDS.0 * ceiling)),
            features: OnceLock::new(),
            peer_view: AtomicU64::new(0),
        }
    }

    /// Stores the peer's features. Returns whether they are the first ones: later ones do not count in this connection.
    pub(crate) fn on_features(&self, features: Features) -> bool {
        self.features.set(features).is_ok()
    }

    /// The features that the peer has announced in this connection: an empty set before its first heartbeat.
    pub(crate) fn features(&self) -> Features {
        self.heard_features().unwrap_or_default()
    }

    /// As [`features`](Self::features), but `None` before the peer's first heartbeat.
    pub(crate) fn heard_features(&self) -> Option<Features> {
        self.features.get().copied()
    }

    /// Records the version of the peer's membership view.
    pub(crate) fn on_peer_view(&self, version: Version) {
        self.peer_view.store(version.0, Relaxed);
    }

    /// The version that the peer's membership view has at least.
    pub(crate) fn peer_view(&self) -> Version {
        Version(self.peer_view.load(Relaxed))
    }

    /// Queues a control message.
    pub(crate) fn control(&self, control: Control) {
        self.put(|queues| {
            queues.listed += control.listed();
            queues.control.push_back(control);
        });
    }

    /// Queues what must be sent about existing lanes when a connection begins. It does not count towards the limit of
    /// what may wait, as the peer did not cause it.
    pub(crate) fn begin(&self, controls: Vec<Control>, frames: Vec<Frame>) {
        self.put(|queues| {
            queues.listed += controls.iter().map(Control::listed).sum::<usize>();
            queues.control.extend(controls);
            frames.into_iter().for_each(|frame| queues.frames.push(frame));
            queues.unasked = queues.waiting();
        });
    }

    /// Queues an incoming lane: the writer task soon sends its credit to the sending node, and reports taken messages
    /// and the outcomes of jobs. More calls before that have no effect.
    pub(crate) fn send_credit(&self, lane: LaneId) {
        self.put(|queues| queues.send_credit(lane));
    }

    /// As [`send_credit`](Self::send_credit), but with whatever is sent next: it does not wake the writer.
    pub(crate) fn piggyback_credit(&self, lane: LaneId) {
        self.queues.lock().send_credit(lane);
    }

    /// Queues complete frames: requests, responses, and confirmations of closed lanes.
    pub(crate) fn frames(&self, frames: impl IntoIterator<Item = Frame>) {
        self.put(|queues| frames.into_iter().for_each(|frame| queues.frames.push(frame)));
    }

    /// Queues a lane that has something to send. Do not call this again until [`ReadyLane::poll`] has returned that the
    /// lane has no more: it stays queued until then.
    pub(crate) fn ready(&self, lane: Arc<dyn ReadyLane>) {
        self.put(|queues| {
            queues.ready.push(lane);
            self.backlog.set_lanes(queues.lanes());
        });
    }

    /// The shared count of waiting bytes. Lanes in the outbox add theirs to it.
    pub(crate) fn backlog(&self) -> Arc<Backlog> {
        self.backlog.clone()
    }

    /// Registers a lane that cannot take messages because too much waits. Call it once until [`ReadyLane::on_room`].
    pub(crate) fn add_blocked_lane(&self, lane: Weak<dyn ReadyLane>) {
        self.put(|queues| {
            queues.blocked_lanes.push(lane);
            self.backlog.set_blocked_lanes(queues.blocked_lanes.len());
        });
    }

    /// Like [`ready`](Self::ready), but called from a sender's task. `lone` means that the lane has little else in
    /// flight. If this returns `true`, the caller must [drive](Self::drive) the writer after releasing its locks, so
    /// that a single message is sent at once. Otherwise the lane is flushed soon: by the writer if it is already
    /// running, or else when the calling task yields, together with any further messages from that task.
    #[must_use]
    pub(crate) fn ready_from_sender(&self, lane: Arc<dyn ReadyLane>, lone: bool) -> bool {
        let mut queues = self.queues.lock();
        // Only once for each time that the peer has sent something. More is bulk traffic, possibly over many lanes.
        if lone
            && queues.opening.is_empty()
            && !self.answers_several.load(Relaxed)
            && self.heard.swap(false, Relaxed)
        {
            queues.ready.push(lane);
            self.backlog.set_lanes(queues.lanes());
            return std::mem::take(&mut queues.asleep);
        }
        queues.opening.push(lane);
        self.backlog.set_lanes(queues.lanes());
        let waiting = queues.opening.len();
        if waiting == MAX_DEFERRED_LANES {
            queues.open();
            return std::mem::take(&mut queues.asleep);
        }
        drop(queues);
        if waiting == 1 {
            self.opened.notify_one();
        }
        false
    }

    /// Records how many frames arrived from the peer in one batch. After several, credit for the peer is held back for
    /// batching. After any, the next lone message is sent at once.
    pub(crate) fn on_frames_received(&self, frames: usize) {
        self.heard.store(true, Relaxed);
        self.heard_several.store(frames > 1, Relaxed);
    }

    /// Records how many messages the last batch from the peer had: after several, the answers are sent together, too. A
    /// batch without messages changes nothing.
    pub(crate) fn on_messages_received(&self, count: u64) {
        let several = count > 1;
        // Read first: a store would take the cache line from the threads of senders.
        if count > 0 && self.answers_several.load(Relaxed) != several {
            self.answers_several.store(several, Relaxed);
        }
    }

    /// Polls the writer on the calling thread: it sends what it can without waiting. The caller must not hold the lock
    /// of a lane.
    pub(crate) fn drive(&self) {
        if let Some(writer) = self.writer.get().and_then(Weak::upgrade) {
            writer.drive();
        }
    }

    /// Does the work of the writer and of the task that [flushes senders](Self::flush_senders), in case they are stuck
    /// on a blocked thread. Call it from a thread that is not blocked.
    pub(crate) fn send_waiting(&self) {
        self.queues.lock().open();
        // The writer yields several times, to collect a larger batch.
        (0..=writer::MAX_GATHER_YIELDS).for_each(|_| self.drive());
    }

    /// Sets the writer of this connection. Only the first call has an effect.
    pub(crate) fn set_writer(&self, writer: Weak<dyn Drive>) {
        let _once = self.writer.set(writer);
    }

    /// Flushes the lanes of senders each time that they have yielded. Never returns. It runs as a separate task, which
    /// the runtime schedules on the thread of the sender that woke it, where the messages are still in the CPU cache.
    pub(crate) async fn flush_senders(&self) {
        loop {
            self.opened.notified().await;
            if self.backlog.bytes() >= BULK_THRESHOLD_BYTES || self.answers_several.load(Relaxed) {
                // Under load, a second yield lets another thread take this task, if one is idle: then one thread
                // encodes and the other writes. And tasks that were woken together send together.
                yield_now().await;
            }
            let mut queues = self.queues.lock();
            queues.open();
            let wake = std::mem::take(&mut queues.asleep);
            drop(queues);
            if wake {
                self.drive();
            }
        }
    }

    /// Asks the writer to send everything, then `Bye`, and to close the connection. Nothing may be queued after this.
    pub(crate) fn finish(&self) {
        self.put(|queues| {
            queues.open();
            queues.finishing = true;
        });
    }

    /// Records the total bytes of data that the peer has received. Returns false if that is more than was sent.
    pub(crate) fn on_received(&self, total: u64) -> bool {
        let (mut plausible, now) = (true, self.began.elapsed());
        self.put(|queues| {
            plausible = queues.flow.on_received(total, now);
            let (least, most) = BACKLOG_BOUNDS;
            let (leave, ceiling) = (queues.flow.leave_in(BACKLOG_TIME), queues.flow.ceiling());
            self.backlog.set_limit(leave.clamp(least * ceiling, most * ceiling));
        });
        plausible
    }

    /// Records the round trip of a heartbeat.
    pub(crate) fn on_heartbeat(&self, took: Duration) {
        let now = self.began.elapsed();
        self.put(|queues| queues.flow.on_heartbeat(took, now));
    }

    /// Changes the queues, and wakes the writer if it has work now. If more waits than is allowed, discards the queued
    /// control messages and frames, and marks the connection as overflowing, which ends it.
    fn put(&self, put: impl FnOnce(&mut Queues)) {
        let mut queues = self.queues.lock();
        put(&mut queues);
        let ((count, bytes), unasked) = (queues.waiting(), queues.unasked);
        if count > MAX_QUEUED_FRAMES + unasked.0 || bytes > MAX_QUEUED_BYTES + unasked.1 {
            queues.overflow = true;
            queues.control.clear();
            queues.listed = 0;
            queues.frames = FrameBatch::new();
        }
        if !queues.asleep || !queues.has_work(&self.backlog) {
            return;
        }
        queues.asleep = false;
        let writer = queues.waker.take();
        drop(queues);
        if let Some(writer) = writer {
            writer.wake();
        }
    }

    /// Returns the bytes that queue for the connection here and on its path, and its measured rate in bytes per second.
    pub(crate) fn load(&self) -> (u64, u64) {
        let flow = &self.queues.lock().flow;
        (self.backlog.bytes() + flow.queued_on_path(), flow.leave_in(Duration::from_secs(1)))
    }

    /// Returns the lengths of the queues of this connection, and how much data is in flight.
    pub(crate) fn metrics(&self) -> QueueMetrics {
        let queues = self.queues.lock();
        QueueMetrics {
            unconfirmed: queues.flow.unconfirmed(),
            window: queues.flow.window(),
            control: queues.control.len() + queues.credit_due.len(),
            frames: queues.frames.len(),
            lanes: queues.lanes(),
            waiting: self.backlog.bytes(),
        }
    }
}
