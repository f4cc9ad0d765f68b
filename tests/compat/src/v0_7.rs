//! What release 0.7.0 (commit 8e24f6ac) added: functions, fields, variants, and the traits of its types and futures.
//!
//! The functions are private and never called, so they are checked but make no code. That release added no type that a
//! program can construct from its fields or match exhaustively.

use std::{
    fmt::Debug,
    panic::{RefUnwindSafe, UnwindSafe},
    path::PathBuf,
    task::{Context, Poll},
    time::Duration,
};

use dchan::{
    Addr, Answers, Builder, HttpOnly, Job, JobId, JobSelection, JobState, Membership, Metrics,
    Namespace, Node, OpenQueue, OpenServer, OwnedPermit, Permit, Publish, PushAll, QueueError,
    QueueJob, QueueStatus, QuorumError, Receiver, RecvError, ReplicatedPush, ReplicatedQueue,
    Sender, Transport, TrySendError,
    core::{Expiries, Expiry, Version},
    overview::{Act, Action, ChannelRow, Dispatch, ReasonRow, Trouble},
    raft::{DataDirError, QuorumLoss},
    testing::{Cluster, DrainError},
    tls::Tls,
};
use futures::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};

use crate::{has, is};

/// Whether a future has that output, and can be spawned.
fn yields<T>(_: impl Future<Output = T> + Send) {}

/// Like `yields`, for a future that is also `Sync`.
fn yields_shared<T>(_: impl Future<Output = T> + Send + Sync) {}

has!(JobSelection: Clone + Debug + Send + Sync + Unpin);
has!(HttpOnly: Copy + Debug + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(Expiries: Copy + Debug + Eq + Serialize + DeserializeOwned);
has!(Expiries: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(Expiry: Copy + Debug + Eq + Serialize + DeserializeOwned);
has!(Expiry: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);

fn node<T>(node: &Node, name: &str) -> OpenQueue<T> {
    node.local_queue::<T>(name)
}

fn builder(builder: Builder) -> Builder {
    builder.http_only(HttpOnly::Read).http_only(HttpOnly::Push)
}

fn sender<T: Serialize + Send + 'static>(sender: Sender<T>) {
    is::<Result<Permit<'_, T>, TrySendError<()>>>(sender.try_reserve());
    is::<Result<OwnedPermit<T>, TrySendError<Sender<T>>>>(sender.try_reserve_owned());
}

fn receiver<T: Send + 'static>(receiver: &Receiver<T>) {
    is::<usize>(receiver.len());
    is::<bool>(receiver.is_empty());
}

fn receiving<T: DeserializeOwned + Send + 'static>(
    receiver: &mut Receiver<T>,
    buffer: &mut Vec<T>,
    limit: usize,
    cx: &mut Context<'_>,
) {
    is::<Result<usize, RecvError>>(receiver.blocking_recv_many(buffer, limit));
    is::<Poll<Result<Option<T>, RecvError>>>(receiver.poll_recv(cx));
}

fn idempotency_key<T: Send + 'static>(job: &Job<T>) -> JobId {
    Job::idempotency_key(job)
}

fn into_parts<T: DeserializeOwned + Send + 'static>(job: Job<T>) -> (T, Job<()>) {
    Job::into_parts(job)
}

/// A job derefs to the user's type, whose methods must stay within reach.
mod methods_of_the_user {
    #[derive(Clone, Copy, serde::Deserialize)]
    struct Own;

    impl Own {
        fn idempotency_key(&self) -> u8 {
            0
        }

        fn into_parts(self) -> u8 {
            0
        }
    }

    fn both(job: dchan::Job<Own>) -> [u8; 2] {
        [job.idempotency_key(), job.into_parts()]
    }
}

fn open_server<Req, F>(open: OpenServer<Req, F>) -> OpenServer<Req, F> {
    open.ordered()
}

fn answers<Resp: Send + 'static>(
    answers: Answers<Resp>,
    counts: impl Fn(&Resp) -> bool + Send + 'static,
) -> Answers<Resp> {
    answers.counting(counts)
}

fn quorum_error<Resp>(it: QuorumError<Resp>) {
    is::<usize>(it.uncounted);
}

fn queue<T>(queue: &ReplicatedQueue<T>, names: impl IntoIterator<Item = impl AsRef<str>>) {
    is::<JobSelection>(queue.select());
    yields::<Result<Vec<String>, QueueError>>(queue.retain_schedules(names));
    yields_shared(queue.retain_schedules(["daily"]));
}

fn push<T>(push: ReplicatedPush<T>) -> ReplicatedPush<T> {
    push.until_begun().wait_for_room()
}

fn push_all<T>(push: PushAll<T>) -> PushAll<T> {
    push.wait_for_room()
}

fn publish<T>(publish: Publish<T>) -> Publish<T> {
    publish.wait_for_room()
}

fn conditions(
    selection: JobSelection,
    group: impl Into<String>,
    reason: impl Into<String>,
    text: impl Into<String>,
    batch: JobId,
    age: Duration,
) -> JobSelection {
    let selection: JobSelection = selection.state(JobState::Failed).group(group).reason(reason);
    selection.contains(text).batch(batch).older_than(age).newer_than(age)
}

fn selection(it: &JobSelection, after: Option<&QueueJob>, most: usize) {
    yields_shared::<Result<usize, QueueError>>(it.count());
    yields_shared::<Result<Vec<QueueJob>, QueueError>>(it.jobs(after, most));
    yields_shared::<Result<usize, QueueError>>(it.retry());
    yields_shared::<Result<usize, QueueError>>(it.run_now());
    yields_shared::<Result<usize, QueueError>>(it.discard());
    yields_shared::<Result<usize, QueueError>>(it.cancel());
}

fn cluster(cluster: &Cluster) {
    yields_shared::<Result<Vec<(Namespace, QueueJob)>, DrainError>>(cluster.drain_ready());
}

fn transport(it: &dyn Transport) -> Option<Expiries> {
    it.certificate_expiries()
}

fn membership(it: &dyn Membership) -> BoxFuture<'_, Option<Version>> {
    it.refresh_view()
}

fn tls(it: &Tls) -> Expiries {
    it.expiries()
}

fn expiries(it: Expiries) {
    is::<fn(Expiry, Expiry) -> Expiries>(Expiries::new);
    is::<Expiry>(it.node);
    is::<Expiry>(it.authority);
}

fn expiry(it: &Expiry) {
    is::<fn(i64, u64) -> Expiry>(Expiry::new);
    is::<i64>(it.remaining_seconds);
    is::<u64>(it.lifetime_seconds);
    is::<[bool; 2]>([it.is_due(), it.is_urgent()]);
}

fn quorum_loss(it: QuorumLoss) {
    if let QuorumLoss::LeaderUnreachable { leader, reason } = it {
        is::<Addr>(leader);
        is::<String>(reason);
    }
}

fn data_dir_error(it: DataDirError) {
    if let DataDirError::OtherUser { path, owner } = it {
        is::<PathBuf>(path);
        is::<u32>(owner);
    }
}

fn metrics(it: Metrics) {
    is::<Option<Expiries>>(it.certificates);
    is::<u64>(it.quorum_requests_given_up);
}

fn queue_status(it: QueueStatus) {
    is::<usize>(it.sought);
}

fn action(it: Action) {
    is::<[Act; 2]>([Act::RetryShown, Act::DiscardShown]);
    is::<fn(Act, &str, &str, &str) -> Action>(Action::shown);
    is::<Option<String>>(it.cursor);
}

fn trouble(it: Trouble) {
    is::<Vec<String>>(it.includes);
}

fn channel_row(it: ChannelRow) {
    is::<u64>(it.sought);
}

fn reason_row(it: ReasonRow) {
    is::<String>(it.cursor);
}

fn dispatch(it: Dispatch) {
    is::<bool>(it.has_waiting_producers);
    is::<bool>(it.has_refused_pushes);
}
