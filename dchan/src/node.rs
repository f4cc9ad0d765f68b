#[cfg(feature = "queue")]
use std::sync::Arc;
use std::{fmt, ops::Deref, path::Path, time::Duration};

use dchan_core::ShutdownError;
#[cfg(feature = "queue")]
use dchan_core::{Namespace, NodeId};

use tracing::warn;

use crate::overview::{Overview, offer};

#[cfg(feature = "queue")]
use crate::queue::{
    OpenQueue, QueueAt, QueueChange, QueueError, Queues, change_everywhere, nodes_with_queues,
};

/// A node of a cluster. Cheap to clone.
///
/// The node runs until [`shutdown`](Self::shutdown). If instead the last clone and the last sender, receiver and worker
/// that it opened are dropped, it stops abruptly: its connections break, and others see it in their
/// [`view`](dchan_core::Node::view) until its lease expires. All other methods are those of [`dchan_core::Node`], to
/// which this one derefs: [`receiver`](dchan_core::Node::receiver), [`sender`](dchan_core::Node::sender),
/// [`ledger`](dchan_core::Node::ledger), [`health`](dchan_core::Node::health), [`metrics`](dchan_core::Node::metrics),
/// [`view`](dchan_core::Node::view), [`addr`](dchan_core::Node::addr) and others.
// A type of its own, so that `Node::builder` can be in this crate.
#[derive(Clone)]
pub struct Node {
    core: dchan_core::Node,
    #[cfg(feature = "queue")]
    queues: Arc<Queues>,
    #[cfg(feature = "http")]
    http: Option<crate::http::Server>,
}

impl Node {
    /// Adds to a node what this crate has. `data_dir`: where it can keep queues. `lane`: its `times.lane`.
    #[cfg_attr(not(feature = "queue"), expect(unused_variables, reason = "they are for queues"))]
    pub(crate) fn new(core: dchan_core::Node, data_dir: Option<&Path>, lane: Duration) -> Self {
        #[cfg(feature = "opentelemetry")]
        crate::traces::begin();
        #[cfg(feature = "queue")]
        let queues = Queues::new(&core, data_dir, lane * 4);
        #[cfg(feature = "queue")]
        let offered = offer(&core, queues.clone());
        #[cfg(not(feature = "queue"))]
        let offered = offer(&core, ());
        if let Err(error) = offered {
            warn!(%error, "other nodes cannot see what this one does");
        }
        Self {
            #[cfg(feature = "queue")]
            queues,
            #[cfg(feature = "http")]
            http: None,
            core,
        }
    }

    /// Adds the HTTP server, which shows the node from now on.
    #[cfg(feature = "http")]
    pub(crate) fn with_http(mut self, server: crate::http::Server) -> Self {
        server.attach(&self.core);
        self.http = Some(server);
        self
    }

    /// Where the node answers over [HTTP](crate::Builder::http). `None` if it does not.
    #[cfg(feature = "http")]
    pub fn http_addr(&self) -> Option<std::net::SocketAddr> {
        self.http.as_ref().map(crate::http::Server::addr)
    }

    #[cfg(feature = "queue")]
    pub(crate) fn queues(&self) -> &Arc<Queues> {
        &self.queues
    }

    /// Opens a queue when the result is awaited: its jobs wait on disk until a [worker](dchan_core::Node::worker) of the
    /// channel with that name has done them.
    ///
    /// What is [set](OpenQueue) for a queue holds until another program sets something else, also after a restart.
    ///
    /// The files are in `queues` in this node's [data directory](crate::Builder::data_dir). A node without one, such as that
    /// of a short process, hands its jobs to a node that [keeps queues](crate::Builder::keep_queues).
    ///
    /// # Errors
    ///
    /// See [`OpenQueueError`](crate::OpenQueueError).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the queue may be open or not. It has no effect on later calls.
    #[cfg(feature = "queue")]
    #[doc(alias = "durable")]
    #[doc(alias = "persistent")]
    pub fn queue<T>(&self, name: &str) -> OpenQueue<T> {
        OpenQueue::new(self.core.clone(), self.queues.clone(), name)
    }

    /// The nodes that may have queues on their disk.
    #[cfg(feature = "queue")]
    pub fn nodes_with_queues(&self) -> Vec<NodeId> {
        nodes_with_queues(&self.core)
    }

    /// The queues on the disk of that node, which may be this one: to look at them from outside.
    #[cfg(feature = "queue")]
    pub fn queues_at(&self, at: NodeId) -> QueueAt {
        QueueAt::new(&self.core, at)
    }

    /// Changes the queue with that name on all nodes that may have it, at the same time, as `dchan jobs` does. Returns for
    /// each of them how many jobs that concerns, or why it has not confirmed the change. Of the nodes that have left the
    /// membership view, only founders are in the result. A pause makes the queue on keepers that lack it.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, each node may have made the change or not.
    #[cfg(feature = "queue")]
    pub async fn change_queue(
        &self,
        name: &Namespace,
        change: QueueChange,
    ) -> Vec<(NodeId, Result<usize, QueueError>)> {
        change_everywhere(&self.core, name, &change).await
    }

    /// Looks at the whole cluster: its nodes, what waits, runs and fails in its channels, and what is wrong.
    pub fn overview(&self) -> Overview {
        Overview::new(&self.core)
    }

    /// Stops the node in good order, within 10 s: receivers return the messages that are not taken, senders deliver
    /// what they have accepted, the node leaves the membership, closes its connections and ends all its tasks. Senders
    /// and receivers that still exist return errors from now on.
    ///
    /// # Errors
    ///
    /// See [`ShutdownError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node abruptly.
    pub async fn shutdown(self) -> Result<(), ShutdownError> {
        self.shutdown_in(dchan_core::Node::shutdown).await
    }

    /// As [`shutdown`](Self::shutdown), but within `time`.
    ///
    /// # Errors
    ///
    /// See [`ShutdownError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node abruptly.
    pub async fn shutdown_within(self, time: Duration) -> Result<(), ShutdownError> {
        self.shutdown_in(|core| core.shutdown_within(time)).await
    }

    /// Stops the node by `shutdown`, and closes its queues. Jobs of these that other nodes have are left there.
    async fn shutdown_in<F>(
        self,
        shutdown: impl FnOnce(dchan_core::Node) -> F,
    ) -> Result<(), ShutdownError>
    where
        F: Future<Output = Result<(), ShutdownError>>,
    {
        #[cfg(feature = "queue")]
        self.queues.stop();
        let result = shutdown(self.core.clone()).await;
        #[cfg(feature = "queue")]
        self.queues.closed().await;
        #[cfg(feature = "http")]
        if let Some(server) = &self.http {
            server.stop().await;
        }
        result
    }
}

impl Deref for Node {
    type Target = dchan_core::Node;

    fn deref(&self) -> &Self::Target {
        &self.core
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.core.fmt(f)
    }
}
