//! Corrects the vote in an answer, before openraft adopts it.
//!
//! After founders were started from older files, another one can have a vote that Raft holds to be impossible. openraft
//! would lead a term that it has not won, or ask the same follower for ever. It gets a vote for the answering member
//! instead, which has only the effect that its next election is for a later term.

use super::Vote;

/// Returns the vote of the member `from`, which has answered a request with the vote `own`.
pub(crate) fn of_voter(own: &Vote, answered: Vote, from: u64) -> Vote {
    let is_forgotten = answered.leader_id.voted_for == own.leader_id.voted_for
        && answered.leader_id.term > own.leader_id.term;
    if is_forgotten {
        Vote::new(answered.leader_id.term, from)
    } else {
        answered
    }
}

/// Returns the vote for which the follower `from` has rejected the leader with the vote `own`. It has a later term.
pub(crate) fn of_rejection(own: &Vote, answered: Vote, from: u64) -> Vote {
    if answered.leader_id.term > own.leader_id.term {
        of_voter(own, answered, from)
    } else {
        // The follower knows another leader of this term.
        Vote::new(own.leader_id.term + 1, from)
    }
}

/// Returns the vote with which the member `me` rejects a leader, if it has stored that another one has won the same
/// term. openraft must not get that leader's requests.
pub(crate) fn for_second_leader(stored: Option<Vote>, leader: &Vote, me: u64) -> Option<Vote> {
    let first = stored.filter(|stored| stored.committed)?.leader_id;
    let is_second =
        first.term == leader.leader_id.term && first.voted_for != leader.leader_id.voted_for;
    is_second.then(|| Vote::new(first.term + 1, me))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_leader_always_steps_down() {
        let own = Vote::new_committed(2, 1);
        for (answered, adopted) in [
            (Vote::new_committed(5, 2), Vote::new_committed(5, 2)),
            (Vote::new_committed(5, 1), Vote::new(5, 3)),
            (Vote::new(5, 1), Vote::new(5, 3)),
            (Vote::new_committed(2, 2), Vote::new(3, 3)),
        ] {
            assert_eq!(of_rejection(&own, answered, 3), adopted);
        }
    }
}
