//! The methods for queues that version 0.3 has on [`Node`]. They are hidden, and remain for programs that call them.

use std::collections::BTreeMap;

use super::{JobState, QueueHost, QueueSender};
use crate::{
    Boot, JobCounts, JobId, Namespace, Node, NodeId, channel::OpenError, lane::JobOutcome,
    router::Choice,
};

#[doc(hidden)]
impl Node {
    /// Like [`QueueHost::lender`], but a job that a worker returns or loses is redelivered to another worker at once.
    pub fn queue_sender(&self, name: &str) -> Result<QueueSender, OpenError> {
        QueueSender::open(self, name, Choice::for_queue())
    }

    /// See [`QueueHost::count_jobs`].
    pub fn count_jobs(
        &self,
        queue: Namespace,
        count: impl Fn() -> Option<JobCounts> + Send + Sync + 'static,
    ) {
        QueueHost(self).count_jobs(queue, count);
    }

    /// See [`QueueHost::processes`].
    pub fn processes(&self) -> BTreeMap<NodeId, Boot> {
        QueueHost(self).processes()
    }

    /// Like [`QueueHost::find_jobs`], but matches jobs by id, regardless of their queue and stamp.
    pub async fn find_jobs_at(
        &self,
        processes: &mut BTreeMap<NodeId, Boot>,
        jobs: &[JobId],
        on_found: impl FnMut(JobId, JobState),
    ) -> bool {
        let jobs: Vec<_> = jobs.iter().map(|job| (*job, None)).collect();
        QueueHost(self).find_jobs(processes, None, &jobs, on_found).await
    }

    /// Like [`find_jobs_at`](Self::find_jobs_at), for all nodes. Returns the reported states, and whether every node
    /// replied. If several nodes report the same job, the authoritative state comes last.
    pub async fn find_jobs(&self, jobs: &[JobId]) -> (Vec<(JobId, JobState)>, bool) {
        let mut processes = self.processes();
        let mut found = Vec::new();
        let have_all = self
            .find_jobs_at(&mut processes, jobs, |job, state| found.push((job, state)))
            .await;

        // A job that failed on one node may have had another attempt elsewhere, so failures sort first and `Done` last.
        found.sort_by_key(|(_, state)| match state {
            JobState::Over(JobOutcome::Done) => 2,
            JobState::InHand => 1,
            JobState::Over(_) => 0,
        });
        (found, have_all)
    }
}
