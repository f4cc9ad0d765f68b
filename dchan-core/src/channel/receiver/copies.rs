//! Counts the copies of broadcasts as the application takes them, and reports what it has missed
//! (rule `broadcast-gaps`).

use super::{RawReceiver, Receiver};
use crate::{channel::decode::Item, lane::CopyMark};

impl<T: Send + 'static> Receiver<T> {
    /// Returns the number of [missed](crate::Delivery::missed) broadcasts that neither this method nor
    /// [`recv_delivery`](Self::recv_delivery) has reported yet.
    ///
    /// Broadcasts missed after the last received message are included once the sending node learns that this receiver
    /// has taken the earlier ones. That takes one round trip plus up to one heartbeat (250 ms).
    pub fn take_missed(&mut self) -> u64 {
        self.raw.take_missed()
    }
}

impl RawReceiver {
    /// See [`Receiver::take_missed`].
    fn take_missed(&mut self) -> u64 {
        self.take_missed_before().saturating_add(self.inbox.missed.take_missed())
    }

    /// Like [`take_missed`](Receiver::take_missed), but excludes broadcasts missed after the last received message.
    pub(super) fn take_missed_before(&mut self) -> u64 {
        std::mem::take(&mut self.missed)
    }

    /// Whether the receiver must report a gap before it takes the next message of its batch.
    #[inline]
    pub(super) fn is_gap_next(&self) -> bool {
        self.looks_ahead && self.look_for_gap()
    }

    #[inline(never)]
    fn look_for_gap(&self) -> bool {
        let missed = &self.inbox.missed;
        if let Some(batch) = &self.batch
            && let Some(mark) = batch.next_mark()
        {
            missed.look_ahead(batch.lane, batch.from, mark);
        }
        missed.has_gap()
    }

    /// Counts a copy without a mark, which follows the last one of its lane.
    #[cold]
    pub(super) fn count_copy(&mut self) {
        if let Some(batch) = &self.batch {
            self.inbox.missed.on_next(batch.lane);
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
        let (Some(batch), Some(mark)) = (&self.batch, mark) else {
            self.count_copy();
            return true;
        };

        let Some(missed) = self.inbox.missed.on_marked(batch.lane, batch.from, mark) else {
            return false;
        };
        self.missed = self.missed.saturating_add(missed);
        true
    }
}
