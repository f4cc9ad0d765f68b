//! The receiving end of one QUIC stream.

use std::{
    array,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use quinn::{ReadError, RecvStream};

use crate::unit::{Decoder, Malformed, Unit};

/// The maximum number of chunks to read at once. A chunk is the stream data of one packet.
const MAX_CHUNKS: usize = 48;

/// Reads a QUIC stream, and decodes its units.
#[derive(Debug)]
pub(crate) struct StreamReader {
    stream: RecvStream,
    /// Whether this is the first stream of its direction, which alone may carry the `Ready` and `End` units.
    is_first: bool,
    decoder: Decoder,
    /// This stream's share of the connection's total memory for incomplete frames. Only the owner of that total changes
    /// it.
    pub(crate) counted: usize,
}

/// What a successful read of a stream has found.
#[derive(Debug)]
pub(crate) enum ReadOutcome {
    /// More bytes, which are in the reader's decoder.
    Bytes,
    /// The end of the stream.
    End,
}

impl StreamReader {
    pub(crate) fn new(stream: RecvStream, is_first: bool) -> Self {
        Self { stream, is_first, decoder: Decoder::default(), counted: 0 }
    }

    pub(crate) fn is_first(&self) -> bool {
        self.is_first
    }

    /// How many bytes were read and not decoded. Once [`next`](Self::next) has returned `None`, they are the beginning
    /// of an incomplete unit.
    pub(crate) fn buffered(&self) -> usize {
        self.decoder.buffered()
    }

    /// Returns an upper bound on the memory that the reader's buffer keeps alive, in bytes.
    pub(crate) fn allocated(&self) -> usize {
        self.decoder.allocated()
    }

    /// Moves an incomplete unit into a buffer of exactly its size, so that the old buffer can be freed.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.decoder.shrink_to_fit();
    }

    /// Takes the next unit out of what was read.
    pub(crate) fn next(&mut self) -> Result<Option<Unit>, Malformed> {
        match self.decoder.next()? {
            Some(Unit::Ready | Unit::End(_)) if !self.is_first => {
                Err(Malformed("a unit of the first stream came on another one"))
            }
            Some(unit) => Ok(Some(unit)),
            None => {
                // The stream may stay idle for long, and a connection can have many such streams.
                self.decoder.release_if_empty();
                Ok(None)
            }
        }
    }

    /// Copies the bytes that have arrived into the decoder.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<ReadOutcome, ReadError>> {
        let mut chunks: [Bytes; MAX_CHUNKS] = array::from_fn(|_| Bytes::new());
        // Each poll can use a new future, because one that is dropped while it is pending has read nothing.
        let read = ready!(pin!(self.stream.read_chunks(&mut chunks)).poll(cx))?;
        let Some(count) = read else {
            return Poll::Ready(Ok(ReadOutcome::End));
        };

        for chunk in &chunks[..count] {
            self.decoder.push(chunk);
        }
        Poll::Ready(Ok(ReadOutcome::Bytes))
    }
}

/// A future that reads once from a stream, and returns the stream with the result. It owns the stream meanwhile, so
/// that the reads of all streams can wait in one set.
#[derive(Debug)]
pub(crate) struct PendingRead(Option<StreamReader>);

impl PendingRead {
    pub(crate) fn new(stream: StreamReader) -> Self {
        Self(Some(stream))
    }
}

impl Future for PendingRead {
    type Output = (StreamReader, Result<ReadOutcome, ReadError>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // The stream is missing only after the future has completed.
        let Some(stream) = &mut self.0 else {
            return Poll::Pending;
        };
        let read = ready!(stream.poll_read(cx));

        match self.0.take() {
            Some(stream) => Poll::Ready((stream, read)),
            None => Poll::Pending,
        }
    }
}
