//! The transport as a service on the application's own tonic or axum server.
//!
//! The server hands each call to the [`GrpcService`], which queues it for the listener of the [`MountedTransport`].
//! Dialling is the same as with a port of the node's own.

mod connections;
mod probe;
mod service;
mod sink;
mod stream;
mod transport;

pub use connections::{ClientInfo, TlsConnections};
pub use service::GrpcService;
pub use transport::MountedTransport;

#[cfg(test)]
mod contract_tests;
#[cfg(test)]
mod tests;
