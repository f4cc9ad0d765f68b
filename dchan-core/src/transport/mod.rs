//! The interface that a network transport implements. Logic that is common to all transports lives in the core.
//!
//! `docs/contract.md` lists the numbered rules, and the conformance suite checks each of them.

pub(crate) mod any_host;
mod byte_stream;
mod error;
mod expiry;
mod frame;
mod reach;
mod resolver;
mod retry;
#[cfg(unix)]
mod socket_dir;
mod socket_listener;

use std::{fmt::Debug, future::Future, net::IpAddr, pin::Pin};

use async_trait::async_trait;
use bytes::Bytes;

use crate::Addr;

pub use error::{ErrorKind, TransportError};
pub use expiry::{Expiries, Expiry};
pub use frame::{Frame, FrameBatch};
pub(crate) use resolver::RESOLVER;
pub use retry::SocketRetry;
#[cfg(unix)]
pub use socket_dir::SocketDir;
pub use socket_listener::SocketListener;

/// Carries frames between two processes.
///
/// The contract in one sentence: *the frames of one lane arrive in order, intact and at most once, or the connection is
/// reported as broken.* A lane is the stream from one sending node to one receiver, and there is no ordering between
/// lanes. The core handles everything else: the handshake, flow control, retries, reconnection and limits.
///
/// A transport over a stream of bytes only listens and dials: see [`Connection::from_byte_stream`] and [`SocketListener`].
/// On Unix, `SocketDir` binds and connects Unix sockets for it.
#[async_trait]
pub trait Transport: Debug + Send + Sync + 'static {
    /// Returns the name of the transport.
    ///
    /// Peers compare the names during the handshake, so that nodes with different transports get a clear error.
    fn name(&self) -> &'static str;

    /// Starts listening on `at`. With port 0, [`Listener::local_addr`] returns the assigned port.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes the socket.
    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError>;

    /// Connects to a listener.
    ///
    /// While the listener's backlog is full, which a Unix socket reports as `WouldBlock`, the implementation must keep
    /// trying. The core applies the timeout.
    ///
    /// # Errors
    ///
    /// An error must never have the kind [`ErrorKind::Broken`], because no connection was established. If no process
    /// listens, it must satisfy [`TransportError::is_port_closed`], by which nodes recognise a killed process.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the attempt and closes the socket.
    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError>;

    /// Returns when the certificates of the transport expire, or `None` if it has none, which is the default.
    ///
    /// The node calls this every few seconds, and warns of an expiry in its log, its metrics and the overview. A transport
    /// that uses the type `Tls` returns its `expiries`.
    fn certificate_expiries(&self) -> Option<Expiries> {
        None
    }
}

/// Accepts incoming connections. Dropping the listener stops listening, but does not affect accepted connections.
#[async_trait]
pub trait Listener: Debug + Send + 'static {
    /// Returns the listen address, with the assigned port if port 0 was requested.
    fn local_addr(&self) -> Addr;

    /// Waits for the next incoming connection.
    ///
    /// # Errors
    ///
    /// An error means that the listener has failed permanently. Errors that concern a single peer must be returned by
    /// [`Incoming::ready`] instead.
    ///
    /// # Cancel safety
    ///
    /// This method must be cancel safe: dropping the future loses no connection.
    async fn accept(&mut self) -> Result<Incoming, TransportError>;
}

/// An incoming connection that has not completed the transport's own handshake yet.
#[non_exhaustive]
pub struct Incoming {
    /// The address of the peer's socket. If that socket has no address, like the connecting end of a Unix socket, this
    /// is the listener's address.
    pub peer: Addr,
    /// Completes the transport's own handshake, such as the TLS handshake. The core runs this future in a separate task
    /// with a timeout, so that a slow peer does not block others.
    pub ready: Ready,
}

/// The future that completes a transport's own handshake.
pub type Ready = Pin<Box<dyn Future<Output = Result<Connection, TransportError>> + Send>>;

impl Incoming {
    /// Creates an incoming connection. `ready` completes the transport's own handshake, such as the TLS handshake.
    pub fn new(
        peer: Addr,
        ready: impl Future<Output = Result<Connection, TransportError>> + Send + 'static,
    ) -> Self {
        Self { peer, ready: Box::pin(ready) }
    }
}

impl From<Connection> for Incoming {
    /// For a transport without a handshake of its own.
    fn from(connection: Connection) -> Self {
        Self::new(connection.peer.clone(), async { Ok(connection) })
    }
}

impl Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Incoming").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// An established connection, split into a sending and a receiving half. Dropping both halves aborts it.
#[derive(Debug)]
#[non_exhaustive]
pub struct Connection {
    /// The sending half.
    pub sink: Box<dyn FrameSink>,
    /// The receiving half.
    pub stream: Box<dyn FrameStream>,
    /// The address of the peer's socket.
    pub peer: Addr,
    /// The identity of the peer, if the transport has verified it.
    pub identity: Option<Identity>,
}

impl Connection {
    /// Creates a connection without a verified identity.
    pub fn new(sink: impl FrameSink, stream: impl FrameStream, peer: Addr) -> Self {
        Self { sink: Box::new(sink), stream: Box::new(stream), peer, identity: None }
    }

    /// Attaches the peer identity that the transport has verified.
    ///
    /// The core refuses the peer unless the certificate is for the host that the peer advertises, or
    /// [for any host](Identity::is_for_any_host) of this cluster.
    #[must_use]
    pub fn with_identity(mut self, identity: Identity) -> Self {
        self.identity = Some(identity);
        self
    }
}

/// The identity of a peer, as verified by the transport.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The DNS names and IP addresses in the peer's certificate, and its URI if it is
    /// [for any host](Self::is_for_any_host).
    pub names: Vec<String>,
    /// The peer's certificate, DER-encoded.
    pub certificate: Bytes,
}

impl Identity {
    /// Returns whether the certificate names this host.
    ///
    /// DNS names are compared ignoring case, and IP addresses match in any notation. Wildcards are not expanded: a name
    /// with an asterisk only matches itself.
    pub fn is_for(&self, host: &str) -> bool {
        names_are_for(&self.names, host)
    }

    /// Returns whether the certificate is valid for any host of this cluster.
    ///
    /// Such a certificate has the URI `dchan://any-host/CLUSTER` among its subject alternative names.
    pub fn is_for_any_host(&self, cluster: &str) -> bool {
        self.names.contains(&any_host::uri_for(cluster))
    }

    /// Returns whether the certificate is for a viewer of this cluster's dashboard.
    ///
    /// Such a certificate has only the URI `dchan://any-host/viewer/CLUSTER`, so it is for no host of any cluster.
    pub fn is_for_viewer_of(&self, cluster: &str) -> bool {
        self.names.contains(&any_host::uri_for_viewer(cluster))
    }

    /// Returns whether the certificate is for any host of another cluster, and not of this one.
    pub fn is_for_another_cluster(&self, cluster: &str) -> bool {
        let names_a_cluster = self.names.iter().any(|name| any_host::cluster_in(name).is_some());
        names_a_cluster && !self.is_for_any_host(cluster)
    }
}

/// Returns whether one of the names matches this host, by the rules of [`Identity::is_for`].
pub(crate) fn names_are_for(names: &[String], host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(ip) => names.iter().any(|name| name.parse() == Ok(ip)),
        Err(_) => names.iter().any(|name| name.eq_ignore_ascii_case(host)),
    }
}

/// The sending half of a connection. A single task owns it.
#[async_trait]
pub trait FrameSink: Debug + Send + 'static {
    /// Waits until at least one frame can be sent, then removes whole frames from the front of the batch and sends
    /// them.
    ///
    /// Frames of blocked lanes stay in the batch, in order, while frames of other lanes are sent. A call with an empty
    /// batch flushes the sink: afterwards, all frames removed so far are transmitted without any further call.
    ///
    /// A new lane must not wait for the end of another, because a lane lasts as long as its channel. A flushed frame
    /// must not wait for a timer, or for the acknowledgement of a small frame as with Nagle's algorithm.
    ///
    /// If the peer does not read, the method waits without a timeout, because the core detects dead peers. It must not
    /// buffer without bound in the meantime; the socket's buffer is enough.
    ///
    /// # Errors
    ///
    /// Returns an error if the connection is broken. Frames that were removed from a batch may or may not have arrived.
    /// The core then drops both halves.
    ///
    /// # Cancel safety
    ///
    /// This method must be cancel safe: the sink finishes sending any frame that it has removed from the batch, and
    /// frames that remain in the batch have not been sent.
    async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError>;

    /// Returns whether all frames removed from batches will be transmitted without a further call, so that the core can
    /// skip the flush.
    ///
    /// Return `false` if this is not known.
    fn is_flushed(&self) -> bool {
        false
    }

    /// Closes the sending direction gracefully.
    ///
    /// Every frame that was removed from a batch reaches the peer before the peer's stream ends. The caller must keep
    /// the connection's [`FrameStream`] until that has ended too. Dropping it earlier aborts the connection and can
    /// lose frames in flight.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future counts as dropping the sink, so frames may be lost. The connection is aborted once the stream
    /// is dropped too.
    async fn close(self: Box<Self>) -> Result<(), TransportError>;
}

/// The receiving half of a connection. A single task owns it and keeps reading for as long as the connection exists.
#[async_trait]
pub trait FrameStream: Debug + Send + 'static {
    /// Waits for frames and appends them to the batch.
    ///
    /// Returns as soon as at least one frame has arrived or the peer has closed its sending direction.
    ///
    /// # Errors
    ///
    /// Returns an error if the connection is broken, or if the peer sent bytes that are not valid frames
    /// ([`ErrorKind::Protocol`]). The core then drops both halves.
    ///
    /// # Cancel safety
    ///
    /// This method must be cancel safe: dropping the future loses no frame.
    async fn recv(&mut self, batch: &mut FrameBatch) -> Result<Received, TransportError>;
}

/// The result of [`FrameStream::recv`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// At least one frame was appended.
    Frames,
    /// The stream from the peer has ended.
    ///
    /// This does not prove a graceful close; only the core's `Bye` message does. A transport that cannot distinguish a
    /// close from a broken connection can therefore return this value for both.
    End,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_for_its_names_only() {
        let names = ["Node-1.shop", "10.0.0.1", "2001:db8::1", "*.shop"].map(String::from).to_vec();
        let identity = Identity { names, certificate: Bytes::new() };
        for host in ["node-1.shop", "10.0.0.1", "2001:0db8:0::0001"] {
            assert!(identity.is_for(host), "{host}");
        }
        for host in ["node-2.shop", "node-1", "10.0.0.10", "2001:db8::2", "shop", ""] {
            assert!(!identity.is_for(host), "{host}");
        }
    }
}
