//! The requests that nodes send each other about their queues.
//!
//! All three services take the same requests. They are apart so that no handler waits for a place that its own kind holds:
//! handlers of [`QUEUES`] and [`OPERATIONS`] may call [`BETWEEN_KEEPERS`], whose handlers call nothing.

use std::time::Duration;

use bytes::Bytes;
use dchan_core::{CallError, Headers, JobCounts, JobId, Namespace, Node, NodeId, StoredMessage};
use serde::{Deserialize, Serialize};

use super::{
    history::{CopyMark, Runs},
    home::Unstored,
    info::{JobState, QueueJob},
    open::Settings,
    push::{PushOutcome, Refusal},
};

/// The service for pushes. Nodes of release 0.3 have no other, and send all requests to it.
pub(super) const QUEUES: u8 = 16;
/// The service for copies, and for other questions that a push can cause.
pub(super) const BETWEEN_KEEPERS: u8 = 18;
/// The service for looking at queues, and for changing them.
pub(super) const OPERATIONS: u8 = 19;

/// A request to one node. Fields and variants may be added.
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Push(Pushed),
    /// What queues there are.
    Status,
    /// Jobs of a queue in that state, from the one after this number on.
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
    /// The content of a job.
    Read {
        queue: Namespace,
        job: JobId,
    },
    /// Store a copy of a job.
    Copy(CopyRequest),
    /// Which copies of jobs of the queue at `home` there are, from the one after this number on.
    Copies {
        queue: Namespace,
        home: NodeId,
        after: Option<u64>,
    },
    Forget(Forget),
    // Nodes of release 0.3 do not know the rest.
    /// The beginning of a job's content, as a text.
    Excerpt {
        queue: Namespace,
        job: JobId,
    },
    /// Delete a queue with its jobs.
    Delete {
        queue: Namespace,
    },
    /// The copy of a job of the queue at `home`.
    ReadCopy {
        queue: Namespace,
        home: NodeId,
        job: JobId,
    },
    /// The node `holder` has copies of jobs of this queue, of which the asked node may know nothing. Each job had `copies`.
    Reconcile {
        queue: Namespace,
        holder: NodeId,
        copies: usize,
        /// The holder has removed the copies that [`Answer::Deleted`] has named, and has more.
        has_dropped_deleted: bool,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    Pushed(Result<JobId, Refusal>),
    Status(Vec<QueueStatus>),
    Jobs(Vec<QueueJob>),
    Changed(usize),
    Read(Option<(Bytes, Bytes)>),
    /// Those that are kept for their home, and those that were taken over from it. `next`: there are more after this number.
    Copies {
        kept: Vec<JobId>,
        taken: Vec<JobId>,
        next: Option<u64>,
        /// The marks of those in `kept`.
        #[serde(default)]
        marks: Vec<Option<CopyMark>>,
    },
    // Nodes of release 0.3 do not know the rest.
    Stored(PushOutcome),
    Excerpt(Option<String>),
    Copy(Option<Pushed>),
    /// Why the request was not carried out.
    Refused(String),
    /// The queue was deleted, with the jobs of these runs.
    Deleted(Runs),
}

/// A copy of a job for the disk of another node.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct CopyRequest {
    /// The node with the queue.
    pub(super) home: NodeId,
    /// All nodes that get a copy, in the order in which they take over.
    pub(super) holders: Vec<NodeId>,
    pub(super) job: Pushed,
    #[serde(default)]
    pub(super) mark: Option<CopyMark>,
}

/// Copies that are not needed any more.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Forget {
    pub(super) queue: Namespace,
    pub(super) home: NodeId,
    pub(super) jobs: Vec<JobId>,
    /// A node has taken them over: their home must learn it when it is back.
    pub(super) is_taken_over: bool,
    /// For each job, the mark that the next job would have got when this one ended. A later copy is of another job.
    #[serde(default)]
    pub(super) as_of: Vec<CopyMark>,
}

/// A job on its way to the disk of another node.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Pushed {
    queue: Namespace,
    pub(super) id: JobId,
    headers: Vec<(String, String)>,
    schema: Bytes,
    value: Bytes,
    delay: Duration,
    unique: Option<Box<str>>,
    /// What the program has set for the queue.
    pub(super) settings: Settings,
    /// For how long the push has gone on if this repeats it, and otherwise zero. `None` from nodes of release 0.3.
    #[serde(default)]
    pub(super) age: Option<Duration>,
}

/// A queue on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueStatus {
    /// Its name.
    pub name: Namespace,
    /// How many jobs are in which state.
    pub jobs: JobCounts,
    /// Workers get no jobs.
    pub is_paused: bool,
    /// How many times workers may begin a job. `None` if the node is of release 0.3, or the queue is not open.
    #[serde(default)]
    pub attempts: Option<u32>,
    /// Why the queue is damaged, or did not open.
    #[serde(default)]
    pub fault: Option<String>,
    /// The queue did not open, so its jobs are neither counted nor given to workers. Only
    /// [`try_status`](super::QueueAt::try_status) returns such queues.
    #[serde(default)]
    pub is_closed: bool,
    /// The pause is for all nodes, so one that gets the queue later is paused, too.
    #[serde(default)]
    pub(super) is_paused_everywhere: bool,
}

/// A change of a queue, from outside of the process that has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QueueChange {
    /// Gives these jobs, or all failed ones, their next attempt now.
    Retry(Option<JobId>),
    /// Removes this job, or all failed ones.
    Discard(Option<JobId>),
    /// Gives workers no more jobs. Nodes that get a queue of this name later are paused, too.
    Pause,
    /// Ends a pause.
    Resume,
    /// As `Retry`, for the failed jobs with this reason: this one, and those that failed before it.
    RetryReason(String, JobId),
    /// As `Discard`, for the same jobs.
    DiscardReason(String, JobId),
    /// Removes all jobs in this state or, without one, in any. Jobs that workers have stay. Nodes of release 0.3 refuse it.
    DiscardAll(Option<JobState>),
}

impl Pushed {
    pub(super) fn new(queue: Namespace, job: &Unstored) -> Self {
        let Unstored { id, headers, message, delay, unique } = job.clone();
        let headers = headers.iter().map(|(key, value)| (key.into(), value.into())).collect();
        let StoredMessage { schema, value } = message;
        let settings = Settings::default();
        Self { queue, id, headers, schema, value, delay, unique, settings, age: None }
    }

    pub(super) fn queue(&self) -> &Namespace {
        &self.queue
    }

    pub(super) fn into_unstored(self) -> Unstored {
        let Self { id, headers, schema, value, delay, unique, .. } = self;
        let headers: Headers =
            headers.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        Unstored { id, headers, message: StoredMessage { schema, value }, delay, unique }
    }
}

/// The time limits of a request.
#[derive(Clone, Copy)]
pub(super) struct Patience {
    /// For how long the node may be silent.
    pub(super) silence: Duration,
    /// How long it may take while it answers heartbeats.
    pub(super) total: Duration,
}

/// Sends a request that all releases know to a service of a node, or to its only one if the node is of release 0.3.
pub(super) async fn ask(
    node: &Node,
    at: NodeId,
    service: u8,
    request: impl Fn() -> Request,
    patience: Patience,
) -> Result<Answer, CallError> {
    match ask_only(node, at, service, request(), patience).await {
        Err(CallError::NoServer { .. }) => ask_only(node, at, QUEUES, request(), patience).await,
        answer => answer,
    }
}

/// Sends a request to a service of a node.
pub(super) async fn ask_only(
    node: &Node,
    at: NodeId,
    service: u8,
    request: Request,
    Patience { silence, total }: Patience,
) -> Result<Answer, CallError> {
    node.ask_live_node(at, service, request, silence, total).await
}
