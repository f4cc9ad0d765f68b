//! Appends records to the log. After an error, the writer must not be used again.
//!
//! Records go to the last segment, the *tail*. To *roll* is to begin a new tail.
//!
//! Two small files go with the segments. `meta` says where the log begins, and is replaced by each purge. The *mark*
//! says how far the log is fsynced, so that a later scan can tell lost records from a torn end.

use std::{collections::VecDeque, io, sync::Arc};

use dchan_core::internal::fs::File;

use super::{
    DataFile, Disk, Kind,
    failure::in_file,
    record::{self, Meta, Record, Slot},
    scan::Scan,
    watermark::{Mark, Position, Watermark},
};
use crate::group::{
    clock::Reading,
    types::{Entry, GroupId, LogId, MemberId, Vote},
};

/// The most zeros that are written ahead of the records. An fsync within them need not update the file's metadata.
const MAX_ZEROS: u64 = 256 << 10;

/// Zeros are only written ahead if they have space for so many flushes of the present size.
const MIN_FLUSHES_IN_ZEROS: u64 = 8;

/// A buffer of up to so many bytes is used again, because a new one costs a page fault for each of its pages.
const MAX_KEPT_BUFFER: usize = 2 << 20;

/// The end of the log.
pub(crate) struct LogWriter {
    disk: Arc<Disk>,
    /// The content of the file `meta`, but with the latest vote, which the file may lack.
    meta: Meta,
    /// The segments before the tail, oldest first.
    earlier: VecDeque<Arc<DataFile>>,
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

        let mark = Mark { sequence: 0, end: Position::start_of(tail.number), clocks };
        let watermark = Watermark::open(&disk.path, mark, disk.fsync)?;

        let meta = Meta { group, member, vote: None, purged: None, first: tail.number };
        meta.write(disk)?;

        Ok(Self {
            disk: disk.clone(),
            meta,
            earlier: VecDeque::new(),
            tail,
            handle,
            allocated: 0,
            buffer: Vec::new(),
            mark: Arc::new(watermark),
        })
    }

    /// Continues a log that is not damaged. Cuts off a torn end, and fsyncs the rest.
    pub(crate) fn resume(disk: &Arc<Disk>, scan: &Scan) -> io::Result<Self> {
        let tail = disk.file(scan.end.segment)?;
        let end = u64::from(scan.end.offset);
        let handle = File::open(&disk.path_of(&tail), false)?;

        // After a failed fsync, the cache of the system can show bytes that it will never write. So all records that
        // the mark does not cover are written again. If the mark is still in an earlier segment, that is the whole
        // tail.
        let synced_end = if scan.mark.end.segment == tail.number {
            u64::from(scan.mark.end.offset)
        } else {
            0
        };
        let unsynced = disk.read(&tail, synced_end, (end - synced_end) as usize)?;
        handle.write_at(&unsynced, synced_end)?;

        handle.set_len(end)?;
        disk.fsync.file(&handle)?;
        tail.set_size(end);

        // A process that was killed during a roll may not have fsynced the record that names the tail.
        let mut earlier = scan.segments.clone();
        earlier.retain(|file| file.number != tail.number);
        if let Some(previous) = earlier.back() {
            let previous_handle = File::open(&disk.path_of(previous), false)?;
            disk.fsync.file(&previous_handle)?;
        }

        // A killed process may also have left a rename that is not durable yet.
        disk.fsync.dir(&disk.path)?;

        let mark = Mark { end: scan.end, ..scan.mark };
        let watermark = Watermark::open(&disk.path, mark, disk.fsync)?;

        Ok(Self {
            disk: disk.clone(),
            meta: scan.meta.clone(),
            earlier,
            tail,
            handle,
            allocated: end,
            buffer: Vec::new(),
            mark: Arc::new(watermark),
        })
    }

    pub(crate) fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Returns the segments of the log, oldest first.
    pub(crate) fn segments(&self) -> Vec<Arc<DataFile>> {
        self.earlier.iter().chain([&self.tail]).cloned().collect()
    }

    /// Adds an entry. Like all records, it is durable after the next [`flush`](Self::flush).
    pub(crate) fn append(&mut self, entry: &Entry) -> io::Result<Slot> {
        if self.end() >= self.disk.segment_size {
            self.roll()?;
        }

        let offset = self.end() as u32;
        self.add(&Record::Entry(entry))?;
        let len = self.end() as u32 - offset;
        Ok(Slot { id: entry.log_id, file: self.tail.clone(), offset, len })
    }

    pub(crate) fn vote(&mut self, vote: Vote) -> io::Result<()> {
        self.meta.vote = Some(vote);
        self.add(&Record::Vote(vote))
    }

    /// Voids the entries from an index on.
    pub(crate) fn truncate(&mut self, from: u64) -> io::Result<()> {
        self.add(&Record::Truncate(from))
    }

    /// Writes and fsyncs the records that were added. Then advances the mark, and stores `clocks` in it.
    pub(crate) fn flush(&mut self, clocks: Reading) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }

        // If the file has to grow anyway, it grows by some zeros too, which the next small flushes only overwrite. That
        // is of no use without fsyncs, and is left out when space is short.
        let end = self.end();
        let zeros = MAX_ZEROS.min(self.disk.segment_size / 16);
        let is_small = self.buffer.len() as u64 <= zeros / MIN_FLUSHES_IN_ZEROS;
        if end > self.allocated && is_small && self.disk.fsync.0 && !self.disk.lacks_space() {
            self.buffer.resize(self.buffer.len() + zeros as usize, 0);
        }

        self.write_buffer(end)?;
        self.mark
            .advance(Position { segment: self.tail.number, offset: end as u32 }, clocks)
    }

    /// Continues the log in a new segment.
    pub(crate) fn roll(&mut self) -> io::Result<()> {
        // The new segment must be durable before a record names it, as a missing segment is damage.
        let (next, handle) = self.disk.create(Kind::Segment)?;
        self.disk.fsync.file(&handle)?;
        self.disk.fsync.dir(&self.disk.path)?;

        self.add(&Record::Next(next.number))?;
        let end = self.end();
        if self.allocated > end {
            // No record will overwrite the remaining zeros.
            self.handle.set_len(end)?;
        }

        // The record may be on the disk after a failure too, so the file that it names must stay. Stopping the replica
        // before `next` is dropped keeps that file from being deleted.
        self.write_buffer(end).inspect_err(|error| self.disk.fail(error))?;

        let previous = std::mem::replace(&mut self.tail, next);
        self.earlier.push_back(previous);
        self.handle = handle;
        self.allocated = 0;
        Ok(())
    }

    /// Purges the entries up to `purged`, and releases the segments that have no later entry. `first_kept` is the entry
    /// after `purged`, if the log has it. All records must have been flushed.
    pub(crate) fn purge(
        &mut self,
        purged: Option<LogId>,
        first_kept: Option<&Slot>,
    ) -> io::Result<()> {
        let first = first_kept.map_or(self.tail.number, |slot| slot.file.number);
        if purged == self.meta.purged && first == self.meta.first {
            return Ok(());
        }

        self.meta.purged = purged;
        self.meta.first = first;
        self.meta.write(&self.disk)?;

        // The segments may only be deleted once the file `meta` does not need them.
        self.earlier.retain(|file| file.number >= first);
        Ok(())
    }

    /// Moves the replica to another epoch. All records must have been flushed.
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

    /// Writes and fsyncs the buffer. Its records end at the offset `end`, and zeros may follow them.
    fn write_buffer(&mut self, end: u64) -> io::Result<()> {
        let offset = self.tail.size();
        let mut buffer = std::mem::take(&mut self.buffer);
        let written = self.handle.write_at(&buffer, offset);
        let synced = written.and_then(|()| self.disk.fsync.file(&self.handle));
        synced.map_err(|error| in_file(&self.tail.name())(error))?;

        // Records that overwrite zeros take no further space.
        let allocated = self.allocated.max(offset + buffer.len() as u64);
        self.disk.on_written(allocated - self.allocated);
        self.disk.on_logged(end - offset);
        self.allocated = allocated;
        self.tail.set_size(end);

        if buffer.capacity() <= MAX_KEPT_BUFFER {
            buffer.clear();
            self.buffer = buffer;
        }
        Ok(())
    }
}
