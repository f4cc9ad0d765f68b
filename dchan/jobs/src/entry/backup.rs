//! The contents of a backup. A restore puts the same records into the log.
//!
//! They are encoded by position, so no type here may change, nor any that they contain. Times are in milliseconds since
//! 1970.

use bytes::Bytes;
use dchan_core::{JobId, Namespace};
use serde::{Deserialize, Serialize};

use crate::{
    JobState, Priority,
    entry::{End, Format, Millis, PAGE_LEN, Page, Recurring, Role, Settings, Supplement},
    options::{
        limits::{Limits, Rate},
        retry::Retries,
    },
};

/// The weight of any record, without its texts and its content.
const RECORD_WEIGHT: usize = 160;
/// What a schedule weighs besides, for its name, its group and its timing.
const SCHEDULE_WEIGHT: usize = 2048;
/// What the role of a job weighs besides, without its topic.
const ROLE_WEIGHT: usize = 96;
/// What the supplement of a job weighs besides.
const SUPPLEMENT_WEIGHT: usize = 16;
/// The weight of a page of a batch, with its position.
const PAGE_WEIGHT: usize = 10 + 2 * PAGE_LEN;

/// The first frame of a backup. Each further one is a list of [`Section`]s, and the last is empty.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// A random number that identifies the backup.
    pub(crate) id: u64,
    pub(crate) taken_at: Millis,
    pub(crate) jobs: u64,
    /// The highest token that any singleton has had.
    pub(crate) last_token: i64,
}

/// What version 2 adds, in a frame after the head.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Additions {
    pub(crate) bounds: Vec<(Namespace, u64)>,
    /// The backup may have records of topics and batches, which version 1 lacks.
    pub(crate) has_later_records: bool,
}

/// The next records of one queue.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Section {
    pub(crate) queue: Namespace,
    pub(crate) records: Vec<Record>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Record {
    /// The first record of each queue.
    Queue(Box<SavedQueue>),
    Schedule(Box<SavedSchedule>),
    /// One of the first parts of the next job's content.
    Part(Bytes),
    /// A job, with the rest of its content.
    Job(Box<SavedJob>, Bytes),
    /// An id that stays taken until this time.
    Remembered(JobId, End, Millis),

    // Version 2.
    Subscription {
        pattern: Box<str>,
        may_miss: bool,
    },
    /// Like `Job`, for one with a role.
    JobWithRole(Box<SavedJob>, Bytes, Box<SavedRole>),
    /// A batch that has begun in this queue or has had jobs there, with the next pages of its members in all queues. Each page
    /// comes with its first [position](SavedRole::position).
    Batch(JobId, Box<SavedBatch>, Vec<(u64, Page)>),

    // Version 3.
    /// Like `Job` or `JobWithRole`, for one with a supplement.
    JobWithSupplement(Box<SavedJob>, Bytes, Option<Box<SavedRole>>, Supplement),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedRole {
    pub(crate) role: Role,
    /// The batch of a member or a follow-up.
    pub(crate) batch: Option<SavedBatch>,
    /// Tells a member from the others of its batch.
    pub(crate) position: Option<u64>,
}

/// A batch without its members.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedBatch {
    /// Tells it from an earlier or later batch with the same id.
    pub(crate) stamp: u64,
    pub(crate) is_closed: bool,
    pub(crate) ended_at: Option<Millis>,
    /// Its follow-up has become ready.
    pub(crate) is_followed: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedQueue {
    pub(crate) settings: Settings,
    pub(crate) limits: Limits,
    pub(crate) group_rate: Option<Rate>,
    pub(crate) is_paused: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedSchedule {
    pub(crate) name: Box<str>,
    pub(crate) recurring: Box<Recurring>,
    pub(crate) is_paused: bool,
    pub(crate) last_tick: Millis,
    pub(crate) last_job: Option<JobId>,
    pub(crate) last_end: Option<End>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedJob {
    pub(crate) id: JobId,
    /// Never `Running`: such a job is saved as waiting, or as failed if that was its last attempt.
    pub(crate) state: JobState,
    /// When the job is due, has become ready or has failed.
    pub(crate) time: Millis,
    /// The time of its push, in seconds since 1970.
    pub(crate) pushed_at: u32,
    /// The number of attempts that have ended.
    pub(crate) attempts: u32,
    pub(crate) retries: Retries,
    pub(crate) reason: Option<Box<str>>,
    pub(crate) unique: Option<Box<str>>,
    /// How long its id stays taken after its end.
    pub(crate) remember: Millis,
    pub(crate) priority: Priority,
    pub(crate) group: Option<Box<str>>,
    /// The job may have begun, and so goes first in a group that runs one job at a time.
    pub(crate) is_started: bool,
    pub(crate) expires: Option<Millis>,
}

/// The record of a job, whichever version has written it.
pub(crate) struct JobRecord {
    pub(crate) job: Box<SavedJob>,
    /// The rest of its content, after the parts.
    pub(crate) content: Bytes,
    pub(crate) role: Option<Box<SavedRole>>,
    pub(crate) supplement: Supplement,
}

/// Chooses the smallest record that can express the job.
impl From<JobRecord> for Record {
    fn from(record: JobRecord) -> Self {
        let JobRecord { job, content, role, supplement } = record;
        if supplement != Supplement::default() {
            return Self::JobWithSupplement(job, content, role, supplement);
        }

        match role {
            Some(role) => Self::JobWithRole(job, content, role),
            None => Self::Job(job, content),
        }
    }
}

impl Record {
    /// Returns `None` unless this is the record of a job.
    pub(crate) fn into_job(self) -> Option<JobRecord> {
        let (job, content, role, supplement) = match self {
            Self::Job(job, content) => (job, content, None, Supplement::default()),
            Self::JobWithRole(job, content, role) => {
                (job, content, Some(role), Supplement::default())
            }
            Self::JobWithSupplement(job, content, role, supplement) => {
                (job, content, role, supplement)
            }
            _ => return None,
        };
        Some(JobRecord { job, content, role, supplement })
    }

    /// Returns the role of a job.
    pub(crate) fn role(&self) -> Option<&SavedRole> {
        match self {
            Self::JobWithRole(_, _, role) | Self::JobWithSupplement(_, _, Some(role), _) => {
                Some(role)
            }
            _ => None,
        }
    }

    /// Returns the [unfinished batch](SavedRole::unfinished_batch) of a job.
    pub(crate) fn unfinished_batch(&self) -> Option<JobId> {
        self.role()?.unfinished_batch()
    }

    /// Returns an upper bound for its encoded length.
    pub(crate) fn weight(&self) -> usize {
        let variable = match self {
            Self::Queue(_) | Self::Remembered(..) => 0,
            Self::Batch(_, _, pages) => pages.len() * PAGE_WEIGHT,
            Self::Schedule(schedule) => SCHEDULE_WEIGHT + schedule.recurring.content.len(),
            Self::Subscription { pattern, .. } => pattern.len(),
            Self::Part(content) => content.len(),
            Self::Job(job, content) | Self::JobWithRole(job, content, _) => {
                job.text_len() + content.len()
            }
            Self::JobWithSupplement(job, content, ..) => {
                job.text_len() + content.len() + SUPPLEMENT_WEIGHT
            }
        };
        RECORD_WEIGHT + variable + self.role().map_or(0, SavedRole::weight)
    }

    /// Returns the content that becomes a blob.
    pub(crate) fn content_mut(&mut self) -> Option<&mut Bytes> {
        match self {
            Self::Part(content)
            | Self::Job(_, content)
            | Self::JobWithRole(_, content, _)
            | Self::JobWithSupplement(_, content, ..) => Some(content),
            _ => None,
        }
    }

    /// Returns the first format of the log in which it can be restored.
    fn format(&self) -> Format {
        match self {
            Self::JobWithSupplement(..) => Format::Four,
            Self::Subscription { .. } | Self::JobWithRole(..) | Self::Batch(..) => Format::Three,
            _ => Format::Two,
        }
    }
}

impl SavedRole {
    /// Returns the batch of a member or a follow-up, with its id.
    pub(crate) fn batch_with_id(&self) -> Option<(JobId, &SavedBatch)> {
        let (Role::Member(id) | Role::FollowUp(id)) = self.role else {
            return None;
        };
        Some((id, self.batch.as_ref()?))
    }

    /// Returns the id of that batch, if it had not ended at the time of the backup. A restore reopens it.
    pub(crate) fn unfinished_batch(&self) -> Option<JobId> {
        let (id, batch) = self.batch_with_id()?;
        batch.ended_at.is_none().then_some(id)
    }

    fn weight(&self) -> usize {
        ROLE_WEIGHT + self.role.topic().map_or(0, str::len)
    }
}

impl SavedJob {
    fn text_len(&self) -> usize {
        [&self.reason, &self.unique, &self.group]
            .into_iter()
            .flatten()
            .map(|text| text.len())
            .sum()
    }
}

/// Returns the first format of the log in which these records can be restored.
pub(crate) fn format_of(records: &[Record]) -> Format {
    records.iter().map(Record::format).max().unwrap_or(Format::Two)
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    // Encoding into memory cannot fail.
    postcard::to_vec(value).unwrap_or_default().into()
}
