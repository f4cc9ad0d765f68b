//! Tracks the outcomes of a namespace's messages, and drains the router until all are settled.
//!
//! A message is *in flight* from when it is accepted until its outcome is known, in a lane or in the backlog. A
//! receiver in this process takes a whole *batch* of messages out of its inbox at once. What it has taken of that batch
//! still counts as in flight until `Router::settle_taken_locally` asks.

use super::{Route, Router, fate::Reason};
use crate::lane::Ledger;

impl Router {
    /// Returns the outcomes of the messages that this router has accepted.
    pub(crate) fn ledger(&self) -> Ledger {
        self.settle_taken_locally();
        self.ledger_as_counted()
    }

    /// As [`ledger`](Self::ledger), without asking the receivers in this process what they have taken.
    pub(super) fn ledger_as_counted(&self) -> Ledger {
        let state = self.state.lock();
        let mut ledger = state.retired;
        for route in state.all_lanes() {
            ledger += route.ledger();
        }
        ledger.in_flight += state.backlog.len() as u64;
        ledger
    }

    /// Waits until nothing that was accepted here is in flight.
    pub(crate) async fn drain(&self) {
        while self.ledger().in_flight > 0 {
            self.request_prompt_ack();
            self.wait_for_settling(|| self.ledger().in_flight == 0).await;
        }
    }

    /// Waits until nothing that was accepted here is in flight, while the node stops. Failed messages have their last
    /// attempt at once. Messages that need another receiver are dropped as soon as no lane leads to another process.
    pub(crate) async fn drain_or_drop(&self) {
        loop {
            let has_receivers = self.has_lanes_elsewhere();
            self.change(|dispatch| dispatch.end_delays(has_receivers));
            if !has_receivers {
                self.abandon_backlog();
            }

            if self.ledger().in_flight == 0 {
                return;
            }
            self.request_prompt_ack();
            self.wait_for_settling(|| self.ledger().in_flight == 0).await;
        }
    }

    /// Whether a receiver in another process may accept messages. Those of this node accept none during its shutdown.
    fn has_lanes_elsewhere(&self) -> bool {
        let state = self.state.lock();
        let mut routes = state.lanes.values();
        routes.any(|route| matches!(route, Route::Remote(_)) && !route.takes_only_broadcasts())
    }

    /// Gives up all messages in the backlog, because no receiver will get them.
    pub(crate) fn abandon_backlog(&self) {
        self.change(|dispatch| dispatch.clear(|_| Reason::NoReceiver));
    }

    /// Waits until `is_done` returns `true`, but for at most a heartbeat. A receiver in this process settles the
    /// messages of its current batch only [when it is asked](Self::settle_taken_locally), so the caller must check
    /// again in a loop.
    pub(super) async fn wait_for_settling(&self, is_done: impl Fn() -> bool) {
        let heartbeat = self.peers.shared.config.times.heartbeat;
        let _timed_out = tokio::time::timeout(heartbeat, self.changes.wait_until(is_done)).await;
    }

    /// Makes receivers of this process settle what they have taken of their current batch.
    pub(super) fn settle_taken_locally(&self) {
        let mut lanes = Vec::new();
        for route in self.state.lock().all_lanes() {
            if let Route::Local(lane) = route {
                lanes.push(lane.clone());
            }
        }

        // The receivers are asked after the lock is released, because they notify this router.
        for lane in &lanes {
            lane.sync();
        }
    }

    /// Asks all receivers in other processes to report taken messages at once, as a task waits for that.
    fn request_prompt_ack(&self) {
        for route in self.state.lock().all_lanes() {
            route.request_prompt_ack();
        }
    }
}
