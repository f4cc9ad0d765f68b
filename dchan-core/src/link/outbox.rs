//! The send queue of one connection. It holds control messages, credit, requests, and the lanes that have frames to
//! send, behind one lock. The writer task takes batches from it, in this order: control messages and credit, then
//! requests, then the lanes in turn (rule `link-send-order`).
//!
//! - A *ready* lane has frames to send, and waits for its turn.
//! - A *deferred* lane has been filled by a sender that may add more. It becomes ready when the sender's task yields.
//! - A *blocked* lane accepts no messages until the connection has fewer unsent bytes: see [`Backpressure`].
//! - To *drive* the writer is to poll it on the calling thread, which is faster than waking its task.
//! - A *lone* message is one whose lane has little else in flight, such as a request. It is not deferred, if possible.
//! - *Credit* tells the peer how much an incoming lane may send. The *window* limits the bytes in flight of all
//!   outgoing lanes together, and *unsent* bytes are those that still wait in them.

mod backpressure;
mod control_queue;
mod pace;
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

pub(crate) use self::{
    backpressure::Backpressure, control_queue::ControlQueue, writer::WakeReason,
};

use self::queues::Queues;
use super::inline_task::Drive;
use crate::{
    Frame, FrameBatch, LaneId, Version, id::ConnectionNumber, metrics::QueueMetrics, wire::Control,
};

/// The maximum number of queued control messages and frames. Most of them are responses to the peer, so a peer that
/// sends requests without reading the responses is disconnected.
const MAX_QUEUED_FRAMES: usize = 64 * 1024;
/// The maximum size of the queued control messages and frames: enough for a dozen of the largest responses.
const MAX_QUEUED_BYTES: usize = 64 << 20;

/// The limit of unsent bytes is the amount that the connection sends in this time. With less, ten thousand lanes would
/// each send one message at a time, which costs both nodes as much as sending several. With more, a slow connection
/// would only get a longer queue.
const UNSENT_TIME: Duration = Duration::from_millis(100);
/// The lower bound of the limit of unsent bytes, as a multiple of the largest flow control window.
const MIN_UNSENT_WINDOWS: u64 = 4;
/// The upper bound of the limit of unsent bytes, as a multiple of the largest flow control window.
const MAX_UNSENT_WINDOWS: u64 = 16;

/// Once this many lanes are waiting for their senders to yield, they are flushed at once. The senders may have
/// thousands more lanes, and each would fill a buffer of its own.
const MAX_DEFERRED_LANES: usize = 128;

/// With this many bytes waiting, which fill a frame, the sender is assumed to be sending in bulk.
const BULK_THRESHOLD_BYTES: u64 = 64 * 1024;

/// A lane that has something to send.
pub(crate) trait ReadyLane: Send + Sync {
    /// Adds frames until the batch holds `budget` bytes, including its earlier frames. Adds none if the lane is not
    /// attached to `connection`.
    fn poll(&self, connection: ConnectionNumber, batch: &mut FrameBatch, budget: usize) -> Polled;

    /// Called for a [blocked lane](Outbox::add_blocked_lane) when the connection has capacity for new messages.
    fn on_unblocked(self: Arc<Self>);
}

/// The result of [`ReadyLane::poll`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Polled {
    /// The lane has more that it could send now.
    pub(crate) more: bool,
    /// The number of messages that end in the added frames.
    pub(crate) messages: u64,
    /// The lane's unsent bytes that [`Backpressure`] counted before the poll.
    pub(crate) unsent_before: u64,
    /// The lane's unsent bytes that [`Backpressure`] counts after the poll. 0 unless it has `more`.
    pub(crate) unsent_after: u64,
    /// The lane was not polled, because the application is encoding a message for it.
    pub(crate) is_busy: bool,
}

/// The result of [`Outbox::load`].
pub(crate) struct ConnectionLoad {
    /// The bytes that queue for the connection, here and on its path.
    pub(crate) queued: u64,
    /// The measured rate of the connection, in bytes per second. 0 if nothing was measured yet.
    pub(crate) rate: u64,
}

/// The duty to [drive](Outbox::drive) a writer that was not woken. Dropping it does that, so it must be dropped without the
/// lock of a lane or of a router.
#[must_use]
pub(crate) struct DueWrite(Arc<Outbox>);

impl Drop for DueWrite {
    fn drop(&mut self) {
        self.0.drive();
    }
}

/// The send queue of one connection. Any task can add to it, and the writer task drains it.
pub(crate) struct Outbox {
    /// The number of the connection among those to this peer.
    pub(crate) connection: ConnectionNumber,
    /// The start of the connection, from which flow control counts its times.
    began: Instant,
    queues: Mutex<Queues>,
    /// Wakes [`flush_senders`](Outbox::flush_senders) when the first lane is deferred.
    lane_deferred: Notify,
    writer: OnceLock<Weak<dyn Drive>>,
    /// The next lone message may be sent at once. That message clears the flag, and any frame from the peer sets it.
    may_send_at_once: AtomicBool,
    /// The last batch from the peer had several frames, so the credit for them should be batched too.
    batches_credit: AtomicBool,
    /// The last messages from the peer arrived in a batch, so the replies should be batched too. With 64 concurrent
    /// calls, the kernel uses nearly half of the CPU time, for writes, wakeups and context switches.
    batches_replies: AtomicBool,
    /// Shared with the lanes, which read it without locking the queues.
    backpressure: Arc<Backpressure>,
    /// The last [`Control::View`] in this connection. 0 before the first. Only the writer uses it.
    told_view: AtomicU64,
}

impl fmt::Debug for Outbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox")
            .field("connection", &self.connection)
            .finish_non_exhaustive()
    }
}

impl Outbox {
    /// Creates an empty outbox, whose flow control window never exceeds `ceiling` bytes.
    pub(crate) fn new(connection: ConnectionNumber, ceiling: u64) -> Self {
        Self {
            connection,
            began: Instant::now(),
            queues: Mutex::new(Queues::new(ceiling)),
            lane_deferred: Notify::new(),
            writer: OnceLock::new(),
            may_send_at_once: AtomicBool::new(true),
            batches_credit: AtomicBool::new(false),
            batches_replies: AtomicBool::new(false),
            backpressure: Arc::new(Backpressure::new(MIN_UNSENT_WINDOWS * ceiling)),
            told_view: AtomicU64::new(0),
        }
    }

    /// Records that the writer sends a [`Control::View`] with this version.
    pub(crate) fn on_view_told(&self, version: Version) {
        self.told_view.store(version.0, Relaxed);
    }

    /// The version of the last [`Control::View`] in this connection.
    pub(crate) fn told_view(&self) -> Version {
        Version(self.told_view.load(Relaxed))
    }

    /// Queues a control message.
    pub(crate) fn control(&self, control: Control) {
        self.update(|queues| {
            queues.control_bytes += control.listed();
            queues.control.push_back(control);
        });
    }

    /// Queues the control messages and frames about existing lanes with which a connection begins. The limits of the
    /// queues grow by their size, as the peer did not cause them.
    pub(crate) fn begin(&self, controls: Vec<Control>, frames: Vec<Frame>) {
        self.update(|queues| {
            queues.control_bytes += controls.iter().map(Control::listed).sum::<usize>();
            queues.control.extend(controls);
            for frame in frames {
                queues.frames.push(frame);
            }

            queues.initial_size = queues.size();
        });
    }

    /// Queues an incoming lane: the writer task soon sends its credit to the sending node, and reports taken messages
    /// and the outcomes of jobs. Further calls for the lane have no effect until the writer has done so.
    pub(crate) fn send_credit(&self, lane: LaneId) {
        self.update(|queues| queues.send_credit(lane));
    }

    /// As [`send_credit`](Self::send_credit), but does not wake the writer. The credit goes with whatever is sent next.
    pub(crate) fn piggyback_credit(&self, lane: LaneId) {
        self.queues.lock().piggyback_credit(lane);
    }

    /// Queues complete frames: requests, responses, and confirmations of closed lanes.
    pub(crate) fn frames(&self, frames: impl IntoIterator<Item = Frame>) {
        self.update(|queues| {
            for frame in frames {
                queues.frames.push(frame);
            }
        });
    }

    /// Queues a lane that has something to send. Do not call this again until [`ReadyLane::poll`] has returned that the
    /// lane has no more: it stays queued until then.
    pub(crate) fn ready(&self, lane: Arc<dyn ReadyLane>) {
        self.update(|queues| {
            queues.ready.push(lane);
            self.backpressure.set_lanes(queues.lanes());
        });
    }

    /// The counters of the connection, to which each queued lane adds its unsent bytes.
    pub(crate) fn backpressure(&self) -> Arc<Backpressure> {
        self.backpressure.clone()
    }

    /// Registers a lane that accepts no messages because the connection is full. Do not register the lane again before
    /// the outbox has called [`ReadyLane::on_unblocked`].
    pub(crate) fn add_blocked_lane(&self, lane: Weak<dyn ReadyLane>) {
        self.update(|queues| {
            queues.blocked_lanes.push(lane);
            self.backpressure.set_blocked_lanes(queues.blocked_lanes.len());
        });
    }

    /// Like [`ready`](Self::ready), but called from a sender's task. `lone` means that the lane has little else in
    /// flight.
    ///
    /// If this returns `true`, the caller must [drive](Self::drive) the writer after releasing its locks, so that a
    /// single message is sent at once. Otherwise the lane is flushed soon: by the writer if it is already running, or
    /// else when the calling task yields, together with any further messages from that task.
    #[must_use]
    pub(crate) fn ready_from_sender(&self, lane: Arc<dyn ReadyLane>, lone: bool) -> bool {
        let mut queues = self.queues.lock();

        // Only one lone message is sent at once for each time that the peer has sent something, so the swap uses the
        // permission up. Further messages are bulk traffic, possibly over many lanes, unless they are far apart.
        let is_alone = lone && queues.deferred.is_empty() && !self.batches_replies.load(Relaxed);
        let is_at_once = is_alone
            && (self.may_send_at_once.swap(false, Relaxed) || queues.pace.is_sparse(self.began));
        if is_at_once {
            queues.pace.expect_more();
            queues.ready.push(lane);
            self.backpressure.set_lanes(queues.lanes());
            return queues.take_over_writer();
        }

        queues.deferred.push(lane);
        self.backpressure.set_lanes(queues.lanes());
        let deferred = queues.deferred.len();
        if deferred == MAX_DEFERRED_LANES {
            queues.release_deferred();
            return queues.take_over_writer();
        }
        drop(queues);

        // One run of `flush_senders` releases all deferred lanes, so only the first lane has to wake it.
        if deferred == 1 {
            self.lane_deferred.notify_one();
        }
        false
    }

    /// Like [`ready`](Self::ready), for a lone message. If the connection's messages are far apart, the writer is not
    /// woken, and the caller gets the duty to write.
    pub(crate) fn ready_or_due(self: Arc<Self>, lane: Arc<dyn ReadyLane>) -> Option<DueWrite> {
        let mut is_due = false;
        self.update(|queues| {
            queues.ready.push(lane);
            self.backpressure.set_lanes(queues.lanes());

            if queues.pace.is_sparse(self.began) {
                queues.pace.expect_more();
                is_due = queues.take_over_writer();
            }
        });
        is_due.then(|| DueWrite(self))
    }

    /// Keeps the next lone message from being sent at once, because its task is about to add more.
    pub(crate) fn expect_more(&self) {
        self.may_send_at_once.store(false, Relaxed);
        self.queues.lock().pace.expect_more();
    }

    /// Records how many frames arrived from the peer in one batch. After any batch, the next lone message is sent at
    /// once. After a batch of several frames, credit for the peer is held back for batching.
    pub(crate) fn on_frames_received(&self, frames: usize) {
        self.may_send_at_once.store(true, Relaxed);
        self.batches_credit.store(frames > 1, Relaxed);
    }

    /// Records how many messages the last batch from the peer had. If it had several, the replies are sent together,
    /// too. A batch without messages changes nothing.
    pub(crate) fn on_messages_received(&self, count: u64) {
        let are_several = count > 1;
        // The flag is read first, because each store would take its cache line from the threads of senders.
        if count > 0 && self.batches_replies.load(Relaxed) != are_several {
            self.batches_replies.store(are_several, Relaxed);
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
        self.queues.lock().release_deferred();

        // The writer may yield several times to collect a larger batch, and needs another poll after each yield.
        for _ in 0..=writer::MAX_GATHER_YIELDS {
            self.drive();
        }
    }

    /// Stops the writer, so that nothing is sent after this returns. The caller must not hold the lock of a lane.
    pub(crate) fn stop_writer(&self) {
        if let Some(writer) = self.writer.get().and_then(Weak::upgrade) {
            writer.stop();
        }
    }

    /// Sets the writer of this connection. Only the first call has an effect.
    pub(crate) fn set_writer(&self, writer: Weak<dyn Drive>) {
        let _once = self.writer.set(writer);
    }

    /// Flushes the deferred lanes each time that their senders have yielded. Never returns.
    ///
    /// This runs as a separate task, which the runtime schedules on the thread of the sender that woke it, where the
    /// messages are still in the CPU cache.
    pub(crate) async fn flush_senders(&self) {
        loop {
            self.lane_deferred.notified().await;

            if self.backpressure.unsent_bytes() >= BULK_THRESHOLD_BYTES
                || self.batches_replies.load(Relaxed)
            {
                // Under load, this yield lets an idle thread take this task, so that one thread encodes and the other
                // writes. It also lets all tasks that were woken together add their messages before the flush.
                yield_now().await;
            }

            let mut queues = self.queues.lock();
            queues.release_deferred();
            let must_drive = queues.take_over_writer();
            drop(queues);

            if must_drive {
                self.drive();
            }
        }
    }

    /// Asks the writer to send everything, then `Bye`, and to close the connection. Nothing may be queued after this.
    pub(crate) fn finish(&self) {
        self.update(|queues| {
            queues.release_deferred();
            queues.is_finishing = true;
        });
    }

    /// Records the total bytes of data that the peer has received. Returns false if that is more than was sent.
    pub(crate) fn on_received(&self, total: u64) -> bool {
        let now = self.began.elapsed();
        let mut is_plausible = true;
        self.update(|queues| {
            is_plausible = queues.flow.on_received(total, now);

            // The acknowledgement may have changed the measured rate, which the limit of unsent bytes follows.
            let by_rate = queues.flow.bytes_sent_in(UNSENT_TIME);
            let ceiling = queues.flow.ceiling();
            let limit = by_rate.clamp(MIN_UNSENT_WINDOWS * ceiling, MAX_UNSENT_WINDOWS * ceiling);
            self.backpressure.set_limit(limit);
        });
        is_plausible
    }

    /// Records the round trip of a heartbeat.
    pub(crate) fn on_heartbeat(&self, took: Duration) {
        let now = self.began.elapsed();
        self.update(|queues| queues.flow.on_heartbeat(took, now));
    }

    /// Changes the queues, and wakes the writer if it has work now. If more waits than is allowed, discards the queued
    /// control messages and frames, and marks the connection as overflowing, which ends it.
    fn update(&self, change: impl FnOnce(&mut Queues)) {
        let mut queues = self.queues.lock();
        change(&mut queues);

        let size = queues.size();
        if size.count > MAX_QUEUED_FRAMES + queues.initial_size.count
            || size.bytes > MAX_QUEUED_BYTES + queues.initial_size.bytes
        {
            // The session ends the connection only at its next heartbeat, so the memory is freed here.
            queues.has_overflowed = true;
            queues.control.clear();
            queues.control_bytes = 0;
            queues.frames = FrameBatch::new();
        }

        if !queues.is_writer_asleep || !queues.has_work(&self.backpressure) {
            return;
        }
        queues.is_writer_asleep = false;
        let writer = queues.waker.take();
        drop(queues);
        if let Some(writer) = writer {
            writer.wake();
        }
    }

    /// Returns how much waits for the connection, and how fast it sends.
    pub(crate) fn load(&self) -> ConnectionLoad {
        let flow = &self.queues.lock().flow;
        let queued = self.backpressure.unsent_bytes() + flow.queued_on_path();
        let rate = flow.bytes_sent_in(Duration::from_secs(1));
        ConnectionLoad { queued, rate }
    }

    /// Returns the lengths of the queues of this connection, and how much data is in flight.
    pub(crate) fn metrics(&self) -> QueueMetrics {
        let queues = self.queues.lock();
        QueueMetrics {
            unconfirmed: queues.flow.in_flight(),
            window: queues.flow.window(),
            control: queues.control.len() + queues.credit_due.len(),
            frames: queues.frames.len(),
            lanes: queues.lanes(),
            waiting: self.backpressure.unsent_bytes(),
        }
    }
}
