//! tonic's server streaming, with Protocol Buffers.

use dchan_conformance::HyperChannel;
use futures::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use tokio::{net::TcpListener, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, client::Grpc, server};
use tonic_prost::ProstCodec;

use super::{
    METHOD,
    connection::{dial, serve},
};
use crate::{
    Ready,
    contender::{StreamCaller, StreamItem, StreamReader, StreamRequest, Streams, queue_for},
};

/// The two ways to write a handler.
#[derive(Clone, Copy)]
pub(in crate::contender) enum ServerStreaming {
    /// A task sends the items into a channel, as a handler of dchan does.
    FromTask,
    /// The connection takes the items from an iterator. Nothing is cheaper, but all items must be at hand.
    FromIterator,
}

impl ServerStreaming {
    fn answer(self, request: StreamRequest) -> BoxStream<'static, Result<StreamItem, Status>> {
        match self {
            Self::FromTask => {
                let (items, queued) = mpsc::channel(queue_for(request.size as usize));
                tokio::spawn(produce(request, items));
                ReceiverStream::new(queued).map(Ok).boxed()
            }
            Self::FromIterator => {
                let no_item = request.linger().map(|()| stream::empty()).flatten_stream();
                stream::iter(request.items()).chain(no_item).map(Ok).boxed()
            }
        }
    }
}

/// Ends early when the caller has dropped the stream.
async fn produce(request: StreamRequest, items: mpsc::Sender<StreamItem>) {
    for item in request.items() {
        if items.send(item).await.is_err() {
            return;
        }
    }

    if request.stays_open {
        items.closed().await;
    }
}

impl Streams for ServerStreaming {
    type Caller = Grpc<HyperChannel>;

    async fn serve_streams(
        &self,
        ready: Ready,
        done: BoxFuture<'static, ()>,
    ) -> anyhow::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        ready.say(listener.local_addr()?);

        let handler = *self;
        let http = serve(listener, move |request| async move {
            let method = tower::service_fn(move |call: Request<StreamRequest>| {
                std::future::ready(Ok(Response::new(handler.answer(call.into_inner()))))
            });
            let codec = ProstCodec::<StreamItem, StreamRequest>::default();
            server::Grpc::new(codec).server_streaming(method, request).await
        });
        let http = http.await?;

        done.await;
        Ok(http.await?)
    }

    async fn stream_caller(&self, to: &str) -> anyhow::Result<Self::Caller> {
        dial(to).await
    }
}

impl StreamCaller for Grpc<HyperChannel> {
    type Reader = Streaming<StreamItem>;

    async fn call(&mut self, request: StreamRequest) -> anyhow::Result<Self::Reader> {
        self.ready().await?;
        let codec = ProstCodec::<StreamRequest, StreamItem>::default();
        Ok(self.server_streaming(Request::new(request), METHOD, codec).await?.into_inner())
    }

    async fn end(self) -> anyhow::Result<()> {
        Ok(())
    }
}

impl StreamReader for Streaming<StreamItem> {
    async fn next_item(&mut self) -> anyhow::Result<Option<StreamItem>> {
        Ok(self.message().await?)
    }
}
