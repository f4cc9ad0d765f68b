//! Decides the next step that brings the group's voters closer to the founders.

use std::collections::BTreeSet;

use crate::group::types::{Host, MemberId, Membership};

/// What the leader knows of one founder's replica.
#[derive(Clone, Debug)]
pub(super) struct Seat {
    pub(super) host: Host,
    /// The member on that node, if it has one. If the node does not answer, this is from the configuration.
    pub(super) member: Option<MemberId>,
    pub(super) is_in_step: bool,
}

/// What the leader does next about the configuration.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ConfigStep {
    AddLearner(MemberId, Host),
    RemoveLearners(BTreeSet<MemberId>),
    SetVoters(BTreeSet<MemberId>),
    /// The leader is to go, and one of these voters is to lead. It never removes itself.
    HandOver(BTreeSet<MemberId>),
    /// Nothing can be done now.
    Wait,
    /// The members are exactly those of the founders, and all vote.
    Done,
}

/// Returns the next step of the leader `me`, whose configuration `members` is committed. `is_in_step` tells which
/// members answer and have caught up.
pub(super) fn next_step(
    me: MemberId,
    members: &Membership,
    seats: &[Seat],
    is_in_step: impl Fn(MemberId) -> bool,
) -> ConfigStep {
    // A joint configuration is a change of the voters that is half done. It is finished before anything else.
    if let [_, new_voters] = &members.get_joint_config()[..] {
        return if new_voters.contains(&me) {
            ConfigStep::SetVoters(new_voters.clone())
        } else {
            ConfigStep::HandOver(new_voters.clone())
        };
    }

    // openraft calls learners non-write voters. A learner is surplus if it is not the present replica of any founder.
    let surplus_learners: BTreeSet<_> = members
        .non_write_voter_ids()
        .filter(|learner| seats.iter().all(|seat| seat.member != Some(*learner)))
        .collect();
    if !surplus_learners.is_empty() {
        return ConfigStep::RemoveLearners(surplus_learners);
    }

    // A new replica joins as a learner, so that no majority depends on it while it catches up.
    for seat in seats {
        if let Some(member) = seat.member
            && members.get_node(&member).is_none()
        {
            return ConfigStep::AddLearner(member, seat.host.clone());
        }
    }

    // A founder's replica is ready to vote if it has caught up, or votes already.
    let voters: BTreeSet<_> = members.voter_ids().collect();
    let mut wanted = BTreeSet::new();
    let mut ready_nodes = BTreeSet::new();
    for seat in seats {
        if let Some(member) = seat.member
            && (voters.contains(&member) || (seat.is_in_step && !is_moving_in(seat, seats)))
        {
            wanted.insert(member);
            ready_nodes.insert(seat.host.node);
        }
    }

    // Until each founder is ready, only a replica that its own node has replaced loses its vote.
    let is_each_founder_ready = !seats.is_empty() && wanted.len() == seats.len();
    if !is_each_founder_ready {
        for voter in &voters {
            let is_replaced =
                members.get_node(voter).is_some_and(|host| ready_nodes.contains(&host.node));
            if !is_replaced {
                wanted.insert(*voter);
            }
        }
    }

    // A leader that is to go hands over first. If no voter can take over yet, it keeps its vote for this step.
    if !wanted.contains(&me) {
        let has_successor =
            wanted.iter().any(|member| voters.contains(member) && is_in_step(*member));
        if has_successor {
            return ConfigStep::HandOver(wanted);
        }
        wanted.insert(me);
    }

    if wanted == voters {
        let has_only_founders = is_each_founder_ready && wanted.len() == seats.len();
        return if has_only_founders {
            ConfigStep::Done
        } else {
            ConfigStep::Wait
        };
    }

    // A change whose new voters have no working majority would stop all commits.
    let in_step = wanted.iter().filter(|member| is_in_step(**member)).count();
    if in_step > wanted.len() / 2 {
        ConfigStep::SetVoters(wanted)
    } else {
        ConfigStep::Wait
    }
}

/// Returns whether another founder has the same address. That is so while the membership moves the vote of a founder that
/// has lost its disk to its successor. If both had a vote here, a majority of four would need all three living replicas.
fn is_moving_in(seat: &Seat, seats: &[Seat]) -> bool {
    seats
        .iter()
        .any(|other| other.host.node != seat.host.node && other.host.addr == seat.host.addr)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// A member's node is the last digit of its id. The leader is 1. The node 8 has the address of the node 3.
    fn step(
        voters: &[u64],
        learners: &[u64],
        seats: &[(u64, Option<u64>)],
        down: &[u64],
    ) -> ConfigStep {
        let host = |member: u64| Host { node: member % 10, addr: (member % 5).to_string() };
        let nodes: BTreeMap<_, _> =
            voters.iter().chain(learners).map(|id| (*id, host(*id))).collect();
        let members = Membership::new(vec![voters.iter().copied().collect()], nodes).unwrap();
        let is_in_step = |member| !down.contains(&member) && members.get_node(&member).is_some();
        let seat = |(node, member): &(u64, Option<u64>)| Seat {
            host: host(*node),
            member: *member,
            is_in_step: member.is_some_and(is_in_step),
        };
        next_step(1, &members, &seats.iter().map(seat).collect::<Vec<_>>(), is_in_step)
    }

    #[test]
    fn a_new_founder_learns_before_anybody_loses_a_vote() {
        let seats = [(1, Some(1)), (2, Some(2)), (4, Some(4))];
        assert!(matches!(step(&[1, 2, 3], &[], &seats, &[]), ConfigStep::AddLearner(4, _)));
        assert_eq!(step(&[1, 2, 3], &[4], &seats, &[4]), ConfigStep::Wait);
        assert_eq!(step(&[1, 2, 3], &[4], &seats, &[]), ConfigStep::SetVoters([1, 2, 4].into()));
        assert_eq!(step(&[1, 2, 4], &[], &seats, &[2]), ConfigStep::Done);
        let without_replica = [(1, Some(1)), (2, Some(2)), (4, None)];
        assert_eq!(step(&[1, 2, 3], &[], &without_replica, &[]), ConfigStep::Wait);
    }

    #[test]
    fn a_lost_replica_is_replaced_although_another_founder_has_none() {
        let seats = [(1, Some(1)), (2, Some(2)), (3, Some(13)), (4, None)];
        assert_eq!(step(&[1, 2, 3], &[13], &seats, &[3]), ConfigStep::SetVoters([1, 2, 13].into()));
    }

    #[test]
    fn the_successor_of_a_founder_without_a_disk_gets_its_vote_and_no_fourth_one() {
        let both = [(1, Some(1)), (2, Some(2)), (3, Some(3)), (8, Some(8))];
        assert_eq!(step(&[1, 2, 3], &[8], &both, &[3]), ConfigStep::Wait);

        let moved = [(1, Some(1)), (2, Some(2)), (8, Some(8))];
        assert_eq!(step(&[1, 2, 3], &[8], &moved, &[3]), ConfigStep::SetVoters([1, 2, 8].into()));
    }

    #[test]
    fn no_change_leaves_the_group_without_a_majority() {
        let seats = [(1, Some(1)), (2, Some(2))];
        assert_eq!(step(&[1, 2, 3], &[], &seats, &[2]), ConfigStep::Wait);
        assert_eq!(step(&[1, 2, 3], &[], &[], &[]), ConfigStep::Wait);
    }

    #[test]
    fn a_leader_that_is_to_go_hands_over_to_a_voter() {
        assert_eq!(step(&[1], &[2], &[(2, Some(2))], &[]), ConfigStep::SetVoters([1, 2].into()));
        assert_eq!(step(&[1, 2], &[], &[(2, Some(2))], &[]), ConfigStep::HandOver([2].into()));
        assert_eq!(step(&[1, 2], &[], &[(2, Some(2))], &[2]), ConfigStep::Wait);
    }
}
