//! What is going on in a cluster, and what is wrong: see [`Overview`].
//!
//! Each node says what it knows, and counts it over time; the one that is asked puts that together.

mod act;
mod channels;
mod gather;
mod nodes;
mod parts;
#[cfg(test)]
pub(crate) mod recorded_tests;
mod recorder;
pub(crate) mod report;
mod series;
mod service;
mod services;
mod snapshot;
mod troubles;
pub mod units;

use std::{collections::BTreeMap, fmt, time::Duration};

use dchan_core::{Node, NodeEntry, NodeId, View};
use tokio::time::{Instant, sleep_until};

pub(crate) use self::service::offer;
pub use self::snapshot::{
    Act, Action, ChannelRow, JobRow, LinkRow, NodeRow, ReasonRow, ServerRow, ServiceRow, Snapshot,
    Trouble, WorkerRow,
};
use self::{gather::Known, parts::Parts, troubles::Lasting};

/// The tag of nodes that live only to look at the cluster. They are left out.
#[doc(hidden)]
pub const SHOWS_TAG: &str = "dchan.shows";

/// How often a user sees new numbers.
const INTERVAL: Duration = Duration::from_secs(1);

/// Looks at a cluster: see [`Node::overview`](crate::Node::overview).
pub struct Overview {
    node: Node,
    known: Known,
    lasting: Lasting,
    next: Instant,
}

/// Why an [`Action`] was not done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ActError {
    /// There is no such queue or job, or a worker has it.
    #[error("{0}")]
    NotFound(String),
    /// A node with the queue did not answer.
    #[error("{0}")]
    NoAnswer(String),
}

impl Overview {
    pub(crate) fn new(node: &Node) -> Self {
        let (known, lasting) = Default::default();
        Self { node: node.that_lets_stop(), known, lasting, next: Instant::now() }
    }

    /// Asks all nodes, and returns what they say. Waits until a second has passed since the last call.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn next(&mut self) -> Snapshot {
        sleep_until(self.next).await;
        self.next = Instant::now() + INTERVAL;
        let view = self.seen_view();
        self.known.update(&self.node, &view).await;
        // A membership without votes has none.
        let founders = self.node.founders().await.unwrap_or_default();
        let parts = Parts::new(&self.known, &view, &founders);
        let mut snapshot = Snapshot {
            cluster: self.node.cluster_name().into(),
            from: self.node.addr().to_string(),
            troubles: Vec::new(),
            nodes: nodes::rows(&self.known, &view, &parts, &self.round_trips()),
            channels: channels::rows(&parts),
            services: services::rows(&parts),
        };
        let found = troubles::find(&snapshot, &parts);
        snapshot.troubles = self.lasting.filter(Instant::now(), found);
        snapshot
    }

    /// The view without nodes that live only to look at it.
    fn seen_view(&self) -> View {
        let mut view = self.node.view().borrow().as_ref().clone();
        let only_look = |(_, entry): &(&NodeId, &NodeEntry)| entry.tags.contains_key(SHOWS_TAG);
        let hidden: Vec<NodeId> = view.nodes.iter().filter(only_look).map(|(id, _)| *id).collect();
        for id in hidden {
            view.nodes.remove(&id);
        }
        view
    }

    /// The round trips from this node, in milliseconds.
    fn round_trips(&self) -> BTreeMap<NodeId, f64> {
        let peers = self.node.metrics().peers;
        let trips =
            peers.into_iter().filter_map(|(id, peer)| Some((id, peer.round_trips.smoothed?)));
        trips.map(|(id, time)| (id, time.as_secs_f64() * 1000.0)).collect()
    }

    /// Changes a queue. Returns what was done, as a text to show.
    ///
    /// # Errors
    ///
    /// See [`ActError`].
    pub async fn act(&self, action: &Action) -> Result<String, ActError> {
        act::act(&self.node, action).await
    }
}

impl fmt::Debug for Overview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Overview").field("node", &self.node).finish_non_exhaustive()
    }
}
