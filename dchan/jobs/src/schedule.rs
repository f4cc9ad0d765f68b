use std::{fmt, future::IntoFuture, pin::Pin, time::SystemTime};

use dchan_core::{Headers, JobId, StoredMessage};
use serde::{Deserialize, Serialize};

use crate::{Priority, QueueError, ReplicatedQueue, Timing, content, entry::Recurring};

/// The header with the name of a job's schedule.
const NAME_HEADER: &str = "schedule";
/// The header with the time for which a job was scheduled, in milliseconds since 1970.
pub(crate) const TICK_HEADER: &str = "tick-ms";

/// A builder for a schedule, returned by [`ReplicatedQueue::schedule`]. Await it to declare the schedule.
#[must_use = "a schedule is declared when this is awaited"]
pub struct DeclareSchedule<T> {
    queue: ReplicatedQueue<T>,
    name: String,
    job: T,
    /// Without its content.
    recurring: Recurring,
}

/// A schedule of a queue, as listed by [`ReplicatedQueue::schedules`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScheduleStatus {
    /// The name of the schedule.
    pub name: String,
    /// When it ticks.
    pub timing: Timing,
    /// The time of its next tick, if that is known.
    pub next: Option<SystemTime>,
    /// The last job that it has added.
    pub last_job: Option<JobId>,
    /// The number of ticks that were skipped since then, because that job was not over.
    pub skipped: u64,
    /// Why the schedule does not tick at present.
    pub problem: Option<String>,
}

impl<T> DeclareSchedule<T> {
    pub(crate) fn new(queue: ReplicatedQueue<T>, name: String, timing: Timing, job: T) -> Self {
        let (priority, group, content) = Default::default();
        Self {
            queue,
            name,
            job,
            recurring: Recurring { timing, priority, group, may_overlap: false, content },
        }
    }

    /// Lets each tick add a job, even while that of the previous tick is waiting, delayed or running.
    pub fn allow_overlap(mut self) -> Self {
        self.recurring.may_overlap = true;
        self
    }

    /// Sets the [priority](super::ReplicatedPush::priority) of the jobs.
    pub fn priority(mut self, priority: Priority) -> Self {
        self.recurring.priority = priority;
        self
    }

    /// Puts the jobs into a [group](super::ReplicatedPush::group).
    pub fn group(mut self, name: impl Into<String>) -> Self {
        self.recurring.group = Some(name.into().into());
        self
    }
}

impl<T: Serialize + Send + 'static> IntoFuture for DeclareSchedule<T> {
    type Output = Result<(), QueueError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { queue, name, job, recurring } = self;
        Box::pin(async move {
            let message = StoredMessage::new(&job).map_err(|error| {
                QueueError::Refused(format!("the job cannot be encoded: {error}"))
            })?;
            let headers = Headers::from_iter([(NAME_HEADER, name.as_str()), (TICK_HEADER, "")]);
            let recurring = Recurring { content: content::encode(&headers, &message), ..recurring };
            Ok(queue.client().schedule(queue.name(), name.into(), recurring).await?)
        })
    }
}

impl<T> fmt::Debug for DeclareSchedule<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeclareSchedule").field("name", &self.name).finish_non_exhaustive()
    }
}
