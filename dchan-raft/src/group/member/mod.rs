//! One node's part in the group.
//!
//! A node's replica of the group is a vote, a log and a state. Each replica is one *member* in Raft, with an
//! id of its own. The *configuration* says which members vote, and which are only learners. The *user* is the code that
//! holds a `Group` or a `Term`.
//!
//! The supervisor is the only task of an idle member, and the only one that creates, opens and removes the replica. While
//! the replica runs, the monitor does its maintenance, and the leader's duties during each term. The server answers other
//! members. All of them share the engine.

pub(crate) mod birth;
mod duties;
pub(crate) mod engine;
pub(crate) mod leadership;
mod maintenance;
mod monitor;
mod receiver;
mod running;
pub(crate) mod server;
mod stalls;
mod succession;
pub(crate) mod supervisor;
mod voters;
