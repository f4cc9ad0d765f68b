//! The leases of singletons. Only the leader knows when each was last renewed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::entry::{Holder, Millis};

/// The number of singletons that can be held at a time.
pub(crate) const MAX_SINGLETONS: usize = 4096;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Singletons {
    pub(crate) holders: BTreeMap<Box<str>, Holder>,
    /// All singletons share it, so one without a holder takes no memory.
    pub(super) last_token: i64,
    /// The number of recoveries before the last grant.
    pub(crate) epoch: u32,
    /// When the last backup was restored. A holder of its cluster may still run for some time.
    pub(crate) restored_at: Option<Millis>,
}

impl Singletons {
    /// Returns the token of a lease that this offer has.
    pub(crate) fn token(&self, name: &str, offer: u64) -> Option<i64> {
        self.holders
            .get(name)
            .filter(|holder| holder.offer == offer)
            .map(|holder| holder.token)
    }

    /// Returns whether the lease is granted.
    pub(super) fn grant(&mut self, name: Box<str>, holder: Holder, epoch: u32) -> bool {
        if self.holders.contains_key(&name) || self.holders.len() >= MAX_SINGLETONS {
            return false;
        }
        self.last_token = holder.token.max(self.last_token.saturating_add(1));
        self.epoch = epoch;
        self.holders.insert(name, Holder { token: self.last_token, ..holder });
        true
    }

    pub(super) fn restore(&mut self, token: i64, now: Millis) {
        self.last_token = self.last_token.max(token);
        self.restored_at = Some(now);
    }

    pub(super) fn revoke(&mut self, name: &str, offer: u64) {
        if self.token(name, offer).is_some() {
            self.holders.remove(name);
        }
    }
}
