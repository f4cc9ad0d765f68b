//! The request/reply protocol that nodes use for their queues.
//!
//! All three services accept the same requests. They are separate to prevent a deadlock in which
//! handlers hold all slots of a service and wait for another slot of that service. Handlers of
//! [`QUEUES`] and [`OPERATIONS`] may call [`BETWEEN_KEEPERS`], whose handlers make no calls.

use std::time::Duration;

use bytes::Bytes;
use dchan_core::{
    CallError, Headers, JobId, Namespace, Node, NodeId, StoredMessage, internal::Erased,
};
use dchan_jobs::{
    JobState, PushOutcome, QueueChange, QueueJob, QueueStatus,
    internal::{JobPage, ReasonChange},
};
use serde::{Deserialize, Serialize};

use crate::{
    copies::history::{CopyMark, Runs},
    home::Unstored,
    open::Settings,
    push::Refusal,
};

/// The service for pushes. Release 0.3 has only this service, and sends all requests to it.
pub const QUEUES: u8 = 16;
/// The service for copies, and for other requests that a push can cause.
pub(crate) const BETWEEN_KEEPERS: u8 = 18;
/// The service for inspecting and changing queues.
pub(crate) const OPERATIONS: u8 = 19;

/// A request to one node. Fields and variants may be added.
#[derive(Serialize, Deserialize)]
pub enum Request {
    Push(Pushed),
    /// Lists the queues.
    Status,
    /// Lists the jobs in `state` whose sequence numbers are greater than `after`.
    Jobs {
        queue: Namespace,
        state: JobState,
        after: Option<u64>,
        most: usize,
    },
    Change {
        queue: Namespace,
        change: QueueChange,
    },
    /// Reads the content of a job.
    Read {
        queue: Namespace,
        job: JobId,
    },
    /// Stores a copy of a job.
    Copy(CopyRequest),
    /// Lists the copies for the queue at `home` whose sequence numbers are greater than `after`.
    Copies {
        queue: Namespace,
        home: NodeId,
        after: Option<u64>,
    },
    Forget(Forget),
    // Release 0.3 does not know the following variants.
    /// Reads the start of a job's content, as text.
    Excerpt {
        queue: Namespace,
        job: JobId,
    },
    /// Deletes a queue with its jobs.
    Delete {
        queue: Namespace,
    },
    /// Reads the copy of a job of the queue at `home`.
    ReadCopy {
        queue: Namespace,
        home: NodeId,
        job: JobId,
    },
    /// Tells a home that `holder` has copies for this queue, which the home may have lost. `copies`
    /// is the number of copies that each job had.
    Reconcile {
        queue: Namespace,
        holder: NodeId,
        copies: usize,
        /// The holder has already removed the copies named by [`Answer::Deleted`], and still has
        /// others.
        has_dropped_deleted: bool,
    },
    /// Lists the jobs in all states whose sequence numbers are greater than `after`.
    AllJobs {
        queue: Namespace,
        after: Option<u64>,
    },
    /// Reads the content of a job with its headers.
    ReadWhole {
        queue: Namespace,
        job: JobId,
    },
    /// Retries or discards what a report has counted for a reason. Release 0.6 does not know it.
    ChangeReason {
        queue: Namespace,
        change: ReasonChange,
    },
}

#[derive(Serialize, Deserialize)]
pub enum Answer {
    Pushed(Result<JobId, Refusal>),
    Status(Vec<QueueStatus>),
    Jobs(Vec<QueueJob>),
    Changed(usize),
    Read(Option<(Bytes, Bytes)>),
    /// One page of copies: `kept` for their home, or `taken` over from it. If `next` is set, more
    /// copies follow after that sequence number.
    Copies {
        kept: Vec<JobId>,
        taken: Vec<JobId>,
        next: Option<u64>,
        /// The marks of the copies in `kept`.
        #[serde(default)]
        marks: Vec<Option<CopyMark>>,
    },
    // Release 0.3 does not know the following variants.
    Stored(PushOutcome),
    Excerpt(Option<String>),
    Copy(Option<Pushed>),
    /// The reason why the request was refused.
    Refused(String),
    /// The queue was deleted, together with the jobs of these runs.
    Deleted(Runs),
    AllJobs(JobPage),
    /// The headers and the message of a job, as a replicated queue encodes them.
    Whole(Option<Bytes>),
}

/// A request to store a copy of a job.
#[derive(Clone, Serialize, Deserialize)]
pub struct CopyRequest {
    /// The node with the queue.
    pub(crate) home: NodeId,
    /// All nodes that get a copy, in takeover order.
    pub(crate) holders: Vec<NodeId>,
    pub(crate) job: Pushed,
    #[serde(default)]
    pub(crate) mark: Option<CopyMark>,
}

/// A request to drop copies that are no longer needed.
#[derive(Clone, Serialize, Deserialize)]
pub struct Forget {
    pub queue: Namespace,
    pub home: NodeId,
    pub jobs: Vec<JobId>,
    /// A node has taken the jobs over. The holder remembers this, so that the home learns it when
    /// it returns.
    pub is_taken_over: bool,
    /// For each job, the home's next mark at the time when the job ended. A copy with that mark or
    /// a later one belongs to a newer job with the same id.
    #[serde(default)]
    pub as_of: Vec<CopyMark>,
}

/// A job as it is sent to another node. The name of this type is part of the schema on the wire.
#[derive(Clone, Serialize, Deserialize)]
pub struct Pushed {
    queue: Namespace,
    pub id: JobId,
    headers: Vec<(String, String)>,
    schema: Bytes,
    value: Bytes,
    delay: Duration,
    unique: Option<Box<str>>,
    /// The queue settings of the pushing program.
    pub(crate) settings: Settings,
    /// The time since the push began if this request is a retry, and otherwise zero. Release 0.3
    /// sends `None`.
    #[serde(default)]
    pub age: Option<Duration>,
}

impl Pushed {
    pub fn new(queue: Namespace, job: &Unstored) -> Self {
        let Unstored { id, headers, message, delay, unique } = job.clone();
        let headers = headers.iter().map(|(key, value)| (key.into(), value.into())).collect();
        let StoredMessage { schema, value } = message;
        let settings = Settings::default();
        Self { queue, id, headers, schema, value, delay, unique, settings, age: None }
    }

    pub(crate) fn queue(&self) -> &Namespace {
        &self.queue
    }

    pub(crate) fn into_unstored(self) -> Unstored {
        let Self { id, headers, schema, value, delay, unique, .. } = self;
        let headers: Headers =
            headers.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        Unstored { id, headers, message: StoredMessage { schema, value }, delay, unique }
    }
}

/// The timeouts of a request.
#[derive(Clone, Copy)]
pub struct Timeouts {
    /// How long the node may be silent.
    pub silence: Duration,
    /// How long the request may take while the node answers heartbeats.
    pub total: Duration,
}

/// Sends a request that all releases support. Falls back to [`QUEUES`] if the node runs release
/// 0.3, and so lacks `service`.
pub(crate) async fn ask(
    node: &Node,
    at: NodeId,
    service: u8,
    request: impl Fn() -> Request,
    timeouts: Timeouts,
) -> Result<Answer, CallError> {
    match ask_only(node, at, service, request(), timeouts).await {
        Err(CallError::NoServer { .. }) => ask_only(node, at, QUEUES, request(), timeouts).await,
        answer => answer,
    }
}

/// Sends a request to one service of a node, without a fallback.
pub fn ask_only(
    node: &Node,
    at: NodeId,
    service: u8,
    request: Request,
    Timeouts { silence, total }: Timeouts,
) -> Erased<'_, Result<Answer, CallError>> {
    Erased::new(async move { node.ask_live_node(at, service, request, silence, total).await })
}
