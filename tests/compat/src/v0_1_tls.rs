//! Certificates.

use std::error::Error;
use std::fmt::Debug;
use std::io;
use std::path::PathBuf;

use dchan::core::Identity;
use dchan::tls::{Authority, AuthorityError, Issued, ThrowAway, Tls, TlsError};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ServerConfig};
use time::OffsetDateTime;

use super::{has, is};

pub fn authority_new() -> Result<Authority, AuthorityError> {
    Authority::new()
}

pub fn authority_from_pem(certificate: &str, key: &str) -> Result<Authority, AuthorityError> {
    Authority::from_pem(certificate, key)
}

pub fn authority_issue(
    this: &Authority,
    hosts: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<Issued, AuthorityError> {
    Authority::issue(this, hosts)
}

pub fn authority_issue_between(
    this: &Authority,
    hosts: impl IntoIterator<Item = impl AsRef<str>>,
    from: OffsetDateTime,
    until: OffsetDateTime,
) -> Result<Issued, AuthorityError> {
    Authority::issue_between(this, hosts, from, until)
}

pub fn authority_certificate_pem(this: &Authority) -> &str {
    Authority::certificate_pem(this)
}

pub fn authority_key_pem(this: &Authority) -> String {
    Authority::key_pem(this)
}

pub fn issued_certificate_pem(this: &Issued) -> &str {
    Issued::certificate_pem(this)
}

pub fn issued_key_pem(this: &Issued) -> &str {
    Issued::key_pem(this)
}

pub fn tls_from_files(
    ca: impl Into<PathBuf>,
    certificate: impl Into<PathBuf>,
    key: impl Into<PathBuf>,
) -> Result<Tls, TlsError> {
    Tls::from_files(ca, certificate, key)
}

pub fn tls_from_pem(
    ca: impl AsRef<[u8]>,
    certificate: impl AsRef<[u8]>,
    key: impl AsRef<[u8]>,
) -> Result<Tls, TlsError> {
    Tls::from_pem(ca, certificate, key)
}

pub fn tls_reload(this: &Tls) -> Result<(), TlsError> {
    Tls::reload(this)
}

pub fn tls_replace(
    this: &Tls,
    ca: impl AsRef<[u8]>,
    certificate: impl AsRef<[u8]>,
    key: impl AsRef<[u8]>,
) -> Result<(), TlsError> {
    Tls::replace(this, ca, certificate, key)
}

pub fn tls_names(this: &Tls) -> Vec<String> {
    Tls::names(this)
}

pub fn tls_is_for(this: &Tls, host: &str) -> bool {
    Tls::is_for(this, host)
}

pub fn tls_client(this: &Tls, protocol: &[u8]) -> ClientConfig {
    Tls::client(this, protocol)
}

pub fn tls_server(this: &Tls, protocol: &[u8]) -> ServerConfig {
    Tls::server(this, protocol)
}

pub fn tls_error_variants(it: TlsError) {
    match it {
        TlsError::Read { path, source } => is::<(PathBuf, io::Error)>((path, source)),
        TlsError::Pem { what, expected, reason } => {
            is::<(&'static str, &'static str, String)>((what, expected, reason))
        }
        TlsError::Unusable { what, source } => {
            is::<(&'static str, Box<dyn Error + Send + Sync>)>((what, source))
        }
        TlsError::Nameless => {}
        _ => {}
    }
}

pub fn authority_error_variants(it: AuthorityError) {
    match it {
        AuthorityError::NoHost => {}
        AuthorityError::Host { host } => is::<(String,)>((host,)),
        AuthorityError::Unusable { what, source } => {
            is::<(&'static str, rcgen::Error)>((what, source))
        }
        AuthorityError::Make(it) => is::<rcgen::Error>(it),
        _ => {}
    }
}

pub fn identity_of(chain: &[CertificateDer<'_>]) -> Option<Identity> {
    dchan::tls::identity_of(chain)
}

pub fn explain(alert: u8) -> &'static str {
    dchan::tls::explain(alert)
}

pub fn throw_away_new() -> Result<ThrowAway, TlsError> {
    ThrowAway::new()
}

pub fn throw_away_client(this: &ThrowAway, protocol: &[u8]) -> ClientConfig {
    ThrowAway::client(this, protocol)
}

pub fn throw_away_server(this: &ThrowAway, protocol: &[u8]) -> ServerConfig {
    ThrowAway::server(this, protocol)
}

has!(Authority: Send + Debug);
has!(Issued: Send + Clone + Debug);
has!(Tls: Send + Clone);
has!(TlsError: Send + Debug + Error);
has!(AuthorityError: Send + Debug + Error);
has!(ThrowAway: Send + Clone + Debug);
