//! Follows the leader of the replicated queues from one snapshot to the next.

use dchan_core::View;
use dchan_report::internal::{LeaderReport, QueueReport};

use super::gather::Known;

/// What is known of the replicated queues.
#[derive(Debug, Default)]
pub(super) struct Replicated {
    /// The addresses of the nodes that have a copy.
    pub(super) members: Vec<String>,
    /// What their leader reports. `None` if no leader has answered the last question.
    pub(super) leader: Option<LeaderReport>,
    /// The address of a leader that no majority follows, and which copies it waits for.
    pub(super) lack_of_majority: Option<(String, String)>,
    /// The last report of the queues. It outlasts its leader, so that the jobs do not vanish during an election.
    pub(super) queues: Vec<QueueReport>,
    /// The address of the node that has sent that report.
    pub(super) from: String,
}

impl Replicated {
    /// Returns whether the cluster has replicated queues, but no leader of them has answered.
    pub(super) fn lacks_leader(&self) -> bool {
        self.leader.is_none() && !(self.members.is_empty() && self.queues.is_empty())
    }

    /// Returns whether the cluster has replicated queues whose names and jobs no leader has reported yet.
    pub(super) fn is_unreported(&self) -> bool {
        self.lacks_leader() && self.from.is_empty()
    }

    pub(super) fn update(&mut self, known: &Known, view: &View) {
        let answering = known.nodes.values().filter(|node| !node.is_silent);
        let reports = answering.filter_map(|node| Some((&node.addr, node.report.as_ref()?)));
        let replicas =
            reports.filter_map(|(addr, report)| Some((addr, report, report.replica.as_ref()?)));
        (self.members, self.leader, self.lack_of_majority) = (listed_members(view), None, None);
        self.queues.iter_mut().for_each(|queue| (queue.pushed, queue.done) = (0.0, 0.0));
        for (addr, report, replica) in replicas {
            self.members.extend(replica.has_copy.then(|| addr.clone()));
            if let Some(lack) = &replica.lack_of_majority {
                self.lack_of_majority = Some((addr.clone(), lack.clone()));
            }
            // During a handover, two nodes may each have answered as the leader. Only one of them counts.
            if replica.leader.is_some() {
                (self.leader, self.from) = (replica.leader.clone(), addr.clone());
                self.queues =
                    report.queues.iter().filter(|queue| queue.is_replicated).cloned().collect();
            }
        }
        self.members.sort_unstable();
        self.members.dedup();
    }
}

#[cfg(feature = "queue")]
fn listed_members(view: &View) -> Vec<String> {
    let members = view
        .nodes
        .values()
        .filter(|entry| entry.tags.contains_key(dchan_raft::internal::MEMBER_TAG));
    members.map(|entry| entry.addr.to_string()).collect()
}

/// Without the feature, only the reports tell.
#[cfg(not(feature = "queue"))]
fn listed_members(_view: &View) -> Vec<String> {
    Vec::new()
}
