//! The listening side of a new connection, which is the gRPC server.

use async_trait::async_trait;
use dchan_core::{Addr, Connection, Incoming, Listener, TransportError, tls::Tls};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

use crate::{
    acceptor::Acceptor,
    call::await_call,
    connection::Http2Connection,
    establish::establish,
    h2_future::{H2Future, ServerConnection},
    http2::MAX_CALLS,
    pooled::{Origin, PooledCall, PooledCalls},
    secure::{self, ReadySocket},
};

/// Listens at a TCP address. Does not check whether that is allowed without TLS.
pub(crate) async fn listen(
    at: &Addr,
    tls: Option<Tls>,
) -> Result<Box<dyn Listener>, TransportError> {
    let failed = |error| TransportError::io("listen at", at, error);
    let listener = TcpListener::bind(at.as_str()).await.map_err(failed)?;
    let acceptor = Acceptor::new(listener).map_err(failed)?;

    let (pooled_sender, pooled) = mpsc::channel(MAX_CALLS as usize);
    Ok(Box::new(GrpcListener { acceptor, tls, pooled, pooled_sender }))
}

/// Accepts TCP connections, and further calls on them. Their handshakes run in the futures that it returns, so a slow
/// peer delays no other.
#[derive(Debug)]
struct GrpcListener {
    acceptor: Acceptor,
    tls: Option<Tls>,
    pooled: mpsc::Receiver<PooledCall>,
    pooled_sender: mpsc::Sender<PooledCall>,
}

#[async_trait]
impl Listener for GrpcListener {
    fn local_addr(&self) -> Addr {
        self.acceptor.local.into()
    }

    async fn accept(&mut self) -> Result<Incoming, TransportError> {
        let accepted = loop {
            tokio::select! {
                accepted = self.acceptor.accept() => break accepted,
                Some(call) = self.pooled.recv() => {
                    if let Some(incoming) = call.into_incoming() {
                        return Ok(incoming);
                    }
                }
            }
        };
        let (socket, from) =
            accepted.map_err(|error| TransportError::io("accept at", &self.local_addr(), error))?;

        let peer = Addr::from(from);
        let ready =
            accept_connection(socket, peer.clone(), self.tls.clone(), self.pooled_sender.clone());
        Ok(Incoming::new(peer, ready))
    }
}

/// Does the listener's part of the TLS handshake, if there is a certificate, and waits for the peer's call. Dropping
/// the future closes the socket.
async fn accept_connection(
    socket: TcpStream,
    peer: Addr,
    tls: Option<Tls>,
    listener: mpsc::Sender<PooledCall>,
) -> Result<Connection, TransportError> {
    socket
        .set_nodelay(true)
        .map_err(|error| TransportError::io("accept from", &peer, error))?;

    let ReadySocket { socket, identity, refusal } = match tls {
        Some(tls) => secure::accept_tls(socket, &peer, &tls).await?,
        None => secure::plain_text(socket),
    };

    let (server, offer) =
        await_call(socket, &peer).await.map_err(|error| refusal.explain(error))?;
    let connection = Http2Connection::first_call(|connection| {
        let origin = Origin { connection, peer: peer.clone(), identity: identity.clone() };
        H2Future::Server(ServerConnection::new(server, PooledCalls { origin, listener }))
    });

    let call = offer.accept(&connection, &peer)?;
    Ok(establish(connection, call, peer, identity))
}
