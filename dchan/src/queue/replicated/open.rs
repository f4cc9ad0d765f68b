use std::{fmt, future::IntoFuture, ops::RangeInclusive, pin::Pin, time::Duration};

use dchan_core::Namespace;

use super::{
    ReplicatedQueue,
    client::ClientError,
    entry::Settings,
    limits::{Limits, Rate},
};
use crate::queue::{OpenQueue, OpenQueueError, pauses};

/// A builder for a [`ReplicatedQueue`], returned by [`OpenQueue::replicated`]. Await it to open the queue.
///
/// The options apply to the queue in the whole cluster, including the jobs that are already in it. They stay until any
/// program sets others.
#[must_use = "a queue is opened when this is awaited"]
pub struct OpenReplicatedQueue<T> {
    open: OpenQueue<T>,
    keep_outcomes: Option<Duration>,
    limits: Limits,
    clears_limits: bool,
}

impl<T> OpenQueue<T> {
    /// Opens the one queue with this name that the whole cluster has, instead of this node's own. The founders (Raft
    /// voters) replicate it, so this node needs no disk. See [`ReplicatedQueue`].
    ///
    /// The jobs that this node and the [keepers](crate::Builder::keep_queues) have under this name move into the
    /// replicated queue, in the background. See [`Node::replicate_queue`](crate::Node::replicate_queue).
    ///
    /// All founders must have a [data directory](crate::Builder::data_dir), and must be running when the cluster's
    /// first replicated queue is opened. After that, a majority of them is enough.
    #[doc(alias = "quorum")]
    #[doc(alias = "durable")]
    pub fn replicated(self) -> OpenReplicatedQueue<T> {
        OpenReplicatedQueue {
            open: self,
            keep_outcomes: None,
            limits: Limits::default(),
            clears_limits: false,
        }
    }
}

impl<T> OpenReplicatedQueue<T> {
    /// Sets the maximum number of attempts for each job, like [`OpenQueue::attempts`].
    ///
    /// The last attempt of a job is committed before it begins. A queue with one attempt therefore never runs a job
    /// twice, but hands out only one job for each commit.
    pub fn attempts(self, attempts: u8) -> Self {
        Self { open: self.open.attempts(attempts), ..self }
    }

    /// Sets the exponential backoff between attempts, like [`OpenQueue::retry_after`].
    pub fn retry_after(self, pauses: RangeInclusive<Duration>) -> Self {
        Self { open: self.open.retry_after(pauses), ..self }
    }

    /// Sets how long [`state`](ReplicatedQueue::state) knows that a job is done or cancelled. Default 1 hour.
    ///
    /// All replicated queues together keep at most 131,072 outcomes. Beyond that, they forget those that would expire
    /// first. [`remember`](super::ReplicatedPush::remember) has no such limit.
    pub fn keep_outcomes(self, time: Duration) -> Self {
        Self { keep_outcomes: Some(time), ..self }
    }

    /// Limits the number of jobs that run at a time in the whole cluster, however many workers there are.
    #[doc(alias = "concurrency")]
    pub fn at_once(mut self, jobs: u32) -> Self {
        self.limits.at_once = Some(jobs);
        self
    }

    /// Limits the number of jobs of one [group](super::ReplicatedPush::group) that run at a time. Jobs without a group
    /// have no such limit.
    ///
    /// A limit of 1 also keeps the order of each group: a job that waits for its next attempt holds up its group, and
    /// no other, until it is over or has failed for good.
    pub fn at_once_per_group(mut self, jobs: u32) -> Self {
        self.limits.per_group = Some(jobs);
        self
    }

    /// Limits the number of attempts that begin in any period of the length `per`, in the whole cluster.
    ///
    /// They are spaced evenly, with bursts of at most a twentieth of `jobs`. A change of the leader may lower the rate
    /// for a moment, but never raises it.
    #[doc(alias = "throttle")]
    pub fn rate(mut self, jobs: u32, per: Duration) -> Self {
        self.limits.rate = Some(Rate { jobs, per });
        self
    }

    /// Removes the queue's limits, other than those that this builder sets.
    pub fn clear_limits(self) -> Self {
        Self { clears_limits: true, ..self }
    }
}

impl<T> fmt::Debug for OpenReplicatedQueue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenReplicatedQueue").field("name", &self.open.name).finish_non_exhaustive()
    }
}

impl<T: 'static> IntoFuture for OpenReplicatedQueue<T> {
    type Output = Result<ReplicatedQueue<T>, OpenQueueError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let OpenQueue { node, queues, name, settings, .. } = self.open;
        let settings = Settings { keep_outcomes: self.keep_outcomes, ..Settings::from(&settings) };
        Box::pin(async move {
            let name = Namespace::new(&name)?;
            self.limits.check().map_err(OpenQueueError::Limit)?;
            pauses::carry_over(&node, queues.replicated().client(), &name).await?;
            if self.clears_limits || self.limits != Limits::default() {
                queues.replicated().client().limit(&name, self.limits, self.clears_limits).await?;
            }
            queues.replicated().client().open(&name, settings).await?;
            queues.begin_move(&name).await?;
            Ok(ReplicatedQueue::new(name, node, queues))
        })
    }
}

impl From<&crate::queue::open::Settings> for Settings {
    fn from(own: &crate::queue::open::Settings) -> Self {
        Self { attempts: own.most, backoff: own.pauses, keep_outcomes: None }
    }
}

impl From<ClientError> for OpenQueueError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::NoQuorum(reason)
            | ClientError::Unconfirmed(reason)
            | ClientError::Full(reason) => Self::NoQuorum(reason),
            error => Self::NotReplicable(error.to_string()),
        }
    }
}
