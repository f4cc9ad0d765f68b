//! Handles a leader whose log contradicts committed entries (protocol rule 81).
//!
//! That happens only if founders were started from older files. openraft assumes that committed entries match, and
//! would splice the two logs. The server therefore keeps such a leader from openraft, and wakes the maintenance task
//! once this node has to give up its log.

use dchan_core::NodeId;
use tracing::error;

use crate::{
    network::Request,
    state::Shared,
    storage::Raft,
    telemetry::targets,
    types::{LogId, Vote},
};

const DIVERGED: &str = "this node's log of the membership has changes that the other founders have lost, because they \
                        were started from older files";

/// Checks a request against the committed entries. Returns whether openraft may get it.
pub(super) fn admit(shared: &Shared, from: NodeId, request: &Request) -> bool {
    let (vote, committed, contradicts) = match request {
        Request::Append(rpc) => {
            let entries = rpc.entries.iter().map(|entry| entry.log_id);
            let ids = entries.chain(rpc.prev_log_id).chain(rpc.leader_commit);
            (rpc.vote, rpc.leader_commit, shared.store.is_contradicted(&rpc.vote, ids))
        }
        Request::Snapshot(chunk) => {
            let last = chunk.meta.last_log_id;
            (chunk.vote, last, shared.store.is_contradicted(&chunk.vote, last))
        }
        _ => return true,
    };
    // A node without a vote must not be able to erase a log.
    let is_voter = || shared.voters().iter().any(|(id, _)| *id == from);
    if contradicts && is_voter() {
        *shared.state.contradicting_leader.lock() = Some(vote);
    }
    // Its heartbeats are dropped too, so that a majority which it contradicts elects another leader.
    if *shared.state.contradicting_leader.lock() != Some(vote) {
        // The receiver of snapshots has its own refusal.
        return !contradicts || matches!(request, Request::Snapshot(_));
    }
    if has_majority(&vote, committed) {
        let _was_set = shared.state.diverged.set(());
    }
    false
}

/// Returns whether a leader has committed an entry of its own. A majority without this node then has its log, so
/// nobody relies on what this node has acknowledged.
fn has_majority(leader: &Vote, committed: Option<LogId>) -> bool {
    committed.is_some_and(|last| last.leader_id.term == leader.leader_id.term)
}

/// Stops openraft, erases the log, and reports a fault. The node needs a restart, because its view cannot go back.
pub(super) async fn give_up_log(shared: &Shared, raft: &Raft) {
    let voters = shared.voter_addrs();
    let epoch = shared.peers.epoch();
    if raft.shutdown().await.is_err() {
        error!(target: targets::MEMBERSHIP, "Raft did not stop in good order");
    }
    let erasing = async {
        shared.store.record_voters(voters).await?;
        shared.store.record_epoch(epoch).await?;
        shared.store.erase_log().await
    };
    let fault = match erasing.await {
        Ok(()) => format!(
            "{DIVERGED}: start this node again with the same directory, and it takes their log"
        ),
        Err(error) => format!(
            "{DIVERGED}. It cannot be erased ({error}): check the disk, and start this node again"
        ),
    };
    error!(target: targets::MEMBERSHIP, "{fault}");
    let _has_failed_before = shared.state.raft_fault.set(fault);
    shared.publish_leader(None, shared.term());
}
