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

use super::{Pauses, Route, Router};
use crate::{
    Pick, ReceiverId,
    lane::{Failure, ReceiptCell, Requeued, Target},
};

/// The number of consecutive failures that opens the breaker.
const FAILURE_THRESHOLD: u32 = 5;

const PAUSES: Pauses = Pauses { first: Duration::from_secs(1), longest: Duration::from_secs(30) };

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
}

/// The failures of a receiver since its last success.
struct Record {
    failures: u32,
    /// How many pauses there were, the present one included.
    pauses: u8,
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
    fn on_failures(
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
    /// Returns whether it was paused or on trial.
    fn on_success(&self, receiver: ReceiverId, done: Option<u64>) -> bool {
        let mut failing = self.failing.lock();
        let Some(record) = failing.receivers.get_mut(&receiver) else { return false };
        if let Some(done) = done.filter(|done| *done <= record.done) {
            record.done = done;
            return false;
        }
        let had_pauses = record.pauses > 0;
        failing.receivers.remove(&receiver);
        self.any.store(!failing.receivers.is_empty(), Relaxed);
        had_pauses
    }

    /// Records that a receiver has got a message. If its pause was over, that is its trial: until the outcome, or for
    /// another pause, it gets no other. Returns when that ends.
    fn on_used(&self, receiver: ReceiverId, now: Instant) -> Option<Instant> {
        let mut failing = self.failing.lock();
        let record = failing.receivers.get_mut(&receiver).filter(|record| record.pauses > 0)?;
        record.is_on_trial = true;
        record.until = now + PAUSES.after(record.pauses);
        Some(record.until)
    }
}

/// Counts the jobs among these messages that a worker failed to finish. A worker that asks for a later retry, or
/// refuses a job permanently, is working as intended, so those jobs are not counted.
pub(super) fn count_failures(returned: &[Requeued]) -> u32 {
    let has_failed =
        |message: &&Requeued| matches!(message.failure, Some(Failure::Failed(_, None)));
    returned.iter().filter(has_failed).count().try_into().unwrap_or(u32::MAX)
}

impl Router {
    /// Records that a server has answered a call, or has failed to. `receipt`: that of the request.
    pub(crate) fn on_call_ended(&self, receipt: &ReceiptCell, has_failed: bool) {
        if !has_failed && !self.has_failures() {
            return;
        }
        let Some(Target { receiver, .. }) = receipt.target() else { return };
        if has_failed {
            self.on_failures(receiver, 1, 0);
        } else if self.breaker.on_success(receiver, None) {
            self.look_again_at(Instant::now());
        }
    }

    /// Records that `count` jobs have failed at this worker, which has completed `done` others. The state must not be
    /// locked.
    pub(super) fn on_jobs_failed(&self, worker: ReceiverId, count: u32, done: u64) {
        if count > 0 && !self.namespace.is_service() {
            self.on_failures(worker, count, done);
        }
    }

    /// Records how many jobs this worker has done so far. Asks for their number only if jobs have failed.
    pub(super) fn on_jobs_done(&self, worker: ReceiverId, done: impl FnOnce() -> u64) {
        if self.has_failures()
            && !self.namespace.is_service()
            && self.breaker.on_success(worker, Some(done()))
        {
            self.look_again_at(Instant::now());
        }
    }

    /// Whether jobs or calls have failed at some receiver since the last that succeeded there.
    pub(super) fn has_failures(&self) -> bool {
        self.breaker.any.load(Relaxed)
    }

    fn on_failures(&self, receiver: ReceiverId, count: u32, done: u64) {
        let (routes, now) = (self.routes.load(), Instant::now());
        // None if its lane has ended meanwhile.
        let Some(route) = routes.iter().find(|route| route.receiver() == receiver) else { return };
        let Some(pause) = self.breaker.on_failures(receiver, count, done, now) else { return };
        self.review_pauses();
        if self.leaves_alone(receiver)
            && let Some(held) = self.peers.shared.log.pass("left alone")
        {
            let (peer, suppressed) = (self.target(route).node, held.lines());
            warn!(namespace = %self.namespace, %receiver, %peer, ?pause, suppressed, "calls or jobs keep failing at a receiver, which gets no new ones for a while");
        }
        // Messages that wait may have to go elsewhere.
        self.look_again_at(now);
    }

    /// Re-evaluates the pauses, because one may have ended. Waiting senders may then use other receivers.
    pub(super) fn end_pauses(&self) {
        let had_pauses = self.has_pauses.load(Relaxed);
        self.review_pauses();
        if had_pauses {
            self.wake_first_in_line();
            self.release_places();
        }
    }

    /// Finds out whether there are receivers that do not fail, and when the next pause ends. Called when either may have
    /// changed.
    fn review_pauses(&self) {
        if !self.has_failures() {
            return self.has_pauses.store(false, Relaxed);
        }
        let (routes, now) = (self.routes.load(), Instant::now());
        let answered: Vec<_> =
            routes.iter().filter(|route| route.is_answered()).map(Route::receiver).collect();
        let mut failing = self.breaker.failing.lock();
        let Failing { receivers, has_others } = &mut *failing;
        receivers.retain(|id, _| routes.iter().any(|route| route.receiver() == *id));
        let is_other = |id| receivers.get(id).is_none_or(|record| record.pauses == 0);
        *has_others = answered.iter().any(is_other);
        let has_pauses = receivers.values().any(|record| record.pauses > 0);
        let ends = receivers.values().filter(|record| record.is_paused(now));
        let next = ends.map(|record| record.until).min();
        self.breaker.any.store(!receivers.is_empty(), Relaxed);
        self.has_pauses.store(has_pauses, Relaxed);
        drop(failing);
        if let Some(next) = next.filter(|_| !self.peers.shared.stopping.is_cancelled()) {
            self.look_again_at(next);
        }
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
            self.breaker.on_used(receiver, Instant::now()).inspect(|end| self.look_again_at(*end));
        }
    }

    /// Records that a message which had another lane before goes to this one.
    pub(super) fn on_moved(&self, message: &Requeued, to: &Route) {
        message.on_moved(self.target(to));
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
        let usual = if self.namespace.is_service() { Pick::LeastBusy } else { Pick::RoundRobin };
        match &*usable {
            several @ [_, _, ..] if has_others => {
                self.visit_picked(self.pick.unwrap_or(usual), several, visit)
            }
            in_order => in_order.iter().find_map(visit),
        }
    }
}
