//! What is known of the log without reading it: where its entries are, and the latest entries themselves.

use std::{collections::VecDeque, io, ops::Range, sync::Arc};

use openraft::LogIdOptionExt;

use crate::{
    group::{
        disk::{DataFile, record::Slot},
        types::{Entry, LogId, Vote, batch_of, size_of_entry},
    },
    types::lineage::Lineage,
};

/// The memory for entries that are on the disk already, in bytes.
const MAX_RECENT: usize = 4 << 20;

#[derive(Default)]
pub(super) struct LogIndex {
    pub(super) vote: Option<Vote>,
    /// The last purged entry. The disk may not know of it yet.
    pub(super) purged: Option<LogId>,
    /// The entries that are fsynced, after those that are purged on the disk. Only the writer changes these.
    pub(super) slots: VecDeque<Slot>,
    pub(super) segments: Vec<Arc<DataFile>>,
    /// It includes the purged entries, and those that are not fsynced yet.
    pub(super) lineage: Lineage,
    /// The last entries, including all that are not fsynced yet.
    recent: VecDeque<Entry>,
    recent_bytes: usize,
}

impl LogIndex {
    pub(super) fn last(&self) -> Option<LogId> {
        let recent = self.recent.back().map(|entry| entry.log_id);
        let last = recent.or(self.slots.back().map(|slot| slot.id));
        last.filter(|last| last.index >= self.purged.next_index()).or(self.purged)
    }

    pub(super) fn push(&mut self, entry: Entry) -> io::Result<()> {
        self.lineage.push(entry.log_id, || Ok(&entry))?;
        self.recent_bytes += memory_of(&entry);
        self.recent.push_back(entry);
        Ok(())
    }

    /// Returns whether entries arrive much faster than the disk takes them.
    pub(super) fn is_congested(&self) -> bool {
        self.recent_bytes > 16 * MAX_RECENT
    }

    /// Adds the slots of fsynced entries, and frees the memory of older ones.
    pub(super) fn on_flushed(&mut self, slots: Vec<Slot>) {
        self.slots.extend(slots);
        let flushed = self.slots.back().map(|slot| slot.id).next_index();
        // The last flushed entry is about to be applied and replicated, however large it is.
        let is_old = |entry: &Entry| entry.log_id.index + 1 < flushed;
        while self.recent_bytes > MAX_RECENT && self.recent.front().is_some_and(is_old) {
            self.recent_bytes -= self.recent.pop_front().as_ref().map_or(0, memory_of);
        }
    }

    pub(super) fn truncate(&mut self, from: u64) {
        self.slots.truncate(self.slot_position(from));
        let void = self.recent.drain(self.recent_position(from)..);
        self.recent_bytes -= void.map(|entry| memory_of(&entry)).sum::<usize>();
        self.lineage.truncate(self.last());
    }

    pub(super) fn purge(&mut self, upto: LogId) {
        self.purged = Some(upto);
        let gone = self.recent.drain(..self.recent_position(upto.index + 1));
        self.recent_bytes -= gone.map(|entry| memory_of(&entry)).sum::<usize>();
    }

    /// Returns the number of slots before the entry `index`.
    pub(super) fn slot_position(&self, index: u64) -> usize {
        position(&self.slots, |slot| slot.id.index < index)
    }

    fn recent_position(&self, index: u64) -> usize {
        position(&self.recent, |entry| entry.log_id.index < index)
    }

    /// Returns the first entries of a range: those that must be read, and then those in memory. Unless it is only one
    /// entry, they have at most `max_bytes`.
    pub(super) fn select(&self, range: Range<u64>, max_bytes: usize) -> (Vec<Slot>, Vec<Entry>) {
        let start = range.start.max(self.purged.next_index());
        let first_recent = self.recent.front().map_or(u64::MAX, |entry| entry.log_id.index);
        let mut bytes = 0usize;
        let mut fits = |size: usize| {
            let is_first = bytes == 0;
            bytes = bytes.saturating_add(size);
            is_first || bytes <= max_bytes
        };
        let slots = self.slots.range(self.slot_position(start)..).take_while(|slot| {
            slot.id.index < range.end.min(first_recent) && fits(slot.len as usize)
        });
        let slots = slots.cloned().collect();
        let recent = self.recent.range(self.recent_position(start)..);
        let recent =
            recent.take_while(|entry| entry.log_id.index < range.end && fits(size_of_entry(entry)));
        (slots, recent.cloned().collect())
    }
}

/// Like `partition_point`, but looks at the last items first, as nearly all searches are for those.
fn position<T>(items: &VecDeque<T>, is_before: impl Fn(&T) -> bool) -> usize {
    match items.iter().rev().take(4).position(&is_before) {
        Some(later) => items.len() - later,
        None => items.partition_point(is_before),
    }
}

fn memory_of(entry: &Entry) -> usize {
    128 + size_of_entry(entry) + 64 * batch_of(entry).map_or(0, |batch| batch.payloads.len())
}
