//! The arguments of `dchan push` and `dchan jobs`.

use std::{
    ops::RangeInclusive,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use clap::ValueEnum;
use dchan::{
    JobId, JobState, Namespace, Priority, QueueChange,
    internal::{backoff, delay, duration, job_id, positive, rate, timestamp},
};
use dchan_jobs::internal::{MAX_TEXT_LEN, check_pattern, check_stored_pattern};
use serde::{Deserialize, Serialize};

use super::{
    HttpArgs, InputArgs, NodeArgs, header,
    limit::Limit,
    path::path,
    selection::{
        CHANGE, EXPORT, GivenId, MIN_DIGITS_FOR_CHANGE, QUEUE, SELECT, ScanArgs, WITHOUT_SELECTION,
    },
    timeout::TimeoutArgs,
};

#[derive(Debug, clap::Args)]
pub(crate) struct PushArgs {
    /// The name of the queue; the workers of the channel with this name get the jobs
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    pub(crate) queue: Namespace,
    /// Has no effect, because every queue is replicated.
    #[arg(long = "replicated", hide = true)]
    _replicated: bool,
    /// Delay the jobs by this time, such as 0, 30s, 5m or 1h30m
    #[arg(long, value_name = "TIME", value_parser = delay)]
    pub(crate) after: Option<Duration>,
    /// Delay the jobs until this time in RFC 3339, such as 2027-01-31T12:00:00Z. A time in the past is now
    #[arg(long, value_name = "TIME", value_parser = timestamp, conflicts_with_all = ["after", "import"])]
    pub(crate) at: Option<SystemTime>,

    /// Deduplication key: skip the push while a job with this key is waiting, delayed or running
    ///
    /// All messages of the input get this key. One that is skipped although it differs from the first counts as returned,
    /// unless --replace or --until-begun is given.
    #[arg(long, value_name = "KEY", value_parser = unique_key)]
    pub(crate) unique: Option<String>,
    /// Replace the waiting or delayed job that has the --unique key. With --after, this debounces
    #[arg(long, requires = "unique")]
    pub(crate) replace: bool,
    /// Skip the push only if the job with the --unique key has not begun, so that a run begins after every push
    ///
    /// That job then keeps its place. One that may have begun, or can expire, is treated as by --replace.
    #[arg(long, requires = "unique", conflicts_with_all = ["replace", "import", "after_batch"])]
    pub(crate) until_begun: bool,
    /// Wait while the queue is at its bound or the founders have no room, instead of failing
    ///
    /// The jobs keep their order, and the input is read only a little further. Ctrl-C and --timeout end the wait.
    #[arg(long)]
    pub(crate) wait_for_room: bool,
    /// No job begins while one of a higher priority could [default: normal]
    #[arg(long, value_enum, value_name = "PRIORITY")]
    pub(crate) priority: Option<PriorityArg>,
    /// Put the jobs into a group, such as a tenant. Within a priority, the groups take turns
    #[arg(long, value_name = "GROUP", value_parser = short_name)]
    pub(crate) group: Option<String>,
    /// Remove each job that is still waiting or delayed at this time after its push. It must exceed the delay
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) expires_after: Option<Duration>,
    /// The id of the one job of the input, as 32 hexadecimal digits or a uuid, which makes the push safe to repeat
    ///
    /// The push is skipped while a job with this id is in the queue, and for 15m after that job is done.
    #[arg(long, value_name = "ID", value_parser = job_id, group = "identified")]
    pub(crate) id: Option<JobId>,
    /// Derive the id of each job from this ID and its position in the input
    ///
    /// The command is then safe to repeat, as with --id. Repeat the whole input, never its rest, and give each input
    /// its own ID. The ids are those of `push_all(…).ids(ID)` in Rust.
    #[arg(long, value_name = "ID", value_parser = job_id, group = "identified")]
    pub(crate) ids: Option<JobId>,
    /// Add the jobs to this batch, which begins with its first job. See `dchan help batch`
    #[arg(long, value_name = "ID", value_parser = job_id, conflicts_with = "import")]
    pub(crate) batch: Option<JobId>,
    /// Close this batch, and add the one job of the input, which begins when all members of the batch are done
    ///
    /// If a member has failed or was removed, this follow-up fails instead. A batch has only one, so this is safe to repeat.
    #[arg(
        long,
        value_name = "ID",
        value_parser = job_id,
        conflicts_with_all = ["import", "batch", "id", "ids", "remember", "unique", "replace"],
        conflicts_with_all = ["after", "at", "expires_after"]
    )]
    pub(crate) after_batch: Option<JobId>,
    /// With --after-batch: begin the job at the end of the batch, also if members have failed or were removed
    #[arg(long)]
    pub(crate) even_if_incomplete: bool,
    /// Keep each id taken for this long after its job is over, even if it was cancelled or discarded; 0 frees it at once
    ///
    /// Without this option, an id stays taken for 15m, and only if its job is done. With --import, it applies
    /// to the id of each job, and the default is 1h.
    #[arg(long, value_name = "TIME", value_parser = delay, requires = "identified")]
    pub(crate) remember: Option<Duration>,
    /// The maximum number of attempts for these jobs, in place of the queue's, which `dchan jobs NAME --attempts` sets
    ///
    /// With --import, it is for the jobs that have no number of their own.
    #[arg(long, alias = "job-attempts", value_name = "N", value_parser = positive)]
    pub(crate) attempts: Option<u32>,

    /// The backoff for these jobs: its first and its longest delay, such as 1m..1d
    #[arg(long, value_name = "TIME..TIME", value_parser = backoff, conflicts_with = "import")]
    pub(crate) retry_after: Option<RangeInclusive<Duration>>,
    /// Add a header to each job; may be repeated
    #[arg(long = "header", value_name = "KEY=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) input: InputArgs,
    /// Read the output of `dchan jobs NAME --export` from stdin, and add its jobs with their states to the queue
    ///
    /// A repeated import skips the jobs that are still in the queue, and those that have ended within --remember.
    #[arg(
        long,
        group = "identified",
        conflicts_with_all = ["after", "unique", "id", "headers", "json", "text", "null", "files"],
        conflicts_with_all = ["replace", "priority", "group", "expires_after"]
    )]
    pub(crate) import: bool,
    /// With --import: bring back the jobs that the queue knows as discarded, cancelled, replaced or expired
    ///
    /// Their ids may still be taken, so they get new ones, and with those new idempotency keys. The import stays safe to
    /// repeat, as long as each repeat has this option too.
    #[arg(long)]
    pub(crate) revive: bool,
    #[command(flatten)]
    pub(crate) http: HttpArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JobsArgs {
    /// The queue whose jobs to list; without it, all queues are listed with their job counts and subscriptions
    #[arg(value_name = "NAME", value_parser = Namespace::new)]
    pub(crate) queue: Option<Namespace>,
    /// Show this job, with its content, headers, attempts and last error. The first digits will do
    #[arg(value_name = "ID", value_parser = GivenId::parse, conflicts_with_all = ["change", "state", "group", "count", "LimitArgs"])]
    pub(crate) job: Option<GivenId>,
    /// Select the jobs in this state
    #[arg(long, value_enum, value_name = "STATE", requires = "queue", help_heading = SELECT)]
    pub(crate) state: Option<ShownState>,
    /// Select the jobs of this group
    #[arg(long, value_name = "GROUP", value_parser = short_name, requires = "queue", conflicts_with_all = WITHOUT_SELECTION, conflicts_with = "LimitArgs", help_heading = SELECT)]
    pub(crate) group: Option<String>,
    #[command(flatten)]
    pub(crate) scan: ScanArgs,

    /// The maximum number of jobs to list: per state, or in all if more than --state and --group select them
    #[arg(long, value_name = "N", default_value_t = 20, requires = "queue")]
    pub(crate) count: usize,
    /// Retry a failed or delayed job now and reset its attempt count; JOB is a job id, or `failed` for all failed jobs
    #[arg(long, value_name = "JOB", value_parser = WhichJobs::parse, requires = "queue", group = "change", help_heading = CHANGE)]
    pub(crate) retry: Option<WhichJobs>,
    /// End the delay of a job, or of `all` that are selected. They keep their attempt counts
    ///
    /// If both --retrying and --scheduled jobs are selected, `all` is refused until one of these options says which are
    /// meant. --reason means the retrying ones, because a job that has snoozed since keeps its reason.
    #[arg(long, value_name = "JOB", value_parser = AllOrOne::parse, requires = "queue", group = "change", help_heading = CHANGE)]
    pub(crate) run_now: Option<AllOrOne>,
    /// Delete jobs permanently; JOB is a job id, `failed`, `waiting`, `delayed` or `all`. Running jobs are not affected
    #[arg(long, value_name = "JOB", value_parser = Discarded::parse, requires = "queue", group = "change", help_heading = CHANGE)]
    pub(crate) discard: Option<Discarded>,
    /// Cancel a job, or `all` that are selected. A running one is stopped by its worker, and is not retried
    #[arg(long, value_name = "ID", value_parser = AllOrOne::parse, requires = "queue", group = "change", help_heading = CHANGE)]
    pub(crate) cancel: Option<AllOrOne>,

    /// Wait for the end of a job. The exit code is 0 only if it is done, and 4 if the queue has had no leader for 10 s
    #[arg(long, value_name = "ID", value_parser = job_id, requires = "queue", group = "change")]
    pub(crate) wait: Option<JobId>,
    #[command(flatten)]
    pub(crate) limits: LimitArgs,
    /// Give the queue a job for each event whose topic matches, and create it if necessary
    ///
    /// In a PATTERN, `*` stands for one part between dots, and a final `>` for one or more. Quote it for the shell. The
    /// wildcards of MQTT, and a space at either end of a part, are refused.
    #[arg(long, value_name = "PATTERN", value_parser = pattern, requires = "queue", group = "change", conflicts_with_all = ["group", "state", "count"], help_heading = QUEUE)]
    pub(crate) subscribe: Option<String>,
    /// With --subscribe: while the queue is full, it misses events instead of making their publish fail
    #[arg(long, help_heading = QUEUE)]
    pub(crate) may_miss: bool,
    /// Remove the subscription with exactly this pattern. Its jobs stay
    #[arg(long, value_name = "PATTERN", value_parser = stored_pattern, requires = "queue", group = "change", conflicts_with_all = ["group", "state", "count"], help_heading = QUEUE)]
    pub(crate) unsubscribe: Option<String>,
    /// Delete the queue permanently, with all of its jobs, settings, schedules and subscriptions. If jobs are running,
    /// pause it first. A refusal changes nothing
    #[arg(long, requires = "queue", group = "change", help_heading = QUEUE)]
    pub(crate) delete: bool,
    /// Pause the queue: stop delivering its jobs to workers. The pause survives a restart
    #[arg(long, requires = "queue", group = "change", help_heading = QUEUE)]
    pub(crate) pause: bool,
    /// Resume a paused queue
    #[arg(long, requires = "queue", group = "change", help_heading = QUEUE)]
    pub(crate) resume: bool,
    /// Creates the queue, unless it exists.
    #[arg(long, hide = true, requires = "queue", group = "change")]
    pub(crate) replicate: bool,
    /// Write the jobs with their states to stdout as JSON lines, for `dchan push NAME --import`. The jobs stay in the queue
    #[arg(long, requires = "queue", conflicts_with = "count", group = "change", help_heading = EXPORT)]
    pub(crate) export: bool,
    /// Export from files instead of the cluster. Without NAME and --export, list the queues there
    ///
    /// PATH is a backup, the data directory of a stopped founder, or a copy that was set aside in its subdirectory
    /// `replicated`. It may also be a data directory with local queues of dchan 0.8 or earlier, or the directory of one
    /// such queue or of its copy. Their jobs that have moved into the cluster are left out.
    #[arg(long, value_name = "PATH", value_parser = path(), help_heading = EXPORT)]
    pub(crate) from: Option<PathBuf>,
    /// Print a list, a job or a dry run as machine-readable JSON
    #[arg(long, conflicts_with_all = WITHOUT_SELECTION)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}

impl JobsArgs {
    /// Returns the change that the arguments ask for, if any.
    pub(crate) fn queue_change(&self) -> Option<QueueChange> {
        match (&self.retry, &self.discard) {
            (Some(jobs), _) => Some(QueueChange::Retry(jobs.id())),
            (_, Some(Discarded::Jobs(jobs))) => Some(QueueChange::Discard(jobs.id())),
            (_, Some(Discarded::All(state))) => Some(QueueChange::DiscardAll(*state)),
            _ if self.pause => Some(QueueChange::Pause),
            _ if self.resume => Some(QueueChange::Resume),
            _ => None,
        }
    }
}

/// The limits of a queue. Those that are not given stay as they are.
#[derive(Debug, clap::Args)]
#[group(multiple = true, requires = "queue", conflicts_with_all = ["change", "json", "state", "count"])]
pub(crate) struct LimitArgs {
    /// Let at most N jobs of the queue run at a time, in the whole cluster
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), help_heading = QUEUE)]
    pub(crate) at_once: Option<u32>,
    /// Let at most N jobs of each group run at a time. A limit of 1 also keeps the order of each group
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), help_heading = QUEUE)]
    pub(crate) at_once_per_group: Option<u32>,
    /// Let at most N attempts begin in any such time, in the whole cluster, such as 10/s or 500/15m
    #[arg(long, value_name = "N/TIME", value_parser = rate, help_heading = QUEUE)]
    pub(crate) rate: Option<(u32, Duration)>,
    /// Like --rate, for each group by itself
    #[arg(long, value_name = "N/TIME", value_parser = rate, help_heading = QUEUE)]
    pub(crate) rate_per_group: Option<(u32, Duration)>,
    /// Refuse pushes while the queue has N jobs that are waiting, delayed or running; `none` removes this bound
    #[arg(long, value_name = "N", value_parser = Limit::jobs, help_heading = QUEUE)]
    pub(crate) at_most: Option<Limit>,
    /// Give each job at most N attempts, unless it was pushed with its own number. A new queue has 15
    ///
    /// This also applies to the jobs that are in the queue already.
    #[arg(long, value_name = "N", value_parser = positive, help_heading = QUEUE)]
    pub(crate) attempts: Option<u32>,

    /// Remove the limits of the queue, other than --at-most, --attempts and those that this command sets
    #[arg(long, help_heading = QUEUE)]
    pub(crate) clear_limits: bool,
}

impl LimitArgs {
    /// Whether any of these options is given.
    pub(crate) fn is_set(&self) -> bool {
        self.at_once.is_some()
            || self.at_once_per_group.is_some()
            || self.rate.is_some()
            || self.rate_per_group.is_some()
            || self.at_most.is_some()
            || self.attempts.is_some()
            || self.clear_limits
    }
}

/// Checks the name of a group or a schedule. The cluster refuses a wrong name, too, but only after it has created the queue.
pub(crate) fn short_name(text: &str) -> Result<String, &'static str> {
    if (1..=256).contains(&text.len()) {
        Ok(text.into())
    } else {
        Err("expected 1 to 256 bytes")
    }
}

/// Checks the pattern of a new subscription.
fn pattern(text: &str) -> Result<String, String> {
    check_pattern(text)?;
    Ok(text.into())
}

/// Checks the pattern of a subscription that a queue may have.
fn stored_pattern(text: &str) -> Result<String, String> {
    check_stored_pattern(text)?;
    Ok(text.into())
}

/// Checks the value of `--unique`.
fn unique_key(text: &str) -> Result<String, String> {
    if text.len() > MAX_TEXT_LEN {
        Err(format!("expected at most {MAX_TEXT_LEN} bytes"))
    } else {
        Ok(text.into())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PriorityArg {
    High,
    Normal,
    Low,
}

impl From<PriorityArg> for Priority {
    fn from(priority: PriorityArg) -> Self {
        match priority {
            PriorityArg::High => Self::High,
            PriorityArg::Normal => Self::Normal,
            PriorityArg::Low => Self::Low,
        }
    }
}

/// The jobs that a change is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WhichJobs {
    AllFailed,
    One(JobId),
}

impl WhichJobs {
    /// Returns the job as a [`QueueChange`] names it, where `None` stands for all failed jobs.
    fn id(self) -> Option<JobId> {
        match self {
            Self::AllFailed => None,
            Self::One(id) => Some(id),
        }
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        if text == "failed" {
            return Ok(Self::AllFailed);
        }
        job_id(text)
            .map(Self::One)
            .map_err(|_| "expected the id of a job, which has 32 digits, or `failed`")
    }
}

/// The jobs that `--cancel` or `--run-now` is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AllOrOne {
    /// All jobs that are selected.
    All,
    One(GivenId),
}

impl AllOrOne {
    fn parse(text: &str) -> Result<Self, String> {
        if text == "all" {
            return Ok(Self::All);
        }
        GivenId::parse_for_change(text).map(Self::One).ok_or_else(|| {
            format!("expected 32 hexadecimal digits, a short id with at least {MIN_DIGITS_FOR_CHANGE}, or `all`")
        })
    }
}

/// The jobs that `--discard` is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Discarded {
    Jobs(WhichJobs),
    /// All jobs in this state or, without one, in any state.
    All(Option<JobState>),
}

impl Discarded {
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text {
            "waiting" => Ok(Self::All(Some(JobState::Waiting))),
            "delayed" => Ok(Self::All(Some(JobState::Delayed))),
            "all" => Ok(Self::All(None)),
            _ => WhichJobs::parse(text).map(Self::Jobs).map_err(|_| {
                "expected the id of a job, which has 32 digits, or `failed`, `waiting`, `delayed` or `all`"
            }),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ShownState {
    Waiting,
    Delayed,
    Running,
    Failed,
}

impl From<ShownState> for JobState {
    fn from(state: ShownState) -> Self {
        match state {
            ShownState::Waiting => Self::Waiting,
            ShownState::Delayed => Self::Delayed,
            ShownState::Running => Self::Running,
            ShownState::Failed => Self::Failed,
        }
    }
}
