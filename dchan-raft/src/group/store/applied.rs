//! The result of the applied entries, in memory.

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

/// The state, and what the group knows of the entries that have led to it.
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
    /// A guess at the most that they add to a checkpoint.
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
        self.header.time = self.header.time.max(batch.time);
        let (now, offsets) =
            (Duration::from_micros(self.header.time), slot.offsets(&batch.payloads));
        let first = index.next;
        let mut blobs = EntryBlobs {
            index,
            kept: Vec::with_capacity(batch.payloads.len()),
            payloads: &batch.payloads,
            file: slot.file.number,
            offsets,
        };
        let apply = AssertUnwindSafe(|| self.state.apply_any(&batch.command, now, &mut blobs));
        let applied =
            catch_unwind(apply).unwrap_or_else(|_| Err(io::Error::other("it has panicked")));
        recent.push(Kept { first, payloads: batch.payloads.clone(), indexes: blobs.kept });
        let kept = blobs.index.next - self.header.next_blob;
        self.header.next_blob = blobs.index.next;
        self.backlog.growth += batch.command.len() as u64 + kept * PLACE_LEN as u64;
        applied.map_err(|error| {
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
    file: u32,
    offsets: Vec<u32>,
}

impl Blobs for EntryBlobs<'_> {
    fn keep(&mut self, payload: usize) -> Option<u64> {
        let (bytes, at, blob) =
            (self.payloads.get(payload)?, self.offsets[payload], self.index.next);
        let (len, checksum) = (bytes.len() as u32, crc32fast::hash(bytes));
        self.index.insert(blob, Place { file: self.file, at, len, checksum });
        self.index.next += 1;
        self.kept.push(payload);
        Some(blob)
    }

    fn release(&mut self, blob: u64) {
        self.index.remove(blob);
    }

    fn size(&self, blob: u64) -> u64 {
        self.index.size(blob)
    }
}
