//! Grants, renews and revokes the leases of singletons.
//!
//! Grants and revocations are committed. A renewal is not: the leader confirms that it still leads, and notes the time.
//! A new leader therefore takes each lease as renewed when its own term began.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::Leader;
use crate::{
    entry::{Format, Op},
    protocol::{Answer, LeaseAction, LeaseRequest, Request},
    state::{MAX_SINGLETONS, Singletons, State},
};

/// The time after its last renewal at which a lease is revoked. Its holder has stopped 2 s earlier.
const REVOKE_AFTER: Duration = Duration::from_secs(12);

/// The number of revocations in one entry.
const MAX_REVOKED: usize = 64;

/// When each lease expires. One that is missing here is being revoked.
#[derive(Default)]
pub(super) struct Leases {
    expiries: BTreeMap<Box<str>, Instant>,
    /// No lease expires before this time.
    next_check: Option<Instant>,
}

impl Leases {
    pub(super) fn begin(&mut self, name: Box<str>) {
        let expiry = Instant::now() + REVOKE_AFTER;
        self.expiries.insert(name, expiry);
        self.next_check.get_or_insert(expiry);
    }

    /// Returns the token, or `None` if the offer does not have the lease.
    fn renew(&mut self, singletons: &Singletons, name: &str, offer: u64) -> Option<i64> {
        let token = singletons.token(name, offer)?;
        *self.expiries.get_mut(name)? = Instant::now() + REVOKE_AFTER;
        Some(token)
    }

    /// Returns when the first lease expires, or an earlier time that is still to come.
    pub(super) fn next_check(&mut self, singletons: &Singletons) -> Option<Instant> {
        if self.next_check? <= Instant::now() {
            self.expiries.retain(|name, _| singletons.holders.contains_key(name));
            self.next_check = self.expiries.values().min().copied();
        }
        self.next_check
    }

    pub(super) fn revoke_expired(&mut self, singletons: &Singletons, ops: &mut Vec<Op>) {
        if self.next_check.is_none_or(|time| time > Instant::now()) {
            return;
        }
        let now = Instant::now();
        let expired = self.expiries.iter().filter(|(_, expiry)| **expiry <= now);
        for name in Vec::from_iter(expired.take(MAX_REVOKED).map(|(name, _)| name.clone())) {
            self.expiries.remove(&name);
            ops.extend(
                singletons
                    .holders
                    .get(&name)
                    .map(|holder| Op::Revoke { name, offer: holder.offer }),
            );
        }
    }
}

/// Handles a request like [`Leader::answer`].
pub(super) async fn answer(leader: &Arc<Leader>, request: LeaseRequest) -> Option<Answer> {
    if !leader.term.has_lease() {
        return None;
    }
    let LeaseRequest { name, offer, action } = &request;
    let needs_entry = match action {
        LeaseAction::Acquire(_) => {
            match leader.group.read(|state| may_grant(leader, state.singletons(), name)) {
                Ok(may_grant) => may_grant,
                Err(reason) => return Some(Answer::Refused(reason)),
            }
        }
        LeaseAction::Renew => false,
        // The grant may still be on its way through the log.
        LeaseAction::Release => leader.group.read(State::format) >= Format::Two,
    };
    if needs_entry {
        let answer = leader.commit(Request::Lease(request.clone())).await?;
        if !matches!(answer, Answer::Committed) {
            return Some(answer);
        }
    }
    if !holds(leader, &request) {
        return Some(Answer::Lease(None));
    }
    leader.term.confirm().await.ok()?;
    Some(Answer::Lease(
        leader.with(|agenda, state| agenda.leases.renew(state.singletons(), name, *offer)),
    ))
}

fn holds(leader: &Leader, request: &LeaseRequest) -> bool {
    leader
        .group
        .read(|state| state.singletons().token(&request.name, request.offer).is_some())
}

fn may_grant(leader: &Leader, singletons: &Singletons, name: &str) -> Result<bool, String> {
    if singletons.holders.contains_key(name) {
        return Ok(false);
    }
    if singletons.holders.len() >= MAX_SINGLETONS {
        return Err(format!("the cluster has {MAX_SINGLETONS} singletons already"));
    }
    let since = |time| leader.group.now().saturating_sub(Duration::from_millis(time));
    if singletons.restored_at.is_some_and(|time| since(time) < REVOKE_AFTER) {
        return Ok(false);
    }
    // A recovery may have lost the entry of a grant.
    Ok(singletons.epoch == leader.epoch() || leader.began.elapsed() >= REVOKE_AFTER)
}
