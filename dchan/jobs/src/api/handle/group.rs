//! The operations on the jobs of one group.

use dchan_core::JobCounts;

use crate::{JobState, QueueError, QueueJob, ReplicatedQueue};

/// The jobs of one [group](crate::ReplicatedPush::group) in a queue, such as those of a tenant. Returned by
/// [`ReplicatedQueue::group`]. Errors and cancel safety are those of [`ReplicatedQueue`].
///
/// The cost of a method depends on the jobs of this group, and not on those of others.
#[derive(Clone, Debug)]
pub struct JobGroup {
    pub(super) queue: ReplicatedQueue<()>,
    pub(super) name: String,
}

impl JobGroup {
    /// Returns the number of unfinished jobs in each state.
    pub async fn counts(&self) -> Result<JobCounts, QueueError> {
        Ok(self.queue.client().group_counts(self.queue.name(), &self.name).await?)
    }

    /// Lists up to `most` jobs that are in `state`, like [`ReplicatedQueue::jobs`].
    pub async fn jobs(
        &self,
        state: JobState,
        after: Option<&QueueJob>,
        most: usize,
    ) -> Result<Vec<QueueJob>, QueueError> {
        let after = after.map(|job| job.number);
        let client = self.queue.client();
        Ok(client.jobs_of(self.queue.name(), Some(&self.name), state, after, most).await?)
    }

    /// Makes each failed job ready once, and resets its attempt count. Returns their number.
    pub async fn retry_failed(&self) -> Result<usize, QueueError> {
        Ok(self.queue.client().retry_group(self.queue.name(), &self.name).await?)
    }

    /// Cancels all jobs in one step, including the failed ones, and returns their number.
    ///
    /// Once this returns, none of them is handed out. Workers are told to stop those that they have, as by
    /// [`ReplicatedQueue::cancel`]. Later pushes and ticks are new jobs, which begin once the founders have removed the
    /// old ones. The founders keep the [outcomes](ReplicatedQueue::outcome) of the last 32,768 jobs that were cancelled so.
    pub async fn cancel(&self) -> Result<usize, QueueError> {
        Ok(self.queue.client().cancel_group(self.queue.name(), &self.name).await?)
    }
}
