//! One node's part in the group.
//!
//! The supervisor is the only task of an idle member, and the only one that creates, opens and removes the copy. While
//! the copy runs, a second task does its maintenance, and the leader's duties during each term.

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
pub(crate) mod supervisor;
pub(super) mod versions;
mod voters;
