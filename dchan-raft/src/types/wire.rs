//! The Raft messages that say less than openraft's types, so that a receiver has less to validate.

use openraft::{
    RaftTypeConfig,
    alias::{LogIdOf, VoteOf},
    raft::{self, AppendError, AppendResult},
    vote::{RaftLeaderId, RaftTerm, RaftVote},
};
use serde::{Deserialize, Serialize};

/// A request for a vote or a pre-vote.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct VoteRequest<C: RaftTypeConfig> {
    pub(crate) vote: VoteOf<C>,
    pub(crate) last_log_id: Option<LogIdOf<C>>,
    /// Whether the leader of the term before has asked for this election, so that its lease does not prevent it.
    pub(crate) leadership_transfer: bool,
}

impl<C: RaftTypeConfig> VoteRequest<C> {
    /// A request in an ordinary election.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn new(vote: VoteOf<C>, last_log_id: Option<LogIdOf<C>>) -> Self {
        Self { vote, last_log_id, leadership_transfer: false }
    }

    /// Converts the request for a voter whose vote is `own`.
    ///
    /// openraft wants the vote of the leader that has asked for a transfer, but the wire has only a flag. A successor
    /// stands in the next term, and a term has one leader. So if the voter's own leader has led the term before the
    /// candidate's, that leader is the one that has asked.
    pub(crate) fn for_openraft(self, own: VoteOf<C>) -> raft::VoteRequest<C> {
        let is_next_term = own.leader_id().term().next() == self.vote.leader_id().term();
        let has_own_leader_asked = self.leadership_transfer && own.is_committed() && is_next_term;

        raft::VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: has_own_leader_asked.then_some(own),
        }
    }
}

impl<C: RaftTypeConfig> From<raft::VoteRequest<C>> for VoteRequest<C> {
    fn from(request: raft::VoteRequest<C>) -> Self {
        let raft::VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, leadership_transfer: leadership_transfer_from.is_some() }
    }
}

/// The response to entries or a heartbeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum AppendEntriesResponse<C: RaftTypeConfig> {
    Success,
    /// The follower lacks the entry before those of the request.
    Conflict,
    HigherVote(VoteOf<C>),
}

impl<C: RaftTypeConfig> AppendEntriesResponse<C> {
    /// Converts the response to a request with the entries after `prev` up to `last`. Returns `None` if it cannot
    /// belong to that request.
    pub(crate) fn for_openraft(
        self,
        prev: Option<LogIdOf<C>>,
        last: Option<LogIdOf<C>>,
    ) -> Option<AppendResult<C>> {
        match self {
            Self::Success => Some(Ok(last)),
            Self::Conflict => {
                // A request that begins at the start of the log has no previous entry that the follower could lack.
                let log_id = prev?;
                Some(Err(AppendError::Conflict { log_id, hint: None }))
            }
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote))),
        }
    }
}

impl<C: RaftTypeConfig> From<AppendResult<C>> for AppendEntriesResponse<C> {
    fn from(result: AppendResult<C>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{TypeConfig, Vote};

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_leader_that_has_asked_for_it() {
        let authority = |leadership_transfer, own| {
            let vote = Vote::new(5, 2);
            let request =
                VoteRequest::<TypeConfig> { vote, last_log_id: None, leadership_transfer };
            request.for_openraft(own).leadership_transfer_from
        };
        let leader = Vote::new_committed(4, 1);
        assert_eq!(authority(true, leader), Some(leader));
        assert_eq!(authority(false, leader), None);
        for other in [Vote::new(4, 1), Vote::new_committed(3, 1), Vote::new_committed(5, 3)] {
            assert_eq!(authority(true, other), None, "{other}");
        }
    }
}
