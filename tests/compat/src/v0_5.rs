//! What release 0.5.0 (commit 6080d1ce) added: functions, fields, variants, and the traits of its types and futures.
//!
//! The functions are private and never called, so they are checked but make no code.

use std::{
    convert::Infallible,
    error::Error,
    fmt::{Debug, Display},
    io,
    num::NonZeroUsize,
    ops::RangeInclusive,
    panic::{RefUnwindSafe, UnwindSafe},
    path::Path,
    pin::Pin,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use dchan::{
    Backup, BackupError, BackupSummary, Builder, Dashboard, DashboardBody, FailedAttempt,
    FailureKind, Job, JobCounts, JobGroup, JobId, JobInfo, JobState, JobStatus, Lease, Namespace,
    Node, OpenJobs, OpenQueueError, OpenWorker, PushAll, PushOutcome, QueueError, QueueJob,
    ReplicatedPush, ReplicatedQueue, ScheduleStatus, Singleton, SingletonError, TimedWorker,
    core::{Durations, ReplicaMetrics},
    hex_id,
    overview::{Act, Action, Dispatch, ScheduleRow, SingletonRow, Snapshot},
    testing::{Cluster, DrainError},
};
use http::{Request, Response};
use hyper::body::Body;
use serde::{Deserializer, Serialize, Serializer, de::DeserializeOwned};
use tower::{BoxError, Service};

use crate::{has, is};

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Whether a future has that output, and can be spawned.
fn yields<T>(_: impl Future<Output = T> + Send) {}

has!(Backup: Debug + Send + Sync + Unpin);
has!(Backup: IntoFuture<IntoFuture = Boxed<Result<BackupSummary, BackupError>>>);
has!(BackupError: Error + From<io::Error> + From<QueueError> + Send + Sync + Unpin);
has!(BackupSummary: Clone + Debug + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(Dashboard: Clone + Debug + Send + Sync + Unpin);
has!(DashboardBody: Body<Data = Bytes, Error = Infallible> + Debug + Send + Unpin);
has!(DrainError: Clone + Eq + Error + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(FailedAttempt: Clone + Debug + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(FailureKind: Copy + Debug + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(JobGroup: Clone + Debug + Send + Sync + Unpin);
has!(JobInfo: Clone + Debug + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(JobStatus: Display);
has!(Lease: Clone + Debug + Send + Sync + Unpin);
has!(Singleton: Debug + Send + Sync + Unpin);
has!(SingletonError: Clone + Eq + Error + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);
has!(SingletonRow: Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(SingletonRow: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe);

fn node(node: &Node, file: impl AsRef<Path> + Copy) {
    is::<Backup>(node.backup(file));
    is::<Backup>(node.restore(file));
    yields::<Result<usize, QueueError>>(node.resume_restored());
    is::<Dashboard>(node.dashboard());
    is::<Singleton>(node.singleton("name"));
}

fn builder(builder: Builder, most: NonZeroUsize) -> Builder {
    builder.http_connections(most)
}

/// The type of the jobs needs no trait.
fn open_jobs<T>(
    node: &Node,
    number: u32,
    time: Duration,
    delays: RangeInclusive<Duration>,
) -> impl Debug + Send + Sync + Unpin {
    let open: OpenJobs<T> = node.jobs::<T>("name");
    let open: OpenJobs<T> = open.attempts(number).retry_after(delays).keep_outcomes(time);
    let open: OpenJobs<T> = open.at_once(number).at_once_per_group(number);
    let open: OpenJobs<T> = open.rate(number, time).rate_per_group(number, time).clear_limits();
    open
}

fn opening<T: 'static>(open: OpenJobs<T>) -> Boxed<Result<ReplicatedQueue<T>, OpenQueueError>> {
    open.into_future()
}

fn push<T>(
    push: ReplicatedPush<T>,
    time: SystemTime,
    attempts: u32,
    delays: RangeInclusive<Duration>,
) -> ReplicatedPush<T> {
    push.at(time).attempts(attempts).retry_after(delays)
}

fn push_all<T>(
    push: PushAll<T>,
    time: SystemTime,
    attempts: u32,
    delays: RangeInclusive<Duration>,
) -> PushAll<T> {
    push.at(time).attempts(attempts).retry_after(delays)
}

fn queue<T>(queue: &ReplicatedQueue<T>, group: impl Into<String>) {
    is::<JobGroup>(queue.group(group));
    yields::<Result<bool, QueueError>>(queue.pause_schedule("name"));
    yields::<Result<bool, QueueError>>(queue.resume_schedule("name"));
    yields::<Result<Option<PushOutcome>, QueueError>>(queue.run_schedule_now("name"));
}

fn group(group: &JobGroup, state: JobState, after: Option<&QueueJob>, most: usize) {
    yields::<Result<JobCounts, QueueError>>(group.counts());
    yields::<Result<Vec<QueueJob>, QueueError>>(group.jobs(state, after, most));
    yields::<Result<usize, QueueError>>(group.retry_failed());
    yields::<Result<usize, QueueError>>(group.cancel());
}

fn schedule_status(it: ScheduleStatus) {
    is::<Option<String>>(it.zone_rules);
    is::<bool>(it.is_paused);
    is::<Option<JobStatus>>(it.last_status);
}

fn job<T: Send + 'static>(job: &Job<T>, id: JobId) {
    is::<Option<JobInfo>>(Job::info(job));
    is::<JobId>(id.child("label"));
}

/// A job derefs to the user's type, whose methods must stay within reach.
mod methods_of_the_user {
    struct Own;

    impl Own {
        fn info(&self) -> u8 {
            0
        }
    }

    fn info(job: &dchan::Job<Own>) -> u8 {
        job.info()
    }
}

fn job_info(it: JobInfo) {
    is::<Namespace>(it.queue);
    is::<Option<String>>(it.group);
    is::<SystemTime>(it.pushed_at);
    is::<bool>(it.is_last_attempt);
}

fn on_failure<T>(
    open: OpenWorker<T>,
    hook: impl Fn(FailedAttempt) + Send + Sync + 'static,
) -> OpenWorker<T> {
    open.on_failure(hook)
}

fn timed_on_failure<T: DeserializeOwned + Send + 'static>(
    timed: TimedWorker<T>,
    hook: impl Fn(FailedAttempt) + Send + Sync + 'static,
) -> TimedWorker<T> {
    timed.on_failure(hook)
}

fn failed_attempt(it: FailedAttempt) {
    is::<JobId>(it.id);
    is::<u32>(it.attempt);
    is::<FailureKind>(it.kind);
    is::<String>(it.reason);
    is::<bool>(it.is_last);
    is::<Option<JobInfo>>(it.info);
    match it.kind {
        FailureKind::Error | FailureKind::Panic => {}
        FailureKind::TimeLimit | FailureKind::Refusal => {}
        _ => {}
    }
}

/// The task may borrow, and neither it nor its error need be `Sync`.
fn singleton<F, Fut, E>(singleton: Singleton, task: F)
where
    F: FnOnce(Lease) -> Fut + Clone + Send,
    Fut: Future<Output = Result<(), E>> + Send,
    E: Display,
{
    yields::<Result<(), SingletonError>>(singleton.run::<F, Fut, E>(task));
}

fn lease(lease: &Lease) {
    is::<i64>(lease.token());
    is::<bool>(lease.is_valid());
}

fn singleton_error(it: SingletonError) {
    match it {
        SingletonError::Refused(reason) => is::<String>(reason),
        SingletonError::NodeStopped => {}
        _ => {}
    }
}

fn backup(backup: Backup, report: impl Fn(u64, u64) + Send + Sync + 'static) -> Backup {
    backup.on_progress(report)
}

fn backup_summary(it: BackupSummary) {
    is::<SystemTime>(it.taken_at);
    is::<[u64; 4]>([it.queues, it.jobs, it.schedules, it.remembered]);
}

fn backup_error(it: BackupError) {
    match it {
        BackupError::File(error) => is::<io::Error>(error),
        BackupError::Invalid(reason) => is::<String>(reason),
        BackupError::Queues(error) => is::<QueueError>(error),
        BackupError::Unfinished(error) => is::<Box<BackupError>>(error),
        _ => {}
    }
}

fn dashboard<B>(dashboard: Dashboard, request: Request<B>)
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    let mut dashboard: Dashboard = dashboard.with_actions();
    is::<Boxed<Result<Response<DashboardBody>, Infallible>>>(dashboard.call(request));
}

fn hex_ids<'de, S: Serializer, D: Deserializer<'de>>(id: &JobId, to: S, from: D) {
    is::<Result<S::Ok, S::Error>>(hex_id::serialize::<S>(id, to));
    is::<Result<JobId, D::Error>>(hex_id::deserialize::<D>(from));
}

fn drain(cluster: &Cluster, limit: Duration) {
    yields::<Result<Vec<(Namespace, QueueJob)>, DrainError>>(cluster.drain());
    yields::<Result<Vec<(Namespace, QueueJob)>, DrainError>>(cluster.drain_within(limit));
}

fn replica_metrics(it: ReplicaMetrics) {
    is::<Durations>(it.writes);
    is::<Option<String>>(it.slow_disk);
}

fn actions(action: Action) {
    is::<Option<String>>(action.group);
    is::<Option<String>>(action.schedule);
    is::<Action>(Action::group(Act::Cancel, "queue", "group"));
    for act in [Act::PauseSchedule, Act::ResumeSchedule, Act::RunSchedule] {
        is::<Action>(Action::schedule(act, "queue", "schedule"));
    }
}

fn rows(snapshot: Snapshot, dispatch: Dispatch, schedule: ScheduleRow, singleton: SingletonRow) {
    is::<Vec<SingletonRow>>(snapshot.singletons);
    is::<Option<bool>>(dispatch.restored);
    is::<bool>(schedule.paused);
    is::<String>(schedule.last_job);
    is::<String>(schedule.last_status);
    is::<String>(singleton.name);
    is::<String>(singleton.node);
    is::<i64>(singleton.token);
}
