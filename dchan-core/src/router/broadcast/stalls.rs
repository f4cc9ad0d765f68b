//! Tracks the slow receivers that block broadcasts, for the cluster overview (`dchan top`). It only reads lanes.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::{
    ReceiverId,
    lane::Target,
    peers::Shared,
    router::{Route, lanes::Lanes},
};

/// The receivers that are blocking the current broadcast. It is empty once that broadcast has been sent.
#[derive(Default)]
pub(super) struct Stalls(BTreeMap<ReceiverId, Stall>);

/// A receiver that has made no progress since a broadcast first waited for it.
#[derive(Clone, Copy)]
struct Stall {
    since: Instant,
    position: Position,
}

/// How far a receiver has got that holds up a broadcast.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Unanswered,
    /// It has settled this many messages of its lane.
    Settled(u64),
}

impl Stalls {
    /// Records the lanes for which a broadcast waits now.
    pub(super) fn update<'a>(&mut self, blocking: impl Iterator<Item = &'a Route>) {
        let before = std::mem::take(&mut self.0);
        for route in blocking {
            let Some(position) = position_if_busy(route) else {
                continue;
            };

            // A stall lasts only while the receiver makes no progress.
            let since = match before.get(&route.receiver()) {
                Some(stall) if stall.position == position => stall.since,
                _ => Instant::now(),
            };
            self.0.insert(route.receiver(), Stall { since, position });
        }
    }

    /// The receivers that hold up broadcasts, and for how long each has taken nothing meanwhile.
    pub(super) fn list(&self, lanes: &Lanes, shared: &Shared) -> Vec<(Target, Duration)> {
        let mut stalls = Vec::new();
        for (receiver, stall) in &self.0 {
            // The record is that of the last attempt to broadcast, and the receiver may have left or moved on since.
            if let Some(route) = lanes.active_to(*receiver)
                && route.is_open()
                && position_if_busy(route) == Some(stall.position)
            {
                stalls.push((route.target(shared), stall.since.elapsed()));
            }
        }
        stalls
    }
}

/// How far the receiver of a lane has got. Returns `None` if it has taken everything, and so is not to blame: the lane
/// lacks memory, or space in its connection.
fn position_if_busy(route: &Route) -> Option<Position> {
    if !route.has_ever_answered() {
        return Some(Position::Unanswered);
    }
    let progress = route.progress();
    (progress.unsettled > 0).then_some(Position::Settled(progress.settled))
}
