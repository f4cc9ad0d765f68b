//! The sending side of a mounted connection, and the body of the response through which the server takes its messages.

use std::{
    future::pending,
    pin::Pin,
    task::{Context, Poll, ready},
};

use async_trait::async_trait;
use bytes::Bytes;
use dchan_core::{Addr, ErrorKind, Frame, FrameBatch, FrameSink, TransportError};
use futures::{FutureExt, future::BoxFuture};
use tokio::sync::{mpsc, watch};
use tonic::Status;

use crate::{
    call::{first_message, ok_trailers},
    codec,
};

/// The data or the trailers of a response.
pub(super) type BodyFrame = http_body::Frame<Bytes>;

/// Sends frames as messages of the response.
#[derive(Debug)]
pub(super) struct MountedSink {
    pub(super) body: mpsc::Sender<BodyFrame>,
    pub(super) peer: Addr,
}

impl MountedSink {
    /// Waits until the server has taken the previous message. Fails if it has dropped the response.
    async fn reserve(
        &self,
        operation: &'static str,
    ) -> Result<mpsc::Permit<'_, BodyFrame>, TransportError> {
        let reserved = self.body.reserve().await;
        reserved.map_err(|_closed| TransportError::new(ErrorKind::Broken, operation, &self.peer))
    }
}

#[async_trait]
impl FrameSink for MountedSink {
    async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
        if batch.iter().any(|frame| frame.payload.len() > Frame::MAX) {
            return Err(TransportError::new(ErrorKind::Protocol, "send to", &self.peer));
        }
        if batch.is_empty() {
            return Ok(());
        }

        // This is the only wait. No frame leaves the batch before it, so the method is cancel safe.
        let permit = self.reserve("send to").await?;
        // hyper would make an HTTP/2 frame of each piece, so they are copied together.
        permit.send(BodyFrame::data(codec::encode(batch).into_bytes()));
        Ok(())
    }

    /// Always true, because the server's task writes whatever is queued.
    fn is_flushed(&self) -> bool {
        true
    }

    async fn close(self: Box<Self>) -> Result<(), TransportError> {
        self.reserve("close to").await?.send(BodyFrame::trailers(ok_trailers()));
        Ok(())
    }
}

/// The body of a response. It ends with the trailers, or with an error, for which the server resets the call.
pub(super) struct ResponseBody {
    first: Option<Bytes>,
    frames: mpsc::Receiver<BodyFrame>,
    /// Ready when the listener has found that the server is stopping.
    cut: BoxFuture<'static, ()>,
    has_ended: bool,
}

impl ResponseBody {
    pub(super) fn new(frames: mpsc::Receiver<BodyFrame>, mut cut: watch::Receiver<()>) -> Self {
        let cut = async move {
            // A connection outlives its listener.
            if cut.changed().await.is_err() {
                pending().await
            }
        };
        Self {
            first: Some(first_message().into_bytes()),
            frames,
            cut: cut.boxed(),
            has_ended: false,
        }
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<BodyFrame, Status>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(BodyFrame::data(first))));
        }

        let next = match self.cut.poll_unpin(cx) {
            Poll::Ready(()) => None,
            Poll::Pending => ready!(self.frames.poll_recv(cx)),
        };
        self.has_ended = !next.as_ref().is_some_and(BodyFrame::is_data);
        Poll::Ready(Some(
            next.ok_or_else(|| Status::cancelled("the node has dropped the connection")),
        ))
    }
}
