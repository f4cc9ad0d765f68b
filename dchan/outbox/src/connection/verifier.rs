//! Applies the checks of rustls that a mode of libpq asks for, and says what to write if one fails.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, Error, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
    server::ParsedCertificate,
};
use webpki::RawPublicKeyEntity;
use x509_parser::certificate::X509Certificate;

#[derive(Debug)]
pub(super) struct Verifier {
    /// Without it, any certificate is accepted.
    pub(super) trust: Option<Trust>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
pub(super) struct Trust {
    pub(super) chains: Arc<WebPkiServerVerifier>,
    /// A server may present one of these itself. OpenSSL marks a self-signed certificate as an authority, which rustls
    /// would not accept from a server.
    pub(super) pinned: Vec<CertificateDer<'static>>,
    pub(super) checks_name: bool,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trust) = &self.trust else {
            return Ok(ServerCertVerified::assertion());
        };

        if trust.pinned.iter().any(|pinned| pinned == certificate) {
            if trust.checks_name {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
            }
            return Ok(ServerCertVerified::assertion());
        }

        // The name is checked last, so this error means that the chain is good.
        match trust
            .chains
            .verify_server_cert(certificate, intermediates, name, ocsp_response, now)
        {
            Err(Error::InvalidCertificate(error))
                if is_wrong_name(&error) && !trust.checks_name =>
            {
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // For TLS 1.2, rustls has no function that takes a bare key. There, a scheme stands for several algorithms.
        let key = public_key(certificate)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        let schemes = self.algorithms.mapping.iter();
        let mut algorithms = schemes
            .filter(|(scheme, _)| *scheme == signature.scheme)
            .flat_map(|(_, algorithms)| *algorithms);

        if algorithms.any(|it| key.verify_signature(*it, message, signature.signature()).is_ok()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Says what to do about a failed handshake.
pub(super) fn advice(error: &Error) -> &'static str {
    use CertificateError as Why;

    let Error::InvalidCertificate(why) = error else {
        return "the relay needs TLS 1.2 or 1.3 within `ssl_min_protocol_version`, a key of RSA with 2,048 bits or more, \
                P-256, P-384 or Ed25519, and an `sslcert` that the server accepts";
    };
    match why {
        _ if is_wrong_name(why) => {
            "expected the host in its subjectAltName, as a common name does not count: reissue it, or write `sslmode=verify-ca`"
        }
        Why::UnknownIssuer | Why::BadSignature => "name the server's authority in `sslrootcert`",
        Why::Expired | Why::ExpiredContext { .. } | Why::Revoked => "the server needs a new one",
        Why::NotValidYet | Why::NotValidYetContext { .. } => "check the clocks",
        Why::UnknownRevocationStatus
        | Why::ExpiredRevocationList
        | Why::ExpiredRevocationListContext { .. } => {
            "`sslcrl` needs a current list from each authority of the chain"
        }
        _ => {
            "reissue it as X.509 version 3 with a subjectAltName, or name that certificate itself in `sslrootcert` \
             and write `sslmode=verify-ca`"
        }
    }
}

fn is_wrong_name(error: &CertificateError) -> bool {
    matches!(
        error,
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
    )
}

fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfoDer<'_>, Error> {
    Ok(parse_any_version(certificate)?.tbs_certificate.subject_pki.raw.into())
}

/// Unlike rustls, this also parses version 1 of X.509, which `openssl x509 -req` has long made by default.
pub(super) fn parse_any_version(certificate: &[u8]) -> Result<X509Certificate<'_>, Error> {
    match x509_parser::parse_x509_certificate(certificate) {
        Ok((_rest, parsed)) => Ok(parsed),
        Err(_) => Err(CertificateError::BadEncoding.into()),
    }
}
