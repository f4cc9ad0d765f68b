//! The period in which a certificate is valid.

use rustls::pki_types::{CertificateDer, UnixTime};
use time::OffsetDateTime;
use x509_parser::{
    prelude::{FromDer, ParsedExtension, X509Certificate},
    time::ASN1Time,
};

use super::AuthorityError;
use crate::{Expiries, Expiry, text::shortened};

/// The maximum number of characters of a certificate's subject that an error shows.
const MAX_SUBJECT_CHARS: usize = 200;

/// The validity period of a certificate, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    pub(super) from: u64,
    pub(super) until: u64,
}

impl Validity {
    /// Reads the validity period, and checks that the certificate is a CA certificate.
    pub(super) fn of_authority(certificate: &CertificateDer<'_>) -> Result<Self, AuthorityError> {
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
            return Err(AuthorityError::Unreadable);
        };
        if !parsed.is_ca() {
            let subject = shortened(&parsed.subject().to_string(), MAX_SUBJECT_CHARS);
            return Err(AuthorityError::NotAnAuthority { subject });
        }

        Ok(Self::of(&parsed))
    }

    fn of(certificate: &X509Certificate<'_>) -> Self {
        let validity = certificate.validity();
        Self { from: unix_seconds(&validity.not_before), until: unix_seconds(&validity.not_after) }
    }

    /// Returns how long the certificate stays valid after that time.
    fn expiry(&self, now: UnixTime) -> Expiry {
        let remaining = (self.until as i64).saturating_sub_unsigned(now.as_secs());
        Expiry::new(remaining, self.until.saturating_sub(self.from))
    }

    /// Whether the certificate is valid at that time.
    pub(super) fn contains(&self, now: UnixTime) -> bool {
        (self.from..=self.until).contains(&now.as_secs())
    }

    /// Returns an error if the certificate has expired.
    pub(super) fn check_not_expired(&self, now: UnixTime) -> Result<(), AuthorityError> {
        if now.as_secs() <= self.until {
            return Ok(());
        }

        let until = match self.end() {
            Some(end) => end.date().to_string(),
            None => "an unknown date".into(),
        };
        Err(AuthorityError::Expired { until })
    }

    /// Returns the end of the period, or `None` if it is too far in the future for an `OffsetDateTime`.
    pub(super) fn end(&self) -> Option<OffsetDateTime> {
        let seconds = i64::try_from(self.until).ok()?;
        OffsetDateTime::from_unix_timestamp(seconds).ok()
    }
}

/// The periods on which the use of a node's certificate depends.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChainValidity {
    node: Validity,
    /// That of the CA which expires first, from the node's issuer up to the trusted CA.
    authority: Validity,
}

impl ChainValidity {
    /// Reads the periods. `chain` begins with the node's own certificate. Returns `None` if that cannot be parsed.
    pub(super) fn of<'a>(
        chain: &'a [CertificateDer<'static>],
        trusted: impl Iterator<Item = &'a CertificateDer<'static>>,
    ) -> Option<Self> {
        let node = parse(chain.first()?)?;
        let intermediates = chain[1..].iter().filter_map(parse);
        let trusted: Vec<_> = trusted.filter_map(parse).collect();

        // The path ends at the first certificate that a trusted CA has issued. A chain may go on beyond that.
        let mut path = Vec::new();
        let mut last = node.clone();
        for intermediate in intermediates {
            if trusted.iter().any(|authority| has_issued(authority, &last)) {
                break;
            }
            path.push(Validity::of(&intermediate));
            last = intermediate;
        }

        // While a CA is being replaced, both are trusted, and only the issuer matters to this node. If the node does not
        // trust its own issuer, it needs any of the others.
        let root = trusted.iter().max_by_key(|authority| {
            (has_issued(authority, &last), Validity::of(authority).until)
        })?;
        path.push(Validity::of(root));

        let authority = path.into_iter().min_by_key(|validity| validity.until)?;
        Some(Self { node: Validity::of(&node), authority })
    }

    pub(super) fn expiries(&self, now: UnixTime) -> Expiries {
        Expiries::new(self.node.expiry(now), self.authority.expiry(now))
    }
}

fn parse<'a>(certificate: &'a CertificateDer<'static>) -> Option<X509Certificate<'a>> {
    let (_rest, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(parsed)
}

/// Returns whether the certificate names this CA as its issuer. The signature is not checked, as peers do that.
fn has_issued(authority: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let own_key =
        authority
            .iter_extensions()
            .find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(key) => Some(key),
                _ => None,
            });
    let named_key =
        certificate
            .iter_extensions()
            .find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(issuer) => issuer.key_identifier.as_ref(),
                _ => None,
            });

    // A CA is often replaced by one with the same subject, so only their keys tell them apart.
    let is_other_key = own_key.zip(named_key).is_some_and(|(own, named)| own != named);
    authority.subject() == certificate.issuer() && !is_other_key
}

/// Returns the seconds since the Unix epoch, or 0 for an earlier time.
fn unix_seconds(time: &ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    const DAY: i64 = 24 * 3600;

    /// A certificate, and what it needs to issue others.
    struct Made {
        der: CertificateDer<'static>,
        issuer: Issuer<'static, KeyPair>,
    }

    /// Makes a certificate that is valid from 1970 for these days. Without an issuer, it signs itself.
    fn make(name: &str, days: i64, issuer: Option<&Made>) -> Made {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.use_authority_key_identifier_extension = true;
        params.not_before = OffsetDateTime::UNIX_EPOCH;
        params.not_after = OffsetDateTime::from_unix_timestamp(days * DAY).unwrap();

        let key = KeyPair::generate().unwrap();
        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, &issuer.issuer),
            None => params.self_signed(&key),
        };
        Made { der: certificate.unwrap().der().clone(), issuer: Issuer::new(params, key) }
    }

    /// Returns the days that the node's certificate and its CA have left on their tenth day.
    fn days_left(chain: &[&Made], trusted: &[&Made]) -> [i64; 2] {
        let chain: Vec<_> = chain.iter().map(|made| made.der.clone()).collect();
        let validity = ChainValidity::of(&chain, trusted.iter().map(|made| &made.der)).unwrap();

        let now = UnixTime::since_unix_epoch(Duration::from_secs(10 * DAY.unsigned_abs()));
        let expiries = validity.expiries(now);
        [expiries.node.remaining_seconds / DAY, expiries.authority.remaining_seconds / DAY]
    }

    #[test]
    fn of_two_authorities_with_one_name_only_the_issuer_counts() {
        let old = make("root", 30, None);
        let new = make("root", 1010, None);
        assert_eq!(days_left(&[&make("node", 5, Some(&old))], &[&old, &new]), [-5, 20]);
        assert_eq!(days_left(&[&make("node", 110, Some(&new))], &[&old, &new]), [100, 1000]);
    }

    #[test]
    fn an_intermediate_counts_if_the_path_to_a_trusted_authority_needs_it() {
        let root = make("root", 1010, None);
        let intermediate = make("intermediate", 30, Some(&root));
        let node = make("node", 110, Some(&intermediate));
        assert_eq!(days_left(&[&node, &intermediate], &[&root]), [100, 20]);

        let direct = make("node", 110, Some(&root));
        assert_eq!(days_left(&[&direct, &intermediate], &[&root]), [100, 1000]);
    }
}
