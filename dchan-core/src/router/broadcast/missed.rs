//! Slow receivers that may miss broadcasts: lets them catch up, and keeps senders from waiting for their copies.

use std::sync::{Arc, atomic::Ordering};

use crate::{
    peers::{OutLane, OutLaneState},
    router::{Route, Router},
    wire::ReceiverKind,
};

impl Router {
    /// Gives a receiver that has missed the last broadcasts the kept one, or tells it how many it has missed (protocol
    /// rules 40 and 42). Called without any lock when its lane has credit or has settled messages.
    #[cold]
    pub(in crate::router) fn catch_up(&self, route: &Route) {
        if self.state.lock().lacks_kept(route) {
            self.give_kept();
        }
        let state = self.state.lock();
        // The receiver would leave out a kept broadcast that it has counted as missed.
        if state.lacks_kept(route) {
            return;
        }
        let (next, ahead) = (state.next_copy, route.ahead());
        let is_behind = (1..next).contains(&ahead.next_copy.load(Ordering::Relaxed));
        let is_done = !is_behind
            || match route {
                Route::Remote(lane) => {
                    lane.update(|out| out.tell_missed(self.stream, next));
                    // A connection may lose the notice.
                    false
                }
                Route::Local(lane) => {
                    lane.tell_missed((self.peers.shared.me.id, self.stream), next)
                }
            };
        ahead.has_missed.store(!is_done, Ordering::Release);
    }

    /// Gives up the lanes to other processes that only wait for their receivers to take copies which these may miss, as
    /// the node stops. Copies that have arrived are still delivered. Returns how many the ledger counts as unknown now.
    pub(crate) fn abandon_missable(&self) -> u64 {
        let is_tap = self.namespace.tapped().is_some();
        let only_waits = |out: &OutLaneState| {
            let has_only_copies = is_tap || out.lane.settled() >= out.end_of_others();
            let is_sending =
                out.is_answered() && out.lane.unsent().messages > 0 && !out.lane.is_overdrawn();
            out.lane.unsettled() > 0 && has_only_copies && !is_sending
        };
        let abandoned = |route: &Route| match route {
            Route::Remote(lane) if route.may_miss() && lane.read(only_waits) => Some(lane.clone()),
            _ => None,
        };
        let lanes: Vec<_> = self.state.lock().all().filter_map(abandoned).collect();
        let give_up = |lane: &Arc<OutLane>| {
            lane.peer().inspect(|peer| peer.give_up_lane(lane));
            lane.read(|out| out.lane.ledger().unknown)
        };
        lanes.iter().map(give_up).sum()
    }
}

impl Route {
    /// Whether broadcasts skip the receiver while its buffer is full.
    pub(super) fn may_miss(&self) -> bool {
        self.kind() == Some(ReceiverKind::MayMiss)
    }

    /// The number below which all messages of the lane must be settled for a flush that begins now. Copies that the
    /// receiver may miss count only if another message follows them.
    pub(in crate::router) fn flush_target(&self) -> u64 {
        match self {
            _ if !self.may_miss() => self.accepted(),
            Self::Remote(lane) => lane.read(OutLaneState::end_of_others),
            Self::Local(lane) => lane.end_of_others(),
        }
    }
}
