//! The listening side of a new connection, which is the QUIC server.

use std::{io, sync::Arc};

use async_trait::async_trait;
use dchan_core::{Addr, Connection, ErrorKind, Incoming, Listener, TransportError};
use quinn::ServerConfig;
use tokio::net::lookup_host;

use crate::{
    connection::QuicConnection,
    driver::Driver,
    error::connection_error,
    establish::establish,
    security::Security,
    socket::{ListeningSocket, Socket, Sockets},
};

/// The number of concurrent handshakes above which a client must validate its address, which costs it a round trip (RFC
/// 9000, section 8.1.2). This keeps datagrams with spoofed addresses from exhausting `limits.handshakes`, if that limit
/// is higher.
const MAX_UNVALIDATED_HANDSHAKES: usize = 32;

/// Listens at a UDP address, if it is [allowed](Security::check_allowed).
pub(crate) async fn listen(
    at: &Addr,
    sockets: &Sockets,
    security: Security,
) -> Result<Box<dyn Listener>, TransportError> {
    security.check_allowed("listen at", at)?;
    let config = security.server_config("listen at", at)?;

    let failed = |error| TransportError::io("listen at", at, error);
    let listening = bind_first(at, sockets, config).await.map_err(failed)?;
    let local = Addr::from(listening.socket.endpoint.local_addr().map_err(failed)?);

    Ok(Box::new(QuicListener { listening, local, security, handshakes: Arc::default() }))
}

/// Listens at the first of the host's addresses that can be bound. If none can, returns the error of the last.
async fn bind_first(
    at: &Addr,
    sockets: &Sockets,
    config: ServerConfig,
) -> io::Result<ListeningSocket> {
    let mut last_error = io::ErrorKind::NotFound.into();
    for resolved in lookup_host(at.as_str()).await? {
        match sockets.listen(resolved, config.clone()).await {
            Ok(listening) => return Ok(listening),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Accepts QUIC connections. Their handshakes run in the futures that it returns, so a slow peer delays no other.
#[derive(Debug)]
struct QuicListener {
    listening: ListeningSocket,
    local: Addr,
    security: Security,
    /// Each handshake in progress holds a clone, so the reference count gives their number.
    handshakes: Arc<()>,
}

#[async_trait]
impl Listener for QuicListener {
    fn local_addr(&self) -> Addr {
        self.local.clone()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        let socket = &self.listening.socket;
        let incoming = loop {
            let Some(incoming) = socket.endpoint.accept().await else {
                return Err(TransportError::new(ErrorKind::Broken, "accept at", &self.local)
                    .because("its socket has failed"));
            };
            if let Some(incoming) = self.accept_or_retry(incoming) {
                break incoming;
            }
        };

        let peer = Addr::from(incoming.remote_address());
        let accepting =
            accept_connection(incoming, peer.clone(), socket.clone(), self.security.clone());

        // The handshake counts as in progress from here until its future completes or is dropped.
        let handshake = self.handshakes.clone();
        let ready = async move {
            let _handshake = handshake;
            accepting.await
        };
        Ok(Incoming::new(peer, ready))
    }
}

impl QuicListener {
    /// Returns the incoming connection. If [`MAX_UNVALIDATED_HANDSHAKES`] handshakes are in progress and the client's
    /// address is not validated, sends a Retry packet instead and returns `None`. The client then retries with a token.
    fn accept_or_retry(&self, incoming: quinn::Incoming) -> Option<quinn::Incoming> {
        // One of the references is the listener's own.
        let in_progress = Arc::strong_count(&self.handshakes) - 1;
        if in_progress < MAX_UNVALIDATED_HANDSHAKES || incoming.remote_address_validated() {
            return Some(incoming);
        }

        match incoming.retry() {
            Ok(()) => None,
            // QUIC allows only one Retry for each connection attempt.
            Err(not_allowed) => Some(not_allowed.into_incoming()),
        }
    }
}

/// Does the listener's part of the handshake. Dropping the future before that is done refuses the peer.
async fn accept_connection(
    incoming: quinn::Incoming,
    peer: Addr,
    socket: Arc<Socket>,
    security: Security,
) -> Result<Connection, TransportError> {
    // The certificates may have been renewed since the socket was bound, so its configuration is not used.
    let config = security.server_config("accept from", &peer)?;
    let (connecting, driver) = Driver::spawned_by(|| incoming.accept_with(Arc::new(config)));

    let failed = |error| connection_error("accept from", &peer, error);
    let connecting = connecting.map_err(failed)?;
    let quinn = connecting.await.map_err(failed)?;

    let identity = security.peer_identity(&quinn);
    let connection = QuicConnection::new(quinn, driver, peer.clone(), socket);
    establish(connection, "accept from", None, identity).await
}
