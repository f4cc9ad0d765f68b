//! What an application gets from `Node::jobs`, `Node::singleton`, `Node::backup` and `Node::restore`.

pub(crate) mod backup;
pub(crate) mod batch;
pub(crate) mod handle;
pub(crate) mod open;
pub(crate) mod singleton;
pub(crate) mod topic;
