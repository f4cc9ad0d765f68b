//! Indexes the reports of all nodes by channel, service and connection.
//!
//! A *part* is an item of a node's report, such as one worker or one queue. The *observer* is the node that takes the
//! snapshot.

use std::collections::{BTreeMap, BTreeSet};

use dchan_core::{Founder, Namespace, NodeId, View};
use dchan_report::internal::{
    LinkReport, QueueReport, ReceiverReport, Report, SendersReport, ServerReport, WorkerReport,
};

use super::{gather::Known, replicated::Replicated};
use crate::node_name::SHARED_NAME_TAG;

/// The first character of the channel names that nodes generate themselves, as for calls and private channels.
const INTERNAL_PREFIX: char = '\u{1}';

/// The reports of the nodes that have answered. In each pair, the string is the address of the reporting node.
#[derive(Default)]
pub(super) struct Parts<'a> {
    pub(super) nodes: Vec<(&'a str, &'a Report)>,
    /// All founders, also those that do not answer or have left the view.
    pub(super) founders: &'a [Founder],
    /// The addresses of the founders that run, but have lost their data directories.
    pub(super) wiped_founders: Vec<&'a str>,
    /// The founders whose names also lead to other clusters, each with the addresses of those.
    pub(super) shared_names: Vec<(&'a str, &'a str)>,
    /// No leader with a quorum answers the observer itself.
    pub(super) has_no_quorum: bool,
    /// The observer's wall clock, in seconds since 1970.
    pub(super) wall_clock: Option<f64>,
    pub(super) replicated: Option<&'a Replicated>,
    /// For each node, what the other nodes report about their connections to it.
    pub(super) links_to: BTreeMap<NodeId, Vec<(&'a str, &'a LinkReport)>>,
    pub(super) channels: BTreeMap<&'a str, ChannelParts<'a>>,
    pub(super) services: BTreeMap<&'a str, ServiceParts<'a>>,
}

#[derive(Default)]
pub(super) struct ChannelParts<'a> {
    pub(super) senders: Vec<&'a SendersReport>,
    pub(super) receivers: Vec<(&'a str, &'a ReceiverReport)>,
    pub(super) workers: Vec<(&'a str, &'a WorkerReport)>,
    pub(super) queue: Option<&'a QueueReport>,
    /// The nodes of the receivers and workers that the view lists and no report has, once for each.
    pub(super) listed: Vec<&'a str>,
}

#[derive(Default)]
pub(super) struct ServiceParts<'a> {
    pub(super) clients: Vec<&'a SendersReport>,
    pub(super) servers: Vec<(&'a str, &'a ServerReport)>,
    /// The nodes that have sent no report, once for each server that the view lists for them.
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

        for entry in founders.iter().filter_map(|founder| view.nodes.get(&founder.id)) {
            if let Some(others) = entry.tags.get(SHARED_NAME_TAG) {
                parts.shared_names.push((entry.addr.as_str(), others));
            }
        }

        // The receivers that a report has summed, and those of a node without a report, are still shown as far as the view
        // knows them. Their channels would otherwise seem to have no receiver.
        for ((channel, _), node) in &view.receivers {
            let Some(node) = known.nodes.get(node) else {
                continue;
            };
            let is_missing = match &node.report {
                Some(report) if !node.is_silent => {
                    report.summed_channels > 0 && parts.lacks_receiver(channel.as_str(), &node.addr)
                }
                _ => true,
            };
            if is_missing {
                parts.add_listed(channel.as_str(), &node.addr);
            }
        }
        parts
    }

    /// Whether the report of `node` has neither a receiver nor a worker of this channel. Reports have all servers.
    fn lacks_receiver(&self, channel: &str, node: &str) -> bool {
        if channel.starts_with(Namespace::SERVICE) {
            return false;
        }

        self.channels.get(channel).is_none_or(|parts| {
            let has_receiver = parts.receivers.iter().any(|(at, _)| *at == node);
            let has_worker = parts.workers.iter().any(|(at, _)| *at == node);
            !has_receiver && !has_worker
        })
    }

    /// Adds the queues. They come from the report of one leader, so that no job counts twice.
    pub(super) fn with(mut self, replicated: &'a Replicated) -> Self {
        for queue in &replicated.queues {
            self.channels.entry(&queue.name).or_default().queue = Some(queue);
        }
        Self { replicated: Some(replicated), ..self }
    }

    fn add(&mut self, node: &'a str, report: &'a Report) {
        self.nodes.push((node, report));

        // A connection that is neither up nor silent is merely idle.
        for link in report.links.iter().filter(|link| link.is_up || link.silent.is_some()) {
            self.links_to.entry(link.node).or_default().push((node, link));
        }

        // A leader of the replicated queues that has no majority reports only their names. They get a row, but the
        // leader's senders for them do not count, because the messages that these hold are jobs that are safe on disk.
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

        for receiver in &report.receivers {
            self.channels
                .entry(&receiver.channel)
                .or_default()
                .receivers
                .push((node, receiver));
        }
        for worker in &report.workers {
            self.channels.entry(&worker.channel).or_default().workers.push((node, worker));
        }
        for server in &report.servers {
            self.services.entry(&server.service).or_default().servers.push((node, server));
        }
    }

    fn add_listed(&mut self, channel: &'a str, node: &'a str) {
        if let Some(service) = channel.strip_prefix(Namespace::SERVICE) {
            self.services.entry(service).or_default().listed.push(node);
        } else if !channel.starts_with(INTERNAL_PREFIX) {
            self.channels.entry(channel).or_default().listed.push(node);
        }
    }
}
