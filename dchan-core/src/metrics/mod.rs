//! The metrics of a node: the counters that it updates while it runs, the snapshot that it returns, and the export of
//! that snapshot to Prometheus.

mod call_times;
mod counters;
mod durations;
mod outbox;
mod prometheus;
mod round_trips;
mod work;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Addr, Expiries, Ledger, MembershipStatus, Namespace, NodeId, Version};

pub use call_times::CallCounts;
pub(crate) use call_times::CallTimes;
pub(crate) use counters::{NodeCounters, PeerCounters, StreamCounters, Tally};
pub use durations::Durations;
pub use outbox::OutboxMetrics;
pub use round_trips::{Histogram, RoundTrips};
pub use work::{QueueActivity, QueueLeaderMetrics, ReplicaMetrics, ServerMetrics, WorkerMetrics};

/// A snapshot of a node's metrics. Returned by [`Node::metrics`](crate::Node::metrics).
///
/// Totals and the per-reason maps are counters: they start at 0 when the node starts and only increase. The counters of
/// a peer or channel reset if it is removed and later returns. `docs/metrics.md` and `docs/internals/attacks.md` list
/// the reasons.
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
    /// The number of running tasks, excluding the tasks of the membership.
    pub tasks: usize,
    /// When the node's certificates expire. `None` if it has none.
    pub certificates: Option<Expiries>,
    /// The number of incoming connections that failed their handshake, by reason.
    pub handshakes_failed: BTreeMap<&'static str, u64>,
    /// The number of protocol violations and refused connections from any host, by [kind](crate::Breach::name).
    pub breaches: BTreeMap<&'static str, u64>,
    /// The metrics of the membership view.
    pub list: ListMetrics,
    /// The metrics of every peer that is in the membership view or still has connections or lanes.
    pub peers: BTreeMap<NodeId, PeerMetrics>,
    /// The metrics of every channel that this node sends to or receives from.
    pub namespaces: BTreeMap<Namespace, NamespaceMetrics>,
    /// The node's part in the replicated queues, with their jobs if it is their leader. `None` if it has no copy.
    pub replica: Option<ReplicaMetrics>,
    /// The outboxes that this node relays, in the order of their names.
    pub outboxes: Vec<OutboxMetrics>,
    /// The workers on this node, in the order in which they were opened.
    pub workers: Vec<WorkerMetrics>,
    /// The servers on this node, in the order in which they were opened.
    pub servers: Vec<ServerMetrics>,
    /// The number of requests of this node's quorum calls that were [given up](crate::Answers#slow-servers), so that one
    /// server may have missed each.
    pub quorum_requests_given_up: u64,
    /// The memory used by unacknowledged messages to other nodes.
    pub retained: RetainedMetrics,
    /// The memory used by jobs that workers on other nodes hold. It has a separate budget.
    pub retained_jobs: RetainedMetrics,
    /// The broadcasts that this node sends through other nodes, or relays.
    pub broadcasts: BroadcastMetrics,
    /// The outcomes of all messages that this node has accepted since it started, excluding calls and private channels.
    pub ledger: Ledger,
}

/// The number of jobs in each state in a durable queue. Completed jobs are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobCounts {
    /// Jobs that are ready for a worker.
    pub waiting: usize,
    /// Jobs that become ready later, because they were pushed with a delay or are waiting for a retry.
    pub delayed: usize,
    /// Jobs that a worker holds.
    pub running: usize,
    /// Failed jobs, which get no further attempt unless they are explicitly retried.
    pub failed: usize,
}

/// The metrics of this node's membership view.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ListMetrics {
    /// The version of the view, which increases with every change.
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

/// The memory used by messages that were accepted for other nodes and have not been taken yet.
///
/// Each lane (the stream to one receiver) can always use 64 KiB, which is not counted here. Memory beyond that is
/// reserved in blocks of 64 KiB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RetainedMetrics {
    /// The number of bytes that lanes have reserved.
    pub bytes: u64,
    /// The limit in bytes, from `limits.retained`.
    pub limit: u64,
    /// The number of lanes that are waiting for memory.
    pub waiting: usize,
}

/// The broadcasts that reach each node once, from the sending node or through a tree of relays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BroadcastMetrics {
    /// The bytes of other nodes' broadcasts that this node has relayed.
    pub relayed_bytes: u64,
    /// The memory for other nodes' broadcasts that this node holds for its receivers and as a relay, in bytes.
    pub held_bytes: u64,
    /// The bytes of this node's broadcasts that lanes did not send, because the receiving node had them already.
    pub referred_bytes: u64,
    /// The number of channels whose broadcasts this node is sending through a tree.
    pub trees: usize,
    /// The number of times that a node in one of these trees got another parent.
    pub moves: u64,
    /// The number of times that a node fell back to direct copies, by reason.
    pub evictions: BTreeMap<&'static str, u64>,
}

/// The metrics of one peer.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct PeerMetrics {
    /// The address of the peer, if it is known.
    pub addr: Option<Addr>,
    /// Whether the peer is connected.
    pub up: bool,
    /// Whether this node needs a connection to the peer, for example because it sends to a receiver there. Nodes
    /// connect on demand, so a peer that is neither up nor needed is merely idle.
    pub needed: bool,
    /// Whether the peer is connected but silent. No new messages are routed to a suspect peer.
    pub suspect: bool,
    /// How long the peer has been silent. `None` if it sent something recently or has never been connected, or if it
    /// has been silent for `times.lane` and this node is not trying to reach it.
    pub silent: Option<Duration>,
    /// The traffic that this node has passed to the transport for the peer.
    pub sent: Traffic,
    /// The traffic that this node has received from the peer.
    pub received: Traffic,
    /// The round-trip times of heartbeats.
    pub round_trips: RoundTrips,
    /// The number of established connections, by direction: `dialled` or `accepted` by this node.
    pub links: BTreeMap<&'static str, u64>,
    /// The number of closed connections, by reason.
    pub cuts: BTreeMap<&'static str, u64>,
    /// The number of failed connection attempts, by reason.
    pub dials_failed: BTreeMap<&'static str, u64>,
    /// The number of protocol violations by the peer, by [kind](crate::Breach::name).
    pub protocol_errors: BTreeMap<&'static str, u64>,
    /// The number of times that all lanes were given up because the peer was unreachable for `times.lane`.
    pub given_up: u64,
    /// The state of the send queue for the peer.
    pub queue: QueueMetrics,
    /// The number of lanes (streams to one receiver each) from this node to the peer.
    pub lanes_out: usize,
    /// The number of lanes from the peer to receivers on this node.
    pub lanes_in: usize,
    /// The number of closed lanes from the peer whose closing the peer has not acknowledged.
    pub lanes_over: usize,
}

impl PeerMetrics {
    /// The metrics of a node that was never connected or dialled.
    pub(crate) fn unused(addr: Addr) -> Self {
        Self {
            addr: Some(addr),
            up: false,
            needed: false,
            suspect: false,
            silent: None,
            sent: Traffic::default(),
            received: Traffic::default(),
            round_trips: RoundTrips::default(),
            links: BTreeMap::new(),
            cuts: BTreeMap::new(),
            dials_failed: BTreeMap::new(),
            protocol_errors: BTreeMap::new(),
            given_up: 0,
            queue: QueueMetrics::default(),
            lanes_out: 0,
            lanes_in: 0,
            lanes_over: 0,
        }
    }
}

/// The traffic counters for one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Traffic {
    /// The number of frames, including heartbeat and flow-control frames.
    pub frames: u64,
    /// The total payload size of the frames in bytes.
    pub bytes: u64,
    /// The number of messages. A message that is retransmitted after a broken connection is counted again.
    pub messages: u64,
}

/// The state of the send queue for a peer. Without a connection, all fields except `window` are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueMetrics {
    /// The number of data bytes that were sent and not yet acknowledged.
    pub unconfirmed: u64,
    /// The current limit on unacknowledged bytes. It adapts to the network path, up to `limits.link`.
    pub window: u64,
    /// The number of queued control messages, plus the lanes whose credit must be announced.
    pub control: usize,
    /// The number of queued frames for requests and replies, plus the final frames of closed lanes.
    pub frames: usize,
    /// The number of lanes that have data to send.
    pub lanes: usize,
    /// The approximate size of the messages in those lanes, in bytes.
    ///
    /// Senders wait when this exceeds the amount that the connection can send in 100 ms. That threshold is clamped to
    /// between 4 and 16 times `limits.link`.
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
    /// The number of sends that are waiting for flow-control credit (backpressure).
    pub waiting: usize,
    /// The number of messages that can be sent without waiting, summed over all receivers.
    pub credit: u64,
    /// The number of accepted messages that are waiting for a receiver.
    pub homeless: usize,
    /// The number of receivers in the membership view.
    pub receivers: usize,
    /// The number of receivers on this node.
    pub receivers_here: usize,
    /// The number of messages that have arrived on this node and have not been taken yet.
    pub queued: u64,
    /// The total size of those messages in bytes.
    pub queued_bytes: u64,
    /// The number of messages that receivers and workers on this node could not decode, since the first of the
    /// currently open ones was opened.
    pub undecodable: u64,
    /// The number of messages that receivers on this node have taken from their present senders. It can fall, so it
    /// only ranks the channel.
    #[serde(skip)]
    pub(crate) taken_here: u64,
}

impl NamespaceMetrics {
    /// Adds the metrics of another group of the channel's senders, which chooses receivers differently.
    pub(crate) fn add_senders(&mut self, others: &Self) {
        self.ledger += others.ledger;
        self.senders += others.senders;
        self.waiting += others.waiting;
        self.credit += others.credit;
        self.homeless += others.homeless;
        // Both groups count receivers of the same channel, so a sum would count them twice.
        self.receivers = self.receivers.max(others.receivers);
    }
}

impl Metrics {
    /// Returns all metrics in the Prometheus text exposition format, version 0.0.4.
    ///
    /// Serve the text with the content type `text/plain; version=0.0.4`. `docs/metrics.md` lists the metric names.
    ///
    /// The text has at most 1,000 channels, workers and servers each. Those with problems come first, and then the busiest.
    pub fn to_prometheus(&self) -> String {
        prometheus::text(self)
    }
}
