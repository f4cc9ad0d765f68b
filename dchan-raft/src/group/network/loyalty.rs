//! When a follower stays out of elections for the sake of its leader (rules `raft-lease` and `raft-succession`).
//!
//! Two times run from each request of a leader:
//!
//! - The *lease* is a promise to vote for nobody, on which the leader relies when it hands out jobs. It lasts for the
//!   maximum election timeout, unless that leader has announced a shorter one.
//! - The *patience* protects a leader that is only slow, and ends early if the connection to the leader has broken.
//!   Nothing relies on it.
//!
//! openraft has one setting for both, and is given the short lease. So this member refuses the requests for votes that
//! come too early, and sends none, whatever openraft would do.

use std::time::Duration;

use dchan_core::Boot;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::group::{
    config::Timing,
    types::{MemberId, Vote},
};

/// What this member owes the leaders that it has heard from.
pub(crate) struct Loyalty {
    timing: Timing,
    state: Mutex<State>,
}

struct State {
    /// The vote of the last leader that has announced its lease, and the length of that lease.
    announced: Option<(Vote, Duration)>,
    /// The last leader that this replica has heard from.
    leader: Option<MemberId>,
    /// The process in which that leader ran, if it is known.
    process: Option<Boot>,
    /// When the last request of a leader has arrived, or else when the replica was opened.
    heard_at: Instant,
    lease_end: Instant,
    /// Until then the member asks for no pre-votes.
    patience_end: Instant,
}

impl Loyalty {
    /// `lease_end` is the end of a lease that the member may have granted before the replica was opened.
    pub(crate) fn new(timing: Timing, lease_end: Instant) -> Self {
        let state = State {
            announced: None,
            leader: None,
            process: None,
            heard_at: Instant::now(),
            lease_end,
            patience_end: lease_end,
        };
        Self { timing, state: Mutex::new(state) }
    }

    /// Notes that the leader with this vote relies on no more than `lease`.
    pub(crate) fn on_announced(&self, leader: Vote, lease: Duration) {
        let mut state = self.state.lock();
        if state
            .announced
            .is_none_or(|(known, _)| known.leader_id.term <= leader.leader_id.term)
        {
            state.announced = Some((leader, lease.min(self.timing.election_max)));
        }
    }

    /// Grants a lease to the leader with this vote. Call it before its request is answered.
    pub(crate) fn on_heard(&self, leader: Vote, process: Option<Boot>) {
        let Timing { election_min, election_max, .. } = self.timing;
        let now = Instant::now();

        let mut state = self.state.lock();
        let lease = match state.announced {
            Some((announcer, lease)) if announcer == leader => lease,
            _ => election_max,
        };
        state.leader = Some(leader.leader_id.voted_for);
        state.heard_at = now;
        state.process = process;
        // The lease of an earlier request may have been longer.
        state.lease_end = state.lease_end.max(now + lease);
        state.patience_end = now + election_max + election_min;
    }

    /// Gives the candidate for which this member has just voted the time to win, and to say so.
    pub(crate) fn on_voted(&self) {
        self.state.lock().patience_end = Instant::now() + self.timing.election_min;
    }

    /// Lets the member stand for election as soon as the lease has ended.
    pub(crate) fn end_patience(&self) {
        self.state.lock().patience_end = Instant::now();
    }

    pub(crate) fn leader(&self) -> Option<MemberId> {
        self.state.lock().leader
    }

    /// Returns whether the last leader ran in another process than this one.
    pub(crate) fn is_replaced_by(&self, process: Boot) -> bool {
        self.state.lock().process.is_some_and(|known| known != process)
    }

    pub(crate) fn heard_at(&self) -> Instant {
        self.state.lock().heard_at
    }

    pub(crate) fn lease_end(&self) -> Instant {
        self.state.lock().lease_end
    }

    /// Returns whether a leader may still rely on a lease from this member.
    pub(crate) fn is_bound(&self) -> bool {
        Instant::now() < self.lease_end()
    }

    pub(crate) fn may_stand(&self) -> bool {
        let state = self.state.lock();
        Instant::now() >= state.lease_end.max(state.patience_end)
    }
}
