//! What the application's clients get from a [`MountedServer`], and from a node with an identity file.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::{ConnectInfo, Request},
    routing::get,
};
use dchan_core::{
    Addr, ErrorKind, Transport,
    tls::{Authority, Tls},
};
use futures::FutureExt;
use http::StatusCode;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::Code;

use super::{
    MountedServer, MountedTransport, TlsConnections,
    tests::{
        HOST, LONG, ORDERS_PATH, Orders, assert_refused, bind, certified, meet, start, status_of,
        without_certificate,
    },
};
use crate::{
    GrpcTransport,
    proxy_tests::{exchange, fill, receive},
    secure::ALPN_PROTOCOL,
};

/// A server whose node has an identity file, and whose application has a certificate from another authority.
struct Site {
    server: MountedServer,
    transport: MountedTransport,
    at: Addr,
    /// Another node with the same identity file.
    peer: GrpcTransport,
    /// The authority that the application's clients trust.
    public: Authority,
}

impl Site {
    async fn start() -> Self {
        let cluster = Authority::new().unwrap();
        let public = Authority::new().unwrap();
        let application = certified(&cluster, &public, HOST);
        Self::start_with(&cluster, public, application).await
    }

    async fn start_with(cluster: &Authority, public: Authority, application: Tls) -> Self {
        let tls = identity(cluster);
        let peer = GrpcTransport::new().tls(tls.clone());
        let (transport, service) = peer.clone().mounted();

        let (socket, at) = bind().await;
        let connections = TlsConnections::with_application_tls(socket, tls, application).unwrap();
        let server = MountedServer::start(connections, service);
        Self { server, transport, at, peer, public }
    }

    fn client(&self) -> ClientConfig {
        without_certificate(&self.public)
    }

    /// Sends a request of HTTP/1.1, with further header lines.
    async fn get(&self, path: &str, headers: &str) -> TlsStream<TcpStream> {
        let mut socket = connect(self.client(), &self.at).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: {HOST}\r\n{headers}\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        socket
    }
}

fn identity(cluster: &Authority) -> Tls {
    let issued = cluster.issue_for_any_host("dchan").unwrap();
    Tls::from_identity_pem(cluster.identity_pem(&issued)).unwrap()
}

/// Connects as a client of HTTP/1.1.
async fn connect(mut config: ClientConfig, to: &Addr) -> io::Result<TlsStream<TcpStream>> {
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let socket = TcpStream::connect(to.as_str()).await?;
    TlsConnector::from(Arc::new(config))
        .connect(HOST.try_into().unwrap(), socket)
        .await
}

/// Returns all up to `end`, or up to the end of the connection.
async fn read_until(socket: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        match timeout(LONG, socket.read_u8()).await.expect("a byte or the end") {
            Ok(byte) => text.push(byte.into()),
            Err(_closed) => break,
        }
    }
    text
}

async fn read_head(socket: &mut (impl AsyncRead + Unpin)) -> String {
    read_until(socket, "\r\n\r\n").await
}

/// Returns a router whose `/words` streams what the test sends, until that drops the sender.
fn streaming() -> (Router, mpsc::Sender<&'static str>) {
    let (words, sent) = mpsc::channel(1);
    let sent = Arc::new(tokio::sync::Mutex::new(sent));
    let stream = async move || {
        let words = futures::stream::unfold(sent, async |sent| {
            let word = sent.lock().await.recv().await?;
            Some((Ok::<_, Infallible>(word), sent))
        });
        Body::from_stream(words)
    };
    let router = Router::new().route("/words", get(stream)).route_service(ORDERS_PATH, Orders);
    (router, words)
}

#[tokio::test]
async fn ordinary_clients_and_nodes_with_an_identity_file_share_a_port() {
    let site = Site::start().await;
    let mut listener = site.transport.listen(&site.at).await.unwrap();
    let address = async |ConnectInfo(from): ConnectInfo<SocketAddr>| format!("{from}\n");
    site.server
        .serve(Router::new().route("/", get(address)).route_service(ORDERS_PATH, Orders));

    let mut browser = site.get("/", "").await;
    assert!(read_head(&mut browser).await.starts_with("HTTP/1.1 200"));
    let own = browser.get_ref().0.local_addr().unwrap();
    assert_eq!(read_until(&mut browser, "\n").await, format!("{own}\n"));
    assert_refused(Some(site.client()), &mut listener).await;

    let (mut dialled, mut accepted) = meet(&site.peer, &mut listener).await;
    exchange(&mut dialled, &mut accepted).await;
}

#[tokio::test]
async fn an_identity_file_alone_serves_only_nodes() {
    let cluster = Authority::new().unwrap();
    let tls = identity(&cluster);
    let peer = GrpcTransport::new().tls(tls.clone());
    let (transport, service) = peer.clone().mounted();
    let (socket, at) = bind().await;
    let _server = MountedServer::start(TlsConnections::new(socket, tls).unwrap(), service);

    let error = connect(without_certificate(&cluster), &at).await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
    meet(&peer, &mut transport.listen(&at).await.unwrap()).await;
}

#[tokio::test]
async fn a_client_certificate_for_the_application_makes_no_node() {
    let partner = Authority::new().unwrap();
    let application = certified(&partner, &partner, HOST);
    let client = application.client(ALPN_PROTOCOL);
    let site = Site::start_with(&Authority::new().unwrap(), partner, application).await;
    let mut listener = site.transport.listen(&site.at).await.unwrap();
    site.server.serve(Router::new().route_service(ORDERS_PATH, Orders));

    assert_refused(Some(client), &mut listener).await;
}

#[tokio::test]
async fn the_certificate_of_the_application_is_renewed() {
    let cluster = Authority::new().unwrap();
    let public = Authority::new().unwrap();
    let application = certified(&cluster, &public, "old.shop");
    let renewed = public.issue([HOST]).unwrap();
    let site = Site::start_with(&cluster, public, application.clone()).await;
    assert!(connect(site.client(), &site.at).await.is_err());

    application
        .replace(cluster.certificate_pem(), renewed.certificate_pem(), renewed.key_pem())
        .unwrap();
    connect(site.client(), &site.at).await.unwrap();
}

#[tokio::test]
async fn a_node_without_tls_learns_why_it_is_refused() {
    let site = Site::start().await;
    let error = GrpcTransport::new().dial(&site.at).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Refused, "{error:?}");
}

#[tokio::test]
async fn a_connection_is_upgraded_as_for_a_websocket() {
    async fn echo(request: Request) -> (StatusCode, [(&'static str, &'static str); 2]) {
        tokio::spawn(async {
            let upgraded = hyper::upgrade::on(request).await.unwrap();
            let (mut from, mut to) = tokio::io::split(TokioIo::new(upgraded));
            tokio::io::copy(&mut from, &mut to).await
        });
        (StatusCode::SWITCHING_PROTOCOLS, [("connection", "upgrade"), ("upgrade", "websocket")])
    }

    let site = Site::start().await;
    site.server.serve(Router::new().route("/echo", get(echo)));
    let mut socket = site.get("/echo", "connection: upgrade\r\nupgrade: websocket\r\n").await;
    assert!(read_head(&mut socket).await.starts_with("HTTP/1.1 101"));

    socket.write_all(b"before\n").await.unwrap();
    assert_eq!(read_until(&mut socket, "\n").await, "before\n");

    site.server.drain(LONG).await.unwrap();
    site.server.stop().await;
    socket.write_all(b"after\n").await.unwrap();
    assert_eq!(read_until(&mut socket, "\n").await, "after\n");
}

#[tokio::test]
async fn requests_are_refused_until_the_application_is_served() {
    let site = Site::start().await;
    let head = read_head(&mut site.get("/words", "").await).await;
    assert!(head.starts_with("HTTP/1.1 503") && head.contains("connection: close"), "{head}");
    let status = status_of(Some(site.client()), &site.at, ORDERS_PATH).await;
    assert_eq!(status, Some(Code::Unavailable));

    site.server.serve(streaming().0);
    assert_eq!(status_of(Some(site.client()), &site.at, ORDERS_PATH).await, Some(Code::Ok));
}

#[tokio::test]
async fn a_drain_finishes_responses_and_refuses_only_the_application() {
    let site = Site::start().await;
    let mut listener = site.transport.listen(&site.at).await.unwrap();
    let (router, words) = streaming();
    site.server.serve(router);
    let mut reader = site.get("/words", "").await;
    assert!(read_head(&mut reader).await.starts_with("HTTP/1.1 200"));

    let mut draining = Box::pin(site.server.drain(LONG));
    assert_eq!(draining.as_mut().now_or_never(), None);
    assert!(read_head(&mut site.get("/words", "").await).await.starts_with("HTTP/1.1 503"));
    let (mut dialled, mut accepted) = meet(&site.peer, &mut listener).await;
    exchange(&mut dialled, &mut accepted).await;
    assert_eq!(draining.as_mut().now_or_never(), None);

    words.send("last").await.unwrap();
    drop(words);
    draining.await.unwrap();
    assert_eq!(read_until(&mut reader, "0\r\n\r\n").await, "4\r\nlast\r\n0\r\n\r\n");
}

#[tokio::test]
async fn a_client_that_has_left_does_not_hold_up_a_drain() {
    let site = Site::start().await;
    let (router, _words) = streaming();
    site.server.serve(router);
    let mut reader = site.get("/words", "").await;
    read_head(&mut reader).await;

    drop(reader);
    site.server.drain(LONG).await.unwrap();
}

#[tokio::test]
async fn an_endless_response_is_reported_and_cut_without_its_end() {
    let site = Site::start().await;
    let (router, words) = streaming();
    site.server.serve(router);
    let mut reader = site.get("/words", "").await;
    read_head(&mut reader).await;
    words.send("first").await.unwrap();
    assert_eq!(read_until(&mut reader, "first\r\n").await, "5\r\nfirst\r\n");

    let error = site.server.drain(Duration::from_millis(10)).await.unwrap_err();
    assert_eq!(error.unfinished, 1);

    timeout(LONG, site.server.stop()).await.expect("the server stops");
    assert_eq!(read_until(&mut reader, "0\r\n\r\n").await, "");
}

#[tokio::test]
async fn a_stalled_reader_of_tiny_messages_keeps_its_connection_without_tls() {
    let dialler = GrpcTransport::new().insecure();
    let (transport, service) = dialler.clone().mounted();
    let (socket, at) = bind().await;
    let _server = MountedServer::start_without_tls(socket, service);
    let mut listener = transport.listen(&at).await.unwrap();
    let (mut dialled, mut accepted) = meet(&dialler, &mut listener).await;

    let count = fill(&mut dialled, 5).await;
    assert!(count > 60_000, "only {count} messages were sent");
    receive(&mut accepted, count, 5).await;
    exchange(&mut dialled, &mut accepted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_uses_its_node_during_a_drain() {
    let Site { server, transport, at, peer, public } = Site::start().await;
    let founders = [at.clone()];
    let (node, _home) = start(transport, &at, &founders).await.unwrap();
    let mut words = node.receiver::<String>("words").await.unwrap();
    let (answers, answered) = mpsc::channel::<String>(1);
    let answered = Arc::new(tokio::sync::Mutex::new(answered));
    let (begins, mut begun) = mpsc::channel(1);
    let wait = async move || {
        begins.send(()).await.unwrap();
        answered.lock().await.recv().await.unwrap()
    };
    server.serve(Router::new().route("/", get(wait)));

    let mut client = connect(without_certificate(&public), &at).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nhost: shop\r\n\r\n").await.unwrap();
    begun.recv().await.unwrap();

    // The word comes from a node that joins through the port only after the drain has begun.
    let joining = async {
        let own_port = "127.0.0.1:0".parse().unwrap();
        let (other, _home) = start(peer, &own_port, &founders).await.unwrap();
        let sender = other.sender::<String>("words").await.unwrap();
        sender.send("late\n".into()).await.unwrap();
        answers.send(words.recv().await.unwrap().unwrap()).await.unwrap();
        other.shutdown_within(LONG).await.unwrap();
    };
    let (drained, ()) = tokio::join!(biased; server.drain(LONG), joining);
    drained.unwrap();
    node.shutdown_within(LONG).await.unwrap();
    server.stop().await;

    assert!(read_head(&mut client).await.starts_with("HTTP/1.1 200"));
    assert_eq!(read_until(&mut client, "\n").await, "late\n");
}
