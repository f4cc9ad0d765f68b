//! Overdrafts for lanes whose permits hold all their credit (rule `credit-overdraft`).
//!
//! Idle lanes keep their standing credit, which may be all of a small capacity. A sender that holds a permit and sends another
//! message would then wait for ever at an empty receiver, because no taken message brings new credit. So it says that its
//! permits block it, and gets one message beyond the capacity.

use super::{AccountId, Grants, Window};
use crate::lane::Volume;

/// The overdrafts of all lanes.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Overdrafts {
    /// Their sum in messages, which is at most the capacity. They do not count against it.
    pub(super) messages: u64,
    /// The lanes that permits block, each with the limit in messages at which it has said so.
    blocked: Vec<(AccountId, u64)>,
}

impl Window {
    /// Records that a sender waits for credit, and that its permits hold all that is left of a `limit` in messages.
    pub(crate) fn on_blocked_by_permits(&mut self, id: AccountId, limit: u64) {
        // A worker's slots are no buffer, so it has none beyond its capacity.
        if !self.is_worker {
            self.overdrafts.blocked.retain(|(other, _)| *other != id);
            self.overdrafts.blocked.push((id, limit));
        }
    }

    /// Records that a sender in this process waits for credit, while its permits hold `reserved` messages.
    pub(crate) fn check_local_permits(&mut self, id: AccountId, reserved: u64) {
        if let Some(account) = self.accounts.get(&id)
            && (1..=reserved).contains(&account.unused().messages)
        {
            self.on_blocked_by_permits(id, account.limit().messages);
        }
    }

    /// Returns the sum of all overdrafts, in messages.
    #[cfg(test)]
    pub(crate) fn overdrafts(&self) -> u64 {
        self.overdrafts.messages
    }

    /// Grants an overdraft to each blocked lane that may have one now.
    pub(super) fn grant_overdrafts(&mut self, grants: &mut Grants) {
        if self.overdrafts.blocked.is_empty() {
            return;
        }

        for (id, limit) in std::mem::take(&mut self.overdrafts.blocked) {
            let Some(account) = self.accounts.get(&id) else {
                continue;
            };
            let is_blocked = account.limit().messages == limit && account.unused().messages > 0;
            if !is_blocked || !account.can_use_credit() {
                continue;
            }

            // Backpressure holds while the lane has stored messages, or messages and permits fill the capacity.
            let has_room = account.is_drained() && self.occupied_for(id) < self.capacity.messages;
            let is_overdrawn = self.overdrafts.messages >= self.capacity.messages;
            if !has_room || is_overdrawn || account.is_asked() {
                self.overdrafts.blocked.push((id, limit));
                if has_room && is_overdrawn {
                    // The permits of other lanes may be gone.
                    self.reclaim_for(id, grants);
                }
                continue;
            }

            let grant = Volume::new(1, u64::from(account.unused().bytes == 0));
            self.overdrafts.messages += 1;
            self.change(id, |account| {
                account.overdraft += 1;
                account.grant(grant);
            });
            grants.granted.push(id);
        }
    }

    /// Returns the messages of credit that are in use, without the standing credit of other lanes than `blocked`.
    fn occupied_for(&self, blocked: AccountId) -> u64 {
        let mut occupied = self.used.messages;
        for (&id, account) in self.accounts.iter() {
            let unused = account.unused().messages;
            if id != blocked && unused <= self.division.standing.messages {
                occupied -= unused;
            }
        }
        occupied
    }
}
