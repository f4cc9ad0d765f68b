//! Lets the requests of several busy nodes share one entry (rule `queue-group-commit`).
//!
//! A node sends its next bundle when the last one is answered, which is a round trip too late for an entry that begins
//! right after the commit. Each node would then get into only every second entry. So the leader waits that round trip for
//! the nodes that are *busy*: their last request came straight after the answer before it. A lone push is never awaited.

use std::{collections::BTreeMap, time::Duration};

use dchan_core::NodeId;
use tokio::time::Instant;

/// The time that a node gets besides its round trip, to wake its callers and to build its next bundle.
const TURNAROUND: Duration = Duration::from_millis(1);

/// The nodes that have just been answered, or are busy.
#[derive(Default)]
pub(super) struct BusyNodes(BTreeMap<NodeId, Phase>);

#[derive(Clone, Copy)]
enum Phase {
    /// The node is busy if its next request arrives by this time.
    Answered(Instant),
    /// The node is busy, and its request waits for an entry or its commit.
    Asking,
    /// The node is busy, and the next entry waits until this time for its request.
    Awaited(Instant),
}

impl BusyNodes {
    pub(super) fn on_request(&mut self, node: NodeId) {
        match self.0.remove(&node) {
            Some(Phase::Answered(due) | Phase::Awaited(due)) if Instant::now() <= due => {
                self.0.insert(node, Phase::Asking);
            }
            // A node that is late is not busy. One that sends ahead of its answers needs no waiting for.
            _ => {}
        }
    }

    /// Notes that a node gets an answer after a commit that took `commit_time`.
    pub(super) fn on_answered(
        &mut self,
        node: NodeId,
        round_trip: Duration,
        commit_time: Duration,
    ) {
        let was_busy = matches!(self.0.remove(&node), Some(Phase::Asking));

        // Round trips vary, and the wait ends as soon as the request is there.
        let wait = round_trip * 3 / 2 + TURNAROUND;

        // The others would lose more by waiting for a distant node than it gains.
        if wait >= commit_time {
            return;
        }

        let due = Instant::now() + wait;
        self.0.insert(
            node,
            if was_busy {
                Phase::Awaited(due)
            } else {
                Phase::Answered(due)
            },
        );
    }

    /// Returns until when the next entry waits, if it does.
    pub(super) fn awaited_until(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let mut until = None;
        self.0.retain(|_, phase| match *phase {
            Phase::Asking => true,
            Phase::Answered(due) => due > now,
            Phase::Awaited(due) => {
                until = until.max(Some(due));
                due > now
            }
        });
        until.filter(|until| *until > now)
    }

    /// Forgets all nodes, so that the next entry waits for none.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
