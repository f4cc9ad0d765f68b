//! The two Raft groups of dchan: one replicates the cluster's membership, and the other its job queues.
//!
//! # The membership
//!
//! [`RaftMembership`] maintains the *view*: the list of the cluster's nodes and their receivers. It implements
//! [`dchan_core::Membership`] over any transport, by sending its messages as opaque bytes through
//! [`dchan_core::Requests`]. Channel messages do not go through Raft.
//!
//! - *Founders* are the Raft voters. They bootstrap the cluster and replicate the log.
//! - Every other node is a *watcher*: it fetches the view from a founder, which then pushes changes to it. A watcher
//!   has no log and no vote, unless [`change_founders`](dchan_core::Node::change_founders) makes it a founder.
//! - Every node renews a lease with the leader. The leader removes a node from the view when its lease expires.
//! - Persistent state is stored in a [`DataDir`], which is locked while it is in use.
//! - If a majority of the founders is lost for good, a [`Recovery`] continues the cluster from one survivor.
//!
//! # The group of the queues
//!
//! The directory `group/`, about half of this crate, is a second Raft group with its own log, files and leader. Its voters
//! follow the founders. It replicates any state machine and knows nothing of jobs: `dchan-jobs` supplies the queues as that
//! state. The payloads of its entries stay on disk, and the state refers to them by number.
//!
//! Applications use this group through `Node::jobs` of the crate `dchan`. They meet it here only in a [`Recovery`], which
//! reports the [`SurvivingQueues`]. To read its code, start with `Group` in `group/mod.rs`.
//!
//! # Logging
//!
//! This crate logs the relevant events of Raft itself. The lines of openraft reach your program's log only if its
//! filter enables `openraft=debug` when the node starts.

// The layers, from the bottom up: config, telemetry, types, group, storage, network, state, leadership, leader_client,
// bootstrap, views, membership.
mod bootstrap;
mod config;
#[cfg(feature = "fuzzing")]
mod fuzzing;
mod group;
#[doc(hidden)]
pub mod internal;
mod leader_client;
mod leadership;
mod membership;
mod network;
mod state;
mod storage;
mod telemetry;
mod types;
mod views;

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod faults;
#[cfg(test)]
mod recorded_tests;

pub use config::{ConfigError, Limits, RaftConfig, Times, Writes};
pub use group::SurvivingQueues;
pub use membership::{NewError, RaftMembership};
pub use storage::{DataDir, DataDirError, Recovery, RecoveryError, Survivor};
pub use telemetry::{FounderError, MissingFounders, QuorumLoss, StartStatus};
