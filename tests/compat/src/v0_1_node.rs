//! Nodes: how they start, tell how they are, and stop.

use std::error::Error;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use dchan::core::{
    Addr, Config, ConfigError, Health, Incarnation, Ledger, Links, Membership, MembershipError,
    Metrics, Node, NodeId, NodeOptions, NotReady, OpenReceiver, OpenSender, ShutdownError,
    StartError, Transport, TransportError, View,
};
use imbl::OrdMap;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::{has, is};

pub fn health_fields(it: Health) {
    is::<(bool, bool, Vec<NotReady>)>((it.live, it.ready, it.reasons));
}

pub fn not_ready_variants(it: NotReady) {
    match it {
        NotReady::Stopped => {}
        NotReady::Stopping => {}
        NotReady::TaskEnded { task } => is::<(&'static str,)>((task,)),
        NotReady::MembershipStopped => {}
        NotReady::Fault { what } => is::<(String,)>((what,)),
        NotReady::NotListed => {}
        NotReady::NoQuorum => {}
        _ => {}
    }
}

pub fn node_health(this: &Node) -> Health {
    Node::health(this)
}

pub fn node_options_fields(it: NodeOptions) {
    let NodeOptions { id, incarnation, listen, advertise, tags, config } = it;
    is::<(NodeId, Incarnation, Addr, Option<Addr>, OrdMap<String, String>, Config)>((
        id,
        incarnation,
        listen,
        advertise,
        tags,
        config,
    ));
}

pub fn node_options_new(listen: Addr) -> NodeOptions {
    NodeOptions::new(listen)
}

pub fn start_error_variants(it: StartError) {
    match it {
        StartError::Config(it) => is::<ConfigError>(it),
        StartError::Listen(it) => is::<TransportError>(it),
        StartError::Membership(it) => is::<MembershipError>(it),
        _ => {}
    }
}

pub fn node_start(
    options: NodeOptions,
    transport: Arc<dyn Transport>,
    membership: Arc<dyn Membership>,
) -> impl Future<Output = Result<Node, StartError>> + Send {
    Node::start(options, transport, membership)
}

pub fn node_id(this: &Node) -> NodeId {
    Node::id(this)
}

pub fn node_addr(this: &Node) -> &Addr {
    Node::addr(this)
}

pub fn node_view(this: &Node) -> watch::Receiver<Arc<View>> {
    Node::view(this)
}

pub fn node_links(this: &Node) -> watch::Receiver<Links> {
    Node::links(this)
}

pub fn node_ledger(this: &Node, namespace: &str) -> Ledger {
    Node::ledger(this, namespace)
}

pub fn node_tasks(this: &Node) -> usize {
    Node::tasks(this)
}

pub fn node_metrics(this: &Node) -> Metrics {
    Node::metrics(this)
}

pub fn node_receiver<T: DeserializeOwned + Send + 'static>(
    this: &Node,
    name: &str,
) -> OpenReceiver<T> {
    Node::receiver(this, name)
}

pub fn node_sender<T: Serialize + Send + 'static>(this: &Node, name: &str) -> OpenSender<T> {
    Node::sender(this, name)
}

pub fn open_receiver_capacity<T>(this: OpenReceiver<T>, messages: usize) -> OpenReceiver<T> {
    OpenReceiver::capacity(this, messages)
}

pub fn open_receiver_capacity_bytes<T>(this: OpenReceiver<T>, bytes: usize) -> OpenReceiver<T> {
    OpenReceiver::capacity_bytes(this, bytes)
}

pub fn open_receiver_settle_on_next<T>(this: OpenReceiver<T>) -> OpenReceiver<T> {
    OpenReceiver::settle_on_next(this)
}

pub fn open_receiver_report_lost_senders<T>(this: OpenReceiver<T>) -> OpenReceiver<T> {
    OpenReceiver::report_lost_senders(this)
}

pub fn open_sender_at_least_once<T>(this: OpenSender<T>) -> OpenSender<T> {
    OpenSender::at_least_once(this)
}

pub fn shutdown_error_variants(it: ShutdownError) {
    match it {
        ShutdownError::Astray { unknown, dropped } => is::<(u64, u64)>((unknown, dropped)),
        ShutdownError::Membership(it) => is::<MembershipError>(it),
        _ => {}
    }
}

pub fn node_shutdown(this: Node) -> impl Future<Output = Result<(), ShutdownError>> + Send {
    Node::shutdown(this)
}

pub fn node_shutdown_within(
    this: Node,
    time: Duration,
) -> impl Future<Output = Result<(), ShutdownError>> + Send {
    Node::shutdown_within(this, time)
}

has!(Health: Send + Clone + Debug + Default + PartialEq + Eq + Serialize);
has!(NotReady: Send + Clone + Debug + PartialEq + Eq + Serialize);
has!(Node: Send + Clone);
has!(NodeOptions: Send + Debug);
has!(StartError: Send + Debug + Error);
has!(OpenReceiver<u64>: Send);
has!(OpenSender<u64>: Send);
has!(ShutdownError: Send + Debug + Error);
