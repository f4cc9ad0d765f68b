//! Finds the queues that a name stands for, or all queues of the cluster.

use std::collections::BTreeMap;

use anyhow::anyhow;
use dchan::{Namespace, Node, NodeId, QueueError, QueueStatus, StrandedJobs, internal};
use futures::future::{join, join_all};
use tracing::warn;

use super::{count_jobs, errors::Errors};
use crate::{
    args::JobsArgs,
    escape::{Escaped, Quoted},
    exit::{Exit, Failure},
    log::TARGET,
    queue_store::QueueStore,
};

/// The result of a search for queues.
pub(super) struct Queues<'a> {
    pub(super) node: &'a Node,
    /// The open queues, by name and address.
    pub(super) found: Vec<FoundQueue>,
    /// The queues on nodes that have left the cluster.
    pub(super) stranded: Vec<StrandedJobs>,
}

/// The local queue of one node, or a replicated queue.
pub(super) struct FoundQueue {
    /// The node that stores the local queue, or the leader of the replicated queues.
    pub(super) node: NodeId,
    pub(super) addr: String,
    pub(super) status: QueueStatus,
}

impl<'a> Queues<'a> {
    /// Finds the queues that the arguments name.
    pub(super) async fn find(node: &'a Node, args: &JobsArgs, errors: &mut Errors) -> Self {
        let only = args.queue.as_ref();
        let (found, stranded) =
            join(find_open(node, only, errors), find_stranded(node, only)).await;
        let mut queues = Self { node, found, stranded: Vec::new() };

        match stranded {
            Ok(stranded) => queues.stranded = stranded,
            Err(error) => {
                let text = format!(
                    "cannot ask any founder or keeper whether jobs are out of reach: {error}"
                );
                // A list is then incomplete, but a change is judged by the nodes that confirm it.
                if args.delete || args.queue_change().is_some() || args.change_of_many().is_some() {
                    warn!(target: TARGET, "{text}");
                } else {
                    errors.add_fault(text);
                }
            }
        }

        queues.judge_absent_nodes(args, errors).await;
        queues
    }

    pub(super) fn includes_replicated(&self) -> bool {
        self.found.iter().any(|queue| queue.status.is_replicated)
    }

    /// Returns the replicated queue. Fails if the name has a local queue, whose jobs a selection would miss.
    pub(super) fn only_replicated(&self, name: &Namespace) -> Result<&FoundQueue, Failure> {
        if let Some(local) = self.found.iter().find(|queue| !queue.status.is_replicated) {
            let error = anyhow!(
                "{} is a local queue on {}, and these options need a replicated one; nothing has changed. \
                 `dchan jobs NAME --replicate` moves its jobs there",
                Quoted(name.as_str()),
                local.addr
            );
            return Err(Failure::new(Exit::Incomplete, error));
        }
        self.found.first().ok_or_else(|| self.not_found(name))
    }

    /// Returns the failure for a name of which no open queue was found.
    pub(super) fn not_found(&self, name: &Namespace) -> Failure {
        let name = Quoted(name.as_str());
        if self.stranded.is_empty() {
            return Failure::new(Exit::Incomplete, anyhow!("no node has a queue {name}"));
        }

        let error = anyhow!("the queue {name} is only on nodes that are out of reach");
        Failure::new(Exit::Broken, error)
    }

    /// Decides whether absent nodes make the command fail, or only cause a warning. A *silent* node is in the view, and
    /// the search has recorded that it did not answer. A founder that is *down* has left the view, so it was not asked.
    async fn judge_absent_nodes(&self, args: &JobsArgs, errors: &mut Errors) {
        let founders_down = founders_down(self.node, errors).await;

        if args.queue.is_some() && self.includes_replicated() {
            errors.excuse_silent_nodes();
            return;
        }

        // A deletion or an export would miss the local queue that such a founder may have.
        if args.delete || args.export {
            for founder in founders_down {
                errors.set_error(founder, QueueError::FounderDown);
            }
            return;
        }

        // For a change that is going to be made, `Node::change_queue` decides whether these founders matter.
        if args.queue_change().is_some() && !self.found.is_empty() {
            return;
        }

        for founder in founders_down {
            let addr = errors.addr(founder);
            warn!(target: TARGET, "the founder {addr} is down: if it stores queues, their jobs are not included");
        }
    }
}

impl FoundQueue {
    /// Returns the handle through which this queue is asked.
    pub(super) fn store<'a>(&self, node: &'a Node) -> QueueStore<'a> {
        if self.status.is_replicated {
            QueueStore::replicated(node)
        } else {
            QueueStore::local(node, self.node)
        }
    }

    /// Returns an answer of this queue, or records its error.
    pub(super) fn record<T>(
        &self,
        answer: Result<T, QueueError>,
        errors: &mut Errors,
    ) -> Option<T> {
        if self.status.is_replicated {
            errors.record_replicated(answer)
        } else {
            errors.record_local(self.node, answer)
        }
    }
}

/// Finds the open queues: all, or `only` those with one name. Records a fault for each that is damaged or not open.
async fn find_open(node: &Node, only: Option<&Namespace>, errors: &mut Errors) -> Vec<FoundQueue> {
    let asking = node.nodes_with_queues().into_iter().map(|id| async move {
        let answer = internal::own_statuses(node, id).await;
        (id, answer)
    });
    let (mut answers, replicated) = join(join_all(asking), find_replicated(node)).await;

    // The replicated queues are listed under their leader.
    let replicated = errors.record_replicated(replicated).flatten();
    if let Some((leader, statuses)) = replicated {
        answers.push((leader, Ok(statuses)));
    }

    let mut found = Vec::new();
    for (id, answer) in answers {
        let statuses = errors.record_local(id, answer).unwrap_or_default();
        for status in statuses {
            if only.is_some_and(|name| status.name != *name) {
                continue;
            }

            if let Some(fault) = &status.fault {
                let addr = errors.addr(id);
                let name = Quoted(status.name.as_str());
                errors.add_fault(format!("node {addr}: queue {name}: {}", Escaped(fault)));
            }
            if !status.is_closed {
                found.push(FoundQueue { node: id, addr: errors.addr(id), status });
            }
        }
    }

    found.sort_by(|a, b| (&a.status.name, &a.addr).cmp(&(&b.status.name, &b.addr)));
    found
}

/// Returns the leader of the replicated queues and their status, if the cluster has any.
async fn find_replicated(node: &Node) -> Result<Option<(NodeId, Vec<QueueStatus>)>, QueueError> {
    let Some((leader, _)) = internal::replicas(node).await? else {
        return Ok(None);
    };
    let statuses = QueueStore::replicated(node).status().await?;
    Ok(Some((leader, statuses)))
}

/// Finds the jobs on nodes that have left the cluster, of all queues or of one, and warns of them.
async fn find_stranded(
    node: &Node,
    queue: Option<&Namespace>,
) -> Result<Vec<StrandedJobs>, QueueError> {
    let mut stranded = node.stranded_jobs().await?;
    stranded.retain(|jobs| queue.is_none_or(|name| jobs.queue == *name));

    // The log has one warning for each node, however many queues it has.
    let mut jobs_by_addr = BTreeMap::<&str, usize>::new();
    for jobs in &stranded {
        let sum = jobs_by_addr.entry(jobs.addr.as_str()).or_default();
        *sum = sum.saturating_add(jobs.count());
    }
    for (addr, count) in jobs_by_addr {
        let addr = Escaped(addr);
        let jobs = count_jobs(count);
        warn!(target: TARGET, "the node {addr} has left the cluster, with {jobs} out of reach: start it again, or give up with `dchan jobs --forget {addr}`");
    }

    Ok(stranded)
}

/// Returns the founders that have left the view, and records the addresses of all founders.
///
/// Founders are the only nodes that are known while they are down, and most of them store queues.
async fn founders_down(node: &Node, errors: &mut Errors) -> Vec<NodeId> {
    // An error means that the membership has no voters, or that the node has stopped.
    let founders = node.founders().await.unwrap_or_default();

    let mut down = Vec::new();
    for founder in founders {
        errors.set_addr(founder.id, founder.addr.to_string());
        if !founder.listed {
            down.push(founder.id);
        }
    }
    down
}
