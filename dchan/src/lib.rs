//! Channels that span a cluster: `tokio::sync::mpsc`, where sender and receiver may be in different
//! processes on different machines.
//!
//! Any node opens a [`Worker`], a [`Receiver`] or a [`Sender`] of a channel by its name. Every message goes directly
//! from the sender's process to the process of one receiver, in order and with backpressure. The sender's node knows
//! whether it was delivered. There is no broker: Raft only keeps the list of receivers.
//!
//! ```no_run
//! use std::time::Duration;
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize)]
//! struct Order { id: u64, item: String }
//!
//! # #[cfg(all(feature = "grpc", feature = "raft"))]
//! # async fn quick_start() -> Result<(), Box<dyn std::error::Error>> {
//! // With `.founders([…])`, several nodes found a cluster together.
//! let node = dchan::Node::builder("127.0.0.1:7001").cluster("shop").data_dir("./data").start().await?;
//!
//! let mut orders = node.worker::<Order>("orders").await?; // on any node
//! tokio::spawn(async move {
//!     while let Some(order) = orders.recv().await? {
//!         ship(&order).await?; // an error, a panic, a crash, a shutdown: another worker gets it
//!         order.done();
//!     }
//!     Ok::<_, Box<dyn std::error::Error + Send + Sync>>(())
//! });
//!
//! let tx = node.sender::<Order>("orders").at_least_once().await?; // on any node
//! // Ok: a worker has room for it.
//! tx.send(Order { id: 1, item: "widget".into() }).await?;
//! // Ok: it is done.
//! let mut receipt = tx.send_tracked(Order { id: 2, item: "gadget".into() }).await?;
//! receipt.taken_within(Duration::from_secs(30)).await?;
//!
//! node.shutdown().await?;
//! # Ok(()) }
//! # async fn ship(order: &Order) -> Result<(), std::io::Error> { Ok(()) }
//! ```
//!
//! For streams of data, where messages are not jobs of their own, use [`Receiver`]s instead of [`Worker`]s. For
//! requests that need an answer, there are [`Server`]s and [`Client`]s.
//!
//! The name of a channel is its [`Namespace`]. Messages are encoded with postcard, and sender and receiver need types
//! that fit, as with JSON.
//!
//! # Features
//!
//! | feature | default | brings |
//! |---|---|---|
//! | `grpc` | yes | the gRPC transport, which is the default |
//! | `quic` | yes | the QUIC transport: see [`Builder::quic`]. Without `grpc`, it is the default |
//! | `raft` | yes | the Raft membership, which is the default |
//! | `queue` | yes | [queues](Queue) of jobs on disk |
//! | `http` | yes | probes, metrics and a page with what is going on, over HTTP |
//! | `cli` | yes | the binary `dchan`; enables `grpc` and `raft` |
//! | `full` | yes | all of these |
//! | `opentelemetry` | no | spans for messages, jobs and calls, which continue the traces of `tracing-opentelemetry` |
//!
//! If the features bring no transport or no membership, the builder must be given one: see [`Transport`] and
//! [`Membership`].

mod builder;
mod error;
#[cfg(feature = "http")]
mod http;
#[cfg(feature = "queue")]
#[doc(hidden)]
pub mod json;
mod node;
pub mod overview;
mod prebound;
#[cfg(feature = "queue")]
mod queue;
mod same_addr;
pub mod testing;
#[cfg(feature = "opentelemetry")]
mod traces;
mod transport_choice;

pub use builder::Builder;
pub use dchan_core::{
    Addr, AddrError, Answers, Boot, Breach, CallContext, CallError, Client, ClusterId, Config,
    ConfigError, DeadLetter, Delivery, Done, Dropped, FlushError, Founder, FounderChange, Headers,
    HeadersError, Health, Incarnation, Job, JobCounts, JobId, Ledger, Limits, LinkState, Links,
    Membership, MembershipError, MemoryNetwork, Metrics, Namespace, NamespaceError, NodeEntry,
    NodeId, NotReady, OpenClient, OpenError, OpenReceiver, OpenSender, OpenServer, OpenWorker,
    OwnedPermit, PendingCall, Permit, PermitError, Pick, PositionalMatch, QuorumError, Receipt,
    ReceiptError, Receiver, ReceiverId, RecvError, SendError, SendTimeoutError, Sender, Server,
    ShutdownError, StaticMembership, TagError, Times, Transport, TransportError, TryRecvError,
    TrySendError, Version, View, Worker, in_trace,
};
pub use error::StartError;
pub use node::Node;
#[cfg(feature = "queue")]
pub use queue::{
    JobState, OpenQueue, OpenQueueError, Push, PushError, PushOutcome, Queue, QueueAt, QueueChange,
    QueueError, QueueJob, QueueStatus, salvage,
};

/// The interfaces for writing a transport or a membership.
pub use dchan_core as core;
/// Certificates, by which nodes know each other.
#[cfg(any(feature = "grpc", feature = "quic"))]
pub use dchan_core::tls;
#[cfg(feature = "raft")]
pub use dchan_raft as raft;
#[cfg(feature = "grpc")]
pub use dchan_transport_grpc as grpc;
#[cfg(feature = "quic")]
pub use dchan_transport_quic as quic;

/// The examples of the pages for users compile.
#[cfg(all(doctest, feature = "grpc", feature = "http", feature = "raft"))]
mod pages {
    #[doc = include_str!("../../README.md")]
    struct Readme;
    #[doc = include_str!("../../docs/calls.md")]
    struct Calls;
    #[doc = include_str!("../../docs/deploying.md")]
    struct Deploying;
    #[doc = include_str!("../../docs/messages.md")]
    struct Messages;
    #[doc = include_str!("../../docs/publish-subscribe.md")]
    struct PublishSubscribe;
    #[doc = include_str!("../../docs/traces.md")]
    struct Traces;
    #[doc = include_str!("../../docs/transports.md")]
    struct Transports;
    #[doc = include_str!("../../docs/watching.md")]
    struct Watching;
    #[doc = include_str!("../../docs/work-queues.md")]
    struct WorkQueues;
}
