//! Mutual TLS for transports: a node's certificate, and the certificate authorities (CAs) that it trusts.
//!
//! Each cluster has its own CA, which issues every node a certificate for the host that the node advertises. Both sides
//! of a connection present their certificates ([`Tls`]), and the core checks the hosts in the peer's certificate
//! against the address in the peer's handshake. [`Authority`] issues such certificates.
//!
//! Nodes whose addresses are not known beforehand can instead share one certificate
//! [for any host](Authority::issue_for_any_host), in one [identity file](Tls::from_identity_file).
//!
//! A transport calls [`Tls::client`] or [`Tls::server`] for each connection, so that renewed certificates take effect,
//! and reports the peer's identity from [`identity_of`].
//!
//! ```
//! use dchan_core::tls::{Authority, Tls};
//!
//! let authority = Authority::new()?;
//! let issued = authority.issue(["127.0.0.1"])?;
//! let tls = Tls::from_pem(authority.certificate_pem(), issued.certificate_pem(), issued.key_pem())?;
//! assert_eq!(tls.names(), ["127.0.0.1"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod authority;
mod config;
mod error;
mod identity;
mod identity_file;
mod material;
mod pem;
mod throw_away;
mod trusted;
mod validity;

pub use authority::{Authority, Issued};
pub use config::Tls;
pub use error::{AuthorityError, TlsError};
pub use identity::{explain, identity_of};
pub use throw_away::ThrowAway;

use std::sync::Arc;

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::crypto::{CryptoProvider, ring};

/// Returns the crypto provider for all connections, regardless of the default that the application has installed.
#[expect(
    deprecated,
    reason = "it has no post-quantum algorithms; aws-lc-rs has, and takes users half a minute longer to compile"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Generates a key on the curve P-256. rcgen's default is P-384, with which a join takes twice the CPU time.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}
