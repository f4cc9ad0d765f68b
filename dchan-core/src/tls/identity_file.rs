//! Parses an identity file: one PEM text with a node's certificate, its key, and the certificates of the CAs.

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{TlsError, pem::Pem};

/// The parts of an identity file. Their order in the file does not matter.
pub(super) struct IdentityFile {
    /// All CA certificates, which the node trusts.
    pub(super) authorities: Vec<CertificateDer<'static>>,
    /// The node's certificate, followed by the intermediate CA certificates.
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Node,
    Intermediate,
    Root,
}

impl IdentityFile {
    /// Fails unless there is exactly one node certificate, exactly one key, and at least one CA certificate.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, TlsError> {
        let pem = Pem { what: "the identity", bytes };
        let mut certificates = Vec::new();
        for (at, certificate) in pem.certificates()?.into_iter().enumerate() {
            let damaged =
                || pem.error("certificates", format!("certificate {} is damaged", at + 1));
            certificates.push((role_of(&certificate).ok_or_else(damaged)?, certificate));
        }
        let with_roles = |roles: &[Role]| -> Vec<_> {
            let found = certificates.iter().filter(|(role, _)| roles.contains(role));
            found.map(|(_, certificate)| certificate.clone()).collect()
        };
        let mut chain = with_roles(&[Role::Node]);
        if chain.len() != 1 {
            let reason = format!("found {}; {HINT}", chain.len());
            return Err(pem.error("one certificate of a node", reason));
        }
        chain.extend(with_roles(&[Role::Intermediate]));
        let authorities = with_roles(&[Role::Root, Role::Intermediate]);
        if authorities.is_empty() {
            let reason = format!("there is none; {HINT}");
            return Err(pem.error("the certificate of the authority", reason));
        }
        Ok(Self { authorities, chain, key: only_key(pem)? })
    }
}

const HINT: &str = "`dchan certs issue --any-host` makes a complete file";

/// Returns `None` if the certificate cannot be parsed.
fn role_of(certificate: &CertificateDer<'_>) -> Option<Role> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(match parsed.is_ca() {
        false => Role::Node,
        true if parsed.subject() == parsed.issuer() => Role::Root,
        true => Role::Intermediate,
    })
}

/// Returns the key. A second one is refused, because `cat certs/*` would put the CA's key on every machine.
fn only_key(pem: Pem<'_>) -> Result<PrivateKeyDer<'static>, TlsError> {
    match pem.count_keys() {
        0 | 1 => pem.private_key(),
        keys => {
            let reason =
                format!("found {keys}; the key of the authority must never be in this file");
            Err(pem.error("one private key", reason))
        }
    }
}
