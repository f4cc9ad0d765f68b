//! Segment rotation.
//!
//! A large job is written to the new segment before that segment comes into use, so that the long
//! write does not block other users of the log.

use std::io;

use bytes::Bytes;

use super::{
    Insertion, NewJob, StoreError,
    clock::Now,
    error::is_full,
    index::{RecordLocation, Status},
    log::{Log, stored_delay},
    push,
    record::Record,
    segments::file_name,
    tail::Tail,
    writer::Shared,
};

/// The initial content of a new segment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum First {
    Nothing,
    NewJob,
    /// A copy of this job, whose state may have changed since.
    Copy(u128),
}

impl Shared {
    /// Writes a large job to a new segment, without holding the log's lock during the write.
    pub(super) fn write_large(&self, job: &NewJob, now: Now) -> Result<Insertion, StoreError> {
        let number = {
            let mut log = self.log.lock();
            if let Some(known) = log.known(job)? {
                return Ok(Insertion::Known(known));
            }
            log.take_number()
        };
        let write = |next: &mut Tail| {
            let record = push::new_record(job, now, number, 0);
            push::write_large(next, &job.schema, record, self.sizes.room)
        };
        let location = self.rotate(First::NewJob, write)?;
        self.log.lock().add_large(job, now, number, location);
        self.sync().map_err(StoreError::unconfirmed)?;
        Ok(Insertion::New)
    }

    /// Copies a large job to a new segment for compaction, without holding the log's lock during
    /// the write.
    pub(super) fn move_large(&self, id: u128) -> Result<(), StoreError> {
        let reader = {
            let mut log = self.log.lock();
            let Some(location) = log.job(id).map(|job| job.location) else {
                return Ok(());
            };
            log.reader(location)?
        };
        let bytes = reader.read_record()?;
        let (schema, _) = reader.parse(&bytes)?;
        let write = |next: &mut Tail| {
            let (_, record) = reader.parse(&bytes).map_err(io::Error::other)?;
            push::write_large(next, &schema, record, self.sizes.room)
        };
        let location = self.rotate(First::Copy(id), write)?;
        self.log.lock().has_moved(id, &schema, location);
        Ok(())
    }

    /// Starts the next segment. `write` adds its initial content, which `first` describes. The log
    /// stays usable meanwhile, except during one short fsync.
    pub(super) fn rotate<T>(
        &self,
        first: First,
        write: impl Fn(&mut Tail) -> io::Result<T>,
    ) -> Result<T, StoreError> {
        let (disk, number, path) = {
            let log = self.log.lock();
            let number = log.tail.segment + 1;
            (log.disk.clone(), number, log.path(number))
        };
        let begin = || disk.create(&file_name(number)).and_then(|file| Tail::begin(number, file));
        let next = begin().or_else(|error| {
            let can_retry = is_full(&error) && self.log.lock().give_back_room();
            if can_retry { begin() } else { Err(error) }
        });
        let mut next = next.map_err(StoreError::io(&path))?;
        next.file.sync().map_err(|error| self.log.lock().fail_sync(error))?;
        disk.sync_names().map_err(|error| self.log.lock().fail_open_or_sync(error))?;
        let written = write(&mut next).map_err(StoreError::io(&path)).and_then(|written| {
            let synced = next.file.sync();
            synced.map_err(|error| self.log.lock().fail_sync(error))?;
            // This leaves little data for the fsync that runs under the lock.
            self.sync()?;
            self.log.lock().rotate(next, first)?;
            Ok(written)
        });
        if written.is_err() {
            // The file may be large. If the removal fails, the next start removes it.
            let _ = disk.remove(&file_name(number));
        }
        written
    }
}

impl Log {
    /// Switches to the segment `next`, whose first record is fsynced. `first` describes its initial
    /// content.
    pub(super) fn rotate(&mut self, mut next: Tail, first: First) -> Result<(), StoreError> {
        if first == First::NewJob {
            // A buffered record may finish an earlier job with the same id, so it must not follow
            // the new job.
            self.write_owed()?;
        }
        // The new segment records the length and checksum of this one, which must still hold after
        // a power failure.
        self.tail.trim().map_err(StoreError::io(&self.path(self.tail.segment)))?;
        self.sync()?;
        let failed = StoreError::io(&self.path(next.segment));
        if let First::Copy(id) = first {
            self.write_state(&mut next, id)
                .map_err(StoreError::io(&self.path(next.segment)))?;
        }
        if let Err(error) = next.follow(&mut self.tail) {
            // The record may have reached the disk anyway. Writing continues in the current
            // segment, so the next segment must not reappear after a crash.
            let removed = self.disk.remove(&file_name(next.segment));
            let removed = removed.and_then(|()| self.disk.sync_names());
            removed.map_err(|error| self.fail_sync(error))?;
            return Err(failed(error));
        }
        self.segments.entry(next.segment).len = next.len;
        self.tail = next;
        Ok(())
    }

    /// Records that a large job was copied to this location, in what is now the last segment.
    pub(super) fn has_moved(&mut self, id: u128, schema: &Bytes, location: RecordLocation) {
        let (number, shared) = self.segments.add_schema(location.segment, schema);
        self.tail.schemas.insert(shared, number);
        self.relocate(id, 0, location);
        self.cleaning.is_unsynced = true;
    }

    /// Writes the current state of a job after its copy.
    fn write_state(&self, next: &mut Tail, id: u128) -> io::Result<()> {
        let id_bytes = id.to_le_bytes();
        let Some((job, details)) = self.job_with_details(id) else {
            return next.append(&Record::Finished { id: id_bytes });
        };
        let (id, attempts) = (id_bytes, job.attempts);
        let reason = details.reason.as_deref().unwrap_or_default();
        if job.status == Status::Failed {
            return next.append(&Record::Failed { id, attempts, reason });
        }
        let delay = stored_delay(details.delay, 0);
        next.append(&Record::Retry { id, attempts, delay, reason })?;
        if job.status == Status::Running {
            next.append(&Record::Begun { id, attempts })?;
        }
        Ok(())
    }

    /// Frees the space that is preallocated for outcomes, if all unfinished jobs would fit into it.
    /// Returns whether it did.
    pub(super) fn give_back_room(&mut self) -> bool {
        self.segments.live() < self.sizes.room && self.tail.trim().is_ok()
    }
}
