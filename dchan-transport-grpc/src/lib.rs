//! The gRPC transport for dchan.
//!
//! Each pair of nodes shares one bidirectional gRPC stream over HTTP/2 and TCP, optionally with mutual TLS. All lanes
//! are multiplexed on that stream, and every frame carries the id of its lane. A *lane* is the ordered, flow-controlled
//! stream from one sending node to one receiver.
//!
//! `proto/dchan.proto` defines the protocol, so a peer can be written with any gRPC implementation.
//!
//! A node has a port of its own by default. With the Cargo feature `mount`, `GrpcTransport::mounted` lets it share the
//! application's tonic or axum server instead.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dchan_core::TransportError> {
//! use dchan_core::Transport;
//! use dchan_transport_grpc::GrpcTransport;
//!
//! let transport = GrpcTransport::new();
//! let mut listener = transport.listen(&"127.0.0.1:0".parse().expect("an address")).await?;
//! let at = listener.local_addr();
//! let (dialled, accepted) =
//!     tokio::try_join!(transport.dial(&at), async { listener.accept().await?.ready.await })?;
//! assert_eq!(dialled.peer, at);
//! # Ok(()) }
//! ```

mod acceptor;
mod call;
mod codec;
mod connection;
mod dial;
mod error;
mod establish;
mod h2_future;
mod http2;
#[doc(hidden)]
pub mod internal;
mod listen;
#[cfg(feature = "mount")]
mod mount;
mod pooled;
mod refusal;
mod rope;
mod secure;
mod sink;
mod stream;
mod transport;
mod waiters;

#[cfg(feature = "mount")]
pub use mount::{
    ClientInfo, DrainError, GrpcService, MountedServer, MountedTransport, TlsConnections,
};
pub use transport::GrpcTransport;

#[cfg(test)]
mod proxy_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tonic_peer;
