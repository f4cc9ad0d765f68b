//! The sending end of one QUIC stream.

use std::{
    collections::VecDeque,
    pin::pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use dchan_core::Frame;
use quinn::{SendStream, StoppedError, StreamId, VarInt, WriteError};

use crate::unit::encode_frame;

/// Writes to a QUIC stream, and buffers the data that QUIC has not accepted yet.
#[derive(Debug)]
pub(crate) struct StreamWriter {
    stream: SendStream,
    /// The data that QUIC has not taken yet, oldest first.
    chunks: VecDeque<Bytes>,
    /// The number of bytes in `chunks`.
    buffered: usize,
    /// This stream's share of the sink's total of blocked bytes, or 0 if the stream is not blocked. Only the sink
    /// changes it.
    pub(crate) counted: usize,
    /// Whether to finish the stream after the last chunk.
    must_finish: bool,
}

impl StreamWriter {
    pub(crate) fn new(stream: SendStream) -> Self {
        Self { stream, chunks: VecDeque::new(), buffered: 0, counted: 0, must_finish: false }
    }

    pub(crate) fn id(&self) -> StreamId {
        self.stream.id()
    }

    /// Adds bytes to be written.
    pub(crate) fn push(&mut self, chunk: Bytes) {
        self.buffered += chunk.len();
        self.chunks.push_back(chunk);
    }

    /// Adds a frame to be written.
    pub(crate) fn push_frame(&mut self, frame: Frame) {
        let (unit, large_payload) = encode_frame(frame);
        self.push(unit);
        if let Some(payload) = large_payload {
            self.push(payload);
        }
    }

    /// Finishes the stream as soon as QUIC has taken everything.
    pub(crate) fn finish_when_drained(&mut self) {
        self.must_finish = true;
        self.finish_if_drained();
    }

    /// Returns the number of bytes that QUIC has not taken.
    pub(crate) fn buffered(&self) -> usize {
        self.buffered
    }

    /// Whether QUIC has taken everything.
    pub(crate) fn is_drained(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Whether QUIC has taken everything, and the stream is finished.
    pub(crate) fn is_finished(&self) -> bool {
        self.must_finish && self.is_drained()
    }

    /// Writes as much as QUIC accepts. Returns `Ready` when everything is written. Otherwise QUIC wakes the task when
    /// it can accept more.
    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), WriteError>> {
        while !self.chunks.is_empty() {
            let written = {
                let chunks = self.chunks.make_contiguous();
                // Each poll can use a new future, because one that is dropped while it is pending has written nothing.
                ready!(pin!(self.stream.write_chunks(chunks)).poll(cx))?
            };

            // `written.chunks` counts only whole chunks. quinn has cut the written part off the next one.
            self.chunks.drain(..written.chunks);
            self.buffered -= written.bytes;
        }

        self.finish_if_drained();
        Poll::Ready(Ok(()))
    }

    /// Finishes the stream if [`finish_when_drained`](Self::finish_when_drained) was called and QUIC has taken
    /// everything.
    fn finish_if_drained(&mut self) {
        if self.is_finished() {
            // This fails only for a stream that is finished already.
            let _ended = self.stream.finish();
        }
    }

    /// Returns a future that yields `None` when the peer has acknowledged everything, or the peer's error code if it
    /// has stopped reading. The stream must be finished.
    pub(crate) fn acknowledged(
        &self,
    ) -> impl Future<Output = Result<Option<VarInt>, StoppedError>> + Send + 'static {
        self.stream.stopped()
    }
}
