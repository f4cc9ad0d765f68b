//! Recognises a burst of items, and a handler that computes between its items and never waits.
//!
//! A connection is written when the sending task yields, so that many messages share a write. A handler that computes
//! does not yield, and each of its items would stay in the lane while it computes the next ones.

use std::time::Duration;

use tokio::time::Instant;

/// An item that has taken this long is worth a write of its own.
const SLOW_ITEM: Duration = Duration::from_millis(1);
/// After this many quick items in a row, the clock is read only once for this many.
const ITEMS_PER_CHECK: u64 = 64;

/// So many items without a pause make a burst. Short streams stay below this.
const MIN_BURST: u64 = 16;

/// The pace at which a handler produces its items.
pub(super) struct Pace {
    last_check: Instant,
    /// The number of items since the last slow one.
    quick_in_row: u64,
    /// Whether the handler has waited since `last_check`, which accounts for any time.
    has_waited: bool,
    /// The number of items since the last wait or slow item.
    burst: u64,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { last_check: Instant::now(), quick_in_row: 0, has_waited: false, burst: 0 }
    }

    /// Records that the handler has had to wait, and so has yielded.
    pub(super) fn on_waited(&mut self) {
        self.has_waited = true;
        self.end_burst();
    }

    /// Whether the items follow each other so closely that they can share a response.
    #[inline]
    pub(super) fn is_bursting(&self) -> bool {
        self.burst >= MIN_BURST
    }

    pub(super) fn end_burst(&mut self) {
        self.burst = 0;
    }

    /// Counts an item. Returns whether the handler has computed it for long, and so will probably do that again.
    #[inline]
    pub(super) fn on_item(&mut self) -> bool {
        self.quick_in_row += 1;
        self.burst += 1;
        let is_check_due = self.quick_in_row < ITEMS_PER_CHECK
            || self.quick_in_row.is_multiple_of(ITEMS_PER_CHECK);
        if !is_check_due {
            return false;
        }

        let now = Instant::now();
        let is_slow = !self.has_waited && now >= self.last_check + SLOW_ITEM;
        if is_slow {
            self.quick_in_row = 0;
            self.end_burst();
        }
        self.last_check = now;
        self.has_waited = false;
        is_slow
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_items_that_take_long_without_a_wait_are_slow() {
        let mut pace = Pace::new();
        assert!(!pace.on_item());
        advance(SLOW_ITEM).await;
        assert!(pace.on_item());

        pace.on_waited();
        advance(SLOW_ITEM).await;
        assert!(!pace.on_item());
        assert!((0..1000).all(|_| !pace.on_item()));

        // A change of pace is noticed at the next check, and from then on each item is checked.
        advance(SLOW_ITEM).await;
        assert!((0..ITEMS_PER_CHECK).any(|_| pace.on_item()));
        advance(SLOW_ITEM).await;
        assert!(pace.on_item());
    }
}
