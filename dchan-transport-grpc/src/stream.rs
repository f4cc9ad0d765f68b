use std::{
    fmt,
    future::poll_fn,
    mem,
    sync::Arc,
    task::{Context, Poll},
};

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
    has_ended: bool,
    peer: Addr,
}

impl GrpcStream {
    pub(crate) fn new(connection: Arc<Http2Connection>, incoming: RecvStream, peer: Addr) -> Self {
        let decoder = Decoder::default();
        Self { connection, incoming, decoder, unreleased: 0, has_ended: false, peer }
    }

    /// Waits for bytes. `None` at the end of the stream's data.
    async fn receive_bytes(&mut self) -> Option<Result<Bytes, h2::Error>> {
        let (connection, incoming) = (&self.connection, &mut self.incoming);
        let mut has_polled = false;
        let poll_data = |cx: &mut Context<'_>| {
            // The first poll takes the data that HTTP/2 has buffered. A later poll follows a wake-up, so there was
            // none.
            let is_woken = mem::replace(&mut has_polled, true);
            if is_woken {
                connection.poll_if_woken();
            }
            match incoming.poll_data(cx) {
                Poll::Pending if !is_woken && connection.poll_if_woken() => incoming.poll_data(cx),
                polled => polled,
            }
        };
        connection.wait_to_receive(poll_data).await
    }

    /// Waits for the trailers. Fails if they say that the call ended with an error, or if it ended within a message.
    async fn receive_end(&mut self) -> Result<(), TransportError> {
        let (connection, incoming) = (&self.connection, &mut self.incoming);
        let trailers = connection.run_until(poll_fn(|cx| incoming.poll_trailers(cx))).await;
        let trailers = trailers.map_err(|error| self.error(&error))?;
        if !self.decoder.is_empty() {
            return Err(TransportError::new(ErrorKind::Protocol, "receive from", &self.peer)
                .because("the stream ended within a message"));
        }
        match trailers.as_ref().and_then(tonic::Status::from_header_map) {
            Some(status) if status.code() != tonic::Code::Ok => {
                Err(error::status_error("receive from", &self.peer, status))
            }
            _ => Ok(()),
        }
    }

    /// Adds the frames that have arrived to the batch, a whole message at a time, until it holds at least `enough`
    /// bytes or [`MAX_FRAMES`] more frames.
    fn decode(&mut self, batch: &mut FrameBatch, enough: usize) -> Result<(), TransportError> {
        let before = batch.len();
        while batch.bytes() < enough && batch.len() - before < MAX_FRAMES {
            let found = self.decoder.next(batch).map_err(|error| {
                TransportError::new(ErrorKind::Protocol, "receive from", &self.peer).because(error)
            })?;
            if !found {
                break;
            }
        }
        Ok(())
    }

    /// Buffers received bytes, and periodically releases them to the peer's flow control window.
    fn on_bytes(&mut self, bytes: Bytes) -> Result<(), TransportError> {
        self.unreleased += bytes.len();
        self.decoder.push(bytes);
        if self.unreleased < RELEASE_BYTES {
            return Ok(());
        }
        let released = mem::take(&mut self.unreleased);
        let released = self.incoming.flow_control().release_capacity(released);
        released.map_err(|error| self.error(&error))
    }

    fn error(&self, error: &h2::Error) -> TransportError {
        error::http_error("receive from", &self.peer, error)
    }
}

#[async_trait]
impl FrameStream for GrpcStream {
    async fn recv(&mut self, batch: &mut FrameBatch) -> Result<Received, TransportError> {
        let (before, enough) = (batch.len(), batch.bytes() + BATCH_BYTES);
        loop {
            self.decode(batch, enough)?;
            if batch.len() > before {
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
