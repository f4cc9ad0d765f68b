//! The mounted transport keeps the contract, on tonic's own server.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use dchan_conformance::transport::{Breakable, Held, TransportFixture, ip};
use dchan_core::{
    Addr, Connection, Incoming, Listener, Transport, TransportError,
    tls::{Authority, Tls},
};
use tokio::{net::TcpListener, task::JoinSet};
use tonic::transport::{Server, server::TcpIncoming};

use super::{
    GrpcService, TlsConnections,
    tests::{certified, request},
};
use crate::{GrpcTransport, secure::ALPN_PROTOCOL};

/// Bodies that are no messages: compressed, too long, cut short, and no protobuf.
const GARBAGE: [&[u8]; 4] =
    [b"\x01\0\0\0\0", b"\0\xff\xff\xff\xff", b"\0\0\0\0\x09\x0a", b"\0\0\0\0\x02\xff\xff"];

/// Starts a server for each listener.
#[derive(Clone, Debug)]
pub(super) struct OnTonic(pub(super) GrpcTransport);

fn plain() -> OnTonic {
    OnTonic(GrpcTransport::new().insecure())
}

fn encrypted() -> OnTonic {
    let authority = Authority::new().unwrap();
    OnTonic(GrpcTransport::new().tls(certified(&authority, &authority, "127.0.0.1")))
}

#[async_trait]
impl Transport for OnTonic {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    async fn listen(&self, at: &Addr) -> Result<Box<dyn Listener>, TransportError> {
        let bound = TcpListener::bind(at.as_str()).await;
        let socket = bound.map_err(|error| TransportError::io("listen at", at, error))?;
        let at = socket.local_addr().unwrap().into();

        let (transport, service) = self.0.clone().mounted();
        let router = Server::builder()
            .initial_connection_window_size(GrpcService::CONNECTION_WINDOW)
            .add_service(service);
        let mut server = JoinSet::new();
        match self.0.tls.clone() {
            Some(tls) => {
                server.spawn(router.serve_with_incoming(TlsConnections::new(socket, tls).unwrap()))
            }
            None => server.spawn(
                router.serve_with_incoming(TcpIncoming::from(socket).with_nodelay(Some(true))),
            ),
        };

        Ok(Box::new(Served { listener: transport.listen(&at).await?, _server: server }))
    }

    async fn dial(&self, to: &Addr) -> Result<Connection, TransportError> {
        let (transport, _service) = self.0.clone().mounted();
        transport.dial(to).await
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

#[async_trait]
impl TransportFixture for OnTonic {
    fn transport(&self) -> Arc<dyn Transport> {
        Arc::new(self.clone())
    }

    fn listen_at(&self) -> Addr {
        ip::listen_at()
    }

    async fn dead(&self) -> Held {
        ip::dead()
    }

    async fn black_hole(&self) -> Held {
        ip::black_hole().await
    }

    async fn breakable(&self, to: &Addr) -> Breakable {
        ip::breakable(to).await
    }

    /// Bytes that are no HTTP/2 never reach the service, so the garbage is inside a call.
    async fn garble(&self, to: &Addr, nth: usize) -> bool {
        let Some(garbage) = GARBAGE.get(nth) else {
            return false;
        };

        let config = self.0.tls.as_ref().map(|tls: &Tls| tls.client(ALPN_PROTOCOL));
        let response = request(config, to, GrpcService::PATH, Bytes::from_static(garbage)).await;
        tokio::spawn(async move {
            if let Ok(response) = response.await {
                let mut body = response.into_body();
                while let Some(Ok(_)) = body.data().await {}
            }
        });
        true
    }
}

mod on_one_thread {
    dchan_conformance::transport_suite!(super::plain());
}

mod encrypted_on_many_threads {
    dchan_conformance::transport_suite!(
        super::encrypted(),
        flavor = "multi_thread",
        worker_threads = 3
    );
}
