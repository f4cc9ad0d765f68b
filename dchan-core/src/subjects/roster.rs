//! The publishers that a subscribing process knows of, and which of them have confirmed (rule `subject-gaps`).
//!
//! A receiver learns of its gaps only from lanes that have reached it. A publisher is *confirmed* once its lane has. Until
//! then, it can publish what this process never hears of.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::{NodeId, ReceiverId};

/// How long a publisher that has left the view in silence may still return as the same one.
const MAX_ABSENCE: Duration = Duration::from_secs(3600);

/// The publishers in other processes, by the receivers that list them in the view.
pub(crate) struct Roster {
    own_node: NodeId,
    publishers: BTreeMap<ReceiverId, Publisher>,
    /// Since when a gap is due that the subscriptions have not got. One outage shows in many ways, which share it.
    gap_due_since: Option<Instant>,
}

struct Publisher {
    node: NodeId,
    is_confirmed: bool,
    /// `None` while the view has it.
    absence: Option<Absence>,
}

#[derive(Clone, Copy)]
struct Absence {
    /// When the publisher left the view, or last confirmed outside it.
    since: Instant,
    /// Its node was silent, so it has not closed the name.
    may_return: bool,
}

impl Roster {
    pub(crate) fn new(own_node: NodeId) -> Self {
        Self { own_node, publishers: BTreeMap::new(), gap_due_since: None }
    }

    /// Records that all subscriptions are due a gap.
    pub(crate) fn owe_gap(&mut self) {
        self.gap_due_since.get_or_insert_with(Instant::now);
    }

    pub(crate) fn gap_due_since(&self) -> Option<Instant> {
        self.gap_due_since
    }

    /// Returns whether a gap is due, for a caller that reports it.
    pub(super) fn take_gap(&mut self) -> bool {
        self.gap_due_since.take().is_some()
    }

    /// Records the publishers that the view has. One that has left it unconfirmed is a gap.
    ///
    /// A confirmation lasts for `memory` after that, so that a publisher causes no gap if it returns with its lane
    /// intact. One that `is_silent` is remembered for longer, because its first message may come before its listing, and
    /// must [confirm](Self::on_late_start) that.
    pub(crate) fn on_view(
        &mut self,
        listed: &BTreeMap<ReceiverId, NodeId>,
        memory: Duration,
        is_silent: impl Fn(NodeId) -> bool,
    ) {
        for (&listing, &node) in listed {
            let unconfirmed = Publisher { node, is_confirmed: false, absence: None };
            self.publishers.entry(listing).or_insert(unconfirmed).absence = None;
        }

        let now = Instant::now();
        let mut is_gap = false;
        self.publishers.retain(|listing, publisher| {
            if listed.contains_key(listing) {
                return true;
            }

            is_gap |= publisher.absence.is_none() && !publisher.is_confirmed;
            let absence = publisher.absence.get_or_insert_with(|| Absence {
                since: now,
                may_return: is_silent(publisher.node),
            });

            let time_away = now - absence.since;
            publisher.is_confirmed &= time_away < memory;
            publisher.is_confirmed || (absence.may_return && time_away < MAX_ABSENCE)
        });
        if is_gap {
            self.owe_gap();
        }
    }

    pub(crate) fn is_confirmed(&self, listing: ReceiverId) -> bool {
        self.publishers.get(&listing).is_some_and(|publisher| publisher.is_confirmed)
    }

    /// Records that a publisher's lane has reached this process. Returns whether that is news.
    pub(crate) fn confirm(&mut self, listing: ReceiverId, node: NodeId) -> bool {
        let confirmed = Publisher { node, is_confirmed: true, absence: None };
        let before = self.publishers.insert(listing, confirmed);
        !before.is_some_and(|before| before.is_confirmed)
    }

    /// Withdraws the confirmation of a publisher, whose lane may have ended.
    pub(crate) fn doubt(&mut self, listing: ReceiverId) {
        if let Some(publisher) = self.publishers.get_mut(&listing) {
            publisher.is_confirmed = false;
        }
    }

    /// Records that this process is back in the view, which is a gap. The publishers have ended their lanes meanwhile,
    /// so all confirm again.
    pub(crate) fn on_listed_again(&mut self) {
        self.publishers.clear();
        self.owe_gap();
    }

    /// Handles a message that does not follow another in its lane, and is not the first that its node has published.
    /// That is a gap unless the node has confirmed. The message then serves as its confirmation.
    pub(super) fn on_late_start(&mut self, node: NodeId) {
        let mut was_confirmed = node == self.own_node;
        for publisher in self.publishers.values() {
            was_confirmed |= publisher.node == node && publisher.is_confirmed;
        }
        if was_confirmed {
            return;
        }

        for publisher in self.publishers.values_mut().filter(|publisher| publisher.node == node) {
            publisher.is_confirmed = true;
            if let Some(absence) = &mut publisher.absence {
                absence.since = Instant::now();
            }
        }
        self.owe_gap();
    }
}
