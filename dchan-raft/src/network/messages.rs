//! The requests and responses of the membership. They are encoded by position.

use bytes::Bytes;
use dchan_core::{Addr, Boot, ClusterId, Incarnation, NodeId, RequestError, Version};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::{ViewRequest, ViewUpdate};
use crate::types::{
    CodecError, Command, Epoch, InitialCluster, PastVoters, SnapshotMeta, TypeConfig, Vote, decode,
    encode,
    lineage::{LogSummary, ViewChecksum},
    wire::{AppendEntriesResponse, VoteRequest},
};

/// A request with the cluster of its sender.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// `None` if the sender belongs to no cluster yet.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) request: Request,
}

/// A request from one node to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Asks which cluster the node belongs to.
    Status,
    /// Asks for the node's [`Profile`].
    Profile,
    /// Asks for the [`Summary`] of the node's log.
    Summary,
    /// Asks a founder to accept this initial cluster.
    Bootstrap(InitialCluster),
    Append(AppendEntriesRequest<TypeConfig>),
    Vote(VoteRequest<TypeConfig>),
    PreVote(VoteRequest<TypeConfig>),
    Snapshot(SnapshotChunk),
    TransferLeader(TransferLeaderRequest<TypeConfig>),
    /// Asks the leader to log a command.
    Propose(Command),
    /// Asks the leader to replicate the log to the sender, at this address.
    Join {
        addr: Addr,
    },
    /// Renews the sender's lease with the leader.
    RenewLease(ProcessInstance),
    /// Asks the leader to stop replicating to the sender, unless the sender is a voter.
    Leave,
    /// Asks for the membership view, or for what has changed in it. Any node that runs Raft answers.
    View(ViewRequest),
    /// Pushes view changes to a watcher.
    ViewChanged(ViewUpdate),
    /// Asks a watcher to start Raft, because it is about to become a voter.
    RunRaft,
    /// Asks the leader to change the voters.
    ChangeVoters(VoterChange),
    /// Tells a node of the sender's epoch. The response has the node's own epoch.
    Recovered(RecoveryNotice),
    /// Asks a founder to renew the sender's lease with the leader, and to return the leader's response.
    ForwardLease,
    /// Renews the lease of another node with the leader. Only a voter may send this.
    RenewLeaseOf(NodeId),
}

/// The latest epoch that a node knows of, and the leader there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryNotice {
    pub(crate) epoch: Epoch,
    pub(crate) leader: Option<(NodeId, Addr)>,
}

/// What others need to know about a node before they rely on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Profile {
    /// Whether the node keeps its data when it restarts.
    pub(crate) is_durable: bool,
    /// Whether Raft runs on the node, with a log of the current epoch.
    pub(crate) can_vote: bool,
    /// The addresses that have had a vote, as far as the node knows them.
    pub(crate) past_voters: PastVoters,
    /// The addresses of the voters; empty until the node knows them.
    pub(crate) voters: Vec<Addr>,
}

/// A change of the voters, by their addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoterChange {
    pub(crate) added: Option<Addr>,
    pub(crate) removed: Option<Addr>,
    /// Whether the new voter may be a node without a data directory.
    pub(crate) allows_no_data_dir: bool,
}

/// Identifies a process of a node, as the membership view does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessInstance {
    pub(crate) boot: Boot,
    pub(crate) incarnation: Incarnation,
}

/// A part of a snapshot that the leader sends.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotChunk {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    /// The size of the whole snapshot, in bytes.
    pub(crate) total: u64,
    /// Where `data` begins in the snapshot.
    pub(crate) offset: u64,
    pub(crate) data: Bytes,
}

/// The response to a [`Request`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Status(ClusterStatus),
    /// To `Bootstrap`: the initial cluster that the founder has accepted, now or earlier.
    Accepted(InitialCluster),
    Append(AppendEntriesResponse<TypeConfig>),
    /// To `Vote` and `PreVote`.
    Vote(VoteResponse<TypeConfig>),
    /// To `Snapshot`: the chunk was added, and the next one is expected.
    NextChunk,
    /// To `Snapshot`: the snapshot is complete and installed.
    SnapshotInstalled(SnapshotResponse<TypeConfig>),
    TransferLeader(TransferLeaderResponse<TypeConfig>),
    /// To `Propose`: the view has this version once the command is applied.
    Committed(Version),
    /// To `RenewLease`.
    Lease(LeaseStatus),
    /// To `Join`, `Leave`, `RunRaft` and a change of the voters: it is done. To `ViewChanged`: the sender is not the
    /// node's source, and must end the subscription.
    Done,
    /// This node does not lead, or has lost its quorum. It may know the leader.
    NotLeader(Option<(NodeId, Addr)>),
    /// The outcome is not known yet: the sender should repeat the request.
    Retry,
    Refused(String),
    /// To `View`.
    View(ViewUpdate),
    /// To `ViewChanged`: the version that the node has now.
    Watching(Version),
    Profile(Profile),
    /// To `Recovered`, and to a Raft RPC from a log of an earlier epoch.
    Recovered(RecoveryNotice),
    Summary(Summary),
}

/// What a node tells of its log, so that another node can compare the two logs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) log: LogSummary,
    /// Whether the node leads with a majority, and has committed an entry of its term.
    pub(crate) leads: bool,
    /// Only a node that `leads` sends this.
    pub(crate) view: Option<ViewChecksum>,
}

/// Whether a node belongs to a cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum ClusterStatus {
    /// The founders are those of the node's settings; empty if the node is not one of them.
    NotJoined { founders: Vec<Addr> },
    /// A founder also sends the initial cluster that it accepted.
    Joined { cluster: ClusterId, initial: Option<InitialCluster> },
}

/// What the leader knows of a node that renews its lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseStatus {
    /// The version of the leader's view.
    pub(crate) version: Version,
    /// The node's process in that view.
    pub(crate) registered: Option<ProcessInstance>,
    /// The address at which the leader replicates to the node.
    pub(crate) replication_addr: Option<String>,
}

/// Why a request has no useful response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("cannot be encoded or decoded")]
    Codec(#[from] CodecError),
    #[error("the response does not fit the request")]
    Unexpected,
    #[error("no leader is known")]
    NoLeader,
    #[error("the address of the node is not known")]
    UnknownAddr,
    #[error("the cluster was recovered, and this node has an older log")]
    Fenced,
    #[error("refused: {0}")]
    Refused(String),
}

impl Envelope {
    /// Encodes the request for [`Requests::ask`](dchan_core::Requests::ask), which carries it as opaque bytes.
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        encode(self)
    }

    /// Decodes untrusted bytes. It is an error if some of them are left over.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        decode(bytes)
    }
}

impl Request {
    /// Whether openraft sends this request. A share of the concurrent requests is reserved for these.
    pub(crate) fn is_raft_rpc(&self) -> bool {
        matches!(
            self,
            Request::Append(_)
                | Request::Vote(_)
                | Request::PreVote(_)
                | Request::Snapshot(_)
                | Request::TransferLeader(_)
        )
    }

    /// Whether this request serves to find or form a cluster, so that its sender may belong to none or to another one.
    pub(crate) fn precedes_membership(&self) -> bool {
        matches!(
            self,
            Request::Status | Request::Profile | Request::Summary | Request::Bootstrap(_)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_or_extended_request_is_not_decoded() {
        let request = Request::Join { addr: "127.0.0.1:1".parse().unwrap() };
        let bytes = Envelope { cluster: Some(ClusterId(7)), request }.encode().unwrap();
        assert!(Envelope::decode(&bytes).is_ok());
        for end in 0..bytes.len() {
            assert!(Envelope::decode(&bytes[..end]).is_err());
        }
        let longer = [&bytes[..], b"x"].concat();
        assert!(Envelope::decode(&longer).is_err());
    }
}
