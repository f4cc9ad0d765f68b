//! Restrictions on a node that has failed as a follower, with exponential backoff.

use std::time::Duration;

/// A penalty lasts at most this many times as long as the first.
const MAX_FACTOR: u32 = 32;
/// A penalty is forgiven when this multiple of its length has passed since its end.
const FORGIVEN_AFTER: u32 = 8;

/// The restrictions on one node.
#[derive(Debug, Default)]
pub(super) struct Penalties {
    /// The node does not follow the stream, and gets direct copies.
    pub(super) excluded: Penalty,
    /// The node has no children.
    pub(super) demoted: Penalty,
    /// The node's parent is the origin.
    pub(super) orphaned: Penalty,
    /// The node counts as a slow relay.
    pub(super) slow: Penalty,
}

impl Penalties {
    /// Whether all penalties are [forgiven](Penalty::is_forgiven), so that the plan can forget the node.
    pub(super) fn are_forgiven(&self, now: Duration) -> bool {
        let all = [&self.excluded, &self.demoted, &self.orphaned, &self.slow];
        all.into_iter().all(|penalty| penalty.is_forgiven(now))
    }
}

/// A restriction that ends by itself.
#[derive(Debug, Default)]
pub(super) struct Penalty {
    until: Duration,
    /// The length with which the penalty was last imposed.
    length: Duration,
}

impl Penalty {
    /// Imposes the penalty for the time `first`, or for twice its last length unless it was forgiven. A penalty that
    /// still holds does not double, and lasts for at least `first` from now on.
    pub(super) fn impose(&mut self, first: Duration, now: Duration) {
        if self.holds(now) {
            self.until = self.until.max(now + first);
            return;
        }

        let length = if self.is_forgiven(now) { first } else { 2 * self.length };
        self.length = length.clamp(first, MAX_FACTOR * first);
        self.until = now + self.length;
    }

    pub(super) fn holds(&self, now: Duration) -> bool {
        now < self.until
    }

    /// Whether the penalty has ended so long ago that the next one is as short as the first.
    pub(super) fn is_forgiven(&self, now: Duration) -> bool {
        now >= self.until + FORGIVEN_AFTER * self.length
    }
}
