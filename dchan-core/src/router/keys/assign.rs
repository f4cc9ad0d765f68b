//! Accepts new keyed messages from senders.

use crate::{
    lane::{Key, Requeued},
    router::{
        Route, Router, State,
        admission::Claim,
        selection::{Outgoing, Unassigned},
    },
};

impl Router {
    /// Puts a message into the lane to the receiver of its key, or keeps it in this process until that may have it. Jobs
    /// are always accepted while there is memory, so that a job may send others with its own key. Returns `Full` if the
    /// receiver is a plain one for which another message waits, or if there is none.
    pub(crate) fn assign_by_key(&self, key: Key, message: &mut Outgoing) -> Result<(), Unassigned> {
        message.check_not_encoding()?;
        self.gate.check()?;
        let put = self.put_known(key, message).unwrap_or_else(|| self.look_and_put(key, message));
        if put.is_some() {
            return message.result(put);
        }
        let bytes = message.measure(self.max_message).ok_or(Unassigned::Faulty)?;
        let mut state = self.lock_requeued();
        let lane = self.lane_for(&mut state, key).ok_or(Unassigned::Full)?;
        if !lane.leads_to_worker() && !self.is_next(&state, key, &lane) {
            return Err(Unassigned::Full);
        }
        let item = message.requeue(bytes).ok_or(Unassigned::Full)?;
        state.retired.accepted += 1;
        state.requeued.push_keyed(Requeued { key: Some(key), ..item });
        drop(state);
        self.place_requeued();
        Ok(())
    }

    /// As [`assign_by_key`](Self::assign_by_key), and waits instead of returning `Full`.
    pub(crate) async fn assign_by_key_in_turn(
        &self,
        key: Key,
        message: &mut Outgoing,
    ) -> Result<(), Unassigned> {
        let mut assigned = Err(Unassigned::Full);
        let is_over = || {
            assigned = self.assign_by_key(key, message);
            assigned != Err(Unassigned::Full)
        };
        self.readiness.wait_until(is_over).await;
        assigned
    }

    /// Waits until there is a receiver and no message with a key waits for credit, so that the next one can be accepted.
    /// `None` if the router is closed.
    pub(crate) async fn wait_for_keyed(&self) -> Option<()> {
        let is_free = || self.gate.check().is_ok() && self.has_lanes() && !self.keys.have_work();
        self.readiness.wait_until(|| self.is_closed() || is_free()).await;
        (!self.is_closed()).then_some(())
    }

    /// Puts a message into the lane to the plain receiver of its key, as [`put`](Self::put). `None` if that lane is not
    /// known without the lock of the router's state, or if other messages must go first.
    fn put_known(&self, key: Key, message: &mut Outgoing) -> Option<Option<()>> {
        let (slot, position) = self.keys.known(key)?;
        let claim = Claim::Beyond(self.credit_needed());
        self.routes.look(|routes| {
            let route = routes.get(position)?;
            Some(self.put_in_slot(route, message, claim, slot))
        })
    }

    /// As [`put_known`](Self::put_known), and looks for the lane. `None` also if the receiver is no plain one.
    #[cold]
    fn look_and_put(&self, key: Key, message: &mut Outgoing) -> Option<()> {
        let mut state = self.state.lock();
        let lane = self.lane_for(&mut state, key)?;
        let may_put = !lane.leads_to_worker() && self.is_next(&state, key, &lane);
        drop(state);
        let slot = self.keys.slot(key).filter(|_| may_put)?;
        self.put_in_slot(&lane, message, Claim::Beyond(self.credit_needed()), slot)
    }

    /// Whether the next message with that key may go into the lane, or wait for its credit.
    fn is_next(&self, state: &State, key: Key, lane: &Route) -> bool {
        lane.has_answered() && !state.requeued.keyed().must_precede(key, lane.receiver())
    }

    /// Returns the lane to the receiver of a key.
    fn lane_for(&self, state: &mut State, key: Key) -> Option<Route> {
        self.sort_keyed(state);
        match state.requeued.keyed().receiver_of(key) {
            Some(receiver) => state.lanes.get(&receiver).cloned(),
            None => self.keys.find_lane(key, &mut state.slots, &state.lanes, &self.routes),
        }
    }
}
