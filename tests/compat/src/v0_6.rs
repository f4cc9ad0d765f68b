//! What release 0.6.0 (commit f4d3f41a) added: functions, fields, variants, and the traits of its types and futures.
//!
//! The functions are private and never called, so they are checked but make no code. That release added no type that a
//! program can construct from its fields or match exhaustively.

use std::{
    collections::BTreeMap,
    error::Error,
    fmt::Debug,
    panic::{RefUnwindSafe, UnwindSafe},
    path::Path,
    pin::Pin,
    time::{Duration, SystemTime},
};

use dchan::{
    Addr, BackupSummary, Batch, BatchCounts, Builder, Headers, Health, Job, JobId, JobInfo,
    Metrics, Namespace, Node, OpenJobs, OpenQueueError, Outbox, OutboxError, Priority, Publish,
    Published, PushAll, PushAllError, PushError, QueueError, QueueJob, QueueStatus, RecvError,
    ReplicatedPush, ReplicatedQueue, SubscriptionStatus, Topic, Worker,
    core::{
        MembershipStatus, NotStorable, OutboxMetrics, QueueActivity, QueueLeaderMetrics,
        StoredMessage,
    },
    overview::{
        Act, BatchRow, ChannelRow, Dispatch, NodeRow, OutboxRow, Snapshot, SubscriptionRow,
        TopicRow,
    },
    raft::{QuorumLoss, Recovery, RecoveryError, Survivor},
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{has, is};

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Whether a future has that output, and can be spawned.
fn yields<T>(_: impl Future<Output = T> + Send) {}

/// Like `yields`, for a future that is also `Sync`.
fn yields_shared<T>(_: impl Future<Output = T> + Send + Sync) {}

has!(Batch: Clone + Debug + Send + Sync + Unpin);
has!(Outbox: Debug + Send + Sync + Unpin);
has!(OutboxError: Clone + Eq + Error + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(Published: Copy + Debug + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(BatchCounts: Copy + Debug + Default + Eq + Serialize + DeserializeOwned);
has!(BatchCounts: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(BatchRow: Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(BatchRow: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(OutboxMetrics: Clone + Debug + Default + Eq + Serialize + DeserializeOwned);
has!(OutboxMetrics: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(OutboxRow: Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(OutboxRow: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(SubscriptionRow: Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(SubscriptionRow: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(SubscriptionStatus: Clone + Debug + Eq + Serialize + DeserializeOwned);
has!(SubscriptionStatus: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(TopicRow: Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(TopicRow: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);

mod reexports {
    use dchan::reexports::{
        async_trait, bytes, futures, http, http_body, imbl, postcard, rcgen, rustls, serde, time,
        tokio, tower_service, tracing,
    };
}

mod reexports_of_the_core {
    use dchan::core::reexports::{
        async_trait, bytes, futures, imbl, postcard, rcgen, rustls, serde, time, tokio, tracing,
    };
}

fn node<T>(node: &Node, name: &str, id: JobId, url: impl AsRef<str>) {
    yields_shared::<Result<Topic<T>, OpenQueueError>>(node.topic::<T>(name));
    is::<Batch>(node.batch(id));
    is::<Outbox>(node.outbox(url));
    is::<()>(node.stop_workers());
    is::<fn(&dchan::core::Node)>(dchan::core::Node::stop_workers);
}

fn builder(builder: Builder, bytes: impl Into<Option<u64>>, name: impl Into<String>) -> Builder {
    builder.max_memory(bytes).max_memory(None).max_memory(1 << 30).name(name)
}

fn open_jobs<T>(
    open: OpenJobs<T>,
    jobs: impl Into<Option<u64>>,
    pattern: impl Into<String>,
) -> OpenJobs<T> {
    open.at_most(jobs).at_most(None).at_most(10).subscribe(pattern).may_miss()
}

fn queue<T>(queue: &ReplicatedQueue<T>, pattern: &str) {
    yields_shared::<Result<bool, QueueError>>(queue.unsubscribe(pattern));
    yields_shared::<Result<Vec<SubscriptionStatus>, QueueError>>(queue.subscriptions());
}

fn push<T>(push: ReplicatedPush<T>, id: JobId) -> ReplicatedPush<T> {
    push.batch(id).after_batch(id)
}

fn push_all<T>(push: PushAll<T>, id: JobId, time: Duration) -> PushAll<T> {
    push.ids(id).remember(time).batch(id)
}

fn push_errors<T>(one: PushError<T>, all: &PushAllError<T>) {
    if let PushError::Full { job, reason } = one {
        is::<T>(job);
        is::<String>(reason);
    }
    is::<bool>(all.is_full());
}

/// The type of the events needs no trait.
fn topic<T>(topic: Topic<T>) -> impl Clone + Debug + Send + Sync + Unpin {
    is::<&Namespace>(topic.name());
    topic
}

fn publishing<T: Serialize + Send + 'static>(
    topic: &Topic<T>,
    event: T,
) -> Boxed<Result<Published, PushError<T>>> {
    let publish: Publish<T> = topic.publish(event);
    publish.into_future()
}

fn publish<T>(
    publish: Publish<T>,
    id: JobId,
    time: Duration,
    group: impl Into<String>,
    headers: Headers,
) -> impl Debug {
    let publish: Publish<T> = publish.id(id).remember(time).after(time).expires_after(time);
    let publish: Publish<T> = publish.group(group).priority(Priority::High).headers(headers);
    publish
}

fn publish_is_send<T: Send>(it: Publish<T>) -> impl Send {
    it
}

fn publish_is_sync<T: Sync>(it: Publish<T>) -> impl Sync {
    it
}

fn publish_is_unpin<T: Unpin>(it: Publish<T>) -> impl Unpin {
    it
}

fn published(it: &Published) {
    is::<JobId>(it.id());
    is::<[usize; 3]>([it.queues(), it.known(), it.missed()]);
}

fn batch(batch: &Batch, counts: &BatchCounts) {
    yields_shared::<Result<Option<BatchCounts>, QueueError>>(batch.counts());
    yields_shared::<Result<bool, QueueError>>(batch.forget());
    is::<u64>(counts.unfinished());
}

/// The future does not borrow the job.
fn stopping<T: Send + 'static>(job: &Job<T>) -> impl Future<Output = ()> + Send + Sync + use<T> {
    Job::stopping(job)
}

/// A job derefs to the user's type, whose methods must stay within reach.
mod methods_of_the_user {
    struct Own;

    impl Own {
        fn stopping(&self) -> u8 {
            0
        }
    }

    fn stopping(job: &dchan::Job<Own>) -> u8 {
        job.stopping()
    }
}

fn worker<T: DeserializeOwned + Send + 'static>(
    worker: &mut Worker<T>,
    jobs: &mut Vec<Job<T>>,
    limit: usize,
) {
    yields::<Result<usize, RecvError>>(worker.recv_many(jobs, limit));
}

fn outbox(outbox: Outbox, table: &str, period: Duration) {
    const TABLE: &str = Outbox::TABLE;
    is::<Result<String, OutboxError>>(Outbox::schema(table));
    let outbox: Outbox = outbox.table(table).poll(period);
    yields_shared::<Result<(), OutboxError>>(outbox.run());
}

fn outbox_error(it: OutboxError) {
    match it {
        OutboxError::Url(reason) => is::<String>(reason),
        OutboxError::Table => {}
        OutboxError::Poll(period) => is::<Duration>(period),
        _ => {}
    }
}

fn stored_message<T: Serialize + 'static>(value: &T) -> Result<StoredMessage, NotStorable> {
    StoredMessage::with_names::<T>(value)
}

fn recovery(path: impl AsRef<Path> + Send, shared: &Path) {
    yields::<Result<Survivor, RecoveryError>>(Recovery::inspect(path));
    yields_shared(Recovery::inspect(shared));
}

fn quorum_loss(it: QuorumLoss) {
    match it {
        QuorumLoss::OtherCluster { founders } => is::<Vec<Addr>>(founders),
        QuorumLoss::Refused(reasons) => is::<String>(reasons),
        _ => {}
    }
}

fn act() -> Act {
    Act::RunNow
}

fn backup_summary(it: BackupSummary) {
    is::<u64>(it.subscriptions);
    is::<u64>(it.batches);
}

fn batch_counts(it: BatchCounts) {
    is::<u64>(it.total);
    is::<u64>(it.done);
    is::<u64>(it.failed);
    is::<u64>(it.removed);
    is::<bool>(it.is_closed);
    is::<bool>(it.has_ended);
}

fn subscription_status(it: SubscriptionStatus) {
    is::<String>(it.pattern);
    is::<bool>(it.may_miss);
    is::<u64>(it.missed);
}

fn job_info(it: JobInfo) {
    is::<Option<String>>(it.topic);
}

fn queue_job(it: QueueJob) {
    is::<Option<String>>(it.topic);
    is::<Option<JobId>>(it.batch);
    is::<Option<JobId>>(it.after_batch);
}

fn queue_status(it: QueueStatus) {
    is::<Option<u64>>(it.at_most);
    is::<u64>(it.memory);
    is::<u64>(it.disk);
    is::<usize>(it.subscriptions);
}

fn health(it: Health) {
    is::<bool>(it.needs_restart);
}

fn membership_status(it: MembershipStatus) {
    is::<bool>(it.needs_restart);
}

fn survivor(it: Survivor) {
    is::<Option<SystemTime>>(it.queues_changed_at);
}

fn metrics(it: Metrics) {
    is::<Vec<OutboxMetrics>>(it.outboxes);
}

fn outbox_metrics(it: OutboxMetrics) {
    is::<String>(it.name);
    is::<u64>(it.relayed);
    is::<u64>(it.duplicates);
    is::<Duration>(it.oldest);
    is::<u64>(it.failed);
    is::<Option<String>>(it.failure);
    is::<BTreeMap<String, String>>(it.held);
    is::<Option<String>>(it.fault);
}

fn queue_activity(it: QueueActivity) {
    is::<u64>(it.memory);
    is::<u64>(it.disk);
    is::<Option<u64>>(it.at_most);
    is::<usize>(it.subscriptions);
    is::<u64>(it.missed_events);
}

fn queue_leader_metrics(it: QueueLeaderMetrics) {
    is::<u64>(it.memory);
    is::<Option<u64>>(it.memory_capacity);
    is::<u64>(it.disk);
    is::<Option<u64>>(it.disk_capacity);
    is::<BTreeMap<String, u64>>(it.publishes);
    is::<BTreeMap<String, u64>>(it.unrouted_publishes);
    is::<usize>(it.unfinished_batches);
    is::<usize>(it.ended_batches);
    is::<Duration>(it.oldest_idle_batch);
}

fn snapshot(it: Snapshot) {
    is::<Vec<TopicRow>>(it.topics);
    is::<Vec<BatchRow>>(it.batches);
    is::<usize>(it.batch_count);
    is::<Vec<OutboxRow>>(it.outboxes);
}

fn node_row(it: NodeRow) {
    is::<String>(it.display_name);
}

fn channel_row(it: ChannelRow) {
    is::<Option<Vec<f64>>>(it.past_done);
    is::<Option<Vec<f64>>>(it.past_failed);
}

fn dispatch(it: Dispatch) {
    is::<Option<u64>>(it.at_most);
    is::<u64>(it.memory);
    is::<u64>(it.disk);
    is::<Vec<SubscriptionRow>>(it.subscriptions);
    is::<usize>(it.subscription_count);
}

fn subscription_row(it: SubscriptionRow) {
    is::<String>(it.pattern);
    is::<bool>(it.may_miss);
    is::<u64>(it.missed);
}

fn topic_row(it: TopicRow) {
    is::<String>(it.name);
    is::<u64>(it.published);
    is::<f64>(it.published_ago);
    is::<u64>(it.unrouted);
    is::<Option<f64>>(it.unrouted_ago);
}

fn batch_row(it: BatchRow) {
    is::<String>(it.id);
    is::<String>(it.queue);
    is::<u64>(it.total);
    is::<u64>(it.done);
    is::<u64>(it.failed);
    is::<u64>(it.removed);
    is::<bool>(it.closed);
    is::<bool>(it.restored);
    is::<Option<f64>>(it.idle);
    is::<bool>(it.abandoned);
}

fn outbox_row(it: OutboxRow) {
    is::<String>(it.name);
    is::<Vec<String>>(it.relays);
    is::<BTreeMap<String, String>>(it.faults);
    is::<u64>(it.relayed);
    is::<u64>(it.duplicates);
    is::<f64>(it.oldest);
    is::<u64>(it.failed);
    is::<Option<String>>(it.failure);
    is::<BTreeMap<String, String>>(it.held);
}
