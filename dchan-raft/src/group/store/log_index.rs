//! What is known of the log without reading it: where its entries are, and the latest entries themselves.
//!
//! An entry is in `recent` from the moment that it is appended. Once it is fsynced, it gets its *slot*, which says
//! where its record is in the log's files, the *segments*. So the two lists overlap: the oldest entries have only a
//! slot, and the newest ones are only in memory.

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

/// The memory for all entries, in bytes, beyond which an append waits for the disk.
const MAX_UNFLUSHED: usize = 16 * MAX_RECENT;

/// Estimates of the memory that an entry and each of its payloads take besides their bytes.
const ENTRY_OVERHEAD: usize = 128;
const PAYLOAD_OVERHEAD: usize = 64;

/// How many of the last items a search looks at before it bisects.
const LINEAR_SEARCH_LEN: usize = 4;

#[derive(Default)]
pub(super) struct LogIndex {
    pub(super) vote: Option<Vote>,
    /// The last purged entry. The disk may not know of it yet.
    pub(super) purged: Option<LogId>,
    /// The entries that are fsynced, after those that are purged on the disk. Only the writer changes these.
    pub(super) slots: VecDeque<Slot>,
    pub(super) segments: Vec<Arc<DataFile>>,
    /// The checksums of the first entries of each recent term. They include the purged entries, and those that are not
    /// fsynced yet.
    pub(super) lineage: Lineage,
    /// The last entries, including all that are not fsynced yet.
    recent: VecDeque<Entry>,
    recent_bytes: usize,
}

impl LogIndex {
    /// Returns the id of the last entry, which may be purged.
    pub(super) fn last(&self) -> Option<LogId> {
        let last_recent = self.recent.back().map(|entry| entry.log_id);
        let last_flushed = self.slots.back().map(|slot| slot.id);

        match last_recent.or(last_flushed) {
            Some(last) if last.index >= self.purged.next_index() => Some(last),
            // The slots of purged entries stay until the purge is on the disk, and a snapshot can purge beyond them.
            _ => self.purged,
        }
    }

    pub(super) fn push(&mut self, entry: Entry) -> io::Result<()> {
        self.lineage.push(entry.log_id, || Ok(&entry))?;
        self.recent_bytes += memory_of(&entry);
        self.recent.push_back(entry);
        Ok(())
    }

    /// Returns whether entries arrive much faster than the disk takes them.
    pub(super) fn is_congested(&self) -> bool {
        self.recent_bytes > MAX_UNFLUSHED
    }

    /// Adds the slots of fsynced entries, and frees the memory of older ones.
    pub(super) fn on_flushed(&mut self, slots: Vec<Slot>) {
        self.slots.extend(slots);
        let first_unflushed = self.slots.back().map(|slot| slot.id).next_index();

        // The last flushed entry stays in memory however large it is, as it is about to be applied and replicated.
        while self.recent_bytes > MAX_RECENT
            && let Some(oldest) = self.recent.front()
            && oldest.log_id.index + 1 < first_unflushed
        {
            self.recent_bytes -= memory_of(oldest);
            self.recent.pop_front();
        }
    }

    /// Removes the entries from an index on.
    pub(super) fn truncate(&mut self, from: u64) {
        self.slots.truncate(self.slot_position(from));
        let void = self.recent.drain(self.recent_position(from)..);
        self.recent_bytes -= void.map(|entry| memory_of(&entry)).sum::<usize>();
        self.lineage.truncate(self.last());
    }

    /// Hides the entries up to `upto` from readers. Their slots stay until the writer has made the purge durable.
    pub(super) fn purge(&mut self, upto: LogId) {
        self.purged = Some(upto);
        let gone = self.recent.drain(..self.recent_position(upto.index + 1));
        self.recent_bytes -= gone.map(|entry| memory_of(&entry)).sum::<usize>();
    }

    /// Returns the number of slots before the entry `index`.
    pub(super) fn slot_position(&self, index: u64) -> usize {
        position(&self.slots, |slot| slot.id.index < index)
    }

    /// Returns the index of the first fsynced entry in this segment or a later one, or else that of the next entry.
    pub(super) fn first_index_from(&self, segment: u32) -> u64 {
        let earlier = self.slots.partition_point(|slot| slot.file.number < segment);
        match self.slots.get(earlier) {
            Some(slot) => slot.id.index,
            None => self.last().next_index(),
        }
    }

    /// Returns the number of entries in memory before the entry `index`.
    fn recent_position(&self, index: u64) -> usize {
        position(&self.recent, |entry| entry.log_id.index < index)
    }

    /// Returns the first entries of a range: those that must be read, and then those in memory. Together they take at
    /// most `max_bytes`, but the first entry is returned whatever its size.
    pub(super) fn select(&self, range: Range<u64>, max_bytes: usize) -> (Vec<Slot>, Vec<Entry>) {
        let start = range.start.max(self.purged.next_index());
        // Only the entries before this index are read from the disk. If none is in memory, that is all of them.
        let first_recent = self.recent.front().map_or(u64::MAX, |entry| entry.log_id.index);
        let mut bytes = 0usize;

        let mut to_read = Vec::new();
        for slot in self.slots.range(self.slot_position(start)..) {
            if slot.id.index >= range.end.min(first_recent) {
                break;
            }
            bytes = bytes.saturating_add(slot.len as usize);
            if bytes > max_bytes && !to_read.is_empty() {
                return (to_read, Vec::new());
            }
            to_read.push(slot.clone());
        }

        let mut in_memory = Vec::new();
        for entry in self.recent.range(self.recent_position(start)..) {
            if entry.log_id.index >= range.end {
                break;
            }
            bytes = bytes.saturating_add(size_of_entry(entry));
            let is_first = to_read.is_empty() && in_memory.is_empty();
            if bytes > max_bytes && !is_first {
                break;
            }
            in_memory.push(entry.clone());
        }

        (to_read, in_memory)
    }
}

/// Like `partition_point`, but looks at the last items first, as nearly all searches are for those.
fn position<T>(items: &VecDeque<T>, is_before: impl Fn(&T) -> bool) -> usize {
    match items.iter().rev().take(LINEAR_SEARCH_LEN).position(&is_before) {
        Some(later) => items.len() - later,
        None => items.partition_point(is_before),
    }
}

fn memory_of(entry: &Entry) -> usize {
    let payloads = batch_of(entry).map_or(0, |batch| batch.payloads.len());
    ENTRY_OVERHEAD + size_of_entry(entry) + PAYLOAD_OVERHEAD * payloads
}
