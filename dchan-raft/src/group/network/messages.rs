//! The requests between members and their responses. Each is the [`PREFIX`], and then a value in postcard's encoding.
//!
//! The *birth* of a group is its founding, which is decided by ballots (rule `raft-birth`). Its *first voters* are
//! those of its first configuration.

use bytes::Bytes;
use dchan_core::internal::NodeService;
use openraft::raft::{
    AppendEntriesRequest, TransferLeaderRequest, TransferLeaderResponse, VoteResponse,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    group::{
        disk::checkpoint::Header,
        store::transfer::Part,
        types::{GroupId, LogId, MemberId, PREFIX, TypeConfig, Vote, capacity_for, size_of_entry},
    },
    types::{
        CodecError, append_encoded,
        lineage::LogSummary,
        wire::{AppendEntriesResponse, VoteRequest},
    },
};

/// The services that take a [`Request`]. Each has its own lane, so heartbeats and votes never wait behind payloads.
pub(crate) const SERVICES: [NodeService; 4] = [
    NodeService::GroupControl,
    NodeService::GroupEntries,
    NodeService::GroupSnapshots,
    NodeService::GroupStatus,
];

/// The limit of a message, in bytes. These services take that much whatever the node's limit is.
const MAX_MESSAGE: usize = 4 << 20;

/// A request to a node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Only asks for a [`Report`]. `Bind`, `Invite` and `Dismiss` get a report too, once they are carried out.
    Survey,
    Bind(Bind),
    /// The leader asks a founder to keep a replica.
    Invite(GroupId),
    /// The leader tells a node that the committed configuration in the entry `since` does not need its replica.
    Dismiss {
        group: GroupId,
        since: LogId,
    },
    /// A request to one member. No other member on the same node may answer it.
    Member {
        group: GroupId,
        member: MemberId,
        rpc: Rpc,
    },
}

/// Asks a node for the promise to take part in no birth with a lower ballot.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Bind {
    pub(crate) ballot: u64,
    pub(crate) group: GroupId,
    /// Whether the node is to be a first voter.
    pub(crate) votes: bool,
    /// A group whose birth cannot be finished, and which the node is to give up for this one.
    pub(crate) replaces: Option<GroupId>,
}

/// A request to one member.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Rpc {
    /// Tells a first voter that the group has begun, so that it creates its replica. Any other request has that effect
    /// too.
    Begin,
    Append(Append),
    Vote(VoteRequest<TypeConfig>),
    PreVote(VoteRequest<TypeConfig>),
    /// The leader hands the leadership over.
    Transfer(TransferLeaderRequest<TypeConfig>),
    /// Tells the member that it has lost entries which it has acknowledged. Its replica then counts as damaged.
    Reverted,
    /// Begins the transfer of a snapshot that needs `size` bytes. `transfer` is a random id, which the parts repeat.
    Offer {
        transfer: u64,
        vote: Vote,
        header: Header,
        size: u64,
    },
    /// A part of the snapshot. The parts are numbered from 0.
    Part {
        transfer: u64,
        number: u64,
        part: Part,
    },
    /// Ends the transfer of a snapshot that had so many parts, and has it installed.
    Install {
        transfer: u64,
        parts: u64,
    },
    /// Asks for a [`LogSummary`].
    Summary,
    /// Tells the member that a leader with a majority lacks entries which the member must keep. Its replica then stops.
    Diverged,
    /// Announces that the leader with this vote relies on a lease of only so many milliseconds.
    Lease {
        vote: Vote,
        millis: u32,
    },
}

/// Entries or a heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Append {
    /// The time of the group, in microseconds. The follower sets its clock to it.
    pub(crate) time: u64,
    /// The first index that some member still needs, or `u64::MAX` for none. The follower tries to keep its log from
    /// there on.
    pub(crate) needed_from: u64,
    /// Whether a majority has space, so that a follower without space may refuse payloads.
    pub(crate) may_refuse: bool,
    pub(crate) request: AppendEntriesRequest<TypeConfig>,
}

/// The answer to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Refused(String),
    Done,
    Report(Report),
    Appended(AppendEntriesResponse<TypeConfig>, Condition),
    /// The disk has no space for the entries or the snapshot.
    Full(Condition),
    Voted(VoteResponse<TypeConfig>),
    Transferred(TransferLeaderResponse<TypeConfig>),
    /// The snapshot is installed, unless this vote is later than the leader's.
    Installed(Vote),
    Summary(LogSummary),
}

/// What a follower tells its leader with each answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Condition {
    /// The free bytes on its disk. A value near `u64::MAX` means that its system does not tell.
    pub(crate) free: u64,
    /// The bytes that it needs to keep free.
    pub(crate) reserve: u64,
    /// Whether it should not lead, because its node is about to shut down or its reads hang.
    pub(crate) is_leaving: bool,
}

/// What a node knows of the group, and has of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) standing: Standing,
    pub(crate) copy: CopyState,
    /// The id of its running replica, or else of its next one.
    pub(crate) member: MemberId,
    /// Why the node does not take part, and the remedy.
    pub(crate) fault: Option<String>,
}

/// What a node knows of the existence of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Standing {
    /// The node has not read its directory.
    Unread,
    /// The node knows no group in its epoch. `ballot` is that of its promise, or 0.
    Free { epoch: u32, ballot: u64 },
    /// The node is a first voter, or damage has left open whether its group exists. Its replica is blank until it has had
    /// an entry of a leader, and may not know the voters till then.
    Founding { group: GroupId, is_blank: bool, voters: Vec<MemberId> },
    /// The node knows that this group exists.
    Known(GroupId),
}

/// Whether a node has a replica, and can use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CopyState {
    Absent,
    Running,
    /// The replica can never be used again.
    Unusable,
    /// The replica does not run, but may be used again later.
    Unavailable,
}

impl Request {
    /// Like [`encode`], but entries go into a buffer that is large enough from the start.
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        let Self::Member { rpc: Rpc::Append(append), .. } = self else {
            return encode(self);
        };
        let size = append.request.entries.iter().map(size_of_entry).sum();
        encode_into(self, Vec::with_capacity(capacity_for(size)))
    }

    /// Returns the node service that carries this request.
    pub(crate) fn service(&self) -> NodeService {
        match self {
            Self::Member { rpc, .. } => match rpc {
                Rpc::Append(append) if !append.request.entries.is_empty() => {
                    NodeService::GroupEntries
                }
                Rpc::Offer { .. } | Rpc::Part { .. } | Rpc::Install { .. } => {
                    NodeService::GroupSnapshots
                }
                _ => NodeService::GroupControl,
            },
            _ => NodeService::GroupStatus,
        }
    }
}

impl Standing {
    pub(crate) fn group(&self) -> Option<GroupId> {
        match self {
            Self::Founding { group, .. } | Self::Known(group) => Some(*group),
            Self::Unread | Self::Free { .. } => None,
        }
    }
}

pub(crate) fn encode(message: &impl Serialize) -> Result<Bytes, CodecError> {
    encode_into(message, Vec::new())
}

fn encode_into(message: &impl Serialize, mut buffer: Vec<u8>) -> Result<Bytes, CodecError> {
    buffer.extend(PREFIX);
    append_encoded(message, &mut buffer)?;
    Ok(buffer.into())
}

/// Decodes untrusted bytes. Returns `None` if they are too long, begin with another `PREFIX`, or are not valid.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    if bytes.len() > MAX_MESSAGE {
        return None;
    }

    let value = bytes.strip_prefix(&PREFIX)?;
    dchan_core::decode(value)
}
