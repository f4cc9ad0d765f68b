//! Removes old segments. The oldest one is always the first to go: a segment may hold the outcomes of jobs whose
//! records are in an older one, which would come back without them.

use super::{
    StoreError,
    error::is_full,
    index::{Details, Job, Place, Status},
    log::{Log, stored_delay},
    push,
    record::{self, JobRecord, Record, StoredDelay, StoredState},
    reserve::Reserve,
    scan::Scan,
};

/// The sizes that the log goes by, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    /// A segment that has this size is the last but one.
    pub(super) segment: u64,
    /// How much of a segment one step copies. The log cannot be used meanwhile.
    pub(super) step: u64,
    /// How much may remain that no job needs, beside as much as the jobs need.
    pub(super) slack: u64,
    /// The same while nothing is pushed.
    pub(super) idle_slack: u64,
    /// The most bytes of jobs that are written with one call. A larger job begins a segment of its own.
    pub(super) batch: usize,
    /// How much room jobs must leave in the last segment for begun attempts and outcomes. These leave a quarter of it
    /// for the cleaning.
    pub(super) room: u64,
    /// How much of the disk jobs must leave free: see [`reserve`](super::reserve).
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

    /// The sizes for a disk of `total` bytes. A small disk has small segments, so that its reserve holds eight of them.
    pub(super) fn on_disk_of(total: u64) -> Self {
        let reserve = Reserve::on_disk_of(total);
        let segment = (reserve / 8).clamp(256 << 10, Self::NORMAL.segment);
        let (step, batch) = (Self::NORMAL.step.min(segment / 4), (segment / 4) as usize);
        Self { segment, step, slack: 2 * segment, batch, reserve, ..Self::NORMAL }
    }
}

/// How far the oldest segment is copied.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cleaning {
    segment: u32,
    at: u64,
    /// Jobs were copied, and are not synced yet.
    pub(super) is_unsynced: bool,
    /// The disk is nearly full: what no job needs must go, even if far more must be copied for that.
    pub(super) is_urgent: bool,
    /// The next job, if it is so large that others would have to wait for its copy.
    large: Option<u128>,
}

/// What must come next.
#[derive(Debug, PartialEq)]
pub(super) enum Next {
    /// Nothing: the log is as small as it should be.
    Rest,
    /// Another step.
    Step,
    /// Jobs were copied: sync the log, and call [`Log::copies_are_synced`].
    Sync,
    /// A new segment.
    Rotate,
    /// A new segment, which begins with a copy of this large job. Call [`Log::has_moved`].
    Move(u128),
    /// Remove the file of this segment, flush the names, and call [`Log::removed`].
    Remove(u32),
}

impl Log {
    /// Whether the last segment is long enough, so that a new one should begin.
    pub(super) fn is_tail_full(&self) -> bool {
        self.tail.len >= self.sizes.segment
    }

    /// Takes a short step towards a smaller log, if it is too large. `is_idle`: nothing else is written. `can_rotate`
    /// is false if the disk has no room for a new segment: then the last one takes more than it should.
    pub(super) fn clean(&mut self, is_idle: bool, can_rotate: bool) -> Result<Next, StoreError> {
        let oldest = self.segments.oldest().filter(|_| self.failure.is_none());
        let Some((number, oldest)) = oldest else { return Ok(Next::Rest) };
        let (jobs, len) = (oldest.jobs, oldest.len);
        let is_last = number == self.tail.segment;
        if jobs == 0 && !is_last {
            let is_unsynced = self.cleaning.is_unsynced;
            return Ok(if is_unsynced { Next::Sync } else { Next::Remove(number) });
        }
        let slack = if is_idle { self.sizes.idle_slack } else { self.sizes.slack };
        let mut most = 2 * self.segments.live() + slack;
        if self.cleaning.is_urgent {
            most = most.min(self.segments.live() + self.sizes.slack);
        }
        if self.segments.len() <= most {
            return Ok(Next::Rest);
        }
        let longest = if can_rotate { self.sizes.segment } else { 8 * self.sizes.segment };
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

    /// Notes that the file of the oldest segment is gone.
    pub(super) fn removed(&mut self, segment: u32) {
        self.segments.remove(segment);
        self.open_files.retain(|(number, _)| *number != segment);
    }

    /// Copies the next unfinished jobs of a segment to the end of the log, as they are now.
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
                // This lets go of a whole segment.
                written = self.tail.write_copies(&records);
            }
            let start = written.map_err(|error| {
                self.forget_schemas(schemas);
                StoreError::io(&self.path(self.tail.segment))(error)
            })?;
            self.segments.entry(self.tail.segment).len = self.tail.len;
            for (id, place) in moved {
                self.relocate(id, start, place);
            }
            self.cleaning.is_unsynced = true;
        }
        self.cleaning.at = scan.at();
        Ok(())
    }

    /// Appends a job to `records` with its current state, if it is unfinished and this is its record. Returns its
    /// place, with the offset in `records`.
    fn copy(
        &mut self,
        old: &JobRecord<'_>,
        segment: u32,
        at: u64,
        records: &mut Vec<u8>,
    ) -> Option<(u128, Place)> {
        let id = u128::from_le_bytes(old.id);
        let job = *self.index.get(id).filter(|_| self.is_at(id, segment, at))?;
        let schema = self.segments.entry(segment).schemas.get(old.schema as usize).cloned()?;
        let schema = self.schema(&schema, records);
        let details = self.index.details(id).cloned().unwrap_or_default();
        let copy = JobRecord {
            state: stored_state(&job, &details),
            attempts: job.attempts,
            reason: details.reason.as_deref(),
            schema,
            ..*old
        };
        Some((id, push::append(records, self.tail.segment, copy)))
    }

    /// Whether this is where the record of an unfinished job is.
    fn is_at(&self, id: u128, segment: u32, at: u64) -> bool {
        let place = self.index.get(id).map(|job| job.place);
        place.is_some_and(|place| place.segment == segment && u64::from(place.offset) == at)
    }

    /// Notes the new place of a job, whose batch begins at `start`.
    pub(super) fn relocate(&mut self, id: u128, start: u64, place: Place) {
        let start = u32::try_from(start).expect("the size of segments is limited");
        let place = Place { offset: start + place.offset, ..place };
        if let Some(old) = self.index.relocate(id, place) {
            self.segments.leave(old);
            self.segments.enter(place);
        }
    }
}

fn stored_state(job: &Job, details: &Details) -> StoredState {
    match job.status {
        Status::Running => StoredState::Running,
        Status::Failed => StoredState::Failed,
        Status::Delayed => StoredState::Waiting(stored_delay(details.delay, 0)),
        Status::Waiting | Status::Unsynced => StoredState::Waiting(StoredDelay::default()),
    }
}
