//! Starting a node, and what its tasks share.

mod activity;
mod call;
mod founders;
mod guard;
mod health;
mod node_service;
mod observe;
mod open;
mod queue;
mod reconcile;
mod routers;
mod runtime;
mod shutdown;
mod tags;
mod tap;
#[cfg(test)]
pub(crate) mod tests;
mod types;
mod work;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use imbl::OrdMap;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, info};

use crate::{
    Addr, Boot, Config, ConfigError, Context, Incarnation, Ledger, Links, Me, Membership,
    MembershipError, Namespace, NodeId, ReceiverId, Requests, Server, Transport, TransportError,
    View,
    call::Calls,
    codec::FieldMatching,
    inbox::Inbox,
    peers::{Peers, Shared, serve_calls, serve_listener},
    router::{Choice, Router},
};

pub use activity::{ActivityKind, ReceiverActivity, WorkerActivity};
pub use call::{OpenClient, OpenServer};
pub use health::{Health, NotReady};
pub use open::{OpenReceiver, OpenSender};
pub use queue::{JobOutcome, JobState, LentJob, QueueSender, QueuedJob};
pub use shutdown::ShutdownError;
pub use tags::TagError;
pub use work::OpenWorker;

use guard::NodeGuard;
use node_service::NodeClient;
use queue::JobCounters;
use reconcile::PendingReconcile;
use shutdown::LeaveWhenDropped;
use tags::ChangedTags;

/// The length of the queues between the membership and the connections, in both directions.
const QUEUE: usize = 1024;

/// A node of a cluster. Cloning is cheap.
///
/// The node runs until [`shutdown`](Self::shutdown), or until the last clone and all of its senders and receivers are
/// dropped. In the second case it stops abruptly: other nodes are not told.
#[derive(Clone)]
pub struct Node {
    guard: Arc<NodeGuard>,
}

/// The options of a new node.
#[derive(Debug)]
pub struct NodeOptions {
    /// The id of the node, which must stay the same while its data directory exists.
    pub id: NodeId,
    /// The number of the node's current life.
    pub incarnation: Incarnation,
    /// The address to listen on. Port 0 chooses a free port.
    pub listen: Addr,
    /// The address that other nodes use, if it differs from `listen`.
    pub advertise: Option<Addr>,
    /// Labels that other nodes can read.
    pub tags: OrdMap<String, String>,
    /// The settings.
    pub config: Config,
}

impl NodeOptions {
    /// Creates the options of a new node with a random id and default settings.
    pub fn new(listen: Addr) -> Self {
        Self {
            id: NodeId(fastrand::u64(..)),
            incarnation: Incarnation(1),
            listen,
            advertise: None,
            tags: OrdMap::new(),
            config: Config::default(),
        }
    }
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The tokio runtime lacks a feature that nodes need.
    #[error("the tokio runtime: {missing}")]
    Runtime {
        /// What is missing, and how to enable it.
        missing: &'static str,
    },
    /// The node cannot listen on its address.
    #[error("cannot listen")]
    Listen(#[source] TransportError),
    /// The node cannot join the cluster.
    #[error("the membership cannot start")]
    Membership(#[source] MembershipError),
}

/// The state that tasks of a node share. It does not keep the node running.
pub(crate) struct Inner {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peers: Arc<Peers>,
    membership: Arc<dyn Membership>,
    /// The view that routers were last updated to. Locked before `routers`.
    applied_view: Mutex<Arc<View>>,
    routers: Mutex<BTreeMap<(Namespace, Choice), Arc<Router>>>,
    /// The ledger of removed routers. Changed while `routers` is locked.
    retired: Mutex<Ledger>,
    /// Receivers whose registration has completed. If the membership view loses them, they are added again.
    registered: Mutex<BTreeSet<ReceiverId>>,
    next_receiver: AtomicU64,
    pending_reconcile: PendingReconcile,
    tags: ChangedTags,
    pub(crate) calls: Arc<Calls>,
    /// They answer until they are dropped.
    node_services: Mutex<Vec<Server>>,
    /// The clients for those of other nodes, until this one stops.
    node_clients: Mutex<BTreeMap<ReceiverId, NodeClient>>,
    job_counts: JobCounters,
    field_matching: FieldMatching,
    /// A shutdown has begun: workers finish their jobs first, and then the node is `closing`.
    is_stopping: AtomicBool,
    /// Cancelled when no more channels are opened and no more messages are accepted.
    closing: CancellationToken,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let me = &self.inner().shared.me;
        f.debug_struct("Node").field("id", &me.id).field("addr", &me.addr).finish()
    }
}

impl Node {
    /// Starts a node. Returns once it is part of the cluster.
    ///
    /// # Errors
    ///
    /// See [`StartError`]. No task is left running.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops all tasks that were started.
    pub async fn start(
        options: NodeOptions,
        transport: Arc<dyn Transport>,
        membership: Arc<dyn Membership>,
    ) -> Result<Self, StartError> {
        Self::start_boxed(options, transport, membership).await
    }

    /// Does what [`start`](Self::start) describes. As a plain function that returns a box, it is compiled once, with
    /// this crate. An async function is compiled in every program that awaits it, with all that it calls: here most of
    /// the node.
    fn start_boxed(
        options: NodeOptions,
        transport: Arc<dyn Transport>,
        membership: Arc<dyn Membership>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_here(options, transport, membership))
    }

    /// Does what [`start`](Self::start) describes. Only [`start_boxed`](Self::start_boxed) calls it.
    async fn start_here(
        options: NodeOptions,
        transport: Arc<dyn Transport>,
        membership: Arc<dyn Membership>,
    ) -> Result<Self, StartError> {
        options.config.check()?;
        runtime::check_runtime()?;
        let listener = transport.listen(&options.listen).await.map_err(StartError::Listen)?;
        let local = listener.local_addr();
        let me = Me {
            id: options.id,
            boot: Boot(fastrand::u64(..)),
            incarnation: options.incarnation,
            addr: options.advertise.unwrap_or(local),
            tags: options.tags,
        };
        let (requests, calls) = Requests::channel(QUEUE);
        let (asked, questions) = mpsc::channel(QUEUE);
        let view = membership.view();
        let shared = Arc::new(Shared::new(me.clone(), options.config, transport, view, asked));
        let links = shared.links.subscribe();
        let inner = Inner::new(shared.clone(), membership.clone());
        // From here on, returning early stops all tasks.
        let node = Self { guard: Arc::new(NodeGuard::new(inner.clone())) };
        shared.spawn_critical("listener", serve_listener(inner.peers.clone(), listener));
        shared.spawn(serve_calls(inner.peers.clone(), calls));
        shared.spawn_critical("membership watcher", inner.clone().follow_view());
        let caring = inner.clone().while_runtime_lives(inner.clone().reconcile_until_stopped());
        shared.spawn_critical("membership reconciler", caring);
        let serving =
            futures::future::join(shared.budget.clone().serve(), shared.job_budget.clone().serve());
        let stopping = shared.stopping.clone();
        shared.spawn_critical("memory budget", async move {
            stopping.run_until_cancelled(serving).await;
        });
        let timers = shared.timers.clone();
        let context = Context { me: me.clone(), requests, questions, links, timers };
        let mut leaving = LeaveWhenDropped(Some(inner.clone()));
        let started = membership.start(context).instrument(shared.span.clone()).await;
        leaving.0 = None;
        if let Err(error) = started {
            let _left = membership.leave(Duration::ZERO).await;
            inner.stop_tasks().await;
            return Err(StartError::Membership(error));
        }
        node.guard.on_started();
        info!(node = %me.id, addr = %me.addr, "node started");
        shared.spawn(inner.observe());
        Ok(node)
    }

    /// The state that all clones of the node share.
    pub(crate) fn inner(&self) -> &Arc<Inner> {
        self.guard.inner()
    }

    /// The same node, for what lives in it: this handle does not keep it running.
    #[doc(hidden)]
    pub fn that_lets_stop(&self) -> Self {
        Self { guard: Arc::new(NodeGuard::that_lets_stop(self.inner().clone())) }
    }

    /// The id of the node.
    pub fn id(&self) -> NodeId {
        self.inner().shared.me.id
    }

    /// The name of the cluster: see [`Config::cluster_name`](crate::Config::cluster_name).
    pub fn cluster_name(&self) -> &str {
        &self.inner().shared.config.cluster_name
    }

    /// The address at which other nodes can reach this one.
    pub fn addr(&self) -> &Addr {
        &self.inner().shared.me.addr
    }

    /// The membership view: all nodes and receivers that this node knows.
    pub fn view(&self) -> watch::Receiver<Arc<View>> {
        self.inner().shared.view.clone()
    }

    /// The state of the connections to other nodes.
    pub fn links(&self) -> watch::Receiver<Links> {
        self.inner().shared.links.subscribe()
    }

    /// Returns the outcomes of the messages that this node has accepted for a channel. Once its last sender is dropped
    /// and everything is settled, they begin again at zero.
    pub fn ledger(&self, namespace: &str) -> Ledger {
        let Ok(name) = Namespace::new(namespace) else { return Ledger::default() };
        let mut sum = Ledger::default();
        self.inner().routers_of(&name).iter().for_each(|router| sum += router.ledger());
        sum
    }

    /// The number of running tasks, for tests and metrics. Those of the membership and the transport are not counted.
    pub fn tasks(&self) -> usize {
        self.inner().shared.tasks.len()
    }
}

impl Inner {
    /// A node without channels. The caller starts its tasks.
    fn new(shared: Arc<Shared>, membership: Arc<dyn Membership>) -> Arc<Self> {
        let peers = Peers::new(shared.clone());
        Arc::new(Self {
            calls: Calls::new(peers.clone()),
            node_services: Mutex::default(),
            node_clients: Mutex::default(),
            job_counts: JobCounters::default(),
            field_matching: FieldMatching::new(shared.config.strict_field_names),
            peers,
            shared,
            membership,
            applied_view: Mutex::default(),
            routers: Mutex::default(),
            retired: Mutex::default(),
            registered: Mutex::default(),
            next_receiver: AtomicU64::new(0),
            pending_reconcile: PendingReconcile::default(),
            tags: ChangedTags::default(),
            is_stopping: AtomicBool::new(false),
            closing: CancellationToken::new(),
        })
    }

    /// Whether the node accepts no messages and opens no channels any more. `false` also at the beginning of a
    /// shutdown, while workers finish their jobs.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.is_cancelled()
    }

    /// The inboxes of all receivers and workers in this process, including those for private channels and for answers
    /// to calls.
    fn inboxes(&self) -> Vec<Arc<Inbox>> {
        self.shared.inboxes.lock().values().cloned().collect()
    }

    /// The outcomes of all messages that this node has accepted, without those of calls and private channels.
    fn total_ledger(&self) -> Ledger {
        let routers = self.routers.lock();
        let mut sum = *self.retired.lock();
        // What becomes of the jobs of queues is in their files.
        let counted = routers
            .values()
            .filter(|router| !router.namespace.is_internal() && !router.choice.for_queue);
        counted.for_each(|router| sum += router.ledger());
        sum
    }

    /// Counts one sender of the router less. After the last one, the router is removed once everything is settled.
    fn release(self: &Arc<Self>, router: &Arc<Router>) {
        if router.release() && !self.is_closing() {
            let (inner, router) = (self.clone(), router.clone());
            self.shared.spawn(async move { inner.retire_router(router).await });
        }
    }

    /// The routers of a channel: one for each way to choose receivers.
    fn routers_of(&self, namespace: &Namespace) -> Vec<Arc<Router>> {
        let routers = self.routers.lock();
        let from = (namespace.clone(), Choice::default());
        let all = routers.range(from..).take_while(|((name, _), _)| name == namespace);
        all.map(|(_, router)| router.clone()).collect()
    }

    /// The routers of all channels that have senders here or messages in flight, without those for answers to calls.
    fn all_routers(&self) -> Vec<Arc<Router>> {
        self.routers.lock().values().cloned().collect()
    }

    /// The routers of all channels that have senders here or messages in flight, and those for answers to calls.
    fn routers_with_answers(&self) -> Vec<Arc<Router>> {
        [self.all_routers(), self.calls.routers()].concat()
    }
}
