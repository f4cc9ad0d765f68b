//! Internal services that are addressed to one specific node (rule `node-services`).
//!
//! They are not listed in the membership view, so they add no load to the cluster. Other nodes call them by node id.
//!
//! A service has a number, from which a caller derives its channel and its receiver id, together with the boot id of
//! the process. The caller's channel has a single lane, and *ends* with that lane: if the process does not know the
//! receiver, or is gone or unreachable for too long. `why_channel_ended` tells these cases apart.

use std::{any::Any, sync::Arc, time::Duration};

use serde::{Serialize, de::DeserializeOwned};

use super::{Inner, Node, guard::NodeGuard};
use crate::{
    Boot, CallError, Client, Namespace, NodeId, ReceiverId,
    base::Erased,
    call::{self, Order, Request, Serving, size_limit_of},
    channel::{OpenError, Sender, Worker},
    inbox::Inbox,
    lane::{DEFAULT_CAPACITY, Volume},
    router::{Choice, Router},
};

/// The number of calls that each of these services processes concurrently, besides two for each calling node.
const SERVICE_CONCURRENCY: u64 = 64;

/// The services of all crates, with their numbers on the wire.
///
/// Each has its own lane and its own slots, so the requests of one never wait behind those of another. From number 32 on,
/// requests and answers may have 4 MiB even if `limits.message` is lower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum NodeService {
    /// Raises the fence of a process, and reports its jobs.
    Fence = 2,
    /// Confirms the lanes between two processes with the same subjects. Only one that has opened subjects offers it.
    Greetings = 3,
    /// Returns the node's report for `dchan top` and the dashboard.
    Overview = 17,

    /// Takes the heartbeats and votes of the queues' Raft group.
    GroupControl = 32,
    /// Takes the group's requests with entries.
    GroupEntries = 33,
    /// Takes the group's snapshots.
    GroupSnapshots = 34,
    /// Takes the requests by which the group is founded, and invites or dismisses members.
    GroupStatus = 35,

    /// The leader of the queues takes bundles of commands, and the last outcomes of workers.
    QueueCommands = 40,
    /// The leader takes the parts of large jobs, backups and scans.
    QueueParts = 41,
    /// The leader takes queries, and requests for the leases of singletons.
    QueueQueries = 42,
    /// Each node with a data directory tells what it knows of the group, without asking the leader.
    QueueStatus = 47,
    /// Each such node tells the time on its wall clock, in milliseconds since 1970.
    WallClock = 48,
    /// The leader holds the requests of nodes whose producers wait for room.
    QueueRoom = 49,
    /// Returns a founder's history of the queues.
    QueueHistory = 64,
}

const _: () = assert!(NodeService::Greetings.receiver_in(Boot(0)).counter == ReceiverId::GREETINGS);

impl NodeService {
    /// Returns the id of this service's receiver in a process. The highest counter is reserved for the receiver of replies.
    pub(super) const fn receiver_in(self, process: Boot) -> ReceiverId {
        ReceiverId { boot: process, counter: u64::MAX - 1 - self as u64 }
    }

    /// Returns the channel of this service in a process.
    fn channel_in(self, process: Boot) -> Result<Namespace, OpenError> {
        Ok(call::service(&format!("{}{}/{process}", Namespace::INTERNAL, self as u8))?)
    }
}

impl Node {
    /// Offers an internal service to other nodes until this node stops. The service does not keep the node running.
    ///
    /// # Panics
    ///
    /// Panics if the node offers the service already, because one of the two handlers would never be called.
    #[doc(hidden)]
    pub fn serve_nodes<Req, F, Fut>(
        &self,
        service: NodeService,
        handler: F,
    ) -> Result<(), OpenError>
    where
        Req: DeserializeOwned + Send + 'static,
        F: Fn(Req) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
    {
        self.inner().serve_nodes(service, handler)
    }

    /// Like [`serve_nodes`](Self::serve_nodes), but a graceful shutdown closes the service only after the workers have
    /// finished and the [final calls](crate::internal::FinalCalls) are over. It does not wait for the handlers.
    #[doc(hidden)]
    pub fn serve_nodes_to_the_end<Req, F, Fut>(
        &self,
        service: NodeService,
        handler: F,
    ) -> Result<(), OpenError>
    where
        Req: DeserializeOwned + Send + 'static,
        F: Fn(Req) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
    {
        self.inner().serve_nodes_to_the_end(service, handler)
    }

    /// Calls an internal service that the node `to` [offers](Self::serve_nodes). `to` can be this node.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Client::call`]. [`CallError::NoServer`] means that the node does not offer the
    /// service. [`CallError::Busy`] means that the node was unreachable and did not receive the request.
    #[doc(hidden)]
    pub async fn ask_node<Req, Resp>(
        &self,
        to: NodeId,
        service: NodeService,
        request: Req,
        within: Duration,
    ) -> Result<Resp, CallError>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        self.inner().ask_node(to, service, request, within).await
    }

    /// Like [`ask_node`](Self::ask_node), for requests whose duration depends on their size.
    ///
    /// The call also fails once the node has been silent for `silence`, so `within` can be long. No request is sent to
    /// a node that does not answer heartbeats.
    #[doc(hidden)]
    pub async fn ask_live_node<Req, Resp>(
        &self,
        to: NodeId,
        service: NodeService,
        request: Req,
        silence: Duration,
        within: Duration,
    ) -> Result<Resp, CallError>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let inner = self.inner();
        let (process, client) = inner.client_of::<Req, Resp>(to, service)?;

        // The request is sent only once the service has answered this node.
        tokio::select! {
            biased;
            () = inner.peers.wait_until_found_gone(to, process) => return Err(out_of_reach(to, silence)),
            answered = client.wait_for_servers(1) => {
                answered.map_err(|_| inner.why_channel_ended(to, process, &client, silence))?;
            }
            () = inner.shared.timers.sleep(silence) => return Err(out_of_reach(to, silence)),
        }

        let answer = tokio::select! {
            biased;
            answer = inner.call_node(to, process, &client, request, within) => answer,
            () = inner.wait_until_silent(to, silence) => Err(CallError::TimedOut { within: silence }),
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
        service: NodeService,
        handler: F,
    ) -> Result<(), OpenError>
    where
        Req: DeserializeOwned + Send + 'static,
        F: Fn(Req) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
    {
        let name = service.channel_in(self.shared.me.boot)?;
        let id = service.receiver_in(self.shared.me.boot);
        let max_message = size_limit_of(id).bytes(self.shared.config.limits.message);

        // The receiver has a fixed id and is not in the view, so it needs neither `add_inbox` nor `register`.
        let mut inboxes = self.shared.inboxes.lock();
        if self.is_closing() {
            return Err(OpenError::NodeStopped);
        }
        assert!(!inboxes.contains_key(&id), "the node service {service:?} is offered twice");
        let inbox = Inbox::new(id, name, DEFAULT_CAPACITY, max_message, false, Arc::default());
        inbox.with(|core| {
            core.set_worker(Volume::new(SERVICE_CONCURRENCY, DEFAULT_CAPACITY.bytes));
            // Callers have no other server to go to, and the leader commits the pushes of all nodes together.
            core.keep_standing_slots();
            core.grow_with_lanes();
            // A frozen leader would otherwise keep the slots that its successor needs at the followers.
            core.keep_half_free(1);
        });
        inboxes.insert(id, inbox.clone());
        drop(inboxes);

        let host = Arc::new(NodeGuard::that_lets_stop(self.clone()));
        let stopping = self.closing.child_token();
        let worker = Worker::<Request<Req>>::new(inbox, host, SERVICE_CONCURRENCY, None, stopping);
        let server = Serving { worker, handler: Box::new(handler), calls: self.calls.clone() }
            .start("node", Order::Invocation);
        self.node_services.lock().push(server);
        Ok(())
    }

    /// See [`Node::serve_nodes_to_the_end`].
    pub(super) fn serve_nodes_to_the_end<Req, F, Fut>(
        self: &Arc<Self>,
        service: NodeService,
        handler: F,
    ) -> Result<(), OpenError>
    where
        Req: DeserializeOwned + Send + 'static,
        F: Fn(Req) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
    {
        // Marked before it is opened, so that a shutdown never finds the service without its mark.
        self.lasting_services.lock().insert(service.receiver_in(self.shared.me.boot));
        self.serve_nodes(service, handler)
    }

    /// See [`Node::ask_node`].
    pub(super) async fn ask_node<Req, Resp>(
        self: &Arc<Self>,
        to: NodeId,
        service: NodeService,
        request: Req,
        within: Duration,
    ) -> Result<Resp, CallError>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let (process, client) = self.client_of(to, service)?;
        match self.call_node(to, process, &client, request, within).await {
            Err(CallError::NoServer { .. }) => {
                Err(self.why_channel_ended(to, process, &client, within))
            }
            answer => answer,
        }
    }

    /// Waits until a node has been silent for `silence`.
    async fn wait_until_silent(&self, node: NodeId, silence: Duration) {
        loop {
            let left = silence.saturating_sub(self.peers.silence_of(node));
            if left.is_zero() {
                return;
            }
            // The node may be heard again meanwhile, so the silence is measured again after each sleep.
            self.shared.timers.sleep(left.min(self.shared.config.times.suspect)).await;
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
        let silence = self.peers.silence_of(to);
        if self.is_closing() {
            return CallError::NodeStopped { may_have_run: false };
        }

        // Only a process that is answering can have ended the channel itself, which shows that it lacks the service. A
        // lane that was given up, or a process that is gone, shows nothing about that.
        let lacks_service =
            silence.is_zero() && !client.has_given_up() && self.peers.may_live(to, process);
        if lacks_service {
            no_server(to)
        } else {
            out_of_reach(to, waited)
        }
    }

    /// Returns the boot id of a node in the view, and a client for one of its services.
    fn client_of<Req, Resp>(
        self: &Arc<Self>,
        node: NodeId,
        service: NodeService,
    ) -> Result<(Boot, Client<Req, Resp>), CallError>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let listed = self.shared.view.borrow().nodes.get(&node).map(|entry| entry.boot);
        let Some(process) = listed else {
            return Err(no_server(node));
        };

        let client = self.node_client(node, process, service)?;
        Ok((process, client))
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
            () = self.peers.wait_until_replaced_or_gone(to, process) => Err(CallError::ServerLost),
        };

        match answer {
            // A client takes a closed channel for the end of its own node. But this node is running, so the channel has
            // ended because the other node does not know it, or because its process was lost.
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
        service: NodeService,
    ) -> Result<Client<Req, Resp>, CallError>
    where
        Req: Serialize + Send + 'static,
        Resp: DeserializeOwned + Send + 'static,
    {
        let stopped = |_| CallError::NodeStopped { may_have_run: false };
        let id = service.receiver_in(process);
        let mut clients = self.node_clients.lock();
        if let Some(NodeClient { router, client }) = clients.get(&id)
            && !router.is_closed()
            && let Some(client) = client.downcast_ref::<Client<Req, Resp>>()
        {
            return Ok(client.clone());
        }

        // Evict the clients whose channels have ended. A process may offer the service by now, so its next client must
        // get a new router instead of the closed one.
        let closed = clients.iter().filter(|(_, client)| client.router.is_closed());
        let closed: Vec<ReceiverId> = closed.map(|(id, _)| *id).collect();
        let ended: Vec<_> = closed.iter().filter_map(|id| clients.remove(id)).collect();
        for client in &ended {
            self.forget_router(&client.router);
        }

        let name = service.channel_in(process).map_err(stopped)?;
        let limit = size_limit_of(id);
        let router = self.acquire_router_with(name, Choice::for_service(limit)).map_err(stopped)?;
        self.calls.listen_for(limit);
        self.connect(&router, id, node);

        let host = Arc::new(NodeGuard::that_lets_stop(self.clone()));
        let sender = Sender::<Request<Req>>::new(router.clone(), host, false);
        let client = Client::<Req, Resp>::new("node", sender, self.calls.clone());
        clients.insert(id, NodeClient { router, client: Box::new(client.clone()) });
        drop(clients);

        // Dropping the evicted clients drops their senders, so it happens after the lock is released.
        drop(ended);
        Ok(client)
    }
}

/// A client for a service of one process.
pub(super) struct NodeClient {
    router: Arc<Router>,
    /// A `Client<Req, Resp>` with the types of the service.
    client: Box<dyn Any + Send + Sync>,
}

/// Returns the error for a node that is not in the view, or that does not offer the service.
fn no_server(node: NodeId) -> CallError {
    CallError::NoServer { name: format!("node {node}") }
}

/// Returns the error for a node that was unreachable, and has not received the request.
fn out_of_reach(node: NodeId, within: Duration) -> CallError {
    CallError::Busy { name: format!("node {node}"), within }
}
