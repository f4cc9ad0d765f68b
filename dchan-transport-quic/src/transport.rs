//! The public type of this crate, which holds the certificates and the sockets that its connections share.

use std::sync::Arc;

use async_trait::async_trait;
use dchan_core::{Addr, Connection, Expiries, Listener, Transport, TransportError, tls::Tls};

use crate::{dial, listen, security::Security, socket::Sockets};

/// A transport that carries frames over QUIC, with one connection for each pair of nodes.
///
/// Each side can have 1,024 streams open at a time. Further lanes share one overflow stream, on which they can block
/// each other.
///
/// # Memory
///
/// Worst-case memory is about 60 MiB per connection: 12 MiB of received data that the node has not read, 32 MiB of
/// incomplete frames across all streams, and 16 MiB of outgoing data. If the node keeps reading and the peer completes
/// its frames, a connection uses a small fraction of this.
///
/// # Closing connections
///
/// A closed connection drains (RFC 9000, section 10.2): its socket and its task remain for three more probe timeouts.
/// That takes less than a second, or up to 3 s if the connection was closed before its round-trip time was measured.
/// The idle timeout closes a connection whose peer has been silent for 12 s.
///
/// # Addresses
///
/// The transport dials all peers from one IPv4 socket and one IPv6 socket. Each socket is closed after its last
/// connection.
///
/// Accepted connections keep using the listener's socket after the listener is dropped. This transport can listen on
/// the same address again immediately, but other transports and processes can do so only after those connections have
/// ended. If an address is in use, the transport retries for one second, to let closing connections finish.
#[derive(Clone, Debug, Default)]
pub struct QuicTransport {
    security: Security,
    sockets: Arc<Sockets>,
}

impl QuicTransport {
    /// Creates a transport without certificates, which listens on and dials only loopback addresses. QUIC always
    /// encrypts, so the transport uses a generated key, but peers are not authenticated.
    pub fn new() -> Self {
        Self::default()
    }

    /// Enables mutual TLS. Both sides must present a certificate from the same certificate authority.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.security.set_tls(tls);
        self
    }

    /// Allows any address without certificates. Any machine that can reach the node, or is on the network path to it,
    /// can then read and send everything. This has no effect if certificates are set.
    #[must_use]
    pub fn insecure(mut self) -> Self {
        self.security.set_insecure();
        self
    }

    /// Returns the current number of dialled and accepted connections, including those that are being established or
    /// closed. The operating system cannot report this number, because many connections share one socket.
    pub fn connections(&self) -> usize {
        self.sockets.connections()
    }
}

#[async_trait]
impl Transport for QuicTransport {
    fn name(&self) -> &'static str {
        "quic"
    }

    fn certificate_expiries(&self) -> Option<Expiries> {
        self.security.tls().map(Tls::expiries)
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        listen::listen(at, &self.sockets, self.security.clone()).await
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        // A connection that breaks before it is established is reported as `Unreachable`.
        dial::dial(to, &self.sockets, &self.security)
            .await
            .map_err(TransportError::before_it_stood)
    }
}
