//! The set of a router's lanes. It locks single lanes, and touches nothing else of the router.
//!
//! A lane is *active* while it accepts new messages. Once the router has *stopped* it, it is *draining* until its sent
//! messages are settled. The lock of the router's state guards the set, and senders read a copy: see
//! [`Routes`](super::receivers::Routes).

use std::{collections::BTreeMap, sync::Arc};

use super::{Choice, LocalLane, Pick, Route};
use crate::{ReceiverId, lane::ReceiptCell, peers::OutLane};

/// The lanes of a router that have not ended.
#[derive(Default)]
pub(super) struct Lanes {
    /// Sorted, so that a run can be repeated exactly.
    active: BTreeMap<ReceiverId, Route>,
    /// How many of them lead to receivers of subjects.
    active_for_subjects: usize,
    draining: Vec<Route>,
    /// All lanes were told to end, and no more are opened.
    ended: bool,
}

/// What a lane was doing when it was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemovedLane {
    /// It was among the lanes for new messages.
    Active,
    /// The router had stopped it.
    Draining,
}

impl Lanes {
    // ---- the life of a lane ----

    /// Whether a lane to this receiver may be opened.
    pub(super) fn may_open(&self, receiver: ReceiverId) -> bool {
        if self.ended || self.active.contains_key(&receiver) {
            return false;
        }

        // A receiver in another process that has left the view and come back gets a new lane only after its old lane
        // has ended, so that earlier messages arrive first. A worker gets one at once: jobs have no order, and one job
        // may take an hour.
        let has_earlier_messages = self.draining.iter().any(|route| match route {
            Route::Remote(lane) => {
                lane.receiver == receiver && !lane.read(|out| out.lane.leads_to_worker())
            }
            Route::Local(_) => false,
        });
        !has_earlier_messages
    }

    /// Adds a lane that was just opened.
    pub(super) fn insert(&mut self, route: Route) {
        let receiver = route.receiver();
        if self.active.insert(receiver, route).is_none() && receiver.takes_only_broadcasts() {
            self.active_for_subjects += 1;
        }
    }

    fn remove_active(&mut self, receiver: ReceiverId) -> Option<Route> {
        let route = self.active.remove(&receiver)?;
        self.active_for_subjects -= usize::from(receiver.takes_only_broadcasts());
        Some(route)
    }

    /// Marks the lanes to these receivers, so that each tells its receiver why it ends: the receiver has left the view.
    pub(super) fn mark_unlisted(&self, removed: &[ReceiverId]) {
        for receiver in removed {
            match self.active.get(receiver) {
                Some(Route::Remote(lane)) => lane.update(|out| out.is_unlisted = true),
                Some(Route::Local(lane)) => lane.mark_unlisted(),
                None => {}
            }
        }
    }

    /// Counts the active lane to a receiver as draining, and returns it. The caller must [stop](Route::stop) it.
    pub(super) fn begin_draining(&mut self, receiver: ReceiverId) -> Option<Route> {
        let route = self.remove_active(receiver)?;
        self.draining.push(route.clone());
        Some(route)
    }

    /// Removes a lane that has ended. Returns `None` if it was removed before.
    pub(super) fn remove(&mut self, route: &Route) -> Option<RemovedLane> {
        // The receiver may have a new lane already, while this one was draining.
        let receiver = route.receiver();
        if self.active.get(&receiver).is_some_and(|active| active.is(route)) {
            self.remove_active(receiver);
            return Some(RemovedLane::Active);
        }

        let position = self.draining.iter().position(|draining| draining.is(route))?;
        self.draining.remove(position);
        Some(RemovedLane::Draining)
    }

    /// Lets no more lanes be opened. Returns the receivers of the active lanes, which the caller must stop.
    pub(super) fn end(&mut self) -> Vec<ReceiverId> {
        self.ended = true;
        self.active.keys().copied().collect()
    }

    pub(super) fn have_ended(&self) -> bool {
        self.ended
    }

    // ---- the active lanes ----

    /// The active lanes, in the order of their receivers.
    pub(super) fn active(&self) -> impl Iterator<Item = &Route> {
        self.active.values()
    }

    /// The active lanes, without those to receivers of subjects if `except_subjects`. If there are no others, that takes
    /// no time.
    pub(super) fn active_except(&self, except_subjects: bool) -> impl Iterator<Item = &Route> {
        let left_out = if except_subjects { self.active_for_subjects } else { 0 };
        self.active
            .iter()
            .filter(move |(id, _)| left_out == 0 || !id.takes_only_broadcasts())
            .map(|(_, route)| route)
            .take(self.active.len() - left_out)
    }

    /// The active lanes to other processes.
    pub(super) fn active_remote(&self) -> impl Iterator<Item = &Arc<OutLane>> {
        self.active().filter_map(|route| match route {
            Route::Remote(lane) => Some(lane),
            Route::Local(_) => None,
        })
    }

    /// The active lane to a receiver.
    pub(super) fn active_to(&self, receiver: ReceiverId) -> Option<&Route> {
        self.active.get(&receiver)
    }

    pub(super) fn has_active_to(&self, receiver: ReceiverId) -> bool {
        self.active.contains_key(&receiver)
    }

    /// Whether a receiver in another process may accept messages.
    pub(super) fn lead_elsewhere(&self) -> bool {
        self.active()
            .any(|route| matches!(route, Route::Remote(_)) && !route.takes_only_broadcasts())
    }

    /// The active lanes that senders with this `choice` may use, in the order in which they see them.
    pub(super) fn ordered(&self, choice: &Choice) -> Vec<Route> {
        let mut routes: Vec<Route> =
            self.active().filter(|route| choice.may_use(route)).cloned().collect();
        if choice.pick == Some(Pick::Nearest) {
            routes.sort_by_cached_key(Route::distance);
        }
        routes
    }

    // ---- all lanes ----

    /// All lanes, including those that are draining.
    pub(super) fn all(&self) -> impl Iterator<Item = &Route> {
        self.active.values().chain(&self.draining)
    }

    /// Returns all lanes within this process, for a caller that must release the lock before it uses them.
    pub(super) fn all_local(&self) -> Vec<Arc<LocalLane>> {
        let mut lanes = Vec::new();
        for route in self.all() {
            if let Route::Local(lane) = route {
                lanes.push(lane.clone());
            }
        }
        lanes
    }

    /// Asks all receivers in other processes to report taken messages at once, as a task waits for that.
    pub(super) fn request_prompt_ack(&self) {
        for route in self.all() {
            route.request_prompt_ack();
        }
    }

    /// Withdraws the request with this receipt from the lanes to `server`, if it is unsent. Returns whether it was.
    pub(super) fn withdraw(&self, receipt: &Arc<ReceiptCell>, server: ReceiverId) -> bool {
        // Only a lane to another process has unsent requests. A local lane puts them straight into the inbox.
        for route in self.all() {
            if let Route::Remote(lane) = route
                && lane.receiver == server
            {
                let is_withdrawn = lane.update(|out| out.lane.withdraw(receipt));
                if is_withdrawn {
                    return true;
                }
            }
        }
        false
    }
}
