//! End-of-stream detection: closes a receiver once all of its senders have finished.

use super::{Core, State};
use crate::NodeId;

/// The state that decides when a receiver closes because its senders have finished.
#[derive(Debug, Default)]
pub(super) struct Senders {
    /// At least one sender has attached since the receiver was opened.
    pub(super) attached: bool,
    /// The receiver closes when no lane is left.
    closes_when_done: bool,
}

impl Core {
    /// Makes the receiver close when it finds no message, at least one sender has attached, and no lane is left. From
    /// then on it reports senders that are lost, because the application could not tell them from finished ones.
    pub(crate) fn close_when_done(&mut self) {
        self.senders.closes_when_done = true;
        self.report_lost = true;
        self.wake();
    }

    /// See [`Inbox::tracks_senders`](crate::inbox::Inbox::tracks_senders).
    pub(crate) fn tracks_senders(&self) -> bool {
        self.report_lost || self.is_worker
    }

    /// Tells a receiver that reports lost senders that a [`Sender`](crate::Sender) of its channel is presumed lost:
    /// `node` has passed it on in a message, and its arrival was not reported (protocol rule 38).
    pub(crate) fn on_passed_sender_lost(&mut self, node: NodeId) {
        if self.report_lost && self.state == State::Open && !self.lost.contains(&node) {
            self.lost.push_back(node);
            self.wake();
        }
    }

    /// Handles the news that `node` ends its lane because this receiver is missing from its view. A receiver that
    /// closes when its senders have finished must not take that for their end, so the node is reported as lost.
    pub(crate) fn on_unlisted(&mut self, node: NodeId) {
        if self.senders.closes_when_done {
            self.on_passed_sender_lost(node);
        }
    }

    /// Closes the receiver if [`close_when_done`](Self::close_when_done) was called, at least one sender has attached,
    /// and no lane is left. The caller must have reported all lost senders before.
    pub(super) fn close_if_done(&mut self) {
        let is_done = self.senders.attached && self.lanes.is_empty();
        if self.senders.closes_when_done && is_done && self.state == State::Open {
            self.close();
        }
    }
}
