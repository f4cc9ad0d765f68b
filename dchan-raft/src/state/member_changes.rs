//! Batches changes to the Raft membership. openraft accepts one membership change at a time, so all pending changes are
//! committed together.
//!
//! The *Raft membership* lists the nodes that get the log: the voters, and the learners without a vote. The batched
//! changes add or remove learners, or change addresses. Only `replace_voters` changes who votes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    mem,
};

use dchan_core::NodeId;
use openraft::{
    BasicNode, ChangeMembers, EntryPayload, Membership, Precondition,
    async_runtime::watch::WatchReceiver,
};
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, oneshot};

use crate::{storage::Raft, types::StoredMembership};

/// The changes that are waiting to be passed to openraft.
#[derive(Debug, Default)]
pub(crate) struct MemberChanges {
    /// Held while a change is committed.
    in_progress: tokio::sync::Mutex<()>,
    pending: Mutex<Vec<PendingChange>>,
}

#[derive(Debug)]
struct PendingChange {
    id: NodeId,
    /// Where openraft should replicate to the node; `None` if it should stop.
    addr: Option<BasicNode>,
    /// Receives whether the change is committed.
    done: oneshot::Sender<bool>,
}

impl MemberChanges {
    /// Makes openraft replicate to a node at `addr`, or stop replicating if `addr` is `None`. A voter is never removed.
    /// Returns whether the change is committed; if not, the caller should retry.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change may or may not be made.
    pub(crate) async fn change(&self, raft: &Raft, id: NodeId, addr: Option<BasicNode>) -> bool {
        let (done, mut committed) = oneshot::channel();
        self.pending.lock().push(PendingChange { id, addr, done });

        let guard = tokio::select! {
            biased;
            // Another caller has committed this change in its batch, or was cancelled while doing so.
            committed = &mut committed => return committed.unwrap_or(false),
            guard = self.lock(raft) => guard,
        };

        // The caller that gets the lock commits all pending changes, and gets its result like the other callers.
        let changes = mem::take(&mut *self.pending.lock());
        let is_committed = if guard.is_some() {
            commit(raft, &changes).await
        } else {
            false
        };
        for change in changes {
            // An error means that the caller no longer waits.
            let _ = change.done.send(is_committed);
        }
        committed.await.unwrap_or(false)
    }

    /// Makes these nodes the only voters, provided that the voters are still those of `seen` (compare-and-set). Returns
    /// whether that is committed: if not, it may still happen.
    pub(crate) async fn replace_voters(
        &self,
        raft: &Raft,
        seen: &StoredMembership,
        voters: BTreeSet<u64>,
    ) -> bool {
        let Some(_guard) = self.lock(raft).await else {
            return false;
        };

        // Only the voters are compared, because learners may have come and gone in the meantime.
        let last = raft.metrics().borrow_watched().membership_config.clone();
        if last.membership().get_joint_config() != seen.membership().get_joint_config() {
            return false;
        }

        let unchanged =
            Precondition::LastMembershipLogId { last_membership_log_id: *last.log_id() };
        let change = ChangeMembers::ReplaceAllVoters(voters);
        let keep_as_learners = false;
        if let Err(error) = raft.change_membership_if(change, keep_as_learners, [unchanged]).await {
            log_failure(&error);
            return false;
        }
        true
    }

    /// Waits until no other change is in progress and the last one is committed, because openraft would otherwise
    /// refuse the next change and log an error. Returns `None` if openraft has stopped, or if this node is
    /// no voter: a leader that has been removed goes on leading for a moment, but must not change the membership.
    async fn lock(&self, raft: &Raft) -> Option<MutexGuard<'_, ()>> {
        let guard = self.in_progress.lock().await;

        let mut metrics = raft.metrics();
        loop {
            // The borrow blocks openraft, and must end before the wait.
            {
                let current = metrics.borrow_watched();
                let members = &current.membership_config;
                if members.log_id() == current.committed_membership_config.log_id() {
                    let is_voter = members.voter_ids().any(|id| id == current.id);
                    return if is_voter { Some(guard) } else { None };
                }
            }
            metrics.changed().await.ok()?;
        }
    }
}

/// Starts or stops replication to nodes, without changing the voters. Stopping it for a voter has no effect and counts
/// as success. Returns whether all changes were made; if not, the callers should retry.
async fn commit(raft: &Raft, changes: &[PendingChange]) -> bool {
    let before = raft.metrics().borrow_watched().membership_config.clone();

    // `SetNodes` is the only way to change addresses in openraft, and it cannot include other changes.
    let new_addrs = changed_addrs(&before, changes);
    if !new_addrs.is_empty() {
        if let Err(error) = raft.change_membership(ChangeMembers::SetNodes(new_addrs), true).await {
            log_failure(&error);
            return false;
        }

        // If the batch also adds or removes a node, that is left undone, and all of its callers retry.
        let members = before.membership();
        return changes
            .iter()
            .all(|change| change.addr.is_some() && members.get_node(&change.id.0).is_some());
    }

    let Some(after) = changed_membership(&before, changes) else {
        return true;
    };

    // Unlike `change_membership`, this logs no error if the node no longer leads.
    let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *before.log_id() };
    if let Err(error) = raft.append_membership(after, EntryPayload::Blank, [unchanged]).await {
        log_failure(&error);
        return false;
    }
    true
}

/// Logs why changes were not committed.
fn log_failure(error: &dyn Display) {
    tracing::debug!(%error, "the members are not changed yet");
}

/// The new addresses that the changes give to nodes that are in the Raft membership already.
fn changed_addrs(before: &StoredMembership, changes: &[PendingChange]) -> BTreeMap<u64, BasicNode> {
    let mut new_addrs = BTreeMap::new();
    for change in changes {
        if let Some(new) = &change.addr
            && let Some(old) = before.membership().get_node(&change.id.0)
            && old != new
        {
            new_addrs.insert(change.id.0, new.clone());
        }
    }
    new_addrs
}

/// The Raft membership with these changes, except that voters are not removed. `None` if they make no difference.
fn changed_membership(
    before: &StoredMembership,
    changes: &[PendingChange],
) -> Option<Membership<u64, BasicNode>> {
    let members = before.membership();
    let voters: Vec<u64> = members.voter_ids().collect();
    let old: BTreeMap<u64, BasicNode> =
        members.nodes().map(|(id, node)| (*id, node.clone())).collect();

    let mut new = old.clone();
    for PendingChange { id, addr, .. } in changes {
        if let Some(addr) = addr {
            new.insert(id.0, addr.clone());
        } else if !voters.contains(&id.0) {
            new.remove(&id.0);
        }
    }

    if new == old {
        return None;
    }
    Membership::new(members.get_joint_config().clone(), new).ok()
}
