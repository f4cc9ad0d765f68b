//! Interoperability tests with peers that implement only `proto/dchan.proto`.

#![expect(clippy::disallowed_methods, reason = "no application shares this generator")]

use std::time::Duration;

use bytes::Bytes;
use dchan_core::{
    Addr, Connection, ErrorKind, Frame, FrameBatch, LaneId, Listener, Received, Transport,
};
use http::uri::PathAndQuery;
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Streaming, body::Body, server};

use crate::{
    GrpcTransport,
    codec::MAX_FRAMES,
    http2::CONNECTION_WINDOW,
    tonic_peer::{self, to_protobuf},
};

fn loopback() -> Addr {
    "127.0.0.1:0".parse().unwrap()
}

/// Both ends of a connection that a client made with tonic has dialled.
struct TonicClient {
    _listener: Box<dyn Listener>,
    outgoing: mpsc::Sender<tonic_peer::Frames>,
    incoming: Streaming<tonic_peer::Frames>,
    accepted: Connection,
}

impl TonicClient {
    async fn connect() -> Self {
        let mut listener = GrpcTransport::new().listen(&loopback()).await.unwrap();
        let at = listener.local_addr();
        let accepting = tokio::spawn(async move {
            let accepted = listener.accept().await.unwrap().ready.await.unwrap();
            (listener, accepted)
        });
        let mut client = tonic_peer::connect(&at).await;
        let (outgoing, messages) = mpsc::channel(8);
        let called = tonic_peer::call_link(&mut client, ReceiverStream::new(messages)).await;
        let (_listener, accepted) = accepting.await.unwrap();
        Self { _listener, outgoing, incoming: called.unwrap().into_inner(), accepted }
    }
}

#[tokio::test]
async fn a_tonic_client_exchanges_frames() {
    let mut client = TonicClient::connect().await;
    let frame = Frame { last: true, ..Frame::new(LaneId(17), Bytes::from_static(b"hello")) };
    client.outgoing.send(tonic_peer::Frames::default()).await.unwrap();
    client.outgoing.send(to_protobuf(std::slice::from_ref(&frame))).await.unwrap();
    let mut batch = FrameBatch::new();
    assert_eq!(client.accepted.stream.recv(&mut batch).await.unwrap(), Received::Frames);
    assert_eq!(batch.pop(), Some(frame.clone()));

    // The listener's first message has no frames.
    assert_eq!(client.incoming.message().await.unwrap(), Some(tonic_peer::Frames::default()));

    batch.push(frame.clone());
    client.accepted.sink.send(&mut batch).await.unwrap();
    assert_eq!(client.incoming.message().await.unwrap(), Some(to_protobuf(&[frame])));

    client.accepted.sink.close().await.unwrap();
    assert_eq!(client.incoming.message().await.unwrap(), None);
    drop(client.outgoing);
    assert_eq!(client.accepted.stream.recv(&mut batch).await.unwrap(), Received::End);
}

#[tokio::test]
async fn received_bytes_are_returned_to_the_window() {
    let TonicClient { _listener, outgoing, incoming: _incoming, mut accepted } =
        TonicClient::connect().await;
    let frame = Frame::new(LaneId(17), vec![1; 50_000].into());
    let count = 3 * CONNECTION_WINDOW as usize / frame.payload.len();
    let message = to_protobuf(std::slice::from_ref(&frame));
    let sending = tokio::spawn(async move {
        for _ in 0..count {
            outgoing.send(message.clone()).await.unwrap();
        }
    });
    let (mut batch, mut arrived) = (FrameBatch::new(), 0);
    while arrived < count {
        let received = timeout(Duration::from_secs(20), accepted.stream.recv(&mut batch)).await;
        assert_eq!(received.expect("the window is open").unwrap(), Received::Frames);
        arrived += std::iter::from_fn(|| batch.pop()).filter(|found| *found == frame).count();
    }
    sending.await.unwrap();
}

#[tokio::test]
async fn a_message_beyond_the_limits_is_a_protocol_error() {
    let frame =
        |len: usize| tonic_peer::Frame { payload: vec![0; len].into(), ..Default::default() };
    let over = [
        tonic_peer::Frames { frames: vec![frame(Frame::MAX + 1)] },
        tonic_peer::Frames { frames: vec![frame(0); MAX_FRAMES + 1] },
        tonic_peer::Frames { frames: vec![frame(Frame::MAX); 5] },
    ];
    for message in over {
        let mut client = TonicClient::connect().await;
        client.outgoing.send(message).await.unwrap();
        let error = client.accepted.stream.recv(&mut FrameBatch::new()).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::Protocol, "{error:?}");
    }
}

#[tokio::test]
async fn a_batch_has_a_limited_number_of_empty_frames() {
    let mut client = TonicClient::connect().await;
    let message = tonic_peer::Frames { frames: vec![tonic_peer::Frame::default(); MAX_FRAMES - 1] };
    for _ in 0..8 {
        // All messages are queued before the client's task runs, which puts several into one DATA frame.
        client.outgoing.try_send(message.clone()).unwrap();
    }
    let (mut batch, mut arrived) = (FrameBatch::new(), 0);
    while arrived < 8 * message.frames.len() {
        assert_eq!(client.accepted.stream.recv(&mut batch).await.unwrap(), Received::Frames);
        assert!(batch.len() < 2 * MAX_FRAMES, "{} frames at once", batch.len());
        arrived += std::iter::from_fn(|| batch.pop()).count();
    }
}

#[tokio::test]
async fn a_tonic_server_exchanges_frames() {
    let at = tonic_peer::serve(async |request| {
        let echo = tower::service_fn(async |call: Request<Streaming<tonic_peer::Frames>>| {
            Ok(Response::new(call.into_inner()))
        });
        server::Grpc::new(tonic_peer::Codec::default()).streaming(echo, request).await
    });
    let mut dialled = GrpcTransport::new().dial(&at.await).await.unwrap();
    let frame = Frame { last: true, ..Frame::new(LaneId(3), vec![9; Frame::MAX].into()) };
    let mut batch = FrameBatch::new();
    batch.push(frame.clone());
    dialled.sink.send(&mut batch).await.unwrap();
    assert_eq!(dialled.stream.recv(&mut batch).await.unwrap(), Received::Frames);
    assert_eq!(batch.pop(), Some(frame));
    dialled.sink.close().await.unwrap();
    assert_eq!(dialled.stream.recv(&mut batch).await.unwrap(), Received::End);
}

#[tokio::test]
async fn a_call_of_another_method_is_rejected_with_the_right_one() {
    let mut listener = GrpcTransport::new().listen(&loopback()).await.unwrap();
    let at = listener.local_addr();
    let accepting = tokio::spawn(async move { listener.accept().await.unwrap().ready.await });
    let mut client = tonic_peer::connect(&at).await;
    let other = PathAndQuery::from_static("/other.Service/Method");
    let call = Request::new(futures::stream::pending::<tonic_peer::Frames>());
    let codec = tonic_peer::Codec::default();
    let rejected = client.streaming::<_, _, tonic_peer::Frames, _>(call, other, codec);
    let status = rejected.await.unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
    assert!(status.message().contains("/dchan.v1.Transport/Link"), "{status}");
    // The listener still accepts the right one.
    let _called = tonic_peer::call_link(&mut client, futures::stream::pending()).await.unwrap();
    accepting.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_server_without_grpc_is_refused() {
    let at = tonic_peer::serve(async |_| {
        http::Response::builder().status(404).body(Body::empty()).unwrap()
    });
    let error = GrpcTransport::new().dial(&at.await).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Refused);
    assert!(error.source.unwrap().to_string().contains("404"));
}

#[tokio::test]
async fn a_proxy_without_its_server_is_dialled_again() {
    let statuses = [
        (429, ErrorKind::Exhausted),
        (502, ErrorKind::Unreachable),
        (503, ErrorKind::Unreachable),
        (504, ErrorKind::TimedOut),
    ];
    for (status, kind) in statuses {
        let at = tonic_peer::serve(move |_| async move {
            http::Response::builder().status(status).body(Body::empty()).unwrap()
        });
        let error = GrpcTransport::new().dial(&at.await).await.unwrap_err();
        assert_eq!(error.kind, kind, "{status}");
        assert!(error.kind.is_transient());
    }
}

#[test]
fn a_closed_connection_may_be_dropped_outside_of_a_runtime() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let last = runtime.block_on(async {
        let mut listener = GrpcTransport::new().listen(&loopback()).await.unwrap();
        let (transport, at) = (GrpcTransport::new(), listener.local_addr());
        let accepting = async { listener.accept().await.unwrap().ready.await.unwrap() };
        let (dialled, accepted) = tokio::join!(transport.dial(&at), accepting);
        let mut dialled = dialled.unwrap();
        accepted.sink.close().await.unwrap();
        dialled.sink.close().await.unwrap();
        let ended = dialled.stream.recv(&mut FrameBatch::new()).await.unwrap();
        assert_eq!(ended, Received::End);
        dialled.stream
    });
    drop(last);
}

#[tokio::test]
async fn plain_text_is_for_loopback_addresses() {
    let everywhere: Addr = "0.0.0.0:0".parse().unwrap();
    let elsewhere: Addr = "192.0.2.1:9".parse().unwrap();
    let transport = GrpcTransport::new();
    for error in [
        transport.listen(&everywhere).await.unwrap_err(),
        transport.dial(&elsewhere).await.unwrap_err(),
    ] {
        assert_eq!(error.kind, ErrorKind::Refused);
        let text = error.source.unwrap().to_string();
        assert!(text.contains("tls()") && text.contains("insecure()"), "{text}");
    }
    assert!(GrpcTransport::new().insecure().listen(&everywhere).await.is_ok());
}

/// Listens, and drops each connection at a random moment of its beginning.
async fn listen_and_drop() -> Addr {
    let mut listener = GrpcTransport::new().listen(&loopback()).await.unwrap();
    let at = listener.local_addr();
    tokio::spawn(async move {
        let mut count = 0;
        while let Ok(incoming) = listener.accept().await {
            count += 1;
            let lifetime = Duration::from_micros(fastrand::u64(0..3000));
            tokio::spawn(async move {
                match count % 3 {
                    0 => drop(incoming),
                    1 => drop(timeout(lifetime, incoming.ready).await),
                    _ => {
                        let connection = incoming.ready.await;
                        tokio::time::sleep(lifetime).await;
                        drop(connection);
                    }
                }
            });
        }
    });
    at
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dialling_and_receiving_end_with_the_connection() {
    const LONG: Duration = Duration::from_secs(60);
    let (at, transport) = (listen_and_drop().await, GrpcTransport::new());
    let dial = async || {
        if let Ok(mut connection) = transport.dial(&at).await {
            while let Ok(Received::Frames) = connection.stream.recv(&mut FrameBatch::new()).await {}
        }
    };
    for round in 0..400 {
        let dials = futures::future::join_all((0..32).map(|_| dial()));
        assert!(timeout(LONG, dials).await.is_ok(), "in round {round}, one never ended");
    }
}
