//! The declaration of a schedule, and the removal of those that a program no longer declares.

use std::{collections::BTreeSet, fmt, future::IntoFuture, pin::Pin};

use bytes::Bytes;
use dchan_core::{Headers, Namespace, StoredMessage, internal::Erased};
use serde::Serialize;
use tracing::info;

use crate::{
    Priority, QueueError, ReplicatedQueue, Timing, base::content, client::Client, entry::Recurring,
};

/// The header with the name of a job's schedule.
const NAME_HEADER: &str = "schedule";

/// A builder for a schedule, returned by [`ReplicatedQueue::schedule`]. Await it to declare the schedule.
#[must_use = "a schedule is declared when this is awaited"]
pub struct DeclareSchedule<T> {
    queue: ReplicatedQueue<T>,
    name: String,
    job: T,
    /// Its content stays empty until the builder is awaited, and `job` is encoded.
    recurring: Recurring,
}

impl<T> DeclareSchedule<T> {
    pub(crate) fn new(queue: ReplicatedQueue<T>, name: String, timing: Timing, job: T) -> Self {
        let recurring = Recurring {
            timing,
            priority: Priority::default(),
            group: None,
            may_overlap: false,
            content: Bytes::new(),
        };
        Self { queue, name, job, recurring }
    }

    /// Lets each tick add a job, even while that of the previous tick is waiting, delayed or running.
    pub fn allow_overlap(mut self) -> Self {
        self.recurring.may_overlap = true;
        self
    }

    /// Sets the [priority](crate::ReplicatedPush::priority) of the jobs.
    pub fn priority(mut self, priority: Priority) -> Self {
        self.recurring.priority = priority;
        self
    }

    /// Puts the jobs into a [group](crate::ReplicatedPush::group).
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

            // The header for the time of the tick is only a placeholder, which the leader fills in for each job.
            let headers =
                Headers::from_iter([(NAME_HEADER, name.as_str()), (content::TICK_HEADER, "")]);
            let recurring = Recurring { content: content::encode(&headers, &message), ..recurring };

            Ok(queue.client().schedule(queue.name(), name.into(), recurring).await?)
        })
    }
}

impl<T> fmt::Debug for DeclareSchedule<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeclareSchedule")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Removes the schedules of a queue whose names are not in `kept`, and returns their names.
pub(super) fn remove_others<'a>(
    client: &'a Client,
    queue: &'a Namespace,
    kept: BTreeSet<String>,
) -> Erased<'a, Result<Vec<String>, QueueError>> {
    Erased::new(async move {
        let mut removed = Vec::new();
        for schedule in client.schedules(queue).await? {
            if kept.contains(&schedule.name) {
                continue;
            }

            // Another instance of the program may have removed it since it was listed.
            let was_there = client.unschedule(queue, &schedule.name).await?;
            if was_there {
                info!(%queue, schedule = schedule.name, "removed a schedule that is not among those to retain");
                removed.push(schedule.name);
            }
        }
        Ok(removed)
    })
}
