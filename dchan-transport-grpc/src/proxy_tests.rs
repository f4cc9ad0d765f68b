//! Connections through proxies that speak HTTP/2.

use std::time::Duration;

use dchan_core::{
    Addr, Connection, ErrorKind, Frame, FrameBatch, LaneId, Listener, Received, Transport,
};
use futures::{StreamExt, stream};
use http_body_util::{BodyStream, StreamBody};
use hyper::{client, server, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use crate::{GrpcTransport, http2::STREAM_WINDOW, tonic_peer};

const LONG: Duration = Duration::from_secs(20);

/// When a proxy passes on the headers of a response.
#[derive(Clone, Copy, PartialEq)]
enum Headers {
    AtOnce,
    /// As nginx 1.22 does with TLS.
    WithTheFirstData,
}

/// Starts a proxy that forwards all calls over one connection to `to`, and returns its address.
async fn proxy(to: &Addr, headers: Headers) -> Addr {
    let socket = TcpStream::connect(to.as_str()).await.unwrap();
    socket.set_nodelay(true).unwrap();
    let builder = client::conn::http2::Builder::new(TokioExecutor::new());
    let (requests, connection) = builder.handshake(TokioIo::new(socket)).await.unwrap();
    tokio::spawn(connection);

    let forward = service_fn(move |request| {
        let responding = requests.clone().send_request(request);
        async move {
            let (head, body) = responding.await?.into_parts();
            let mut body = BodyStream::new(body);
            let held = match headers {
                Headers::AtOnce => None,
                Headers::WithTheFirstData => body.next().await,
            };
            let body = StreamBody::new(stream::iter(held).chain(body));
            hyper::Result::Ok(http::Response::from_parts(head, body))
        }
    });

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap().into();
    tokio::spawn(async move {
        loop {
            let (socket, _) = listener.accept().await.unwrap();
            socket.set_nodelay(true).unwrap();
            let mut builder = server::conn::http2::Builder::new(TokioExecutor::new());
            // With this window, the proxy itself tolerates a stalled stream of tiny messages.
            builder.initial_connection_window_size(16 << 20);
            tokio::spawn(builder.serve_connection(TokioIo::new(socket), forward.clone()));
        }
    });
    at
}

async fn listen() -> Box<dyn Listener> {
    GrpcTransport::new().listen(&"127.0.0.1:0".parse().unwrap()).await.unwrap()
}

/// Returns the dialled and the accepted end of a connection.
async fn meet(listener: &mut Box<dyn Listener>, at: &Addr) -> (Connection, Connection) {
    let transport = GrpcTransport::new();
    let accepting = async { listener.accept().await?.ready.await };
    let meeting = async { tokio::try_join!(transport.dial(at), accepting) };
    timeout(LONG, meeting).await.expect("the call arrives").unwrap()
}

pub(crate) fn batch_of(len: usize) -> FrameBatch {
    let mut batch = FrameBatch::new();
    batch.push(Frame::new(LaneId(1), vec![7; len].into()));
    batch
}

/// Receives `count` frames of `len` bytes.
pub(crate) async fn receive(connection: &mut Connection, count: usize, len: usize) {
    let mut batch = FrameBatch::new();
    while batch.len() < count {
        let received = timeout(LONG, connection.stream.recv(&mut batch)).await;
        assert_eq!(received.expect("a frame arrives").unwrap(), Received::Frames);
    }
    assert_eq!(batch.bytes(), count * len);
}

/// Sends a frame in each direction.
pub(crate) async fn exchange(one: &mut Connection, other: &mut Connection) {
    let sent = timeout(LONG, one.sink.send(&mut batch_of(3))).await;
    sent.expect("the window is open").unwrap();
    receive(other, 1, 3).await;

    let sent = timeout(LONG, other.sink.send(&mut batch_of(4))).await;
    sent.expect("the window is open").unwrap();
    receive(one, 1, 4).await;
}

/// Sends frames of `len` bytes, each in a message of its own, until the peer takes no more. Returns their number.
pub(crate) async fn fill(connection: &mut Connection, len: usize) -> usize {
    let patience = Duration::from_millis(500);
    let mut count = 0;
    while let Ok(sent) = timeout(patience, connection.sink.send(&mut batch_of(len))).await {
        sent.unwrap();
        count += 1;
    }
    count
}

#[tokio::test]
async fn many_calls_share_the_connection_of_a_proxy() {
    let mut listener = listen().await;
    let at = proxy(&listener.local_addr(), Headers::AtOnce).await;

    // If each of these kept a part of the proxy's window reserved, nothing would be left for the last ones.
    let mut pairs = Vec::new();
    for _ in 0..40 {
        let (mut dialled, mut accepted) = meet(&mut listener, &at).await;
        exchange(&mut dialled, &mut accepted).await;
        pairs.push((dialled, accepted));
    }

    // The end of the first call reaches its dialler, and no other.
    let (mut dialled, accepted) = pairs.remove(0);
    drop(accepted);
    let ended = timeout(LONG, dialled.stream.recv(&mut FrameBatch::new())).await;
    assert!(!matches!(ended.expect("the end arrives"), Ok(Received::Frames)));
    for (dialled, accepted) in &mut pairs {
        exchange(dialled, accepted).await;
    }
}

#[tokio::test]
async fn stalled_calls_do_not_stall_or_end_others_on_their_connection() {
    let mut listener = listen().await;
    let at = proxy(&listener.local_addr(), Headers::AtOnce).await;

    // Together, these exceed the window of a connection with one call, and its budget for tiny messages.
    let mut stalled = Vec::new();
    for len in [34, 34, 60_000, 60_000, 60_000] {
        let (mut dialled, accepted) = meet(&mut listener, &at).await;
        let count = fill(&mut dialled, len).await;
        assert!(count * len < 2 * STREAM_WINDOW as usize, "{count} frames of {len} bytes");
        stalled.push((dialled, accepted, count, len));
    }

    let (mut dialled, mut accepted) = meet(&mut listener, &at).await;
    exchange(&mut dialled, &mut accepted).await;
    for (_dialled, accepted, count, len) in &mut stalled {
        receive(accepted, *count, *len).await;
    }
}

#[tokio::test]
async fn a_further_call_is_refused_once_the_listener_is_dropped() {
    let mut listener = listen().await;
    let at = proxy(&listener.local_addr(), Headers::AtOnce).await;
    let (mut dialled, mut accepted) = meet(&mut listener, &at).await;
    drop(listener);

    let late = timeout(LONG, GrpcTransport::new().dial(&at)).await.expect("an answer");
    assert_eq!(late.unwrap_err().kind, ErrorKind::Unreachable);
    exchange(&mut dialled, &mut accepted).await;
}

#[tokio::test]
async fn a_dial_passes_a_proxy_that_holds_headers() {
    let mut listener = listen().await;
    let at = proxy(&listener.local_addr(), Headers::WithTheFirstData).await;

    let (mut dialled, mut accepted) = meet(&mut listener, &at).await;
    exchange(&mut dialled, &mut accepted).await;
}

/// Nodes tell a frozen process by a dial that gets no answer.
#[tokio::test]
async fn a_dial_waits_for_a_process_that_does_not_answer() {
    let listener = listen().await;
    let (transport, at) = (GrpcTransport::new(), listener.local_addr());
    assert!(timeout(Duration::from_secs(1), transport.dial(&at)).await.is_err());
}

#[tokio::test]
async fn a_proxy_does_not_answer_for_a_process_that_is_silent() {
    let silent = tonic_peer::serve(|_request| std::future::pending()).await;
    let at = proxy(&silent, Headers::AtOnce).await;

    let transport = GrpcTransport::new();
    assert!(timeout(Duration::from_secs(1), transport.dial(&at)).await.is_err());
}
