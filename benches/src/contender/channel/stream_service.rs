use dchan::{ItemStream, Items, Node, StreamClient};
use futures::future::BoxFuture;

use super::Over;
use crate::{
    contender::{Ready, StreamCaller, StreamItem, StreamReader, StreamRequest, Streams},
    node,
    workload::streams::MOST_OPEN,
};

const SERVICE: &str = "items";

impl Streams for Over {
    type Caller = Asking;

    async fn serve_streams(
        &self,
        ready: Ready,
        done: BoxFuture<'static, ()>,
    ) -> anyhow::Result<()> {
        let node = self.start(&node::any_addr()?, &[]).await?;
        let server = node.serve_stream(SERVICE, produce).at_once(MOST_OPEN).await?;
        ready.say(node.addr());

        done.await;
        server.close().await;
        node::wait_until_alone(&node).await?;
        Ok(node.shutdown().await?)
    }

    async fn stream_caller(&self, to: &str) -> anyhow::Result<Asking> {
        let node = self.join(&[to.to_owned()]).await?;
        let client = node.stream_client(SERVICE).await?;
        client.wait_for_servers(1).await?;
        Ok(Asking { node, client, buffer: self.stream_buffer })
    }
}

async fn produce(request: StreamRequest, items: Items<StreamItem>) -> anyhow::Result<()> {
    for item in request.items() {
        items.send(item).await?;
    }
    request.linger().await;
    Ok(())
}

/// A node that asks for streams.
pub(crate) struct Asking {
    node: Node,
    client: StreamClient<StreamRequest, StreamItem>,
    buffer: Option<usize>,
}

impl StreamCaller for Asking {
    type Reader = ItemStream<StreamItem>;

    async fn call(&mut self, request: StreamRequest) -> anyhow::Result<Self::Reader> {
        let mut call = self.client.call(request);
        if let Some(bytes) = self.buffer {
            call = call.buffer(bytes);
        }
        Ok(call.await?)
    }

    async fn end(self) -> anyhow::Result<()> {
        drop(self.client);
        Ok(self.node.shutdown().await?)
    }
}

impl StreamReader for ItemStream<StreamItem> {
    async fn next_item(&mut self) -> anyhow::Result<Option<StreamItem>> {
        Ok(self.recv().await?)
    }
}
