//! Replicated queues: one queue of a name for the whole cluster, which the founders keep by Raft.
//!
//! All of them share one Raft group, which `dchan-raft` provides. Its log holds [entries](entry), from which each
//! [`member`] builds the same [`state`]. The member that is the [`leader`] decides what goes into the log, and hands
//! jobs to workers. Each node has a [`client`], which sends the requests of the [`protocol`] to the leader.

pub(crate) mod client;
pub(crate) mod content;
#[cfg(feature = "cron")]
mod cron;
pub(crate) mod entry;
mod founders;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod handle;
mod leader;
mod limits;
mod member;
mod open;
mod protocol;
mod push;
mod push_all;
#[cfg(test)]
mod recorded_tests;
mod report;
mod schedule;
mod state;
mod status;
mod stopped;
#[cfg(test)]
mod tests;
mod timing;
mod wall_clock;

use std::sync::{Arc, OnceLock};

use dchan_core::{
    Node, NodeEntry, NodeId, View,
    internal::{
        environment,
        queue::{Farewell, QueueHost},
    },
};
use dchan_raft::internal::{GroupConfig, MEMBER_TAG};
use tokio::runtime::Handle;
use tracing::{debug, warn};

#[cfg(feature = "cron")]
pub use self::cron::{Cron, CronError};
pub(crate) use self::{
    client::Client, founders::change_founders, report::copy_rows, wall_clock::WallClock,
};
pub use self::{
    handle::ReplicatedQueue,
    open::OpenReplicatedQueue,
    push::ReplicatedPush,
    push_all::{PushAll, PushAllError},
    schedule::{DeclareSchedule, ScheduleStatus},
    status::{JobEnd, JobStatus},
    stopped::StoppedQueues,
    timing::{Timing, every},
};
use self::{leader::Leader, member::Member};
use super::Priority;

/// The number of outcomes that a node reports before it exits. The leader has committed older ones long ago.
const MAX_LAST_OUTCOMES: usize = 8192;
/// The share of a graceful shutdown's time for that report, which may have to wait for an election.
const LAST_OUTCOMES_SHARE: f64 = 0.3;

/// A node's part in the replicated queues.
pub(crate) struct Replicated {
    node: Node,
    runtime: Handle,
    client: Client,
    /// Empty if the node has no disk.
    member: OnceLock<Arc<Member>>,
}

impl Replicated {
    /// Call it in the node's runtime.
    pub(super) fn new(node: &Node) -> Arc<Self> {
        Arc::new(Self {
            node: node.that_lets_stop(),
            runtime: Handle::current(),
            client: Client::new(node),
            member: OnceLock::new(),
        })
    }

    /// Keeps a copy of the queues whenever this node is a founder. Call it once, in the node's runtime.
    pub(crate) fn keep(&self, config: GroupConfig, wall_clock: WallClock) {
        match Member::start(&self.node, config, wall_clock) {
            Ok(member) => _ = self.member.get_or_init(|| member),
            Err(error) => warn!(%error, "this node cannot keep replicated queues"),
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns this node as the leader, if a majority follows it.
    pub(crate) fn leader(&self) -> Option<Arc<Leader>> {
        self.member.get()?.leader().filter(|leader| leader.has_majority())
    }

    /// Begins a graceful shutdown: hands the leadership to another founder at once.
    ///
    /// The farewell then reports the last outcomes of this node's workers. A new leader that has not learned of them
    /// would run these jobs again.
    pub(crate) fn begin_shutdown(self: &Arc<Self>) -> Farewell {
        let step_down = |member: &Arc<Member>| {
            self.runtime.spawn(environment::task(member.clone().step_down()))
        };
        let (this, stepping_down) = (self.clone(), self.member.get().map(step_down));
        let calls = Box::pin(async move {
            if let Some(task) = stepping_down
                && let Err(error) = task.await
            {
                debug!(%error, "the leadership is not handed over");
            }
            let outcomes = QueueHost(&this.node).fenced_outcomes(MAX_LAST_OUTCOMES);
            let leads = this.member.get().is_some_and(|member| member.leader().is_some());
            if (leads || !outcomes.is_empty())
                && let Err(error) = this.client.report(outcomes).await
            {
                debug!(%error, "the last outcomes of replicated jobs are not confirmed");
            }
        });
        Farewell { share: LAST_OUTCOMES_SHARE, calls }
    }

    /// Waits until the files are closed. Call it after the node has stopped.
    pub(crate) async fn closed(&self) {
        if let Some(member) = self.member.get() {
            member.group().closed().await;
        }
    }
}

/// Iterates over the nodes that the view shows with a copy of the replicated queues.
pub(crate) fn members(view: &View) -> impl Iterator<Item = (&NodeId, &NodeEntry)> {
    view.nodes.iter().filter(|(_, entry)| entry.tags.contains_key(MEMBER_TAG))
}

/// Returns whether the view shows a node with a copy of replicated queues.
pub(super) fn has_members(node: &Node) -> bool {
    members(&node.view().borrow()).next().is_some()
}
