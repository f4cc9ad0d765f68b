//! Fan-out of a message to all receivers of a channel (protocol rules 39 to 42).
//!
//! A copy is put into the lane of each receiver in one atomic step, under the lock of the router's state. A broadcast
//! that is cancelled while it waits has therefore reached no receiver. Each lane may overdraw its credit by one copy:
//! if a broadcast waited until all lanes had credit at once, other senders would keep using it up.
//!
//! The last broadcast can be *retained* for receivers that are opened later. Slow receivers that *may miss* broadcasts
//! catch up afterwards, and senders do not wait for their copies.
//!
//! # Words
//!
//! - A *mark* (`CopyMark`) tells the receiver the number of a broadcast, so that it can detect gaps. The *stream* in it
//!   is a random id for this router's sequence of broadcasts.
//! - `route.ahead()` has two fields for broadcasts. `next_copy` is the number that follows the last broadcast in the
//!   lane, or 0 if it has had none. `has_missed` makes the next change of the lane call `Router::catch_up`.
//! - Credit *covers* a copy once the receiver has granted enough for it and for all messages before it.
//! - A receiver has *answered* once it has responded to the opening of its lane. Its `kind` is `None` before that.
//! - The *line* is the FIFO queue of senders that wait for credit. While there is one, broadcasts alternate with it.
//! - A function named `…_or_ask` requests what a lane lacks if it refuses, so that the lane wakes the broadcast later.

mod shared;
mod stalls;

use std::{
    sync::{Arc, atomic::Ordering},
    time::UNIX_EPOCH,
};

use parking_lot::Mutex;
use serde::Serialize;
use tracing::warn;

use self::{
    shared::{SharedCopy, Sharing},
    stalls::Stalls,
};
use super::{
    LocalItem, Route, Router, State,
    admission::WaitingSender,
    selection::{Outgoing, Unassigned},
    values::erase,
};
use crate::{
    Headers, LaneId,
    base::{Erased, environment::wall_clock},
    lane::{Content, CopyMark, EncodeFault, Message, Meta},
    peers::{AwaitedView, OutLane, OutLaneState, Source, StreamPart},
    timers::in_runtime,
    wire::{Flags, NextBroadcast, ReceiverKind},
};

/// The broadcasts of a router. The lock of the router's state guards them.
pub(super) struct Broadcasts {
    /// Identifies the sequence of these broadcasts to their receivers.
    stream: u64,
    next: NextBroadcast,
    /// The last broadcast, if new receivers get it.
    retained: Option<Arc<dyn Retained>>,
    stalls: Stalls,
    sharing: Option<Box<Sharing>>,
}

impl Broadcasts {
    pub(super) fn new(stream: u64) -> Self {
        Self {
            stream,
            next: NextBroadcast::FIRST,
            retained: None,
            stalls: Stalls::default(),
            sharing: None,
        }
    }

    /// Tells a new lane which broadcasts its receiver is due. `earlier` is the part of the lane that it replaces.
    pub(super) fn begin_lane(&self, route: &Route, earlier: Option<StreamPart>) {
        let Self { stream, next, .. } = *self;
        match route {
            Route::Remote(lane) => {
                let part = match earlier {
                    Some(earlier) => earlier.resumed_at(next),
                    None => StreamPart::new(stream, next),
                };
                lane.update(|out| out.set_stream(part));
            }
            Route::Local(lane) => {
                lane.tell_next_broadcast(stream, next);
            }
        }
    }

    /// Whether any broadcast was sent.
    pub(super) fn has_sent(&self) -> bool {
        self.next != NextBroadcast::FIRST
    }

    /// The mark of the next broadcast. Only a broadcast that is retained has a `time`.
    pub(super) fn next_mark(&self, time: Option<u64>) -> CopyMark {
        let NextBroadcast { number, retained_before } = self.next;
        CopyMark { stream: self.stream, number, retained_before, time, is_late: false }
    }

    /// Records that the broadcast with the [next mark](Self::next_mark) is sent.
    pub(super) fn on_sent(&mut self, mark: CopyMark) {
        self.next = mark.following();
    }

    /// The time for the mark of the next retained broadcast. It is later than that of the last one, whatever the clock
    /// does, because receivers discard a retained broadcast unless it is the newest.
    fn next_retained_time(&self) -> u64 {
        let last = self.retained.as_ref().and_then(|retained| retained.mark().time);
        let earliest = last.map_or(0, |time| time.saturating_add(1));
        now().max(earliest)
    }
}

/// Whether a receiver gets a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyAdmission {
    Admitted,
    /// Its lane must first cover the last copy, or the receiver has not answered yet.
    Wait,
    /// The receiver is skipped, in three cases. It is a worker or is closing. Its buffer is full, and it may miss
    /// copies or its process is lost. Or it has never responded, and is unreachable.
    LeftOut,
    /// The receiver is skipped, because it has not responded and became known after the broadcast began.
    TooNew,
}

/// A retained broadcast, which new receivers also get.
trait Retained: Send + Sync {
    /// Clones the value. That runs code of the application, so the caller must hold no lock.
    fn copy(&self) -> Message;
    fn mark(&self) -> CopyMark;
}

/// A [`Retained`] broadcast with its type.
struct RetainedValue<T> {
    /// The lock lets threads share a value that need not be `Sync`.
    value: Mutex<T>,
    bytes: u32,
    headers: Headers,
    mark: CopyMark,
}

impl<T: Serialize + Clone + Send + 'static> Retained for RetainedValue<T> {
    fn copy(&self) -> Message {
        let content = Content::Value(erase(self.value.lock().clone(), self.bytes));
        let meta = Meta { headers: self.headers.clone(), copy: Some(self.mark), ..Meta::default() };
        Message { flags: Flags::COPY, content, meta }
    }

    fn mark(&self) -> CopyMark {
        self.mark
    }
}

impl Router {
    /// Puts a copy of the message into the lane to each receiver, and returns the number of copies. Waits until all
    /// lanes may accept one. Broadcasts go in the order in which they came, and each router sends one at a time.
    ///
    /// With `keeps_last`, the broadcast is retained: receivers that come later get it too, until a newer one is
    /// retained.
    pub(crate) async fn broadcast<T: Serialize + Clone + Send + 'static>(
        &self,
        message: &mut Outgoing<Option<T>>,
        keeps_last: bool,
    ) -> Result<usize, Unassigned> {
        message.check_not_encoding()?;
        let bytes = message.measure(self.max_message).ok_or(Unassigned::Faulty)?;

        // The broadcast waits only for the receivers that are known as it begins. While receivers keep arriving, there
        // is always one that has not responded yet.
        let shared = &self.peers.shared;
        let current = shared.view.borrow().version;
        let awaited = shared.view_sync.awaited(current).filter(|_| !self.choice.is_for_subjects());
        // Lane ids only grow, so all lanes that are opened from here on have at least this id.
        let mut first_new_lane = shared.peek_lane();

        let _turn = self.next_broadcast.acquire().await.map_err(|_| Unassigned::Closed)?;
        if let Some(awaited) = awaited {
            // This node knows of a newer view than its routers have, and the receivers of that view count too.
            in_runtime(&shared.runtime, self.wait_for_view(awaited)).await;
            first_new_lane = shared.peek_lane();
        }

        let mut copies = None;
        let mut clones = Vec::new();
        // As a waiting sender, the broadcast makes other senders leave credit for it, and lanes ask for more.
        let _waiting = WaitingSender::begin(self);
        self.changes
            .wait_until(|| {
                if self.may_broadcast() {
                    copies =
                        self.put_copies(message, bytes, &mut clones, keeps_last, first_new_lane);
                }
                copies.is_some() || self.is_closed()
            })
            .await;
        self.line.on_gone_ahead(&self.broadcast_turn);

        match copies {
            None => Err(Unassigned::Closed),
            Some(_) if message.fault.is_some() => Err(Unassigned::Faulty),
            Some(copies) => Ok(copies),
        }
    }

    /// Whether the router accepts messages, and the senders in line let a broadcast go before them.
    fn may_broadcast(&self) -> bool {
        !self.is_closed()
            && !self.gate.is_full()
            && self.line.lets_go_ahead(&self.broadcast_turn, &self.gate)
    }

    /// Waits until the router has lanes to the receivers of a version of the membership view, or is closed. Logs if the
    /// version does not come in time.
    fn wait_for_view(&self, awaited: AwaitedView) -> Erased<'_, ()> {
        Erased::new(async move {
            let shared = &self.peers.shared;
            // The membership may hold back changes for a while, in order to send them in batches.
            let fetching = async {
                shared.fetch_view(awaited.version).await;
                std::future::pending().await
            };
            let is_in_time = tokio::select! {
                biased;
                is_in_time = shared.view_sync.wait_for(awaited) => is_in_time,
                () = self.wait_until_closed() => true,
                never = fetching => never,
            };

            if !is_in_time && let Some(held) = shared.log.pass("view behind") {
                let version = awaited.version.0;
                let suppressed = held.lines();
                warn!(namespace = %self.namespace, version, suppressed, "the membership view is behind that of a peer: broadcasts leave out its newest receivers");
            }
        })
    }

    /// Puts a copy into each lane, and returns the number of copies. Returns `None` if any lane cannot accept one yet.
    /// If a receiver accepts only smaller messages, no lane gets a copy, and the message has a
    /// [fault](Outgoing::fault).
    ///
    /// `clones` keeps the clones for receivers in this process from one call to the next. Lanes with an id from
    /// `first_new_lane` on are left out until their receivers have answered.
    fn put_copies<T: Serialize + Clone + Send + 'static>(
        &self,
        message: &mut Outgoing<Option<T>>,
        bytes: u32,
        clones: &mut Vec<T>,
        keeps_last: bool,
        first_new_lane: LaneId,
    ) -> Option<usize> {
        // The user's `Clone` may send messages, and so must not run with the state locked. The clones are made first,
        // and more are made if receivers have been added before the lock is taken.
        let mut state = loop {
            let value = message.value.as_ref()?;
            let needed = self.local_receivers().max(clones.len());
            clones.resize_with(needed, || value.clone());

            let state = self.state.lock();
            if state.local_receivers().count() <= clones.len() {
                break state;
            }
        };

        let time = keeps_last.then(|| state.broadcasts.next_retained_time());
        let mark = state.broadcasts.next_mark(time);
        let copies = self.put_all(&mut state, message, bytes, mark, clones, first_new_lane);

        let mut replaced = None;
        if copies.is_some() && message.fault.is_none() {
            state.broadcasts.on_sent(mark);
            if keeps_last {
                replaced = self.retain(&mut state, message, bytes, mark);
            }
        }

        // The user's `Drop` must not run with the state locked either.
        drop(state);
        drop(replaced);
        self.routes.run_deferred_effects();
        copies
    }

    /// The part of [`put_copies`](Self::put_copies) that fills the lanes. `clones` has at least one value for each
    /// receiver in this process.
    fn put_all<T: Serialize + Send + 'static>(
        &self,
        state: &mut State,
        message: &mut Outgoing<Option<T>>,
        bytes: u32,
        mark: CopyMark,
        clones: &mut Vec<T>,
        first_new_lane: LaneId,
    ) -> Option<usize> {
        let lanes = state.admit_copies_or_ask(mark, first_new_lane)?;

        let len = u64::from(bytes);
        if let Some(max) = lanes.iter().filter_map(Route::max_message).min()
            && len > max
        {
            message.fail(EncodeFault::TooLarge { len, max });
            return Some(0);
        }

        // One encoding for all lanes to other processes, where that pays.
        let shared = self.share(state, &lanes, message, bytes, mark);
        let mut copies = 0;
        for route in &lanes {
            let lane_mark = route.mark(mark);
            let is_put = match route {
                Route::Remote(lane) => self.copy_to(lane, message, shared.as_ref(), lane_mark),
                Route::Local(lane) => {
                    let mut clone = clones.pop();
                    let meta = marked(message, lane_mark).map(Box::new);
                    let item = LocalItem { value: (), bytes, flags: Flags::COPY, meta };
                    let is_put = clone.is_some() && lane.put_copy(&mut clone, item).is_ok();
                    // A clone that the lane has refused must not be dropped under the lock.
                    clones.extend(clone);
                    is_put
                }
            };

            if is_put {
                route.on_copied(mark);
                copies += 1;
            } else if message.fault.is_some() {
                break;
            }
        }
        Some(copies)
    }

    /// Puts a copy into a lane to another process: the `shared` encoding if the lane can use it, or else an encoding of
    /// its own. Returns `false` if the lane is closed, or if the message cannot be encoded, which also sets its
    /// `fault`.
    fn copy_to(
        &self,
        lane: &Arc<OutLane>,
        message: &mut Outgoing,
        shared: Option<&SharedCopy>,
        mark: Option<CopyMark>,
    ) -> bool {
        let Some(value) = message.value.get() else {
            return false;
        };

        let copied = lane.update(|out| {
            if !out.lane.is_open() {
                return Ok(false);
            }

            let is_shared = shared.is_some_and(|shared| shared.try_put(out, value));
            if !is_shared {
                self.accept(out, value, Flags::COPY, marked(message, mark).as_mut())?;
            }
            out.on_copied();
            Ok(true)
        });

        match copied {
            Ok(is_put) => is_put,
            Err(fault) => {
                message.fail(fault);
                false
            }
        }
    }

    /// The `Source` that decides whether the broadcasts that were encoded once travel directly or through relays.
    /// `None` until a broadcast has gone to several lanes.
    pub(crate) fn source(&self) -> Option<Arc<Source>> {
        self.state
            .lock()
            .broadcasts
            .sharing
            .as_ref()
            .map(|sharing| sharing.source.clone())
    }

    /// How many receivers in this process there were a moment ago.
    fn local_receivers(&self) -> usize {
        self.routes.load_all().iter().filter(|route| route.is_local_receiver()).count()
    }

    // ---- the retained message ----

    /// Retains a message that was just broadcast. Returns the broadcast that it replaces, which the caller must drop
    /// after it has released the lock.
    fn retain<T: Serialize + Clone + Send + 'static>(
        &self,
        state: &mut State,
        message: &mut Outgoing<Option<T>>,
        bytes: u32,
        mark: CopyMark,
    ) -> Option<Arc<dyn Retained>> {
        let value = Mutex::new(message.value.take()?);
        let headers = message.meta.take().map(|meta| meta.headers).unwrap_or_default();
        let mark = CopyMark { is_late: true, ..mark };

        self.has_retained.store(true, Ordering::Release);
        state
            .broadcasts
            .retained
            .replace(Arc::new(RetainedValue { value, bytes, headers, mark }))
    }

    /// Delivers the retained broadcast to receivers that are new or have missed it, if they have buffer capacity.
    /// Called without any lock.
    pub(super) fn deliver_retained(&self) {
        if !self.has_retained.load(Ordering::Acquire) {
            return;
        }

        loop {
            let state = self.state.lock();
            let retained = state.broadcasts.retained.clone();
            let count = state.ready_for_retained().count();
            drop(state);
            let Some(retained) = retained.filter(|_| count > 0) else {
                break;
            };

            // The user's `Clone` and `Drop` may send messages. So the copies are made before the lock is taken again,
            // and both lists are declared before its guard, to be dropped after it.
            let mut copies: Vec<_> = (0..count).map(|_| retained.copy()).collect();
            let mut spent = Vec::new();
            let mut state = self.state.lock();

            let newest = state.broadcasts.retained.as_ref();
            if !newest.is_some_and(|newest| Arc::ptr_eq(newest, &retained)) {
                // Another broadcast was retained while the copies were made.
                continue;
            }

            let ready: Vec<_> = state.ready_for_retained().cloned().collect();
            for route in ready {
                let Some(copy) = copies.pop() else {
                    break;
                };
                let is_put = self.put_retained(&route, copy, &mut spent);
                if is_put {
                    // A lane does not count a message that it adopts as accepted.
                    state.retired.accepted += 1;
                    route.on_copied(retained.mark());
                }
            }
            break;
        }

        self.routes.run_deferred_effects();
    }

    /// Puts a copy into a lane, ahead of its credit if it has none, and returns whether the lane has accepted it.
    /// Unless the lane holds the value itself, the copy is added to `spent`, for the caller to drop without the lock.
    fn put_retained(&self, route: &Route, mut copy: Message, spent: &mut Vec<Message>) -> bool {
        match route {
            Route::Remote(lane) => {
                let is_put = lane.update(|out| {
                    if !out.lane.is_open() {
                        return false;
                    }
                    let is_put = out.lane.adopt(&mut copy, self.max_message).is_ok();
                    if is_put {
                        out.on_copied();
                        out.grow_allowance();
                    }
                    is_put
                });
                spent.push(copy);
                is_put
            }
            Route::Local(lane) => match lane.adopt_copy(copy) {
                Ok(()) => true,
                Err(refused) => {
                    spent.push(*refused);
                    false
                }
            },
        }
    }

    // ---- receivers that may miss broadcasts ----

    /// Gives the retained broadcast to a receiver that has missed the last broadcasts, or tells it how many it has
    /// missed (protocol rules 40 and 42). Called without any lock when its lane has credit or has settled messages.
    #[inline]
    pub(super) fn catch_up(&self, route: &Route) {
        if route.ahead().has_missed.load(Ordering::Acquire) {
            self.catch_up_missed(route);
        }
    }

    #[cold]
    fn catch_up_missed(&self, route: &Route) {
        if self.state.lock().lacks_retained(route) {
            self.deliver_retained();
        }

        let state = self.state.lock();
        if state.lacks_retained(route) {
            // The notice must wait, because the receiver would discard a retained broadcast that it has counted as
            // missed.
            return;
        }

        let Broadcasts { stream, next, .. } = state.broadcasts;
        let is_behind = route.ahead().next_copy.load(Ordering::Relaxed) < next.number;
        let is_told = match route {
            _ if !is_behind => true,
            Route::Remote(lane) => lane.update(|out| out.tell_missed(next)),
            Route::Local(lane) => lane.tell_next_broadcast(stream, next),
        };
        route.ahead().has_missed.store(!is_told, Ordering::Release);

        drop(state);
        route.run_deferred_effects();
    }

    /// Ends the lanes within this process whose only unsettled messages are copies. Their receivers have stopped with the node,
    /// but one that is not polled keeps the rest of its batch.
    pub(crate) fn abandon_local_copies(&self) {
        self.change(|dispatch| {
            let routes: Vec<_> = dispatch.state.all_lanes().cloned().collect();
            for route in routes {
                if let Route::Local(lane) = &route
                    && lane.awaits_only_copies()
                {
                    dispatch.remove_lane(&route);
                    let (mut ledger, _without_receipts) = lane.give_up();
                    ledger.dropped.left += std::mem::take(&mut ledger.dropped.no_receiver);
                    dispatch.state.retired += ledger;
                }
            }
        });
    }

    /// Gives up the lanes to other processes whose only unsettled messages are copies that their receivers may miss, so
    /// that a shutdown need not wait for them. Copies that have arrived are still delivered. Returns how many messages
    /// the ledgers of these lanes count as unknown.
    pub(crate) fn abandon_missable(&self) -> u64 {
        let mut lanes = Vec::new();
        for route in self.state.lock().all_lanes() {
            if let Route::Remote(lane) = route
                && route.may_miss()
                && lane.read(only_awaits_copies)
            {
                lanes.push(lane.clone());
            }
        }

        // The lock is released, because a lane that is given up reports to this router.
        let mut unknown = 0;
        for lane in &lanes {
            if let Some(peer) = lane.peer() {
                peer.give_up_lane(lane);
            }
            unknown += lane.read(|out| out.lane.ledger().unknown);
        }
        unknown
    }
}

impl State {
    /// Returns the lanes that get a copy of the broadcast `mark`, or `None` if it must wait for any lane. Each lane
    /// requests the credit that it lacks, and the lanes that hold up the broadcast are recorded.
    fn admit_copies_or_ask(
        &mut self,
        mark: CopyMark,
        first_new_lane: LaneId,
    ) -> Option<Vec<Route>> {
        let admissions: Vec<_> = self
            .lanes
            .values()
            .map(|route| route.admit_copy_or_ask(first_new_lane))
            .collect();
        let lanes_with = |wanted: CopyAdmission| {
            let lanes = self.lanes.values().zip(&admissions);
            lanes
                .filter(move |(_, admission)| **admission == wanted)
                .map(|(route, _)| route)
        };

        self.broadcasts.stalls.update(lanes_with(CopyAdmission::Wait));
        if admissions.contains(&CopyAdmission::Wait) {
            return None;
        }

        for route in lanes_with(CopyAdmission::TooNew) {
            if let Route::Remote(lane) = route {
                lane.update(|out| out.begin_at(mark.following()));
            }
        }
        Some(lanes_with(CopyAdmission::Admitted).cloned().collect())
    }

    /// The lanes to receivers in this process, each of which needs a clone of a broadcast.
    fn local_receivers(&self) -> impl Iterator<Item = &Route> {
        self.lanes.values().filter(|route| route.is_local_receiver())
    }

    /// Returns the lanes that lack the retained broadcast and can accept it now. Lanes without credit request some.
    fn ready_for_retained(&self) -> impl Iterator<Item = &Route> {
        self.lanes
            .values()
            .filter(|route| self.lacks_retained(route) && route.admit_retained_or_ask())
    }

    /// Whether the lane leads to a receiver that has answered, and has had neither the retained broadcast nor a later
    /// one.
    fn lacks_retained(&self, route: &Route) -> bool {
        let next = route.ahead().next_copy.load(Ordering::Relaxed);
        let retained = self.broadcasts.retained.as_ref();
        let is_behind = retained.is_some_and(|retained| next <= retained.mark().number);
        is_behind && route.has_ever_answered() && route.is_open() && !route.leads_to_worker()
    }
}

impl Route {
    /// Whether the lane leads to a receiver in this process that gets broadcasts.
    fn is_local_receiver(&self) -> bool {
        matches!(self, Self::Local(lane) if !lane.leads_to_worker())
    }

    /// Returns the mark for a copy in this lane, or `None` if the receiver can tell without it which broadcast this is.
    pub(super) fn mark(&self, mark: CopyMark) -> Option<CopyMark> {
        let follows = self.ahead().next_copy.load(Ordering::Relaxed) == mark.number;
        // A receiver counts consecutive copies itself (protocol rule 40), but needs the time of a retained broadcast.
        if follows && mark.time.is_none() {
            None
        } else {
            Some(mark)
        }
    }

    /// Records that the lane has accepted a copy of the last broadcast. The caller holds the lock of the router's
    /// state.
    fn on_copied(&self, mark: CopyMark) {
        let is_first = self.ahead().next_copy.load(Ordering::Relaxed) == 0;
        self.ahead().next_copy.store(mark.number + 1, Ordering::Relaxed);
        self.ahead().has_missed.store(false, Ordering::Release);

        if is_first {
            self.watch_process();
        }
    }

    /// Whether the lane may accept a copy (protocol rule 39). If it lacks credit for that, requests some. Lanes with an
    /// id from `first_new_lane` on are left out until their receivers have answered.
    fn admit_copy_or_ask(&self, first_new_lane: LaneId) -> CopyAdmission {
        if !self.is_open() {
            return CopyAdmission::LeftOut;
        }
        let kind = self.kind();
        if self.receiver().says_may_miss() {
            return if self.admit_missable_or_ask() {
                CopyAdmission::Admitted
            } else {
                CopyAdmission::LeftOut
            };
        }

        match kind {
            Some(ReceiverKind::Worker) => return CopyAdmission::LeftOut,
            Some(_) if self.admit_ahead_or_ask() => return CopyAdmission::Admitted,
            _ => {}
        }

        // The receiver is full or has not answered yet. The broadcast waits for it, with three exceptions: it has never
        // answered and is new or unreachable, its process has ended, or its lane can hold the copy.
        let Self::Remote(lane) = self else {
            return CopyAdmission::Wait;
        };
        if kind.is_none() && lane.id >= first_new_lane {
            lane.ahead.has_missed.store(true, Ordering::Release);
            CopyAdmission::TooNew
        } else if (kind.is_none() && lane.is_unreachable()) || lane.is_lost() {
            lane.ahead.has_missed.store(true, Ordering::Release);
            CopyAdmission::LeftOut
        } else if lane.read(OutLaneState::may_hold_copy) {
            // The receiver is out of reach, but has had buffer capacity for the copy.
            CopyAdmission::Admitted
        } else {
            CopyAdmission::Wait
        }
    }

    /// Whether the lane has credit for a copy, or for all copies before it. If not, requests some.
    fn admit_ahead_or_ask(&self) -> bool {
        match self {
            Self::Remote(lane) => lane.update(OutLaneState::admit_copy_or_ask),
            Self::Local(lane) => lane.admit_copy_or_ask(),
        }
    }

    /// Whether the lane may accept a copy that the receiver may miss. If it has no credit, requests some. The caller
    /// holds the lock of the router's state.
    pub(super) fn admit_missable_or_ask(&self) -> bool {
        // The flag is set before the lane is checked, so that credit which comes right after a refusal finds it set.
        // The lane's event then calls `catch_up`.
        let had_missed = self.ahead().has_missed.swap(true, Ordering::AcqRel);
        let is_admitted = match self {
            Self::Remote(lane) => lane.update(OutLaneState::admit_missable_or_ask),
            Self::Local(lane) => lane.admit_missable_or_ask(),
        };
        self.ahead().has_missed.store(had_missed || !is_admitted, Ordering::Release);
        is_admitted
    }

    /// The largest message that the receiver accepts, in bytes, if it is in another process.
    fn max_message(&self) -> Option<u64> {
        match self {
            Self::Remote(lane) => lane.read(|out| out.lane.largest()),
            Self::Local(_) => None,
        }
    }

    /// Whether the lane may accept the retained broadcast. The first copy of a lane always goes ahead of the credit.
    fn admit_retained_or_ask(&self) -> bool {
        let is_first = self.ahead().next_copy.load(Ordering::Relaxed) == 0;
        if !is_first && self.may_miss() {
            self.admit_missable_or_ask()
        } else {
            self.admit_ahead_or_ask()
        }
    }

    /// Whether broadcasts skip the receiver while its buffer is full.
    fn may_miss(&self) -> bool {
        self.receiver().says_may_miss()
    }

    /// The number below which all messages of the lane must be settled for a flush that begins now. Copies that the
    /// receiver may miss count only if another message follows them.
    pub(super) fn flush_target(&self) -> u64 {
        if !self.may_miss() {
            return self.accepted();
        }
        match self {
            Self::Remote(lane) => lane.read(OutLaneState::end_of_others),
            Self::Local(lane) => lane.end_of_others(),
        }
    }
}

/// Whether a lane has unsettled messages, all of which are copies, and can do nothing for them but wait for its
/// receiver.
fn only_awaits_copies(out: &OutLaneState) -> bool {
    let has_only_copies = out.lane.settled() >= out.end_of_others();
    let is_sending =
        out.is_answered() && out.lane.unsent().messages > 0 && !out.lane.is_overdrawn();
    out.lane.unsettled() > 0 && has_only_copies && !is_sending
}

/// The metadata of a copy with this mark.
fn marked(message: &Outgoing, mark: Option<CopyMark>) -> Option<Meta> {
    let mut meta = message.meta.clone();
    if mark.is_some() {
        meta.get_or_insert_default().copy = mark;
    }
    meta
}

/// The time in microseconds since 1970.
fn now() -> u64 {
    let since_epoch = wall_clock().duration_since(UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_micros().try_into().unwrap_or(u64::MAX)
}
