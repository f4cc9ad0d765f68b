//! Finds the workers of running jobs. A queue does not know them, so the nodes are asked which jobs they have.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use dchan_core::{
    JobId, Node, NodeEntry, NodeId,
    internal::{JobState, QueueHost},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

/// How long a frozen node can hold up a search.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// This fence is below that of every leader, so the question stops no job.
const NO_FENCE: u64 = 0;

/// A search for the workers of jobs.
pub struct WorkerSearch<'a> {
    node: &'a Node,
    /// The nodes that have not missed a question. Any may have a job, as a closing worker is no longer in the view.
    nodes: BTreeSet<NodeId>,
}

impl<'a> WorkerSearch<'a> {
    /// Prepares to ask the nodes that are in the cluster now.
    pub fn new(node: &'a Node) -> Self {
        Self { node, nodes: QueueHost(node).processes().into_keys().collect() }
    }

    /// Returns the node of each job with this id and stamp. A job is missing if it has ended, or its node does not answer.
    pub async fn find(&mut self, loans: &[(JobId, u64)]) -> BTreeMap<JobId, NodeEntry> {
        let view = self.node.view().borrow().clone();

        let mut answers = FuturesUnordered::new();
        for &at in &self.nodes {
            let asking = QueueHost(self.node).fence_and_find(at, NO_FENCE, loans);
            answers.push(async move { (at, timeout(ANSWER_TIMEOUT, asking).await) });
        }

        let mut workers = BTreeMap::new();
        while workers.len() < loans.len()
            && let Some((at, answer)) = answers.next().await
        {
            let (Ok(Ok(found)), Some(entry)) = (answer, view.nodes.get(&at)) else {
                self.nodes.remove(&at);
                continue;
            };
            for (job, _, state) in found {
                if state == JobState::InHand {
                    workers.insert(job, NodeEntry::clone(entry));
                }
            }
        }
        workers
    }
}
