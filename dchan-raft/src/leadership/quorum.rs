//! Tells whether a majority of the voters still follows this leader.

use std::time::Duration;

use openraft::{Instant as _, async_runtime::watch::WatchReceiver};

use crate::{state::Shared, storage::Raft, types::Metrics};

/// Whether a majority of the voters has acknowledged this leader within twice the longest election timeout. If not, the
/// leader was elected a moment ago, or may have been replaced without knowing it.
///
/// This is no lease: a leader may be replaced within that time, or while its machine is suspended. No change of the view
/// relies on it, because each needs a commit.
pub(crate) fn has_quorum(shared: &Shared, raft: &Raft) -> bool {
    let limit = shared.config.times.election_max * 2;
    time_since_quorum_ack(&raft.metrics().borrow_watched()).is_some_and(|time| time <= limit)
}

/// How long ago a majority of the voters last acknowledged this leader; `None` if it has not happened yet. Always zero
/// for a single voter, which is its own majority.
pub(super) fn time_since_quorum_ack(metrics: &Metrics) -> Option<Duration> {
    let is_single = metrics.membership_config.voter_ids().nth(1).is_none();
    if is_single {
        Some(Duration::ZERO)
    } else {
        Some(metrics.last_quorum_acked?.elapsed())
    }
}
