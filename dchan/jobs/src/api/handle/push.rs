//! The push of one job: its options, its encoding and its span. The `client` does the rest.

use std::{
    fmt,
    future::{IntoFuture, ready},
    ops::RangeInclusive,
    pin::Pin,
    time::{Duration, SystemTime},
};

use dchan_core::{
    Headers, JobId, StoredMessage,
    internal::{begin_pushing, environment},
};
use futures::{FutureExt, future::Either};
use serde::Serialize;

use crate::{
    Priority, PushError, PushOutcome, ReplicatedQueue,
    client::ClientError,
    entry::{Outcome, Role, millis},
    options::warnings,
    protocol::FOLLOW_UP_OPTIONS,
    push::Push,
};

/// The id of a follow-up is the child of its batch with this label, so a repeated push can name it even after it is gone.
const FOLLOW_UP_LABEL: &str = "dchan.follow-up";

/// A builder for one push, returned by [`ReplicatedQueue::push`]. Await it to add the job.
#[must_use = "a job is added when this is awaited"]
pub struct ReplicatedPush<T> {
    queue: ReplicatedQueue<T>,
    job: T,
    push: Push,
    headers: Headers,
    /// Whether the caller has replaced the random id.
    has_own_id: bool,
    remember: Option<Duration>,
    after_batch: Option<JobId>,
    runs_if_incomplete: bool,
    waits_for_room: bool,
}

impl<T> ReplicatedPush<T> {
    pub(crate) fn new(queue: ReplicatedQueue<T>, job: T) -> Self {
        Self {
            queue,
            job,
            push: Push::new(JobId(environment::unique_id())),
            headers: Headers::default(),
            has_own_id: false,
            remember: None,
            after_batch: None,
            runs_if_incomplete: false,
            waits_for_room: false,
        }
    }

    /// Delays the job: no worker gets it before `delay` has passed.
    ///
    /// The founders measure the delay with a monotonic clock, so it does not matter what their wall clocks say. A wall
    /// clock only measures the time during which all of them were down.
    #[doc(alias = "delay")]
    pub fn after(mut self, delay: Duration) -> Self {
        self.push.set_delay(delay);
        self
    }

    /// Delays the job until this time, in place of [`after`](Self::after). A time in the past is now.
    ///
    /// The leader converts it to a delay once, by its wall clock. In a test cluster, that is the cluster's clock.
    #[doc(alias = "scheduled_at")]
    pub fn at(mut self, time: SystemTime) -> Self {
        self.push.set_time(time);
        self
    }

    /// Sets the maximum number of attempts for this job, in place of [the queue's](crate::OpenJobs::attempts).
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.push.retries.attempts = Some(attempts);
        self
    }

    /// Sets the backoff for this job, in place of [the queue's](crate::OpenJobs::retry_after).
    pub fn retry_after(mut self, delays: RangeInclusive<Duration>) -> Self {
        self.push.retries.backoff = Some(delays.into_inner());
        self
    }

    /// Deduplicates the job: it is only added if no other job in the queue has this key, which may have up to 4 KiB.
    ///
    /// A key is free again once its job is over or has failed for good. If a failed job is retried while another has its
    /// key, it runs without one. A running job holds its key, and may miss the change that this push is for: see
    /// [`until_begun`](Self::until_begun).
    ///
    /// The push fails with [`PushError::Refused`] if the key is blank, or is what programs print for a value that was never
    /// set, such as `null`, `undefined` or `None`.
    #[doc(alias = "deduplicate")]
    pub fn unique(mut self, key: impl Into<String>) -> Self {
        self.push.job.unique = Some(key.into().into());
        self
    }

    /// Makes the job replace the one that has its [`unique`](Self::unique) key, if that one is waiting or delayed.
    ///
    /// If that job is running, it stays and loses its key, and this job is added. Together with
    /// [`after`](Self::after), this debounces: the job runs once the pushes have stopped for that long.
    #[doc(alias = "debounce")]
    pub fn replace(mut self) -> Self {
        self.push.options.replaces = true;
        self
    }

    /// Deduplicates the job by its [`unique`](Self::unique) key only until the job with that key begins, so that a run begins
    /// after every push.
    ///
    /// If that job is waiting or delayed, it keeps its place, its content and its options, and the push is
    /// [`Known`](PushOutcome::Known).
    ///
    /// If it may have begun, or can [expire](Self::expires_after), this job [replaces](Self::replace) it. Two runs can then
    /// overlap, unless their [group](Self::group) has a limit of 1.
    ///
    /// The push fails with [`PushError::Refused`] without a key, or together with `replace`.
    pub fn until_begun(mut self) -> Self {
        self.push.until_begun = true;
        self
    }

    /// Waits while the queue is at its [bound](crate::OpenJobs::at_most) or the founders have no room, instead of failing.
    ///
    /// The producers that wait take turns, and hold up no other push of their node. A delay and an expiry count from the end
    /// of the wait. That has no time limit, but fails like any push with [`PushError::NoQuorum`] if no leader answers, or if
    /// the node stops. It fails with [`PushError::Refused`] if the queue was deleted. Unlike other pushes, it does not
    /// create the queue again, which would lack its bound.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the job may or may not be added, but it is not sent again.
    #[doc(alias = "backpressure")]
    pub fn wait_for_room(mut self) -> Self {
        self.waits_for_room = true;
        self
    }

    /// Sets the priority of the job, for all its attempts. The default is [`Priority::Normal`].
    pub fn priority(mut self, priority: Priority) -> Self {
        self.push.options.priority = priority;
        self
    }

    /// Puts the job into a group, such as its tenant. The name may have 1 to 256 bytes.
    ///
    /// Within a priority, the groups take turns, so a group with many jobs does not hold up the others. The jobs without
    /// a group take turns like one more group. See also
    /// [`at_once_per_group`](crate::OpenJobs::at_once_per_group).
    #[doc(alias = "fairness")]
    pub fn group(mut self, name: impl Into<String>) -> Self {
        self.push.options.group = Some(name.into().into());
        self
    }

    /// Removes the job if it is still waiting or delayed at this time after its push, also between two attempts. Its
    /// state is then [`Expired`](crate::JobStatus::Expired). An attempt that has begun is not stopped.
    ///
    /// The push fails with [`PushError::Refused`] unless this time is longer than the job's delay.
    #[doc(alias = "ttl")]
    pub fn expires_after(mut self, time: Duration) -> Self {
        self.push.options.expires_in = Some(millis(time));
        self
    }

    /// Sets the id of the job, which makes the push safe to repeat. The default is a random id, and the id 0 is refused.
    ///
    /// The push adds nothing while the queue has a job with this id, and for 15 minutes after that job is done. The id of a
    /// job that is cancelled, discarded or replaced, or has expired, is free at once. [`remember`](Self::remember) sets
    /// another time for all of these.
    ///
    /// If the job with this id is [cancelled](ReplicatedQueue::cancel) and its worker is still stopping it, the push waits for
    /// up to 10 s, and then fails with [`PushError::Disk`]. A job above 256 KiB fails at once.
    pub fn id(mut self, id: JobId) -> Self {
        self.push.job.id = id;
        self.has_own_id = true;
        self
    }

    /// Keeps the [id](Self::id) taken for this long after the job is over, whether it is done or was removed. With zero, the
    /// id is free at once.
    ///
    /// Each remembered id takes about 180 bytes of memory on each founder.
    #[doc(alias = "idempotency")]
    pub fn remember(mut self, time: Duration) -> Self {
        self.remember = Some(time);
        self
    }

    /// Sets the headers of the job. Workers read them with [`Job::headers`](dchan_core::Job::headers).
    pub fn headers(mut self, headers: Headers) -> Self {
        self.headers = headers;
        self
    }

    /// Makes the job a member of a [`Batch`](crate::Batch), which begins with its first member.
    ///
    /// Members can be added until the batch ends, also after it is closed. After the end, the push fails with
    /// [`PushError::Refused`]. A push that is [`Known`](PushOutcome::Known) joins nothing, and is not refused.
    pub fn batch(mut self, batch: JobId) -> Self {
        self.push.role = Some(Role::Member(batch));
        self
    }

    /// Closes a [`Batch`](crate::Batch), and makes the job its follow-up.
    ///
    /// The job is delayed until the batch ends, which is when no member is waiting, delayed or running. A batch without
    /// members ends at once.
    ///
    /// If a member has failed or was removed, the follow-up fails without running, and its reason says so. Retrying a member
    /// makes it wait again, and [`ReplicatedQueue::retry`] with its id forces it to run. See also
    /// [`even_if_incomplete`](Self::even_if_incomplete).
    ///
    /// A second follow-up is [`Known`](PushOutcome::Known), unless the first was removed before it could run. The bound of
    /// the queue does not refuse a follow-up.
    ///
    /// The push fails with [`PushError::Refused`] if it has an id, a unique key, a delay, an expiry or a batch.
    #[doc(alias = "callback")]
    pub fn after_batch(mut self, batch: JobId) -> Self {
        self.after_batch = Some(batch);
        self
    }

    /// Lets a [follow-up](Self::after_batch) run at the end of its batch even if members have failed or were removed, for
    /// example to clean up or to report. [`Batch::counts`](crate::Batch::counts) tells it how the members have ended.
    ///
    /// The push fails with [`PushError::Refused`] if it is no follow-up.
    pub fn even_if_incomplete(mut self) -> Self {
        self.runs_if_incomplete = true;
        self
    }

    /// Completes the push from the options that depend on each other, or says why they do not fit together.
    fn resolve_options(&mut self) -> Result<(), &'static str> {
        let Some(batch) = self.after_batch else {
            if self.runs_if_incomplete {
                return Err("`even_if_incomplete` needs `after_batch`");
            }
            self.push.set_memory(self.has_own_id, self.remember);
            return Ok(());
        };

        if self.has_own_id || self.push.role.is_some() {
            return Err(FOLLOW_UP_OPTIONS);
        }

        // The batch remembers its follow-up. A remembered id would keep a removed one from being replaced.
        self.push.job.id = batch.child(FOLLOW_UP_LABEL);
        self.push.role = Some(Role::FollowUp(batch));
        self.push.supplement.needs_complete_batch = !self.runs_if_incomplete;
        Ok(())
    }
}

/// Begins a push at once, and returns the future of its result. Small jobs are added in the order of these calls.
pub(super) fn begin<T: Serialize + 'static>(
    queue: &ReplicatedQueue<T>,
    job: T,
    push: Push,
    mut headers: Headers,
    waits_for_room: bool,
) -> impl Future<Output = Result<PushOutcome, PushError<T>>> {
    let id = push.job.id;
    let message = match StoredMessage::new(&job) {
        Ok(message) => message,
        Err(error) => {
            return Either::Left(ready(Err(PushError::Encode { job, reason: error.to_string() })));
        }
    };

    let name = queue.name();
    let span = begin_pushing(name, id, &mut headers);
    let pushing = queue.client().push_with(name, push, &headers, message, waits_for_room);

    // The future keeps the job only to give it back with an error.
    Either::Right(pushing.map(move |pushed| {
        span.end(pushed.as_ref().err().map(ClientError::kind));

        match pushed {
            Ok(Outcome::Added) => Ok(PushOutcome::Added(id)),
            Ok(Outcome::Known { id, state }) => Ok(PushOutcome::Known { id, state }),
            Ok(other) => Err(PushError::Unconfirmed {
                job,
                reason: format!("the leader has answered {other:?}"),
            }),
            Err(error) => Err(error.for_push(job)),
        }
    }))
}

impl<T: Serialize + Send + 'static> IntoFuture for ReplicatedPush<T> {
    type Output = Result<PushOutcome, PushError<T>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(mut self) -> Self::IntoFuture {
        let resolved = self.resolve_options();
        let remembers_random_id = self.push.job.remember > 0 && !self.has_own_id;

        let Self { queue, job, push, headers, waits_for_room, .. } = self;
        Box::pin(async move {
            if remembers_random_id {
                queue.client().warn(queue.name(), warnings::REMEMBERS_RANDOM_ID);
            }
            headers.check().map_err(PushError::Headers)?;
            if let Err(reason) = resolved {
                return Err(PushError::Refused { job, reason: reason.into() });
            }

            begin(&queue, job, push, headers, waits_for_room).await
        })
    }
}

impl<T> fmt::Debug for ReplicatedPush<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedPush")
            .field("id", &self.push.job.id)
            .finish_non_exhaustive()
    }
}

impl ClientError {
    /// Returns the error of a push, which says whether the job may be stored.
    pub fn for_push<T>(self, job: T) -> PushError<T> {
        match self {
            Self::NoQuorum(reason) => {
                PushError::NoQuorum { job, reason: format!("{reason}; the job is not stored") }
            }
            Self::Unconfirmed(reason) => {
                PushError::Unconfirmed { job, reason: format!("{reason}; the job may be stored") }
            }
            Self::Full(reason) => PushError::Disk { job, reason },
            Self::AtBound(reason) => PushError::Full { job, reason },
            Self::TooLarge { size, limit } => PushError::TooLarge { job, size, limit },
            Self::Unable(reason) | Self::Refused(reason) => PushError::Refused { job, reason },
            Self::Skipped => PushError::Skipped { job },
            Self::MixedDelays => PushError::Refused { job, reason: self.to_string() },
        }
    }
}
