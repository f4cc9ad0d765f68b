//! Detects missed and duplicate broadcasts from their sequence numbers (protocol rule 40).
//!
//! A *copy* is the message that a broadcast puts into one lane. A *stream* is the sequence of broadcasts of one node on
//! one channel. Some copies have a *mark* with their stream and their number. Any other copy follows the previous one
//! in its lane.
//!
//! A *retained* broadcast is the last one of a sender with `keep_last`. It is sent again, as a *late* copy, to each
//! receiver that is new or has missed it.

use std::collections::BTreeMap;

use super::{RawReceiver, Receiver};
use crate::{
    NodeId,
    channel::decode::Item,
    inbox::{MAX_STREAMS, Stream},
    lane::{AccountId, CopyMark},
};

/// Tracks which broadcasts a receiver has received.
#[derive(Debug, Default)]
pub(super) struct BroadcastTracker {
    /// The stream of each lane. Beyond [`MAX_STREAMS`] entries, the oldest lanes are forgotten. They come first,
    /// because the ids of accounts increase.
    lanes: BTreeMap<AccountId, Stream>,
    /// The number of the next broadcast of each stream.
    next: BTreeMap<Stream, u64>,
    /// The send time of the newest retained broadcast that was received, in microseconds since the Unix epoch. 0 before
    /// the first one.
    newest: u64,
    /// The number of missed broadcasts that have not been reported to the application yet.
    missed: u64,
}

impl BroadcastTracker {
    /// Counts a copy that follows the last one of its lane.
    fn on_next(&mut self, lane: AccountId) {
        if let Some(stream) = self.lanes.get(&lane)
            && let Some(next) = self.next.get_mut(stream)
        {
            *next += 1;
        }
    }

    /// Advances a stream to the number `next`, and counts the broadcasts in the gap as missed.
    fn skip_to(&mut self, stream: Stream, next: u64) {
        // Broadcasts before the first one that the receiver gets do not count as missed.
        let Some(expected) = self.next.get_mut(&stream) else {
            return;
        };

        let gap = next.saturating_sub(*expected);
        self.missed = self.missed.saturating_add(gap);
        *expected = next.max(*expected);
    }

    /// Counts a copy that has a mark, and returns whether to deliver it. A retained broadcast for new receivers is not
    /// delivered if this receiver already got that broadcast or a newer one.
    fn on_marked(&mut self, lane: AccountId, from: NodeId, mark: CopyMark) -> bool {
        let CopyMark { stream, number, time, is_late } = mark;
        let stream = (from, stream);

        // A well-behaved peer never changes the stream of a lane. One that does must not make `next` grow.
        let previous = self.lanes.insert(lane, stream);
        if let Some(previous) = previous
            && previous != stream
        {
            self.next.remove(&previous);
        }

        // Only a late copy, which repeats a retained broadcast, can be a duplicate or out of date.
        let is_duplicate = self.next.get(&stream).is_some_and(|next| number < *next);
        let is_outdated = time.is_some_and(|time| time <= self.newest);
        let is_stale = is_late && (is_duplicate || is_outdated);

        let next = number.saturating_add(1);
        if is_stale {
            self.skip_to(stream, next);
            self.next.entry(stream).or_insert(next);
        } else {
            self.skip_to(stream, number);
            self.next.insert(stream, next);
            self.newest = self.newest.max(time.unwrap_or_default());
        }

        if self.lanes.len() > MAX_STREAMS {
            self.forget_oldest_lane();
        }
        !is_stale
    }

    /// Forgets the oldest lane, and also its stream unless another lane has that.
    fn forget_oldest_lane(&mut self) {
        let Some((_, stream)) = self.lanes.pop_first() else {
            return;
        };
        if !self.lanes.values().any(|other| *other == stream) {
            self.next.remove(&stream);
        }
    }
}

impl<T: Send + 'static> Receiver<T> {
    /// Returns the number of [missed](crate::Delivery::missed) broadcasts that neither this method nor
    /// [`recv_delivery`](Self::recv_delivery) has reported yet.
    ///
    /// Broadcasts missed after the last received message are included once the sending node learns that this receiver
    /// has taken all of its messages. That takes one round trip plus up to one heartbeat (250 ms).
    pub fn take_missed(&mut self) -> u64 {
        self.raw.take_missed()
    }
}

impl RawReceiver {
    /// See [`Receiver::take_missed`].
    fn take_missed(&mut self) -> u64 {
        // No copy reveals a gap after the last one, so the sending node sends a notice for that.
        if let Some(copies) = &mut self.copies {
            for (stream, next) in self.inbox.missed.take() {
                copies.skip_to(stream, next);
            }
        }

        self.take_missed_before()
    }

    /// Like [`take_missed`](Receiver::take_missed), but excludes broadcasts missed after the last received message.
    pub(super) fn take_missed_before(&mut self) -> u64 {
        match &mut self.copies {
            Some(copies) => std::mem::take(&mut copies.missed),
            None => 0,
        }
    }

    /// Counts a copy without metadata, which follows the last one of its lane.
    #[cold]
    pub(super) fn count_copy(&mut self) {
        if let (Some(copies), Some(batch)) = (&mut self.copies, &self.batch) {
            copies.on_next(batch.lane);
        }
    }

    /// Counts a message if it is a copy with metadata. Returns whether to deliver the message to the application.
    #[inline]
    pub(super) fn admit(&mut self, item: &Item) -> bool {
        match &item.meta {
            Some(meta) if item.flags.is_copy() => self.admit_copy(meta.copy),
            _ => true,
        }
    }

    /// The part of [`admit`](Self::admit) for a copy with metadata, which may have a `mark`.
    #[cold]
    fn admit_copy(&mut self, mark: Option<CopyMark>) -> bool {
        let Some(batch) = &self.batch else {
            return true;
        };

        let copies = self.copies.get_or_insert_default();
        match mark {
            Some(mark) => copies.on_marked(batch.lane, batch.from, mark),
            None => {
                copies.on_next(batch.lane);
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(stream: u64, number: u64) -> CopyMark {
        CopyMark { stream, number, time: None, is_late: false }
    }

    #[test]
    fn what_is_missing_within_a_lane_and_between_lanes_is_counted() {
        let mut copies = BroadcastTracker::default();
        assert!(copies.on_marked(1, NodeId(1), mark(7, 100)));
        (0..4).for_each(|_| copies.on_next(1));
        assert_eq!(copies.missed, 0);
        assert!(copies.on_marked(1, NodeId(1), mark(7, 107)));
        assert_eq!(copies.missed, 2);
        copies.on_next(1);
        // Another lane from the same router, and one from another.
        assert!(copies.on_marked(2, NodeId(1), mark(7, 112)));
        assert!(copies.on_marked(3, NodeId(1), mark(8, 500)));
        assert_eq!(copies.missed, 5);
    }

    #[test]
    fn a_kept_broadcast_is_left_out_if_the_receiver_has_had_it_or_a_newer_one() {
        let late =
            |stream, number, time| CopyMark { stream, number, time: Some(time), is_late: true };
        let mut copies = BroadcastTracker::default();
        assert!(copies.on_marked(1, NodeId(1), late(7, 5, 50)));
        assert!(!copies.on_marked(2, NodeId(1), late(7, 5, 50)));
        assert!(!copies.on_marked(3, NodeId(1), late(8, 9, 40)));
        assert!(copies.on_marked(4, NodeId(1), late(9, 1, 60)));
        // The next one of a stream whose last was left out.
        assert!(copies.on_marked(3, NodeId(1), CopyMark { is_late: false, ..late(8, 10, 70) }));
        assert_eq!(copies.missed, 0);
    }

    #[test]
    fn peers_cannot_make_it_grow_without_bound() {
        let mut copies = BroadcastTracker::default();
        for stream in 0..3 * MAX_STREAMS as u64 {
            copies.on_marked(stream / 2, NodeId(1), mark(stream, u64::MAX));
            copies.on_marked(stream / 2, NodeId(1), mark(stream, 0));
        }
        assert!(copies.lanes.len() <= MAX_STREAMS && copies.next.len() <= MAX_STREAMS);
    }
}
