use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use tokio::time::Instant;

pub(crate) use dchan_jobs::JobState as State;

use super::{
    index::{Details, Job, Status},
    reader::Content,
};

/// A job to store.
#[derive(Clone, Debug)]
pub(crate) struct NewJob {
    /// A push with the id of an unfinished job is deduplicated.
    pub(crate) id: u128,
    /// The schema of `body`. A queue has few distinct schemas. Each is stored once per segment, and
    /// once in memory.
    pub(crate) schema: Bytes,
    pub(crate) body: Bytes,
    /// Zero if the job is ready immediately.
    pub(crate) delay: Duration,
    /// No other job with this key is stored until this job is done or discarded.
    pub(crate) unique: Option<Box<str>>,
    /// The number of attempts that the job had before it entered this store.
    pub(crate) attempts: u32,
}

impl NewJob {
    /// Returns the total size of the body, the schema and the unique key.
    pub(crate) fn len(&self) -> usize {
        self.body.len() + self.schema.len() + self.unique.as_ref().map_or(0, |key| key.len())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Insertion {
    New,
    /// The push was deduplicated against this unfinished job, which has the same id or unique key.
    Known(u128),
}

/// A job with its content, as read for an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Begun {
    pub(crate) id: u128,
    /// The number of the attempt, starting at 1. It is 0 if the job is read before its first
    /// attempt.
    pub(crate) attempt: u32,
    pub(crate) schema: Bytes,
    pub(crate) body: Bytes,
}

impl Begun {
    pub(super) fn new(id: u128, attempt: u32, content: Content) -> Self {
        Self { id, attempt, schema: content.schema, body: content.body }
    }
}

/// The beginning of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Preview {
    pub(crate) schema: Bytes,
    /// The length of the whole body, in bytes.
    pub(crate) len: usize,
    /// The first bytes of the body.
    pub(crate) start: Bytes,
}

impl Status {
    /// Returns the public state, or `None` for a job that is not fsynced yet.
    pub(super) fn state(self) -> Option<State> {
        match self {
            Self::Unsynced => None,
            Self::Waiting => Some(State::Waiting),
            Self::Delayed => Some(State::Delayed),
            Self::Running => Some(State::Running),
            Self::Failed => Some(State::Failed),
        }
    }
}

impl From<State> for Status {
    fn from(state: State) -> Self {
        match state {
            State::Waiting => Self::Waiting,
            State::Delayed => Self::Delayed,
            State::Running => Self::Running,
            State::Failed => Self::Failed,
            _ => unreachable!("the store has a status for each of `JobState::ALL`"),
        }
    }
}

/// How many unfinished jobs there are in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub waiting: usize,
    pub(crate) delayed: usize,
    pub(crate) running: usize,
    pub(crate) failed: usize,
}

/// The metadata of a job, which is available without reading from disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JobInfo {
    pub(crate) id: u128,
    /// The sequence number, which never changes. Jobs are listed in this order.
    pub(crate) number: u64,
    pub(crate) state: State,
    /// The number of started attempts, including a running one.
    pub(crate) attempts: u32,
    /// The time of the push, in whole seconds.
    pub(crate) pushed_at: SystemTime,
    /// The remaining delay. Zero unless the job is delayed.
    pub(crate) due_in: Duration,
    /// Why the last attempt failed.
    pub(crate) reason: Option<Box<str>>,
    pub(crate) unique: Option<Box<str>>,
}

impl JobInfo {
    pub(super) fn new(state: State, job: &Job, details: Option<&Details>, now: Instant) -> Self {
        let delay = details.and_then(|details| details.delay);
        Self {
            id: job.id(),
            number: job.number,
            state,
            attempts: job.attempts,
            pushed_at: UNIX_EPOCH + Duration::from_secs(job.pushed_at.into()),
            due_in: delay.map_or(Duration::ZERO, |delay| delay.due.saturating_duration_since(now)),
            reason: details.and_then(|details| details.reason.clone()),
            unique: details.and_then(|details| details.unique.as_deref().map(Box::from)),
        }
    }
}
