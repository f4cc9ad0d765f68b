//! Internal requests between nodes, which share the connections used for messages. Raft uses them.
//!
//! [`Requests`] is a handle to a bounded queue. The node serves this queue over its connections; a test can serve it in
//! any other way.

use std::time::Duration;

use bytes::Bytes;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

use crate::{Addr, Boot, ClusterId, ErrorKind, Incarnation, NodeId};

/// A handle that a membership uses to send requests to other nodes. Cloning it is cheap.
#[derive(Clone, Debug)]
pub struct Requests {
    calls: mpsc::Sender<Call>,
}

/// The information that a peer sent about itself in its handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// The peer's node id.
    pub id: NodeId,
    /// The id of the peer's process.
    pub boot: Boot,
    /// The peer's incarnation number.
    pub incarnation: Incarnation,
    /// The peer's advertised address.
    pub addr: Addr,
    /// The id of the peer's cluster, if the peer knows it.
    pub cluster: Option<ClusterId>,
}

/// An operation that the node performs on behalf of its membership.
#[derive(Debug)]
pub enum Call {
    /// Identifies the node at an address.
    Identify(Identify),
    /// Sends a request to a node.
    Ask(Ask),
}

/// A request to identify the node at an address.
#[derive(Debug)]
pub struct Identify {
    /// The address to connect to.
    pub at: Addr,
    /// The time at which the caller stops waiting.
    pub deadline: Instant,
    /// Receives the result.
    pub reply: oneshot::Sender<Result<PeerInfo, RequestError>>,
}

/// A request to another node.
#[derive(Debug)]
pub struct Ask {
    /// The node that must answer.
    pub to: NodeId,
    /// The address to connect to if there is no connection to the node yet.
    pub at: Addr,
    /// The payload of the request.
    pub body: Bytes,
    /// The time at which the caller stops waiting.
    pub deadline: Instant,
    /// Receives the reply.
    pub reply: oneshot::Sender<Result<Bytes, RequestError>>,
}

/// An incoming request from another node.
#[derive(Debug)]
pub struct Question {
    /// The requesting node.
    pub from: NodeId,
    /// The payload of the request.
    pub body: Bytes,
    /// Sends the reply. Dropping it tells the requesting node that there will be no reply.
    pub reply: oneshot::Sender<Bytes>,
}

/// The error returned when a request gets no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// No connection could be established in time. The request was not sent.
    #[error("cannot reach {at}: {kind}: {reason}")]
    Unreachable {
        /// The address of the node.
        at: Addr,
        /// The kind of failure.
        kind: ErrorKind,
        /// The description of the failure.
        reason: String,
    },
    /// The request timed out. The other node may have received it.
    #[error("no response in time")]
    TimedOut,
    /// The connection closed before the reply arrived. The other node may have received the request.
    #[error("the connection ended before the response arrived")]
    Broken,
    /// The other node rejected the request because it has too many pending requests.
    #[error("the other node has too many open requests")]
    Busy,
    /// The request or its reply is larger than [`Requests::MAX`].
    #[error("a request or response of {len} bytes: expected at most {}", Requests::MAX)]
    TooLarge {
        /// The length of the request or reply in bytes.
        len: usize,
    },
    /// This node is shutting down.
    #[error("this node has stopped")]
    Stopped,
}

impl Requests {
    /// The maximum size of a request or reply in bytes.
    pub const MAX: usize = 4 << 20;

    /// Creates a handle and the receiving end of its queue, which holds up to `queue` calls.
    ///
    /// The node, or a test that stands in for it, receives the calls and replies to each one.
    pub fn channel(queue: usize) -> (Self, mpsc::Receiver<Call>) {
        let (calls, served) = mpsc::channel(queue);
        (Self { calls }, served)
    }

    /// Returns the identity of the node at an address, and connects to it if necessary. Times out after `within`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The connection may still be established after the future is dropped.
    pub async fn identify(&self, at: &Addr, within: Duration) -> Result<PeerInfo, RequestError> {
        let at = at.clone();
        self.call(within, |deadline, reply| Call::Identify(Identify { at, deadline, reply }))
            .await
    }

    /// Sends a request to the node `to`, and waits up to `within` for the reply.
    ///
    /// `at` is the address to connect to if there is no connection to the node yet.
    ///
    /// # Errors
    ///
    /// Returns a [`RequestError`] if there is no reply. After [`RequestError::TimedOut`] or [`RequestError::Broken`],
    /// the other node may have received the request, so retry only if the request is idempotent.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future discards the reply. The other node may have received the request.
    pub async fn ask(
        &self,
        to: NodeId,
        at: &Addr,
        body: Bytes,
        within: Duration,
    ) -> Result<Bytes, RequestError> {
        if body.len() > Self::MAX {
            return Err(RequestError::TooLarge { len: body.len() });
        }

        let at = at.clone();
        self.call(within, |deadline, reply| Call::Ask(Ask { to, at, body, deadline, reply }))
            .await
    }

    /// Queues a call for this node to make over its connections, and waits up to `within` for the result.
    async fn call<T>(
        &self,
        within: Duration,
        make_call: impl FnOnce(Instant, oneshot::Sender<Result<T, RequestError>>) -> Call,
    ) -> Result<T, RequestError> {
        let deadline = Instant::now() + within;
        let (reply, answer) = oneshot::channel();

        // The deadline also covers the wait for space in the queue. If either channel closes, the node has stopped.
        let asked = async {
            let call = make_call(deadline, reply);
            self.calls.send(call).await.map_err(|_| RequestError::Stopped)?;
            answer.await.map_err(|_| RequestError::Stopped)?
        };
        timeout_at(deadline, asked).await.map_err(|_| RequestError::TimedOut)?
    }
}
