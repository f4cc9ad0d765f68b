//! The commands in the membership's log, and the ids by which retries are recognised.

use std::fmt;

use bytes::Bytes;
use dchan_core::{Boot, Change, NodeId};
use serde::{Deserialize, Serialize};

use super::{CodecError, decode, encode};

/// The content of a log entry: changes to the membership view that one node proposes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Command {
    pub(crate) id: CommandId,
    /// An encoded `Vec<Change>`. The leader and the log pass it on as it is.
    pub(crate) changes: Bytes,
}

/// The idempotency key of a command, which ensures that a retried command is applied only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandId {
    /// The node that proposes the command.
    pub(crate) node: NodeId,
    /// The process that proposes the command.
    pub(crate) boot: Boot,
    /// The incarnation that the process started with: a later process of the node has a higher one.
    pub(crate) first_incarnation: u64,
    /// Numbers the process's commands, starting at 1. The process proposes a command only after the previous one is
    /// committed.
    pub(crate) sequence: u64,
}

impl CommandId {
    /// The sequence number of commands that are never retried, and so need no deduplication.
    pub(crate) const NOT_RETRIED: u64 = 0;
}

impl Command {
    /// Encodes the changes, which are applied together and in this order.
    pub(crate) fn new(id: CommandId, changes: &[Change]) -> Result<Self, CodecError> {
        Ok(Self { id, changes: encode(&changes)? })
    }

    /// Decodes the changes. An error means that the node that proposed them has sent invalid bytes.
    pub(crate) fn decode_changes(&self) -> Result<Vec<Change>, CodecError> {
        decode(&self.changes)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CommandId { node, sequence, .. } = self.id;
        write!(f, "{node}#{sequence} ({} bytes)", self.changes.len())
    }
}
