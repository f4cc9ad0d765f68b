//! Nodes, their settings, and what they know of each other.
//!
//! A [`Builder`](crate::Builder) starts a [`Node`](crate::Node), which founds a cluster or joins one. Each node has a
//! [`View`] of all nodes and receivers, and reports its [`Health`] and its [`Metrics`].
//!
//! ```no_run
//! async fn join() -> Result<(), Box<dyn std::error::Error>> {
//!     let builder = dchan::Node::builder("127.0.0.1:0").founders(["127.0.0.1:7001"]);
//!     let node = builder.join().start().await?;
//!     println!("{} nodes", node.view().borrow().nodes.len());
//!     Ok(node.shutdown().await?)
//! }
//! ```
//!
//! [`Config`] has the timeouts and the memory limits. For a network or a membership of your own, implement
//! [`Transport`] or [`Membership`].

pub use dchan_core::{
    Addr, AddrError, Boot, Breach, Broadcasts, ClusterId, Config, ConfigError, Founder,
    FounderChange, Health, Incarnation, Limits, LinkState, Links, Membership, MembershipError,
    MemoryNetwork, Metrics, NodeEntry, NodeId, NotReady, ShutdownError, StaticMembership, TagError,
    Times, Transport, TransportError, Version, View,
};
