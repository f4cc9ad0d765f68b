//! Shortens the election after the leader's process has ended (protocol rule 79).
//!
//! openraft waits for the lease that a follower has granted, and then for a random election timeout. That timeout lets a
//! slow leader come back, and keeps the followers from standing at once. If the connection to the leader has broken, it is
//! not worth waiting for: the followers ask for pre-votes as soon as the lease has ended, in turns.
//!
//! The lease is never shortened. A follower that alone has lost its connection gets no pre-vote from the others.

use std::convert::Infallible;

use tokio::time::Instant;

use super::{engine::Engine, running::Running};

/// The number of turns within the shortest election timeout.
const TURNS_PER_TIMEOUT: u32 = 6;
/// The part of a turn that a follower lets pass first, because openraft begins a lease a moment after its request has arrived.
const MARGIN_DIVISOR: u32 = 5;
/// How many turns each follower gets. The first may come too early for a follower that has heard from the leader later.
const ROUNDS: u32 = 2;

/// A follower's place among the voters that may succeed the leader.
struct Place {
    rank: u32,
    successors: u32,
}

/// Stands for election whenever a leader has been silent for a whole lease, and is not connected.
pub(super) async fn run(engine: &Engine, running: &Running) -> Infallible {
    let lease = engine.timing.election_max;
    let mut tried_after = None;
    loop {
        let heard_at = *running.leader_heard_at.lock();
        let lease_end = heard_at + lease;
        if Instant::now() < lease_end {
            engine.timers.sleep_until(lease_end).await;
        } else if tried_after == Some(heard_at) {
            // Either this member leads, or the election is left to openraft.
            engine.timers.sleep(lease).await;
        } else {
            tried_after = Some(heard_at);
            take_turns(engine, running, heard_at).await;
        }
    }
}

/// Asks for pre-votes in this member's turns, for as long as the leader that was last heard at that time stays away.
async fn take_turns(engine: &Engine, running: &Running, heard_at: Instant) {
    let Some(place) = place_if_leader_is_disconnected(engine, running) else {
        return;
    };
    let turn = engine.timing.election_min / TURNS_PER_TIMEOUT;
    let first_turn = heard_at + engine.timing.election_max + turn / MARGIN_DIVISOR;

    for round in 0..ROUNDS {
        engine
            .timers
            .sleep_until(first_turn + turn * (round * place.successors + place.rank))
            .await;

        let has_heard_again = *running.leader_heard_at.lock() != heard_at;
        if has_heard_again
            || engine.is_leaving()
            || place_if_leader_is_disconnected(engine, running).is_none()
        {
            return;
        }

        let with_pre_vote = true;
        if running.raft.trigger().elect(with_pre_vote).await.is_err() {
            // openraft has ended, which the monitor reports.
            return;
        }
    }
}

/// Returns `None` unless this member is a voter that follows a leader to which it has no connection. Once an election has
/// begun, it follows no leader.
fn place_if_leader_is_disconnected(engine: &Engine, running: &Running) -> Option<Place> {
    let me = running.store.member;
    let leader = running
        .metrics(|metrics| metrics.current_leader)
        .filter(|leader| *leader != me)?;

    let members = running.members();
    let leader_node = members.get_node(&leader)?.id();
    if engine.node.links().borrow().get(&leader_node)?.alive {
        return None;
    }

    let successors: Vec<_> = members.voter_ids().filter(|voter| *voter != leader).collect();
    let rank = successors.iter().position(|voter| *voter == me)?;
    Some(Place { rank: rank as u32, successors: successors.len() as u32 })
}
