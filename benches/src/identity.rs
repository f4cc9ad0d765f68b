//! The certificate that all processes of a run share for mutual TLS.

use std::sync::LazyLock;

use dchan::{
    grpc::GrpcTransport,
    tls::{Authority, Tls},
};

/// The environment variable in which a process gets the identity from the one that has started it.
pub(crate) const VARIABLE: &str = "DCHAN_BENCH_IDENTITY";

/// The content of an identity file.
pub(crate) static IDENTITY: LazyLock<String> = LazyLock::new(|| {
    std::env::var(VARIABLE)
        .unwrap_or_else(|_| issue().expect("a new authority issues a certificate"))
});

fn issue() -> anyhow::Result<String> {
    let authority = Authority::new()?;
    Ok(authority.identity_pem(&authority.issue(["127.0.0.1"])?))
}

pub(crate) fn tls() -> Tls {
    Tls::from_identity_pem(&*IDENTITY).expect("the identity is valid")
}

pub(crate) fn grpc_with_tls() -> GrpcTransport {
    GrpcTransport::new().tls(tls())
}
