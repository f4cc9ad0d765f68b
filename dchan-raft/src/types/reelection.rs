//! Shortens the election after all voters have restarted.
//!
//! A restarted follower grants no vote for the longest election timeout, because it may have promised that time to a
//! leader as its *lease*. openraft's next round may come long after that. So the last leader asks for pre-votes more
//! often, for a while. Pre-votes do not disturb a leader that was elected meanwhile.

use std::time::Duration;

use openraft::{
    Raft, RaftTypeConfig, async_runtime::watch::WatchReceiver, storage::RaftStateMachine,
};
use tokio::time::sleep;

use super::Vote;

/// The number of rounds of pre-votes within the shortest election timeout. With the usual times, each round outlasts a
/// round trip.
const ROUNDS_PER_TIMEOUT: u32 = 3;
/// The number of all rounds. Together they outlast a lease, also that of a voter which starts a little later.
const ROUNDS: u32 = 6 * ROUNDS_PER_TIMEOUT;

/// Asks for pre-votes until the term changes, if `stored` is the vote with which the voter `me` has led.
pub(crate) async fn run<C: RaftTypeConfig<Term = u64>, S: RaftStateMachine<C>>(
    raft: &Raft<C, S>,
    me: u64,
    stored: Option<Vote>,
    election_min: Duration,
    may_stand: impl Fn() -> bool,
) {
    let Some(vote) = stored.filter(|vote| vote.committed && vote.leader_id.voted_for == me) else {
        return;
    };

    let pause = election_min / ROUNDS_PER_TIMEOUT;
    for _ in 0..ROUNDS {
        sleep(pause).await;

        let has_new_term = raft.metrics().borrow_watched().current_term > vote.leader_id.term;
        if has_new_term || !may_stand() {
            return;
        }

        let with_pre_vote = true;
        let triggered = raft.trigger().elect(with_pre_vote).await;
        if triggered.is_err() {
            // openraft has ended.
            return;
        }
    }
}
