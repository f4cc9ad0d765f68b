//! The errors of loading a node's certificates, and of issuing certificates.

use std::{error::Error, io, path::PathBuf};

use crate::text::quoted;

/// The error returned when a TLS configuration is invalid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {path}", path = path.display())]
    Read {
        /// The path of the file, or a placeholder if a key was given in its place.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// An input does not contain the expected PEM certificates or key.
    #[error("{what}: expected {expected} in PEM: {reason}")]
    Pem {
        /// The input concerned: the CA certificates, the node's certificate or the key.
        what: &'static str,
        /// The content that was expected.
        expected: &'static str,
        /// A description of the problem.
        reason: String,
    },
    /// The certificates and the key do not match, or TLS 1.3 does not support them.
    #[error("{what} cannot be used")]
    Unusable {
        /// The input concerned: the CA certificates, the node's certificate or the key.
        what: &'static str,
        /// The underlying error.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The node's certificate contains no DNS name or IP address, and is not for any host.
    #[error("the certificate names no host: expected a DNS name or an IP address in it")]
    Nameless,
}

/// The error returned when a certificate authority (CA) cannot be created or loaded, or cannot issue a certificate.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AuthorityError {
    /// No host was given. A certificate needs at least one.
    #[error("no host for the certificate: expected at least one")]
    NoHost,
    /// A host is neither an IP address nor a valid DNS name.
    #[error(
        "{host:?} is not a host: expected an IP address, or a DNS name without a port and without a dot at its end"
    )]
    Host {
        /// The invalid host.
        host: String,
    },
    /// The name of the cluster is empty or too long.
    #[error("a cluster name of {len} bytes: expected 1 to 255")]
    ClusterName {
        /// The length of the name in bytes.
        len: usize,
    },
    /// The CA's certificate or key is invalid.
    #[error("the authority's {what} cannot be used")]
    Unusable {
        /// The input concerned: the certificate or the key.
        what: &'static str,
        /// The underlying error.
        source: rcgen::Error,
    },
    /// The input contains no PEM certificate.
    #[error(transparent)]
    Pem(#[from] TlsError),
    /// The certificate cannot be parsed.
    #[error("its certificate cannot be read")]
    Unreadable,
    /// The certificate is not a CA certificate. Usually it is a node's certificate.
    #[error(
        "the certificate of {} does not belong to an authority: expected CA:TRUE among its constraints",
        quoted(.subject)
    )]
    NotAnAuthority {
        /// The subject of the certificate.
        subject: String,
    },
    /// The CA certificate has expired.
    #[error(
        "its certificate expired on {until}: create a new authority, and issue certificates from it"
    )]
    Expired {
        /// The last day on which the certificate was valid.
        until: String,
    },
    /// The key does not match the certificate.
    #[error(
        "the key does not belong to the certificate of the authority: expected both files of one authority"
    )]
    OtherKey,
    /// Generating the certificate failed.
    #[error("cannot create the certificate")]
    Make(#[from] rcgen::Error),
}
