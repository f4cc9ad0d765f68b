//! Reads the names in a certificate, and explains the alerts with which a peer refuses a handshake.
//!
//! A certificate *for any host* has the URI `dchan://any-host/CLUSTER` in place of host names. That URI is kept in the
//! same list of strings as the hosts.

use std::net::IpAddr;

use crate::{Identity, transport::any_host};
use rustls::pki_types::CertificateDer;
use x509_parser::{extensions::GeneralName, prelude::FromDer, prelude::X509Certificate};

/// Returns the identity in a peer's certificate chain, or `None` if the chain is empty.
///
/// The caller must have verified the chain.
pub fn identity_of(chain: &[CertificateDer<'_>]) -> Option<Identity> {
    let end_entity = chain.first()?;
    let certificate = end_entity.as_ref().to_vec().into();
    Some(Identity { names: names_of(end_entity), certificate })
}

/// Returns the DNS names and IP addresses in a certificate, and the URIs that make it valid for any host. Empty if it
/// cannot be parsed.
pub(super) fn names_of(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return Vec::new();
    };
    let Ok(Some(names)) = parsed.subject_alternative_name() else {
        return Vec::new();
    };

    names.value.general_names.iter().filter_map(name_as_text).collect()
}

/// Returns a subject alternative name as text, if it is a host or makes the certificate valid for any host.
fn name_as_text(name: &GeneralName<'_>) -> Option<String> {
    match name {
        // Another CA may put any text into a DNS name. One that looks like the URI for any host is left out, because
        // the two could not be told apart as text.
        GeneralName::DNSName(name) if !is_any_host_uri(name) => Some((*name).to_owned()),
        GeneralName::URI(uri) if is_any_host_uri(uri) => Some((*uri).to_owned()),
        GeneralName::IPAddress(octets) => ip_from_octets(octets).map(|ip| ip.to_string()),
        _ => None,
    }
}

/// Whether one of the [names](names_of) of a certificate makes it valid for any host of some cluster.
pub(super) fn is_any_host_uri(name: &str) -> bool {
    any_host::cluster_in(name).is_some()
}

/// Converts an IP address in a certificate. Returns `None` unless it has 4 or 16 bytes.
fn ip_from_octets(octets: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(octets) {
        return Some(IpAddr::from(v4));
    }
    let v6 = <[u8; 16]>::try_from(octets).ok()?;
    Some(IpAddr::from(v6))
}

// The numbers of TLS alerts (RFC 8446, section 6).
const BAD_CERTIFICATE: u8 = 42;
const CERTIFICATE_EXPIRED: u8 = 45;
const CERTIFICATE_UNKNOWN: u8 = 46;
const UNKNOWN_CA: u8 = 48;
const DECRYPT_ERROR: u8 = 51;
const CERTIFICATE_REQUIRED: u8 = 116;
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// Returns an explanation of a TLS alert for operators. Peers only send the alert's number.
pub fn explain(alert: u8) -> &'static str {
    match alert {
        BAD_CERTIFICATE | CERTIFICATE_UNKNOWN => {
            "the peer does not accept our certificate: is it for the host that the peer dialled?"
        }
        CERTIFICATE_EXPIRED => "the peer says that our certificate is expired, or not valid yet",
        UNKNOWN_CA | DECRYPT_ERROR => {
            "the peer does not know the authority that made our certificate"
        }
        CERTIFICATE_REQUIRED => "the peer asks for a certificate, and this node has none",
        NO_APPLICATION_PROTOCOL => "the peer speaks another protocol",
        _ => "the peer refused our part of the TLS handshake",
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, SanType};

    use super::*;

    #[test]
    fn only_a_uri_marks_a_certificate_for_any_host() {
        let is_marked = |name: SanType| {
            let mut params = CertificateParams::default();
            params.subject_alt_names = vec![name];
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            identity_of(&[certificate.der().clone()]).unwrap().is_for_any_host("shop")
        };
        let text = |text: &str| text.try_into().unwrap();
        assert!(is_marked(SanType::URI(text("dchan://any-host/shop"))));
        assert!(!is_marked(SanType::DnsName(text("dchan://any-host/shop"))));
        assert!(!is_marked(SanType::URI(text("dchan://any-host/shop2"))));
        assert!(!is_marked(SanType::URI(text("spiffe://any-host/shop"))));
    }
}
