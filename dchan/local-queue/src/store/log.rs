//! The write-ahead log: appends a record for each change to a job, and updates the in-memory index.
//!
//! The log has no threads and reads no clock. Its callers lock it, trigger its fsyncs and pass in
//! the time.

use std::{collections::VecDeque, io, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use dchan_jobs::internal::truncated;
use parking_lot::Mutex;
use tracing::error;

use super::{
    StoreError,
    catalog::Catalog,
    clean::{Cleaning, Sizes},
    clock::{Delay, Now},
    disk::{Disk, DiskFile},
    error::is_out_of_files,
    index::{Details, Job, RecordLocation, Status},
    reader::Reader,
    record::{self, Record, StoredDelay},
    segments::{self, Segments, file_name},
    tail::Tail,
    watermark::Synced,
};
use crate::targets;

/// The maximum number of segment files that are kept open for reading.
const MAX_OPEN_FILES: usize = 8;
/// The maximum stored length of a failure reason, in bytes.
pub(super) const MAX_REASON_LEN: usize = 4096;

pub(super) struct Log {
    pub(super) dir: PathBuf,
    pub(super) disk: Arc<dyn Disk>,
    /// Must not stay locked during disk work.
    pub(super) catalog: Arc<Mutex<Catalog>>,
    pub(super) segments: Segments,
    pub(super) tail: Tail,
    /// The jobs that were pushed shortly before the store was opened. They may be done.
    pub(super) last_pushed: Vec<(u128, u32)>,
    pub(super) sizes: Sizes,
    pub(super) cleaning: Cleaning,
    /// The most recently opened segment files.
    pub(super) open_files: VecDeque<(u32, Arc<dyn DiskFile>)>,
}

/// A started attempt, with a reader for its job.
pub(super) struct Attempt {
    pub(super) id: u128,
    pub(super) number: u32,
    pub(super) reader: Reader,
}

impl Log {
    /// Starts and records the next attempt of the oldest waiting job. Returns `None` if no job is
    /// waiting.
    pub(super) fn begin_next(&mut self, now: Now) -> Result<Option<Attempt>, StoreError> {
        self.check_usable()?;
        let Some(job) = self.catalog.lock().next_waiting() else {
            return Ok(None);
        };
        let reader = self.reader(job.location).inspect_err(|error| {
            if matches!(error, StoreError::Damaged { .. }) {
                // Otherwise this job would block all jobs behind it.
                self.fail(job.id(), &error.to_string());
            }
        })?;
        self.catalog.lock().statistics.waits.record(now.since(job.ready_at));
        let (id, attempts) = (job.id, job.attempts.saturating_add(1));
        self.append(&[Record::Begun { id, attempts }]);
        let id = u128::from_le_bytes(id);
        self.catalog.lock().index.update(id, |job, _| {
            job.status = Status::Running;
            job.attempts = attempts;
        });
        Ok(Some(Attempt { id, number: attempts, reader }))
    }

    /// Removes jobs that are done or discarded.
    pub(super) fn finish(&mut self, ids: &[u128]) {
        let known = ids.iter().filter_map(|id| self.job(*id));
        let records: Vec<_> = known.map(|job| Record::Finished { id: job.id }).collect();
        // The write comes first, so that no crash brings back a job that was seen to be gone.
        self.append(&records);
        let mut catalog = self.catalog.lock();
        for job in ids.iter().filter_map(|id| catalog.index.remove(*id)) {
            self.segments.leave(job.location);
        }
    }

    /// Schedules the next attempt of a job after the delay `len`. If `counts` is false, the last
    /// attempt is not counted.
    pub(super) fn retry_after(
        &mut self,
        id: u128,
        len: Duration,
        reason: &str,
        counts: bool,
        now: Now,
    ) {
        let Some(job) = self.job(id).filter(|job| job.status != Status::Unsynced) else {
            return;
        };
        let (id_bytes, reason) = (job.id, truncated(reason, MAX_REASON_LEN));
        let uncounted = u32::from(!counts && job.status == Status::Running);
        let attempts = job.attempts.saturating_sub(uncounted);
        let delay = Delay::new(len, now);
        let stored = stored_delay(delay, now.wall);
        self.append(&[Record::Retry { id: id_bytes, attempts, delay: stored, reason }]);
        self.catalog.lock().index.update(id, |job, details| {
            (job.status, job.attempts) = (status_after(delay), attempts);
            job.ready_at = stored.end();
            (details.reason, details.delay) = (some_reason(reason), delay);
        });
    }

    /// Marks a job as permanently failed.
    pub(super) fn fail(&mut self, id: u128, reason: &str) {
        let Some(job) = self.job(id).filter(|job| job.status != Status::Unsynced) else {
            return;
        };
        let (attempts, reason) = (job.attempts, truncated(reason, MAX_REASON_LEN));
        self.append(&[Record::Failed { id: job.id, attempts, reason }]);
        self.catalog.lock().statistics.failed += 1;
        self.catalog.lock().index.update(id, |job, details| {
            job.status = Status::Failed;
            (details.reason, details.delay) = (some_reason(reason), None);
        });
    }

    /// Fsyncs the last segment. After an error, the log accepts no more jobs.
    pub(super) fn sync(&mut self) -> Result<(), StoreError> {
        self.check_usable()?;
        self.tail.file.sync().map_err(|error| self.fail_sync(error))?;
        self.tail.note_synced(self.tail.len, self.tail.failed_writes);
        Ok(())
    }

    /// Puts the log into the failed state. After a failed fsync, it is unknown which bytes are on
    /// disk.
    pub(super) fn fail_sync(&mut self, error: io::Error) -> StoreError {
        error!(target: targets::STORE_LOG, %error, path = ?self.dir, "the disk failed to store jobs: the queue takes no more");
        let failure = StoreError::Failed { path: self.dir.clone(), cause: Arc::new(error) };
        self.catalog.lock().failure.insert(failure).clone()
    }

    /// Like [`fail_sync`](Self::fail_sync), for an fsync that may have to open its file first. If
    /// no file descriptor was available, no data is lost, and the log stays usable.
    pub(super) fn fail_open_or_sync(&mut self, error: io::Error) -> StoreError {
        if is_out_of_files(&error) {
            StoreError::io(&self.dir)(error)
        } else {
            self.fail_sync(error)
        }
    }

    /// Stores the error if it is the first corruption that was found.
    pub(super) fn note_damage(&mut self, error: &StoreError) {
        if matches!(error, StoreError::Damaged { .. }) {
            self.catalog.lock().damage.get_or_insert_with(|| error.clone());
        }
    }

    /// Returns the position up to which an fsync that starts now makes the log durable.
    pub(super) fn end(&self) -> Synced {
        let Tail { segment, salt, len, .. } = self.tail;
        Synced { segment, salt, len, jobs: self.catalog.lock().index.len() }
    }

    /// Closes the files of an idle log.
    ///
    /// The last segment stays open while a job is running, so that writing the outcome needs no
    /// free descriptor. It also stays open while a reader uses it, because the file may be removed
    /// before the reader is done.
    pub(super) fn release_files(&mut self) {
        self.open_files.clear();
        let running = self.catalog.lock().index.count(Status::Running);
        if running == 0 && Arc::strong_count(&self.tail.file) == 1 {
            self.tail.file.release();
        }
    }

    /// Writes the outcomes whose earlier write has failed.
    pub(super) fn write_owed(&mut self) -> Result<(), StoreError> {
        if self.tail.owes() {
            let written = self.tail.write_with_room(&[], self.sizes.room / 4);
            written.map_err(StoreError::io(&self.path(self.tail.segment)))?;
            self.segments.entry(self.tail.segment).len = self.tail.len;
        }
        Ok(())
    }

    /// Appends a [`Record::Synced`] if more has been fsynced since the last one.
    pub(super) fn write_mark(&mut self) {
        let mut mark = Vec::new();
        // A failure on a full disk is harmless, because the next such record supersedes this one.
        if self.tail.append_mark(&mut mark)
            && self.tail.write_with_room(&mark, self.sizes.room).is_ok()
        {
            self.tail.marked = self.tail.len;
            self.segments.entry(self.tail.segment).len = self.tail.len;
        }
    }

    /// Stops all writes, before the directory is unlocked.
    pub(super) fn close(&mut self) {
        self.catalog.lock().failure = Some(StoreError::Closed { path: self.dir.clone() });
        self.release_files();
    }

    /// Returns a reader for the job at this location.
    pub(super) fn reader(&mut self, location: RecordLocation) -> Result<Reader, StoreError> {
        let path = self.path(location.segment);
        let file = self.file(location.segment).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => StoreError::damaged(&path, "it is missing"),
            _ => StoreError::io(&path)(error),
        });
        let file = file.inspect_err(|error| self.note_damage(error))?;
        let schemas = self.segments.entry(location.segment).schemas.clone();
        Ok(Reader { path, file, schemas, location })
    }

    /// Returns the file of a segment, and opens it if necessary.
    pub(super) fn file(&mut self, segment: u32) -> io::Result<Arc<dyn DiskFile>> {
        if segment == self.tail.segment {
            return Ok(self.tail.file.clone());
        }
        if let Some((_, file)) = self.open_files.iter().find(|(number, _)| *number == segment) {
            return Ok(file.clone());
        }
        let file = self.disk.open(&file_name(segment))?;
        self.open_files.truncate(MAX_OPEN_FILES - 1);
        self.open_files.push_front((segment, file.clone()));
        Ok(file)
    }

    pub(super) fn path(&self, segment: u32) -> PathBuf {
        segments::path(&self.dir, segment)
    }

    pub(super) fn job(&self, id: u128) -> Option<Job> {
        self.catalog.lock().index.get(id).copied()
    }

    /// Returns a job and its details as of one moment, because its delay may end at any time.
    pub(super) fn job_with_details(&self, id: u128) -> Option<(Job, Details)> {
        let index = &self.catalog.lock().index;
        Some((*index.get(id)?, index.details(id).cloned().unwrap_or_default()))
    }

    /// Fails if the log accepts no more jobs.
    pub(super) fn check_usable(&self) -> Result<(), StoreError> {
        self.catalog.lock().failure.clone().map_or(Ok(()), Err)
    }

    /// Returns the number of a schema in the last segment. Appends a schema record if it is new
    /// there.
    pub(super) fn schema(&mut self, schema: &Bytes, records: &mut Vec<u8>) -> u32 {
        if let Some(number) = self.tail.schemas.get(schema) {
            return *number;
        }
        record::append(records, &Record::Schema(schema));
        let (number, shared) = self.segments.add_schema(self.tail.segment, schema);
        self.tail.schemas.insert(shared, number);
        number
    }

    /// Forgets all but the first `kept` schemas of the last segment, after their write has failed.
    pub(super) fn forget_schemas(&mut self, kept: usize) {
        Arc::make_mut(&mut self.segments.entry(self.tail.segment).schemas).truncate(kept);
        self.tail.schemas.retain(|_, number| (*number as usize) < kept);
    }

    /// Appends records. If the write fails, they are buffered and written later.
    pub(super) fn append(&mut self, records: &[Record<'_>]) {
        if matches!(self.catalog.lock().failure, Some(StoreError::Closed { .. })) {
            return;
        }
        let mut bytes = Vec::new();
        for record in records {
            record::append(&mut bytes, record);
        }
        // The last quarter of the preallocated space is left for compaction, which frees disk
        // space.
        self.tail.write_or_owe(&bytes, self.sizes.room / 4);
        self.segments.entry(self.tail.segment).len = self.tail.len;
    }
}

/// Returns the state of a job that is not running and has this delay.
pub(super) fn status_after(delay: Option<Delay>) -> Status {
    if delay.is_some() {
        Status::Delayed
    } else {
        Status::Waiting
    }
}

pub(super) fn stored_delay(delay: Option<Delay>, wall: u64) -> StoredDelay {
    delay.map_or(StoredDelay { since: wall, len: 0 }, |delay| StoredDelay {
        since: delay.since,
        len: delay.len,
    })
}

/// Converts milliseconds to whole seconds.
pub(super) fn seconds(millis: u64) -> u32 {
    u32::try_from(millis / 1000).unwrap_or(u32::MAX)
}

pub(super) fn some_reason(reason: &str) -> Option<Box<str>> {
    (!reason.is_empty()).then(|| reason.into())
}
