//! One node's part in the replicated queues. Start with `replicated`, which each node has: it holds the node's client and,
//! if the node has a disk, its `member` of the Raft group.

pub(crate) mod member;
pub(crate) mod moves;
pub(crate) mod replicated;
pub(crate) mod report;
