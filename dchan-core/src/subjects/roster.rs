//! The publishers that a subscribing process knows of, and which of them have confirmed (rule `subject-gaps`).
//!
//! A receiver learns of its gaps only from lanes that have reached it. A publisher is *confirmed* once its lane has. Until
//! then, it can publish what this process never hears of.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::{NodeId, ReceiverId};

/// The publishers in other processes, by the receivers that list them in the view.
pub(crate) struct Roster {
    own_node: NodeId,
    publishers: BTreeMap<ReceiverId, Publisher>,
    /// A publisher has confirmed that it has published before, and the gap for that is not reported yet.
    owes_gap: bool,
}

struct Publisher {
    node: NodeId,
    is_confirmed: bool,
    last_listed: Instant,
}

impl Roster {
    pub(crate) fn new(own_node: NodeId) -> Self {
        Self { own_node, publishers: BTreeMap::new(), owes_gap: false }
    }

    /// Records the publishers that the view has. Returns whether one has left it unconfirmed, which is a gap.
    ///
    /// A confirmed one is remembered for `memory`, so that it causes no gap if it returns with its lane intact.
    #[must_use]
    pub(crate) fn on_view(
        &mut self,
        listed: &BTreeMap<ReceiverId, NodeId>,
        memory: Duration,
    ) -> bool {
        let now = Instant::now();
        for (&listing, &node) in listed {
            let unconfirmed = Publisher { node, is_confirmed: false, last_listed: now };
            self.publishers.entry(listing).or_insert(unconfirmed).last_listed = now;
        }

        let mut is_gap = false;
        self.publishers.retain(|listing, publisher| {
            if listed.contains_key(listing) {
                return true;
            }
            is_gap |= !publisher.is_confirmed;
            publisher.is_confirmed && now - publisher.last_listed < memory
        });
        is_gap
    }

    pub(crate) fn is_confirmed(&self, listing: ReceiverId) -> bool {
        self.publishers.get(&listing).is_some_and(|publisher| publisher.is_confirmed)
    }

    /// Records that a publisher's lane has reached this process. Returns whether that is news.
    pub(crate) fn confirm(&mut self, listing: ReceiverId, node: NodeId) -> bool {
        let confirmed = Publisher { node, is_confirmed: true, last_listed: Instant::now() };
        let before = self.publishers.insert(listing, confirmed);
        !before.is_some_and(|before| before.is_confirmed)
    }

    /// Records that a gap is due for a publisher that has just confirmed. Its next message must not overtake that gap.
    pub(crate) fn owe_gap(&mut self) {
        self.owes_gap = true;
    }

    /// Records that the subscriptions have got a gap.
    pub(crate) fn on_gap_reported(&mut self) {
        self.owes_gap = false;
    }

    /// Withdraws the confirmation of a publisher, whose lane may have ended.
    pub(crate) fn doubt(&mut self, listing: ReceiverId) {
        if let Some(publisher) = self.publishers.get_mut(&listing) {
            publisher.is_confirmed = false;
        }
    }

    /// Forgets all confirmations.
    pub(crate) fn clear(&mut self) {
        self.publishers.clear();
    }

    /// Handles a message that begins a lane, and is not the first that its node has published. Returns whether a gap
    /// comes before it, because one is owed or the node has not confirmed. The message then serves as its confirmation.
    #[must_use]
    pub(super) fn on_late_start(&mut self, node: NodeId) -> bool {
        let mut was_confirmed = node == self.own_node;
        for publisher in self.publishers.values() {
            was_confirmed |= publisher.node == node && publisher.is_confirmed;
        }
        if was_confirmed {
            return self.owes_gap;
        }

        for publisher in self.publishers.values_mut() {
            publisher.is_confirmed |= publisher.node == node;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_message_of_a_publisher_does_not_overtake_the_gap_for_its_earlier_ones() {
        let node = NodeId(2);
        let mut roster = Roster::new(NodeId(1));
        assert!(roster.confirm(ReceiverId { boot: crate::Boot(2), counter: 0 }, node));

        roster.owe_gap();
        assert!(roster.on_late_start(node));

        roster.on_gap_reported();
        assert!(!roster.on_late_start(node));
    }
}
