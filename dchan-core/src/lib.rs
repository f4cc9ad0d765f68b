//! The core of dchan: channels, jobs and calls, independent of the transport and of the membership protocol.
//!
//! Most applications should use the `dchan` crate, which combines this crate with a transport and a membership
//! implementation. Depend on this crate directly to implement a [`Transport`] or a [`Membership`].

#![cfg_attr(docsrs, feature(doc_cfg))]

mod addr;
mod backoff;
mod base;
mod breach;
mod budget;
mod call;
mod changes;
mod channel;
mod codec;
mod config;
#[cfg(feature = "fuzzing")]
mod fuzzing;
mod headers;
mod id;
mod inbox;
mod inline_polled;
#[doc(hidden)]
pub mod internal;
mod lane;
mod link;
mod log;
mod membership;
mod memory;
mod metrics;
mod node;
mod pattern;
mod peers;
mod request;
mod router;
mod spans;
pub mod subjects;
mod summary;
mod text;
mod timers;
#[cfg(feature = "tls")]
pub mod tls;
mod trace_context;
mod transport;
mod tree;
mod wire;

pub use addr::{Addr, AddrError};
pub use breach::Breach;
pub use call::{
    Answers, CallContext, CallError, Client, ItemError, ItemStream, Items, PendingCall,
    PendingStream, QuorumError, Server, StreamClient,
};
pub use channel::{
    DeadLetter, Delivery, Done, FailedAttempt, FailureKind, FlushError, Job, JobInfo, OpenError,
    OwnedPermit, Permit, PermitError, Receipt, ReceiptError, Receiver, RecvError, SendError,
    SendTimeoutError, Sender, TryRecvError, TrySendError, Worker,
};
pub use codec::{Misfit, NotStorable, StoredMessage, decode, received_as, record, replay};
pub use config::{Broadcasts, Config, ConfigError, Limits, Times};
pub use headers::{Headers, HeadersError};
pub use id::{
    Boot, ClusterId, Incarnation, JobId, LaneId, Namespace, NamespaceError, NodeId, ReceiverId,
    Version,
};
pub use lane::{Dropped, Ledger};
pub use log::{Held, LogLimit};
pub use membership::{
    Change, Context, Founder, FounderChange, LinkState, Links, Me, Membership, MembershipError,
    MembershipStatus, NodeEntry, Sample, StaticMembership, View,
};
pub use memory::{Faults, MemoryNetwork};
pub use metrics::{
    BroadcastMetrics, CallCounts, Durations, Histogram, JobCounts, ListMetrics, Metrics,
    NamespaceMetrics, OutboxMetrics, PeerMetrics, QueueActivity, QueueLeaderMetrics, QueueMetrics,
    ReplicaMetrics, RetainedMetrics, RoundTrips, ServerMetrics, Traffic, WorkerMetrics,
};
pub use node::{
    ActivityKind, Health, Node, NodeOptions, NotReady, OpenClient, OpenPublishOnly, OpenReceiver,
    OpenSender, OpenServer, OpenStreamClient, OpenStreamServer, OpenSubjects, OpenWorker,
    ReceiverActivity, ShutdownError, StartError, TagError, TimedWorker, WorkerActivity,
};
pub use request::{Ask, Call, Identify, PeerInfo, Question, RequestError, Requests};
pub use router::Pick;
pub use spans::{Propagator, set_propagator};
pub use subjects::Subjects;
pub use timers::{Sleep, Timers};
pub use trace_context::{in_trace, in_trace_with_state};
#[cfg(unix)]
pub use transport::SocketDir;
pub use transport::{
    Connection, ErrorKind, Expiries, Expiry, Frame, FrameBatch, FrameSink, FrameStream, Identity,
    Incoming, Listener, Ready, Received, SocketListener, SocketRetry, Transport, TransportError,
};

/// The other crates whose types and traits appear in this API, in the versions that it uses.
pub mod reexports {
    #[doc(no_inline)]
    pub use {async_trait, bytes, futures, imbl, postcard, serde, tokio, tracing};

    #[cfg(feature = "tls")]
    #[doc(no_inline)]
    pub use {rcgen, rustls, time};
}
