//! The second part of what release 0.2.0 (commit 634ff55) added to the public functions and types of 0.1.0, used as
//! programs use it: calls, private channels, and clusters for tests.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::ops::Range;
use std::time::Duration;

use dchan::core::{
    Answers, CallContext, CallError, Client, Config, Namespace, Node, NodeId, OpenClient,
    OpenError, OpenServer, PendingCall, QuorumError, Receiver, RecvError, Sender, Server,
};
use dchan::testing::{Cluster, StartCluster};
use dchan::{Builder, Node as FacadeNode};
use futures::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinHandle;

use super::{has, is};

/// The names of the facade stand for the types of core.
pub fn facade_names(
    answers: dchan::Answers<u64>,
    context: dchan::CallContext,
    client: dchan::Client<u64, u64>,
    call: dchan::PendingCall<u64, u64>,
    error: dchan::QuorumError<u64>,
    server: dchan::Server,
) -> (Answers<u64>, CallContext, Client<u64, u64>, PendingCall<u64, u64>, QuorumError<u64>, Server)
{
    (answers, context, client, call, error, server)
}

pub fn builder_founders(this: Builder, founders: [&str; 3]) -> Builder {
    Builder::founders(this, founders)
}

pub fn sender_name<T: Serialize + Send + 'static>(this: &Sender<T>) -> &Namespace {
    Sender::name(this)
}

pub fn node_serve<Req, F, Fut>(this: &Node, name: &str, handler: F) -> OpenServer<Req, F>
where
    Req: DeserializeOwned + Send + 'static,
    F: Fn(Req) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: Serialize + Send + 'static> + Send + 'static,
{
    Node::serve(this, name, handler)
}

pub fn node_client<Req, Resp>(this: &Node, name: &str) -> OpenClient<Req, Resp>
where
    Req: Serialize + Send + 'static,
    Resp: DeserializeOwned + Send + 'static,
{
    Node::client(this, name)
}

pub fn node_channel<T>(this: &Node) -> (Sender<T>, Receiver<T>)
where
    T: Serialize + DeserializeOwned + Send + 'static,
{
    Node::channel(this)
}

pub fn facade_node(this: &FacadeNode) -> (OpenClient<u64, u64>, (Sender<u64>, Receiver<u64>)) {
    (this.client("price"), this.channel())
}

pub fn open_server_at_once<Req, F>(this: OpenServer<Req, F>, calls: usize) -> OpenServer<Req, F> {
    OpenServer::at_once(this, calls)
}

pub async fn open_server_await(this: &Node) -> Result<Server, OpenError> {
    this.serve("price", |asked: u64| async move { asked }).at_once(7).await
}

pub async fn open_client_await(
    this: OpenClient<u64, String>,
) -> Result<Client<u64, String>, OpenError> {
    this.await
}

pub fn server_name(this: &Server) -> &str {
    Server::name(this)
}

pub fn server_close(this: Server) -> impl Future<Output = ()> + Send {
    Server::close(this)
}

pub fn server_closed(this: &mut Server) -> impl Future<Output = ()> + Send {
    Server::closed(this)
}

pub fn client_name(this: &Client<u64, u64>) -> &str {
    Client::name(this)
}

pub fn client_call(this: &Client<u64, u64>, request: u64) -> PendingCall<u64, u64> {
    Client::call(this, request)
}

pub fn client_call_all(this: &Client<u64, u64>, request: u64) -> Answers<u64> {
    Client::call_all(this, request)
}

pub fn client_wait_for_servers(
    this: &Client<u64, u64>,
    count: usize,
) -> impl Future<Output = Result<(), CallError>> + Send {
    Client::wait_for_servers(this, count)
}

pub fn pending_call_settings(this: PendingCall<u64, u64>, time: Duration) -> PendingCall<u64, u64> {
    let this = PendingCall::within(this, time);
    let this = PendingCall::to_completion(this);
    let this = PendingCall::traceparent(this, "00-1-2-01");
    let this = PendingCall::traceparent(this, String::new());
    let this = PendingCall::idempotent(this);
    let this = PendingCall::retries(this, 2);
    PendingCall::hedge_after(this, time)
}

pub async fn pending_call_await(this: PendingCall<u64, String>) -> Result<String, CallError> {
    this.await
}

pub fn answers_settings(this: Answers<u64>, time: Duration) -> (usize, Answers<u64>) {
    let this = Answers::out_of(Answers::within(this, time), 5);
    (Answers::servers(&this), this)
}

pub async fn answers_await(
    all: [Answers<u64>; 4],
) -> Result<(NodeId, Vec<(NodeId, u64)>), QuorumError<u64>> {
    let [first, majority, some, all] = all;
    let (node, answer) = Answers::first(first).await?;
    is::<u64>(answer);
    let mut answers = Answers::majority(majority).await?;
    answers.extend(Answers::at_least(some, 2).await?);
    answers.extend(Answers::all(all).await?);
    Ok((node, answers))
}

pub fn call_context(this: &CallContext) -> (NodeId, Option<Duration>, Option<&str>) {
    is::<Option<CallContext>>(CallContext::current());
    (CallContext::from(this), CallContext::remaining(this), CallContext::traceparent(this))
}

pub fn call_error_variants(it: CallError) {
    is::<bool>(CallError::may_have_run(&it));
    match it {
        CallError::NoServer { name } => is::<(String,)>((name,)),
        CallError::Busy { name, within } => is::<(String, Duration)>((name, within)),
        CallError::TimedOut { within } => is::<(Duration,)>((within,)),
        CallError::ServerLost => {}
        CallError::ServerStopped => {}
        CallError::Panicked => {}
        CallError::Unencodable { reason } => is::<(String,)>((reason,)),
        CallError::WrongRequest => {}
        CallError::WrongAnswer { is_encoded } => is::<(bool,)>((is_encoded,)),
        CallError::NodeStopped { may_have_run } => is::<(bool,)>((may_have_run,)),
        _ => {}
    }
}

pub fn quorum_error_fields(it: QuorumError<u64>) {
    is::<(usize, usize)>((it.needed, it.servers));
    is::<(Vec<(NodeId, u64)>, Vec<(NodeId, CallError)>)>((it.answers, it.errors));
}

pub fn receiver_item_within<T: DeserializeOwned + Send + 'static>(
    this: &mut Receiver<T>,
    time: Duration,
) {
    Receiver::item_within(this, time);
}

pub fn recv_error_variants(it: RecvError) {
    match it {
        RecvError::TimedOut { within } => is::<(Duration,)>((within,)),
        _ => {}
    }
}

pub fn start_cluster(nodes: usize) -> StartCluster {
    let this = StartCluster::seed(Cluster::start(nodes), 7);
    StartCluster::config(this, |config: &mut Config| config.seed = 7)
}

pub async fn start_cluster_await(this: StartCluster) -> Cluster {
    this.await
}

pub async fn cluster(this: &Cluster, time: Range<Duration>) {
    is::<(FacadeNode, u64)>((Cluster::node(this, 0), Cluster::seed(this)));
    is::<JoinHandle<u64>>(Cluster::spawn(this, 0, async { 7 }));
    Cluster::partition(this, 0, 1);
    Cluster::heal(this, 0, 1);
    Cluster::isolate(this, 0);
    Cluster::reconnect(this, 0);
    Cluster::heal_all(this);
    Cluster::cut(this, 0, 1);
    Cluster::cut_every(this, 1000);
    Cluster::delay(this, time);
    Cluster::kill(this, 0).await;
    is::<FacadeNode>(Cluster::restart(this, 0).await);
}

has!(Answers<u64>: Send + Unpin + Debug + Stream<Item = (NodeId, Result<u64, CallError>)>);
has!(CallContext: Send + Sync + Clone + Debug);
has!(CallError: Send + Sync + Clone + Debug + Display + PartialEq + Eq + Error);
has!(Client<u64, u64>: Send + Sync + Clone + Debug);
has!(Cluster: Send + Sync + Debug);
has!(OpenClient<u64, u64>: Send + Sync + Debug);
has!(PendingCall<u64, u64>: Send + Unpin + Debug + Future<Output = Result<u64, CallError>>);
has!(QuorumError<u64>: Send + Sync + Clone + Debug + Display + Error);
has!(Sender<u64>: Serialize + DeserializeOwned);
has!(Server: Send + Sync + Debug);
has!(StartCluster: Send + Debug);
