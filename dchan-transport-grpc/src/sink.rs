//! The sending side of a connection, which encodes batches of frames and hands them to HTTP/2.
//!
//! The connection has no task for its I/O, so the sink does that itself. `poll_after` writes to the socket what its
//! closure has queued, and `poll_if_woken` does the reads and writes that have become possible. A stream's *capacity*
//! is the number of bytes that h2 is ready to take for it.

use std::{
    fmt,
    sync::Arc,
    task::{Context, Poll, ready},
};

use async_trait::async_trait;
use dchan_core::{Addr, ErrorKind, Frame, FrameBatch, FrameSink, TransportError};
use h2::SendStream;
use http::HeaderMap;

use crate::{codec, connection::Http2Connection, error, http2::SEND_BUFFER, rope::Rope};

/// Sends frames as messages of a call.
pub(crate) struct GrpcSink {
    pub(crate) connection: Arc<Http2Connection>,
    pub(crate) outgoing: SendStream<Rope>,
    /// The trailers that end the stream. A server sends its status, and a client sends none.
    pub(crate) trailers: Option<HeaderMap>,
    pub(crate) peer: Addr,
}

impl GrpcSink {
    /// Waits until HTTP/2 accepts more data: it has fewer than [`SEND_BUFFER`] bytes buffered, and the peer's flow
    /// control window is open.
    async fn wait_for_capacity(&mut self) -> Result<(), h2::Error> {
        if self.outgoing.capacity() > 0 {
            return Ok(());
        }

        // HTTP/2 assigns capacity only on request, and the last request may be used up. The new one is granted at once
        // if the window and the buffer allow it.
        self.outgoing.reserve_capacity(SEND_BUFFER);
        if self.outgoing.capacity() > 0 {
            return Ok(());
        }

        // Capacity returns when the connection writes what is buffered, or reads a window update from the peer.
        self.connection
            .wait_to_send(|cx| {
                self.connection.poll_if_woken();
                poll_capacity(&mut self.outgoing, cx)
            })
            .await
    }

    fn error(&self, operation: &'static str, error: &h2::Error) -> TransportError {
        error::http_error(operation, &self.peer, error)
    }
}

#[async_trait]
impl FrameSink for GrpcSink {
    async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
        if batch.iter().any(|frame| frame.payload.len() > Frame::MAX) {
            return Err(TransportError::new(ErrorKind::Protocol, "send to", &self.peer));
        }
        if batch.is_empty() {
            return Ok(());
        }

        // This is the only wait. No frame leaves the batch before it, so the method is cancel safe.
        self.wait_for_capacity().await.map_err(|error| self.error("send to", &error))?;

        let sent = self.connection.poll_after(|| {
            let sent = send_messages(&mut self.outgoing, batch);
            if self.connection.is_pooled() {
                // Unused capacity is a part of the connection's window, which the other calls need.
                self.outgoing.reserve_capacity(0);
            }
            sent
        });
        sent.map_err(|error| self.error("send to", &error))
    }

    /// Always true, because the tasks that poll the connection write whatever HTTP/2 has accepted.
    fn is_flushed(&self) -> bool {
        true
    }

    async fn close(mut self: Box<Self>) -> Result<(), TransportError> {
        let trailers = self.trailers.take();
        let outgoing = &mut self.outgoing;
        let closed = self.connection.poll_after(|| match trailers {
            Some(trailers) => outgoing.send_trailers(trailers),
            // A client ends its direction with an empty DATA frame that has the flag END_STREAM.
            None => outgoing.send_data(Rope::default(), true),
        });
        closed.map_err(|error| self.error("close to", &error))?;

        self.connection.mark_send_closed();
        Ok(())
    }
}

impl fmt::Debug for GrpcSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcSink").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// Ready when the stream has capacity for at least one byte, or has failed.
fn poll_capacity(
    outgoing: &mut SendStream<Rope>,
    cx: &mut Context<'_>,
) -> Poll<Result<(), h2::Error>> {
    loop {
        match ready!(outgoing.poll_capacity(cx)) {
            Some(Ok(_)) if outgoing.capacity() > 0 => return Poll::Ready(Ok(())),
            // The capacity is gone again. The next poll registers this task for more.
            Some(Ok(_)) => {}
            Some(Err(error)) => return Poll::Ready(Err(error)),
            None => return Poll::Ready(Err(h2::Reason::STREAM_CLOSED.into())),
        }
    }
}

/// Hands messages to HTTP/2 until the batch is empty or the stream has no capacity left. The last message may exceed
/// the capacity. HTTP/2 buffers the excess.
fn send_messages(outgoing: &mut SendStream<Rope>, batch: &mut FrameBatch) -> Result<(), h2::Error> {
    loop {
        let message = codec::encode(batch);
        outgoing.send_data(message, false)?;

        if batch.is_empty() || outgoing.capacity() == 0 {
            return Ok(());
        }
    }
}
