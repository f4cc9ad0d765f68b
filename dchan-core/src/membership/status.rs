//! What a membership reports about itself: its health and its metrics.

use serde::Serialize;

/// The status of a membership, as seen by its own node.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct MembershipStatus {
    /// Whether the cluster recently had a responsive leader with a quorum, so that changes could be committed.
    pub quorum: bool,
    /// The current Raft term, or 0 if the membership has none.
    pub term: u64,
    /// The number of times that the leader has changed or been lost since the node started.
    pub leader_changes: u64,
    /// A problem that an operator must solve, such as a full disk.
    pub fault: Option<String>,
    /// Whether the membership has stopped. Only a restart of the node recovers from this.
    pub stopped: bool,
    /// Whether a restart of the node is the remedy for the fault. Channels that are open may still work until then.
    #[serde(skip)]
    pub needs_restart: bool,
    /// Whether the node has no vote, although its settings name it among more founders than the cluster has.
    pub lacks_vote: bool,
    /// Additional metrics.
    pub samples: Vec<Sample>,
}

/// A metric that a membership adds to those of its node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Sample {
    /// The Prometheus metric name, such as `dchan_raft_log_bytes`. A name ends in `_total` if and only if it is a
    /// counter.
    pub name: &'static str,
    /// The help text, as a single line.
    pub help: &'static str,
    /// An optional label name and value. Samples with the same metric name must be adjacent and have different label
    /// values.
    pub label: Option<(&'static str, &'static str)>,
    /// The value of the sample.
    pub value: f64,
}

impl Default for MembershipStatus {
    /// Returns the status of a membership that needs no leader and cannot fail.
    fn default() -> Self {
        Self {
            quorum: true,
            term: 0,
            leader_changes: 0,
            fault: None,
            stopped: false,
            needs_restart: false,
            lacks_vote: false,
            samples: Vec::new(),
        }
    }
}
