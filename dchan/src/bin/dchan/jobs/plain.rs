//! Makes the changes of many jobs that need no selection, such as `--discard all`.
//!
//! Local queues and the leaders of earlier releases know these too, by requests that tell neither progress nor follow-ups.
//! So such a change is an [`action`] wherever that has the same effect, and falls back to those requests elsewhere.

use anyhow::anyhow;
use dchan::{Node, QueueStatus, internal};
use dchan_jobs::internal::{Change, Client, Condition, Scan, Selection};

use super::{
    STOPPED_EARLY, STOPPED_UNCHANGED, action, change::Changer, count_jobs, errors::Errors,
    queues::Queues,
};
use crate::{
    args::JobsArgs,
    exit::{Exit, Failure},
    job_control::{queue_failure, status_of},
    stop::Stop,
};

/// A change, and the selection that describes its jobs.
pub(super) struct PlainChange<'a> {
    pub(super) node: &'a Node,
    pub(super) selection: Selection,
    pub(super) change: Change,
    pub(super) stop: &'a Stop,
}

impl PlainChange<'_> {
    /// Makes the change, and returns the rest of the text to print. The inner error may be explained by `errors`.
    pub(super) async fn run(
        self,
        args: &JobsArgs,
        errors: &mut Errors,
    ) -> Result<Result<String, Failure>, Failure> {
        if let Some(group) = &args.group {
            return self.change_group(group).await.map(Ok);
        }

        let finding = Queues::find(self.node, args, errors);
        let queues = self.stop.interrupt(finding, STOPPED_UNCHANGED).await?;
        let name = &self.selection.queue;
        if queues.found.is_empty() {
            return Ok(Err(queues.not_found(name)));
        }

        if let [only] = &queues.found[..]
            && errors.is_complete()
            && self.can_scan(&only.status).await?
        {
            action::run(self.client(), self.selection.clone(), self.change, self.stop).await?;
            return Ok(Ok(String::new()));
        }

        let Some(change) = args.queue_change() else {
            return Err(Failure::new(Exit::Usage, anyhow!("this change needs a selection")));
        };
        let mut changer = Changer { queues: &queues, errors };
        self.stop.interrupt(changer.change(name, &change), STOPPED_EARLY).await
    }

    /// Cancels the jobs of a group, or retries its failed ones. Only a replicated queue has groups.
    async fn change_group(&self, group: &str) -> Result<String, Failure> {
        let client = self.client();
        let name = &self.selection.queue;
        let status = self.stop.interrupt(status_of(self.node, name), STOPPED_UNCHANGED).await??;
        let can_scan = self.can_scan(&status).await?;

        if self.change == Change::Cancel {
            let scan = can_scan.then(|| Scan::new(client, self.selection.clone()));
            action::cancel_group(client, name, group, scan, self.stop).await?;
            return Ok(String::new());
        }
        if can_scan {
            action::run(client, self.selection.clone(), self.change, self.stop).await?;
            return Ok(String::new());
        }

        let retried = self.stop.interrupt(client.retry_group(name, group), STOPPED_EARLY).await?;
        let jobs = retried.map_err(|error| queue_failure(error.into()))?;
        Ok(format!("{} requeued\n", count_jobs(jobs)))
    }

    /// Returns whether the leader would go through the selection of this queue now.
    async fn can_scan(&self, queue: &QueueStatus) -> Result<bool, Failure> {
        if !queue.is_replicated {
            return Ok(false);
        }

        // A scan would wait for the jobs that a new leader seeks, whereas a plain discard spares them and goes on.
        let affected = self.selection.clone().and(Condition::Allows(self.change));
        if queue.sought > 0 && affected.needs_running_jobs_known() {
            return Ok(false);
        }

        let scan = Scan::new(self.client(), affected);
        let answer = self.stop.interrupt(scan.is_supported(), STOPPED_UNCHANGED).await?;
        answer.map_err(|error| queue_failure(error.into()))
    }

    fn client(&self) -> &Client {
        internal::queue_client(self.node)
    }
}
