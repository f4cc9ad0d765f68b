//! Whom a mounted node admits, and how it starts and stops beside the application's services.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    io,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use dchan_core::{
    Addr, Connection, ErrorKind, FrameBatch, Listener, Node, NodeOptions, StartError, Transport,
    TransportError,
    tls::{Authority, Tls},
};
use dchan_raft::{DataDir, RaftConfig, RaftMembership};
use h2::client::ResponseFuture;
use http::{Request, Response};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use tempfile::TempDir;
use tokio::{
    io::AsyncReadExt,
    net::{TcpListener, TcpStream},
    sync::oneshot,
    time::timeout,
};
use tokio_rustls::TlsConnector;
use tonic::{
    Code, Status,
    body::Body,
    codegen::Service,
    server::NamedService,
    transport::{Certificate, Identity, Server, ServerTlsConfig, server::TcpIncoming},
};

use super::{
    ClientInfo, GrpcService, MountedTransport, TlsConnections, connections::MAX_HANDSHAKES,
    contract_tests::OnTonic,
};
use crate::{
    GrpcTransport,
    proxy_tests::{exchange, fill, receive},
    secure::{ALPN_PROTOCOL, Socket},
};

pub(super) const LONG: Duration = Duration::from_secs(30);
pub(super) const HOST: &str = "127.0.0.1";
pub(super) const ORDERS_PATH: &str = "/shop.Orders/List";

/// A service of the application, which answers everybody.
#[derive(Clone)]
pub(super) struct Orders;

impl NamedService for Orders {
    const NAME: &str = "shop.Orders";
}

impl<B> Service<Request<B>> for Orders {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _request: Request<B>) -> Self::Future {
        ready(Ok(Status::ok("").into_http()))
    }
}

/// Returns the configuration of a node that trusts one authority, and has a certificate from `issuer`.
pub(super) fn certified(trusted: &Authority, issuer: &Authority, host: &str) -> Tls {
    let issued = issuer.issue([host]).unwrap();
    Tls::from_pem(trusted.certificate_pem(), issued.certificate_pem(), issued.key_pem()).unwrap()
}

fn member(cluster: &Authority) -> GrpcTransport {
    GrpcTransport::new().tls(certified(cluster, cluster, HOST))
}

pub(super) fn without_certificate(trusted: &Authority) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(parse(trusted.certificate_pem())).unwrap();
    let provider = certified(trusted, trusted, HOST)
        .client(ALPN_PROTOCOL)
        .crypto_provider()
        .clone();
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![ALPN_PROTOCOL.to_vec()];
    config
}

fn parse(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
}

/// Makes a gRPC call with this body, on a connection of its own.
pub(super) async fn request(
    tls: Option<ClientConfig>,
    to: &Addr,
    path: &str,
    body: Bytes,
) -> ResponseFuture {
    let socket = TcpStream::connect(to.as_str()).await.unwrap();
    let socket: Socket = match tls {
        Some(config) => {
            let connector = TlsConnector::from(Arc::new(config));
            Box::new(connector.connect(HOST.try_into().unwrap(), socket).await.unwrap())
        }
        None => Box::new(socket),
    };
    let (mut requests, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);

    let request =
        Request::post(format!("http://{to}{path}")).header("content-type", "application/grpc");
    let (response, mut outgoing) = requests.send_request(request.body(()).unwrap(), false).unwrap();

    // A server that refuses the call by its headers may have answered, and closed the stream, by now.
    let _is_closed = outgoing.send_data(body, true);
    response
}

/// Returns the status with which the server ends a call at once, or `None` if it accepts the call.
pub(super) async fn status_of(tls: Option<ClientConfig>, to: &Addr, path: &str) -> Option<Code> {
    let response = request(tls, to, path, Bytes::new()).await;
    let response = timeout(LONG, response).await.expect("an answer").unwrap();
    Status::from_header_map(response.headers()).map(|status| status.code())
}

pub(super) async fn bind() -> (TcpListener, Addr) {
    let socket = TcpListener::bind((HOST, 0)).await.unwrap();
    let at = socket.local_addr().unwrap().into();
    (socket, at)
}

/// Starts a tonic server with its own TLS settings. It also admits clients of `partner`, and those without certificate.
async fn on_tonic(cluster: &Authority, partner: &Authority) -> (MountedTransport, Addr) {
    let own = cluster.issue([HOST]).unwrap();
    let authorities = [cluster.certificate_pem(), partner.certificate_pem()].concat();
    let settings = ServerTlsConfig::new()
        .identity(Identity::from_pem(own.certificate_pem(), own.key_pem()))
        .client_ca_root(Certificate::from_pem(authorities))
        .client_auth_optional(true);

    let (socket, at) = bind().await;
    let (transport, service) = member(cluster).mounted();
    let mut server = Server::builder().tls_config(settings).unwrap();
    let router = server.add_service(Orders).add_service(service);
    tokio::spawn(router.serve_with_incoming(TcpIncoming::from(socket).with_nodelay(Some(true))));
    (transport, at)
}

async fn on_axum(cluster: &Authority) -> (MountedTransport, Addr) {
    let (socket, at) = bind().await;
    let tls = certified(cluster, cluster, HOST);
    let (transport, service) = GrpcTransport::new().tls(tls.clone()).mounted();

    let app = axum::Router::new()
        .route_service(ORDERS_PATH, Orders)
        .route_service(GrpcService::PATH, service);
    let connections = TlsConnections::new(socket, tls).unwrap();
    let serving = axum::serve(connections, app.into_make_service_with_connect_info::<ClientInfo>());
    tokio::spawn(serving.into_future());
    (transport, at)
}

/// Returns the dialled and the accepted end of a connection.
pub(super) async fn meet(
    dialler: &GrpcTransport,
    listener: &mut Box<dyn Listener>,
) -> (Connection, Connection) {
    let at = listener.local_addr();
    let accepting = async { listener.accept().await?.ready.await };
    let meeting = async { tokio::try_join!(dialler.dial(&at), accepting) };
    timeout(LONG, meeting).await.expect("the call arrives").unwrap()
}

/// Checks that the node refuses this client, while the application's service answers it.
pub(super) async fn assert_refused(client: Option<ClientConfig>, listener: &mut Box<dyn Listener>) {
    let at = listener.local_addr();
    assert_eq!(status_of(client.clone(), &at, ORDERS_PATH).await, Some(Code::Ok));

    let accepting = async { listener.accept().await.unwrap().ready.await };
    let (status, accepted) = tokio::join!(status_of(client, &at, GrpcService::PATH), accepting);
    assert_eq!(status, Some(Code::Unauthenticated));
    assert_eq!(accepted.unwrap_err().kind, ErrorKind::Refused);
}

fn reason(error: TransportError) -> String {
    error.source.unwrap().to_string()
}

/// Starts a node, which joins the founders or is one of them.
pub(super) async fn start(
    transport: impl Transport,
    at: &Addr,
    founders: &[Addr],
) -> Result<(Node, TempDir), StartError> {
    let home = tempfile::tempdir().unwrap();
    let dir = DataDir::open(home.path()).unwrap();
    let mut options = NodeOptions::new(at.clone());
    options.id = dir.node_id();
    options.incarnation = dir.incarnation();

    let config = RaftConfig::new(&options.config.cluster_name, founders.iter().cloned());
    let membership = Arc::new(RaftMembership::new(dir, config).unwrap());
    let starting = Node::start(options, Arc::new(transport), membership);
    Ok((timeout(LONG, starting).await.expect("the start ends")?, home))
}

#[tokio::test]
async fn tonic_admits_only_certificates_of_the_cluster() {
    let cluster = Authority::new().unwrap();
    let partner = Authority::new().unwrap();
    let (transport, at) = on_tonic(&cluster, &partner).await;
    let mut listener = transport.listen(&at).await.unwrap();

    assert_refused(Some(without_certificate(&cluster)), &mut listener).await;
    let of_partner = certified(&cluster, &partner, HOST);
    assert_refused(Some(of_partner.client(ALPN_PROTOCOL)), &mut listener).await;

    let (_dialled, accepted) = meet(&member(&cluster), &mut listener).await;
    assert_eq!(accepted.identity.unwrap().names, [HOST]);
}

#[tokio::test]
async fn axum_admits_only_clients_with_a_certificate() {
    let cluster = Authority::new().unwrap();
    let (transport, at) = on_axum(&cluster).await;
    let mut listener = transport.listen(&at).await.unwrap();

    assert_refused(Some(without_certificate(&cluster)), &mut listener).await;

    let (_dialled, accepted) = meet(&member(&cluster), &mut listener).await;
    assert_eq!(accepted.identity.unwrap().names, [HOST]);
    assert_ne!(accepted.peer, at);
}

#[tokio::test]
async fn a_server_without_tls_admits_nobody_even_with_insecure_beside_certificates() {
    let (socket, at) = bind().await;
    let (transport, service) = member(&Authority::new().unwrap()).insecure().mounted();
    let router = Server::builder().add_service(Orders).add_service(service);
    tokio::spawn(router.serve_with_incoming(TcpIncoming::from(socket)));

    assert_refused(None, &mut transport.listen(&at).await.unwrap()).await;
}

#[test]
fn a_chain_is_verified_as_the_own_port_does() {
    let cluster = Authority::new().unwrap();
    let any_host = cluster.issue_for_any_host("dchan").unwrap();
    let for_any_host = Tls::from_identity_pem(cluster.identity_pem(&any_host)).unwrap();
    let other = Authority::new().unwrap();
    let foreign = parse(other.issue([HOST]).unwrap().certificate_pem());

    for tls in [for_any_host, certified(&cluster, &cluster, "node-1.shop")] {
        tls.verify_client(&[parse(any_host.certificate_pem())]).unwrap();

        let refused = [
            vec![],
            vec![CertificateDer::from(vec![1; 100])],
            vec![foreign.clone()],
            vec![foreign.clone(), parse(other.certificate_pem())],
            vec![foreign.clone(), parse(any_host.certificate_pem())],
        ];
        for (nth, chain) in refused.iter().enumerate() {
            assert!(tls.verify_client(chain).is_err(), "chain {nth}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_for_another_host_is_refused() {
    let cluster = Authority::new().unwrap();
    let (transport, at) = on_tonic(&cluster, &Authority::new().unwrap()).await;
    let founders = [at.clone()];
    let _founder = start(transport, &at, &founders).await.unwrap();

    let elsewhere = certified(&cluster, &cluster, "elsewhere.shop");
    let client = Some(elsewhere.client(ALPN_PROTOCOL));
    assert_eq!(status_of(client, &at, ORDERS_PATH).await, Some(Code::Ok));

    let own_port = "127.0.0.1:0".parse().unwrap();
    let error = start(GrpcTransport::new().tls(elsewhere), &own_port, &founders)
        .await
        .unwrap_err();
    assert!(format!("{error:?}").contains("certificate"), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_on_tonic_on_axum_and_on_their_own_port_form_a_cluster() {
    let cluster = Authority::new().unwrap();
    let (tonic, tonic_at) = on_tonic(&cluster, &Authority::new().unwrap()).await;
    let (axum, axum_at) = on_axum(&cluster).await;
    let founders = [tonic_at.clone(), axum_at.clone()];
    let own_port = "127.0.0.1:0".parse().unwrap();
    let started = tokio::try_join!(
        start(tonic, &tonic_at, &founders),
        start(axum, &axum_at, &founders),
        start(member(&cluster), &own_port, &founders),
    );
    let nodes = <[_; 3]>::from(started.unwrap());

    for (nth, (from, _)) in nodes.iter().enumerate() {
        let (to, _) = &nodes[(nth + 1) % nodes.len()];
        let name = format!("channel-{nth}");
        let mut receiver = to.receiver::<Bytes>(&name).await.unwrap();
        let sender = from.sender::<Bytes>(&name).await.unwrap();

        let message = Bytes::from(vec![7; 1 << 20]);
        let passing = async { tokio::join!(sender.send(message.clone()), receiver.recv()) };
        let (sent, received) = timeout(LONG, passing).await.expect("the message arrives");
        sent.unwrap();
        assert!(received.unwrap() == Some(message));
    }
}

#[tokio::test]
async fn a_stalled_reader_of_tiny_messages_keeps_its_connection() {
    let transport = GrpcTransport::new().insecure();
    let mut listener = OnTonic(transport.clone())
        .listen(&"127.0.0.1:0".parse().unwrap())
        .await
        .unwrap();
    let (mut dialled, mut accepted) = meet(&transport, &mut listener).await;

    // Such a message has 16 bytes.
    let count = fill(&mut dialled, 5).await;
    assert!(count > 60_000, "only {count} messages were sent");
    receive(&mut accepted, count, 5).await;
    exchange(&mut dialled, &mut accepted).await;
}

#[tokio::test]
async fn idle_sockets_keep_no_client_out() {
    let cluster = Authority::new().unwrap();
    let (_transport, at) = on_axum(&cluster).await;
    let mut idle = Vec::new();
    for _ in 0..MAX_HANDSHAKES {
        idle.push(TcpStream::connect(at.as_str()).await.unwrap());
    }

    let client = Some(without_certificate(&cluster));
    assert_eq!(status_of(client, &at, ORDERS_PATH).await, Some(Code::Ok));
    let oldest = timeout(Duration::from_secs(5), idle[0].read_u8()).await;
    assert_eq!(
        oldest.expect("it is closed before its timeout").unwrap_err().kind(),
        io::ErrorKind::UnexpectedEof
    );
}

#[tokio::test]
async fn a_node_that_does_not_run_is_unreachable_but_not_killed() {
    let cluster = Authority::new().unwrap();
    let (transport, at) = on_axum(&cluster).await;
    let dialler = member(&cluster);

    // The first round is before the node has started, and the second after it has stopped.
    for _ in 0..2 {
        let error = dialler.dial(&at).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::Unreachable);
        assert!(!error.is_port_closed());

        let mut listener = transport.listen(&at).await.unwrap();
        assert_eq!(transport.listen(&at).await.unwrap_err().kind, ErrorKind::InUse);
        meet(&dialler, &mut listener).await;
    }
}

#[tokio::test]
async fn a_wrong_configuration_is_named() {
    let (_socket, at) = bind().await;

    let (transport, _service) = GrpcTransport::new().mounted();
    let text = reason(transport.listen(&at).await.unwrap_err());
    assert!(text.contains("tls()") && text.contains("insecure()"), "{text}");

    let (transport, service) = GrpcTransport::new().insecure().mounted();
    let text = reason(transport.listen(&"127.0.0.1:0".parse().unwrap()).await.unwrap_err());
    assert!(text.contains("binds no port"), "{text}");

    drop(service);
    let text = reason(transport.listen(&at).await.unwrap_err());
    assert!(text.contains("add it to a server"), "{text}");
}

#[tokio::test]
async fn a_server_that_cannot_serve_the_node_is_named() {
    let cluster = Authority::new().unwrap();
    let (transport, service) = member(&cluster).mounted();
    let serve = async |app: axum::Router| {
        let (socket, at) = bind().await;
        let connections = TlsConnections::new(socket, certified(&cluster, &cluster, HOST)).unwrap();
        tokio::spawn(axum::serve(connections, app).into_future());
        at
    };

    let without_service = serve(axum::Router::new()).await;
    let without_info = serve(axum::Router::new().route_service(GrpcService::PATH, service)).await;
    let (other_transport, on_other_tonic) = on_tonic(&cluster, &cluster).await;
    let _other_listener = other_transport.listen(&on_other_tonic).await.unwrap();

    for (at, expected) in [
        (without_service, "has no dchan service"),
        (without_info, "ClientInfo"),
        (on_other_tonic, "its own server"),
    ] {
        let text = reason(transport.listen(&at).await.unwrap_err());
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_before_its_server_is_told_so() {
    let (_not_served, bound) = bind().await;
    let not_bound = dchan_conformance::transport::ip::dead();

    for at in [&bound, &not_bound.addr] {
        let (transport, _service) = GrpcTransport::new().insecure().mounted();
        let text = reason(transport.listen(at).await.unwrap_err());
        assert!(text.contains("before the node"), "{text}");
    }
}

#[tokio::test]
async fn a_server_that_stops_before_its_node_does_not_wait_for_ever() {
    let (socket, at) = bind().await;
    let dialler = GrpcTransport::new().insecure();
    let (transport, service) = dialler.clone().mounted();
    let (stop, stopped) = oneshot::channel();
    let signal = async { stopped.await.unwrap() };
    let router = Server::builder().add_service(service);
    let server =
        tokio::spawn(router.serve_with_incoming_shutdown(TcpIncoming::from(socket), signal));

    let mut listener = transport.listen(&at).await.unwrap();
    let (mut dialled, mut accepted) = meet(&dialler, &mut listener).await;

    // A server that runs keeps its calls through a probe.
    assert!(timeout(Duration::from_secs(3), listener.accept()).await.is_err());
    exchange(&mut dialled, &mut accepted).await;

    stop.send(()).unwrap();
    let failed = timeout(LONG, listener.accept()).await.expect("the server ends");
    let text = reason(failed.unwrap_err());
    assert!(text.contains("stop it after the node"), "{text}");
    server.await.unwrap().unwrap();
    assert!(dialled.stream.recv(&mut FrameBatch::new()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_stops_after_its_node_ends_and_no_message_is_lost() {
    let (socket, at) = bind().await;
    let (transport, service) = GrpcTransport::new().insecure().mounted();
    let (stop, stopped) = oneshot::channel();
    let signal = async { stopped.await.unwrap() };
    let router = Server::builder().add_service(service);
    let incoming = TcpIncoming::from(socket).with_nodelay(Some(true));
    let server = tokio::spawn(router.serve_with_incoming_shutdown(incoming, signal));

    let founders = [at.clone()];
    let (mounted, _home) = start(transport, &at, &founders).await.unwrap();
    let own_port = "127.0.0.1:0".parse().unwrap();
    let (other, _other_home) = start(GrpcTransport::new(), &own_port, &founders).await.unwrap();
    let mut receiver = other.receiver::<u32>("numbers").await.unwrap();
    let sender = mounted.sender::<u32>("numbers").await.unwrap();

    let stopping = async {
        for number in 0..1000 {
            sender.send(number).await.unwrap();
        }
        mounted.shutdown_within(LONG).await.unwrap();
        stop.send(()).unwrap();
        server.await.unwrap().unwrap();
    };
    let receiving = async {
        for number in 0..1000 {
            assert_eq!(receiver.recv().await.unwrap(), Some(number));
        }
    };
    timeout(LONG, async { tokio::join!(stopping, receiving) })
        .await
        .expect("both end");
}
