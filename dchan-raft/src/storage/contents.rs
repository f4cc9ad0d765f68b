//! The copy of the database in memory, which serves all reads.

use std::{collections::BTreeMap, ops::RangeBounds};

use dchan_core::{Addr, ClusterId};

use crate::types::{Entry, Epoch, InitialCluster, LogId, PastVoters, Vote};

/// The content of the database, which is also kept in memory.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// The number of the last fsynced transaction when the database was opened.
    pub(super) transaction: u64,
    pub(super) vote: Option<Vote>,
    /// The id of the last committed entry.
    pub(super) committed: Option<LogId>,
    /// The id of the last entry that was removed from the front of the log.
    pub(super) purged: Option<LogId>,
    pub(super) log: BTreeMap<u64, SizedEntry>,
    /// The size of the log, in bytes.
    pub(super) log_bytes: usize,
    pub(super) cluster: StoredCluster,
    /// The address at which the node last ran.
    pub(super) addr: Option<Addr>,
    /// The last known addresses of the voters, if the node was a watcher or was recovered.
    pub(super) voters: Vec<Addr>,
    /// Whether a leader has asked the node to run Raft, in order to make it a voter.
    pub(super) is_promoted: bool,
    /// `None` unless the node has founded the cluster, or has asked a leader.
    pub(super) past_voters: Option<PastVoters>,
    /// The latest epoch that the node has learned of.
    pub(super) epoch: Epoch,
}

/// A log entry, and its encoded size in bytes.
#[derive(Debug)]
pub(super) struct SizedEntry {
    pub(super) entry: Entry,
    pub(super) len: usize,
}

/// The cluster that a node belongs to.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StoredCluster {
    /// `None` until the node has found or formed a cluster.
    pub(crate) id: Option<ClusterId>,
    /// The initial cluster that this node accepted as one of its founders. Never replaced by another.
    pub(crate) initial: Option<InitialCluster>,
}

impl Contents {
    /// The last entry that this node knows as committed. Only committed entries are purged, so the last purged one
    /// counts too.
    pub(super) fn last_committed(&self) -> Option<LogId> {
        self.committed.max(self.purged)
    }

    /// The latest term that this node knows of, from its vote or from a committed entry.
    pub(super) fn term(&self) -> u64 {
        let of_vote = self.vote.map_or(0, |vote| vote.leader_id.term);
        let of_committed = self.last_committed().map_or(0, |last| last.leader_id.term);
        of_vote.max(of_committed)
    }

    /// Adds an entry to the log in memory, or replaces the one with that index. `len` is the encoded size of the entry,
    /// in bytes.
    pub(super) fn insert(&mut self, index: u64, entry: Entry, len: usize) {
        self.log_bytes += len;
        if let Some(old) = self.log.insert(index, SizedEntry { entry, len }) {
            self.log_bytes -= old.len;
        }
    }

    /// Removes entries from the log in memory.
    pub(super) fn remove(&mut self, range: impl RangeBounds<u64>) {
        let removed: Vec<u64> = self.log.range(range).map(|(index, _)| *index).collect();
        for index in removed {
            if let Some(old) = self.log.remove(&index) {
                self.log_bytes -= old.len;
            }
        }
    }
}
