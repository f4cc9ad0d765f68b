//! Opens a replicated queue: checks its options, and sends those that are set to the leader.
//!
//! The options travel as several commands: the *settings* (attempts, backoff, `keep_outcomes`), the *limits* on running
//! jobs (`at_once`, `rate` and those for groups), the *bound* on unfinished jobs (`at_most`), and each subscription.

use std::{
    fmt, future::IntoFuture, marker::PhantomData, ops::RangeInclusive, pin::Pin, sync::Arc,
    time::Duration,
};

use dchan_core::{Namespace, Node, internal::Erased};

use crate::{
    OpenQueueError, ReplicatedQueue,
    client::ClientError,
    entry::Settings,
    node::replicated::Replicated,
    options::{
        limits::{Limits, Rate, check_bound},
        retry::Retries,
        topic::check_pattern,
        warnings,
    },
    protocol::Action,
};

/// A builder for a [`ReplicatedQueue`], returned by `Node::jobs`. Await it to open the queue.
///
/// The options apply to the queue in the whole cluster, including the jobs that are already in it. They stay until any
/// program sets others. If one is out of range, opening fails with [`OpenQueueError::Limit`] and changes nothing.
///
/// Opening asks the leader of the founders. It writes to their disks only if it creates the queue or changes an option.
#[must_use = "a queue is opened when this is awaited"]
pub struct OpenJobs<T> {
    opening: Opening,
    message: PhantomData<fn(T)>,
}

/// The builder without the type of its jobs, so that the code which opens a queue is compiled only once.
struct Opening {
    node: Node,
    replicated: Arc<Replicated>,
    name: String,
    settings: Settings,
    limits: Limits,
    group_rate: Option<Rate>,
    clears_limits: bool,
    bound: BoundChange,
    subscriptions: Vec<Subscription>,
    /// `may_miss` was called before any `subscribe`.
    has_stray_may_miss: bool,
}

struct Subscription {
    pattern: String,
    may_miss: bool,
}

/// What opening does to the bound of the queue.
#[derive(Clone, Copy)]
enum BoundChange {
    Keep,
    /// `None` removes the bound.
    Set(Option<u64>),
}

impl<T> OpenJobs<T> {
    #[doc(hidden)]
    pub fn new(node: Node, replicated: Arc<Replicated>, name: &str) -> Self {
        let opening = Opening {
            node,
            replicated,
            name: name.into(),
            settings: Settings::default(),
            limits: Limits::default(),
            group_rate: None,
            clears_limits: false,
            bound: BoundChange::Keep,
            subscriptions: Vec::new(),
            has_stray_may_miss: false,
        };
        Self { opening, message: PhantomData }
    }

    #[doc(hidden)]
    pub fn name(&self) -> &str {
        &self.opening.name
    }

    /// Sets the maximum number of attempts for each job. Default 15, and `u32::MAX` never gives up.
    ///
    /// A job that has used all its attempts stays in the queue as a [failed](crate::JobState::Failed) job.
    ///
    /// The last attempt of a job is committed before it begins. A queue with one attempt therefore never runs a job
    /// twice, but hands out jobs only for the slots that were free before each commit.
    ///
    /// If you lower the number, the jobs that have had as many attempts fail when it is their turn.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.opening.settings.attempts = Some(attempts);
        self
    }

    /// Sets the exponential backoff between attempts, as `first..=longest`. Default 1 s to 10 minutes.
    ///
    /// A job waits for `first` after its first failure. The delay doubles after each further failure, up to `longest`,
    /// and up to 25% of jitter is added. A worker can choose the delay of a single retry with
    /// [`Job::retry_in`](dchan_core::Job::retry_in). A `first` of zero is followed by 1 s.
    pub fn retry_after(mut self, delays: RangeInclusive<Duration>) -> Self {
        self.opening.settings.backoff = Some(delays.into_inner());
        self
    }

    /// Sets how long [`state`](ReplicatedQueue::state) knows that a job is done or cancelled. Default 1 hour.
    ///
    /// All replicated queues together keep at most 131,072 outcomes. Beyond that, they forget those that would expire
    /// first, but spare 16,384 of the queues that have few. [`remember`](crate::ReplicatedPush::remember) has no such
    /// limit.
    pub fn keep_outcomes(mut self, time: Duration) -> Self {
        self.opening.settings.keep_outcomes = Some(time);
        self
    }

    /// Limits the number of jobs that run at a time in the whole cluster, however many workers there are.
    #[doc(alias = "concurrency")]
    pub fn at_once(mut self, jobs: u32) -> Self {
        self.opening.limits.at_once = Some(jobs);
        self
    }

    /// Limits the number of jobs of one [group](crate::ReplicatedPush::group) that run at a time. Jobs without a group
    /// have no such limit.
    ///
    /// A limit of 1 also keeps the order of each group: a job that waits for its next attempt holds up its group, and
    /// no other, until it is over or has failed for good.
    pub fn at_once_per_group(mut self, jobs: u32) -> Self {
        self.opening.limits.per_group = Some(jobs);
        self
    }

    /// Limits the number of attempts that begin in any period of the length `per`, in the whole cluster.
    ///
    /// They are spaced evenly, with bursts of at most a twentieth of `jobs`. A change of the leader may lower the rate
    /// for a moment, but never raises it.
    #[doc(alias = "throttle")]
    pub fn rate(mut self, jobs: u32, per: Duration) -> Self {
        self.opening.limits.rate = Some(Rate { jobs, per });
        self
    }

    /// Like [`rate`](Self::rate), for each [group](crate::ReplicatedPush::group) by itself. A group at its limit holds up
    /// no other, and jobs without a group have no such limit.
    pub fn rate_per_group(mut self, jobs: u32, per: Duration) -> Self {
        self.opening.group_rate = Some(Rate { jobs, per });
        self
    }

    /// Bounds the number of unfinished jobs, and `None` removes the bound. By default, a queue has none.
    ///
    /// A push beyond it fails with [`PushError::Full`](crate::PushError::Full), unless it is a duplicate or replaces a
    /// job, and a schedule skips its tick. Delayed and running jobs count too, so a bound does not suit a queue whose jobs
    /// push to the same queue. Failed jobs do not count, and can be retried beyond the bound. No job is removed if the queue
    /// has more already.
    #[doc(alias = "capacity", alias = "max_length")]
    pub fn at_most(mut self, jobs: impl Into<Option<u64>>) -> Self {
        self.opening.bound = BoundChange::Set(jobs.into());
        self
    }

    /// Subscribes the queue to the [topics](crate::Topic) that match a pattern. From then on, it gets a job for each of their
    /// events, also while it has no worker.
    ///
    /// In a pattern, `*` stands for one part between dots, and a final `>` for one or more. Call this once for each pattern.
    /// An event that matches several is still one job. A subscription stays until
    /// [`unsubscribe`](ReplicatedQueue::unsubscribe) or the deletion of the queue, and a cluster can have 10,000.
    ///
    /// The opening fails if the pattern is invalid, or has a part `+`, `/+/`, `/#`, or a space at either end of a part.
    /// Pass a user's text through [`literal_part`](dchan_core::subjects::literal_part), here and in the topic.
    #[doc(alias = "bind")]
    pub fn subscribe(mut self, pattern: impl Into<String>) -> Self {
        self.opening
            .subscriptions
            .push(Subscription { pattern: pattern.into(), may_miss: false });
        self
    }

    /// Lets the preceding [subscription](Self::subscribe) miss events while this queue is full. By default, a full queue makes
    /// the publish fail. [`subscriptions`](ReplicatedQueue::subscriptions) counts what was missed.
    pub fn may_miss(mut self) -> Self {
        match self.opening.subscriptions.last_mut() {
            Some(subscription) => subscription.may_miss = true,
            None => self.opening.has_stray_may_miss = true,
        }
        self
    }

    /// Removes the queue's limits, other than those that this builder sets. It leaves the [bound](Self::at_most) alone.
    pub fn clear_limits(mut self) -> Self {
        self.opening.clears_limits = true;
        self
    }
}

impl<T> fmt::Debug for OpenJobs<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenJobs").field("name", &self.name()).finish_non_exhaustive()
    }
}

impl<T: 'static> IntoFuture for OpenJobs<T> {
    type Output = Result<ReplicatedQueue<T>, OpenQueueError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let opening = self.opening;
        Box::pin(async move {
            let name = opening.open().await?;
            Ok(ReplicatedQueue::new(name, opening.node, opening.replicated))
        })
    }
}

impl Opening {
    /// Creates the queue unless it exists, applies the options, and returns its name.
    fn open(&self) -> Erased<'_, Result<Namespace, OpenQueueError>> {
        Erased::new(async move {
            let name = Namespace::new(&self.name)?;
            self.check().map_err(OpenQueueError::Limit)?;

            let client = self.replicated.client();
            if self.settings.keep_outcomes == Some(Duration::ZERO) {
                client.warn(&name, warnings::KEEPS_NO_OUTCOMES);
            }

            // The bound comes first, because the pushes that wait for room go on as soon as the queue exists.
            if let BoundChange::Set(bound) = self.bound {
                client.set_bound(&name, bound).await?;
            }
            self.set_limits(&name).await?;
            client.open(&name, self.settings.clone()).await?;

            // Subscriptions come last, so that the first events run under the settings and limits above.
            for Subscription { pattern, may_miss } in &self.subscriptions {
                let action =
                    Action::Subscribe { pattern: pattern.as_str().into(), may_miss: *may_miss };
                client.ensure(&name, action).await?;
            }

            Ok(name)
        })
    }

    /// Sends the limits, unless the builder leaves them all as they are.
    async fn set_limits(&self, name: &Namespace) -> Result<(), ClientError> {
        if !self.clears_limits && self.limits == Limits::default() && self.group_rate.is_none() {
            return Ok(());
        }

        let client = self.replicated.client();
        client.limit(name, self.limits, self.clears_limits, self.group_rate).await
    }

    /// Returns why an option is out of range.
    fn check(&self) -> Result<(), String> {
        Retries::new(self.settings.attempts, self.settings.backoff).check()?;
        if let Some(rate) = self.group_rate {
            rate.check("rate_per_group")?;
        }
        if let BoundChange::Set(bound) = self.bound {
            check_bound(bound)?;
        }
        if self.has_stray_may_miss {
            return Err("`may_miss` must follow the `subscribe` that it applies to".into());
        }
        for subscription in &self.subscriptions {
            check_pattern(&subscription.pattern)?;
        }
        self.limits.check()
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
