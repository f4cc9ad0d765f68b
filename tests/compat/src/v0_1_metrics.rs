//! What is counted.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use dchan::core::{
    Addr, Histogram, Ledger, ListMetrics, MembershipStatus, Metrics, Namespace, NamespaceMetrics,
    NodeId, PeerMetrics, QueueMetrics, RetainedMetrics, RoundTrips, Traffic, Version,
};
use serde::Serialize;

use super::{has, is};

pub fn metrics_fields(it: Metrics) {
    is::<(
        NodeId,
        Duration,
        bool,
        bool,
        usize,
        BTreeMap<&'static str, u64>,
        BTreeMap<&'static str, u64>,
        ListMetrics,
        BTreeMap<NodeId, PeerMetrics>,
        BTreeMap<Namespace, NamespaceMetrics>,
        RetainedMetrics,
        Ledger,
    )>((
        it.node,
        it.uptime,
        it.live,
        it.ready,
        it.tasks,
        it.handshakes_failed,
        it.breaches,
        it.list,
        it.peers,
        it.namespaces,
        it.retained,
        it.ledger,
    ));
}

pub fn list_metrics_fields(it: ListMetrics) {
    is::<(Version, Option<NodeId>, usize, usize, MembershipStatus)>((
        it.version,
        it.leader,
        it.nodes,
        it.receivers,
        it.status,
    ));
}

pub fn retained_metrics_fields(it: RetainedMetrics) {
    is::<(u64, u64, usize)>((it.bytes, it.limit, it.waiting));
}

pub fn peer_metrics_fields(it: PeerMetrics) {
    is::<(
        Option<Addr>,
        bool,
        bool,
        Traffic,
        Traffic,
        RoundTrips,
        BTreeMap<&'static str, u64>,
        BTreeMap<&'static str, u64>,
        BTreeMap<&'static str, u64>,
        BTreeMap<&'static str, u64>,
        u64,
        QueueMetrics,
        usize,
        usize,
        usize,
    )>((
        it.addr,
        it.up,
        it.suspect,
        it.sent,
        it.received,
        it.round_trips,
        it.links,
        it.cuts,
        it.dials_failed,
        it.protocol_errors,
        it.given_up,
        it.queue,
        it.lanes_out,
        it.lanes_in,
        it.lanes_over,
    ));
}

pub fn traffic_fields(it: Traffic) {
    is::<(u64, u64, u64)>((it.frames, it.bytes, it.messages));
}

pub fn queue_metrics_fields(it: QueueMetrics) {
    is::<(u64, u64, usize, usize, usize, u64)>((
        it.unconfirmed,
        it.window,
        it.control,
        it.frames,
        it.lanes,
        it.waiting,
    ));
}

pub fn namespace_metrics_fields(it: NamespaceMetrics) {
    is::<(Ledger, usize, usize, u64, usize, usize, usize, u64, u64)>((
        it.ledger,
        it.senders,
        it.waiting,
        it.credit,
        it.homeless,
        it.receivers,
        it.receivers_here,
        it.queued,
        it.queued_bytes,
    ));
}

pub fn metrics_to_prometheus(this: &Metrics) -> String {
    Metrics::to_prometheus(this)
}

pub fn round_trips_fields(it: RoundTrips) {
    is::<(Option<Duration>, Option<Duration>, Option<Duration>, Histogram)>((
        it.last,
        it.smoothed,
        it.min,
        it.histogram,
    ));
}

pub fn histogram_fields(it: Histogram) {
    is::<([u64; Histogram::BOUNDS.len() + 1], Duration)>((it.counts, it.sum));
}

pub const HISTOGRAM_BOUNDS: [Duration; 14] = Histogram::BOUNDS;

pub fn histogram_count(this: &Histogram) -> u64 {
    Histogram::count(this)
}

has!(Metrics: Send + Clone + Debug + PartialEq + Serialize);
has!(ListMetrics: Send + Clone + Debug + PartialEq + Serialize);
has!(RetainedMetrics: Send + Clone + Copy + Debug + Default + PartialEq + Eq + Serialize);
has!(PeerMetrics: Send + Clone + Debug + PartialEq + Serialize);
has!(Traffic: Send + Clone + Copy + Debug + Default + PartialEq + Eq + Serialize);
has!(QueueMetrics: Send + Clone + Copy + Debug + Default + PartialEq + Eq + Serialize);
has!(NamespaceMetrics: Send + Clone + Debug + Default + PartialEq + Eq + Serialize);
has!(RoundTrips: Send + Clone + Debug + Default + PartialEq + Eq + Serialize);
has!(Histogram: Send + Clone + Debug + PartialEq + Eq + Serialize);
