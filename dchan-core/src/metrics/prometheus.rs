//! The text format of Prometheus, version 0.0.4.

mod broadcasts;
mod text;
mod work;

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use self::text::{Kind, Label, Text};
use super::{JobCounts, Metrics, NamespaceMetrics, PeerMetrics, RetainedMetrics};
use crate::{Dropped, Ledger, Namespace, Sample};

/// Returns the metrics of a node in the text format of Prometheus.
pub(super) fn text(metrics: &Metrics) -> String {
    let mut text = Text::default();
    text.node(metrics);
    text.list(metrics);
    text.traffic(metrics);
    text.links(metrics);
    text.queues(metrics);
    text.namespaces(metrics);
    text.broadcasts(&metrics.broadcasts);
    text.jobs(metrics);
    text.queue_activity(metrics);
    text.replica(metrics.replica.as_ref());
    text.workers(&metrics.workers);
    text.servers(&metrics.servers);
    text.into_string()
}

impl Text {
    // ---- the node ----

    /// Writes the metrics of the node itself: health, tasks, memory, protocol violations, and outcomes of messages.
    fn node(&mut self, metrics: &Metrics) {
        use Kind::{Counter, Gauge};
        self.family("dchan_node_info", Gauge, "Always 1. The node label holds the node id.");
        self.sample("dchan_node_info", &[("node", &metrics.node)], 1);
        let uptime = metrics.uptime.as_secs_f64();
        self.one("dchan_uptime_seconds", Gauge, "Time since the node started.", uptime);
        let [live, ready] = [metrics.live, metrics.ready].map(u8::from);
        self.one(
            "dchan_live",
            Gauge,
            "1 if the node is running, otherwise 0. For liveness probes.",
            live,
        );
        self.one(
            "dchan_ready",
            Gauge,
            "1 if the node is a member of its cluster, otherwise 0. For readiness probes.",
            ready,
        );
        self.one(
            "dchan_tasks",
            Gauge,
            "Running tasks of the node, excluding the membership's tasks.",
            metrics.tasks,
        );
        let RetainedMetrics { bytes, limit, waiting } = metrics.retained;
        self.one(
            "dchan_retained_bytes",
            Gauge,
            "Bytes of messages retained until remote receivers take them, beyond 64 KiB per lane.",
            bytes,
        );
        self.one(
            "dchan_retained_limit_bytes",
            Gauge,
            "Limit on retained message bytes (limits.retained).",
            limit,
        );
        self.one(
            "dchan_retained_lanes_waiting",
            Gauge,
            "Lanes waiting for message memory. Stalled receivers can slow down other channels.",
            waiting,
        );
        let RetainedMetrics { bytes, limit, waiting } = metrics.retained_jobs;
        self.one(
            "dchan_retained_jobs_bytes",
            Gauge,
            "Bytes of jobs retained until remote workers complete them, beyond 64 KiB per lane.",
            bytes,
        );
        self.one(
            "dchan_retained_jobs_limit_bytes",
            Gauge,
            "Limit on retained job bytes (limits.retained).",
            limit,
        );
        self.one(
            "dchan_retained_jobs_lanes_waiting",
            Gauge,
            "Lanes waiting for job memory. Long-running jobs can slow down other channels.",
            waiting,
        );
        let name = "dchan_handshakes_failed_total";
        self.family(name, Counter, "Incoming connections whose handshake failed.");
        for (reason, count) in &metrics.handshakes_failed {
            self.sample(name, &[("reason", reason)], count);
        }
        let name = "dchan_breaches_total";
        self.family(name, Counter, "Protocol violations and refused connections, from any host.");
        for (kind, count) in &metrics.breaches {
            self.sample(name, &[("kind", kind)], count);
        }
        self.ledger(
            "dchan_node",
            "in all channels since the node started",
            &[(None, metrics.ledger)],
        );
    }

    /// Writes the metrics of the membership view and of Raft.
    fn list(&mut self, metrics: &Metrics) {
        use Kind::{Counter, Gauge};
        let list = &metrics.list;
        let help = "Version of the membership view. It differs between nodes only briefly.";
        self.one("dchan_list_version", Gauge, help, list.version.0);
        self.one("dchan_list_nodes", Gauge, "Nodes in the membership view.", list.nodes);
        self.one(
            "dchan_list_receivers",
            Gauge,
            "Receivers in the membership view.",
            list.receivers,
        );
        let status = &list.status;
        let quorum = u8::from(status.quorum);
        self.one(
            "dchan_quorum",
            Gauge,
            "1 if a leader with a quorum is responding, otherwise 0.",
            quorum,
        );
        let fault = u8::from(status.fault.is_some() || status.stopped);
        self.one(
            "dchan_membership_fault",
            Gauge,
            "1 if the membership has a fault that needs an operator, otherwise 0.",
            fault,
        );
        self.one(
            "dchan_term",
            Gauge,
            "Current Raft term. It increases with each leader election.",
            status.term,
        );
        let leads = u8::from(list.leader == Some(metrics.node));
        self.one("dchan_leads", Gauge, "1 if this node is the Raft leader, otherwise 0.", leads);
        let help = "Leader changes seen by this node, including loss of the leader.";
        self.one("dchan_leader_changes_total", Counter, help, status.leader_changes);
        self.samples(&status.samples);
    }

    /// Writes the metrics of a membership. Samples with the same name are one family.
    fn samples(&mut self, samples: &[Sample]) {
        let mut last = "";
        for Sample { name, help, label, value } in samples {
            if *name != last {
                let kind = if name.ends_with("_total") {
                    Kind::Counter
                } else {
                    Kind::Gauge
                };
                self.family(name, kind, help);
                last = name;
            }
            let label = label.as_ref().map(|(label, value)| (*label, value as &dyn Display));
            self.sample(name, label.as_slice(), value);
        }
    }

    // ---- peers ----

    /// Writes a family with one value for each peer.
    fn peers<V: Display>(
        &mut self,
        metrics: &Metrics,
        (name, kind, help): (&str, Kind, &str),
        value: impl Fn(&PeerMetrics) -> V,
    ) {
        self.family(name, kind, help);
        for (id, peer) in &metrics.peers {
            self.sample(name, &[("peer", id)], value(peer));
        }
    }

    /// Writes a family of counters with one value for each peer and reason. `label`: the name of the label that has the
    /// reason.
    fn peers_by_reason(
        &mut self,
        metrics: &Metrics,
        (name, label, help): (&str, &'static str, &str),
        counts: impl Fn(&PeerMetrics) -> &BTreeMap<&'static str, u64>,
    ) {
        self.family(name, Kind::Counter, help);
        for (id, peer) in &metrics.peers {
            for (word, count) in counts(peer) {
                self.sample(name, &[("peer", id), (label, word)], count);
            }
        }
    }

    /// Writes how much was sent to each peer and received from it.
    fn traffic(&mut self, metrics: &Metrics) {
        use Kind::Counter;
        let m = metrics;
        self.peers(
            m,
            ("dchan_sent_frames_total", Counter, "Frames passed to the transport."),
            |p| p.sent.frames,
        );
        self.peers(
            m,
            ("dchan_sent_bytes_total", Counter, "Payload bytes sent to the peer."),
            |p| p.sent.bytes,
        );
        let family = (
            "dchan_sent_messages_total",
            Counter,
            "Messages sent to the peer, including retransmissions.",
        );
        self.peers(m, family, |p| p.sent.messages);
        let family = ("dchan_received_frames_total", Counter, "Frames received from the peer.");
        self.peers(m, family, |p| p.received.frames);
        let family =
            ("dchan_received_bytes_total", Counter, "Payload bytes received from the peer.");
        self.peers(m, family, |p| p.received.bytes);
        let family = (
            "dchan_received_messages_total",
            Counter,
            "Messages received from the peer, including retransmissions.",
        );
        self.peers(m, family, |p| p.received.messages);
    }

    /// Writes the connection state, the connection counters and the round-trip times for each peer.
    fn links(&mut self, metrics: &Metrics) {
        use Kind::{Counter, Gauge};
        let m = metrics;
        self.family("dchan_peer_info", Gauge, "Always 1. The addr label holds the peer's address.");
        for (id, peer) in &m.peers {
            if let Some(addr) = &peer.addr {
                self.sample("dchan_peer_info", &[("peer", id), ("addr", addr)], 1);
            }
        }
        let family = ("dchan_link_up", Gauge, "1 if the peer is connected, otherwise 0.");
        self.peers(m, family, |p| u8::from(p.up));
        let help = "1 if this node needs a connection to the peer, or 0 if the peer is idle.";
        self.peers(m, ("dchan_link_needed", Gauge, help), |p| u8::from(p.needed));
        let family = (
            "dchan_link_suspect",
            Gauge,
            "1 if the peer is silent and gets no new messages, otherwise 0.",
        );
        self.peers(m, family, |p| u8::from(p.suspect));
        let family =
            ("dchan_links_total", "by", "Connections established, either dialled or accepted.");
        self.peers_by_reason(m, family, |p| &p.links);
        let family = ("dchan_link_cuts_total", "reason", "Connections closed or lost.");
        self.peers_by_reason(m, family, |p| &p.cuts);
        let family = ("dchan_dials_failed_total", "reason", "Failed connection attempts.");
        self.peers_by_reason(m, family, |p| &p.dials_failed);
        let family = ("dchan_protocol_errors_total", "kind", "Protocol violations by the peer.");
        self.peers_by_reason(m, family, |p| &p.protocol_errors);
        let help = "Times that all lanes were given up because the peer was unreachable.";
        self.peers(m, ("dchan_peer_given_up_total", Counter, help), |p| p.given_up);
        let help = "Most recent heartbeat round-trip time.";
        self.round_trip(m, ("dchan_round_trip_last_seconds", help), |p| p.round_trips.last);
        let help = "Moving average of the round-trip time. Each new sample has a weight of 1/8.";
        self.round_trip(m, ("dchan_round_trip_smoothed_seconds", help), |p| p.round_trips.smoothed);
        let help = "Minimum heartbeat round-trip time.";
        self.round_trip(m, ("dchan_round_trip_min_seconds", help), |p| p.round_trips.min);
        let name = "dchan_round_trip_seconds";
        self.family(
            name,
            Kind::Histogram,
            "Heartbeat round-trip time (latency), in buckets from 100 µs to 2.5 s.",
        );
        for (id, peer) in &m.peers {
            self.histogram(name, ("peer", id), &peer.round_trips.histogram);
        }
    }

    /// Writes a family with one round-trip time per peer. Peers without a measurement are omitted.
    fn round_trip(
        &mut self,
        metrics: &Metrics,
        (name, help): (&str, &str),
        time: impl Fn(&PeerMetrics) -> Option<Duration>,
    ) {
        self.family(name, Kind::Gauge, help);
        for (id, peer) in &metrics.peers {
            if let Some(time) = time(peer) {
                self.sample(name, &[("peer", id)], time.as_secs_f64());
            }
        }
    }

    /// Writes the state of the send queue and the number of lanes for each peer.
    fn queues(&mut self, metrics: &Metrics) {
        use Kind::Gauge;
        let m = metrics;
        let family =
            ("dchan_link_unconfirmed_bytes", Gauge, "Data bytes sent and not yet acknowledged.");
        self.peers(m, family, |p| p.queue.unconfirmed);
        let family = (
            "dchan_link_window_bytes",
            Gauge,
            "Flow-control window: the limit on unacknowledged bytes.",
        );
        self.peers(m, family, |p| p.queue.window);
        let family = ("dchan_queue_control", Gauge, "Control messages waiting to be sent.");
        self.peers(m, family, |p| p.queue.control);
        let family =
            ("dchan_queue_frames", Gauge, "Request and response frames waiting to be sent.");
        self.peers(m, family, |p| p.queue.frames);
        let family = ("dchan_queue_lanes", Gauge, "Lanes with data waiting to be sent.");
        self.peers(m, family, |p| p.queue.lanes);
        let family =
            ("dchan_queue_bytes", Gauge, "Approximate bytes of messages waiting to be sent.");
        self.peers(m, family, |p| p.queue.waiting);
        self.peers(m, ("dchan_lanes_out", Gauge, "Lanes to the peer."), |p| p.lanes_out);
        self.peers(m, ("dchan_lanes_in", Gauge, "Lanes from the peer."), |p| p.lanes_in);
        let family = (
            "dchan_lanes_over",
            Gauge,
            "Closed lanes from the peer whose closing is not yet acknowledged.",
        );
        self.peers(m, family, |p| p.lanes_over);
    }

    // ---- namespaces ----

    /// Writes the metrics of each namespace: outcomes of messages, senders, receivers and queues.
    fn namespaces(&mut self, metrics: &Metrics) {
        use Kind::{Counter, Gauge};
        let channels: Vec<_> =
            metrics.namespaces.iter().map(|(name, n)| (Channel::new(name), n)).collect();
        let ledgers: Vec<_> = channels.iter().map(|(name, n)| (Some(name), n.ledger)).collect();
        self.ledger("dchan", "by channel", &ledgers);
        type Value = fn(&NamespaceMetrics) -> u64;
        let gauges: [(&str, &str, Value); 8] = [
            ("dchan_senders", "Open senders on this node.", |n| n.senders as u64),
            ("dchan_sends_waiting", "Sends waiting for flow-control credit (backpressure).", |n| {
                n.waiting as u64
            }),
            ("dchan_credit_messages", "Messages that can be sent without waiting.", |n| n.credit),
            ("dchan_homeless_messages", "Accepted messages waiting for a receiver.", |n| {
                n.homeless as u64
            }),
            ("dchan_receivers", "Receivers in the membership view.", |n| n.receivers as u64),
            ("dchan_receivers_here", "Open receivers on this node.", |n| n.receivers_here as u64),
            ("dchan_queued_messages", "Messages buffered at this node's receivers.", |n| n.queued),
            ("dchan_queued_bytes", "Bytes of messages buffered at this node's receivers.", |n| {
                n.queued_bytes
            }),
        ];
        let gauges = gauges.map(|(name, help, value)| (name, Gauge, help, value));
        let help = "Messages that this node's receivers could not decode.";
        let undecodable: (_, _, _, Value) =
            ("dchan_undecodable_messages_total", Counter, help, |n| n.undecodable);
        for (name, kind, help, value) in gauges.into_iter().chain([undecodable]) {
            self.family(name, kind, help);
            for (channel, numbers) in &channels {
                self.sample(name, &channel.labels(), value(numbers));
            }
        }
    }

    /// Writes the number of jobs in each state for each durable queue.
    fn jobs(&mut self, metrics: &Metrics) {
        type Value = fn(&JobCounts) -> usize;
        let states: [(&str, &str, Value); 4] = [
            ("dchan_waiting_jobs", "Jobs stored on this node that are ready for a worker.", |j| {
                j.waiting
            }),
            (
                "dchan_delayed_jobs",
                "Jobs stored on this node that are delayed or awaiting a retry.",
                |j| j.delayed,
            ),
            ("dchan_running_jobs", "Jobs stored on this node that a worker holds.", |j| j.running),
            ("dchan_failed_jobs", "Jobs stored on this node that have failed permanently.", |j| {
                j.failed
            }),
        ];
        let all = work::labelled(&metrics.queues, work::leader(metrics).map(|led| &led.queues));
        for (name, help, value) in states {
            self.family(name, Kind::Gauge, help);
            for (labels, counts) in &all {
                self.sample(name, labels, value(counts));
            }
        }
        let name = "dchan_faulty_queues";
        self.family(
            name,
            Kind::Gauge,
            "1 for each queue on this node that is damaged or cannot be opened.",
        );
        for queue in metrics.queue_faults.keys() {
            self.sample(name, &[("namespace", queue)], 1);
        }
    }

    /// Writes the message outcome counters for each channel, or for the whole node if the channel is `None`. The metric
    /// names start with `prefix`, and the help texts end with `of`.
    fn ledger(&mut self, prefix: &str, of: &str, ledgers: &[(Option<&Channel<'_>>, Ledger)]) {
        use Kind::{Counter, Gauge};
        type Value = fn(&Ledger) -> u64;
        let values: [(&str, Kind, &str, Value); 5] = [
            ("accepted_messages_total", Counter, "Messages accepted", |l| l.accepted),
            ("taken_messages_total", Counter, "Messages taken", |l| l.taken),
            ("unknown_messages_total", Counter, "Messages with an unknown outcome", |l| l.unknown),
            ("in_flight_messages", Gauge, "Messages without an outcome yet", |l| l.in_flight),
            ("rerouted_messages_total", Counter, "Messages sent to another receiver", |l| {
                l.rerouted
            }),
        ];
        for (name, kind, help, value) in values {
            let name = format!("{prefix}_{name}");
            self.family(&name, kind, &format!("{help}, {of}."));
            for (channel, ledger) in ledgers {
                self.sample(&name, &channel.map_or_else(Vec::new, Channel::labels), value(ledger));
            }
        }
        let name = format!("{prefix}_dropped_messages_total");
        self.family(&name, Counter, &format!("Messages dropped, {of}."));
        for (channel, ledger) in ledgers {
            let Dropped { decode, no_receiver, failed, left } = ledger.dropped;
            let reasons = [
                ("decode", decode),
                ("no_receiver", no_receiver),
                ("failed", failed),
                ("left", left),
            ];
            for (reason, count) in reasons {
                let mut labels = channel.map_or_else(Vec::new, Channel::labels);
                labels.push(("reason", &reason));
                self.sample(&name, &labels, count);
            }
        }
    }
}

/// The label values of a channel.
struct Channel<'a> {
    name: &'a Namespace,
    /// The name of the service, if this channel carries a service's requests.
    service: Option<&'a str>,
}

impl<'a> Channel<'a> {
    fn new(name: &'a Namespace) -> Self {
        Self { name, service: name.service() }
    }

    /// Returns the labels. Requests to the service `price` have the label `namespace="call/price"`, the same as a plain
    /// channel with that name. The additional `call` label distinguishes them.
    fn labels(&self) -> Vec<Label<'_>> {
        let service = self.service.iter().map(|service| ("call", service as &dyn Display));
        [("namespace", &self.name as &dyn Display)].into_iter().chain(service).collect()
    }
}

#[cfg(test)]
#[path = "prometheus_tests.rs"]
mod tests;
