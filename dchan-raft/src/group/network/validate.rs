//! Validates the Raft messages of other members. openraft assumes that its peers follow the protocol, and panics on
//! impossible messages.
//!
//! In openraft, a *vote* is a term together with a candidate, and it is *committed* once that candidate has won. Each
//! of its requests carries the vote of the sender.

use openraft::{EntryPayload, LogIdOptionExt, raft::AppendEntriesRequest};

use super::messages::Rpc;
use crate::group::{
    disk::checkpoint::Header,
    types::{LogId, MemberId, Membership, TypeConfig, Vote, batch_of},
};

/// The exclusive limit of log indexes, blob numbers and times, so that they can grow without overflow.
const NUMBER_LIMIT: u64 = 1 << 62;

/// The exclusive limit of terms, which are the lower half of fencing tokens.
const TERM_LIMIT: u64 = 1 << 31;

/// The number of terms that a member can be behind. With pre-votes, only successful elections use up terms.
const MAX_SKIPPED_TERMS: u64 = 1 << 24;

/// The most voters and learners together.
const MAX_MEMBERS: usize = 256;

/// The violation in the requests of a leader whose majority has lost committed entries. Leaders compare the
/// logs first, so this is the last guard. Unlike any other violation, it makes the receiver stop its replica, so that
/// those entries are kept.
pub(crate) const CONTRADICTION: &str = "an entry that contradicts a committed one";

/// The result of a check. The error describes the violation.
pub(crate) type Validity = Result<(), &'static str>;

/// What a member knows of itself, against which the messages of others are checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalState {
    pub(crate) member: MemberId,
    pub(crate) term: u64,
    pub(crate) committed: Option<LogId>,
}

/// The role in which a member sends a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sender {
    Candidate,
    Leader,
}

impl LocalState {
    /// Checks that a request of another member is possible.
    pub(crate) fn check(&self, rpc: &Rpc) -> Validity {
        match rpc {
            Rpc::Append(append) => {
                check_number(append.time)?;
                self.check_append(&append.request)
            }
            Rpc::Vote(request) | Rpc::PreVote(request) => {
                self.check_sender(&request.vote, Sender::Candidate)?;
                check_log_id(request.last_log_id, &request.vote)
            }
            Rpc::Transfer(request) => {
                self.check_sender(request.from_leader(), Sender::Leader)?;
                check_log_id(request.last_log_id().copied(), request.from_leader())
            }
            Rpc::Offer { vote, header, .. } => self.check_snapshot(vote, header),
            Rpc::Lease { vote, .. } => self.check_sender(vote, Sender::Leader),
            Rpc::Begin
            | Rpc::Reverted
            | Rpc::Part { .. }
            | Rpc::Install { .. }
            | Rpc::Summary
            | Rpc::Diverged => Ok(()),
        }
    }

    /// Checks that the leader with this vote can have a snapshot with this header.
    pub(crate) fn check_snapshot(&self, vote: &Vote, header: &Header) -> Validity {
        self.check_sender(vote, Sender::Leader)?;

        let last = header.applied.ok_or("a snapshot of nothing")?;
        check_log_id(Some(last), vote)?;
        self.check_against_committed(last, vote)?;
        check_number(header.time.max(header.next_blob))?;

        let configured_at =
            header.membership.log_id().ok_or("a snapshot without a configuration")?;
        if configured_at > last || !share_a_log(configured_at, last) {
            return Err("a configuration after the end of its snapshot");
        }
        check_membership(header.membership.membership())
    }

    /// Checks that the entries follow each other without a gap, and that none is of a later term than the leader.
    fn check_append(&self, request: &AppendEntriesRequest<TypeConfig>) -> Validity {
        let vote = &request.vote;
        self.check_sender(vote, Sender::Leader)?;
        check_log_id(request.prev_log_id, vote)?;
        check_log_id(request.leader_commit, vote)?;

        let mut last = request.prev_log_id;
        for entry in &request.entries {
            if entry.log_id.index != last.next_index() || Some(entry.log_id) < last {
                return Err("an entry that does not follow the last one");
            }
            last = Some(entry.log_id);
            check_log_id(last, vote)?;
            check_number(batch_of(entry).map_or(0, |batch| batch.time))?;
            if let EntryPayload::Membership(members) = &entry.payload {
                check_membership(members)?;
            }
        }

        // Each id in the request is from the leader's log. So it must fit both to what the leader has committed, and to
        // what this member has.
        let entries = request.entries.iter().map(|entry| entry.log_id);
        for id in request.prev_log_id.into_iter().chain(entries).chain(request.leader_commit) {
            if request.leader_commit.is_some_and(|committed| !share_a_log(id, committed)) {
                return Err("a commit index that contradicts the entries");
            }
            self.check_against_committed(id, vote)?;
        }
        Ok(())
    }

    /// Checks an id from the log of a leader, which must have all committed entries. A leader of an earlier term need
    /// not have them, and is left to openraft to reject.
    fn check_against_committed(&self, id: LogId, vote: &Vote) -> Validity {
        let contradicts = self.committed.is_some_and(|committed| !share_a_log(id, committed));
        let is_current = vote.leader_id.term >= self.term;
        if contradicts && is_current {
            Err(CONTRADICTION)
        } else {
            Ok(())
        }
    }

    /// Checks the vote of a request. A leader's vote must be committed, and a candidate's must not.
    fn check_sender(&self, vote: &Vote, sender: Sender) -> Validity {
        self.check_term(vote)?;
        if vote.leader_id.voted_for == self.member {
            return Err("a vote for its receiver");
        }

        let is_leader = sender == Sender::Leader;
        if vote.committed != is_leader {
            return Err("a vote of the wrong kind");
        }
        Ok(())
    }

    /// Checks the term of a vote in a request or in a response.
    pub(crate) fn check_term(&self, vote: &Vote) -> Validity {
        let limit = TERM_LIMIT.min(self.term + MAX_SKIPPED_TERMS);
        if vote.leader_id.term >= limit {
            Err("a term that is out of range")
        } else {
            Ok(())
        }
    }
}

/// Returns whether two ids can be in one log, in which later entries never have earlier terms.
fn share_a_log(one: LogId, other: LogId) -> bool {
    // Ids are ordered by their terms first. Within one log, that gives the same order as their indexes.
    one.index.cmp(&other.index) == one.cmp(&other)
}

/// Checks that a member with this vote can have an entry with this id.
pub(crate) fn check_log_id(id: Option<LogId>, vote: &Vote) -> Validity {
    let Some(id) = id else {
        return Ok(());
    };
    check_number(id.index)?;
    if id.leader_id.term > vote.leader_id.term {
        Err("an entry of a later term")
    } else {
        Ok(())
    }
}

fn check_number(number: u64) -> Validity {
    if number >= NUMBER_LIMIT {
        Err("a number that is out of range")
    } else {
        Ok(())
    }
}

fn check_membership(members: &Membership) -> Validity {
    // There are two sets of voters during a change, and one otherwise.
    let configs = members.get_joint_config();
    if !(1..=2).contains(&configs.len()) || configs.iter().any(|voters| voters.is_empty()) {
        return Err("a configuration without voters");
    }
    if members.nodes().count() > MAX_MEMBERS {
        return Err("a configuration with too many members");
    }
    if configs.iter().flatten().any(|voter| members.get_node(voter).is_none()) {
        return Err("a voter without a node");
    }
    Ok(())
}
