//! Fan-out of a message to all receivers of a channel (protocol rules 39 to 42).
//!
//! A copy is put into the lane of each receiver in one atomic step, under the lock of the router's state. A broadcast
//! that is cancelled while it waits has therefore reached no receiver. Each lane may overdraw its credit by one copy:
//! if a broadcast waited until all lanes had credit at once, other senders would keep using it up.

mod kept;
mod missed;
mod stalls;

use std::{
    sync::{Arc, atomic::Ordering},
    time::UNIX_EPOCH,
};

use serde::Serialize;
use tracing::warn;

pub(super) use self::{kept::Kept, stalls::Stalls};
use super::{
    LocalItem, Route, Router, State,
    admission::Waiting,
    selection::{Outgoing, Unassigned},
};
use crate::{
    LaneId,
    lane::{CopyMark, EncodeFault, Meta},
    peers::{AwaitedView, OutLane, OutLaneState},
    timers::in_runtime,
    wire::{Flags, ReceiverKind},
};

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
        let _next = self.broadcasts.next.acquire().await.map_err(|_| Unassigned::Closed)?;
        if let Some(awaited) = awaited {
            in_runtime(&shared.runtime, Box::pin(self.wait_for_view(awaited))).await;
            first_new = shared.peek_lane();
        }
        let (mut copies, mut values) = (None, Vec::new());
        let _waiting = Waiting::begin(self);
        let is_over = || {
            if !self.is_closed() && !self.gate.is_full() && self.has_turn(&self.broadcasts) {
                copies = self.put_copies(message, bytes, &mut values, keeps_last, first_new);
            }
            copies.is_some() || self.is_closed()
        };
        self.changes.wait_until(is_over).await;
        self.on_ahead(&self.broadcasts);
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
        let mark = self.next_mark(&state, keeps_last.then(|| state.next_kept_time()));
        let copies = self.put_all(&mut state, message, bytes, mark, values, first_new);
        let mut before = None;
        if copies.is_some() && message.fault.is_none() {
            state.next_copy += 1;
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
        state.stalls.update(blocking.map(|(route, _)| route));
        if admissions.contains(&Admission::Wait) {
            return None;
        }
        let len = bytes.into();
        let admitted = state.lanes.values().zip(admissions);
        let admitted = admitted.filter(|(_, admission)| *admission == Admission::Admitted);
        let lanes: Vec<_> = admitted.map(|(route, _)| route).collect();
        let limit = lanes.iter().filter_map(|route| route.largest()).min();
        if let Some(max) = limit.filter(|max| len > *max) {
            message.fail(EncodeFault::TooLarge { len, max });
            return Some(0);
        }
        let mut copies = 0;
        for route in lanes {
            let mut meta = message.meta.clone();
            if let Some(mark) = route.mark(mark) {
                meta.get_or_insert_default().copy = Some(mark);
            }
            let is_put = match route {
                Route::Remote(lane) => self.copy_to(lane, message, meta.as_mut()),
                Route::Local(lane) => {
                    let mut value = values.pop();
                    let meta = meta.map(Box::new);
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

    /// Encodes a copy into a lane to another process. Each lane needs an encoding of its own, as it follows the senders
    /// in the message. Returns `false` if the lane accepts none, or sets the `fault` of the message.
    fn copy_to(
        &self,
        lane: &Arc<OutLane>,
        message: &mut Outgoing,
        meta: Option<&mut Meta>,
    ) -> bool {
        let Some(value) = message.value.get() else { return false };
        let copied = lane.update(|out| {
            if !out.lane.is_open() {
                return Ok(false);
            }
            self.accept(out, value, Flags::COPY, meta)?;
            out.on_copied();
            Ok(true)
        });
        copied.unwrap_or_else(|fault| {
            message.fail(fault);
            false
        })
    }

    /// The mark of the next broadcast. `time`: now, if new receivers get it as well.
    pub(super) fn next_mark(&self, state: &State, time: Option<u64>) -> CopyMark {
        CopyMark { stream: self.stream, number: state.next_copy, time, is_late: false }
    }

    /// How many receivers in this process there were a moment ago.
    fn local_receivers(&self) -> usize {
        self.routes.look(|routes| routes.iter().filter(|route| route.is_local_receiver()).count())
    }
}

impl State {
    /// The time for the mark of the next kept broadcast. It is later than that of the last one, whatever the clock does:
    /// receivers leave out a kept broadcast unless it is the newest.
    fn next_kept_time(&self) -> u64 {
        let last = self.kept.as_ref().and_then(|kept| kept.mark().time);
        now().max(last.map_or(0, |time| time.saturating_add(1)))
    }

    fn local_receivers(&self) -> impl Iterator<Item = &Route> {
        self.lanes.values().filter(|route| route.is_local_receiver())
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
}

/// The time in microseconds since 1970.
fn now() -> u64 {
    let time =
        crate::internal::environment::wall_clock().duration_since(UNIX_EPOCH).unwrap_or_default();
    time.as_micros().try_into().unwrap_or(u64::MAX)
}
