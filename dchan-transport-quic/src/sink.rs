//! The sending side of a connection, which maps each lane to its own QUIC stream.

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, ready},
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
    /// The streams of all other lanes.
    streams: HashMap<StreamId, StreamWriter>,
    overflow: StreamId,
    lanes: HashMap<LaneId, StreamId>,
    /// Streams with bytes that QUIC has not taken, oldest first.
    blocked: VecDeque<StreamId>,
    blocked_bytes: usize,
    /// Streams that are finished, and not yet acknowledged.
    unacknowledged: FuturesUnordered<Acknowledgement>,
    /// How many streams were opened, the initial ones included.
    opened: u64,
}

type Acknowledgement = BoxFuture<'static, Result<Option<VarInt>, StoppedError>>;

impl QuicSink {
    /// The first [`send`](FrameSink::send) writes [`Ready`](unit::Unit::Ready), for which the peer waits.
    pub(crate) fn new(connection: Arc<QuicConnection>, streams: InitialStreams) -> Self {
        let mut control = StreamWriter::new(streams.control);
        control.push(unit::encode_ready());
        let overflow = StreamWriter::new(streams.overflow);
        let id = overflow.id();
        Self {
            connection,
            control,
            requests: StreamWriter::new(streams.requests),
            streams: HashMap::from([(id, overflow)]),
            overflow: id,
            lanes: HashMap::new(),
            blocked: VecDeque::new(),
            blocked_bytes: 0,
            unacknowledged: FuturesUnordered::new(),
            opened: 3,
        }
    }

    /// Removes each frame whose lane [is writable](Self::is_writable) from the batch, and writes it. Ready if there was
    /// at least one. For an empty batch: ready when QUIC has taken everything.
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        batch: &mut FrameBatch,
    ) -> Poll<Result<(), WriteError>> {
        if batch.is_empty() {
            return self.poll_flush(cx);
        }
        self.write_blocked(cx)?;
        let before = batch.len();
        while let Some(frame) = batch.take_where(|frame| self.is_writable(frame.lane)) {
            self.write_frame(cx, frame)?;
        }
        if batch.len() < before {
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
                let stream = self.lanes.get(&lane).and_then(|id| self.streams.get(id));
                self.blocked_bytes < MAX_BLOCKED_BYTES
                    && stream.is_none_or(StreamWriter::is_drained)
            }
        }
    }

    /// Writes a frame whose lane [is writable](Self::is_writable). Behind the lane's last frame, finishes its stream,
    /// unless that is the overflow stream.
    fn write_frame(&mut self, cx: &mut Context<'_>, frame: Frame) -> Result<(), WriteError> {
        let (lane, last) = (frame.lane, frame.last);
        match lane {
            LaneId::CONTROL => self.control.push_frame(frame),
            LaneId::REQUESTS => self.requests.push_frame(frame),
            lane => {
                let id = self.stream_for(lane);
                let Some(stream) = self.streams.get_mut(&id) else {
                    return Ok(());
                };
                stream.push_frame(frame);
                if last {
                    self.lanes.remove(&lane);
                    // The overflow stream still carries other lanes.
                    if id != self.overflow {
                        stream.finish_when_drained();
                    }
                }
                return self.write(cx, id);
            }
        }
        self.write_prioritized(cx)
    }

    /// Returns the stream of a lane. Opens one for a new lane, or uses the overflow stream if the peer allows no more.
    fn stream_for(&mut self, lane: LaneId) -> StreamId {
        if let Some(id) = self.lanes.get(&lane) {
            return *id;
        }
        // An error means that the connection is lost. Writing to the overflow stream will return it.
        let opened = self.connection.quinn.open_uni().now_or_never().and_then(Result::ok);
        let id = opened.map_or(self.overflow, |stream| {
            let stream = StreamWriter::new(stream);
            let id = stream.id();
            self.streams.insert(id, stream);
            self.opened += 1;
            id
        });
        self.lanes.insert(lane, id);
        id
    }

    /// Writes what is buffered, first for control and requests, and then for the streams that were blocked. Some of it
    /// may stay buffered.
    fn write_blocked(&mut self, cx: &mut Context<'_>) -> Result<(), WriteError> {
        // Forgets the streams that were acknowledged meanwhile.
        while let Poll::Ready(Some(_)) = self.unacknowledged.poll_next_unpin(cx) {}
        self.write_prioritized(cx)?;
        self.blocked_bytes = 0;
        let blocked = std::mem::take(&mut self.blocked);
        for id in &blocked {
            self.streams.get_mut(id).into_iter().for_each(StreamWriter::reset_count);
        }
        // All of them are tried, even after an error, so that those that are still blocked stay in the list.
        blocked.into_iter().map(|id| self.write(cx, id)).fold(Ok(()), Result::and)
    }

    /// Writes what a stream has buffered. Then adds the stream to `blocked` if some of it is left, or moves it to
    /// `unacknowledged` if the stream is finished.
    fn write(&mut self, cx: &mut Context<'_>, id: StreamId) -> Result<(), WriteError> {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(());
        };
        let written = stream.poll_write(cx);
        let (before, now) = stream.count_buffered();
        self.blocked_bytes = self.blocked_bytes + now - before;
        if before == 0 && now > 0 {
            self.blocked.push_back(id);
        }
        if let Poll::Ready(Err(error)) = written {
            return Err(error);
        }
        if stream.is_finished()
            && let Some(stream) = self.streams.remove(&id)
        {
            self.unacknowledged.push(stream.acknowledged().boxed());
        }
        Ok(())
    }

    /// Writes to the control and request streams. If the send window is full, temporarily widens it for these two. All
    /// streams share one send window, so messages could otherwise delay heartbeats.
    fn write_prioritized(&mut self, cx: &mut Context<'_>) -> Result<(), WriteError> {
        let quinn = &self.connection.quinn;
        for (stream, extra) in
            [(&mut self.control, 2 * PRIORITY_WINDOW), (&mut self.requests, PRIORITY_WINDOW)]
        {
            if stream.poll_write(cx)?.is_pending() {
                quinn.set_send_window(SEND_WINDOW + extra);
                let written = stream.poll_write(cx);
                quinn.set_send_window(SEND_WINDOW);
                // If the stream is still blocked, QUIC wakes the task later.
                let _ = written?;
            }
        }
        Ok(())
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
        let error = |error| write_error("close to", &connection.peer, error);
        poll_fn(|cx| self.poll_flush(cx)).await.map_err(error)?;
        self.control.push(unit::encode_end(self.opened));
        poll_fn(|cx| self.poll_flush(cx)).await.map_err(error)?;
        for stream in self.streams.values_mut().chain([&mut self.control, &mut self.requests]) {
            stream.finish_when_drained();
            self.unacknowledged.push(stream.acknowledged().boxed());
        }
        poll_fn(|cx| {
            while let Some(result) = ready!(self.unacknowledged.poll_next_unpin(cx)) {
                check_acknowledged("close to", &connection.peer, result)?;
            }
            Poll::Ready(Ok(()))
        })
        .await
    }
}

#[async_trait]
impl FrameSink for QuicSink {
    async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
        if batch.iter().any(|frame| frame.payload.len() > Frame::MAX) {
            return Err(TransportError::new(ErrorKind::Protocol, "send to", &self.connection.peer));
        }
        let sent = if batch.bytes() <= MAX_INLINE_BYTES {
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
