//! The requests of clients to the leader of the replicated queues.
//!
//! A *bundle* is the commands that a client's session sends together. The *weight* of a request or a command is an upper
//! bound for the bytes that it adds to an entry of the log.

use std::time::Duration;

use bytes::Bytes;
use dchan_core::{
    JobCounts, JobId, Namespace, NodeId,
    internal::{FencedOutcome, NodeService},
};
use dchan_raft::internal::Replica;
use serde::{Deserialize, Serialize};

use crate::{
    BatchCounts, JobState, QueueChange, QueueStatus, ScheduleStatus, SubscriptionStatus,
    base::content::PART_LEN,
    entry::{
        BundleId, Cursor, Event, JobNumber, Millis, NewJob, Obstacle, Origin, Outcome, PushOptions,
        Recurring, RestorePosition, Role, Settings, Supplement,
        backup::{Additions, Head, Record},
    },
    info::{
        listed::{Extent, FoundJob, JobList, JobView, Listing},
        selection::{Page, PageChange, PageRequest, Selection},
        status::{JobEnd, JobStatus},
    },
    options::{
        limits::{Limits, Rate, check_bound},
        retry::Retries,
        topic::{check_stored_pattern, check_topic},
    },
};

/// The services at which the leader takes a [`Request`]. Each admits only so many calls at a time, so large and waiting
/// requests do not hold up commands.
pub(crate) const SERVICES: [NodeService; 4] = [
    NodeService::QueueCommands,
    NodeService::QueueParts,
    NodeService::QueueQueries,
    NodeService::QueueRoom,
];

/// The maximum number of commands in a bundle.
pub(crate) const MAX_BUNDLE_COMMANDS: usize = 1024;
/// The limit for the [weights](Command::weight) of the commands in a bundle.
pub(crate) const MAX_BUNDLE_WEIGHT: usize = 512 << 10;
/// The maximum number of bundles that a node has in flight.
pub(crate) const MAX_BUNDLES_IN_FLIGHT: usize = 6;
/// The weight of a request, without its commands or its content.
const REQUEST_WEIGHT: usize = 64;
/// The weight of a command, without the name of its queue and its fields of variable length.
const COMMAND_WEIGHT: usize = 160;
/// The weight of the [`PushExtras`] of a push, without its role.
const EXTRAS_WEIGHT: usize = 80;
/// The weight of a [`Role`], without its topic.
const ROLE_WEIGHT: usize = 24;
/// The weight of the step for one selected job, without the name of its queue.
const SELECTED_WEIGHT: usize = 48;
/// Exceeds the encoded length of an [`Origin`].
const ORIGIN_WEIGHT: usize = 64;
/// The maximum length of a unique key, in bytes. Stored jobs can have reasons of this length, too.
pub const MAX_TEXT_LEN: usize = 4096;
/// The reason of a failure is cut to this many bytes, as workers do before they report it.
pub(crate) const MAX_REASON_LEN: usize = 1000;
/// The maximum length of the name of a group or a schedule, in bytes.
const MAX_NAME_LEN: usize = 256;
/// The maximum length of the address of a node that asks for a lease, in bytes.
const MAX_ADDRESS_LEN: usize = 2 * MAX_NAME_LEN;
/// The maximum length of a schedule's timing as text, in bytes.
const MAX_TIMING_LEN: usize = 2 * MAX_NAME_LEN;
/// The maximum size of the job of a schedule, in bytes. Each founder keeps it in memory.
pub const MAX_SCHEDULED_LEN: usize = 32 << 10;
/// The maximum number of jobs in [`Query::Ends`] and [`Query::Loans`], and of commands in [`Query::InEffect`].
pub(crate) const MAX_ENDS: usize = 500;
/// The maximum number of jobs in [`Query::Contents`].
pub(crate) const MAX_CONTENTS: usize = 1000;
/// The maximum number of queues that get one event.
pub(crate) const MAX_SUBSCRIBERS: usize = 256;

/// The number of parts that the probe for a large job names. No job has that many.
pub(crate) const PARTS_OF_PROBE: u32 = u32::MAX;

/// How long a command waits for a cancelled job that is in its way. Such a job keeps its id, and keeps its queue from
/// being deleted, until its worker has stopped it.
pub(crate) const STOPPING_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a command is refused that has met such a job.
pub(crate) const STOPPING: &str =
    "a cancelled job is in the way until its worker has stopped it: try again later";

/// Why a push fails that waits for room. It would otherwise create its queue again, without the bound and the pause.
pub(crate) const DELETED: &str =
    "the queue was deleted, and a push that waits for room does not create it again";

/// Why the push of a follow-up with one of these options is refused.
pub(crate) const FOLLOW_UP_OPTIONS: &str = "the follow-up of a batch takes no id, unique key, delay or expiry, and cannot be a member of a batch";

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Bundle(BundleId, Vec<Command>),
    /// One of the first parts of a large job. The push has the rest of its content.
    Part {
        upload: u64,
        index: u32,
        content: Bytes,
    },
    /// The last outcomes of the workers of a process that is about to exit. The answer follows their commit.
    Outcomes(Vec<FencedOutcome>),
    Query(Query),
    Lease(LeaseRequest),
    Backup(BackupRequest),
    /// Makes the tokens of singletons exceed the last one of a backup.
    RestoreToken(i64),
    /// A bundle that is sent while those with the listed ids are in flight. It is applied only if each of them is the last
    /// one of its session by then.
    BundleAhead(BundleId, Vec<Command>, Vec<BundleId>),
    /// The leader holds its answer for a moment, until there is room.
    Room(RoomRequest),
}

/// Asks for how many of a node's waiting jobs a queue has room, or all subscribers of a topic.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RoomRequest {
    pub(crate) name: Namespace,
    pub(crate) is_topic: bool,
    pub(crate) jobs: usize,
    /// The size of the first job.
    pub(crate) size: u64,
    /// The time since the node last got room there. It keeps the node's place in the line, also through a failover.
    pub(crate) waited: Millis,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum BackupRequest {
    Begin,
    /// The frames are read in their order. The last request may be repeated.
    Frame {
        backup: u64,
        index: u64,
    },
}

/// A request for the lease of a singleton.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct LeaseRequest {
    pub(crate) name: Box<str>,
    /// A random id, which makes the request safe to repeat.
    pub(crate) offer: u64,
    pub(crate) action: LeaseAction,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum LeaseAction {
    /// Takes the lease for the node with this address, if it is free. Renews it if the offer has it already.
    Acquire(Box<str>),
    Renew,
    Release,
}

/// The options that few pushes have. They are boxed, which keeps all other commands small.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PushExtras {
    pub(crate) retries: Retries,
    /// When the job is due, in milliseconds since 1970. This replaces its delay.
    pub(crate) at: Option<Millis>,
    pub(crate) role: Option<Role>,
    /// The leader decides whether the push replaces the job with its key.
    pub(crate) until_begun: bool,
    pub(crate) supplement: Supplement,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Command {
    /// The name of the queue, or for a publish that of the topic.
    pub(crate) queue: Namespace,
    pub(crate) action: Action,
    /// The command belongs to a list, whose later commands must not overtake it.
    pub(crate) is_in_list: bool,
    /// Set if the client waits for room after a refusal.
    pub(crate) attempt: Option<Attempt>,
}

/// How far a push or a publish is that can wait for room.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Attempt {
    /// It is refused while others wait, so that it does not take their room.
    First,
    /// It has had its turn.
    Granted,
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
        options: PushOptions,
        extras: Option<Box<PushExtras>>,
    },
    Change(QueueChange, Option<Cursor>),
    /// Prepares the queue for jobs from a disk, with the settings and the pause that they had there.
    Adopt(Settings, Option<Origin>),
    /// Lets the receipts of these jobs expire after this time.
    Release(Vec<Origin>, Millis),
    /// Removes a job, or has its worker stop it.
    Cancel(JobId),
    /// Creates the queue unless it exists, and changes the limits that are set. With `clears`, the others are removed.
    Limit {
        limits: Limits,
        group_rate: Option<Rate>,
        clears: bool,
    },
    /// Creates the queue unless it exists, and adds or replaces the schedule with this name.
    Schedule(Box<str>, Box<Recurring>),
    Unschedule(Box<str>),
    CancelGroup(Box<str>),
    /// Retries the failed jobs of a group.
    RetryGroup(Box<str>, Option<Cursor>),
    SetSchedulePaused(Box<str>, bool),
    /// Adds the job of a schedule, with this id.
    RunSchedule(Box<str>, JobId),
    /// Adds an encoded list of a backup's records.
    Restore(RestorePosition, Bytes),
    Restored(RestorePosition),
    ResumeRestored,
    /// Creates the queue unless it exists, and sets or removes its bound.
    SetBound(Option<u64>),
    /// Makes a job ready if it is delayed, and changes nothing else.
    RunNow(JobId),
    /// Creates the queue unless it exists, and adds or changes its subscription to this pattern.
    Subscribe {
        pattern: Box<str>,
        may_miss: bool,
    },
    Unsubscribe(Box<str>),
    /// Adds a job to each subscribed queue. `size` is that of the message, with its schema.
    Publish {
        event: Event,
        /// See [`Supplement::has_chosen_id`].
        has_chosen_id: bool,
        size: u64,
        content: Bytes,
    },
    ForgetBatch(JobId),
    ForgetUnusedBatches,
    /// Begins a [run](crate::entry::Step::BeginRun).
    BeginRun,
    /// It is the only command of its bundle, because it can take many steps.
    ChangeSelected(Box<PageChange>),
    /// Discards the jobs of the queue, and removes it. It is the only command of its bundle too.
    ///
    /// The outcome is `Changed`, with a `rest` if the command must be repeated. Any other has changed nothing: `NoQueue`,
    /// `Status` for a running or cancelled job that is in the way, and `HasJobs` if pushes wait for room.
    DeleteWithJobs {
        /// An earlier command has discarded jobs, so waiting pushes are no reason for a refusal any more.
        has_begun: bool,
    },
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Query {
    /// The status of the queues whose names follow `after`, one page at a time.
    Queues {
        after: Option<Namespace>,
    },
    Queue(Namespace),
    /// Only a leader with a majority answers this with [`Answer::Leads`].
    Probe,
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
    /// The leader, and how far each replica is.
    Copies,
    /// How these jobs have ended, if they have.
    Ends(Vec<(Namespace, JobId)>),
    /// The schedules of a queue whose names follow `after`, one page at a time.
    Schedules {
        queue: Namespace,
        after: Option<Box<str>>,
    },
    /// Whether workers should stop these jobs, which they have got with these stamps.
    Loans(Vec<(Namespace, JobId, u64)>),
    /// Like `Ends`, but the leader holds its answer for a moment, until one of the jobs ends.
    NextEnds(Vec<(Namespace, JobId)>),
    Browse(Listing),
    /// The jobs with this id, in one queue or in all.
    Find {
        queue: Option<Namespace>,
        job: JobId,
    },
    GroupCounts {
        queue: Namespace,
        group: Box<str>,
    },
    GroupJobs {
        queue: Namespace,
        group: Box<str>,
        state: JobState,
        after: Option<JobNumber>,
        most: usize,
    },
    /// Why this node could not keep a replica of the queues as they are now.
    WhyUnfit(NodeId),
    /// The subscriptions of a queue whose patterns follow `after`, one page at a time.
    Subscriptions {
        queue: Namespace,
        after: Option<Box<str>>,
    },
    BatchCounts(JobId),
    Select(Box<PageRequest>),
    /// The contents of the first of these jobs, as many as fit into an answer. That ends before a job with parts.
    Contents {
        queue: Namespace,
        jobs: Vec<JobNumber>,
        extent: Extent,
    },
    /// Whether each of these commands, with which queues are opened, would change nothing.
    InEffect(Vec<Command>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The outcome of each command. `seen` is for the next [`BundleId`]. `refusals` explains each [`Outcome::Full`].
    Applied {
        outcomes: Vec<Outcome>,
        seen: u64,
        refusals: Vec<Refusal>,
    },
    /// Nothing was applied now, but the state cannot tell whether an earlier copy of the bundle was.
    Forgotten {
        seen: u64,
    },
    /// The part or the outcomes are committed.
    Committed,
    Queues(Vec<QueueStatus>),
    Leads,
    Jobs(Vec<JobView>),
    Status(JobStatus),
    Read(Option<ContentPart>),
    Excerpt(Option<String>),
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
    /// `None` if there is no such queue.
    Browsed(Option<JobList>),
    Found(Vec<FoundJob>),
    Counts(JobCounts),
    /// The token of a lease that is granted or renewed, or `None` if the offer does not have it.
    Lease(Option<i64>),
    BackupBegun(Head, Additions),
    /// An encoded frame, or `None` if this leader does not have the backup.
    BackupFrame(Option<Bytes>),
    /// The request needs a search that is not over, for this reason. It has changed nothing.
    NotYet(String),
    WhyUnfit(Option<String>),
    Subscriptions(Vec<SubscriptionStatus>),
    BatchCounts(Option<BatchCounts>),
    /// A [`Request::BundleAhead`] does not follow the bundles that it names. It has changed nothing.
    OutOfTurn,
    Selected(Page),
    /// There is room for so many jobs. With 0, the client asks again.
    Room(usize),
    Contents(Vec<Content>),
    InEffect(Vec<bool>),
}

/// What the leader has read of one job.
#[derive(Serialize, Deserialize)]
pub(crate) enum Content {
    /// The job is over, or is so damaged that it has no excerpt.
    Missing,
    Excerpt(String),
    /// The content as it is stored.
    Whole(Bytes),
}

/// Why some commands of a bundle have the outcome [`Outcome::Full`].
#[derive(Serialize, Deserialize)]
pub(crate) struct Refusal {
    /// The positions of the commands in their bundle.
    pub(crate) commands: Vec<usize>,
    pub(crate) reason: String,
    pub(crate) cause: Cause,
    /// The number of the queue that has refused them. Only the leader needs it.
    #[serde(skip)]
    pub(crate) queue: Option<u32>,
}

/// What is in the way of a refused command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Cause {
    /// The queue is being restored.
    Restore,
    /// A cancelled job, until its worker has stopped it. Clients repeat the command for a while.
    CancelledJob,
    /// The queue's own bound.
    Bound,
    /// The memory or the disks of the founders.
    Founders,
}

impl From<Obstacle> for Cause {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::Restore => Self::Restore,
            Obstacle::CancelledJob => Self::CancelledJob,
            Obstacle::Bound => Self::Bound,
            Obstacle::Founders => Self::Founders,
        }
    }
}

/// Why a worker should stop a job whose lane it has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Void {
    Done,
    Cancelled,
    /// A worker has a later loan of the job.
    Superseded,
}

/// The replicas of the replicated queues, as their leader sees them.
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
    /// Returns the commands of a bundle, and none for any other request.
    pub(crate) fn commands(&self) -> &[Command] {
        match self {
            Self::Bundle(_, commands) | Self::BundleAhead(_, commands, _) => commands,
            _ => &[],
        }
    }

    /// Returns whether the request must go before all else that changes jobs in its entry, because it relies on the state.
    pub(crate) fn begins_entry(&self) -> bool {
        let is_deletion =
            matches!(self.commands(), [Command { action: Action::DeleteWithJobs { .. }, .. }]);
        is_deletion || self.selection().is_some()
    }

    /// Returns the selection whose jobs the request reads or changes.
    pub(crate) fn selection(&self) -> Option<&Selection> {
        match (self, self.commands()) {
            (Self::Query(Query::Select(page)), _) => Some(&page.selection),
            (_, [Command { action: Action::ChangeSelected(page), .. }]) => Some(&page.selection),
            _ => None,
        }
    }

    /// Returns the service to which the request is sent.
    pub(crate) fn service(&self) -> NodeService {
        match self {
            Self::Bundle(..)
            | Self::BundleAhead(..)
            | Self::Outcomes(_)
            | Self::RestoreToken(_) => NodeService::QueueCommands,
            Self::Part { .. }
            | Self::Backup(_)
            | Self::Query(Query::Select(_) | Query::Contents { .. }) => NodeService::QueueParts,
            Self::Query(_) | Self::Lease(_) => NodeService::QueueQueries,
            Self::Room(_) => NodeService::QueueRoom,
        }
    }

    /// Checks the limits that keep entries and the state small. Clients stay within them. `limit` is
    /// the maximum size of a job, in bytes.
    pub(crate) fn check(&self, limit: u64) -> Result<(), String> {
        let is_within_limits = match self {
            Self::BundleAhead(_, _, earlier) if earlier.len() >= MAX_BUNDLES_IN_FLIGHT => false,
            Self::Bundle(_, commands) | Self::BundleAhead(_, commands, _) => {
                for command in commands {
                    command.action.check()?;
                    if matches!(command.action, Action::Publish { .. }) {
                        check_topic(command.queue.as_str())?;
                    }
                    if let Action::ChangeSelected(page) = &command.action
                        && (commands.len() > 1 || page.selection.queue != command.queue)
                    {
                        return Err("a selection needs a bundle of its own, for its queue".into());
                    }
                }

                let weight: usize = commands.iter().map(Command::weight).sum();
                commands.len() <= MAX_BUNDLE_COMMANDS
                    && weight <= MAX_BUNDLE_WEIGHT
                    && commands.iter().all(Command::has_short_texts)
            }
            Self::Part { index, content, .. } => {
                // Headers do not count towards the limit, and may need one more part.
                let max_index = limit / PART_LEN as u64;
                if u64::from(*index) > max_index {
                    return Err(format!(
                        "the job exceeds `limits.message` of the leader, which is {limit} bytes"
                    ));
                }
                content.len() == PART_LEN
            }
            Self::Query(Query::Ends(jobs) | Query::NextEnds(jobs)) => jobs.len() <= MAX_ENDS,
            Self::Query(Query::Loans(jobs)) => jobs.len() <= MAX_ENDS,
            Self::Query(Query::InEffect(commands)) => commands.len() <= MAX_ENDS,
            Self::Query(Query::Contents { jobs, .. }) => jobs.len() <= MAX_CONTENTS,
            Self::Query(Query::Select(page)) => return page.selection.check(),
            Self::Room(request) => {
                if request.is_topic {
                    check_topic(request.name.as_str())?;
                }
                (1..=MAX_BUNDLE_COMMANDS).contains(&request.jobs)
            }
            Self::Lease(LeaseRequest { name, action, .. }) => {
                check_name("singleton", name)?;
                match action {
                    LeaseAction::Acquire(address) => address.len() <= MAX_ADDRESS_LEN,
                    LeaseAction::Renew | LeaseAction::Release => true,
                }
            }
            Self::Outcomes(_) | Self::Query(_) | Self::Backup(_) | Self::RestoreToken(_) => true,
        };

        if !is_within_limits {
            return Err("the request exceeds the limits of the protocol".into());
        }
        Ok(())
    }

    /// Returns an upper bound for the bytes that the request adds to an entry.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Self::Bundle(_, commands) | Self::BundleAhead(_, commands, _) => {
                REQUEST_WEIGHT + commands.iter().map(Command::weight).sum::<usize>()
            }
            Self::Part { content, .. } => REQUEST_WEIGHT + content.len(),
            Self::Lease(_) | Self::RestoreToken(_) => 4 * MAX_NAME_LEN,
            Self::Outcomes(_) | Self::Query(_) | Self::Backup(_) | Self::Room(_) => 0,
        }
    }

    /// Returns whether the request is a reason to found the Raft group if the cluster has none.
    pub(crate) fn needs_raft_group(&self) -> bool {
        match self {
            Self::Bundle(_, commands) | Self::BundleAhead(_, commands, _) => {
                commands.iter().any(|command| command.action.needs_raft_group())
            }
            Self::Part { .. } | Self::RestoreToken(_) => true,
            // The opening of the first queue begins with this query, which only a leader can answer.
            Self::Query(Query::InEffect(_)) => true,
            Self::Lease(lease) => matches!(lease.action, LeaseAction::Acquire(_)),
            Self::Outcomes(_) | Self::Query(_) | Self::Backup(_) | Self::Room(_) => false,
        }
    }
}

impl Action {
    /// Returns whether the action is a reason to found the Raft group if the cluster has none.
    fn needs_raft_group(&self) -> bool {
        matches!(
            self,
            Self::Open(_)
                | Self::Adopt(..)
                | Self::Push { .. }
                | Self::Limit { .. }
                | Self::Schedule(..)
                | Self::SetBound(_)
                | Self::Subscribe { .. }
                | Self::Publish { .. }
        )
    }

    /// Returns why the action is invalid. A client checks this first, because the leader refuses the whole bundle.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self {
            Self::Push { job, options, extras, .. } => {
                options.check(job)?;
                match extras {
                    Some(extras) => extras.check(job, options),
                    None => Ok(()),
                }
            }
            Self::CancelGroup(name) | Self::RetryGroup(name, _) => check_name("group", name),
            Self::ChangeSelected(page) if page.jobs.len() > MAX_BUNDLE_COMMANDS => {
                Err("a page of the selection has too many jobs".into())
            }
            Self::ChangeSelected(page) => page.selection.check(),
            Self::Limit { limits, group_rate, .. } => {
                limits.check()?;
                group_rate.map_or(Ok(()), |rate| rate.check("rate_per_group"))
            }
            Self::SetBound(bound) => check_bound(*bound),
            Self::Subscribe { pattern, .. } | Self::Unsubscribe(pattern) => {
                check_stored_pattern(pattern)
            }
            Self::Publish { event, .. } => event.options.check(&event.into()),
            Self::Unschedule(name)
            | Self::SetSchedulePaused(name, _)
            | Self::RunSchedule(name, _) => check_name("schedule", name),
            Self::Schedule(name, recurring) => recurring.check(name),
            Self::Restore(_, encoded) => {
                if encoded.len() <= MAX_BUNDLE_WEIGHT
                    && let Some(records) = dchan_core::decode::<Vec<Record>>(encoded)
                {
                    check_records(&records)
                } else {
                    Err("the records of the backup are malformed".into())
                }
            }
            _ => Ok(()),
        }
    }
}

impl Recurring {
    fn check(&self, name: &str) -> Result<(), String> {
        check_name("schedule", name)?;
        check_group(self.group.as_deref())?;

        let len = self.content.len();
        if len > MAX_SCHEDULED_LEN {
            return Err(format!(
                "the job of the schedule has {len} bytes: expected at most {MAX_SCHEDULED_LEN}"
            ));
        }
        if self.timing.to_string().len() > MAX_TIMING_LEN {
            return Err("the timing of the schedule is too long".into());
        }
        Ok(())
    }
}

/// Checks the records of one section of a backup against the limits of the commands that they stand for.
pub(crate) fn check_records(records: &[Record]) -> Result<(), String> {
    let weight: usize = records.iter().map(Record::weight).sum();
    if weight > MAX_BUNDLE_WEIGHT {
        return Err("a section of the backup is too large".into());
    }

    for record in records {
        match record {
            Record::Queue(queue) => {
                queue.limits.check()?;
                if let Some(rate) = queue.group_rate {
                    rate.check("rate_per_group")?;
                }
            }
            Record::Schedule(schedule) => schedule.recurring.check(&schedule.name)?,
            Record::Subscription { pattern, .. } => check_stored_pattern(pattern)?,
            Record::Job(job, _)
            | Record::JobWithRole(job, ..)
            | Record::JobWithSupplement(job, ..) => {
                let mut texts = job.unique.iter().chain(&job.reason);
                if texts.any(|text| text.len() > 2 * MAX_TEXT_LEN) {
                    return Err("the key or the reason of a job is too long".into());
                }
                job.retries.check()?;
                check_group(job.group.as_deref())?;
            }
            Record::Part(_) | Record::Remembered(..) | Record::Batch(..) => {}
        }
    }
    Ok(())
}

impl PushExtras {
    fn check(&self, job: &NewJob, options: &PushOptions) -> Result<(), String> {
        if self.until_begun && job.unique.is_none() {
            return Err("`until_begun` needs a unique key".into());
        }
        if self.until_begun && options.replaces {
            return Err("expected `until_begun` or `replace`, not both".into());
        }

        let has_timing = job.delay > 0 || self.at.is_some() || options.expires_in.is_some();
        if matches!(self.role, Some(Role::FollowUp(_))) && (has_timing || job.unique.is_some()) {
            return Err(FOLLOW_UP_OPTIONS.into());
        }
        if let Some(Role::Event(topic)) = &self.role {
            check_topic(topic.as_str())?;
        }
        self.retries.check()
    }

    fn weight(&self) -> usize {
        match &self.role {
            Some(role) => EXTRAS_WEIGHT + ROLE_WEIGHT + role.topic().map_or(0, str::len),
            None => EXTRAS_WEIGHT,
        }
    }
}

impl PushOptions {
    pub(crate) fn check(&self, job: &NewJob) -> Result<(), String> {
        if self.replaces && job.unique.is_none() {
            return Err("`replace` needs a unique key".into());
        }
        check_group(self.group.as_deref())
    }
}

fn check_group(group: Option<&str>) -> Result<(), String> {
    match group {
        Some(name) => check_name("group", name),
        None => Ok(()),
    }
}

/// Checks the length of a name. `kind` says in the error what it is the name of.
pub(crate) fn check_name(kind: &str, name: &str) -> Result<(), String> {
    match name.len() {
        1..=MAX_NAME_LEN => Ok(()),
        len => Err(format!("the name of the {kind} has {len} bytes: expected 1 to {MAX_NAME_LEN}")),
    }
}

impl Command {
    /// Returns a command that belongs to no list, and does not wait for room.
    pub(crate) fn new(queue: Namespace, action: Action) -> Self {
        Self { queue, action, is_in_list: false, attempt: None }
    }

    /// Returns an upper bound for the bytes that the command adds to an entry, without its lists of jobs or queues.
    pub(crate) fn weight(&self) -> usize {
        let variable = match &self.action {
            Action::Schedule(name, recurring) => {
                name.len() + recurring.content.len() + 4 * MAX_NAME_LEN
            }
            Action::RunSchedule(name, _) => name.len() + MAX_SCHEDULED_LEN,
            Action::Restore(_, records) => records.len(),
            Action::SetSchedulePaused(name, _)
            | Action::Unschedule(name)
            | Action::CancelGroup(name)
            | Action::RetryGroup(name, _) => name.len(),
            Action::ChangeSelected(page) => {
                page.jobs.len() * (SELECTED_WEIGHT + self.queue.as_str().len())
            }
            Action::Push { job, content, options, extras, .. } => {
                // An arrival has up to two origins: that of the job, and that of its predecessor.
                let of_arrival = if job.arrival.is_some() { 2 * ORIGIN_WEIGHT } else { 0 };
                let of_extras = extras.as_deref().map_or(0, PushExtras::weight);
                let of_group = options.group.as_deref().map_or(0, str::len);
                job.text_len() + content.len() + of_arrival + of_extras + of_group
            }
            Action::Publish { event, content, .. } => {
                content.len() + event.options.group.as_deref().map_or(0, str::len)
            }
            Action::Subscribe { pattern, .. } | Action::Unsubscribe(pattern) => pattern.len(),
            Action::Adopt(..) => ORIGIN_WEIGHT,
            Action::Release(jobs, _) => jobs.len() * ORIGIN_WEIGHT,
            Action::Change(
                QueueChange::RetryReason(reason, _) | QueueChange::DiscardReason(reason, _),
                _,
            ) => reason.len(),
            Action::Open(_)
            | Action::Change(..)
            | Action::DeleteWithJobs { .. }
            | Action::Cancel(_)
            | Action::RunNow(_)
            | Action::Limit { .. }
            | Action::SetBound(_)
            | Action::Restored(_)
            | Action::ResumeRestored
            | Action::ForgetBatch(_)
            | Action::ForgetUnusedBatches
            | Action::BeginRun => 0,
        };
        COMMAND_WEIGHT + self.queue.as_str().len() + variable
    }

    /// Returns whether the command pushes a large job, whose first parts were sent before it.
    pub(crate) fn has_parts(&self) -> bool {
        matches!(&self.action, Action::Push { job, .. } if job.upload.is_some())
    }

    /// Returns whether the command [has parts](Self::has_parts) that exist, unlike those of a probe.
    pub(crate) fn has_uploaded_parts(&self) -> bool {
        let Action::Push { job, .. } = &self.action else {
            return false;
        };
        job.upload.is_some_and(|upload| upload.parts != PARTS_OF_PROBE)
    }

    /// Returns whether the key and the reason of a pushed job are together within the sum of their limits.
    fn has_short_texts(&self) -> bool {
        match &self.action {
            Action::Push { job, .. } => job.text_len() <= 2 * MAX_TEXT_LEN,
            _ => true,
        }
    }
}
