//! The receiving side of a connection, which merges the peer's QUIC streams into batches of frames.

use std::{
    fmt,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
};

use async_trait::async_trait;
use dchan_core::{ErrorKind, FrameBatch, FrameStream, Received, TransportError};
use futures::{
    StreamExt,
    stream::{self, BoxStream, FuturesUnordered},
};
use quinn::{ConnectionError, ReadError, RecvStream};

use crate::{
    connection::QuicConnection,
    error,
    stream_reader::{PendingRead, StreamReader},
    unit::{Malformed, Unit},
};

/// The payload size at which a batch is complete, in bytes.
const BATCH_BYTES: usize = 256 * 1024;
/// The maximum number of frames that are added to a batch at once. An empty frame takes 12 bytes on the wire, but many
/// more in memory.
pub(crate) const MAX_FRAMES: usize = 4096;
/// The maximum memory for the incomplete frames of all streams, in bytes. Exceeding it is a protocol violation.
const MAX_PARTIAL_BYTES: usize = 32 << 20;
/// If incomplete frames take more bytes than this, then each is moved into a buffer of its own size.
const COMPACT_ABOVE: usize = MAX_PARTIAL_BYTES / 2;

/// Receives the frames of all streams that the peer opens.
pub(crate) struct QuicStream {
    accepting: BoxStream<'static, Result<RecvStream, ConnectionError>>,
    streams: FuturesUnordered<PendingRead>,
    /// A stream with frames that were read and did not fit into the last batch.
    leftover: Option<StreamReader>,
    counts: StreamCounts,
    /// How many bytes incomplete frames take in memory.
    partial: usize,
    /// The first error. It is returned after all frames that came before it.
    failure: Option<Failure>,
    connection: Arc<QuicConnection>,
}

/// Counts the streams that the peer has opened.
#[derive(Debug, Default)]
struct StreamCounts {
    accepted: u64,
    ended: u64,
    /// How many there are in all, once the peer has sent [`Unit::End`].
    total: Option<u64>,
}

enum Failure {
    Lost(ConnectionError),
    Read(ReadError),
    Malformed(Malformed),
    /// A stream ended within a frame, or the first one without [`Unit::End`]: the peer dropped its sink.
    Incomplete,
}

impl From<Malformed> for Failure {
    fn from(malformed: Malformed) -> Self {
        Self::Malformed(malformed)
    }
}

impl QuicStream {
    /// `first`: the peer's first stream, if it is accepted already.
    pub(crate) fn new(connection: Arc<QuicConnection>, first: Option<RecvStream>) -> Self {
        let accepting = stream::unfold(connection.quinn.clone(), |connection| async {
            Some((connection.accept_uni().await, connection))
        });
        let mut this = Self {
            accepting: accepting.boxed(),
            streams: FuturesUnordered::new(),
            leftover: None,
            counts: StreamCounts::default(),
            partial: 0,
            failure: None,
            connection,
        };
        first.into_iter().for_each(|first| this.on_accepted(first));
        this
    }

    /// Starts to read a stream that the peer has opened.
    fn on_accepted(&mut self, stream: RecvStream) {
        // quinn accepts streams in the order in which the peer opened them.
        let is_first = self.counts.accepted == 0;
        self.streams.push(PendingRead::new(StreamReader::new(stream, is_first)));
        self.counts.accepted += 1;
    }

    /// Ready with frames in the batch, at the end of the peer's direction, or with the first error.
    fn poll_recv(
        &mut self,
        cx: &mut Context<'_>,
        batch: &mut FrameBatch,
    ) -> Poll<Result<Received, TransportError>> {
        let before = batch.len();
        self.fill_batch(cx, batch);
        if batch.len() > before {
            return Poll::Ready(Ok(Received::Frames));
        }
        if self.counts.is_complete() {
            self.connection.mark_receive_closed();
            return Poll::Ready(Ok(Received::End));
        }
        match &self.failure {
            Some(failure) => Poll::Ready(Err(failure.to_error(&self.connection))),
            None => Poll::Pending,
        }
    }

    /// Adds frames to the batch until no more data is available, or until it has added [`MAX_FRAMES`] frames or
    /// [`BATCH_BYTES`] bytes. Stores the first error.
    fn fill_batch(&mut self, cx: &mut Context<'_>, batch: &mut FrameBatch) {
        let (most, enough) = (batch.len() + MAX_FRAMES, batch.bytes() + BATCH_BYTES);
        while batch.bytes() < enough && batch.len() < most {
            if let Some(stream) = self.leftover.take() {
                if let Err(failure) = self.take_frames(stream, batch, most) {
                    self.failure.get_or_insert(failure);
                }
            } else if let Poll::Ready(Some(accepted)) = self.accepting.poll_next_unpin(cx) {
                match accepted {
                    Ok(stream) => self.on_accepted(stream),
                    // Streams that were accepted before can still be read.
                    Err(lost) => {
                        self.accepting = stream::pending().boxed();
                        self.failure.get_or_insert(Failure::Lost(lost));
                    }
                }
            } else if let Poll::Ready(Some((stream, read))) = self.streams.poll_next_unpin(cx) {
                if let Err(failure) = self.on_read(stream, read) {
                    self.failure.get_or_insert(failure);
                }
            } else {
                return;
            }
        }
    }

    /// Handles the result of a read. `true` means that bytes arrived: the stream moves to `leftover`, from which frames
    /// are taken next. `false` means that the stream has ended.
    fn on_read(
        &mut self,
        stream: StreamReader,
        read: Result<bool, ReadError>,
    ) -> Result<(), Failure> {
        let more = read.map_err(|error| match error {
            ReadError::ConnectionLost(lost) => Failure::Lost(lost),
            error => Failure::Read(error),
        })?;
        if !more {
            return self.on_stream_end(&stream);
        }
        self.leftover = Some(stream);
        Ok(())
    }

    /// Moves decoded frames into the batch until it holds `most` frames. When the stream has no more, queues it to be
    /// read again, or fails if the incomplete frames of all streams exceed [`MAX_PARTIAL_BYTES`].
    fn take_frames(
        &mut self,
        mut stream: StreamReader,
        batch: &mut FrameBatch,
        most: usize,
    ) -> Result<(), Failure> {
        while let Some(unit) = stream.next()? {
            match unit {
                Unit::Frame(frame) => batch.push(frame),
                Unit::Ready => {}
                Unit::End(total) => self.counts.total = Some(total),
            }
            if batch.len() >= most {
                self.leftover = Some(stream);
                return Ok(());
            }
        }
        self.count_partial(&mut stream);
        if self.partial > COMPACT_ABOVE {
            stream.shrink_to_fit();
            self.count_partial(&mut stream);
        }
        if self.partial > MAX_PARTIAL_BYTES {
            return Err(Failure::Malformed(Malformed("too many frames are incomplete")));
        }
        self.streams.push(PendingRead::new(stream));
        Ok(())
    }

    /// Updates `partial` with the stream's current memory use.
    fn count_partial(&mut self, stream: &mut StreamReader) {
        let (before, now) = stream.update_allocated();
        self.partial = self.partial - before + now;
    }

    /// Counts a stream that has ended. Returns an error if it ended within a frame, or if it is the first one and
    /// [`Unit::End`] has not arrived.
    fn on_stream_end(&mut self, stream: &StreamReader) -> Result<(), Failure> {
        if stream.buffered() > 0 || stream.is_first() && self.counts.total.is_none() {
            return Err(Failure::Incomplete);
        }
        self.counts.ended += 1;
        Ok(())
    }
}

impl StreamCounts {
    /// Returns whether all of the peer's streams have ended. Returns `false` until the peer has sent their number, and
    /// forever if that number is wrong.
    fn is_complete(&self) -> bool {
        self.total.is_some_and(|total| total == self.accepted && total == self.ended)
    }
}

impl Failure {
    fn to_error(&self, connection: &QuicConnection) -> TransportError {
        let error = |kind| TransportError::new(kind, "receive from", &connection.peer);
        match self {
            Self::Lost(lost) => {
                error::connection_error("receive from", &connection.peer, lost.clone())
            }
            Self::Read(read) => error(ErrorKind::Broken).because(read.clone()),
            Self::Malformed(malformed) => error(ErrorKind::Protocol).because(*malformed),
            Self::Incomplete => error(ErrorKind::Broken).because("the peer dropped its sink"),
        }
    }
}

#[async_trait]
impl FrameStream for QuicStream {
    async fn recv(&mut self, batch: &mut FrameBatch) -> Result<Received, TransportError> {
        poll_fn(|cx| self.poll_recv(cx, batch)).await
    }
}

impl fmt::Debug for QuicStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicStream")
            .field("peer", &self.connection.peer)
            .finish_non_exhaustive()
    }
}
