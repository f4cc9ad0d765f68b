//! Accepts TLS connections with a node's certificates, for the application's tonic or axum server.

use std::{
    collections::VecDeque,
    fmt,
    future::{pending, ready},
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    extract::connect_info,
    serve::{self, IncomingStream},
};
use dchan_core::tls::Tls;
use futures::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use tokio::{
    net::{TcpListener, TcpStream},
    task::{AbortHandle, JoinSet},
    time::timeout,
};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::{Connected, TcpConnectInfo, TlsConnectInfo};
use tracing::{debug, error};

use super::handshake::Certificates;
use crate::acceptor::Acceptor;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of handshakes at a time. A further one ends the oldest, so idle sockets keep no client out.
pub(super) const MAX_HANDSHAKES: usize = 256;

/// A connection after its handshake, and the client's address.
type Accepted = (TlsStream<TcpStream>, SocketAddr);

/// The TLS connections of a port that a [mounted](crate::GrpcTransport::mounted) node shares with the application.
///
/// Pass this to a [`MountedServer`](super::MountedServer), to tonic's `serve_with_incoming`, or to `axum::serve`
/// together with [`ClientInfo`].
///
/// The server speaks TLS 1.3, and follows the renewals of its certificates. A client may present no certificate, and can
/// then use only the application's services.
///
/// A handshake may take 10 s. If more than 256 are in progress, the oldest one is ended.
pub struct TlsConnections {
    accepted: BoxStream<'static, io::Result<Accepted>>,
    local: SocketAddr,
}

impl TlsConnections {
    /// Accepts the connections of `listener` while the server runs, and presents the node's certificate to all clients.
    ///
    /// That certificate must name the host. An identity file names none, so only nodes accept it, and the server warns
    /// of each other client that fails. A client with a certificate from another authority than the cluster's is refused.
    /// [`with_application_tls`](Self::with_application_tls) has neither limit.
    ///
    /// # Errors
    ///
    /// Returns an error if the listener's address cannot be read.
    pub fn new(listener: TcpListener, tls: Tls) -> io::Result<Self> {
        Self::with_certificates(listener, Certificates::new(tls, None))
    }

    /// Like [`new`](Self::new), but only nodes get the certificate of `node`. All other clients get that of
    /// `application`, which may come from any authority, such as a public one.
    ///
    /// The CA file of `application` says whose client certificates the application's services accept. Take the cluster's
    /// `ca.pem` if your clients have none. Whatever it contains, only a certificate of the cluster makes a client a node.
    ///
    /// A proxy that terminates TLS counts among the other clients, also if it speaks for nodes.
    ///
    /// # Errors
    ///
    /// Returns an error if the listener's address cannot be read.
    pub fn with_application_tls(
        listener: TcpListener,
        node: Tls,
        application: Tls,
    ) -> io::Result<Self> {
        Self::with_certificates(listener, Certificates::new(node, Some(application)))
    }

    fn with_certificates(listener: TcpListener, certificates: Certificates) -> io::Result<Self> {
        let acceptor = Acceptor::new(listener)?;
        let local = acceptor.local;

        let handshakes = Handshakes {
            acceptor,
            certificates: Arc::new(certificates),
            tasks: JoinSet::new(),
            oldest_first: VecDeque::new(),
        };
        let accepted = stream::unfold(handshakes, async |mut handshakes| {
            Some((handshakes.next().await, handshakes))
        });

        // An error is final, and tonic would otherwise ask again at once.
        let accepted = accepted.take_while(move |accepted| {
            if let Err(error) = accepted {
                error!(at = %local, %error, "the listener has failed: the server accepts no more connections");
            }
            ready(accepted.is_ok())
        });
        Ok(Self { accepted: accepted.boxed(), local })
    }
}

impl Stream for TlsConnections {
    type Item = io::Result<TlsStream<TcpStream>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.accepted.poll_next_unpin(cx).map_ok(|(socket, _from)| socket)
    }
}

impl serve::Listener for TlsConnections {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> Accepted {
        match self.accepted.next().await {
            Some(Ok(accepted)) => accepted,
            // axum has no way to learn that its listener has failed.
            _ => pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

impl fmt::Debug for TlsConnections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsConnections")
            .field("local", &self.local)
            .finish_non_exhaustive()
    }
}

/// The address and the certificates of a client, which axum passes to the [`GrpcService`](super::GrpcService).
///
/// ```
/// use dchan_transport_grpc::{ClientInfo, GrpcService, TlsConnections};
///
/// async fn serve(app: axum::Router, service: GrpcService, connections: TlsConnections) -> std::io::Result<()> {
///     let app = app.route_service(GrpcService::PATH, service);
///     axum::serve(connections, app.into_make_service_with_connect_info::<ClientInfo>()).await
/// }
/// ```
#[derive(Clone, Debug)]
pub struct ClientInfo(pub TlsConnectInfo<TcpConnectInfo>);

impl connect_info::Connected<IncomingStream<'_, TlsConnections>> for ClientInfo {
    fn connect_info(stream: IncomingStream<'_, TlsConnections>) -> Self {
        Self(stream.io().connect_info())
    }
}

/// Runs each handshake in a task of its own, so that a slow client delays no other.
struct Handshakes {
    acceptor: Acceptor,
    certificates: Arc<Certificates>,
    tasks: JoinSet<Option<Accepted>>,
    oldest_first: VecDeque<AbortHandle>,
}

impl Handshakes {
    async fn next(&mut self) -> io::Result<Accepted> {
        loop {
            tokio::select! {
                // Finished handshakes come first, so that they cannot pile up.
                biased;
                Some(ended) = self.tasks.join_next() => {
                    if let Ok(Some(accepted)) = ended {
                        return Ok(accepted);
                    }
                }
                accepted = self.acceptor.accept() => {
                    let (socket, from) = accepted?;
                    self.begin(socket, from);
                }
            }
        }
    }

    fn begin(&mut self, socket: TcpStream, from: SocketAddr) {
        self.oldest_first.retain(|task| !task.is_finished());
        if self.oldest_first.len() >= MAX_HANDSHAKES
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            oldest.abort();
        }

        let certificates = self.certificates.clone();
        let task = self.tasks.spawn(async move {
            match handshake(socket, from, &certificates).await {
                Ok(socket) => Some((socket, from)),
                Err(error) => {
                    debug!(%from, ?error, "connection closed: its TLS handshake failed");
                    None
                }
            }
        });
        self.oldest_first.push_back(task);
    }
}

async fn handshake(
    socket: TcpStream,
    from: SocketAddr,
    certificates: &Certificates,
) -> io::Result<TlsStream<TcpStream>> {
    socket.set_nodelay(true)?;
    let accepting = certificates.accept(socket, from);
    timeout(HANDSHAKE_TIMEOUT, accepting).await?.map_err(io::Error::other)
}
