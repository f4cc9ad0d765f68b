//! Limits concurrent handshakes, and evicts slow ones.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Limits the number of connections that are in their handshake.
///
/// When all slots are taken, a new connection is rejected, unless the oldest handshake has lasted longer than
/// `evict_after`; that handshake is then cancelled instead. Connections that never send anything therefore cannot block
/// others, while a burst of normal connections is served in turn.
#[derive(Debug)]
pub(super) struct HandshakeLimiter {
    slots: usize,
    /// How long a handshake keeps its slot although others need one. It is longer than a regular handshake takes.
    evict_after: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    next_number: u64,
    /// Oldest first, and therefore sorted by number.
    active: VecDeque<ActiveHandshake>,
}

#[derive(Debug)]
struct ActiveHandshake {
    number: u64,
    since: Instant,
    cancel: CancellationToken,
}

/// Permission for one handshake. The slot becomes free when this is dropped.
#[derive(Debug)]
pub(super) struct HandshakeSlot {
    limiter: Arc<HandshakeLimiter>,
    number: u64,
    /// Cancelled when the slot is given to another connection.
    pub(super) cancel: CancellationToken,
}

impl HandshakeLimiter {
    /// Allows `slots` handshakes at a time.
    pub(super) fn new(slots: usize, evict_after: Duration) -> Arc<Self> {
        Arc::new(Self { slots, evict_after, state: Mutex::default() })
    }

    /// Returns a free slot, or that of a slow handshake, which is cancelled. `None` if there is neither. Cancelling
    /// `parent` cancels the slot, too.
    pub(super) fn acquire(self: &Arc<Self>, parent: &CancellationToken) -> Option<HandshakeSlot> {
        let now = Instant::now();
        let cancel = parent.child_token();

        let mut state = self.state.lock();
        if state.active.len() >= self.slots {
            let oldest = state.active.front()?;
            if now.duration_since(oldest.since) < self.evict_after {
                return None;
            }
            oldest.cancel.cancel();
            state.active.pop_front();
        }

        let number = state.next_number;
        state.next_number += 1;
        state
            .active
            .push_back(ActiveHandshake { number, since: now, cancel: cancel.clone() });
        Some(HandshakeSlot { limiter: self.clone(), number, cancel })
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        let mut state = self.limiter.state.lock();
        // A handshake that was evicted has been removed already.
        if let Ok(at) = state.active.binary_search_by_key(&self.number, |active| active.number) {
            state.active.remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_dawdles_makes_room_and_who_is_new_does_not() {
        let (limiter, node) =
            (HandshakeLimiter::new(2, Duration::from_secs(1)), CancellationToken::new());
        let (first, second) = (limiter.acquire(&node).unwrap(), limiter.acquire(&node).unwrap());
        assert!(limiter.acquire(&node).is_none());
        tokio::time::advance(Duration::from_secs(1)).await;
        let third = limiter.acquire(&node).unwrap();
        assert!(first.cancel.is_cancelled() && !second.cancel.is_cancelled());
        drop(first);
        let fourth = limiter.acquire(&node).unwrap();
        assert!(second.cancel.is_cancelled());
        assert!(limiter.acquire(&node).is_none());
        drop(third);
        assert!(limiter.acquire(&node).is_some());
        node.cancel();
        assert!(fourth.cancel.is_cancelled());
    }
}
