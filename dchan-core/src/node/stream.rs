//! Opening the servers and clients of streams.

use std::{fmt, future::IntoFuture, time::Duration};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    Node, OpenClient, OpenServer,
    open::{Opening, Typed},
};
use crate::{
    call::{Items, Server, StreamClient, StreamHandler},
    channel::OpenError,
    router::Pick,
};

/// Configures a [`Server`] of streams. Created by [`Node::serve_stream`]; await it to open the server.
#[must_use = "a server is opened when this is awaited"]
pub struct OpenStreamServer<Req, T, F>(OpenServer<Req, StreamHandler<F, T>>);

/// Configures a [`StreamClient`]. Created by [`Node::stream_client`]; await it to open the client.
#[must_use = "a client is opened when this is awaited"]
pub struct OpenStreamClient<Req, T>(OpenClient<Req, T>);

impl<Req, T, F> fmt::Debug for OpenStreamServer<Req, T, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenStreamServer")
            .field("name", &self.0.name)
            .finish_non_exhaustive()
    }
}

impl<Req, T> fmt::Debug for OpenStreamClient<Req, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenStreamClient")
            .field("name", &self.0.name)
            .finish_non_exhaustive()
    }
}

impl Node {
    /// Opens a server for the service `name` that answers each request with a stream of items. Configure the returned
    /// [`OpenStreamServer`], then await it.
    ///
    /// `handler` gets the request, and the [`Items`] through which it sends. The stream is whole if the handler returns
    /// `Ok`. The text of an `Err` reaches the caller as [`CallError::HandlerFailed`](crate::CallError::HandlerFailed), after
    /// the items.
    ///
    /// A stream is a call in every other way, and handlers are invoked as those of [`serve`](Self::serve). A handler holds
    /// its slot until it ends, and has no deadline. It is cancelled at its next await point if its caller leaves or is lost,
    /// or if an item cannot be sent.
    ///
    /// ```
    /// # use dchan_core::{ItemError, Items, Node, OpenError};
    /// # async fn example(node: Node) -> Result<(), OpenError> {
    /// let split = async |text: String, words: Items<String>| {
    ///     for word in text.split(' ') {
    ///         words.send(word.into()).await?;
    ///     }
    ///     Ok::<_, ItemError>(())
    /// };
    /// let _server = node.serve_stream("split", split).at_once(2).await?;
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
    pub fn serve_stream<Req, T, F, Fut, E>(
        &self,
        name: &str,
        handler: F,
    ) -> OpenStreamServer<Req, T, F>
    where
        Req: DeserializeOwned + Send + 'static,
        T: Serialize + Send + 'static,
        F: Fn(Req, Items<T>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        OpenStreamServer(OpenServer::new(self, name, StreamHandler::new(handler)))
    }

    /// Opens a client for the service `name`, whose servers answer with streams of `T`. Configure the returned
    /// [`OpenStreamClient`], then await it.
    ///
    /// ```
    /// # use dchan_core::{Node, StreamClient};
    /// # async fn example(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let split: StreamClient<String, String> = node.stream_client("split").await?;
    /// let mut words = split.call("one after another".into()).await?;
    /// while let Some(word) = words.recv().await? {
    ///     println!("{word}");
    /// }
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
    pub fn stream_client<Req, T>(&self, name: &str) -> OpenStreamClient<Req, T>
    where
        Req: Serialize + Send + 'static,
        T: DeserializeOwned + Send + 'static,
    {
        OpenStreamClient(self.client(name))
    }
}

impl<Req, T, F> OpenStreamServer<Req, T, F> {
    /// Sets the maximum number of handlers that run at the same time. See [`OpenServer::at_once`].
    ///
    /// A handler occupies its slot also while it waits for a caller that does not read.
    pub fn at_once(self, streams: usize) -> Self {
        Self(self.0.at_once(streams))
    }

    /// Runs each handler up to its first suspension before the next request of the same calling process begins. See
    /// [`OpenServer::ordered`].
    pub fn ordered(self) -> Self {
        Self(self.0.ordered())
    }

    /// Sets how long a handler waits for a caller that reads nothing from its full [buffer](crate::PendingStream::buffer).
    /// The default is 60 s.
    ///
    /// After that, the handler gets [`ItemError::Unread`](crate::ItemError::Unread), and the caller gets
    /// [`CallError::Unread`](crate::CallError::Unread) after the items in its buffer.
    pub fn unread_within(mut self, time: Duration) -> Self {
        self.0.handler.unread_within = time;
        self
    }
}

impl<Req, T> OpenStreamClient<Req, T> {
    /// Restricts the client to servers on nodes with the given tag. See [`OpenClient::only`].
    pub fn only(self, key: &str, value: &str) -> Self {
        Self(self.0.only(key, value))
    }

    /// Sets the load-balancing strategy. See [`OpenClient::pick`].
    pub fn pick(self, pick: Pick) -> Self {
        Self(self.0.pick(pick))
    }
}

impl<Req, T, F, Fut, E> IntoFuture for OpenStreamServer<Req, T, F>
where
    Req: DeserializeOwned + Send + 'static,
    T: Serialize + Send + 'static,
    F: Fn(Req, Items<T>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), E>> + Send + 'static,
    E: fmt::Display + 'static,
{
    type Output = Result<Server, OpenError>;
    type IntoFuture = Opening<Server>;

    fn into_future(self) -> Self::IntoFuture {
        self.0.open()
    }
}

impl<Req, T> IntoFuture for OpenStreamClient<Req, T>
where
    Req: Serialize + Send + 'static,
    T: DeserializeOwned + Send + 'static,
{
    type Output = Result<StreamClient<Req, T>, OpenError>;
    type IntoFuture = Opening<StreamClient<Req, T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(Typed { opening: self.0.into_future(), add_type: Some(StreamClient::new) })
    }
}
