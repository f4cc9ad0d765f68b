//! Corrects the vote in another member's answer, before openraft adopts that vote (rule `raft-divergence`).
//!
//! After founders were started from older files, a member can answer with a vote that Raft holds to be impossible. If
//! openraft adopted it, openraft would lead a term that it has not won, or would ask the same follower for ever. So it
//! gets a vote for the answering member instead. The only effect of that vote is that this member's next election is
//! for a later term.
//!
//! In openraft, a *vote* is a term and the member that was voted for in it. It is *committed* once that member has won.

use super::Vote;

/// Returns the vote to adopt when the member `from` has `answered` a request that carried the vote `own`.
pub(crate) fn of_voter(own: &Vote, answered: Vote, from: u64) -> Vote {
    // A vote for this member in a later term than its own stems from an election that this member has forgotten.
    let is_forgotten = answered.leader_id.voted_for == own.leader_id.voted_for
        && answered.leader_id.term > own.leader_id.term;
    if is_forgotten {
        Vote::new(answered.leader_id.term, from)
    } else {
        answered
    }
}

/// Returns the vote to adopt when the follower `from` has rejected the leader with the vote `own`. The result always
/// has a later term than `own`, so the leader steps down.
pub(crate) fn of_rejection(own: &Vote, answered: Vote, from: u64) -> Vote {
    if answered.leader_id.term > own.leader_id.term {
        of_voter(own, answered, from)
    } else {
        // The follower knows another leader of this term.
        Vote::new(own.leader_id.term + 1, from)
    }
}

/// Returns the vote with which the member `me` rejects `leader`, if its `stored` vote says that another member has won
/// the same term. openraft must not get the requests of such a second leader.
pub(crate) fn for_second_leader(stored: Option<Vote>, leader: &Vote, me: u64) -> Option<Vote> {
    // Only a committed vote says that its candidate has won.
    let winner = stored.filter(|stored| stored.committed)?.leader_id;

    let is_second_leader =
        winner.term == leader.leader_id.term && winner.voted_for != leader.leader_id.voted_for;
    if !is_second_leader {
        return None;
    }
    Some(Vote::new(winner.term + 1, me))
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
