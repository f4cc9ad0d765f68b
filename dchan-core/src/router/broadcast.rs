//! Fan-out of a message to all receivers of a channel (see `docs/internals/protocol/broadcasts.md`). [`Broadcasts`]
//! touches only the lanes and the messages that it is given.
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

mod pending;
mod shared;
mod stalls;
mod subjects;
mod turns;

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, UNIX_EPOCH},
};

use self::{
    pending::Retained,
    shared::{SharedCopy, Sharing},
    stalls::Stalls,
};
pub(super) use self::{
    pending::{Cloned, Measured, PendingBroadcast},
    subjects::{KEEP_TIME, Kept, SubjectLanes},
    turns::BroadcastTurns,
};
use super::{
    Route,
    lanes::Lanes,
    selection::{LaneWriter, Outgoing},
};
use crate::{
    LaneId, Namespace,
    base::environment::wall_clock,
    lane::{CopyMark, Message, Meta, Target},
    peers::{OutLaneState, Peers, Shared, Source, StreamPart},
    wire::{FilterNote, NextBroadcast, ReceiverKind},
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
    /// Set if the router is for subjects.
    subjects: Option<Box<SubjectLanes>>,
}

/// The copy of a broadcast for one lane.
struct LaneCopy {
    route: Route,
    /// Its place in the stream, whether or not the receiver must be told.
    mark: CopyMark,
    note: Option<FilterNote>,
    is_put: bool,
}

impl LaneCopy {
    fn new(route: Route, mark: CopyMark) -> Self {
        Self { route, mark, note: None, is_put: false }
    }
}

/// What a broadcast needs of its router.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    pub(super) namespace: &'a Namespace,
    pub(super) peers: &'a Arc<Peers>,
    pub(super) writer: &'a LaneWriter,
}

impl Broadcasts {
    pub(super) fn new(stream: u64, subjects: Option<SubjectLanes>) -> Self {
        Self {
            stream,
            next: NextBroadcast::FIRST,
            retained: None,
            stalls: Stalls::default(),
            sharing: None,
            subjects: subjects.map(Box::new),
        }
    }

    /// `None` unless the router is for subjects.
    pub(super) fn subjects(&mut self) -> Option<&mut SubjectLanes> {
        self.subjects.as_deref_mut()
    }

    /// Tells a new lane which broadcasts its receiver is due. `earlier` is the part of the lane that it replaces.
    pub(super) fn begin_lane(&mut self, route: &Route, earlier: Option<StreamPart>) {
        let Self { stream, mut next, .. } = *self;
        if let Some(subjects) = &mut self.subjects
            && route.takes_only_broadcasts()
        {
            next = subjects.begin_lane(route, next);
        }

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
    pub(super) fn next_retained_time(&self) -> u64 {
        let last = self.retained.as_ref().and_then(|retained| retained.mark().time);
        let earliest = last.map_or(0, |time| time.saturating_add(1));
        now().max(earliest)
    }

    // ---- sending ----

    /// Returns how many receivers in this process get a broadcast, each of which needs a clone. Call this before
    /// [`put_all`](Self::put_all), under the same lock.
    pub(super) fn plan_local_copies(
        &mut self,
        lanes: &Lanes,
        broadcast: &PendingBroadcast<'_>,
    ) -> usize {
        let others = lanes.active_except(self.subjects.is_some());
        let mut count = others.filter(|route| route.is_local_receiver()).count();
        if let Some(subjects) = &mut self.subjects {
            count += subjects.ask_local_receivers(broadcast.subject());
        }
        count
    }

    /// Puts a copy of the broadcast `mark` into each lane, and returns the number of copies, including those that
    /// receivers of subjects do not want. Returns `None` if any lane cannot accept one yet. Lanes with an id from
    /// `first_new_lane` on are left out until their receivers have answered.
    pub(super) fn put_all(
        &mut self,
        origin: Origin<'_>,
        lanes: &Lanes,
        broadcast: &mut PendingBroadcast<'_>,
        mark: CopyMark,
        first_new_lane: LaneId,
    ) -> Option<usize> {
        let mut copies = self.admit_copies_or_ask(lanes, mark, first_new_lane)?;
        let first_for_subjects = copies.len();
        let mut unwanted = 0;
        if let Some(subjects) = &mut self.subjects {
            unwanted = subjects.select(broadcast.subject(), &mut copies);
        }

        broadcast.put_all(&mut copies, origin.writer, |copies, message, bytes| {
            self.share(origin, lanes, copies, message, bytes)
        });
        if let Some(subjects) = &mut self.subjects {
            subjects.on_put(&copies[first_for_subjects..], !broadcast.has_fault());
        }
        Some(unwanted + copies.iter().filter(|copy| copy.is_put).count())
    }

    /// Returns the copies of the broadcast `mark`, or `None` if it must wait for any lane. Each lane requests the credit
    /// that it lacks, and the lanes that hold up the broadcast are recorded. [`SubjectLanes`] decide for themselves.
    fn admit_copies_or_ask(
        &mut self,
        lanes: &Lanes,
        mark: CopyMark,
        first_new_lane: LaneId,
    ) -> Option<Vec<LaneCopy>> {
        let is_for_subjects = self.subjects.is_some();
        let admissions: Vec<_> = lanes
            .active_except(is_for_subjects)
            .map(|route| route.admit_copy_or_ask(first_new_lane))
            .collect();
        let lanes_with = |wanted: CopyAdmission| {
            let lanes = lanes.active_except(is_for_subjects).zip(&admissions);
            lanes
                .filter(move |(_, admission)| **admission == wanted)
                .map(|(route, _)| route)
        };

        self.stalls.update(lanes_with(CopyAdmission::Wait));
        if admissions.contains(&CopyAdmission::Wait) {
            return None;
        }

        for route in lanes_with(CopyAdmission::TooNew) {
            if let Route::Remote(lane) = route {
                lane.update(|out| out.begin_at(mark.following()));
            }
        }
        let admitted = lanes_with(CopyAdmission::Admitted);
        Some(admitted.map(|route| LaneCopy::new(route.clone(), mark)).collect())
    }

    /// [Encodes](Sharing::encode) a message once for all `copies` to other nodes, if there are enough of them.
    fn share(
        &mut self,
        origin: Origin<'_>,
        lanes: &Lanes,
        copies: &[LaneCopy],
        message: &Outgoing,
        bytes: u32,
    ) -> Option<SharedCopy> {
        let Origin { namespace, peers, writer } = origin;
        let mut remote = copies.iter().filter(|copy| matches!(copy.route, Route::Remote(_)));
        let count = remote.clone().count();
        let min_lanes = if peers.shared.config.broadcasts.eager { 1 } else { 2 };
        if count < min_lanes {
            return None;
        }

        // All lanes get the same bytes. If any lane needs a mark, all get it, which does no harm in the others.
        let mut mark = remote.find_map(|copy| copy.route.mark(copy.mark));
        if let Some(subjects) = &self.subjects {
            // A tree would carry the message to all its followers.
            if !subjects.is_wanted_everywhere() {
                return None;
            }
            // These lanes have numbers of their own.
            mark = None;
        }

        let sharing = self.sharing.get_or_insert_with(|| {
            Box::new(Sharing::new(peers.new_source(namespace.clone(), self.stream)))
        });
        sharing.follow(lanes);
        sharing.encode(count, message, bytes, mark, writer.max_message())
    }

    /// The source of the shared encodings. `None` until a broadcast has gone to several lanes.
    pub(super) fn source(&self) -> Option<Arc<Source>> {
        self.sharing.as_ref().map(|sharing| sharing.source())
    }

    /// The receivers that hold up broadcasts, and for how long each has taken nothing meanwhile.
    pub(super) fn stalls(&self, lanes: &Lanes, shared: &Shared) -> Vec<(Target, Duration)> {
        self.stalls.list(lanes, shared)
    }

    // ---- the retained broadcast ----

    /// Retains a broadcast that was just sent. Returns the one that it replaces, which the caller must drop after it
    /// has released the lock.
    pub(super) fn retain(&mut self, retained: Arc<dyn Retained>) -> Option<Arc<dyn Retained>> {
        self.retained.replace(retained)
    }

    pub(super) fn retained(&self) -> Option<&Arc<dyn Retained>> {
        self.retained.as_ref()
    }

    /// Returns the lanes that lack the retained broadcast and can accept it now. Lanes without credit request some.
    pub(super) fn ready_for_retained<'a>(
        &self,
        lanes: &'a Lanes,
    ) -> impl Iterator<Item = &'a Route> {
        lanes
            .active()
            .filter(|route| self.lacks_retained(route) && route.admit_retained_or_ask())
    }

    /// Whether the lane leads to a receiver that has answered, and has had neither the retained broadcast nor a later
    /// one.
    pub(super) fn lacks_retained(&self, route: &Route) -> bool {
        let next = route.ahead().next_copy.load(Ordering::Relaxed);
        let retained = self.retained.as_ref();
        let is_behind = retained.is_some_and(|retained| next <= retained.mark().number);
        is_behind && route.has_ever_answered() && route.is_open() && !route.leads_to_worker()
    }

    /// Puts `copies` of the retained broadcast `mark` into the lanes that are ready for it, and returns how many lanes
    /// have adopted one. Copies that no lane holds are added to `spent`, for the caller to drop without the lock.
    pub(super) fn put_retained(
        &self,
        lanes: &Lanes,
        mark: CopyMark,
        copies: &mut Vec<Message>,
        spent: &mut Vec<Message>,
        max_message: u64,
    ) -> u64 {
        let ready: Vec<_> = self.ready_for_retained(lanes).cloned().collect();
        let mut adopted = 0;
        for route in ready {
            let Some(copy) = copies.pop() else {
                break;
            };
            let is_put = route.put_retained(copy, spent, max_message);
            if is_put {
                adopted += 1;
                route.on_copied(mark);
            }
        }
        adopted
    }

    // ---- receivers that may miss broadcasts ----

    /// Tells a receiver that has missed the last broadcasts which one comes next. If its lane cannot do that yet, the
    /// receiver stays marked.
    pub(super) fn tell_missed(&self, route: &Route) {
        let stream = self.stream;
        let own_next = self.subjects.as_ref().and_then(|subjects| subjects.next_of(route));
        let next = own_next.unwrap_or(self.next);

        let is_behind = route.ahead().next_copy.load(Ordering::Relaxed) < next.number;
        let is_told = match route {
            _ if !is_behind => true,
            Route::Remote(lane) => lane.update(|out| out.tell_missed(next)),
            Route::Local(lane) => lane.tell_next_broadcast(stream, next),
        };
        route.ahead().has_missed.store(!is_told, Ordering::Release);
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

impl Route {
    /// Whether the lane leads to a receiver in this process that gets broadcasts.
    fn is_local_receiver(&self) -> bool {
        matches!(self, Self::Local(lane) if !lane.leads_to_worker())
    }

    /// Returns the mark for a copy in this lane, or `None` if the receiver can tell without it which broadcast this is.
    pub(super) fn mark(&self, mark: CopyMark) -> Option<CopyMark> {
        let follows = self.ahead().next_copy.load(Ordering::Relaxed) == mark.number;
        // A receiver counts consecutive copies itself (rule `broadcast-gaps`), but needs the time of a retained
        // broadcast.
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

    /// Records that the lane has missed a copy for which it had room. The caller holds the lock of the router's state.
    fn on_missed(&self) {
        self.ahead().has_missed.store(true, Ordering::Release);
    }

    /// Whether the lane may accept a copy (rule `broadcast-copies`). If it lacks credit for that, requests some. Lanes
    /// with an id from `first_new_lane` on are left out until their receivers have answered.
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

    /// Puts a copy into the lane, ahead of its credit if it has none, and returns whether the lane has accepted it.
    /// Unless the lane holds the value itself, the copy is added to `spent`, for the caller to drop without the lock.
    fn put_retained(&self, mut copy: Message, spent: &mut Vec<Message>, max_message: u64) -> bool {
        match self {
            Self::Remote(lane) => {
                let is_put = lane.update(|out| {
                    if !out.lane.is_open() {
                        return false;
                    }
                    let is_put = out.lane.adopt(&mut copy, max_message).is_ok();
                    if is_put {
                        out.on_copied();
                        out.grow_allowance();
                    }
                    is_put
                });
                spent.push(copy);
                is_put
            }
            Self::Local(lane) => match lane.adopt_copy(copy) {
                Ok(()) => true,
                Err(refused) => {
                    spent.push(*refused);
                    false
                }
            },
        }
    }

    /// Whether broadcasts skip the receiver while its buffer is full.
    pub(super) fn may_miss(&self) -> bool {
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
pub(super) fn only_awaits_copies(out: &OutLaneState) -> bool {
    let has_only_copies = out.lane.settled() >= out.end_of_others();
    let is_sending =
        out.is_answered() && out.lane.unsent().messages > 0 && !out.lane.is_overdrawn();
    out.lane.unsettled() > 0 && has_only_copies && !is_sending
}

/// The metadata of a copy with this mark and this note.
fn marked(message: &Outgoing, mark: Option<CopyMark>, note: Option<FilterNote>) -> Option<Meta> {
    let mut meta = message.meta.clone();
    if mark.is_some() || note.is_some() {
        let meta = meta.get_or_insert_default();
        meta.copy = mark;
        meta.note = note.map(Box::new);
    }
    meta
}

/// The time in microseconds since 1970.
fn now() -> u64 {
    let since_epoch = wall_clock().duration_since(UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_micros().try_into().unwrap_or(u64::MAX)
}
