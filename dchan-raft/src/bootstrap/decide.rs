//! The bootstrap decision, as a pure function of this node's settings and the results of probing the founders.
//!
//! A *probe* asks the node at a founder's address who it is, and which cluster it is in. `founders`, or *the list*, is
//! the sorted list of founders in this node's settings. An *initial cluster* is what the founders of a new cluster
//! agree on: its id, and the node id at each of their addresses.
//!
//! A cluster is *established* if a majority of the list has had a vote in it, or if it keeps no record of that. It is
//! *doubtful* if its record lacks such a majority. Either the list names founders that are yet to be added, or it is a
//! *second cluster*, which one founder has formed alone after it lost its directory.

use std::collections::{BTreeMap, HashMap};

use dchan_core::{Addr, ClusterId, NodeId};

use super::{
    identity::duplicate_identity,
    probe::{
        FounderStatus, ProbeError, ProbeResults, Standing, answered, majority_refusal,
        missing_founders,
    },
};
use crate::{StartStatus, network::ClusterStatus, types::InitialCluster};

/// The next step of a node without a cluster.
#[derive(Debug, PartialEq)]
pub(super) enum Decision {
    /// Joins an existing cluster, without being one of its initial founders.
    Join(ClusterId),
    /// Accepts the initial cluster that another founder has accepted.
    Accept(InitialCluster),
    /// Proposes an initial cluster with these founders.
    Propose(BTreeMap<Addr, NodeId>),
    /// Probes the founders again, as they may start or form a cluster.
    Wait(StartStatus),
    /// Probes the founders again. Some must first be restarted with other settings.
    WaitForRestart(StartStatus),
    /// Gives up for this reason: this node must be restarted with other settings.
    Refuse(String),
}

/// A founder that has answered, and belongs to a cluster.
struct Member<'a> {
    addr: &'a Addr,
    cluster: ClusterId,
    standing: Standing,
}

/// Decides whether the node `id` at `addr`, which has no cluster yet, joins a cluster, proposes one, waits or gives up.
/// Only the founder with the lowest address proposes a cluster, and only after all the others have responded.
pub(super) fn decide(
    founders: &[Addr],
    addr: &Addr,
    id: NodeId,
    probes: &ProbeResults,
) -> Decision {
    // A cluster that exists already comes first, because then no other one may be formed.
    if let Some(initial) = initial_clusters(probes).find(|initial| initial.includes(id)) {
        return accept_or_refuse(founders, initial);
    }
    let is_founder = founders.contains(addr);
    if let Some(decision) = choose_cluster(founders, is_founder, probes) {
        return decision;
    }

    // No cluster was found. Before one is formed, the settings must agree.
    if let Some(reason) = address_conflict(addr, id, is_founder, probes) {
        return Decision::Refuse(reason);
    }
    if let Some(decision) = decide_on_conflicts(founders, is_founder, probes) {
        return decision;
    }

    if !is_founder {
        return Decision::Wait(StartStatus::NoCluster(missing_founders(probes)));
    }
    // A founder that has not answered may be in a cluster.
    if probes.iter().any(|(_, probe)| probe.is_err()) {
        return Decision::Wait(StartStatus::FoundersMissing(missing_founders(probes)));
    }
    if let Some(lowest) = founders.iter().min()
        && lowest != addr
    {
        return Decision::Wait(StartStatus::AwaitingProposal(lowest.clone()));
    }

    let mut proposed = BTreeMap::new();
    for (other, probe) in probes {
        if let Ok(founder) = probe {
            proposed.insert(other.clone(), founder.id);
        }
    }
    proposed.insert(addr.clone(), id);
    Decision::Propose(proposed)
}

/// Decides which cluster to join, if any founder is in one. That is the cluster of a majority of `founders`, or else
/// the only one that was found. A [doubtful](Standing::Doubtful) cluster is good enough only for a node that is in the
/// list itself, as that is how a cluster grows, and only if no other cluster can have a majority of the list.
fn choose_cluster(founders: &[Addr], is_founder: bool, probes: &ProbeResults) -> Option<Decision> {
    let mut members = Vec::new();
    for (addr, probe) in probes {
        if let Ok(founder) = probe
            && let Some(cluster) = founder.cluster()
        {
            members.push(Member { addr, cluster, standing: founder.standing });
        }
    }

    let size =
        |cluster: ClusterId| members.iter().filter(|member| member.cluster == cluster).count();
    let largest = members.iter().max_by_key(|member| size(member.cluster))?;
    if size(largest.cluster) > founders.len() / 2 {
        return Some(Decision::Join(largest.cluster));
    }

    if let Some(other) = members.iter().find(|member| member.cluster != largest.cluster) {
        let reason = format!(
            "it is in another cluster than {}, and neither has a majority of this node's list of founders. Start the \
             founders that are down, or correct the list (`founders`, `--peers`)",
            largest.addr
        );
        return Some(wait_for_restart(other.addr, reason));
    }

    // Only one cluster was found. This node and all that have answered are in that cluster or in none. If together they
    // are a majority of the list, no other cluster can have one.
    let is_growing = is_founder && answered(probes).count() + 1 > founders.len() / 2;
    let is_established = members.iter().any(|member| member.standing == Standing::Established);
    if !is_growing
        && !is_established
        && let Some(doubtful) = members.iter().find(|member| member.standing == Standing::Doubtful)
    {
        let reason = String::from(
            "its cluster was founded without most of this node's list of founders, and may be a second cluster: \
             start the other nodes of the list, or check the network to them",
        );
        return Some(wait_for_restart(doubtful.addr, reason));
    }

    Some(Decision::Join(largest.cluster))
}

/// Gives up if so many founders have settings that conflict with this node's that the others are no majority. If there
/// are fewer such founders, waits until they are restarted. `None` if there is no conflict.
fn decide_on_conflicts(
    founders: &[Addr],
    is_founder: bool,
    probes: &ProbeResults,
) -> Option<Decision> {
    let mut conflicts: Vec<(&Addr, String)> = Vec::new();
    for (other, probe) in probes {
        if let Some(reason) = settings_conflict(founders, is_founder, probe) {
            conflicts.push((other, reason));
        }
    }

    let reasons = conflicts.iter().map(|(other, reason)| (*other, reason.as_str()));
    if let Some(reason) = majority_refusal(founders.len(), reasons) {
        return Some(Decision::Refuse(reason));
    }

    let (other, reason) = conflicts.into_iter().next()?;
    Some(wait_for_restart(other, reason))
}

/// The decision to wait because of a conflict with this founder.
fn wait_for_restart(founder: &Addr, reason: String) -> Decision {
    Decision::WaitForRestart(StartStatus::SettingsConflict { founder: founder.clone(), reason })
}

/// The initial clusters that other founders have accepted.
fn initial_clusters(probes: &ProbeResults) -> impl Iterator<Item = &InitialCluster> {
    answered(probes).filter_map(FounderStatus::initial)
}

/// Accepts an initial cluster that includes this node. Gives up if the settings of this node name other founders.
fn accept_or_refuse(founders: &[Addr], initial: &InitialCluster) -> Decision {
    if founders.iter().eq(initial.founders.keys()) {
        return Decision::Accept(initial.clone());
    }

    let theirs: Vec<_> = initial.founders.keys().collect();
    Decision::Refuse(format!(
        "the cluster was founded by {theirs:?}, and this node names {founders:?}: start it with the same founders"
    ))
}

/// Returns an error message if another founder's address leads to this node or to another process with its identity, or
/// if this node is a founder and two addresses lead to the same node. `addr` and `id` identify this node.
fn address_conflict(
    addr: &Addr,
    id: NodeId,
    is_founder: bool,
    probes: &ProbeResults,
) -> Option<String> {
    let mut addr_by_id = HashMap::new();
    for (other, probe) in probes {
        match probe {
            Err(ProbeError::SameProcess) => {
                return Some(format!(
                    "the founder {other} is this node itself, which others know as {addr}: give it one address, the \
                     same in the list of founders as where it listens or what it advertises"
                ));
            }
            Err(ProbeError::SameIdentity) => return Some(duplicate_identity(id, other)),
            Ok(founder) if is_founder => {
                let earlier = addr_by_id.insert(founder.id, other);
                if let Some(first) = earlier {
                    return Some(format!(
                        "the founders {first} and {other} are the same node: name each founder once"
                    ));
                }
            }
            _ => {}
        }
    }
    None
}

/// Returns why the settings of a founder and of this node are incompatible, or `None` if no conflict is known.
/// `founders` is this node's list. The two lists must be equal only if this node is a founder (`is_founder`).
fn settings_conflict(
    founders: &[Addr],
    is_founder: bool,
    probe: &Result<FounderStatus, ProbeError>,
) -> Option<String> {
    match probe {
        Err(ProbeError::Rejected(reason)) => Some(reason.clone()),
        Ok(FounderStatus { status: ClusterStatus::NotJoined { founders: theirs }, .. })
            if is_founder && theirs != founders =>
        {
            Some(format!("founders: {theirs:?} there, {founders:?} here"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(port: u16) -> Addr {
        format!("127.0.0.1:{port}").parse().unwrap()
    }

    fn founders() -> Vec<Addr> {
        vec![addr(1), addr(2), addr(3)]
    }

    fn not_joined(id: u64) -> Result<FounderStatus, ProbeError> {
        let status = ClusterStatus::NotJoined { founders: founders() };
        Ok(FounderStatus { id: NodeId(id), status, standing: Standing::Unknown })
    }

    fn joined(id: u64, initial: Option<InitialCluster>) -> Result<FounderStatus, ProbeError> {
        let status = ClusterStatus::Joined { cluster: ClusterId(9), initial };
        Ok(FounderStatus { id: NodeId(id), status, standing: Standing::Unknown })
    }

    fn initial_cluster(ids: [u64; 3]) -> InitialCluster {
        let founders = founders().into_iter().zip(ids.map(NodeId)).collect();
        InitialCluster { cluster: ClusterId(9), founders }
    }

    fn down() -> Result<FounderStatus, ProbeError> {
        Err(ProbeError::Unavailable(crate::FounderError::Unreachable("down".into())))
    }

    /// The decision of the founder at that port, whose id is the port.
    fn decision(at: u16, probes: [(u16, Result<FounderStatus, ProbeError>); 2]) -> Decision {
        let probes = probes.into_iter().map(|(port, probe)| (addr(port), probe)).collect();
        decide(&founders(), &addr(at), NodeId(at.into()), &probes)
    }

    #[test]
    fn only_the_founder_with_the_lowest_address_proposes() {
        let proposed = decision(1, [(2, not_joined(2)), (3, not_joined(3))]);
        assert_eq!(proposed, Decision::Propose(initial_cluster([1, 2, 3]).founders));
        let other = decision(2, [(1, not_joined(1)), (3, not_joined(3))]);
        assert!(matches!(other, Decision::Wait(_)));
        let missing = decision(1, [(2, not_joined(2)), (3, down())]);
        assert!(matches!(missing, Decision::Wait(_)));
        let same = decision(1, [(2, not_joined(2)), (3, not_joined(2))]);
        assert!(matches!(same, Decision::Refuse(_)), "two addresses of one node");
    }

    #[test]
    fn an_initial_founder_accepts_and_any_other_node_joins() {
        let initial = initial_cluster([1, 2, 3]);
        let included = decision(3, [(1, joined(1, Some(initial.clone()))), (2, not_joined(2))]);
        assert_eq!(included, Decision::Accept(initial.clone()));
        let probes = [(addr(1), joined(1, Some(initial))), (addr(2), down())].into();
        let wiped = decide(&founders(), &addr(3), NodeId(33), &probes);
        assert_eq!(wiped, Decision::Join(ClusterId(9)));
        let learner = decision(3, [(1, joined(1, None)), (2, down())]);
        assert_eq!(learner, Decision::Join(ClusterId(9)));
    }

    #[test]
    fn of_two_clusters_a_node_joins_only_that_of_a_majority() {
        let second = || {
            let status = ClusterStatus::Joined { cluster: ClusterId(8), initial: None };
            Ok(FounderStatus { id: NodeId(1), status, standing: Standing::Doubtful })
        };
        let at = |port, probes: [_; 3]| {
            decide(
                &founders(),
                &addr(port),
                NodeId(7),
                &founders().into_iter().zip(probes).collect(),
            )
        };
        let real = |id| joined(id, None);
        assert_eq!(at(7, [second(), real(2), real(3)]), Decision::Join(ClusterId(9)));
        assert!(matches!(at(7, [second(), real(2), down()]), Decision::WaitForRestart(_)));
        assert!(matches!(at(7, [second(), down(), down()]), Decision::WaitForRestart(_)));
        let grows = decision(2, [(1, second()), (3, down())]);
        assert_eq!(grows, Decision::Join(ClusterId(8)));
    }
}
