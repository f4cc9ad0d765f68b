//! What release 0.3.0 (commit 493c4c1) added to channels, calls, nodes and clusters for tests, used as programs use it.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dchan::core::{
    ActivityKind, CallCounts, NamespaceMetrics, PeerMetrics, Propagator, ReceiverActivity,
    StoredMessage, WorkerActivity, set_propagator,
};
use dchan::testing::{Misfit, NotStorable, StartCluster};
use dchan::{
    Addr, Builder, Delivery, Dropped, Founder, FounderChange, Headers, HeadersError, Job,
    JobCounts, JobId, Membership, MembershipError, Metrics, Namespace, Node, NodeEntry, NodeId,
    OpenClient, OpenError, OpenReceiver, OpenSender, OwnedPermit, Permit, Pick, Receiver,
    ReceiverId, SendError, Sender, StartError, TagError, View, in_trace,
};
use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::Span;

use super::{has, is};

/// The names of the facade stand for the types of core.
pub fn facade_names(
    it: (Founder, FounderChange, Headers, HeadersError, JobCounts, JobId, Pick, TagError),
    errors: (Misfit, NotStorable),
) {
    use dchan::core as c;
    is::<(
        c::Founder,
        c::FounderChange,
        c::Headers,
        c::HeadersError,
        c::JobCounts,
        c::JobId,
        c::Pick,
        c::TagError,
    )>(it);
    is::<(c::Misfit, c::NotStorable)>(errors);
    is(c::in_trace(None, async {}));
}

pub fn builder(this: Builder, time: Duration, addr: SocketAddr) -> Builder {
    let this = Builder::round_trip(Builder::keep_queues(this), time);
    Builder::http(Builder::http(this, "127.0.0.1:0"), addr)
}

pub fn raft_times(longest: Duration) -> dchan::raft::Times {
    dchan::raft::Times::for_round_trip(longest)
}

pub fn start_error_variants(it: StartError) {
    match it {
        StartError::NoDataDir => {}
        StartError::Http { addr, source } => is::<(Addr, std::io::Error)>((addr, source)),
        _ => {}
    }
}

pub fn node(this: &Node) -> (Option<SocketAddr>, &str) {
    (Node::http_addr(this), dchan::core::Node::cluster_name(this))
}

pub fn node_tap<T: DeserializeOwned + Send + 'static>(this: &Node) -> OpenReceiver<T> {
    dchan::core::Node::tap(this, "orders")
}

pub fn node_tags(this: &Node) -> [BoxFuture<'static, Result<(), TagError>>; 4] {
    is::<Vec<NodeId>>(this.nodes_with("role", "gpu"));
    [
        this.set_tags([("role", "gpu")]),
        this.set_tags(BTreeMap::<String, String>::new()),
        this.remove_tags(["role"]),
        this.remove_tags(Vec::<String>::new()),
    ]
}

pub fn view_tags(view: &View, entry: &NodeEntry) -> bool {
    is::<Vec<(NodeId, &NodeEntry)>>(View::nodes_with(view, "role", "gpu").collect());
    NodeEntry::has_tag(entry, "role", "gpu")
}

pub fn tag_error_variants(it: TagError) {
    match it {
        TagError::Key { key, fault } => is::<(String, &'static str)>((key, fault)),
        TagError::TooLarge { len, max } => is::<(usize, usize)>((len, max)),
        TagError::NodeStopped => {}
        _ => {}
    }
}

pub fn node_founders(
    this: &Node,
    change: FounderChange,
) -> impl Future<Output = Result<Vec<Founder>, MembershipError>> + Send {
    async move {
        is::<()>(this.change_founders(change).await?);
        this.founders().await
    }
}

pub async fn membership_founders(
    this: &dyn Membership,
    change: FounderChange,
) -> Result<Vec<Founder>, MembershipError> {
    is::<()>(this.change_founders(change).await?);
    this.founders().await
}

pub fn founder(id: NodeId, addr: Addr) -> (NodeId, Addr, bool, bool) {
    let Founder { id, addr, leads, listed, .. } = Founder::new(id, addr, true, true);
    (id, addr, leads, listed)
}

pub fn founder_change(addr: Addr) -> (Option<Addr>, Option<Addr>, bool) {
    is::<[FounderChange; 2]>([
        FounderChange::add(addr.clone()),
        FounderChange::remove(addr.clone()),
    ]);
    let FounderChange { added, removed, forced, .. } =
        FounderChange::force(FounderChange::replace(addr.clone(), addr));
    (added, removed, forced)
}

pub fn membership_error_variants(reason: String) -> [MembershipError; 2] {
    [MembershipError::NoFounders, MembershipError::FoundersNotChanged(reason)]
}

pub fn open_error_variants(it: OpenError) {
    match it {
        OpenError::TooManyChoices { channel, max } => is::<(Namespace, usize)>((channel, max)),
        _ => {}
    }
}

pub fn open_sender<T, K: Serialize>(
    this: OpenSender<T>,
    pauses: RangeInclusive<Duration>,
    key: impl Fn(&T) -> K + Send + Sync + 'static,
) -> OpenSender<T> {
    let this = OpenSender::pick(OpenSender::only(this, "role", "gpu"), Pick::Nearest);
    OpenSender::keyed(OpenSender::keep_last(OpenSender::retry_after(this, pauses)), key)
}

pub fn open_receiver<T>(this: OpenReceiver<T>) -> OpenReceiver<T> {
    OpenReceiver::may_miss(OpenReceiver::skip_unreadable(this))
}

pub fn open_client<Req, Resp>(this: OpenClient<Req, Resp>) -> OpenClient<Req, Resp> {
    OpenClient::pick(OpenClient::only(this, "role", "gpu"), Pick::LeastBusy)
}

pub fn pick_variants() -> [Pick; 4] {
    [Pick::RoundRobin, Pick::LeastBusy, Pick::Random, Pick::Nearest]
}

pub fn sender_send_with<T: Serialize + Send + 'static>(
    this: &Sender<T>,
    headers: Headers,
    value: T,
) -> impl Future<Output = Result<(), SendError<T>>> + Send {
    Sender::send_with(this, headers, value)
}

pub async fn sender_broadcast<T: Serialize + Clone + Send + 'static>(
    this: &Sender<T>,
    headers: Headers,
    value: T,
) -> Result<usize, SendError<T>> {
    is::<usize>(Sender::broadcast(this, value.clone()).await?);
    Sender::broadcast_with(this, headers, value).await
}

pub fn sender_broadcast_is_send(this: &Sender<u64>) -> (impl Send, impl Send) {
    (this.broadcast(7), this.broadcast_with(Headers::default(), 7))
}

pub fn permit_header<T: Serialize + Send + 'static>(
    this: Permit<'_, T>,
    owned: OwnedPermit<T>,
) -> (Permit<'_, T>, OwnedPermit<T>) {
    (Permit::header(this, "key", String::new()), OwnedPermit::header(owned, String::new(), "value"))
}

pub fn receiver<T: Send + 'static>(this: &mut Receiver<T>) -> u64 {
    is::<()>(Receiver::skip_unreadable(this));
    Receiver::take_missed(this)
}

pub fn delivery<T>(this: &Delivery<T>) -> (u64, &Headers, Span) {
    (this.missed, Delivery::headers(this), Delivery::span(this))
}

pub fn job<T: Send + 'static>(this: Job<T>, time: Duration) {
    is::<(JobId, &Headers, Span)>((Job::id(&this), Job::headers(&this), Job::span(&this)));
    is::<()>(Job::retry_in(this, time));
}

pub fn job_id(text: &str) -> Result<u128, std::num::ParseIntError> {
    is::<JobId>(JobId(7u128));
    JobId::from_str(text).map(|JobId(number)| number)
}

pub fn headers(this: &Headers) -> Result<(), HeadersError> {
    is::<(usize, usize, bool)>((Headers::MAX, Headers::len(this), Headers::is_empty(this)));
    is::<Option<&str>>(Headers::get(this, "key"));
    is::<Vec<(&str, &str)>>(Headers::iter(this).collect());
    is::<Headers>([("key", String::new())].into_iter().collect());
    Headers::check(this)
}

pub fn headers_error_variants(it: HeadersError) {
    match it {
        HeadersError::TooLarge { size } => is::<usize>(size),
        HeadersError::Reserved(key) => is::<String>(key),
        _ => {}
    }
}

pub fn traced(traceparent: String) -> impl Future<Output = u64> + Send + 'static {
    in_trace(Some(&traceparent), async { 7 })
}

pub struct OwnPropagator;

impl Propagator for OwnPropagator {
    fn traceparent(&self, span: &Span) -> Option<String> {
        None
    }
    fn set_parent(&self, span: &Span, traceparent: &str) {}
    fn add_link(&self, span: &Span, traceparent: &str) {}
}

pub fn propagator() {
    set_propagator(&OwnPropagator)
}

pub fn metrics(it: Metrics, peer: PeerMetrics, channel: NamespaceMetrics, dropped: Dropped) {
    is::<BTreeMap<Namespace, JobCounts>>(it.queues);
    is::<(Option<Duration>, u64, u64)>((peer.silent, channel.undecodable, dropped.left));
}

pub fn job_counts(it: JobCounts) -> [usize; 4] {
    [it.waiting, it.delayed, it.running, it.failed]
}

pub fn call_counts(answered: Vec<u64>, failed: u64) -> (CallCounts, Duration) {
    (CallCounts { answered, failed }, CallCounts::limit(0usize))
}

pub fn activity(it: ReceiverActivity) {
    is::<(ReceiverId, Namespace)>((it.id, it.namespace));
    match it.kind {
        ActivityKind::Receiver { taken } => is::<u64>(taken),
        ActivityKind::Worker(it) => {
            is::<&WorkerActivity>(&it);
            is::<[u64; 5]>([it.places, it.running, it.done, it.failed, it.failed_in_row]);
            is::<(Option<(JobId, Duration)>, Option<Arc<str>>)>((it.oldest, it.last_failure));
        }
        ActivityKind::Server { service, places, running, calls } => {
            is::<(String, u64, u64, CallCounts)>((service, places, running, calls));
        }
        _ => {}
    }
}

pub fn stored_message<T: Serialize + 'static, R: DeserializeOwned>(
    value: &T,
) -> Result<Result<R, Misfit>, NotStorable> {
    let StoredMessage { schema, value } = StoredMessage::new(value)?;
    is::<(&Bytes, &Bytes)>((&schema, &value));
    Ok(StoredMessage::read(&StoredMessage { schema, value }))
}

pub fn changed_types<R: DeserializeOwned>(message: &impl Serialize, recorded: &[u8]) {
    is::<Result<R, Misfit>>(dchan::testing::received_as::<R>(message));
    is::<Result<Vec<u8>, NotStorable>>(dchan::testing::record(message));
    is::<Result<R, Misfit>>(dchan::testing::replay::<R>(recorded));
    is::<Result<R, Misfit>>(dchan::core::received_as::<R>(message));
    is::<Result<Vec<u8>, NotStorable>>(dchan::core::record(message));
    is::<Result<R, Misfit>>(dchan::core::replay::<R>(recorded));
}

pub fn start_cluster(this: StartCluster, dir: &Path) -> StartCluster {
    StartCluster::data_dir(StartCluster::data_dir(this, dir), PathBuf::new())
}

has!(ActivityKind: Send + Sync + Clone + Debug);
has!(CallCounts: Send + Sync + Clone + Debug + Default + Eq);
has!(Founder: Send + Sync + Clone + Debug + Eq + Serialize);
has!(FounderChange: Send + Sync + Clone + Debug + Eq);
has!(Headers: Send + Sync + Clone + Debug + Default + Eq);
has!(HeadersError: Send + Sync + Clone + Eq + Error);
has!(JobCounts: Send + Sync + Copy + Debug + Default + Eq + Serialize + DeserializeOwned);
has!(JobId: Send + Sync + Copy + Debug + Default + Display + Ord + Hash + Serialize + DeserializeOwned);
has!(Misfit: Send + Sync + Clone + Eq + Error + serde::de::Error);
has!(NotStorable: Send + Sync + Clone + Eq + Error);
has!(Pick: Send + Sync + Copy + Debug + Ord + Hash);
has!(ReceiverActivity: Send + Sync + Clone + Debug);
has!(StoredMessage: Send + Sync + Clone + Debug + Eq);
has!(TagError: Send + Sync + Clone + Eq + Error);
has!(WorkerActivity: Send + Sync + Clone + Debug);
