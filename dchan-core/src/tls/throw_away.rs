//! Encryption without authentication, with a self-signed certificate that is generated in memory.

use std::sync::Arc;

use rcgen::CertificateParams;
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime},
    server::NoServerSessionStorage,
    version::TLS13,
};

use super::{TlsError, generate_key, material::unusable, provider};

/// A TLS configuration that encrypts but does not authenticate, for transports that require TLS.
///
/// It uses an ephemeral key that is never stored, and accepts any peer. Use it only for addresses that no other machine
/// can reach.
#[derive(Clone, Debug)]
pub struct ThrowAway {
    client: ClientConfig,
    server: ServerConfig,
}

impl ThrowAway {
    /// Creates a configuration with a new ephemeral key.
    ///
    /// # Errors
    ///
    /// Returns an error if the operating system cannot provide secure random numbers.
    pub fn new() -> Result<Self, TlsError> {
        let what = "a throw-away key";
        let key = generate_key().map_err(|source| unusable(what, source))?;
        let certificate = CertificateParams::new(["localhost".to_owned()])
            .and_then(|params| params.self_signed(&key))
            .map_err(|source| unusable(what, source))?;
        let chain = vec![certificate.der().clone()];
        let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(|reason| TlsError::Pem {
            what,
            expected: "a key",
            reason: reason.into(),
        })?;

        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|source| unusable("TLS 1.3", source))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(provider())))
            .with_no_client_auth();
        client.resumption = Resumption::disabled();

        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|source| unusable("TLS 1.3", source))?
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .map_err(|source| unusable(what, source))?;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        Ok(Self { client, server })
    }

    /// Returns the rustls configuration for an outgoing connection, with `protocol` as the ALPN name.
    pub fn client(&self, protocol: &[u8]) -> ClientConfig {
        let mut client = self.client.clone();
        client.alpn_protocols = vec![protocol.to_vec()];
        client
    }

    /// Returns the rustls configuration for an incoming connection, with `protocol` as the ALPN name.
    pub fn server(&self, protocol: &[u8]) -> ServerConfig {
        let mut server = self.server.clone();
        server.alpn_protocols = vec![protocol.to_vec()];
        server
    }
}

/// Accepts any certificate.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    /// Accepts any certificate, whatever its names, times and authority.
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    /// Checks the signature. Any certificate is accepted, but the peer must hold its private key.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    /// Checks the signature. Any certificate is accepted, but the peer must hold its private key.
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
