//! The first pass of a salvage: finds the unfinished jobs in the readable parts of the segments.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    path::Path,
};

use bytes::Bytes;

use super::resync::{Piece, Pieces};
use crate::store::{
    StoreError,
    record::{self, JobRecord, Record, StoredState},
    watermark::Synced,
};

/// The state that has been recovered from the segments so far.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) jobs: HashMap<u128, Found>,
    /// For each unique key, the id and sequence number of the last job that had it.
    holders: HashMap<Box<str>, (u128, u64)>,
    /// The schemas of each segment, by their numbers.
    schemas: BTreeMap<u32, BTreeMap<u32, Bytes>>,
    /// Jobs that the log mentions, but for which neither a job record nor a `Finished` record was
    /// read.
    traces: HashSet<u128>,
    /// The fsynced position from the watermark. `finished_since` counts the jobs that finished
    /// after it.
    synced: Option<Synced>,
    finished_since: usize,
    pub(super) unreadable_bytes: u64,
}

/// An unfinished job.
pub(super) struct Found {
    /// The segment and the offset of its last readable record.
    pub(super) location: (u32, usize),
    number: u64,
    pub(super) state: StoredState,
    pub(super) attempts: u32,
    pub(super) reason: Option<Box<str>>,
    /// `None` if the record of its schema is lost.
    pub(super) schema: Option<Bytes>,
}

/// Assigns indexes to the schemas of a segment.
///
/// Counting does not work once a schema may have been lost. The index then comes from the job that
/// follows the schema, because a schema is written together with the first job that uses it.
#[derive(Default)]
struct Numbering {
    known: BTreeMap<u32, Bytes>,
    /// The lowest index that the next schema can have.
    next: u32,
    has_gap: bool,
    /// The previous record, if it is a schema whose index is not known yet.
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

    /// Returns a lower bound for the number of jobs whose records are lost.
    pub(super) fn lost(&self) -> usize {
        let expected =
            self.synced.map_or(0, |synced| synced.jobs.saturating_sub(self.finished_since));
        let traced = self.traces.iter().filter(|id| !self.jobs.contains_key(id)).count();
        expected.saturating_sub(self.jobs.len()).max(traced)
    }

    /// Guesses a lost schema: the schema with the same index in the nearest segment, or otherwise
    /// any schema.
    pub(super) fn guess_schema(&self, segment: u32, number: u32) -> Option<Bytes> {
        let mut segments: Vec<_> = self.schemas.iter().collect();
        segments.sort_by_key(|(other, _)| other.abs_diff(segment));

        let with_same_index = segments.iter().find_map(|(_, schemas)| schemas.get(&number));
        let any = segments.iter().find_map(|(_, schemas)| schemas.values().next());
        with_same_index.or(any).cloned()
    }

    /// Adds a job, or replaces it by its copy.
    fn add(&mut self, job: &JobRecord<'_>, location: (u32, usize), schema: Option<Bytes>) {
        let id = u128::from_le_bytes(job.id);
        let number = job.number;

        // A key is only reused after its previous job has finished, even if that `Finished` record
        // is unreadable.
        if let Some(key) = job.unique
            && let Some((holder, held)) = self.holders.insert(key.into(), (id, number))
            && holder != id
            && self.jobs.get(&holder).is_some_and(|found| found.number == held)
        {
            self.finish(holder);
        }

        let original = self.jobs.remove(&id).filter(|original| original.number == number);
        let found = Found {
            location,
            number,
            state: job.state,
            attempts: job.attempts,
            reason: job.reason.map(Box::from),
            schema: schema.or_else(|| original?.schema),
        };
        self.jobs.insert(id, found);
    }

    fn finish(&mut self, id: u128) {
        self.jobs.remove(&id);
        self.traces.remove(&id);
    }

    /// Replays a change to a job. `location` is the segment and the offset of the record.
    fn change(&mut self, record: &Record<'_>, location: (u32, u64)) {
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
                    self.synced.is_some_and(|synced| location >= (synced.segment, synced.len));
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

    /// Returns the schema with the index that a job refers to. `unnumbered` is the schema directly
    /// before the job.
    fn of_job(&mut self, number: u32, unnumbered: Option<Bytes>) -> Option<Bytes> {
        if number >= self.next {
            self.known.extend(unnumbered.map(|schema| (number, schema)));
            self.next = number.saturating_add(1);
        }
        self.known.get(&number).cloned()
    }
}
