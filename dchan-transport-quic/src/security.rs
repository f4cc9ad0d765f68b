//! The TLS configuration: mutual TLS with the node's certificates, or unauthenticated encryption with a generated one.

use std::sync::{Arc, OnceLock};

use dchan_core::{
    Addr, ErrorKind, Identity, TransportError,
    tls::{ThrowAway, Tls, identity_of},
};
use quinn::{
    ClientConfig, ServerConfig,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use rustls::pki_types::CertificateDer;

use crate::tuning;

/// The application protocol in the TLS handshake (ALPN). Both sides must offer the same.
const ALPN_PROTOCOL: &[u8] = b"dchan-quic/1";
/// The maximum number of clients that can wait for the listener to accept them.
const MAX_INCOMING: usize = 1024;
/// The number of bytes that are buffered for waiting clients: for each client, and in total.
const INCOMING_BUFFER: u64 = 16 << 10;
const INCOMING_BUFFER_TOTAL: u64 = 4 << 20;

/// The transport's certificates, or its settings for running without them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Security {
    tls: Option<Tls>,
    /// A generated certificate that is used if `tls` is not set, because QUIC requires one. Created on first use.
    throw_away: Arc<OnceLock<ThrowAway>>,
    insecure: bool,
}

impl Security {
    pub(crate) fn set_tls(&mut self, tls: Tls) {
        self.tls = Some(tls);
    }

    /// Allows addresses other than loopback without certificates. With certificates this has no effect.
    pub(crate) fn set_insecure(&mut self) {
        self.insecure = true;
    }

    /// The configuration of a connection that this node dials. The address must be [allowed](Self::check_allowed).
    pub(crate) fn client_config(
        &self,
        operation: &'static str,
        to: &Addr,
    ) -> Result<ClientConfig, TransportError> {
        let config = match &self.tls {
            Some(tls) => tls.client(ALPN_PROTOCOL),
            None => self.throw_away(operation, to)?.client(ALPN_PROTOCOL),
        };
        let config = QuicClientConfig::try_from(config).map_err(refused_error(operation, to))?;
        let mut config = ClientConfig::new(Arc::new(config));
        config.transport_config(tuning::config());
        Ok(config)
    }

    /// Returns the configuration for an accepted connection. It is built for each connection, because certificates can
    /// be rotated.
    pub(crate) fn server_config(
        &self,
        operation: &'static str,
        with: &Addr,
    ) -> Result<ServerConfig, TransportError> {
        let config = match &self.tls {
            Some(tls) => tls.server(ALPN_PROTOCOL),
            None => self.throw_away(operation, with)?.server(ALPN_PROTOCOL),
        };
        let config = QuicServerConfig::try_from(config).map_err(refused_error(operation, with))?;
        let mut config = ServerConfig::with_crypto(Arc::new(config));
        config
            .transport_config(tuning::config())
            .max_incoming(MAX_INCOMING)
            .incoming_buffer_size(INCOMING_BUFFER)
            .incoming_buffer_size_total(INCOMING_BUFFER_TOTAL);
        Ok(config)
    }

    /// Refuses addresses other than loopback, unless certificates are set or the transport is insecure.
    pub(crate) fn check_allowed(
        &self,
        operation: &'static str,
        addr: &Addr,
    ) -> Result<(), TransportError> {
        if self.tls.is_some() || self.insecure || addr.is_loopback() {
            return Ok(());
        }
        Err(TransportError::new(ErrorKind::Refused, operation, addr).because(
            "without certificates there are only loopback addresses: give QuicTransport::tls() the \
             cluster's authority and a certificate for this node, or do without any proof with \
             QuicTransport::insecure()",
        ))
    }

    /// Returns the identity in the peer's certificate, or `None` without certificates.
    pub(crate) fn peer_identity(&self, connection: &quinn::Connection) -> Option<Identity> {
        self.tls.as_ref()?;
        let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
        identity_of(&chain)
    }

    /// Returns the generated certificate that stands in for `tls`. The first call makes it.
    fn throw_away(
        &self,
        operation: &'static str,
        with: &Addr,
    ) -> Result<&ThrowAway, TransportError> {
        if let Some(generated) = self.throw_away.get() {
            return Ok(generated);
        }
        let generated = ThrowAway::new().map_err(refused_error(operation, with))?;
        Ok(self.throw_away.get_or_init(|| generated))
    }
}

/// Turns an error of the TLS configuration into one of the connection.
fn refused_error<E: std::error::Error + Send + Sync + 'static>(
    operation: &'static str,
    with: &Addr,
) -> impl FnOnce(E) -> TransportError {
    move |error| TransportError::new(ErrorKind::Refused, operation, with).because(error)
}
