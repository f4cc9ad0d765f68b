//! Indexes the reports of all nodes by channel, service and connection.

use std::collections::{BTreeMap, BTreeSet};

use dchan_core::{Founder, Namespace, NodeId, View};
use dchan_report::internal::{
    LinkReport, QueueReport, ReceiverReport, Report, SendersReport, ServerReport, WorkerReport,
};

use super::{gather::Known, replicated::Replicated};

/// What the nodes say that answer. Texts before a part are the address of its node.
#[derive(Default)]
pub(super) struct Parts<'a> {
    pub(super) nodes: Vec<(&'a str, &'a Report)>,
    /// All founders, also those that do not answer or have left the view.
    pub(super) founders: &'a [Founder],
    /// No leader with a quorum answers the observer itself.
    pub(super) has_no_quorum: bool,
    /// The observer's wall clock, in seconds since 1970.
    pub(super) wall_clock: Option<f64>,
    pub(super) replicated: Option<&'a Replicated>,
    /// The connections of all others to a node.
    pub(super) links_to: BTreeMap<NodeId, Vec<(&'a str, &'a LinkReport)>>,
    pub(super) channels: BTreeMap<&'a str, ChannelParts<'a>>,
    pub(super) services: BTreeMap<&'a str, ServiceParts<'a>>,
}

#[derive(Default)]
pub(super) struct ChannelParts<'a> {
    pub(super) senders: Vec<&'a SendersReport>,
    pub(super) receivers: Vec<(&'a str, &'a ReceiverReport)>,
    pub(super) workers: Vec<(&'a str, &'a WorkerReport)>,
    pub(super) queues: Vec<(&'a str, &'a QueueReport)>,
    /// The nodes with receivers and workers that are only known from the list.
    pub(super) listed: Vec<&'a str>,
}

#[derive(Default)]
pub(super) struct ServiceParts<'a> {
    pub(super) clients: Vec<&'a SendersReport>,
    pub(super) servers: Vec<(&'a str, &'a ServerReport)>,
    /// The nodes with servers that are only known from the list.
    pub(super) listed: Vec<&'a str>,
}

impl<'a> Parts<'a> {
    pub(super) fn new(known: &'a Known, view: &'a View, founders: &'a [Founder]) -> Self {
        let mut parts =
            Self { founders, wall_clock: dchan_report::internal::wall_clock(), ..Self::default() };
        for node in known.nodes.values().filter(|node| !node.is_silent) {
            if let Some(report) = &node.report {
                parts.add(&node.addr, report);
            }
        }
        for ((channel, _), node) in &view.receivers {
            if let Some(node) = known.nodes.get(node)
                && (node.is_silent || node.report.is_none())
            {
                parts.add_listed(channel.as_str(), &node.addr);
            }
        }
        parts
    }

    /// Adds the replicated queues, once.
    pub(super) fn with(mut self, replicated: &'a Replicated) -> Self {
        for one in &replicated.queues {
            self.channels.entry(&one.name).or_default().queues.push((&replicated.from, one));
        }
        Self { replicated: Some(replicated), ..self }
    }

    fn add(&mut self, node: &'a str, report: &'a Report) {
        self.nodes.push((node, report));
        for link in report.links.iter().filter(|link| link.is_up || link.silent.is_some()) {
            self.links_to.entry(link.node).or_default().push((node, link));
        }
        // These queues get a row, but their senders do not count: what those hold are jobs that are safe on disk.
        let unreported: BTreeSet<_> =
            report.replica.iter().flat_map(|replica| &replica.unreported_queues).collect();
        for name in &unreported {
            self.channels.entry(name).or_default();
        }
        for senders in &report.senders {
            if senders.is_service {
                self.services.entry(&senders.name).or_default().clients.push(senders);
            } else if !unreported.contains(&senders.name) {
                self.channels.entry(&senders.name).or_default().senders.push(senders);
            }
        }
        for one in &report.receivers {
            self.channels.entry(&one.channel).or_default().receivers.push((node, one));
        }
        for one in &report.workers {
            self.channels.entry(&one.channel).or_default().workers.push((node, one));
        }
        for one in report.queues.iter().filter(|queue| !queue.is_replicated) {
            self.channels.entry(&one.name).or_default().queues.push((node, one));
        }
        for one in &report.servers {
            self.services.entry(&one.service).or_default().servers.push((node, one));
        }
    }

    fn add_listed(&mut self, channel: &'a str, node: &'a str) {
        if let Some(service) = channel.strip_prefix(Namespace::SERVICE) {
            self.services.entry(service).or_default().listed.push(node);
        } else if !channel.starts_with('\u{1}') {
            self.channels.entry(channel).or_default().listed.push(node);
        }
    }
}
