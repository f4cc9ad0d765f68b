//! [`RaftMembership`] and its life cycle: starting, keeping the node registered, serving other nodes, and leaving.
//!
//! `start` spawns these tasks, which end when the membership stops, at the latest:
//!
//! | module | task |
//! |---|---|
//! | `server` | answers the requests of other nodes |
//! | `registration` | keeps this node in the view, and renews its lease |
//! | `maintenance` | monitors openraft |
//! | `divergence` | compares this node's log with that of the leader |
//! | `lookout` | looks for parts of the cluster that have lost track of each other |
//! | `past_voters` | records the addresses that have had a vote |
//! | `crate::leader_client` | sends this node's changes to the leader |
//! | `crate::leadership` | does the leader's periodic work, while this node leads |
//! | `crate::views` | pushes the view to watchers, or receives it on a watcher |
//!
//! The *view* lists the cluster's nodes and their receivers. The *founders* are the Raft voters that replicate it. A
//! *watcher* runs no Raft, and is sent the view. A *fault* is a text for the operator that says what is wrong with this
//! node.

mod divergence;
mod error;
mod founders;
mod leave;
mod lookout;
mod maintenance;
mod past_voters;
mod registration;
mod remaining_quorum;
mod server;
mod start;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use dchan_core::{
    Change, Context, Founder, FounderChange, Membership, MembershipError, MembershipStatus,
    Question, Version, View, internal::Erased,
};
use parking_lot::Mutex;
use tokio::{
    sync::{SetOnce, mpsc, watch},
    time::{Instant, timeout_at},
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};
use tracing::error;

use crate::{
    DataDir, RaftConfig, StartStatus, bootstrap, leader_client, leadership,
    network::{PeerClient, SharedView},
    state::{Proposal, Shared, State, Tasks},
    storage::Store,
    telemetry::{StartReporter, Telemetry, sample},
    views,
};

pub use divergence::is_log_erased;
pub use error::NewError;

/// A [`Membership`] that replicates the membership view with Raft.
///
/// A majority of the founders (the Raft voters) must keep their data directories, or the cluster needs a
/// [`Recovery`](crate::Recovery). A founder that has lost its directory returns as a new node at the same address, and
/// takes over the old node's vote.
///
/// A founder that leaves remains a voter so that it can return, and counts as down until then. Any other node that
/// leaves is removed completely.
#[derive(Debug)]
pub struct RaftMembership {
    config: RaftConfig,
    view: SharedView,
    tasks: TaskTracker,
    stop: CancellationToken,
    // Ends all tasks when the membership is dropped, without waiting for them.
    _stop_on_drop: DropGuard,
    /// Taken when the membership starts or leaves, so that the data directory is released after that.
    store: Mutex<Option<Store>>,
    /// Set from `start` until `leave`. It is cleared then because channels can keep the membership alive, and must not
    /// keep the data directory locked.
    shared: watch::Sender<Option<Arc<Shared>>>,
    telemetry: Arc<Telemetry>,
    start_status: StartReporter,
    /// See [`check_before_start`].
    start_check: Mutex<Option<StartCheck>>,
}

/// A check that can refuse the start of a membership.
type StartCheck = Erased<'static, Result<(), MembershipError>>;

/// Makes the start of a membership await `check` before all else. Its node accepts connections by then.
pub fn check_before_start(membership: &RaftMembership, check: StartCheck) {
    *membership.start_check.lock() = Some(check);
}

/// The minimum time that [`leave`](Membership::leave) gives the tasks to finish. They need a few milliseconds, or as
/// long as an fsync takes.
const MIN_TASK_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The receiving ends of the queues that the tasks read.
struct Queues {
    /// The requests of other nodes.
    questions: mpsc::Receiver<Question>,
    /// The changes that this node proposes.
    proposals: mpsc::Receiver<Proposal>,
}

/// The values of the metrics that need a started membership. All are zero before the start and after leaving.
#[derive(Default)]
struct Gauges {
    founders: usize,
    founders_up: usize,
    votes: bool,
    last_entry: u64,
    log_bytes: usize,
}

impl RaftMembership {
    /// Creates the membership for the node that owns this data directory. It does not contact other nodes until it is
    /// started.
    ///
    /// If the node already belongs to a cluster, the initial view contains that cluster's id.
    ///
    /// # Errors
    ///
    /// Fails if a setting is out of range, or if the data directory cannot be read.
    pub fn new(dir: DataDir, config: RaftConfig) -> Result<Self, NewError> {
        let config = config.validated()?;

        let dir = Arc::new(dir);
        let store = if dir.is_in_memory() {
            Store::in_memory(dir, config.writes)
        } else {
            Store::on_disk(dir, config.writes)?
        };
        Ok(Self::with_store(store, config))
    }

    /// Like [`new`](Self::new), with a database behind `backend` instead of the file in the directory.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn with_backend(
        dir: DataDir,
        config: RaftConfig,
        backend: impl redb::StorageBackend,
    ) -> Result<Self, NewError> {
        let config = config.validated()?;
        let store = Store::open(Arc::new(dir), config.writes, backend)?;
        Ok(Self::with_store(store, config))
    }

    /// Makes a membership that is not started yet. The settings must be [validated](RaftConfig::validated).
    fn with_store(store: Store, config: RaftConfig) -> Self {
        let view = store.cluster().id.map_or_else(View::default, View::of_cluster);
        let stop = CancellationToken::new();
        Self {
            config,
            view: Arc::new(watch::Sender::new(Arc::new(view))),
            tasks: TaskTracker::new(),
            _stop_on_drop: stop.clone().drop_guard(),
            stop,
            store: Mutex::new(Some(store)),
            shared: watch::Sender::default(),
            telemetry: Arc::default(),
            start_status: StartReporter::default(),
            start_check: Mutex::new(None),
        }
    }

    /// Publishes the progress of [`start`](Membership::start) on `status`, including the reason why it is waiting.
    #[must_use]
    pub fn report_start(mut self, status: watch::Sender<StartStatus>) -> Self {
        self.start_status = StartReporter::new(status);
        self
    }

    /// Returns the state that the membership's tasks share, or `None` before the start and after leaving.
    pub(crate) fn shared(&self) -> Option<Arc<Shared>> {
        self.shared.borrow().clone()
    }

    /// Creates the state that the tasks share, and the queues that they read. Fails if the membership has already
    /// started or left.
    fn init_shared(&self, context: Context) -> Result<(Arc<Shared>, Queues), MembershipError> {
        let Some(store) = self.store.lock().take() else {
            return Err(MembershipError::Refused("a membership is started once".into()));
        };

        let Context { me, requests, questions, links, timers, .. } = context;
        let (proposals, proposed) = mpsc::channel(self.config.limits.waiting);
        let queues = Queues { questions, proposals: proposed };

        let raft = Arc::new(SetOnce::new());
        let peers = PeerClient {
            requests,
            view: self.view.clone(),
            store: store.clone(),
            raft: raft.clone(),
            telemetry: self.telemetry.clone(),
            referral: Arc::default(),
        };
        let state = State::new(self.config.seed ^ me.id.0, self.config.times.removal_after);
        let shared = Arc::new(Shared {
            config: self.config.clone(),
            me,
            peers,
            links,
            timers,
            store,
            raft,
            proposals,
            tasks: Tasks::new(self.stop.clone(), self.tasks.clone()),
            state,
            start_status: self.start_status.clone(),
        });

        self.shared.send_replace(Some(shared.clone()));
        Ok((shared, queues))
    }
}

#[async_trait]
impl Membership for RaftMembership {
    async fn start(&self, context: Context) -> Result<(), MembershipError> {
        let (shared, queues) = self.init_shared(context)?;
        let id = shared.me.id;
        let stored = shared.store.dir().node_id();
        if id != stored {
            let reason = format!("the data directory is node {stored}'s, not {id}'s");
            return Err(MembershipError::Refused(reason));
        }

        // Until this has passed, the node must not accept the proposal of another founder.
        let check = self.start_check.lock().take();
        if let Some(check) = check {
            check.await?;
        }

        // The server comes next, because founders need each other's answers to form a cluster.
        shared.spawn(Box::pin(server::run(shared.clone(), queues.questions)));
        if shared.is_founder() && shared.config.founders.len() > 1 {
            shared.warn_if_not_durable();
        }

        // Find the cluster, and take part in it as a Raft member or as a watcher.
        bootstrap::ensure_single_instance(&shared).await?;
        let cluster = bootstrap::find_cluster(&shared).await?;
        let runs_raft = bootstrap::runs_raft(&shared, &cluster).await?;
        shared.start_status.set(StartStatus::Registering);
        if runs_raft {
            shared.scope(start::start_raft(&shared, cluster)).await?;
        } else {
            start::watch(&shared, &cluster);
        }

        // A watcher spawns these tasks too, because it may run Raft later. Those that need Raft wait for it.
        shared.spawn(Box::pin(views::publish(shared.clone())));
        shared.spawn(Box::pin(leader_client::send_proposals(shared.clone(), queues.proposals)));
        shared.spawn(Box::pin(registration::run(shared.clone())));
        shared.spawn(Box::pin(leadership::run(shared.clone())));
        shared.spawn(Box::pin(maintenance::run(shared.clone())));
        shared.spawn(Box::pin(divergence::keep_comparing(shared.clone())));
        shared.spawn(Box::pin(lookout::run(shared.clone())));
        shared.spawn(Box::pin(past_voters::record(shared.clone())));

        // The task `registration` puts this node into the view. The start fails if so many founders refuse this node's
        // settings that the others are no majority. A monitoring tool may go on unregistered, with the view of any
        // founder.
        tokio::select! {
            biased;
            registered = start::wait_until_registered(&shared) => registered?,
            refused = bootstrap::wait_for_refusal(&shared) => return Err(refused),
            () = start::wait_for_view_without_quorum(&shared) => {}
        }

        // The log has diverged if the leader lacks entries that this node must keep, because founders were started from
        // older files. Check that before the start succeeds. Afterwards, only a restart can give the node another log.
        let has_diverged = divergence::compare_with_leader(&shared).await;
        if has_diverged {
            // The maintenance task erases the log, and then sets the fault.
            let fault = shared.state.raft_fault.wait().await;
            return Err(shared.error_for_fault(fault));
        }

        bootstrap::check_sole_voter(&shared).await?;
        bootstrap::warn_if_fewer_voters(&shared);
        shared.start_status.set(StartStatus::Started);
        Ok(())
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError> {
        // A call before the start waits for it.
        let mut started = self.shared.subscribe();
        tokio::select! {
            biased;
            _ = started.wait_for(Option::is_some) => {}
            () = self.stop.cancelled() => {}
        }

        let shared = self.shared().ok_or(MembershipError::Stopped)?;
        // If the leader ever removes this node, it must register again with its latest tags.
        shared.note_tags(&changes);
        leader_client::apply(&shared, changes).await
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }

    async fn refresh_view(&self) -> Option<Version> {
        let shared = self.shared()?;
        self.stop.run_until_cancelled(views::refresh(&shared)).await?
    }

    /// Reports a quorum if a leader with a quorum has recently renewed this node's lease.
    ///
    /// If the node's disk has failed, or another process has taken over its identity, it reports a fault until it is
    /// restarted. It then cannot vote or open channels, but its open channels keep working. A full disk is a fault
    /// only until there is room again.
    fn status(&self) -> MembershipStatus {
        // This spans the interval between two renewals, even on a watcher, and a failover of the leader.
        let times = &self.config.times;
        let max_silence = times.lease * 2 + times.election_max * 2;

        let mut status = MembershipStatus::default();
        status.quorum = self.telemetry.leader_responded_within(max_silence);
        status.leader_changes = self.telemetry.leader_changes();
        status.stopped = self.stop.is_cancelled();
        status.samples = self.telemetry.samples();

        let mut gauges = Gauges::default();
        if let Some(shared) = self.shared() {
            status.fault = shared.fault();
            status.needs_restart = shared.needs_restart();
            status.lacks_vote = shared.lacks_vote();
            status.term = shared.term();
            gauges = Gauges::read(&shared);
        }

        status.samples.extend([
            sample(
                "dchan_founders",
                "Founders (Raft voters) of the cluster.",
                gauges.founders as f64,
            ),
            sample(
                "dchan_founders_up",
                "Founders that are in the membership view.",
                gauges.founders_up as f64,
            ),
            sample(
                "dchan_votes",
                "Whether this node votes for the leader.",
                f64::from(gauges.votes),
            ),
            sample(
                "dchan_raft_last_entry",
                "The number of the last log entry.",
                gauges.last_entry as f64,
            ),
            sample(
                "dchan_raft_log_bytes",
                "The size of the log, in memory and on disk.",
                gauges.log_bytes as f64,
            ),
            sample("dchan_raft_tasks", "Tasks of the membership.", self.tasks.len() as f64),
        ]);
        status
    }

    async fn founders(&self) -> Result<Vec<Founder>, MembershipError> {
        let shared = self.shared().ok_or(MembershipError::Stopped)?;
        Ok(founders::list(&shared))
    }

    async fn change_founders(&self, change: FounderChange) -> Result<(), MembershipError> {
        let shared = self.shared().ok_or(MembershipError::Stopped)?;
        shared.scope(founders::change(&shared, change)).await
    }

    /// Leaves the cluster, after transferring leadership if this node is the leader. A founder keeps its vote so that
    /// it can return, and counts as down until then.
    ///
    /// If a majority of the voters has stopped, the view cannot be changed. This node then stays in the view, which is
    /// not an error. On timeout, returns [`MembershipError::Unknown`].
    ///
    /// In every case, all tasks have finished when this returns, unless the disk of the data directory hangs. The tasks
    /// are then abandoned, and the directory stays locked.
    async fn leave(&self, within: Duration) -> Result<(), MembershipError> {
        let deadline = Instant::now() + within;

        let mut left = Ok(());
        if let Some(shared) = self.shared()
            && !self.stop.is_cancelled()
        {
            shared.tasks.leaving.cancel();
            // The last tenth of the time is for the tasks, which may be waiting for the disk.
            left = shared.scope(leave::leave_cluster(&shared, within - within / 10)).await;
        }

        self.stop.cancel();
        self.tasks.close();
        let deadline = deadline.max(Instant::now() + MIN_TASK_STOP_TIMEOUT);
        if timeout_at(deadline, self.tasks.wait()).await.is_err() {
            let tasks = self.tasks.len();
            error!(
                tasks,
                "the disk of the data directory does not answer: stops without waiting for it"
            );
        }

        // Release the data directory. The store is still here if the membership was never started.
        self.shared.send_replace(None);
        self.store.lock().take();
        left
    }
}

impl Gauges {
    fn read(shared: &Shared) -> Self {
        let founders = founders::list(shared);
        Self {
            founders: founders.len(),
            founders_up: founders.iter().filter(|founder| founder.listed).count(),
            votes: shared.votes(),
            last_entry: shared.metrics().and_then(|metrics| metrics.last_log_index).unwrap_or(0),
            log_bytes: shared.store.log_bytes(),
        }
    }
}
