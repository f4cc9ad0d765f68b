//! The overview of release 0.3.0 (commit 493c4c1), used as programs use it.

use std::error::Error;
use std::fmt::Debug;

use dchan::Node;
use dchan::overview::{
    Act, ActError, Action, ChannelRow, JobRow, LinkRow, NodeRow, Overview, ReasonRow, ServerRow,
    ServiceRow, Snapshot, Trouble, WorkerRow, units,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{has, is};

pub fn node_overview(this: &Node) -> Overview {
    Node::overview(this)
}

pub fn overview_next(this: &mut Overview) -> impl Future<Output = Snapshot> + Send {
    Overview::next(this)
}

pub fn overview_act(
    this: &Overview,
    action: &Action,
) -> impl Future<Output = Result<String, ActError>> + Send {
    Overview::act(this, action)
}

pub fn actions(channel: &str, id: &str) -> [Action; 3] {
    [
        Action::pause(channel, true),
        Action::job(Act::Retry, channel, id),
        Action::reason(Act::Discard, channel, "reason", id),
    ]
}

pub fn act_variants() -> [Act; 4] {
    [Act::Pause, Act::Resume, Act::Retry, Act::Discard]
}

pub fn act_error_variants(text: String) -> [ActError; 2] {
    [ActError::NotFound(text.clone()), ActError::NoAnswer(text)]
}

pub fn unit_texts(number: f64) -> [String; 3] {
    [units::short(number), units::time(number), units::millis(number)]
}

pub fn snapshot_fields(it: Snapshot) {
    is::<[String; 2]>([it.cluster, it.from]);
    is::<Vec<Trouble>>(it.troubles);
    is::<Vec<NodeRow>>(it.nodes);
    is::<Vec<ChannelRow>>(it.channels);
    is::<Vec<ServiceRow>>(it.services);
}

pub fn trouble_fields(it: Trouble) {
    is::<u8>(it.level);
    is::<[String; 4]>([it.kind, it.what, it.why, it.todo]);
    is::<[Vec<String>; 2]>([it.on, it.cells]);
}

pub fn node_row_fields(it: NodeRow) {
    is::<[String; 2]>([it.name, it.version]);
    is::<[f64; 2]>([it.silent, it.up]);
    is::<[bool; 2]>([it.votes, it.leads]);
    is::<Option<f64>>(it.trip);
    is::<[usize; 2]>([it.hears, it.of]);
    is::<Vec<LinkRow>>(it.links);
}

pub fn link_row_fields(it: LinkRow) {
    is::<[String; 2]>([it.node, it.what]);
    is::<u64>(it.cuts);
}

pub fn channel_row_fields(it: ChannelRow) {
    is::<String>(it.name);
    is::<[bool; 2]>([it.queue, it.paused]);
    is::<[f64; 2]>([it.arrived, it.done]);
    is::<[u64; 2]>([it.waiting, it.failed]);
    is::<Vec<f64>>(it.past);
    is::<Option<f64>>(it.oldest);
    is::<[Option<u64>; 2]>([it.running, it.later]);
    is::<Vec<WorkerRow>>(it.workers);
    is::<Vec<ReasonRow>>(it.reasons);
}

pub fn worker_row_fields(it: WorkerRow) {
    is::<[String; 3]>([it.node, it.job, it.reason]);
    is::<[u64; 3]>([it.places, it.running, it.fails_in_row]);
    is::<[f64; 3]>([it.age, it.done, it.fails]);
}

pub fn reason_row_fields(it: ReasonRow) {
    is::<String>(it.reason);
    is::<usize>(it.count);
    is::<Vec<JobRow>>(it.jobs);
}

pub fn job_row_fields(it: JobRow) {
    is::<[String; 2]>([it.id, it.job]);
    is::<u32>(it.attempts);
    is::<f64>(it.ago);
}

pub fn service_row_fields(it: ServiceRow) {
    is::<String>(it.name);
    is::<[f64; 2]>([it.rate, it.errors]);
    is::<[Option<f64>; 3]>([it.p50, it.p99, it.usual]);
    is::<[u64; 2]>([it.busy, it.places]);
    is::<Vec<f64>>(it.past);
    is::<Vec<ServerRow>>(it.servers);
}

pub fn server_row_fields(it: ServerRow) {
    is::<String>(it.node);
    is::<[f64; 2]>([it.rate, it.errors]);
    is::<[Option<f64>; 2]>([it.p50, it.p99]);
    is::<[u64; 2]>([it.busy, it.places]);
}

pub fn action_fields(it: Action) {
    is::<Act>(it.act);
    is::<String>(it.channel);
    is::<[Option<String>; 3]>([it.id, it.reason, it.newest]);
}

has!(Act: Send + Sync + Copy + Debug + Eq + Serialize + DeserializeOwned);
has!(ActError: Send + Sync + Clone + Eq + Error);
has!(Overview: Send + Sync + Debug);
has!(Snapshot: Send + Sync + Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(Trouble: Send + Sync + Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(NodeRow: Send + Sync + Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(LinkRow: Send + Sync + Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(ChannelRow: Send + Sync + Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(WorkerRow: Send + Sync + Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(ReasonRow: Send + Sync + Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(JobRow: Send + Sync + Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(ServiceRow: Send + Sync + Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(ServerRow: Send + Sync + Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned);
has!(Action: Send + Sync + Clone + Debug + Eq + Serialize + DeserializeOwned);
