//! End-of-stream detection: closes a receiver once all of its senders have finished.

use super::{Core, State};
use crate::{NodeId, Version};

/// Counts the senders that a receiver has heard of. What the nodes answer about their senders holds only within one
/// round: a sender that has come and gone meanwhile may have had a successor opened on a node that had answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Round(u64);

/// The state that decides when a receiver closes because its senders have finished.
#[derive(Debug, Default)]
pub(super) struct Senders {
    round: Round,
    /// The last round in which the receiver was found without lanes. It equals `round` before the first sender.
    checked: Round,
    /// The version of the view that has added the receiver. `None` until then, and for a private channel.
    listed_in: Option<Version>,
    /// The receiver closes when no lane is left.
    closes_when_done: bool,
}

impl Core {
    /// Makes the receiver close when it finds no message, there was at least one sender, and none is left. From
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

    /// Records the version of the view that has added the receiver.
    pub(crate) fn on_listed(&mut self, version: Version) {
        self.senders.listed_in = Some(version);
    }

    /// Records that the receiver has heard of another sender.
    pub(super) fn on_sender(&mut self) {
        self.senders.round.0 += 1;
    }

    /// Handles the news of a sender without a lane, which has finished when the cluster's view had this version. It
    /// counts only if the receiver was open by then.
    pub(crate) fn on_sender_finished(&mut self, version: Version) {
        if self.senders.listed_in.is_some_and(|listed_in| listed_in <= version) {
            self.on_sender();
            self.wake();
        }
    }

    /// Whether this is an open receiver of a named channel that has never heard of a sender.
    pub(crate) fn awaits_first_sender(&self) -> bool {
        self.senders.listed_in.is_some() && self.is_in_round(Round::default())
    }

    /// Whether the receiver is open, and has heard of no sender since this round began.
    pub(crate) fn is_in_round(&self, round: Round) -> bool {
        self.state == State::Open && self.senders.round == round
    }

    /// Acts if [`close_when_done`](Self::close_when_done) was called, there was a sender, and no lane is left. The caller
    /// must have reported all lost senders before.
    ///
    /// A private channel closes, because each of its senders has a lane. A named one may have senders that do not know
    /// the receiver yet, so this returns the round in which the nodes must be asked, once.
    pub(super) fn close_if_done(&mut self) -> Option<Round> {
        let Senders { round, checked, listed_in, closes_when_done } = self.senders;
        let is_done = round != checked && self.lanes.is_empty();
        if !closes_when_done || !is_done || self.state != State::Open {
            return None;
        }

        self.senders.checked = round;
        if listed_in.is_some() {
            return Some(round);
        }
        self.close();
        None
    }
}
