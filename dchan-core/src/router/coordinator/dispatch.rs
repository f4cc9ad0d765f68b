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

use std::{
    ops::Deref,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use parking_lot::MutexGuard;
use tokio::time::Instant;
use tracing::warn;

use super::{Router, State};
use crate::{
    ReceiverId,
    base::{retry::Failure, secrets::without_quoted_value},
    budget::{Allowance, Budget, MemoryReservation},
    lane::{Destination, Key, Message, ReceiptCell, Returned},
    router::{
        Route,
        backlog::{Delayed, FailedAttempt, MAX_LETTER_BYTES, MAX_LETTERS},
        breaker::count_failures,
        broadcast::Kept,
        dead_letter::Letter,
        fate::{Circumstances, Fate, Reason},
        flush::{Flush, follow},
        lanes::RemovedLane,
        placement::{Parts, Placement},
    },
};

/// How often a router checks the memory budget while it is exhausted. Other channels release memory without notice.
const BUDGET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A message is given up once so many receivers have failed to decode it and have left (rule `lane-undecodable`). A
/// program that ends at that error would otherwise get the message again after each restart, for ever.
const MAX_DEPARTED_RECEIVERS: usize = 15;

/// A part of the router's [`State`] that the whole coordinator can read, but only this module can change.
#[derive(Default)]
pub(super) struct Dispatched<T>(T);

/// A change of a router that is in progress. It holds the lock of the state.
pub(super) struct Dispatch<'a> {
    router: &'a Router,
    pub(super) state: MutexGuard<'a, State>,
    effects: Effects,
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
    /// Published messages that no lane needs for a replay any more.
    unkept: Vec<Kept>,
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

    /// Dispatches because a deadline of the timer has come.
    pub(in crate::router) fn on_timer(&self, deadline: Instant) {
        self.timer.on_expired(deadline);
        self.change(|_| ());
    }

    fn begin_dispatch(&self) -> Dispatch<'_> {
        Dispatch { router: self, state: self.state.lock(), effects: Effects::default() }
    }

    // ---- the effects of a change, which run without the lock ----

    /// Logs that a pause has begun, unless the receiver still gets messages because there is no better one.
    fn log_pause(&self, receiver: ReceiverId, pause: Duration) {
        if let Some(route) = self.routes.find(receiver)
            && self.breaker.skips(receiver)
            && let Some(held) = self.peers.shared.log.pass("left alone")
        {
            let peer = route.target(&self.peers.shared).node;
            let suppressed = held.lines();
            warn!(namespace = %self.namespace, %receiver, %peer, ?pause, suppressed, "calls or jobs keep failing at a receiver, which gets no new ones for a while");
        }
    }

    /// Sends a message as a dead letter, or logs it if there is no dead-letter channel. The state must not be locked,
    /// because another router accepts the letter.
    fn send_dead_letter(&self, message: Message, reason: &str) {
        if self.namespace.is_service() || self.choice.is_for_queue() {
            // The caller or the queue gets the error.
            return;
        }

        let shared = &self.peers.shared;
        let attempts = message.flags.attempts();
        let Some(dead_letters) = self.policy.get().and_then(|policy| policy.dead_letters.as_ref())
        else {
            if let Some(held) = shared.log.pass("given up") {
                let suppressed = held.lines();
                let reason = &*without_quoted_value(reason);
                warn!(namespace = %self.namespace, attempts, reason, suppressed, "message given up");
            }
            return;
        };

        let letter = Letter::new(reason, attempts, &self.namespace, shared.me.id);
        let receipt = message.meta.receipt.clone();
        if let Some(enclosed) = letter.enclose(message, self.max_message()) {
            // If the letter is lost too, its own channel counts that.
            self.losses.on_dead_letter(receipt.as_deref());
            dead_letters.accept_letter(enclosed);
        }
    }

    /// Accepts a dead letter of another channel. Logs only the first time that older letters are dropped for a new one.
    fn accept_letter(&self, letter: Message) {
        let has_dropped = self.change(|dispatch| dispatch.accept_letter(letter));
        if !has_dropped {
            return;
        }

        let has_logged = self.has_dropped_letters.swap(true, Ordering::Relaxed);
        if !has_logged {
            warn!(namespace = %self.namespace, most = MAX_LETTERS, bytes = MAX_LETTER_BYTES, "nobody receives dead letters: the oldest are dropped");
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
    fn accept_letter(&mut self, letter: Message) -> bool {
        self.state.retired.accepted += 1;
        self.effects.has_progressed = true;
        if self.state.lanes.have_ended() {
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

    /// Opens the circuit breaker of a server at which a stream has stalled.
    pub(super) fn on_stall(&mut self, server: ReceiverId, timeout: Duration) {
        let pause = self.router.breaker.on_stall(server, timeout, Instant::now());
        self.effects.paused = pause.map(|pause| (server, pause));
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

    /// Begins a flush, which waits for all messages that are in a lane or in the backlog now.
    pub(super) fn begin_flush(&mut self) -> Flush {
        let State { backlog, flushes, lanes, .. } = &mut *self.state;
        let receipts = backlog.0.iter_mut().map(follow).collect();
        flushes.begin(lanes, receipts)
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
        self.state.lanes.0.insert(route);
        self.on_lanes_changed();
    }

    /// Stops the lane to a receiver, if there is one. It drains: it accepts no more messages, returns those that are
    /// unsent, and ends when the others are settled.
    pub(super) fn stop_lane(&mut self, receiver: ReceiverId) {
        if let Some(route) = self.state.lanes.0.begin_draining(receiver) {
            self.end_subject_lane(&route);
            self.effects.stopped.push(route);
            self.on_lanes_changed();
        }
    }

    /// Stops all lanes, and lets no more be opened.
    pub(super) fn end_lanes(&mut self) {
        for receiver in self.state.lanes.0.end() {
            self.stop_lane(receiver);
        }
    }

    /// Removes a lane that has ended. Returns `None` if it was removed before.
    pub(super) fn remove_lane(&mut self, route: &Route) -> Option<RemovedLane> {
        self.effects.has_progressed = true;

        let removed = self.state.lanes.0.remove(route);
        if removed == Some(RemovedLane::Active) {
            self.end_subject_lane(route);
            self.on_lanes_changed();
        }
        removed
    }

    fn end_subject_lane(&mut self, route: &Route) {
        if let Some(subjects) = self.state.broadcasts.subjects() {
            subjects.end_lane(route, &mut self.effects.unkept);
        }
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
            Some(receiver) => lanes.active_to(receiver).cloned(),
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
            router.timer.dispatch_at(deadline);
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
        let routes = self.state.lanes.ordered(&router.choice);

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
        if backlog.keyed().demand().any(|(receiver, _)| !lanes.has_active_to(receiver)) {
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
        let parts = Parts {
            routes: &router.routes,
            breaker: &router.breaker,
            timer: &router.timer,
            keys: &router.keys,
            line: &router.line,
            gate: &router.gate,
            choice: &router.choice,
            shared: &router.peers.shared,
            max_message: router.max_message(),
        };
        let mut placement = Placement::new(parts, flushes.are_waiting());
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
        let departed = failed.iter().filter(|receiver| !self.state.lanes.has_active_to(**receiver));
        departed.count() >= MAX_DEPARTED_RECEIVERS
    }

    /// Tells senders and lanes how much credit the backlog needs, and reserves its memory.
    fn publish_backlog(&mut self) {
        let router = self.router;
        let State { backlog, memory, .. } = &mut *self.state;

        if router.receivers.has_workers() || backlog.delayed_len() > 0 {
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
        if router.receivers.has_workers() {
            // Slots may have been kept for messages that have gone elsewhere.
            router.return_unneeded_slots();
        }

        if let Some((receiver, pause)) = self.paused {
            router.log_pause(receiver, pause);
        }
        settle(router, self.given_up);
        drop(self.spent);
        drop(self.unkept);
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
