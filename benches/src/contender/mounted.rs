//! The gRPC transport with mutual TLS, mounted on a tonic server that has no other service.

use async_trait::async_trait;
use dchan::core::{Addr, Connection, Incoming, Listener, Transport, TransportError};
use dchan::grpc::{GrpcService, TlsConnections};
use tokio::{net::TcpListener, task::JoinSet};
use tonic::transport::Server;

use crate::identity::{grpc_with_tls, tls};

/// Starts a server for each listener.
#[derive(Debug)]
pub(super) struct Mounted;

#[async_trait]
impl Transport for Mounted {
    fn name(&self) -> &'static str {
        "grpc"
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        let failed = |error| TransportError::io("listen at", at, error);
        let socket = TcpListener::bind(at.as_str()).await.map_err(failed)?;
        let bound = socket.local_addr().map_err(failed)?.into();
        let connections = TlsConnections::new(socket, tls()).map_err(failed)?;

        let (transport, service) = grpc_with_tls().mounted();
        let router = Server::builder()
            .initial_connection_window_size(GrpcService::CONNECTION_WINDOW)
            .add_service(service);
        let mut server = JoinSet::new();
        server.spawn(router.serve_with_incoming(connections));

        Ok(Box::new(Served { listener: transport.listen(&bound).await?, _server: server }))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        grpc_with_tls().dial(to).await
    }
}

/// A listener, and the server that stops with it.
#[derive(Debug)]
struct Served {
    listener: Box<dyn Listener>,
    _server: JoinSet<Result<(), tonic::transport::Error>>,
}

#[async_trait]
impl Listener for Served {
    fn local_addr(&self) -> Addr {
        self.listener.local_addr()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        self.listener.accept().await
    }
}
