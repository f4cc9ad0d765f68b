//! Handles a leader whose log contradicts committed entries (protocol rule 81).
//!
//! That happens only if founders were started from older files. openraft assumes that entries with equal ids are equal,
//! and would splice the two logs. The server keeps a leader from openraft whose ids contradict the committed ones, and
//! a task compares the contents. Either wakes the maintenance task once this node has to give up its log.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use dchan_core::{MembershipError, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use tracing::error;

use crate::{
    leadership::has_quorum,
    network::{Request, Summary},
    state::{LogErased, Shared},
    storage::Raft,
    telemetry::targets,
    types::{LogId, Vote},
};

const DIVERGED: &str = "this node's log of the membership has changes that the other founders have lost, because they \
                        were started from older files";

/// The end of the fault, if the log is erased.
const ERASED: &str = "It is erased, and the node takes their log. Unless it is still starting, start this node again \
                      with the same directory";

/// Returns whether a membership has failed to start only because it has given up its log, so that a new one will start.
pub fn is_log_erased(error: &MembershipError) -> bool {
    matches!(error, MembershipError::Storage(cause) if cause.is::<LogErased>())
}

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
    if contradicts && shared.is_voter(from) {
        *shared.state.contradicting_leader.lock() = Some(vote);
    }
    // Its heartbeats are dropped too, so that a majority which it contradicts elects another leader.
    if *shared.state.contradicting_leader.lock() != Some(vote) {
        // The receiver of snapshots has its own refusal.
        return !contradicts || matches!(request, Request::Snapshot(_));
    }
    if has_majority(vote.leader_id.term, committed) {
        let _was_set = shared.state.diverged.set(());
    }
    false
}

/// Returns whether a leader has committed an entry of its own. A majority without this node then has its log, so
/// nobody relies on what this node has acknowledged.
fn has_majority(term: u64, committed: Option<LogId>) -> bool {
    committed.is_some_and(|last| last.leader_id.term == term)
}

/// Describes this node's log for another node.
pub(super) fn summary(shared: &Shared) -> io::Result<Summary> {
    let log = shared.store.summary()?;
    let leads = shared.current_raft().is_some_and(|raft| {
        let vote = raft.metrics().borrow_watched().vote;
        let is_own = vote == Vote::new_committed(log.term, shared.me.id.0);
        is_own && has_quorum(shared, raft) && has_majority(log.term, log.committed)
    });
    Ok(Summary { log, leads })
}

/// Compares this node's log with that of each new leader, and every few seconds: a leader that was started from older
/// files can have the same vote as before.
pub(super) async fn keep_comparing(shared: Arc<Shared>) {
    shared.raft.wait().await;
    loop {
        shared.pause_until_new_leader(shared.config.times.removal_after / 2).await;
        compare_with_leader(&shared).await;
    }
}

/// Has this node give up its log, if that of the leader does not cover it. Returns whether it does so.
pub(super) async fn compare_with_leader(shared: &Shared) -> bool {
    let Some((leader, addr)) = shared.leader() else {
        return false;
    };
    if leader == shared.me.id || shared.current_raft().is_none() || !shared.is_voter(leader) {
        return false;
    }

    let Ok(own) = shared.store.summary() else {
        return false;
    };
    let asking = shared.peers.summary_of(leader, &addr, shared.config.times.request);
    // Without an answer the log stays as it is, until `keep_comparing` asks again.
    let Ok(Some(theirs)) = asking.await else {
        return false;
    };
    // A leader of an earlier term may have been deposed. If not, it steps down when this node rejects it.
    let has_diverged = theirs.leads && theirs.log.term >= own.term && !theirs.log.covers(&own);
    if has_diverged {
        let _was_set = shared.state.diverged.set(());
    }
    has_diverged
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
        Ok(()) => {
            let _was_set = shared.state.log_erased.set(());
            format!("{DIVERGED}. {ERASED}")
        }
        Err(error) => format!(
            "{DIVERGED}. It cannot be erased ({error}): check the disk, and start this node again"
        ),
    };
    error!(target: targets::MEMBERSHIP, "{fault}");
    // Only now may the process end, or the next one would find the same log.
    if shared.state.raft_fault.set(fault).is_ok() {
        shared.state.has_raft_failed.store(true, Relaxed);
    }
    shared.publish_leader(None, shared.term());
}
