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
//!
//! A message is *given up* when it leaves the router without entering another lane, for any [`Reason`].
//!
//! A keyed job *blocks* its key until it is settled, and later messages with that key wait *behind* it. The *line* is
//! the FIFO queue of senders that wait for credit. `state.retired` is the ledger for all that happens to messages
//! outside a lane.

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
    backlog::{Delayed, FailedAttempt},
    breaker::count_failures,
    fate::{Circumstances, Fate, Reason},
    flush::follow,
};
use crate::{
    ReceiverId,
    base::retry::Failure,
    budget::{Allowance, Budget, MemoryReservation},
    lane::{Destination, Key, Message, ReceiptCell, Returned},
};

/// How often a router checks the memory budget while it is exhausted. Other channels release memory without notice.
const BUDGET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A message is given up once so many receivers have failed to decode it and have left. A program that ends at that
/// error would otherwise get the message again after each restart, for ever.
const MAX_DEPARTED_RECEIVERS: usize = 15;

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

/// What a lane was doing when it was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemovedLane {
    /// It was among the lanes for new messages.
    Active,
    /// The router had stopped it.
    Draining,
}

/// The work that must wait until the lock is released, because it runs code of the application, or code that calls the
/// router again.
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
    /// Something has changed that tasks may wait for. A dispatch without any effect must not wake them: some of them
    /// dispatch whenever they check their condition, and would wake each other forever.
    has_progressed: bool,
}

impl Router {
    /// Locks the state, calls `change`, and then dispatches. The caller must not hold the lock of any lane or inbox.
    pub(super) fn change<R>(&self, change: impl FnOnce(&mut Dispatch<'_>) -> R) -> R {
        let mut dispatch = self.begin_dispatch();
        let result = change(&mut dispatch);

        loop {
            let has_given_up_messages = dispatch.finish();
            // A job that is given up unblocks its key, so the next job with that key can go. It may be given up too.
            if !has_given_up_messages || !self.keys.have_work() {
                return result;
            }
            dispatch = self.begin_dispatch();
        }
    }

    /// Dispatches after an event outside the state, such as new credit. Takes no lock if nothing depends on such
    /// events. These do: messages in the backlog, keys to unblock, paused receivers, and senders that wait for memory.
    #[inline]
    pub(super) fn dispatch_if_needed(&self) {
        if self.demand.has_unkeyed()
            || self.keys.have_work()
            || self.breaker.has_pauses()
            || self.gate.is_full()
        {
            // An empty change still runs the steps that end each change.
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

        // A task that waits for a later deadline is not cancelled. It only dispatches once more.
        let router = self.me.clone();
        shared.spawn_until_stopped(async move {
            sleep_until(deadline).await;
            if let Some(router) = router.upgrade() {
                router.timer.on_expired(deadline);
                router.change(|_| ());
            }
        });
    }

    fn begin_dispatch(&self) -> Dispatch<'_> {
        Dispatch { router: self, state: self.state.lock(), effects: Effects::default() }
    }
}

impl Timer {
    /// Records that no task waits for `deadline` any more. Another deadline may have replaced it meanwhile, and stays.
    fn on_expired(&self, deadline: Instant) {
        let mut next = self.0.lock();
        if *next == Some(deadline) {
            *next = None;
        }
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
        let has_dropped = !dropped.is_empty();
        self.give_up_all(dropped, &Reason::NoReceiver);
        has_dropped
    }

    /// Takes back messages that have left the lane to the receiver `from`, and reroutes, retries or gives up each.
    /// `done` is the number of jobs that the receiver has finished, for the circuit breaker. The caller may still hold
    /// the lock of that lane.
    pub(super) fn take_back(&mut self, returned: Vec<Returned>, from: ReceiverId, done: u64) {
        let router = self.router;
        // The failures of a server are counted when its calls end.
        if !router.namespace.is_service() {
            self.on_failures(from, count_failures(&returned), done);
        }

        let rules = router.policy.get().map(|policy| policy.rules).unwrap_or_default();
        let circumstances =
            Circumstances { rules, choice: &router.choice, is_closed: router.is_closed(), from };
        let now = Instant::now();

        let mut ready = Vec::new();
        for mut returned in returned {
            // A flush that waits for the lane must wait for this message wherever it goes.
            self.state.flushes.on_left(&mut returned.message, from);

            // A queue learns that the worker of its job is lost, whatever happens to the job next. That is not so if
            // the job was finished meanwhile, or if the router has given up its lanes itself because its leader has
            // resigned.
            let meta = &returned.message.meta;
            let is_lost = returned.failure == Some(Failure::Lost) && !circumstances.has_resigned();
            if is_lost
                && !meta.is_taken()
                && let Some(receipt) = &meta.receipt
            {
                receipt.on_worker_lost();
            }

            let jitter = self.state.random.f64();
            match circumstances.decide(returned, jitter) {
                Fate::Reroute(message) if self.has_outlived_receivers(&message) => {
                    self.give_up(message, Reason::Unreadable);
                }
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

        // The backlog reserves the memory of these messages before the lane releases it, so that no new message can
        // take that memory in between.
        self.publish_backlog();
    }

    /// Counts failed jobs or calls of a receiver that has finished `done` jobs, for the circuit breaker.
    pub(super) fn on_failures(&mut self, receiver: ReceiverId, count: u32, done: u64) {
        if count > 0 {
            let pause = self.router.breaker.on_failures(receiver, count, done, Instant::now());
            self.effects.paused = pause.map(|pause| (receiver, pause));
        }
    }

    /// Gives up the messages in the backlog for which `matches` returns true. Returns their number.
    pub(super) fn remove(&mut self, matches: impl Fn(&Message) -> bool, reason: &Reason) -> usize {
        self.effects.has_progressed = true;
        let removed = self.state.backlog.0.remove(matches);
        let count = removed.len();
        self.give_up_all(removed, reason);
        count
    }

    /// Gives up all messages in the backlog, each for the reason that `reason_for` returns.
    pub(super) fn clear(&mut self, reason_for: impl Fn(&Message) -> Reason) {
        for message in self.state.backlog.0.take_all() {
            let reason = reason_for(&message);
            self.give_up(message, reason);
        }
    }

    /// Ends all delays, because the node stops. If `has_receivers`, failed messages get their last attempt at once. All
    /// other delayed messages are given up.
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

    /// Returns the receipts of all messages in the backlog, for a flush. A message without a receipt gets one.
    pub(super) fn follow_backlog(&mut self) -> Vec<Weak<ReceiptCell>> {
        self.state.backlog.0.iter_mut().map(follow).collect()
    }

    /// Counts a message as given up. Its receipt is settled once the lock is released.
    fn give_up(&mut self, message: Message, reason: Reason) {
        reason.count(&message, &mut self.state.retired);
        self.effects.given_up.push((message, reason));
        self.effects.has_progressed = true;
    }

    fn give_up_all(&mut self, messages: Vec<Message>, reason: &Reason) {
        for message in messages {
            self.give_up(message, reason.clone());
        }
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

    /// Removes a lane that has ended. Returns `None` if it was removed before.
    pub(super) fn remove_lane(&mut self, route: &Route) -> Option<RemovedLane> {
        self.effects.has_progressed = true;

        // The receiver may have a new lane already, while this one was draining.
        let receiver = route.receiver();
        if self.state.lanes.get(&receiver).is_some_and(|active| active.is(route)) {
            self.state.lanes.0.remove(&receiver);
            self.on_lanes_changed();
            return Some(RemovedLane::Active);
        }

        let position = self.state.draining.iter().position(|draining| draining.is(route))?;
        self.state.draining.0.remove(position);
        Some(RemovedLane::Draining)
    }

    /// Records that the lanes or their order have changed, or that a receiver has turned out to be unreachable. The end
    /// of the change then publishes the lanes, and looks up the receivers of all keys again.
    pub(super) fn on_lanes_changed(&mut self) {
        self.effects.have_lanes_changed = true;
    }

    /// Returns the lane for the next message with this key, or `None` if the key has no lane at the moment.
    pub(super) fn lane_for(&mut self, key: Key) -> Option<Route> {
        // If earlier messages of the hash slot wait in the backlog, this one must follow them to their receiver.
        self.assign_keys();

        let State { backlog, lanes, slot_lanes, .. } = &mut *self.state;
        match backlog.keyed().receiver_of(key) {
            Some(receiver) => lanes.get(&receiver).cloned(),
            None => self.router.keys.find_lane(key, slot_lanes, lanes, &self.router.routes),
        }
    }

    // ---- the steps after each change ----

    /// Runs the steps that end each change, and releases the lock. Returns whether messages were given up.
    fn finish(mut self) -> bool {
        let router = self.router;
        let keyed_before = self.state.backlog.keyed().unblocked_len();

        if self.effects.have_lanes_changed {
            self.publish_lanes();
        }
        let pause_end = self.review_pauses();
        self.take_in_events();

        // The demand is published before the lanes are asked. If a lane gains credit just after it has refused a
        // message, its event must find the demand, or it would not dispatch.
        self.publish_backlog();
        self.place();
        self.publish_backlog();

        // A sender of a keyed message waits for the earlier ones in the backlog. That wait also ends if they have moved
        // behind a job.
        self.effects.has_progressed |= keyed_before != self.state.backlog.keyed().unblocked_len();

        let budget_check = self.update_gate();
        let deadlines = [pause_end, budget_check, self.state.backlog.next_deadline()];
        if let Some(deadline) = deadlines.into_iter().flatten().min() {
            router.dispatch_at(deadline);
        }

        let needs_credit = self.state.backlog.unkeyed().len() > 0;
        let has_given_up_messages = !self.effects.given_up.is_empty();
        drop(self.state);
        self.effects.run(router, needs_credit);
        has_given_up_messages
    }

    /// Updates the list of lanes that senders read.
    fn publish_lanes(&mut self) {
        let router = self.router;
        let before = router.routes.load_all();
        let routes = router.ordered(&self.state);

        // Only delayed messages need to know which receivers are new: those may be able to decode them.
        let mut new_receivers = Vec::new();
        if self.state.backlog.delayed_len() > 0 {
            for route in &routes {
                if !before.iter().any(|old| old.is(route)) {
                    new_receivers.push(route.receiver());
                }
            }
        }
        self.state.backlog.0.on_receivers_changed(&new_receivers);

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
            self.give_up_all(unreadable, &Reason::Unreadable);
        }

        // A hash slot stays with a draining lane until its messages there are settled, so keyed messages may have been
        // assigned to a receiver that accepts no more. Their receivers are looked for again.
        let State { backlog, lanes, .. } = &mut *self.state;
        if backlog.keyed().demand().any(|(receiver, _)| !lanes.contains_key(&receiver)) {
            backlog.0.on_receivers_changed(&[]);
        }
        self.assign_keys();
    }

    /// Finds the receivers of the keyed messages in the backlog that have none.
    fn assign_keys(&mut self) {
        let router = self.router;
        let State { backlog, lanes, slot_lanes, .. } = &mut *self.state;
        backlog.0.assign_keys(|key| {
            let route = router.keys.find_lane(key, slot_lanes, lanes, &router.routes)?;
            Some(route.receiver())
        });
    }

    /// Moves messages from the backlog into lanes.
    fn place(&mut self) {
        let router = self.router;
        let State { backlog, lanes, flushes, .. } = &mut *self.state;
        let mut placement = Placement::new(router, flushes.are_waiting());
        let unreadable = placement.run(&mut backlog.0, lanes);

        self.effects.spent = placement.spent;
        self.effects.has_progressed |= placement.has_placed;
        self.give_up_all(placement.unsendable, &Reason::Unsendable);

        for message in unreadable {
            if self.may_wait_for_new_receiver(&message) {
                let until = Instant::now() + router.peers.shared.config.times.lane;
                self.state.backlog.0.delay(Delayed::Unreadable(message), until);
            } else {
                self.give_up(message, Reason::Unreadable);
            }
        }
    }

    /// Whether a message that no receiver can decode waits a while for a new one.
    fn may_wait_for_new_receiver(&self, message: &Message) -> bool {
        let router = self.router;
        // A caller or a queue handles that outcome itself, and a private channel gets no other receiver.
        if router.namespace.is_internal() || router.choice.is_for_queue() || router.is_closed() {
            return false;
        }

        let receipt = message.meta.receipt.as_deref();
        !receipt.is_some_and(ReceiptCell::is_for_present_receivers)
    }

    /// Whether [too many](MAX_DEPARTED_RECEIVERS) receivers have failed to decode a message, and have left.
    fn has_outlived_receivers(&self, message: &Message) -> bool {
        let Destination::Unreadable(failed) = &message.meta.destination else {
            return false;
        };
        let departed = failed.iter().filter(|receiver| !self.state.lanes.contains_key(receiver));
        departed.count() >= MAX_DEPARTED_RECEIVERS
    }

    /// Tells senders and lanes how much credit the backlog needs, and reserves its memory.
    fn publish_backlog(&mut self) {
        let router = self.router;
        let State { backlog, memory, .. } = &mut *self.state;

        if router.has_workers.load(Ordering::Relaxed) || backlog.delayed_len() > 0 {
            // Jobs may wait for long, and other messages must not wait for that memory.
            memory.0.move_to(&router.peers.shared.job_budget);
        }
        // Together, these set the reservation to what the backlog holds, even if that exceeds the budget.
        memory.0.cover(backlog.held());
        memory.0.shrink_to(backlog.held());

        router.demand.publish_keyed(backlog);
        router.keys.publish(backlog);
        router.demand.publish_unkeyed(backlog);
    }

    /// Blocks new messages while the job budget is exhausted and the backlog exceeds what any lane may always hold.
    /// Returns when the budget must be checked again. The job budget is the node's memory for unsettled jobs.
    fn update_gate(&mut self) -> Option<Instant> {
        let is_large = self.state.backlog.held() > Allowance::MINIMUM;
        if is_large && self.router.peers.shared.job_budget.is_used_up() {
            self.router.gate.set_full();
            return Some(Instant::now() + BUDGET_CHECK_INTERVAL);
        }

        let was_full = self.router.gate.clear_full();
        self.effects.wakes_line |= was_full;
        None
    }
}

impl Effects {
    /// Does the work. With `needs_credit`, messages without a key are left in the backlog, and lanes must ask for
    /// credit.
    fn run(self, router: &Router, needs_credit: bool) {
        for route in &self.stopped {
            route.stop();
        }
        // A lane that was just opened need not be among the routes: a queue adds only the lanes to workers.
        for route in self.opened.iter().chain(router.routes.load_all().iter()) {
            route.run_deferred_effects();
        }

        if needs_credit {
            router.ask_for_credit();
        }
        if router.has_workers.load(Ordering::Relaxed) {
            // Slots may have been kept for messages that have gone elsewhere.
            router.return_unneeded_slots();
        }

        if let Some((receiver, pause)) = self.paused {
            router.log_pause(receiver, pause);
        }
        settle(router, self.given_up);
        drop(self.spent);
        if self.have_lanes_changed {
            router.deliver_retained();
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
        if let Some(text) = reason.for_letter() {
            router.send_dead_letter(message, text);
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
