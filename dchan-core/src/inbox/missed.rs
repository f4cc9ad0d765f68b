//! Detects missed and duplicate broadcasts from their sequence numbers (rule `broadcast-gaps`).
//!
//! A *copy* is the message that a broadcast puts into one lane. A *stream* is the sequence of broadcasts of one router. Some
//! copies have a *mark* with their stream and their number, and any other follows the previous one in its lane. Where no copy
//! would reveal a gap, the sender *tells* the next number.
//!
//! A *retained* broadcast is the last one of a sender with `keep_last`. It is sent again, as a *late* copy, to each
//! receiver that is new or has missed it.

mod holes;

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, Ordering},
};

use litemap::LiteMap;
use parking_lot::Mutex;

use self::holes::{Holes, StreamHoles};
use crate::{
    NodeId,
    lane::{AccountId, CopyMark},
    wire::NextBroadcast,
};

/// The maximum number of streams without a lane that a receiver remembers.
const MAX_INTERRUPTED: usize = 4096;

/// The broadcasts of one router, which are numbered together: its node, and the [stream](CopyMark::stream).
pub(crate) type Stream = (NodeId, u64);

/// What the end of a lane means for its stream.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StreamEnd {
    /// Its last broadcasts may not have arrived.
    pub(crate) is_lost: bool,
    /// It may go on in another lane.
    pub(crate) may_resume: bool,
}

/// Which gaps a receiver reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Gaps {
    /// The receiver has chosen to miss broadcasts.
    None,
    /// Those of a plain receiver: see [`holes`].
    #[default]
    Holes,
    /// Each place where a broadcast may be missing.
    All,
}

/// The broadcasts that one receiver has got and missed.
#[derive(Debug, Default)]
pub(crate) struct MissedBroadcasts {
    /// Locked after the inbox.
    streams: Mutex<Streams>,
    /// See [`expects_gaps`](Self::expects_gaps).
    expects_gaps: AtomicBool,
    /// The receiver has a gap to report.
    has_gap: AtomicBool,
    /// See [`take_restart`](Self::take_restart).
    has_restart: AtomicBool,
}

#[derive(Debug, Default)]
struct Streams {
    reported: Gaps,
    /// The stream of each lane. It never changes, whatever a peer sends.
    lanes: LiteMap<AccountId, Stream>,
    positions: LiteMap<Stream, Position>,
    /// The streams that have no lane and may get another, oldest first.
    interrupted: VecDeque<Stream>,
    /// The missed broadcasts of forgotten streams that the application has not been told of.
    missed_of_forgotten: u64,
    /// The time of the newest retained broadcast that was received, in microseconds since the Unix epoch. 0 before the
    /// first one.
    newest: u64,
    /// The receiver has been out of the view, so it may have missed the beginning of a stream.
    was_unlisted: bool,
    /// A gap of [any kind](Gaps::All) was found since the lock was taken.
    found_gap: bool,
    holes: Holes,
}

/// How far the receiver has got in one stream.
#[derive(Debug, Default)]
struct Position {
    /// The number of the next broadcast.
    next: u64,
    /// The furthest place that the sender has told. It counts once the stream's earlier lanes are gone.
    told: NextBroadcast,
    /// The missed broadcasts that the application has not been told of.
    missed: u64,
    /// The number that follows the last copy, or 0 before the first.
    after_last_copy: u64,
    /// The lane of the last copy that had a mark.
    last_lane: Option<AccountId>,
    lanes: u32,
    holes: StreamHoles,
}

impl MissedBroadcasts {
    /// Sets the gaps that [`has_gap`](Self::has_gap) reports. Call this before any lane is opened.
    pub(crate) fn report(&self, gaps: Gaps) {
        self.streams.lock().reported = gaps;
        self.expects_gaps.store(gaps == Gaps::All, Ordering::Relaxed);
    }

    /// Whether the receiver reports [all](Gaps::All) gaps, and so must learn of lost senders.
    pub(super) fn reports_all_gaps(&self) -> bool {
        self.streams.lock().reported == Gaps::All
    }

    /// Whether the receiver must check for a gap before each message. A plain receiver is spared that cost until it has
    /// had a gap, or one may be ahead.
    #[inline]
    pub(crate) fn expects_gaps(&self) -> bool {
        self.expects_gaps.load(Ordering::Relaxed)
    }

    /// Whether a gap must be reported before the next message.
    pub(crate) fn has_gap(&self) -> bool {
        self.has_gap.load(Ordering::Acquire)
    }

    /// As [`has_gap`](Self::has_gap), for a caller that reports it.
    pub(crate) fn take_gap(&self) -> bool {
        self.has_gap() && self.has_gap.swap(false, Ordering::AcqRel)
    }

    /// Returns whether a copy was taken since the last call that does not directly follow another in its lane. Only in
    /// front of such a copy can earlier broadcasts of its sender be missing.
    pub(crate) fn take_restart(&self) -> bool {
        self.has_restart.load(Ordering::Relaxed) && self.has_restart.swap(false, Ordering::Relaxed)
    }

    /// Returns the number of missed broadcasts that the application has not been told of.
    pub(crate) fn take_missed(&self) -> u64 {
        let mut streams = self.streams.lock();
        let mut missed = std::mem::take(&mut streams.missed_of_forgotten);
        for (_, position) in streams.positions.iter_mut() {
            missed = missed.saturating_add(std::mem::take(&mut position.missed));
        }
        missed
    }

    // ---- what the receiver takes ----

    /// Counts a copy without a mark.
    pub(crate) fn on_next(&self, lane: AccountId) {
        let Streams { lanes, positions, holes, .. } = &mut *self.streams.lock();
        if let Some(position) = lanes.get(&lane).and_then(|stream| positions.get_mut(stream)) {
            holes.on_copy(&mut position.holes, true);
            position.after_last_copy = position.after_last_copy.saturating_add(1);
            position.next = position.next.max(position.after_last_copy);
        }
    }

    /// Looks for a gap in front of a copy that the receiver is about to take.
    pub(crate) fn look_ahead(&self, lane: AccountId, from: NodeId, mark: CopyMark) {
        self.change(|streams| {
            if streams.reported != Gaps::None {
                streams.reach(lane, from, mark);
            }
        });
    }

    /// Counts a copy with a mark, and returns how many broadcasts were missed before it. `None` if it is a retained one
    /// and must not be delivered, because the receiver has had that broadcast or a newer one.
    pub(crate) fn on_marked(&self, lane: AccountId, from: NodeId, mark: CopyMark) -> Option<u64> {
        self.change(|streams| {
            if !streams.is_next_in_lane(lane, mark) {
                self.has_restart.store(true, Ordering::Relaxed);
            }
            streams.on_marked(lane, from, mark)
        })
    }

    // ---- what the inbox learns ----

    /// Handles the next broadcast that a lane can have. The receiver has taken all earlier copies of that lane.
    pub(super) fn on_told(&self, lane: AccountId, stream: Stream, next: NextBroadcast) {
        self.change(|streams| {
            streams.add_lane(lane, stream, next);
            if let Some(position) = streams.position_of(lane)
                && next.number > position.told.number
            {
                position.told = next;
            }
            streams.apply_told(stream);

            // The gap of a hole may wait for earlier lanes. It must still come before the first copy of this one.
            let may_have_hole = streams.was_unlisted || streams.has_several_lanes(stream);
            if may_have_hole && next != NextBroadcast::FIRST && streams.reported == Gaps::Holes {
                self.expects_gaps.store(true, Ordering::Relaxed);
            }
        });
    }

    /// Forgets a lane whose messages are all taken.
    pub(super) fn on_lane_removed(&self, lane: AccountId, end: StreamEnd) {
        self.change(|streams| {
            streams.found_gap = end.is_lost;
            streams.remove_lane(lane, end.may_resume);
        });
    }

    /// Records that the view has lost the receiver. Call this before it is added again.
    pub(crate) fn on_unlisted(&self) {
        self.change(|streams| {
            streams.was_unlisted = true;
            streams.holes.on_unlisted();
        });
    }

    /// Records that the view has the receiver again. Senders had no lane to it meanwhile, so no count shows that gap.
    pub(super) fn on_listed_again(&self) {
        self.change(|streams| {
            streams.found_gap = true;
            streams.holes.on_listed_again();
        });
    }

    /// Whether the receiver is back in the view, and a gap may wait for [`on_caught_up`](Self::on_caught_up).
    pub(super) fn is_returning(&self) -> bool {
        self.streams.lock().holes.is_returning()
    }

    /// Records that the receiver has taken all that was sent to it before the view lost it.
    pub(super) fn on_caught_up(&self) {
        self.change(|streams| streams.holes.on_caught_up());
    }

    fn change<R>(&self, change: impl FnOnce(&mut Streams) -> R) -> R {
        let mut streams = self.streams.lock();
        let result = change(&mut streams);
        if streams.take_gap() {
            self.expects_gaps.store(true, Ordering::Relaxed);
            self.has_gap.store(true, Ordering::Release);
        }
        result
    }
}

impl Streams {
    /// Returns whether a gap was found that the receiver reports.
    fn take_gap(&mut self) -> bool {
        let found_gap = std::mem::take(&mut self.found_gap);
        let found_hole = self.holes.take_gap();
        match self.reported {
            Gaps::None => false,
            Gaps::Holes => found_hole,
            Gaps::All => found_gap,
        }
    }

    fn has_several_lanes(&self, stream: Stream) -> bool {
        self.positions.get(&stream).is_some_and(|position| position.lanes > 1)
    }

    /// Whether a copy directly follows the last one of its lane.
    fn is_next_in_lane(&mut self, lane: AccountId, mark: CopyMark) -> bool {
        self.position_of(lane).is_some_and(|position| {
            position.last_lane == Some(lane) && position.after_last_copy == mark.number
        })
    }

    fn position_of(&mut self, lane: AccountId) -> Option<&mut Position> {
        self.positions.get_mut(self.lanes.get(&lane)?)
    }

    /// Records the stream of a lane, unless it has one. A stream that is new begins with `first`, because the
    /// earlier broadcasts were not for this receiver.
    fn add_lane(&mut self, lane: AccountId, stream: Stream, first: NextBroadcast) {
        if self.lanes.contains_key(&lane) {
            return;
        }
        self.lanes.insert(lane, stream);
        self.holes.on_new_lane();

        let Some(position) = self.positions.get_mut(&stream) else {
            let mut position = Position { next: first.number, lanes: 1, ..Position::default() };

            // The stream may have begun while the view lacked the receiver.
            let before = first.number.saturating_sub(NextBroadcast::FIRST.number);
            self.found_gap |= self.was_unlisted && before > 0;
            if self.was_unlisted && before > first.retained_before {
                self.holes.on_hole(&mut position.holes);
            }

            self.positions.insert(stream, position);
            return;
        };
        position.lanes += 1;
        self.interrupted.retain(|other| *other != stream);
    }

    /// Advances the stream of a lane to just before a copy.
    fn reach(&mut self, lane: AccountId, from: NodeId, mark: CopyMark) {
        // A stream that begins with a late copy had that broadcast before it knew this receiver.
        let first = if mark.is_late { mark.following() } else { mark.place() };
        self.add_lane(lane, (from, mark.stream), first);

        let Some(&stream) = self.lanes.get(&lane) else {
            return;
        };
        self.skip_to(stream, mark.place());
        if let Some(position) = self.positions.get_mut(&stream) {
            self.holes.before_copy(&mut position.holes);
        }
    }

    /// Advances a stream to `next`, and counts the broadcasts in between as missed.
    fn skip_to(&mut self, stream: Stream, next: NextBroadcast) {
        let Some(position) = self.positions.get_mut(&stream) else {
            return;
        };
        let missed = next.number.saturating_sub(position.next);
        position.missed = position.missed.saturating_add(missed);
        position.next += missed;

        self.found_gap |= missed > 0;
        if missed > next.retained_before {
            self.holes.on_hole(&mut position.holes);
        }
    }

    /// See [`MissedBroadcasts::on_marked`].
    fn on_marked(&mut self, lane: AccountId, from: NodeId, mark: CopyMark) -> Option<u64> {
        self.reach(lane, from, mark);
        let CopyMark { number, time, is_late, .. } = mark;
        let is_outdated = time.is_some_and(|time| time <= self.newest);
        let position = self.positions.get_mut(self.lanes.get(&lane)?)?;

        let is_duplicate = number < position.after_last_copy;
        let was_counted = number < position.next;
        position.last_lane = Some(lane);
        position.after_last_copy = number.saturating_add(1);
        position.next = position.next.max(position.after_last_copy);
        if is_late && (is_duplicate || is_outdated) {
            // The receiver has missed this broadcast, and now never gets it.
            if !was_counted {
                position.missed = position.missed.saturating_add(1);
                self.found_gap = true;
            }
            return None;
        }

        self.holes.on_copy(&mut position.holes, time.is_none());

        // A retained broadcast can come after the sender has told a higher number.
        position.missed = position.missed.saturating_sub(was_counted.into());
        let missed = std::mem::take(&mut position.missed);
        self.newest = self.newest.max(time.unwrap_or_default());
        Some(missed)
    }

    /// Advances a stream to the number that its sender has told, unless an earlier lane may still have copies.
    fn apply_told(&mut self, stream: Stream) {
        if let Some(position) = self.positions.get(&stream)
            && position.lanes <= 1
        {
            self.skip_to(stream, position.told);
        }
    }

    fn remove_lane(&mut self, lane: AccountId, may_resume: bool) {
        let Some(stream) = self.lanes.remove(&lane) else {
            return;
        };
        let Some(position) = self.positions.get_mut(&stream) else {
            return;
        };
        position.lanes -= 1;
        let has_lanes = position.lanes > 0;
        self.apply_told(stream);
        if has_lanes {
            return;
        }

        if !may_resume {
            return self.forget(stream);
        }
        self.interrupted.push_back(stream);
        if self.interrupted.len() > MAX_INTERRUPTED
            && let Some(oldest) = self.interrupted.pop_front()
        {
            self.forget(oldest);
        }
    }

    fn forget(&mut self, stream: Stream) {
        if let Some(position) = self.positions.remove(&stream) {
            self.missed_of_forgotten = self.missed_of_forgotten.saturating_add(position.missed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);

    fn mark(stream: u64, number: u64) -> CopyMark {
        CopyMark { stream, number, retained_before: 0, time: None, is_late: false }
    }

    fn at(number: u64) -> NextBroadcast {
        NextBroadcast { number, retained_before: 0 }
    }

    #[test]
    fn what_is_missing_within_a_lane_and_between_lanes_is_counted() {
        let copies = MissedBroadcasts::default();
        assert_eq!(copies.on_marked(1, NODE, mark(7, 100)), Some(0));
        (0..4).for_each(|_| copies.on_next(1));
        assert_eq!(copies.on_marked(1, NODE, mark(7, 107)), Some(2));
        copies.on_next(1);

        // Another lane from the same router, and one from another.
        assert_eq!(copies.on_marked(2, NODE, mark(7, 112)), Some(3));
        assert_eq!(copies.on_marked(3, NODE, mark(8, 500)), Some(0));
    }

    #[test]
    fn only_the_first_copy_of_a_lane_and_one_behind_a_hole_are_restarts() {
        let copies = MissedBroadcasts::default();
        for (lane, number, is_restart) in
            [(1, 1, true), (1, 2, false), (1, 4, true), (2, 5, true), (2, 6, false)]
        {
            copies.on_marked(lane, NODE, mark(7, number));
            assert_eq!(copies.take_restart(), is_restart, "{number}");
        }
    }

    #[test]
    fn the_number_that_a_new_lane_tells_waits_for_the_copies_of_the_old_one() {
        let copies = MissedBroadcasts::default();
        copies.on_told(1, (NODE, 7), at(1));
        copies.on_told(2, (NODE, 7), at(10));
        assert_eq!(copies.on_marked(1, NODE, mark(7, 1)), Some(0));
        copies.on_next(1);
        assert_eq!(copies.take_missed(), 0);

        copies.on_lane_removed(1, StreamEnd::default());
        assert_eq!(copies.take_missed(), 7);
    }

    #[test]
    fn a_kept_broadcast_is_left_out_if_the_receiver_has_had_it_or_a_newer_one() {
        let late = |stream, number, time| CopyMark {
            time: Some(time),
            is_late: true,
            ..mark(stream, number)
        };
        let copies = MissedBroadcasts::default();
        copies.on_told(1, (NODE, 7), at(6));
        assert_eq!(copies.on_marked(1, NODE, late(7, 5, 50)), Some(0));
        assert_eq!(copies.on_marked(2, NODE, late(7, 5, 50)), None);
        assert_eq!(copies.on_marked(3, NODE, late(8, 9, 40)), None);
        assert_eq!(copies.on_marked(4, NODE, late(9, 1, 60)), Some(0));

        // The next one of a stream whose last was left out.
        let next = CopyMark { is_late: false, ..late(8, 10, 70) };
        assert_eq!(copies.on_marked(3, NODE, next), Some(0));
    }

    #[test]
    fn a_missed_kept_broadcast_counts_if_a_newer_one_of_another_sender_has_outdated_it() {
        let kept = |stream, number, time| CopyMark { time: Some(time), ..mark(stream, number) };
        let copies = MissedBroadcasts::default();
        copies.report(Gaps::All);
        assert_eq!(copies.on_marked(1, NODE, kept(7, 1, 10)), Some(0));
        assert_eq!(copies.on_marked(2, NODE, kept(8, 1, 30)), Some(0));

        let outdated = CopyMark { is_late: true, ..kept(7, 2, 20) };
        assert_eq!(copies.on_marked(1, NODE, outdated), None);
        assert!(copies.take_gap());
        assert_eq!(copies.on_marked(1, NODE, kept(7, 3, 40)), Some(1));

        // The same holds for the first broadcast that was meant for this receiver.
        copies.on_told(3, (NODE, 9), at(5));
        let outdated = CopyMark { is_late: true, ..kept(9, 5, 35) };
        assert_eq!(copies.on_marked(3, NODE, outdated), None);
        assert_eq!(copies.take_missed(), 1);
    }

    #[test]
    fn a_plain_receiver_has_a_gap_only_if_it_has_missed_more_than_retained_broadcasts() {
        for (retained_before, has_gap) in [(0, true), (2, true), (3, false), (4, false)] {
            let told = MissedBroadcasts::default();
            told.on_told(1, (NODE, 7), at(2));
            told.on_told(1, (NODE, 7), NextBroadcast { number: 5, retained_before });
            assert_eq!(told.take_gap(), has_gap, "{retained_before}");

            let marked = MissedBroadcasts::default();
            marked.on_told(1, (NODE, 7), at(2));
            marked.look_ahead(1, NODE, CopyMark { retained_before, ..mark(7, 5) });
            assert_eq!(marked.take_gap(), has_gap, "{retained_before}");
        }
    }

    #[test]
    fn streams_that_have_ended_are_forgotten_and_interrupted_ones_have_a_bound() {
        for (may_resume, kept) in [(false, 0), (true, MAX_INTERRUPTED)] {
            let copies = MissedBroadcasts::default();
            for lane in 0..2 * MAX_INTERRUPTED as u64 {
                copies.on_marked(lane, NODE, mark(2 * lane, u64::MAX));
                copies.on_marked(lane, NODE, mark(2 * lane + 1, 0));
                copies.on_lane_removed(lane, StreamEnd { is_lost: false, may_resume });
            }

            let streams = copies.streams.lock();
            assert_eq!((streams.lanes.len(), streams.positions.len()), (0, kept));
        }
    }
}
