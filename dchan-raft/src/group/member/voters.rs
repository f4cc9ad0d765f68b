//! Decides the next step that brings the group's voters closer to the founders.

use std::collections::BTreeSet;

use crate::group::types::{Host, MemberId, Membership};

/// What the leader knows of one founder's copy.
#[derive(Clone, Debug)]
pub(super) struct Seat {
    pub(super) host: Host,
    /// The member on that node, if it has one. If the node does not answer, this is from the configuration.
    pub(super) member: Option<MemberId>,
    pub(super) is_in_step: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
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
) -> Step {
    if let [_, after] = &members.get_joint_config()[..] {
        let step = if after.contains(&me) {
            Step::SetVoters
        } else {
            Step::HandOver
        };
        return step(after.clone());
    }
    let seated = || seats.iter().filter_map(|seat| Some((seat.member?, seat)));
    let surplus = members
        .non_write_voter_ids()
        .filter(|learner| seated().all(|(id, _)| id != *learner));
    let surplus: BTreeSet<_> = surplus.collect();
    if !surplus.is_empty() {
        return Step::RemoveLearners(surplus);
    }
    if let Some((member, seat)) = seated().find(|(member, _)| members.get_node(member).is_none()) {
        return Step::AddLearner(member, seat.host.clone());
    }
    let voters: BTreeSet<_> = members.voter_ids().collect();
    let ready = seated().filter(|(member, seat)| seat.is_in_step || voters.contains(member));
    let (mut wanted, nodes): (BTreeSet<_>, BTreeSet<_>) =
        ready.map(|(member, seat)| (member, seat.host.node)).unzip();
    let is_complete = !seats.is_empty() && wanted.len() == seats.len();
    if !is_complete {
        // Until each founder is ready, only a copy that its own node has replaced loses its vote.
        let is_replaced =
            |voter| members.get_node(voter).is_some_and(|host| nodes.contains(&host.node));
        wanted.extend(voters.iter().filter(|voter| !is_replaced(voter)));
    }
    if !wanted.contains(&me) {
        if wanted.iter().any(|member| voters.contains(member) && is_in_step(*member)) {
            return Step::HandOver(wanted);
        }
        wanted.insert(me);
    }
    let has_majority =
        wanted.iter().filter(|member| is_in_step(**member)).count() > wanted.len() / 2;
    match wanted == voters {
        true if is_complete && wanted.len() == seats.len() => Step::Done,
        false if has_majority => Step::SetVoters(wanted),
        _ => Step::Wait,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// A member's node is the last digit of its id. The leader is 1.
    fn step(voters: &[u64], learners: &[u64], seats: &[(u64, Option<u64>)], down: &[u64]) -> Step {
        let host = |member: u64| Host { node: member % 10, addr: String::new() };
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
        assert!(matches!(step(&[1, 2, 3], &[], &seats, &[]), Step::AddLearner(4, _)));
        assert_eq!(step(&[1, 2, 3], &[4], &seats, &[4]), Step::Wait);
        assert_eq!(step(&[1, 2, 3], &[4], &seats, &[]), Step::SetVoters([1, 2, 4].into()));
        assert_eq!(step(&[1, 2, 4], &[], &seats, &[2]), Step::Done);
        let without_copy = [(1, Some(1)), (2, Some(2)), (4, None)];
        assert_eq!(step(&[1, 2, 3], &[], &without_copy, &[]), Step::Wait);
    }

    #[test]
    fn a_lost_copy_is_replaced_although_another_founder_has_none() {
        let seats = [(1, Some(1)), (2, Some(2)), (3, Some(13)), (4, None)];
        assert_eq!(step(&[1, 2, 3], &[13], &seats, &[3]), Step::SetVoters([1, 2, 13].into()));
    }

    #[test]
    fn no_change_leaves_the_group_without_a_majority() {
        let seats = [(1, Some(1)), (2, Some(2))];
        assert_eq!(step(&[1, 2, 3], &[], &seats, &[2]), Step::Wait);
        assert_eq!(step(&[1, 2, 3], &[], &[], &[]), Step::Wait);
    }

    #[test]
    fn a_leader_that_is_to_go_hands_over_to_a_voter() {
        assert_eq!(step(&[1], &[2], &[(2, Some(2))], &[]), Step::SetVoters([1, 2].into()));
        assert_eq!(step(&[1, 2], &[], &[(2, Some(2))], &[]), Step::HandOver([2].into()));
        assert_eq!(step(&[1, 2], &[], &[(2, Some(2))], &[2]), Step::Wait);
    }
}
