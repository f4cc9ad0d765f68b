//! The sending side of a connection, which maps each lane to its own QUIC stream. A *lane* is a sequence of frames that
//! must stay in order, such as the messages from this node to one receiver.
//!
//! The sink takes a frame as a whole, but QUIC's flow control may accept only a part of it. The stream then buffers the
//! rest, and is *blocked* until QUIC has taken that too, which leaves it *drained*. Meanwhile the sink leaves further
//! frames of that lane in the batch, and goes on with other lanes.
//!
//! The control lane and the request lane have fixed streams with a higher priority. In this file, all other lanes are
//! *data lanes*. Those for which the peer allows no further stream share the *overflow stream*.
//!
//! Besides frames, the control stream carries two *units* of this transport. `Ready` comes first, and tells the peer
//! that this side has accepted the connection. `End` comes last, and tells it how many streams there were. To *finish*
//! a stream is QUIC's word for ending it regularly.

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    future::poll_fn,
    mem,
    sync::Arc,
    task::{Context, Poll},
};

use async_trait::async_trait;
use dchan_core::{ErrorKind, Frame, FrameBatch, FrameSink, LaneId, TransportError};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use quinn::{SendStream, StoppedError, StreamId, VarInt, WriteError};

use crate::{
    connection::QuicConnection,
    error::{check_acknowledged, write_error},
    stream_writer::StreamWriter,
    tuning::{PRIORITY_WINDOW, SEND_WINDOW},
    unit,
};

/// The number of bytes that blocked streams may buffer before the sink stops accepting frames for other lanes. Each
/// blocked stream buffers the rest of one frame, and the overflow stream buffers one frame for each new lane.
const MAX_BLOCKED_BYTES: usize = 8 << 20;
/// The sending task transmits a batch of up to this many bytes itself. It leaves a larger one to the driver's task,
/// which can encrypt on another thread.
const MAX_INLINE_BYTES: usize = 4 * 1024;

/// The number of [`InitialStreams`].
const INITIAL_STREAMS: u64 = 3;

/// The streams that each direction opens when the connection is established.
pub(crate) struct InitialStreams {
    /// Carries the control lane, and the `Ready` and `End` units.
    pub(crate) control: SendStream,
    /// Carries the lane of requests.
    pub(crate) requests: SendStream,
    /// Carries the lanes for which no further stream could be opened.
    pub(crate) overflow: SendStream,
}

/// Sends the frames of each lane on a stream of its own.
pub(crate) struct QuicSink {
    connection: Arc<QuicConnection>,
    control: StreamWriter,
    requests: StreamWriter,
    /// The streams of the data lanes, including the overflow stream.
    streams: HashMap<StreamId, StreamWriter>,
    overflow: StreamId,
    /// The stream of each data lane, from its first frame to its last.
    lanes: HashMap<LaneId, StreamId>,
    /// The blocked streams of data lanes, oldest first. A stream that drains stays listed until the next
    /// [`write_blocked`](Self::write_blocked), so it is listed twice if it blocks again before that.
    blocked: VecDeque<StreamId>,
    /// The number of bytes that those streams buffer. Each stream remembers in `counted` how much it has added to this
    /// sum, so that its share can be replaced after a write.
    blocked_bytes: usize,
    /// Streams that are finished, and not yet acknowledged.
    unacknowledged: FuturesUnordered<Acknowledgement>,
    /// How many streams were opened, the initial ones included.
    opened: u64,
}

/// The future of [`StreamWriter::acknowledged`].
type Acknowledgement = BoxFuture<'static, Result<Option<VarInt>, StoppedError>>;

impl QuicSink {
    /// The first [`send`](FrameSink::send) writes [`Ready`](unit::Unit::Ready), for which the peer waits.
    pub(crate) fn new(connection: Arc<QuicConnection>, streams: InitialStreams) -> Self {
        let mut control = StreamWriter::new(streams.control);
        control.push(unit::encode_ready());

        let overflow = StreamWriter::new(streams.overflow);
        let overflow_id = overflow.id();

        Self {
            connection,
            control,
            requests: StreamWriter::new(streams.requests),
            streams: HashMap::from([(overflow_id, overflow)]),
            overflow: overflow_id,
            lanes: HashMap::new(),
            blocked: VecDeque::new(),
            blocked_bytes: 0,
            unacknowledged: FuturesUnordered::new(),
            opened: INITIAL_STREAMS,
        }
    }

    /// Removes each frame whose lane [is writable](Self::is_writable) from the batch, and writes it. Ready if there was
    /// at least one. An empty batch flushes the sink instead.
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        batch: &mut FrameBatch,
    ) -> Poll<Result<(), WriteError>> {
        if batch.is_empty() {
            return self.poll_flush(cx);
        }

        // This may make lanes writable again. Each stream that stays blocked registers this task for a wake-up.
        self.write_blocked(cx)?;

        let frames_before = batch.len();
        while let Some(frame) = batch.take_where(|frame| self.is_writable(frame.lane)) {
            self.write_frame(cx, frame)?;
        }

        if batch.len() < frames_before {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    /// Whether the sink takes a frame of the lane now. `false` if the lane's stream is blocked or, for a data lane, if
    /// too many bytes wait for blocked streams. The stream may become blocked within the frame.
    fn is_writable(&self, lane: LaneId) -> bool {
        match lane {
            LaneId::CONTROL => self.control.is_drained(),
            LaneId::REQUESTS => self.requests.is_drained(),
            lane => {
                // A new lane has no stream yet.
                let stream = self.lanes.get(&lane).and_then(|id| self.streams.get(id));
                self.blocked_bytes < MAX_BLOCKED_BYTES
                    && stream.is_none_or(StreamWriter::is_drained)
            }
        }
    }

    /// Writes a frame whose lane [is writable](Self::is_writable).
    fn write_frame(&mut self, cx: &mut Context<'_>, frame: Frame) -> Result<(), WriteError> {
        match frame.lane {
            LaneId::CONTROL => {
                self.control.push_frame(frame);
                self.write_prioritized(cx)
            }
            LaneId::REQUESTS => {
                self.requests.push_frame(frame);
                self.write_prioritized(cx)
            }
            _ => self.write_data_frame(cx, frame),
        }
    }

    /// Writes a frame of a data lane. After the lane's last frame, finishes the lane's stream.
    fn write_data_frame(&mut self, cx: &mut Context<'_>, frame: Frame) -> Result<(), WriteError> {
        let lane = frame.lane;
        let is_last = frame.last;

        // The stream is always found, because it is removed only after its lane has ended.
        let id = self.stream_for(lane);
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(());
        };
        stream.push_frame(frame);

        if is_last {
            self.lanes.remove(&lane);
            // The overflow stream stays open, because it carries other lanes too.
            if id != self.overflow {
                stream.finish_when_drained();
            }
        }

        self.write_stream(cx, id)
    }

    /// Returns the stream of a lane. Opens one for a new lane, or uses the overflow stream if the peer allows no more.
    fn stream_for(&mut self, lane: LaneId) -> StreamId {
        if let Some(id) = self.lanes.get(&lane) {
            return *id;
        }

        let opened = self.connection.quinn.open_uni().now_or_never();
        let id = match opened {
            Some(Ok(stream)) => {
                let id = stream.id();
                self.streams.insert(id, StreamWriter::new(stream));
                self.opened += 1;
                id
            }
            // The peer allows no further stream for now.
            None => self.overflow,
            // The connection is lost. The write to the overflow stream will report that.
            Some(Err(_)) => self.overflow,
        };

        // The lane stays on this stream until it ends, because QUIC keeps the order only within a stream.
        self.lanes.insert(lane, id);
        id
    }

    /// Writes what is buffered, first for control and requests, and then for the streams that were blocked. Some of it
    /// may stay buffered.
    fn write_blocked(&mut self, cx: &mut Context<'_>) -> Result<(), WriteError> {
        // The streams that were acknowledged meanwhile are forgotten, or they would pile up until the sink is closed.
        while let Poll::Ready(Some(_)) = self.unacknowledged.poll_next_unpin(cx) {}

        self.write_prioritized(cx)?;

        // `write_stream` lists and counts again each stream that stays blocked. All counts are reset before the first
        // write, so that a stream that is listed twice is counted once.
        let blocked = mem::take(&mut self.blocked);
        self.blocked_bytes = 0;
        for id in &blocked {
            if let Some(stream) = self.streams.get_mut(id) {
                stream.counted = 0;
            }
        }

        // An error does not end the loop, because the remaining streams would then be missing from the list. The first
        // error is returned.
        let mut result = Ok(());
        for id in blocked {
            let written = self.write_stream(cx, id);
            result = result.and(written);
        }
        result
    }

    /// Writes what the stream of a data lane has buffered. Then adds the stream to `blocked` if some of it is left, or
    /// moves it to `unacknowledged` if the stream is finished. Does nothing for a stream that has been moved there
    /// already.
    fn write_stream(&mut self, cx: &mut Context<'_>, id: StreamId) -> Result<(), WriteError> {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(());
        };
        let written = stream.poll_write(cx);

        let buffered = stream.buffered();
        // A stream that has bytes counted is in the list already.
        if stream.counted == 0 && buffered > 0 {
            self.blocked.push_back(id);
        }
        self.blocked_bytes = self.blocked_bytes + buffered - stream.counted;
        stream.counted = buffered;

        if let Poll::Ready(Err(error)) = written {
            return Err(error);
        }

        if stream.is_finished() {
            let acknowledged = stream.acknowledged().boxed();
            self.unacknowledged.push(acknowledged);
            self.streams.remove(&id);
        }
        Ok(())
    }

    /// Writes what the control and request streams have buffered. Both may exceed the send window, which all streams
    /// share, because messages could otherwise delay heartbeats. The control stream may exceed it further, so that
    /// requests cannot delay heartbeats either.
    fn write_prioritized(&mut self, cx: &mut Context<'_>) -> Result<(), WriteError> {
        let quinn = &self.connection.quinn;
        write_beyond_window(cx, quinn, &mut self.control, 2 * PRIORITY_WINDOW)?;
        write_beyond_window(cx, quinn, &mut self.requests, PRIORITY_WINDOW)
    }

    /// Ready when QUIC has taken everything that the sink has.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), WriteError>> {
        self.write_blocked(cx)?;
        if self.is_flushed() {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    /// Writes what is buffered and [`End`](unit::Unit::End), finishes all streams, and waits until the peer has
    /// acknowledged them.
    async fn finish(&mut self) -> Result<(), TransportError> {
        let connection = self.connection.clone();
        let failed = |error| write_error("close to", &connection.peer, error);

        poll_fn(|cx| self.poll_flush(cx)).await.map_err(failed)?;

        // Streams can arrive in any order, so the peer needs their number to know when it has read them all.
        self.control.push(unit::encode_end(self.opened));
        poll_fn(|cx| self.poll_flush(cx)).await.map_err(failed)?;

        for stream in self.streams.values_mut().chain([&mut self.control, &mut self.requests]) {
            stream.finish_when_drained();
            self.unacknowledged.push(stream.acknowledged().boxed());
        }

        // Closing a QUIC connection discards the data that the peer has not received yet.
        while let Some(result) = self.unacknowledged.next().await {
            check_acknowledged("close to", &connection.peer, result)?;
        }
        Ok(())
    }
}

/// Writes what `stream` has buffered. If QUIC does not take all of it, tries once more with a send window that is wider
/// by `extra_bytes`.
fn write_beyond_window(
    cx: &mut Context<'_>,
    quinn: &quinn::Connection,
    stream: &mut StreamWriter,
    extra_bytes: u64,
) -> Result<(), WriteError> {
    if let Poll::Ready(result) = stream.poll_write(cx) {
        return result;
    }

    // The window is restored at once, so that data lanes cannot use the extra bytes.
    quinn.set_send_window(SEND_WINDOW + extra_bytes);
    let written = stream.poll_write(cx);
    quinn.set_send_window(SEND_WINDOW);

    match written {
        Poll::Ready(result) => result,
        // The stream is still blocked. QUIC wakes the task when it can take more.
        Poll::Pending => Ok(()),
    }
}

#[async_trait]
impl FrameSink for QuicSink {
    async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
        if batch.iter().any(|frame| frame.payload.len() > Frame::MAX) {
            return Err(TransportError::new(ErrorKind::Protocol, "send to", &self.connection.peer));
        }

        let sent = if batch.bytes() <= MAX_INLINE_BYTES {
            // `poll_after` polls quinn's driver, the future that does the connection's I/O, so the packets leave from
            // this task. The handle is cloned because `poll_send` borrows the whole sink.
            let driver = self.connection.driver.clone();
            poll_fn(|cx| driver.poll_after(|| self.poll_send(cx, batch))).await
        } else {
            poll_fn(|cx| self.poll_send(cx, batch)).await
        };
        sent.map_err(|error| write_error("send to", &self.connection.peer, error))
    }

    fn is_flushed(&self) -> bool {
        self.control.is_drained() && self.requests.is_drained() && self.blocked.is_empty()
    }

    async fn close(mut self: Box<Self>) -> Result<(), TransportError> {
        self.finish().await?;
        self.connection.mark_send_closed();
        Ok(())
    }
}

impl fmt::Debug for QuicSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicSink")
            .field("peer", &self.connection.peer)
            .finish_non_exhaustive()
    }
}
