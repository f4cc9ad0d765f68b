//! The receiving side of a dialled connection whose response had not arrived when the dial returned.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use dchan_core::{Addr, ErrorKind, FrameBatch, FrameStream, Received, TransportError};
use h2::client::ResponseFuture;

use crate::{call::check_response, connection::Http2Connection, stream::GrpcStream};

/// Waits for the headers of the response, and then receives as a [`GrpcStream`] does.
pub(crate) struct LateStream {
    connection: Arc<Http2Connection>,
    state: State,
    peer: Addr,
}

enum State {
    Awaited(ResponseFuture),
    Open(GrpcStream),
    Failed,
}

impl LateStream {
    pub(crate) fn new(
        connection: Arc<Http2Connection>,
        response: ResponseFuture,
        peer: Addr,
    ) -> Self {
        Self { connection, state: State::Awaited(response), peer }
    }
}

#[async_trait]
impl FrameStream for LateStream {
    async fn recv(&mut self, batch: &mut FrameBatch) -> Result<Received, TransportError> {
        if let State::Awaited(response) = &mut self.state {
            let response = self.connection.run_until(response).await;
            self.state = State::Failed;

            let incoming = check_response(response, &self.peer)?;
            let stream = GrpcStream::new(self.connection.clone(), incoming, self.peer.clone());
            self.state = State::Open(stream);
        }

        match &mut self.state {
            State::Open(stream) => stream.recv(batch).await,
            _ => Err(TransportError::new(ErrorKind::Broken, "receive from", &self.peer)),
        }
    }
}

impl fmt::Debug for LateStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LateStream").field("peer", &self.peer).finish_non_exhaustive()
    }
}
