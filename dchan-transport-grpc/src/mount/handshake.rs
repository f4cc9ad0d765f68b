//! The TLS handshake of a port that nodes and the application's clients share.

use std::{net::SocketAddr, sync::Arc};

use dchan_core::{Addr, LogLimit, TransportError, tls::Tls};
use rustls::server::{Acceptor, ClientHello};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

use crate::secure::{self, ALPN_OF_NODES, ALPN_PROTOCOL};

/// The certificates of a shared port.
pub(super) struct Certificates {
    node: Tls,
    /// For the clients that are no nodes. Without it, they get the node's certificate.
    application: Option<Tls>,
    log: LogLimit,
}

impl Certificates {
    pub(super) fn new(node: Tls, application: Option<Tls>) -> Self {
        Self { node, application, log: LogLimit::default() }
    }

    /// Runs the handshake, with the certificate for this kind of client.
    pub(super) async fn accept(
        &self,
        socket: TcpStream,
        from: SocketAddr,
    ) -> Result<TlsStream<TcpStream>, TransportError> {
        let peer = Addr::from(from);
        let mut greeting = LazyConfigAcceptor::new(Acceptor::default(), socket);
        let start = match (&mut greeting).await {
            Ok(start) => start,
            Err(error) => return Err(secure::refuse(greeting.take_io(), &peer, error).await),
        };

        // A client that poses as a node gains nothing: the service checks each certificate itself.
        let is_node = is_of_node(&start.client_hello());
        let tls = match &self.application {
            Some(application) if !is_node => application,
            _ => &self.node,
        };
        let mut config = tls.open_server(ALPN_PROTOCOL);
        // The application's other clients may not speak HTTP/2.
        config.alpn_protocols.push(b"http/1.1".to_vec());

        match start.into_stream(Arc::new(config)).into_fallible().await {
            Ok(socket) => Ok(socket),
            Err((error, socket)) => {
                if !is_node && tls.names().is_empty() {
                    self.warn_of_missing_host(from);
                }
                Err(secure::refuse(Some(socket), &peer, error).await)
            }
        }
    }

    fn warn_of_missing_host(&self, from: SocketAddr) {
        if let Some(held) = self.log.pass("no host") {
            tracing::warn!(
                %from,
                suppressed = held.lines(),
                "the TLS handshake of a client has failed, and only nodes accept an identity file: give the others \
                a certificate for this host, with TlsConnections::with_application_tls"
            );
        }
    }
}

fn is_of_node(hello: &ClientHello<'_>) -> bool {
    hello.alpn().is_some_and(|mut names| names.any(|name| name == ALPN_OF_NODES))
}
