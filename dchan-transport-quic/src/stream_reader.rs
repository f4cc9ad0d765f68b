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
    /// What [`update_allocated`](Self::update_allocated) last returned.
    allocated: usize,
}

impl StreamReader {
    pub(crate) fn new(stream: RecvStream, is_first: bool) -> Self {
        Self { stream, is_first, decoder: Decoder::default(), allocated: 0 }
    }

    pub(crate) fn is_first(&self) -> bool {
        self.is_first
    }

    /// How many bytes were read and not decoded. Once [`next`](Self::next) has returned `None`, they are the beginning
    /// of an incomplete unit.
    pub(crate) fn buffered(&self) -> usize {
        self.decoder.buffered()
    }

    /// Returns how many bytes the buffer took at the last call, and how many it takes now.
    pub(crate) fn update_allocated(&mut self) -> (usize, usize) {
        let before = std::mem::replace(&mut self.allocated, self.decoder.allocated());
        (before, self.allocated)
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
                self.decoder.release_if_empty();
                Ok(None)
            }
        }
    }

    /// Reads what has arrived. Ready with `false` at the end of the stream.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, ReadError>> {
        let mut chunks: [Bytes; MAX_CHUNKS] = array::from_fn(|_| Bytes::new());
        // Cancel-safe: a future that is dropped while it is pending has read nothing.
        let read = ready!(pin!(self.stream.read_chunks(&mut chunks)).poll(cx))?;
        let Some(read) = read else {
            return Poll::Ready(Ok(false));
        };
        chunks[..read].iter().for_each(|chunk| self.decoder.push(chunk));
        Poll::Ready(Ok(true))
    }
}

/// Reads once from a stream, and returns the stream with the result: `false` at its end.
#[derive(Debug)]
pub(crate) struct PendingRead(Option<StreamReader>);

impl PendingRead {
    pub(crate) fn new(stream: StreamReader) -> Self {
        Self(Some(stream))
    }
}

impl Future for PendingRead {
    type Output = (StreamReader, Result<bool, ReadError>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(stream) = &mut self.0 else {
            return Poll::Pending;
        };
        let read = ready!(stream.poll_read(cx));
        self.0.take().map_or(Poll::Pending, |stream| Poll::Ready((stream, read)))
    }
}
