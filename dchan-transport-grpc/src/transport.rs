//! The public type of this crate, which checks that an address is allowed and then dials it or listens at it.

use async_trait::async_trait;
use dchan_core::{
    Addr, Connection, ErrorKind, Expiries, Listener, Transport, TransportError, tls::Tls,
};

use crate::{dial, listen};

/// A transport that carries frames over gRPC, with one bidirectional streaming call for each pair of nodes.
///
/// # Memory
///
/// Worst-case memory is about 25 MiB per connection:
///
/// - 4 MiB if the peer fills the flow control window while the node is not reading;
/// - 20 MiB of HTTP/2 overhead if all of that data consists of tiny messages;
/// - one partly received message.
///
/// A node that keeps reading uses a small fraction of this. Outgoing frames are not copied: HTTP/2 references at most
/// 512 KiB of buffers that the node retains anyway.
#[derive(Clone, Debug, Default)]
pub struct GrpcTransport {
    pub(crate) tls: Option<Tls>,
    pub(crate) insecure: bool,
}

impl GrpcTransport {
    /// Creates a transport without certificates. It sends plain text, and listens on and dials only loopback addresses.
    pub fn new() -> Self {
        Self::default()
    }

    /// Enables mutual TLS. Both sides must present a certificate from the same certificate authority.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Allows plain text on any address. Any machine that can reach the node, or is on the network path to it, can then
    /// read and send everything. A mounted node then admits every client of its server. This has no effect if
    /// certificates are set.
    #[must_use]
    pub fn insecure(mut self) -> Self {
        self.insecure = true;
        self
    }
}

#[async_trait]
impl Transport for GrpcTransport {
    fn name(&self) -> &'static str {
        "grpc"
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        self.check_allowed("listen at", at)?;
        listen::listen(at, self.tls.clone()).await
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        self.check_allowed("dial", to)?;
        // A connection that breaks before it is established is reported as `Unreachable`.
        dial::dial(to, self.tls.as_ref()).await.map_err(TransportError::before_it_stood)
    }

    fn certificate_expiries(&self) -> Option<Expiries> {
        self.tls.as_ref().map(Tls::expiries)
    }
}

impl GrpcTransport {
    /// Refuses addresses other than loopback, unless TLS is enabled or the transport is insecure.
    fn check_allowed(&self, operation: &'static str, addr: &Addr) -> Result<(), TransportError> {
        if self.tls.is_some() || self.insecure || addr.is_loopback() {
            return Ok(());
        }
        Err(TransportError::new(ErrorKind::Refused, operation, addr).because(
            "plain text is for loopback addresses: give GrpcTransport::tls() the cluster's authority \
             and a certificate for this node, or allow plain text with GrpcTransport::insecure()",
        ))
    }
}
