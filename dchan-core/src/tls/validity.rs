//! The period in which a certificate authority (CA) is valid.

use rustls::pki_types::{CertificateDer, UnixTime};
use time::OffsetDateTime;
use x509_parser::{
    prelude::{FromDer, X509Certificate},
    time::ASN1Time,
};

use super::AuthorityError;

/// The maximum number of characters of a certificate's subject that an error shows.
const MAX_SUBJECT_CHARS: usize = 200;

/// The validity period of a CA certificate, in seconds since the Unix epoch.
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
            let subject = parsed.subject().to_string().chars().take(MAX_SUBJECT_CHARS).collect();
            return Err(AuthorityError::NotAnAuthority { subject });
        }

        let validity = parsed.validity();
        Ok(Self {
            from: unix_seconds(&validity.not_before),
            until: unix_seconds(&validity.not_after),
        })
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

/// Returns the seconds since the Unix epoch, or 0 for an earlier time.
fn unix_seconds(time: &ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or(0)
}
