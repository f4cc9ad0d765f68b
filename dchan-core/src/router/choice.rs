//! Which receivers a sender chooses, and how.

use std::collections::BTreeSet;

use crate::{NodeEntry, NodeId, View};

/// Which receiver, worker or server gets the next message, among those that have room.
///
/// See [`OpenSender::pick`](crate::OpenSender::pick) and [`OpenClient::pick`](crate::OpenClient::pick).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Pick {
    /// Each in turn. Senders do so by default.
    RoundRobin,
    /// The one with the fewest messages from this node that are not taken, jobs that are not done, or calls that are not
    /// answered. Clients compare only two by default, which costs less and spreads calls nearly as well.
    LeastBusy,
    /// Any, by chance.
    Random,
    /// The one whose node has the shortest [round trip](crate::RoundTrips::smoothed): this process first. Others get
    /// messages only while it has no room.
    Nearest,
}

/// Which receivers a sender chooses, and how. All senders of a channel on one node that choose alike share a router.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Choice {
    /// The tags that the node of a receiver must have.
    only: BTreeSet<(String, String)>,
    /// `None`: as senders and clients do by default.
    pub(crate) pick: Option<Pick>,
    /// For the jobs of a queue, which go to workers alone, and not to those of earlier releases.
    pub(crate) for_queue: bool,
    /// The queue takes back each job that leaves a lane, and decides what becomes of it.
    pub(crate) takes_back: bool,
}

impl Choice {
    /// That of the jobs of a queue.
    pub(crate) fn for_queue() -> Self {
        Self { for_queue: true, ..Self::default() }
    }

    /// That of a queue which [takes its jobs back](Self::takes_back).
    pub(crate) fn for_lender() -> Self {
        Self { takes_back: true, ..Self::for_queue() }
    }

    /// Leaves out receivers on nodes without this tag.
    pub(crate) fn only(&mut self, key: &str, value: &str) {
        self.only.insert((key.into(), value.into()));
    }

    /// Whether the choice depends on the tags of nodes.
    pub(crate) fn has_tags(&self) -> bool {
        !self.only.is_empty()
    }

    /// Whether receivers on this node may get messages.
    pub(crate) fn includes(&self, view: &View, node: NodeId) -> bool {
        let has_all =
            |entry: &NodeEntry| self.only.iter().all(|(key, value)| entry.has_tag(key, value));
        !self.has_tags() || view.nodes.get(&node).is_some_and(has_all)
    }
}
