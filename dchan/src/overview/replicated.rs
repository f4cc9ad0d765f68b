//! Follows the leader of the replicated queues from one snapshot to the next.
//!
//! Their *members* are the nodes that have a replica of all these queues. Their leader need not be
//! that of the membership. Only the leader reports the jobs.

use dchan_core::View;
use dchan_report::internal::{LeaderReport, QueueReport};

use super::gather::Known;

/// What is known of the replicated queues.
#[derive(Debug, Default)]
pub(super) struct Replicated {
    /// The addresses of the nodes that have a replica.
    pub(super) members: Vec<String>,
    /// What their leader reports. `None` if no leader has answered the last question.
    pub(super) leader: Option<LeaderReport>,
    /// The address of a leader that no majority follows, and which replicas it waits for.
    pub(super) lack_of_majority: Option<(String, String)>,
    /// The last report of the queues. It is kept without a leader, so that the jobs do not vanish during an election.
    pub(super) queues: Vec<QueueReport>,
    /// Whether a leader has ever answered.
    pub(super) has_reported: bool,
}

impl Replicated {
    /// Returns whether the cluster has replicated queues, but no leader of them has answered.
    pub(super) fn lacks_leader(&self) -> bool {
        self.leader.is_none() && !(self.members.is_empty() && self.queues.is_empty())
    }

    /// Returns whether the cluster has replicated queues whose names and jobs no leader has reported yet.
    pub(super) fn is_unreported(&self) -> bool {
        self.lacks_leader() && !self.has_reported
    }

    /// Takes over what the nodes have answered to the last question.
    pub(super) fn update(&mut self, known: &Known, view: &View) {
        self.members = listed_members(view);
        self.leader = None;
        self.lack_of_majority = None;
        // If no leader answers, the queues keep their last counts, but no job is pushed or done.
        for queue in &mut self.queues {
            queue.pushed = 0.0;
            queue.done = 0.0;
        }

        for node in known.nodes.values().filter(|node| !node.is_silent) {
            let Some(report) = &node.report else {
                continue;
            };
            let Some(replica) = &report.replica else {
                continue;
            };

            if replica.has_copy {
                self.members.push(node.addr.clone());
            }
            if let Some(lack) = &replica.lack_of_majority {
                self.lack_of_majority = Some((node.addr.clone(), lack.clone()));
            }
            // During a handover, two nodes may each have answered as the leader. Only one of them counts.
            if replica.leader.is_some() {
                self.leader = replica.leader.clone();
                self.has_reported = true;
                self.queues = report.queues.clone();
            }
        }

        // Most members are known from both the view and their reports.
        self.members.sort_unstable();
        self.members.dedup();
    }
}

/// Returns the addresses of the nodes that have a replica according to the view, whether or not they answer.
#[cfg(feature = "queue")]
fn listed_members(view: &View) -> Vec<String> {
    let members = view
        .nodes
        .values()
        .filter(|entry| entry.tags.contains_key(dchan_raft::internal::MEMBER_TAG));
    members.map(|entry| entry.addr.to_string()).collect()
}

/// Without the feature `queue`, the members are known only from their reports.
#[cfg(not(feature = "queue"))]
fn listed_members(_view: &View) -> Vec<String> {
    Vec::new()
}
