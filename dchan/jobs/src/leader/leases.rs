//! Grants, renews and revokes the leases of singletons (rule `singleton-leases`).
//!
//! Grants and revocations are committed. A renewal is not: the leader confirms that it still leads, and notes the time.
//! A new leader therefore takes each lease as renewed when its own term began.
//!
//! In this file, a *lease* is always that of a singleton. An *offer* is the random id under which a node asks for one.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::Leader;
use crate::{
    entry::Op,
    protocol::{Answer, LeaseAction, LeaseRequest, Request},
    state::{MAX_SINGLETONS, Singletons},
};

/// The time after its last renewal at which a lease is revoked. Its holder has stopped 2 s earlier.
const REVOKE_AFTER: Duration = Duration::from_secs(12);

/// The maximum number of revocations in one entry.
const MAX_REVOKED: usize = 64;

/// When each lease expires. A lease that is in the state but not here is being revoked.
#[derive(Default)]
pub(super) struct SingletonLeases {
    expiries: BTreeMap<Box<str>, Instant>,
    /// No lease expires before this time.
    next_check: Option<Instant>,
}

impl SingletonLeases {
    /// Starts the time of a lease that was just granted, or that this leader has inherited.
    pub(super) fn begin(&mut self, name: Box<str>) {
        let expiry = Instant::now() + REVOKE_AFTER;
        self.expiries.insert(name, expiry);
        self.next_check.get_or_insert(expiry);
    }

    /// Extends a lease and returns its token, or `None` if the offer does not have the lease.
    fn renew(&mut self, singletons: &Singletons, name: &str, offer: u64) -> Option<i64> {
        let token = singletons.token(name, offer)?;
        let expiry = self.expiries.get_mut(name)?;
        *expiry = Instant::now() + REVOKE_AFTER;
        Some(token)
    }

    /// Returns when the first lease expires, or an earlier time that is still to come.
    pub(super) fn next_check(&mut self, singletons: &Singletons) -> Option<Instant> {
        // Renewals and releases leave `next_check` as it is, so it is brought up to date only when it has come.
        if self.next_check? <= Instant::now() {
            self.expiries.retain(|name, _| singletons.holders.contains_key(name));
            self.next_check = self.expiries.values().min().copied();
        }
        self.next_check
    }

    /// Adds the revocations of expired leases to `ops`. These leases cannot be renewed from now on.
    pub(super) fn revoke_expired(&mut self, singletons: &Singletons, ops: &mut Vec<Op>) {
        if self.next_check.is_none_or(|time| time > Instant::now()) {
            return;
        }

        let now = Instant::now();
        let expired: Vec<_> = self
            .expiries
            .iter()
            .filter(|(_, expiry)| **expiry <= now)
            .take(MAX_REVOKED)
            .map(|(name, _)| name.clone())
            .collect();

        for name in expired {
            self.expiries.remove(&name);
            // A lease that its holder has released needs no revocation.
            if let Some(holder) = singletons.holders.get(&name) {
                ops.push(Op::Revoke { name, offer: holder.offer });
            }
        }
    }
}

/// Handles a request like [`Leader::answer`].
pub(super) async fn answer(leader: &Arc<Leader>, request: LeaseRequest) -> Option<Answer> {
    if !leader.has_majority() {
        return None;
    }

    let LeaseRequest { name, offer, action } = &request;
    let needs_entry = match action {
        LeaseAction::Acquire(_) => {
            match leader.raft.read(|state| may_grant(leader, state.singletons(), name)) {
                Ok(may_grant) => may_grant,
                Err(reason) => return Some(Answer::Refused(reason)),
            }
        }
        LeaseAction::Renew => false,
        // A release is committed even if the offer has no lease, as its grant may still be on its way through the log.
        LeaseAction::Release => true,
    };
    if needs_entry {
        let answer = leader.commit(Request::Lease(request.clone())).await?;
        if !matches!(answer, Answer::Committed) {
            return Some(answer);
        }
    }

    // Each action ends like a renewal: if the offer has the lease by now, that is extended, and its token is returned.
    // After a release, or while another offer has the lease, there is no token.
    if !holds(leader, &request) {
        return Some(Answer::Lease(None));
    }

    // A renewal is not in the log, so it counts only if no other leader can have taken over.
    leader.term.confirm().await.ok()?;
    let token = leader
        .with(|agenda, state| agenda.singleton_leases.renew(state.singletons(), name, *offer));
    Some(Answer::Lease(token))
}

/// Returns whether the offer of a request has the lease.
fn holds(leader: &Leader, request: &LeaseRequest) -> bool {
    leader
        .raft
        .read(|state| state.singletons().token(&request.name, request.offer).is_some())
}

/// Returns whether a lease is free now, or the reason for refusing the request.
fn may_grant(leader: &Leader, singletons: &Singletons, name: &str) -> Result<bool, String> {
    if singletons.holders.contains_key(name) {
        return Ok(false);
    }
    if singletons.holders.len() >= MAX_SINGLETONS {
        return Err(format!("the cluster has {MAX_SINGLETONS} singletons already"));
    }

    // A holder in the cluster from which a backup was restored may still be running.
    if let Some(restored_at) = singletons.restored_at
        && leader.raft.now().saturating_sub(Duration::from_millis(restored_at)) < REVOKE_AFTER
    {
        return Ok(false);
    }

    // The epochs differ if the cluster was recovered since the last grant. A recovery may have lost the entry of a
    // grant, whose holder must have stopped before the next grant.
    Ok(singletons.epoch == leader.epoch() || leader.began.elapsed() >= REVOKE_AFTER)
}
