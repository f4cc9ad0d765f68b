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

/// The application protocol in the TLS handshake (ALPN). Both sides must offer the same. It is the same for all wire
/// versions, so that nodes can tell each other theirs.
const ALPN_PROTOCOL: &[u8] = b"dchan-quic/1";
/// The maximum number of clients that can wait for the listener to accept them.
const MAX_INCOMING: usize = 1024;
/// The maximum number of bytes that are buffered for one waiting client.
const INCOMING_BUFFER: u64 = 16 << 10;
/// The maximum number of bytes that are buffered for all waiting clients together.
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

    pub(crate) fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// Allows addresses other than loopback without certificates. With certificates this has no effect.
    pub(crate) fn set_insecure(&mut self) {
        self.insecure = true;
    }

    /// Returns the configuration for a connection that this node dials. The address must be
    /// [allowed](Self::check_allowed).
    pub(crate) fn client_config(
        &self,
        operation: &'static str,
        to: &Addr,
    ) -> Result<ClientConfig, TransportError> {
        let tls_config = match &self.tls {
            Some(tls) => tls.client(ALPN_PROTOCOL),
            None => self.throw_away(operation, to)?.client(ALPN_PROTOCOL),
        };
        let crypto =
            QuicClientConfig::try_from(tls_config).map_err(refused_error(operation, to))?;

        let mut config = ClientConfig::new(Arc::new(crypto));
        config.transport_config(tuning::config());
        Ok(config)
    }

    /// Returns the configuration for an accepted connection. It is built for each connection, because certificates can
    /// be rotated.
    pub(crate) fn server_config(
        &self,
        operation: &'static str,
        addr: &Addr,
    ) -> Result<ServerConfig, TransportError> {
        let tls_config = match &self.tls {
            Some(tls) => tls.server(ALPN_PROTOCOL),
            None => self.throw_away(operation, addr)?.server(ALPN_PROTOCOL),
        };
        let crypto =
            QuicServerConfig::try_from(tls_config).map_err(refused_error(operation, addr))?;

        let mut config = ServerConfig::with_crypto(Arc::new(crypto));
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
        // Without `tls`, the peer's certificate was not verified, and so proves nothing.
        self.tls.as_ref()?;

        let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
        identity_of(&chain)
    }

    /// Returns the generated certificate that stands in for `tls`. The first call makes it.
    fn throw_away(
        &self,
        operation: &'static str,
        addr: &Addr,
    ) -> Result<&ThrowAway, TransportError> {
        if let Some(generated) = self.throw_away.get() {
            return Ok(generated);
        }

        // Generating can fail, so it cannot run inside `get_or_init`. If two threads race, both use the certificate
        // that is stored first.
        let generated = ThrowAway::new().map_err(refused_error(operation, addr))?;
        Ok(self.throw_away.get_or_init(|| generated))
    }
}

/// Returns a function that turns an error of the TLS configuration into a transport error.
fn refused_error<E: std::error::Error + Send + Sync + 'static>(
    operation: &'static str,
    addr: &Addr,
) -> impl FnOnce(E) -> TransportError {
    move |error| TransportError::new(ErrorKind::Refused, operation, addr).because(error)
}
