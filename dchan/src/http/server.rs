//! Accepts the connections of a node's HTTP server, and speaks TLS and HTTP/1.1 on them.
//!
//! The `Site` is the state that all connections share, and answers their requests. The `Access` of a connection says
//! what is known of its client, and so which routes it may use. An `Exchange` is one request with its response.

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use dchan_core::{Addr, tls::identity_of};
use futures::stream;
use hyper::{
    body::{Body, Frame, SizeHint},
    header::{CONNECTION, HeaderValue},
    rt::{Sleep, Timer},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};
use tracing::warn;

use super::{
    Backend, HttpOnly, Protection,
    connections::{Connection, Connections, Exchange},
    guard::Access,
    site::Site,
    socket::TimedWrites,
};
use crate::{StartError, overview::Overview};

/// How long a client may go on sending a body that the server does not need. If the socket closed at once, the client
/// could not read the response.
const LINGER: Duration = Duration::from_secs(5);
/// How long a client may take for a TLS handshake, for the head of a request, and until it sends the next one.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client that has been let in may take until its next request. Load balancers keep an idle connection for a
/// minute, and fail a request that they send while it closes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// The longest head of a request in bytes. Browsers send the cookies of all servers on the machine.
const MAX_HEAD_SIZE: usize = 32 << 10;
/// How many bytes the operating system keeps for a client that does not read. By default it would keep megabytes.
const SEND_BUFFER: usize = 64 << 10;
/// How many connections may wait to be accepted. The operating system drops further ones, whose clients try again after a
/// second or see a reset. A burst easily exceeds tokio's default of 128.
const BACKLOG: i32 = 4096;
/// The pause after an error of the operating system, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How often the server looks whether its node has stopped without a shutdown.
const STOPPED_INTERVAL: Duration = Duration::from_secs(1);
/// How long a server that stops waits for the last events of streams. Only a client that does not read takes that long.
const LAST_EVENT_TIMEOUT: Duration = Duration::from_millis(250);
/// The name of HTTP/1.1 in the TLS handshake (ALPN).
const PROTOCOL: &[u8] = b"http/1.1";
/// The first byte of a TLS handshake. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 22;

/// A node's HTTP server. It runs until [`stop`](Self::stop) is called or its node stops.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    addr: SocketAddr,
    site: Arc<Site>,
    stop: CancellationToken,
    tasks: TaskTracker,
    /// The admitted requests that have no response yet, or whose stream goes on.
    requests: TaskTracker,
}

impl Server {
    /// Binds the address and starts serving. The probes report a starting node until [`attach`](Self::attach) is
    /// called. `connections` limits the requests that are served at a time, and `None` selects the default.
    pub(crate) async fn listen(
        at: &Addr,
        protection: Protection,
        connections: Option<usize>,
    ) -> Result<Self, StartError> {
        let failed = |source| StartError::Http { addr: at.clone(), source };
        let listener = TcpListener::bind(at.as_str()).await.map_err(failed)?;
        SockRef::from(&listener).listen(BACKLOG).map_err(failed)?;
        let addr = listener.local_addr().map_err(failed)?;

        let Protection { auth, only, .. } = protection;
        let site = Arc::new(Site::new(addr, protection));
        let is_unprotected =
            site.tls.is_none() && matches!(site.access_without_tls(), Access::Unprotected);
        if is_unprotected && auth.is_some_and(|auth| !auth.is_behind_proxy) {
            warn!(%addr, "the HTTP API refuses all requests: beyond loopback it needs a certificate, or a declared proxy");
        }
        if only == Some(HttpOnly::Push) && auth.is_none() {
            warn!(%addr, "the HTTP server has only probes and metrics: pushes need a token");
        }

        let connections = Connections::new(connections);
        let requests = connections.requests.clone();
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        tasks.spawn(run(listener, site.clone(), connections, stop.clone()));
        // Only a closed tracker can be waited for. It still takes the task of `attach`.
        tasks.close();
        Ok(Self { addr, site, stop, tasks, requests })
    }

    /// Returns the bound address.
    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Starts serving the health, metrics, dashboard and API of this node. Call it only once.
    pub(crate) fn attach(&self, backend: Backend) {
        let overview = Overview::new(&backend.node);
        self.site.attach(&backend.node);
        self.site.api.attach(backend);

        let site = self.site.clone();
        let stop = self.stop.clone();
        let snapshots =
            stream::unfold(overview, async |mut overview| Some((overview.next().await, overview)));
        self.tasks.spawn(async move {
            stop.run_until_cancelled(site.events.publish(snapshots)).await;
        });
    }

    /// Returns a guard that stops the server when it is dropped, unless it was disarmed.
    pub(crate) fn stop_if_dropped(&self) -> DropGuard {
        self.stop.clone().drop_guard()
    }

    /// Refuses further requests, except for probes and metrics. The future completes once the others have their responses.
    pub(crate) fn drain(&self) -> impl Future<Output = ()> + use<> {
        let requests = self.requests.clone();
        requests.close();
        async move { requests.wait().await }
    }

    /// Closes all connections, and waits until all tasks have ended.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        self.tasks.wait().await;
    }
}

/// Accepts connections until the server or its node is stopped.
async fn run(
    listener: TcpListener,
    site: Arc<Site>,
    mut connections: Connections,
    stop: CancellationToken,
) {
    tokio::select! {
        () = accept(&listener, &site, &mut connections) => {}
        () = site.api.close_idle_names() => {}
        () = stop.cancelled() => {}
        // The task that publishes snapshots has to end too.
        () = node_stopped(&site) => stop.cancel(),
    }

    drop(listener);

    // The end of the node has just cut the remaining streams, whose clients are to learn that from a last event.
    connections.requests.close();
    let _unread = timeout(LAST_EVENT_TIMEOUT, connections.requests.wait()).await;
    connections.tasks.shutdown().await;
}

/// Accepts connections for ever.
async fn accept(listener: &TcpListener, site: &Arc<Site>, connections: &mut Connections) {
    let mut has_failed = false;
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                has_failed = false;
                connections.add(|connection| serve(site.clone(), socket, connection));
                connections.wait_until_closed().await;
            }
            Err(error) => {
                // Of several failures in a row, only the first is logged.
                if !has_failed {
                    warn!(%error, "cannot accept HTTP connections");
                }
                has_failed = true;
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Waits until the node has stopped. A shutdown stops the server itself, but a node whose last handle is dropped tells
/// nobody, so this polls.
async fn node_stopped(site: &Site) {
    while !site.has_stopped() {
        sleep(STOPPED_INTERVAL).await;
    }
}

/// Serves a connection to its end. It uses TLS if the node has certificates and the client begins a handshake.
async fn serve(site: Arc<Site>, socket: TcpStream, connection: Arc<Connection>) -> io::Result<()> {
    SockRef::from(&socket).set_send_buffer_size(SEND_BUFFER)?;
    socket.set_nodelay(true)?;

    let write_timeout = connection.write_timeout.clone();
    let Some(tls) = site.tls.clone() else {
        let access = site.access_without_tls();
        return answer_requests(site, TimedWrites::new(socket, write_timeout), access, connection)
            .await;
    };

    // Probes and metrics need no certificate, so the same port also serves plain HTTP.
    let mut first = [0];
    timeout(HEAD_TIMEOUT, socket.peek(&mut first)).await??;
    let socket = TimedWrites::new(socket, write_timeout);
    if first != [TLS_HANDSHAKE] {
        let access = site.access_without_tls();
        return answer_requests(site, socket, access, connection).await;
    }

    // Clients of the API have the token instead of a certificate, so the handshake must not demand one.
    let config = if site.api.auth.is_some() {
        tls.open_server(PROTOCOL)
    } else {
        tls.server(PROTOCOL)
    };
    let accepting = TlsAcceptor::from(Arc::new(config)).accept(socket);
    let socket = timeout(HEAD_TIMEOUT, accepting).await??;

    let (_, session) = socket.get_ref();
    let client = session.peer_certificates().and_then(identity_of);
    let access = Access::of_client(tls, client.as_ref(), &site.cluster);
    answer_requests(site, socket, access, connection).await
}

/// Answers the requests of a connection.
async fn answer_requests(
    site: Arc<Site>,
    mut socket: impl AsyncRead + AsyncWrite + Send + Unpin,
    access: Access,
    connection: Arc<Connection>,
) -> io::Result<()> {
    let service = service_fn(async |request| {
        let exchange = Exchange(connection.clone());
        let mut answer = site.answer(request, &access, &exchange).await;
        if connection.is_draining() {
            // A client cannot tell what has become of a request that it sends while the connection closes.
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok::<_, Infallible>(answer.map(|body| ExchangeBody { body, _exchange: exchange }))
    });

    let mut http = http1::Builder::new();
    http.timer(HeadTimer(connection.clone()))
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(MAX_HEAD_SIZE);
    http.serve_connection(TokioIo::new(&mut socket), service)
        .await
        .map_err(io::Error::other)?;

    // Discard what the client is still sending, so that it gets to read the last response.
    timeout(LINGER, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await??;
    Ok(())
}

/// Times the wait for the head of a request. hyper has one timeout for that, so this extends it to [`IDLE_TIMEOUT`] once
/// the client has been let in.
struct HeadTimer(Arc<Connection>);

impl Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, mut deadline: std::time::Instant) -> Pin<Box<dyn Sleep>> {
        if self.0.is_trusted() {
            deadline += IDLE_TIMEOUT - HEAD_TIMEOUT;
        }
        TokioTimer::new().sleep_until(deadline)
    }

    fn now(&self) -> std::time::Instant {
        TokioTimer::new().now()
    }
}

/// The body of a response. It owns the exchange, so that the connection counts as busy until the body is sent.
struct ExchangeBody<B> {
    body: B,
    _exchange: Exchange,
}

impl<B: Body + Unpin> Body for ExchangeBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        time::Instant,
    };

    use super::*;

    /// Sends this and nothing more, and returns what is answered until the server closes the connection.
    async fn ask(request: &str) -> String {
        let site = Arc::new(Site::new(([127, 0, 0, 1], 1).into(), Protection::default()));
        let (mut client, server) = duplex(1 << 20);
        let mut connections = Connections::new(None);
        connections.add(|connection| answer_requests(site, server, Access::Machine, connection));
        client.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        connections.tasks.join_next().await.unwrap().unwrap();
        answer
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_burst_of_connections_waits_for_a_busy_server() {
        let at = "127.0.0.1:0".parse().unwrap();
        let server = Server::listen(&at, Protection::default(), None).await.unwrap();
        let most = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let most: usize = most.trim().parse().unwrap();

        // The server accepts nothing meanwhile, because this blocks its only thread.
        for number in 0..most.min(500) {
            let connected = std::net::TcpStream::connect_timeout(&server.addr(), HEAD_TIMEOUT);
            assert!(connected.is_ok(), "connection {number}: {connected:?}");
        }
        server.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_go_on_is_cut_off() {
        let start = Instant::now();
        for unfinished in ["", "GET /live HTTP/1.1\r\nhost: a", "GET /live HTTP/1.1\r\n\r\n"] {
            let answer = ask(unfinished).await;
            let is_answered = unfinished.ends_with("\r\n\r\n");
            assert_eq!(answer.starts_with("HTTP/1.1 200 OK"), is_answered, "{answer}");
        }
        assert!(start.elapsed() < 4 * HEAD_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_was_let_in_may_be_idle_for_longer_than_a_load_balancer() {
        for (host, seconds) in [("localhost", 75), ("other.example", 10)] {
            let start = Instant::now();
            ask(&format!("GET /snapshot HTTP/1.1\r\nhost: {host}\r\n\r\n")).await;
            assert_eq!(start.elapsed().as_secs(), seconds, "{host}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_without_a_length_is_refused_when_it_passes_the_limit() {
        // The body has no end, so a server that waited for one would answer with 408.
        let head = "POST /act HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json";
        let chunks = format!("400\r\n{}\r\n", "x".repeat(0x400)).repeat(129);
        let answer = ask(&format!("{head}\r\ntransfer-encoding: chunked\r\n\r\n{chunks}")).await;
        assert!(answer.starts_with("HTTP/1.1 413"), "{answer}");
    }

    #[tokio::test(start_paused = true)]
    async fn bodies_have_a_limit_in_bytes_and_in_time() {
        let post = |length: usize, body: &str| {
            let head = "POST /act HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json";
            format!("{head}\r\ncontent-length: {length}\r\n\r\n{body}")
        };
        let status = async |request: String| ask(&request).await[..12].to_owned();
        assert_eq!(status(post(10, "{")).await, "HTTP/1.1 408");
        assert_eq!(status(post(2, "{}")).await, "HTTP/1.1 400");
        let long = "x".repeat(200 << 10);
        assert_eq!(status(post(long.len(), &long)).await, "HTTP/1.1 413");
        let head = format!("GET /live HTTP/1.1\r\nx: {long}\r\n\r\n");
        assert_eq!(status(head).await, "HTTP/1.1 431");
    }
}
