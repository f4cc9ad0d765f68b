//! Chooses the channels, workers and servers that get samples of their own, on a node that has very many.

use std::cmp::Reverse;

use crate::{Metrics, Namespace, ServerMetrics, WorkerMetrics, metrics::NamespaceMetrics};

/// The most channels that are listed. The same holds for workers and for servers.
const MAX_LISTED: usize = 1000;

/// What the text lists.
pub(super) struct Listed<'a> {
    pub(super) channels: Selection<(&'a Namespace, &'a NamespaceMetrics)>,
    pub(super) workers: Selection<&'a WorkerMetrics>,
    pub(super) servers: Selection<&'a ServerMetrics>,
}

impl<'a> Listed<'a> {
    pub(super) fn of(metrics: &'a Metrics) -> Self {
        Self {
            channels: Selection::new(&metrics.namespaces, |(_, channel)| ChannelRank::of(channel)),
            workers: Selection::new(&metrics.workers, |worker| WorkRank {
                has_failed: worker.attempts_failed > 0,
                begun: worker.done + worker.running,
            }),
            servers: Selection::new(&metrics.servers, |server| WorkRank {
                has_failed: server.failed > 0,
                begun: server.answered.count() + server.running,
            }),
        }
    }

    /// Adds up the channels that are left out. `None` if there are none. The counters stay 0: their sum would fall
    /// whenever one of these channels closes, and Prometheus would take that for a restart.
    pub(super) fn other_channels(&self) -> Option<NamespaceMetrics> {
        if self.channels.left_out.is_empty() {
            return None;
        }

        let mut sum = NamespaceMetrics::default();
        for (_, channel) in &self.channels.left_out {
            sum.ledger.in_flight += channel.ledger.in_flight;
            sum.senders += channel.senders;
            sum.waiting += channel.waiting;
            sum.credit += channel.credit;
            sum.homeless += channel.homeless;
            sum.receivers += channel.receivers;
            sum.receivers_here += channel.receivers_here;
            sum.queued += channel.queued;
            sum.queued_bytes += channel.queued_bytes;
        }
        Some(sum)
    }
}

pub(super) struct Selection<T> {
    pub(super) kept: Vec<T>,
    pub(super) left_out: Vec<T>,
}

impl<T> Selection<T> {
    /// Keeps the items with the highest ranks, and among equals the first. If all are kept, so is their order.
    fn new<R: Ord>(items: impl IntoIterator<Item = T>, rank_of: impl Fn(&T) -> R) -> Self {
        let mut kept: Vec<T> = items.into_iter().collect();
        if kept.len() <= MAX_LISTED {
            return Self { kept, left_out: Vec::new() };
        }

        kept.sort_by_key(|item| Reverse(rank_of(item)));
        let left_out = kept.split_off(MAX_LISTED);
        Self { kept, left_out }
    }
}

/// How much a channel matters to an operator. Earlier fields weigh more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ChannelRank {
    has_undecodable: bool,
    is_blocked: bool,
    has_lost_messages: bool,
    has_backlog: bool,
    messages: u64,
}

impl ChannelRank {
    fn of(channel: &NamespaceMetrics) -> Self {
        let ledger = &channel.ledger;
        // A subscriber that leaves is no fault.
        let dropped = ledger.dropped.decode + ledger.dropped.no_receiver + ledger.dropped.failed;

        Self {
            has_undecodable: channel.undecodable > 0,
            is_blocked: channel.waiting > 0 || channel.homeless > 0,
            has_lost_messages: dropped > 0 || ledger.unknown > 0,
            has_backlog: ledger.in_flight > 0 || channel.queued > 0,
            messages: ledger.accepted + channel.taken_here,
        }
    }
}

/// The same for a worker or a server.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct WorkRank {
    has_failed: bool,
    begun: u64,
}
