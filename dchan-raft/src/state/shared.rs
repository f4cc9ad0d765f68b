//! [`Shared`], and what it tells the tasks of a membership about this node's role, its leader and its faults.
//!
//! The *view* lists all nodes of the cluster. The *Raft membership* is openraft's configuration, and lists only the
//! nodes that get the log: *voters*, and *learners* without a vote. A *watcher* runs no Raft, and is sent the view. The
//! *founders* in the settings are the addresses that are meant to vote, and the actual voters may differ from them.
//!
//! A *recovery* makes one surviving founder the only voter, and begins a new *epoch*, which is the upper half of log
//! indexes, terms and view versions. A node is *fenced* while its log is of an earlier epoch than it knows of: it must
//! then neither vote nor lead.
//!
//! A *fault* is a text for the operator that says what is wrong with this node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use dchan_core::{
    Addr, Change, Links, Me, MembershipError, NodeId, Timers, Version, View,
    internal::{Backoff, environment},
};
use futures::future::BoxFuture;
use imbl::OrdMap;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, SetOnce, mpsc, oneshot, watch},
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{Instrument, Span};

use super::{AddressClaim, LeaderHint, Leases, MemberChanges, Watchers, Watching};
use crate::{
    QuorumLoss, RaftConfig,
    network::{PeerClient, ProcessInstance, Profile, RecoveryNotice, SnapshotAssembly},
    storage::{Raft, Store},
    telemetry::{LogBackoff, StartReporter, Telemetry},
    types::{Metrics, PastVoters, QuietLog, Vote, runtime},
};

/// The upper bound of the first delay in the exponential backoff.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);

/// The state that the tasks of one membership share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: RaftConfig,
    /// The node that the membership works for.
    pub(crate) me: Me,
    pub(crate) peers: PeerClient,
    pub(crate) links: watch::Receiver<Links>,
    pub(crate) timers: Timers,
    pub(crate) store: Store,
    /// Set when openraft has started.
    pub(crate) raft: Arc<SetOnce<Raft>>,
    /// The queue of changes that this node proposes.
    pub(crate) proposals: mpsc::Sender<Proposal>,
    pub(crate) tasks: Tasks,
    pub(crate) state: State,
    pub(crate) start_status: StartReporter,
}

/// The changes of one call of `apply`.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) changes: Vec<Change>,
    /// The size of the encoded changes, in bytes.
    pub(crate) len: usize,
    /// Receives the version of the view that contains the changes, or the reason why the leader refused them.
    pub(crate) reply: oneshot::Sender<Result<Version, String>>,
}

/// The cause of a `MembershipError::Storage` after this node has erased its diverged log. It holds the fault's text.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct LogErased(String);

/// The tasks of one membership, and the signals that end them.
#[derive(Debug)]
pub(crate) struct Tasks {
    /// Cancelled when this node begins to leave, or stops: it must not register again.
    pub(crate) leaving: CancellationToken,
    /// Cancelled when all tasks must end.
    pub(crate) stop: CancellationToken,
    /// All tasks, for which `leave` waits.
    pub(crate) tracker: TaskTracker,
    /// The subset of the tasks that may call openraft.
    callers: TaskTracker,
    /// The span of the node, for the log lines of its tasks.
    span: Span,
    log: QuietLog,
}

/// The mutable state of a running membership. No lock is held across an await.
#[derive(Debug)]
pub(crate) struct State {
    /// Used only while this node is the leader.
    pub(crate) leases: Mutex<Leases>,
    /// Used only while this node is the leader.
    pub(crate) member_changes: MemberChanges,
    pub(crate) leader_hint: Mutex<LeaderHint>,
    /// Used by a node that runs Raft.
    pub(crate) watchers: Watchers,
    /// Used by a watcher.
    pub(crate) watching: Watching,
    pub(crate) rng: Mutex<fastrand::Rng>,
    pub(crate) incoming_snapshot: Mutex<Option<SnapshotAssembly>>,
    /// Notified when this node has accepted an initial cluster that another founder proposed.
    pub(crate) initial_cluster_accepted: Notify,
    /// Why openraft has ended before the membership was stopped.
    pub(crate) raft_fault: SetOnce<String>,
    /// Set if openraft has ended by an error of its own or of the disk, or because some node has older files. A restart
    /// is the remedy for these faults, but not for a second process with this node's identity.
    pub(crate) has_raft_failed: AtomicBool,
    /// The addresses of the founders at which another cluster runs, if they are a majority.
    pub(crate) other_cluster_at: Mutex<Option<Vec<Addr>>>,
    /// The last leader whose log has contradicted a committed entry.
    pub(crate) contradicting_leader: Mutex<Option<Vote>>,
    /// Set once a leader that a majority follows turns out to lack entries that this node has committed.
    pub(crate) diverged: SetOnce<()>,
    /// Set once the diverged log is erased. That happens before `raft_fault` is set.
    pub(crate) log_erased: SetOnce<()>,
    /// Why this node may not register: another process with its identity is in the view.
    pub(crate) superseded: watch::Sender<Option<String>>,
    /// This node's tags after their last change, or `None` if it still has the tags that it started with.
    pub(crate) changed_tags: Mutex<Option<OrdMap<String, String>>>,
    /// Used by a node that has founded a cluster alone.
    pub(crate) address_claim: AddressClaim,
    warned_not_durable: AtomicBool,
}

impl Tasks {
    /// Tasks that end with `stop`, and log in the current span.
    pub(crate) fn new(stop: CancellationToken, tracker: TaskTracker) -> Self {
        Self {
            leaving: stop.child_token(),
            stop,
            tracker,
            callers: TaskTracker::new(),
            span: Span::current(),
            log: QuietLog::new(),
        }
    }

    /// Waits until the membership is stopped and no task can call openraft anymore. openraft logs an error if it is
    /// called after it has stopped.
    pub(crate) async fn wait_for_callers(&self) {
        self.stop.cancelled().await;
        self.callers.close();
        self.callers.wait().await;
    }
}

impl State {
    /// The state of a membership that starts. `seed` is for its random numbers, and `lease` is how long a lease lasts.
    pub(crate) fn new(seed: u64, lease: Duration) -> Self {
        Self {
            leases: Mutex::new(Leases::new(lease)),
            member_changes: MemberChanges::default(),
            leader_hint: Mutex::default(),
            watchers: Watchers::default(),
            watching: Watching::default(),
            rng: Mutex::new(fastrand::Rng::with_seed(seed)),
            incoming_snapshot: Mutex::default(),
            initial_cluster_accepted: Notify::new(),
            raft_fault: SetOnce::new(),
            has_raft_failed: AtomicBool::new(false),
            other_cluster_at: Mutex::default(),
            contradicting_leader: Mutex::default(),
            diverged: SetOnce::new(),
            log_erased: SetOnce::new(),
            superseded: watch::Sender::new(None),
            changed_tags: Mutex::default(),
            address_claim: AddressClaim::default(),
            warned_not_durable: AtomicBool::new(false),
        }
    }
}

impl Shared {
    /// This process with its current incarnation.
    pub(crate) fn instance(&self) -> ProcessInstance {
        ProcessInstance { boot: self.me.boot, incarnation: self.store.dir().incarnation() }
    }

    /// The tags to register this node with.
    pub(crate) fn tags(&self) -> OrdMap<String, String> {
        self.state.changed_tags.lock().clone().unwrap_or_else(|| self.me.tags.clone())
    }

    /// Remembers this node's new tags if the changes set them, in case the node has to register again.
    pub(crate) fn note_tags(&self, changes: &[Change]) {
        for change in changes {
            if let Change::Node { id, entry } = change
                && *id == self.me.id
            {
                *self.state.changed_tags.lock() = Some(entry.tags.clone());
            }
        }
    }

    /// The counters of this membership, and the limit for its log lines.
    pub(crate) fn telemetry(&self) -> &Arc<Telemetry> {
        &self.peers.telemetry
    }

    /// The membership view of this node. It may be older than that of the leader.
    pub(crate) fn view(&self) -> Arc<View> {
        self.peers.view.borrow().clone()
    }

    /// Whether the settings of this node name its address as that of a founder. It may have no vote: see
    /// [`voters`](Self::voters).
    pub(crate) fn is_founder(&self) -> bool {
        self.config.founders.contains(&self.me.addr)
    }

    /// Returns the fault to report to the user. A fault that lasts until a restart takes precedence over a transient
    /// one.
    pub(crate) fn fault(&self) -> Option<String> {
        let raft_fault = self.state.raft_fault.get().cloned();
        raft_fault
            .or_else(|| self.telemetry().registration_fault())
            .or_else(|| self.state.address_claim.fault())
            .or_else(|| self.other_cluster().map(|loss| loss.to_string()))
            .or_else(|| self.store.full_disk().fault())
            .or_else(|| self.disk_fault())
            .or_else(|| self.ahead_fault())
    }

    /// Returns whether a new process with the same settings and files is the remedy for the fault.
    pub(crate) fn needs_restart(&self) -> bool {
        self.state.has_raft_failed.load(Relaxed) || self.other_cluster().is_some()
    }

    /// Describes the other cluster that has taken the place of this node's founders, if there is one.
    pub(crate) fn other_cluster(&self) -> Option<QuorumLoss> {
        let founders = self.state.other_cluster_at.lock().clone()?;
        Some(QuorumLoss::OtherCluster { founders })
    }

    /// Notes whether this node's view is *ahead*: the leader has answered with an older view than this node had before
    /// it asked.
    pub(crate) fn set_ahead(&self, is_ahead: bool) {
        let now = Instant::now();
        let mut answers = self.state.watching.older_answers.lock();
        if is_ahead {
            answers.get_or_insert(now..now).end = now;
        } else {
            *answers = None;
        }
    }

    /// Describes a view that the leader's answers have shown to be ahead for the duration of a lease. The time since
    /// the last answer does not count, because the leader may have caught up meanwhile.
    pub(crate) fn ahead_fault(&self) -> Option<String> {
        let answers = self.state.watching.older_answers.lock().clone()?;
        if answers.end - answers.start < self.config.times.removal_after {
            return None;
        }

        Some(String::from(
            "this node has seen changes of the membership that the founders do not have, so they were started from \
             older files: restart this node",
        ))
    }

    /// Describes a disk that has not completed a write for the duration of a lease.
    fn disk_fault(&self) -> Option<String> {
        let limit = self.config.times.removal_after;
        let busy_for = self.store.busy_for()?;
        if busy_for < limit {
            return None;
        }

        Some(format!(
            "the disk of the data directory has not completed a write for {limit:?}: check it"
        ))
    }

    /// Returns the error for a call that fails because openraft has stopped on this node: `Refused` if another process
    /// with this node's identity has registered, and otherwise `Storage` with this fault.
    pub(crate) fn error_for_fault(&self, fault: &str) -> MembershipError {
        match &*self.state.superseded.borrow() {
            Some(reason) => MembershipError::Refused(reason.clone()),
            None if self.state.log_erased.initialized() => {
                MembershipError::Storage(Box::new(LogErased(fault.into())))
            }
            None => MembershipError::Storage(fault.into()),
        }
    }

    /// The metrics of openraft; `None` until it has started.
    pub(crate) fn metrics(&self) -> Option<Metrics> {
        Some(self.raft.get()?.metrics().borrow_watched().clone())
    }

    /// Returns openraft if it is running. A request to a stopped instance would log an error.
    pub(crate) fn running_raft(&self) -> Option<&Raft> {
        let raft = self.raft.get()?;
        let has_ended = raft.metrics().borrow_watched().running_state.is_err();
        if has_ended || self.tasks.stop.is_cancelled() {
            return None;
        }
        Some(raft)
    }

    /// Like [`running_raft`](Self::running_raft), but only if its log is of the current epoch.
    pub(crate) fn current_raft(&self) -> Option<&Raft> {
        self.running_raft().filter(|_| !self.peers.is_fenced())
    }

    /// What this node tells others about itself.
    pub(crate) fn profile(&self) -> Profile {
        Profile {
            is_durable: self.store.dir().is_durable(),
            can_vote: self.current_raft().is_some(),
            past_voters: self.past_voters().unwrap_or(PastVoters::Known(Vec::new())),
            voters: self.voter_addrs(),
        }
    }

    /// Whether another node is at least as durable as this one, which a leader requires of a new voter. Any node will
    /// do if the leader has no data directory, because such a cluster is not meant to last.
    pub(crate) fn is_as_durable(&self, other: &Profile) -> bool {
        other.is_durable || !self.store.dir().is_durable()
    }

    /// What this node tells a node of an earlier epoch.
    pub(crate) fn recovery_notice(&self) -> RecoveryNotice {
        RecoveryNotice { epoch: self.peers.epoch(), leader: self.leader() }
    }

    /// Whether this node has a working connection to another.
    pub(crate) fn is_linked(&self, id: NodeId) -> bool {
        self.links.borrow().get(&id).is_some_and(|link| link.alive)
    }

    /// Whether the connection to another node is known to be down. That is not so for a node that was never connected.
    pub(crate) fn is_link_down(&self, id: NodeId) -> bool {
        self.links.borrow().get(&id).is_some_and(|link| !link.alive)
    }

    /// The last term that this node knows, or 0.
    pub(crate) fn term(&self) -> u64 {
        match self.metrics() {
            Some(metrics) => metrics.current_term,
            None => self.state.watching.term(),
        }
    }

    /// The leader and its address, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<(NodeId, Addr)> {
        // The leader that openraft reports on a fenced node may be from before the recovery, so only a leader that
        // another node has named counts.
        if self.peers.is_fenced() {
            return self.peers.referral.lock().clone();
        }

        let Some(metrics) = self.metrics() else {
            // A watcher learns of the leader with each update of its view.
            let id = self.view().leader?;
            return Some((id, self.peers.addr_of(id)?));
        };

        let id = NodeId(metrics.current_leader?);
        if id == self.me.id {
            return Some((id, self.me.addr.clone()));
        }

        // The address in the view may be newer than the one in the Raft membership.
        let addr = self.peers.addr_of(id).or_else(|| member_addr(&metrics, id))?;
        Some((id, addr))
    }

    /// The voters with their addresses in the Raft membership; empty until this node knows them.
    pub(crate) fn voters(&self) -> Vec<(NodeId, Option<Addr>)> {
        let Some(metrics) = self.metrics() else {
            let known = self.state.watching.voters();
            return known.into_iter().map(|(id, addr)| (id, Some(addr))).collect();
        };

        let ids = metrics.membership_config.membership().voter_ids().map(NodeId);
        ids.map(|id| (id, member_addr(&metrics, id))).collect()
    }

    /// Whether a node is one of the [voters](Self::voters).
    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        self.voters().iter().any(|(id, _)| *id == node)
    }

    /// The addresses of the [voters](Self::voters).
    pub(crate) fn voter_addrs(&self) -> Vec<Addr> {
        self.voters().into_iter().filter_map(|(_, addr)| addr).collect()
    }

    /// The addresses of the voters, or of the configured founders until this node knows the voters.
    pub(crate) fn expected_voter_addrs(&self) -> Vec<Addr> {
        let known = self.voter_addrs();
        if known.is_empty() {
            self.config.founders.clone()
        } else {
            known
        }
    }

    /// The addresses that have had a vote. `Unrecorded` means that the cluster keeps no such record, and `None` that
    /// this node has to ask the leader for it.
    pub(crate) fn past_voters(&self) -> Option<PastVoters> {
        if self.peers.epoch().is_recovered() {
            return Some(PastVoters::Unrecorded);
        }
        if let Some(recorded) = self.store.past_voters() {
            return Some(recorded);
        }

        // A founder begins the record when it accepts the initial cluster. If such a founder has no record, release 0.3
        // or earlier has founded the cluster. A leader without a record has nobody to ask.
        let is_initial_founder = self.store.cluster().initial.is_some();
        if is_initial_founder || self.leader().is_some_and(|(id, _)| id == self.me.id) {
            return Some(PastVoters::Unrecorded);
        }
        None
    }

    /// Whether this node has no vote although its settings name it as a founder, and the cluster has fewer voters than
    /// the settings name founders. An example is the second node of a list of three, in a cluster with one voter.
    pub(crate) fn lacks_vote(&self) -> bool {
        // The count is 0 until this node knows the voters.
        let voter_count = self.voters().len();
        let has_fewer_voters = voter_count > 0 && voter_count < self.config.founders.len();
        self.is_founder() && has_fewer_voters && !self.votes()
    }

    /// Returns the other addresses in this node's list of founders that have never had a vote. Empty if the cluster
    /// keeps no record of that.
    pub(crate) fn never_voted(&self) -> Vec<Addr> {
        let Some(PastVoters::Known(mut have_voted)) = self.past_voters() else {
            return Vec::new();
        };
        have_voted.extend(self.voter_addrs());

        let others = self.config.founders.iter().filter(|addr| **addr != self.me.addr);
        others.filter(|addr| !have_voted.contains(addr)).cloned().collect()
    }

    /// Returns the other nodes that may know the leader: the [known founders](Self::known_founders), and then a leader
    /// that another node has named.
    pub(crate) fn contacts(&self) -> Vec<Addr> {
        let mut contacts = self.known_founders();

        let referral = self.peers.referral.lock().clone();
        if let Some((_, addr)) = referral
            && addr != self.me.addr
            && !contacts.contains(&addr)
        {
            contacts.push(addr);
        }
        contacts
    }

    /// Returns the other founders: first the configured ones, and then the current voters, which may have changed since
    /// this node was configured.
    pub(crate) fn known_founders(&self) -> Vec<Addr> {
        let mut voters = self.voter_addrs();
        if voters.is_empty() {
            // This process does not know the voters yet, but an earlier one may have stored them.
            voters = self.store.recorded_voters();
        }

        let founders = &self.config.founders;
        voters.retain(|addr| !founders.contains(addr));
        voters.sort();

        let all = founders.iter().cloned().chain(voters);
        all.filter(|addr| *addr != self.me.addr).collect()
    }

    /// Returns whether this node is a watcher, which does not run Raft.
    pub(crate) fn watches(&self) -> bool {
        self.state.watching.has_begun() && self.raft.get().is_none()
    }

    /// Whether this node votes.
    pub(crate) fn votes(&self) -> bool {
        let Some(metrics) = self.metrics() else {
            return false;
        };
        let is_voter = metrics.membership_config.voter_ids().any(|id| id == self.me.id.0);
        is_voter && !self.peers.is_fenced()
    }

    /// Sets the leader of the view, and counts and logs a change.
    pub(crate) fn publish_leader(&self, leader: Option<NodeId>, term: u64) {
        self.peers.view.send_if_modified(|view| {
            let has_changed = view.leader != leader;
            if has_changed {
                self.telemetry().count_leader_change();
                self.log_leader(leader, term);
                Arc::make_mut(view).leader = leader;
            }
            has_changed
        });
    }

    /// Logs the new leader, or that there is none. The number of these lines is limited.
    fn log_leader(&self, leader: Option<NodeId>, term: u64) {
        let Some(held) = self.telemetry().log_limit.pass("leader") else {
            return;
        };
        let suppressed = held.lines();
        match leader {
            Some(leader) => {
                tracing::info!(%leader, term, suppressed, "leader elected");
            }
            None => tracing::info!(term, suppressed, "no leader"),
        }
    }

    /// Returns an exponential backoff with jitter, capped at `max`.
    pub(crate) fn backoff(&self, max: Duration) -> Backoff {
        Backoff::new(INITIAL_BACKOFF, max, self.state.rng.lock().fork())
    }

    /// Waits for `pause`, or until a leader is elected. Returns `true` if an election has ended the wait.
    pub(crate) async fn pause_until_new_leader(&self, pause: Duration) -> bool {
        let before = self.view().leader;
        let mut view = self.peers.view.subscribe();
        tokio::select! {
            biased;
            _ = view.wait_for(|view| view.leader.is_some() && view.leader != before) => true,
            () = self.wait_for_new_term() => true,
            () = tokio::time::sleep(pause) => false,
        }
    }

    /// Waits until openraft reports a leader's new term. The view does not show that if the same node leads again.
    async fn wait_for_new_term(&self) {
        let mut metrics = self.raft.wait().await.server_metrics();
        let before = metrics.borrow_watched().vote;

        while metrics.changed().await.is_ok() {
            let vote = metrics.borrow_watched().vote;
            // A vote is committed once its candidate has won.
            if vote.committed && vote != before {
                return;
            }
        }

        // openraft has ended, so there will be no further term.
        std::future::pending().await
    }

    /// Returns the rate limiter for the lines of one operation that waits for a leader. A normal election
    /// finishes before the first line is due.
    pub(crate) fn log_backoff(&self) -> LogBackoff {
        LogBackoff::new(self.config.times.election_max * 3)
    }

    /// Warns once if this founder has no persistent data directory. Call it when the cluster begins to rely on this
    /// node's vote.
    pub(crate) fn warn_if_not_durable(&self) {
        if self.store.dir().is_durable() || self.state.warned_not_durable.swap(true, Relaxed) {
            return;
        }
        tracing::warn!(
            "this founder has no data directory: it is a new node each time it starts, and the cluster is lost once a \
             majority of its founders was. Give it one (`data_dir`, `--data`)"
        );
    }

    /// Spawns a task that may call openraft, and ends when the membership stops.
    pub(crate) fn spawn(&self, task: BoxFuture<'static, ()>) {
        let stop = self.tasks.stop.clone();
        let until_stopped = async move {
            tokio::select! {
                // Check for the stop first, because openraft is stopped right after it.
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        };

        let span = self.tasks.span.clone();
        let caller = self.tasks.callers.track_future(self.scope(until_stopped));
        self.tasks.tracker.spawn(environment::task(caller.instrument(span)));
    }

    /// Runs a future that calls openraft. It provides the timers and random numbers without which openraft must not be
    /// called, and keeps openraft's log lines out of the application's log.
    pub(crate) fn scope<F: Future>(
        &self,
        calls_raft: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let seed = self.state.rng.lock().u64(..);
        runtime::scope(seed, self.timers.clone(), self.tasks.log.around(calls_raft))
    }
}

/// The address of a node in the Raft membership.
fn member_addr(metrics: &Metrics, id: NodeId) -> Option<Addr> {
    let node = metrics.membership_config.membership().get_node(&id.0)?;
    node.addr.parse().ok()
}
