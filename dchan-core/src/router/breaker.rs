//! A circuit breaker for each worker or server at which jobs or calls keep failing. It changes only its own records,
//! and sets the timer for the end of a trial.
//!
//! After five consecutive failures, the breaker opens: the receiver is *paused*. After the pause it gets one message as
//! a *trial* (half-open). If the trial fails, the next pause is twice as long, up to a limit. Any success closes the
//! breaker.
//!
//! A stream that *stalls* has cost its caller a whole timeout, so one is enough to open the breaker. That pause is served
//! in full: the server's older streams may still end well, and say nothing about new ones. Some streams never end, so
//! the breaker also closes if the trials have had ample time to stall, and none has.
//!
//! A receiver is *healthy* if it is connected and its breaker is closed. Senders *skip* a paused receiver only while a
//! healthy one exists. Without one, the least bad receiver gets the messages, so a pause never delays a message.
//!
//! Failures and successes only change a receiver's `Record`. The dispatcher *reviews* the records after each change of
//! the router, and only that tells senders whether there are pauses and healthy receivers.
//!
//! A server's successes are reported call by call. A worker's are inferred from `done`, the number of jobs that its
//! lane counts as finished: if that has grown, a job has succeeded.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Route, receivers::Routes, timer::Timer};
use crate::{
    ReceiverId,
    base::retry::{ExponentialBackoff, Failure},
    lane::Returned,
};

/// The number of consecutive failures that opens the breaker.
const FAILURE_THRESHOLD: u32 = 5;

/// The length of a pause, by the number of pauses since the last success.
const PAUSES: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_secs(1), longest: Duration::from_secs(30) };

/// The circuit breaker state of all receivers at which jobs or calls have failed since their last success.
#[derive(Default)]
pub(super) struct Breaker {
    /// Whether any receiver was paused or on trial at the last review. It is read without the lock, for each message.
    has_pauses: AtomicBool,
    /// Whether `failing` has any receivers. It is read without the lock, for each answered call.
    has_failures: AtomicBool,
    /// No other lock is taken while this one is held. Boxed, because the breaker lies among the fields of the router
    /// that must share cache lines.
    failing: Box<Mutex<Failing>>,
}

#[derive(Default)]
struct Failing {
    receivers: BTreeMap<ReceiverId, Record>,
    /// Whether there was a healthy receiver at the last review.
    has_healthy: bool,
    /// The receivers that senders skipped as of the last review.
    skipped: Vec<ReceiverId>,
    /// A trial has begun since the last review, so that senders skip its receiver again.
    has_new_trial: bool,
}

/// The result of [`Breaker::review`].
pub(super) struct Review {
    /// Whether senders skip other receivers than before.
    pub(super) has_changed: bool,
    /// When the next pause ends.
    pub(super) next_pause_end: Option<Instant>,
}

/// The failures of a receiver since its last success.
struct Record {
    failures: u32,
    /// How many pauses there were, the present one included. While it is 0, the breaker is closed.
    pauses: u32,
    /// The end of the last pause or, during a trial, the time at which another trial may start.
    until: Instant,
    /// When the first trial since the last pause began. `None` if the receiver is not on trial.
    on_trial_since: Option<Instant>,
    /// If a stall has begun or prolonged the last pause, the timeout of that stream.
    stalled_after: Option<Duration>,
    /// How many jobs the worker had done at its last failure. A higher count shows that it has succeeded since.
    done: u64,
}

impl Record {
    fn new(done: u64, now: Instant) -> Self {
        Self { failures: 0, pauses: 0, until: now, on_trial_since: None, stalled_after: None, done }
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.pauses > 0 && now < self.until
    }

    /// Whether the receiver is paused and not on trial, so that all its messages were started before the pause.
    fn is_resting(&self, now: Instant) -> bool {
        self.is_paused(now) && self.on_trial_since.is_none()
    }

    /// Whether the trials of a server that had stalled would have stalled too by now.
    fn has_passed_trial(&self, now: Instant) -> bool {
        let (Some(since), Some(timeout)) = (self.on_trial_since, self.stalled_after) else {
            return false;
        };
        now.duration_since(since) > timeout.saturating_mul(2)
    }

    /// Begins the next pause, and returns its length.
    fn pause(&mut self, now: Instant) -> Duration {
        self.pauses = self.pauses.saturating_add(1);
        self.on_trial_since = None;
        self.stalled_after = None;

        let pause = PAUSES.after(self.pauses);
        self.until = now + pause;
        pause
    }
}

impl Failing {
    /// Whether senders skip this receiver now.
    fn skips(&self, receiver: ReceiverId, now: Instant) -> bool {
        self.has_healthy
            && self.receivers.get(&receiver).is_some_and(|record| record.is_paused(now))
    }

    /// Whether the breaker of this receiver is closed: it is neither paused nor on trial.
    fn is_closed(&self, receiver: ReceiverId) -> bool {
        self.receivers.get(&receiver).is_none_or(|record| record.pauses == 0)
    }
}

impl Breaker {
    // ---- outcomes ----

    /// Counts failures of a receiver that has completed `done` jobs. Returns the pause that they trigger, if any.
    pub(super) fn on_failures(
        &self,
        receiver: ReceiverId,
        count: u32,
        done: u64,
        now: Instant,
    ) -> Option<Duration> {
        let mut failing = self.failing.lock();
        self.has_failures.store(true, Relaxed);
        let record = failing.receivers.entry(receiver).or_insert_with(|| Record::new(done, now));

        if record.done < done {
            // The worker has finished a job since its last failure, so these failures are not consecutive.
            *record = Record::new(done, now);
        }
        // The count is lower than before if the worker has a new lane, which counts from 0.
        record.done = done;

        if record.is_resting(now) {
            return None;
        }
        record.failures = record.failures.saturating_add(count);
        if record.failures < FAILURE_THRESHOLD {
            return None;
        }

        Some(record.pause(now))
    }

    /// Pauses a server at which a stream has had no item for `timeout`. Returns the pause, unless the present one has only
    /// begun again.
    pub(super) fn on_stall(
        &self,
        server: ReceiverId,
        timeout: Duration,
        now: Instant,
    ) -> Option<Duration> {
        let mut failing = self.failing.lock();
        self.has_failures.store(true, Relaxed);
        let record = failing.receivers.entry(server).or_insert_with(|| Record::new(0, now));

        let new_pause = if record.is_resting(now) {
            // The caller may try again at once, and must not become the trial.
            record.until = now + PAUSES.after(record.pauses);
            None
        } else {
            Some(record.pause(now))
        };
        record.failures = record.failures.max(FAILURE_THRESHOLD);
        record.stalled_after = Some(timeout);
        new_pause
    }

    /// Forgets the failures of a receiver that has succeeded. For a worker, `done` is the number of jobs that it has
    /// finished, and it has succeeded only if that number has grown. For a server, `done` is `None`.
    pub(super) fn on_success(&self, receiver: ReceiverId, done: Option<u64>) {
        let mut failing = self.failing.lock();
        let Some(record) = failing.receivers.get_mut(&receiver) else {
            return;
        };
        if let Some(done) = done
            && done <= record.done
        {
            record.done = done;
            return;
        }
        if record.stalled_after.is_some() && record.is_resting(Instant::now()) {
            return;
        }

        failing.receivers.remove(&receiver);
        self.has_failures.store(!failing.receivers.is_empty(), Relaxed);
    }

    /// Records that a receiver has got a message. If its breaker is open, that message is its trial.
    #[inline]
    pub(super) fn begin_trial_if_due(&self, receiver: ReceiverId, timer: &Timer) {
        if self.has_pauses() {
            self.begin_trial(receiver, timer);
        }
    }

    #[cold]
    fn begin_trial(&self, receiver: ReceiverId, timer: &Timer) {
        if let Some(end) = self.pause_for_trial(receiver, Instant::now()) {
            // If the trial has no outcome by then, the backlog may begin another one.
            timer.dispatch_at(end);
        }
    }

    /// Pauses a receiver whose breaker is open until the outcome of its trial, or at most for the length of its last
    /// pause. Returns when the trial ends.
    fn pause_for_trial(&self, receiver: ReceiverId, now: Instant) -> Option<Instant> {
        let mut failing = self.failing.lock();
        let record = failing.receivers.get_mut(&receiver)?;
        if record.pauses == 0 {
            return None;
        }

        let until = now + PAUSES.after(record.pauses);
        record.on_trial_since.get_or_insert(now);
        record.until = until;
        failing.has_new_trial |= failing.has_healthy;
        Some(until)
    }

    /// Determines which receivers senders must skip now. The caller holds the lock of the router's state.
    pub(super) fn review(&self, routes: &Routes) -> Review {
        if !self.has_failures() && !self.has_pauses() {
            return Review { has_changed: false, next_pause_end: None };
        }

        // The lanes are asked first, because they must not be locked under the lock of `failing`.
        let routes = routes.load();
        let now = Instant::now();
        let answered: Vec<_> =
            routes.iter().filter(|route| route.is_answered()).map(Route::receiver).collect();

        let mut failing = self.failing.lock();
        failing
            .receivers
            .retain(|receiver, _| routes.iter().any(|route| route.receiver() == *receiver));
        failing.receivers.retain(|_, record| !record.has_passed_trial(now));
        failing.has_healthy = answered.iter().any(|receiver| failing.is_closed(*receiver));
        let has_pauses = failing.receivers.values().any(|record| record.pauses > 0);
        self.has_failures.store(!failing.receivers.is_empty(), Relaxed);
        self.has_pauses.store(has_pauses, Relaxed);

        let skipped: Vec<_> = failing
            .receivers
            .keys()
            .copied()
            .filter(|receiver| failing.skips(*receiver, now))
            .collect();
        let has_changed = skipped != failing.skipped || failing.has_new_trial;
        failing.skipped = skipped;
        failing.has_new_trial = false;

        let paused = failing.receivers.values().filter(|record| record.is_paused(now));
        let next_pause_end = paused.map(|record| record.until).min();
        Review { has_changed, next_pause_end }
    }

    // ---- what senders ask ----

    /// Whether any receiver was paused or on trial at the last review.
    #[inline]
    pub(super) fn has_pauses(&self) -> bool {
        self.has_pauses.load(Relaxed)
    }

    /// Whether jobs or calls have failed at some receiver since its last success.
    pub(super) fn has_failures(&self) -> bool {
        self.has_failures.load(Relaxed)
    }

    /// Whether there was a healthy receiver at the last review.
    pub(super) fn has_healthy(&self) -> bool {
        self.failing.lock().has_healthy
    }

    /// Whether senders skip this receiver now, because it is paused and a healthy receiver exists.
    pub(super) fn skips(&self, receiver: ReceiverId) -> bool {
        self.has_pauses() && self.failing.lock().skips(receiver, Instant::now())
    }

    /// The lanes that may get new messages. If no receiver is healthy, these are all lanes, the least bad first.
    pub(super) fn usable<'a>(&self, routes: &'a [Route]) -> Cow<'a, [Route]> {
        if routes.len() < 2 || !self.has_pauses() {
            return Cow::Borrowed(routes);
        }

        let now = Instant::now();
        let failing = self.failing.lock();
        let mut usable: Vec<_> = routes
            .iter()
            .filter(|route| !failing.skips(route.receiver(), now))
            .cloned()
            .collect();

        if !failing.has_healthy {
            // Receivers that are not paused have the key `None`, and so come first.
            usable.sort_by_key(|route| {
                let record = failing.receivers.get(&route.receiver());
                let paused = record.filter(|record| record.is_paused(now));
                paused.map(|record| (record.pauses, record.until))
            });
        }
        Cow::Owned(usable)
    }
}

/// Counts the jobs among these messages that a worker failed to finish. A worker that asks for a later retry, or
/// refuses a job permanently, is working as intended, so those jobs are not counted.
pub(super) fn count_failures(returned: &[Returned]) -> u32 {
    let failed = returned
        .iter()
        // The second field is the delay that the worker has asked for.
        .filter(|job| matches!(job.failure, Some(Failure::Failed(_, None))));
    failed.count().try_into().unwrap_or(u32::MAX)
}
