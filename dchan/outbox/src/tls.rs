//! TLS to the database, with the levels of verification that libpq has.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use dchan_core::internal::secrets;
use dchan_report::internal::BOM;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio_postgres_rustls::MakeRustlsConnect;
use x509_parser::certificate::X509Certificate;

/// What a URL says about TLS, apart from whether it is required.
#[derive(Clone, Default)]
pub(crate) struct Tls {
    pub(crate) verification: Verification,
    /// The file with the authorities. Without one, those of the system are trusted.
    pub(crate) roots: Option<PathBuf>,
    /// The client's own certificate and key.
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

/// What is checked of the server's certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Verification {
    #[default]
    None,
    Chain,
    ChainAndName,
}

#[derive(Debug)]
struct Verifier {
    verification: Verification,
    roots: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Tls {
    /// Reads the files. Each connection does that, so that certificates can be rotated.
    pub(crate) fn connector(&self) -> Result<MakeRustlsConnect, String> {
        #[allow(
            deprecated,
            reason = "nodes use this provider too, and another one would slow down the build"
        )]
        let provider = Arc::new(crypto::ring::default_provider());
        let key_provider = provider.key_provider;
        let verifier = Verifier {
            verification: self.verification,
            roots: self.read_roots()?,
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));

        let mut config = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => {
                let chain = read_pem("sslcert", certificate)?;
                let key: PrivateKeyDer<'_> = read_pem("sslkey", key)?.remove(0);
                let key = key_provider
                    .load_private_key(key)
                    .map_err(|error| format!("cannot use `sslkey`: {error}"))?;

                // `with_client_auth_cert` would refuse version 1 of X.509, which is for the server to judge.
                let identity = SingleCertAndKey::from(CertifiedKey::new(chain, key));
                builder.with_client_cert_resolver(Arc::new(identity))
            }
            _ => builder.with_no_client_auth(),
        };

        // With `sslnegotiation=direct`, the server insists on this.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(MakeRustlsConnect::new(config))
    }

    fn read_roots(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        if self.verification == Verification::None {
            return Ok(Vec::new());
        }
        if let Some(file) = &self.roots {
            return read_pem("sslrootcert", file);
        }

        let roots = rustls_native_certs::load_native_certs().certs;
        if roots.is_empty() {
            return Err(
                "this system has no readable certificate authorities: set `sslrootcert`".into()
            );
        }
        Ok(roots)
    }
}

/// Reads the items of one kind from the file that a parameter names. There is at least one.
fn read_pem<T: PemObject>(parameter: &str, file: &Path) -> Result<Vec<T>, String> {
    let subject = format!("`{parameter}` {:?}", secrets::shown(&file.to_string_lossy()));
    let text = std::fs::read(file).map_err(|error| format!("cannot read {subject}: {error}"))?;
    let text = text.strip_prefix(BOM).unwrap_or(&text);

    // The parser's own error can quote a line of a key.
    match T::pem_slice_iter(text).collect::<Result<Vec<_>, _>>() {
        Ok(items) if !items.is_empty() => Ok(items),
        _ => Err(format!("{subject} has the wrong content: expected PEM, without a passphrase")),
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.verification == Verification::None {
            return Ok(ServerCertVerified::assertion());
        }

        let parsed = ParsedCertificate::try_from(certificate)?;
        if self.roots.iter().any(|root| root == certificate) {
            // OpenSSL marks a self-signed certificate as an authority, which rustls would not accept from a server.
            if !parse_any_version(certificate)?.validity().is_valid() {
                return Err(CertificateError::Expired.into());
            }
        } else {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(self.roots.iter().cloned());
            let algorithms = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &roots,
                intermediates,
                now,
                algorithms,
            )?;
        }

        if self.verification == Verification::ChainAndName {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse_any_version(certificate)?.tbs_certificate.subject_pki.raw.into();
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Unlike rustls, this also parses version 1 of X.509, which `openssl x509 -req` has long made by default.
fn parse_any_version(certificate: &[u8]) -> Result<X509Certificate<'_>, Error> {
    match x509_parser::parse_x509_certificate(certificate) {
        Ok((_rest, parsed)) => Ok(parsed),
        Err(_) => Err(CertificateError::BadEncoding.into()),
    }
}
