//! The node-wide state that connections and lanes need.

mod view_sync;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Notify, mpsc, watch},
    task::JoinHandle,
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{Instrument, Span, info_span};

pub(crate) use self::view_sync::{AwaitedView, ViewSync};
use super::sender_request::SenderHost;
use crate::{
    Addr, Config, Incarnation, LaneId, LinkState, Links, LogLimit, Me, Membership, NodeId,
    Question, ReceiverId, Timers, Transport, Version, View,
    base::environment,
    budget::Budget,
    inbox::{Fence, InPlace, Inbox, UndecodableIndex},
    metrics::{NodeCounters, Tally},
    wire::{Hello, VERSION},
};

/// The state that all peers of a node share: its identity, settings, membership view, inboxes, budgets and tasks.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) me: Me,
    pub(crate) config: Config,
    pub(crate) transport: Arc<dyn Transport>,
    /// Weak, so that a task that outlives the node does not keep the membership's files open.
    membership: Weak<dyn Membership>,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) view_sync: Arc<ViewSync>,
    /// The state of the connection to each peer, which the membership watches.
    pub(crate) links: watch::Sender<Links>,
    /// Takes the requests of other nodes to the membership.
    pub(crate) questions: mpsc::Sender<Question>,
    pub(crate) timers: Timers,
    /// The tasks of the node. A shutdown waits until all of them have ended, so spawn tasks with
    /// [`spawn`](Self::spawn). The task behind `timers` and those of the transport are not among them.
    pub(crate) tasks: TaskTracker,
    /// The node's runtime. The last handle of a channel may be dropped on any thread.
    pub(crate) runtime: Handle,
    /// Cancelled when the node stops: no new connections, no dialling.
    pub(crate) stopping: CancellationToken,
    pub(crate) started: Instant,
    /// Limits log lines about unknown hosts, which can be caused by any host that reaches the port.
    pub(crate) log: LogLimit,
    /// Peers about which log lines were suppressed.
    pub(crate) noisy: Mutex<BTreeSet<NodeId>>,
    pub(crate) counters: NodeCounters,
    /// Counts the [violations](crate::Breach::is_violation): those breaches of the protocol that no correct peer
    /// causes, whatever the network does. Test clusters read them after the node is gone.
    pub(crate) violations: Arc<Tally>,
    pub(crate) span: Span,
    /// The name of a critical task that has ended before the node stopped.
    ended: Mutex<Option<&'static str>>,
    /// The memory that all lanes may use.
    pub(crate) budget: Arc<Budget>,
    /// The memory for lanes to workers. It is separate because jobs may take long, and other messages must not wait for
    /// them.
    pub(crate) job_budget: Arc<Budget>,
    /// The part of `budget` that the unsent copies for receivers with `may_miss` may use. Nobody waits for it.
    pub(crate) missable_budget: Arc<Budget>,
    /// The budget for the messages that publishers to subjects keep for replays.
    pub(crate) replay_budget: Arc<Budget>,
    /// Counts the received frames that inboxes keep in their read buffers instead of copying them.
    pub(crate) in_place: InPlace,
    /// Notified when a peer is presumed gone, or another process of it is connected.
    pub(crate) process_lost: Notify,
    /// Notified when it may be possible to remove a peer.
    pub(crate) may_forget_peer: Notify,
    /// The inboxes of the receivers in this process.
    pub(crate) inboxes: Mutex<BTreeMap<ReceiverId, Arc<Inbox>>>,
    /// Finds the messages that the receivers of a channel could not decode. Locked after `inboxes`.
    pub(crate) undecodable: Mutex<UndecodableIndex>,
    /// Keeps workers here from beginning jobs that a former leader of the replicated queues has sent.
    pub(crate) fence: Arc<Fence>,
    on_demand: OnceLock<OnDemand>,
    /// Set before the node has any connection.
    pub(crate) sender_host: OnceLock<Weak<dyn SenderHost>>,
    /// The id of the next outgoing lane. [`random`](Self::random) uses up numbers too.
    next_lane: AtomicU64,
    /// Another node has dialled this one, so that its port is reachable.
    pub(crate) was_dialled: AtomicBool,
    /// The transport has verified the certificate of a peer, so this cluster uses certificates.
    pub(super) has_certificates: AtomicBool,
}

/// A receiver that is opened when another node first asks for it, and the function that opens it.
struct OnDemand {
    receiver: ReceiverId,
    open: Box<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for OnDemand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OnDemand").field(&self.receiver).finish_non_exhaustive()
    }
}

impl Shared {
    /// Starts no task, but must be called in the runtime that the node's tasks are to run in. `questions`: where
    /// requests of other nodes to the membership go.
    pub(crate) fn new(
        me: Me,
        config: Config,
        transport: Arc<dyn Transport>,
        membership: &Arc<dyn Membership>,
        questions: mpsc::Sender<Question>,
    ) -> Self {
        let span = info_span!("node", id = %me.id);
        Self {
            me,
            budget: Budget::new(config.limits.retained),
            job_budget: Budget::new(config.limits.retained),
            missable_budget: Budget::new(config.limits.retained / 4),
            replay_budget: Budget::new(config.limits.retained / 8),
            in_place: InPlace::default(),
            config,
            transport,
            membership: Arc::downgrade(membership),
            view: membership.view(),
            view_sync: Arc::default(),
            links: watch::Sender::new(Links::new()),
            questions,
            timers: Timers::default(),
            tasks: TaskTracker::new(),
            runtime: Handle::current(),
            stopping: CancellationToken::new(),
            started: Instant::now(),
            log: LogLimit::default(),
            noisy: Mutex::default(),
            counters: NodeCounters::default(),
            violations: Arc::default(),
            span,
            ended: Mutex::new(None),
            process_lost: Notify::new(),
            may_forget_peer: Notify::new(),
            inboxes: Mutex::new(BTreeMap::new()),
            undecodable: Mutex::default(),
            fence: Arc::default(),
            on_demand: OnceLock::new(),
            sender_host: OnceLock::new(),
            next_lane: AtomicU64::new(LaneId::FIRST.0),
            was_dialled: AtomicBool::new(false),
            has_certificates: AtomicBool::new(false),
        }
    }

    /// Spawns a task of the node. A shutdown waits until it has ended, so it must end when `stopping` is cancelled.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        // Boxing gives all tasks one type, so that tokio's task code is compiled only once.
        let task: BoxFuture<'static, T> = Box::pin(task);
        self.spawn_in(&self.span, task)
    }

    /// Arranges that `open` is called when another node asks for the receiver `id`, and there is none. Only the first
    /// call has an effect.
    pub(crate) fn start_on_demand(&self, id: ReceiverId, open: impl Fn() + Send + Sync + 'static) {
        self.on_demand.get_or_init(|| OnDemand { receiver: id, open: Box::new(open) });
    }

    /// Returns the inbox of a receiver that another node asks for. Opens the receiver first if it
    /// [starts on demand](Self::start_on_demand).
    pub(super) fn demand_inbox(&self, id: &ReceiverId) -> Option<Arc<Inbox>> {
        if let Some(inbox) = self.inbox(id) {
            return Some(inbox);
        }

        let on_demand = self.on_demand.get().filter(|on_demand| on_demand.receiver == *id)?;
        (on_demand.open)();
        self.inbox(id)
    }

    /// Runs a task for which no shutdown waits.
    pub(crate) fn spawn_untracked(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(environment::task(task));
    }

    /// Spawns a task of the node that is cancelled when the node stops.
    pub(crate) fn spawn_until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed_until_stopped(Box::pin(task));
    }

    /// This has no type parameter, so that an application which starts a server does not compile it again.
    fn spawn_boxed_until_stopped(&self, task: BoxFuture<'static, ()>) {
        let stopping = self.stopping.clone();
        self.spawn(async move {
            stopping.run_until_cancelled(task).await;
        });
    }

    /// As [`spawn`](Self::spawn), with log lines in another span.
    pub(super) fn spawn_in<T: Send + 'static>(
        &self,
        span: &Span,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.tasks
            .spawn_on(environment::task(task.instrument(span.clone())), &self.runtime)
    }

    /// Spawns a task that the node cannot work without. If it ends or panics before the node stops, the node is not
    /// live any more.
    pub(crate) fn spawn_critical(
        self: &Arc<Self>,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        // The guard is created outside the task, so that it also notices a task that is dropped before its first poll.
        let guard = CriticalTaskGuard { shared: self.clone(), name };
        self.spawn(async move {
            let _guard = guard;
            task.await;
        });
    }

    /// The name of the first critical task that has ended before the node stopped.
    pub(crate) fn ended_task(&self) -> Option<&'static str> {
        *self.ended.lock()
    }

    /// Returns a new lane id.
    pub(crate) fn next_lane(&self) -> LaneId {
        LaneId(self.next_lane.fetch_add(1, Ordering::Relaxed))
    }

    /// Creates this node's hello. `attempt`: the number of the attempt to connect.
    pub(crate) fn hello(&self, attempt: u64) -> Hello {
        let view = self.view.borrow();
        Hello {
            version: VERSION,
            cluster_name: self.config.cluster_name.clone(),
            cluster: view.cluster,
            transport: self.transport.name().into(),
            node: self.me.id,
            incarnation: self.incarnation(&view),
            boot: self.me.boot,
            addr: self.me.addr.clone(),
            attempt,
            wanted: None,
        }
    }

    /// The address of a node in the membership view.
    pub(super) fn listed_at(&self, node: NodeId) -> Option<Addr> {
        self.view.borrow().nodes.get(&node).map(|entry| entry.addr.clone())
    }

    /// The leader and the other founders, which are the nodes with a vote, as far as the membership knows them without
    /// waiting.
    pub(super) fn founders(&self) -> BTreeSet<NodeId> {
        let mut founders = BTreeSet::new();
        // A membership without votes returns an error.
        if let Some(membership) = self.membership.upgrade()
            && let Some(Ok(known)) = membership.founders().now_or_never()
        {
            founders.extend(known.into_iter().map(|founder| founder.id));
        }

        founders.extend(self.view.borrow().leader);
        founders
    }

    /// Has the membership [fetch the view](Membership::refresh_view) if that is older than `version`.
    pub(crate) async fn fetch_view(&self, version: Version) {
        let is_behind = self.view.borrow().version < version;
        if is_behind && let Some(membership) = self.membership.upgrade() {
            membership.refresh_view().await;
        }
    }

    /// This node's incarnation, the counter that tells the later of two of its processes. The membership may have
    /// raised it since the start.
    fn incarnation(&self, view: &View) -> Incarnation {
        match view.nodes.get(&self.me.id) {
            Some(listed) if listed.boot == self.me.boot => {
                listed.incarnation.max(self.me.incarnation)
            }
            _ => self.me.incarnation,
        }
    }

    /// The inbox of a receiver in this process.
    pub(crate) fn inbox(&self, id: &ReceiverId) -> Option<Arc<Inbox>> {
        self.inboxes.lock().get(id).cloned()
    }

    /// The time of heartbeats and of published messages, in microseconds. It goes on during a suspend.
    pub(crate) fn now_micros(&self) -> u64 {
        crate::base::suspend::micros_since(self.started)
    }

    /// An id that is above those of all lanes so far, and not above that of any later one.
    pub(crate) fn peek_lane(&self) -> LaneId {
        LaneId(self.next_lane.load(Ordering::Relaxed))
    }

    /// Whether this process may have opened a lane with this id. If `false`, it has not.
    pub(crate) fn has_opened(&self, lane: LaneId) -> bool {
        lane.is_data() && lane.0 < self.next_lane.load(Ordering::Relaxed)
    }

    /// Returns a generator of random numbers for one task. Each call derives another seed from the configured one.
    ///
    /// A configured seed repeats a run only if the calls come in the same order. The maps that hold peers, channels and
    /// receivers are therefore sorted.
    pub(crate) fn random(&self) -> fastrand::Rng {
        /// 2⁶⁴ divided by the golden ratio. Multiplying by it spreads consecutive numbers over all bits.
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

        let salt = self.next_lane.fetch_add(1, Ordering::Relaxed);
        fastrand::Rng::with_seed(self.config.seed ^ salt.wrapping_mul(SPREAD))
    }

    /// Returns a random number that no other process draws, even if it has the same configured seed.
    pub(crate) fn unique_number(&self) -> u64 {
        let salt = self.random().u64(..);
        fastrand::Rng::with_seed(self.me.boot.0.wrapping_add(salt)).u64(..)
    }

    /// Publishes the state of the connection to a peer to the membership.
    pub(crate) fn publish(&self, peer: NodeId, state: LinkState) {
        self.links.send_if_modified(|links| {
            if links.get(&peer) == Some(&state) {
                return false;
            }
            links.insert(peer, state);
            true
        });
    }
}

/// Records when a critical task ends.
struct CriticalTaskGuard {
    shared: Arc<Shared>,
    name: &'static str,
}

impl Drop for CriticalTaskGuard {
    fn drop(&mut self) {
        if !self.shared.stopping.is_cancelled() {
            self.shared.ended.lock().get_or_insert(self.name);
        }
    }
}
