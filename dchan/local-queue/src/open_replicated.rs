use std::{fmt, future::IntoFuture, ops::RangeInclusive, pin::Pin, time::Duration};

use dchan_jobs::{OpenJobs, OpenQueueError, ReplicatedQueue};

use crate::open::{OpenQueue, Settings};

/// A builder for a [`ReplicatedQueue`], returned by [`OpenQueue::replicated`]. It is a thin layer on [`OpenJobs`], which
/// `Node::jobs` returns.
#[must_use = "a queue is opened when this is awaited"]
pub struct OpenReplicatedQueue<T>(OpenJobs<T>);

impl<T> OpenQueue<T> {
    /// Opens the one queue with this name that the whole cluster has, instead of this node's own. `Node::jobs` does the
    /// same.
    pub fn replicated(self) -> OpenReplicatedQueue<T> {
        let replicated = self.queues.replicated().clone();
        let open = OpenJobs::new(self.node, replicated, self.queues, &self.name);
        OpenReplicatedQueue(open).with(&self.settings)
    }
}

impl<T> OpenReplicatedQueue<T> {
    /// Sets the maximum number of attempts for each job, like [`OpenJobs::attempts`]. The value is clamped to 1 to 15.
    pub fn attempts(self, attempts: u8) -> Self {
        self.with(&Settings::with_attempts(attempts))
    }

    /// Sets the exponential backoff between attempts, like [`OpenQueue::retry_after`].
    pub fn retry_after(self, pauses: RangeInclusive<Duration>) -> Self {
        self.with(&Settings::with_backoff(pauses))
    }

    /// Sets how long the outcome of a job is known, like [`OpenJobs::keep_outcomes`].
    pub fn keep_outcomes(self, time: Duration) -> Self {
        Self(self.0.keep_outcomes(time))
    }

    /// Limits the number of jobs that run at a time, like [`OpenJobs::at_once`].
    pub fn at_once(self, jobs: u32) -> Self {
        Self(self.0.at_once(jobs))
    }

    /// Limits the number of jobs of one group that run at a time, like [`OpenJobs::at_once_per_group`].
    pub fn at_once_per_group(self, jobs: u32) -> Self {
        Self(self.0.at_once_per_group(jobs))
    }

    /// Limits the number of attempts that begin in a period, like [`OpenJobs::rate`].
    pub fn rate(self, jobs: u32, per: Duration) -> Self {
        Self(self.0.rate(jobs, per))
    }

    /// Removes the queue's other limits, like [`OpenJobs::clear_limits`].
    pub fn clear_limits(self) -> Self {
        Self(self.0.clear_limits())
    }

    fn with(self, settings: &Settings) -> Self {
        let mut open = self.0;
        if let Some(attempts) = settings.most {
            open = open.attempts(attempts);
        }
        if let Some((first, longest)) = settings.pauses {
            open = open.retry_after(first..=longest);
        }
        Self(open)
    }
}

impl<T> fmt::Debug for OpenReplicatedQueue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenReplicatedQueue")
            .field("name", &self.0.name())
            .finish_non_exhaustive()
    }
}

impl<T: 'static> IntoFuture for OpenReplicatedQueue<T> {
    type Output = Result<ReplicatedQueue<T>, OpenQueueError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        self.0.into_future()
    }
}
