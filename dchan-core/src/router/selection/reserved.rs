//! Permits: credit that is reserved for a later message.
//!
//! Credit belongs to one connection. A worker's credit is its *slots*, one for each job that it can run at a time. A
//! permit reserves none of them: see `Reserved::Nothing`.

use std::sync::Arc;

use super::{Outgoing, Put, Unassigned};
use crate::{
    id::ConnectionNumber,
    peers::{LaneOwner, OutLane},
    router::{
        Route, Router,
        admission::{Claim, WaitingSender, may_claim_or_ask},
        encode::is_encoding,
        local::CreditSource,
    },
};

/// The reservation behind a permit, which guarantees that one message will be accepted.
#[derive(Clone)]
pub(crate) enum Reserved {
    /// One message of credit of a lane, granted in `connection`. A lane within this process has none.
    Credit { route: Route, connection: ConnectionNumber },
    /// No reservation: a worker had a free slot. Slots are not reserved, because the message may never come. If the
    /// slot is taken by then, the message waits in the backlog.
    Nothing,
}

impl Router {
    /// Reserves credit for one message or, if the lane leads to a worker, only checks for a free slot. Does not wait.
    /// [`Unassigned::Faulty`] means that this thread is inside a user's `Serialize`, which must not send.
    pub(crate) fn reserve(&self) -> Result<Reserved, Unassigned> {
        if is_encoding() {
            return Err(Unassigned::Faulty);
        }
        self.gate.check()?;

        self.first_lane(|route, claim| self.reserve_on(route, claim))
            .ok_or(Unassigned::Full)
    }

    /// As [`reserve`](Self::reserve), for a sender that does not wait in line afterwards. Nothing is reserved for a keyed
    /// message, because its receiver is not known yet.
    pub(crate) fn reserve_now(&self, is_keyed: bool) -> Result<Reserved, Unassigned> {
        if is_keyed {
            self.gate.check()?;
            return self.can_accept_keyed().then_some(Reserved::Nothing).ok_or(Unassigned::Full);
        }

        let reserved = self.reserve();
        if matches!(reserved, Err(Unassigned::Full)) {
            self.ask_for_credit();
        }
        reserved
    }

    /// Reserves credit for one message, and waits in line until a lane has some. `None` if the router is closed.
    pub(crate) async fn reserve_in_line(&self) -> Option<Reserved> {
        self.first_lane_in_line(|route, claim| self.reserve_on(route, claim)).await
    }

    /// Waits in line until a worker has a free slot, which this node keeps until the result is dropped. Returns `None`
    /// if the router is closed.
    pub(crate) async fn keep_slot(&self) -> Option<impl Send + '_> {
        self.first_lane_in_line(|route, claim| {
            // At a worker this reserves nothing, and only checks for a free slot.
            self.reserve_on(route, claim)?;
            // As long as a sender counts as waiting, the router returns no slots to workers.
            Some(WaitingSender::begin(self))
        })
        .await
    }

    /// Reserves credit of this lane, or only checks that there is some if the lane leads to a worker. `None` if there
    /// is none for this claim.
    fn reserve_on(&self, route: &Route, claim: Claim) -> Option<Reserved> {
        match route {
            Route::Remote(lane) => lane.update(|out| {
                if !may_claim_or_ask(out, claim) {
                    return None;
                }
                if out.lane.leads_to_worker() {
                    return Some(Reserved::Nothing);
                }

                out.on_credit_used();
                let connection = out.lane.reserve();
                Some(Reserved::Credit { route: route.clone(), connection })
            }),
            Route::Local(lane) if lane.leads_to_worker() => {
                let has_slot = lane.may_claim_or_ask(claim);
                has_slot.then_some(Reserved::Nothing)
            }
            Route::Local(lane) => {
                let is_reserved = lane.try_reserve(claim);
                is_reserved.then(|| Reserved::Credit {
                    route: route.clone(),
                    connection: ConnectionNumber::NONE,
                })
            }
        }
    }

    /// Sends a message with reserved credit, which is used up or released in any case. If the lane that granted it has
    /// ended, the message needs credit of another one: [`Unassigned::Full`] if there is none. With
    /// [`Reserved::Nothing`], the message waits in the backlog if no lane has credit. A closed router sends nothing, as
    /// no task may be left to deliver it.
    pub(crate) fn send_reserved(
        &self,
        reserved: &Reserved,
        message: &mut Outgoing,
    ) -> Result<(), Unassigned> {
        if let Err(why) = message.check_not_encoding() {
            self.unreserve(reserved);
            return Err(why);
        }
        if self.is_closed() {
            self.unreserve(reserved);
            return Err(Unassigned::Closed);
        }
        let Reserved::Credit { route, connection } = reserved else {
            return self.assign_or_keep(message);
        };

        let put = match route {
            Route::Remote(lane) => self.put_with_permit(lane, *connection, message),
            Route::Local(lane) => match message.measure(self.max_message) {
                Some(bytes) => {
                    lane.put(message, bytes, CreditSource::Permit, None).map(|()| Put::Accepted)
                }
                None => {
                    // The message has a fault, and does not use the credit.
                    lane.release(self);
                    Some(Put::Faulty)
                }
            },
        };

        if put.is_none() {
            // The lane has ended since the permit reserved its credit.
            return self.assign_now(message);
        }
        message.result_of_put(put)
    }

    /// Puts a message into a lane with the credit that a permit has reserved in `connection`. If that connection has
    /// ended, the message waits in the lane for new credit. Returns `None` if the lane accepts no more messages. If the
    /// message cannot be encoded or is too large, this sets its `fault`.
    fn put_with_permit(
        &self,
        lane: &Arc<OutLane>,
        connection: ConnectionNumber,
        message: &mut Outgoing,
    ) -> Option<Put> {
        let put = lane.send_with_permit(|out| {
            out.lane.unreserve(connection);
            if !out.lane.is_open() {
                return None;
            }

            let Outgoing { value, flags, meta, .. } = message;
            if let Err(fault) = self.accept(out, value.get()?, *flags, meta.as_mut()) {
                message.fail(fault);
                return Some(Put::Faulty);
            }
            Some(Put::Accepted)
        })?;

        if message.fault.is_some() {
            // The message was not accepted, so its credit is free for the messages that wait.
            self.changed(lane);
        }
        Some(put)
    }

    /// Releases the credit of a permit that has sent no message, so that others can use it.
    pub(crate) fn unreserve(&self, reserved: &Reserved) {
        if is_encoding() {
            // This thread may hold the lock of the permit's lane, so a task releases the credit.
            let router = self.me.clone();
            let reserved = reserved.clone();
            self.peers.shared.spawn(async move {
                if let Some(router) = router.upgrade() {
                    router.unreserve(&reserved);
                }
            });
            return;
        }

        match reserved {
            Reserved::Credit { route: Route::Remote(lane), connection } => {
                lane.update(|out| out.lane.unreserve(*connection));
                self.changed(lane);
            }
            Reserved::Credit { route: Route::Local(lane), .. } => lane.release(self),
            Reserved::Nothing => {}
        }
    }

    /// Assigns a message that a permit has promised to accept. If no lane has credit, the message waits in the backlog.
    fn assign_or_keep(&self, message: &mut Outgoing) -> Result<(), Unassigned> {
        let assigned = match message.key {
            Some(key) => self.assign_by_key(key, message),
            None => self.assign_now(message),
        };
        if assigned != Err(Unassigned::Full) {
            return assigned;
        }

        let bytes = message.measure(self.max_message).ok_or(Unassigned::Faulty)?;
        let message = message.take_message(bytes).ok_or(Unassigned::Faulty)?;
        self.change(|dispatch| dispatch.accept(message));
        Ok(())
    }
}
