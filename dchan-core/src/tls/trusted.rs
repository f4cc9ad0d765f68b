//! The certificate authorities (CAs) that a node trusts, and the verification of peers' certificates against them.
//!
//! A certificate *for any host* has the URI `dchan://any-host/CLUSTER` in place of host names, so that all nodes of a
//! cluster can share it.

use std::{sync::Arc, time::Duration};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use super::{
    TlsError,
    identity::{is_any_host_uri, names_of},
    material::unusable,
    provider,
    validity::Validity,
};

/// What errors call the input with the CA certificates.
const INPUT_NAME: &str = "the authority";

/// The trusted CAs of a cluster. A CA is only trusted while its own certificate is valid. webpki does not check that,
/// so each handshake uses only the CAs that are valid at that time.
#[derive(Clone, Debug)]
pub(super) struct Trusted {
    authorities: Vec<Root>,
    /// The subjects of the authorities, which the listening node sends in the handshake.
    subjects: Vec<DistinguishedName>,
    /// Verifies the signatures of handshakes, which do not depend on the authority.
    signatures: Arc<WebPkiServerVerifier>,
    needs_client_certificate: bool,
}

/// One trusted CA.
#[derive(Clone, Debug)]
struct Root {
    certificate: CertificateDer<'static>,
    validity: Validity,
}

/// The number of trusted CAs at one time.
#[derive(Debug)]
pub(super) struct AuthorityCount {
    /// The number of CAs whose own certificates are valid.
    pub(super) valid: usize,
    /// The number of all CAs, including those that have expired or are not valid yet.
    pub(super) total: usize,
}

impl Trusted {
    /// Checks that all certificates are CA certificates, and that at least one has not expired. A certificate that is
    /// not valid yet is accepted, because this machine's clock may not be set yet. It is trusted once it becomes valid.
    pub(super) fn new(
        certificates: Vec<CertificateDer<'static>>,
        now: UnixTime,
    ) -> Result<Self, TlsError> {
        let mut authorities = Vec::new();
        for certificate in certificates {
            let validity = Validity::of_authority(&certificate)
                .map_err(|source| unusable(INPUT_NAME, source))?;
            authorities.push(Root { certificate, validity });
        }

        // If the CA that expires last has expired, all have.
        if let Some(last) = authorities.iter().max_by_key(|authority| authority.validity.until) {
            last.validity
                .check_not_expired(now)
                .map_err(|source| unusable(INPUT_NAME, source))?;
        }

        let roots = root_store(&authorities).map_err(|source| unusable(INPUT_NAME, source))?;
        let subjects = roots.subjects();
        let signatures = WebPkiServerVerifier::builder_with_provider(roots, provider())
            .build()
            .map_err(|source| unusable(INPUT_NAME, source))?;

        Ok(Self { authorities, subjects, signatures, needs_client_certificate: true })
    }

    /// Returns a verifier that also admits clients without a certificate. It verifies those that have one.
    pub(super) fn with_optional_client_certificate(&self) -> Self {
        Self { needs_client_certificate: false, ..self.clone() }
    }

    /// Returns how many authorities are valid at that time, and how many there are.
    pub(super) fn count(&self, now: UnixTime) -> AuthorityCount {
        AuthorityCount { valid: self.valid_roots(now).count(), total: self.authorities.len() }
    }

    /// Returns the certificates of all authorities.
    pub(super) fn certificates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.authorities.iter().map(|authority| &authority.certificate)
    }

    /// The authorities whose own certificates are valid at that time.
    fn valid_roots(&self, now: UnixTime) -> impl Iterator<Item = &Root> {
        self.authorities
            .iter()
            .filter(move |authority| authority.validity.contains(now))
    }

    /// Returns the authorities that are valid at that time, or why there is none.
    fn roots(&self, now: UnixTime) -> Result<Arc<RootCertStore>, Error> {
        let roots = root_store(self.valid_roots(now))?;
        if roots.is_empty() {
            return Err(Error::InvalidCertificate(self.why_none_is_valid(now)));
        }
        Ok(roots)
    }

    /// Returns the error for a time at which no authority is valid. If one becomes valid later, the error says so,
    /// because a dialler then tries again: this machine's clock may not be set yet.
    fn why_none_is_valid(&self, now: UnixTime) -> CertificateError {
        let starts = self.authorities.iter().map(|authority| authority.validity.from);
        if let Some(next_start) = starts.filter(|start| *start > now.as_secs()).min() {
            return CertificateError::NotValidYetContext {
                time: now,
                not_before: unix_time(next_start),
            };
        }

        let ends = self.authorities.iter().map(|authority| authority.validity.until);
        let last_end = ends.max().unwrap_or_default();
        CertificateError::ExpiredContext { time: now, not_after: unix_time(last_end) }
    }
}

fn unix_time(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

/// Collects the certificates of authorities in the form that a verifier takes.
fn root_store<'a>(
    authorities: impl IntoIterator<Item = &'a Root>,
) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.certificate.clone())?;
    }
    Ok(roots.into())
}

/// Converts the error of a verifier that could not be created.
fn builder_error(error: impl ToString) -> Error {
    Error::General(error.to_string())
}

impl ServerCertVerifier for Trusted {
    /// Accepts a certificate for the host that was dialled or for any host, if an authority that is valid now has
    /// issued it. The node's own handshake checks which cluster a certificate for any host belongs to.
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let roots = self.roots(now)?;

        // A certificate for any host has no name to compare with the dialled host, so only its chain is verified.
        if names_of(end_entity).iter().any(|name| is_any_host_uri(name)) {
            let parsed = ParsedCertificate::try_from(end_entity)?;
            let algorithms = provider().signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &roots,
                intermediates,
                now,
                algorithms,
            )?;
            return Ok(ServerCertVerified::assertion());
        }

        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider())
            .build()
            .map_err(builder_error)?;
        verifier.verify_server_cert(end_entity, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Trusted {
    fn client_auth_mandatory(&self) -> bool {
        self.needs_client_certificate
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    /// Accepts a certificate if an authority that is valid now has issued it. Its names are checked later, in the
    /// node's own handshake, when the peer has said which host it advertises.
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let roots = self.roots(now)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider())
            .build()
            .map_err(builder_error)?;
        verifier.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    use time::OffsetDateTime;

    use super::*;

    const DAY: u64 = 24 * 60 * 60;

    fn day(number: u64) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(number * DAY))
    }

    /// Creates an authority that is valid from one day to another, and a certificate of it that is always valid.
    fn made(from: u64, until: u64, is_ca: IsCa) -> [CertificateDer<'static>; 2] {
        let date = |day: u64| OffsetDateTime::from_unix_timestamp((day * DAY) as i64).unwrap();
        let mut params = CertificateParams::new(["root".to_owned()]).unwrap();
        (params.not_before, params.not_after) = (date(from), date(until));
        params.is_ca = is_ca;
        let key = KeyPair::generate().unwrap();
        let root = params.self_signed(&key).unwrap().der().clone();
        let issuer = Issuer::new(params, key);
        let mut node = CertificateParams::new(["node".to_owned()]).unwrap();
        (node.not_before, node.not_after) = (date(0), date(100_000));
        [root, node.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap().der().clone()]
    }

    fn authority(from: u64, until: u64) -> [CertificateDer<'static>; 2] {
        made(from, until, IsCa::Ca(BasicConstraints::Unconstrained))
    }

    #[test]
    fn an_authority_counts_until_it_has_expired() {
        let ([old, by_old], [new, by_new]) = (authority(10, 20), authority(15, 30));
        let trusted = Trusted::new(vec![old.clone(), new], day(12)).unwrap();
        let lets_in = |node, on| trusted.verify_client_cert(node, &[], day(on)).is_ok();
        let by_day = |node| (5..35).filter(|on| lets_in(node, *on)).collect::<Vec<_>>();
        assert_eq!(by_day(&by_old), (10..=20).collect::<Vec<_>>());
        assert_eq!(by_day(&by_new), (15..=30).collect::<Vec<_>>());
        assert_eq!([12, 17, 25, 31].map(|on| trusted.count(day(on)).valid), [1, 2, 1, 0]);
        let name = "node".try_into().unwrap();
        let dials = |on| trusted.verify_server_cert(&by_old, &[], &name, &[], day(on));
        assert!(dials(20).is_ok());
        assert!(dials(25).is_err());
        let said = dials(31).unwrap_err().to_string();
        assert!(said.contains("expired"), "{said}");
        let too_late = Trusted::new(vec![old], day(21)).unwrap_err();
        let said = crate::log::ErrorChain(&too_late).to_string();
        assert!(said.contains("expired on 1970-01-21"), "{said}");
    }

    #[test]
    fn a_node_is_no_authority() {
        let [no_authority, _] = made(0, 1000, IsCa::NoCa);
        let error =
            Trusted::new(vec![authority(0, 1000)[0].clone(), no_authority], day(1)).unwrap_err();
        let said = crate::log::ErrorChain(&error).to_string();
        assert!(said.contains("does not belong to an authority"), "{said}");
    }
}
