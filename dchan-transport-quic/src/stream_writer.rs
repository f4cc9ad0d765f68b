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
    chunks: VecDeque<Bytes>,
    buffered: usize,
    /// The number of buffered bytes that the sink has added to its total for blocked streams. 0 if this stream is not
    /// blocked.
    counted: usize,
    /// Whether to finish the stream after the last chunk.
    finish: bool,
}

impl StreamWriter {
    pub(crate) fn new(stream: SendStream) -> Self {
        Self { stream, chunks: VecDeque::new(), buffered: 0, counted: 0, finish: false }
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
        let (first, second) = encode_frame(frame);
        self.push(first);
        second.into_iter().for_each(|second| self.push(second));
    }

    /// Finishes the stream as soon as QUIC has taken everything.
    pub(crate) fn finish_when_drained(&mut self) {
        self.finish = true;
        self.finish_if_drained();
    }

    /// Counts the bytes that QUIC has not taken. Returns how many were counted before, and how many are now.
    pub(crate) fn count_buffered(&mut self) -> (usize, usize) {
        (std::mem::replace(&mut self.counted, self.buffered), self.buffered)
    }

    /// Forgets what was counted.
    pub(crate) fn reset_count(&mut self) {
        self.counted = 0;
    }

    /// Whether QUIC has taken everything.
    pub(crate) fn is_drained(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Whether QUIC has taken everything, and the stream is finished.
    pub(crate) fn is_finished(&self) -> bool {
        self.finish && self.is_drained()
    }

    /// Writes as much as QUIC accepts. Returns `Ready` when everything is written. Otherwise QUIC wakes the task when
    /// it can accept more.
    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), WriteError>> {
        while !self.chunks.is_empty() {
            let written = {
                let chunks = self.chunks.make_contiguous();
                // Cancel-safe: a future that is dropped while it is pending has written nothing.
                ready!(pin!(self.stream.write_chunks(chunks)).poll(cx))?
            };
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

    /// Waits until the peer has acknowledged everything, or has stopped reading: then returns its error code. The
    /// stream must be finished.
    pub(crate) fn acknowledged(
        &self,
    ) -> impl Future<Output = Result<Option<VarInt>, StoppedError>> + Send + 'static {
        self.stream.stopped()
    }
}
