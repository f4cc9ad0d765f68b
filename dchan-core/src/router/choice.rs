//! A sender's routing options: the load balancing strategy, and filters on receivers.
//! The options also say whether the sender is a queue, which stores its jobs until they are done, and gets back each
//! job that a worker does not finish.

use std::collections::BTreeSet;

use super::Route;
use crate::{NodeId, View, config::SizeLimit};

/// The load balancing strategy, which chooses the receiver, worker or server for the next message among those with free
/// capacity.
///
/// See [`OpenSender::pick`](crate::OpenSender::pick) and [`OpenClient::pick`](crate::OpenClient::pick).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Pick {
    /// Chooses each receiver in turn. This is the default for senders.
    RoundRobin,
    /// For a sender, chooses the receiver with the fewest outstanding items from this node: messages that are not
    /// taken, or jobs that are not done.
    ///
    /// For a client, chooses the server with the fewest busy slots, whoever has filled them. Each server reports that
    /// number to such clients when it changes, at most every 20 ms. This suits long calls and streams from several
    /// processes. By default, a client counts only its own calls and compares only two servers, which is cheaper and
    /// balances short calls nearly as well.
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
    sender: SenderKind,
    pub(super) size_limit: SizeLimit,
}

/// Whose messages a router carries. The default comes first, because the node finds all routers of a channel by
/// searching from the default [`Choice`] on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum SenderKind {
    /// The senders of a channel, or the clients of a service.
    #[default]
    Ordinary,
    /// The publishers to subjects. They have a router of their own, so that they wait behind no plain broadcast.
    Subjects,
    /// A queue, during one term of its leader. Each such sender has its own number, and so its own router.
    Queue(u64),
}

impl Choice {
    /// Returns the options for the requests or the answers of a node service.
    pub(crate) fn for_service(limit: SizeLimit) -> Self {
        Self { size_limit: limit, ..Self::default() }
    }

    /// Returns the options for the messages of subjects.
    pub(crate) fn for_subjects() -> Self {
        Self { sender: SenderKind::Subjects, ..Self::default() }
    }

    /// Returns the options for the sender `number` of a queue.
    pub(crate) fn for_queue(number: u64) -> Self {
        Self { sender: SenderKind::Queue(number), pick: Some(Pick::LeastBusy), ..Self::default() }
    }

    /// Whether the router carries the jobs of a queue. They go only to workers.
    pub(crate) fn is_for_queue(&self) -> bool {
        matches!(self.sender, SenderKind::Queue(_))
    }

    /// Whether the router carries the messages of subjects, which wait for no version of the view.
    pub(super) fn is_for_subjects(&self) -> bool {
        self.sender == SenderKind::Subjects
    }

    /// Leaves out receivers on nodes without this tag. Several calls add up: a node must have all the tags.
    pub(crate) fn only(&mut self, key: &str, value: &str) {
        self.only.insert((key.into(), value.into()));
    }

    /// The keys and values of the tags that the node of a receiver must have.
    pub(crate) fn tags(&self) -> impl Iterator<Item = &(String, String)> {
        self.only.iter()
    }

    /// Whether the choice depends on the tags of nodes.
    pub(crate) fn has_tags(&self) -> bool {
        !self.only.is_empty()
    }

    /// Whether receivers on this node may get messages.
    pub(crate) fn includes(&self, view: &View, node: NodeId) -> bool {
        if !self.has_tags() {
            return true;
        }
        let Some(entry) = view.nodes.get(&node) else {
            return false;
        };
        self.only.iter().all(|(key, value)| entry.has_tag(key, value))
    }

    /// Whether the senders may put messages into this lane. A queue needs a worker (rule `queue-delivery`).
    pub(super) fn may_use(&self, route: &Route) -> bool {
        !self.is_for_queue() || route.leads_to_worker()
    }
}
