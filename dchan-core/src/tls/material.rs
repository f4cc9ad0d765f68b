//! Builds the rustls configurations of a node from its *material*: its certificate chain, its private key, and the
//! certificate authorities (CAs) that it trusts.

use std::sync::Arc;

use rustls::{
    ClientConfig, ServerConfig,
    client::Resumption,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime},
    server::{NoServerSessionStorage, danger::ClientCertVerifier},
    version::TLS13,
};

use super::{
    TlsError,
    identity::names_of,
    identity_file::IdentityFile,
    pem::Pem,
    provider,
    trusted::{AuthorityCount, Trusted},
    validity::ChainValidity,
};

/// The maximum number of a certificate's names in a log line.
const MAX_LOGGED_NAMES: usize = 8;

/// The certificates and the key of a node at one time. A renewal replaces the whole value.
#[derive(Debug)]
pub(super) struct Material {
    pub(super) client: ClientConfig,
    pub(super) server: ServerConfig,
    /// Like `server`, but also admits clients without a certificate.
    pub(super) open_server: ServerConfig,
    /// The hosts in the certificate, and its URI if it is for any host.
    pub(super) names: Vec<String>,
    pub(super) validity: ChainValidity,
    /// The number of CAs when the material was loaded.
    authorities: AuthorityCount,
    trusted: Arc<Trusted>,
    /// Begins with the node's own certificate.
    chain: Vec<CertificateDer<'static>>,
}

impl Material {
    /// Parses the PEM texts. Checks the authorities as [`Trusted::new`] does, and that the certificate has a name and
    /// belongs to the key. Does not check that one of the authorities has issued the certificate.
    pub(super) fn new(ca: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let authorities = Pem { what: "the authority", bytes: ca }.certificates()?;
        let trusted = Trusted::new(authorities, UnixTime::now())?;

        let chain = Pem { what: "the certificate", bytes: certificate }.certificates()?;
        let key = Pem { what: "the key", bytes: key }.private_key()?;
        Self::from_parts(trusted, chain, key)
    }

    /// Parses an identity file, and checks its parts as [`new`](Self::new) does.
    pub(super) fn from_identity(pem: &[u8]) -> Result<Self, TlsError> {
        let IdentityFile { authorities, chain, key } = IdentityFile::parse(pem)?;
        let trusted = Trusted::new(authorities, UnixTime::now())?;
        Self::from_parts(trusted, chain, key)
    }

    /// Builds all configurations. `chain` begins with the node's own certificate.
    fn from_parts(
        trusted: Trusted,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, TlsError> {
        let names = chain.first().map(names_of).unwrap_or_default();
        if names.is_empty() {
            return Err(TlsError::Nameless);
        }

        // A certificate that cannot be parsed has no names either.
        let validity =
            ChainValidity::of(&chain, trusted.certificates()).ok_or(TlsError::Nameless)?;
        let authorities = trusted.count(UnixTime::now());
        let trusted = Arc::new(trusted);
        let lenient = Arc::new(trusted.with_optional_client_certificate());

        let client = client_config(trusted.clone(), chain.clone(), key.clone_key())?;
        let open_server = server_config(lenient, chain.clone(), key.clone_key())?;
        let server = server_config(trusted.clone(), chain.clone(), key)?;
        Ok(Self { client, server, open_server, names, validity, authorities, trusted, chain })
    }

    /// Checks that a peer which trusts the same CAs would accept the node's certificate now.
    pub(super) fn check_own_certificate(&self) -> Result<(), TlsError> {
        self.verify_client(&self.chain)
            .map_err(|source| unusable("the certificate", source))
    }

    /// Checks a chain as the configuration for incoming connections does.
    pub(super) fn verify_client(&self, chain: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
        let (own, intermediates) =
            chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        self.trusted.verify_client_cert(own, intermediates, UnixTime::now()).map(drop)
    }

    /// Logs the certificates that are now in use, as a warning if some CAs have expired or are not valid yet. `what`
    /// names the event and starts the log line.
    pub(super) fn log(&self, what: &'static str) {
        let logged_names = &self.names[..self.names.len().min(MAX_LOGGED_NAMES)];
        let names = logged_names.join(", ");

        // The names of these variables are those of the log line's fields.
        let authorities = self.authorities.valid;
        let others = self.authorities.total - authorities;
        if others > 0 {
            tracing::warn!(
                authorities,
                others,
                ?names,
                "{what}: the other authorities have expired or are not valid yet"
            );
        } else {
            tracing::info!(authorities, ?names, "{what}");
        }
    }
}

/// Builds the configuration for outgoing connections. The node presents its certificate, and requires a certificate for
/// the dialled host, or for any host, from a `trusted` CA.
fn client_config(
    trusted: Arc<Trusted>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, TlsError> {
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|source| unusable("TLS 1.3", source))?
        .dangerous()
        .with_custom_certificate_verifier(trusted)
        .with_client_auth_cert(chain, key)
        .map_err(|source| unusable("the certificate and its key", source))?;

    // Resuming a session would skip the check of certificates.
    client.resumption = Resumption::disabled();
    Ok(client)
}

/// Builds the configuration for incoming connections. The node presents its certificate, and requires a client
/// certificate from a `trusted` CA.
fn server_config(
    trusted: Arc<Trusted>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, TlsError> {
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|source| unusable("TLS 1.3", source))?
        .with_client_cert_verifier(trusted)
        .with_single_cert(chain, key)
        .map_err(|source| unusable("the certificate and its key", source))?;

    // Sessions cannot be resumed, because that would skip the check of certificates.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(server)
}

/// Returns the error for a certificate or key that was parsed but cannot be used. `what` names the input.
pub(super) fn unusable(
    what: &'static str,
    source: impl std::error::Error + Send + Sync + 'static,
) -> TlsError {
    TlsError::Unusable { what, source: source.into() }
}
