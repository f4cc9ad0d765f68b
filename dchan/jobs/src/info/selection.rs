//! Which jobs of a queue a list, an export or a change is for.

use std::{fmt, str::FromStr, time::Duration};

use bytes::Bytes;
use dchan_core::{JobId, Namespace, internal::quoted};
use serde::{Deserialize, Serialize};

use super::{
    listed::JobView,
    pasted::{reason_has, resembles},
    short_id::ShortId,
};
use crate::{
    JobState, base::millis::Millis, info::background::Background, options::retry::Retries,
};

const MAX_CONDITIONS: usize = 16;
/// The maximum length of the text of a condition, in bytes.
const MAX_TEXT_LEN: usize = 8192;

/// The jobs of a replicated queue for which all conditions hold.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Selection {
    /// The queue that has the jobs.
    pub queue: Namespace,
    /// What must hold for each job.
    pub conditions: Vec<Condition>,
}

/// What must hold for a job to be selected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// It has been in this state since the scan began.
    State(JobState),
    /// It is in this group.
    Group(String),
    /// The reason of its last failure contains this text, which may be pasted as dchan shows it, also with `<*>`.
    Reason(String),
    /// Its content, its unique key or one of its headers contains this text.
    Contains(String),
    /// It is a member of this batch.
    Batch(JobId),
    /// It had at least this age when the scan began. The age of a failed job counts from its failure, and that of any
    /// other from its push.
    OlderThan(Duration),
    /// It had less than this age when the scan began.
    NewerThan(Duration),
    /// Its id has these digits.
    Id(ShortId),
    /// A report has counted it as failed.
    Counted {
        /// The reason of the report's row, in which `<*>` stands for any variable.
        reason: String,
        /// The Raft time of the last failure that the report has counted.
        until: Millis,
    },
    /// It is in a state in which this change has an effect.
    Allows(Change),
    /// It had been failed for at least this long when the scan began.
    FailedFor(Duration),
    /// It is delayed after a failed attempt, or because no worker could decode it.
    Retrying,
    /// It is delayed until a time that its producer has chosen, or its worker by a snooze.
    Scheduled,
    /// It has this text, apart from case, spaces and punctuation.
    Resembles(Field, String),
}

/// A part of a job that can be searched for a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Field {
    /// Its content, its unique key and its headers.
    Content,
    /// The reason of its last failure.
    Reason,
    /// The name of its group.
    Group,
}

/// What is done to the selected jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Makes failed jobs ready, with all their attempts.
    Retry,
    /// Makes delayed jobs ready, with the attempts that they have left.
    RunNow,
    /// Removes the jobs that are not running.
    Discard,
    /// Removes jobs, and tells workers to stop those that are running.
    Cancel,
}

/// The moment at which a scan has begun, as its first leader saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    /// The jobs from this number on were pushed later.
    pub(crate) end: u64,
    /// The Raft time of the last entry that was applied. An entry that was in flight is older than `raft_time`, but
    /// the scan may not have seen its changes.
    pub(crate) states_until: Millis,
    pub(crate) raft_time: Millis,
    /// In seconds since 1970.
    pub(crate) wall: u64,
    /// The scan [repeats](Bookmark::rewound) an earlier one.
    pub(crate) is_repeat: bool,
}

/// Where a scan goes on. Its text form lets a web page continue a scan with a later request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    pub(crate) start: Start,
    /// The number of the next job to look at.
    pub(crate) next: u64,
}

/// Asks for the next matches of a selection.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PageRequest {
    pub(crate) selection: Selection,
    /// `None` begins a scan.
    pub(crate) start: Option<Start>,
    pub(crate) first: u64,
    pub(crate) most: usize,
    pub(crate) purpose: Purpose,
}

/// Decides what a page tells of each job.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Only its number and its id.
    Count,
    /// Also its view, with an excerpt.
    List,
    /// Also all that an export has.
    Export,
}

/// The matches among some consecutive jobs. A page can be empty although more follow.
#[derive(Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) matches: Vec<Match>,
    pub(crate) bookmark: Bookmark,
    /// The number of jobs that were looked at for this page.
    pub(crate) scanned: usize,
    /// An upper bound for the number of jobs that the whole scan looks at.
    pub(crate) total: usize,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Match {
    pub(crate) number: u64,
    pub(crate) id: JobId,
    /// The content is too large for the leader to look at, so the job matches only if the client finds the texts in it.
    pub(crate) is_unread: bool,
    pub(crate) follow_up: Option<Box<WaitingFollowUp>>,
    pub(crate) details: Option<Box<Details>>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Details {
    pub(crate) view: JobView,
    pub(crate) retries: Retries,
    pub(crate) background: Background,
    /// Set only for an export.
    pub(crate) content: Option<Bytes>,
}

/// A follow-up that waits for a selected job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingFollowUp {
    /// The batch for which it waits.
    pub batch: JobId,
    /// The queue of the follow-up.
    pub queue: Namespace,
    /// The id of the follow-up.
    pub id: JobId,
    /// Whether it begins although members of its batch are removed. Otherwise it then fails.
    pub even_if_incomplete: bool,
}

/// Changes those of the matches of one page that still match.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PageChange {
    pub(crate) selection: Selection,
    pub(crate) start: Start,
    pub(crate) change: Change,
    /// The numbers of the jobs.
    pub(crate) jobs: Vec<u64>,
    /// No further page follows, so the leader can log the whole change.
    pub(crate) is_last: bool,
}

impl Selection {
    /// Selects all jobs of a queue.
    pub fn new(queue: Namespace) -> Self {
        Self { queue, conditions: Vec::new() }
    }

    /// Adds a condition.
    pub fn and(mut self, condition: Condition) -> Self {
        self.conditions.push(condition);
        self
    }

    /// Refuses a selection that cannot be meant.
    pub fn check(&self) -> Result<(), String> {
        if self.conditions.len() > MAX_CONDITIONS {
            return Err(format!("expected at most {MAX_CONDITIONS} conditions in a selection"));
        }
        for condition in &self.conditions {
            condition.check()?;
        }

        self.check_ages()?;
        if self.conditions.contains(&Condition::Retrying)
            && self.conditions.contains(&Condition::Scheduled)
        {
            return Err("no job can be both retrying and scheduled".into());
        }
        if self.states().is_empty() {
            return Err(format!(
                "no job can be in such a state: {self}. Retries are for failed jobs, retrying and scheduled jobs are delayed, \
                 and only a cancellation stops running ones"
            ));
        }
        Ok(())
    }

    fn check_ages(&self) -> Result<(), String> {
        let mut least = Duration::ZERO;
        let mut limit = None;
        for condition in &self.conditions {
            match *condition {
                Condition::OlderThan(age) => least = least.max(age),
                Condition::NewerThan(age) => limit = Some(limit.unwrap_or(age).min(age)),
                _ => {}
            }
        }

        match limit {
            Some(limit) if limit <= least => {
                Err(format!("no job can be both older than {least:?} and newer than {limit:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Says that the queue does not exist.
    pub(crate) fn no_queue(&self) -> String {
        format!("there is no replicated queue {:?} to select jobs of", self.queue)
    }

    /// Returns the states in which a job can match.
    pub fn states(&self) -> Vec<JobState> {
        let mut states = JobState::ALL.to_vec();
        for condition in &self.conditions {
            states.retain(|state| condition.admits(*state));
        }
        states
    }

    /// Returns whether [`Change::RunNow`] is only for the jobs that are [retrying](Condition::Retrying). A reason says so
    /// too, because a scheduled job has one only if it has snoozed after an earlier failure.
    pub(crate) fn runs_only_retries(&self) -> bool {
        let mut conditions = self.conditions.iter();
        let asks_for_retries =
            conditions.any(|it| matches!(it, Condition::Reason(_) | Condition::Retrying));
        asks_for_retries && !self.conditions.contains(&Condition::Scheduled)
    }

    /// Returns whether the selection says which kind of delayed jobs [`Change::RunNow`] is for.
    pub(crate) fn names_kind_of_delay(&self) -> bool {
        self.runs_only_retries() || self.conditions.contains(&Condition::Scheduled)
    }

    /// Returns the scheduled jobs that [`Change::RunNow`] leaves alone although all else matches, if it leaves any alone.
    pub fn spared_by_run_now(&self) -> Option<Self> {
        if !self.runs_only_retries() {
            return None;
        }

        let mut spared = self.clone();
        spared
            .conditions
            .retain(|it| !matches!(it, Condition::Retrying | Condition::Allows(_)));
        Some(spared.and(Condition::Scheduled))
    }

    /// Returns whether it matters if a lent job is waiting or running, which a new leader must first find out.
    pub fn needs_running_jobs_known(&self) -> bool {
        let states = self.states();
        states.contains(&JobState::Waiting) != states.contains(&JobState::Running)
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut texts = Vec::new();
        for text in self.conditions.iter().map(Condition::to_string) {
            if !texts.contains(&text) {
                texts.push(text);
            }
        }
        f.write_str(&texts.join(", "))
    }
}

impl Condition {
    fn check(&self) -> Result<(), String> {
        let (name, text) = match self {
            Self::Group(text) => ("the name of the group", text),
            Self::Reason(text) => ("the reason to search for", text),
            Self::Contains(text) | Self::Resembles(_, text) => ("the text to search for", text),
            Self::Id(id) => return id.check(),
            // Jobs can fail with an empty reason, and then have a row of their own.
            Self::Counted { reason, .. } if !reason.is_empty() => ("the reason", reason),
            _ => return Ok(()),
        };

        match text.len() {
            0 => Err(format!("{name} is empty")),
            1..=MAX_TEXT_LEN => Ok(()),
            len => Err(format!("{name} has {len} bytes: expected at most {MAX_TEXT_LEN}")),
        }
    }

    /// Returns whether the condition can hold for a job in this state.
    pub(crate) fn admits(&self, state: JobState) -> bool {
        match self {
            Self::State(wanted) => state == *wanted,
            Self::Counted { .. } | Self::FailedFor(_) | Self::Allows(Change::Retry) => {
                state == JobState::Failed
            }
            Self::Retrying | Self::Scheduled | Self::Allows(Change::RunNow) => {
                state == JobState::Delayed
            }
            Self::Allows(Change::Discard) => state != JobState::Running,
            _ => true,
        }
    }

    /// Returns whether the condition can hold for a job with this id, group and reason.
    pub(crate) fn admits_names(&self, id: JobId, group: Option<&str>, reason: &str) -> bool {
        match self {
            Self::Id(digits) => digits.matches(id),
            Self::Group(name) => group == Some(name.as_str()),
            Self::Reason(text) => reason_has(reason, text),
            Self::Resembles(Field::Group, name) => resembles(group.unwrap_or_default(), name),
            Self::Resembles(Field::Reason, text) => resembles(reason, text),
            _ => true,
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State(state) => f.write_str(&format!("{state:?}").to_lowercase()),
            Self::Group(name) => write!(f, "in the group {}", quoted(name)),
            Self::Reason(reason) | Self::Counted { reason, .. } => {
                write!(f, "with the reason {}", quoted(reason))
            }
            // The text is a part of jobs, which the log must not have.
            Self::Contains(text) => write!(f, "containing a text of {} bytes", text.len()),
            Self::Resembles(_, text) => write!(f, "resembling a text of {} bytes", text.len()),
            Self::FailedFor(time) => write!(f, "failed for {time:?}"),
            Self::Retrying => f.write_str("retrying"),
            Self::Scheduled => f.write_str("scheduled"),
            Self::Batch(id) => write!(f, "in the batch {id}"),
            Self::OlderThan(age) => write!(f, "older than {age:?}"),
            Self::NewerThan(age) => write!(f, "newer than {age:?}"),
            Self::Id(id) => write!(f, "with the id {id}"),
            Self::Allows(Change::Retry) => f.write_str("failed"),
            Self::Allows(Change::RunNow) => f.write_str("delayed"),
            Self::Allows(Change::Discard) => f.write_str("not running"),
            Self::Allows(Change::Cancel) => f.write_str("unfinished"),
        }
    }
}

impl Bookmark {
    /// Returns the beginning of a repeat of the same scan. That matches no job which the scan has not matched, so a change
    /// from there takes only jobs that a person has seen counted.
    pub fn rewound(self) -> Self {
        Self { start: Start { is_repeat: true, ..self.start }, next: 0 }
    }

    /// Lets a scan also match the jobs that have got into a state since it began. Later pushes stay out.
    pub fn with_later_states(self) -> Self {
        Self { start: Start { states_until: Millis::MAX, ..self.start }, ..self }
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.next >= self.start.end
    }
}

impl fmt::Display for Bookmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Start { end, states_until, raft_time, wall, is_repeat } = self.start;
        write!(f, "{}-{end}-{states_until}-{raft_time}-{wall}-{}", self.next, u8::from(is_repeat))
    }
}

impl FromStr for Bookmark {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers: Result<Vec<u64>, _> = text.split('-').map(str::parse).collect();
        let Ok(&[next, end, states_until, raft_time, wall, repeat @ (0 | 1)]) = numbers.as_deref()
        else {
            return Err("expected the position that an earlier answer has given");
        };

        let start = Start { end, states_until, raft_time, wall, is_repeat: repeat == 1 };
        Ok(Self { start, next })
    }
}
