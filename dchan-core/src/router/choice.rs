//! A sender's routing options: the load balancing strategy, and filters on receivers.

use std::collections::BTreeSet;

use crate::{NodeEntry, NodeId, View, config::SizeLimit};

/// The load balancing strategy, which chooses the receiver, worker or server for the next message among those with free
/// capacity.
///
/// See [`OpenSender::pick`](crate::OpenSender::pick) and [`OpenClient::pick`](crate::OpenClient::pick).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Pick {
    /// Chooses each receiver in turn. This is the default for senders.
    RoundRobin,
    /// Chooses the receiver with the fewest outstanding items from this node: messages that are not taken, jobs that
    /// are not done, or calls that are not answered. By default, clients compare only two servers instead of all, which
    /// is cheaper and balances calls nearly as well.
    LeastBusy,
    /// Chooses a receiver at random.
    Random,
    /// Chooses the receiver whose node has the lowest [round-trip time](crate::RoundTrips::smoothed), starting with
    /// receivers in this process. Others get messages only while the nearer ones have no free capacity.
    Nearest,
}

/// The routing options of a sender. All senders of a channel on one node that have the same options share a router.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Choice {
    /// The tags that the node of a receiver must have.
    only: BTreeSet<(String, String)>,
    /// The strategy. `None` selects the default of senders or clients.
    pub(crate) pick: Option<Pick>,
    /// The router carries the jobs of a queue. They go only to workers, and not to those of earlier releases.
    pub(crate) for_queue: bool,
    /// Each job that leaves a lane returns to the queue, which decides what happens to it.
    pub(crate) takes_back: bool,
    /// The jobs are those of a replicated queue. Each such sender has its own number, and so its own router.
    fenced: Option<u64>,
    pub(super) size_limit: SizeLimit,
}

impl Choice {
    /// Returns the options for the requests or the answers of a node service.
    pub(crate) fn for_service(limit: SizeLimit) -> Self {
        Self { size_limit: limit, ..Self::default() }
    }

    /// Returns the options for the jobs of a queue.
    pub(crate) fn for_queue() -> Self {
        Self { for_queue: true, ..Self::default() }
    }

    /// Returns the options for a queue that [takes its jobs back](Self::takes_back).
    pub(crate) fn for_lender() -> Self {
        Self { takes_back: true, ..Self::for_queue() }
    }

    /// Returns the options for the sender `number` of a replicated queue.
    pub(crate) fn for_fenced_lender(number: u64) -> Self {
        Self { fenced: Some(number), pick: Some(Pick::LeastBusy), ..Self::for_lender() }
    }

    /// Whether the router carries the jobs of a replicated queue.
    pub(crate) fn is_fenced(&self) -> bool {
        self.fenced.is_some()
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
