//! The dispatcher: the only code that changes a router's backlog or its set of lanes.
//!
//! Every such change is made inside [`Router::change`], which always ends with the same steps:
//!
//! 1. It takes in what has happened meanwhile: settled keys, ended delays and ended pauses of the circuit breaker.
//! 2. It moves as many messages as possible from the backlog into lanes.
//! 3. It publishes the remaining demand, reserves the backlog's memory, and sets the timer for the next deadline.
//! 4. It releases the lock, and then requests credit, settles the messages that were given up, and wakes waiting tasks.
//!
//! A caller therefore only states what has happened. Lanes do so through [`events`](super::events).

mod placement;

use std::{
    ops::Deref,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use self::placement::Placement;
use super::{
    Route, Router, State,
    backlog::{Backlog, Delayed, FailedAttempt},
    breaker::count_failures,
    fate::{Circumstances, Fate, Reason},
    flush::follow,
};
use crate::{
    ReceiverId,
    base::retry::Failure,
    budget::{Allowance, Budget, MemoryReservation},
    lane::{Key, Message, ReceiptCell, Returned},
};

/// How often a router checks the memory budget while it is exhausted. Other channels release memory without notice.
const BUDGET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A part of the router's [`State`] that all modules can read, but only this one can change.
#[derive(Default)]
pub(super) struct Dispatched<T>(T);

/// The earliest deadline for which a task is waiting. A router without deadlines has no such task.
#[derive(Default)]
pub(super) struct Timer(Mutex<Option<Instant>>);

/// A change of a router that is in progress. It holds the lock of the state.
pub(super) struct Dispatch<'a> {
    router: &'a Router,
    pub(super) state: MutexGuard<'a, State>,
    effects: Effects,
}

/// The work that must wait until the lock is released, because it runs code of the application or of other locks' owners.
#[derive(Default)]
struct Effects {
    opened: Vec<Route>,
    stopped: Vec<Route>,
    given_up: Vec<(Message, Reason)>,
    /// Messages whose bytes are in a lane now. The `Drop` of a user's value may send other messages.
    spent: Vec<Message>,
    /// A receiver that the circuit breaker has just paused, and the length of the pause.
    paused: Option<(ReceiverId, Duration)>,
    have_lanes_changed: bool,
    /// A sender in line may be able to go on, although no lane has gained credit.
    wakes_line: bool,
    /// Something has changed that tasks may wait for. A change that only looks does not wake them, or the tasks that
    /// look would wake each other forever.
    has_progressed: bool,
}

impl Router {
    /// Locks the state, calls `change`, and then dispatches. The caller must not hold the lock of any lane or inbox.
    pub(super) fn change<R>(&self, change: impl FnOnce(&mut Dispatch<'_>) -> R) -> R {
        let mut dispatch = self.begin_dispatch();
        let result = change(&mut dispatch);
        // A job that is given up unblocks its key. The next job with that key may be given up too.
        while dispatch.finish() && self.keys.have_work() {
            dispatch = self.begin_dispatch();
        }
        result
    }

    /// Dispatches after an event outside the state, such as new credit. Takes no lock if nothing depends on such events.
    #[inline]
    pub(super) fn dispatch(&self) {
        if self.demand.has_unkeyed()
            || self.keys.have_work()
            || self.breaker.has_pauses()
            || self.gate.is_full()
        {
            self.change(|_| ());
        }
    }

    /// Dispatches at `deadline`, unless that will happen by then anyway. The caller may hold any lock.
    pub(super) fn dispatch_at(&self, deadline: Instant) {
        let shared = &self.peers.shared;
        let mut next = self.timer.0.lock();
        if next.is_some_and(|next| next <= deadline) || shared.stopping.is_cancelled() {
            return;
        }
        *next = Some(deadline);
        drop(next);
        let router = self.me.clone();
        shared.spawn_until_stopped(async move {
            sleep_until(deadline).await;
            if let Some(router) = router.upgrade() {
                router.timer.0.lock().take_if(|next| *next == deadline);
                router.change(|_| ());
            }
        });
    }

    fn begin_dispatch(&self) -> Dispatch<'_> {
        Dispatch { router: self, state: self.state.lock(), effects: Effects::default() }
    }
}

impl Dispatch<'_> {
    // ---- messages ----

    /// Accepts a new message that cannot go straight into a lane.
    pub(super) fn accept(&mut self, message: Message) {
        self.state.retired.accepted += 1;
        self.state.backlog.0.push(message);
        self.effects.has_progressed = true;
    }

    /// Accepts a dead letter of another channel. Returns whether older letters were dropped for it.
    pub(super) fn accept_letter(&mut self, letter: Message) -> bool {
        self.state.retired.accepted += 1;
        self.effects.has_progressed = true;
        if self.state.ended {
            self.give_up(letter, Reason::NoReceiver);
            return false;
        }
        let dropped = self.state.backlog.0.push_letter(letter);
        self.give_up_all(dropped, |_| Reason::NoReceiver) > 0
    }

    /// Takes back messages that have left the lane to `from`, which has finished `done` others. The caller may still hold
    /// the lock of that lane.
    pub(super) fn take_back(&mut self, returned: Vec<Returned>, from: ReceiverId, done: u64) {
        let router = self.router;
        if !router.namespace.is_service() {
            self.on_failures(from, count_failures(&returned), done);
        }
        let rules = router.policy.get().map(|policy| policy.rules).unwrap_or_default();
        let circumstances =
            Circumstances { rules, choice: &router.choice, is_closed: router.is_closed(), from };
        let (now, mut ready) = (Instant::now(), Vec::new());
        for mut returned in returned {
            self.state.flushes.on_left(&mut returned.message, from);
            let meta = &returned.message.meta;
            let is_lost = returned.failure == Some(Failure::Lost) && !circumstances.has_resigned();
            if is_lost && !meta.is_taken() {
                meta.receipt.iter().for_each(|receipt| receipt.on_worker_lost());
            }
            let jitter = self.state.random.f64();
            match circumstances.decide(returned, jitter) {
                Fate::Reroute(message) => ready.push(message.into()),
                Fate::Retry(attempt, Duration::ZERO) => ready.push(attempt.into_waiting(now)),
                Fate::Retry(attempt, delay) => {
                    self.state.backlog.0.delay(Delayed::Failed(attempt), now + delay);
                }
                Fate::GiveUp(message, reason) => self.give_up(message, reason),
            }
        }
        self.state.backlog.0.push_returned(ready);
        self.effects.has_progressed = true;
        // Before the lane releases its memory, so that no new message can take that.
        self.publish_backlog();
    }

    /// Counts failed jobs or calls of a receiver that has finished `done` jobs, for the circuit breaker.
    pub(super) fn on_failures(&mut self, receiver: ReceiverId, count: u32, done: u64) {
        if count > 0 {
            let pause = self.router.breaker.on_failures(receiver, count, done, Instant::now());
            self.effects.paused = pause.map(|pause| (receiver, pause));
        }
    }

    /// Gives up the messages in the backlog for which `is` returns true. Returns their number.
    pub(super) fn remove(&mut self, is: impl Fn(&Message) -> bool, reason: &Reason) -> usize {
        self.effects.has_progressed = true;
        let removed = self.state.backlog.0.remove(is);
        self.give_up_all(removed, |_| reason.clone())
    }

    /// Gives up all messages in the backlog.
    pub(super) fn clear(&mut self, reason: impl Fn(&Message) -> Reason) {
        let all = self.state.backlog.0.take_all();
        self.give_up_all(all, reason);
    }

    /// Ends all delays, because the node stops. Failed messages get their last attempt now if `has_receivers`.
    pub(super) fn end_delays(&mut self, has_receivers: bool) {
        let mut ready = Vec::new();
        for delayed in self.state.backlog.0.remove_delayed(|_| true) {
            match delayed {
                Delayed::Failed(FailedAttempt { mut message, .. }) if has_receivers => {
                    message.meta.is_last_attempt = true;
                    ready.push(message.into());
                }
                Delayed::Failed(FailedAttempt { message, reason, .. }) => {
                    self.give_up(message, Reason::Failed(Failure::Failed(reason, None)));
                }
                Delayed::Unreadable(message) => self.give_up(message, Reason::Unreadable),
            }
        }
        self.state.backlog.0.push_returned(ready);
    }

    /// Returns the receipts of all messages in the backlog, for a flush.
    pub(super) fn follow_backlog(&mut self) -> Vec<Weak<ReceiptCell>> {
        self.state.backlog.0.iter_mut().map(follow).collect()
    }

    fn give_up(&mut self, message: Message, reason: Reason) {
        reason.count(&message, &mut self.state.retired);
        self.effects.given_up.push((message, reason));
        self.effects.has_progressed = true;
    }

    fn give_up_all(
        &mut self,
        messages: Vec<Message>,
        reason: impl Fn(&Message) -> Reason,
    ) -> usize {
        let count = messages.len();
        for message in messages {
            let reason = reason(&message);
            self.give_up(message, reason);
        }
        count
    }

    // ---- lanes ----

    /// Adds a lane that was just opened.
    pub(super) fn add_lane(&mut self, route: Route) {
        self.effects.opened.push(route.clone());
        self.state.lanes.0.insert(route.receiver(), route);
        self.on_lanes_changed();
    }

    /// Stops the lane to a receiver, if there is one. It drains: it accepts no more messages, returns those that are
    /// unsent, and ends when the others are settled.
    pub(super) fn stop_lane(&mut self, receiver: ReceiverId) {
        if let Some(route) = self.state.lanes.0.remove(&receiver) {
            self.state.draining.0.push(route.clone());
            self.effects.stopped.push(route);
            self.on_lanes_changed();
        }
    }

    /// Removes a lane that has ended. Returns whether it was draining, or `None` if it was removed before.
    pub(super) fn remove_lane(&mut self, route: &Route) -> Option<bool> {
        self.effects.has_progressed = true;
        if self.state.lanes.get(&route.receiver()).is_some_and(|known| known.is(route)) {
            self.state.lanes.0.remove(&route.receiver());
            self.on_lanes_changed();
            return Some(false);
        }
        let at = self.state.draining.iter().position(|known| known.is(route))?;
        self.state.draining.0.remove(at);
        Some(true)
    }

    /// Records that the lanes or their order have changed, or that a receiver has turned out to be unreachable.
    pub(super) fn on_lanes_changed(&mut self) {
        self.effects.have_lanes_changed = true;
    }

    /// Returns the lane for the next message with this key. `None` if it must wait for one.
    pub(super) fn lane_for(&mut self, key: Key) -> Option<Route> {
        self.assign_keys();
        let State { backlog, lanes, slot_lanes, .. } = &mut *self.state;
        match backlog.keyed().receiver_of(key) {
            Some(receiver) => lanes.get(&receiver).cloned(),
            None => self.router.keys.find_lane(key, slot_lanes, lanes, &self.router.routes),
        }
    }

    // ---- the steps after each change ----

    /// Returns whether messages were given up.
    fn finish(mut self) -> bool {
        let (router, keyed) = (self.router, self.state.backlog.keyed().unblocked_len());
        if self.effects.have_lanes_changed {
            self.publish_lanes();
        }
        let pauses_end = self.review_pauses();
        self.take_in_events();
        // Before the lanes are asked: if one gains credit afterwards, its event must find the demand.
        self.publish_backlog();
        self.place();
        self.publish_backlog();
        self.effects.has_progressed |= keyed != self.state.backlog.keyed().unblocked_len();
        let deadlines = [pauses_end, self.update_gate(), self.state.backlog.next_deadline()];
        deadlines.into_iter().flatten().min().inspect(|next| router.dispatch_at(*next));

        let needs_credit = self.state.backlog.unkeyed().len() > 0;
        let has_given_up = !self.effects.given_up.is_empty();
        drop(self.state);
        self.effects.run(router, needs_credit);
        has_given_up
    }

    /// Updates the list of lanes that senders read.
    fn publish_lanes(&mut self) {
        let (router, before) = (self.router, self.router.routes.load());
        let routes = router.ordered(&self.state);
        let mut new = Vec::new();
        if self.state.backlog.delayed_len() > 0 {
            let is_new = |route: &&Route| !before.iter().any(|old| old.is(route));
            new.extend(routes.iter().filter(is_new).map(Route::receiver));
        }
        self.state.backlog.0.on_receivers_changed(&new);
        router.keys.on_lanes_changed();
        router.routes.store(routes.into());
        self.effects.wakes_line = true;
    }

    /// Updates the circuit breaker. Returns when its next pause ends.
    fn review_pauses(&mut self) -> Option<Instant> {
        let review = self.router.breaker.review(&self.router.routes);
        if review.has_changed {
            self.state.backlog.0.on_pauses_changed();
            self.effects.wakes_line = true;
        }
        review.next_pause_end
    }

    /// Unblocks the keys of settled jobs, ends the delays that are over, and finds the receivers of keyed messages.
    fn take_in_events(&mut self) {
        for key in self.router.keys.take_settled() {
            self.state.backlog.0.on_key_settled(key);
            self.effects.has_progressed = true;
        }
        if self.state.backlog.len() > 0 || self.state.backlog.next_deadline().is_some() {
            let unreadable = self.state.backlog.0.advance(Instant::now());
            self.give_up_all(unreadable, |_| Reason::Unreadable);
        }
        let State { backlog, lanes, .. } = &mut *self.state;
        // A slot stays with a draining lane until its messages there are settled.
        if backlog.keyed().demand().any(|(receiver, _)| !lanes.contains_key(&receiver)) {
            backlog.0.on_receivers_changed(&[]);
        }
        self.assign_keys();
    }

    fn assign_keys(&mut self) {
        let (router, State { backlog, lanes, slot_lanes, .. }) = (self.router, &mut *self.state);
        let mut find = |key| router.keys.find_lane(key, slot_lanes, lanes, &router.routes);
        backlog.0.assign_keys(|key| find(key).map(|route| route.receiver()));
    }

    /// Moves messages from the backlog into lanes.
    fn place(&mut self) {
        let (router, State { backlog, lanes, flushes, .. }) = (self.router, &mut *self.state);
        let mut placement = Placement::new(router, flushes.are_waiting());
        let unreadable = placement.run(&mut backlog.0, lanes);
        let Placement { spent, unsendable, has_placed, .. } = placement;
        self.effects.spent = spent;
        self.effects.has_progressed |= has_placed;
        self.give_up_all(unsendable, |_| Reason::Unsendable);
        for message in unreadable {
            if router.namespace.is_service() || router.choice.takes_back() || router.is_closed() {
                self.give_up(message, Reason::Unreadable);
            } else {
                let until = Instant::now() + router.peers.shared.config.times.lane;
                self.state.backlog.0.delay(Delayed::Unreadable(message), until);
            }
        }
    }

    /// Tells senders and lanes how much credit the backlog needs, and reserves its memory.
    fn publish_backlog(&mut self) {
        let (router, State { backlog, memory, .. }) = (self.router, &mut *self.state);
        if router.has_workers.load(Ordering::Relaxed) || backlog.delayed_len() > 0 {
            // Jobs may wait for long, and other messages must not wait for that memory.
            memory.0.move_to(&router.peers.shared.job_budget);
        }
        memory.0.cover(backlog.held());
        memory.0.shrink_to(backlog.held());
        router.demand.publish_keyed(backlog);
        router.keys.publish(backlog);
        router.demand.publish_unkeyed(backlog);
    }

    /// Blocks new messages while the job budget is exhausted and the backlog exceeds what any lane may always hold.
    /// Returns when the budget must be checked again.
    fn update_gate(&mut self) -> Option<Instant> {
        let is_large = self.state.backlog.held() > Allowance::MINIMUM;
        let is_full = is_large && self.router.peers.shared.job_budget.is_used_up();
        self.effects.wakes_line |= self.router.gate.set_full(is_full);
        is_full.then(|| Instant::now() + BUDGET_CHECK_INTERVAL)
    }
}

impl Effects {
    /// `needs_credit`: messages without a key are left in the backlog.
    fn run(self, router: &Router, needs_credit: bool) {
        self.stopped.iter().for_each(Route::stop);
        self.opened
            .iter()
            .chain(&*router.routes.load())
            .for_each(Route::run_deferred_effects);
        if needs_credit {
            router.ask_for_credit();
        }
        if router.has_workers.load(Ordering::Relaxed) {
            // Slots may have been kept for messages that have gone elsewhere.
            router.release_places();
        }
        self.paused.inspect(|(receiver, pause)| router.log_pause(*receiver, *pause));
        settle(router, self.given_up);
        drop(self.spent);
        if self.have_lanes_changed {
            router.give_kept();
        }
        if self.wakes_line {
            router.line.wake_first();
        }
        if self.wakes_line || self.has_progressed {
            router.changes.on_change();
        }
    }
}

/// Settles the messages that were given up, and sends their dead letters.
fn settle(router: &Router, given_up: Vec<(Message, Reason)>) {
    let unsendable = given_up.iter().filter(|(_, reason)| *reason == Reason::Unsendable).count();
    if unsendable > 0
        && let Some(held) = router.peers.shared.log.pass("unsendable")
    {
        warn!(namespace = %router.namespace, messages = unsendable, suppressed = held.lines(), "messages dropped: they are too large for the other receivers, or cannot be encoded");
    }
    for (message, reason) in given_up {
        reason.settle(&message);
        if let Some(reason) = reason.for_letter() {
            router.send_dead_letter(message, reason);
        }
    }
}

impl Dispatched<MemoryReservation> {
    /// Creates an empty reservation for the backlog.
    pub(super) fn new(budget: Arc<Budget>) -> Self {
        Self(MemoryReservation::new(budget))
    }
}

impl<T> Deref for Dispatched<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}
