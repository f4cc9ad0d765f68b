//! Fencing: keeps the Raft logs of different [epochs](Epoch) apart after a recovery.
//!
//! Former founders may return with their old logs. If Raft saw their messages, they could elect a leader with a higher
//! term, and overwrite the recovered history. Their messages are therefore answered with a [`RecoveryNotice`]. A node
//! whose log is older than the epoch that it knows takes no part in Raft until the new leader has replaced that log
//! with a snapshot.
//!
//! A *recovery* makes one surviving founder the only voter, and begins a new *epoch*, which is the upper half of log
//! indexes, terms and view versions.

use dchan_core::NodeId;
use openraft::async_runtime::watch::WatchReceiver;

use super::{PeerClient, RecoveryNotice, Request};
use crate::types::Epoch;

impl PeerClient {
    /// The latest epoch that this node knows of.
    pub(crate) fn epoch(&self) -> Epoch {
        self.store.recorded_epoch().max(Epoch::of(self.view.borrow().version.0))
    }

    /// Whether this node has a log of an earlier epoch. It must then neither vote nor lead, nor serve its view.
    pub(crate) fn is_fenced(&self) -> bool {
        let Some(raft) = self.raft.get() else {
            return false;
        };
        let last = raft.metrics().borrow_watched().last_log_index;
        Epoch::of(last.unwrap_or(0)) < self.epoch()
    }

    /// Whether a Raft RPC of the node `from` may stem from a log of an earlier epoch.
    pub(crate) fn is_outdated(&self, from: NodeId, request: &Request) -> bool {
        let epoch = self.epoch();
        if !request.is_raft_rpc() || !epoch.is_recovered() {
            return false;
        }

        match request.last_index() {
            Some(index) => Epoch::of(index) < epoch,
            // A heartbeat need not name any entry. It then counts as current only if its sender is a voter in a log of
            // the current epoch.
            None => self.is_fenced() || !self.is_voter(from),
        }
    }

    /// Takes note of another node's epoch, and of its leader, unless this node knows a later epoch.
    pub(crate) async fn on_recovery_notice(&self, notice: &RecoveryNotice) {
        let known = self.epoch();
        if notice.epoch >= known && notice.leader.is_some() {
            self.referral.lock().clone_from(&notice.leader);
        }
        if notice.epoch <= known {
            return;
        }

        let epoch = notice.epoch;
        if self.is_voter(self.store.dir().node_id()) {
            tracing::warn!(
                %epoch,
                "the cluster was recovered without this node, which gives up its vote and joins the new founders. If \
                 those are gone too, stop it and run `dchan recover` again"
            );
        } else {
            tracing::info!(%epoch, "the cluster was recovered");
        }

        if let Err(error) = self.store.record_epoch(epoch).await {
            tracing::warn!(%error, "cannot record the epoch: after a restart this node has to learn it again");
        }
    }

    /// Whether a node is a voter according to this node's log.
    fn is_voter(&self, node: NodeId) -> bool {
        self.raft.get().is_some_and(|raft| raft.voter_ids().any(|id| id == node.0))
    }
}

impl Request {
    /// The highest log index that a Raft RPC names.
    fn last_index(&self) -> Option<u64> {
        match self {
            Self::Append(rpc) => {
                let last_entry = rpc.entries.last().map(|entry| entry.log_id);
                let named = [rpc.prev_log_id, rpc.leader_commit, last_entry];
                named.into_iter().flatten().map(|id| id.index).max()
            }
            Self::Vote(rpc) | Self::PreVote(rpc) => rpc.last_log_id.map(|id| id.index),
            Self::Snapshot(chunk) => chunk.meta.last_log_id.map(|id| id.index),
            Self::TransferLeader(rpc) => rpc.last_log_id().map(|id| id.index),
            _ => None,
        }
    }
}
