//! Handles a leader whose log contradicts committed entries (rule `view-divergence`).
//!
//! That happens only if founders were started from older files. openraft assumes that entries with equal ids are equal,
//! and would splice the two logs. Two checks prevent that: [`admit`] drops the requests of a leader whose log ids
//! contradict the committed ones, and [`keep_comparing`] compares the contents of the logs, and the views that they have
//! led to. When either finds that this node has to give up its log, it sets `diverged`, and the maintenance task calls
//! [`give_up_log`].

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use dchan_core::{MembershipError, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use tracing::{error, warn};

use crate::{
    leadership::has_quorum,
    network::{Request, Summary},
    state::{LogErased, Shared},
    storage::Raft,
    types::{LogId, Vote},
};

/// The longest time between two comparisons, however long a lease lasts. A node whose log has diverged may be unable to
/// start until the next one.
const MAX_COMPARISON_INTERVAL: Duration = Duration::from_secs(5);

/// The first sentence of the fault that `give_up_log` reports to the operator.
const DIVERGED: &str = "this node's log of the membership has changes that the other founders have lost, because they \
                        were started from older files";

/// The end of the fault, if the log is erased.
const ERASED: &str = "It is erased, and the node takes their log. Unless it is still starting, start this node again \
                      with the same directory";

/// Returns whether a membership has failed to start only because it has given up its log, so that a new one will start.
pub fn is_log_erased(error: &MembershipError) -> bool {
    matches!(error, MembershipError::Storage(cause) if cause.is::<LogErased>())
}

/// What a leader's request shows about its log.
struct LeaderLog {
    vote: Vote,
    /// The last entry that the leader has committed, as far as the request tells.
    committed: Option<LogId>,
    /// Whether the request names a log id that contradicts the entries that this node has committed.
    contradicts: bool,
}

/// Checks a request against the committed entries, and returns whether openraft may get it. Remembers a leader that
/// contradicts them, and sets `diverged` once a majority follows that leader.
pub(super) fn admit(shared: &Shared, from: NodeId, request: &Request) -> bool {
    let Some(LeaderLog { vote, committed, contradicts }) = leader_log(shared, request) else {
        return true;
    };

    // A node without a vote must not be able to erase a log.
    if contradicts && shared.is_voter(from) {
        *shared.state.contradicting_leader.lock() = Some(vote);
    }

    let is_contradicting_leader = *shared.state.contradicting_leader.lock() == Some(vote);
    if is_contradicting_leader {
        if has_committed_own_entry(vote.leader_id.term, committed) {
            let _was_set = shared.state.diverged.set(());
        }
        // All of its requests are dropped, even heartbeats that contradict nothing. If it contradicts a majority of the
        // voters, they then elect another leader.
        return false;
    }

    // The server has a check of its own for snapshots, which answers with a refusal.
    !contradicts || matches!(request, Request::Snapshot(_))
}

/// Compares the log ids in a request with the committed entries. `None` unless the request replicates a log.
fn leader_log(shared: &Shared, request: &Request) -> Option<LeaderLog> {
    match request {
        Request::Append(rpc) => {
            let entries = rpc.entries.iter().map(|entry| entry.log_id);
            let ids = entries.chain(rpc.prev_log_id).chain(rpc.leader_commit);
            let contradicts = shared.store.is_contradicted(&rpc.vote, ids);
            Some(LeaderLog { vote: rpc.vote, committed: rpc.leader_commit, contradicts })
        }
        Request::Snapshot(chunk) => {
            let last = chunk.meta.last_log_id;
            let contradicts = shared.store.is_contradicted(&chunk.vote, last);
            Some(LeaderLog { vote: chunk.vote, committed: last, contradicts })
        }
        _ => None,
    }
}

/// Returns whether the leader of `term` has committed an entry of that term, which proves that a majority follows it.
/// If its log contradicts this node's, that majority does not include this node, so nobody relies on what this node has
/// acknowledged.
fn has_committed_own_entry(term: u64, committed: Option<LogId>) -> bool {
    committed.is_some_and(|last| last.leader_id.term == term)
}

/// Describes this node's log for another node.
pub(super) fn summary(shared: &Shared) -> io::Result<Summary> {
    let log = shared.store.summary()?;

    // Other nodes erase their logs on this claim, so only a leader that a majority follows may make it.
    let leads = shared.current_raft().is_some_and(|raft| {
        let vote = raft.metrics().borrow_watched().vote;
        let is_elected = vote == Vote::new_committed(log.term, shared.me.id.0);
        is_elected && has_quorum(shared, raft) && has_committed_own_entry(log.term, log.committed)
    });
    let view = if leads {
        Some(shared.store.view_checksum()?)
    } else {
        None
    };
    Ok(Summary { log, leads, view })
}

/// Compares this node's log with that of each new leader, and every few seconds: a leader that was started from older
/// files can have the same vote as before.
pub(super) async fn keep_comparing(shared: Arc<Shared>) {
    shared.raft.wait().await;

    let interval = MAX_COMPARISON_INTERVAL.min(shared.config.times.removal_after / 2);
    loop {
        shared.pause_until_new_leader(interval).await;
        compare_with_leader(&shared).await;
    }
}

/// Compares this node's log with the leader's, and returns whether it has diverged. In that case this also sets
/// `diverged`, so that the log is erased.
///
/// The log has diverged unless the leader's *covers* it: the leader has this node's last committed entry and every
/// entry of the leader's own term, and the two logs do not differ under equal ids. It has also diverged if the same
/// entry has led to another view here. That shows a splice even after its entries have been purged.
pub(super) async fn compare_with_leader(shared: &Shared) -> bool {
    let Some((leader, addr)) = shared.leader() else {
        return false;
    };
    if leader == shared.me.id || shared.current_raft().is_none() {
        return false;
    }
    // A node without a vote must not be able to erase a log.
    if !shared.is_voter(leader) {
        return false;
    }

    let Ok(own) = shared.store.summary().inspect_err(warn_of_no_comparison) else {
        return false;
    };
    let asking = shared.peers.summary_of(leader, &addr, shared.config.times.request);
    // Without an answer the log stays as it is, until `keep_comparing` asks again.
    let Ok(Some(theirs)) = asking.await else {
        return false;
    };

    // A leader of an earlier term may have been deposed. If not, it steps down when this node rejects it.
    if !theirs.leads || theirs.log.term < own.term {
        return false;
    }

    let has_other_view = theirs.view.is_some_and(|their_view| {
        let own_view = shared.store.view_checksum().inspect_err(warn_of_no_comparison);
        own_view.is_ok_and(|own_view| their_view.contradicts(&own_view))
    });
    let has_diverged = has_other_view || !theirs.log.covers(&own);
    if has_diverged {
        let _was_set = shared.state.diverged.set(());
    }
    has_diverged
}

fn warn_of_no_comparison(error: &io::Error) {
    warn!(%error, "cannot compare this node's log of the membership with the leader's");
}

/// Stops openraft, erases the log, and reports a fault. The node needs a restart, because its view cannot go back.
pub(super) async fn give_up_log(shared: &Shared, raft: &Raft) {
    // These two are known from the log, and the next process needs them to find its cluster without one.
    let voters = shared.voter_addrs();
    let epoch = shared.peers.epoch();
    if raft.shutdown().await.is_err() {
        error!("Raft did not stop in good order");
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
    error!("{fault}");

    // The fault comes last, because it may end the process, and the next process must not find the same log.
    let is_first_fault = shared.state.raft_fault.set(fault).is_ok();
    if is_first_fault {
        shared.state.has_raft_failed.store(true, Relaxed);
    }
    shared.publish_leader(None, shared.term());
}
