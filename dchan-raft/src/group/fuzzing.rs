//! The entry point for fuzzing the messages between members.

mod seeds;

use openraft::{EntryPayload, LogIdOptionExt, raft::AppendEntriesRequest};
use serde::{Serialize, de::DeserializeOwned};

pub use self::seeds::group_seeds;
use super::{
    network::{
        messages::{Request, Response, Rpc, decode, encode},
        validate::{LocalState, check_log_id},
    },
    types::{Membership, TypeConfig, Vote, log_id},
};
use crate::types::{answered_vote, lineage::LogSummary};

/// Decodes arbitrary bytes as a request and as a response of a member. Panics if one passes the validation although it
/// violates what openraft relies on.
pub fn group_messages(data: &[u8]) {
    let local = LocalState { member: 7, term: 2, committed: Some(log_id(1, 2)) };
    if let Some(Request::Member { rpc, .. }) = round_trip(data)
        && local.check(&rpc).is_ok()
    {
        check_rpc(&local, &rpc);
    }
    if let Some(Response::Voted(response)) = round_trip(data)
        && local.check_term(&response.vote).is_ok()
        && check_log_id(response.last_log_id, &response.vote).is_ok()
    {
        let asked = Vote::new(local.term, local.member);
        let leader = answered_vote::of_voter(&asked, response.vote, 8).leader_id;
        assert!(leader.voted_for != local.member || leader.term <= local.term);
        assert!(response.last_log_id.is_none_or(|last| last.leader_id.term <= leader.term));
    }
    if let Some(Response::Summary(summary)) = round_trip(data) {
        check_summary(summary);
    }
}

/// Decodes a message, and checks that it stays the same when it is encoded and decoded again.
fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let message = decode::<T>(bytes)?;
    let again = encode(&message).expect("what was decoded");
    let same = decode::<T>(&again).expect("what was encoded");
    assert_eq!(encode(&same).expect("what was decoded"), again);
    Some(message)
}

/// Any summary can be compared, and a sound lineage stays sound when it is continued.
fn check_summary(summary: LogSummary) {
    let _any_verdict = summary.covers(&summary);
    let mut lineage = summary.lineage;
    let Some(last) = lineage.last().filter(|last| last.index < u64::MAX - 1) else {
        return;
    };
    if lineage.is_sound(Some(last)) {
        let next = log_id(last.leader_id.term, last.index + 1);
        lineage.push(next, || Ok(())).expect("nothing is read");
        assert!(lineage.is_sound(Some(next)));
    }
}

fn check_rpc(local: &LocalState, rpc: &Rpc) {
    match rpc {
        Rpc::Append(append) => check_append(local, &append.request),
        Rpc::Vote(request) | Rpc::PreVote(request) => check_sender(local, &request.vote, false),
        Rpc::Transfer(request) => check_sender(local, request.from_leader(), true),
        Rpc::Offer { vote, header, .. } => {
            check_sender(local, vote, true);
            assert!(header.applied.is_some() && *header.membership.log_id() <= header.applied);
            check_members(header.membership.membership());
        }
        Rpc::Lease { vote, .. } => check_sender(local, vote, true),
        Rpc::Begin
        | Rpc::Reverted
        | Rpc::Part { .. }
        | Rpc::Install { .. }
        | Rpc::Summary
        | Rpc::Diverged => {}
    }
}

fn check_append(local: &LocalState, request: &AppendEntriesRequest<TypeConfig>) {
    check_sender(local, &request.vote, true);
    let (mut last, term) = (request.prev_log_id, request.vote.leader_id.term);
    for entry in &request.entries {
        let id = entry.log_id;
        assert!(id.index == last.next_index() && Some(id) > last && id.leader_id.term <= term);
        let replaced = local.committed.filter(|committed| committed.index == id.index);
        assert!(term < local.term || replaced.is_none_or(|committed| committed == id));
        if let EntryPayload::Membership(members) = &entry.payload {
            check_members(members);
        }
        last = Some(id);
    }
}

/// Checks the vote of a request, whose term must fit into half of a fencing token.
fn check_sender(local: &LocalState, vote: &Vote, is_leader: bool) {
    assert!(vote.committed == is_leader && vote.leader_id.voted_for != local.member);
    assert!(u32::try_from(vote.leader_id.term).is_ok());
}

fn check_members(members: &Membership) {
    assert!(members.voter_ids().next().is_some());
    assert!(members.voter_ids().all(|voter| members.get_node(&voter).is_some()));
}
