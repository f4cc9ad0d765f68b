//! Permits: credit that is reserved for a later message.
//!
//! Credit belongs to one connection. A worker's credit is its *slots*, one for each job that it can run at a time. A
//! permit reserves none of them: see `Reserved::Nothing`.

use crate::{
    id::ConnectionNumber,
    router::{
        Route,
        admission::{Claim, may_claim_or_ask},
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

impl Reserved {
    /// Reserves credit of a lane, or only checks that there is some if the lane leads to a worker. `None` if there
    /// is none for this claim.
    pub(in crate::router) fn on(route: &Route, claim: Claim) -> Option<Self> {
        match route {
            Route::Remote(lane) => lane.update(|out| {
                if !may_claim_or_ask(out, claim) {
                    return None;
                }
                if out.lane.leads_to_worker() {
                    return Some(Self::Nothing);
                }

                out.on_credit_used();
                let connection = out.lane.reserve();
                Some(Self::Credit { route: route.clone(), connection })
            }),
            Route::Local(lane) if lane.leads_to_worker() => {
                let has_slot = lane.may_claim_or_ask(claim);
                has_slot.then_some(Self::Nothing)
            }
            Route::Local(lane) => {
                let is_reserved = lane.try_reserve(claim);
                is_reserved.then(|| Self::Credit {
                    route: route.clone(),
                    connection: ConnectionNumber::NONE,
                })
            }
        }
    }
}
