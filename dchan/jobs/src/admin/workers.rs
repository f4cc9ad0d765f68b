//! Finds the workers of running jobs. A queue does not know them, so the nodes are asked which jobs they have.

use std::{collections::BTreeMap, time::Duration};

use dchan_core::{
    Boot, JobId, Namespace, Node, NodeEntry, NodeId,
    internal::{JobState, QueueHost},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

/// How long a frozen node can hold up a search.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A search for the workers of one queue's jobs.
pub struct WorkerSearch<'a> {
    node: &'a Node,
    queue: &'a Namespace,
    /// The nodes that have not missed a question. Any may have a job, as a closing worker is no longer in the view.
    processes: BTreeMap<NodeId, Boot>,
}

impl<'a> WorkerSearch<'a> {
    /// Prepares to ask the nodes that are in the cluster now.
    pub fn new(node: &'a Node, queue: &'a Namespace) -> Self {
        Self { node, queue, processes: QueueHost(node).processes() }
    }

    /// Returns the node of each job. A job is missing if it has ended, or its node does not answer.
    pub async fn find(&mut self, jobs: &[JobId]) -> BTreeMap<JobId, NodeEntry> {
        let view = self.node.view().borrow().clone();

        let mut answers = FuturesUnordered::new();
        for (&at, &process) in &self.processes {
            let asking = held_jobs(self.node, at, process, self.queue, jobs);
            answers.push(async move { (at, timeout(ANSWER_TIMEOUT, asking).await) });
        }

        let mut workers = BTreeMap::new();
        while workers.len() < jobs.len()
            && let Some((at, answer)) = answers.next().await
        {
            let (Ok(held), Some(entry)) = (answer, view.nodes.get(&at)) else {
                self.processes.remove(&at);
                continue;
            };
            for job in held {
                workers.insert(job, NodeEntry::clone(entry));
            }
        }
        workers
    }
}

/// Returns those of the jobs that one process says it has.
async fn held_jobs(
    node: &Node,
    at: NodeId,
    process: Boot,
    queue: &Namespace,
    jobs: &[JobId],
) -> Vec<JobId> {
    let mut processes = BTreeMap::from([(at, process)]);
    let with_any_stamp: Vec<_> = jobs.iter().map(|job| (*job, None)).collect();

    let mut held = Vec::new();
    let asking =
        QueueHost(node).find_jobs(&mut processes, Some(queue), &with_any_stamp, |job, state| {
            if state == JobState::InHand {
                held.push(job);
            }
        });
    asking.await;
    held
}
