//! Log compaction: copies the unfinished jobs of the oldest segment to the end of the log, and then
//! removes that segment.
//!
//! Segments are always removed oldest first. A segment can hold the outcomes of jobs whose records
//! are in an older segment, and these jobs would reappear without their outcomes.

use super::{
    StoreError,
    error::is_full,
    index::{Details, Job, RecordLocation, Status},
    log::{Log, stored_delay},
    push,
    record::{self, JobRecord, Record, StoredDelay, StoredState},
    reserve::Reserve,
    scan::Scan,
};

/// The size parameters of the log, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    /// The size at which a segment is full, and a new one is started.
    pub(super) segment: u64,
    /// How much of a segment one compaction step copies. The log is locked during a step.
    pub(super) step: u64,
    /// Compaction starts when the log exceeds twice the size of the unfinished jobs by this much.
    pub(super) slack: u64,
    /// Replaces `slack` while nothing is being pushed.
    pub(super) idle_slack: u64,
    /// The maximum size of one group commit. A larger job starts a new segment.
    pub(super) batch: usize,
    /// The space that new jobs must leave preallocated in the last segment, for attempts and
    /// outcomes. These in turn leave a quarter of it for compaction.
    pub(super) room: u64,
    /// The disk space that new jobs must leave free. See [`reserve`](super::reserve).
    pub(super) reserve: u64,
}

impl Sizes {
    pub(super) const NORMAL: Self = Self {
        segment: 16 << 20,
        step: 256 << 10,
        slack: 32 << 20,
        idle_slack: 256 << 10,
        batch: 4 << 20,
        room: 64 << 10,
        reserve: 0,
    };

    /// Returns the sizes for a disk of `total` bytes. A small disk has small segments, so that its
    /// reserve holds eight of them.
    pub(super) fn on_disk_of(total: u64) -> Self {
        let reserve = Reserve::on_disk_of(total);
        let segment = (reserve / 8).clamp(256 << 10, Self::NORMAL.segment);
        let (step, batch) = (Self::NORMAL.step.min(segment / 4), (segment / 4) as usize);
        Self { segment, step, slack: 2 * segment, batch, reserve, ..Self::NORMAL }
    }
}

/// The progress of compaction in the oldest segment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cleaning {
    segment: u32,
    at: u64,
    /// Jobs have been copied, but not fsynced yet.
    pub(super) is_unsynced: bool,
    /// The disk is nearly full, so garbage must be reclaimed even if far more live data must be
    /// copied for that.
    pub(super) is_urgent: bool,
    /// The next job to copy, if it is too large to be copied while the log is locked.
    large: Option<u128>,
}

/// The next compaction action for the caller.
#[derive(Debug, PartialEq)]
pub(super) enum Next {
    /// Nothing to do: the log is small enough.
    Rest,
    /// Take another step.
    Step,
    /// Jobs were copied. Fsync the log, and call [`Log::copies_are_synced`].
    Sync,
    /// Start a new segment.
    Rotate,
    /// Start a new segment with a copy of this large job, and call [`Log::has_moved`].
    Move(u128),
    /// Remove this segment's file, fsync the directory, and call [`Log::removed`].
    Remove(u32),
}

impl Log {
    /// Returns whether the last segment is full, so that a new one should be started.
    pub(super) fn is_tail_full(&self) -> bool {
        self.tail.len >= self.sizes.segment
    }

    /// Takes one short compaction step if the log is too large.
    ///
    /// `is_idle` means that nothing else is being written. `can_rotate` is false if the disk has no
    /// space for a new segment. The last segment may then grow beyond its normal size.
    pub(super) fn clean(&mut self, is_idle: bool, can_rotate: bool) -> Result<Next, StoreError> {
        let oldest = self.segments.oldest().filter(|_| self.check_usable().is_ok());
        let Some((number, oldest)) = oldest else {
            return Ok(Next::Rest);
        };
        let (jobs, len) = (oldest.jobs, oldest.len);
        let is_last = number == self.tail.segment;
        if jobs == 0 && !is_last {
            let is_unsynced = self.cleaning.is_unsynced;
            return Ok(if is_unsynced { Next::Sync } else { Next::Remove(number) });
        }
        let slack = if is_idle {
            self.sizes.idle_slack
        } else {
            self.sizes.slack
        };
        let mut most = 2 * self.segments.live() + slack;
        if self.cleaning.is_urgent {
            most = most.min(self.segments.live() + self.sizes.slack);
        }
        if self.segments.len() <= most {
            return Ok(Next::Rest);
        }
        let longest = if can_rotate {
            self.sizes.segment
        } else {
            8 * self.sizes.segment
        };
        if is_last || self.tail.len >= longest {
            return Ok(Next::Rotate);
        }
        if self.cleaning.segment != number {
            self.cleaning = Cleaning { segment: number, ..self.cleaning };
            self.cleaning.at = 0;
        }
        self.copy_step(number, len)?;
        Ok(self.cleaning.large.take().map_or(Next::Step, Next::Move))
    }

    pub(super) fn copies_are_synced(&mut self) {
        self.cleaning.is_unsynced = false;
    }

    /// Records that the file of the oldest segment has been removed.
    pub(super) fn removed(&mut self, segment: u32) {
        self.segments.remove(segment);
        self.open_files.retain(|(number, _)| *number != segment);
    }

    /// Copies the next unfinished jobs of a segment to the end of the log, with their current
    /// state.
    fn copy_step(&mut self, segment: u32, len: u64) -> Result<(), StoreError> {
        let path = self.path(segment);
        let file = self.file(segment).map_err(StoreError::io(&path))?;
        let (mut records, mut moved) = (Vec::new(), Vec::new());
        let schemas = self.tail.schemas.len();
        let end = len.min(self.cleaning.at + self.sizes.step);
        let step = usize::try_from(self.sizes.step).unwrap_or(usize::MAX);
        let mut scan = Scan::new(&*file, self.cleaning.at, step).map_err(StoreError::io(&path))?;
        if scan.at() >= len {
            return Err(StoreError::damaged(&path, "the records of some jobs are missing"));
        }
        while scan.at() < end {
            let at = scan.at();
            let large = scan.peek_larger(self.sizes.batch).map_err(StoreError::io(&path))?;
            if let Some((start, len)) = large {
                let id = record::job_id(start).filter(|id| self.is_at(*id, segment, at));
                if id.is_some() {
                    self.cleaning.large = id;
                    break;
                }
                scan.skip(len);
                continue;
            }
            let found = scan.next().map_err(StoreError::io(&path))?;
            let Some(record) = found.and_then(|found| record::parse(found.content)) else {
                let reason = format!("the record at byte {at} does not match its checksum");
                return Err(StoreError::damaged(&path, reason));
            };
            if let Record::Job(job) = record
                && let Some(copy) = self.copy(&job, segment, at, &mut records)
            {
                moved.push(copy);
            }
        }
        if !records.is_empty() {
            let mut written = self.tail.write_with_room(&records, self.sizes.room);
            if written.as_ref().is_err_and(is_full) {
                // Using the preallocated space is worthwhile, because it frees a whole segment.
                written = self.tail.write_copies(&records);
            }
            let start = written.map_err(|error| {
                self.forget_schemas(schemas);
                StoreError::io(&self.path(self.tail.segment))(error)
            })?;
            self.segments.entry(self.tail.segment).len = self.tail.len;
            for (id, location) in moved {
                self.relocate(id, start, location);
            }
            self.cleaning.is_unsynced = true;
        }
        self.cleaning.at = scan.at();
        Ok(())
    }

    /// Appends a job to `records` with its current state, if it is unfinished and `old` is its
    /// current record. Returns the new location, with an offset relative to `records`.
    fn copy(
        &mut self,
        old: &JobRecord<'_>,
        segment: u32,
        at: u64,
        records: &mut Vec<u8>,
    ) -> Option<(u128, RecordLocation)> {
        let id = u128::from_le_bytes(old.id);
        let (job, details) = self.job_with_details(id).filter(|_| self.is_at(id, segment, at))?;
        let schema = self.segments.entry(segment).schemas.get(old.schema as usize).cloned()?;
        let schema = self.schema(&schema, records);
        let copy = JobRecord {
            state: stored_state(&job, &details),
            attempts: job.attempts,
            reason: details.reason.as_deref(),
            schema,
            ..*old
        };
        Some((id, push::append(records, self.tail.segment, copy)))
    }

    /// Returns whether the current record of an unfinished job is at this position.
    fn is_at(&self, id: u128, segment: u32, at: u64) -> bool {
        let location = self.job(id).map(|job| job.location);
        location
            .is_some_and(|location| location.segment == segment && u64::from(location.offset) == at)
    }

    /// Records the new location of a job, whose batch begins at the offset `start`.
    pub(super) fn relocate(&mut self, id: u128, start: u64, location: RecordLocation) {
        let start = u32::try_from(start).expect("the size of segments is limited");
        let location = RecordLocation { offset: start + location.offset, ..location };
        if let Some(old) = self.catalog.lock().index.relocate(id, location) {
            self.segments.leave(old);
            self.segments.enter(location);
        }
    }
}

fn stored_state(job: &Job, details: &Details) -> StoredState {
    match job.status {
        Status::Running => StoredState::Running,
        Status::Failed => StoredState::Failed,
        Status::Delayed => StoredState::Waiting(stored_delay(details.delay, 0)),
        Status::Waiting | Status::Unsynced => {
            StoredState::Waiting(StoredDelay { since: job.ready_at, len: 0 })
        }
    }
}
