//! Prepares a TCP socket for HTTP/2, with or without mutual TLS.

use std::{io, sync::Arc, time::Duration};

use dchan_core::{
    Addr, ErrorKind, Identity, TransportError,
    tls::{Tls, identity_of},
};
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::{
    error,
    refusal::{Encryption, RefusalDetector, RefusalReason},
};

/// How long to wait for a refused peer to close the connection.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of bytes to read from a refused peer during that wait.
const MAX_DRAINED_BYTES: u64 = 64 * 1024;
/// The name of HTTP/2 in the TLS handshake (ALPN).
pub(crate) const ALPN_PROTOCOL: &[u8] = b"h2";
/// A second name that nodes offer, and no server selects. By it, a shared port tells them from its other clients.
pub(crate) const ALPN_OF_NODES: &[u8] = b"dchan-node";

/// A socket that is ready for HTTP/2.
pub(crate) struct ReadySocket {
    pub(crate) socket: Socket,
    /// The identity in the peer's certificate. `None` without TLS.
    pub(crate) identity: Option<Identity>,
    pub(crate) refusal: RefusalReason,
}

pub(crate) type Socket = Box<dyn Io>;

/// The traits that HTTP/2 requires of a socket.
pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Does the dialler's part of the TLS handshake. Whether the listener accepts this node's certificate is not known yet.
pub(crate) async fn connect_tls(
    socket: TcpStream,
    to: &Addr,
    tls: &Tls,
) -> Result<ReadySocket, TransportError> {
    let name = ServerName::try_from(to.host().to_owned())
        .map_err(|error| TransportError::new(ErrorKind::Address, "dial", to).because(error))?;
    let mut config = tls.client(ALPN_PROTOCOL);
    config.alpn_protocols.push(ALPN_OF_NODES.to_vec());
    let socket = TlsConnector::from(Arc::new(config))
        .connect(name, socket)
        .await
        .map_err(|error| error::tls_error("dial", to, error))?;

    let (_tcp, session) = socket.get_ref();
    let identity = session.peer_certificates().and_then(identity_of);
    Ok(ReadySocket::new(socket, identity, Encryption::Tls))
}

/// Does the listener's part of the TLS handshake.
pub(crate) async fn accept_tls(
    socket: TcpStream,
    peer: &Addr,
    tls: &Tls,
) -> Result<ReadySocket, TransportError> {
    let accepting = TlsAcceptor::from(Arc::new(tls.server(ALPN_PROTOCOL))).accept(socket);
    let socket = match accepting.into_fallible().await {
        Ok(socket) => socket,
        Err((error, socket)) => return Err(refuse(Some(socket), peer, error).await),
    };

    let (_tcp, session) = socket.get_ref();
    let identity = session.peer_certificates().and_then(identity_of);
    Ok(ReadySocket::new(socket, identity, Encryption::Tls))
}

/// Lets a peer learn why a server's TLS handshake has failed, and returns that error.
pub(crate) async fn refuse(
    socket: Option<TcpStream>,
    peer: &Addr,
    error: io::Error,
) -> TransportError {
    if let Some(socket) = socket {
        // The error of the handshake is the one to report, however the socket closes.
        let _closed = timeout(DRAIN_TIMEOUT, drain_and_close(socket)).await;
    }
    error::tls_error("accept from", peer, error)
}

/// Performs a lingering close: waits for a refused peer to close the connection first. Closing a socket with unread
/// bytes resets the connection, and the peer might then miss the TLS alert with the reason.
async fn drain_and_close(mut socket: TcpStream) -> io::Result<()> {
    socket.shutdown().await?;
    let mut rest = (&mut socket).take(MAX_DRAINED_BYTES);
    tokio::io::copy(&mut rest, &mut tokio::io::sink()).await?;
    Ok(())
}

/// Prepares a socket without TLS.
pub(crate) fn plain_text(socket: TcpStream) -> ReadySocket {
    ReadySocket::new(socket, None, Encryption::PlainText)
}

impl ReadySocket {
    fn new(socket: impl Io + 'static, identity: Option<Identity>, encryption: Encryption) -> Self {
        let socket = RefusalDetector::new(socket, encryption);
        let refusal = socket.reason();
        Self { socket: Box::new(socket), identity, refusal }
    }
}
