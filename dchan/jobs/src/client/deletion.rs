//! Deletes a queue with its jobs, settings, schedules and subscriptions.
//!
//! The leader decides on all of that at once (`leader/deletion`), so that a refusal changes nothing. One of release 0.7 or
//! before cannot, and gets a command for each step.

use std::time::Duration;

use dchan_core::{Namespace, internal::Erased};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::{Client, ClientError, window::new_session};
use crate::{
    JobStatus, QueueChange, QueueStatus,
    entry::Outcome,
    protocol::{Action, Command, STOPPING, STOPPING_TIMEOUT},
};

const HAS_RUNNING_JOBS: &str =
    "workers have jobs of the queue: pause it, and wait until they are done";
const HAS_PRODUCERS: &str = "pushes wait for room in the queue: stop its producers first";

/// The pause before a deletion is repeated that waits for jobs to end. Each repeat costs a commit.
const REPEAT_PAUSE: Duration = Duration::from_millis(200);

impl Client {
    /// Deletes a queue with all that it has, and returns the number of deleted jobs.
    pub fn delete<'a>(&'a self, queue: &'a Namespace) -> Erased<'a, Result<usize, ClientError>> {
        Erased::new(async move {
            // A new leader answers this once it knows which jobs are running.
            let Some(status) = self.status(queue).await? else {
                return Ok(0);
            };
            if status.jobs.running > 0 {
                return Err(ClientError::Refused(HAS_RUNNING_JOBS.into()));
            }

            let mut discarded = 0;
            match self.delete_at_leader(queue, &mut discarded).await {
                Ok(Support::Present) => Ok(discarded),
                Ok(Support::Missing) if discarded == 0 => self.delete_in_steps(&status).await,
                Ok(Support::Missing) => {
                    let error = ClientError::NoQuorum("an older founder leads now".into());
                    Err(error.after_pausing(discarded))
                }
                Err(error) => Err(error.after_pausing(discarded)),
            }
        })
    }

    /// Repeats the deletion until the queue is gone, and counts the jobs that are `discarded` also if it fails.
    async fn delete_at_leader(
        &self,
        queue: &Namespace,
        discarded: &mut usize,
    ) -> Result<Support, ClientError> {
        let mut bundle = new_session();
        let mut deadline = Instant::now() + STOPPING_TIMEOUT;

        loop {
            let has_begun = *discarded > 0;
            let command = Command::new(queue.clone(), Action::DeleteWithJobs { has_begun });
            let Some(outcome) = self.session.send_if_known(&mut bundle, command).await? else {
                return Ok(Support::Missing);
            };

            let may_wait = Instant::now() < deadline;
            match outcome {
                Outcome::NoQueue => return Ok(Support::Present),
                Outcome::Changed { jobs, rest } => {
                    *discarded += jobs as usize;
                    if rest.is_none() {
                        return Ok(Support::Present);
                    }
                    deadline = Instant::now() + STOPPING_TIMEOUT;
                }
                Outcome::HasJobs => return Err(ClientError::Refused(HAS_PRODUCERS.into())),
                // The queue is paused by now, but a new leader counts the lent jobs as running until it has asked for them.
                Outcome::Status(JobStatus::Running) if has_begun && may_wait => {
                    sleep(REPEAT_PAUSE).await;
                }
                Outcome::Status(JobStatus::Running) => {
                    return Err(ClientError::Refused(HAS_RUNNING_JOBS.into()));
                }
                Outcome::Status(JobStatus::Cancelled) if may_wait => sleep(REPEAT_PAUSE).await,
                Outcome::Status(JobStatus::Cancelled) => {
                    return Err(ClientError::Full(STOPPING.into()));
                }
                _ => return Err(ClientError::unexpected()),
            }
        }
    }

    /// Deletes a queue through a leader of release 0.7 or before. Its *sources*, which are its subscriptions and schedules, go
    /// first, because they would fill it again after its jobs are discarded.
    async fn delete_in_steps(&self, status: &QueueStatus) -> Result<usize, ClientError> {
        if status.subscriptions == 0 && status.schedules == 0 {
            return self.discard_and_delete(&status.name).await;
        }

        self.remove_sources(status).await.map_err(|error| {
            ClientError::Unconfirmed(format!(
                "the queue may have lost subscriptions and schedules, so repeat its deletion: {error}"
            ))
        })?;

        self.discard_and_delete(&status.name).await.map_err(|error| {
            let reason =
                format!("{error}; the queue's subscriptions and schedules are removed already");
            match error {
                ClientError::NoQuorum(_) | ClientError::Unconfirmed(_) => {
                    ClientError::Unconfirmed(reason)
                }
                _ => ClientError::Refused(reason),
            }
        })
    }

    async fn remove_sources(&self, status: &QueueStatus) -> Result<(), ClientError> {
        let queue = &status.name;

        // A leader of release 0.5 or before knows no subscriptions, and would refuse the question.
        let mut removals = Vec::new();
        if status.subscriptions > 0 {
            for subscription in self.subscriptions(queue).await? {
                removals.push(Action::Unsubscribe(subscription.pattern.into()));
            }
        }
        for schedule in self.schedules(queue).await? {
            removals.push(Action::Unschedule(schedule.name.into()));
        }

        try_join_all(removals.into_iter().map(|removal| self.submit(queue, removal))).await?;
        Ok(())
    }

    async fn discard_and_delete(&self, queue: &Namespace) -> Result<usize, ClientError> {
        let jobs = self.change(queue, QueueChange::DiscardAll(None)).await?.unwrap_or(0);
        let deleted = self.submit(queue, Action::Delete).await;
        match deleted.map_err(|error| error.after_discarding(jobs))? {
            Outcome::HasJobs => Err(ClientError::Refused(format!(
                "{jobs} jobs are discarded, but the queue stays, as it is still in use: stop its producers first"
            ))),
            _ => Ok(jobs),
        }
    }
}

/// Whether the leader knows [`Action::DeleteWithJobs`].
enum Support {
    Present,
    Missing,
}

impl ClientError {
    /// Returns the error of a deletion that has failed with this one, after it has discarded so many jobs and paused the queue.
    /// By itself, this error might say that nothing has changed.
    fn after_pausing(self, jobs: usize) -> Self {
        if jobs == 0 {
            return self;
        }
        Self::Unconfirmed(format!(
            "{jobs} jobs are discarded and the queue is paused, but its deletion is unconfirmed, so repeat it: {self}"
        ))
    }

    /// Returns the error of a deletion whose last step has failed with this one, after it has discarded so many jobs.
    /// By itself, this error might say that nothing has changed.
    fn after_discarding(self, jobs: usize) -> Self {
        match self {
            error if jobs == 0 => error,
            Self::NoQuorum(reason) | Self::Unconfirmed(reason) => Self::Unconfirmed(format!(
                "{jobs} jobs are discarded, but the deletion of the queue is unconfirmed, so repeat it: {reason}"
            )),
            error => {
                Self::Refused(format!("{jobs} jobs are discarded, but the queue stays: {error}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::QueueError;

    #[test]
    fn a_deletion_that_has_discarded_jobs_never_says_that_nothing_has_changed() {
        let silence = ClientError::NoQuorum("no leader".into());
        assert_eq!(silence.clone().after_discarding(0), silence);

        let error = QueueError::from(silence.after_discarding(7));
        assert!(
            matches!(&error, QueueError::Unconfirmed(text) if text.starts_with("7 jobs")),
            "{error}"
        );
    }
}
