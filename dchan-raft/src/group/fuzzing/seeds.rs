//! Valid messages between members, from which a fuzzer starts.

use std::collections::BTreeMap;

use bytes::Bytes;
use openraft::{
    EntryPayload,
    raft::{AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest, VoteResponse},
};

use crate::{
    group::{
        disk::checkpoint::Header,
        network::messages::{
            Append, Bind, Condition, CopyState, Report, Request, Response, Rpc, Standing, encode,
        },
        store::transfer::Part,
        types::{Batch, Data, Entry, GroupId, Host, Membership, StoredMembership, Vote, log_id},
    },
    types::wire::{AppendEntriesResponse, VoteRequest},
};

const GROUP: GroupId = GroupId { epoch: 65_537, random: 0x1122_3344_5566_7788 };
const PAYLOAD: &[u8] = b"payload";

/// Returns the seed corpus: valid inputs, each with the name of its fuzz target.
pub fn group_seeds() -> Vec<(&'static str, Vec<u8>)> {
    let mut seeds = Vec::new();
    for request in requests() {
        seeds.push(("group_messages", encode(&request).expect("a request").into()));
    }
    for response in responses() {
        seeds.push(("group_messages", encode(&response).expect("a response").into()));
    }
    seeds
}

fn requests() -> Vec<Request> {
    let (vote, last) = (Vote::new_committed(2, 8), Some(log_id(1, 3)));
    let request =
        AppendEntriesRequest { vote, prev_log_id: last, entries: entries(), leader_commit: last };
    let part = |part| Rpc::Part { transfer: 6, number: 1, part };
    let rpcs = [
        Rpc::Begin,
        Rpc::Append(Append { time: 3000, needed_from: 2, may_refuse: true, request }),
        Rpc::Vote(VoteRequest {
            vote: Vote::new(3, 8),
            last_log_id: last,
            leadership_transfer: true,
        }),
        Rpc::PreVote(VoteRequest::new(Vote::new(3, 8), last)),
        Rpc::Transfer(TransferLeaderRequest::new(vote, 7, last)),
        Rpc::Reverted,
        Rpc::Offer { transfer: 6, vote, header: header(), size: 300 },
        part(Part::State(Bytes::from_static(b"state"))),
        part(Part::Blobs(vec![(4, 0xabcd, PAYLOAD.into())])),
        Rpc::Install { transfer: 6, parts: 2 },
        Rpc::Summary,
        Rpc::Diverged,
        Rpc::Lease { vote, millis: 200 },
    ];
    let mut requests = vec![
        Request::Survey,
        Request::Bind(Bind { ballot: 3, group: GROUP, votes: true, replaces: Some(GROUP) }),
        Request::Invite(GROUP),
        Request::Dismiss { group: GROUP, since: log_id(1, 2) },
    ];
    requests.extend(rpcs.map(|rpc| Request::Member { group: GROUP, member: 7, rpc }));
    requests
}

fn responses() -> Vec<Response> {
    let (vote, last) = (Vote::new_committed(2, 8), Some(log_id(1, 3)));
    let condition = Condition { free: 500, reserve: 400, is_leaving: true };
    let report = |standing, replica| {
        Response::Report(Report { standing, copy: replica, member: 7, fault: Some("why".into()) })
    };
    vec![
        Response::Refused("why".into()),
        Response::Done,
        report(Standing::Unread, CopyState::Unavailable),
        report(Standing::Free { epoch: 1, ballot: 3 }, CopyState::Absent),
        report(
            Standing::Founding { group: GROUP, is_blank: true, voters: vec![7, 8] },
            CopyState::Running,
        ),
        report(Standing::Known(GROUP), CopyState::Unusable),
        Response::Appended(AppendEntriesResponse::Success, condition),
        Response::Appended(AppendEntriesResponse::Conflict, condition),
        Response::Appended(AppendEntriesResponse::HigherVote(vote), condition),
        Response::Full(condition),
        Response::Voted(VoteResponse::new(vote, last, true)),
        Response::Transferred(Ok(())),
        Response::Transferred(Err(TransferLeaderError::VoteChanged {
            expected: vote,
            actual: vote,
        })),
        Response::Transferred(Err(TransferLeaderError::LogNotFlushed {
            expected: last,
            actual: None,
        })),
        Response::Installed(vote),
    ]
}

fn header() -> Header {
    let nodes =
        [7, 8, 9].map(|member| (member, Host { node: member + 10, addr: format!("n{member}:1") }));
    let members = Membership::new(vec![[7].into(), [7, 8].into()], BTreeMap::from(nodes))
        .expect("each voter has a host");
    let membership = StoredMembership::new(Some(log_id(1, 2)), members);
    Header {
        applied: Some(log_id(1, 3)),
        membership,
        time: 1000,
        is_established: true,
        next_blob: 5,
    }
}

fn entries() -> Vec<Entry> {
    let command = Bytes::from_static(b"command");
    let batch =
        Batch { time: 2000, command, payloads: vec![PAYLOAD.into(), PAYLOAD.into()].into() };
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Membership(header().membership.membership().clone()),
        EntryPayload::Normal(Data::Established),
        EntryPayload::Normal(Data::Batch(batch)),
    ];
    payloads
        .into_iter()
        .zip(4..)
        .map(|(payload, index)| Entry { log_id: log_id(2, index), payload })
        .collect()
}
