//! Every public `async fn`, and every function that returns `impl Trait`, with the auto traits of its result.
//!
//! A function whose name ends in `_is_send` or the like has the further bounds that this trait needs.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dchan::{
    Addr, Answers, Builder, CallError, Client, Delivery, FlushError, Founder, FounderChange,
    Headers, Job, JobCounts, JobEnd, JobId, JobState, JobStatus, Membership, MembershipError,
    Namespace, Node, NodeEntry, NodeId, OpenError, OpenWorker, OwnedPermit, Permit, PermitError,
    Push, PushError, PushOutcome, QueueAt, QueueChange, QueueError, QueueJob, QueueStatus,
    QuorumError, Receipt, ReceiptError, Receiver, ReceiverId, RecvError, ReplicatedQueue,
    ScheduleStatus, SendError, SendTimeoutError, Sender, Server, ShutdownError, StartError,
    StrandedJobs, TimedWorker, Transport, TransportError, View, Worker, in_trace,
    in_trace_with_state, overview, raft, testing,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

fn overview_overview_next(
    this: &mut overview::Overview,
) -> impl Future<Output = overview::Snapshot> + Send {
    overview::Overview::next(this)
}

fn overview_overview_act(
    this: &overview::Overview,
    action: &overview::Action,
) -> impl Future<Output = Result<String, overview::ActError>> + Send {
    overview::Overview::act(this, action)
}

fn testing_cluster_kill(this: &testing::Cluster, at: usize) -> impl Future<Output = ()> + Send {
    testing::Cluster::kill(this, at)
}

fn testing_cluster_restart(
    this: &testing::Cluster,
    at: usize,
) -> impl Future<Output = Node> + Send {
    testing::Cluster::restart(this, at)
}

fn testing_cluster_replace_disk(
    this: &testing::Cluster,
    at: usize,
) -> impl Future<Output = Node> + Send {
    testing::Cluster::replace_disk(this, at)
}

fn testing_cluster_skip(
    this: &testing::Cluster,
    time: Duration,
) -> impl Future<Output = ()> + Send + Sync {
    testing::Cluster::skip(this, time)
}

fn builder_start(this: Builder) -> impl Future<Output = Result<Node, StartError>> + Send {
    Builder::start(this)
}

fn node_change_queue(
    this: &Node,
    name: &Namespace,
    change: QueueChange,
) -> impl Future<Output = Vec<(NodeId, Result<usize, QueueError>)>> + Send {
    Node::change_queue(this, name, change)
}

fn node_change_founders(
    this: &Node,
    change: FounderChange,
) -> impl Future<Output = Result<(), MembershipError>> + Send {
    Node::change_founders(this, change)
}

fn node_replicate_queue(
    this: &Node,
    name: &Namespace,
) -> impl Future<Output = Result<usize, QueueError>> + Send {
    Node::replicate_queue(this, name)
}

fn node_stranded_jobs(
    this: &Node,
) -> impl Future<Output = Result<Vec<StrandedJobs>, QueueError>> + Send {
    Node::stranded_jobs(this)
}

fn node_forget_stranded_jobs(
    this: &Node,
    addr: &Addr,
    queue: Option<&Namespace>,
) -> impl Future<Output = Result<usize, QueueError>> + Send {
    Node::forget_stranded_jobs(this, addr, queue)
}

fn node_shutdown(this: Node) -> impl Future<Output = Result<(), ShutdownError>> + Send {
    Node::shutdown(this)
}

fn node_shutdown_within(
    this: Node,
    time: Duration,
) -> impl Future<Output = Result<(), ShutdownError>> + Send {
    Node::shutdown_within(this, time)
}

fn push_with_outcome<T: Serialize + Send + 'static>(
    this: Push<T>,
) -> impl Future<Output = Result<PushOutcome, PushError<T>>> + Send {
    Push::<T>::with_outcome(this)
}

fn queue_at_try_status(
    this: &QueueAt,
) -> impl Future<Output = Result<Vec<QueueStatus>, QueueError>> + Send {
    QueueAt::try_status(this)
}

fn queue_at_try_jobs(
    this: &QueueAt,
    queue: &Namespace,
    state: JobState,
    after: Option<&QueueJob>,
    most: usize,
) -> impl Future<Output = Result<Vec<QueueJob>, QueueError>> + Send {
    QueueAt::try_jobs(this, queue, state, after, most)
}

fn queue_at_try_read(
    this: &QueueAt,
    queue: &Namespace,
    job: JobId,
) -> impl Future<Output = Result<Option<dchan::core::StoredMessage>, QueueError>> + Send {
    QueueAt::try_read(this, queue, job)
}

fn queue_at_excerpt(
    this: &QueueAt,
    queue: &Namespace,
    job: JobId,
) -> impl Future<Output = Result<Option<String>, QueueError>> + Send {
    QueueAt::excerpt(this, queue, job)
}

fn queue_at_try_change(
    this: &QueueAt,
    queue: &Namespace,
    change: QueueChange,
) -> impl Future<Output = Result<usize, QueueError>> + Send {
    QueueAt::try_change(this, queue, change)
}

fn queue_at_delete(
    this: &QueueAt,
    queue: &Namespace,
) -> impl Future<Output = Result<usize, QueueError>> + Send {
    QueueAt::delete(this, queue)
}

fn queue_at_status(this: &QueueAt) -> impl Future<Output = Vec<QueueStatus>> + Send {
    QueueAt::status(this)
}

fn queue_at_jobs(
    this: &QueueAt,
    queue: &Namespace,
    state: JobState,
    after: Option<&QueueJob>,
    most: usize,
) -> impl Future<Output = Vec<QueueJob>> + Send {
    QueueAt::jobs(this, queue, state, after, most)
}

fn queue_at_read(
    this: &QueueAt,
    queue: &Namespace,
    job: JobId,
) -> impl Future<Output = Option<dchan::core::StoredMessage>> + Send {
    QueueAt::read(this, queue, job)
}

fn queue_at_change(
    this: &QueueAt,
    queue: &Namespace,
    change: QueueChange,
) -> impl Future<Output = Result<usize, CallError>> + Send {
    QueueAt::change(this, queue, change)
}

fn replicated_queue_unschedule<T>(
    this: &ReplicatedQueue<T>,
    name: &str,
) -> impl Future<Output = Result<bool, QueueError>> + Send + Sync {
    ReplicatedQueue::<T>::unschedule(this, name)
}

fn replicated_queue_schedules<T>(
    this: &ReplicatedQueue<T>,
) -> impl Future<Output = Result<Vec<ScheduleStatus>, QueueError>> + Send {
    ReplicatedQueue::<T>::schedules(this)
}

fn replicated_queue_outcome<T>(
    this: &ReplicatedQueue<T>,
    job: JobId,
) -> impl Future<Output = Result<JobEnd, QueueError>> + Send + Sync {
    ReplicatedQueue::<T>::outcome(this, job)
}

fn replicated_queue_cancel<T>(
    this: &ReplicatedQueue<T>,
    job: JobId,
) -> impl Future<Output = Result<JobStatus, QueueError>> + Send + Sync {
    ReplicatedQueue::<T>::cancel(this, job)
}

fn replicated_queue_state<T>(
    this: &ReplicatedQueue<T>,
    job: JobId,
) -> impl Future<Output = Result<JobStatus, QueueError>> + Send {
    ReplicatedQueue::<T>::state(this, job)
}

fn replicated_queue_counts<T>(
    this: &ReplicatedQueue<T>,
) -> impl Future<Output = Result<JobCounts, QueueError>> + Send {
    ReplicatedQueue::<T>::counts(this)
}

fn replicated_queue_jobs<T>(
    this: &ReplicatedQueue<T>,
    state: JobState,
    after: Option<&QueueJob>,
    most: usize,
) -> impl Future<Output = Result<Vec<QueueJob>, QueueError>> + Send {
    ReplicatedQueue::<T>::jobs(this, state, after, most)
}

fn replicated_queue_read<T: DeserializeOwned>(
    this: &ReplicatedQueue<T>,
    job: JobId,
) -> impl Future<Output = Result<Option<T>, QueueError>> + Send {
    ReplicatedQueue::<T>::read(this, job)
}

fn replicated_queue_retry<T>(
    this: &ReplicatedQueue<T>,
    job: JobId,
) -> impl Future<Output = Result<bool, QueueError>> + Send + Sync {
    ReplicatedQueue::<T>::retry(this, job)
}

fn replicated_queue_discard<T>(
    this: &ReplicatedQueue<T>,
    job: JobId,
) -> impl Future<Output = Result<bool, QueueError>> + Send + Sync {
    ReplicatedQueue::<T>::discard(this, job)
}

fn replicated_queue_pause<T>(
    this: &ReplicatedQueue<T>,
) -> impl Future<Output = Result<(), QueueError>> + Send + Sync {
    ReplicatedQueue::<T>::pause(this)
}

fn replicated_queue_resume<T>(
    this: &ReplicatedQueue<T>,
) -> impl Future<Output = Result<(), QueueError>> + Send + Sync {
    ReplicatedQueue::<T>::resume(this)
}

fn replicated_queue_is_paused<T>(
    this: &ReplicatedQueue<T>,
) -> impl Future<Output = Result<bool, QueueError>> + Send {
    ReplicatedQueue::<T>::is_paused(this)
}

fn replicated_queue_change<T>(
    this: &ReplicatedQueue<T>,
    change: QueueChange,
) -> impl Future<Output = Result<usize, QueueError>> + Send + Sync {
    ReplicatedQueue::<T>::change(this, change)
}

fn addr_reach<T, F: Future<Output = Result<T, TransportError>>>(
    this: &Addr,
    connect: impl FnMut(SocketAddr) -> F,
) -> impl Future<Output = Result<T, TransportError>> {
    Addr::reach::<T, F>(this, connect)
}

fn addr_reach_is_send<T: Send, F: Future<Output = Result<T, TransportError>> + Send>(
    this: &Addr,
    connect: impl FnMut(SocketAddr) -> F + Send,
) -> impl Future<Output = Result<T, TransportError>> + Send {
    Addr::reach::<T, F>(this, connect)
}

fn addr_reach_is_sync<
    T: Send + Sync,
    F: Future<Output = Result<T, TransportError>> + Send + Sync,
>(
    this: &Addr,
    connect: impl FnMut(SocketAddr) -> F + Send + Sync,
) -> impl Future<Output = Result<T, TransportError>> + Sync {
    Addr::reach::<T, F>(this, connect)
}

fn answers_first<Resp: Send + 'static>(
    this: Answers<Resp>,
) -> impl Future<Output = Result<(NodeId, Resp), QuorumError<Resp>>> + Send {
    Answers::<Resp>::first(this)
}

fn answers_majority<Resp: Send + 'static>(
    this: Answers<Resp>,
) -> impl Future<Output = Result<Vec<(NodeId, Resp)>, QuorumError<Resp>>> + Send {
    Answers::<Resp>::majority(this)
}

fn answers_at_least<Resp: Send + 'static>(
    this: Answers<Resp>,
    needed: usize,
) -> impl Future<Output = Result<Vec<(NodeId, Resp)>, QuorumError<Resp>>> + Send {
    Answers::<Resp>::at_least(this, needed)
}

fn answers_all<Resp: Send + 'static>(
    this: Answers<Resp>,
) -> impl Future<Output = Result<Vec<(NodeId, Resp)>, QuorumError<Resp>>> + Send {
    Answers::<Resp>::all(this)
}

fn client_wait_for_servers<Req, Resp>(
    this: &Client<Req, Resp>,
    count: usize,
) -> impl Future<Output = Result<(), CallError>> + Send + Sync {
    Client::<Req, Resp>::wait_for_servers(this, count)
}

fn server_close(this: Server) -> impl Future<Output = ()> + Send + Sync {
    Server::close(this)
}

fn server_closed(this: &mut Server) -> impl Future<Output = ()> + Send + Sync {
    Server::closed(this)
}

fn job_cancelled<T: Send + 'static>(
    this: &Job<T>,
) -> impl Future<Output = ()> + Send + Sync + 'static {
    Job::<T>::cancelled(this)
}

fn receipt_taken(
    this: &mut Receipt,
) -> impl Future<Output = Result<(), ReceiptError>> + Send + Sync {
    Receipt::taken(this)
}

fn receipt_taken_within(
    this: &mut Receipt,
    time: Duration,
) -> impl Future<Output = Result<(), ReceiptError>> + Send + Sync {
    Receipt::taken_within(this, time)
}

fn receiver_hand_back<T: Send + 'static>(this: Receiver<T>) -> impl Future<Output = ()> + Send {
    Receiver::<T>::hand_back(this)
}

fn receiver_hand_back_with<T: Send + 'static>(
    this: Receiver<T>,
    untaken: Vec<T>,
) -> impl Future<Output = Vec<T>> + Send + 'static {
    Receiver::<T>::hand_back_with(this, untaken)
}

fn receiver_recv<T: DeserializeOwned + Send + 'static>(
    this: &mut Receiver<T>,
) -> impl Future<Output = Result<Option<T>, RecvError>> + Send {
    Receiver::<T>::recv(this)
}

fn receiver_recv_delivery<T: DeserializeOwned + Send + 'static>(
    this: &mut Receiver<T>,
) -> impl Future<Output = Result<Option<Delivery<T>>, RecvError>> + Send {
    Receiver::<T>::recv_delivery(this)
}

fn receiver_recv_many<T: DeserializeOwned + Send + 'static>(
    this: &mut Receiver<T>,
    buffer: &mut Vec<T>,
    limit: usize,
) -> impl Future<Output = Result<usize, RecvError>> + Send {
    Receiver::<T>::recv_many(this, buffer, limit)
}

fn sender_broadcast<T: Serialize + Clone + Send + 'static>(
    this: &Sender<T>,
    value: T,
) -> impl Future<Output = Result<usize, SendError<T>>> + Send {
    Sender::<T>::broadcast(this, value)
}

fn sender_broadcast_is_sync<T: Serialize + Clone + Send + 'static + Sync>(
    this: &Sender<T>,
    value: T,
) -> impl Future<Output = Result<usize, SendError<T>>> + Sync {
    Sender::<T>::broadcast(this, value)
}

fn sender_broadcast_with<T: Serialize + Clone + Send + 'static>(
    this: &Sender<T>,
    headers: Headers,
    value: T,
) -> impl Future<Output = Result<usize, SendError<T>>> + Send {
    Sender::<T>::broadcast_with(this, headers, value)
}

fn sender_broadcast_with_is_sync<T: Serialize + Clone + Send + 'static + Sync>(
    this: &Sender<T>,
    headers: Headers,
    value: T,
) -> impl Future<Output = Result<usize, SendError<T>>> + Sync {
    Sender::<T>::broadcast_with(this, headers, value)
}

fn sender_closed<T>(this: &Sender<T>) -> impl Future<Output = ()> + Send + Sync {
    Sender::<T>::closed(this)
}

fn sender_wait_for_receivers<T>(
    this: &Sender<T>,
    count: usize,
) -> impl Future<Output = Result<(), PermitError>> + Send + Sync {
    Sender::<T>::wait_for_receivers(this, count)
}

fn sender_flush<T>(this: &Sender<T>) -> impl Future<Output = Result<(), FlushError>> + Send + Sync {
    Sender::<T>::flush(this)
}

fn sender_close<T>(this: Sender<T>) -> impl Future<Output = Result<(), FlushError>> + Send + Sync {
    Sender::<T>::close(this)
}

fn sender_send<T: Serialize + Send + 'static>(
    this: &Sender<T>,
    value: T,
) -> impl Future<Output = Result<(), SendError<T>>> + Send {
    Sender::<T>::send(this, value)
}

fn sender_send_with<T: Serialize + Send + 'static>(
    this: &Sender<T>,
    headers: Headers,
    value: T,
) -> impl Future<Output = Result<(), SendError<T>>> + Send {
    Sender::<T>::send_with(this, headers, value)
}

fn sender_send_tracked<T: Serialize + Send + 'static>(
    this: &Sender<T>,
    value: T,
) -> impl Future<Output = Result<Receipt, SendError<T>>> + Send {
    Sender::<T>::send_tracked(this, value)
}

fn sender_send_timeout<T: Serialize + Send + 'static>(
    this: &Sender<T>,
    value: T,
    time: Duration,
) -> impl Future<Output = Result<(), SendTimeoutError<T>>> + Send {
    Sender::<T>::send_timeout(this, value, time)
}

fn sender_reserve<T: Serialize + Send + 'static>(
    this: &Sender<T>,
) -> impl Future<Output = Result<Permit<'_, T>, PermitError>> + Send + Sync {
    Sender::<T>::reserve(this)
}

fn sender_reserve_owned<T: Serialize + Send + 'static>(
    this: Sender<T>,
) -> impl Future<Output = Result<OwnedPermit<T>, PermitError>> + Send + Sync {
    Sender::<T>::reserve_owned(this)
}

fn worker_recv<T: DeserializeOwned + Send + 'static>(
    this: &mut Worker<T>,
) -> impl Future<Output = Result<Option<Job<T>>, RecvError>> + Send {
    Worker::<T>::recv(this)
}

fn headers_iter(this: &Headers) -> impl Iterator<Item = (&str, &str)> + Send + Sync + Unpin {
    Headers::iter(this)
}

fn view_receivers_of(
    this: &View,
    namespace: &Namespace,
) -> impl Iterator<Item = (ReceiverId, NodeId)> + Send + Sync + Unpin {
    View::receivers_of(this, namespace)
}

fn view_nodes_with<'this>(
    this: &'this View,
    key: &str,
    value: &str,
) -> impl Iterator<Item = (NodeId, &'this NodeEntry)> + Send + Sync + Unpin {
    View::nodes_with(this, key, value)
}

fn view_receivers_on<'this>(
    this: &'this View,
    node: NodeId,
) -> impl Iterator<Item = &'this (Namespace, ReceiverId)> + Send + Sync + Unpin {
    View::receivers_on(this, node)
}

fn core_durations_buckets(
    this: &dchan::core::Durations,
) -> impl Iterator<Item = (Duration, u64)> + Send + Sync + Unpin {
    dchan::core::Durations::buckets(this)
}

fn core_node_founders(
    this: &dchan::core::Node,
) -> impl Future<Output = Result<Vec<Founder>, MembershipError>> + Send {
    dchan::core::Node::founders(this)
}

fn core_node_change_founders(
    this: &dchan::core::Node,
    change: FounderChange,
) -> impl Future<Output = Result<(), MembershipError>> + Send {
    dchan::core::Node::change_founders(this, change)
}

fn core_node_shutdown(
    this: dchan::core::Node,
) -> impl Future<Output = Result<(), ShutdownError>> + Send {
    dchan::core::Node::shutdown(this)
}

fn core_node_shutdown_within(
    this: dchan::core::Node,
    time: Duration,
) -> impl Future<Output = Result<(), ShutdownError>> + Send {
    dchan::core::Node::shutdown_within(this, time)
}

fn core_node_start(
    options: dchan::core::NodeOptions,
    transport: Arc<dyn Transport>,
    membership: Arc<dyn Membership>,
) -> impl Future<Output = Result<dchan::core::Node, dchan::core::StartError>> + Send {
    dchan::core::Node::start(options, transport, membership)
}

fn open_worker_run<
    T: DeserializeOwned + Send + 'static,
    F: FnOnce(Job<T>) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + 'static,
>(
    this: OpenWorker<T>,
    handler: F,
) -> impl Future<Output = Result<(), OpenError>> + Send {
    OpenWorker::<T>::run::<F, Fut, E>(this, handler)
}

fn timed_worker_run<
    T: DeserializeOwned + Send + 'static,
    F: FnOnce(Job<T>) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + 'static,
>(
    this: TimedWorker<T>,
    handler: F,
) -> impl Future<Output = Result<(), OpenError>> + Send {
    TimedWorker::<T>::run::<F, Fut, E>(this, handler)
}

fn core_requests_identify(
    this: &dchan::core::Requests,
    at: &Addr,
    within: Duration,
) -> impl Future<Output = Result<dchan::core::PeerInfo, dchan::core::RequestError>> + Send + Sync {
    dchan::core::Requests::identify(this, at, within)
}

fn core_requests_ask(
    this: &dchan::core::Requests,
    to: NodeId,
    at: &Addr,
    body: Bytes,
    within: Duration,
) -> impl Future<Output = Result<Bytes, dchan::core::RequestError>> + Send + Sync {
    dchan::core::Requests::ask(this, to, at, body, within)
}

fn call_in_trace<F: Future>(
    traceparent: Option<&str>,
    work: F,
) -> impl Future<Output = <F as Future>::Output> {
    in_trace::<F>(traceparent, work)
}

fn call_in_trace_is_send<F: Future + Send>(
    traceparent: Option<&str>,
    work: F,
) -> impl Future<Output = <F as Future>::Output> + Send {
    in_trace::<F>(traceparent, work)
}

fn call_in_trace_is_sync<F: Future + Sync>(
    traceparent: Option<&str>,
    work: F,
) -> impl Future<Output = <F as Future>::Output> + Sync {
    in_trace::<F>(traceparent, work)
}

fn call_in_trace_is_static<F: Future + 'static>(
    traceparent: Option<&str>,
    work: F,
) -> impl Future<Output = <F as Future>::Output> + 'static {
    in_trace::<F>(traceparent, work)
}

fn call_in_trace_with_state<F: Future>(
    traceparent: Option<&str>,
    tracestate: Option<&str>,
    work: F,
) -> impl Future<Output = <F as Future>::Output> {
    in_trace_with_state::<F>(traceparent, tracestate, work)
}

fn call_in_trace_with_state_is_send<F: Future + Send>(
    traceparent: Option<&str>,
    tracestate: Option<&str>,
    work: F,
) -> impl Future<Output = <F as Future>::Output> + Send {
    in_trace_with_state::<F>(traceparent, tracestate, work)
}

fn call_in_trace_with_state_is_sync<F: Future + Sync>(
    traceparent: Option<&str>,
    tracestate: Option<&str>,
    work: F,
) -> impl Future<Output = <F as Future>::Output> + Sync {
    in_trace_with_state::<F>(traceparent, tracestate, work)
}

fn call_in_trace_with_state_is_static<F: Future + 'static>(
    traceparent: Option<&str>,
    tracestate: Option<&str>,
    work: F,
) -> impl Future<Output = <F as Future>::Output> + 'static {
    in_trace_with_state::<F>(traceparent, tracestate, work)
}

fn core_frame_batch_iter(
    this: &dchan::core::FrameBatch,
) -> impl Iterator<Item = &dchan::core::Frame> + Send + Sync + Unpin {
    dchan::core::FrameBatch::iter(this)
}

fn raft_recovery_open(
    path: impl AsRef<Path>,
) -> impl Future<Output = Result<raft::Recovery, raft::RecoveryError>> {
    raft::Recovery::open(path)
}

fn raft_recovery_open_is_send(
    path: impl AsRef<Path> + Send,
) -> impl Future<Output = Result<raft::Recovery, raft::RecoveryError>> + Send {
    raft::Recovery::open(path)
}

fn raft_recovery_open_is_sync(
    path: impl AsRef<Path> + Sync,
) -> impl Future<Output = Result<raft::Recovery, raft::RecoveryError>> + Sync {
    raft::Recovery::open(path)
}

fn raft_recovery_run(
    this: raft::Recovery,
) -> impl Future<Output = Result<(), raft::RecoveryError>> + Send + Sync {
    raft::Recovery::run(this)
}
