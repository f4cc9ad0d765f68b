//! An example transport built from unary gRPC calls, for networks that offer only request/reply.
//!
//! Calls have no order relative to each other: HTTP/2 gives each call its own stream, and a server handles them in any
//! order. A transport that made one call per frame, each from its own task, would reorder frames under load. This
//! transport therefore keeps only one call in flight in each direction of a connection:
//!
//! - `Open` is the first call. Its response confirms that the listener has accepted the connection.
//! - `Push` carries frames from the dialling side. The response is sent once there is buffer capacity for more frames,
//!   which provides backpressure.
//! - `Pull` fetches frames from the listening side, which cannot make calls itself. The response is sent as soon as
//!   frames are available (long polling).
//!
//! Messages have sequence numbers, so that a peer that violates this order is detected. A failed call is not retried,
//! because it may already have taken effect. It breaks the connection instead, and core resumes on a new connection
//! after the last frame that arrived.
//!
//! All calls of a connection share one HTTP/2 connection, which closes with it. This design costs a round trip for each
//! gRPC message. [`GrpcTransport`] avoids that by using a single stream.
//!
//! [`GrpcTransport`]: https://docs.rs/dchan-transport-grpc

mod accepted;
mod arrivals;
mod dialled;
mod message;
mod tasks;
mod tcp;

use async_trait::async_trait;
use dchan_core::{Addr, Connection, ErrorKind, Incoming, Listener, Transport, TransportError};
use http::uri::PathAndQuery;
use tokio::net::TcpListener;
use tonic::{Code, Status};

const OPEN: PathAndQuery = PathAndQuery::from_static("/dchan.unary.Link/Open");
const PUSH: PathAndQuery = PathAndQuery::from_static("/dchan.unary.Link/Push");
const PULL: PathAndQuery = PathAndQuery::from_static("/dchan.unary.Link/Pull");

/// Carries frames in unary gRPC calls, without encryption.
#[derive(Clone, Copy, Debug, Default)]
pub struct UnaryTransport;

#[async_trait]
impl Transport for UnaryTransport {
    fn name(&self) -> &'static str {
        "unary"
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        let (listener, local) = tcp::listen(at).await?;
        Ok(Box::new(Accepting { listener, local }))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        dialled::dial(to).await
    }
}

#[derive(Debug)]
struct Accepting {
    listener: TcpListener,
    local: Addr,
}

#[async_trait]
impl Listener for Accepting {
    fn local_addr(&self) -> Addr {
        self.local.clone()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        let (socket, peer) = tcp::accept(&self.listener, &self.local).await?;
        Ok(Incoming::new(peer.clone(), accepted::serve(socket, peer)))
    }
}

/// What the status of a call says about its connection.
fn failed(operation: &'static str, peer: &Addr, status: Status) -> TransportError {
    let kind = match status.code() {
        Code::InvalidArgument | Code::OutOfRange => ErrorKind::Protocol,
        _ => ErrorKind::Broken,
    };
    TransportError::new(kind, operation, peer).because(status)
}
