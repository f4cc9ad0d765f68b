//! What senders call to put a message into one lane: at once, after waiting for credit, by key, or with a permit
//! (rule `lane-accept`).
//!
//! A sender first tries without waiting, and then calls the variant `_in_line`, which waits for credit. The `balancer`
//! decides the order in which lanes are tried, `demand` and `line` decide which credit the message may use, and the
//! `writer` puts it there. For a keyed message, `keys` names the lane.
//! A message that must wait in the backlog goes to the dispatcher.
//!
//! The *line* is the FIFO queue of senders that wait for credit. A `Claim` says which credit a sender may use: the
//! first in line may use any, and a sender that does not wait must leave enough for those that do (`Beyond`).
//!
//! `put` and the `visit` closures return `Some` to end the search for a lane. That includes a message which no lane can
//! accept, so each entry point ends with `message.result`, which turns that case into `Faulty`.
//!
//! Optimised builds inline the functions named `…_inlined` into the caller, where the type of the value is known. Their
//! namesakes without the suffix are compiled once, for all other callers.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::{sync::SemaphorePermit, time::timeout};

use super::Router;
use crate::{
    ReceiverId,
    base::retry::RetryPolicy,
    lane::{Encoding, Key, Message, Meta},
    link::Outbox,
    peers::{LaneOwner, OutLane},
    router::{
        LinePosition, LocalLane, Outgoing, Reserved, Route, Unassigned,
        admission::Claim,
        encode::is_encoding,
        keys::{KeySlot, KnownSlot},
        local::CreditSource,
        selection::Put,
        taps::TapCopy,
    },
    timers::in_runtime,
    wire::Flags,
};

impl Router {
    // ---- without waiting ----

    /// The fast path of a sender: [`assign`](Self::assign) or [`assign_by_key`](Self::assign_by_key), with the most
    /// common case inlined, where the compiler knows the type of the value. That is a single lane, which has credit.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn assign_inlined(&self, message: &mut Outgoing) -> Result<(), Unassigned> {
        if !is_encoding() && self.gate.check().is_ok() {
            let put = self.put_in_only_lane(message);
            if put.is_some() {
                return message.result_of_put(put);
            }
        }

        match message.key {
            Some(key) => self.assign_by_key(key, message),
            None => self.assign(message),
        }
    }

    /// As [`put`](Self::put), for the only lane. Also returns `None` if there are others, or if a keyed message needs
    /// the lock of the router's state: its lane is not known yet, leads to a worker, or other messages must go first.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn put_in_only_lane(&self, message: &mut Outgoing) -> Option<Put> {
        let key_slot = match message.key {
            Some(key) => Some(self.keys.known(key)?.key_slot),
            None => None,
        };
        let claim = Claim::Beyond(self.demand.total());

        if let Some(Route::Remote(lane)) = self.routes.only() {
            return self.put_remote_inlined(lane, message, claim, key_slot);
        }
        self.routes.with_only_local(
            #[cfg_attr(not(debug_assertions), inline(always))]
            |lane| self.put_local_inlined(lane, message, claim, key_slot),
        )
    }

    /// Puts a message into the next lane in turn that has credit beyond what waiting messages need.
    pub(crate) fn assign(&self, message: &mut Outgoing) -> Result<(), Unassigned> {
        message.check_not_encoding()?;
        self.gate.check()?;

        let found = self.first_lane(|route, claim| self.put(route, message, claim));
        message.result_of_put(found)
    }

    /// As [`assign`](Self::assign), for a sender that does not wait in line if it gets [`Unassigned::Full`]. In that
    /// case, this also requests what lanes lack to accept the messages that wait.
    pub(crate) fn assign_now(&self, message: &mut Outgoing) -> Result<(), Unassigned> {
        let assigned = self.assign(message);
        if assigned == Err(Unassigned::Full) {
            self.ask_for_credit();
        }
        assigned
    }

    /// Puts a message into a lane to another process, and returns the size in which it arrives there. Only a sender in
    /// [`attempt_in_line`](Self::attempt_in_line) is the first in line.
    pub(crate) fn assign_counted(
        &self,
        message: &mut Outgoing,
        position: LinePosition,
    ) -> Result<u64, Unassigned> {
        message.check_not_encoding()?;
        self.gate.check()?;

        let mut len = 0;
        let mut put = |route: &Route, claim| match route {
            Route::Remote(lane) => {
                self.writer.put_remote_counted(lane, message, claim, None, Some(&mut len))
            }
            Route::Local(_) => None,
        };
        let found = match (position, self.routes.only()) {
            (LinePosition::Outside, Some(only)) => put(only, Claim::Beyond(self.demand.total())),
            (LinePosition::Outside, None) => self.first_lane(put),
            (LinePosition::First, _) => self.first_lane_or_ask(&mut put),
        };
        message.result(found)?;
        Ok(len)
    }

    /// Writes the accepted messages to their connections at once, for a sender that will not yield soon.
    pub(crate) fn send_waiting(&self) {
        self.for_each_outbox(Outbox::send_waiting);
    }

    /// Leaves the next message in its lane until the sending task yields, so that it shares a write with those after it.
    pub(crate) fn expect_more(&self) {
        self.for_each_outbox(Outbox::expect_more);
    }

    fn for_each_outbox(&self, act: fn(&Outbox)) {
        for route in self.routes.load().iter() {
            if let Route::Remote(lane) = route
                && let Some(outbox) = lane.outbox()
            {
                act(&outbox);
            }
        }
    }

    /// Calls `visit` with each lane, the preferred one first, until it returns something. A lane that was added a
    /// moment ago may be missing, but senders in line find it.
    #[inline]
    fn first_lane<R>(&self, mut visit: impl FnMut(&Route, Claim) -> Option<R>) -> Option<R> {
        let claim = Claim::Beyond(self.demand.total());
        self.routes.with_snapshot(|routes| {
            self.balancer.visit(routes, &self.breaker, |route| visit(route, claim))
        })
    }

    /// Puts a message without a key into the lane `route`, if the lane has the credit that `claim` allows.
    #[inline]
    pub(super) fn put(&self, route: &Route, message: &mut Outgoing, claim: Claim) -> Option<Put> {
        self.put_in_slot(route, message, claim, None)
    }

    /// As [`put`](Self::put), for a message whose key has this hash slot. Also returns `None` if the hash slot has
    /// moved to another lane.
    #[inline]
    fn put_in_slot(
        &self,
        route: &Route,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<Put> {
        match route {
            Route::Remote(lane) => self.put_remote(lane, message, claim, key_slot),
            Route::Local(lane) => self.put_local(lane, message, claim, key_slot),
        }
    }

    #[inline(never)]
    fn put_local(
        &self,
        lane: &LocalLane,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<Put> {
        self.put_local_inlined(lane, message, claim, key_slot)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn put_local_inlined(
        &self,
        lane: &LocalLane,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<Put> {
        let put = self.writer.put_local_inlined(lane, message, claim, key_slot)?;
        if put == Put::Accepted {
            self.breaker.begin_trial_if_due(lane.receiver(), &self.timer);
        }
        Some(put)
    }

    #[inline(never)]
    fn put_remote(
        &self,
        lane: &Arc<OutLane>,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<Put> {
        self.put_remote_inlined(lane, message, claim, key_slot)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn put_remote_inlined(
        &self,
        lane: &Arc<OutLane>,
        message: &mut Outgoing,
        claim: Claim,
        key_slot: Option<KeySlot<'_>>,
    ) -> Option<Put> {
        let put = self.writer.put_remote_inlined(lane, message, claim, key_slot)?;
        if put == Put::Accepted {
            self.breaker.begin_trial_if_due(lane.receiver, &self.timer);
        }
        Some(put)
    }

    /// Accepts a job from a queue. The job waits in the backlog if no worker has a free slot. `message` begins with its
    /// schema. If the job `may_have_run`, it is marked as redelivered even without earlier attempts.
    pub(crate) fn send_queued(
        &self,
        message: Bytes,
        earlier_attempts: u32,
        may_have_run: bool,
        meta: Meta,
    ) {
        let mut flags = Flags::AT_LEAST_ONCE;
        for _ in 0..earlier_attempts.min(RetryPolicy::MAX_ATTEMPTS) {
            flags = flags.after_attempt();
        }
        if earlier_attempts > 0 || may_have_run {
            flags = flags.with(Flags::REDELIVERED);
        }

        let pieces = vec![message];
        let copy = self.is_tapped().then(|| TapCopy::new(pieces.clone(), Some(&meta)));
        let job = Message::encoded(flags, pieces, Encoding::SelfDescribing, meta);

        self.change(|dispatch| dispatch.accept(job));
        self.send_to_taps(copy);
    }

    // ---- waiting for credit ----

    /// Puts a message into a lane, and waits in line until one has credit. Returns an error only if the router is
    /// closed, or if no lane can accept the message.
    pub(crate) async fn assign_in_line(&self, message: &mut Outgoing) -> Result<(), Unassigned> {
        let found = self.first_lane_in_line(|route, claim| self.put(route, message, claim)).await;
        if found.is_none() {
            return Err(Unassigned::Closed);
        }
        message.result_of_put(found)
    }

    /// Waits in line, and calls `attempt` until it returns something. `None` if the router is closed. For a message that can
    /// be completed only at the moment when it is [assigned](Self::assign_counted).
    pub(crate) async fn attempt_in_line<R>(&self, attempt: impl FnMut() -> Option<R>) -> Option<R> {
        self.wait_in_line(WaitingSender::begin(self), attempt).await
    }

    /// Waits in line, and calls `visit` with each lane until it returns something. `None` if the router is closed.
    async fn first_lane_in_line<R>(
        &self,
        mut visit: impl FnMut(&Route, Claim) -> Option<R>,
    ) -> Option<R> {
        let waiting = WaitingSender::begin(self);
        self.wait_in_line(waiting, || self.first_lane_or_ask(&mut visit)).await
    }

    /// As [`first_lane`](Self::first_lane), for a sender that waits. It sees all present lanes, may use any credit, and
    /// requests what each lane lacks.
    pub(super) fn first_lane_or_ask<R>(
        &self,
        visit: &mut impl FnMut(&Route, Claim) -> Option<R>,
    ) -> Option<R> {
        let routes = self.routes.load();
        self.balancer
            .visit(&routes, &self.breaker, |route| visit(route, Claim::FirstInLine))
    }

    /// Waits until this sender is the first in line, and then calls `attempt` until it returns something. Returns
    /// `None` if the router is closed. When `attempt` returns `None`, it must have
    /// [requested](crate::peers::OutLaneState::admit_or_ask) what each lane lacks, or nothing would wake the sender.
    ///
    /// The sender is counted before it checks the lanes, so that a lane which gets credit later wakes the line.
    pub(super) async fn wait_in_line<R>(
        &self,
        _waiting: WaitingSender<'_>,
        mut attempt: impl FnMut() -> Option<R>,
    ) -> Option<R> {
        let permit = self.line.wait_until_first().await.ok()?;
        let _first = FirstInLine { router: self, permit: Some(permit) };

        while !self.is_closed() {
            // The backlog goes first, and the event for new credit may not have been handled yet.
            self.dispatch_if_needed();

            if !self.gate.is_full()
                && let Some(found) = attempt()
            {
                self.line.on_served();
                return Some(found);
            }
            self.line.wait_for_credit().await;
        }
        None
    }

    /// Returns the number of messages that all lanes may accept now.
    pub(crate) fn credit(&self) -> u64 {
        self.routes.load().iter().map(Route::credit).fold(0, u64::saturating_add)
    }

    /// How many messages need credit and may go to this receiver.
    #[inline]
    pub(in crate::router) fn credit_needed_at(&self, receiver: ReceiverId) -> u64 {
        self.demand.at(receiver, &self.breaker)
    }

    /// Requests what the lanes lack for the messages that wait.
    pub(super) fn ask_for_credit(&self) {
        self.demand.ask_for_credit(&self.routes.load(), &self.breaker);
    }

    /// Returns the slots that no waiting message needs to their workers.
    #[cold]
    pub(super) fn return_unneeded_slots(&self) {
        self.demand
            .return_unneeded_slots(&self.routes.load(), &self.breaker, &self.choice);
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

    // ---- by key ----

    /// Puts a message into the lane to the receiver of its key, or into the backlog. Jobs are always accepted while
    /// there is memory, so that a job may send others with its own key. Returns `Full` if the receiver is a plain one
    /// for which another message waits, or if there is none.
    pub(crate) fn assign_by_key(&self, key: Key, message: &mut Outgoing) -> Result<(), Unassigned> {
        message.check_not_encoding()?;
        self.gate.check()?;

        match self.put_in_known_lane(key, message) {
            FastPath::Done => message.check_no_fault(),
            fast_path => self.assign_under_lock(key, message, fast_path),
        }
    }

    /// Puts a message into the lane to the plain receiver of its key, without the lock of the router's state.
    #[inline]
    fn put_in_known_lane(&self, key: Key, message: &mut Outgoing) -> FastPath {
        let Some(KnownSlot { key_slot, position }) = self.keys.known(key) else {
            return FastPath::NotTried;
        };

        // The sender leaves enough credit for the messages that wait already.
        let claim = Claim::Beyond(self.demand.total());
        self.routes.with_snapshot(|routes| {
            // If the snapshot has another lane at this position, that lane finds that the slot is not in it.
            let Some(route) = routes.get(position) else {
                return FastPath::NotTried;
            };
            match self.put_in_slot(route, message, claim, Some(key_slot)) {
                Some(Put::Accepted | Put::Faulty) => FastPath::Done,
                None => FastPath::Refused,
            }
        })
    }

    /// The slow path of [`assign_by_key`](Self::assign_by_key), after the `fast_path` has not taken the message.
    #[cold]
    fn assign_under_lock(
        &self,
        key: Key,
        message: &mut Outgoing,
        fast_path: FastPath,
    ) -> Result<(), Unassigned> {
        let bytes = message.measure(self.max_message()).ok_or(Unassigned::Faulty)?;

        // There are three results: the sender must wait (`Full`), the message is in the backlog (`None`), or a lane
        // must be tried once the lock is released.
        let lane_to_try = self.change(|dispatch| {
            let lane = dispatch.lane_for(key).ok_or(Unassigned::Full)?;
            let keyed = dispatch.state.backlog.keyed();

            // A message whose key is blocked is accepted like a job, even if the key has moved to a plain receiver. The
            // job that blocks the key may be the sender, which would otherwise wait for itself.
            let is_plain = !lane.leads_to_worker() && !keyed.is_blocked(key);
            if is_plain && (!lane.has_ever_answered() || keyed.must_precede(key, lane.receiver())) {
                return Err(Unassigned::Full);
            }
            if is_plain && fast_path == FastPath::NotTried {
                // Only if the message goes straight into the lane does the sender learn that it is too large there.
                return Ok(Some(lane));
            }

            let accepted = message.take_message(bytes).ok_or(Unassigned::Full)?;
            dispatch.accept(accepted);
            Ok(None)
        })?;
        let Some((lane, key_slot)) = lane_to_try.zip(self.keys.slot(key)) else {
            // The message is in the backlog.
            return Ok(());
        };

        let claim = Claim::Beyond(self.demand.total());
        let put = self.put_in_slot(&lane, message, claim, Some(key_slot));
        if put.is_none() {
            // With `Refused`, the second call tries no lane, so the recursion ends there.
            return self.assign_under_lock(key, message, FastPath::Refused);
        }
        message.result_of_put(put)
    }

    /// As [`assign_by_key`](Self::assign_by_key), and waits instead of returning `Full`.
    pub(crate) async fn assign_by_key_in_turn(
        &self,
        key: Key,
        message: &mut Outgoing,
    ) -> Result<(), Unassigned> {
        if let Some(emptied) = self.let_slots_leave(key) {
            emptied.await;
        }

        let mut assigned = Err(Unassigned::Full);
        self.changes
            .wait_until(|| {
                assigned = self.assign_by_key(key, message);
                assigned != Err(Unassigned::Full)
            })
            .await;
        assigned
    }

    /// Returns the wait for the lane of this key to empty, if that lane has slots of another receiver.
    fn let_slots_leave(&self, key: Key) -> Option<BoxFuture<'_, ()>> {
        let lane = self.state.lock().slot_lanes.lane_to_empty(key)?;
        let emptied = Box::pin(async move {
            self.wait_while_emptying(&lane).await;
            self.state.lock().slot_lanes.on_emptied(lane.receiver());
        });
        Some(Box::pin(in_runtime(&self.peers.shared.runtime, emptied)))
    }

    /// Waits until the present messages of a lane are settled. Gives up if its receiver stops taking them, because that
    /// may in turn be waiting for this sender.
    async fn wait_while_emptying(&self, lane: &Route) {
        let end = lane.accepted();
        let is_over = || self.is_closed() || !lane.is_open() || lane.progress().has_reached(end);
        lane.request_prompt_ack();

        let patience = self.peers.shared.config.times.silence;
        let mut settled = lane.progress().settled;
        while timeout(patience, self.changes.wait_until(is_over)).await.is_err() {
            self.settle_taken_locally();
            let before = std::mem::replace(&mut settled, lane.progress().settled);
            if settled == before {
                return;
            }
        }
    }

    /// Waits until there is a receiver and no message with a key waits for credit, so that the next one can be
    /// accepted. `None` if the router is closed.
    pub(crate) async fn wait_for_keyed(&self) -> Option<()> {
        self.changes.wait_until(|| self.is_closed() || self.can_accept_keyed()).await;
        if self.is_closed() { None } else { Some(()) }
    }

    /// Whether a keyed message would be accepted now, into a lane or into the backlog.
    fn can_accept_keyed(&self) -> bool {
        self.gate.check().is_ok() && self.has_lanes() && !self.keys.have_work()
    }

    // ---- with a permit ----

    /// Reserves credit for one message or, if the lane leads to a worker, only checks for a free slot. Does not wait.
    /// [`Unassigned::Faulty`] means that this thread is inside a user's `Serialize`, which must not send.
    pub(crate) fn reserve(&self) -> Result<Reserved, Unassigned> {
        if is_encoding() {
            return Err(Unassigned::Faulty);
        }
        self.gate.check()?;

        self.first_lane(Reserved::on).ok_or(Unassigned::Full)
    }

    /// As [`reserve`](Self::reserve), for a sender that does not wait in line afterwards. Nothing is reserved for a keyed
    /// message, because its receiver is not known yet.
    pub(crate) fn reserve_now(&self, is_keyed: bool) -> Result<Reserved, Unassigned> {
        if is_keyed {
            self.gate.check()?;
            return self.can_accept_keyed().then_some(Reserved::Nothing).ok_or(Unassigned::Full);
        }

        let reserved = self.reserve();
        if matches!(reserved, Err(Unassigned::Full)) {
            self.ask_for_credit();
        }
        reserved
    }

    /// Reserves credit for one message, and waits in line until a lane has some. `None` if the router is closed.
    pub(crate) async fn reserve_in_line(&self) -> Option<Reserved> {
        self.first_lane_in_line(Reserved::on).await
    }

    /// Waits in line until a worker has a free slot, which this node keeps until the result is dropped. Returns `None`
    /// if the router is closed.
    pub(crate) async fn keep_slot(&self) -> Option<impl Send + '_> {
        self.first_lane_in_line(|route, claim| {
            // At a worker this reserves nothing, and only checks for a free slot.
            Reserved::on(route, claim)?;
            // As long as a sender counts as waiting, the router returns no slots to workers.
            Some(WaitingSender::begin(self))
        })
        .await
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
        if let Err(why) = message.check_not_encoding() {
            self.unreserve(reserved);
            return Err(why);
        }
        if self.is_closed() {
            self.unreserve(reserved);
            return Err(Unassigned::Closed);
        }
        let Reserved::Credit { route, connection } = reserved else {
            return self.assign_or_keep(message);
        };

        let put = match route {
            Route::Remote(lane) => {
                let put = self.writer.put_with_permit(lane, *connection, message);
                if put.is_some() && message.fault.is_some() {
                    // The message was not accepted, so its credit is free for the messages that wait.
                    self.changed(lane);
                }
                put
            }
            Route::Local(lane) => match message.measure(self.max_message()) {
                Some(bytes) => {
                    lane.put(message, bytes, CreditSource::Permit, None).map(|()| Put::Accepted)
                }
                None => {
                    // The message has a fault, and does not use the credit.
                    lane.release(self);
                    Some(Put::Faulty)
                }
            },
        };

        if put.is_none() {
            // The lane has ended since the permit reserved its credit.
            return self.assign_now(message);
        }
        message.result_of_put(put)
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

        let bytes = message.measure(self.max_message()).ok_or(Unassigned::Faulty)?;
        let message = message.take_message(bytes).ok_or(Unassigned::Faulty)?;
        self.change(|dispatch| dispatch.accept(message));
        Ok(())
    }

    /// Releases the credit of a permit that has sent no message, so that others can use it.
    pub(crate) fn unreserve(&self, reserved: &Reserved) {
        if is_encoding() {
            // This thread may hold the lock of the permit's lane, so a task releases the credit.
            let router = self.me.clone();
            let reserved = reserved.clone();
            self.peers.shared.spawn(async move {
                if let Some(router) = router.upgrade() {
                    router.unreserve(&reserved);
                }
            });
            return;
        }

        match reserved {
            Reserved::Credit { route: Route::Remote(lane), connection } => {
                lane.update(|out| out.lane.unreserve(*connection));
                self.changed(lane);
            }
            Reserved::Credit { route: Route::Local(lane), .. } => lane.release(self),
            Reserved::Nothing => {}
        }
    }
}

/// The result of offering a keyed message to its lane without the lock of the router's state.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FastPath {
    /// The lane has accepted the message, or the message has a [fault](Outgoing::fault).
    Done,
    /// The lane has no credit, or the slot has just left it.
    Refused,
    /// No lane was tried: it is not known without the lock, or other messages must go first.
    NotTried,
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
        if may_have_unneeded_slots && router.receivers.has_workers() {
            router.return_unneeded_slots();
        }
    }
}
