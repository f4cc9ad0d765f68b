//! Validates the Raft messages of other nodes. openraft assumes that its peers follow the protocol, and panics on
//! impossible messages.

use dchan_core::NodeId;
use openraft::{EntryPayload, raft::AppendEntriesRequest};

use super::{RecoveryNotice, Request, Response, SnapshotChunk};
use crate::types::{
    Entry, Epoch, LogId, StoredMembership, TypeConfig, Vote, wire::AppendEntriesResponse,
};

/// The exclusive upper bound of terms and log indexes, which ensures that openraft can increment them without overflow.
pub(crate) const TERM_AND_INDEX_LIMIT: u64 = 1 << 62;

/// The number of terms that a non-voter may skip at once, above half of [`TERM_AND_INDEX_LIMIT`].
const MAX_SKIPPED_TERMS: u64 = 1 << 16;

/// The result of a check. The error describes the violation.
type Validity = Result<(), &'static str>;

/// The role in which a node sends a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader,
    Candidate,
}

/// Returns the lowest term that a node in the term `own` refuses from a non-voter, which could otherwise exhaust all
/// terms with one message.
///
/// Every term up to half of [`TERM_AND_INDEX_LIMIT`] is accepted. Elections never get that far, so a node is never
/// refused for having been offline. Exhausting the remaining terms takes 2⁴⁵ messages.
pub(crate) fn term_limit_without_vote(own: u64) -> u64 {
    let after_skipping = own.saturating_add(MAX_SKIPPED_TERMS);
    after_skipping.clamp(TERM_AND_INDEX_LIMIT / 2, TERM_AND_INDEX_LIMIT)
}

/// Checks that a request of openraft on the node `from` is possible: its vote is the sender's, of a term less than
/// `term_limit`, and its log ids, entries and voters are consistent. Also checks the range of an epoch. All
/// other requests pass.
pub(crate) fn request(from: NodeId, request: &Request, term_limit: u64) -> Validity {
    match request {
        Request::Append(rpc) => check_append(from, rpc, term_limit),
        Request::Vote(rpc) | Request::PreVote(rpc) => {
            check_vote(&rpc.vote, from, Role::Candidate, term_limit)?;
            check_log_id(rpc.last_log_id.as_ref(), rpc.vote.leader_id.term)
        }
        Request::Snapshot(chunk) => check_snapshot(from, chunk, term_limit),
        Request::TransferLeader(rpc) => {
            check_vote(rpc.from_leader(), from, Role::Leader, term_limit)?;
            check_log_id(rpc.last_log_id(), rpc.from_leader().leader_id.term)
        }
        Request::Recovered(notice) => check_epoch(notice),
        _ => Ok(()),
    }
}

/// Checks the response to a Raft RPC: the term of its vote must be less than `term_limit`, and a log index less than
/// [`TERM_AND_INDEX_LIMIT`]. Also checks the range of an epoch. All other responses pass.
pub(crate) fn response(response: &Response, term_limit: u64) -> Validity {
    match response {
        Response::Append(AppendEntriesResponse::HigherVote(found)) => check_term(found, term_limit),
        Response::Vote(rpc) => {
            check_term(&rpc.vote, term_limit)?;
            check_log_id(rpc.last_log_id.as_ref(), TERM_AND_INDEX_LIMIT)
        }
        Response::SnapshotInstalled(rpc) => check_term(&rpc.vote, term_limit),
        Response::Recovered(notice) => check_epoch(notice),
        _ => Ok(()),
    }
}

/// Checks that an epoch leaves room for further recoveries.
fn check_epoch(notice: &RecoveryNotice) -> Validity {
    if notice.epoch > Epoch::MAX_ANNOUNCED {
        return Err("an epoch that is out of range");
    }
    Ok(())
}

/// Checks log entries or a heartbeat of the leader `from`: the entries must follow each other without a gap, and none
/// may be of a later term than the leader.
fn check_append(from: NodeId, rpc: &AppendEntriesRequest<TypeConfig>, term_limit: u64) -> Validity {
    check_vote(&rpc.vote, from, Role::Leader, term_limit)?;
    let term = rpc.vote.leader_id.term;
    check_log_id(rpc.prev_log_id.as_ref(), term)?;
    check_log_id(rpc.leader_commit.as_ref(), term)?;

    let mut last = rpc.prev_log_id;
    for entry in &rpc.entries {
        check_order(last.as_ref(), entry)?;
        check_log_id(Some(&entry.log_id), term)?;
        if let EntryPayload::Membership(members) = &entry.payload {
            check_membership(&StoredMembership::new(Some(entry.log_id), members.clone()))?;
        }
        last = Some(entry.log_id);
    }
    Ok(())
}

/// Checks that an entry has the next index after `last`, and no earlier term.
fn check_order(last: Option<&LogId>, entry: &Entry) -> Validity {
    let next = last.map_or(0, |last| last.index + 1);
    if entry.log_id.index != next {
        return Err("an entry that does not follow the last one");
    }
    if last.is_some_and(|last| entry.log_id.leader_id.term < last.leader_id.term) {
        return Err("an entry of an older term than the last one");
    }
    Ok(())
}

/// Checks the metadata of a snapshot of the leader `from`. [`SnapshotAssembly`](super::SnapshotAssembly) checks the
/// sizes.
fn check_snapshot(from: NodeId, chunk: &SnapshotChunk, term_limit: u64) -> Validity {
    let SnapshotChunk { vote, meta, .. } = chunk;
    check_vote(vote, from, Role::Leader, term_limit)?;
    if meta.last_log_id.is_none() {
        return Err("a snapshot of nothing");
    }

    let term = vote.leader_id.term;
    check_log_id(meta.last_log_id.as_ref(), term)?;
    check_log_id(meta.last_membership.log_id().as_ref(), term)?;
    check_membership(&meta.last_membership)
}

/// Checks that a vote belongs to its sender `from`, and fits the sender's role. In openraft, a vote is a term and a
/// candidate, and is *committed* once that candidate has won. So a leader's vote must be committed, and a candidate's
/// must not.
fn check_vote(vote: &Vote, from: NodeId, role: Role, term_limit: u64) -> Validity {
    check_term(vote, term_limit)?;
    if from.0 != vote.leader_id.voted_for {
        return Err("the vote of another node");
    }

    let must_be_committed = role == Role::Leader;
    if vote.committed != must_be_committed {
        return Err("a vote of the wrong kind");
    }
    Ok(())
}

/// Checks that the term of a vote is less than `limit`.
fn check_term(vote: &Vote, limit: u64) -> Validity {
    if vote.leader_id.term >= limit {
        return Err("a term that is out of range");
    }
    Ok(())
}

/// Checks that a node in this term can have an entry with this id: the entry's term is not later, and its index is less
/// than [`TERM_AND_INDEX_LIMIT`]. `None` passes.
fn check_log_id(id: Option<&LogId>, term: u64) -> Validity {
    let Some(id) = id else {
        return Ok(());
    };
    if id.index >= TERM_AND_INDEX_LIMIT {
        return Err("a log index that is out of range");
    }
    if id.leader_id.term > term {
        return Err("an entry of a later term");
    }
    Ok(())
}

/// Checks that there are voters, and that the address of each is known.
fn check_membership(members: &StoredMembership) -> Validity {
    // A joint configuration has two sets of voters, and any other configuration has one.
    let voter_sets = members.get_joint_config();
    if voter_sets.is_empty() || voter_sets.iter().any(|voters| voters.is_empty()) {
        return Err("a membership without voters");
    }

    let mut all_voters = voter_sets.iter().flatten();
    if all_voters.any(|voter| members.membership().get_node(voter).is_none()) {
        return Err("a voter without an address");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use openraft::vote::leader_id_std::CommittedLeaderId;

    use super::*;
    use crate::types::wire::VoteRequest;

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: CommittedLeaderId { term }, index }
    }

    fn leader(term: u64, node: u64) -> Vote {
        Vote::new_committed(term, node)
    }

    fn blank(log_id: LogId) -> Entry {
        Entry { log_id, payload: EntryPayload::Blank }
    }

    fn append(vote: Vote, prev: Option<LogId>, entries: Vec<Entry>) -> Request {
        let leader_commit = prev;
        Request::Append(AppendEntriesRequest { vote, prev_log_id: prev, entries, leader_commit })
    }

    #[test]
    fn requests_of_a_leader_are_valid() {
        let node = NodeId(1);
        let entries = vec![blank(id(1, 4)), blank(id(2, 5)), blank(id(2, 6))];
        assert_eq!(
            request(node, &append(leader(2, 1), Some(id(1, 3)), entries), TERM_AND_INDEX_LIMIT),
            Ok(())
        );
        assert_eq!(
            request(node, &append(leader(0, 1), None, vec![blank(id(0, 0))]), TERM_AND_INDEX_LIMIT),
            Ok(())
        );
        let rpc = VoteRequest::new(Vote::new(3, 1), Some(id(2, 6)));
        assert_eq!(request(node, &Request::Vote(rpc), TERM_AND_INDEX_LIMIT), Ok(()));
    }

    #[test]
    fn impossible_requests_are_refused() {
        let (node, prev) = (NodeId(1), Some(id(1, 3)));
        let one = |log_id| vec![blank(log_id)];
        let nobody = StoredMembership::default().membership().clone();
        let no_voters = Entry { log_id: id(1, 4), payload: EntryPayload::Membership(nobody) };
        let cases = [
            (append(leader(2, 9), prev, vec![]), "the vote of another node"),
            (append(Vote::new(2, 1), prev, vec![]), "a vote of the wrong kind"),
            (append(leader(u64::MAX, 1), prev, vec![]), "a term that is out of range"),
            (
                append(leader(2, 1), prev, one(id(2, 5))),
                "an entry that does not follow the last one",
            ),
            (
                append(leader(2, 1), None, one(id(2, 1))),
                "an entry that does not follow the last one",
            ),
            (
                append(leader(2, 1), prev, one(id(0, 4))),
                "an entry of an older term than the last one",
            ),
            (append(leader(2, 1), prev, one(id(3, 4))), "an entry of a later term"),
            (append(leader(0, 1), prev, vec![]), "an entry of a later term"),
            (
                append(leader(2, 1), Some(id(1, u64::MAX)), vec![]),
                "a log index that is out of range",
            ),
            (append(leader(2, 1), prev, vec![no_voters]), "a membership without voters"),
            (Request::Vote(VoteRequest::new(leader(2, 1), None)), "a vote of the wrong kind"),
        ];
        for (asked, why) in cases {
            assert_eq!(request(node, &asked, TERM_AND_INDEX_LIMIT), Err(why), "{asked:?}");
        }
        let forged = AppendEntriesResponse::HigherVote(Vote::new(u64::MAX, 2));
        let forged = Response::Append(forged);
        assert_eq!(response(&forged, TERM_AND_INDEX_LIMIT), Err("a term that is out of range"));
    }
}
