//! Permits: credit that is reserved for a later message.

use std::sync::Arc;

use super::{Outgoing, Unassigned};
use crate::{
    lane::Epoch,
    peers::{LaneOwner, OutLane},
    router::{
        Route, Router,
        admission::{Claim, Waiting, may_claim_or_ask},
        encode::is_encoding,
        local::CreditSource,
    },
};

/// The reservation behind a permit, which guarantees that one message will be accepted.
#[derive(Clone)]
pub(crate) enum Reserved {
    /// One message of credit of a lane, granted in connection `epoch`.
    Credit { route: Route, epoch: Epoch },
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

    /// Reserves credit for one message, and waits in line until a lane has some. `None` if the router is closed.
    pub(crate) async fn reserve_in_line(&self) -> Option<Reserved> {
        self.first_lane_in_line(|route, claim| self.reserve_on(route, claim)).await
    }

    /// Waits in line until a worker has a free slot, which this node keeps until the result is dropped. Returns `None`
    /// if the router is closed.
    pub(crate) async fn keep_place(&self) -> Option<impl Send + '_> {
        let keep =
            |route: &Route, claim| self.reserve_on(route, claim).map(|_| Waiting::begin(self));
        self.first_lane_in_line(keep).await
    }

    /// Reserves credit of this lane, or only checks that there is some if the lane leads to a worker. `None` if there
    /// is none for this claim.
    fn reserve_on(&self, route: &Route, claim: Claim) -> Option<Reserved> {
        let epoch = match route {
            Route::Remote(lane) => lane.update(|out| {
                if !may_claim_or_ask(out, claim) {
                    return None;
                }
                if out.lane.leads_to_worker() {
                    return Some(None);
                }
                out.on_credit_used();
                Some(Some(out.lane.reserve()))
            })?,
            Route::Local(lane) if lane.leads_to_worker() => {
                lane.may_claim_or_ask(claim).then_some(None)?
            }
            Route::Local(lane) => lane.reserve(claim).then_some(Some(0))?,
        };
        Some(match epoch {
            Some(epoch) => Reserved::Credit { route: route.clone(), epoch },
            None => Reserved::Nothing,
        })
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
        let checked = message.check_not_encoding();
        if checked.is_err() || self.is_closed() {
            self.unreserve(reserved);
            return checked.and(Err(Unassigned::Closed));
        }
        let Reserved::Credit { route, epoch } = reserved else {
            return self.assign_or_keep(message);
        };
        let sent = match route {
            Route::Remote(lane) => self.send_on(lane, *epoch, message),
            Route::Local(lane) => match message.measure(self.max_message) {
                Some(bytes) => lane.put(message, bytes, CreditSource::Permit, None),
                None => {
                    lane.release(self);
                    Some(())
                }
            },
        };
        if sent.is_some() {
            message.result(sent)
        } else {
            self.assign_now(message)
        }
    }

    /// Sends a message with credit of this lane that a permit has reserved in connection `epoch`. If that has ended,
    /// the message waits in the lane for new credit. `None` if the lane accepts no more messages. If the message cannot
    /// be encoded or is too large, this sets its `fault`.
    fn send_on(&self, lane: &Arc<OutLane>, epoch: Epoch, message: &mut Outgoing) -> Option<()> {
        lane.send_with_permit(|out| {
            out.lane.unreserve(epoch);
            let Outgoing { value, flags, meta, .. } = message;
            let value = value.get().filter(|_| out.lane.is_open())?;
            if let Err(fault) = self.accept(out, value, *flags, meta.as_mut()) {
                message.fail(fault);
            }
            Some(())
        })?;
        if message.fault.is_some() {
            // The message was not accepted, so its credit is free.
            self.changed(lane);
        }
        Some(())
    }

    /// Releases the credit of a permit that has sent no message, so that others can use it.
    pub(crate) fn unreserve(&self, reserved: &Reserved) {
        if is_encoding() {
            // This thread may hold the lock of that lane, so another one releases the credit.
            let (router, reserved) = (self.me.clone(), reserved.clone());
            self.peers.shared.spawn(async move {
                router.upgrade().inspect(|router| router.unreserve(&reserved));
            });
            return;
        }
        match reserved {
            Reserved::Credit { route: Route::Remote(lane), epoch } => {
                lane.update(|out| out.lane.unreserve(*epoch));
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
