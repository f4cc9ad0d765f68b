//! Gets the content of a queue's next jobs into memory, so that its feeder never waits for the disk.
//!
//! The group has the latest jobs in memory anyway. Older ones are read on a thread that may block, many at a time.

use std::{collections::HashMap, future::pending, io};

use bytes::Bytes;
use dchan_raft::internal::Group;
use foldhash::fast::RandomState;
use futures::{FutureExt, future::BoxFuture};

use super::held::Held;
use crate::{
    base::content::PART_LEN,
    entry::JobNumber,
    state::{Job, State},
};

/// The limits of one read, which exceeds the bytes by its last job.
const MAX_READ_JOBS: usize = 512;
const MAX_READ_BYTES: usize = 512 << 10;
/// With more bytes than this in memory, the next read replaces them.
const MAX_KEPT_BYTES: usize = 4 << 20;

/// The content of a job, or `None` if the group has released it.
pub(super) type Content = Option<Bytes>;

type Contents = Vec<(JobNumber, Content)>;

pub(super) struct ReadAhead {
    group: Group<State>,
    contents: HashMap<JobNumber, Content, RandomState>,
    reading: Option<BoxFuture<'static, io::Result<Contents>>>,
}

impl ReadAhead {
    pub(super) fn new(group: Group<State>) -> Self {
        Self { group, contents: HashMap::default(), reading: None }
    }

    /// Takes the content of a job, if it is in memory.
    pub(super) fn take(&mut self, number: JobNumber, job: &Job) -> Option<Content> {
        self.contents.remove(&number).or_else(|| self.recent(number, job).map(Some))
    }

    fn recent(&self, number: JobNumber, job: &Job) -> Option<Bytes> {
        if job.has_parts() {
            None
        } else {
            self.group.recent_blob(number)
        }
    }

    /// Begins to read the next held jobs, unless the first of them is in memory or a read is under way.
    pub(super) fn request(&mut self, state: &State, held: &Held) {
        let job_of = |number| Some((number, state.jobs().get(number)?));
        let Some((first, job)) = held.upcoming().next().and_then(job_of) else {
            return;
        };
        if self.reading.is_some()
            || self.contents.contains_key(&first)
            || self.recent(first, job).is_some()
        {
            return;
        }
        self.contents.retain(|number, _| held.contains(*number));
        if self.contents.values().flatten().map(Bytes::len).sum::<usize>() > MAX_KEPT_BYTES {
            self.contents.clear();
        }
        let group = self.group.clone();
        self.reading = Some(if job.has_parts() {
            read_parts(group, first, job.blobs(first).collect()).boxed()
        } else {
            let next = held.upcoming().take(MAX_READ_JOBS).filter_map(job_of);
            let next = next
                .filter(|(number, job)| !job.has_parts() && !self.contents.contains_key(number));
            let numbers: Vec<_> = next.map(|(number, _)| number).collect();
            let reading = group.read_blobs(numbers.clone(), MAX_READ_BYTES);
            async move { Ok(numbers.into_iter().zip(reading.await?).collect()) }.boxed()
        });
    }

    /// Waits for the read that is under way, and for ever if there is none. It is cancel safe.
    pub(super) async fn finish(&mut self) -> io::Result<()> {
        let Some(reading) = &mut self.reading else {
            return pending().await;
        };
        let read = reading.await;
        self.reading = None;
        self.contents.extend(read?);
        Ok(())
    }

    /// Frees the memory, because no job is held.
    pub(super) fn clear(&mut self) {
        if !self.contents.is_empty() {
            self.contents = HashMap::default();
        }
    }
}

/// Reads and joins the blobs of a large job.
async fn read_parts(
    group: Group<State>,
    number: JobNumber,
    mut blobs: Vec<u64>,
) -> io::Result<Contents> {
    let mut whole = Vec::with_capacity(blobs.len() * PART_LEN);
    while !blobs.is_empty() {
        let parts = group.read_blobs(blobs.clone(), MAX_READ_BYTES).await?;
        blobs.drain(..parts.len());
        for part in parts {
            let Some(part) = part else {
                return Ok(vec![(number, None)]);
            };
            whole.extend_from_slice(&part);
        }
    }
    Ok(vec![(number, Some(whole.into()))])
}
