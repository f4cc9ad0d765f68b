//! Admission control and backpressure: decides whether a lane may accept another message, and keeps blocked senders in
//! a FIFO queue, called the line. [`Line`], [`Demand`] and [`RequestOrder`] only count and order those who wait, and
//! touch no message.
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

use tokio::sync::{AcquireError, Notify, Semaphore, SemaphorePermit, futures::Notified};

pub(crate) use self::yield_budget::must_yield;
pub(super) use self::{
    demand::Demand, request_order::RequestOrder, restricted::RestrictedRequest,
    yield_budget::on_filled_frame,
};
use super::gate::Gate;
use crate::peers::{Ahead, Missing, OutLaneState};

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

    /// Waits until the caller is the first in line, which it is until it drops the permit. Fails if the line is closed.
    pub(super) fn wait_until_first(
        &self,
    ) -> impl Future<Output = Result<SemaphorePermit<'_>, AcquireError>> {
        self.first.acquire()
    }

    /// Lets the first in line wait until it is [woken](Self::wake_first).
    pub(super) fn wait_for_credit(&self) -> Notified<'_> {
        self.credit.notified()
    }

    /// Records that the first in line has found credit.
    pub(super) fn on_served(&self) {
        self.served.fetch_add(1, Ordering::SeqCst);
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
