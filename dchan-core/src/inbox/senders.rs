//! What a receiver knows of its senders: which of them are lost, and whether all have finished.

use std::collections::VecDeque;

use crate::{NodeId, Version};

/// Counts the senders that a receiver has heard of. What the nodes answer about their senders holds only within one
/// round: a sender that has come and gone meanwhile may have had a successor opened on a node that had answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Round(u64);

/// Decides when a receiver is told of a lost sender, and when it closes because its senders have finished.
#[derive(Debug, Default)]
pub(super) struct Senders {
    round: Round,
    /// The last round in which the receiver was found without lanes. It equals `round` before the first sender.
    checked: Round,
    /// The version of the view that has added the receiver. `None` until then, and for a private channel.
    listed_in: Option<Version>,
    /// The receiver closes when no lane is left.
    closes_when_done: bool,
    /// Whether lost sending nodes are reported to the receiver.
    reports_lost: bool,
    /// Lost nodes that have not been reported to the receiver yet.
    lost: VecDeque<NodeId>,
}

/// What follows when the last lane of a receiver has ended.
pub(super) enum AllFinished {
    /// A private channel closes, because each of its senders has a lane.
    Close,
    /// A named one may have senders that do not know the receiver yet, so the nodes must be asked in this round.
    AskNodes(Round),
}

impl Senders {
    /// With `reports_lost`, lost sending nodes are reported to the receiver.
    pub(super) fn new(reports_lost: bool) -> Self {
        Self { reports_lost, ..Self::default() }
    }

    /// Lost senders are reported from now on too, because the application could not tell them from finished ones.
    pub(super) fn close_when_done(&mut self) {
        self.closes_when_done = true;
        self.reports_lost = true;
    }

    pub(super) fn closes_when_done(&self) -> bool {
        self.closes_when_done
    }

    pub(super) fn reports_lost(&self) -> bool {
        self.reports_lost
    }

    /// Records the version of the view that has added the receiver.
    pub(super) fn on_listed(&mut self, version: Version) {
        self.listed_in = Some(version);
    }

    /// Whether the view had added the receiver by this version.
    pub(super) fn was_listed_in(&self, version: Version) -> bool {
        self.listed_in.is_some_and(|listed_in| listed_in <= version)
    }

    /// Records that the receiver has heard of another sender.
    pub(super) fn on_sender(&mut self) {
        self.round.0 += 1;
    }

    /// Whether the receiver is of a named channel, and has never heard of a sender.
    pub(super) fn awaits_first(&self) -> bool {
        self.listed_in.is_some() && self.round == Round::default()
    }

    pub(super) fn round(&self) -> Round {
        self.round
    }

    /// Records a lost node, if the receiver is to be told. Returns whether that is news for it. Each node is reported
    /// once for all of its lanes, so there are no more entries than peers.
    pub(super) fn on_lost(&mut self, node: NodeId) -> bool {
        let is_news = self.reports_lost && !self.lost.contains(&node);
        if is_news {
            self.lost.push_back(node);
        }
        is_news
    }

    /// Removes the next lost node that the receiver must be told of.
    pub(super) fn take_lost(&mut self) -> Option<NodeId> {
        self.lost.pop_front()
    }

    /// Decides what an open receiver without lanes does, once in each round. `None` unless it
    /// [closes when done](Self::close_when_done), and there was a sender.
    pub(super) fn on_no_lanes(&mut self) -> Option<AllFinished> {
        if !self.closes_when_done || self.round == self.checked {
            return None;
        }

        self.checked = self.round;
        match self.listed_in {
            Some(_) => Some(AllFinished::AskNodes(self.round)),
            None => Some(AllFinished::Close),
        }
    }
}
