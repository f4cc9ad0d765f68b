//! Replaces the segments of a damaged store with new segments that contain the readable jobs.
//!
//! The new segments are numbered after a gap, so no release opens the directory before the last old
//! segment is gone. The old segments are removed after the new ones are fsynced, oldest first, as
//! in compaction. The segments therefore describe the same jobs at every moment, and an interrupted
//! rebuild can simply be repeated.

use std::{collections::HashMap, io, path::Path};

use bytes::Bytes;

use super::{
    resync::{Piece, Pieces},
    survey::Survey,
};
use crate::store::{
    StoreError,
    clean::Sizes,
    disk::Disk,
    error::is_device_error,
    record::{self, JobRecord, Record, StoredState},
    segments::{self, file_name},
    tail::Tail,
    watermark::{self, Mark},
};

/// The failure reason of a job whose schema was guessed.
const GUESSED_REASON: &str = "salvage has guessed the type of this job, as its description was lost: check the content, then retry it";
/// The unit in which a device fails to read, in bytes.
const BLOCK_SIZE: usize = 4096;

/// The parameters for rebuilding one store.
pub(in crate::store) struct Rebuild<'a> {
    /// Only used in error messages.
    pub(in crate::store) dir: &'a Path,
    pub(in crate::store) disk: &'a dyn Disk,
    pub(in crate::store) sizes: Sizes,
    /// Every process that used the directory has kept the watermark up to date.
    pub(in crate::store) is_watermark_kept: bool,
    /// Whether a job whose schema is lost is kept as a failed job. This is false for a store of
    /// copies, where the failed state means "taken over".
    pub(in crate::store) may_guess: bool,
}

/// The counts of a rebuild. See [`Salvaged`](super::Salvaged).
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::store) struct Tally {
    pub(in crate::store) jobs: usize,
    pub(in crate::store) guessed: usize,
    pub(in crate::store) lost: usize,
    pub(in crate::store) unreadable_bytes: u64,
    pub(in crate::store) missing_files: usize,
}

/// The writer of the new segments.
struct Output<'a> {
    disk: &'a dyn Disk,
    sizes: Sizes,
    tail: Tail,
    /// The index of each schema in the last segment.
    schemas: HashMap<Bytes, u32>,
    /// Records for the last segment that have not been written yet.
    pending: Vec<u8>,
}

impl Rebuild<'_> {
    /// Rebuilds the store. `set_aside` is called before anything is changed.
    pub(in crate::store) fn run(
        &self,
        set_aside: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<Tally, StoreError> {
        let failed = || StoreError::io(self.dir);
        let names = self.disk.sync_names().and_then(|()| self.disk.names()).map_err(failed())?;
        let old = segments::numbers(&names);
        let mark = match Mark::read(self.disk) {
            Err(error) if is_device_error(&error) => None,
            read => read.map_err(failed())?,
        };
        let (survey, mut tally) = self.survey(&old, mark.filter(|_| self.is_watermark_kept))?;
        set_aside()?;
        let last = old.last().copied().max(mark.map(|mark| mark.synced.segment)).unwrap_or(0);
        let first = last
            .checked_add(2)
            .ok_or_else(|| failed()(io::Error::other("no segment number is left")))?;
        if let Err(error) = self.copy_jobs(&old, first, &survey, &mut tally) {
            // The partial output only wastes space. If its removal fails, the next rebuild removes
            // it.
            let _ = (first..u32::MAX).try_for_each(|number| self.disk.remove(&file_name(number)));
            return Err(failed()(error));
        }
        let watermark = names.into_iter().filter(|name| name == watermark::FILE);
        for name in old.into_iter().map(file_name).chain(watermark) {
            self.disk
                .remove(&name)
                .and_then(|()| self.disk.sync_names())
                .map_err(failed())?;
        }
        Ok(tally)
    }

    fn survey(&self, old: &[u32], mark: Option<Mark>) -> Result<(Survey, Tally), StoreError> {
        let mut survey = Survey::new(mark.map(|mark| mark.synced));
        let (mut expected, mut missing) = (mark.map(|mark| mark.oldest), 0);
        for &number in old {
            let path = segments::path(self.dir, number);
            let bytes = self.read(number).map_err(StoreError::io(&path))?;
            let is_first = survey.read(&path, number, &bytes)?;
            if !is_first {
                missing += expected.map_or(0, |expected| number.saturating_sub(expected));
            }
            missing += u32::from(bytes.iter().all(|byte| *byte == 0));
            expected = Some(number.saturating_add(1));
        }
        if let (Some(mark), Some(expected)) = (mark, expected) {
            missing += mark.synced.segment.saturating_add(1).saturating_sub(expected);
        }
        let (lost, unreadable_bytes) = (survey.lost(), survey.unreadable_bytes);
        Ok((
            survey,
            Tally { lost, unreadable_bytes, missing_files: missing as usize, ..Tally::default() },
        ))
    }

    /// Writes the jobs that the survey has found to new segments, numbered from `first`, and fsyncs
    /// them.
    fn copy_jobs(
        &self,
        old: &[u32],
        first: u32,
        survey: &Survey,
        tally: &mut Tally,
    ) -> io::Result<()> {
        let mut output = Output::begin(self.disk, self.sizes, first)?;
        let mut copied = 0;
        for &segment in old {
            for piece in Pieces::new(&self.read(segment)?) {
                let Piece::Record { at, content } = piece else {
                    continue;
                };
                let Some(Record::Job(job)) = record::parse(&content) else {
                    continue;
                };
                let found = survey.jobs.get(&u128::from_le_bytes(job.id));
                let Some(found) = found.filter(|found| found.location == (segment, at)) else {
                    continue;
                };
                copied += 1;
                let job = JobRecord {
                    state: found.state,
                    attempts: found.attempts,
                    reason: found.reason.as_deref(),
                    ..job
                };
                if let Some(schema) = &found.schema {
                    output.add(schema, job)?;
                    tally.jobs += 1;
                } else if let Some(schema) =
                    survey.guess_schema(segment, job.schema).filter(|_| self.may_guess)
                {
                    output.add(
                        &schema,
                        JobRecord {
                            state: StoredState::Failed,
                            reason: Some(GUESSED_REASON),
                            ..job
                        },
                    )?;
                    tally.jobs += 1;
                    tally.guessed += 1;
                } else {
                    tally.lost += 1;
                }
            }
        }
        if copied < survey.jobs.len() {
            return Err(io::Error::other("the files read differently each time"));
        }
        output.sync()
    }

    /// Reads a whole segment, with zeros in place of the blocks that the device cannot read.
    fn read(&self, segment: u32) -> io::Result<Vec<u8>> {
        let file = self.disk.open(&file_name(segment))?;
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        if file.read_at(&mut bytes, 0).is_err() {
            for (block, offset) in bytes.chunks_mut(BLOCK_SIZE).zip((0..).step_by(BLOCK_SIZE)) {
                match file.read_at(block, offset) {
                    Err(error) if is_device_error(&error) => block.fill(0),
                    read => read?,
                }
            }
        }
        Ok(bytes)
    }
}

impl<'a> Output<'a> {
    fn begin(disk: &'a dyn Disk, sizes: Sizes, number: u32) -> io::Result<Self> {
        let mut tail = Tail::begin(number, disk.create(&file_name(number))?)?;
        tail.append(&Record::Previous { len: 0, checksum: 0 })?;
        Ok(Self { disk, sizes, tail, schemas: HashMap::new(), pending: Vec::new() })
    }

    fn add(&mut self, schema: &Bytes, job: JobRecord<'_>) -> io::Result<()> {
        if self.tail.len >= self.sizes.segment {
            self.rotate()?;
        }
        let next = u32::try_from(self.schemas.len()).map_err(io::Error::other)?;
        let number = *self.schemas.entry(schema.clone()).or_insert(next);
        if number == next {
            record::append(&mut self.pending, &Record::Schema(schema));
        }
        record::append(&mut self.pending, &Record::Job(JobRecord { schema: number, ..job }));
        if self.pending.len() as u64 >= self.sizes.step {
            self.tail.write(&std::mem::take(&mut self.pending))?;
        }
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        self.sync()?;
        let number = self.tail.segment + 1;
        let mut next = Tail::begin(number, self.disk.create(&file_name(number))?)?;
        next.follow(&mut self.tail)?;
        self.tail = next;
        self.schemas.clear();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.tail.write(&std::mem::take(&mut self.pending))?;
        self.tail.file.sync().and_then(|()| self.disk.sync_names())
    }
}
