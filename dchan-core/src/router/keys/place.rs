//! Moves waiting keyed messages into the lanes of their receivers.

use std::{slice, sync::atomic::Ordering};

use crate::{
    ReceiverId,
    router::{
        Route, Router, State,
        outcome::{Offer, Placed},
    },
};

impl Router {
    /// Moves keyed messages into the lanes of their receivers, as far as the lanes accept them: with credit or one
    /// message ahead of it, taking turns with the senders in line. Returns the results for the messages that stopped
    /// waiting.
    pub(in crate::router) fn place_keyed(&self, state: &mut State) -> Vec<Placed> {
        for key in self.keys.settled.take() {
            state.requeued.keyed_mut().end_job(key, &self.keys.settled);
        }
        if state.requeued.keyed().wait_for(|receiver| !state.lanes.contains_key(receiver)) {
            state.requeued.keyed_mut().on_lanes_changed();
        }
        self.sort_keyed(state);
        let mut placed = Vec::new();
        for receiver in state.requeued.keyed().needs().into_keys() {
            if let Some(route) = state.lanes.get(&receiver).cloned() {
                self.place_keyed_at(state, receiver, &route, &mut placed);
            }
        }
        placed
    }

    /// Puts the messages for one receiver into its lane. Adds what became of them to `placed`.
    fn place_keyed_at(
        &self,
        state: &mut State,
        receiver: ReceiverId,
        route: &Route,
        placed: &mut Vec<Placed>,
    ) {
        if !route.has_answered() {
            return;
        }
        let is_worker = route.leads_to_worker();
        let is_flushing = state.flushes.are_waiting();
        let settled = &self.keys.settled;
        while let Some(mut message) = state.requeued.pop_keyed(receiver, settled, is_worker) {
            if !self.has_turn(route.ahead()) {
                return state.requeued.put_back_keyed(receiver, message);
            }
            // Also if another receiver would be the first choice without the key.
            message.lift_pause();
            let slot = message.key.filter(|_| !is_worker).and_then(|key| self.keys.slot(key));
            match self.place(message, slice::from_ref(route), Offer::Ahead, is_flushing) {
                Placed::Nowhere(message) => {
                    return state.requeued.put_back_keyed(receiver, message);
                }
                result => {
                    slot.inspect(|slot| slot.on_placed(route));
                    self.on_ahead(route.ahead());
                    placed.push(result);
                }
            }
        }
    }

    /// Determines the receivers of messages that have none yet.
    pub(super) fn sort_keyed(&self, state: &mut State) {
        let State { requeued, lanes, slots, .. } = state;
        let find = |key| self.keys.find_lane(key, slots, lanes, &self.routes);
        requeued.keyed_mut().sort(find);
    }

    /// Tells senders and lanes whether messages with keys wait, and for which receivers.
    pub(in crate::router) fn publish_keyed(&self, state: &State) {
        self.restricted.set_keyed(state.requeued.keyed().needs());
        self.keys.are_waiting.store(state.requeued.keyed().may_be_placed(), Ordering::Release);
    }
}
