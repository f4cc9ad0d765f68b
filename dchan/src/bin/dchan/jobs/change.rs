//! Makes the changes that queues of any kind and release know, and deletes queues.

use anyhow::anyhow;
use dchan::{Namespace, QueueChange, QueueError, internal};
use dchan_jobs::internal::WaitingFollowUp;
use tracing::warn;

use super::{action, count_jobs, errors::Errors, queues::Queues};
use crate::{
    exit::{Exit, Failure},
    log::TARGET,
    plural,
    schedule::change_failure,
};

/// Changes all queues that have one name.
pub(super) struct Changer<'a> {
    pub(super) queues: &'a Queues<'a>,
    pub(super) errors: &'a mut Errors,
}

impl Changer<'_> {
    /// Makes a change, and says what it has done.
    pub(super) async fn change(
        &mut self,
        name: &Namespace,
        change: &QueueChange,
    ) -> Result<String, Failure> {
        let running: u64 =
            self.queues.found.iter().map(|queue| queue.status.jobs.running as u64).sum();
        if matches!(change, QueueChange::DiscardAll(None)) && running > 0 {
            warn!(target: TARGET, "the discard spares {}", plural::count(running, "running job"));
        }

        // Without a replicated queue, even nodes on which the search found nothing get the change. With one, it goes
        // only to the queues that were found, so that absent nodes cannot make it fail.
        if !self.queues.includes_replicated() {
            let changed = self.change_everywhere(name, change).await;
            return self.describe_change(change, changed);
        }

        match self.change_found(change).await? {
            Some(changed) => self.describe_change(change, changed),
            // The recorded errors say why no queue has confirmed the change.
            None => Ok(String::new()),
        }
    }

    /// Changes a queue on all nodes that may have it, and returns the number of jobs that have changed.
    async fn change_everywhere(&mut self, name: &Namespace, change: &QueueChange) -> usize {
        let mut changed = 0;
        for (id, answer) in self.queues.node.change_queue(name, change.clone()).await {
            // Only the node's answer to the change counts, so its error from the search is dropped.
            self.errors.clear_error(id);
            if let Some(jobs) = self.errors.record_local(id, answer) {
                changed += jobs;
            }
        }
        changed
    }

    /// Changes the queues that were found, and returns the number of jobs that have changed, or `None` if no queue has
    /// confirmed the change. Fails if a queue that is being restored refuses the change before another has made it.
    async fn change_found(&mut self, change: &QueueChange) -> Result<Option<usize>, Failure> {
        let mut changed = None;
        for queue in &self.queues.found {
            let answer =
                queue.store(self.queues.node).change(&queue.status.name, change.clone()).await;
            if let Err(refusal @ QueueError::Refused(_)) = &answer
                && queue.status.restore.is_some()
                && changed.is_none()
            {
                return Err(change_failure(refusal.clone()));
            }

            if let Some(jobs) = queue.record(answer, self.errors) {
                changed = Some(changed.unwrap_or(0) + jobs);
            }
        }
        Ok(changed)
    }

    /// Says what a change of `changed` jobs has done. Fails if the change was for one job, and did not find it.
    fn describe_change(&self, change: &QueueChange, changed: usize) -> Result<String, Failure> {
        let done = match change {
            QueueChange::Retry(Some(_)) if changed == 0 => {
                let error = anyhow!("no such job, or the job is running or waits for a batch");
                return Err(Failure::new(Exit::Incomplete, error));
            }
            QueueChange::Discard(Some(_)) if changed == 0 => {
                let error = anyhow!("no such job, or the job is running");
                return Err(Failure::new(Exit::Incomplete, error));
            }
            QueueChange::Retry(_) => format!("{} requeued", count_jobs(changed)),
            QueueChange::Pause => "paused".into(),
            QueueChange::Resume => "resumed".into(),
            _ => format!("{} discarded", count_jobs(changed)),
        };
        Ok(self.errors.summary(&done))
    }

    /// Deletes the queues that were found, and says what was done. The text is empty if no queue has confirmed.
    pub(super) async fn delete(&mut self, name: &Namespace) -> String {
        let follow_ups = self.find_follow_ups(name).await;

        let mut discarded = 0;
        let mut is_any_deleted = false;
        for queue in &self.queues.found {
            let answer = queue.store(self.queues.node).delete(name).await;
            if let Some(jobs) = queue.record(answer, self.errors) {
                discarded += jobs;
                is_any_deleted = true;
            }
        }

        if !is_any_deleted {
            return String::new();
        }
        action::warn_of_follow_ups(&follow_ups);
        self.errors
            .summary(&format!("queue deleted, {} discarded", count_jobs(discarded)))
    }

    /// Returns the follow-ups that the deletion of a queue may release. A failed search does not prevent the deletion.
    async fn find_follow_ups(&self, name: &Namespace) -> Vec<WaitingFollowUp> {
        if !self.queues.includes_replicated() {
            return Vec::new();
        }

        let client = internal::queue_client(self.queues.node);
        action::follow_ups_of_queue(client, name).await.unwrap_or_else(|error| {
            warn!(target: TARGET, "it is unknown whether the deletion releases a follow-up: {error}");
            Vec::new()
        })
    }
}
