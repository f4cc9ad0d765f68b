use std::net::IpAddr;

use crate::{Identity, transport::any_host};
use rustls::pki_types::CertificateDer;
use x509_parser::{extensions::GeneralName, prelude::FromDer, prelude::X509Certificate};

/// Returns the identity in a peer's certificate chain, or `None` if the chain is empty.
///
/// The caller must have verified the chain.
pub fn identity_of(chain: &[CertificateDer<'_>]) -> Option<Identity> {
    let first = chain.first()?;
    let certificate = first.as_ref().to_vec().into();
    Some(Identity { names: names_of(first), certificate })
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
    let name = |name: &GeneralName<'_>| match name {
        // Only a URI is the mark. Another CA may put any text into a DNS name.
        GeneralName::DNSName(name) if !is_mark(name) => Some((*name).to_owned()),
        GeneralName::URI(uri) if is_mark(uri) => Some((*uri).to_owned()),
        GeneralName::IPAddress(octets) => ip(octets).map(|ip| ip.to_string()),
        _ => None,
    };
    names.value.general_names.iter().filter_map(name).collect()
}

/// Whether one of the [names](names_of) of a certificate makes it valid for any host of some cluster.
pub(super) fn is_mark(name: &str) -> bool {
    any_host::cluster_in(name).is_some()
}

/// Converts an IP address in a certificate. `None` unless it has 4 or 16 bytes.
fn ip(octets: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()
}

/// Returns an explanation of a TLS alert for operators. Peers only send the alert's number.
pub fn explain(alert: u8) -> &'static str {
    match alert {
        42 | 46 => {
            "the peer does not accept our certificate: is it for the host that the peer dialled? If it is for any \
             host, upgrade all nodes first: dchan 0.3 and earlier refuse such a certificate"
        }
        45 => "the peer says that our certificate is expired, or not valid yet",
        48 | 51 => "the peer does not know the authority that made our certificate",
        116 => "the peer asks for a certificate, and this node has none",
        120 => "the peer speaks another protocol",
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
