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

/// What a certificate in the file is for.
enum Role {
    /// It is not a CA certificate.
    Node,
    /// It belongs to a CA, and another CA has issued it.
    Intermediate,
    /// It belongs to a CA, and is self-signed.
    Root,
}

impl IdentityFile {
    /// Fails unless there is exactly one node certificate, exactly one key, and at least one CA certificate.
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, TlsError> {
        let pem = Pem { what: "the identity", bytes };

        let mut nodes = Vec::new();
        let mut intermediates = Vec::new();
        let mut authorities = Vec::new();
        for (index, certificate) in pem.certificates()?.into_iter().enumerate() {
            match role_of(&certificate) {
                Some(Role::Node) => nodes.push(certificate),
                // The node both presents an intermediate certificate and trusts it.
                Some(Role::Intermediate) => {
                    intermediates.push(certificate.clone());
                    authorities.push(certificate);
                }
                Some(Role::Root) => authorities.push(certificate),
                None => {
                    let reason = format!("certificate {} is damaged", index + 1);
                    return Err(pem.error("certificates", reason));
                }
            }
        }

        if nodes.len() != 1 {
            let reason = format!("found {}; {HINT}", nodes.len());
            return Err(pem.error("one certificate of a node", reason));
        }
        if authorities.is_empty() {
            let reason = format!("there is none; {HINT}");
            return Err(pem.error("the certificate of the authority", reason));
        }
        let key = only_key(pem)?;

        let chain = [nodes, intermediates].concat();
        Ok(Self { authorities, chain, key })
    }
}

/// The advice that ends an error about missing or surplus certificates.
const HINT: &str = "`dchan certs issue --any-host` makes a complete file";

/// Returns the role of a certificate, or `None` if the certificate cannot be parsed.
fn role_of(certificate: &CertificateDer<'_>) -> Option<Role> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    if !parsed.is_ca() {
        Some(Role::Node)
    } else if parsed.subject() == parsed.issuer() {
        Some(Role::Root)
    } else {
        Some(Role::Intermediate)
    }
}

/// Returns the key. A second one is refused, because `cat certs/*` would put the CA's key on every machine.
fn only_key(pem: Pem<'_>) -> Result<PrivateKeyDer<'static>, TlsError> {
    let keys = pem.count_keys()?;
    if keys > 1 {
        let reason = format!("found {keys}; the key of the authority must never be in this file");
        return Err(pem.error("one private key", reason));
    }

    pem.private_key()
}
