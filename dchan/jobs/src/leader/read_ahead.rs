//! Gets the content of a queue's next jobs into memory, so that its feeder never waits for the disk.
//!
//! Raft has the latest jobs in memory anyway. Older ones are read on a thread that may block, many at a time.
//!
//! The next jobs are the *held* ones, which are lent but not handed out. Raft stores a job's content as one *blob* with
//! the job's number, or a large one as several *parts*. It *releases* them when the job is over.

use std::{collections::HashMap, future::pending, io};

use bytes::Bytes;
use dchan_raft::internal::Group;
use foldhash::fast::RandomState;
use futures::{FutureExt, future::BoxFuture};

use super::round_robin::RoundRobin;
use crate::{
    base::content::PART_LEN,
    entry::JobNumber,
    state::{Job, State},
};

/// The limits of one read. Its last job may take it beyond the limit in bytes.
const MAX_READ_JOBS: usize = 512;
const MAX_READ_BYTES: usize = 512 << 10;
/// With more bytes than this in memory, the next read replaces them.
const MAX_KEPT_BYTES: usize = 4 << 20;

/// The content of a job, or `None` if Raft has released it.
pub(super) type Content = Option<Bytes>;

type Contents = Vec<(JobNumber, Content)>;

pub(super) struct ReadAhead {
    raft: Group<State>,
    /// What has been read, and has not been taken yet.
    contents: HashMap<JobNumber, Content, RandomState>,
    /// The read that is under way.
    reading: Option<BoxFuture<'static, io::Result<Contents>>>,
    /// The size of `contents`, and what the read is expected to add, in bytes.
    kept_bytes: usize,
    expected_bytes: usize,
}

/// How much memory the next jobs may take.
#[derive(Clone, Copy)]
pub(super) struct Room {
    /// The last job may exceed this.
    pub(super) bytes: u64,
    /// The average size of the queue's jobs. That of a single job is unknown until it is read.
    pub(super) job_len: u64,
}

impl ReadAhead {
    pub(super) fn new(raft: Group<State>) -> Self {
        Self { raft, contents: HashMap::default(), reading: None, kept_bytes: 0, expected_bytes: 0 }
    }

    /// Returns the memory that the contents take, with those that are being read.
    pub(super) fn bytes(&self) -> u64 {
        (self.kept_bytes + self.expected_bytes) as u64
    }

    /// Returns whether the content of a job has been read.
    pub(super) fn has(&self, number: JobNumber) -> bool {
        self.contents.contains_key(&number)
    }

    pub(super) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    /// Takes the content of a job. Returns `None` if that must be read first, and `Some(None)` if a read has found it
    /// released.
    pub(super) fn take(&mut self, number: JobNumber, job: &Job) -> Option<Content> {
        if let Some(content) = self.contents.remove(&number) {
            self.kept_bytes -= content.as_ref().map_or(0, Bytes::len);
            return Some(content);
        }

        let recent = self.recent(number, job)?;
        Some(Some(recent))
    }

    /// Returns the content of a job if Raft has it in memory. The parts of a large job must be joined, so they are always read.
    fn recent(&self, number: JobNumber, job: &Job) -> Option<Bytes> {
        if job.has_parts() {
            None
        } else {
            self.raft.recent_blob(number)
        }
    }

    /// Begins to read the next held jobs, unless the first of them is in memory or a read is under way.
    pub(super) fn request(&mut self, state: &State, held: &RoundRobin, room: Room) {
        let job_of = |number| Some((number, state.jobs().get(number)?));
        let Some((first, job)) = held.upcoming().next().and_then(job_of) else {
            return;
        };
        if room.bytes == 0
            || self.is_reading()
            || self.has(first)
            || self.recent(first, job).is_some()
        {
            return;
        }

        // Jobs that were given back or removed never take their contents.
        self.contents.retain(|number, _| held.contains(*number));
        self.count_kept();
        if self.kept_bytes > MAX_KEPT_BYTES {
            self.clear();
        }

        // A large job is read by itself, and only when it is the next.
        if job.has_parts() {
            let blobs: Vec<_> = job.blobs(first).collect();
            self.expected_bytes = blobs.len() * PART_LEN;
            self.reading = Some(read_parts(self.raft.clone(), first, blobs).boxed());
            return;
        }

        let numbers: Vec<_> = held
            .upcoming()
            .take(MAX_READ_JOBS)
            .filter_map(job_of)
            .filter(|(number, job)| !job.has_parts() && !self.contents.contains_key(number))
            .map(|(number, _)| number)
            .collect();

        let max_bytes = room.bytes.min(MAX_READ_BYTES as u64) as usize;
        let job_len = room.job_len.min(PART_LEN as u64) as usize;
        self.expected_bytes = (numbers.len() * job_len).min(max_bytes + job_len);

        let blobs = self.raft.read_blobs(numbers.clone(), max_bytes);
        self.reading = Some(
            async move {
                // The read may end early, and then has the contents of only the first jobs.
                let contents = blobs.await?;
                Ok(numbers.into_iter().zip(contents).collect())
            }
            .boxed(),
        );
    }

    /// Waits for the read that is under way, and for ever if there is none. It is cancel safe.
    pub(super) async fn finish(&mut self) -> io::Result<()> {
        let Some(reading) = &mut self.reading else {
            return pending().await;
        };

        let read = reading.await;
        self.reading = None;
        self.expected_bytes = 0;
        self.contents.extend(read?);
        self.count_kept();
        Ok(())
    }

    fn count_kept(&mut self) {
        self.kept_bytes = self.contents.values().flatten().map(Bytes::len).sum();
    }

    /// Frees the contents that have been read.
    pub(super) fn clear(&mut self) {
        if !self.contents.is_empty() {
            self.contents = HashMap::default();
            self.kept_bytes = 0;
        }
    }
}

/// Reads and joins the blobs of a large job.
async fn read_parts(
    raft: Group<State>,
    number: JobNumber,
    mut blobs: Vec<u64>,
) -> io::Result<Contents> {
    let mut whole = Vec::with_capacity(blobs.len() * PART_LEN);
    while !blobs.is_empty() {
        let parts = raft.read_blobs(blobs.clone(), MAX_READ_BYTES).await?;
        blobs.drain(..parts.len());

        for part in parts {
            // A part is released, so the job is over.
            let Some(part) = part else {
                return Ok(vec![(number, None)]);
            };
            whole.extend_from_slice(&part);
        }
    }
    Ok(vec![(number, Some(whole.into()))])
}
