//! Fan-out of a message to all receivers of a channel (protocol rules 39 to 42).
//!
//! A copy is put into the lane of each receiver in one atomic step, under the lock of the router's state. A broadcast
//! that is cancelled while it waits has therefore reached no receiver. Each lane may overdraw its credit by one copy:
//! if a broadcast waited until all lanes had credit at once, other senders would keep using it up.
//!
//! The last broadcast can be *retained* for receivers that are opened later. Slow receivers that *may miss* broadcasts
//! catch up afterwards, and senders do not wait for their copies.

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
    admission::Waiting,
    selection::{Outgoing, Unassigned},
    values::erase,
};
use crate::{
    Headers, LaneId,
    lane::{Content, CopyMark, EncodeFault, Message, Meta},
    peers::{AwaitedView, OutLane, OutLaneState, Source},
    timers::in_runtime,
    wire::{Flags, ReceiverKind},
};

/// The broadcasts of a router. The lock of the router's state guards them.
pub(super) struct Broadcasts {
    /// Identifies the sequence of these broadcasts to their receivers.
    stream: u64,
    /// The number of the next broadcast. It starts at 1, because 0 in a lane's `next_copy` means that it has had none.
    next_number: u64,
    /// The last broadcast, if new receivers get it.
    kept: Option<Arc<dyn Kept>>,
    stalls: Stalls,
    sharing: Option<Box<Sharing>>,
}

impl Broadcasts {
    pub(super) fn new(stream: u64) -> Self {
        Self { stream, next_number: 1, kept: None, stalls: Stalls::default(), sharing: None }
    }

    /// Whether any broadcast was sent.
    pub(super) fn has_sent(&self) -> bool {
        self.next_number > 1
    }

    /// The mark of the next broadcast. Only a broadcast that is retained has a `time`.
    pub(super) fn next_mark(&self, time: Option<u64>) -> CopyMark {
        CopyMark { stream: self.stream, number: self.next_number, time, is_late: false }
    }

    /// Records that the broadcast with the [next mark](Self::next_mark) is sent.
    pub(super) fn on_sent(&mut self) {
        self.next_number += 1;
    }

    /// The time for the mark of the next retained broadcast. It is later than that of the last one, whatever the clock
    /// does, because receivers discard a retained broadcast unless it is the newest.
    fn next_kept_time(&self) -> u64 {
        let last = self.kept.as_ref().and_then(|kept| kept.mark().time);
        let earliest = last.map_or(0, |time| time.saturating_add(1));
        now().max(earliest)
    }
}

/// Whether a receiver gets a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
    Admitted,
    /// Its lane must first cover the last copy, or the receiver has not answered yet.
    Wait,
    /// The receiver is skipped, in three cases. It is a worker or is closing. Its buffer is full, and it may miss
    /// copies or its process is lost. Or it has never responded, and is unreachable or was opened after the broadcast
    /// began.
    LeftOut,
}

/// A retained broadcast, which new receivers also get.
trait Kept: Send + Sync {
    /// Clones the value, which runs code of the application: no lock may be held.
    fn copy(&self) -> Message;
    fn mark(&self) -> CopyMark;
}

struct KeptValue<T> {
    value: Mutex<T>,
    bytes: u32,
    headers: Headers,
    mark: CopyMark,
}

impl<T: Serialize + Clone + Send + 'static> Kept for KeptValue<T> {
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
    /// Puts a copy of the message into the lane to each receiver, and returns their number. Waits until all lanes may
    /// accept one. Broadcasts go in the order in which they came, and each router sends one at a time. `keeps_last`:
    /// receivers that come later get this one, too, unless there is a newer one.
    pub(crate) async fn broadcast<T: Serialize + Clone + Send + 'static>(
        &self,
        message: &mut Outgoing<Option<T>>,
        keeps_last: bool,
    ) -> Result<usize, Unassigned> {
        message.check_not_encoding()?;
        let bytes = message.measure(self.max_message).ok_or(Unassigned::Faulty)?;
        let shared = &self.peers.shared;
        let current = shared.view.borrow().version;
        let awaited = shared.view_sync.awaited(current);
        // Newer lanes are not awaited: while receivers keep arriving, there is always one that has not responded yet.
        let mut first_new = shared.peek_lane();
        let _next = self.broadcast_turn.next.acquire().await.map_err(|_| Unassigned::Closed)?;
        if let Some(awaited) = awaited {
            in_runtime(&shared.runtime, Box::pin(self.wait_for_view(awaited))).await;
            first_new = shared.peek_lane();
        }
        let (mut copies, mut values) = (None, Vec::new());
        let _waiting = Waiting::begin(self);
        let is_over = || {
            if !self.is_closed()
                && !self.gate.is_full()
                && self.line.lets_go_ahead(&self.broadcast_turn, &self.gate)
            {
                copies = self.put_copies(message, bytes, &mut values, keeps_last, first_new);
            }
            copies.is_some() || self.is_closed()
        };
        self.changes.wait_until(is_over).await;
        self.line.on_gone_ahead(&self.broadcast_turn);
        match copies {
            None => Err(Unassigned::Closed),
            Some(_) if message.fault.is_some() => Err(Unassigned::Faulty),
            Some(copies) => Ok(copies),
        }
    }

    /// Waits until the router has lanes to the receivers of a version of the membership view, or is closed. Logs if the
    /// version does not come in time.
    async fn wait_for_view(&self, awaited: AwaitedView) {
        let shared = &self.peers.shared;
        let is_in_time = tokio::select! {
        biased;
        is_in_time = shared.view_sync.wait_for(awaited) => is_in_time,
        () = self.closed() => true,
        };
        if !is_in_time && let Some(held) = shared.log.pass("view behind") {
            let (version, suppressed) = (awaited.version.0, held.lines());
            warn!(namespace = %self.namespace, version, suppressed, "the membership view is behind that of a peer: broadcasts leave out its newest receivers");
        }
    }

    /// Puts a copy into each lane if all may accept one, and returns their number. If a receiver accepts only smaller
    /// messages, none gets a copy, and the message has a [fault](Outgoing::fault). `values`: clones for receivers in this
    /// process that an earlier call has made. `first_new`: lanes from this id on are left out until they are answered.
    fn put_copies<T: Serialize + Clone + Send + 'static>(
        &self,
        message: &mut Outgoing<Option<T>>,
        bytes: u32,
        values: &mut Vec<T>,
        keeps_last: bool,
        first_new: LaneId,
    ) -> Option<usize> {
        let mut state = loop {
            // The user's `Clone` may send messages, and so must not run with the state locked.
            let value = message.value.as_ref()?;
            values.resize_with(self.local_receivers().max(values.len()), || value.clone());
            let state = self.state.lock();
            if state.local_receivers().count() <= values.len() {
                break state;
            }
        };
        let mark = state
            .broadcasts
            .next_mark(keeps_last.then(|| state.broadcasts.next_kept_time()));
        let copies = self.put_all(&mut state, message, bytes, mark, values, first_new);
        let mut before = None;
        if copies.is_some() && message.fault.is_none() {
            state.broadcasts.on_sent();
            if keeps_last {
                before = self.keep_last(&mut state, message, bytes, mark);
            }
        }
        drop(state);
        drop(before);
        self.routes.load().iter().for_each(Route::run_deferred_effects);
        copies
    }

    /// As [`put_copies`](Self::put_copies). `values`: one for each receiver in this process, or more.
    fn put_all<T: Serialize + Send + 'static>(
        &self,
        state: &mut State,
        message: &mut Outgoing<Option<T>>,
        bytes: u32,
        mark: CopyMark,
        values: &mut Vec<T>,
        first_new: LaneId,
    ) -> Option<usize> {
        let admit = |route: &Route| route.admit_copy_or_ask(first_new);
        let admissions: Vec<_> = state.lanes.values().map(admit).collect();
        let blocking =
            state.lanes.values().zip(&admissions).filter(|(_, it)| **it == Admission::Wait);
        state.broadcasts.stalls.update(blocking.map(|(route, _)| route));
        if admissions.contains(&Admission::Wait) {
            return None;
        }
        let len = bytes.into();
        let admitted = state.lanes.values().zip(admissions);
        let admitted = admitted.filter(|(_, admission)| *admission == Admission::Admitted);
        let lanes: Vec<_> = admitted.map(|(route, _)| route.clone()).collect();
        let limit = lanes.iter().filter_map(Route::largest).min();
        if let Some(max) = limit.filter(|max| len > *max) {
            message.fail(EncodeFault::TooLarge { len, max });
            return Some(0);
        }
        let shared = self.share(state, &lanes, message, (bytes, mark));
        let mut copies = 0;
        for route in &lanes {
            let is_put = match route {
                Route::Remote(lane) => {
                    self.copy_to(lane, message, shared.as_ref(), route.mark(mark))
                }
                Route::Local(lane) => {
                    let mut value = values.pop();
                    let meta = marked(message, route.mark(mark)).map(Box::new);
                    let item = LocalItem { value: (), bytes, flags: Flags::COPY, meta };
                    let is_put = value.is_some() && lane.put_copy(&mut value, item).is_ok();
                    values.extend(value);
                    is_put
                }
            };
            if is_put {
                route.on_copied(mark);
                copies += 1;
            }
        }
        Some(copies)
    }

    /// Puts a copy into a lane to another process: the `shared` one if the lane can use it, or else an encoding of its
    /// own. Returns `false` if the lane accepts none, or sets the `fault` of the message.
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
            if !shared.is_some_and(|shared| shared.put(out, value)) {
                self.accept(out, value, Flags::COPY, marked(message, mark).as_mut())?;
            }
            out.on_copied();
            Ok(true)
        });
        copied.unwrap_or_else(|fault| {
            message.fail(fault);
            false
        })
    }

    /// The source of the shared broadcasts, once there was one.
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
        self.routes
            .look(|routes| routes.iter().filter(|route| route.is_local_receiver()).count())
    }

    // ---- the retained message ----

    /// Keeps a message that was just broadcast. Returns the one before, to be dropped when the state is not locked.
    fn keep_last<T: Serialize + Clone + Send + 'static>(
        &self,
        state: &mut State,
        message: &mut Outgoing<Option<T>>,
        bytes: u32,
        mark: CopyMark,
    ) -> Option<Arc<dyn Kept>> {
        let value = Mutex::new(message.value.take()?);
        let headers = message.meta.take().map(|meta| meta.headers).unwrap_or_default();
        let mark = CopyMark { is_late: true, ..mark };
        self.has_kept.store(true, Ordering::Release);
        state
            .broadcasts
            .kept
            .replace(Arc::new(KeptValue { value, bytes, headers, mark }))
    }

    /// Delivers the retained broadcast to receivers that are new or have missed it, if they have buffer capacity.
    /// Called without any lock.
    pub(super) fn give_kept(&self) {
        while self.has_kept.load(Ordering::Acquire) {
            let (kept, count) = {
                let state = self.state.lock();
                (state.broadcasts.kept.clone(), state.ready_for_kept().count())
            };
            let Some(kept) = kept.filter(|_| count > 0) else {
                break;
            };
            let mut copies: Vec<_> = (0..count).map(|_| kept.copy()).collect();
            // Dropped after the lock is released, because the `Drop` of a user's value may send messages.
            let mut spent = Vec::new();
            let mut state = self.state.lock();
            if !state.broadcasts.kept.as_ref().is_some_and(|now| Arc::ptr_eq(now, &kept)) {
                continue;
            }
            let lacking: Vec<_> = state.ready_for_kept().cloned().collect();
            for route in lacking {
                let Some(copy) = copies.pop() else {
                    break;
                };
                let (is_put, rest) = self.put_kept(&route, copy);
                spent.extend(rest);
                if is_put {
                    state.retired.accepted += 1;
                    route.on_copied(kept.mark());
                }
            }
            break;
        }
        if self.has_kept.load(Ordering::Acquire) {
            self.routes.load().iter().for_each(Route::run_deferred_effects);
        }
    }

    /// Puts a copy into a lane, ahead of its credit if it has none. Returns whether the lane has accepted it, and the
    /// message unless the lane holds the value itself.
    fn put_kept(&self, route: &Route, mut copy: Message) -> (bool, Option<Message>) {
        match route {
            Route::Remote(lane) => lane.update(|out| {
                let is_put =
                    out.lane.is_open() && out.lane.adopt(&mut copy, self.max_message).is_ok();
                if is_put {
                    out.on_copied();
                    out.on_more();
                }
                (is_put, Some(copy))
            }),
            Route::Local(lane) => match lane.put_kept(copy) {
                Ok(()) => (true, None),
                Err(refused) => (false, Some(*refused)),
            },
        }
    }

    // ---- receivers that may miss broadcasts ----

    /// Gives a receiver that has missed the last broadcasts the kept one, or tells it how many it has missed (protocol
    /// rules 40 and 42). Called without any lock when its lane has credit or has settled messages.
    #[cold]
    pub(super) fn catch_up(&self, route: &Route) {
        if self.state.lock().lacks_kept(route) {
            self.give_kept();
        }
        let state = self.state.lock();
        // The receiver would leave out a kept broadcast that it has counted as missed.
        if state.lacks_kept(route) {
            return;
        }
        let (next, ahead) = (state.broadcasts.next_number, route.ahead());
        let is_behind = (1..next).contains(&ahead.next_copy.load(Ordering::Relaxed));
        let is_done = !is_behind
            || match route {
                Route::Remote(lane) => {
                    lane.update(|out| out.tell_missed(state.broadcasts.stream, next));
                    // A connection may lose the notice.
                    false
                }
                Route::Local(lane) => {
                    lane.tell_missed((self.peers.shared.me.id, state.broadcasts.stream), next)
                }
            };
        ahead.has_missed.store(!is_done, Ordering::Release);
    }

    /// Gives up the lanes to other processes that only wait for their receivers to take copies which these may miss, as
    /// the node stops. Copies that have arrived are still delivered. Returns how many the ledger counts as unknown now.
    pub(crate) fn abandon_missable(&self) -> u64 {
        let is_tap = self.namespace.tapped().is_some();
        let only_waits = |out: &OutLaneState| {
            let has_only_copies = is_tap || out.lane.settled() >= out.end_of_others();
            let is_sending =
                out.is_answered() && out.lane.unsent().messages > 0 && !out.lane.is_overdrawn();
            out.lane.unsettled() > 0 && has_only_copies && !is_sending
        };
        let abandoned = |route: &Route| match route {
            Route::Remote(lane) if route.may_miss() && lane.read(only_waits) => Some(lane.clone()),
            _ => None,
        };
        let lanes: Vec<_> = self.state.lock().all().filter_map(abandoned).collect();
        let give_up = |lane: &Arc<OutLane>| {
            lane.peer().inspect(|peer| peer.give_up_lane(lane));
            lane.read(|out| out.lane.ledger().unknown)
        };
        lanes.iter().map(give_up).sum()
    }
}

impl State {
    fn local_receivers(&self) -> impl Iterator<Item = &Route> {
        self.lanes.values().filter(|route| route.is_local_receiver())
    }

    /// Returns the lanes that lack the retained broadcast and can accept it now. Lanes without credit request some.
    fn ready_for_kept(&self) -> impl Iterator<Item = &Route> {
        self.lanes
            .values()
            .filter(|route| self.lacks_kept(route) && route.admit_kept_or_ask())
    }

    /// Whether the lane leads to a receiver that has answered, and has had neither the kept broadcast nor a later one.
    fn lacks_kept(&self, route: &Route) -> bool {
        let next = route.ahead().next_copy.load(Ordering::Relaxed);
        let is_behind =
            self.broadcasts.kept.as_ref().is_some_and(|kept| next <= kept.mark().number);
        is_behind && route.has_answered() && route.is_open() && !route.leads_to_worker()
    }
}

impl Route {
    fn is_local_receiver(&self) -> bool {
        matches!(self, Self::Local(lane) if !lane.leads_to_worker())
    }

    /// Returns the mark for a copy in this lane, or `None` if the receiver can tell without it which broadcast this is.
    pub(super) fn mark(&self, mark: CopyMark) -> Option<CopyMark> {
        let follows = self.ahead().next_copy.load(Ordering::Relaxed) == mark.number;
        (!follows || mark.time.is_some()).then_some(mark)
    }

    /// Records that the lane has accepted a copy of the last broadcast. The caller holds the lock of the router's state.
    fn on_copied(&self, mark: CopyMark) {
        let is_first = self.ahead().next_copy.load(Ordering::Relaxed) == 0;
        self.ahead().next_copy.store(mark.number + 1, Ordering::Relaxed);
        self.ahead().has_missed.store(false, Ordering::Release);
        if is_first && let Self::Remote(lane) = self {
            lane.peer().inspect(|peer| peer.watch_port());
        }
    }

    /// Whether the lane may accept a copy. If it lacks credit for that, requests some. `first_new`: lanes from this id on
    /// are left out until they are answered.
    fn admit_copy_or_ask(&self, first_new: LaneId) -> Admission {
        match (self.kind(), self) {
            _ if !self.is_open() => Admission::LeftOut,
            (Some(ReceiverKind::Worker), _) => Admission::LeftOut,
            (Some(ReceiverKind::MayMiss), _) if self.admit_missable_or_ask() => Admission::Admitted,
            (Some(ReceiverKind::MayMiss), _) => Admission::LeftOut,
            (Some(ReceiverKind::Plain), _) if self.admit_ahead_or_ask() => Admission::Admitted,
            (None, Self::Remote(lane)) if lane.id >= first_new || lane.is_unreachable() => {
                Admission::LeftOut
            }
            (_, Self::Remote(lane)) if lane.is_lost() => {
                lane.ahead.has_missed.store(true, Ordering::Release);
                Admission::LeftOut
            }
            (_, Self::Remote(lane)) if lane.read(OutLaneState::may_hold_copy) => {
                Admission::Admitted
            }
            _ => Admission::Wait,
        }
    }

    /// Whether the lane has credit for a copy, or for all copies before it. If not, requests some.
    fn admit_ahead_or_ask(&self) -> bool {
        match self {
            Self::Remote(lane) => lane.update(OutLaneState::admit_copy_or_ask),
            Self::Local(lane) => lane.admit_copy_or_ask(),
        }
    }

    /// Whether the lane may accept a copy that the receiver may miss. If it has no credit, requests some. The caller holds
    /// the lock of the router's state.
    pub(super) fn admit_missable_or_ask(&self) -> bool {
        // Set before the lane is checked, so that credit which comes right after a refusal finds it set.
        let had_missed = self.ahead().has_missed.swap(true, Ordering::AcqRel);
        let is_admitted = match self {
            Self::Remote(lane) => lane.update(OutLaneState::admit_missable_or_ask),
            Self::Local(lane) => lane.admit_missable_or_ask(),
        };
        self.ahead().has_missed.store(had_missed || !is_admitted, Ordering::Release);
        is_admitted
    }

    /// The largest message that the receiver accepts, in bytes, if it is in another process.
    fn largest(&self) -> Option<u64> {
        match self {
            Self::Remote(lane) => lane.read(|out| out.lane.largest()),
            Self::Local(_) => None,
        }
    }

    /// Whether the lane may accept the kept broadcast. The first copy of a lane always goes ahead of the credit.
    fn admit_kept_or_ask(&self) -> bool {
        let is_first = self.ahead().next_copy.load(Ordering::Relaxed) == 0;
        if !is_first && self.may_miss() {
            self.admit_missable_or_ask()
        } else {
            self.admit_ahead_or_ask()
        }
    }

    /// Whether broadcasts skip the receiver while its buffer is full.
    fn may_miss(&self) -> bool {
        self.kind() == Some(ReceiverKind::MayMiss)
    }

    /// The number below which all messages of the lane must be settled for a flush that begins now. Copies that the
    /// receiver may miss count only if another message follows them.
    pub(super) fn flush_target(&self) -> u64 {
        match self {
            _ if !self.may_miss() => self.accepted(),
            Self::Remote(lane) => lane.read(OutLaneState::end_of_others),
            Self::Local(lane) => lane.end_of_others(),
        }
    }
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
    let time = crate::base::environment::wall_clock()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    time.as_micros().try_into().unwrap_or(u64::MAX)
}
