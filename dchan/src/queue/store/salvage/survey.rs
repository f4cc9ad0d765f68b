//! The first pass of a salvage: which jobs are unfinished, as far as the segments can be read.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    path::Path,
};

use bytes::Bytes;

use super::resync::{Piece, Pieces};
use crate::queue::store::{
    StoreError,
    record::{self, JobRecord, Record, StoredState},
    watermark::Synced,
};

/// What the segments say, as far as they are read.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) jobs: HashMap<u128, Found>,
    /// The job that had each unique key last, and its number.
    holders: HashMap<Box<str>, (u128, u64)>,
    /// The schemas of each segment, by their numbers.
    schemas: BTreeMap<u32, BTreeMap<u32, Bytes>>,
    /// Jobs of which there is a trace, but neither their record nor their end.
    traces: HashSet<u128>,
    /// What the watermark says, and how many jobs were finished after that point.
    synced: Option<Synced>,
    finished_since: usize,
    pub(super) unreadable_bytes: u64,
}

/// An unfinished job.
pub(super) struct Found {
    /// The segment and the offset of its last readable record.
    pub(super) place: (u32, usize),
    number: u64,
    pub(super) state: StoredState,
    pub(super) attempts: u32,
    pub(super) reason: Option<Box<str>>,
    /// `None` if the record of its schema is lost.
    pub(super) schema: Option<Bytes>,
}

/// Numbers the schemas of a segment. Counting them is not enough once one may be lost: then the job that follows a schema tells
/// its number, as a schema is written together with the first job that has it.
#[derive(Default)]
struct Numbering {
    known: BTreeMap<u32, Bytes>,
    /// The lowest number that the next schema can have.
    next: u32,
    has_gap: bool,
    /// The record before this one, if it is a schema without a number.
    unnumbered: Option<Bytes>,
}

impl Survey {
    pub(super) fn new(synced: Option<Synced>) -> Self {
        Self { synced, ..Self::default() }
    }

    /// Reads the next segment. Returns whether it is the first of a log, so that no segment before it is missing.
    pub(super) fn read(
        &mut self,
        path: &Path,
        segment: u32,
        bytes: &[u8],
    ) -> Result<bool, StoreError> {
        let (mut schemas, mut is_first) = (Numbering::default(), false);
        let mut pieces = Pieces::new(bytes);
        for piece in &mut pieces {
            let unnumbered = schemas.unnumbered.take();
            let (at, content) = match piece {
                Piece::Record { at, content } => (at, content),
                Piece::Unreadable(bytes) => {
                    self.unreadable_bytes += bytes.len() as u64;
                    self.traces.extend(record::job_id(bytes));
                    schemas.has_gap = true;
                    continue;
                }
            };
            match record::parse(&content) {
                None => return Err(StoreError::NewerRecord { path: path.into() }),
                Some(Record::Previous { len, .. }) => is_first = len == 0,
                Some(Record::Schema(schema)) => schemas.add(schema),
                Some(Record::Job(job)) => {
                    let schema = schemas.of_job(job.schema, unnumbered);
                    self.add(&job, (segment, at), schema);
                }
                Some(record) => self.change(&record, (segment, at as u64)),
            }
        }
        if let Some(synced) = self.synced.filter(|synced| synced.segment == segment) {
            self.unreadable_bytes += synced.len.saturating_sub(pieces.at() as u64);
        }
        self.schemas.insert(segment, schemas.known);
        Ok(is_first)
    }

    /// The fewest jobs whose records are lost.
    pub(super) fn lost(&self) -> usize {
        let expected =
            self.synced.map_or(0, |synced| synced.jobs.saturating_sub(self.finished_since));
        let traced = self.traces.iter().filter(|id| !self.jobs.contains_key(id)).count();
        expected.saturating_sub(self.jobs.len()).max(traced)
    }

    /// The likeliest schema for one that is lost: that with the same number in the nearest segment, or else any.
    pub(super) fn guess_schema(&self, segment: u32, number: u32) -> Option<Bytes> {
        let all = self.schemas.iter().flat_map(|(other, schemas)| {
            schemas
                .iter()
                .map(move |(found, schema)| ((*found != number, other.abs_diff(segment)), schema))
        });
        all.min_by_key(|(distance, _)| *distance).map(|(_, schema)| schema.clone())
    }

    /// Adds a job, or replaces it by its copy.
    fn add(&mut self, job: &JobRecord<'_>, place: (u32, usize), schema: Option<Bytes>) {
        let (id, number) = (u128::from_le_bytes(job.id), job.number);
        // A key is free only when its holder is finished, whether that record can be read or not.
        if let Some((holder, held)) =
            job.unique.and_then(|key| self.holders.insert(key.into(), (id, number)))
            && holder != id
            && self.jobs.get(&holder).is_some_and(|found| found.number == held)
        {
            self.finish(holder);
        }
        let original = self.jobs.remove(&id).filter(|original| original.number == number);
        let schema = schema.or_else(|| original?.schema);
        let (state, attempts, reason) = (job.state, job.attempts, job.reason.map(Box::from));
        self.jobs.insert(id, Found { place, number, state, attempts, reason, schema });
    }

    fn finish(&mut self, id: u128) {
        self.jobs.remove(&id);
        self.traces.remove(&id);
    }

    /// Repeats what happened to a job. `place`: the segment and the offset of the record.
    fn change(&mut self, record: &Record<'_>, place: (u32, u64)) {
        let (id, state, attempts, reason) = match *record {
            Record::Begun { id, attempts } => (id, StoredState::Running, attempts, None),
            Record::Retry { id, attempts, delay, reason } => {
                (id, StoredState::Waiting(delay), attempts, Some(reason))
            }
            Record::Failed { id, attempts, reason } => {
                (id, StoredState::Failed, attempts, Some(reason))
            }
            Record::Finished { id } => {
                let is_later =
                    self.synced.is_some_and(|synced| place >= (synced.segment, synced.len));
                self.finished_since += usize::from(is_later);
                return self.finish(u128::from_le_bytes(id));
            }
            _ => return,
        };
        let id = u128::from_le_bytes(id);
        let Some(job) = self.jobs.get_mut(&id) else {
            self.traces.insert(id);
            return;
        };
        (job.state, job.attempts) = (state, attempts);
        if let Some(reason) = reason {
            job.reason = Some(reason.into());
        }
    }
}

impl Numbering {
    fn add(&mut self, schema: &[u8]) {
        let schema = Bytes::copy_from_slice(schema);
        if self.has_gap {
            self.unnumbered = Some(schema);
        } else {
            self.known.insert(self.next, schema);
            self.next += 1;
        }
    }

    /// The schema with the number that a job names. `unnumbered`: the schema right before the job.
    fn of_job(&mut self, number: u32, unnumbered: Option<Bytes>) -> Option<Bytes> {
        if number >= self.next {
            self.known.extend(unnumbered.map(|schema| (number, schema)));
            self.next = number.saturating_add(1);
        }
        self.known.get(&number).cloned()
    }
}
