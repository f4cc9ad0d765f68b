//! What each node has of the replicated queues, from its start to its shutdown: a client, and with a disk a member.

use std::sync::{Arc, OnceLock};

use dchan_core::{
    Node,
    internal::{FinalCalls, QueueHost, environment},
};
use dchan_raft::internal::GroupConfig;
use dchan_report::internal::MoveReport;
use tokio::{runtime::Handle, sync::watch};
use tracing::{debug, warn};

use crate::{
    base::wall_clock::WallClock,
    client::Client,
    leader::Leader,
    node::{member::Member, moves::Moves},
};

/// The number of outcomes that a node reports before it exits. The leader has committed older ones long ago.
const MAX_LAST_OUTCOMES: usize = 8192;
/// The share of a graceful shutdown's time for that report, which may have to wait for an election.
const LAST_OUTCOMES_SHARE: f64 = 0.3;

/// A node's part in the replicated queues.
pub struct Replicated {
    pub(crate) node: Node,
    pub(crate) runtime: Handle,
    /// Set when a graceful shutdown begins. Each offer of a singleton has a receiver, until it has released its lease.
    pub(crate) is_stopping: watch::Sender<bool>,
    client: Client,
    /// Empty if the node has no disk.
    pub(crate) member: OnceLock<Arc<Member>>,
    pub(crate) moves: Moves,
}

impl Replicated {
    /// Call it in the node's runtime.
    pub fn new(node: &Node) -> Arc<Self> {
        let this = Arc::new(Self {
            node: node.that_lets_stop(),
            runtime: Handle::current(),
            is_stopping: watch::Sender::default(),
            client: Client::new(node),
            member: OnceLock::new(),
            moves: Moves::default(),
        });

        // This holds the node, so the node must not hold it in turn.
        let weak = Arc::downgrade(&this);
        QueueHost(node).flush_when_dropped(Box::new(move || {
            let this = weak.upgrade();
            Box::pin(async move {
                if let Some(this) = this {
                    this.report_last_outcomes().await;
                }
            })
        }));
        this
    }

    /// Keeps a replica of the queues whenever this node is a founder. Call it once, in the node's runtime.
    pub fn keep(&self, config: GroupConfig, wall_clock: WallClock) {
        match Member::start(&self.node, config, wall_clock) {
            Ok(member) => {
                self.member.get_or_init(|| member);
            }
            Err(error) => {
                warn!(%error, "this node cannot keep replicated queues")
            }
        }
    }

    /// Returns the client that sends this node's requests to the leader.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Describes the local queues that are still in the node's data directory.
    pub fn moves(&self) -> Vec<MoveReport> {
        self.moves.reports()
    }

    /// Returns a receiver that turns `true` when a graceful shutdown begins. That waits a while for it to be dropped.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.is_stopping.subscribe()
    }

    /// Returns this node as the leader, if a majority follows it.
    pub fn leader(&self) -> Option<Arc<Leader>> {
        self.member.get()?.leader().filter(|leader| leader.has_majority())
    }

    /// Returns whether this node is elected, even if no majority follows it.
    pub fn is_elected(&self) -> bool {
        self.member.get().is_some_and(|member| member.leader().is_some())
    }

    /// Returns whether this node has not yet read whether it has a replica.
    pub fn is_reading(&self) -> bool {
        self.member
            .get()
            .is_some_and(|member| !member.group().status().borrow().has_read)
    }

    /// Begins a graceful shutdown: stops the singletons, and hands the leadership to another founder at once.
    ///
    /// The returned calls are made once the workers have finished, and report their last outcomes. A new leader that has
    /// not learned of these would run the jobs again.
    pub fn begin_shutdown(self: &Arc<Self>) -> FinalCalls {
        self.is_stopping.send_replace(true);

        let mut stepping_down = None;
        if let Some(member) = self.member.get() {
            stepping_down = Some(self.runtime.spawn(environment::task(member.clone().step_down())));
        }

        let this = self.clone();
        let calls = Box::pin(async move {
            if let Some(task) = stepping_down
                && let Err(error) = task.await
            {
                debug!(%error, "the leadership is not handed over");
            }
            this.report_last_outcomes().await;

            // Each singleton keeps a receiver until it has released its lease, and each relay until its pass is over.
            this.is_stopping.closed().await;
        });

        FinalCalls { share: LAST_OUTCOMES_SHARE, calls }
    }

    /// Has the leader commit the outcomes of this node's workers, because the process is about to exit.
    async fn report_last_outcomes(&self) {
        let outcomes = QueueHost(&self.node).fenced_outcomes(MAX_LAST_OUTCOMES);
        if !outcomes.is_empty() {
            if let Err(error) = self.client.report(outcomes).await {
                debug!(%error, "the last outcomes of replicated jobs are not confirmed");
            }
            return;
        }

        // A node that still leads may have outcomes from the workers of other nodes. No other leader could commit these
        // for it, so it does not look for one.
        if let Some(leader) = self.member.get().and_then(|member| member.leader())
            && !leader.commit_outcomes().await
        {
            debug!("the last outcomes that this leader has got are not confirmed");
        }
    }

    /// Waits until the files are closed. Call it after the node has stopped.
    pub async fn closed(&self) {
        if let Some(member) = self.member.get() {
            member.group().closed().await;
        }
        self.moves.closed().await;
    }
}
