//! Tracks the outcomes of a namespace's messages, and drains the router until all are settled.

use std::time::Duration;

use super::{Route, Router, State, fate::Reason};
use crate::lane::Ledger;

impl Router {
    /// Returns the outcomes of the messages that this router has accepted.
    pub(crate) fn ledger(&self) -> Ledger {
        self.sync_local();
        let state = self.state.lock();
        let mut ledger = state.retired;
        for route in state.all() {
            ledger += route.ledger();
        }
        ledger.in_flight += state.backlog.len() as u64;
        ledger
    }

    /// Waits until nothing that was accepted here is in flight.
    pub(crate) async fn drain(&self) {
        let look_again = self.peers.shared.config.times.heartbeat;
        while self.ledger().in_flight > 0 {
            self.settle_early();
            self.wait_for_settling(look_again, |router| router.ledger().in_flight == 0)
                .await;
        }
    }

    /// Waits until nothing that was accepted here is in flight, while the node stops. Failed messages have their last
    /// attempt at once. Messages that need another receiver are dropped as soon as no lane leads to another process.
    pub(crate) async fn drain_or_drop(&self) {
        let look_again = self.peers.shared.config.times.heartbeat;
        loop {
            let has_receivers = self.has_lanes_elsewhere();
            self.change(|dispatch| dispatch.end_delays(has_receivers));
            if !has_receivers {
                self.abandon_backlog();
            }
            if self.ledger().in_flight == 0 {
                return;
            }
            self.settle_early();
            self.wait_for_settling(look_again, |router| router.ledger().in_flight == 0)
                .await;
        }
    }

    /// Whether a receiver in another process may accept messages. Those of this node accept none during its shutdown.
    fn has_lanes_elsewhere(&self) -> bool {
        self.state.lock().lanes.values().any(|route| matches!(route, Route::Remote(_)))
    }

    /// Gives up all messages in the backlog, because no receiver will get them.
    pub(crate) fn abandon_backlog(&self) {
        self.change(|dispatch| dispatch.clear(|_| Reason::NoReceiver));
    }

    /// Waits until `done` returns `true`, which may be so after messages were settled, or for the time `at_most`.
    pub(super) async fn wait_for_settling(&self, at_most: Duration, done: impl Fn(&Self) -> bool) {
        let _later = tokio::time::timeout(at_most, self.changes.wait_until(|| done(self))).await;
    }

    /// Makes receivers of this process settle what they have taken of their current batch.
    pub(super) fn sync_local(&self) {
        let local = |route: &Route| match route {
            Route::Local(lane) => Some(lane.clone()),
            Route::Remote(_) => None,
        };
        // Includes draining lanes. The lock is free again when receivers are asked, as they notify this router.
        let lanes: Vec<_> = self.state.lock().all().filter_map(local).collect();
        lanes.iter().for_each(|lane| lane.sync());
    }

    /// Asks all receivers in other processes to report taken messages at once, as a task waits for that.
    fn settle_early(&self) {
        self.state.lock().all().for_each(Route::settle_early);
    }
}

impl State {
    /// All lanes, including those that are draining.
    pub(super) fn all(&self) -> impl Iterator<Item = &Route> {
        self.lanes.values().chain(&*self.draining)
    }
}
