//! Shortens the election after all voters have restarted.
//!
//! A restarted follower grants no vote for the time of a lease, and openraft's next round may come long after that. So
//! the last leader asks for pre-votes more often, for a while. They disturb no other leader.

use std::time::Duration;

use openraft::{
    Raft, RaftTypeConfig, async_runtime::watch::WatchReceiver, storage::RaftStateMachine,
};
use tokio::time::sleep;

use super::Vote;

/// The rounds within the shortest election timeout. With the usual times, each outlasts a round trip.
const ROUNDS_PER_TIMEOUT: u32 = 3;
/// These cover a lease, and voters that start a little later.
const ROUNDS: u32 = 6 * ROUNDS_PER_TIMEOUT;

/// Asks for pre-votes until the term changes, if `stored` is the vote with which the voter `me` has led.
pub(crate) async fn run<C: RaftTypeConfig<Term = u64>, S: RaftStateMachine<C>>(
    raft: &Raft<C, S>,
    me: u64,
    stored: Option<Vote>,
    may_stand: impl Fn() -> bool,
) {
    let Some(vote) = stored.filter(|vote| vote.committed && vote.leader_id.voted_for == me) else {
        return;
    };
    let pause = Duration::from_millis(raft.config().election_timeout_min) / ROUNDS_PER_TIMEOUT;
    for _ in 0..ROUNDS {
        sleep(pause).await;
        let is_over = raft.metrics().borrow_watched().current_term > vote.leader_id.term;
        // An error means that openraft has ended.
        if is_over || !may_stand() || raft.trigger().elect(true).await.is_err() {
            return;
        }
    }
}
