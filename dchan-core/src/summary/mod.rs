//! The rules by which a publisher sends a message only to the processes that may want it, as two state machines without
//! tasks, clocks or I/O (see `docs/internals/protocol/subjects.md`).
//!
//! ```text
//!  receiver                                          publisher
//!  subscribe ──▶ Summaries ── UpdatePart ──────────▶ Audience ◀── publish
//!                    ▲ ▲                              │ │ │
//!                    │ └───── FilterState ────────────┘ │ └─▶ Recent
//!  subscriptions ◀───┴─────── copies, with FilterNote ──┘
//! ```
//!
//! A *summary* has an [`Entry`](crate::wire::Entry) for each pattern that a receiver has subscriptions to. It belongs to
//! one lane, and a lane without one gets every message. Times are in microseconds, on a clock that counts a suspend.

mod audience;
mod entries;
mod entry;
#[cfg(test)]
mod model;
mod recent;
mod sent_copies;
mod summaries;

pub(crate) use self::{
    audience::{Audience, Place, Replay, TooManyEntries},
    entry::{entry_of, inbox_prefix},
    recent::Published,
    summaries::{Recipients, Summaries, Ticket},
};

/// The most entries of a summary, which then has 8 MiB. A receiver with more gets every message.
const MAX_ENTRIES: usize = 2 << 20;

/// By which fraction of the time between two readings the clocks of two machines may differ. NTP corrects a clock by up
/// to 0.05%.
const MAX_DRIFT_DIVISOR: u64 = 100;

/// Returns the earliest time that a peer's clock can have shown at `time` on this node's (rule `summary-time`). The
/// peer's clock showed `sent` before this node's showed `arrived`.
pub(crate) fn earliest_at_peer(time: u64, sent: u64, arrived: u64) -> u64 {
    let drift = time.abs_diff(arrived).div_ceil(MAX_DRIFT_DIVISOR);
    // Each of the three readings is rounded down to a microsecond.
    let rounding = 1;
    sent.saturating_add(time).saturating_sub(arrived + drift + rounding)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_at_the_peer_allows_for_drift_before_and_after_the_heartbeat() {
        assert_eq!(earliest_at_peer(3_000, 50_000, 2_000), 50_989);
        assert_eq!(earliest_at_peer(1_000, 50_000, 2_000), 48_989);
        assert_eq!(earliest_at_peer(0, 10, 2_000), 0);
    }
}
