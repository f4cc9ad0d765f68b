//! The crate `dchan` and the transports that it brings.

use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dchan::core::{Config, Membership, ShutdownError, Transport};
use dchan::grpc::GrpcTransport;
use dchan::quic::QuicTransport;
use dchan::tls::Tls;
use dchan::{Builder, Node, StartError};

use super::has;

pub fn grpc_transport_new() -> GrpcTransport {
    GrpcTransport::new()
}

pub fn grpc_transport_tls(this: GrpcTransport, tls: Tls) -> GrpcTransport {
    GrpcTransport::tls(this, tls)
}

pub fn grpc_transport_insecure(this: GrpcTransport) -> GrpcTransport {
    GrpcTransport::insecure(this)
}

pub fn quic_transport_new() -> QuicTransport {
    QuicTransport::new()
}

pub fn quic_transport_tls(this: QuicTransport, tls: Tls) -> QuicTransport {
    QuicTransport::tls(this, tls)
}

pub fn quic_transport_insecure(this: QuicTransport) -> QuicTransport {
    QuicTransport::insecure(this)
}

pub fn quic_transport_connections(this: &QuicTransport) -> usize {
    QuicTransport::connections(this)
}

pub fn builder_cluster(this: Builder, name: impl Into<String>) -> Builder {
    Builder::cluster(this, name)
}

pub fn builder_peers(this: Builder, peers: impl IntoIterator<Item = impl ToString>) -> Builder {
    Builder::peers(this, peers)
}

pub fn builder_join(this: Builder) -> Builder {
    Builder::join(this)
}

pub fn builder_advertise(this: Builder, addr: impl ToString) -> Builder {
    Builder::advertise(this, addr)
}

pub fn builder_data_dir(this: Builder, path: impl Into<PathBuf>) -> Builder {
    Builder::data_dir(this, path)
}

pub fn builder_tag(this: Builder, key: impl Into<String>, value: impl Into<String>) -> Builder {
    Builder::tag(this, key, value)
}

pub fn builder_grpc(this: Builder) -> Builder {
    Builder::grpc(this)
}

pub fn builder_quic(this: Builder) -> Builder {
    Builder::quic(this)
}

pub fn builder_tls(this: Builder, tls: dchan::core::tls::Tls) -> Builder {
    Builder::tls(this, tls)
}

pub fn builder_insecure(this: Builder) -> Builder {
    Builder::insecure(this)
}

pub fn builder_config(this: Builder, change: impl FnOnce(&mut Config)) -> Builder {
    Builder::config(this, change)
}

pub fn builder_raft(this: Builder, change: impl FnOnce(&mut dchan::raft::RaftConfig)) -> Builder {
    Builder::raft(this, change)
}

pub fn builder_transport(this: Builder, transport: Arc<dyn Transport>) -> Builder {
    Builder::transport(this, transport)
}

pub fn builder_membership(this: Builder, membership: Arc<dyn Membership>) -> Builder {
    Builder::membership(this, membership)
}

pub fn builder_start(this: Builder) -> impl Future<Output = Result<Node, StartError>> + Send {
    Builder::start(this)
}

pub fn node_builder(listen: impl ToString) -> Builder {
    Node::builder(listen)
}

pub fn node_shutdown(this: Node) -> impl Future<Output = Result<(), ShutdownError>> + Send {
    Node::shutdown(this)
}

pub fn node_shutdown_within(
    this: Node,
    time: Duration,
) -> impl Future<Output = Result<(), ShutdownError>> + Send {
    Node::shutdown_within(this, time)
}

has!(GrpcTransport: Send + Clone + Debug + Default);
has!(QuicTransport: Send + Clone + Debug + Default);
has!(Builder: Send + Debug);
has!(Node: Send + Clone);
