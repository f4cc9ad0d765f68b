use bytes::Bytes;
use dchan_core::{
    Addr, Boot, Change, Incarnation, Namespace, NodeEntry, NodeId, ReceiverId, Version,
};
use openraft::{
    EntryPayload, Membership,
    raft::{AppendEntriesRequest, TransferLeaderRequest, VoteResponse},
    vote::leader_id_std::CommittedLeaderId,
};

use super::CLUSTER;
use crate::{
    network::{
        ClusterStatus, Envelope, LeaseStatus, ProcessInstance, RecoveryNotice, Request, Response,
        SnapshotChunk, ViewPart, ViewRequest, ViewUpdate, VoterChange,
    },
    storage::ReplicatedState,
    telemetry::Telemetry,
    types::{
        Command, CommandId, Entry, Epoch, InitialCluster, LogId, SnapshotMeta, StoredMembership,
        Vote, encode,
        wire::{AppendEntriesResponse, VoteRequest},
    },
};

/// Returns the seed corpus: valid inputs, each with the name of its fuzz target.
pub fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let payload = |kind: u8, bytes: &[u8]| ("raft_payloads", [&[kind], bytes].concat());
    let mut seeds = Vec::new();
    for request in requests() {
        let envelope = Envelope { cluster: Some(CLUSTER), request };
        seeds.push(payload(0, &envelope.encode().expect("a request")));
    }
    for response in responses() {
        seeds.push(payload(1, &encode(&response).expect("a response")));
    }
    seeds.push(payload(2, &[6, 1, 40, 0, 0, 20, 0, 0, 20]));
    seeds.push(payload(3, &snapshot()));
    let node = [0, 0, 1, 0, 0, 0, 0, 0];
    let receiver = [1, 0, 1, 0, 0, 0, 0, 0];
    let removal = [3, 0, 1, 0, 0, 0, 0, 0];
    for (count, parts) in [(1, [node, receiver].concat()), (2, [node, receiver, removal].concat())]
    {
        seeds.push(("view_changes", [&[count], &parts[..], &[0, 0, 0]].concat()));
    }
    seeds
}

/// A valid request of each kind, except those that have the same content as another.
fn requests() -> [Request; 16] {
    let (vote, member) = (Vote::new_committed(3, 1), Membership::from(initial_cluster().voters()));
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(command()),
        EntryPayload::Membership(member.clone()),
    ];
    let entries = (4..)
        .zip(payloads)
        .map(|(index, payload)| Entry { log_id: log_id(index), payload });
    let append = AppendEntriesRequest {
        vote,
        prev_log_id: Some(log_id(3)),
        entries: entries.collect(),
        leader_commit: Some(log_id(3)),
    };
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(4)),
        last_membership: StoredMembership::new(Some(log_id(1)), member),
    };
    [
        Request::Status,
        Request::Profile,
        Request::Summary,
        Request::Bootstrap(initial_cluster()),
        Request::Append(append),
        Request::Vote(VoteRequest::new(Vote::new(4, 1), Some(log_id(4)))),
        Request::Snapshot(SnapshotChunk { vote, meta, total: 900, offset: 0, data: snapshot() }),
        Request::TransferLeader(TransferLeaderRequest::new(vote, 2, Some(log_id(4)))),
        Request::Propose(command()),
        Request::Join { addr: addr() },
        Request::RenewLease(INSTANCE),
        Request::Leave,
        Request::View(ViewRequest {
            since: Some(Version(1)),
            until: Version(2),
            part: Some((Version(1), 9)),
            follows: true,
        }),
        Request::ViewChanged(update()),
        Request::ChangeVoters(VoterChange {
            added: Some(addr()),
            removed: None,
            allows_no_data_dir: true,
        }),
        Request::Recovered(RecoveryNotice {
            epoch: Epoch::default().next(NodeId(1)),
            leader: Some((NodeId(1), addr())),
        }),
    ]
}

/// An update with the whole view after [`command`], and the same changes once more.
fn update() -> ViewUpdate {
    let changes = command().changes;
    let total = changes.len() as u64;
    ViewUpdate {
        leader: Some(NodeId(1)),
        term: 2,
        voters: vec![(NodeId(1), addr())],
        whole: Some(ViewPart { total, offset: 0, data: changes.clone() }),
        after: Version(7),
        changes: vec![changes],
    }
}

/// Valid responses of different kinds.
fn responses() -> [Response; 9] {
    let (version, registered) = (Version(2), Some(INSTANCE));
    [
        Response::Status(ClusterStatus::NotJoined { founders: vec![addr()] }),
        Response::Accepted(initial_cluster()),
        Response::Append(AppendEntriesResponse::HigherVote(Vote::new(4, 1))),
        Response::Vote(VoteResponse::new(Vote::new_committed(3, 1), Some(log_id(4)), true)),
        Response::Lease(LeaseStatus { version, registered, replication_addr: None }),
        Response::NotLeader(Some((NodeId(1), addr()))),
        Response::Refused("no".into()),
        Response::Status(ClusterStatus::Joined { cluster: CLUSTER, initial: None }),
        Response::View(update()),
    ]
}

const INSTANCE: ProcessInstance = ProcessInstance { boot: Boot(1), incarnation: Incarnation(1) };

/// The address of node 1, the only node in the seeds.
fn addr() -> Addr {
    "127.0.0.1:7001".parse().expect("an address")
}

/// The id of the log entry with this index, in term 2.
fn log_id(index: u64) -> LogId {
    LogId { leader_id: CommittedLeaderId { term: 2 }, index }
}

/// An initial cluster whose only founder is node 1.
fn initial_cluster() -> InitialCluster {
    InitialCluster { cluster: CLUSTER, founders: [(addr(), NodeId(1))].into() }
}

/// A command that adds node 1 and one receiver to the view.
fn command() -> Command {
    let entry = NodeEntry {
        addr: addr(),
        boot: Boot(1),
        incarnation: Incarnation(1),
        tags: [("rack".to_owned(), "a".to_owned())].into_iter().collect(),
    };
    let namespace = Namespace::new("orders").expect("a name");
    let receiver = ReceiverId { boot: Boot(1), counter: 1 };
    let changes = [
        Change::Node { id: NodeId(1), entry },
        Change::Receiver { namespace, id: receiver, node: NodeId(1) },
    ];
    let id = CommandId { node: NodeId(1), boot: Boot(1), first_incarnation: 1, sequence: 1 };
    Command::new(id, &changes).expect("changes")
}

/// The content of a snapshot that is made after [`command`] was applied.
fn snapshot() -> Bytes {
    let mut state = ReplicatedState::new(CLUSTER);
    state.apply(&command(), &Telemetry::default());
    encode(&state).expect("a state")
}
