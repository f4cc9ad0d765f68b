//! An HTTP server for a mounted node and its application, which starts and stops them in the right order.

use std::{convert::Infallible, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::ConnectInfo,
    serve::{Listener, ListenerExt},
};
use futures::FutureExt;
use http::{Request, Response};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
    sync::watch,
    task::JoinSet,
    time::timeout,
};
use tonic::{codegen::Service, transport::server::Connected};
use tracing::debug;

use super::{GrpcService, TlsConnections, gate::Gate};
use crate::http2::MAX_CALLS;

/// A client of HTTP/2 gets a ping after this much silence, and loses its connection after twice as much. That only frees
/// the sockets of vanished clients, so it can be long enough for a phone.
const KEEPALIVE: Duration = Duration::from_secs(20);
/// How long a stopping server waits for its connections to end by themselves.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves a [mounted](crate::GrpcTransport::mounted) node and an axum router on one port.
///
/// The node needs the port before the application can use the node, and still needs it after the application has
/// finished its requests. So this server serves the node from start to stop, and the application only in between:
///
/// | Step | The application's requests |
/// |---|---|
/// | [`start`](Self::start), and then start the node | get the status 503, or gRPC's `UNAVAILABLE` |
/// | [`serve`](Self::serve) | reach the router |
/// | [`drain`](Self::drain) | are finished if they have begun, and refused again if not |
/// | shut the node down, and then [`stop`](Self::stop) | find the port closed |
///
/// It speaks HTTP/1.1 with upgrades such as WebSockets, and HTTP/2 with the settings that nodes need. tonic's
/// `Routes::into_axum_router` turns gRPC services into a router. Each request has the extension
/// `ConnectInfo<SocketAddr>`, and the one behind tonic's `Request::peer_certs`. The router's layers do not apply to the
/// calls of other nodes.
///
/// Dropping the server closes its port and its connections at once.
#[derive(Debug)]
pub struct MountedServer {
    gate: Arc<Gate>,
    /// It is dropped to stop the server.
    running: watch::Sender<()>,
    /// The task that accepts connections. It owns their tasks.
    accepting: JoinSet<()>,
}

/// Requests were still in progress at the end of a [drain](MountedServer::drain).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{unfinished} of the application's requests did not end within {waited:?}")]
#[non_exhaustive]
pub struct DrainError {
    /// The number of those requests.
    pub unfinished: usize,
    /// The time limit of the drain.
    pub waited: Duration,
}

impl MountedServer {
    /// Begins to serve the node, in a task of its own.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub fn start(connections: TlsConnections, service: GrpcService) -> Self {
        Self::start_on(connections, service)
    }

    /// Like [`start`](Self::start), but without TLS, for an [insecure](crate::GrpcTransport::insecure) node behind a mesh.
    pub fn start_without_tls(listener: TcpListener, service: GrpcService) -> Self {
        let listener = listener.tap_io(|socket| {
            if let Err(error) = socket.set_nodelay(true) {
                debug!(%error, "cannot turn off Nagle's algorithm");
            }
        });
        Self::start_on(listener, service)
    }

    fn start_on(
        listener: impl Listener<Io: Connected, Addr = SocketAddr>,
        service: GrpcService,
    ) -> Self {
        let gate = Arc::new(Gate::default());
        let routes = Routes { node: service, application: gate.clone() };
        let (running, stopped) = watch::channel(());

        let mut accepting = JoinSet::new();
        accepting.spawn(accept(listener, routes, stopped));
        Self { gate, running, accepting }
    }

    /// Passes the application's requests to this router from now on.
    pub fn serve(&self, application: Router) {
        self.gate.open(application);
    }

    /// Refuses the application's new requests, and waits for those in progress, up to the ends of their responses. The
    /// node goes on, so they can still use it.
    ///
    /// A connection that was upgraded, such as a WebSocket, belongs to the task of its handler. The server neither waits
    /// for it nor closes it.
    ///
    /// # Errors
    ///
    /// Returns an error if requests are left after `limit`. They go on until [`stop`](Self::stop).
    pub async fn drain(&self, limit: Duration) -> Result<(), DrainError> {
        self.gate.close();

        // The count decides, because the last request may end together with the wait.
        let _timed_out = timeout(limit, self.gate.idle()).await;
        match self.gate.in_progress() {
            0 => Ok(()),
            unfinished => Err(DrainError { unfinished, waited: limit }),
        }
    }

    /// Closes the port, and then the connections. Call this after the node has shut down.
    ///
    /// Connections that are still open after 3 s are cut, such as those of frozen peers. The client of an unfinished
    /// response then gets an error, and not its end.
    pub async fn stop(mut self) {
        self.gate.close();
        drop(self.running);
        self.accepting.join_next().await;
    }
}

/// Where the requests of a connection go.
#[derive(Clone)]
struct Routes {
    node: GrpcService,
    application: Arc<Gate>,
}

impl Routes {
    async fn respond(mut self, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        if request.uri().path() == GrpcService::PATH {
            let response = self.node.call(request).await?;
            return Ok(response.map(Body::new));
        }
        self.application.pass(request.map(Body::new)).await
    }
}

/// Serves each connection in a task of its own, until the server stops.
async fn accept(
    mut listener: impl Listener<Io: Connected, Addr = SocketAddr>,
    routes: Routes,
    mut stopped: watch::Receiver<()>,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            _dropped = stopped.changed() => break,
            Some(_ended) = connections.join_next() => {}
            (socket, from) = listener.accept() => {
                connections.spawn(serve_connection(socket, from, routes.clone(), stopped.clone()));
            }
        }
    }
    drop(listener);

    let closing = async { while connections.join_next().await.is_some() {} };
    if timeout(CLOSE_TIMEOUT, closing).await.is_err() {
        debug!(connections = connections.len(), "the server stops, and cuts its last connections");
        connections.shutdown().await;
    }
}

async fn serve_connection(
    socket: impl AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    from: SocketAddr,
    routes: Routes,
    mut stopped: watch::Receiver<()>,
) {
    let client = socket.connect_info();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(client.clone());
        request.extensions_mut().insert(ConnectInfo(from));
        routes.clone().respond(request).boxed()
    });

    let settings = settings();
    let mut connection =
        pin!(settings.serve_connection_with_upgrades(TokioIo::new(socket), service));
    let served = tokio::select! {
        served = connection.as_mut() => served,
        _dropped = stopped.changed() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        debug!(%from, error, "a connection has failed");
    }
}

/// WebSockets over HTTP/2 stay off, so browsers use HTTP/1.1 for them, which a route for `GET` expects.
fn settings() -> auto::Builder<TokioExecutor> {
    let mut settings = auto::Builder::new(TokioExecutor::new());
    // The timer turns on the time limit for the head of a request.
    settings.http1().timer(TokioTimer::new());
    settings
        .http2()
        .timer(TokioTimer::new())
        .initial_connection_window_size(GrpcService::CONNECTION_WINDOW)
        .max_concurrent_streams(MAX_CALLS)
        .keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE);
    settings
}
