//! Shortens the election after the leader's process has ended (rule `raft-succession`).
//!
//! A follower waits for the lease that it has granted, and is then patient for a while. That lets a slow leader come
//! back. If the connection to the leader has broken, it is not worth waiting for: the followers ask for pre-votes as soon
//! as the lease has ended, in turns.
//!
//! The lease is never shortened. A follower that alone has lost its connection gets no pre-vote from the others.

use std::{convert::Infallible, future::pending};

use dchan_core::LinkState;
use tokio::time::Instant;

use super::{engine::Engine, running::Running};
use crate::group::types::MemberId;

/// The number of turns within the shortest election timeout.
const TURNS_PER_TIMEOUT: u32 = 6;
/// The part of a turn that a follower lets pass first, because openraft begins a lease a moment after its request has arrived.
const MARGIN_DIVISOR: u32 = 10;
/// How many turns each follower gets after the longest lease. The first may come too early for a follower that has heard
/// from the leader later.
const ROUNDS: u32 = 2;

/// A follower's place among the voters that may succeed the leader.
struct Place {
    rank: u32,
    successors: u32,
    /// The follower whose turn comes first, if it cannot win without this one.
    rival: Option<MemberId>,
}

/// A request for a pre-vote that this member has refused.
#[derive(Clone, Copy)]
pub(super) struct Refusal {
    pub(super) candidate: MemberId,
    pub(super) at: Instant,
}

/// Stands for election whenever a leader has been silent for a whole lease, and is not connected.
pub(super) async fn run(engine: &Engine, running: &Running) -> Infallible {
    let mut tried_after = None;
    loop {
        let lease_end = running.loyalty.lease_end();
        if Instant::now() < lease_end {
            engine.timers.sleep_until(lease_end).await;
        } else if tried_after == Some(lease_end) {
            // Either this member leads, or the election is left to openraft.
            engine.timers.sleep(engine.timing.lease).await;
        } else {
            tried_after = Some(lease_end);
            take_turns(engine, running, lease_end).await;
        }
    }
}

/// Returns whether this member refuses to vote because it has a leader that may only be slow, or is that leader.
pub(super) fn is_patient(engine: &Engine, running: &Running) -> bool {
    if let Some(term) = running.term.lock().clone() {
        return term.has_majority();
    }

    let loyalty = &running.loyalty;
    loyalty.leader().is_some()
        && loyalty.heard_at().elapsed() < engine.timing.election_max
        && !is_leader_disconnected(engine, running)
}

/// Asks for pre-votes in this member's turns, for as long as the leader whose lease has ended at that time stays away.
async fn take_turns(engine: &Engine, running: &Running, lease_end: Instant) {
    let Some(place) = place(running) else {
        return;
    };
    let turn = engine.timing.election_min / TURNS_PER_TIMEOUT;
    let round = turn * place.successors;

    // Another follower may have granted the longest lease, so the turns go on until that has ended too.
    let last_turn = running.loyalty.heard_at() + engine.timing.election_max + round * ROUNDS;
    let first_turn = lease_end + turn / MARGIN_DIVISOR;
    let mut own_turn = first_turn + turn * place.rank;

    // Under load, the slower follower usually lacks the last entries. If its turn is the first, that turn is in vain.
    engine.timers.sleep_until(first_turn).await;
    tokio::select! {
        biased;
        () = engine.timers.sleep_until(own_turn) => {}
        () = wait_until_rival_is_refused(running, &place) => {}
    }

    loop {
        let has_heard_again = running.loyalty.lease_end() != lease_end;
        let has_election_begun = running.metrics(|metrics| metrics.current_leader.is_none());
        if has_heard_again || has_election_begun || running.leads() || engine.is_leaving() {
            return;
        }

        if is_leader_disconnected(engine, running) {
            running.loyalty.end_patience();
            let with_pre_vote = true;
            if running.raft.trigger().elect(with_pre_vote).await.is_err() {
                // openraft has ended, which the monitor reports.
                return;
            }
        }

        own_turn += round;
        if own_turn >= last_turn {
            return;
        }
        engine.timers.sleep_until(own_turn).await;
    }
}

/// Waits until this member has refused its rival a pre-vote since it last heard from the leader.
async fn wait_until_rival_is_refused(running: &Running, place: &Place) {
    let Some(rival) = place.rival else {
        return pending().await;
    };

    let heard_at = running.loyalty.heard_at();
    let is_of_rival = |refusal: Refusal| refusal.candidate == rival && refusal.at >= heard_at;
    let mut last_refusal = running.last_refusal.subscribe();
    // This cannot fail, as `running` has the sender.
    let _is_closed = last_refusal.wait_for(|last| last.is_some_and(is_of_rival)).await.is_err();
}

/// Returns `None` unless this member is a voter that follows a leader.
fn place(running: &Running) -> Option<Place> {
    let me = running.store.member;
    let leader = running
        .metrics(|metrics| metrics.current_leader)
        .filter(|leader| *leader != me)?;

    let members = running.members();
    let successors: Vec<_> = members.voter_ids().filter(|voter| *voter != leader).collect();
    let rank = successors.iter().position(|voter| *voter == me)?;

    // With more voters, the first follower may win with the votes of the others, and standing beside it could split them.
    let rival = match successors[..] {
        [first, second] if second == me => Some(first),
        _ => None,
    };
    Some(Place { rank: rank as u32, successors: successors.len() as u32, rival })
}

/// A supervisor may restart the leader's node before the lease has ended. A connection to that process does not count.
fn is_leader_disconnected(engine: &Engine, running: &Running) -> bool {
    let loyalty = &running.loyalty;
    let link = loyalty.leader().and_then(|leader| link_to(engine, running, leader));
    link.is_some_and(|link| !link.alive || loyalty.is_replaced_by(link.boot))
}

pub(super) fn link_to(engine: &Engine, running: &Running, member: MemberId) -> Option<LinkState> {
    let node = running.node_of(member)?;
    engine.node.links().borrow().get(&node).cloned()
}
