//! The tasks of a connection: a reader, a writer, and a monitor that sends heartbeats and detects a failed peer.
//!
//! The reader hands frames to the *endpoint*, which is the peer. The writer takes its batches from the *outbox*, the
//! connection's send queue.
//!
//! Two kinds of flow control meet here. `Received` acknowledges the bytes of the whole connection, and moves the peer's
//! send window. *Credit* belongs to one lane, and says how much its receiver allows it to send.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use tokio::{sync::Notify, task::coop::consume_budget};

use super::{
    Alert, Outbox, PeerHealth, ProtocolError, Side,
    flow::ACK_INTERVAL_BYTES,
    heartbeat_schedule::HeartbeatSchedule,
    liveness::Liveness,
    outbox::{ControlQueue, WakeReason},
    repeats::take_repeats,
};
use crate::{
    Breach, ErrorKind, Frame, FrameBatch, LaneId, Received, Timers, TransportError,
    config::Times,
    id::ConnectionNumber,
    metrics::PeerCounters,
    transport::{FrameSink, FrameStream},
    wire::{Control, Heartbeat},
};

/// The writer yields after this many batches. It may be running on the task of a sender that has only one message,
/// while other senders keep it busy.
const BATCHES_PER_YIELD: usize = 2;

/// The reader yields after this many bytes, so that a receiver on its thread decodes them while they are in the CPU's
/// cache. Their buffers are then free for the next read, which would otherwise need new pages of memory.
const READ_BYTES_PER_YIELD: u64 = 128 << 10;

/// The number of frames by which a pending batch may grow, as control messages and credit overtake its data.
const MAX_OVERTAKING_FRAMES: usize = 1024;
/// The number of bytes by which a pending batch may grow, as control messages and credit overtake its data.
const MAX_OVERTAKING_BYTES: usize = 1 << 20;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DisconnectReason {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error("the peer ended the connection")]
    Ended,
    #[error("the peer was silent for too long")]
    Silent,
    #[error("the peer does not read what is sent to it")]
    Overflow,
    #[error("another connection to the same peer has replaced this one")]
    Superseded,
    #[error("this node closed the connection")]
    Closed,
}

impl DisconnectReason {
    /// The kind of violation, if the peer violated the protocol.
    pub(crate) fn breach(&self) -> Option<Breach> {
        match self {
            Self::Protocol(error) => Some(error.kind),
            Self::Transport(error) if error.kind == ErrorKind::Protocol => Some(Breach::Malformed),
            Self::Overflow => Some(Breach::Unread),
            _ => None,
        }
    }

    /// The label for metrics.
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::Transport(_) => "transport",
            Self::Protocol(_) => "protocol",
            Self::Ended => "ended",
            Self::Silent => "silent",
            Self::Overflow => "overflow",
            Self::Superseded => "superseded",
            Self::Closed => "closed",
        }
    }
}

/// The callbacks through which a session delivers incoming frames and gets its periodic messages.
pub(crate) trait Endpoint: Send + Sync + 'static {
    /// Handles a frame from the peer. Returns the number of messages that end in it.
    fn on_frame(&self, connection: ConnectionNumber, frame: Frame) -> Result<u64, ProtocolError>;

    /// Does the periodic work for the peer, such as sending pending acknowledgements. Called after each heartbeat
    /// period. While `health` says that the peer is silent, lanes to it offer senders no credit.
    ///
    /// # Errors
    ///
    /// The peer was asked to return credit or to end a lane, and has not done so in time. Silence is no such error: it
    /// ends the connection without this call.
    fn on_peer_health(
        &self,
        connection: ConnectionNumber,
        health: PeerHealth,
    ) -> Result<(), ProtocolError>;

    /// Creates the next heartbeat.
    fn heartbeat(&self) -> Heartbeat;

    /// Whether neither node waits for the other, so that heartbeats may be less frequent.
    fn is_idle(&self) -> bool;

    /// Wakes the monitor when the connection ceases to be idle.
    fn alert(&self) -> &Alert;

    /// Appends the credit and job outcomes of these incoming lanes to `controls`. The caller must send them, because
    /// they count as reported from now on. Lanes that are not attached to this connection are skipped.
    fn credit(
        &self,
        connection: ConnectionNumber,
        lanes: &[LaneId],
        controls: &mut VecDeque<Control>,
    );
}

/// The factor by which the heartbeat period of an idle connection is longer. A cluster may have hundreds of nodes that
/// only listen.
const IDLE_HEARTBEAT_FACTOR: u32 = 8;

/// The state of an established connection that its tasks share.
#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) connection: ConnectionNumber,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) endpoint: Arc<dyn Endpoint>,
    pub(crate) times: Times,
    pub(crate) timers: Timers,
    pub(crate) activity: Arc<Activity>,
    pub(crate) counters: Arc<PeerCounters>,
}

/// Signals from the reader that the peer has sent something.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// A frame has arrived in the current heartbeat period. The monitor clears this at the end of each period.
    was_heard: AtomicBool,
    /// The reader is handling frames, and receives no others meanwhile. That takes long if it needs the lock of a lane
    /// under which the application encodes a message.
    is_handling: AtomicBool,
    /// Wakes the writer of the node that was dialled, which must not send before the first frame from the peer.
    wake_writer: Notify,
    /// Wakes the monitor at the first frame of each heartbeat period, so that it can reply with its own heartbeat.
    wake_monitor: Notify,
}

impl Activity {
    /// Records that the peer has sent something. Only the first call in a heartbeat period wakes other tasks.
    fn record(&self) {
        let was_heard = self.was_heard.swap(true, Relaxed);
        if !was_heard {
            self.wake_writer.notify_one();
            self.wake_monitor.notify_one();
        }
    }
}

impl Session {
    /// Reads frames, has the endpoint handle them, and confirms received data, until the connection ends or the peer
    /// violates the protocol.
    pub(crate) async fn read(self, mut stream: Box<dyn FrameStream>) -> DisconnectReason {
        let mut batch = FrameBatch::new();
        // These count the bytes that are subject to the peer's flow control, since the connection began.
        let mut arrived = 0;
        let mut acknowledged = 0;
        let mut yielded_at = 0;

        loop {
            match stream.recv(&mut batch).await {
                Err(error) => return error.into(),
                Ok(Received::End) => return DisconnectReason::Ended,
                Ok(Received::Frames) => {}
            }
            self.outbox.on_frames_received(batch.len());
            self.activity.record();
            self.counters.received.add_frames(batch.len(), batch.bytes());

            self.activity.is_handling.store(true, Relaxed);
            let mut messages = 0;
            while let Some(frame) = batch.pop() {
                if frame.lane.is_data() || frame.lane == LaneId::STREAMS {
                    arrived += frame.payload.len() as u64;
                }
                match self.endpoint.on_frame(self.connection, frame) {
                    Ok(count) => messages += count,
                    Err(error) => return error.into(),
                }
            }
            self.activity.is_handling.store(false, Relaxed);

            self.counters.received.add_messages(messages);
            // The repeats may include messages that another thread has received and left to this one.
            let tasks = messages.saturating_sub(take_repeats()).max(messages.min(1));
            self.outbox.on_messages_received(tasks);
            if arrived - acknowledged >= ACK_INTERVAL_BYTES {
                acknowledged = arrived;
                self.outbox.control(Control::Received(arrived));
            }

            if arrived - yielded_at >= READ_BYTES_PER_YIELD {
                yielded_at = arrived;
                tokio::task::yield_now().await;
            }
            // A transport may always have more. Without this, a peer that floods this node would keep the thread, and
            // the task could not be cancelled.
            consume_budget().await;
        }
    }

    /// Sends heartbeats and monitors the peer. Returns when the peer has been silent for too long, does not read, or
    /// has not returned credit or ended a lane in time when asked to. This is a separate task, so that the reader and
    /// the writer need not check the clock for each message.
    pub(crate) async fn monitor(self, side: Side) -> DisconnectReason {
        let Times { heartbeat: period, suspect, silence, .. } = self.times;
        let mut schedule = HeartbeatSchedule::new(period, side, self.timers.clone());
        let mut liveness = Liveness::new(period, suspect, silence);
        let mut health = PeerHealth::Alive;
        // The listening side must not send before the first frame from the peer.
        let mut may_send = side == Side::Dialler;

        // The loop begins with a wait, because the writer sends the first heartbeat.
        loop {
            let is_idle = self.endpoint.is_idle();
            let factor = if is_idle { IDLE_HEARTBEAT_FACTOR } else { 1 };
            schedule.set_period(period * factor);

            // The long period of an idle connection is cut short when either node begins to wait for the other.
            let is_silent = health != PeerHealth::Alive;
            let was_cut_short = tokio::select! {
                biased;
                () = schedule.next(&self.activity.wake_monitor, is_silent) => false,
                () = self.wait_until_used(), if is_idle => true,
            };
            if was_cut_short {
                schedule.restart();
            }

            // A period that was cut short does not count as silence, as the peer's heartbeat may not be due yet.
            let was_heard = self.activity.was_heard.swap(false, Relaxed) || was_cut_short;
            if !was_heard && self.activity.is_handling.load(Relaxed) {
                // This node has not listened during the period, so it knows nothing new of the peer.
                self.send_heartbeat();
                continue;
            }

            health = liveness.on_heartbeat(was_heard, is_idle);
            if health == PeerHealth::Dead {
                return DisconnectReason::Silent;
            }
            if self.outbox.has_overflowed() {
                return DisconnectReason::Overflow;
            }

            may_send |= was_heard;
            if !may_send {
                continue;
            }
            if let Err(error) = self.endpoint.on_peer_health(self.connection, health) {
                return error.into();
            }
            self.send_heartbeat();
        }
    }

    /// Waits until the connection is no longer idle.
    async fn wait_until_used(&self) {
        // A notification may be left from the time before the connection became idle.
        while self.endpoint.is_idle() {
            self.endpoint.alert().woken().await;
        }
    }

    fn send_heartbeat(&self) {
        self.outbox.control(Control::Heartbeat(self.endpoint.heartbeat()));
    }

    /// Writes frames until the connection ends, and returns the reason.
    ///
    /// Also returns the sink, unless it was closed. The caller must keep the sink until the reason is recorded, because
    /// dropping it may end the connection, and the reader would then report a different reason.
    pub(crate) async fn write(
        self,
        mut sink: Box<dyn FrameSink>,
        side: Side,
    ) -> (DisconnectReason, Option<Box<dyn FrameSink>>) {
        match self.write_all(&mut *sink, side).await {
            Err(cause) => (cause, Some(sink)),
            Ok(()) => match sink.close().await {
                Ok(()) => (DisconnectReason::Closed, None),
                Err(error) => (error.into(), None),
            },
        }
    }

    /// Sends the contents of the outbox, until the connection fails or the outbox is [finished](Outbox::finish). The
    /// listening side starts after the first frame from the peer.
    async fn write_all(
        &self,
        sink: &mut dyn FrameSink,
        side: Side,
    ) -> Result<(), DisconnectReason> {
        if side == Side::Listener {
            self.activity.wake_writer.notified().await;
        }

        let mut batch = FrameBatch::new();
        let mut control_queue = ControlQueue::default();
        // A heartbeat is the first message, because the listening side waits for a frame before it sends.
        batch.push(control_frame(&Control::Heartbeat(self.endpoint.heartbeat())));

        let mut batches_in_a_row = 0;
        loop {
            // `fill` puts the data into the batch, but the control messages into `control_queue`.
            let messages = self.outbox.fill(&mut control_queue, &mut batch);
            self.counters.sent.add_messages(messages);
            self.put_in_front(&mut control_queue, &mut batch);

            if !batch.is_empty() {
                self.send(sink, &mut batch, &mut control_queue).await?;
                batches_in_a_row += 1;
                if batches_in_a_row == BATCHES_PER_YIELD {
                    batches_in_a_row = 0;
                    tokio::task::yield_now().await;
                }
            }

            // Sending the empty batch flushes the transport before the wait. New work interrupts the flush, because the
            // unflushed data may belong to a blocked lane, while other lanes could make progress.
            if !sink.is_flushed() && !self.outbox.has_work() {
                tokio::select! {
                    biased;
                    sent = sink.send(&mut batch) => sent?,
                    () = self.outbox.work_available() => {}
                }
            }

            match self.outbox.sleep_until_work().await {
                WakeReason::HadWork => {}
                WakeReason::Slept => batches_in_a_row = 0,
                WakeReason::Finished => {
                    batch.push(control_frame(&Control::Bye));
                    return self.send(sink, &mut batch, &mut control_queue).await;
                }
            }
        }
    }

    /// Sends a batch. Control messages and credit that are queued meanwhile go before the rest of it.
    async fn send(
        &self,
        sink: &mut dyn FrameSink,
        batch: &mut FrameBatch,
        control_queue: &mut ControlQueue,
    ) -> Result<(), DisconnectReason> {
        // Beyond these bounds, control messages stay in the outbox, whose limits disconnect a peer that sends requests
        // and does not read the answers.
        let max_frames = batch.len() + MAX_OVERTAKING_FRAMES;
        let max_bytes = batch.bytes() + MAX_OVERTAKING_BYTES;

        while !batch.is_empty() {
            let frames_before = batch.len();
            let bytes_before = batch.bytes();
            let may_overtake = frames_before < max_frames && bytes_before < max_bytes;
            tokio::select! {
                biased;
                sent = sink.send(batch) => sent?,
                () = self.outbox.wait_for_control(), if may_overtake => {}
            }

            // Even a cancelled send may have sent some of the frames.
            let sent_frames = frames_before - batch.len();
            let sent_bytes = bytes_before - batch.bytes();
            self.counters.sent.add_frames(sent_frames, sent_bytes);

            if may_overtake && !batch.is_empty() {
                self.outbox.take_control(control_queue);
                self.put_in_front(control_queue, batch);
            }
        }
        Ok(())
    }

    /// Moves the messages in `control_queue`, and the credit of the lanes in it, to the front of the batch, behind
    /// control frames that are there already.
    fn put_in_front(&self, control_queue: &mut ControlQueue, batch: &mut FrameBatch) {
        if control_queue.is_empty() {
            return;
        }

        // `credit_due` only names lanes. Their credit is read now, so that an older value cannot be sent after a newer
        // one (rule `credit-counters`).
        control_queue.credit_due.sort_unstable();
        control_queue.credit_due.dedup();
        self.endpoint.credit(
            self.connection,
            &control_queue.credit_due,
            &mut control_queue.controls,
        );

        // Control frames that are still in the batch stay ahead of the new ones, as the control lane is ordered.
        let mut frames = Vec::new();
        while let Some(frame) = batch.take_where(|frame| frame.lane == LaneId::CONTROL) {
            frames.push(frame);
        }
        frames.extend(control_queue.frames());
        control_queue.clear();

        for frame in frames.into_iter().rev() {
            batch.push_front(frame);
        }
    }
}

/// Encodes a control message as a frame of its own.
fn control_frame(control: &Control) -> Frame {
    Frame::new(LaneId::CONTROL, control.encode(Vec::new()).into())
}

#[cfg(test)]
#[path = "session_tests.rs"]
mod tests;
