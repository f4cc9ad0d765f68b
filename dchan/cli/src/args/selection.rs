//! The arguments with which `dchan jobs` selects jobs.

use std::time::Duration;

use dchan::{
    JobId, JobState,
    internal::{age, job_id},
};
use dchan_jobs::internal::{Change, Condition, Selection, ShortId};

use super::{AllOrOne, Discarded, JobsArgs, WhichJobs};

/// As many as a narrow list shows.
pub(super) const MIN_DIGITS_FOR_CHANGE: usize = 10;

/// The headings in the help of `dchan jobs`.
pub(super) const SELECT: &str = "Selecting jobs";
pub(super) const CHANGE: &str = "Changing jobs";
pub(super) const QUEUE: &str = "Changing the queue";
pub(super) const EXPORT: &str = "Exporting jobs";

/// The options that are for a whole queue, or wait for one job.
pub(super) const WITHOUT_SELECTION: [&str; 7] =
    ["wait", "subscribe", "unsubscribe", "delete", "pause", "resume", "replicate"];

/// The options for which the leader of the queues always has to scan the jobs.
#[derive(Debug, Default, PartialEq, clap::Args)]
#[group(multiple = true, requires = "queue", conflicts_with_all = WITHOUT_SELECTION, conflicts_with_all = ["job", "LimitArgs"])]
pub(crate) struct ScanArgs {
    /// Select the jobs whose last error contains this text
    ///
    /// Paste it as `dchan top` or a list shows it. `<*>` stands for one name or number.
    #[arg(long, value_name = "TEXT", value_parser = search_text, help_heading = SELECT)]
    reason: Option<String>,
    /// Select the jobs that have this text in their content, their unique key, or a header as KEY=VALUE
    ///
    /// A value from a Rust program or from `push --json` is searched as compact JSON, such as {"version":7}. Upper and
    /// lower case differ, and there are no wildcards. The text may be pasted from a list, with its escapes and its `…`.
    #[arg(long, value_name = "TEXT", value_parser = search_text, help_heading = SELECT)]
    pub(crate) contains: Option<String>,
    /// Select the members of this batch
    #[arg(long, value_name = "ID", value_parser = job_id, help_heading = SELECT)]
    batch: Option<JobId>,
    /// Select the jobs that were pushed at least this long ago, such as 30d. A failed job's age counts from its failure
    #[arg(long, value_name = "TIME", value_parser = age, help_heading = SELECT)]
    older_than: Option<Duration>,
    /// Select the jobs that were pushed, or have failed for good, less than this long ago
    #[arg(long, value_name = "TIME", value_parser = age, help_heading = SELECT)]
    newer_than: Option<Duration>,
    /// The same as `--state failed --older-than TIME`.
    #[arg(long, value_name = "TIME", value_parser = age, hide = true)]
    failed_for: Option<Duration>,
    /// Select the delayed jobs that wait after a failed attempt
    #[arg(long, help_heading = SELECT)]
    retrying: bool,
    /// Select the delayed jobs that were pushed or snoozed for later
    #[arg(long, conflicts_with = "retrying", help_heading = SELECT)]
    scheduled: bool,
    /// Print the number of jobs that would be listed, exported or changed, and a few of them. Nothing changes
    #[arg(long, help_heading = SELECT)]
    pub(crate) dry_run: bool,
}

impl JobsArgs {
    /// Returns the jobs that the options select, or `None` without the name of a queue.
    pub(crate) fn selection(&self) -> Option<Selection> {
        let mut conditions = self.conditions();
        if let Some(state) = self.changed_state().map(Condition::State)
            && !conditions.contains(&state)
        {
            conditions.push(state);
        }
        Some(Selection { queue: self.queue.clone()?, conditions })
    }

    /// Returns the change, unless it is for a single job.
    pub(crate) fn change_of_many(&self) -> Option<Change> {
        if self.retry == Some(WhichJobs::AllFailed) {
            return Some(Change::Retry);
        }
        if self.run_now == Some(AllOrOne::All) {
            return Some(Change::RunNow);
        }
        if self.cancel == Some(AllOrOne::All) {
            return Some(Change::Cancel);
        }

        match self.discard? {
            Discarded::Jobs(WhichJobs::One(_)) => None,
            Discarded::Jobs(WhichJobs::AllFailed) | Discarded::All(_) => Some(Change::Discard),
        }
    }

    /// Returns a condition for each option that selects jobs.
    pub(super) fn conditions(&self) -> Vec<Condition> {
        let conditions = [
            self.state.map(|state| Condition::State(state.into())),
            self.group.clone().map(Condition::Group),
            self.scan.reason.clone().map(Condition::Reason),
            self.scan.contains.clone().map(Condition::Contains),
            self.scan.batch.map(Condition::Batch),
            self.scan.older_than.map(Condition::OlderThan),
            self.scan.newer_than.map(Condition::NewerThan),
            self.scan.failed_for.map(Condition::FailedFor),
            self.scan.retrying.then_some(Condition::Retrying),
            self.scan.scheduled.then_some(Condition::Scheduled),
        ];
        conditions.into_iter().flatten().collect()
    }

    /// Returns `false` if the options select no more than a state or a group. The leader has requests for those that work
    /// even while it seeks the workers of running jobs.
    pub(crate) fn needs_scan(&self) -> bool {
        if self.scan != ScanArgs::default() {
            return true;
        }

        let adds_state = self.state.is_some_and(|state| self.changed_state() != Some(state.into()));
        match self.change_of_many() {
            Some(Change::RunNow) => true,
            Some(Change::Discard) => adds_state || self.group.is_some(),
            Some(Change::Retry | Change::Cancel) => adds_state,
            None => self.export && self.group.is_some(),
        }
    }

    /// Returns the state to which a change is limited by its own value, as in `--discard failed`.
    fn changed_state(&self) -> Option<JobState> {
        if self.retry == Some(WhichJobs::AllFailed) {
            return Some(JobState::Failed);
        }

        match self.discard? {
            Discarded::All(state) => state,
            Discarded::Jobs(WhichJobs::AllFailed) => Some(JobState::Failed),
            Discarded::Jobs(WhichJobs::One(_)) => None,
        }
    }
}

/// The id of a job, as a person has typed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GivenId {
    Whole(JobId),
    Short(ShortId),
}

impl GivenId {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if let Ok(id) = job_id(text) {
            return Ok(Self::Whole(id));
        }
        text.parse().map(Self::Short)
    }

    /// Parses the id of a job to change. If that job is over, a few digits could well be those of another one.
    pub(super) fn parse_for_change(text: &str) -> Option<Self> {
        match Self::parse(text).ok()? {
            Self::Short(id) if id.digits() < MIN_DIGITS_FOR_CHANGE => None,
            id => Some(id),
        }
    }
}

/// Refuses what `"$name"` and `"$first $last"` become without their variables, because nearly all jobs contain it.
fn search_text(text: &str) -> Result<String, &'static str> {
    if text.trim_matches(' ').is_empty() {
        return Err("the text is empty, as from a variable that is not set");
    }
    Ok(text.into())
}
