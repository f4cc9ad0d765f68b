//! The leases of singletons. Only the leader knows when each was last renewed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::entry::{Holder, Millis};

/// The number of singletons that can be held at a time.
pub(crate) const MAX_SINGLETONS: usize = 4096;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Singletons {
    pub(crate) holders: BTreeMap<Box<str>, Holder>,
    /// The highest token so far. All singletons share this count, so a singleton without a holder takes no memory.
    pub(super) last_token: i64,
    /// The number of recoveries before the last grant.
    pub(crate) epoch: u32,
    /// When the last backup was restored. A holder in the cluster that the backup is from may still run for some time.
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

    /// Grants a lease, unless it has a holder or too many others do. Returns whether it is granted.
    pub(super) fn grant(&mut self, name: Box<str>, holder: Holder, epoch: u32) -> bool {
        if self.holders.contains_key(&name) || self.holders.len() >= MAX_SINGLETONS {
            return false;
        }

        // The leader proposes its wall clock as the token, but tokens must rise even if that clock does not.
        self.last_token = holder.token.max(self.last_token.saturating_add(1));
        self.epoch = epoch;
        self.holders.insert(name, Holder { token: self.last_token, ..holder });
        true
    }

    /// Notes that a backup with this last token is restored.
    pub(super) fn restore(&mut self, token: i64, now: Millis) {
        self.last_token = self.last_token.max(token);
        self.restored_at = Some(now);
    }

    /// Ends a lease, if this offer has it.
    pub(super) fn revoke(&mut self, name: &str, offer: u64) {
        if self.token(name, offer).is_some() {
            self.holders.remove(name);
        }
    }
}
