//! The result of the applied entries, in memory.
//!
//! The state can keep a payload of an entry as a *blob*, to which it refers by number. The bytes stay in the log's
//! file, and the `BlobIndex` has their *place* there. An entry's *slot* says where its record is in the log.

use std::{
    any::Any,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use bytes::Bytes;
use openraft::EntryPayload;

use super::recent_blobs::{Kept, RecentBlobs};
use crate::group::{
    disk::{
        blobs::{BlobIndex, Place},
        checkpoint::{Header, PLACE_LEN},
        failure::unsupported,
        record::Slot,
    },
    state_machine::{AnyState, Blobs},
    types::{Batch, Data, Entry, StoredMembership, size_of_entry},
};

/// The state, with the header that a checkpoint of it would have.
pub(crate) struct Applied {
    pub(crate) header: Header,
    pub(crate) state: Box<dyn AnyState>,
    /// What has been applied since the last checkpoint.
    pub(crate) backlog: Backlog,
}

/// An amount of applied entries, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backlog {
    /// Their size in the log.
    pub(crate) log: u64,
    /// An estimate of the most that they add to the size of a checkpoint.
    pub(crate) growth: u64,
}

impl Applied {
    pub(crate) fn new(header: Header, state: Box<dyn AnyState>) -> Self {
        Self { header, state, backlog: Backlog::default() }
    }

    /// Applies an entry, and returns the state's output for it. An entry with a batch needs its `slot`. After an
    /// error, the state must not be stored.
    pub(crate) fn apply(
        &mut self,
        entry: &Entry,
        slot: Option<&Slot>,
        blobs: &mut BlobIndex,
        recent: &mut RecentBlobs,
    ) -> io::Result<Option<Box<dyn Any + Send>>> {
        let mut output = None;
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(members) => {
                self.header.membership = StoredMembership::new(Some(entry.log_id), members.clone());
            }
            EntryPayload::Normal(Data::Established) => self.header.is_established = true,
            EntryPayload::Normal(Data::Batch(batch)) => {
                let slot = slot.ok_or_else(|| io::Error::other("a batch is not in the log"))?;
                output = Some(self.apply_batch(batch, slot, blobs, recent)?);
            }
        }

        self.header.applied = Some(entry.log_id);
        self.backlog.log += size_of_entry(entry) as u64;
        Ok(output)
    }

    fn apply_batch(
        &mut self,
        batch: &Batch,
        slot: &Slot,
        index: &mut BlobIndex,
        recent: &mut RecentBlobs,
    ) -> io::Result<Box<dyn Any + Send>> {
        // The state is promised a time that never decreases.
        self.header.time = self.header.time.max(batch.time);
        let now = Duration::from_micros(self.header.time);

        let first_blob = index.next;
        let mut blobs = EntryBlobs {
            index,
            kept: Vec::with_capacity(batch.payloads.len()),
            payloads: &batch.payloads,
            file: slot.file.number,
            offsets: slot.offsets(&batch.payloads),
        };

        // A panic may leave the state half changed. It becomes an error, after which the state is never stored.
        let apply = AssertUnwindSafe(|| self.state.apply_any(&batch.command, now, &mut blobs));
        let output =
            catch_unwind(apply).unwrap_or_else(|_| Err(io::Error::other("it has panicked")));

        recent.push(Kept {
            first: first_blob,
            payloads: batch.payloads.clone(),
            indexes: blobs.kept,
        });
        let new_blobs = blobs.index.next - self.header.next_blob;
        self.header.next_blob = blobs.index.next;
        self.backlog.growth += batch.command.len() as u64 + new_blobs * PLACE_LEN as u64;

        // The entry is intact, so an error is no damage: this program does not understand it.
        output.map_err(|error| {
            unsupported(format!("the entry {} cannot be applied: {error}", slot.id.index))
        })
    }
}

/// The blobs, and the payloads of the entry that is being applied.
struct EntryBlobs<'a> {
    index: &'a mut BlobIndex,
    /// The indexes of the payloads that have become blobs.
    kept: Vec<usize>,
    payloads: &'a [Bytes],
    /// The number of the segment that has the entry.
    file: u32,
    /// Where each payload is in that segment.
    offsets: Vec<u32>,
}

impl Blobs for EntryBlobs<'_> {
    fn keep(&mut self, payload: usize) -> Option<u64> {
        let bytes = self.payloads.get(payload)?;

        // Nothing is written: the blob is the payload where it lies in the log.
        let place = Place {
            file: self.file,
            offset: self.offsets[payload],
            len: bytes.len() as u32,
            checksum: crc32fast::hash(bytes),
        };

        let blob = self.index.next;
        self.index.insert(blob, place);
        self.index.next += 1;
        self.kept.push(payload);
        Some(blob)
    }

    fn release(&mut self, blob: u64) {
        self.index.remove(blob);
    }

    fn release_sized(&mut self, blob: u64) -> u64 {
        self.index.remove(blob)
    }

    fn size(&self, blob: u64) -> u64 {
        self.index.size(blob)
    }
}
