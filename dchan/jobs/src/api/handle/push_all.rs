//! The push of many jobs, which keeps enough single pushes in flight to fill the bundles of the session.

use std::{
    collections::VecDeque,
    fmt,
    future::{IntoFuture, poll_fn},
    ops::RangeInclusive,
    pin::Pin,
    task::Poll,
    time::{Duration, SystemTime},
};

use dchan_core::{
    Headers, JobId, Namespace, Node,
    internal::{QueueHost, environment},
};
use futures::{
    StreamExt,
    future::{MaybeDone, maybe_done},
    stream::FuturesOrdered,
};
use serde::Serialize;
use tracing::warn;

use super::push;
use crate::{
    Priority, PushError, PushOutcome, ReplicatedQueue,
    client::list::{MAX_PUSHES_IN_FLIGHT, as_list},
    entry::{Role, millis},
    options::{doubtful::check_id, warnings},
    push::Push,
};

/// So many pushes are awaited together, and share an allocation and a waker.
const CHUNK_LEN: usize = 16;

/// A builder for the push of many jobs, returned by [`ReplicatedQueue::push_all`]. Await it to add them.
///
/// Its options apply to each job, like those of [`ReplicatedPush`](crate::ReplicatedPush).
#[must_use = "the jobs are added when this is awaited"]
pub struct PushAll<T> {
    queue: ReplicatedQueue<T>,
    jobs: VecDeque<T>,
    /// The push of each job, except for its id.
    push: Push,
    /// The id from which those of the jobs are derived.
    base: Option<JobId>,
    remember: Option<Duration>,
    waits_for_room: bool,
}

/// The error returned when not all jobs of [`ReplicatedQueue::push_all`] were added. It accounts for each job.
#[non_exhaustive]
pub struct PushAllError<T> {
    /// The ids of the jobs that were added, or were [known](PushAll::ids).
    pub added: Vec<JobId>,
    /// The errors of the pushes that have failed, each with its job. There is at least one.
    pub errors: Vec<PushError<T>>,
    /// The last jobs, which were not pushed because of these errors.
    pub unsent: Vec<T>,
}

impl<T> PushAll<T> {
    pub(crate) fn new(queue: ReplicatedQueue<T>, jobs: VecDeque<T>) -> Self {
        Self {
            queue,
            jobs,
            push: Push::new(JobId(0)),
            base: None,
            remember: None,
            waits_for_room: false,
        }
    }

    /// Gives the job at position n, from 0, the id `base.child("n")`, with n in decimal.
    ///
    /// This makes the push safe to repeat: it adds only the jobs whose [ids](crate::ReplicatedPush::id) the queue does not
    /// know. **Repeat the whole list, never its rest, and give each list its own base.** A job is otherwise taken
    /// for the one that had its position before, and is not added. A warning counts the jobs that were known,
    /// unless the queue [is full](PushAllError::is_full).
    pub fn ids(mut self, base: JobId) -> Self {
        self.base = Some(base);
        self
    }

    /// Has the queue [remember](crate::ReplicatedPush::remember) each of the [`ids`](Self::ids) after its job is over.
    pub fn remember(mut self, time: Duration) -> Self {
        self.remember = Some(time);
        self
    }

    /// [Waits for room](crate::ReplicatedPush::wait_for_room) where a job would be refused. The jobs keep their order, and only
    /// the next few thousand are encoded.
    pub fn wait_for_room(mut self) -> Self {
        self.waits_for_room = true;
        self
    }

    /// Makes the jobs members of a [batch](crate::ReplicatedPush::batch).
    pub fn batch(mut self, batch: JobId) -> Self {
        self.push.role = Some(Role::Member(batch));
        self
    }

    /// [Delays](crate::ReplicatedPush::after) the jobs.
    pub fn after(mut self, delay: Duration) -> Self {
        self.push.set_delay(delay);
        self
    }

    /// Delays the jobs [until this time](crate::ReplicatedPush::at).
    pub fn at(mut self, time: SystemTime) -> Self {
        self.push.set_time(time);
        self
    }

    /// Sets the [attempts](crate::ReplicatedPush::attempts) of each job.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.push.retries.attempts = Some(attempts);
        self
    }

    /// Sets the [backoff](crate::ReplicatedPush::retry_after) of each job.
    pub fn retry_after(mut self, delays: RangeInclusive<Duration>) -> Self {
        self.push.retries.backoff = Some(delays.into_inner());
        self
    }

    /// Sets the [priority](crate::ReplicatedPush::priority) of the jobs.
    pub fn priority(mut self, priority: Priority) -> Self {
        self.push.options.priority = priority;
        self
    }

    /// Puts the jobs into a [group](crate::ReplicatedPush::group).
    pub fn group(mut self, name: impl Into<String>) -> Self {
        self.push.options.group = Some(name.into().into());
        self
    }

    /// Lets the jobs [expire](crate::ReplicatedPush::expires_after).
    pub fn expires_after(mut self, time: Duration) -> Self {
        self.push.options.expires_in = Some(millis(time));
        self
    }
}

impl<T: Serialize + Send + 'static> PushAll<T> {
    async fn run(mut self) -> Result<Vec<JobId>, PushAllError<T>> {
        self.push.set_memory(self.base.is_some(), self.remember);
        if self.push.job.remember > 0 && self.base.is_none() {
            self.queue.client().warn(self.queue.name(), warnings::REMEMBERS_RANDOM_ID);
        }

        // The ids of the jobs no longer show that their base is nil.
        if let Some(base) = self.base
            && let Err(reason) = check_id("the base of the ids", base)
            && let Some(job) = self.jobs.pop_front()
        {
            let errors = vec![PushError::Refused { job, reason }];
            return Err(PushAllError { added: Vec::new(), errors, unsent: self.jobs.into() });
        }

        let mut position = 0;
        let mut known = 0;
        let mut added = Vec::new();
        let mut errors = Vec::new();
        let mut unsent = Vec::new();
        let mut in_flight = FuturesOrdered::new();
        loop {
            // After an error, no push begins. Those in flight are still awaited, so that each job is accounted for.
            while errors.is_empty()
                && in_flight.len() * CHUNK_LEN < MAX_PUSHES_IN_FLIGHT
                && !self.jobs.is_empty()
            {
                let mut chunk = Vec::with_capacity(CHUNK_LEN);
                while chunk.len() < CHUNK_LEN
                    && let Some(job) = self.jobs.pop_front()
                {
                    let push = self.push_at(position);
                    position += 1;

                    // Whether the jobs wait for room is up to their list.
                    let pushing = push::begin(&self.queue, job, push, Headers::default(), false);
                    chunk.push(maybe_done(pushing));
                }
                in_flight.push_back(join(chunk));
            }

            let Some(mut chunk) = in_flight.next().await else {
                break;
            };
            for result in chunk.iter_mut().filter_map(|push| Pin::new(push).take_output()) {
                match result {
                    Ok(outcome) => {
                        known += usize::from(matches!(outcome, PushOutcome::Known { .. }));
                        added.push(outcome.id());
                    }
                    Err(PushError::Skipped { job }) => unsent.push(job),
                    Err(error) => errors.push(error),
                }
            }
        }

        let result = if errors.is_empty() {
            Ok(added)
        } else {
            unsent.extend(self.jobs);
            Err(PushAllError { added, errors, unsent })
        };

        // A list that does not fit yet is repeated until it does, and gets its warning then.
        if known > 0 && !result.as_ref().is_err_and(PushAllError::is_full) {
            warn_of_known(&self.queue.node, self.queue.name(), known, position);
        }
        result
    }

    fn push_at(&self, position: usize) -> Push {
        let mut push = self.push.clone();
        push.job.id = match self.base {
            Some(base) => base.child(&position.to_string()),
            None => JobId(environment::unique_id()),
        };
        push
    }
}

/// Waits until all are done. `join_all` would have applications compile its code for long lists, for each type of job.
fn join<F: Future + Unpin>(mut all: Vec<MaybeDone<F>>) -> impl Future<Output = Vec<MaybeDone<F>>> {
    poll_fn(move |context| {
        let mut are_done = true;
        for future in &mut all {
            are_done &= Pin::new(future).poll(context).is_ready();
        }

        if are_done {
            Poll::Ready(std::mem::take(&mut all))
        } else {
            Poll::Pending
        }
    })
}

fn warn_of_known(node: &Node, queue: &Namespace, known: usize, pushed: usize) {
    let Some(held) = QueueHost(node).may_log("known jobs") else {
        return;
    };
    warn!(
        %queue, suppressed = held.lines(),
        "{known} of {pushed} jobs were known, and are not added again. That is right for a repeat of the same list, but \
         any other list needs its own base for `ids`"
    );
}

impl<T: Serialize + Send + 'static> IntoFuture for PushAll<T> {
    type Output = Result<Vec<JobId>, PushAllError<T>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(as_list(self.waits_for_room, self.run()))
    }
}

impl<T> fmt::Debug for PushAll<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PushAll")
            .field("jobs", &self.jobs.len())
            .finish_non_exhaustive()
    }
}

impl<T> PushAllError<T> {
    /// Returns whether all errors are [`PushError::Full`]. With [`ids`](PushAll::ids), a later repeat of the whole list
    /// adds as many further jobs as fit by then. To add all of them, use [`wait_for_room`](PushAll::wait_for_room) instead.
    pub fn is_full(&self) -> bool {
        self.errors.iter().all(|error| matches!(error, PushError::Full { .. }))
    }
}

impl<T> fmt::Display for PushAllError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.added.len() + self.errors.len() + self.unsent.len();
        write!(f, "only {} of {all} jobs are confirmed", self.added.len())?;
        if let Some(error) = self.errors.first() {
            write!(f, ": {error}")?;
        }
        Ok(())
    }
}

impl<T> fmt::Debug for PushAllError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PushAllError").field(&self.to_string()).finish()
    }
}

impl<T> std::error::Error for PushAllError<T> {}
