use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::Ready;

/// Something that answers each request from another process with a stream.
pub(crate) trait Streams: Send + Sync + 'static {
    /// What makes the requests.
    type Caller: StreamCaller;

    /// Serves streams until `done`. It calls [`Ready::say`] as soon as callers may come.
    fn serve_streams(
        &self,
        ready: Ready,
        done: BoxFuture<'static, ()>,
    ) -> impl Future<Output = anyhow::Result<()>> + Send;

    /// Connects to what [`serve_streams`](Self::serve_streams) has said.
    fn stream_caller(&self, to: &str) -> impl Future<Output = anyhow::Result<Self::Caller>> + Send;
}

/// Asks for streams over one connection.
pub(crate) trait StreamCaller: Send + 'static {
    /// Dropping it cancels the stream.
    type Reader: StreamReader;

    fn call(
        &mut self,
        request: StreamRequest,
    ) -> impl Future<Output = anyhow::Result<Self::Reader>> + Send;

    /// Goes away. All readers have been dropped.
    fn end(self) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// The caller's end of a stream.
pub(crate) trait StreamReader: Send + 'static {
    /// The next item, or `None` if the stream is whole.
    fn next_item(&mut self) -> impl Future<Output = anyhow::Result<Option<StreamItem>>> + Send;
}

/// Says what the server streams.
#[derive(Clone, Copy, Serialize, Deserialize, prost::Message)]
pub(crate) struct StreamRequest {
    #[prost(uint64, tag = "1")]
    pub(crate) count: u64,
    /// Of each item's body, in bytes.
    #[prost(uint64, tag = "2")]
    pub(crate) size: u64,
    /// Whether the stream stays open after its items, until the caller drops it.
    #[prost(bool, tag = "3")]
    pub(crate) stays_open: bool,
}

impl StreamRequest {
    /// The items share one body, so that making them costs a server next to nothing.
    pub(super) fn items(self) -> impl Iterator<Item = StreamItem> + Send {
        let body = Bytes::from(vec![7; self.size as usize]);
        (0..self.count).map(move |id| StreamItem { id, body: body.clone() })
    }

    /// What a handler awaits after its last item.
    pub(super) async fn linger(self) {
        if self.stays_open {
            std::future::pending().await
        }
    }
}

/// Its body is `Bytes`, which prost decodes without a copy.
#[derive(Clone, Serialize, Deserialize, prost::Message)]
pub(crate) struct StreamItem {
    /// The first one is 0.
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) body: Bytes,
}
