//! Bounds the number of channels in reports and snapshots. Those with problems and the busiest are listed, and the others
//! are summed under one name. Queues are always listed.
//!
//! Each node bounds its own report, so a listed channel may lack a quiet node's share of its rates. The sum has that share.

use std::{cmp::Reverse, collections::BTreeMap};

use dchan_report::internal::{ReceiverReport, Report, SendersReport};

use super::{
    ChannelRow, WorkerRow,
    channels::{self, sum_of_minutes, sum_of_rates},
    parts::{ChannelParts, Parts},
};

/// The most channels that are listed.
pub(super) const MAX_CHANNELS: usize = 1000;
/// The name of the sum. No channel can have it.
pub(super) const OTHER_CHANNELS: &str = "*";

/// Limits both the senders and the plain receivers in a node's report to those of [`MAX_CHANNELS`] channels.
pub(super) fn bound_report(report: &mut Report) {
    let of_senders = bound_senders(&mut report.senders);
    let of_receivers = bound_receivers(&mut report.receivers);
    report.summed_channels = of_senders.max(of_receivers);
}

/// Returns the number of channels in the sum. The clients of services stay.
fn bound_senders(senders: &mut Vec<SendersReport>) -> usize {
    let clients = senders.iter().filter(|senders| senders.is_service).count();
    if senders.len() - clients <= MAX_CHANNELS {
        return 0;
    }

    senders.sort_by_key(|senders| Reverse(Rank::of_senders(senders)));
    let others = senders.split_off(clients + MAX_CHANNELS);
    let past = sum_of_minutes(others.iter().map(|senders| &senders.past[..]));
    senders.push(SendersReport {
        name: OTHER_CHANNELS.into(),
        is_service: false,
        accepted: sum_of_rates(others.iter().map(|senders| senders.accepted)),
        taken: sum_of_rates(others.iter().map(|senders| senders.taken)),
        open: others.iter().map(|senders| senders.open).sum(),
        past: past.into_iter().map(|open| open as u64).collect(),
        failed: others.iter().map(|senders| senders.failed).sum(),
    });
    others.len()
}

/// Returns the number of channels in the sum. A channel keeps all of its receivers, or none.
fn bound_receivers(receivers: &mut Vec<ReceiverReport>) -> usize {
    if receivers.len() <= MAX_CHANNELS {
        return 0;
    }

    let mut taken_by_channel = BTreeMap::<&str, f64>::new();
    for receiver in receivers.iter() {
        *taken_by_channel.entry(&receiver.channel).or_default() += receiver.taken;
    }
    let mut busiest: Vec<_> = taken_by_channel.into_iter().collect();
    busiest.sort_by(|(_, a), (_, b)| b.total_cmp(a));

    let others: BTreeMap<_, _> = busiest.into_iter().skip(MAX_CHANNELS).collect();
    let count = others.len();
    if count == 0 {
        return 0;
    }

    let listed = receivers.iter().filter(|receiver| !others.contains_key(&*receiver.channel));
    let mut bounded: Vec<_> = listed.cloned().collect();
    let taken = sum_of_rates(others.into_values());
    bounded.push(ReceiverReport { channel: OTHER_CHANNELS.into(), taken });
    *receivers = bounded;
    count
}

/// The channels that a snapshot does not list.
pub(super) struct OtherChannels {
    pub(super) sum: ChannelRow,
    /// A lower bound, because channels without receivers are counted only by the nodes that send to them.
    pub(super) count: usize,
}

/// Removes the channels beyond the limit from `rows`, which are sorted by name. Returns their sum, together with the sums
/// in the reports.
pub(super) fn split_off(rows: &mut Vec<ChannelRow>, parts: &Parts<'_>) -> Option<OtherChannels> {
    rows.retain(|row| row.name != OTHER_CHANNELS);
    let queues = rows.iter().filter(|row| row.queue).count();
    let mut removed = Vec::new();
    if rows.len() - queues > MAX_CHANNELS {
        rows.sort_by_cached_key(|row| Reverse(Rank::of_row(row)));
        removed = rows.split_off(queues + MAX_CHANNELS);
        rows.sort_by(|a, b| a.name.cmp(&b.name));
    }

    let by_nodes = parts.nodes.iter().map(|(_, report)| report.summed_channels);
    let count = by_nodes.fold(removed.len(), usize::max);
    if count == 0 {
        return None;
    }

    let mut all = ChannelParts::default();
    let names = removed.iter().map(|row| row.name.as_str()).chain([OTHER_CHANNELS]);
    for channel in names.filter_map(|name| parts.channels.get(name)) {
        all.senders.extend(&channel.senders);
        all.receivers.extend(&channel.receivers);
        all.workers.extend(&channel.workers);
        all.listed.extend(&channel.listed);
    }

    let mut sum = channels::row(OTHER_CHANNELS, &all);
    sum.workers = sum.workers.chunk_by(|a, b| a.node == b.node).map(sum_of_one_node).collect();
    Some(OtherChannels { sum, count })
}

fn sum_of_one_node(workers: &[WorkerRow]) -> WorkerRow {
    let mut sum = WorkerRow { node: workers[0].node.clone(), ..WorkerRow::default() };
    for worker in workers {
        sum.places += worker.places;
        sum.running += worker.running;
        sum.done += worker.done;
        sum.fails += worker.fails;
    }
    sum
}

/// How much a channel matters to an operator. Earlier fields weigh more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_always_listed: bool,
    /// It has unfinished messages, and finishes none.
    is_stuck: bool,
    has_failures: bool,
    unfinished: u64,
    messages_per_hour: u64,
    has_workers: bool,
}

impl Rank {
    fn of_senders(senders: &SendersReport) -> Self {
        Self {
            is_always_listed: senders.is_service,
            is_stuck: senders.open > 0 && senders.taken == 0.0,
            has_failures: senders.failed > 0,
            unfinished: senders.open,
            messages_per_hour: per_hour(senders.accepted),
            has_workers: false,
        }
    }

    fn of_row(row: &ChannelRow) -> Self {
        let unfinished = row.waiting + row.running.unwrap_or(0);
        let received_per_minute = sum_of_rates(row.workers.iter().map(|worker| worker.done));

        Self {
            is_always_listed: row.queue,
            is_stuck: unfinished > 0 && row.done == 0.0,
            has_failures: row.failed > 0 || row.workers.iter().any(|worker| worker.fails > 0.0),
            unfinished,
            messages_per_hour: per_hour(row.arrived.max(received_per_minute / 60.0)),
            has_workers: row.running.is_some(),
        }
    }
}

fn per_hour(per_second: f64) -> u64 {
    (per_second * 3600.0) as u64
}
