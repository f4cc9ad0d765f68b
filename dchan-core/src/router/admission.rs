//! Admission control and backpressure: decides whether a lane may accept another message, and keeps blocked senders in
//! a FIFO queue, called the line.
//!
//! While no sender is waiting, a sender takes only the lock of the lane whose credit it uses. A sender that finds no
//! lane with credit joins the line. The first in line checks all lanes, requests the missing resource for each, and
//! sleeps until one of them has it. A sender outside the line uses credit only if enough remains for all waiting
//! messages. The line therefore always makes progress, and tasks that share a sender need not queue while there is
//! credit for all of them.
//!
//! A sender can stop waiting at any time, because the next in line checks all lanes itself.
//!
//! # Messages that are bound to one receiver
//!
//! A keyed message or a broadcast may overdraw the credit of its lane by one message. It cannot wait in the line,
//! because it would block the messages behind it (head-of-line blocking). If it waited for its lane's credit outside the
//! line, it would starve, because the line is always faster. So it enters the lane without credit, and is sent with the
//! next grant. A second message for the same receiver waits until then and, if there is a line, until the first in line
//! has had a turn.
//!
//! A request for one server needs none of that, because the line leaves that server to it: see [`request_order`].
//!
//! # Words
//!
//! - A sender waits *beside the line* if only some receivers may get its message. It is counted in `Demand`, so that
//!   others leave credit for it, but it waits for `Router::changes` and not for a turn.
//! - An `Ahead` remembers when a message last went ahead of the credit. Each lane has one, and the router has another
//!   for its broadcasts.
//! - The gate is *full* while the backlog has used up the memory for jobs. The line serves nobody then.
//! - *Slots* are the credit of a worker: one for each job that it can run at a time. The worker lends them to lanes,
//!   and reclaims unused ones when another lane needs them.

mod demand;
mod request_order;
mod restricted;
mod yield_budget;

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use self::restricted::RestrictedRequest;
pub(super) use self::{
    demand::Demand,
    request_order::{PlaceForAny, RequestOrder},
    yield_budget::on_filled_frame,
};
pub(crate) use self::{request_order::PlaceForOne, yield_budget::must_yield};
use super::{Route, Router, gate::Gate};
use crate::{
    ReceiverId,
    lane::Destination,
    peers::{Ahead, Missing, OutLaneState},
};

/// The FIFO queue of senders that are waiting for credit.
pub(super) struct Line {
    /// Its one permit belongs to the first in line.
    first: Semaphore,
    /// Notified when a lane may have credit for the first in line. A notification that comes while that sender checks
    /// the lanes is remembered, so it checks them again.
    credit: Notify,
    /// Counts the senders that the line has served. It starts at 1, because 0 in [`Ahead::line_served`] means that no
    /// message has gone ahead yet.
    served: AtomicU64,
}

impl Line {
    pub(super) fn new() -> Self {
        Self { first: Semaphore::new(1), credit: Notify::new(), served: AtomicU64::new(1) }
    }

    /// Wakes the first in line, so that it checks all lanes for credit again.
    pub(super) fn wake_first(&self) {
        self.credit.notify_one();
    }

    /// Whether no sender waits. The permit is taken while some sender is the first in line.
    pub(super) fn is_empty(&self) -> bool {
        self.first.available_permits() > 0
    }

    /// Whether the next message may go ahead of the credit: no sender waits in line, or the line has served a sender
    /// since the previous message of `ahead` went.
    pub(super) fn lets_go_ahead(&self, ahead: &Ahead, gate: &Gate) -> bool {
        // While the gate is full, the line waits for the backlog, which therefore must not wait for the line.
        let has_line = !self.is_empty() && !gate.is_full();
        !has_line || ahead.line_served.load(Ordering::SeqCst) != self.served.load(Ordering::SeqCst)
    }

    /// Records that a message has gone ahead of the credit. The next message of `ahead` waits until the line has served
    /// a sender.
    pub(super) fn on_gone_ahead(&self, ahead: &Ahead) {
        ahead.line_served.store(self.served.load(Ordering::SeqCst), Ordering::SeqCst);
    }

    /// Ends the waiting of all senders in line. The router must be marked as closed before.
    pub(super) fn close(&self) {
        self.first.close();
        self.wake_first();
    }
}

/// Which credit a sender may use.
#[derive(Clone, Copy, Debug)]
pub(super) enum Claim {
    /// Any credit. If a lane has none, it is requested, and the sender is woken when it comes.
    FirstInLine,
    /// Only credit beyond this number of messages, which others wait to send.
    Beyond(u64),
    /// Any credit. If the lane has none, one message may go ahead of it, and waits in the lane.
    OneAhead,
}

impl Router {
    /// Waits until this sender is the first in line, and then calls `attempt` until it returns something. Returns
    /// `None` if the router is closed. When `attempt` returns `None`, it must have
    /// [requested](OutLaneState::admit_or_ask) what each lane lacks, or nothing would wake the sender.
    ///
    /// The sender is counted before it checks the lanes, so that a lane which gets credit later wakes the line.
    pub(super) async fn wait_in_line<R>(
        &self,
        _waiting: WaitingSender<'_>,
        mut attempt: impl FnMut() -> Option<R>,
    ) -> Option<R> {
        let permit = self.line.first.acquire().await.ok()?;
        let _first = FirstInLine { router: self, permit: Some(permit) };

        while !self.is_closed() {
            // The backlog goes first, and the event for new credit may not have been handled yet.
            self.dispatch_if_needed();

            if !self.gate.is_full()
                && let Some(found) = attempt()
            {
                self.line.served.fetch_add(1, Ordering::SeqCst);
                return Some(found);
            }
            self.line.credit.notified().await;
        }
        None
    }

    /// Counts a sender that waits beside the line, until the returned value is dropped. Other senders then leave credit
    /// for its message at the receivers of `destination`.
    pub(super) fn begin_waiting_for<'a>(&'a self, destination: &'a Destination) -> WaitingFor<'a> {
        // The message must be in the total demand for as long as it is excluded from any receiver's share of it.
        let waiting = WaitingSender::begin(self);
        let restricted = self.demand.restrict(destination);
        WaitingFor { _restricted: restricted, _waiting: waiting }
    }

    /// How many messages need credit and may go to this receiver.
    #[inline]
    pub(super) fn credit_needed_at(&self, receiver: ReceiverId) -> u64 {
        self.demand.at(receiver, &self.breaker)
    }

    /// Whether each lane to another process can accept a message, or else waits for capacity in its connection. Ends
    /// that wait, so that the next call can begin another.
    #[cfg(test)]
    pub(crate) fn has_or_awaits_credit(&self) -> bool {
        self.routes.load().iter().all(|route| match route {
            Route::Remote(lane) => lane.update(|out| out.admit_or_ask() || out.stops_waiting()),
            Route::Local(_) => true,
        })
    }

    /// Requests what each lane lacks to accept a message, except where no waiting message may go. This is for the
    /// messages in the backlog, which have no sender in line that would ask for them.
    pub(super) fn ask_for_credit(&self) {
        for route in self.routes.load().iter() {
            if self.credit_needed_at(route.receiver()) == 0 {
                continue;
            }
            match route {
                Route::Remote(lane) => lane.update(OutLaneState::admit_or_ask),
                Route::Local(lane) => lane.admit_or_ask(),
            };
        }
    }

    /// Returns the unused slots that workers have reclaimed, and cancels requests for more, in each lane for which no
    /// message needs credit.
    #[cold]
    pub(super) fn return_unneeded_slots(&self) {
        for route in self.routes.load().iter() {
            if self.credit_needed_at(route.receiver()) > 0 {
                continue;
            }
            match route {
                Route::Remote(lane) => lane.update(|out| {
                    // A queue keeps its request for slots until the worker reclaims some
                    // (`owes_slots`). Otherwise its next burst would pass over a worker that was once full.
                    if !self.choice.is_for_queue() || out.lane.owes_slots() {
                        out.lane.return_unneeded_slots();
                    }
                }),
                Route::Local(lane) => lane.return_unneeded_slots(),
            }
        }
    }
}

/// Returns whether a lane to another process may accept a message now, with the credit that `claim` allows. If not, the
/// first in line requests what the lane lacks. Other senders request credit if the lane has none.
#[inline]
pub(super) fn may_claim_or_ask(out: &mut OutLaneState, claim: Claim) -> bool {
    let others = match claim {
        Claim::FirstInLine | Claim::OneAhead => 0,
        Claim::Beyond(others) => others,
    };
    // The lane caches its last count of credit, which is enough for most messages.
    out.has_counted_credit(others) || may_claim_after_recount(out, claim)
}

/// As [`may_claim_or_ask`], but always counts the credit of the lane again.
#[inline(never)]
fn may_claim_after_recount(out: &mut OutLaneState, claim: Claim) -> bool {
    if out.lane.unsent_bytes() > 0 {
        yield_budget::on_credit_counted();
    }

    let credit = out.count_credit();
    match claim {
        Claim::FirstInLine => credit > 0 || out.admit_or_ask(),
        Claim::OneAhead => credit > 0 || out.admit_ahead_or_ask(),
        Claim::Beyond(others) => {
            if out.admission() == Err(Missing::Credit) {
                // The receiver may have reclaimed all credit of the lane. Unless it is asked, it grants none again
                // while other lanes have enough.
                out.lane.request_credit();
            }
            credit > others
        }
    }
}

/// Makes a sender the first in line until it is dropped.
struct FirstInLine<'a> {
    router: &'a Router,
    permit: Option<SemaphorePermit<'a>>,
}

impl Drop for FirstInLine<'_> {
    fn drop(&mut self) {
        // The permit is released first, so that the messages which alternate with the line find that it is their turn.
        self.permit = None;

        // Keyed messages wait for that turn in the backlog. Broadcasts wait for `changes`.
        if self.router.keys.have_work() {
            self.router.dispatch_if_needed();
        }
        self.router.changes.on_change();
    }
}

/// Counts a sender as waiting until it is dropped.
pub(super) struct WaitingSender<'a>(&'a Router);

/// Counts a sender as waiting for some of the receivers until it is dropped.
pub(super) struct WaitingFor<'a> {
    // The fields are dropped in this order, the reverse of that in `begin_waiting_for`.
    _restricted: RestrictedRequest<'a>,
    _waiting: WaitingSender<'a>,
}

impl<'a> WaitingSender<'a> {
    /// Counts a sender as waiting.
    pub(super) fn begin(router: &'a Router) -> Self {
        router.demand.add_sender();
        Self(router)
    }
}

impl Drop for WaitingSender<'_> {
    fn drop(&mut self) {
        let router = self.0;
        let still_waiting = router.demand.remove_sender();

        // As long as another sender waits that may use any worker, all slots are still needed.
        let may_have_unneeded_slots = still_waiting == 0 || router.demand.has_restricted();
        if may_have_unneeded_slots && router.has_workers.load(Ordering::Relaxed) {
            router.return_unneeded_slots();
        }
    }
}
