//! The transport as a service on the application's own tonic or axum server.
//!
//! The server hands each call to the [`GrpcService`], which queues it for the listener of the [`MountedTransport`].
//! Dialling is the same as with a port of the node's own. An application without a server takes the [`MountedServer`].

mod connections;
mod gate;
mod handshake;
mod probe;
mod server;
mod service;
mod sink;
mod stream;
mod transport;

pub use connections::{ClientInfo, TlsConnections};
pub use server::{DrainError, MountedServer};
pub use service::GrpcService;
pub use transport::MountedTransport;

#[cfg(test)]
mod contract_tests;
#[cfg(test)]
mod server_tests;
#[cfg(test)]
mod tests;
