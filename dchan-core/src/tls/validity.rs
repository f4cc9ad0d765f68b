use rustls::pki_types::{CertificateDer, UnixTime};
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::AuthorityError;

/// The validity period of a CA certificate, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    pub(super) from: u64,
    pub(super) until: u64,
}

impl Validity {
    /// Reads the validity period, and checks that the certificate is a CA certificate.
    pub(super) fn of_authority(certificate: &CertificateDer<'_>) -> Result<Self, AuthorityError> {
        let parsed = X509Certificate::from_der(certificate);
        let (_, parsed) = parsed.map_err(|_| AuthorityError::Unreadable)?;
        if !parsed.is_ca() {
            let subject = parsed.subject().to_string().chars().take(200).collect();
            return Err(AuthorityError::NotAnAuthority { subject });
        }
        let seconds = |time: &x509_parser::time::ASN1Time| time.timestamp().try_into().unwrap_or(0);
        let validity = parsed.validity();
        Ok(Self { from: seconds(&validity.not_before), until: seconds(&validity.not_after) })
    }

    /// Whether the certificate is valid at that time.
    pub(super) fn contains(&self, now: UnixTime) -> bool {
        (self.from..=self.until).contains(&now.as_secs())
    }

    /// Returns an error if the certificate has expired.
    pub(super) fn check_end(&self, now: UnixTime) -> Result<(), AuthorityError> {
        if now.as_secs() <= self.until {
            return Ok(());
        }
        let until = i64::try_from(self.until).ok();
        let until = until.and_then(|until| OffsetDateTime::from_unix_timestamp(until).ok());
        let until =
            until.map_or_else(|| "an unknown date".into(), |until| until.date().to_string());
        Err(AuthorityError::Expired { until })
    }
}
