//! Cluster monitoring: the data behind `dchan top` and the web dashboard. Start with [`Overview`].
//!
//! Each node measures its own rates and keeps an hour of history. An [`Overview`] queries all nodes (scatter-gather),
//! merges their reports into a [`Snapshot`], and detects problems, which the API calls [`Trouble`]s.

mod absences;
mod act;
mod channels;
mod gather;
mod history;
#[cfg(feature = "queue")]
mod history_sync;
mod jitter;
mod losses;
#[cfg(feature = "queue")]
mod moves;
mod names;
mod nodes;
mod other_channels;
mod outboxes;
mod parts;
mod reasons;
mod recorder;
mod replicated;
mod series;
mod service;
mod services;
#[cfg(feature = "queue")]
mod set_aside;
mod snapshot;
mod stalls;
mod troubles;
pub mod units;

use std::{collections::BTreeMap, fmt, time::Duration};

use dchan_core::{Founder, Node, NodeId, NotReady, View, internal::Erased};
pub use dchan_report::{
    BatchRow, CopyRow, CopyState, Dispatch, GroupRow, JobRow, PriorityRow, ScheduleRow,
    SingletonRow, SubscriptionRow, TopicRow,
};
use tokio::time::{Instant, sleep_until};

pub use self::outboxes::OutboxRow;
pub(crate) use self::service::{ReportedQueues, offer};
pub use self::snapshot::{
    Act, Action, ChannelRow, LinkRow, NodeRow, ReasonRow, ServerRow, ServiceRow, Snapshot, Trouble,
    WorkerRow,
};
use self::{
    gather::Known, names::Names, parts::Parts, replicated::Replicated, stalls::Stalls,
    troubles::Debouncer,
};

/// The tag of nodes that exist only to monitor the cluster. Snapshots omit them.
#[doc(hidden)]
pub const SHOWS_TAG: &str = "dchan.shows";

/// The minimum time between two snapshots.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long the warm-up waits for nodes that count their failed jobs.
const COUNT_TIMEOUT: Duration = Duration::from_secs(8);

/// Takes snapshots of a cluster, and applies [`Action`]s to its queues. Created by
/// [`Node::overview`](crate::Node::overview).
pub struct Overview {
    node: Node,
    /// The nodes with their last reports, including those that have stopped answering.
    known: Known,
    names: Names,
    /// What the leader of the replicated queues has last reported.
    replicated: Replicated,
    #[cfg(feature = "queue")]
    client: std::sync::OnceLock<dchan_jobs::internal::Client>,
    stalls: Stalls,
    debouncer: Debouncer,
    /// The earliest time at which the nodes are queried again.
    next_query: Instant,
    /// When the nodes were first queried.
    first_query: Option<Instant>,
}

/// The error returned by [`Overview::act`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ActError {
    /// The queue or job does not exist, or the job is running.
    #[error("{0}")]
    NotFound(String),
    /// The leader of the queues did not respond, or rejected the action. It may have been applied, in whole or in part.
    #[error("{0}")]
    NoAnswer(String),
}

impl Overview {
    pub(crate) fn new(node: &Node) -> Self {
        Self {
            node: node.that_lets_stop(),
            known: Known::default(),
            names: Names::default(),
            replicated: Replicated::default(),
            #[cfg(feature = "queue")]
            client: Default::default(),
            stalls: Stalls::default(),
            debouncer: Debouncer::default(),
            next_query: Instant::now(),
            first_query: None,
        }
    }

    /// Queries all nodes and returns a snapshot of the cluster.
    ///
    /// The first call starts immediately. Later calls wait until a second has passed since the previous query started.
    /// A node that does not respond causes no error: its row has a non-zero [`NodeRow::silent`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Snapshot {
        self.take_snapshot().await
    }

    fn take_snapshot(&mut self) -> Erased<'_, Snapshot> {
        Erased::new(async move {
            self.stalls.during(sleep_until(self.next_query)).await;
            self.next_query = Instant::now() + REFRESH_INTERVAL;
            self.first_query.get_or_insert_with(Instant::now);

            let view = self.view_without_monitors();
            self.stalls.during(self.known.update(&self.node, &view)).await;
            // A custom membership without voters has no founders, and returns an error.
            let founders = self.node.founders().await.unwrap_or_default();
            self.known.forget_lost(&view, &founders);
            let has_no_quorum = self.node.health().reasons.contains(&NotReady::NoQuorum);
            self.replicated.update(&self.known, &view);

            let mut parts = Parts::new(&self.known, &view, &founders).with(&self.replicated);
            parts.has_no_quorum = has_no_quorum;
            parts.wiped_founders = self.wiped(&founders);
            let leader = self.replicated.leader.as_ref();
            let mut channels = channels::rows(&parts);
            let other_channels = other_channels::split_off(&mut channels, &parts);
            let mut snapshot = Snapshot {
                cluster: self.node.cluster_name().into(),
                from: self.node.addr().to_string(),
                troubles: Vec::new(),
                nodes: nodes::rows(&self.known, &view, &parts, &self.round_trips()),
                channels,
                services: services::rows(&parts),
                copies: leader.map(|leader| leader.copies.clone()).unwrap_or_default(),
                singletons: leader.map(|leader| leader.singletons.clone()).unwrap_or_default(),
                topics: leader.map(|leader| leader.topics.clone()).unwrap_or_default(),
                batches: leader.map(|leader| leader.batches.clone()).unwrap_or_default(),
                batch_count: leader.map_or(0, |leader| leader.batch_count),
                outboxes: outboxes::rows(&parts),
                hints: troubles::hints(&parts),
            };

            let mut found = troubles::find(&snapshot, &parts);
            if let Some(stall) = self.stalls.recent() {
                troubles::blame_stall(&mut found, &snapshot, stall);
            }

            // The sum is added only now, because it must not be checked for problems as if it were one channel.
            if let Some(others) = other_channels {
                snapshot.hints.push(troubles::many_channels(others.count));
                snapshot.channels.push(others.sum);
            }

            self.names.update(&self.known, &parts);
            for trouble in found.iter_mut().chain(&mut snapshot.hints) {
                self.names.add_to(trouble);
            }

            // The debouncer shows a problem only once it has lasted for some seconds, and keeps it for a moment after
            // its end. In the first snapshots, the warm-up, it shows problems at once. The warm-up waits for the
            // replicated queues to elect a leader, and that election must not stay on display as a problem afterwards.
            if self.debouncer.is_warming_up() {
                self.debouncer.forget(troubles::Kind::QueuesNoLeader);
            }
            let lasting = self.debouncer.filter(Instant::now(), found);
            snapshot.troubles = troubles::merge_effects(lasting, &snapshot.nodes, &self.known);

            // A node is undecided if it has not answered, but has not been silent for long enough to be reported.
            let is_undecided = snapshot.nodes.iter().any(troubles::is_undecided);
            self.debouncer
                .end_warm_up_unless(is_undecided || self.replicated.lacks_leader());
            snapshot
        })
    }

    /// Returns whether the snapshots so far may lack problems that exist already, because a node has neither answered
    /// nor been silent for long enough to be reported, or because the replicated queues may be electing a leader.
    /// It is also `true` while a node first counts the reasons of many jobs. This ends a few seconds after the
    /// first snapshot at the latest.
    pub fn is_warming_up(&self) -> bool {
        self.debouncer.is_warming_up() || self.awaits_reasons()
    }

    /// Returns whether a node has reported reasons that were out of date before the first snapshot.
    fn awaits_reasons(&self) -> bool {
        let waited = self.first_query.map(|at| at.elapsed()).unwrap_or_default();
        let reports = self.known.nodes.values().filter_map(|node| node.report.as_ref());
        let mut queues = reports.flat_map(|report| &report.queues);
        waited < COUNT_TIMEOUT
            && queues.any(|queue| queue.failed_age.max(queue.retried_age) > waited.as_secs_f64())
    }

    /// Begins anew after a time without snapshots. Otherwise the problems that have arisen meanwhile would be held back
    /// as new, and a node that misses one question would seem to have been silent all that time.
    #[cfg(feature = "http")]
    pub(crate) fn warm_up_again(&mut self) {
        self.debouncer = Debouncer::default();
        self.known = Known::default();
        self.first_query = None;
    }

    /// Returns the view without the nodes that only monitor the cluster.
    fn view_without_monitors(&self) -> View {
        let mut view = self.node.view().borrow().as_ref().clone();
        let monitors = view.nodes.iter().filter(|(_, entry)| entry.tags.contains_key(SHOWS_TAG));
        let hidden: Vec<NodeId> = monitors.map(|(id, _)| *id).collect();
        for id in hidden {
            view.nodes.remove(&id);
        }
        view
    }

    /// Returns the addresses of the founders that run without their data directories. Such a node has a new id, and
    /// is in no view until a leader admits it, so only its connection tells of it.
    fn wiped<'a>(&self, founders: &'a [Founder]) -> Vec<&'a str> {
        let mut peers = self.node.metrics().peers;
        peers.retain(|_, peer| peer.up && !peer.suspect);

        let mut wiped = Vec::new();
        for founder in founders {
            let is_present = founder.id == self.node.id() || peers.contains_key(&founder.id);
            if !is_present && peers.values().any(|peer| peer.addr.as_ref() == Some(&founder.addr)) {
                wiped.push(founder.addr.as_str());
            }
        }
        wiped
    }

    /// The round trips from this node, in milliseconds.
    fn round_trips(&self) -> BTreeMap<NodeId, f64> {
        let mut round_trips = BTreeMap::new();
        for (id, peer) in self.node.metrics().peers {
            if let Some(time) = peer.round_trips.smoothed {
                round_trips.insert(id, time.as_secs_f64() * 1000.0);
            }
        }
        round_trips
    }

    /// Applies the action, and returns a confirmation to show to the user.
    ///
    /// # Errors
    ///
    /// Returns [`ActError::NotFound`] if the queue or job does not exist, and [`ActError::NoAnswer`] if the leader of
    /// the queues did not confirm the action.
    pub async fn act(&self, action: &Action) -> Result<String, ActError> {
        self.apply(action).await
    }

    fn apply<'a>(&'a self, action: &'a Action) -> Erased<'a, Result<String, ActError>> {
        Erased::new(act::act(self, action))
    }

    #[cfg(all(feature = "http", feature = "queue"))]
    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the client of the replicated queues. It is made once, because its task lives as long as the node.
    #[cfg(feature = "queue")]
    pub(crate) fn client(&self) -> &dchan_jobs::internal::Client {
        self.client.get_or_init(|| dchan_jobs::internal::Client::new(&self.node))
    }
}

impl fmt::Debug for Overview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Overview").field("node", &self.node).finish_non_exhaustive()
    }
}
