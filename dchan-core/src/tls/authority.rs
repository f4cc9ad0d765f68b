//! A certificate authority (CA) for one cluster, which issues the certificates of its nodes.

use std::{fmt, net::IpAddr};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::{CertificateDer, DnsName, UnixTime};
use time::{Duration, OffsetDateTime};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{
    AuthorityError, generate_key,
    pem::{Pem, encode_certificates},
    validity::Validity,
};
use crate::{
    base::{environment, secrets},
    transport::any_host,
};

/// How long the certificate of an authority is valid.
const AUTHORITY_VALIDITY: Duration = Duration::days(3650);
/// How long a certificate for hosts, or that of a viewer, is valid by default.
const NODE_VALIDITY: Duration = Duration::days(365);
/// Certificates are backdated by this much to tolerate clock skew.
const CLOCK_SKEW: Duration = Duration::hours(1);

/// The certificate authority (CA) of one cluster. Anyone who has its key can issue a certificate for any node.
#[derive(Debug)]
pub struct Authority {
    certificate: String,
    issuer: Issuer<'static, KeyPair>,
    validity: Validity,
}

/// A certificate and its private key, as issued by an [`Authority`].
#[derive(Clone)]
pub struct Issued {
    certificate: String,
    key: String,
}

/// Whom a certificate is issued to.
#[derive(Clone, Copy)]
enum Holder {
    Node,
    Viewer,
}

impl fmt::Debug for Issued {
    /// Leaves the key out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates a certificate authority that is valid for ten years.
    ///
    /// # Errors
    ///
    /// Returns an error if the operating system cannot provide secure random numbers.
    pub fn new() -> Result<Self, AuthorityError> {
        let key = generate_key()?;

        // The name is unique, because two CAs with the same name would be confused until a signature check fails.
        let name = format!("dchan authority {:016x}", environment::unpredictable());
        let mut params = common_params(&name, AUTHORITY_VALIDITY);
        // A path length of 0 means that this CA can issue node certificates, but no further CAs.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        let certificate = params.self_signed(&key)?;
        let validity = Validity::of_authority(certificate.der())?;
        Ok(Self { certificate: certificate.pem(), issuer: Issuer::new(params, key), validity })
    }

    /// Loads an existing certificate authority from PEM.
    ///
    /// If `certificate` contains several certificates, as it does during CA rotation, the one that matches the key is
    /// used.
    ///
    /// # Errors
    ///
    /// Returns an error if the inputs are not PEM certificates and a PEM key, if no certificate matches the key, or if
    /// the matching certificate has expired or is not a CA certificate.
    pub fn from_pem(certificate: &str, key: &str) -> Result<Self, AuthorityError> {
        let key =
            parse_key(key).map_err(|source| AuthorityError::Unusable { what: "key", source })?;

        let pem = Pem { what: "the authority", bytes: certificate.as_bytes() };
        let certificates = pem.certificates()?;
        let Some(own) = certificates.iter().find(|certificate| is_for_key(certificate, &key))
        else {
            return Err(AuthorityError::OtherKey);
        };

        let validity = Validity::of_authority(own)?;
        validity.check_not_expired(UnixTime::now())?;

        let issuer = Issuer::from_ca_cert_der(own, key)
            .map_err(|source| AuthorityError::Unusable { what: "certificate", source })?;
        // The certificates are given to every node, so a key in the same text must be left out.
        Ok(Self { certificate: encode_certificates(&certificates), issuer, validity })
    }

    /// Issues a node certificate for the given hosts. It is valid for one year, or until the CA expires if that is
    /// earlier.
    ///
    /// # Errors
    ///
    /// Returns an error if `hosts` is empty or contains an invalid host, or if the CA has expired.
    pub fn issue(
        &self,
        hosts: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Issued, AuthorityError> {
        let (from, until) = self.period(NODE_VALIDITY);
        self.issue_between(hosts, from, until)
    }

    /// Issues a certificate for any host of the named cluster. It is valid until the CA expires, because its end would
    /// stop all nodes at once. [`issue_for_any_host_lasting`](Self::issue_for_any_host_lasting) sets a shorter time.
    ///
    /// Any number of nodes can share it, and each may advertise any address. Its holder can therefore impersonate every
    /// node of the cluster.
    ///
    /// ```
    /// use dchan_core::tls::{Authority, Tls};
    ///
    /// let authority = Authority::new()?;
    /// let identity = authority.identity_pem(&authority.issue_for_any_host("shop")?);
    /// assert!(Tls::from_identity_pem(identity)?.is_for_any_host("shop"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an error if the name is not 1 to 255 bytes long, or if the CA has expired.
    pub fn issue_for_any_host(&self, cluster: &str) -> Result<Issued, AuthorityError> {
        self.issue_for_any_host_lasting(cluster, std::time::Duration::MAX)
    }

    /// Like [`issue_for_any_host`](Self::issue_for_any_host), but the certificate expires after `lifetime`, or with the
    /// CA if that is earlier.
    ///
    /// # Errors
    ///
    /// Returns an error if the name is not 1 to 255 bytes long, or if the CA has expired.
    pub fn issue_for_any_host_lasting(
        &self,
        cluster: &str,
        lifetime: std::time::Duration,
    ) -> Result<Issued, AuthorityError> {
        check_cluster_name(cluster)?;

        let (from, until) = self.period(lifetime.try_into().unwrap_or(Duration::MAX));
        let uri = SanType::URI(any_host::uri_for(cluster).try_into()?);
        self.sign(Holder::Node, vec![uri], from, until)
    }

    /// Issues a client certificate for a browser, which opens the dashboard of the named cluster without its actions. It
    /// is valid as long as those of [`issue`](Self::issue).
    ///
    /// No node accepts its holder as a peer.
    ///
    /// # Errors
    ///
    /// Returns an error if the name is not 1 to 255 bytes long, or if the CA has expired.
    pub fn issue_for_viewer(&self, cluster: &str) -> Result<Issued, AuthorityError> {
        check_cluster_name(cluster)?;

        let (from, until) = self.period(NODE_VALIDITY);
        let uri = SanType::URI(any_host::uri_for_viewer(cluster).try_into()?);
        self.sign(Holder::Viewer, vec![uri], from, until)
    }

    /// Issues a node certificate for the given hosts with an explicit validity period.
    ///
    /// The period is not checked. Peers also refuse the certificate once the CA has expired.
    ///
    /// # Errors
    ///
    /// Returns an error if `hosts` is empty or contains an invalid host, or if the CA has expired.
    pub fn issue_between(
        &self,
        hosts: impl IntoIterator<Item = impl AsRef<str>>,
        from: OffsetDateTime,
        until: OffsetDateTime,
    ) -> Result<Issued, AuthorityError> {
        let mut names = Vec::new();
        for host in hosts {
            names.push(subject_alt_name(host.as_ref())?);
        }
        if names.is_empty() {
            return Err(AuthorityError::NoHost);
        }

        self.sign(Holder::Node, names, from, until)
    }

    /// Returns the content of an [identity file](super::Tls::from_identity_file): the issued certificate, the
    /// [CA certificates](Self::certificate_pem) and the issued key, but never the CA's key. Keep it secret.
    pub fn identity_pem(&self, issued: &Issued) -> String {
        // The key comes last, so that a file that is only partly written is never valid.
        [issued.certificate_pem(), self.certificate_pem(), issued.key_pem()].concat()
    }

    /// Returns the CA certificate in PEM format, or all certificates that were passed to [`from_pem`](Self::from_pem).
    /// Every node needs them.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate
    }

    /// Returns the CA's private key in PEM format. Nodes do not need it.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Returns the beginning and the end of the validity of a certificate that is issued now.
    fn period(&self, lifetime: Duration) -> (OffsetDateTime, OffsetDateTime) {
        let now = OffsetDateTime::now_utc();

        // Peers refuse the certificate once the CA has expired, so it does not claim to be valid for longer.
        let mut until = now.saturating_add(lifetime);
        if let Some(authority_end) = self.validity.end() {
            until = until.min(authority_end);
        }

        (now - CLOCK_SKEW, until)
    }

    /// Creates a key and a certificate with these subject alternative names.
    fn sign(
        &self,
        holder: Holder,
        names: Vec<SanType>,
        from: OffsetDateTime,
        until: OffsetDateTime,
    ) -> Result<Issued, AuthorityError> {
        self.validity.check_not_expired(UnixTime::now())?;

        let mut params = common_params(holder.name(), NODE_VALIDITY);
        params.not_before = from;
        params.not_after = until;
        params.subject_alt_names = names;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = holder.usages();

        let key = generate_key()?;
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Issued { certificate, key: key.serialize_pem() })
    }
}

impl Issued {
    /// Returns the certificate in PEM format.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate
    }

    /// Returns the certificate's private key in PEM format.
    pub fn key_pem(&self) -> &str {
        &self.key
    }
}

impl Holder {
    /// Returns the common name, by which a browser lists the certificate, and the proxies of the manual admit only nodes.
    fn name(self) -> &'static str {
        match self {
            Self::Node => "dchan node",
            Self::Viewer => "dchan viewer",
        }
    }

    /// A node both listens and dials with its certificate. A viewer must not be able to answer a node that dials.
    fn usages(self) -> Vec<ExtendedKeyUsagePurpose> {
        use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

        match self {
            Self::Node => vec![ServerAuth, ClientAuth],
            Self::Viewer => vec![ClientAuth],
        }
    }
}

fn check_cluster_name(cluster: &str) -> Result<(), AuthorityError> {
    if !(1..=255).contains(&cluster.len()) {
        return Err(AuthorityError::ClusterName { len: cluster.len() });
    }
    Ok(())
}

/// Parses the first private key in a PEM text.
fn parse_key(text: &str) -> Result<KeyPair, rcgen::Error> {
    // rcgen does not get the text itself, because its errors about PEM quote their input, which is a secret.
    let pem = Pem { what: "the key of the authority", bytes: text.as_bytes() };
    let der = pem.private_key().map_err(|error| rcgen::Error::PemError(error.to_string()))?;
    KeyPair::try_from(&der)
}

/// Whether `key` is the private key of the certificate.
fn is_for_key(certificate: &CertificateDer<'_>, key: &KeyPair) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| {
        parsed.public_key().subject_public_key.data.as_ref() == key.public_key_raw()
    })
}

/// Returns the parameters that all certificates share: a name, and a validity period from [`CLOCK_SKEW`] ago until
/// `lifetime` from now.
fn common_params(name: &str, lifetime: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);

    let now = OffsetDateTime::now_utc();
    params.not_before = now - CLOCK_SKEW;
    params.not_after = now + lifetime;
    params
}

/// Converts a host to its form in a certificate. Fails unless it is an IP address or a DNS name that peers can check.
fn subject_alt_name(host: &str) -> Result<SanType, AuthorityError> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(ip));
    }

    let refused = || AuthorityError::Host { host: secrets::shown(host).to_owned() };

    // Peers compare the certificate with the host as rustls parses it, which removes a trailing dot. They do not accept
    // such a dot in a certificate, so a host that parsing changes is refused.
    let parsed = DnsName::try_from(host).map_err(|_| refused())?;
    if parsed.as_ref() != host {
        return Err(refused());
    }

    let name = host.try_into().map_err(|_| refused())?;
    Ok(SanType::DnsName(name))
}

#[cfg(test)]
mod tests {
    use rustls::{client::verify_server_name, server::ParsedCertificate};

    use super::*;
    use crate::tls::Tls;

    #[test]
    fn certificates_are_for_the_hosts_they_were_issued_for() {
        let authority = Authority::new().unwrap();
        let again = Authority::from_pem(authority.certificate_pem(), &authority.key_pem()).unwrap();
        for authority in [&authority, &again] {
            let issued = authority.issue(["node-1.shop", "10.0.0.1", "::1"]).unwrap();
            let ca = authority.certificate_pem();
            let tls = Tls::from_pem(ca, issued.certificate_pem(), issued.key_pem()).unwrap();
            assert_eq!(tls.names(), ["node-1.shop", "10.0.0.1", "::1"]);
        }
    }

    #[test]
    fn generated_keys_are_on_p256() {
        let authority = Authority::new().unwrap();
        let issued = authority.issue(["a"]).unwrap();
        for key in [authority.key_pem().as_str(), issued.key_pem()] {
            assert_eq!(parse_key(key).unwrap().algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        }
    }

    #[test]
    fn an_authority_on_p384_issues_certificates() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
        let mut params = common_params("earlier", AUTHORITY_VALIDITY);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let certificate = params.self_signed(&key).unwrap().pem();

        let authority = Authority::from_pem(&certificate, &key.serialize_pem()).unwrap();
        let issued = authority.issue(["a"]).unwrap();
        Tls::from_pem(&certificate, issued.certificate_pem(), issued.key_pem()).unwrap();
    }

    #[test]
    fn an_authority_is_found_by_its_key_and_must_be_one() {
        let [old, new] = [Authority::new().unwrap(), Authority::new().unwrap()];
        let both = format!("{}{}", old.certificate_pem(), new.certificate_pem());
        let again = Authority::from_pem(&both, &new.key_pem()).unwrap();
        let issued = again.issue(["a"]).unwrap();
        let by_new = |chain: &str| Tls::from_pem(new.certificate_pem(), chain, issued.key_pem());
        by_new(issued.certificate_pem()).unwrap();
        let other = Authority::from_pem(old.certificate_pem(), &new.key_pem()).unwrap_err();
        assert!(matches!(other, AuthorityError::OtherKey));
        let node = Authority::from_pem(issued.certificate_pem(), issued.key_pem()).unwrap_err();
        assert!(
            node.to_string().contains("\"CN=dchan node\" does not belong to an authority"),
            "{node}"
        );
        let tls =
            Tls::from_pem(issued.certificate_pem(), issued.certificate_pem(), issued.key_pem());
        assert!(tls.is_err(), "a node's certificate in the place of the authority's");
    }

    #[test]
    fn a_key_in_the_same_text_is_given_to_nobody() {
        let [old, own] = [Authority::new().unwrap(), Authority::new().unwrap()];
        let (key, certificates) = (own.key_pem(), [old.certificate_pem(), own.certificate_pem()]);
        for joint in ["", "\n", "# of the cluster\n"] {
            let all = [&key, certificates[0].trim_end(), &key, certificates[1]].join(joint);
            let loaded = Authority::from_pem(&all, &key).unwrap();
            let given = loaded.certificate_pem();
            // The header and the first line of data are too long to occur in a certificate by chance.
            assert!(key.lines().take(2).all(|line| !given.contains(line)), "{given}");
            assert!(!given.contains('#'), "{given}");
            let count = given.matches("BEGIN CERTIFICATE").count();
            let issued = loaded.issue(["a"]).unwrap();
            Tls::from_pem(given, issued.certificate_pem(), issued.key_pem()).unwrap();
            assert_eq!(count, 2);
        }
    }

    #[test]
    fn an_authority_that_has_expired_issues_nothing_and_no_certificate_outlives_its_own() {
        let mut authority = Authority::new().unwrap();
        let now = UnixTime::now().as_secs();
        authority.validity.until = now + 1000;
        let issued = authority.issue(["a"]).unwrap();
        let pem = Pem { what: "it", bytes: issued.certificate_pem().as_bytes() };
        let certificate = pem.certificates().unwrap().remove(0);
        let (_, parsed) = X509Certificate::from_der(&certificate).unwrap();
        assert_eq!(parsed.validity().not_after.timestamp() as u64, now + 1000);
        authority.validity.until = now - 1;
        let said = authority.issue(["a"]).unwrap_err().to_string();
        assert!(said.contains("expired on"), "{said}");
    }

    #[test]
    fn an_identity_lasts_as_long_as_its_authority_unless_told_otherwise() {
        let authority = Authority::new().unwrap();
        let end_of = |issued: Issued| {
            let pem = Pem { what: "it", bytes: issued.certificate_pem().as_bytes() };
            let certificate = pem.certificates().unwrap().remove(0);
            let (_, parsed) = X509Certificate::from_der(&certificate).unwrap();
            parsed.validity().not_after.timestamp() as u64
        };
        assert_eq!(end_of(authority.issue_for_any_host("shop").unwrap()), authority.validity.until);

        let day = std::time::Duration::from_hours(24);
        let before = UnixTime::now().as_secs();
        let end = end_of(authority.issue_for_any_host_lasting("shop", day).unwrap());
        assert!((before..=UnixTime::now().as_secs()).contains(&(end - day.as_secs())));
    }

    #[test]
    fn what_is_no_host_is_named() {
        let authority = Authority::new().unwrap();
        let said = |hosts: &[&str]| authority.issue(hosts).unwrap_err().to_string();
        assert_eq!(said(&[]), "no host for the certificate: expected at least one");
        for host in ["", "a:1", "[::1]", "a b", "../x"] {
            assert!(said(&["a", host]).contains(&format!("{host:?} is not a host")), "{host}");
        }
    }

    #[test]
    fn peers_can_check_every_name_that_a_certificate_has() {
        let authority = Authority::new().unwrap();
        let long = format!("{}.shop", "x".repeat(63));
        for host in ["node-1.shop", "node_1", "1.a", "0x1g", "NODE", &long, "10.0.0.1", "::1"] {
            let issued = authority.issue([host]).unwrap();
            let pem = Pem { what: "it", bytes: issued.certificate_pem().as_bytes() };
            let certificate = pem.certificates().unwrap().remove(0);
            let certificate = ParsedCertificate::try_from(&certificate).unwrap();
            verify_server_name(&certificate, &host.try_into().unwrap()).unwrap();
        }
        let too_long = format!("x{long}");
        for host in ["node-1.shop.", "10.0.0", "a..b", ".a", ".", "a-", "-a", "0x1f", &too_long] {
            let refused = authority.issue(["a", host]).unwrap_err();
            assert!(matches!(refused, AuthorityError::Host { .. }), "{host}: {refused}");
        }
    }

    #[test]
    fn a_key_of_another_is_refused() {
        let authority = Authority::new().unwrap();
        let [one, other] = [authority.issue(["a"]).unwrap(), authority.issue(["a"]).unwrap()];
        let refused =
            Tls::from_pem(authority.certificate_pem(), one.certificate_pem(), other.key_pem());
        assert!(refused.unwrap_err().to_string().contains("the certificate and its key"));
        let no_key = Tls::from_pem(authority.certificate_pem(), one.certificate_pem(), "");
        assert!(no_key.unwrap_err().to_string().contains("expected a private key in PEM"));
    }
}
