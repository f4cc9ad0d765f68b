//! Exports the metrics of a node in the text format of Prometheus, version 0.0.4.
//!
//! This file has the metric families of the node, its peers and its channels. The module `text` has the format itself.
//! `docs/metrics.md` lists all families with their help texts, in the order in which they are written.

mod broadcasts;
mod listed;
mod outboxes;
mod text;
mod work;

use std::time::Duration;

use self::{
    listed::Listed,
    text::{Label, Labelled, Text, counter, gauge, histogram, label, with_label},
};
use super::{Metrics, NamespaceMetrics, PeerMetrics};
use crate::{Dropped, Ledger, Namespace, Sample};

/// The label of the sum of the channels that are left out. No channel can have that name.
const OTHER_CHANNELS: Label<'static> = ("namespace", &"*");

/// Returns the metrics of a node in the text format of Prometheus.
pub(super) fn text(metrics: &Metrics) -> String {
    let mut text = Text::default();
    let listed = Listed::of(metrics);

    text.node(metrics);
    text.certificates(metrics);
    text.retained(metrics);
    text.breaches(metrics);
    text.ledgers(
        "dchan_node",
        "in all channels since the node started",
        &[Labelled::bare(&metrics.ledger)],
        None,
    );
    text.membership(metrics);

    let peers = labelled_peers(metrics);
    text.traffic(&peers);
    text.connections(&peers);
    text.round_trips(&peers);
    text.send_queues(&peers);

    text.channels(&listed);
    text.left_out(&listed);
    text.broadcasts(&metrics.broadcasts);

    text.job_counts(metrics);
    text.queue_activity(metrics);
    text.queue_details(metrics);
    text.topics(metrics);
    text.batches(metrics);
    text.replica(metrics.replica.as_ref());
    text.all_replicas(metrics);
    text.outboxes(&metrics.outboxes);
    text.workers(&listed.workers.kept);
    text.servers(&listed.servers.kept);
    text.quorum_calls(metrics);

    text.into_string()
}

/// Labels each peer with its id.
fn labelled_peers(metrics: &Metrics) -> Vec<Labelled<'_, PeerMetrics>> {
    let mut peers = Vec::new();
    for (id, peer) in &metrics.peers {
        let labels = vec![label("peer", id)];
        peers.push(Labelled { labels, metrics: peer });
    }
    peers
}

impl Text {
    // ---- the node ----

    /// Writes the node's id, its health and the number of its tasks.
    fn node(&mut self, metrics: &Metrics) {
        let family = gauge("dchan_node_info", "Always 1. The node label holds the node id.");
        self.begin(family);
        self.sample(family.name, &[label("node", &metrics.node)], 1);

        let family = gauge("dchan_uptime_seconds", "Time since the node started.");
        self.single(family, metrics.uptime.as_secs_f64());

        let family =
            gauge("dchan_live", "1 if the node is running, otherwise 0. For liveness probes.");
        self.single(family, u8::from(metrics.live));

        let family = gauge(
            "dchan_ready",
            "1 if the node is a member of its cluster, otherwise 0. For readiness probes.",
        );
        self.single(family, u8::from(metrics.ready));

        let family =
            gauge("dchan_tasks", "Running tasks of the node, excluding the membership's tasks.");
        self.single(family, metrics.tasks);
    }

    /// Writes how long the node's certificates stay valid, if it has any.
    fn certificates(&mut self, metrics: &Metrics) {
        let mut expiries = Vec::new();
        if let Some(certificates) = &metrics.certificates {
            let labels = vec![label("certificate", &"node")];
            expiries.push(Labelled { labels, metrics: &certificates.node });
            let labels = vec![label("certificate", &"authority")];
            expiries.push(Labelled { labels, metrics: &certificates.authority });
        }

        let family = gauge(
            "dchan_certificate_remaining_seconds",
            "Time until the certificate of the node, or of its authority, expires. Negative afterwards.",
        );
        self.values(family, &expiries, |expiry| expiry.remaining_seconds);

        let family = gauge(
            "dchan_certificate_renewal_due",
            "1 if at most a twelfth of the certificate's lifetime is left, and at most 30 days, otherwise 0.",
        );
        self.values(family, &expiries, |expiry| u8::from(expiry.is_due()));
    }

    /// Writes the use of the two memory budgets: that for messages, and that for jobs.
    fn retained(&mut self, metrics: &Metrics) {
        let family = gauge(
            "dchan_retained_bytes",
            "Bytes of messages retained until remote receivers take them, beyond 64 KiB per lane.",
        );
        self.single(family, metrics.retained.bytes);

        let family = gauge(
            "dchan_retained_limit_bytes",
            "Limit on retained message bytes (limits.retained).",
        );
        self.single(family, metrics.retained.limit);

        let family = gauge(
            "dchan_retained_lanes_waiting",
            "Lanes waiting for message memory. Stalled receivers can slow down other channels.",
        );
        self.single(family, metrics.retained.waiting);

        let family = gauge(
            "dchan_retained_jobs_bytes",
            "Bytes of jobs retained until remote workers complete them, beyond 64 KiB per lane.",
        );
        self.single(family, metrics.retained_jobs.bytes);

        let family = gauge(
            "dchan_retained_jobs_limit_bytes",
            "Limit on retained job bytes (limits.retained).",
        );
        self.single(family, metrics.retained_jobs.limit);

        let family = gauge(
            "dchan_retained_jobs_lanes_waiting",
            "Lanes waiting for job memory. Long-running jobs can slow down other channels.",
        );
        self.single(family, metrics.retained_jobs.waiting);
    }

    /// Writes the failed handshakes and the protocol violations of all hosts together.
    fn breaches(&mut self, metrics: &Metrics) {
        let node = [Labelled::bare(metrics)];

        let family = counter(
            "dchan_handshakes_failed_total",
            "Incoming connections whose handshake failed.",
        );
        self.counts(family, &node, "reason", |node| &node.handshakes_failed);

        let family = counter(
            "dchan_breaches_total",
            "Protocol violations and refused connections, from any host.",
        );
        self.counts(family, &node, "kind", |node| &node.breaches);
    }

    /// Writes how many requests the node's quorum calls have given up.
    fn quorum_calls(&mut self, metrics: &Metrics) {
        let family = counter(
            "dchan_quorum_requests_given_up_total",
            "Requests of this node's quorum calls that a slow or lost server may have missed.",
        );
        self.single(family, metrics.quorum_requests_given_up);
    }

    /// Writes the metrics of the membership view and of Raft.
    fn membership(&mut self, metrics: &Metrics) {
        let view = &metrics.list;
        let status = &view.status;

        let family = gauge(
            "dchan_list_version",
            "Version of the membership view. It differs between nodes only briefly.",
        );
        self.single(family, view.version.0);

        let family = gauge("dchan_list_nodes", "Nodes in the membership view.");
        self.single(family, view.nodes);

        let family = gauge("dchan_list_receivers", "Receivers in the membership view.");
        self.single(family, view.receivers);

        let family =
            gauge("dchan_quorum", "1 if a leader with a quorum is responding, otherwise 0.");
        self.single(family, u8::from(status.quorum));

        let family = gauge(
            "dchan_membership_fault",
            "1 if the membership has a fault that needs an operator, otherwise 0.",
        );
        self.single(family, u8::from(status.fault.is_some() || status.stopped));

        let family =
            gauge("dchan_term", "Current Raft term. It increases with each leader election.");
        self.single(family, status.term);

        let family = gauge("dchan_leads", "1 if this node is the Raft leader, otherwise 0.");
        self.single(family, u8::from(view.leader == Some(metrics.node)));

        let family = counter(
            "dchan_leader_changes_total",
            "Leader changes seen by this node, including loss of the leader.",
        );
        self.single(family, status.leader_changes);

        self.membership_samples(&status.samples);
    }

    /// Writes the metrics that the implementation of the membership defines itself.
    fn membership_samples(&mut self, samples: &[Sample]) {
        let mut current_name = "";
        for sample in samples {
            // `Sample` requires that the samples of a family are adjacent, and that only counters end in `_total`.
            if sample.name != current_name {
                let family = if sample.name.ends_with("_total") {
                    counter(sample.name, sample.help)
                } else {
                    gauge(sample.name, sample.help)
                };
                self.begin(family);
                current_name = sample.name;
            }

            match sample.label {
                Some((name, value)) => {
                    self.sample(sample.name, &[label(name, &value)], sample.value)
                }
                None => self.sample(sample.name, &[], sample.value),
            }
        }
    }

    // ---- peers ----

    /// Writes how much was sent to each peer and received from it.
    fn traffic(&mut self, peers: &[Labelled<'_, PeerMetrics>]) {
        let family = counter("dchan_sent_frames_total", "Frames passed to the transport.");
        self.values(family, peers, |peer| peer.sent.frames);

        let family = counter("dchan_sent_bytes_total", "Payload bytes sent to the peer.");
        self.values(family, peers, |peer| peer.sent.bytes);

        let family = counter(
            "dchan_sent_messages_total",
            "Messages sent to the peer, including retransmissions.",
        );
        self.values(family, peers, |peer| peer.sent.messages);

        let family = counter("dchan_received_frames_total", "Frames received from the peer.");
        self.values(family, peers, |peer| peer.received.frames);

        let family = counter("dchan_received_bytes_total", "Payload bytes received from the peer.");
        self.values(family, peers, |peer| peer.received.bytes);

        let family = counter(
            "dchan_received_messages_total",
            "Messages received from the peer, including retransmissions.",
        );
        self.values(family, peers, |peer| peer.received.messages);
    }

    /// Writes the address, the connection state and the connection counters of each peer.
    fn connections(&mut self, peers: &[Labelled<'_, PeerMetrics>]) {
        let family = gauge("dchan_peer_info", "Always 1. The addr label holds the peer's address.");
        self.begin(family);
        for peer in peers {
            if let Some(addr) = &peer.metrics.addr {
                let labels = with_label(&peer.labels, label("addr", addr));
                self.sample(family.name, &labels, 1);
            }
        }

        let family = gauge("dchan_link_up", "1 if the peer is connected, otherwise 0.");
        self.values(family, peers, |peer| u8::from(peer.up));

        let family = gauge(
            "dchan_link_needed",
            "1 if this node needs a connection to the peer, or 0 if the peer is idle.",
        );
        self.values(family, peers, |peer| u8::from(peer.needed));

        let family = gauge(
            "dchan_link_suspect",
            "1 if the peer is silent and gets no new messages, otherwise 0.",
        );
        self.values(family, peers, |peer| u8::from(peer.suspect));

        let family =
            counter("dchan_links_total", "Connections established, either dialled or accepted.");
        self.counts(family, peers, "by", |peer| &peer.links);

        let family = counter("dchan_link_cuts_total", "Connections closed or lost.");
        self.counts(family, peers, "reason", |peer| &peer.cuts);

        let family = counter("dchan_dials_failed_total", "Failed connection attempts.");
        self.counts(family, peers, "reason", |peer| &peer.dials_failed);

        let family = counter("dchan_protocol_errors_total", "Protocol violations by the peer.");
        self.counts(family, peers, "kind", |peer| &peer.protocol_errors);

        let family = counter(
            "dchan_peer_given_up_total",
            "Times that all lanes were given up because the peer was unreachable.",
        );
        self.values(family, peers, |peer| peer.given_up);
    }

    /// Writes the round-trip times to each peer. The gauges omit peers without a measurement.
    fn round_trips(&mut self, peers: &[Labelled<'_, PeerMetrics>]) {
        let family =
            gauge("dchan_round_trip_last_seconds", "Most recent heartbeat round-trip time.");
        self.optional_values(family, peers, |peer| seconds(peer.round_trips.last));

        let family = gauge(
            "dchan_round_trip_smoothed_seconds",
            "Moving average of the round-trip time. Each new sample has a weight of 1/8.",
        );
        self.optional_values(family, peers, |peer| seconds(peer.round_trips.smoothed));

        let family = gauge("dchan_round_trip_min_seconds", "Minimum heartbeat round-trip time.");
        self.optional_values(family, peers, |peer| seconds(peer.round_trips.min));

        let family = histogram(
            "dchan_round_trip_seconds",
            "Heartbeat round-trip time (latency), in buckets from 100 µs to 2.5 s.",
        );
        self.begin(family);
        for peer in peers {
            self.round_trip_buckets(family.name, &peer.labels, &peer.metrics.round_trips.histogram);
        }
    }

    /// Writes the state of the send queue and the number of lanes for each peer.
    fn send_queues(&mut self, peers: &[Labelled<'_, PeerMetrics>]) {
        let family =
            gauge("dchan_link_unconfirmed_bytes", "Data bytes sent and not yet acknowledged.");
        self.values(family, peers, |peer| peer.queue.unconfirmed);

        let family = gauge(
            "dchan_link_window_bytes",
            "Flow-control window: the limit on unacknowledged bytes.",
        );
        self.values(family, peers, |peer| peer.queue.window);

        let family = gauge("dchan_queue_control", "Control messages waiting to be sent.");
        self.values(family, peers, |peer| peer.queue.control);

        let family = gauge("dchan_queue_frames", "Request and response frames waiting to be sent.");
        self.values(family, peers, |peer| peer.queue.frames);

        let family = gauge("dchan_queue_lanes", "Lanes with data waiting to be sent.");
        self.values(family, peers, |peer| peer.queue.lanes);

        let family =
            gauge("dchan_queue_bytes", "Approximate bytes of messages waiting to be sent.");
        self.values(family, peers, |peer| peer.queue.waiting);

        let family = gauge("dchan_lanes_out", "Lanes to the peer.");
        self.values(family, peers, |peer| peer.lanes_out);

        let family = gauge("dchan_lanes_in", "Lanes from the peer.");
        self.values(family, peers, |peer| peer.lanes_in);

        let family = gauge(
            "dchan_lanes_over",
            "Closed lanes from the peer whose closing is not yet acknowledged.",
        );
        self.values(family, peers, |peer| peer.lanes_over);
    }

    // ---- channels ----

    /// Writes the metrics of each channel: the outcomes of its messages, its senders and its receivers.
    fn channels(&mut self, listed: &Listed<'_>) {
        // Labels only borrow their values, so the values need a list of their own.
        let kept = &listed.channels.kept;
        let names: Vec<_> = kept.iter().map(|(name, _)| ChannelName::new(name)).collect();

        let mut channels: Vec<Labelled<'_, NamespaceMetrics>> = Vec::new();
        let mut ledgers = Vec::new();
        for (name, &(_, channel)) in names.iter().zip(kept) {
            channels.push(Labelled { labels: name.labels(), metrics: channel });
            ledgers.push(Labelled { labels: name.labels(), metrics: &channel.ledger });
        }

        let others = listed.other_channels();
        self.ledgers("dchan", "by channel", &ledgers, others.as_ref().map(|sum| &sum.ledger));

        // Only gauges have a sample for the other channels.
        if let Some(sum) = &others {
            channels.push(Labelled { labels: vec![OTHER_CHANNELS], metrics: sum });
        }

        let family = gauge("dchan_senders", "Open senders on this node.");
        self.values(family, &channels, |channel| channel.senders);

        let family =
            gauge("dchan_sends_waiting", "Sends waiting for flow-control credit (backpressure).");
        self.values(family, &channels, |channel| channel.waiting);

        let family = gauge("dchan_credit_messages", "Messages that can be sent without waiting.");
        self.values(family, &channels, |channel| channel.credit);

        let family = gauge("dchan_homeless_messages", "Accepted messages waiting for a receiver.");
        self.values(family, &channels, |channel| channel.homeless);

        let family = gauge("dchan_receivers", "Receivers in the membership view.");
        self.values(family, &channels, |channel| channel.receivers);

        let family = gauge("dchan_receivers_here", "Open receivers on this node.");
        self.values(family, &channels, |channel| channel.receivers_here);

        let family = gauge("dchan_queued_messages", "Messages buffered at this node's receivers.");
        self.values(family, &channels, |channel| channel.queued);

        let family =
            gauge("dchan_queued_bytes", "Bytes of messages buffered at this node's receivers.");
        self.values(family, &channels, |channel| channel.queued_bytes);

        let family = counter(
            "dchan_undecodable_messages_total",
            "Messages that this node's receivers could not decode.",
        );
        self.values(family, &channels[..kept.len()], |channel| channel.undecodable);
    }

    /// Writes how many channels, workers and servers have no samples of their own.
    fn left_out(&mut self, listed: &Listed<'_>) {
        let family = gauge(
            "dchan_left_out",
            "Channels, workers or servers beyond 1,000, which have no samples of their own.",
        );
        self.begin(family);

        let counts = [
            ("channels", listed.channels.left_out.len()),
            ("workers", listed.workers.left_out.len()),
            ("servers", listed.servers.left_out.len()),
        ];
        for (kind, count) in counts {
            self.sample(family.name, &[label("kind", &kind)], count);
        }
    }

    /// Writes the outcomes of messages, either of each channel or of the whole node. The metric names start with
    /// `prefix`, and the help texts end with `scope`. `others` is the sum of the channels that are left out.
    fn ledgers(
        &mut self,
        prefix: &str,
        scope: &str,
        ledgers: &[Labelled<'_, Ledger>],
        others: Option<&Ledger>,
    ) {
        let name = format!("{prefix}_accepted_messages_total");
        let help = format!("Messages accepted, {scope}.");
        self.values(counter(&name, &help), ledgers, |ledger| ledger.accepted);

        let name = format!("{prefix}_taken_messages_total");
        let help = format!("Messages taken, {scope}.");
        self.values(counter(&name, &help), ledgers, |ledger| ledger.taken);

        let name = format!("{prefix}_unknown_messages_total");
        let help = format!("Messages with an unknown outcome, {scope}.");
        self.values(counter(&name, &help), ledgers, |ledger| ledger.unknown);

        let name = format!("{prefix}_in_flight_messages");
        let help = format!("Messages without an outcome yet, {scope}.");
        self.values(gauge(&name, &help), ledgers, |ledger| ledger.in_flight);
        if let Some(others) = others {
            self.sample(&name, &[OTHER_CHANNELS], others.in_flight);
        }

        let name = format!("{prefix}_rerouted_messages_total");
        let help = format!("Messages sent to another receiver, {scope}.");
        self.values(counter(&name, &help), ledgers, |ledger| ledger.rerouted);

        let name = format!("{prefix}_dropped_messages_total");
        let help = format!("Messages dropped, {scope}.");
        self.begin(counter(&name, &help));
        for ledger in ledgers {
            let Dropped { decode, no_receiver, failed, left } = ledger.metrics.dropped;
            let reasons = [
                ("decode", decode),
                ("no_receiver", no_receiver),
                ("failed", failed),
                ("left", left),
            ];
            for (reason, count) in reasons {
                let labels = with_label(&ledger.labels, label("reason", &reason));
                self.sample(&name, &labels, count);
            }
        }
    }
}

fn seconds(time: Option<Duration>) -> Option<f64> {
    time.map(|time| time.as_secs_f64())
}

/// The label values of a channel.
struct ChannelName<'a> {
    namespace: &'a Namespace,
    /// The name of the service, if this channel carries a service's requests.
    service: Option<&'a str>,
}

impl<'a> ChannelName<'a> {
    fn new(namespace: &'a Namespace) -> Self {
        Self { namespace, service: namespace.service() }
    }

    /// Returns the labels. Requests to the service `price` have the label `namespace="call/price"`, the same as a plain
    /// channel with that name. The additional `call` label distinguishes them.
    fn labels(&self) -> Vec<Label<'_>> {
        let mut labels = vec![label("namespace", self.namespace)];
        if let Some(service) = &self.service {
            labels.push(label("call", service));
        }
        labels
    }
}

#[cfg(test)]
#[path = "prometheus_tests.rs"]
mod tests;
