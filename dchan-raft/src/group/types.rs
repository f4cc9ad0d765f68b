//! The types that openraft is configured with for the group, and the content of its log.

use std::{any::Any, fmt, ops::Deref, sync::Arc};

use bytes::Bytes;
use dchan_core::{NodeId, View};
use openraft::{alias, impls::leader_id_std};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, Serializer};

use crate::types::runtime::Runtime;

/// The tag of each node that has a replica of the group, as a voter or as a learner.
pub const MEMBER_TAG: &str = "dchan.replica";

/// The limit for the command and the payloads of one entry together, in bytes.
pub const MAX_ENTRY: usize = 2 << 20;

/// The first bytes of each message and of the files that describe a replica: the version of the format, and the number
/// of the group among those of its cluster.
pub(crate) const PREFIX: [u8; 2] = [1, 0];

/// The approximate size of an entry's record without its batch, in bytes.
const RECORD_OVERHEAD: usize = 24;

openraft::declare_raft_types!(
    /// The type parameters of openraft. Its node ids are the ids of members.
    pub(crate) TypeConfig:
        D = Data,
        R = Output,
        NodeId = MemberId,
        Node = Host,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

/// The id of one replica. It is random, and is lost together with the replica's vote and log.
pub(crate) type MemberId = u64;
pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<MemberId, Host>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;

/// Returns the id of the entry with this term and index.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: openraft::vote::leader_id_std::CommittedLeaderId { term }, index }
}

/// Returns the epoch of the cluster, which each recovery raises.
pub(crate) fn epoch_of(view: &View) -> u32 {
    // The epoch is the upper half of the view's version.
    (view.version.0 >> 32) as u32
}

/// The identity of a group. A recovery moves the group to the cluster's new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupId {
    pub(crate) epoch: u32,
    pub(crate) random: u64,
}

impl GroupId {
    /// Stands for the group of a node whose files are too damaged to name it.
    pub(crate) fn unnamed(epoch: u32) -> Self {
        Self { epoch, random: 0 }
    }

    /// Returns whether a node that has stored this id may have had a replica of `group`.
    pub(crate) fn may_be(self, group: Self) -> bool {
        self == group || self == Self::unnamed(group.epoch)
    }

    /// Parses the value of [`MEMBER_TAG`].
    pub(crate) fn parse(tag: &str) -> Option<Self> {
        let (epoch, random) = tag.split_once('.')?;
        let epoch = epoch.parse().ok()?;
        let random = u64::from_str_radix(random, 16).ok()?;
        Some(Self { epoch, random })
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:016x}", self.epoch, self.random)
    }
}

/// The node that a member runs on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Host {
    pub(crate) node: u64,
    /// The address at which the node ran when it became a member. It only names the node in texts.
    pub(crate) addr: String,
}

impl Host {
    pub(crate) fn new(node: NodeId, addr: impl ToString) -> Self {
        Self { node: node.0, addr: addr.to_string() }
    }

    pub(crate) fn id(&self) -> NodeId {
        NodeId(self.node)
    }
}

/// The content of an entry that is neither empty nor a configuration.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Data {
    Batch(Batch),
    /// Every founder has had an entry of this group, so none of them can help to found another.
    Established,
}

/// What the user of the group commits.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// The time of the group, in microseconds.
    pub(crate) time: u64,
    pub(crate) command: Bytes,
    /// The payloads must stay the last field, because their offsets in a segment are computed from the record's end.
    pub(crate) payloads: Payloads,
}

/// The payloads of an entry. Clones share them, as openraft clones each entry several times.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "Vec<Bytes>")]
pub(crate) struct Payloads(Arc<[Bytes]>);

impl From<Vec<Bytes>> for Payloads {
    fn from(payloads: Vec<Bytes>) -> Self {
        Self(payloads.into())
    }
}

impl Deref for Payloads {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        &self.0
    }
}

impl Serialize for Payloads {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl Batch {
    /// Returns the size when encoded, to within one percent and a few bytes.
    pub(crate) fn size(&self) -> usize {
        // One byte is counted for the length of each payload, although a long payload needs more.
        let payloads: usize = self.payloads.iter().map(|payload| payload.len() + 1).sum();
        self.command.len() + payloads
    }
}

/// Returns the batch of an entry, if it has one.
pub(crate) fn batch_of(entry: &Entry) -> Option<&Batch> {
    match &entry.payload {
        openraft::EntryPayload::Normal(Data::Batch(batch)) => Some(batch),
        _ => None,
    }
}

/// Returns the approximate size of an entry's record, in bytes.
pub(crate) fn size_of_entry(entry: &Entry) -> usize {
    RECORD_OVERHEAD + batch_of(entry).map_or(0, Batch::size)
}

/// Returns a capacity for a buffer that is to hold the encoding of so many bytes of entries.
pub(crate) fn capacity_for(size: usize) -> usize {
    // The margin covers the error of `Batch::size`, and the fields around the entries.
    size + size / 64 + 256
}

impl fmt::Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Batch(batch) => write!(f, "batch of {} bytes", batch.size()),
            Self::Established => f.write_str("established"),
        }
    }
}

/// Payloads never appear in logs.
impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The output of the state machine. openraft demands that it is `Sync` and has an encoding, but never sends it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Output {
    #[serde(skip)]
    pub(crate) value: Mutex<Option<Box<dyn Any + Send>>>,
}
