//! A test peer that is built with tonic from `proto/dchan.proto` alone.

use std::convert::Infallible;

use bytes::Bytes;
use dchan_conformance::HyperChannel;
use dchan_core::Addr;
use futures::Stream;
use http::{Request, uri::PathAndQuery};
use hyper::{body::Incoming, client, server, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};
use tonic::{IntoStreamingRequest as _, Response, Status, Streaming, body::Body, client::Grpc};
use tonic_prost::ProstCodec;

pub(crate) type Codec = ProstCodec<Frames, Frames>;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Frames {
    #[prost(message, repeated, tag = "1")]
    pub(crate) frames: Vec<Frame>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Frame {
    #[prost(uint64, tag = "1")]
    pub(crate) lane: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) payload: Bytes,
    #[prost(bool, tag = "3")]
    pub(crate) last: bool,
}

/// Frames of dchan as a message of protobuf.
pub(crate) fn to_protobuf(frames: &[dchan_core::Frame]) -> Frames {
    let frame = |frame: &dchan_core::Frame| Frame {
        lane: frame.lane.0,
        payload: frame.payload.clone(),
        last: frame.last,
    };
    Frames { frames: frames.iter().map(frame).collect() }
}

/// Connects to a listener, for calls.
pub(crate) async fn connect(to: &Addr) -> Grpc<HyperChannel> {
    let socket = TcpStream::connect(to.as_str()).await.unwrap();
    let builder = client::conn::http2::Builder::new(TokioExecutor::new());
    let (requests, connection) = builder.handshake(TokioIo::new(socket)).await.unwrap();
    tokio::spawn(connection);
    let origin = format!("http://{to}").parse().unwrap();
    let mut client = Grpc::with_origin(HyperChannel(requests), origin);
    client.ready().await.unwrap();
    client
}

/// Listens, and answers the requests of the first connection with `answer`. Returns the address.
pub(crate) async fn serve<F: Future<Output = http::Response<Body>> + Send + 'static>(
    answer: impl Fn(Request<Incoming>) -> F + Send + 'static,
) -> Addr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = Addr::from(listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (socket, _) = listener.accept().await.unwrap();
        let service = service_fn(move |request| {
            let answering = answer(request);
            async { Ok::<_, Infallible>(answering.await) }
        });
        let builder = server::conn::http2::Builder::new(TokioExecutor::new());
        builder.serve_connection(TokioIo::new(socket), service).await
    });
    at
}

/// Calls `Link` with these outgoing messages.
pub(crate) async fn call_link(
    client: &mut Grpc<HyperChannel>,
    outgoing: impl Stream<Item = Frames> + Send + 'static,
) -> Result<Response<Streaming<Frames>>, Status> {
    let path = PathAndQuery::from_static("/dchan.v1.Transport/Link");
    client
        .streaming(outgoing.into_streaming_request(), path, Codec::default())
        .await
}
