//! Metrics of the sending side of a namespace.

use std::sync::atomic::Ordering;

use super::{Route, Router};
use crate::metrics::NamespaceMetrics;

impl Router {
    /// The metrics of the senders. The node adds those of the receivers.
    pub(crate) fn metrics(&self) -> NamespaceMetrics {
        // `ledger` locks the state itself.
        let ledger = self.ledger();

        let state = self.state.lock();
        NamespaceMetrics {
            ledger,
            senders: state.holders.count,
            waiting: self.demand.waiting_senders(),
            credit: self.routes.load().iter().map(Route::credit).sum(),
            // The messages that wait for a lane, and not for the end of a delay.
            homeless: state.backlog.len() - state.backlog.delayed_len(),
            receivers: self.listed_receivers.load(Ordering::Relaxed),
            ..NamespaceMetrics::default()
        }
    }
}
