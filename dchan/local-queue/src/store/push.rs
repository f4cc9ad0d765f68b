//! Appending new jobs to the log.

use std::{io, sync::Arc};

use super::{
    Insertion, NewJob, StoreError,
    clock::{Delay, Now},
    index::{Details, Job, RecordLocation, Status},
    log::{Log, seconds, status_after, stored_delay},
    record::{self, JobRecord, Record, StoredState},
    tail::Tail,
};

impl Log {
    /// Writes a batch of jobs. No worker gets them before [`confirm`](Self::confirm) is called.
    /// After an error, none of them are stored.
    pub(super) fn write_jobs(
        &mut self,
        jobs: &[(NewJob, Now)],
    ) -> Result<Vec<Insertion>, StoreError> {
        let (mut records, mut new, mut answers) = (Vec::new(), Vec::new(), Vec::new());
        let is_marked = self.tail.append_mark(&mut records);
        let mark_len = records.len() as u64;
        let schemas = self.tail.schemas.len();
        for (job, now) in jobs {
            if let Some(known) = self.known(job)? {
                answers.push(Insertion::Known(known));
                continue;
            }
            let schema = self.schema(&job.schema, &mut records);
            let number = self.take_number();
            let record = new_record(job, *now, number, schema);
            let location = append(&mut records, self.tail.segment, record);
            self.insert_unsynced(job, *now, number, location);
            new.push(job.id);
            answers.push(Insertion::New);
        }
        match self.tail.write_with_room(&records, self.sizes.room) {
            Ok(start) => {
                if is_marked {
                    self.tail.marked = start + mark_len;
                }
                for id in new {
                    self.set_location(id, start);
                }
                self.segments.entry(self.tail.segment).len = self.tail.len;
                Ok(answers)
            }
            Err(error) => {
                for id in new {
                    self.catalog.lock().index.remove(id);
                }
                self.forget_schemas(schemas);
                Err(StoreError::io(&self.path(self.tail.segment))(error))
            }
        }
    }

    /// Returns the id of an unfinished job that has the same id or unique key as `job`. Fails if
    /// the log accepts no more jobs.
    pub(super) fn known(&self, job: &NewJob) -> Result<Option<u128>, StoreError> {
        self.check_usable()?;
        Ok(self.catalog.lock().find(job.id, job.unique.as_deref()))
    }

    /// Allocates the next sequence number.
    pub(super) fn take_number(&mut self) -> u64 {
        let mut catalog = self.catalog.lock();
        catalog.next_number += 1;
        catalog.next_number - 1
    }

    /// Adds a job that [`write_large`] has written to what is now the last segment.
    pub(super) fn add_large(
        &mut self,
        job: &NewJob,
        now: Now,
        number: u64,
        location: RecordLocation,
    ) {
        let (schema, shared) = self.segments.add_schema(location.segment, &job.schema);
        self.tail.schemas.insert(shared, schema);
        self.insert_unsynced(job, now, number, location);
        self.segments.enter(location);
    }

    /// Makes jobs available to workers after they have been fsynced.
    pub(super) fn confirm(&mut self, ids: impl IntoIterator<Item = u128>) {
        let index = &mut self.catalog.lock().index;
        for id in ids {
            if index.get(id).is_some_and(|job| job.status == Status::Unsynced) {
                index.update(id, |job, details| job.status = status_after(details.delay));
            }
        }
    }

    fn insert_unsynced(&mut self, job: &NewJob, now: Now, number: u64, location: RecordLocation) {
        let delay = Delay::new(job.delay, now);
        let new = Job {
            id: job.id.to_le_bytes(),
            number,
            location,
            pushed_at: seconds(now.wall),
            ready_at: stored_delay(delay, now.wall).end(),
            attempts: job.attempts,
            status: Status::Unsynced,
        };
        let unique = job.unique.as_deref().map(Arc::from);
        self.catalog
            .lock()
            .index
            .insert(new, Details { unique, delay, ..Details::default() });
    }

    /// Records the final location of a job, whose batch was written at the offset `start`.
    fn set_location(&mut self, id: u128, start: u64) {
        let job = self.job(id).expect("it was added above");
        let start = u32::try_from(start).expect("the size of segments is limited");
        let location = RecordLocation { offset: start + job.location.offset, ..job.location };
        self.catalog.lock().index.relocate(id, location);
        self.segments.enter(location);
    }
}

/// Writes a job to a new segment that is not in use yet, so that no other task waits for the write.
/// The job is the first in the segment, so its schema has the number 0. Preallocates `room` bytes
/// after it.
pub(super) fn write_large(
    next: &mut Tail,
    schema: &[u8],
    record: JobRecord<'_>,
    room: u64,
) -> io::Result<RecordLocation> {
    let mut records = Vec::with_capacity(record.body.len() + schema.len() + 8192);
    record::append(&mut records, &Record::Schema(schema));
    let location = append(&mut records, next.segment, JobRecord { schema: 0, ..record });
    let start = next.write_with_room(&records, room)?;
    let start = u32::try_from(start).expect("the segment has just begun");
    Ok(RecordLocation { offset: start + location.offset, ..location })
}

/// Builds the record of a new job.
pub(super) fn new_record(job: &NewJob, now: Now, number: u64, schema: u32) -> JobRecord<'_> {
    JobRecord {
        id: job.id.to_le_bytes(),
        number,
        pushed_at: now.wall,
        state: StoredState::Waiting(stored_delay(Delay::new(job.delay, now), now.wall)),
        attempts: job.attempts,
        unique: job.unique.as_deref(),
        reason: None,
        schema,
        body: &job.body,
    }
}

/// Appends the record of a job. Returns its location, with an offset relative to `records`.
pub(super) fn append(records: &mut Vec<u8>, segment: u32, record: JobRecord<'_>) -> RecordLocation {
    let start = records.len();
    record::append(records, &Record::Job(record));
    let size = |bytes| u32::try_from(bytes).expect("the size of jobs is limited");
    RecordLocation { segment, offset: size(start), len: size(records.len() - start) }
}
