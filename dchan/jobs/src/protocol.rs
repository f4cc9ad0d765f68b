//! The requests of clients to the leader of the replicated queues. Fields and variants may be added.

use bytes::Bytes;
use dchan_core::{JobId, Namespace, NodeId, internal::queue::FencedOutcome};
use dchan_raft::internal::Replica;
use serde::{Deserialize, Serialize};

use crate::{
    JobState, QueueChange, QueueJob, QueueStatus, ScheduleStatus,
    content::PART_LEN,
    entry::{
        BatchId, Cursor, JobNumber, Millis, NewJob, Origin, Outcome, PushOptions, Recurring,
        Settings,
    },
    info::JobPage,
    limits::Limits,
    status::{JobEnd, JobStatus},
};

/// The service for batches of commands, and for the last outcomes of workers.
const COMMANDS: u8 = 40;
/// The service for the parts of large jobs, which must not hold up other commands.
const PARTS: u8 = 41;
const QUERIES: u8 = 42;
/// The service at which each node with a data directory tells what it knows of the group, without asking the leader.
pub(crate) const STATUS: u8 = 47;
/// The service at which each such node tells the time on its wall clock, in milliseconds since 1970.
pub(crate) const WALL_CLOCK: u8 = 48;
pub(crate) const SERVICES: [u8; 3] = [COMMANDS, PARTS, QUERIES];

/// The maximum number of commands in a batch.
pub(crate) const MAX_BATCH_COMMANDS: usize = 1024;
/// The limit for the [weights](Command::weight) of the commands in a batch.
pub(crate) const MAX_BATCH_WEIGHT: usize = 512 << 10;
/// Exceeds the encoded length of an [`Origin`].
const ORIGIN_WEIGHT: usize = 64;
/// The maximum length of a unique key, and of the reason of a failure, in bytes.
pub(crate) const MAX_TEXT_LEN: usize = 4096;
/// The maximum length of the name of a group or a schedule, in bytes.
const MAX_NAME_LEN: usize = 256;
/// The maximum size of the job of a schedule, in bytes. Each founder keeps it in memory.
const MAX_SCHEDULED_LEN: usize = 32 << 10;
/// The maximum number of jobs in [`Query::Ends`] and [`Query::Loans`].
pub(crate) const MAX_ENDS: usize = 500;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Batch(BatchId, Vec<Command>),
    Part {
        upload: u64,
        index: u32,
        content: Bytes,
    },
    /// The last outcomes of the workers of a process that is about to exit. The answer follows their commit.
    Outcomes(Vec<FencedOutcome>),
    Query(Query),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Command {
    pub(crate) queue: Namespace,
    pub(crate) action: Action,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Creates the queue unless it exists, and changes the settings that are set.
    Open(Settings),
    /// Adds a job, and creates the queue if necessary. `size` is that of the whole message, with its schema.
    Push {
        job: NewJob,
        size: u64,
        content: Bytes,
        #[serde(default)]
        options: PushOptions,
    },
    Change(QueueChange, Option<Cursor>),
    /// Removes the queue, unless it has jobs.
    Delete,
    /// Prepares the queue for jobs from a disk, with the settings and the pause that they had there.
    Adopt(Settings, Option<Origin>),
    /// Lets the receipts of these jobs expire after this time.
    Release(Vec<Origin>, Millis),
    /// Removes a job, or has its worker stop it.
    Cancel(JobId),
    /// Creates the queue unless it exists, and changes the limits that are set. With `true`, the others are removed.
    Limit(Limits, bool),
    /// Creates the queue unless it exists, and adds or replaces the schedule with this name.
    Schedule(Box<str>, Box<Recurring>),
    Unschedule(Box<str>),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Query {
    /// The status of the queues whose names follow `after`, one page at a time.
    Queues {
        after: Option<Namespace>,
    },
    Queue(Namespace),
    /// A number that changes with the names of the queues.
    Generation,
    Jobs {
        queue: Namespace,
        state: JobState,
        after: Option<JobNumber>,
        most: usize,
    },
    Status {
        queue: Namespace,
        job: JobId,
    },
    /// One part of the content of a job.
    Read {
        queue: Namespace,
        job: JobId,
        part: usize,
    },
    /// The start of the content of a job, as text.
    Excerpt {
        queue: Namespace,
        job: JobId,
    },
    /// The jobs in all states, one page at a time.
    AllJobs {
        queue: Namespace,
        after: Option<JobNumber>,
    },
    /// The leader, and how far each copy is.
    Copies,
    /// How these jobs have ended, if they have.
    Ends(Vec<(Namespace, JobId)>),
    /// The schedules of a queue whose names follow `after`, one page at a time.
    Schedules {
        queue: Namespace,
        after: Option<Box<str>>,
    },
    /// Whether workers should stop these jobs, which they have got with these stamps. Release 0.4 cannot decode it.
    Loans(Vec<(Namespace, JobId, u64)>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The outcome of each command. `seen` is for the next [`BatchId`], and `full` explains [`Outcome::Full`].
    Applied {
        outcomes: Vec<Outcome>,
        seen: u64,
        full: Option<String>,
    },
    /// Nothing was applied now, but the group cannot tell whether an earlier copy of the batch was.
    Forgotten {
        seen: u64,
    },
    /// The part or the outcomes are committed.
    Committed,
    Queues(Vec<QueueStatus>),
    Generation(u64),
    Jobs(Vec<QueueJob>),
    Status(JobStatus),
    Read(Option<ContentPart>),
    Excerpt(Option<String>),
    AllJobs(JobPage),
    Copies(Copies),
    /// The disks are too full for the request, for this reason. It has changed nothing.
    Full(String),
    /// The request can never succeed, for this reason. It has changed nothing.
    Refused(String),
    /// The founders cannot keep replicated queues, for this reason.
    Unable(String),
    /// This node cannot handle the request now, and has changed nothing.
    NotLeader {
        leader: Option<NodeId>,
        reason: String,
    },
    /// This node could not commit the request, which may still take effect.
    Unconfirmed,
    Ends(Vec<Option<JobEnd>>),
    Schedules(Vec<ScheduleStatus>),
    Loans(Vec<Option<Void>>),
}

/// Why a worker should stop a job whose lane it has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Void {
    Done,
    Cancelled,
    /// A worker has a later loan of the job.
    Superseded,
}

/// The copies of the replicated queues, as their leader sees them.
#[derive(Serialize, Deserialize)]
pub struct Copies {
    pub leader: NodeId,
    pub all: Vec<Replica>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ContentPart {
    /// Shows whether two parts belong to the same job, as an id can be used again.
    pub(crate) job: JobNumber,
    pub(crate) parts: usize,
    pub(crate) content: Bytes,
}

impl Request {
    pub(crate) fn service(&self) -> u8 {
        match self {
            Self::Batch(..) | Self::Outcomes(_) => COMMANDS,
            Self::Part { .. } => PARTS,
            Self::Query(_) => QUERIES,
        }
    }

    /// Checks the limits that keep entries and the state small. Clients of this version stay within them. `limit` is
    /// the maximum size of a job, in bytes.
    pub(crate) fn check(&self, limit: u64) -> Result<(), String> {
        let is_valid = match self {
            Self::Batch(_, commands) => {
                commands.iter().try_for_each(|command| command.action.check())?;
                let weight: usize = commands.iter().map(Command::weight).sum();
                commands.len() <= MAX_BATCH_COMMANDS
                    && weight <= MAX_BATCH_WEIGHT
                    && commands.iter().all(Command::has_short_texts)
            }
            // Headers do not count towards the limit, and may need one more part.
            Self::Part { index, .. } if u64::from(*index) > limit / PART_LEN as u64 => {
                return Err(format!(
                    "the job exceeds `limits.message` of the leader, which is {limit} bytes"
                ));
            }
            Self::Part { content, .. } => content.len() == PART_LEN,
            Self::Query(Query::Ends(jobs)) => jobs.len() <= MAX_ENDS,
            Self::Query(Query::Loans(jobs)) => jobs.len() <= MAX_ENDS,
            Self::Outcomes(_) | Self::Query(_) => true,
        };
        is_valid
            .then_some(())
            .ok_or_else(|| "the request exceeds the limits of the protocol".into())
    }

    /// Returns an upper bound for the bytes that the request adds to an entry.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Self::Batch(_, commands) => 64 + commands.iter().map(Command::weight).sum::<usize>(),
            Self::Part { content, .. } => 64 + content.len(),
            Self::Outcomes(_) | Self::Query(_) => 0,
        }
    }

    /// Returns whether the request is a reason to found the group if the cluster has none.
    pub(crate) fn needs_group(&self) -> bool {
        let creates = |command: &Command| {
            matches!(
                command.action,
                Action::Open(_)
                    | Action::Adopt(_, Some(_))
                    | Action::Push { .. }
                    | Action::Limit(..)
                    | Action::Schedule(..)
            )
        };
        match self {
            Self::Batch(_, commands) => commands.iter().any(creates),
            Self::Part { .. } => true,
            Self::Outcomes(_) | Self::Query(_) => false,
        }
    }
}

impl Action {
    /// Returns why the action is invalid. A client checks this first, because the leader refuses the whole batch.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self {
            Self::Push { job, options, .. } => options.check(job),
            Self::Limit(limits, _) => limits.check(),
            Self::Unschedule(name) => check_name("schedule", name),
            Self::Schedule(name, recurring) => {
                check_name("schedule", name)?;
                recurring.group.iter().try_for_each(|group| check_name("group", group))?;
                match (recurring.content.len(), recurring.timing.to_string().len()) {
                    (len, _) if len > MAX_SCHEDULED_LEN => Err(format!(
                        "the job of the schedule has {len} bytes: expected at most {MAX_SCHEDULED_LEN}"
                    )),
                    (_, len) if len > 2 * MAX_NAME_LEN => {
                        Err("the timing of the schedule is too long".into())
                    }
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

impl PushOptions {
    pub(crate) fn check(&self, job: &NewJob) -> Result<(), String> {
        if self.replaces && job.unique.is_none() {
            return Err("`replace` needs a unique key".into());
        }
        self.group.iter().try_for_each(|group| check_name("group", group))
    }
}

fn check_name(kind: &str, name: &str) -> Result<(), String> {
    match name.len() {
        1..=MAX_NAME_LEN => Ok(()),
        len => Err(format!("the name of the {kind} has {len} bytes: expected 1 to {MAX_NAME_LEN}")),
    }
}

impl Command {
    /// Returns an upper bound for the bytes that the command adds to an entry, without the lists of changed jobs.
    pub(crate) fn weight(&self) -> usize {
        let variable = match &self.action {
            Action::Schedule(name, recurring) => {
                name.len() + recurring.content.len() + 4 * MAX_NAME_LEN
            }
            Action::Unschedule(name) => name.len(),
            Action::Push { job, content, options, .. } => {
                let arrival = job.arrival.as_ref().map_or(0, |_| 2 * ORIGIN_WEIGHT);
                job.text_len()
                    + content.len()
                    + arrival
                    + options.group.as_deref().map_or(0, str::len)
            }
            Action::Adopt(..) => ORIGIN_WEIGHT,
            Action::Release(jobs, _) => jobs.len() * ORIGIN_WEIGHT,
            Action::Change(
                QueueChange::RetryReason(reason, _) | QueueChange::DiscardReason(reason, _),
                _,
            ) => reason.len(),
            Action::Open(_)
            | Action::Change(..)
            | Action::Delete
            | Action::Cancel(_)
            | Action::Limit(..) => 0,
        };
        160 + self.queue.as_str().len() + variable
    }

    fn has_short_texts(&self) -> bool {
        !matches!(&self.action, Action::Push { job, .. } if job.text_len() > 2 * MAX_TEXT_LEN)
    }
}
