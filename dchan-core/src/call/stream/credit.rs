//! The flow control of one stream (rule `stream-credit`).
//!
//! The caller sets a *limit* for the total cost of all items since the start of the stream. An item is admitted while the
//! cost of the earlier ones is below that limit, so no item is too large for its credit.

use std::time::Duration;

use tokio::time::Instant;

/// The least that an item costs, in bytes, so that the credit also bounds the number of items.
const MIN_ITEM_COST: u64 = 32;
/// Credit is returned in this many parts of the buffer. The handler has the rest to go on with meanwhile. With
/// more parts, each item of 64 KiB would cost a write and a wake-up in each direction.
const GRANTS_PER_BUFFER: u64 = 2;
/// While the server has no credit, less than a part is returned at most this often. That shows it that a slow caller
/// still reads.
const SMALL_GRANT_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the credit that an item uses if its response has `len` bytes.
#[inline]
pub(super) fn cost_of(len: u64) -> u64 {
    len.max(MIN_ITEM_COST)
}

/// Counts the items of a stream against its credit. The server and the caller each keep one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Account {
    count: u64,
    spent: u64,
    limit: u64,
}

impl Account {
    pub(super) fn new(limit: u64) -> Self {
        Self { count: 0, spent: 0, limit }
    }

    /// The number of items so far, which is also the number of the next one.
    #[inline]
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn limit(&self) -> u64 {
        self.limit
    }

    /// The unused credit. Any amount admits an item.
    #[inline]
    pub(super) fn room(&self) -> u64 {
        self.limit.saturating_sub(self.spent)
    }

    /// Raises the limit. A lower one changes nothing.
    #[inline]
    pub(super) fn raise_limit(&mut self, limit: u64) {
        self.limit = self.limit.max(limit);
    }

    /// Counts an item whose response has `len` bytes.
    #[inline]
    pub(super) fn add(&mut self, len: u64) {
        self.count += 1;
        self.spent = self.spent.saturating_add(cost_of(len));
    }

    /// Counts an item that has arrived, if it is the next one and has credit. Returns whether it has counted it.
    #[inline]
    pub(super) fn admit(&mut self, number: u64, len: u64) -> bool {
        let is_due = number == self.count && self.room() > 0;
        if is_due {
            self.add(len);
        }
        is_due
    }
}

/// Decides when a caller returns the credit of the items that it has read.
pub(super) struct Grants {
    /// The size of the buffer in bytes, which is the first limit.
    buffer: u64,
    /// The cost of all items that were read.
    read: u64,
    /// How much of `read` was returned.
    returned: u64,
    last_small_grant: Option<Instant>,
}

/// A new limit for the server.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Grant {
    pub(super) limit: u64,
    /// Whether it returns a whole part of the buffer, which is worth a write of its own.
    pub(super) is_urgent: bool,
}

impl Grants {
    pub(super) fn new(buffer: u64) -> Self {
        Self { buffer, read: 0, returned: 0, last_small_grant: None }
    }

    /// Counts an item that was read, and returns the new limit if the server is to be told. `is_exhausted` says whether
    /// the server has used all of its credit.
    #[inline]
    pub(super) fn on_read(&mut self, cost: u64, is_exhausted: bool) -> Option<Grant> {
        self.read += cost;

        let has_part = self.read - self.returned >= self.buffer / GRANTS_PER_BUFFER;
        if !has_part && !(is_exhausted && self.take_small_grant()) {
            return None;
        }
        self.returned = self.read;
        Some(Grant { limit: self.buffer + self.read, is_urgent: has_part })
    }

    fn take_small_grant(&mut self) -> bool {
        let now = Instant::now();
        let is_due = self.last_small_grant.is_none_or(|last| now >= last + SMALL_GRANT_INTERVAL);
        if is_due {
            self.last_small_grant = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_item_is_admitted_and_only_with_credit() {
        let mut account = Account::new(40);
        assert!(!account.admit(1, 1), "an item is missing");
        assert!(account.admit(0, 1));
        assert!(!account.admit(0, 1), "the item has come before");
        assert_eq!(account.room(), 40 - MIN_ITEM_COST);

        assert!(account.admit(1, 1000), "any credit admits one item");
        assert!(!account.admit(2, 1));
        account.raise_limit(1032);
        assert!(!account.admit(2, 1));
        account.raise_limit(1033);
        account.raise_limit(0);
        assert!(account.admit(2, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn credit_returns_in_parts_and_sooner_if_the_server_waits() {
        let mut grants = Grants::new(200);
        assert_eq!(grants.on_read(50, false), None);
        assert_eq!(grants.on_read(50, false), Some(Grant { limit: 300, is_urgent: true }));

        assert_eq!(grants.on_read(32, true), Some(Grant { limit: 332, is_urgent: false }));
        assert_eq!(grants.on_read(32, true), None);
        tokio::time::advance(SMALL_GRANT_INTERVAL).await;
        assert_eq!(grants.on_read(32, true), Some(Grant { limit: 396, is_urgent: false }));
    }
}
