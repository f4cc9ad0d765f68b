//! The receiving side of a connection, which merges the peer's QUIC streams into batches of frames.
//!
//! Each of the peer's streams alternates between two states. It waits for bytes among the pending reads, and then it is
//! decoded until it has no complete frame left. The peer's direction ends when all of its streams have ended. The peer
//! announces their number with [`Unit::End`].
//!
//! `QuicStream` is named after the trait `FrameStream`. Everywhere else in this file, a *stream* is one of the peer's
//! unidirectional QUIC streams, and the peer's *direction* is all of them together. A stream consists of *units*:
//! frames, and on the first stream also `Ready` and `End`.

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
    stream_reader::{PendingRead, ReadOutcome, StreamReader},
    unit::{Malformed, Unit},
};

/// The payload size at which a batch is complete, in bytes.
const BATCH_BYTES: usize = 256 * 1024;
/// The maximum number of frames that are added to a batch at once. An empty frame takes 12 bytes on the wire, but many
/// more in memory.
pub(crate) const MAX_FRAMES: usize = 4096;
/// The maximum memory for the incomplete frames of all streams, in bytes. Exceeding it is a protocol violation.
const MAX_PARTIAL_BYTES: usize = 32 << 20;
/// If incomplete frames take more bytes than this, each is moved into a buffer of its own size after its next
/// read. Doing that always would slow down receiving.
const COMPACT_ABOVE: usize = MAX_PARTIAL_BYTES / 2;

/// Receives the frames of all streams that the peer opens.
pub(crate) struct QuicStream {
    /// Yields each stream that the peer opens.
    accepting: BoxStream<'static, Result<RecvStream, ConnectionError>>,
    /// The streams that wait for bytes.
    pending_reads: FuturesUnordered<PendingRead>,
    /// The stream whose bytes are being decoded. If its frames do not fit into one batch, it comes first in the next.
    decoding: Option<StreamReader>,
    counts: StreamCounts,
    /// The memory that the incomplete frames of all streams take, in bytes. Each stream remembers in `counted` how much
    /// it has added to this sum.
    partial_bytes: usize,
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

/// Why the peer's direction cannot end regularly.
enum Failure {
    /// The connection is lost.
    Lost(ConnectionError),
    /// One stream cannot be read, for example because the peer has reset it.
    Read(ReadError),
    /// The peer has violated the protocol.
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
    /// Creates the receiving side. `first` is the peer's first stream, if the caller has already accepted it.
    pub(crate) fn new(connection: Arc<QuicConnection>, first: Option<RecvStream>) -> Self {
        let accepting = stream::unfold(connection.quinn.clone(), |connection| async {
            Some((connection.accept_uni().await, connection))
        });
        let mut this = Self {
            accepting: accepting.boxed(),
            pending_reads: FuturesUnordered::new(),
            decoding: None,
            counts: StreamCounts::default(),
            partial_bytes: 0,
            failure: None,
            connection,
        };

        if let Some(first) = first {
            this.add_stream(first);
        }
        this
    }

    /// Starts to read a stream that the peer has opened.
    fn add_stream(&mut self, stream: RecvStream) {
        // quinn accepts streams in the order in which the peer opened them.
        let is_first = self.counts.accepted == 0;
        self.pending_reads.push(PendingRead::new(StreamReader::new(stream, is_first)));
        self.counts.accepted += 1;
    }

    /// Ready with frames in the batch, at the end of the peer's direction, or with the first error.
    fn poll_recv(
        &mut self,
        cx: &mut Context<'_>,
        batch: &mut FrameBatch,
    ) -> Poll<Result<Received, TransportError>> {
        let frames_before = batch.len();
        self.fill_batch(cx, batch);
        if batch.len() > frames_before {
            return Poll::Ready(Ok(Received::Frames));
        }

        // The end takes precedence over a failure, because a peer that is done may already have closed the connection.
        if self.counts.is_complete() {
            // Once the sink is closed too, dropping the connection tells the peer that it is done, and not aborted.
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
        let max_frames = batch.len() + MAX_FRAMES;
        let target_bytes = batch.bytes() + BATCH_BYTES;

        while batch.bytes() < target_bytes && batch.len() < max_frames {
            // Only one stream can be in `decoding`, so it is emptied before another stream is read.
            let step = if let Some(stream) = self.decoding.take() {
                self.take_frames(stream, batch, max_frames)
            } else if let Poll::Ready(Some(accepted)) = self.accepting.poll_next_unpin(cx) {
                self.on_accepted(accepted)
            } else if let Poll::Ready(Some((stream, read))) = self.pending_reads.poll_next_unpin(cx)
            {
                self.on_read(stream, read)
            } else {
                return;
            };

            // A failure does not end the loop, because other streams may still have frames that arrived before it.
            if let Err(failure) = step {
                self.failure.get_or_insert(failure);
            }
        }
    }

    /// Handles the result of accepting a stream.
    fn on_accepted(
        &mut self,
        accepted: Result<RecvStream, ConnectionError>,
    ) -> Result<(), Failure> {
        match accepted {
            Ok(stream) => {
                self.add_stream(stream);
                Ok(())
            }
            Err(lost) => {
                // Each further attempt would fail at once, and keep the accepted streams from being read.
                self.accepting = stream::pending().boxed();
                Err(Failure::Lost(lost))
            }
        }
    }

    /// Handles the result of reading from a stream. If bytes have arrived, the stream is decoded next.
    fn on_read(
        &mut self,
        stream: StreamReader,
        read: Result<ReadOutcome, ReadError>,
    ) -> Result<(), Failure> {
        match read {
            Ok(ReadOutcome::Bytes) => {
                self.decoding = Some(stream);
                Ok(())
            }
            Ok(ReadOutcome::End) => self.on_stream_end(&stream),
            Err(ReadError::ConnectionLost(lost)) => Err(Failure::Lost(lost)),
            Err(error) => Err(Failure::Read(error)),
        }
    }

    /// Moves decoded frames into the batch until it holds `max_frames`. When the stream has no more, queues it to be
    /// read again, or fails if the incomplete frames of all streams exceed [`MAX_PARTIAL_BYTES`].
    fn take_frames(
        &mut self,
        mut stream: StreamReader,
        batch: &mut FrameBatch,
        max_frames: usize,
    ) -> Result<(), Failure> {
        while let Some(unit) = stream.next()? {
            match unit {
                Unit::Frame(frame) => batch.push(frame),
                // The dialler waits for the first stream to appear, which this unit has caused. Nothing is left to do.
                Unit::Ready => {}
                Unit::End(total) => self.counts.total = Some(total),
            }
            if batch.len() >= max_frames {
                self.decoding = Some(stream);
                return Ok(());
            }
        }

        // Any bytes that are left begin an incomplete frame. They keep their whole buffer alive, with the frames that
        // were decoded from it, unless they are moved out of it.
        self.count_partial(&mut stream);
        if self.partial_bytes > COMPACT_ABOVE {
            stream.shrink_to_fit();
            self.count_partial(&mut stream);
        }
        if self.partial_bytes > MAX_PARTIAL_BYTES {
            return Err(Failure::Malformed(Malformed("too many frames are incomplete")));
        }

        self.pending_reads.push(PendingRead::new(stream));
        Ok(())
    }

    /// Replaces the stream's share of `partial_bytes` by the memory that the stream takes now.
    fn count_partial(&mut self, stream: &mut StreamReader) {
        self.partial_bytes -= stream.counted;
        stream.counted = stream.allocated();
        self.partial_bytes += stream.counted;
    }

    /// Counts a stream that has ended. Returns an error if it ended within a frame, or if it is the first one and
    /// [`Unit::End`] has not arrived.
    fn on_stream_end(&mut self, stream: &StreamReader) -> Result<(), Failure> {
        let is_within_frame = stream.buffered() > 0;
        let lacks_end_unit = stream.is_first() && self.counts.total.is_none();
        if is_within_frame || lacks_end_unit {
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
        let error_of = |kind| TransportError::new(kind, "receive from", &connection.peer);
        match self {
            Self::Lost(lost) => {
                error::connection_error("receive from", &connection.peer, lost.clone())
            }
            Self::Read(read) => error_of(ErrorKind::Broken).because(read.clone()),
            Self::Malformed(malformed) => error_of(ErrorKind::Protocol).because(*malformed),
            Self::Incomplete => error_of(ErrorKind::Broken).because("the peer dropped its sink"),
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
