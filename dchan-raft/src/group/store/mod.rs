//! One replica of the group while it is in use: its log, its state and its checkpoint, and their interface to openraft.

pub(crate) mod applied;
pub(crate) mod compaction;
mod lineage_file;
pub(crate) mod log;
mod log_index;
pub(crate) mod pinned;
pub(crate) mod raft_storage;
pub(crate) mod recent_blobs;
mod replica;
pub(crate) mod transfer;

pub(crate) use replica::{Store, Stored};
