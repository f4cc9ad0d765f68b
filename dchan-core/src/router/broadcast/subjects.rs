//! The lanes of a publisher to receivers of subjects: it gives each only what the [`Audience`] selects, and replays.
//! It touches only those lanes.
//!
//! Each of these lanes numbers its own copies, so a message that its receiver does not want is no hole
//! (rule `summary-numbers`).

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use super::{LaneCopy, pending::copy_to};
use crate::{
    Headers, ReceiverId,
    budget::{Budget, MemoryReservation},
    id::ConnectionNumber,
    inbox::SharedSummaries,
    lane::{CopyMark, Encodable, ErasedValue, Meta},
    pattern::SUBJECT_HEADER,
    peers::OutLane,
    router::{Route, admission::on_filled_frame, selection::LaneWriter},
    summary::{Audience, Place, Published, Replay, TooManyEntries},
    wire::{CHUNK, NextBroadcast, UpdatePart},
};

/// How long a message is kept for the subscriptions that its publisher does not know yet.
pub(in crate::router) const KEEP_TIME: Duration = Duration::from_secs(3);

/// Each name may keep this much, however much of the node's budget other names have taken.
const MIN_KEPT_BYTES: u64 = 1 << 20;
/// The memory of a kept message beyond its encoded size, roughly.
const KEPT_OVERHEAD_BYTES: u64 = 200;

/// The part of a router's broadcasts that concerns receivers of subjects.
pub(in crate::router) struct SubjectLanes {
    stream: u64,
    audience: Audience<SubjectLane, Kept>,
    places: BTreeMap<ReceiverId, Place>,
    local: Vec<LocalReceiver>,
    /// The lanes that want the message which is being published.
    selected: Vec<Place>,
    /// No summary has kept that message from a lane.
    is_wanted_everywhere: bool,
    /// How many numbers the lanes have used for replays, and for messages that have failed in another lane. With the
    /// broadcasts, that bounds the next number of any lane.
    other_copies: u64,
    memory: MemoryReservation,
    /// The bytes that were kept since the yield budget was charged.
    uncharged: u64,
    /// A task [expires](Self::expire) the kept messages.
    is_expiring: bool,
}

struct SubjectLane {
    route: Route,
    /// The number of the next copy that the receiver is due.
    next: u64,
}

/// A receiver in this process. It needs no summary, because its subscriptions can be asked.
struct LocalReceiver {
    place: Place,
    summaries: Arc<SharedSummaries>,
    /// Its answer for the message that is being published.
    wants_message: bool,
}

/// A message that may have to be replayed. Dropping it runs code of the application, which must hold no lock then.
pub(in crate::router) struct Kept {
    pub(super) value: Box<dyn ErasedValue>,
    pub(super) headers: Headers,
}

impl Published for Kept {
    fn subject(&self) -> &str {
        self.headers.get(SUBJECT_HEADER).unwrap_or_default()
    }

    fn size(&self) -> u64 {
        self.value.size() + KEPT_OVERHEAD_BYTES
    }
}

impl SubjectLanes {
    /// `budget` is for the kept messages of all names.
    pub(in crate::router) fn new(stream: u64, budget: Arc<Budget>) -> Self {
        Self {
            stream,
            audience: Audience::new(),
            places: BTreeMap::new(),
            local: Vec::new(),
            selected: Vec::new(),
            is_wanted_everywhere: false,
            other_copies: 0,
            memory: MemoryReservation::new(budget),
            uncharged: 0,
            is_expiring: false,
        }
    }

    // ---- the life of a lane ----

    /// Adds a lane when the router's next broadcast is `next`, and returns where the lane's own numbers begin. That is
    /// above those of an earlier lane to the receiver, unless nothing was left out of that one.
    pub(super) fn begin_lane(&mut self, route: &Route, next: NextBroadcast) -> NextBroadcast {
        let number = next.number + self.other_copies;
        let place = self.audience.add(SubjectLane { route: route.clone(), next: number });
        self.places.insert(route.receiver(), place);

        if let Route::Local(lane) = route
            && let Some(summaries) = lane.summaries()
        {
            self.local.push(LocalReceiver { place, summaries, wants_message: false });
        }
        self.tell(place);
        NextBroadcast { number, retained_before: 0 }
    }

    /// Removes a lane that gets no more messages. Call this before the lane is stopped.
    pub(in crate::router) fn end_lane(&mut self, route: &Route, spent: &mut Vec<Kept>) {
        let Some(place) = self.place_of(route) else {
            return;
        };
        self.places.remove(&route.receiver());
        self.local.retain(|local| local.place != place);

        let last_state = self.audience.remove(place, spent);
        if let (Route::Remote(lane), Some(state)) = (route, last_state) {
            lane.update(|out| out.set_filter_state(state));
        }
        self.count_memory();
    }

    fn place_of(&self, route: &Route) -> Option<Place> {
        let place = *self.places.get(&route.receiver())?;
        self.audience.lane(place).route.is(route).then_some(place)
    }

    /// The next broadcast in the numbers of a lane. `None` if it is not one of these lanes.
    pub(super) fn next_of(&self, route: &Route) -> Option<NextBroadcast> {
        let number = self.audience.lane(self.place_of(route)?).next;
        Some(NextBroadcast { number, retained_before: 0 })
    }

    /// Gives a lane what it must tell its receiver.
    fn tell(&self, place: Place) {
        if let Route::Remote(lane) = &self.audience.lane(place).route
            && let Some(state) = self.audience.state(place)
        {
            lane.update(|out| out.set_filter_state(state));
        }
    }

    fn tell_filtered(&self) {
        for place in self.audience.filtered() {
            self.tell(place);
        }
    }

    // ---- publishing ----

    /// Returns how many receivers in this process want a subject, and notes them for [`select`](Self::select).
    pub(super) fn ask_local_receivers(&mut self, subject: &str) -> usize {
        let mut count = 0;
        for local in &mut self.local {
            local.wants_message = local.summaries.wants(subject);
            count += usize::from(local.wants_message);
        }
        count
    }

    /// Appends a copy for each lane that may want a subject and has room. Returns how many lanes do not want it.
    pub(super) fn select(&mut self, subject: &str, copies: &mut Vec<LaneCopy>) -> usize {
        self.audience.select(subject, &mut self.selected);
        self.is_wanted_everywhere = self.selected.len() == self.places.len();
        for local in self.local.iter().filter(|local| !local.wants_message) {
            self.selected.retain(|place| *place != local.place);
        }

        for &place in &self.selected {
            let SubjectLane { route, next } = self.audience.lane(place);
            if route.is_open() && route.admit_missable_or_ask() {
                let note = self.audience.note(place);
                copies.push(LaneCopy { note, ..LaneCopy::new(route.clone(), self.mark(*next)) });
            }
        }
        self.places.len() - self.selected.len()
    }

    /// Whether all lanes to other processes want the [selected](Self::select) message.
    pub(super) fn is_wanted_everywhere(&self) -> bool {
        self.is_wanted_everywhere
    }

    fn mark(&self, number: u64) -> CopyMark {
        CopyMark { stream: self.stream, number, retained_before: 0, time: None, is_late: false }
    }

    /// Records what has become of the `copies` from [`select`](Self::select). A selected lane without one has missed
    /// the message, if that `is_published`. It is not if its `Serialize` has failed for one of the lanes.
    pub(super) fn on_put(&mut self, copies: &[LaneCopy], is_published: bool) {
        let mut copies = copies.iter().peekable();
        for &place in &self.selected {
            let lane = self.audience.lane_mut(place);
            let copy = copies.next_if(|copy| copy.route.is(&lane.route));
            let is_put = copy.is_some_and(|copy| copy.is_put);
            lane.next += u64::from(is_put || is_published);

            match (is_put, is_published) {
                (true, true) => self.audience.on_sent(place),
                (true, false) => {
                    self.audience.on_other_copy(place);
                    self.other_copies += 1;
                }
                (false, _) => {}
            }
        }

        if self.audience.end_futile_summaries() {
            self.tell_filtered();
        }
    }

    /// Whether a message that was just published must be [kept](Self::keep).
    pub(in crate::router) fn keeps_messages(&self) -> bool {
        self.audience.keeps_messages()
    }

    /// Keeps the message that was just published. Returns whether the caller must start the task that
    /// [expires](Self::expire) it.
    pub(in crate::router) fn keep(
        &mut self,
        message: Kept,
        now: u64,
        spent: &mut Vec<Kept>,
    ) -> bool {
        // A task that publishes what nobody wants fills no frame, and must still let the updates in now and then.
        self.uncharged += message.size();
        if self.uncharged >= CHUNK as u64 {
            self.uncharged = 0;
            on_filled_frame();
        }

        let bytes_before = self.audience.kept_bytes();
        self.audience.keep(message, now);
        let max_bytes = if self.memory.is_used_up() {
            // Each message frees a little more than it takes, so that no name holds the budget for good.
            (bytes_before - bytes_before / 256).max(MIN_KEPT_BYTES)
        } else {
            u64::MAX
        };
        self.audience.expire(keep_from(now), max_bytes, spent);
        self.count_memory();

        !std::mem::replace(&mut self.is_expiring, true)
    }

    /// Gives up the messages whose time is over. Returns whether any are left, so that the task must go on.
    pub(in crate::router) fn expire(&mut self, now: u64, spent: &mut Vec<Kept>) -> bool {
        self.audience.expire(keep_from(now), u64::MAX, spent);
        self.count_memory();

        self.is_expiring = self.audience.kept_bytes() > 0;
        self.is_expiring
    }

    fn count_memory(&mut self) {
        let bytes = self.audience.kept_bytes();
        self.memory.cover(bytes);
        self.memory.shrink_to(bytes);
    }

    // ---- updates ----

    /// Handles a part of an update that has come in `connection`, and replays what that asks for.
    pub(in crate::router) fn on_part(
        &mut self,
        lane: &Arc<OutLane>,
        connection: ConnectionNumber,
        part: UpdatePart,
        writer: &LaneWriter,
        spent: &mut Vec<Kept>,
    ) -> Result<(), TooManyEntries> {
        let Some(place) = self.place_of(&Route::Remote(lane.clone())) else {
            return Ok(());
        };

        // Under the lock of the lane, so that the state which it tells in its next connection is final.
        let replays = lane.update(|out| {
            if !out.is_in(connection) {
                return Ok(Vec::new());
            }
            let replays = self.audience.on_part(place, connection, part);
            if let Some(state) = self.audience.state(place) {
                out.set_filter_state(state);
            }
            replays
        })?;

        for replay in replays {
            self.replay(lane, place, replay, writer);
        }
        self.audience.release(spent);
        self.count_memory();

        if self.audience.end_futile_summaries() {
            self.tell_filtered();
        }
        Ok(())
    }

    /// Puts a replay into a lane. If the lane cannot take it, its number is a hole, which the receiver learns of.
    fn replay(&mut self, lane: &Arc<OutLane>, place: Place, replay: Replay, writer: &LaneWriter) {
        let SubjectLane { route, next } = self.audience.lane(place);
        let mark = self.mark(*next);
        let mut meta = Meta { note: Some(Box::new(replay.note)), ..Meta::default() };
        meta.copy = route.mark(mark);

        let mut value: &dyn Encodable = &();
        let mut is_too_large = false;
        if let Some(kept) = replay.index.and_then(|index| self.audience.message(index)) {
            value = kept.value.value();
            meta.headers = kept.headers.clone();
            is_too_large = route.max_message().is_some_and(|max| kept.value.size() > max);
        }

        // This is the task of a connection, which a panic in the application's `Serialize` must not end.
        let put = AssertUnwindSafe(|| {
            lane.update(|out| {
                let before = out.lane.accepted();
                copy_to(out, writer, value, None, || Some(meta))
                    .inspect(|_| out.on_replayed(before))
            })
        });
        let is_put = !is_too_large
            && route.admit_missable_or_ask()
            && matches!(catch_unwind(put), Ok(Ok(true)));
        if is_put {
            route.on_copied(mark);
            self.audience.on_other_copy(place);
        } else {
            route.on_missed();
        }

        self.audience.lane_mut(place).next += 1;
        self.other_copies += 1;
    }

    // ---- flushes ----

    /// Asks the receivers for the subscriptions that may lack a message so far. Returns the round for
    /// [`owed`](Self::owed).
    pub(in crate::router) fn begin_round(&mut self) -> u64 {
        let round = self.audience.begin_round();
        self.tell_filtered();
        round
    }

    /// The lanes whose receivers have yet to answer a round.
    pub(in crate::router) fn owed(&self, round: u64) -> Vec<Route> {
        let owed = self.audience.filtered().filter(|place| self.audience.is_owed(*place, round));
        owed.map(|place| self.audience.lane(place).route.clone()).collect()
    }
}

/// The time of the oldest message that is kept at `now`.
fn keep_from(now: u64) -> u64 {
    now.saturating_sub(KEEP_TIME.as_micros() as u64)
}
