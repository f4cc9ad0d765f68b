//! Why a node has failed to start.

use dchan_core::{
    Addr, AddrError, ConfigError,
    internal::{quoted, shell_quoted},
};

/// The error returned when a node fails to start. No part of the node keeps running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is outside its valid range.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An address cannot be parsed.
    #[error("{field}: {source}")]
    Addr {
        /// The name of the setting that contains the address.
        field: &'static str,
        /// The parse error.
        source: AddrError,
    },
    /// An address is not a loopback address, and the node has no certificate. Any machine on the network path could
    /// read and send messages.
    #[error(
        "{addr} is not a loopback address, and the node has no certificate: give it one with `tls` \
         (`dchan certs` makes them), or do without any proof with `insecure`"
    )]
    Unprotected {
        /// The offending address: the listen address, the advertised address or the address of a founder.
        addr: Addr,
    },
    /// The node's certificate is not valid for its advertised host, so all peers would refuse the node.
    #[error(
        "the certificate is for {}, and others reach this node at {host}: give it a certificate for that \
         host (`dchan certs issue {host}` makes one) or for any host (`dchan certs issue --any-host`), or \
         advertise a host that it is for",
        names.join(", ")
    )]
    Certificate {
        /// The hosts for which the certificate is valid.
        names: Vec<String>,
        /// The host that the node advertises.
        host: String,
    },
    /// The node's certificate is for any host of another cluster, so all peers would refuse the node.
    #[error(
        "the certificate is for the cluster {}, and this node is in the cluster {}: correct the name of the \
         cluster, or make a certificate with `dchan certs issue --any-host --cluster {}`",
        certified.join(", "),
        quoted(.cluster),
        shell_quoted(.cluster)
    )]
    CertificateCluster {
        /// The clusters for which the certificate is valid, percent-encoded.
        certified: Vec<String>,
        /// The name of the node's cluster.
        cluster: String,
    },
    /// The node has no listen address and cannot [find one](crate::Node::builder_for), because the host of a founder
    /// cannot be resolved or this machine has no route to it.
    #[error(
        "cannot find the address of this node from that of the founder {founder}; start it again later, or give it a \
         listen address"
    )]
    OwnAddr {
        /// The address of the founder.
        founder: Addr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The node would found a cluster, but its host name also leads to another founder that advertises the same name. The
    /// two would found a cluster each.
    #[error(
        "the name of this founder, {name}, also leads to another founder at {other}, and each would found a cluster of its \
         own: give each founder a name or an address of its own, and list them all"
    )]
    SharedName {
        /// The address that both nodes advertise.
        name: Addr,
        /// Where the other node has answered.
        other: std::net::SocketAddr,
    },
    /// Certificates were set together with a custom transport. The builder can only pass them to a built-in transport.
    #[error("`tls` is for the transports of dchan: give the certificates to your own one yourself")]
    TlsOfOwn,
    /// The `grpc` and `quic` features are disabled, and no custom transport was set.
    #[error(
        "there is no transport: enable the feature `grpc` or `quic`, or give one with `transport`"
    )]
    NoTransport,
    /// The `raft` feature is disabled, and no custom membership was set.
    #[error("there is no membership: enable the feature `raft`, or give one with `membership`")]
    NoMembership,
    /// The data directory cannot be used.
    #[cfg(feature = "raft")]
    #[error(transparent)]
    DataDir(#[from] dchan_raft::DataDirError),
    /// Raft cannot be initialized, because a setting is outside its valid range or the Raft log cannot be read.
    #[cfg(feature = "raft")]
    #[error(transparent)]
    Raft(#[from] dchan_raft::NewError),
    /// The HTTP server cannot listen on the address given to [`http`](crate::Builder::http), for example because
    /// another process is using it.
    #[cfg(feature = "http")]
    #[error("cannot listen for HTTP at {addr}")]
    Http {
        /// The listen address of the HTTP server.
        addr: Addr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The [token](crate::Builder::http_token) of the HTTP server is invalid or missing.
    #[cfg(feature = "http")]
    #[error("the HTTP token: {reason}")]
    HttpToken {
        /// What was expected.
        reason: &'static str,
    },
    /// The node cannot listen on its address or cannot join the cluster.
    #[error(transparent)]
    Node(#[from] dchan_core::StartError),
}
