//! Sorts the lanes by round-trip time, for senders that prefer the nearest receiver.

use std::{sync::Weak, time::Duration};

use tokio::time::sleep;

use crate::{
    Pick,
    peers::Shared,
    router::{Route, Router, State},
};

/// The minimum interval between two checks of the round-trip times. Heartbeats measure them about as often.
const REORDER_INTERVAL: Duration = Duration::from_millis(250);

impl Router {
    /// The lanes that accept new messages, in the order in which senders see them.
    pub(in crate::router) fn ordered(&self, state: &State) -> Vec<Route> {
        let mut routes: Vec<Route> = state.usable(self).cloned().collect();
        if self.pick == Some(Pick::Nearest) {
            routes.sort_by_cached_key(Route::distance);
        }
        routes
    }

    /// Puts the lanes in order again if the round trips have changed that, or if one can be used by now.
    pub(in crate::router) fn reorder(&self) {
        self.change(|dispatch| {
            let (routes, before) = (self.ordered(&dispatch.state), self.routes.load());
            let is_same = routes.iter().zip(&*before).all(|(new, old)| new.is(old));
            if !is_same || routes.len() != before.len() {
                dispatch.on_lanes_changed();
            }
        });
    }
}

/// Keeps the lanes of a router in the order of their round trips, until the router is dropped.
pub(crate) async fn follow_round_trips(router: Weak<Router>, shared: &Shared) {
    let mut links = shared.links.subscribe();
    while links.changed().await.is_ok() {
        let Some(router) = router.upgrade() else { return };
        router.reorder();
        drop(router);
        sleep(REORDER_INTERVAL).await;
    }
}

impl Route {
    /// The round trip to the receiver, which is zero within this process. A node that has not answered is the farthest.
    fn distance(&self) -> Duration {
        match self {
            Self::Local(_) => Duration::ZERO,
            Self::Remote(lane) => {
                lane.peer().and_then(|peer| peer.round_trip()).unwrap_or(Duration::MAX)
            }
        }
    }
}
