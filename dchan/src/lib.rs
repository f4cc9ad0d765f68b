//! Typed channels, durable job queues, publish/subscribe and request/reply between processes, without a broker.
//!
//! This page is a tour of the API. The repository's manual, which begins with `docs/getting-started.md`, explains
//! guarantees, deployment and operations.
//!
//! # A node and a job
//!
//! Each process starts a [`Node`] with a [`Builder`], and opens everything else on it by name. A few nodes, the
//! *founders*, keep the list of members and the queues by Raft. Most methods return a builder: set its options, and
//! await it.
//!
//! ```no_run
//! use dchan::{Job, Node};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let node = Node::builder("127.0.0.1:7001").data_dir("data").start().await?;
//!     tokio::spawn(node.worker("mails").at_once(8).run(deliver)); // on any node
//!
//!     let mails = node.jobs::<String>("mails").await?; // on any node
//!     let pushed = mails.push("ann@example.org".into()).await?; // fsynced by the founders
//!     mails.outcome(pushed.id()).await?;
//!     Ok(node.shutdown().await?)
//! }
//!
//! async fn deliver(address: Job<String>) -> anyhow::Result<()> {
//!     println!("mail to {}", *address);
//!     Ok(()) // after an error, a panic or a crash, the job is retried
//! }
//! ```
//!
//! # Where to look
//!
//! | For | See |
//! |---|---|
//! | Work that gets done even after a crash: queues, workers, schedules, topics and batches | [`jobs`] |
//! | Ordered messages with backpressure, as with `tokio::sync::mpsc`, and broadcasts | [`channel`] |
//! | Requests and their replies | [`call`] |
//! | Transient events for whoever listens now | [`subjects`] |
//! | Starting and stopping nodes, their settings, and the view of the cluster | [`cluster`] |
//!
//! The types of these modules can also be named at the root, as in `dchan::PushError`.
//!
//! # Testing and operating
//!
//! | For | See |
//! |---|---|
//! | Clusters in memory, with faults and virtual time | [`testing`] |
//! | Joining a cluster on other machines | [`Node::builder_for`], [`tls`] |
//! | Timeouts and memory limits | [`Config`], [`raft::RaftConfig`] |
//! | Probes, metrics and the data of `dchan top` | [`Builder::http`], [`Health`], [`Metrics`], [`overview`] |
//! | The dashboard, inside your application | [`Node::dashboard`] |
//! | Adding, removing or replacing a founder | [`Node::change_founders`] |
//! | Backups of all queues | [`Node::backup`], [`Node::restore`] |
//! | Your own network or membership | [`Transport`], [`Membership`] |
//! | The types of other crates in this API | [`reexports`] |
//!
//! # Features
//!
//! | Feature | Default | Enables |
//! |---|---|---|
//! | `grpc` | yes | The gRPC transport, which nodes use by default, and the modules `grpc` and `tls`. |
//! | `mount` | no | The feature `grpc`, and `GrpcTransport::mounted`, with which a node shares the application's tonic or axum server. |
//! | `quic` | no | The QUIC transport ([`Builder::quic`]), and the modules `quic` and `tls`. Nodes use it by default if `grpc` is disabled. |
//! | `raft` | yes | The Raft membership, which nodes use by default, and the module `raft`. |
//! | `queue` | yes | Durable job [queues](Node::jobs) on disk. |
//! | `cron` | yes | Schedules by cron expression, with time zones. It includes `queue`. |
//! | `http` | no | An HTTP server for health probes, Prometheus metrics, a status page, and programs in other languages. |
//! | `postgres` | no | The relay of an [outbox](Node::outbox) in PostgreSQL. It includes `queue`. |
//! | `full` | no | The default features, and `quic`, `http` and `postgres`. |
//! | `opentelemetry` | no | Spans for messages, jobs and calls, which continue the traces of `tracing-opentelemetry` across processes. |
//!
//! If both `grpc` and `quic` are disabled, you must pass a [`Transport`] to the builder. If `raft` is disabled, you
//! must pass a [`Membership`]. The command `dchan` is in the crate `dchan-cli`.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(all(feature = "http", feature = "postgres", feature = "quic")),
    allow(
        rustdoc::broken_intra_doc_links,
        reason = "links also lead to the items of other features"
    )
)]

mod builder;
pub mod call;
pub mod channel;
pub mod cluster;
mod error;
pub mod hex_id;
#[cfg(feature = "http")]
mod http;
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "queue")]
pub mod jobs;
mod node;
mod node_name;
pub mod overview;
#[cfg(feature = "http")]
mod parse;
mod prebound;
mod same_addr;
pub mod testing;
#[cfg(feature = "queue")]
#[cfg(test)]
mod tests;
#[cfg(feature = "opentelemetry")]
mod traces;
mod transport_choice;

pub use builder::Builder;
pub use dchan_core::{
    Client, Items, Job, Receiver, Sender, Server, StreamClient, Subjects, Worker,
};
#[cfg(feature = "queue")]
pub use dchan_jobs::ReplicatedQueue;

// These are shown in their modules.
#[doc(hidden)]
pub use dchan_core::{
    Addr, AddrError, Answers, Boot, Breach, Broadcasts, CallContext, CallError, ClusterId, Config,
    ConfigError, DeadLetter, Delivery, Done, Dropped, FailedAttempt, FailureKind, FlushError,
    Founder, FounderChange, Headers, HeadersError, Health, Incarnation, ItemError, ItemStream,
    JobCounts, JobId, JobInfo, Ledger, Limits, LinkState, Links, Membership, MembershipError,
    MemoryNetwork, Metrics, Namespace, NamespaceError, NodeEntry, NodeId, NotReady, OpenClient,
    OpenError, OpenPublishOnly, OpenReceiver, OpenSender, OpenServer, OpenStreamClient,
    OpenStreamServer, OpenSubjects, OpenWorker, OwnedPermit, PendingCall, PendingStream, Permit,
    PermitError, Pick, QuorumError, Receipt, ReceiptError, ReceiverId, RecvError, SendError,
    SendTimeoutError, ShutdownError, StaticMembership, TagError, TimedWorker, Times, Transport,
    TransportError, TryRecvError, TrySendError, Version, View, in_trace, in_trace_with_state,
};
#[cfg(feature = "queue")]
#[doc(hidden)]
pub use dchan_jobs::{
    Backup, BackupError, BackupSummary, Batch, BatchCounts, DeclareSchedule, JobEnd, JobGroup,
    JobSelection, JobState, JobStatus, Lease, OpenJobs, OpenQueueError, Priority, Publish,
    Published, PushAll, PushAllError, PushError, PushOutcome, QueueChange, QueueError, QueueJob,
    QueueStatus, ReplicatedPush, ScheduleStatus, Singleton, SingletonError, SubscriptionStatus,
    Timing, Topic, every,
};
#[cfg(feature = "cron")]
#[doc(hidden)]
pub use dchan_jobs::{Cron, CronError};
#[cfg(feature = "postgres")]
#[doc(hidden)]
pub use dchan_outbox::{Outbox, OutboxError};

pub use error::StartError;
#[cfg(feature = "http")]
pub use http::{Dashboard, DashboardBody, HttpOnly};
pub use node::Node;

/// The core crate, with the interfaces for implementing a transport or a membership.
pub use dchan_core as core;
#[doc(inline)]
pub use dchan_core::subjects;
/// Certificates for mutual TLS between nodes.
#[cfg(any(feature = "grpc", feature = "quic"))]
pub use dchan_core::tls;
#[cfg(feature = "raft")]
pub use dchan_raft as raft;
#[cfg(feature = "grpc")]
pub use dchan_transport_grpc as grpc;
#[cfg(feature = "quic")]
pub use dchan_transport_quic as quic;

/// The other crates whose types and traits appear in this API, in the versions that it uses.
///
/// With these, you can name such a type without a dependency of your own:
///
/// ```
/// use dchan::reexports::imbl::OrdMap;
///
/// fn tags(entry: &dchan::NodeEntry) -> &OrdMap<String, String> {
///     &entry.tags
/// }
/// ```
///
/// Only the features that dchan needs are enabled. For any other, depend on the crate yourself.
pub mod reexports {
    #[doc(no_inline)]
    pub use dchan_core::reexports::{
        async_trait, bytes, futures, imbl, postcard, serde, tokio, tracing,
    };

    #[cfg(any(feature = "grpc", feature = "quic"))]
    #[doc(no_inline)]
    pub use dchan_core::reexports::{rcgen, rustls, time};

    #[cfg(feature = "http")]
    #[doc(no_inline)]
    pub use {http, http_body, tower_service};
}

/// Compiles the examples in the manual as doctests.
#[cfg(all(doctest, feature = "cron", feature = "grpc", feature = "raft"))]
mod pages {
    #[doc = include_str!("../../README.md")]
    struct Readme;
    #[doc = include_str!("../../docs/calls.md")]
    struct Calls;
    #[doc = include_str!("../../docs/channels.md")]
    struct Channels;
    #[doc = include_str!("../../docs/deploying.md")]
    struct Deploying;
    #[doc = include_str!("../../docs/getting-started.md")]
    struct GettingStarted;
    #[cfg(feature = "mount")]
    #[doc = include_str!("../../docs/grpc.md")]
    struct Grpc;
    #[doc = include_str!("../../docs/incidents.md")]
    struct Incidents;
    #[doc = include_str!("../../docs/jobs.md")]
    struct Jobs;
    #[cfg(feature = "http")]
    #[doc = include_str!("../../docs/monitoring.md")]
    struct Monitoring;
    #[doc = include_str!("../../docs/moving.md")]
    struct Moving;
    #[cfg(feature = "postgres")]
    #[doc = include_str!("../../docs/outbox.md")]
    struct Outbox;
    #[doc = include_str!("../../docs/publish-subscribe.md")]
    struct PublishSubscribe;
    #[doc = include_str!("../../docs/schedules.md")]
    struct Schedules;
    #[cfg(feature = "postgres")]
    #[doc = include_str!("../../docs/testing.md")]
    struct Testing;
    #[doc = include_str!("../../docs/topics-and-batches.md")]
    struct TopicsAndBatches;
    #[doc = include_str!("../../docs/troubleshooting.md")]
    struct Troubleshooting;
    #[doc = include_str!("../../docs/types.md")]
    struct Types;
}
