use std::{collections::HashMap, io, sync::Arc};

use bytes::Bytes;
use dchan_core::internal::environment;
use tracing::warn;

use super::{
    disk::DiskFile,
    record::{self, Record},
};
use crate::targets;

/// The last segment, to which all records are appended.
///
/// Space after the last record is preallocated with zeros. A full disk that accepts no more jobs
/// can therefore still record the attempts and outcomes of the existing jobs.
pub(super) struct Tail {
    pub(super) segment: u32,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) len: u64,
    /// The running checksum of the whole segment.
    pub(super) checksum: crc32fast::Hasher,
    /// The random salt from the segment's first record.
    pub(super) salt: [u8; 8],
    /// The fsynced length.
    synced: u64,
    /// The length when the last [`Record::Synced`] was written.
    pub(super) marked: u64,
    /// The index of each schema in this segment.
    pub(super) schemas: HashMap<Bytes, u32>,
    /// Buffered records whose write has failed. They are written before all other records.
    owed: Vec<u8>,
    /// The end of the preallocated space.
    end: u64,
    /// A write has failed part-way, so the preallocated space may contain bytes other than zeros.
    is_torn: bool,
    /// The number of failed writes. `synced_failures` is its value at the last fsync.
    pub(super) failed_writes: u64,
    synced_failures: u64,
}

impl Tail {
    /// Wraps a segment file whose content has not been read yet.
    pub(super) fn new(segment: u32, file: Arc<dyn DiskFile>) -> Self {
        Self {
            segment,
            file,
            len: 0,
            checksum: crc32fast::Hasher::new(),
            salt: [0; 8],
            synced: 0,
            marked: 0,
            schemas: HashMap::new(),
            owed: Vec::new(),
            end: 0,
            is_torn: false,
            failed_writes: 0,
            synced_failures: 0,
        }
    }

    /// Starts a segment by writing its first record. It is not linked to the previous segment yet.
    pub(super) fn begin(segment: u32, file: Arc<dyn DiskFile>) -> io::Result<Self> {
        // This removes anything that an earlier failed attempt has left.
        file.set_len(0)?;
        let mut tail = Self::new(segment, file);
        tail.salt = environment::unpredictable().to_le_bytes();
        tail.append(&Record::Segment { salt: tail.salt })?;
        Ok(tail)
    }

    /// Links this segment to the previous one, which must be fsynced, and takes over its buffered
    /// records.
    pub(super) fn follow(&mut self, previous: &mut Self) -> io::Result<()> {
        let checksum = previous.checksum.clone().finalize();
        self.append(&Record::Previous { len: previous.len, checksum })?;
        self.owed = std::mem::take(&mut previous.owed);
        Ok(())
    }

    /// Appends a [`Record::Synced`] to `records` if more has been fsynced since the last one.
    /// Returns whether it did.
    pub(super) fn append_mark(&self, records: &mut Vec<u8>) -> bool {
        let is_news = self.synced > self.marked;
        if is_news {
            record::append(records, &Record::Synced { salt: self.salt, len: self.synced });
        }
        is_news
    }

    /// Appends one record.
    pub(super) fn append(&mut self, record: &Record<'_>) -> io::Result<()> {
        let mut bytes = Vec::new();
        record::append(&mut bytes, record);
        self.write(&bytes).map(drop)
    }

    /// Appends records after all buffered ones, and returns their offset. After an error, none of
    /// them are stored.
    pub(super) fn write(&mut self, records: &[u8]) -> io::Result<u64> {
        self.write_with_room(records, 0)
    }

    /// Like [`write`](Self::write), but keeps `room` bytes preallocated after the records, and
    /// fails if it cannot.
    pub(super) fn write_with_room(&mut self, records: &[u8], room: u64) -> io::Result<u64> {
        if !self.owed.is_empty() {
            let owed = std::mem::take(&mut self.owed);
            if let Err(error) = self.write_now(&owed, room) {
                self.owed = owed;
                return Err(error);
            }
        }
        self.write_now(records, room)
    }

    /// Records a successful fsync. `len` and `failed_writes` are the values from before the fsync.
    pub(super) fn note_synced(&mut self, len: u64, failed_writes: u64) {
        (self.synced, self.synced_failures) = (len, failed_writes);
    }

    /// Records that the file is preallocated with zeros up to `end`.
    pub(super) fn keep_room(&mut self, end: u64) -> io::Result<()> {
        self.end = end;
        Ok(())
    }

    /// Appends compacted jobs into the preallocated space, ahead of the buffered records. Buffered
    /// records may concern these jobs. The copies already have the resulting state, so these
    /// records change nothing when they follow.
    pub(super) fn write_copies(&mut self, records: &[u8]) -> io::Result<u64> {
        self.write_now(records, 0)
    }

    /// Truncates the preallocated space after the last record.
    pub(super) fn trim(&mut self) -> io::Result<()> {
        self.file.set_len(self.len)?;
        (self.end, self.is_torn) = (self.len, false);
        Ok(())
    }

    /// Appends records, keeping `room` bytes preallocated. If the write fails, buffers them until
    /// the next write.
    pub(super) fn write_or_owe(&mut self, records: &[u8], room: u64) {
        if let Err(error) = self.write_with_room(records, room) {
            if self.owed.is_empty() {
                warn!(target: targets::STORE_TAIL, %error, "the disk takes no outcomes of jobs: they are written once it does");
            }
            self.owed.extend_from_slice(records);
        }
    }

    /// Returns whether there are buffered records.
    pub(super) fn owes(&self) -> bool {
        !self.owed.is_empty()
    }

    fn write_now(&mut self, records: &[u8], room: u64) -> io::Result<u64> {
        self.repair_torn()?;
        if self.failed_writes > self.synced_failures && !records.is_empty() {
            let mut first = Vec::new();
            let checksum = self.checksum.clone().finalize();
            record::append(&mut first, &Record::Follows { checksum });
            let first_len = first.len() as u64;
            first.extend_from_slice(records);
            return Ok(self.write_at_end(&first, room)? + first_len);
        }
        self.write_at_end(records, room)
    }

    fn write_at_end(&mut self, records: &[u8], room: u64) -> io::Result<u64> {
        let start = self.len;
        let len = start + records.len() as u64;
        let mut written = self.file.write_at(records, start);
        let mut end = self.end.max(len);
        if written.is_ok() && end < len + room {
            // Preallocating twice the minimum avoids doing this on every write.
            let zeros = vec![0; usize::try_from(len + 2 * room - end).unwrap_or_default()];
            written = self.file.write_at(&zeros, end);
            end = len + 2 * room;
        }
        if let Err(error) = written {
            self.is_torn = true;
            self.failed_writes += 1;
            // If this fails, the next write retries it.
            let _ = self.repair_torn();
            return Err(error);
        }
        self.checksum.update(records);
        (self.len, self.end) = (len, end);
        Ok(start)
    }

    /// Overwrites the remains of a failed write with zeros. A later, shorter write would otherwise
    /// be followed by them.
    fn repair_torn(&mut self) -> io::Result<()> {
        if self.is_torn {
            self.file.set_len(self.end)?;
            let mut at = self.len;
            while at < self.end {
                let zeros = [0; 4096];
                let size = (self.end - at).min(zeros.len() as u64);
                self.file.write_at(&zeros[..size as usize], at)?;
                at += size;
            }
            self.is_torn = false;
        }
        Ok(())
    }
}
