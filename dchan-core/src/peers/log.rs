//! Limits the log lines that one peer can cause.

use std::sync::Arc;

use super::Shared;
use crate::{Held, LogLimit, NodeId};

/// The limit for the log lines about one peer. It reads the view, and touches the node's own limit and its list of
/// peers with suppressed lines.
pub(crate) struct PeerLog {
    id: NodeId,
    shared: Arc<Shared>,
    limit: LogLimit,
}

impl PeerLog {
    pub(super) fn new(id: NodeId, shared: Arc<Shared>) -> Self {
        Self { id, shared, limit: LogLimit::default() }
    }

    /// Counts a log line of this kind. Returns `Some` if it may be written, with the number of lines that were
    /// suppressed before it. Peers that are not in the membership view share one limit, as an attacker can use any
    /// number of ids.
    pub(super) fn pass(&self, kind: &'static str) -> Option<Held> {
        let is_listed = self.shared.view.borrow().nodes.contains_key(&self.id);
        if !is_listed {
            return self.shared.log.pass(kind);
        }

        let held = self.limit.pass(kind);
        if held.is_none() {
            // The node later logs how many lines it has suppressed, and looks only at these peers.
            self.shared.noisy.lock().insert(self.id);
        }
        held
    }

    /// Takes the [overdue](LogLimit::overdue) counts of suppressed lines.
    pub(crate) fn overdue(&self) -> Vec<(&'static str, u64)> {
        self.limit.overdue()
    }

    /// Whether lines were suppressed, and that has not been reported yet.
    pub(crate) fn has_suppressed(&self) -> bool {
        self.limit.has_suppressed()
    }
}
