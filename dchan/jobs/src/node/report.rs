//! What a node tells the overview and the metrics about its replica of the replicated queues.

use std::{path::Path, sync::Arc};

use dchan_core::{NodeId, QueueLeaderMetrics, ReplicaMetrics};
use dchan_raft::internal::{DiskSpeed, MEMBER_TAG, Replica, ReplicaState, Status};
use dchan_report::{
    CopyRow, CopyState,
    internal::{LeaderReport, ReplicaReport, SeenQueue},
};

use crate::{
    leader::Leader,
    node::{
        member::{Member, describe_missing_replicas},
        replicated::Replicated,
    },
};

impl Replicated {
    /// Returns the report of this node's replica, or `None` if the node cannot keep one.
    pub fn report(&self) -> Option<ReplicaReport> {
        let member = self.member.get()?;
        let status = member.group().status().borrow().clone();
        let leader = member.leader_with_majority().map(|leader| LeaderReport {
            copies: replica_rows(self.node.id(), &status.copies),
            stalled: stalled_names(&status),
            lack_of_room: leader.lack_of_room(),
            singletons: leader.singletons(),
            memory: leader.memory_shortage(),
            disk: leader.disk_shortage(),
            topics: leader.topic_rows(),
            batches: leader.batch_rows(),
            batch_count: leader.batch_count(),
            crowded_topic: leader.crowded_topic(),
        });

        // A node that is elected without a majority reports only what it waits for, and the names of its queues.
        let mut lack_of_majority = None;
        let mut elected = None;
        if leader.is_none() {
            lack_of_majority = describe_missing_replicas(&status.copies);
            elected = member.leader();
        }

        Some(ReplicaReport {
            has_copy: member.has_replica(&status),
            fault: status.fault,
            awaits_replica: status.awaits_replica,
            slow_disk: member.group().disk_speed().slowness,
            diverged: status.diverged,
            leader,
            lack_of_majority,
            unreported_queues: elected.map(|elected| elected.queue_names()).unwrap_or_default(),
        })
    }

    /// Returns the directory of this node's replica, or `None` if the node cannot keep one.
    pub fn dir(&self) -> Option<&Path> {
        Some(&self.member.get()?.dir)
    }

    /// Returns the reports of the replicated queues if this node leads them.
    pub fn see(&self, details: bool) -> Vec<SeenQueue> {
        self.leader().map(|leader| leader.see(details)).unwrap_or_default()
    }

    /// Returns whether this node knows that the cluster has replicated queues.
    pub fn is_known_here(&self) -> bool {
        self.member
            .get()
            .is_some_and(|member| member.group().status().borrow().is_known)
    }
}

impl Member {
    /// Returns `None` unless this node has a replica.
    pub(crate) fn metrics(&self) -> Option<ReplicaMetrics> {
        let status = self.group().status().borrow().clone();
        if !self.has_replica(&status) {
            return None;
        }

        let mut metrics = ReplicaMetrics::default();
        if let Some(leader) = self.leader_with_majority() {
            let mut leader_metrics = leader.metrics();
            count_replicas(&status.copies, &mut leader_metrics);
            metrics.leader = Some(leader_metrics);
        }
        let follows = status.leader.is_some_and(|leader| leader != self.node.id());
        metrics.has_leader = follows || metrics.leader.is_some();

        metrics.fault = status.fault;
        let DiskSpeed { writes, slowness } = self.group().disk_speed();
        metrics.writes = writes;
        metrics.slow_disk = slowness;
        Some(metrics)
    }

    fn leader_with_majority(&self) -> Option<Arc<Leader>> {
        self.leader().filter(|leader| leader.has_majority())
    }

    /// Returns whether this node has a replica, even one that it cannot use.
    fn has_replica(&self, status: &Status) -> bool {
        let view = self.node.view().borrow().clone();
        let is_listed = view
            .nodes
            .get(&self.node.id())
            .is_some_and(|me| me.tags.contains_key(MEMBER_TAG));
        is_listed || status.fault.is_some() || self.leader().is_some()
    }
}

/// Counts the replicas of the founders. One without a vote is not in step, because it cannot stand in for another yet.
fn count_replicas(replicas: &[Replica], metrics: &mut QueueLeaderMetrics) {
    for replica in replicas.iter().filter(|replica| replica.is_founder) {
        match replica.state {
            ReplicaState::InStep if replica.votes => metrics.in_step += 1,
            ReplicaState::InStep | ReplicaState::CatchingUp => metrics.catching_up += 1,
            ReplicaState::Missing(_) => metrics.missing += 1,
        }
    }
}

/// Describes the replicas that the queues depend on, in the order of their addresses.
pub fn replica_rows(leader: NodeId, replicas: &[Replica]) -> Vec<CopyRow> {
    let mut rows: Vec<_> = replicas
        .iter()
        .filter(|replica| replica.is_founder || replica.votes)
        .map(|replica| replica_row(leader, replica))
        .collect();

    // A founder's new replica comes before the lost one at the same address.
    rows.sort_by(|left, right| (&left.node, !left.founder).cmp(&(&right.node, !right.founder)));
    rows
}

fn replica_row(leader: NodeId, replica: &Replica) -> CopyRow {
    let mut row = CopyRow::default();
    row.node = name_of(replica);
    (row.state, row.reason) = match &replica.state {
        ReplicaState::InStep => (CopyState::InStep, String::new()),
        ReplicaState::CatchingUp => (CopyState::CatchingUp, String::new()),
        ReplicaState::Missing(reason) => (CopyState::Missing, reason.clone()),
    };
    row.leads = replica.node == leader;
    row.founder = replica.is_founder;
    row.votes = replica.votes;
    row
}

/// Returns the names of the founders whose replicas are neither in step nor making progress.
fn stalled_names(status: &Status) -> Vec<String> {
    let founders = status.copies.iter().filter(|replica| replica.is_founder);
    founders
        .filter(|replica| status.stalled.contains(&replica.node))
        .map(name_of)
        .collect()
}

/// Returns the address of the node that has a replica, or its id if the address is unknown.
fn name_of(replica: &Replica) -> String {
    replica
        .addr
        .as_ref()
        .map_or_else(|| replica.node.to_string(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_without_a_vote_counts_as_catching_up() {
        let replica = |is_founder, votes, state| Replica {
            node: NodeId(1),
            addr: None,
            is_founder,
            votes,
            state,
        };
        let replicas = [
            replica(true, true, ReplicaState::InStep),
            replica(true, false, ReplicaState::InStep),
            replica(true, true, ReplicaState::Missing("it is down".into())),
            replica(false, true, ReplicaState::InStep),
        ];
        let mut metrics = QueueLeaderMetrics::default();
        count_replicas(&replicas, &mut metrics);
        assert_eq!((metrics.in_step, metrics.catching_up, metrics.missing), (1, 1, 1));
    }
}
