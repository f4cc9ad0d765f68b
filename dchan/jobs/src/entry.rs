//! The entries of the replicated log. They hold the leader's decisions, so applying one involves no choice.
//!
//! An [`Entry`] is a list of operations ([`Op`]). One kind of operation is a *bundle*: the commands that a client's
//! session has sent together, each as a [`Step`]. The contents of jobs travel beside the entry as its *payloads*, to
//! which operations refer by index. A job is *lent* while a worker may have it.
//!
//! Entries and checkpoints are encoded by position. No type here may change, and a new variant belongs to a new
//! format. A leader writes only the latest format, and its first entry raises the state to that.
//!
//! A *blob* is a payload that Raft keeps on the disk. Some jobs have moved here from a *local queue*, which dchan 0.8
//! and earlier stored on the disk of one node. A *receipt* in the state records each such job, and each pause from there,
//! so that it is taken over only once.

pub(crate) mod backup;
mod supplement;

use std::{collections::BTreeMap, io, time::Duration};

use bytes::Bytes;
use dchan_core::{JobId, Namespace, internal::retry::RetryPolicy};
pub use dchan_report::internal::JobCause;
use serde::{Deserialize, Serialize};

pub use self::supplement::Supplement;
pub use crate::base::millis::{Millis, millis};
pub use crate::info::background::Background;
use crate::{
    JobState, JobStatus, Priority, Timing,
    options::{
        limits::{Limits, Rate},
        retry::{Retries, retry_policy},
    },
};

/// The version of entries and checkpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    /// The format of the state before its first entry.
    #[default]
    One = 1,
    /// Adds retry options for single jobs, more than 15 attempts, operations on groups and schedules, singletons,
    /// and restores.
    Two = 2,
    /// Adds the bounds of queues, topics, batches and runs, and ends the delay of a job without a retry.
    Three = 3,
    /// Adds the [`Supplement`] of a job. A failed job holds no unique key and does not count towards a bound, a member that is
    /// replaced within its batch counts once, and the retry of a member can reopen its batch.
    Four = 4,
}

/// How long the outcome of a job can be asked for, unless the queue has another setting.
const DEFAULT_KEEP_OUTCOMES: Duration = Duration::from_hours(1);

/// Stands for the payload of a push or a tick that must add no job. The step can still find a duplicate.
pub(crate) const NO_PAYLOAD: u32 = u32::MAX;

/// Identifies a job among those of all queues, in push order. It is also the number of the blob with the job's content.
pub(crate) type JobNumber = u64;

/// All that the leader has decided since its last entry.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The format is encoded before the entry, so that an unknown one is recognised without decoding the rest.
    #[serde(skip)]
    pub(crate) format: Format,
    /// The leader's wall clock, in seconds since 1970. It is only shown, and decides nothing.
    pub(crate) wall: u32,
    pub(crate) ops: Vec<Op>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Op {
    /// A bundle of a client's commands, which takes effect once.
    Bundle(BundleId, Vec<Step>),
    /// One part of a large job, whose push follows.
    Part { upload: u64, index: u32, payload: u32 },
    /// Drops the parts of a job whose push was refused.
    Abandon { upload: u64 },
    /// A worker may have this job from now on. With `is_counted`, that is an attempt even if no worker admits to it.
    Lend { job: JobNumber, is_counted: bool },
    /// A worker has completed the job.
    Done(JobNumber),
    /// A lent job is back, and not done.
    Back(JobNumber, Return),
    /// A schedule is due.
    Tick(Tick),

    // Format 2.
    /// Grants the lease of a singleton, unless it has a holder. The token is raised above all earlier ones. `epoch` counts
    /// the recoveries of the cluster.
    Grant { name: Box<str>, holder: Holder, epoch: u32 },
    /// Ends the lease of a singleton, if this offer has it.
    Revoke { name: Box<str>, offer: u64 },
    /// A backup with this last token is restored. Later tokens exceed it, and the next grant waits until any lease is over.
    RestoreToken(i64),

    // Format 3.
    /// Gives the members of batches a new range of positions, which follows from this time on the leader's wall clock.
    NewPositions(Millis),
}

/// Who has the lease of a singleton.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Holder {
    /// The random id under which a node has asked for this lease.
    pub(crate) offer: u64,
    /// The address of that node.
    pub(crate) node: Box<str>,
    /// The fencing token of the lease, which exceeds that of every earlier lease.
    pub(crate) token: i64,
}

/// One tick of a schedule, with its job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tick {
    pub(crate) queue: u32,
    pub(crate) name: Box<str>,
    /// The tick is ignored unless this is the last tick of the schedule.
    pub(crate) after: LastTick,
    /// The last tick of the schedule once this one is applied.
    pub(crate) last: LastTick,
    pub(crate) id: JobId,
    pub(crate) payload: u32,
}

/// The time up to which a schedule has ticked, or else that of its first declaration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastTick {
    /// By the clock of the Raft group.
    pub(crate) time: Millis,
    /// In milliseconds since 1970, if the tick was that of a cron expression.
    pub(crate) wall: Option<Millis>,
}

/// Why a lent job is back, and what becomes of it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Return {
    /// No worker has begun the job.
    Unbegun,
    /// A new leader has found the job at no worker. It may have begun in a process that is gone.
    Missing,
    /// No worker can decode the job. That uses no attempt.
    Unreadable { delay: Millis },
    /// Only stored logs have this. It is like `Retry`, and the words of the reason tell its cause.
    RetryWithoutCause { delay: Millis, reason: Box<str> },
    /// The same for `Fail`.
    FailWithoutCause { reason: Box<str> },
    /// The worker has postponed the job. That uses no attempt.
    Snoozed { delay: Millis },

    // Format 4.
    /// An attempt has failed, and another one follows.
    Retry { delay: Millis, reason: Box<str>, cause: JobCause },
    /// An attempt has failed, and was the last.
    Fail { reason: Box<str>, cause: JobCause },
    /// The leader lets the job wait for its retry once more. That uses no attempt.
    Postponed { delay: Millis },
}

/// Identifies a bundle of commands, so that a repeat is recognised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BundleId {
    /// The random id of the client's session.
    pub(crate) session: u64,
    /// Counts the bundles of the session.
    pub(crate) sequence: u64,
    /// A number of entries that had been applied before the bundle was first sent. If the state does not know the
    /// session, but has evicted none that was used after that entry, the bundle is no repeat.
    pub(crate) seen: u64,
}

/// One command of a client, as the leader has resolved it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Creates a queue unless it exists, and changes the settings that are set.
    Open(Namespace, Settings),
    /// Adds a job, whose content is the entry's payload with this index. With `lend`, the job is lent at once.
    Push {
        queue: Namespace,
        job: NewJob,
        payload: u32,
        lend: bool,
    },
    SetPaused(Namespace, bool),
    /// Makes those of these jobs ready that are failed or delayed, and resets their attempts. It skips the follow-ups that
    /// have failed because their batches are incomplete.
    Retry(Vec<JobNumber>, Option<Cursor>),
    /// Removes these jobs, none of which is at a worker.
    Discard(Vec<JobNumber>, Option<Cursor>),
    /// Removes a queue, unless it has jobs.
    Delete(Namespace),
    /// Changes nothing. The outcome is logged so that a repeat of the bundle gets the same one.
    Answer(Outcome),
    /// Creates a queue unless it exists, and changes the settings that it lacks. Pauses it, unless the pause has a receipt.
    Adopt(Namespace, Settings, Option<Origin>),
    /// Lets the receipts of these jobs expire after this time, as the jobs have left their disk.
    Release(Vec<Origin>, Millis),
    /// Like `Push`, for a job with options. `held` is a lent job that no worker has, and that may thus be replaced.
    PushWith {
        queue: Namespace,
        job: NewJob,
        options: PushOptions,
        payload: u32,
        lend: bool,
        held: Option<JobNumber>,
    },
    /// Removes a job, or marks it as cancelled if it is the job `running`.
    Cancel {
        queue: Namespace,
        id: JobId,
        running: Option<JobNumber>,
    },
    /// Creates a queue unless it exists, and changes the limits that are set. With `true`, the others are removed.
    Limit(Namespace, Limits, bool),
    /// Creates a queue unless it exists, and adds or replaces its schedule with this name.
    Schedule(Namespace, Box<str>, Box<Recurring>),
    Unschedule(Namespace, Box<str>),
    /// Ends a pause, and adds the receipt of the cluster-wide one, so that no node brings that back with its jobs.
    Resume(Namespace),

    // Format 2.
    /// Like `PushWith`, for a job with retry options.
    PushWithRetries {
        queue: Namespace,
        job: NewJob,
        options: PushOptions,
        retries: Box<Retries>,
        payload: u32,
        lend: bool,
        held: Option<JobNumber>,
    },
    /// Cancels all jobs of a group. `held` are the lent ones that no worker has.
    CancelGroup {
        queue: Namespace,
        group: Box<str>,
        held: Vec<JobNumber>,
    },
    /// Like `Limit`, and sets the rate for each group.
    LimitWithGroupRate(Namespace, Limits, bool, Rate),
    SetSchedulePaused(Namespace, Box<str>, bool),
    /// Adds the job of a schedule, and leaves its next tick as it is.
    RunSchedule {
        queue: Namespace,
        name: Box<str>,
        id: JobId,
        payload: u32,
    },
    /// Adds the records that the queue lacks. Their contents are the payloads from this index on. `wall` is the leader's
    /// time, in milliseconds since 1970.
    Restore {
        queue: Namespace,
        at: RestorePosition,
        records: Vec<backup::Record>,
        payload: u32,
        wall: Millis,
    },
    /// Notes that the queue has all its records, which end at this position.
    Restored(Namespace, RestorePosition),
    /// Gives a restored queue the pauses of its backup.
    ResumeRestored(Namespace),

    // Format 3.
    /// Creates a queue unless it exists, and sets or removes the number of unfinished jobs at which it refuses pushes.
    SetBound(Namespace, Option<u64>),
    /// Makes a job ready if it is delayed, and changes nothing else.
    RunNow(Namespace, JobId),
    /// Like `PushWithRetries`, for a job with a role.
    PushWithRole {
        queue: Namespace,
        job: NewJob,
        options: PushOptions,
        retries: Option<Box<Retries>>,
        role: Box<Role>,
        payload: u32,
        lend: bool,
        held: Option<JobNumber>,
    },
    /// Creates a queue unless it exists, and adds or changes its subscription to this pattern.
    Subscribe {
        queue: Namespace,
        pattern: Box<str>,
        may_miss: bool,
    },
    Unsubscribe(Namespace, Box<str>),
    /// Adds a job to all of these queues, or to none.
    Publish {
        topic: Namespace,
        event: Event,
        subscribers: Subscribers,
        payload: u32,
    },
    /// Removes a batch, unless a job depends on it.
    ForgetBatch(JobId),
    /// Removes some of the batches that have ended or are abandoned, and on which no job depends.
    ForgetUnusedBatches,
    /// Begins a *run* of pushes to this queue, or of publishes to this topic, which lasts until the next one or the end of
    /// the bundle. The steps after its first refusal are not applied.
    BeginRun(Namespace),

    // Format 4.
    /// Like `PushWithRole`, for a job with a supplement.
    PushWithSupplement {
        queue: Namespace,
        job: NewJob,
        options: PushOptions,
        retries: Option<Box<Retries>>,
        role: Option<Box<Role>>,
        supplement: Supplement,
        payload: u32,
        lend: bool,
        held: Option<JobNumber>,
    },
    /// Like `Publish`, for an event whose jobs [have a chosen id](Supplement::has_chosen_id).
    PublishWithChosenId {
        topic: Namespace,
        event: Event,
        subscribers: Subscribers,
        payload: u32,
    },
    /// Like `Retry`, for one job. It makes a follow-up ready although its batch is incomplete.
    Force(JobNumber),
}

/// What a job belongs to besides its queue. Most jobs have no role.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Role {
    /// It stems from an event of this topic.
    Event(Namespace),
    /// It counts in this batch.
    Member(JobId),
    /// It closes this batch, and becomes ready at its end.
    FollowUp(JobId),
}

/// What a member counts as in its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Progress {
    Unfinished,
    Done,
    Failed,
    Removed,
    /// It is unfinished in the backup that has brought its batch, and counts as removed until its queue is restored.
    LeftOut,
    /// Like `LeftOut`, for one that has failed in a backup, and counts as that.
    LeftOutFailed,
}

pub(crate) const PAGE_LEN: usize = 32;

/// What the members at consecutive positions of a batch count as.
pub(crate) type Page = [Option<Progress>; PAGE_LEN];

/// What the jobs of an event have besides their content.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Event {
    pub(crate) id: JobId,
    pub(crate) delay: Millis,
    pub(crate) remember: Millis,
    pub(crate) options: PushOptions,
}

/// The queues that subscribe to the topic of an event, by their numbers.
pub(crate) type Subscribers = BTreeMap<u32, Subscriber>;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Subscriber {
    /// If the queue cannot take the event, the others still get it.
    pub(crate) may_miss: bool,
    /// The memory and the disks of the founders let the queue grow.
    pub(crate) has_room: bool,
    /// The job is lent at once.
    pub(crate) lend: bool,
}

/// Why a subscribed queue cannot take an event. `protocol::Cause` describes the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Obstacle {
    Restore,
    CancelledJob,
    Bound,
    Founders,
}

/// A position among the records that a backup has for one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestorePosition {
    /// The [id](backup::Head::id) of the backup.
    pub(crate) backup: u64,
    /// The number of the queue's records before this position.
    pub(crate) record: u64,
}

/// How a job has left its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum End {
    Done,
    Cancelled,
    Expired,
}

/// When a job may begin, and whether it replaces another one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PushOptions {
    pub priority: Priority,
    pub group: Option<Box<str>>,
    /// The time after the push from which on the job does not begin.
    pub(crate) expires_in: Option<Millis>,
    /// The job takes the unique key from the job that has it.
    pub(crate) replaces: bool,
}

/// What a schedule adds, and when.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Recurring {
    pub(crate) timing: Timing,
    pub(crate) priority: Priority,
    pub(crate) group: Option<Box<str>>,
    pub(crate) may_overlap: bool,
    pub(crate) content: Bytes,
}

/// A job without its content.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewJob {
    pub id: JobId,
    pub delay: Millis,
    pub unique: Option<Box<str>>,
    /// How long the id stays taken after the job is over. With 0, it is free at once, unless it is a
    /// [chosen one](Supplement::has_chosen_id).
    pub remember: Millis,
    /// The parts that precede the payload, if the job is large.
    pub upload: Option<Upload>,
    pub past: Option<Past>,
    pub arrival: Option<Box<Arrival>>,
}

/// Names the parts of a large job.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Upload {
    pub(crate) id: u64,
    pub(crate) parts: u32,
}

/// What has happened to a job in another queue, before it was moved or imported.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Past {
    /// The time of its push, in seconds since 1970.
    pub pushed_at: u32,
    pub attempts: u8,
    pub reason: Option<Box<str>>,
    pub is_failed: bool,
}

/// How a job comes from a node that may send it again, or may share it with other nodes. The state keeps a *receipt*
/// for such a job, so that it is not added again after it is done.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Arrival {
    /// The job moves from a disk, and does not overtake the job `after`. Its receipt stays for the time `keep`.
    Moved { origin: Origin, after: Option<Origin>, keep: Millis },
    /// Only stored logs have this: a node with a local queue has passed a push on. It is a duplicate if a job with its id
    /// has arrived `within` this time. `is_repeat` says that the pusher is retrying, so such a job is its own.
    PassedOn { origin: Origin, within: Millis, is_repeat: bool },
}

/// Recognises a job on any disk that has it. Its place in a store would not do, because places are used again after a
/// power failure or a salvage, and differ between a job and its copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    /// The checksum of the queue's name.
    pub queue: u32,
    pub id: JobId,
    /// The checksum of the job's headers and message.
    pub content: u32,
    /// The job's number in its store and the time of its push, which tell it from an equal job that is pushed later.
    /// `None` matches every value.
    pub number: Option<u64>,
    pub pushed_at: Option<u32>,
}

impl Origin {
    /// The id of a cluster-wide pause. All nodes share it, so that a late one does not undo a resume.
    pub const PAUSE_EVERYWHERE: u64 = 0;

    /// Returns the origin under which the state remembers a pause. The inverted checksum keeps it apart from the jobs.
    pub fn of_pause(queue: &Namespace, pause: u64) -> Self {
        let queue = !crc32fast::hash(queue.as_str().as_bytes());
        Self { queue, id: JobId(pause.into()), content: 0, number: None, pushed_at: None }
    }
}

/// The settings of a replicated queue. A field is `None` if no program has set it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    pub attempts: Option<u32>,
    /// The first and the longest backoff delay.
    pub backoff: Option<(Duration, Duration)>,
    pub keep_outcomes: Option<Duration>,
}

/// The jobs that a change of many jobs has yet to look at. Such a change takes several entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The number of the next job to look at.
    pub(crate) first: JobNumber,
    /// The jobs from this number on were pushed after the change began, and are left out.
    pub(crate) end: JobNumber,
    /// For a change by reason, the time after which a job must not have failed. Any other change has `Millis::MAX`.
    pub(crate) failed_until: Millis,
}

/// The result of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Added,
    /// The queue has a job with this id or key. Its state is `None` if the job is over and its id is still taken.
    Known {
        id: JobId,
        state: Option<JobState>,
    },
    /// So many jobs have changed. The command must be repeated for the `rest`.
    Changed {
        jobs: u32,
        rest: Option<Cursor>,
    },
    /// The job has moved before.
    Moved,
    /// The job that must move before this one has not, or an earlier step of its run was refused.
    OutOfTurn,
    NoQueue,
    /// The queue is not deleted, because it has jobs.
    HasJobs,
    TooManyQueues,
    TooLarge {
        limit: u64,
    },
    /// The parts of a large job have expired before its push. A step with `NO_PAYLOAD` that finds no duplicate has this
    /// outcome too.
    PartsMissing,
    /// The disks or the memory of the founders are too full.
    Full,
    /// The state of a job after it was to be cancelled.
    Status(JobStatus),
    TooManySchedules,
    /// The leader does not understand the timing of a schedule.
    UnknownTiming,
    // Format 2.
    /// A restore is in the way. Clients get `Full` instead, with a reason.
    Restoring,
    // Format 3.
    /// The queue has as many jobs as its bound allows. Clients get `Full` for this too.
    AtBound,
    /// So many queues have got the job of an event, have known it, and were skipped.
    Published {
        added: u32,
        known: u32,
        missed: u32,
    },
    /// An event is not published because of the queue with this number. Clients get `Full` for this too.
    Blocked {
        queue: u32,
        obstacle: Obstacle,
    },
    TooManySubscribers,
    TooManySubscriptions,
    /// The entry could take no further publish. The client sends that again, with all commands that followed it.
    Deferred,
    BatchEnded,
    /// The batch is not forgotten, because jobs depend on it.
    BatchInUse,
    /// A restore has stopped before a member of a batch, because a worker may have the follow-up with this id.
    FollowUpLent(JobId),
    /// A restore has added its records, except for so many follow-ups whose batches have others.
    FollowUpsSkipped(u32),
    // Format 4.
    /// The job would expire before the time for which it is pushed, by the leader's clock.
    NeverDue,
}

impl Entry {
    pub(crate) fn encode(&self) -> Bytes {
        // Encoding into memory cannot fail.
        postcard::to_vec(&(self.format as u32, self)).unwrap_or_default().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        let (number, rest) = postcard::take_from_bytes(bytes).map_err(|_| malformed())?;
        let format = Format::from_number(number)?;

        // An entry must not have an operation of a later format than its own.
        match dchan_core::decode::<Self>(rest) {
            Some(entry) if entry.ops.iter().all(|op| op.format() <= format) => {
                Ok(Self { format, ..entry })
            }
            _ => Err(malformed()),
        }
    }
}

fn malformed() -> io::Error {
    io::Error::other("an entry is malformed")
}

impl Op {
    /// Returns the first format that has this operation.
    fn format(&self) -> Format {
        match self {
            Self::Grant { .. } | Self::Revoke { .. } | Self::RestoreToken(_) => Format::Two,
            Self::NewPositions(_) => Format::Three,
            Self::Back(
                _,
                Return::Retry { .. } | Return::Fail { .. } | Return::Postponed { .. },
            ) => Format::Four,
            Self::Bundle(_, steps) => steps.iter().map(Step::format).max().unwrap_or_default(),
            _ => Format::One,
        }
    }
}

impl Step {
    /// Returns the first format that has this step.
    fn format(&self) -> Format {
        match self {
            Self::PushWithSupplement { .. } | Self::PublishWithChosenId { .. } | Self::Force(_) => {
                Format::Four
            }
            Self::SetBound(..)
            | Self::RunNow(..)
            | Self::PushWithRole { .. }
            | Self::Subscribe { .. }
            | Self::Unsubscribe(..)
            | Self::Publish { .. }
            | Self::ForgetBatch(_)
            | Self::BeginRun(_)
            | Self::ForgetUnusedBatches => Format::Three,
            Self::Restore { records, .. } => backup::format_of(records),
            Self::PushWithRetries { .. }
            | Self::CancelGroup { .. }
            | Self::LimitWithGroupRate(..)
            | Self::SetSchedulePaused(..)
            | Self::RunSchedule { .. }
            | Self::Restored(..)
            | Self::ResumeRestored(_) => Format::Two,
            _ => Format::One,
        }
    }
}

impl Return {
    /// Returns whether the job has used an attempt.
    pub(crate) fn is_attempt(&self) -> bool {
        self.is_failure() || matches!(self, Self::Retry { .. } | Self::RetryWithoutCause { .. })
    }

    /// Returns whether the job has failed for good.
    pub(crate) fn is_failure(&self) -> bool {
        matches!(self, Self::Fail { .. } | Self::FailWithoutCause { .. })
    }
}

impl NewJob {
    /// Returns a job that is ready at once, and has no options.
    pub fn new(id: JobId) -> Self {
        Self { id, delay: 0, unique: None, remember: 0, upload: None, past: None, arrival: None }
    }

    /// Returns whether the job has failed for good in another queue, and is added as failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.past.as_ref().is_some_and(|past| past.is_failed)
    }

    /// Returns the length of its unique key and its reason together, in bytes.
    pub(crate) fn text_len(&self) -> usize {
        let reason = self.past.as_ref().and_then(|past| past.reason.as_deref());
        self.unique.as_deref().map_or(0, str::len) + reason.map_or(0, str::len)
    }
}

impl From<&Event> for NewJob {
    fn from(event: &Event) -> Self {
        Self { delay: event.delay, remember: event.remember, ..Self::new(event.id) }
    }
}

impl Role {
    pub(crate) fn topic(&self) -> Option<&str> {
        match self {
            Self::Event(topic) => Some(topic.as_str()),
            Self::Member(_) | Self::FollowUp(_) => None,
        }
    }
}

impl Settings {
    /// Overwrites the fields that are set in `other`.
    pub(crate) fn set(&mut self, other: &Self) {
        self.attempts = other.attempts.or(self.attempts);
        self.backoff = other.backoff.or(self.backoff);
        self.keep_outcomes = other.keep_outcomes.or(self.keep_outcomes);
    }

    /// Returns the policy for a job with these options of its own.
    pub(crate) fn retry_policy(&self, own: &Retries) -> RetryPolicy {
        let attempts = own.attempts.or(self.attempts).map(|most| most.max(1));
        retry_policy(attempts, own.backoff.or(self.backoff))
    }

    pub(crate) fn keep_outcomes(&self) -> Millis {
        millis(self.keep_outcomes.unwrap_or(DEFAULT_KEEP_OUTCOMES))
    }
}

impl Outcome {
    /// The outcome of a command that has succeeded, and concerns no jobs.
    pub(crate) const OK: Self = Self::Changed { jobs: 0, rest: None };
    /// The outcome of a publish to a topic without a subscriber.
    pub(crate) const UNROUTED: Self = Self::Published { added: 0, known: 0, missed: 0 };
}

impl Format {
    pub(crate) const LATEST: Self = Self::Four;

    /// Fails unless this program can read entries and checkpoints of this format.
    pub(crate) fn from_number(format: u32) -> io::Result<Self> {
        match format {
            1 => Ok(Self::One),
            2 => Ok(Self::Two),
            3 => Ok(Self::Three),
            4 => Ok(Self::Four),
            _ => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!(
                    "the replicated queues have format {format}: expected 1 to 4. Upgrade dchan"
                ),
            )),
        }
    }
}
