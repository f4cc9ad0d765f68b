//! The client of a service of streams, and the future that collects the options of one stream.

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};

use super::{ItemStream, inlet::Inlet, reader::Reader};
use crate::{
    CallError, Client,
    call::{client::Service, pending::Options},
};

/// The default size of a stream's buffer, in bytes.
const DEFAULT_BUFFER: u32 = 256 * 1024;

/// A client for the servers of a service that answers each request with a stream of items of the type `T`.
///
/// Each request goes to one server that has a free slot for it, as with a [`Client`]. Cloning a client is cheap.
///
/// ```
/// # use dchan_core::{CallError, StreamClient};
/// # async fn example(split: StreamClient<String, String>) -> Result<(), CallError> {
/// let mut words = split.call("one after another".into()).await?;
/// while let Some(word) = words.recv().await? {
///     println!("{word}");
/// }
/// # Ok(()) }
/// ```
pub struct StreamClient<Req, T> {
    client: Client<Req, T>,
}

impl<Req, T> StreamClient<Req, T> {
    pub(crate) fn new(client: Client<Req, T>) -> Self {
        Self { client }
    }

    /// Returns the name of the service.
    pub fn name(&self) -> &str {
        self.client.name()
    }

    /// Creates a call to one server. The request is sent when the returned [`PendingStream`] is awaited.
    ///
    /// # Errors
    ///
    /// Awaiting the call returns a [`CallError`] if no handler begins.
    pub fn call(&self, request: Req) -> PendingStream<Req, T> {
        let service = self.client.service.clone();
        let options = StreamOptions {
            call: Options::new(),
            item_within: service.calls.peers.shared.config.times.item,
            buffer: DEFAULT_BUFFER,
        };
        PendingStream { state: State::New { service, request, options } }
    }

    /// Waits until at least `count` servers have responded to this node. See [`Client::wait_for_servers`].
    ///
    /// # Errors
    ///
    /// Returns [`CallError::NodeStopped`] if this node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn wait_for_servers(&self, count: usize) -> Result<(), CallError> {
        self.client.wait_for_servers(count).await
    }
}

impl<Req, T> Clone for StreamClient<Req, T> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone() }
    }
}

impl<Req, T> fmt::Debug for StreamClient<Req, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamClient")
            .field("name", &self.name())
            .finish_non_exhaustive()
    }
}

/// A call for a stream that has not been sent yet, returned by [`StreamClient::call`]. Configure it, then `.await` it.
///
/// It returns the [`ItemStream`] as soon as a handler has begun, which may be long before the first item. Neither of them
/// borrows the client.
///
/// # Cancel safety
///
/// Dropping the call cancels it, as dropping its stream does.
#[must_use = "a call begins when it is awaited"]
pub struct PendingStream<Req, T> {
    state: State<Req, T>,
}

enum State<Req, T> {
    New { service: Arc<Service<Req, T>>, request: Req, options: StreamOptions<Req> },
    Requested(Box<Reader>),
    Over,
}

/// The options that the caller has set for a stream.
pub(super) struct StreamOptions<Req> {
    pub(super) call: Options<Req>,
    pub(super) item_within: Option<Duration>,
    /// The size of the buffer in bytes, which is not 0.
    pub(super) buffer: u32,
}

impl<Req, T> PendingStream<Req, T> {
    /// Changes the options. Has no effect once the call has been polled.
    fn set(mut self, change: impl FnOnce(&mut StreamOptions<Req>)) -> Self {
        if let State::New { options, .. } = &mut self.state {
            change(options);
        }
        self
    }

    /// Limits the wait until a handler has begun, which includes the wait for a free slot. The default is 10 s.
    ///
    /// The stream itself may last any time. Inside a handler, the remaining time of the call being answered is both the
    /// default and the maximum. A retry after a handler that has begun has this time again, within that maximum.
    ///
    /// The caller learns that a handler has begun when that first waits or sends. If the handler computes before that, a
    /// free thread of its runtime tells the caller a little later. A runtime without one tells it nothing until then.
    pub fn within(self, time: Duration) -> Self {
        self.set(|options| options.call.within = Some(time))
    }

    /// Limits the wait for each item, including the first one, and for the end. The default is
    /// [`Times::item`](crate::Times::item), which by default sets no limit.
    ///
    /// Only the time for which the caller waits in [`recv`](ItemStream::recv) counts. When it is up, the handler is
    /// cancelled, the stream fails with [`CallError::ItemTimedOut`], and the client avoids that server for a while. The same
    /// happens if a server has got the request, and its whole process has been silent since.
    pub fn item_within(self, time: Duration) -> Self {
        self.set(|options| options.item_within = Some(time))
    }

    /// Sets how many bytes of encoded items the handler may send ahead of the caller. The default is 256 KiB.
    ///
    /// An item counts as 32 bytes at least, and the last one may exceed the buffer by any amount. So with 0 or 1, the handler
    /// is one item ahead. A stream carries at most one buffer for each round trip. The value is capped at 4 GiB.
    pub fn buffer(self, bytes: usize) -> Self {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).max(1);
        self.set(|options| options.buffer = bytes)
    }

    /// Sets the trace context of the call. See [`PendingCall::traceparent`](crate::PendingCall::traceparent).
    pub fn traceparent(self, trace: impl Into<String>) -> Self {
        let trace = trace.into();
        self.set(|options| options.call.trace = Some(trace))
    }
}

impl<Req: Clone, T> PendingStream<Req, T> {
    /// Marks the call as idempotent, which allows its handler to run more than once.
    ///
    /// Until the first item has arrived, the client retries the request on another server if the first is lost, stops or
    /// exceeds [`item_within`](Self::item_within). A stream that has had an item is never retried. The limits are those of
    /// [`PendingCall::idempotent`](crate::PendingCall::idempotent).
    pub fn idempotent(self) -> Self {
        self.set(|options| options.call.copy = Some(Req::clone))
    }

    /// Sets the maximum number of retries. Implies [`idempotent`](Self::idempotent).
    pub fn retries(self, retries: u32) -> Self {
        self.idempotent().set(|options| options.call.retries = Some(retries))
    }
}

impl<Req, T> Unpin for PendingStream<Req, T> {}

impl<Req, T> Future for PendingStream<Req, T>
where
    Req: Serialize + Send + 'static,
    T: DeserializeOwned + Send + 'static,
{
    type Output = Result<ItemStream<T>, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut reader = match std::mem::replace(&mut self.state, State::Over) {
            State::New { service, request, options } => start(service, request, options),
            State::Requested(reader) => reader,
            State::Over => panic!("a call was polled after its end"),
        };

        let Poll::Ready(begun) = reader.poll_begun(cx) else {
            self.state = State::Requested(reader);
            return Poll::Pending;
        };
        Poll::Ready(begun.map(|()| ItemStream::new(reader)))
    }
}

impl<Req, T> fmt::Debug for PendingStream<Req, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingStream").finish_non_exhaustive()
    }
}

/// Creates the reader of a stream, whose first poll sends the request.
fn start<Req, T>(
    service: Arc<Service<Req, T>>,
    request: Req,
    options: StreamOptions<Req>,
) -> Box<Reader>
where
    Req: Serialize + Send + 'static,
    T: DeserializeOwned + Send + 'static,
{
    let buffer = options.buffer.into();
    let item_within = options.item_within;
    let channel = service.sender.namespace().clone();
    let host = service.sender.host().clone();

    let inlet = Inlet::new(service.calls.clone(), buffer);
    let requesting = Box::pin(service.request_stream(request, options, inlet.clone()));
    Box::new(Reader::new(inlet, requesting, buffer, item_within, channel, host))
}
