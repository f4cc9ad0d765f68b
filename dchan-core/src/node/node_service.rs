//! Internal services that are addressed to one specific node.
//!
//! They are not listed in the membership view, so they add no load to the cluster. Other nodes call them by node id.

use std::{any::Any, collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Serialize, de::DeserializeOwned};
use tokio::time::sleep;

use super::{Inner, Node, guard::NodeGuard, open::CAPACITY};
use crate::{
    Boot, CallError, Client, Namespace, NodeId, ReceiverId,
    base::Erased,
    call::{Request, Serving, service, size_limit_of},
    channel::{OpenError, Sender, Worker},
    inbox::Inbox,
    lane::Volume,
    router::{Choice, Router},
};

/// The service that reports which queued jobs a node holds. Service numbers from 16 up are available to the crates
/// built on this one.
pub(super) const JOBS: u8 = 0;
/// Like [`JOBS`], but for the jobs of one queue. Nodes of release 0.3 do not offer it.
pub(super) const JOBS_OF_QUEUE: u8 = 1;
/// Raises the fence of a process, and reports its jobs of replicated queues. Nodes of release 0.3 do not offer it.
pub(super) const FENCE: u8 = 2;

/// The number of calls that each of these services processes concurrently.
const SERVICE_CONCURRENCY: u64 = 64;

impl Node {
    /// Offers the internal service `number` (16 to 255) to other nodes until this node stops. The service does not keep
    /// the node running. Does nothing if the node already offers it.
    ///
    /// From number 32 on, requests and answers may have 4 MiB even if `limits.message` is lower.
    #[doc(hidden)]
    pub fn serve_nodes<Req, F, Fut>(&self, number: u8, handler: F) -> Result<(), OpenError>
    where
        Req: DeserializeOwned + Send + 'static,
        F: Fn(Req) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
    {
        self.inner().serve_nodes(number, handler)
    }

    /// Like [`serve_nodes`](Self::serve_nodes), but a graceful shutdown closes the service only after the workers have
    /// finished and the [farewells](crate::internal::queue::Farewell) are over. It does not wait for the handlers.
    #[doc(hidden)]
    pub fn serve_nodes_to_the_end<Req, F, Fut>(
        &self,
        number: u8,
        handler: F,
    ) -> Result<(), OpenError>
    where
        Req: DeserializeOwned + Send + 'static,
        F: Fn(Req) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
    {
        self.inner().serve_nodes_to_the_end(number, handler)
    }

    /// Calls an internal service that the node `to` [offers](Self::serve_nodes). `to` can be this node.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Client::call`]. [`CallError::NoServer`] means that the node does not offer the
    /// service, for example because it runs an earlier version. [`CallError::Busy`] means that the node was unreachable
    /// and did not receive the request.
    #[doc(hidden)]
    pub async fn ask_node<Req, Resp>(
        &self,
        to: NodeId,
        number: u8,
        request: Req,
        within: Duration,
    ) -> Result<Resp, CallError>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        self.inner().ask_node(to, number, request, within).await
    }

    /// Like [`ask_node`](Self::ask_node), for requests whose duration depends on their size.
    ///
    /// The call also fails once the node has been silent for `silence`, so `within` can be long. No request is sent to
    /// a node that does not answer heartbeats.
    #[doc(hidden)]
    pub async fn ask_live_node<Req, Resp>(
        &self,
        to: NodeId,
        number: u8,
        request: Req,
        silence: Duration,
        within: Duration,
    ) -> Result<Resp, CallError>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let inner = self.inner();
        let (process, client) = inner.client_of::<Req, Resp>(to, number)?;
        tokio::select! {
            biased;
            () = inner.peers.found_gone(to, process) => return Err(unreachable(to, silence)),
            answered = client.wait_for_servers(1) => {
                answered.map_err(|_| inner.why_channel_ended(to, process, &client, silence))?;
            }
            () = sleep(silence) => return Err(unreachable(to, silence)),
        }
        let silent = async {
            loop {
                let left = silence.saturating_sub(inner.peers.silence_of(to));
                if left.is_zero() {
                    return;
                }
                sleep(left.min(inner.shared.config.times.suspect)).await;
            }
        };
        let answer = tokio::select! {
            biased;
            answer = inner.call_node(to, process, &client, request, within) => answer,
            () = silent => Err(CallError::TimedOut { within: silence }),
        };
        match answer {
            Err(CallError::NoServer { .. }) => {
                Err(inner.why_channel_ended(to, process, &client, silence))
            }
            answer => answer,
        }
    }
}

impl Inner {
    /// See [`Node::serve_nodes`].
    pub(super) fn serve_nodes<Req, F, Fut>(
        self: &Arc<Self>,
        number: u8,
        handler: F,
    ) -> Result<(), OpenError>
    where
        Req: DeserializeOwned + Send + 'static,
        F: Fn(Req) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
    {
        let name = channel_of(number, self.shared.me.boot)?;
        let id = receiver_of(number, self.shared.me.boot);
        let max_message = size_limit_of(id).bytes(self.shared.config.limits.message);
        let mut inboxes = self.shared.inboxes.lock();
        if self.is_closing() {
            return Err(OpenError::NodeStopped);
        }
        if inboxes.contains_key(&id) {
            return Ok(());
        }
        let inbox = Inbox::new(id, name, CAPACITY, max_message, false, Arc::default());
        inbox.with(|core| core.work(Volume::new(SERVICE_CONCURRENCY, CAPACITY.bytes)));
        inboxes.insert(id, inbox.clone());
        drop(inboxes);
        let host = Arc::new(NodeGuard::that_lets_stop(self.clone()));
        let worker = Worker::<Request<Req>>::new(inbox, host, SERVICE_CONCURRENCY, None);
        let server = Serving { worker, handler, calls: self.calls.clone() }.start("node");
        self.node_services.lock().push(server);
        Ok(())
    }

    /// See [`Node::serve_nodes_to_the_end`].
    pub(super) fn serve_nodes_to_the_end<Req, F, Fut>(
        self: &Arc<Self>,
        number: u8,
        handler: F,
    ) -> Result<(), OpenError>
    where
        Req: DeserializeOwned + Send + 'static,
        F: Fn(Req) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
    {
        self.lasting_services.lock().insert(receiver_of(number, self.shared.me.boot));
        self.serve_nodes(number, handler)
    }

    /// See [`Node::ask_node`].
    pub(super) async fn ask_node<Req, Resp>(
        self: &Arc<Self>,
        to: NodeId,
        number: u8,
        request: Req,
        within: Duration,
    ) -> Result<Resp, CallError>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let (process, client) = self.client_of(to, number)?;
        match self.call_node(to, process, &client, request, within).await {
            Err(CallError::NoServer { .. }) => {
                Err(self.why_channel_ended(to, process, &client, within))
            }
            answer => answer,
        }
    }

    /// Returns the error for a request that was not delivered because the channel to a service has ended.
    fn why_channel_ended<Req, Resp>(
        &self,
        to: NodeId,
        process: Boot,
        client: &Client<Req, Resp>,
        waited: Duration,
    ) -> CallError {
        match self.peers.silence_of(to) {
            _ if self.is_closing() => CallError::NodeStopped { may_have_run: false },
            Duration::ZERO if !client.has_given_up() && self.peers.may_live(to, process) => {
                no_server(to)
            }
            // The lane was given up or the process is gone, which does not show that the node lacks the service.
            _ => unreachable(to, waited),
        }
    }

    /// Returns the boot id of a node in the view, and a client for one of its services.
    fn client_of<Req, Resp>(
        self: &Arc<Self>,
        node: NodeId,
        number: u8,
    ) -> Result<(Boot, Client<Req, Resp>), CallError>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let process = self.shared.view.borrow().nodes.get(&node).map(|entry| entry.boot);
        let process = process.ok_or_else(|| no_server(node))?;
        Ok((process, self.node_client(node, process, number)?))
    }

    /// Calls a service of a process, and fails as soon as that process is gone.
    async fn call_node<Req, Resp>(
        &self,
        to: NodeId,
        process: Boot,
        client: &Client<Req, Resp>,
        request: Req,
        within: Duration,
    ) -> Result<Resp, CallError>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let answer = tokio::select! {
            biased;
            answer = Erased::new(client.call_once(request, within)) => answer,
            () = self.peers.replaced_or_gone(to, process) => Err(CallError::ServerLost),
        };
        match answer {
            // The channel has ended: the other node does not know it, or its process was lost.
            Err(CallError::NodeStopped { may_have_run }) if !self.is_closing() => {
                Err(if may_have_run {
                    CallError::ServerLost
                } else {
                    no_server(to)
                })
            }
            answer => answer,
        }
    }

    /// Returns a client for a service of the given process. The client is cached until the node stops.
    fn node_client<Req, Resp>(
        self: &Arc<Self>,
        node: NodeId,
        process: Boot,
        number: u8,
    ) -> Result<Client<Req, Resp>, CallError>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let stopped = |_| CallError::NodeStopped { may_have_run: false };
        let id = receiver_of(number, process);
        let mut clients = self.node_clients.lock();
        if let Some(NodeClient { router, client }) = clients.get(&id)
            && !router.is_closed()
            && let Some(client) = client.downcast_ref::<Client<Req, Resp>>()
        {
            return Ok(client.clone());
        }
        let (gone, used): (BTreeMap<_, _>, _) = std::mem::take(&mut *clients)
            .into_iter()
            .partition(|(_, client)| client.router.is_closed());
        *clients = used;
        // The process may offer the service now.
        gone.values().for_each(|client| self.forget_router(&client.router));
        let name = channel_of(number, process).map_err(stopped)?;
        let limit = size_limit_of(id);
        let router = self.acquire_router_with(name, Choice::for_service(limit)).map_err(stopped)?;
        self.calls.listen_for(limit);
        self.connect(&router, id, node);
        let host = Arc::new(NodeGuard::that_lets_stop(self.clone()));
        let sender = Sender::<Request<Req>>::new(router.clone(), host, false);
        let client = Client::<Req, Resp>::new("node", sender, self.calls.clone());
        clients.insert(id, NodeClient { router, client: Box::new(client.clone()) });
        drop(clients);
        // Drop these after releasing the lock, because that drops senders.
        drop(gone);
        Ok(client)
    }
}

/// A client for a service of one process.
pub(super) struct NodeClient {
    router: Arc<Router>,
    client: Box<dyn Any + Send + Sync>,
}

fn no_server(node: NodeId) -> CallError {
    CallError::NoServer { name: format!("node {node}") }
}

fn unreachable(node: NodeId, within: Duration) -> CallError {
    CallError::Busy { name: format!("node {node}"), within }
}

/// Returns the channel of a service of the given process.
fn channel_of(number: u8, process: Boot) -> Result<Namespace, OpenError> {
    Ok(service(&format!("{}{number}/{process}", Namespace::INTERNAL))?)
}

/// Returns the receiver id of a service. The highest counter is reserved for the receiver of replies.
pub(super) fn receiver_of(number: u8, process: Boot) -> ReceiverId {
    ReceiverId { boot: process, counter: u64::MAX - 1 - u64::from(number) }
}
