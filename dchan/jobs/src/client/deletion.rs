//! Deletes a queue with its jobs, settings, schedules and subscriptions.
//!
//! The leader decides on all of that at once (`leader/deletion`), so that a refusal changes nothing.

use std::time::Duration;

use dchan_core::{Namespace, internal::Erased};
use tokio::time::{Instant, sleep};

use super::{Client, ClientError, window::new_session};
use crate::{
    JobStatus,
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
                Ok(()) => Ok(discarded),
                Err(error) => Err(error.after_pausing(discarded)),
            }
        })
    }

    /// Repeats the deletion until the queue is gone, and counts the jobs that are `discarded` also if it fails.
    async fn delete_at_leader(
        &self,
        queue: &Namespace,
        discarded: &mut usize,
    ) -> Result<(), ClientError> {
        let mut bundle = new_session();
        let mut deadline = Instant::now() + STOPPING_TIMEOUT;

        loop {
            let has_begun = *discarded > 0;
            let command = Command::new(queue.clone(), Action::DeleteWithJobs { has_begun });
            let mut results = self.session.send_apart(&mut bundle, vec![command]).await?;
            let outcome = results.pop().ok_or_else(ClientError::unexpected)??;

            let may_wait = Instant::now() < deadline;
            match outcome {
                Outcome::NoQueue => return Ok(()),
                Outcome::Changed { jobs, rest } => {
                    *discarded += jobs as usize;
                    if rest.is_none() {
                        return Ok(());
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::QueueError;

    #[test]
    fn a_deletion_that_has_discarded_jobs_never_says_that_nothing_has_changed() {
        let silence = ClientError::NoQuorum("no leader".into());
        assert_eq!(silence.clone().after_pausing(0), silence);

        let error = QueueError::from(silence.after_pausing(7));
        assert!(
            matches!(&error, QueueError::Unconfirmed(text) if text.starts_with("7 jobs")),
            "{error}"
        );
    }
}
