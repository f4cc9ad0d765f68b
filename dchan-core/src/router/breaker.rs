//! A circuit breaker for each worker or server at which jobs or calls keep failing.
//!
//! After five consecutive failures, the breaker opens: the receiver gets no new messages during a pause. It then gets
//! one message as a trial (half-open). If the trial fails, the next pause is twice as long, up to a limit. The breaker
//! has an effect only while a healthy receiver is connected. Without one, the least bad receiver gets the messages, so
//! a pause never delays a message.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::{Route, Router};
use crate::{
    Pick, ReceiverId,
    base::retry::{ExponentialBackoff, Failure},
    lane::{Message, ReceiptCell, Returned, Target},
};

/// The number of consecutive failures that opens the breaker.
const FAILURE_THRESHOLD: u32 = 5;

const PAUSES: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_secs(1), longest: Duration::from_secs(30) };

/// The circuit breaker state of all receivers at which jobs or calls have failed since their last success.
#[derive(Default)]
pub(super) struct Breaker {
    /// Whether there are any such receivers. It is read without the lock, for each answered call.
    any: AtomicBool,
    /// No other lock is taken while this one is held.
    failing: Mutex<Failing>,
}

#[derive(Default)]
struct Failing {
    receivers: BTreeMap<ReceiverId, Record>,
    /// There is a healthy receiver: one that has responded and is neither paused nor on trial.
    has_others: bool,
    /// The receivers that got no new messages as of the last review.
    left_alone: Vec<ReceiverId>,
    /// A trial has begun since the last review.
    has_new_trial: bool,
}

/// The result of [`Router::review_pauses`].
pub(super) struct Review {
    /// Whether other receivers may get messages than before.
    pub(super) has_changed: bool,
    /// When the next pause ends.
    pub(super) next: Option<Instant>,
}

/// The failures of a receiver since its last success.
struct Record {
    failures: u32,
    /// How many pauses there were, the present one included.
    pauses: u32,
    /// The end of the last pause or, during a trial, the time at which another trial may start.
    until: Instant,
    is_on_trial: bool,
    /// How many jobs it had done before. If there are more, it has succeeded since.
    done: u64,
}

impl Record {
    fn is_paused(&self, now: Instant) -> bool {
        self.pauses > 0 && now < self.until
    }
}

impl Failing {
    /// Whether the breaker keeps new messages from this receiver now.
    fn leaves_alone(&self, receiver: ReceiverId, now: Instant) -> bool {
        let is_paused =
            || self.receivers.get(&receiver).is_some_and(|record| record.is_paused(now));
        self.has_others && is_paused()
    }
}

impl Breaker {
    /// Counts failures of a receiver that has completed `done` jobs. Returns the pause that they trigger, if any.
    pub(super) fn on_failures(
        &self,
        receiver: ReceiverId,
        count: u32,
        done: u64,
        now: Instant,
    ) -> Option<Duration> {
        let mut failing = self.failing.lock();
        self.any.store(true, Relaxed);
        let first = || Record { failures: 0, pauses: 0, until: now, is_on_trial: false, done };
        let record = failing.receivers.entry(receiver).or_insert_with(first);
        if record.done < done {
            *record = first();
        }
        // Less than before if the lane is a new one.
        record.done = done;
        if record.is_paused(now) && !record.is_on_trial {
            // The failed message was started before the pause.
            return None;
        }
        record.failures = record.failures.saturating_add(count);
        if record.failures < FAILURE_THRESHOLD {
            return None;
        }
        record.pauses = record.pauses.saturating_add(1);
        record.is_on_trial = false;
        let pause = PAUSES.after(record.pauses);
        record.until = now + pause;
        Some(pause)
    }

    /// Forgets the failures of a receiver that has succeeded since. `done`: the number of its jobs, if it is a worker.
    fn on_success(&self, receiver: ReceiverId, done: Option<u64>) {
        let mut failing = self.failing.lock();
        let Some(record) = failing.receivers.get_mut(&receiver) else {
            return;
        };
        if let Some(done) = done.filter(|done| *done <= record.done) {
            record.done = done;
            return;
        }
        failing.receivers.remove(&receiver);
        self.any.store(!failing.receivers.is_empty(), Relaxed);
    }

    /// Records that a receiver has got a message. If its pause was over, that is its trial: until the outcome, or for
    /// another pause, it gets no other. Returns when that ends.
    fn on_used(&self, receiver: ReceiverId, now: Instant) -> Option<Instant> {
        let mut failing = self.failing.lock();
        let record = failing.receivers.get_mut(&receiver).filter(|record| record.pauses > 0)?;
        record.is_on_trial = true;
        record.until = now + PAUSES.after(record.pauses);
        let until = record.until;
        failing.has_new_trial |= failing.has_others;
        Some(until)
    }
}

/// Counts the jobs among these messages that a worker failed to finish. A worker that asks for a later retry, or
/// refuses a job permanently, is working as intended, so those jobs are not counted.
pub(super) fn count_failures(returned: &[Returned]) -> u32 {
    let has_failed =
        |returned: &&Returned| matches!(returned.failure, Some(Failure::Failed(_, None)));
    returned.iter().filter(has_failed).count().try_into().unwrap_or(u32::MAX)
}

impl Router {
    /// Records that a server has answered a call, or has failed to. `receipt`: that of the request.
    pub(crate) fn on_call_ended(&self, receipt: &ReceiptCell, has_failed: bool) {
        if !has_failed && !self.has_failures() {
            return;
        }
        let Some(Target { receiver, .. }) = receipt.target() else {
            return;
        };
        if has_failed {
            self.change(|dispatch| dispatch.on_failures(receiver, 1, 0));
        } else {
            self.breaker.on_success(receiver, None);
            self.dispatch();
        }
    }

    /// Forgets the failures of a worker that has finished a job since.
    pub(super) fn on_jobs_done(&self, worker: &Route) {
        if self.has_failures() && !self.namespace.is_service() {
            self.breaker.on_success(worker.receiver(), Some(worker.ledger().taken));
        }
    }

    /// Whether jobs or calls have failed at some receiver since the last that succeeded there.
    fn has_failures(&self) -> bool {
        self.breaker.any.load(Relaxed)
    }

    /// Logs that a pause has begun, unless the receiver still gets messages because there is no better one.
    pub(super) fn log_pause(&self, receiver: ReceiverId, pause: Duration) {
        if let Some(route) = self.routes.load().iter().find(|route| route.receiver() == receiver)
            && self.leaves_alone(receiver)
            && let Some(held) = self.peers.shared.log.pass("left alone")
        {
            let (peer, suppressed) = (self.target(route).node, held.lines());
            warn!(namespace = %self.namespace, %receiver, %peer, ?pause, suppressed, "calls or jobs keep failing at a receiver, which gets no new ones for a while");
        }
    }

    /// Determines which receivers get no messages now. The caller holds the lock of the router's state.
    pub(super) fn review_pauses(&self) -> Review {
        if !self.has_failures() && !self.has_pauses.load(Relaxed) {
            return Review { has_changed: false, next: None };
        }
        let (routes, now) = (self.routes.load(), Instant::now());
        let answered: Vec<_> =
            routes.iter().filter(|route| route.is_answered()).map(Route::receiver).collect();
        let mut failing = self.breaker.failing.lock();
        let Failing { receivers, has_others, left_alone, has_new_trial } = &mut *failing;
        receivers.retain(|id, _| routes.iter().any(|route| route.receiver() == *id));
        let is_other = |id| receivers.get(id).is_none_or(|record| record.pauses == 0);
        *has_others = answered.iter().any(is_other);
        self.breaker.any.store(!receivers.is_empty(), Relaxed);
        self.has_pauses
            .store(receivers.values().any(|record| record.pauses > 0), Relaxed);
        let paused = || receivers.iter().filter(|(_, record)| record.is_paused(now));
        let alone = paused().filter(|_| *has_others).map(|(receiver, _)| *receiver).collect();
        let has_changed = std::mem::replace(left_alone, alone) != *left_alone;
        let next = paused().map(|(_, record)| record.until).min();
        Review { has_changed: has_changed | std::mem::take(has_new_trial), next }
    }

    /// Whether the breaker keeps new messages from this receiver now, because healthy receivers exist.
    pub(super) fn leaves_alone(&self, receiver: ReceiverId) -> bool {
        self.has_pauses.load(Relaxed)
            && self.breaker.failing.lock().leaves_alone(receiver, Instant::now())
    }

    /// Records that a receiver has got a message, which may be its trial.
    #[inline]
    pub(super) fn on_used(&self, receiver: ReceiverId) {
        if self.has_pauses.load(Relaxed) {
            self.begin_trial(receiver);
        }
    }

    #[cold]
    fn begin_trial(&self, receiver: ReceiverId) {
        self.breaker
            .on_used(receiver, Instant::now())
            .inspect(|end| self.dispatch_at(*end));
    }

    /// Records that a message which had another lane before goes to this one.
    pub(super) fn on_moved(&self, message: &Message, to: &Route) {
        message
            .meta
            .receipt
            .iter()
            .for_each(|receipt| receipt.on_moved(self.target(to)));
        self.on_used(to.receiver());
    }

    /// The lanes that may get new messages. If all receivers fail, these are all lanes, the least bad first.
    pub(super) fn usable<'a>(&self, routes: &'a [Route]) -> Cow<'a, [Route]> {
        if routes.len() < 2 || !self.has_pauses.load(Relaxed) {
            return Cow::Borrowed(routes);
        }
        let (now, failing) = (Instant::now(), self.breaker.failing.lock());
        let is_usable = |route: &&Route| !failing.leaves_alone(route.receiver(), now);
        let mut usable: Vec<_> = routes.iter().filter(is_usable).cloned().collect();
        if !failing.has_others {
            usable.sort_by_key(|route| {
                let record = failing.receivers.get(&route.receiver());
                let paused = record.filter(|record| record.is_paused(now));
                paused.map(|record| (record.pauses, record.until))
            });
        }
        Cow::Owned(usable)
    }

    /// Calls `visit` with each of the [usable](Self::usable) lanes, in the order in which senders choose them, until it
    /// returns something.
    #[cold]
    pub(super) fn visit_usable<R>(
        &self,
        routes: &[Route],
        visit: impl FnMut(&Route) -> Option<R>,
    ) -> Option<R> {
        let usable = self.usable(routes);
        let has_others = self.breaker.failing.lock().has_others;
        let usual = if self.namespace.is_service() {
            Pick::LeastBusy
        } else {
            Pick::RoundRobin
        };
        match &*usable {
            several @ [_, _, ..] if has_others => {
                self.visit_picked(self.pick.unwrap_or(usual), several, visit)
            }
            in_order => in_order.iter().find_map(visit),
        }
    }
}
