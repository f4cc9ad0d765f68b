//! Builds the rows of the table of channels and queues.
//!
//! A row adds up the *parts* of a channel: what each node reports about its senders, receivers and workers, and the
//! queue with that name. `places` is a worker's number of slots, and 0 marks a plain receiver. `past` is a history with one value
//! for each minute.

use std::collections::BTreeMap;

use dchan_core::JobId;
use dchan_report::internal::{QueueReport, WorkerReport};

use super::{
    ChannelRow, WorkerRow,
    parts::{ChannelParts, Parts},
    reasons,
    replicated::Replicated,
};

pub(super) fn rows(parts: &Parts<'_>) -> Vec<ChannelRow> {
    // Until the leader of the replicated queues has answered once, any name may have jobs that are not counted.
    let incomplete = parts.replicated.is_some_and(Replicated::is_unreported);
    parts
        .channels
        .iter()
        .map(|(name, parts)| ChannelRow { incomplete, ..row(name, parts) })
        .collect()
}

pub(super) fn row(name: &str, parts: &ChannelParts<'_>) -> ChannelRow {
    let workers = workers(parts);
    let running: u64 = workers.iter().map(|worker| worker.running).sum();

    // A sender counts a message as open until it knows the outcome. So a job that a worker is running is still open,
    // but is not waiting.
    let senders = &parts.senders;
    let open: u64 = senders.iter().map(|report| report.open).sum();
    let waiting = open.saturating_sub(running);

    let row = ChannelRow {
        name: name.into(),
        arrived: sum_of_rates(senders.iter().map(|report| report.accepted)),
        done: sum_of_rates(senders.iter().map(|report| report.taken)),
        waiting,
        past: sum_of_minutes(senders.iter().map(|report| &report.past[..])),
        running: workers.iter().any(|worker| worker.places > 0).then_some(running),
        failed: senders.iter().map(|report| report.failed).sum(),
        workers,
        ..ChannelRow::default()
    };

    match parts.queue {
        Some(queue) => with_queue(row, queue),
        None => row,
    }
}

/// The workers and receivers of a channel, by node.
fn workers(parts: &ChannelParts<'_>) -> Vec<WorkerRow> {
    let running = parts.queue.iter().flat_map(|queue| &queue.running);
    let excerpts: BTreeMap<JobId, &str> = running.map(|(id, text)| (*id, &**text)).collect();

    let mut rows = Vec::new();
    for (node, worker) in &parts.workers {
        rows.push(worker_row(node, worker, &excerpts));
    }
    for (node, receiver) in &parts.receivers {
        rows.push(receiver_row(node, receiver.taken));
    }
    // No report has these. The view shows that they have a receiver, but not whether it is a worker.
    for node in &parts.listed {
        rows.push(receiver_row(node, 0.0));
    }

    // `troubles::failures` pairs these rows with the workers' reports, and relies on this stable sort.
    rows.sort_by(|a, b| a.node.cmp(&b.node));
    rows
}

fn receiver_row(node: &str, done: f64) -> WorkerRow {
    WorkerRow { node: node.into(), done, ..WorkerRow::default() }
}

/// `excerpts` has the start of the payload of running jobs. Any other job is shown by its id.
fn worker_row(node: &str, worker: &WorkerReport, excerpts: &BTreeMap<JobId, &str>) -> WorkerRow {
    let job = match worker.oldest {
        Some((id, _)) => match excerpts.get(&id) {
            Some(excerpt) if !excerpt.is_empty() => (*excerpt).into(),
            _ => id.to_string(),
        },
        None => String::new(),
    };

    WorkerRow {
        node: node.into(),
        places: worker.places,
        running: worker.running,
        job,
        age: worker.oldest.map_or(0.0, |(_, age)| age),
        done: worker.done,
        fails: worker.failed,
        fails_in_row: worker.failed_in_row,
        reason: worker.last_failure.clone(),
    }
}

/// Adds a queue to the row of its channel. Its jobs count there instead of the messages that go to the workers.
fn with_queue(row: ChannelRow, queue: &QueueReport) -> ChannelRow {
    ChannelRow {
        queue: true,
        replicated: true,
        paused: queue.is_paused,
        arrived: queue.pushed,
        done: queue.done,
        waiting: queue.counts.waiting as u64,
        past: as_floats(&queue.past),
        past_done: Some(as_floats(&queue.past_done)),
        past_failed: Some(as_floats(&queue.past_failed)),
        oldest: Some(queue.oldest.unwrap_or(0.0)),
        running: Some(queue.counts.running.saturating_sub(queue.sought) as u64),
        sought: queue.sought as u64,
        later: Some(queue.counts.delayed as u64),
        failed: queue.counts.failed as u64,
        reasons: reasons::rows(queue),
        dispatch: queue.dispatch.clone(),
        ..row
    }
}

fn as_floats(values: &[u64]) -> Vec<f64> {
    values.iter().map(|value| *value as f64).collect()
}

/// Adds rates. Unlike [`Iterator::sum`], it returns 0.0 for none, and not -0.0.
pub(super) fn sum_of_rates(rates: impl Iterator<Item = f64>) -> f64 {
    rates.fold(0.0, |sum, rate| sum + rate)
}

/// Adds histories that have one value for each minute. See [`by_minute`].
pub(super) fn sum_of_minutes<'a>(all: impl Iterator<Item = &'a [u64]> + Clone) -> Vec<f64> {
    by_minute(all, |a, b| a + b)
}

/// Combines histories that have one value for each minute. They may differ in length, and are aligned at their ends,
/// which are the present.
pub(super) fn by_minute<'a>(
    all: impl Iterator<Item = &'a [u64]> + Clone,
    combine: impl Fn(f64, f64) -> f64,
) -> Vec<f64> {
    let longest = all.clone().map(<[u64]>::len).max().unwrap_or(0);
    let mut result = vec![0.0; longest];
    for values in all {
        let begin = result.len() - values.len();
        for (result, value) in result[begin..].iter_mut().zip(values) {
            *result = combine(*result, *value as f64);
        }
    }
    result
}
