//! RPCs between nodes: their message types, their validation, and the network layer for openraft.

mod client;
mod fence;
mod messages;
mod occupant;
mod raft_network;
mod snapshot_assembly;
pub(crate) mod validate;
mod views;

pub(crate) use client::{PeerClient, SharedView};
pub(crate) use messages::{
    CallError, ClusterStatus, Envelope, LeaseStatus, ProcessInstance, Profile, RecoveryNotice,
    Request, Response, SnapshotChunk, Summary, VoterChange,
};
pub(crate) use occupant::Occupant;
pub(crate) use raft_network::NetworkFactory;
pub(crate) use snapshot_assembly::{Assembled, SnapshotAssembly};
pub(crate) use views::{ViewPart, ViewRequest, ViewUpdate};
