//! The operations on the jobs that fulfil some conditions.

use std::time::Duration;

use dchan_core::{JobId, internal::Erased};

use crate::{
    JobState, QueueError, QueueJob, ReplicatedQueue,
    client::scan::Scan,
    info::selection::{Change, Condition, Selection},
};

/// The jobs of a queue for which all given conditions hold. Returned by [`ReplicatedQueue::select`].
///
/// Each operation goes through the queue once, in push order, and leaves out the jobs that are pushed after it has begun.
/// Its time grows with the number of jobs in the selected state and group. A job is changed only if it matches at that
/// moment, and each job that matches all the time is changed, also across a failover.
///
/// ```
/// # async fn example(mails: dchan::ReplicatedQueue<String>) -> Result<(), dchan::QueueError> {
/// let month = std::time::Duration::from_secs(30 * 86_400);
/// let cleared = mails.select().failed_for(month).discard().await?;
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// [`QueueError::Refused`] means that nothing has changed, because a text is empty, no age fits, the queue or the batch is
/// unknown, or the change is not for jobs in the selected state, or [is ambiguous](Self::run_now). A change that fails
/// partway returns [`QueueError::Unconfirmed`] with the number of jobs so far, and is safe to repeat.
///
/// # Cancel safety
///
/// If the future of a change is dropped, some of the jobs may have changed.
#[derive(Clone, Debug)]
#[must_use = "a selection does nothing until it is counted, listed or changed"]
pub struct JobSelection {
    pub(super) queue: ReplicatedQueue<()>,
    pub(super) selection: Selection,
}

impl JobSelection {
    /// Selects only the jobs in this state.
    pub fn state(self, state: JobState) -> Self {
        self.and(Condition::State(state))
    }

    /// Selects only the jobs of this [group](crate::ReplicatedPush::group).
    pub fn group(self, name: impl Into<String>) -> Self {
        self.and(Condition::Group(name.into()))
    }

    /// Selects only the jobs whose last error contains this text. Upper and lower case differ.
    ///
    /// The text may be as `dchan top` or the dashboard shows it: cut with `…`, with escapes such as `\n`, or with `<*>`, which
    /// stands for one name or number.
    pub fn reason(self, text: impl Into<String>) -> Self {
        self.and(Condition::Reason(text.into()))
    }

    /// Selects only the jobs that have this text in their content, their unique key, or a header as `name=value`.
    ///
    /// A job that is a string or bytes is searched as it is. Any other is searched as compact JSON, such as
    /// `{"version":7}`, in whose strings a quote is `\"`. Upper and lower case differ. Jobs above 256 KiB are sent to this
    /// node to be searched, one at a time.
    ///
    /// The text may be as `dchan jobs` or the dashboard shows it: cut with `…`, with escapes such as `\n`, or indented. So
    /// white space in it matches any run of white space in the content.
    pub fn contains(self, text: impl Into<String>) -> Self {
        self.and(Condition::Contains(text.into()))
    }

    /// Selects only the members of this [batch](crate::ReplicatedPush::batch). Its follow-up is no member.
    pub fn batch(self, id: JobId) -> Self {
        self.and(Condition::Batch(id))
    }

    /// Selects only the jobs of at least this age.
    ///
    /// The age of a failed job counts [from its failure](Self::failed_for). That of any other counts from its push, in whole
    /// seconds by the leader's clock.
    pub fn older_than(self, age: Duration) -> Self {
        self.and(Condition::OlderThan(age))
    }

    /// Selects only the jobs that are not [`older_than`](Self::older_than) this.
    pub fn newer_than(self, age: Duration) -> Self {
        self.and(Condition::NewerThan(age))
    }

    /// Selects only the jobs that have failed for good at least this long ago.
    ///
    /// Restores and imports keep that time. Only a job that has failed under dchan 0.8 or earlier counts from its import.
    pub fn failed_for(self, time: Duration) -> Self {
        self.and(Condition::FailedFor(time))
    }

    /// Selects only the delayed jobs that wait after a failed attempt, or because no worker could decode them.
    pub fn retrying(self) -> Self {
        self.and(Condition::Retrying)
    }

    /// Selects only the delayed jobs that were pushed or snoozed for later.
    pub fn scheduled(self) -> Self {
        self.and(Condition::Scheduled)
    }

    /// Returns the number of selected jobs.
    pub async fn count(&self) -> Result<usize, QueueError> {
        self.count_all().await
    }

    /// Lists up to `most` of the selected jobs. To get the next page, pass the last job of the previous one as `after`.
    pub async fn jobs(
        &self,
        after: Option<&QueueJob>,
        most: usize,
    ) -> Result<Vec<QueueJob>, QueueError> {
        self.list(after.map(|job| job.number), most).await
    }

    /// Makes the selected jobs that have failed for good ready, with all their attempts. Returns their number.
    ///
    /// It leaves out the follow-ups of incomplete batches, which only [`ReplicatedQueue::retry`] forces to run.
    pub async fn retry(&self) -> Result<usize, QueueError> {
        self.change(Change::Retry).await
    }

    /// Ends the delays of the selected jobs, and returns their number. They keep their attempts and their expiry, and a
    /// follow-up goes on waiting for its batch.
    ///
    /// It is refused if the selection has both [`retrying`](Self::retrying) and [`scheduled`](Self::scheduled) jobs: add one of
    /// these conditions. A [`reason`](Self::reason) without either means `retrying`.
    pub async fn run_now(&self) -> Result<usize, QueueError> {
        self.change(Change::RunNow).await
    }

    /// Removes the selected jobs that are not running, and returns their number.
    pub async fn discard(&self) -> Result<usize, QueueError> {
        self.change(Change::Discard).await
    }

    /// [Cancels](ReplicatedQueue::cancel) the selected jobs, also the running ones, and returns their number. It is refused
    /// for a selection without any condition.
    pub async fn cancel(&self) -> Result<usize, QueueError> {
        self.change(Change::Cancel).await
    }

    fn and(self, condition: Condition) -> Self {
        Self { selection: self.selection.and(condition), ..self }
    }

    fn scan(&self) -> Scan<'_> {
        Scan::new(self.queue.client(), self.selection.clone())
    }

    fn count_all(&self) -> Erased<'_, Result<usize, QueueError>> {
        Erased::new(async move {
            let mut scan = self.scan();
            while !scan.is_over() {
                scan.count_next().await?;
            }
            Ok(scan.progress().matched)
        })
    }

    fn list(
        &self,
        after: Option<u64>,
        most: usize,
    ) -> Erased<'_, Result<Vec<QueueJob>, QueueError>> {
        Erased::new(async move {
            let mut scan = self.scan().at_most(most);
            if let Some(job) = after {
                scan = scan.after(job);
            }

            let mut jobs = Vec::new();
            while !scan.is_over() {
                let views = scan.list_next().await?;
                jobs.extend(views.into_iter().map(|view| view.job));
            }
            Ok(jobs)
        })
    }

    fn change(&self, change: Change) -> Erased<'_, Result<usize, QueueError>> {
        Erased::new(async move {
            if change == Change::Cancel && self.selection.conditions.is_empty() {
                return Err(QueueError::Refused(
                    "a cancellation needs at least one condition".into(),
                ));
            }
            Ok(self.scan().change_all(change).await?)
        })
    }
}
