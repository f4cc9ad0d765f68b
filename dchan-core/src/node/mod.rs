//! Node startup, and the state that a node's tasks share.
//!
//! Three types form a node. [`Node`] is the application's handle. It points to a [`NodeGuard`], which senders and
//! receivers share, and which stops the node when the last of them is dropped. The guard points to [`Inner`], the state
//! itself. The node's own tasks hold only that state, so they do not keep the node running.
//!
//! Most submodules add the methods for one topic to `Node` and `Inner`:
//!
//! | modules | topic |
//! |---|---|
//! | `open`, `work`, `call`, `tap`, `subjects` | opening senders, receivers, workers, clients, servers, taps and subjects |
//! | `routers`, `retired` | the table of routers, which the senders of a channel share, and what is kept of removed ones |
//! | `termination` | finding the senders that a receiver with `close_when_done` has no lane from |
//! | `reconcile`, `tags`, `founders` | following the membership view, and changing it |
//! | `node_service`, `queue` | internal services between nodes, and what durable queues need of a node |
//! | `health`, `observe`, `activity`, `types` | health, metrics and diagnostics |
//! | `shutdown`, `linger`, `runtime` | stopping, gracefully or abruptly |

mod activity;
mod call;
mod expiry_log;
mod founders;
mod guard;
mod health;
mod linger;
mod node_service;
mod observe;
mod open;
mod queue;
mod reconcile;
mod retired;
mod routers;
mod runtime;
mod shutdown;
mod stream;
mod subjects;
mod tags;
mod tap;
mod termination;
#[cfg(test)]
pub(crate) mod tests;
mod work;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use imbl::OrdMap;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{Instrument, info};

use crate::{
    Addr, Boot, Config, ConfigError, Context, Incarnation, Ledger, Links, Me, Membership,
    MembershipError, Namespace, NodeId, ReceiverId, Requests, Server, Transport, TransportError,
    View,
    base::environment,
    call::Calls,
    changes::Changes,
    inbox::Inbox,
    peers::{Peers, Shared, serve_calls, serve_listener},
};

pub use activity::{
    ActivityKind, ReceiverActivity, WorkerActivity, detours, outages, refused_copies, slow_relays,
};
pub use call::{OpenClient, OpenServer};
pub use founders::indirect_founders;
pub use health::{Health, NotReady};
pub use node_service::NodeService;
pub use observe::metrics_of_used_peers;
pub use open::{OpenReceiver, OpenSender};
pub use queue::{
    BegunJob, EncodedJob, FencedOutcome, JobState, LentJob, Loan, QueueHost, QueueSender,
};
pub use shutdown::{FinalCalls, ShutdownError};
pub use stream::{OpenStreamClient, OpenStreamServer};
pub use subjects::{OpenPublishOnly, OpenSubjects};
pub use tags::TagError;
pub use work::{OpenWorker, TimedWorker};

use guard::{LastClone, NodeGuard};
use linger::FlushQueues;
use node_service::NodeClient;
use queue::QueueMetricSources;
use reconcile::PendingReconcile;
use retired::Retired;
use routers::Routers;
use shutdown::LeaveWhenDropped;
use subjects::OpenNames;
use tags::ChangedTags;
use termination::Termination;

/// The capacity of the request queues between the membership and the connections, in each direction.
const REQUEST_QUEUE_CAPACITY: usize = 1024;

/// A handle to a running node, which is this process's member of the cluster. Cloning the handle is cheap.
///
/// Call [`shutdown`](Self::shutdown) for a graceful shutdown. If you instead drop all clones of the node and all of its
/// senders and receivers, the node stops abruptly without notifying other nodes.
///
/// So that a return from `main` loses nothing, dropping the last clone blocks for up to a second, until sent messages and
/// the outcomes of jobs have arrived. So does dropping the last sender or receiver after it. This needs a multi-threaded
/// runtime, and does not happen inside a task or during a panic.
#[derive(Clone)]
pub struct Node {
    guard: Arc<NodeGuard>,
    /// Dropped after `guard`, so that it can tell whether it holds the last reference to that.
    _last_clone: Arc<LastClone>,
}

/// The options for [`Node::start`].
#[derive(Debug)]
pub struct NodeOptions {
    /// The id of the node. It must stay the same for as long as the node's data directory exists.
    pub id: NodeId,
    /// The node's incarnation number, which distinguishes this run of the node from earlier ones.
    pub incarnation: Incarnation,
    /// The address to listen on. With port 0, a free port is assigned.
    pub listen: Addr,
    /// The address that other nodes use to reach this node, if it differs from `listen`.
    pub advertise: Option<Addr>,
    /// The node's tags: key-value labels that other nodes can read.
    pub tags: OrdMap<String, String>,
    /// The node's limits, timeouts and other settings.
    pub config: Config,
}

impl NodeOptions {
    /// Creates options with a random node id and default settings.
    pub fn new(listen: Addr) -> Self {
        Self {
            id: NodeId(environment::unpredictable()),
            incarnation: Incarnation(1),
            listen,
            advertise: None,
            tags: OrdMap::new(),
            config: Config::default(),
        }
    }
}

/// The error returned when a node fails to start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The tokio runtime lacks a feature that nodes need.
    #[error("the tokio runtime: {missing}")]
    Runtime {
        /// A description of the missing feature and how to enable it.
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
    /// Signals each change of `applied_view`.
    view_applied: Changes,
    /// One router for each combination of a channel and a way of choosing its receivers.
    routers: Arc<Mutex<Routers>>,
    /// Its ledger is only changed while `routers` is locked.
    retired: Mutex<Retired>,
    /// Receivers whose registration has completed. If the membership view loses them, they are added again.
    registered: Mutex<BTreeSet<ReceiverId>>,
    /// The counter in the id of the next receiver.
    next_receiver: AtomicU64,
    /// The number of the next [fenced lender](QueueHost::fenced_lender), which gives it a router of its own.
    next_fenced_lender: AtomicU64,
    termination: Arc<Termination>,
    pending_reconcile: PendingReconcile,
    tags: ChangedTags,
    subjects: OpenNames,
    pub(crate) calls: Arc<Calls>,
    /// The servers of this node's internal services. They answer calls until they are dropped.
    node_services: Mutex<Vec<Server>>,
    /// The receivers of the internal services that stay open while a shutdown waits for running jobs.
    lasting_services: Mutex<BTreeSet<ReceiverId>>,
    /// Cached clients for the internal services of other nodes, kept until this node stops.
    node_clients: Mutex<BTreeMap<ReceiverId, NodeClient>>,
    queue_metrics: QueueMetricSources,
    flush_queues: OnceLock<FlushQueues>,
    /// Whether the application's workers are stopped, so that no further one may open.
    are_workers_stopped: AtomicBool,
    /// Tells running jobs that their workers stop. It is cancelled once those are all closed, or with `closing`.
    workers_stopping: CancellationToken,
    /// Ends the handlers of jobs. It is cancelled when a shutdown no longer waits for them, or with `closing`.
    jobs_given_up: CancellationToken,
    /// Has a token for each sender of a private channel that is on its way from or to this node.
    passing_senders: TaskTracker,
    /// Whether a shutdown has begun. Workers finish their jobs first, and only then is `closing` cancelled.
    is_stopping: AtomicBool,
    /// Cancelled when the node stops opening channels and accepting messages.
    closing: CancellationToken,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let me = &self.inner().shared.me;
        f.debug_struct("Node").field("id", &me.id).field("addr", &me.addr).finish()
    }
}

impl Node {
    /// Starts a node, and returns it once it is a member of the cluster.
    ///
    /// # Errors
    ///
    /// Returns a [`StartError`] if the configuration or the runtime is unsuitable, or if the node cannot listen or join
    /// the cluster. No task keeps running after an error.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops all tasks that it has started.
    pub async fn start(
        options: NodeOptions,
        transport: Arc<dyn Transport>,
        membership: Arc<dyn Membership>,
    ) -> Result<Self, StartError> {
        Self::start_boxed(options, transport, membership).await
    }

    /// Boxes the future of [`start`](Self::start), so that it is compiled only once, in this crate. An async function
    /// would be compiled again in every program that awaits it, along with everything it calls, which here is most of
    /// the node.
    fn start_boxed(
        options: NodeOptions,
        transport: Arc<dyn Transport>,
        membership: Arc<dyn Membership>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_unboxed(options, transport, membership))
    }

    /// Implements [`start`](Self::start). Only [`start_boxed`](Self::start_boxed) calls it.
    async fn start_unboxed(
        options: NodeOptions,
        transport: Arc<dyn Transport>,
        membership: Arc<dyn Membership>,
    ) -> Result<Self, StartError> {
        options.config.check()?;
        runtime::check_runtime()?;

        // Listen first, because the node's address is not known before that if its port is 0.
        let listener = transport.listen(&options.listen).await.map_err(StartError::Listen)?;
        let local_addr = listener.local_addr();
        let me = Me {
            id: options.id,
            boot: Boot(environment::unpredictable()),
            incarnation: options.incarnation,
            addr: options.advertise.unwrap_or(local_addr),
            tags: options.tags,
        };

        // The membership talks to other nodes over this node's connections. It sends `requests`, and answers
        // `questions`.
        let (requests, outgoing_requests) = Requests::channel(REQUEST_QUEUE_CAPACITY);
        let (question_sender, questions) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let shared = Arc::new(Shared::new(
            me.clone(),
            options.config,
            transport,
            &membership,
            question_sender,
        ));
        let links = shared.links.subscribe();
        let inner = Inner::new(shared.clone(), membership.clone());
        inner.serve_fence_on_demand();
        shared
            .sender_host
            .get_or_init(|| Arc::<Termination>::downgrade(&inner.termination));

        // From here on, returning early drops the guard, which stops all tasks.
        let node = Self::with_guard(NodeGuard::new(inner.clone()));

        // These tasks start before the membership, which needs connections to join the cluster.
        shared.spawn_critical("listener", serve_listener(inner.peers.clone(), listener));
        shared.spawn(serve_calls(inner.peers.clone(), outgoing_requests));
        shared.spawn_critical("membership watcher", inner.clone().follow_view());

        // The reconciler lives as long as the node, so it also serves to notice the end of the runtime.
        let reconciler = inner.clone().while_runtime_lives(inner.clone().reconcile_until_stopped());
        shared.spawn_critical("membership reconciler", reconciler);

        let budgets =
            futures::future::join(shared.budget.clone().serve(), shared.job_budget.clone().serve());
        let stopping = shared.stopping.clone();
        shared.spawn_critical("memory budget", async move {
            stopping.run_until_cancelled(budgets).await;
        });

        // Join the cluster.
        let timers = shared.timers.clone();
        let context = Context { me: me.clone(), requests, questions, links, timers };
        let leave_if_cancelled = LeaveWhenDropped::new(inner.clone());
        let started = membership.start(context).instrument(shared.span.clone()).await;
        leave_if_cancelled.disarm();
        if let Err(error) = started {
            // Leaving stops the membership's tasks. The error to report is that of the start.
            let _left = membership.leave(Duration::ZERO).await;
            inner.stop_tasks().await;
            return Err(StartError::Membership(error));
        }

        node.guard.on_started();
        info!(node = %me.id, addr = %me.addr, "node started");
        shared.spawn(inner.observe());
        Ok(node)
    }

    fn with_guard(guard: NodeGuard) -> Self {
        let guard = Arc::new(guard);
        Self { _last_clone: Arc::new(LastClone(guard.clone())), guard }
    }

    /// Returns the state that all clones of the node share.
    pub(crate) fn inner(&self) -> &Arc<Inner> {
        self.guard.inner()
    }

    /// Returns a handle that does not keep the node running, for components that the node itself owns.
    #[doc(hidden)]
    pub fn that_lets_stop(&self) -> Self {
        Self::with_guard(NodeGuard::that_lets_stop(self.inner().clone()))
    }

    /// Returns the id of the node.
    pub fn id(&self) -> NodeId {
        self.inner().shared.me.id
    }

    /// Returns the name of the cluster. See [`Config::cluster_name`](crate::Config::cluster_name).
    pub fn cluster_name(&self) -> &str {
        &self.inner().shared.config.cluster_name
    }

    /// Returns the advertised address, which other nodes use to reach this node.
    pub fn addr(&self) -> &Addr {
        &self.inner().shared.me.addr
    }

    /// Returns a watch receiver for the membership view, which is this node's cached list of all nodes and receivers.
    pub fn view(&self) -> watch::Receiver<Arc<View>> {
        self.inner().shared.view.clone()
    }

    /// Returns a watch receiver for the state of the connections to other nodes.
    pub fn links(&self) -> watch::Receiver<Links> {
        self.inner().shared.links.subscribe()
    }

    /// Returns the outcome counters for the messages that this node has accepted for a channel.
    ///
    /// The counters reset to zero once the channel's last sender on this node is dropped and all messages are settled.
    pub fn ledger(&self, namespace: &str) -> Ledger {
        let Ok(name) = Namespace::new(namespace) else {
            return Ledger::default();
        };

        let mut sum = Ledger::default();
        for router in &self.inner().routers_of(&name) {
            sum += router.ledger();
        }
        sum
    }

    /// Returns the number of tasks that the node is running, for tests and metrics. Tasks of the membership and the
    /// transport are not counted.
    pub fn tasks(&self) -> usize {
        self.inner().shared.tasks.len()
    }
}

impl Inner {
    /// Creates the state of a node without channels. The caller starts its tasks.
    fn new(shared: Arc<Shared>, membership: Arc<dyn Membership>) -> Arc<Self> {
        let peers = Peers::new(shared.clone());
        let closing = CancellationToken::new();
        let routers = Arc::<Mutex<Routers>>::default();
        let termination =
            Termination::new(peers.clone(), membership.clone(), routers.clone(), closing.clone());

        Arc::new(Self {
            calls: Calls::new(peers.clone()),
            node_services: Mutex::default(),
            lasting_services: Mutex::default(),
            node_clients: Mutex::default(),
            queue_metrics: QueueMetricSources::default(),
            flush_queues: OnceLock::new(),
            peers,
            shared,
            membership,
            applied_view: Mutex::default(),
            view_applied: Changes::default(),
            routers,
            retired: Mutex::default(),
            registered: Mutex::default(),
            next_receiver: AtomicU64::new(0),
            next_fenced_lender: AtomicU64::new(0),
            termination,
            pending_reconcile: PendingReconcile::default(),
            tags: ChangedTags::default(),
            subjects: OpenNames::default(),
            are_workers_stopped: AtomicBool::new(false),
            workers_stopping: closing.child_token(),
            jobs_given_up: closing.child_token(),
            passing_senders: TaskTracker::new(),
            is_stopping: AtomicBool::new(false),
            closing,
        })
    }

    /// Returns whether the node has stopped accepting messages and opening channels. This is still `false` in the first
    /// phase of a shutdown, while workers finish their jobs.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.is_cancelled()
    }

    /// Returns the inboxes of all receivers and workers on this node, including those for private channels and replies.
    fn inboxes(&self) -> Vec<Arc<Inbox>> {
        self.shared.inboxes.lock().values().cloned().collect()
    }
}
