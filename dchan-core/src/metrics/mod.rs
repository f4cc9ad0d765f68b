//! The metrics of a node.

mod call_times;
mod counters;
mod prometheus;
mod round_trips;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Addr, Ledger, MembershipStatus, Namespace, NodeId, Version};

pub use call_times::CallCounts;
pub(crate) use call_times::CallTimes;
pub(crate) use counters::{NodeCounters, PeerCounters, Tally};
pub use round_trips::{Histogram, RoundTrips};

/// The metrics of a node at one moment: see [`Node::metrics`](crate::Node::metrics).
///
/// Totals, and numbers in maps by reason, start at 0 with the node and only increase. Those of a peer or channel start
/// again if it was removed and comes back. `docs/metrics.md` lists the reasons.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Metrics {
    /// The id of the node.
    pub node: NodeId,
    /// How long the node has been running.
    pub uptime: Duration,
    /// Whether the node is [live](crate::Health::live).
    pub live: bool,
    /// Whether the node is [ready](crate::Health::ready).
    pub ready: bool,
    /// The number of running tasks, without those of the membership.
    pub tasks: usize,
    /// Incoming connections that failed their handshake, by reason.
    pub handshakes_failed: BTreeMap<&'static str, u64>,
    /// Protocol violations and refused connections of any host, by [kind](crate::Breach::name).
    pub breaches: BTreeMap<&'static str, u64>,
    /// The membership view.
    pub list: ListMetrics,
    /// All peers in the membership view, and others that still have connections or lanes.
    pub peers: BTreeMap<NodeId, PeerMetrics>,
    /// All channels that this node sends to or receives from.
    pub namespaces: BTreeMap<Namespace, NamespaceMetrics>,
    /// The jobs of all queues on the disk of this node.
    pub queues: BTreeMap<Namespace, JobCounts>,
    /// The queues on the disk of this node that are damaged or cannot be opened, each with the reason.
    pub queue_faults: BTreeMap<Namespace, String>,
    /// The memory for messages to other nodes.
    pub retained: RetainedMetrics,
    /// The memory for jobs at workers of other nodes, which is limited separately.
    pub retained_jobs: RetainedMetrics,
    /// The outcomes of all messages that this node has accepted since it started. Calls and private channels are
    /// left out.
    pub ledger: Ledger,
}

/// How many jobs of a queue on disk are in which state. Those that are done are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobCounts {
    /// Ready for a worker.
    pub waiting: usize,
    /// To be ready later: pushed with a delay, or failed and waiting for the next attempt.
    pub delayed: usize,
    /// At a worker.
    pub running: usize,
    /// Without another attempt, unless they are retried.
    pub failed: usize,
}

/// The membership view as this node knows it.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ListMetrics {
    /// The number of changes so far.
    pub version: Version,
    /// The current leader, if this node knows it.
    pub leader: Option<NodeId>,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of receivers.
    pub receivers: usize,
    /// The status of the membership.
    pub status: MembershipStatus,
}

/// The memory for messages that were accepted for other nodes and are not taken. The 64 KiB that each lane may always
/// use do not count. It is reserved in blocks of 64 KiB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RetainedMetrics {
    /// The bytes that lanes have reserved.
    pub bytes: u64,
    /// The limit in bytes: `limits.retained`.
    pub limit: u64,
    /// The number of lanes that wait for memory.
    pub waiting: usize,
}

/// The metrics of one peer.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct PeerMetrics {
    /// The address of the peer, if it is known.
    pub addr: Option<Addr>,
    /// Whether there is a connection.
    pub up: bool,
    /// Whether there is a connection but the peer is silent, so that no new messages are sent to it.
    pub suspect: bool,
    /// For how long nothing has come from the peer. `None` if it was heard lately, or was never connected.
    pub silent: Option<Duration>,
    /// What this node has passed to the transport.
    pub sent: Traffic,
    /// What this node has received.
    pub received: Traffic,
    /// The round trips of heartbeats.
    pub round_trips: RoundTrips,
    /// Established connections: `dialled` by this node, or `accepted` by it.
    pub links: BTreeMap<&'static str, u64>,
    /// Ended connections, by reason.
    pub cuts: BTreeMap<&'static str, u64>,
    /// Failed dials, by reason.
    pub dials_failed: BTreeMap<&'static str, u64>,
    /// Protocol violations by the peer, by [kind](crate::Breach::name).
    pub protocol_errors: BTreeMap<&'static str, u64>,
    /// How often the peer was unreachable for `times.lane`, so that all lanes were given up.
    pub given_up: u64,
    /// What waits to be sent to the peer.
    pub queue: QueueMetrics,
    /// Lanes to receivers of the peer.
    pub lanes_out: usize,
    /// Lanes from the peer to receivers of this node.
    pub lanes_in: usize,
    /// Closed lanes from the peer that it has not confirmed.
    pub lanes_over: usize,
}

/// The traffic of one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Traffic {
    /// Frames, including those of heartbeats and credit.
    pub frames: u64,
    /// The bytes of their payloads.
    pub bytes: u64,
    /// Messages. One that is sent again after a broken connection counts again.
    pub messages: u64,
}

/// What waits to be sent to a peer. Without a connection, everything except the window is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueMetrics {
    /// Bytes of data in flight.
    pub unconfirmed: u64,
    /// How many bytes may be in flight now. This follows the path, up to `limits.link`.
    pub window: u64,
    /// Control messages, and lanes whose credit must be announced.
    pub control: usize,
    /// Frames of requests and answers, and final frames of closed lanes.
    pub frames: usize,
    /// Lanes that have something to send.
    pub lanes: usize,
    /// Approximate bytes of messages in those lanes. Senders wait when it is more than the connection can send in 100
    /// ms, but not below 4 times `limits.link`, and always above 16 times.
    pub waiting: u64,
}

/// The metrics of one channel on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NamespaceMetrics {
    /// The outcomes of messages that this node has accepted for the channel, since the first of its current senders was
    /// opened.
    pub ledger: Ledger,
    /// The number of open senders. Clones count as one.
    pub senders: usize,
    /// The number of sends that wait for credit.
    pub waiting: usize,
    /// How many messages could be sent without waiting, over all receivers.
    pub credit: u64,
    /// Accepted messages that wait for a receiver.
    pub homeless: usize,
    /// The number of receivers in the membership view.
    pub receivers: usize,
    /// The number of receivers on this node.
    pub receivers_here: usize,
    /// Messages that have arrived on this node and are not taken.
    pub queued: u64,
    /// Their size in bytes.
    pub queued_bytes: u64,
    /// Messages that receivers and workers on this node could not decode, since the first of those that are open now.
    pub undecodable: u64,
}

impl NamespaceMetrics {
    /// Adds other senders of the channel, which choose its receivers in another way.
    pub(crate) fn add_senders(&mut self, others: &Self) {
        self.ledger += others.ledger;
        self.senders += others.senders;
        self.waiting += others.waiting;
        self.credit += others.credit;
        self.homeless += others.homeless;
        self.receivers = self.receivers.max(others.receivers);
    }
}

impl Metrics {
    /// Returns all metrics in the text format of Prometheus, version 0.0.4. Serve them as `text/plain; version=0.0.4`.
    /// `docs/metrics.md` lists the names.
    pub fn to_prometheus(&self) -> String {
        prometheus::text(self)
    }
}
