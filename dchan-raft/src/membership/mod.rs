//! [`RaftMembership`] and its life cycle: starting, keeping the node registered, serving other nodes, and leaving.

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
    Question, Version, View,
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
    telemetry::{StartReporter, Telemetry, sample, targets},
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
    // Ends all tasks when the membership is dropped, without waiting for them.
    stop: DropGuard,
    /// Taken when the membership starts or leaves, so that the data directory is released after that.
    store: Mutex<Option<Store>>,
    /// Set from `start` until `leave`. It is cleared then because channels can keep the membership alive, and must not
    /// keep the data directory locked.
    shared: watch::Sender<Option<Arc<Shared>>>,
    telemetry: Arc<Telemetry>,
    start_status: StartReporter,
}

/// The minimum time that [`leave`](Membership::leave) gives the tasks to finish. They need a few milliseconds, or as
/// long as an fsync takes.
const MIN_TASK_STOP_TIMEOUT: Duration = Duration::from_secs(1);

struct Queues {
    /// The requests of other nodes.
    questions: mpsc::Receiver<Question>,
    /// The changes that this node proposes.
    proposals: mpsc::Receiver<Proposal>,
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
        let (config, dir) = (config.validated()?, Arc::new(dir));
        let store = match dir.is_in_memory() {
            true => Store::in_memory(dir, config.writes),
            false => Store::on_disk(dir, config.writes)?,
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
        Self {
            config,
            view: Arc::new(watch::Sender::new(Arc::new(view))),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new().drop_guard(),
            store: Mutex::new(Some(store)),
            shared: watch::Sender::default(),
            telemetry: Arc::default(),
            start_status: StartReporter::default(),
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
        let started = || MembershipError::Refused("a membership is started once".into());
        let store = self.store.lock().take().ok_or_else(started)?;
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
            tasks: Tasks::new(self.stop.token().clone(), self.tasks.clone()),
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
        let (id, stored) = (shared.me.id, shared.store.dir().node_id());
        if id != stored {
            let reason = format!("the data directory is node {stored}'s, not {id}'s");
            return Err(MembershipError::Refused(reason));
        }
        shared.spawn(Box::pin(server::run(shared.clone(), queues.questions)));
        if shared.is_founder() && shared.config.founders.len() > 1 {
            shared.warn_if_not_durable();
        }
        bootstrap::ensure_single_instance(&shared).await?;
        let cluster = bootstrap::find_cluster(&shared).await?;
        let runs_raft = bootstrap::runs_raft(&shared, &cluster).await?;
        shared.start_status.set(StartStatus::Registering);
        if runs_raft {
            shared.scope(start::start_raft(&shared, cluster)).await?;
        } else {
            start::watch(&shared, &cluster);
        }
        shared.spawn(Box::pin(views::publish(shared.clone())));
        shared.spawn(Box::pin(leader_client::send_proposals(shared.clone(), queues.proposals)));
        shared.spawn(Box::pin(registration::run(shared.clone())));
        shared.spawn(Box::pin(leadership::run(shared.clone())));
        shared.spawn(Box::pin(maintenance::run(shared.clone())));
        shared.spawn(Box::pin(divergence::keep_comparing(shared.clone())));
        shared.spawn(Box::pin(lookout::run(shared.clone())));
        shared.spawn(Box::pin(past_voters::record(shared.clone())));
        tokio::select! {
            biased;
            registered = start::wait_until_registered(&shared) => registered?,
            refused = bootstrap::wait_for_refusal(&shared) => return Err(refused),
            () = start::wait_for_view_without_quorum(&shared) => {}
        }
        // Once the node has started, only a restart can give it another log.
        if divergence::compare_with_leader(&shared).await {
            return Err(shared.error_for_fault(shared.state.raft_fault.wait().await));
        }
        bootstrap::warn_if_fewer_voters(&shared);
        shared.start_status.set(StartStatus::Started);
        Ok(())
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Version, MembershipError> {
        let mut started = self.shared.subscribe();
        tokio::select! {
            biased;
            _ = started.wait_for(Option::is_some) => {}
            () = self.stop.token().cancelled() => {}
        }
        let shared = self.shared().ok_or(MembershipError::Stopped)?;
        shared.note_tags(&changes);
        leader_client::apply(&shared, changes).await
    }

    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }

    /// Reports a quorum if a leader with a quorum has recently renewed this node's lease.
    ///
    /// If the node's disk has failed, or another process has taken over its identity, it reports a fault until it is
    /// restarted. It then cannot vote or open channels, but its open channels keep working. A full disk is a fault
    /// only until there is room again.
    fn status(&self) -> MembershipStatus {
        let telemetry = &self.telemetry;
        let times = &self.config.times;
        let mut status = MembershipStatus::default();
        status.quorum = telemetry.leader_responded_within(times.lease * 2 + times.election_max * 2);
        status.leader_changes = telemetry.leader_changes();
        status.stopped = self.stop.token().is_cancelled();
        status.samples = telemetry.samples();
        let shared = self.shared();
        status.fault = shared.as_ref().and_then(|shared| shared.fault());
        status.needs_restart = shared.as_ref().is_some_and(|shared| shared.needs_restart());
        status.lacks_vote = shared.as_ref().is_some_and(|shared| shared.lacks_vote());
        let raft = shared.as_ref().and_then(|shared| shared.metrics());
        status.term = shared.as_ref().map_or(0, |shared| shared.term());
        let last = raft.and_then(|raft| raft.last_log_index).unwrap_or(0);
        let log = shared.as_ref().map_or(0, |shared| shared.store.log_bytes());
        let votes = shared.as_ref().is_some_and(|shared| shared.votes());
        let voters = shared.as_ref().map_or_else(Vec::new, |shared| founders::list(shared));
        let up = voters.iter().filter(|voter| voter.listed).count();
        status.samples.extend([
            sample("dchan_founders", "Founders (Raft voters) of the cluster.", voters.len() as f64),
            sample("dchan_founders_up", "Founders that are in the membership view.", up as f64),
            sample("dchan_votes", "Whether this node votes for the leader.", f64::from(votes)),
            sample("dchan_raft_last_entry", "The number of the last log entry.", last as f64),
            sample(
                "dchan_raft_log_bytes",
                "The size of the log, in memory and on disk.",
                log as f64,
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
        let (deadline, mut left) = (Instant::now() + within, Ok(()));
        if let Some(shared) = self.shared()
            && !self.stop.token().is_cancelled()
        {
            shared.tasks.leaving.cancel();
            // The last tenth of the time is for the tasks, which may be waiting for the disk.
            left = shared.scope(leave::leave_cluster(&shared, within - within / 10)).await;
        }
        self.stop.token().cancel();
        self.tasks.close();
        let deadline = deadline.max(Instant::now() + MIN_TASK_STOP_TIMEOUT);
        if timeout_at(deadline, self.tasks.wait()).await.is_err() {
            let tasks = self.tasks.len();
            error!(target: targets::MEMBERSHIP, tasks, "the disk of the data directory does not answer: stops without waiting for it");
        }
        self.shared.send_replace(None);
        self.store.lock().take();
        left
    }
}
