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
    let bind = async {
        let listening = bind_first(at, sockets, config).await?;
        let local = listening.0.endpoint.local_addr()?.into();
        Ok(Box::new(QuicListener { listening, local, security, handshakes: Arc::default() })
            as Box<dyn Listener>)
    };
    bind.await.map_err(|error| TransportError::io("listen at", at, error))
}

/// Listens at the first address of a host that is available.
async fn bind_first(
    at: &Addr,
    sockets: &Sockets,
    config: ServerConfig,
) -> io::Result<ListeningSocket> {
    let mut failure = io::ErrorKind::NotFound.into();
    for at in lookup_host(at.as_str()).await? {
        match sockets.listen(at, config.clone()).await {
            Ok(listening) => return Ok(listening),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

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
        let socket = &self.listening.0;
        let incoming = loop {
            let incoming = socket.endpoint.accept().await.ok_or_else(|| {
                TransportError::new(ErrorKind::Broken, "accept at", &self.local)
                    .because("its socket has failed")
            })?;
            if let Some(incoming) = self.accept_or_retry(incoming) {
                break incoming;
            }
        };
        let peer = Addr::from(incoming.remote_address());
        let accepting =
            accept_connection(incoming, peer.clone(), socket.clone(), self.security.clone());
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
        let must_validate = Arc::strong_count(&self.handshakes) > MAX_UNVALIDATED_HANDSHAKES;
        if !must_validate || incoming.remote_address_validated() {
            return Some(incoming);
        }
        incoming.retry().err().map(quinn::RetryError::into_incoming)
    }
}

/// Does the listener's part of the handshake. Dropping the future before that is done refuses the peer.
async fn accept_connection(
    incoming: quinn::Incoming,
    peer: Addr,
    socket: Arc<Socket>,
    security: Security,
) -> Result<Connection, TransportError> {
    let config = security.server_config("accept from", &peer)?;
    let error = |error| connection_error("accept from", &peer, error);
    let (connecting, driver) = Driver::spawned_by(|| incoming.accept_with(Arc::new(config)));
    let quinn = connecting.map_err(error)?.await.map_err(error)?;
    let identity = security.peer_identity(&quinn);
    let connection = QuicConnection::new(quinn, driver, peer.clone(), socket);
    establish(connection, "accept from", None, identity).await
}
