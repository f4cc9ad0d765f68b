//! The receiving side of a connection, which decodes the data from HTTP/2 into batches of frames.
//!
//! The connection has no task for its I/O, so h2 gets new data only when the connection is polled. This side does that
//! while it waits, through `poll_if_woken` and `run_until`. To *release* bytes is to tell h2 that they are consumed, so
//! that it lets the peer send as many again.

use std::{fmt, future::poll_fn, mem, sync::Arc, task::Poll};

use async_trait::async_trait;
use bytes::Bytes;
use dchan_core::{Addr, ErrorKind, FrameBatch, FrameStream, Received, TransportError};
use h2::RecvStream;

use crate::{
    codec::{Decoder, MAX_FRAMES},
    connection::Http2Connection,
    error,
};

/// The payload size at which a batch is complete, in bytes.
const BATCH_BYTES: usize = 128 * 1024;
/// The number of received bytes that are released to the peer's flow control window at once. This is a small part of
/// the window, but larger than most messages.
const RELEASE_BYTES: usize = 64 * 1024;

/// Receives frames from the messages of a call.
pub(crate) struct GrpcStream {
    connection: Arc<Http2Connection>,
    incoming: RecvStream,
    decoder: Decoder,
    /// How many received bytes are not returned to the peer's window yet.
    unreleased: usize,
    /// Whether the peer has ended its direction without an error.
    has_ended: bool,
    peer: Addr,
}

impl GrpcStream {
    pub(crate) fn new(connection: Arc<Http2Connection>, incoming: RecvStream, peer: Addr) -> Self {
        let decoder = Decoder::default();
        Self { connection, incoming, decoder, unreleased: 0, has_ended: false, peer }
    }

    /// Waits for the next piece of the stream's data. Returns `None` after the last one.
    async fn receive_bytes(&mut self) -> Option<Result<Bytes, h2::Error>> {
        let mut is_first_poll = true;
        self.connection
            .wait_to_receive(|cx| {
                if !is_first_poll {
                    // The last poll found no data, so any new data has to come from the socket.
                    self.connection.poll_if_woken();
                    return self.incoming.poll_data(cx);
                }
                is_first_poll = false;

                // HTTP/2 may have data from an earlier read of the socket, which saves a poll of the connection.
                let buffered = self.incoming.poll_data(cx);
                if buffered.is_ready() {
                    return buffered;
                }

                let was_woken = self.connection.poll_if_woken();
                if was_woken {
                    self.incoming.poll_data(cx)
                } else {
                    Poll::Pending
                }
            })
            .await
    }

    /// Waits for the trailers. Fails if they say that the call ended with an error, or if it ended within a message.
    async fn receive_end(&mut self) -> Result<(), TransportError> {
        let arrival = poll_fn(|cx| self.incoming.poll_trailers(cx));
        let trailers = self.connection.run_until(arrival).await;
        let trailers = trailers.map_err(|error| self.error(&error))?;

        check_end(&self.decoder, &self.peer)?;

        // A client sends no trailers, so a missing status is a regular end.
        match trailers.as_ref().and_then(tonic::Status::from_header_map) {
            Some(status) if status.code() != tonic::Code::Ok => {
                Err(error::status_error("receive from", &self.peer, status))
            }
            _ => Ok(()),
        }
    }

    /// Buffers received bytes, and periodically releases them to the peer's flow control window.
    fn on_bytes(&mut self, bytes: Bytes) -> Result<(), TransportError> {
        self.unreleased += bytes.len();
        self.decoder.push(bytes);
        if self.unreleased < RELEASE_BYTES {
            return Ok(());
        }

        let count = mem::take(&mut self.unreleased);
        let released = self.incoming.flow_control().release_capacity(count);
        released.map_err(|error| self.error(&error))
    }

    fn error(&self, error: &h2::Error) -> TransportError {
        error::http_error("receive from", &self.peer, error)
    }
}

#[async_trait]
impl FrameStream for GrpcStream {
    async fn recv(&mut self, batch: &mut FrameBatch) -> Result<Received, TransportError> {
        loop {
            // An earlier call may have left whole messages in the decoder, so decoding comes before reading.
            if decode(&mut self.decoder, batch, &self.peer)? {
                return Ok(Received::Frames);
            }
            if self.has_ended {
                return Ok(Received::End);
            }

            match self.receive_bytes().await {
                Some(Ok(bytes)) => self.on_bytes(bytes)?,
                Some(Err(error)) => return Err(self.error(&error)),
                None => {
                    self.receive_end().await?;
                    self.has_ended = true;
                    self.connection.mark_receive_closed();
                }
            }
        }
    }
}

impl fmt::Debug for GrpcStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcStream").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// Adds the frames that have arrived to the batch, a whole message at a time, until it has gained [`BATCH_BYTES`] or
/// [`MAX_FRAMES`] frames. Returns whether it has gained any.
#[inline]
pub(crate) fn decode(
    decoder: &mut Decoder,
    batch: &mut FrameBatch,
    peer: &Addr,
) -> Result<bool, TransportError> {
    let frames_before = batch.len();
    let target_bytes = batch.bytes() + BATCH_BYTES;

    // Empty frames add no bytes, so the number of frames needs a limit of its own.
    while batch.bytes() < target_bytes && batch.len() - frames_before < MAX_FRAMES {
        let has_decoded = decoder.next(batch).map_err(|error| {
            TransportError::new(ErrorKind::Protocol, "receive from", peer).because(error)
        })?;
        if !has_decoded {
            break;
        }
    }
    Ok(batch.len() > frames_before)
}

/// Fails if the peer has ended its direction within a message.
pub(crate) fn check_end(decoder: &Decoder, peer: &Addr) -> Result<(), TransportError> {
    if decoder.is_empty() {
        return Ok(());
    }
    Err(TransportError::new(ErrorKind::Protocol, "receive from", peer)
        .because("the stream ended within a message"))
}
