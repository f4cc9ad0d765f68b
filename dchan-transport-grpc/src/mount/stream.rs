//! The receiving side of a mounted connection, which decodes the body of the request.

use std::{future::poll_fn, pin::Pin};

use async_trait::async_trait;
use dchan_core::{Addr, ErrorKind, FrameBatch, FrameStream, Received, TransportError};
use http_body::Body as _;
use tokio::sync::mpsc;
use tonic::body::Body;

use super::sink::BodyFrame;
use crate::{
    codec::Decoder,
    stream::{check_end, decode},
};

/// Receives frames from the messages of the request.
#[derive(Debug)]
pub(super) struct MountedStream {
    body: Body,
    decoder: Decoder,
    /// Whether the peer has ended its direction without an error.
    has_ended: bool,
    /// Keeps the response open, because a connection is only aborted when both of its halves are dropped.
    _response: mpsc::Sender<BodyFrame>,
    peer: Addr,
}

impl MountedStream {
    pub(super) fn new(body: Body, response: mpsc::Sender<BodyFrame>, peer: Addr) -> Self {
        Self { body, decoder: Decoder::default(), has_ended: false, _response: response, peer }
    }
}

#[async_trait]
impl FrameStream for MountedStream {
    async fn recv(&mut self, batch: &mut FrameBatch) -> Result<Received, TransportError> {
        loop {
            if decode(&mut self.decoder, batch, &self.peer)? {
                return Ok(Received::Frames);
            }
            if self.has_ended {
                return Ok(Received::End);
            }

            match poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await {
                Some(Ok(frame)) => {
                    // The trailers of a client have no meaning in gRPC.
                    if let Ok(piece) = frame.into_data() {
                        self.decoder.push(piece);
                    }
                }
                Some(Err(status)) => {
                    return Err(TransportError::new(ErrorKind::Broken, "receive from", &self.peer)
                        .because(status));
                }
                None => {
                    check_end(&self.decoder, &self.peer)?;
                    self.has_ended = true;
                }
            }
        }
    }
}
