//! The handle of a replicated queue. Its methods add the type of the jobs to those of the `client`.

mod group;
mod push;
mod push_all;
mod schedule;
mod select;

use std::{fmt, marker::PhantomData, sync::Arc};

use dchan_core::{JobCounts, JobId, Namespace, Node};
use serde::{Serialize, de::DeserializeOwned};

pub use self::{
    group::JobGroup,
    push::ReplicatedPush,
    push_all::{PushAll, PushAllError},
    schedule::DeclareSchedule,
    select::JobSelection,
};
use crate::{
    JobEnd, JobState, JobStatus, PushOutcome, QueueChange, QueueError, QueueJob, ScheduleStatus,
    SubscriptionStatus, Timing, client::Client, entry::Settings, info::selection::Selection,
    node::replicated::Replicated,
};

/// One job queue for the whole cluster, which the founders (Raft voters) replicate on their disks.
///
/// Any node can open it with `Node::jobs`, with or without a data directory. [`push`](Self::push) returns once a majority of the
/// founders has fsynced the job. Ids, unique keys, settings, pauses and failed jobs hold for the whole cluster. With
/// three founders, any one of them may be killed, lose its disk or be replaced: no job is lost, and the queue goes on
/// after a failover of about 2 s.
///
/// The [workers](dchan_core::Node::worker) of the channel with the same name get the jobs, with at-least-once
/// delivery. A job runs again if its worker fails it, is killed or is cut off, but not because it is slow or because
/// the leader changes.
///
/// Cloning the handle is cheap. Dropping it does not affect the queue.
///
/// ```
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = dchan::testing::Cluster::start(3).founders(3).await;
/// # let node = cluster.node(0);
/// use dchan::JobStatus;
///
/// let mails = node.jobs::<String>("mails").await?;
/// let pushed = mails.push("ann@example.org".into()).unique("invoice 17").await?;
/// assert_eq!(mails.state(pushed.id()).await?, JobStatus::Waiting);
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Each method asks the leader of the founders, and waits for a failover if necessary. It fails once no leader has
/// answered for 10 s, and its error says whether a change may have been applied.
///
/// # Cancel safety
///
/// If the future of a change is dropped, the change may or may not be applied.
pub struct ReplicatedQueue<T> {
    name: Namespace,
    /// Keeps the node running.
    node: Node,
    replicated: Arc<Replicated>,
    message: PhantomData<fn(T)>,
}

impl<T> ReplicatedQueue<T> {
    #[doc(hidden)]
    pub fn new(name: Namespace, node: Node, replicated: Arc<Replicated>) -> Self {
        Self { name, node, replicated, message: PhantomData }
    }

    /// Returns the name of the queue, which is also the name of the channel whose workers get its jobs.
    pub fn name(&self) -> &Namespace {
        &self.name
    }

    /// Adds a job to the queue.
    ///
    /// Set options on the returned [`ReplicatedPush`], and await it. It resolves once the job is fsynced on a majority
    /// of the founders, and says whether the job was added or known. Concurrent pushes share one commit. The node
    /// repeats a push after a failover, but that never adds the job twice.
    ///
    /// # Errors
    ///
    /// See [`PushError`](crate::PushError), which gives the job back. The job may be in the queue only after
    /// [`Unconfirmed`](crate::PushError::Unconfirmed).
    #[doc(alias = "enqueue")]
    pub fn push(&self, job: T) -> ReplicatedPush<T>
    where
        T: Serialize + Send + 'static,
    {
        ReplicatedPush::new(self.clone(), job)
    }

    /// Adds many jobs in their order, with few commits. Await the returned [`PushAll`] to get their ids.
    ///
    /// This is not atomic: workers can begin the first jobs before the last are added.
    ///
    /// Each call gives its jobs new ids. Code that can run twice, such as a handler, must set [`ids`](PushAll::ids).
    ///
    /// # Errors
    ///
    /// After the first error, no further job is pushed. [`PushAllError`](crate::PushAllError) gives those back that
    /// were not added.
    #[doc(alias = "bulk")]
    pub fn push_all(&self, jobs: impl IntoIterator<Item = T>) -> PushAll<T>
    where
        T: Serialize + Send + 'static,
    {
        PushAll::new(self.clone(), jobs.into_iter().collect())
    }

    /// Declares a schedule, which adds a copy of `job` at each tick. Await the returned [`DeclareSchedule`].
    ///
    /// The founders store the schedule, so any node may declare it, any number of times. Each tick is one job, whichever
    /// founder leads. After an outage, one missed tick is made up. A tick is skipped while the job of the previous one
    /// is waiting, delayed or running. Declaring the name again replaces the timing, the job and the options. A new
    /// interval counts from the last tick, and a new cron expression from now.
    ///
    /// Each job has the headers `schedule`, with the name, and `tick-ms`, with the time for which it was scheduled in
    /// milliseconds since 1970.
    ///
    /// ```
    /// # async fn example(reports: dchan::ReplicatedQueue<String>) -> Result<(), dchan::QueueError> {
    /// let hourly = dchan::every(std::time::Duration::from_secs(3600));
    /// reports.schedule("sales", hourly, "sales".into()).await
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`QueueError::Refused`] if the name exceeds 256 bytes or the job 32 KiB, or if the cluster has 4,096
    /// schedules already.
    #[doc(alias = "cron")]
    #[doc(alias = "periodic")]
    pub fn schedule(
        &self,
        name: impl Into<String>,
        timing: impl Into<Timing>,
        job: T,
    ) -> DeclareSchedule<T>
    where
        T: Serialize + Send + 'static,
    {
        DeclareSchedule::new(self.clone(), name.into(), timing.into(), job)
    }

    /// Removes a schedule, and returns whether the queue had one with this name. Its jobs stay.
    pub async fn unschedule(&self, name: &str) -> Result<bool, QueueError> {
        Ok(self.client().unschedule(&self.name, name).await?)
    }

    /// Removes all schedules of the queue but those with these names, and logs and returns the names of the removed ones.
    /// Their jobs stay.
    ///
    /// Call it after a program has declared its schedules, so that one that was renamed or deleted in the code stops
    /// ticking. A name without a schedule has no effect. An old instance of the program that starts later brings its own
    /// schedules back: see `docs/schedules.md#rename-or-remove-a-schedule`.
    ///
    /// ```
    /// # async fn example(reports: dchan::ReplicatedQueue<String>) -> Result<(), dchan::QueueError> {
    /// let hourly = dchan::every(std::time::Duration::from_secs(3600));
    /// reports.schedule("sales", hourly, "sales".into()).await?;
    /// reports.retain_schedules(["sales"]).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The schedules are removed one by one. After an error, some may be gone, and another call removes the rest.
    pub fn retain_schedules(
        &self,
        names: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> impl Future<Output = Result<Vec<String>, QueueError>> + Send {
        let kept = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
        schedule::remove_others(self.client(), &self.name, kept)
    }

    /// Stops the ticks of a schedule, and returns whether the queue has one with this name. Declaring the schedule again
    /// does not resume it.
    pub async fn pause_schedule(&self, name: &str) -> Result<bool, QueueError> {
        Ok(self.client().set_schedule_paused(&self.name, name, true).await?)
    }

    /// Lets a paused schedule tick again, and returns whether the queue has one with this name. No missed tick is made up.
    pub async fn resume_schedule(&self, name: &str) -> Result<bool, QueueError> {
        Ok(self.client().set_schedule_paused(&self.name, name, false).await?)
    }

    /// Adds the job of a schedule now, even if the schedule is paused. Its next tick stays as it is.
    ///
    /// Returns `None` if the queue has no schedule with this name. Unless the schedule allows overlap, nothing is added while
    /// its last job is waiting, delayed or running, and [`PushOutcome::Known`] names that job.
    #[doc(alias = "trigger")]
    pub async fn run_schedule_now(&self, name: &str) -> Result<Option<PushOutcome>, QueueError> {
        Ok(self.client().run_schedule(&self.name, name).await?)
    }

    /// Lists the schedules of the queue with their next times, in the order of their names.
    pub async fn schedules(&self) -> Result<Vec<ScheduleStatus>, QueueError> {
        Ok(self.client().schedules(&self.name).await?)
    }

    /// Removes the [subscription](crate::OpenJobs::subscribe) with exactly this pattern, and returns whether the queue had
    /// it. The jobs of earlier events stay.
    pub async fn unsubscribe(&self, pattern: &str) -> Result<bool, QueueError> {
        Ok(self.client().unsubscribe(&self.name, pattern).await?)
    }

    /// Lists the subscriptions of the queue, in the order of their patterns.
    pub async fn subscriptions(&self) -> Result<Vec<SubscriptionStatus>, QueueError> {
        Ok(self.client().subscriptions(&self.name).await?)
    }

    /// Waits until a job is over or has failed for good, and returns how it has ended.
    ///
    /// For a job that is gone, this returns at once. If more than 16 nodes wait, or this one for more than 500 jobs,
    /// it polls the leader, and the answer can be about 250 ms late.
    pub async fn outcome(&self, job: JobId) -> Result<JobEnd, QueueError> {
        Ok(self.client().outcome(&self.name, job).await?)
    }

    /// Cancels a job, and returns its state afterwards.
    ///
    /// A job that is not running is removed at once, and is [`Cancelled`](JobStatus::Cancelled). For one that is
    /// [`Running`](JobStatus::Running), the worker is [told](dchan_core::Job::cancelled), and there is no further
    /// attempt. If that attempt succeeds all the same, the job is done: [`outcome`](Self::outcome) says which. Lists,
    /// counts and exports leave it out meanwhile, and its unique key is free. Any other state means that the job was over
    /// already.
    pub async fn cancel(&self, job: JobId) -> Result<JobStatus, QueueError> {
        Ok(self.client().cancel(&self.name, job).await?)
    }

    /// Returns what has become of the job with this id.
    pub async fn state(&self, job: JobId) -> Result<JobStatus, QueueError> {
        Ok(self.client().job_status(&self.name, job).await?)
    }

    /// Returns the number of unfinished jobs in each state.
    pub async fn counts(&self) -> Result<JobCounts, QueueError> {
        let status = self.client().status(&self.name).await?;
        Ok(status.map(|status| status.jobs).unwrap_or_default())
    }

    /// Lists up to `most` jobs that are in `state`, in push order.
    ///
    /// To get the next page, pass the last job of the previous page as `after`. Use [`read`](Self::read) to get the
    /// content of a job.
    ///
    /// After a failover, a list of waiting jobs fails with [`QueueError::NoQuorum`] while a process with a worker for the
    /// queue is silent, because the new leader cannot tell which jobs that has.
    pub async fn jobs(
        &self,
        state: JobState,
        after: Option<&QueueJob>,
        most: usize,
    ) -> Result<Vec<QueueJob>, QueueError> {
        let after = after.map(|job| job.number);
        Ok(self.client().jobs(&self.name, state, after, most).await?)
    }

    /// Returns the jobs of one [group](ReplicatedPush::group), to count, list, retry or cancel them.
    #[doc(alias = "tenant")]
    pub fn group(&self, name: impl Into<String>) -> JobGroup {
        JobGroup { queue: self.untyped(), name: name.into() }
    }

    /// Selects jobs by their state, group, reason, content, batch or age, to count, list or change them.
    #[doc(alias = "search")]
    #[doc(alias = "filter")]
    pub fn select(&self) -> JobSelection {
        JobSelection { queue: self.untyped(), selection: Selection::new(self.name.clone()) }
    }

    /// Reads the content of an unfinished job. Returns `None` if the queue has no such job.
    ///
    /// # Errors
    ///
    /// Returns [`QueueError::Unreadable`] if the job cannot be decoded as `T`.
    pub async fn read(&self, job: JobId) -> Result<Option<T>, QueueError>
    where
        T: DeserializeOwned,
    {
        let Some((_, message)) = self.client().read(&self.name, job).await? else {
            return Ok(None);
        };

        match message.read() {
            Ok(job) => Ok(Some(job)),
            Err(mismatch) => Err(QueueError::Unreadable(mismatch.to_string())),
        }
    }

    /// Makes a failed or delayed job ready immediately, and resets its attempt count.
    ///
    /// This also runs a [follow-up](ReplicatedPush::after_batch) that has failed because its batch is incomplete, which no
    /// retry of many jobs does.
    ///
    /// Returns `false` if the queue has no failed or delayed job with this id, or if that waits for the end of a batch.
    pub async fn retry(&self, job: JobId) -> Result<bool, QueueError> {
        Ok(self.change(QueueChange::Retry(Some(job))).await? > 0)
    }

    /// Removes a job that is not running. Its [state](Self::state) is then [`Cancelled`](JobStatus::Cancelled).
    ///
    /// Returns `false` if the queue has no job with this id, or if a worker has the job.
    pub async fn discard(&self, job: JobId) -> Result<bool, QueueError> {
        Ok(self.change(QueueChange::Discard(Some(job))).await? > 0)
    }

    /// Stops handing jobs to workers, in the whole cluster, until [`resume`](Self::resume) is called. Workers finish
    /// the jobs that they have, and jobs can still be pushed.
    pub async fn pause(&self) -> Result<(), QueueError> {
        self.change(QueueChange::Pause).await.map(drop)
    }

    /// Resumes the delivery of jobs after a [`pause`](Self::pause).
    pub async fn resume(&self) -> Result<(), QueueError> {
        self.change(QueueChange::Resume).await.map(drop)
    }

    /// Returns whether the queue is [paused](Self::pause).
    pub async fn is_paused(&self) -> Result<bool, QueueError> {
        let status = self.client().status(&self.name).await?;
        Ok(status.is_some_and(|status| status.is_paused))
    }

    /// Applies a change, which may concern many jobs, and returns their number.
    pub async fn change(&self, change: QueueChange) -> Result<usize, QueueError> {
        loop {
            if let Some(jobs) = self.client().change(&self.name, change.clone()).await? {
                return Ok(jobs);
            }

            // The queue was deleted. Only a pause still matters, because a push would create the queue again without it.
            if change != QueueChange::Pause {
                return Ok(0);
            }
            self.client().open(&self.name, Settings::default()).await?;
        }
    }

    /// Deletes the queue with its jobs, settings, limits, schedules and subscriptions, and returns the number of deleted
    /// jobs. That is 0 if the queue is gone already.
    ///
    /// The deleted members of a [batch](ReplicatedPush::batch) count as removed, which can fail a follow-up in another
    /// queue. Handles stay valid: a later push creates the queue again with the default settings, unless it
    /// [waits for room](ReplicatedPush::wait_for_room).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = dchan::testing::Cluster::start(1).founders(1).await;
    /// # let node = cluster.node(0);
    /// let mails = node.jobs::<String>("mails").await?;
    /// mails.push("ann@example.org".into()).await?;
    /// assert_eq!(mails.delete().await?, 1);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`QueueError::Refused`], and changes nothing, while a job is running or a push waits for room. So stop the
    /// producers first, [pause](Self::pause) the queue, and wait for its running jobs.
    ///
    /// A long queue is deleted in several steps. If a later one fails, the queue is paused and has lost some of its jobs.
    /// The error is then [`QueueError::Unconfirmed`], and another call deletes the rest.
    pub async fn delete(&self) -> Result<usize, QueueError> {
        Ok(self.client().delete(&self.name).await?)
    }

    fn untyped(&self) -> ReplicatedQueue<()> {
        ReplicatedQueue::new(self.name.clone(), self.node.clone(), self.replicated.clone())
    }

    pub(crate) fn client(&self) -> &Client {
        self.replicated.client()
    }
}

impl<T> Clone for ReplicatedQueue<T> {
    fn clone(&self) -> Self {
        Self::new(self.name.clone(), self.node.clone(), self.replicated.clone())
    }
}

impl<T> fmt::Debug for ReplicatedQueue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedQueue")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
