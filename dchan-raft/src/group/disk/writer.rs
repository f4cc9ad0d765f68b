//! Appends records to the log. After an error, the writer must not be used again.

use std::{collections::VecDeque, io, sync::Arc};

use dchan_core::internal::fs::File;

use super::{
    DataFile, Disk, Kind,
    failure::in_file,
    record::{self, Meta, Record, Slot},
    scan::Scan,
    watermark::{Mark, Watermark},
};
use crate::group::{
    clock::Reading,
    types::{Entry, GroupId, LogId, MemberId, Vote},
};

/// The most zeros that are written ahead of the records. An fsync within them need not update the file's metadata.
const MAX_ZEROS: u64 = 256 << 10;

/// The end of the log.
pub(crate) struct LogWriter {
    disk: Arc<Disk>,
    /// This has the latest vote, which the file may lack.
    meta: Meta,
    /// The segments before the tail.
    sealed: VecDeque<Arc<DataFile>>,
    tail: Arc<DataFile>,
    handle: File,
    /// The length of the tail's file, including the zeros.
    allocated: u64,
    /// The records that have not been written to the tail yet.
    buffer: Vec<u8>,
    pub(crate) mark: Arc<Watermark>,
}

impl LogWriter {
    /// Creates an empty log in an empty directory.
    pub(crate) fn create(
        disk: &Arc<Disk>,
        group: GroupId,
        member: MemberId,
        clocks: Reading,
    ) -> io::Result<Self> {
        let (tail, handle) = disk.create(Kind::Segment)?;
        disk.fsync.file(&handle)?;
        let mark = Mark { sequence: 0, end: (tail.number, 0), clocks };
        let mark = Arc::new(Watermark::open(&disk.path, mark, disk.fsync)?);
        let meta = Meta { group, member, vote: None, purged: None, first: tail.number };
        meta.write(disk)?;
        let (disk, sealed, buffer) = (disk.clone(), VecDeque::new(), Vec::new());
        Ok(Self { disk, meta, sealed, tail, handle, allocated: 0, buffer, mark })
    }

    /// Continues a log that is not damaged. Cuts off a torn end, and fsyncs the rest.
    pub(crate) fn resume(disk: &Arc<Disk>, scan: &Scan) -> io::Result<Self> {
        let (tail, end) = (disk.file(scan.end.0)?, u64::from(scan.end.1));
        let handle = File::open(&disk.path_of(&tail), false)?;
        // After a failed fsync, the cache of the system can show bytes that it will never write.
        let marked = if scan.mark.end.0 == tail.number {
            scan.mark.end.1.into()
        } else {
            0
        };
        handle.write_at(&disk.read(&tail, marked, (end - marked) as usize)?, marked)?;
        handle.set_len(end)?;
        disk.fsync.file(&handle)?;
        tail.set_size(end);
        let sealed = scan.segments.iter().filter(|file| file.number != tail.number);
        let sealed: VecDeque<_> = sealed.cloned().collect();
        if let Some(previous) = sealed.back() {
            disk.fsync.file(&File::open(&disk.path_of(previous), false)?)?;
        }
        // A killed process may have left a rename that is not durable yet.
        disk.fsync.dir(&disk.path)?;
        let mark = Mark { end: scan.end, ..scan.mark };
        let mark = Arc::new(Watermark::open(&disk.path, mark, disk.fsync)?);
        let (disk, meta) = (disk.clone(), scan.meta.clone());
        Ok(Self { disk, meta, sealed, tail, handle, allocated: end, buffer: Vec::new(), mark })
    }

    pub(crate) fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Returns the segments of the log, oldest first.
    pub(crate) fn segments(&self) -> Vec<Arc<DataFile>> {
        self.sealed.iter().chain([&self.tail]).cloned().collect()
    }

    /// Adds an entry. Like all records, it is durable after the next [`flush`](Self::flush).
    pub(crate) fn append(&mut self, entry: &Entry) -> io::Result<Slot> {
        if self.end() >= self.disk.segment {
            self.roll()?;
        }
        let at = self.end() as u32;
        self.add(&Record::Entry(entry))?;
        Ok(Slot { id: entry.log_id, file: self.tail.clone(), at, len: self.end() as u32 - at })
    }

    pub(crate) fn vote(&mut self, vote: Vote) -> io::Result<()> {
        self.meta.vote = Some(vote);
        self.add(&Record::Vote(vote))
    }

    /// Voids the entries from an index on.
    pub(crate) fn truncate(&mut self, from: u64) -> io::Result<()> {
        self.add(&Record::Truncate(from))
    }

    /// Writes and fsyncs the records that were added.
    pub(crate) fn flush(&mut self, clocks: Reading) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let end = self.end();
        let zeros = MAX_ZEROS.min(self.disk.segment / 16);
        let is_small = self.buffer.len() as u64 <= zeros / 8;
        if end > self.allocated && is_small && self.disk.fsync.0 && !self.disk.lacks_room() {
            self.buffer.resize(self.buffer.len() + zeros as usize, 0);
        }
        self.write_buffer(end)?;
        self.mark.advance((self.tail.number, end as u32), clocks)
    }

    /// Continues the log in a new segment.
    pub(crate) fn roll(&mut self) -> io::Result<()> {
        let (next, handle) = self.disk.create(Kind::Segment)?;
        self.disk.fsync.file(&handle)?;
        self.disk.fsync.dir(&self.disk.path)?;
        self.add(&Record::Next(next.number))?;
        let end = self.end();
        if self.allocated > end {
            self.handle.set_len(end)?;
        }
        // The record may be on the disk after a failure too, so the file that it names must stay.
        self.write_buffer(end).inspect_err(|error| self.disk.fail(error))?;
        self.sealed.push_back(std::mem::replace(&mut self.tail, next));
        (self.handle, self.allocated) = (handle, 0);
        Ok(())
    }

    /// Purges the entries up to `purged`, and releases the segments before that of `first_kept`, which is the entry
    /// after it. All records must have been flushed.
    pub(crate) fn purge(
        &mut self,
        purged: Option<LogId>,
        first_kept: Option<&Slot>,
    ) -> io::Result<()> {
        let first = first_kept.map_or(self.tail.number, |slot| slot.file.number);
        if (purged, first) != (self.meta.purged, self.meta.first) {
            (self.meta.purged, self.meta.first) = (purged, first);
            self.meta.write(&self.disk)?;
            self.sealed.retain(|file| file.number >= first);
        }
        Ok(())
    }

    /// Moves the copy to another epoch. All records must have been flushed.
    pub(crate) fn set_epoch(&mut self, epoch: u32) -> io::Result<()> {
        self.meta.group.epoch = epoch;
        self.meta.write(&self.disk)
    }

    /// Returns the offset in the tail at which the next record begins.
    pub(crate) fn end(&self) -> u64 {
        self.tail.size() + self.buffer.len() as u64
    }

    fn add(&mut self, record: &Record<&Entry>) -> io::Result<()> {
        record::encode(record, self.tail.number, self.end() as u32, &mut self.buffer)
    }

    /// Writes and fsyncs the buffer, whose records end at the offset `end`.
    fn write_buffer(&mut self, end: u64) -> io::Result<()> {
        let (at, buffer) = (self.tail.size(), std::mem::take(&mut self.buffer));
        let written = self.handle.write_at(&buffer, at);
        let synced = written.and_then(|()| self.disk.fsync.file(&self.handle));
        synced.map_err(|error| in_file(&self.tail.name())(error))?;
        let allocated = self.allocated.max(at + buffer.len() as u64);
        self.disk.on_written(allocated - self.allocated);
        self.allocated = allocated;
        self.tail.set_size(end);
        Ok(())
    }
}
