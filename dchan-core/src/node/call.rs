//! Opening servers and clients.

use std::{fmt, future::IntoFuture, marker::PhantomData};

use serde::{Serialize, de::DeserializeOwned};

use super::{Node, open::Opening};
use crate::{
    call::{Client, Handler, Order, Request, Server, Serving, service},
    channel::OpenError,
    router::{Choice, Pick},
};

/// The default number of calls that a server processes concurrently.
const DEFAULT_CONCURRENCY: usize = 256;

/// Configures a [`Server`]. Created by [`Node::serve`]; await it to open the server.
#[must_use = "a server is opened when this is awaited"]
pub struct OpenServer<Req, F> {
    node: Node,
    pub(super) name: String,
    pub(super) handler: F,
    at_once: usize,
    order: Order,
    request: PhantomData<fn(Req)>,
}

/// Configures a [`Client`]. Created by [`Node::client`]; await it to open the client.
#[must_use = "a client is opened when this is awaited"]
pub struct OpenClient<Req, Resp> {
    node: Node,
    pub(super) name: String,
    choice: Choice,
    types: PhantomData<fn(Req) -> Resp>,
}

impl<Req, F> fmt::Debug for OpenServer<Req, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenServer").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<Req, Resp> fmt::Debug for OpenClient<Req, Resp> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenClient").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Node {
    /// Opens a request/reply server for the service `name`. Configure the returned [`OpenServer`], then await it.
    ///
    /// The server answers each call with the output of `handler` until the [`Server`] is dropped. Service names are
    /// separate from channel names, so a channel can have the same name.
    ///
    /// By default, `handler` is invoked for one request at a time, and for those of one process in the order in which they
    /// arrive. The futures that it returns, such as the body of an `async` block, run concurrently. Those of
    /// [`call_all`](Client::call_all) begin in order. Those of [`call`](Client::call) can begin in any order and use all
    /// cores, unless the server is [`ordered`](OpenServer::ordered).
    ///
    /// The output of a future is sent as the reply, even if it is an `Err`. If the caller stops waiting, the future is
    /// cancelled at its next await point, unless the call was made with
    /// [`to_completion`](crate::PendingCall::to_completion).
    ///
    /// ```
    /// # use dchan_core::{Node, OpenError};
    /// # async fn example(node: Node) -> Result<(), OpenError> {
    /// let _server = node.serve("length", |text: String| async move { text.len() }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the server cannot be opened.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no server is opened.
    pub fn serve<Req, F, Fut>(&self, name: &str, handler: F) -> OpenServer<Req, F>
    where
        Req: DeserializeOwned + Send + 'static,
        F: Fn(Req) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
    {
        OpenServer::new(self, name, handler)
    }

    /// Opens a request/reply client for the service `name`. Configure the returned [`OpenClient`], then await it.
    ///
    /// ```
    /// # use dchan_core::{Client, Node};
    /// # async fn example(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let lengths: Client<String, usize> = node.client("length").await?;
    /// assert_eq!(lengths.call("seven".into()).await?, 5);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the client cannot be opened.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no client is opened.
    pub fn client<Req, Resp>(&self, name: &str) -> OpenClient<Req, Resp>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        OpenClient {
            node: self.clone(),
            name: name.into(),
            choice: Choice::default(),
            types: PhantomData,
        }
    }
}

impl<Req, F> OpenServer<Req, F> {
    pub(super) fn new(node: &Node, name: &str, handler: F) -> Self {
        Self {
            node: node.clone(),
            name: name.into(),
            handler,
            at_once: DEFAULT_CONCURRENCY,
            order: Order::Invocation,
            request: PhantomData,
        }
    }

    /// Sets the server's concurrency: the maximum number of calls that it processes at the same time.
    ///
    /// The value is clamped to the range 1 to 100,000. The default is 256. Additional calls wait on the calling node
    /// until any server has a free slot.
    ///
    /// A call occupies a slot while its handler runs. Answers that wait for a slow caller occupy none. That caller gets
    /// no further slots while 1,024 answers or 8 MiB wait for it. While 16,384 answers or 64 MiB wait in total, neither
    /// does any caller for which an answer waits. Each caller can exceed these bounds by one answer for each slot.
    pub fn at_once(mut self, calls: usize) -> Self {
        self.at_once = calls;
        self
    }

    /// Runs each handler up to its first suspension before the next request of the same calling process begins.
    ///
    /// The requests of [`call_all`](Client::call_all) always begin like this, and this option adds those of
    /// [`call`](Client::call). A handler is suspended at the first `.await` that has to wait. From there on, handlers run
    /// concurrently.
    ///
    /// The requests of other processes do not wait for the handler, provided that the server has a free slot. A request
    /// that waits for its turn occupies one. What the handlers of one caller compute before their first suspension uses
    /// only one core.
    ///
    /// ```
    /// # use std::sync::Arc;
    /// # use dchan_core::{Node, OpenError};
    /// # async fn example(node: Node, log: Arc<tokio::sync::Mutex<Vec<u64>>>) -> Result<(), OpenError> {
    /// let append = move |entry: u64| {
    ///     let log = log.clone();
    ///     async move { log.lock().await.push(entry) }
    /// };
    /// let _server = node.serve("append", append).ordered().await?;
    /// # Ok(()) }
    /// ```
    pub fn ordered(mut self) -> Self {
        self.order = Order::FirstSuspension;
        self
    }
}

impl<Req, Resp> OpenClient<Req, Resp> {
    /// Restricts the client to servers on nodes with the given [tag](Node::set_tags).
    ///
    /// Call this method repeatedly to require several tags.
    ///
    /// ```
    /// # use dchan_core::{Client, Node, OpenError, Pick};
    /// # async fn example(node: Node) -> Result<(), OpenError> {
    /// let client = node.client("prices").only("zone", "a").pick(Pick::Nearest);
    /// let prices: Client<u64, u64> = client.await?;
    /// # Ok(()) }
    /// ```
    ///
    /// While no server runs on a node with the tag, calls fail with
    /// [`CallError::NoServer`](crate::CallError::NoServer), which names the tag. The restriction also applies to
    /// [`call_all`](Client::call_all).
    pub fn only(mut self, key: &str, value: &str) -> Self {
        self.choice.only(key, value);
        self
    }

    /// Sets the load-balancing strategy, which chooses among the servers that have a free slot.
    ///
    /// By default, the client compares two servers and calls the less busy one.
    pub fn pick(mut self, pick: Pick) -> Self {
        self.choice.pick = Some(pick);
        self
    }
}

impl<Req: DeserializeOwned + Send + 'static, F> OpenServer<Req, F> {
    pub(super) fn open(self) -> Opening<Server>
    where
        F: Handler<Req>,
    {
        let Self { node, name, handler, at_once, order, request } = self;
        let handler: Box<dyn Handler<Req>> = Box::new(handler);
        open_server(OpenServer { node, name, handler, at_once, order, request })
    }
}

/// Opens a worker for the requests, and starts answering them. This is not compiled for each handler.
fn open_server<Req: DeserializeOwned + Send + 'static>(
    options: OpenServer<Req, Box<dyn Handler<Req>>>,
) -> Opening<Server> {
    options.node.inner().clone().opening(async move {
        let OpenServer { node, name, handler, at_once, order, .. } = options;
        let channel = service(&name)?;
        let worker = node.worker::<Request<Req>>(channel.as_str()).at_once(at_once).await?;

        let calls = node.inner().calls.clone();
        Ok(Serving { worker, handler, calls }.start(&name, order))
    })
}

impl<Req, F, Fut> IntoFuture for OpenServer<Req, F>
where
    Req: DeserializeOwned + Send + 'static,
    F: Fn(Req) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
{
    type Output = Result<Server, OpenError>;
    type IntoFuture = Opening<Server>;

    fn into_future(self) -> Self::IntoFuture {
        self.open()
    }
}

impl<Req, Resp> IntoFuture for OpenClient<Req, Resp>
where
    Req: Serialize + Send + 'static,
    Resp: DeserializeOwned + Send + 'static,
{
    type Output = Result<Client<Req, Resp>, OpenError>;
    type IntoFuture = Opening<Client<Req, Resp>>;

    /// Opens a sender for the requests. Servers need not exist yet.
    fn into_future(self) -> Self::IntoFuture {
        self.node.inner().clone().opening(async move {
            let channel = service(&self.name)?;
            // A server of streams opens its lane of answers as soon as it learns of the sender.
            let calls = self.node.inner().calls.clone();
            calls.listen();

            let mut open_sender = self.node.sender::<Request<Req>>(channel.as_str());
            open_sender.options.choice = self.choice;
            let sender = open_sender.await?;
            Ok(Client::new(&self.name, sender, calls))
        })
    }
}
