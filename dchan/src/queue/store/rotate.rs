//! How the next segment begins. A large job is written there before others use it: they would have to wait for too
//! long.

use std::io;

use bytes::Bytes;

use super::{
    NewJob, Pushed, StoreError,
    clock::Now,
    error::is_full,
    index::{Place, Status},
    log::{Log, stored_delay},
    push,
    record::Record,
    segments::file_name,
    tail::Tail,
    writer::Shared,
};

/// What a new segment begins with.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum First {
    Nothing,
    NewJob,
    /// A copy of this job, whose state may have changed since.
    Copy(u128),
}

impl Shared {
    /// Writes a job to a new segment before others use that: they would have to wait for too long.
    pub(super) fn write_large(&self, job: &NewJob, now: Now) -> Result<Pushed, StoreError> {
        let number = {
            let mut log = self.log.lock();
            if let Some(known) = log.known(job)? {
                return Ok(Pushed::Known(known));
            }
            log.take_number()
        };
        let write = |next: &mut Tail| {
            let record = push::new_record(job, now, number, 0);
            push::write_large(next, &job.schema, record, self.sizes.room)
        };
        let place = self.rotate(First::NewJob, write)?;
        self.log.lock().add_large(job, now, number, place);
        self.sync()?;
        Ok(Pushed::New)
    }

    /// Copies a large job to a new segment before others use that.
    pub(super) fn move_large(&self, id: u128) -> Result<(), StoreError> {
        let reader = {
            let mut log = self.log.lock();
            let Some(place) = log.index.get(id).map(|job| job.place) else { return Ok(()) };
            log.reader(place)?
        };
        let bytes = reader.read_record()?;
        let (schema, _) = reader.parse(&bytes)?;
        let write = |next: &mut Tail| {
            let (_, record) = reader.parse(&bytes).map_err(io::Error::other)?;
            push::write_large(next, &schema, record, self.sizes.room)
        };
        let place = self.rotate(First::Copy(id), write)?;
        self.log.lock().has_moved(id, &schema, place);
        Ok(())
    }

    /// Begins the next segment, with what `write` adds: `first` says what that is. The log can be used meanwhile, but
    /// for one short sync.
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
            // So that little is left for the sync that others must wait for.
            self.sync()?;
            self.log.lock().rotate(next, first)?;
            Ok(written)
        });
        if written.is_err() {
            // It may be large. If this fails, the next start removes it.
            let _ = disk.remove(&file_name(number));
        }
        written
    }
}

impl Log {
    /// Goes on with the next segment, which has begun with that, and whose first record is on the disk.
    pub(super) fn rotate(&mut self, mut next: Tail, first: First) -> Result<(), StoreError> {
        if first == First::NewJob {
            // What is owed may be the end of an earlier job with the same id, and would follow the new one.
            self.write_owed()?;
        }
        // The new segment says how this one ends. After a loss of power, that must be true.
        self.tail.trim().map_err(StoreError::io(&self.path(self.tail.segment)))?;
        self.sync()?;
        let failed = StoreError::io(&self.path(next.segment));
        if let First::Copy(id) = first {
            self.write_state(&mut next, id).map_err(StoreError::io(&self.path(next.segment)))?;
        }
        if let Err(error) = next.follow(&mut self.tail) {
            // The disk may have taken it all the same, and this segment goes on: so the next one must not come back.
            let removed = self.disk.remove(&file_name(next.segment));
            let removed = removed.and_then(|()| self.disk.sync_names());
            removed.map_err(|error| self.fail_sync(error))?;
            return Err(failed(error));
        }
        self.segments.entry(next.segment).len = next.len;
        self.tail = next;
        Ok(())
    }

    /// Notes that a large job has a copy at this place, in what is now the last segment.
    pub(super) fn has_moved(&mut self, id: u128, schema: &Bytes, place: Place) {
        let (number, shared) = self.segments.add_schema(place.segment, schema);
        self.tail.schemas.insert(shared, number);
        self.relocate(id, 0, place);
        self.cleaning.is_unsynced = true;
    }

    /// Writes the state of a job behind a copy of it.
    fn write_state(&self, next: &mut Tail, id: u128) -> io::Result<()> {
        let id_bytes = id.to_le_bytes();
        let Some(job) = self.index.get(id) else {
            return next.append(&Record::Finished { id: id_bytes });
        };
        let (id, attempts) = (id_bytes, job.attempts);
        let details = self.index.details(job.id());
        let reason = details.and_then(|details| details.reason.as_deref()).unwrap_or_default();
        if job.status == Status::Failed {
            return next.append(&Record::Failed { id, attempts, reason });
        }
        let delay = stored_delay(details.and_then(|details| details.delay), 0);
        next.append(&Record::Retry { id, attempts, delay, reason })?;
        if job.status == Status::Running {
            next.append(&Record::Begun { id, attempts })?;
        }
        Ok(())
    }

    /// Gives back the room for outcomes if the unfinished jobs would fit in there. Returns whether it did.
    pub(super) fn give_back_room(&mut self) -> bool {
        self.segments.live() < self.sizes.room && self.tail.trim().is_ok()
    }
}
