//! The types that openraft is configured with, and the content of the log.

pub(crate) mod answered_vote;
mod command;
pub(crate) mod election_hold;
mod epoch;
pub(crate) mod handover;
pub(crate) mod lineage;
mod past_voters;
mod quiet_log;
pub(crate) mod reelection;
pub(crate) mod runtime;
pub(crate) mod wire;

use std::{collections::BTreeMap, convert::Infallible};

use bytes::Bytes;
use dchan_core::{Addr, ClusterId, NodeId, Version};
use openraft::{BasicNode, alias, impls::leader_id_std};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub(crate) use command::{Command, CommandId};
pub(crate) use epoch::Epoch;
pub(crate) use past_voters::PastVoters;
pub(crate) use quiet_log::QuietLog;

openraft::declare_raft_types!(
    /// The type parameters of openraft.
    pub(crate) TypeConfig:
        D = Command,
        R = Version,
        NodeId = u64,
        Node = BasicNode,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = runtime::Runtime,
);

pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, Bytes>;
pub(crate) type Fatal = openraft::errors::Fatal<TypeConfig>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// A new cluster as its founders agree on it: its id, and its voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InitialCluster {
    pub(crate) cluster: ClusterId,
    pub(crate) founders: BTreeMap<Addr, NodeId>,
}

impl InitialCluster {
    /// Whether the node `id` is one of the founders.
    pub(crate) fn includes(&self, id: NodeId) -> bool {
        self.founders.values().any(|founder| *founder == id)
    }

    /// Returns the founders in the form that openraft expects.
    pub(crate) fn voters(&self) -> BTreeMap<u64, BasicNode> {
        self.founders.iter().map(|(addr, id)| (id.0, BasicNode::new(addr))).collect()
    }
}

/// Why a value cannot be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("a value cannot be encoded")]
    Encode(#[from] postcard::SerializerError<Infallible, Infallible>),
    #[error("the bytes are not a valid value")]
    Decode,
}

/// Encodes a value for the disk or for another node. [`decode`] is the inverse.
pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Bytes, CodecError> {
    Ok(postcard::to_vec(value)?.into())
}

/// Encodes a value behind the bytes in a buffer. After an error, the buffer is empty.
pub(crate) fn append_encoded(
    value: &impl Serialize,
    buffer: &mut Vec<u8>,
) -> Result<(), CodecError> {
    // A `Vec` as the flavor copies a payload at once, whereas `to_extend` iterates over its bytes.
    *buffer = postcard::serialize_with_flavor(value, std::mem::take(buffer))?;
    Ok(())
}

/// Decodes untrusted bytes. It is an error if some of them are left over.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    dchan_core::decode(bytes).ok_or(CodecError::Decode)
}
