//! The tables of the database. Each record has a checksum.

use std::io;

use redb::TableDefinition;
use serde::Serialize;

use super::checksum;
use crate::types::encode;

/// The Raft log: entries by their index.
pub(super) const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
/// Everything else: values by the names below.
pub(super) const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

/// The number of the last fsynced transaction.
pub(super) const TRANSACTION: &str = "number";
pub(super) const VOTE: &str = "vote";
/// The id of the last committed entry.
pub(super) const COMMITTED: &str = "committed";
/// The id of the last entry that was removed from the front of the log.
pub(super) const PURGED: &str = "purged";
pub(super) const CLUSTER: &str = "cluster";
pub(super) const INITIAL_CLUSTER: &str = "founding";
/// The address at which the node last ran.
pub(super) const ADDR: &str = "addr";
/// The addresses of the voters on a watcher, and of the former voters on a recovered founder.
pub(super) const VOTERS: &str = "voters";
/// Set once a leader has asked the node to run Raft.
pub(super) const PROMOTED: &str = "promoted";
/// The addresses that have had a vote.
pub(super) const PAST_VOTERS: &str = "past";
/// The latest epoch that the node has learned of.
pub(super) const EPOCH: &str = "epoch";

/// Encodes a value for the database.
pub(super) fn encode_value<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    encode(value).map(Vec::from).map_err(io::Error::other)
}

/// Adds a checksum to an encoded value. It covers the name too, so that a value is not valid under another name.
pub(super) fn value_with_checksum(name: &str, value: &[u8]) -> Vec<u8> {
    checksum::append(name.as_bytes(), value.to_vec())
}

/// Adds a checksum to an encoded log entry. It covers the index too, so that an entry is not valid at another index.
pub(super) fn entry_with_checksum(index: u64, entry: &[u8]) -> Vec<u8> {
    checksum::append(&index.to_le_bytes(), entry.to_vec())
}

/// A value without its checksum; `None` if it is damaged.
pub(super) fn verify_value<'a>(name: &str, stored: &'a [u8]) -> Option<&'a [u8]> {
    checksum::verify(name.as_bytes(), stored)
}

/// An entry without its checksum; `None` if it is damaged.
pub(super) fn verify_entry(index: u64, stored: &[u8]) -> Option<&[u8]> {
    checksum::verify(&index.to_le_bytes(), stored)
}
