//! The queues of release 0.3.0 (commit 493c4c1), used as programs use them.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use dchan::core::{JobOutcome, QueueSender, QueuedJob, StoredMessage};
use dchan::{
    Boot, CallError, Headers, HeadersError, JobCounts, JobId, JobState, Namespace, NamespaceError,
    Node, NodeId, OpenError, OpenQueue, OpenQueueError, Push, PushError, Queue, QueueAt,
    QueueChange, QueueJob, QueueStatus,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{has, is};

/// Awaits a future that may be spawned.
async fn sent<T>(future: impl Future<Output = T> + Send) -> T {
    future.await
}

pub fn node<T>(this: &Node, at: NodeId) -> (OpenQueue<T>, Vec<NodeId>, QueueAt) {
    (Node::queue(this, "mails"), Node::nodes_with_queues(this), Node::queues_at(this, at))
}

pub fn open_queue<T>(this: OpenQueue<T>, pauses: RangeInclusive<Duration>) -> OpenQueue<T> {
    OpenQueue::retry_after(OpenQueue::attempts(OpenQueue::copies(this, 2usize), 3u8), pauses)
}

pub fn open_queue_await<T: 'static>(
    this: OpenQueue<T>,
) -> impl Future<Output = Result<Queue<T>, OpenQueueError>> + Send + 'static {
    this.into_future()
}

pub fn open_queue_error_variants(it: OpenQueueError) {
    match it {
        OpenQueueError::Name(error) => is::<NamespaceError>(error),
        OpenQueueError::TooLong => {}
        OpenQueueError::TooMany { most } => is::<usize>(most),
        OpenQueueError::Store(text, source) => {
            is::<(String, Option<std::io::Error>)>((text, source))
        }
        OpenQueueError::Node(error) => is::<OpenError>(error),
        _ => {}
    }
}

pub fn queue<T>(this: &Queue<T>, job: JobId, after: Option<&QueueJob>) {
    is::<(&Namespace, JobCounts, Queue<T>)>((Queue::name(this), Queue::counts(this), this.clone()));
    is::<Vec<QueueJob>>(Queue::jobs(this, JobState::Failed, after, 100usize));
    is::<[bool; 3]>([Queue::retry(this, job), Queue::discard(this, job), Queue::is_paused(this)]);
    is::<[(); 2]>([Queue::pause(this), Queue::resume(this)]);
}

pub fn queue_read<T: DeserializeOwned>(this: &Queue<T>, job: JobId) -> Option<T> {
    Queue::read(this, job)
}

pub fn queue_push<T: Serialize + Send + 'static>(
    this: &Queue<T>,
    job: T,
) -> impl Future<Output = Result<JobId, PushError<T>>> + Send + use<T> {
    Queue::push(this, job).into_future()
}

pub fn push<T>(this: Push<T>, delay: Duration, id: JobId, headers: Headers) -> Push<T> {
    let this = Push::unique(Push::unique(this, "key"), String::new());
    Push::headers(Push::id(Push::after(this, delay), id), headers)
}

pub fn push_error_variants<T>(it: PushError<T>) {
    match it {
        PushError::Encode { job, reason } => is::<(T, String)>((job, reason)),
        PushError::Headers(error) => is::<HeadersError>(error),
        PushError::TooLarge { job, size, limit } => is::<(T, u64, u64)>((job, size, limit)),
        PushError::Disk { job, reason } => is::<(T, String)>((job, reason)),
        PushError::NoKeeper { job, reason } => is::<(T, String)>((job, reason)),
        _ => {}
    }
}

pub fn job_state_variants() -> [JobState; 4] {
    [JobState::Waiting, JobState::Delayed, JobState::Running, JobState::Failed]
}

pub fn queue_job_fields(it: QueueJob) {
    is::<(JobId, JobState, u32)>((it.id, it.state, it.attempts));
    is::<(SystemTime, Duration)>((it.pushed_at, it.due_in));
    is::<[Option<String>; 2]>([it.reason, it.unique]);
}

pub fn queue_status_fields(it: QueueStatus) -> (Namespace, JobCounts, bool) {
    (it.name, it.jobs, it.is_paused)
}

pub fn queue_change_variants(job: JobId) -> [QueueChange; 6] {
    [
        QueueChange::Retry(Some(job)),
        QueueChange::Discard(Some(job)),
        QueueChange::Pause,
        QueueChange::Resume,
        QueueChange::RetryReason(String::new(), job),
        QueueChange::DiscardReason(String::new(), job),
    ]
}

pub async fn queue_at(this: &QueueAt, queue: &Namespace, job: JobId, after: Option<&QueueJob>) {
    is::<Vec<QueueStatus>>(sent(QueueAt::status(this)).await);
    is::<Vec<QueueJob>>(sent(QueueAt::jobs(this, queue, JobState::Failed, after, 9usize)).await);
    is::<Option<StoredMessage>>(sent(QueueAt::read(this, queue, job)).await);
    is::<Result<usize, CallError>>(sent(QueueAt::change(this, queue, QueueChange::Pause)).await);
}

pub async fn core_node(this: &dchan::core::Node, queue: Namespace, jobs: &[JobId]) {
    use dchan::core::JobState;
    is::<Result<QueueSender, OpenError>>(this.queue_sender("mails"));
    is::<()>(this.count_jobs(queue, || Some(JobCounts::default())));
    is::<(Vec<(JobId, JobState)>, bool)>(this.find_jobs(jobs).await);
    let mut processes: BTreeMap<NodeId, Boot> = this.processes();
    let on_found = |_: JobId, state: JobState| match state {
        JobState::InHand => {}
        JobState::Over(outcome) => is::<JobOutcome>(outcome),
    };
    is::<bool>(this.find_jobs_at(&mut processes, jobs, on_found).await);
}

pub async fn queue_sender(this: &QueueSender, id: JobId, headers: Headers, message: StoredMessage) {
    let mut outcomes: Vec<(JobId, JobOutcome)> = Vec::new();
    is::<(bool, bool, u64)>((sent(this.has_room()).await, this.has_room_now(), this.max_message()));
    is::<()>(this.send(QueuedJob { id, attempts: 0u32, headers, message }));
    is::<()>(sent(this.outcomes(&mut outcomes)).await);
    is::<bool>(this.take_outcomes(&mut outcomes));
    is::<()>(sent(this.closed()).await);
}

/// The enum is exhaustive, so a program may match it without a wildcard.
pub fn job_outcome_variants(it: JobOutcome) {
    match it {
        JobOutcome::Failed { reason, retry_in } => {
            is::<(String, Option<Duration>)>((reason, retry_in))
        }
        JobOutcome::Refused { reason } => is::<String>(reason),
        JobOutcome::Done
        | JobOutcome::Lost
        | JobOutcome::Unreadable
        | JobOutcome::Returned
        | JobOutcome::Unknown => {}
    }
}

has!(JobOutcome: Send + Sync + Clone + Debug + Eq);
has!(dchan::core::JobState: Send + Sync + Clone + Debug + Eq);
has!(JobState: Send + Sync + Copy + Debug + Eq + Serialize + DeserializeOwned);
has!(OpenQueue<u64>: Send + Sync + Debug);
has!(OpenQueueError: Send + Sync + Error + From<NamespaceError> + From<OpenError>);
has!(Push<u64>: Send + Sync + Debug);
has!(PushError<u64>: Send + Sync + Error);
has!(Queue<u64>: Send + Sync + Clone + Debug);
has!(QueueAt: Send + Sync + Debug);
has!(QueueChange: Send + Sync + Clone + Debug + Eq + Serialize + DeserializeOwned);
has!(QueueJob: Send + Sync + Clone + Debug + Eq + Serialize + DeserializeOwned);
has!(QueueSender: Send + Sync + Debug);
has!(QueueStatus: Send + Sync + Clone + Debug + Eq + Serialize + DeserializeOwned);
has!(QueuedJob: Send + Sync + Clone + Debug);
