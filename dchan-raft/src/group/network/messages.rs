//! The requests between members and their responses. Each is the prefix, and then a value in postcard's encoding.

use bytes::Bytes;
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
        lineage::LogSummary,
        wire::{AppendEntriesResponse, VoteRequest},
    },
};

/// The node service for heartbeats and votes. Each service has its own lane, so these never wait behind payloads.
const CONTROL: u8 = 32;
const ENTRIES: u8 = 33;
const SNAPSHOTS: u8 = 34;
const STATUS: u8 = 35;
pub(crate) const SERVICES: [u8; 4] = [CONTROL, ENTRIES, SNAPSHOTS, STATUS];

/// The limit of a message, in bytes. These services take that much whatever the node's limit is.
const MAX_MESSAGE: usize = 4 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Asks for a [`Report`], as the next three do after their work.
    Survey,
    Bind(Bind),
    /// The leader asks a founder to keep a copy.
    Invite(GroupId),
    /// The leader tells a node that the committed configuration in the entry `since` does not need its copy.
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
    /// A group whose birth cannot be finished.
    pub(crate) replaces: Option<GroupId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Rpc {
    /// Tells a first voter that the group has begun, as every other request to it does too.
    Begin,
    Append(Append),
    Vote(VoteRequest<TypeConfig>),
    PreVote(VoteRequest<TypeConfig>),
    Transfer(TransferLeaderRequest<TypeConfig>),
    /// The member has lost entries that it has acknowledged.
    Reverted,
    /// Begins the transfer of a snapshot that needs `size` bytes.
    Offer {
        transfer: u64,
        vote: Vote,
        header: Header,
        size: u64,
    },
    /// The parts are numbered from 0.
    Part {
        transfer: u64,
        number: u64,
        part: Part,
    },
    Install {
        transfer: u64,
        parts: u64,
    },
    /// Asks for a [`LogSummary`]. Only a node that has announced the feature gets this request and the next.
    Summary,
    /// A leader with a majority lacks entries that the member must keep.
    Diverged,
}

/// Entries or a heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Append {
    /// The time of the group.
    pub(crate) time: u64,
    /// The first index that some member still needs.
    pub(crate) needed_from: u64,
    /// Whether a majority has room, so that a follower without room may refuse payloads.
    pub(crate) may_refuse: bool,
    pub(crate) request: AppendEntriesRequest<TypeConfig>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Refused(String),
    Done,
    Report(Report),
    Appended(AppendEntriesResponse<TypeConfig>, Condition),
    /// The disk has no room for the entries or the snapshot.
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
    /// The highest version of the state that it understands.
    pub(crate) version: u32,
    /// The free bytes on its disk.
    pub(crate) free: u64,
    /// The bytes that it needs to keep free.
    pub(crate) reserve: u64,
    /// Whether it should not lead, because its node is about to shut down or its reads hang.
    pub(crate) is_leaving: bool,
}

/// What a node knows of the group, and has of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The highest version of the state that it understands.
    pub(crate) version: u32,
    pub(crate) standing: Standing,
    pub(crate) copy: CopyState,
    /// The id of its running copy, or else of its next one.
    pub(crate) member: MemberId,
    pub(crate) fault: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Standing {
    /// The node has not read its directory.
    Unread,
    /// It knows no group in its epoch. `ballot` is that of its promise, or 0.
    Free {
        epoch: u32,
        ballot: u64,
    },
    /// It is a first voter, or damage has left open whether its group exists. It is blank until it has had an entry of
    /// a leader, and may not know the voters till then.
    Founding {
        group: GroupId,
        is_blank: bool,
        voters: Vec<MemberId>,
    },
    Known(GroupId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CopyState {
    Absent,
    Running,
    /// It can never be used again.
    Unusable,
    /// It may be used again later.
    Unavailable,
}

impl Request {
    /// Like [`encode`], into a buffer that need not grow.
    pub(crate) fn encode(&self) -> Result<Bytes, postcard::Error> {
        let Self::Member { rpc: Rpc::Append(append), .. } = self else {
            return encode(self);
        };
        let size = append.request.entries.iter().map(size_of_entry).sum();
        encode_into(self, Vec::with_capacity(capacity_for(size)))
    }

    pub(crate) fn service(&self) -> u8 {
        match self {
            Self::Member { rpc, .. } => match rpc {
                Rpc::Append(append) if !append.request.entries.is_empty() => ENTRIES,
                Rpc::Offer { .. } | Rpc::Part { .. } | Rpc::Install { .. } => SNAPSHOTS,
                _ => CONTROL,
            },
            _ => STATUS,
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

pub(crate) fn encode(message: &impl Serialize) -> Result<Bytes, postcard::Error> {
    encode_into(message, Vec::new())
}

fn encode_into(message: &impl Serialize, mut buffer: Vec<u8>) -> Result<Bytes, postcard::Error> {
    buffer.extend(PREFIX);
    postcard::to_io(message, buffer).map(Bytes::from)
}

/// Decodes untrusted bytes. Returns `None` for another format or another group's number.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    dchan_core::decode(bytes.strip_prefix(&PREFIX).filter(|_| bytes.len() <= MAX_MESSAGE)?)
}
