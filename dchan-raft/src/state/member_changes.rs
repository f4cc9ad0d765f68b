//! Batches changes to the Raft membership. openraft accepts one membership change at a time, so all pending changes are
//! committed together.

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

use crate::{storage::Raft, telemetry::targets, types::StoredMembership};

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
        let changes = mem::take(&mut *self.pending.lock());
        let is_committed = guard.is_some() && commit(raft, &changes).await;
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
        // Learners may have come and gone in the meantime.
        let last = raft.metrics().borrow_watched().membership_config.clone();
        if last.membership().get_joint_config() != seen.membership().get_joint_config() {
            return false;
        }
        let unchanged =
            Precondition::LastMembershipLogId { last_membership_log_id: *last.log_id() };
        let change = ChangeMembers::ReplaceAllVoters(voters);
        match raft.change_membership_if(change, false, [unchanged]).await {
            Ok(_) => true,
            Err(error) => log_failure(&error),
        }
    }

    /// Waits until no other change is in progress and the last one is committed, because openraft would otherwise
    /// refuse the next change and log an error. Returns `None` if openraft has stopped, or if this node is
    /// no voter: a leader that has been removed goes on leading for a moment, but must not change the membership.
    async fn lock(&self, raft: &Raft) -> Option<MutexGuard<'_, ()>> {
        let guard = self.in_progress.lock().await;
        let mut metrics = raft.metrics();
        loop {
            {
                let now = metrics.borrow_watched();
                if now.membership_config.log_id() == now.committed_membership_config.log_id() {
                    return now
                        .membership_config
                        .voter_ids()
                        .any(|id| id == now.id)
                        .then_some(guard);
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
    let known = |id: &NodeId| before.membership().get_node(&id.0);
    let new_addr = |change: &PendingChange| {
        let addr = change.addr.clone();
        let addr = addr.filter(|addr| known(&change.id).is_some_and(|known| known != addr))?;
        Some((change.id.0, addr))
    };
    let new_addrs: BTreeMap<u64, BasicNode> = changes.iter().filter_map(new_addr).collect();
    if !new_addrs.is_empty() {
        // This is the only way to change addresses in openraft, and it cannot include other changes. Their callers will
        // retry.
        return match raft.change_membership(ChangeMembers::SetNodes(new_addrs), true).await {
            Ok(_) => changes
                .iter()
                .all(|change| change.addr.is_some() && known(&change.id).is_some()),
            Err(error) => log_failure(&error),
        };
    }
    let Some(after) = changed_membership(&before, changes) else {
        return true;
    };
    // Unlike `change_membership`, this logs no error if the node no longer leads.
    let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *before.log_id() };
    match raft.append_membership(after, EntryPayload::Blank, [unchanged]).await {
        Ok(_) => true,
        Err(error) => log_failure(&error),
    }
}

/// Logs why changes were not committed. Returns false, as [`commit`] does then.
fn log_failure(error: &dyn Display) -> bool {
    tracing::debug!(target: targets::MEMBERS, %error, "the members are not changed yet");
    false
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
        match addr {
            Some(addr) => drop(new.insert(id.0, addr.clone())),
            None if voters.contains(&id.0) => {}
            None => drop(new.remove(&id.0)),
        }
    }
    if new == old {
        return None;
    }
    Membership::new(members.get_joint_config().clone(), new).ok()
}
