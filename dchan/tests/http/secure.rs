//! With certificates, who has one of the cluster sees the page from anywhere.

use std::{net::SocketAddr, sync::Arc};

use dchan::{
    Node,
    tls::{Authority, Tls},
};
use dchan_test_support::soon;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;

use crate::http::client::get;

pub(super) fn issue(authority: &Authority, host: &str) -> Tls {
    let issued = authority.issue([host]).unwrap();
    Tls::from_pem(authority.certificate_pem(), issued.certificate_pem(), issued.key_pem()).unwrap()
}

/// Gets what is at `path` of this host, over TLS. An error if the certificate is not accepted.
async fn get_over_tls(
    at: SocketAddr,
    tls: &Tls,
    host: &str,
    path: &str,
) -> std::io::Result<String> {
    ask_over_tls(at, tls, host, &format!("GET {path}")).await
}

/// Like [`get_over_tls`], for a request with any method and no body.
async fn ask_over_tls(
    at: SocketAddr,
    tls: &Tls,
    host: &str,
    request: &str,
) -> std::io::Result<String> {
    let connector = TlsConnector::from(Arc::new(tls.client(b"http/1.1")));
    let socket = TcpStream::connect(at).await?;
    let mut socket = connector.connect("127.0.0.1".try_into().unwrap(), socket).await?;
    let request = format!("{request} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await?;
    Ok(answer)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_of_the_cluster_opens_the_page() {
    let (authority, stranger) = (Authority::new().unwrap(), Authority::new().unwrap());
    let builder = Node::builder("127.0.0.1:0").tls(issue(&authority, "127.0.0.1"));
    let node = builder.http("0.0.0.0:0").start().await.unwrap();
    let at = SocketAddr::from(([127, 0, 0, 1], node.http_addr().unwrap().port()));

    let laptop = issue(&authority, "laptop");
    let page = get_over_tls(at, &laptop, &at.to_string(), "/").await.unwrap();
    assert!(page.starts_with("HTTP/1.1 200 OK") && page.ends_with("</div>\n"), "{page}");
    let renamed = get_over_tls(at, &laptop, "evil.example", "/").await.unwrap();
    assert!(renamed.starts_with("HTTP/1.1 403"), "{renamed}");
    // It knows the authority of the node, and has no certificate of it.
    let both = [authority.certificate_pem(), stranger.certificate_pem()].concat();
    let issued = stranger.issue(["laptop"]).unwrap();
    let other = Tls::from_pem(both, issued.certificate_pem(), issued.key_pem()).unwrap();
    get_over_tls(at, &other, &at.to_string(), "/").await.unwrap_err();

    // Without TLS, there are probes and metrics alone.
    assert_eq!([get(at, "/ready").status, get(at, "/").status], [200, 403]);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_for_any_host_opens_the_page_of_its_own_cluster_only() {
    let authority = Authority::new().unwrap();
    let of = |cluster| {
        let issued = authority.issue_for_any_host(cluster).unwrap();
        Tls::from_identity_pem(authority.identity_pem(&issued)).unwrap()
    };
    let builder = Node::builder("127.0.0.1:0").cluster("shop").tls(of("shop"));
    let node = builder.http("127.0.0.1:0").start().await.unwrap();
    let at = SocketAddr::from(([127, 0, 0, 1], node.http_addr().unwrap().port()));
    // The host is only the text of a header.
    for (client, host, status) in [
        (of("shop"), "192.0.2.1:9001", 200),
        (issue(&authority, "laptop"), "localhost", 200),
        (of("shop"), "evil.example", 403),
        (of("other"), "localhost", 403),
    ] {
        let page = get_over_tls(at, &client, host, "/").await.unwrap();
        assert!(page.starts_with(&format!("HTTP/1.1 {status}")), "{client:?} {host}: {page:.40}");
    }
    node.shutdown().await.unwrap();
}

fn viewer_of(authority: &Authority, cluster: &str) -> Tls {
    let issued = authority.issue_for_viewer(cluster).unwrap();
    Tls::from_identity_pem(authority.identity_pem(&issued)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_viewer_sees_the_page_of_its_own_cluster_and_cannot_act() {
    let authority = Authority::new().unwrap();
    let builder = Node::builder("127.0.0.1:0").cluster("shop").tls(issue(&authority, "127.0.0.1"));
    let node = builder.http("127.0.0.1:0").start().await.unwrap();
    let at = node.http_addr().unwrap();
    let viewer = viewer_of(&authority, "shop");
    let stranger = viewer_of(&authority, "other");
    let admin = issue(&authority, "laptop");

    for (client, is_read_only) in [(&viewer, true), (&admin, false)] {
        let page = get_over_tls(at, client, "localhost", "/").await.unwrap();
        assert!(page.starts_with("HTTP/1.1 200"), "{page}");
        assert_eq!(page.contains("read-only"), is_read_only, "{page}");
    }

    // The administrator gets as far as the check of the body.
    for (client, host, request, status) in [
        (&viewer, "localhost", "GET /snapshot", 200),
        (&viewer, "localhost", "POST /act", 403),
        (&viewer, "localhost", "POST /change", 403),
        (&viewer, "evil.example", "GET /snapshot", 403),
        (&stranger, "localhost", "GET /snapshot", 403),
        (&admin, "localhost", "POST /act", 415),
    ] {
        let answer = ask_over_tls(at, client, host, request).await.unwrap();
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{request}: {answer:.200}");
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_viewer_can_neither_join_nor_answer_a_node() {
    let authority = Authority::new().unwrap();
    let viewer = viewer_of(&authority, "dchan");
    let error = Node::builder("127.0.0.1:0").tls(viewer.clone()).start().await.unwrap_err();
    assert!(error.to_string().contains("a viewer's"), "{error}");

    // A transport that is passed in skips that check.
    let as_viewer = || {
        let transport = dchan::grpc::GrpcTransport::new().tls(viewer.clone());
        Node::builder("127.0.0.1:0").transport(Arc::new(transport))
    };
    let as_node = || Node::builder("127.0.0.1:0").tls(issue(&authority, "127.0.0.1"));

    for (first, second) in [(as_node(), as_viewer()), (as_viewer(), as_node())] {
        let founder = first.start().await.unwrap();
        let joining = second.founders([founder.addr()]).join().start();
        let error = soon("it is refused", joining).await.unwrap_err();
        assert!(format!("{error:?}").to_lowercase().contains("certificate"), "{error:?}");
        assert_eq!(founder.view().borrow().nodes.len(), 1);
        founder.shutdown().await.unwrap();
    }
}
