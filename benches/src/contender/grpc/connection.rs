use std::convert::Infallible;

use anyhow::Context;
use dchan::grpc::internal::{CONNECTION_WINDOW, MAX_FRAME_SIZE, SEND_BUFFER, STREAM_WINDOW};
use dchan_conformance::HyperChannel;
use http::{Request, Response};
use hyper::{
    body::Incoming, client::conn::http2 as client, server::conn::http2 as server,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};
use tonic::{body::Body, client::Grpc};

/// Connects, for calls.
pub(super) async fn dial(to: &str) -> anyhow::Result<Grpc<HyperChannel>> {
    let socket = TcpStream::connect(to).await?;
    socket.set_nodelay(true)?;
    let mut builder = client::Builder::new(TokioExecutor::new());
    builder
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME_SIZE)
        .max_send_buf_size(SEND_BUFFER);
    let (requests, http) = builder.handshake(TokioIo::new(socket)).await?;
    // Whatever is wrong with it, calls hear of.
    tokio::spawn(http);
    let mut client = Grpc::with_origin(HyperChannel(requests), format!("http://{to}").try_into()?);
    client.ready().await.context("the connection is not ready")?;
    Ok(client)
}

/// Answers the calls of one connection. The task ends when the peer has gone.
pub(super) async fn serve<F>(
    listener: TcpListener,
    answer: impl Fn(Request<Incoming>) -> F + Send + 'static,
) -> anyhow::Result<JoinHandle<()>>
where
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let (socket, _) = listener.accept().await?;
    socket.set_nodelay(true)?;
    let service = service_fn(move |request| {
        let answered = answer(request);
        async move { Ok::<_, Infallible>(answered.await) }
    });
    let mut builder = server::Builder::new(TokioExecutor::new());
    builder
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME_SIZE)
        .max_send_buf_size(SEND_BUFFER)
        // As tonic's own server has it. hyper would admit only 200.
        .max_concurrent_streams(None);
    let http = builder.serve_connection(TokioIo::new(socket), service);
    Ok(tokio::spawn(async move {
        // A peer that is done just goes.
        let _ended = http.await;
    }))
}
