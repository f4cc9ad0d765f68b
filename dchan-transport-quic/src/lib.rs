//! The QUIC transport for dchan.
//!
//! Each pair of nodes shares one QUIC connection, in which every lane has its own stream. A *lane* is the ordered,
//! flow-controlled stream from one sending node to one receiver. Separate streams avoid head-of-line blocking: a lane
//! that is blocked or has lost a packet does not delay the others.
//!
//! `docs/internals/wire.md` describes the data on the streams.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dchan_core::TransportError> {
//! use dchan_core::Transport;
//! use dchan_transport_quic::QuicTransport;
//!
//! let transport = QuicTransport::new();
//! let mut listener = transport.listen(&"127.0.0.1:0".parse().expect("an address")).await?;
//! let at = listener.local_addr();
//! let (dialled, accepted) =
//!     tokio::try_join!(transport.dial(&at), async { listener.accept().await?.ready.await })?;
//! assert_eq!(dialled.peer, at);
//! # Ok(()) }
//! ```

mod close_bypass;
mod connection;
mod dial;
mod driver;
mod error;
mod establish;
mod listen;
mod port_probe;
mod runtime;
mod security;
mod sink;
mod socket;
mod stream;
mod stream_reader;
mod stream_writer;
mod transport;
mod tuning;
mod udp;
mod unit;

pub use transport::QuicTransport;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tuning_tests;
#[cfg(test)]
mod virtual_path;
