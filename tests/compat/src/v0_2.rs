//! The first part of what release 0.2.0 (commit 634ff55) added to the public functions and types of 0.1.0, used as programs
//! use it. Found by comparing what rustdoc says of both.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io;
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

use dchan::core::{
    DeadLetter, Done, Dropped, Job, Metrics, Namespace, Node, NodeId, OpenError, OpenSender,
    OpenWorker, ReceiptError, Receiver, ReceiverId, RecvError, RetainedMetrics, SocketRetry,
    StartError, TransportError, Worker,
};
use dchan::raft::{DataDir, DataDirError};
use dchan::tls::{AuthorityError, TlsError};
use dchan::{Builder, Node as FacadeNode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{has, is};

/// The names of the facade stand for the types of core.
pub fn facade_names(
    letter: dchan::DeadLetter<u64>,
    done: dchan::Done,
    job: dchan::Job<u64>,
    opening: dchan::OpenWorker<u64>,
    worker: dchan::Worker<u64>,
) -> (DeadLetter<u64>, Done, Job<u64>, OpenWorker<u64>, Worker<u64>) {
    (letter, done, job, opening, worker)
}

pub fn builder_join_unless_founder(this: Builder) -> Builder {
    Builder::join_unless_founder(this)
}

pub fn node_worker<T: DeserializeOwned + Send + 'static>(this: &Node, name: &str) -> OpenWorker<T> {
    Node::worker(this, name)
}

pub fn facade_node_worker(this: &FacadeNode, name: &str) -> OpenWorker<u64> {
    this.worker(name)
}

pub fn open_worker_at_once<T>(this: OpenWorker<T>, jobs: usize) -> OpenWorker<T> {
    OpenWorker::at_once(this, jobs)
}

pub async fn open_worker_await<T: DeserializeOwned + Send + 'static>(
    this: OpenWorker<T>,
) -> Result<Worker<T>, OpenError> {
    this.await
}

pub fn open_sender_attempts<T>(this: OpenSender<T>, attempts: u8) -> OpenSender<T> {
    OpenSender::attempts(this, attempts)
}

pub fn open_sender_dead_letters<T>(this: OpenSender<T>, channel: &str) -> OpenSender<T> {
    OpenSender::dead_letters(this, channel)
}

pub fn open_error_variants(it: OpenError) {
    match it {
        OpenError::Conflict { channel } => is::<(Namespace,)>((channel,)),
        _ => {}
    }
}

pub fn worker_namespace<T: Send + 'static>(this: &Worker<T>) -> &Namespace {
    Worker::namespace(this)
}

pub fn worker_id<T: Send + 'static>(this: &Worker<T>) -> ReceiverId {
    Worker::id(this)
}

pub fn worker_close<T: Send + 'static>(this: &mut Worker<T>) {
    Worker::close(this);
}

pub fn worker_recv<T: DeserializeOwned + Send + 'static>(
    this: &mut Worker<T>,
) -> impl Future<Output = Result<Option<Job<T>>, RecvError>> + Send {
    Worker::recv(this)
}

pub fn job_deref<T: Send + 'static>(this: &Job<T>) -> &T {
    Deref::deref(this)
}

pub fn job_done<T: Send + 'static>(this: Job<T>) -> Done {
    Job::done(this)
}

pub fn job_retry<T: Send + 'static>(this: Job<T>) {
    Job::retry(this);
}

pub fn job_fail<T: Send + 'static>(this: Job<T>, reason: impl Display) {
    Job::fail(this, reason);
}

pub fn job_refuse<T: Send + 'static>(this: Job<T>, reason: impl Display) {
    Job::refuse(this, reason);
}

pub fn job_hand_back<T: Send + 'static>(this: Job<T>) {
    Job::hand_back(this);
}

pub fn job_attempt<T: Send + 'static>(this: &Job<T>) -> u32 {
    Job::attempt(this)
}

pub fn job_from<T: Send + 'static>(this: &Job<T>) -> NodeId {
    Job::from(this)
}

pub fn done_await(this: Done) -> impl Future<Output = bool> + Send {
    this.into_future()
}

pub fn dead_letter_fields(it: DeadLetter<u64>) -> DeadLetter<u64> {
    let DeadLetter { reason, attempts, channel, from, message } = it;
    is::<(&String, u8, &Namespace, NodeId, u64)>((&reason, attempts, &channel, from, message));
    DeadLetter { reason, attempts, channel, from, message }
}

pub fn receiver_close_when_done<T: Send + 'static>(this: &mut Receiver<T>) {
    Receiver::close_when_done(this);
}

pub fn receipt_error_variants(it: ReceiptError) {
    match it {
        ReceiptError::Failed => {}
        _ => {}
    }
}

pub fn dropped_fields(it: Dropped) {
    is::<u64>(it.failed);
}

pub fn metrics_fields(it: Metrics) {
    is::<RetainedMetrics>(it.retained_jobs);
}

pub fn start_error_variants(it: StartError) {
    match it {
        StartError::Runtime { missing } => is::<(&'static str,)>((missing,)),
        _ => {}
    }
}

pub fn transport_error_is_port_closed(this: &TransportError) -> bool {
    TransportError::is_port_closed(this)
}

pub fn socket_retry_after(this: &mut SocketRetry, error: &io::Error) -> Option<Duration> {
    SocketRetry::after(this, error)
}

pub fn socket_retry_is_stuck(this: &SocketRetry) -> bool {
    SocketRetry::is_stuck(this)
}

pub fn socket_retry_on_success(this: &mut SocketRetry) {
    SocketRetry::on_success(this);
}

pub fn data_dir_in_memory() -> DataDir {
    DataDir::in_memory()
}

pub fn data_dir_error_variants(it: DataDirError) {
    match it {
        DataDirError::Open { path } => is::<(PathBuf,)>((path,)),
        DataDirError::OtherDatabase { path, found } => is::<(PathBuf, u8)>((path, found)),
        DataDirError::NotOpened { path, reason } => is::<(PathBuf, String)>((path, reason)),
        _ => {}
    }
}

pub fn authority_error_variants(it: AuthorityError) {
    match it {
        AuthorityError::Pem(it) => is::<TlsError>(it),
        AuthorityError::Unreadable => {}
        AuthorityError::NotAnAuthority { subject } => is::<(String,)>((subject,)),
        AuthorityError::Expired { until } => is::<(String,)>((until,)),
        AuthorityError::OtherKey => {}
        _ => {}
    }
}

has!(Worker<u64>: Send + Debug);
has!(OpenWorker<u64>: Send + Sync + Debug);
has!(Job<u64>: Send + Sync + Debug);
has!(Done: Send + Sync + Debug);
has!(DeadLetter<u64>: Send + Sync + Clone + Debug + PartialEq + Eq + Hash + Serialize + DeserializeOwned);
has!(SocketRetry: Send + Sync + Debug + Default);
has!(AuthorityError: Error + From<TlsError>);
