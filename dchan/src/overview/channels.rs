//! Builds the rows of the table of channels and queues.

use std::collections::BTreeMap;

use dchan_core::JobId;
use dchan_report::internal::{FailedReport, QueueReport, ReasonGroup, WorkerReport, group_reasons};

use super::{
    ChannelRow, JobRow, ReasonRow, WorkerRow,
    parts::{ChannelParts, Parts},
    replicated::Replicated,
};

pub(super) fn rows(parts: &Parts<'_>) -> Vec<ChannelRow> {
    let incomplete = parts.replicated.is_some_and(Replicated::is_unreported);
    parts
        .channels
        .iter()
        .map(|(name, parts)| ChannelRow { incomplete, ..row(name, parts) })
        .collect()
}

fn row(name: &str, parts: &ChannelParts<'_>) -> ChannelRow {
    let workers = workers(parts);
    let running: u64 = workers.iter().map(|worker| worker.running).sum();
    let senders = &parts.senders;
    let row = ChannelRow {
        name: name.into(),
        arrived: sum_of_rates(senders.iter().map(|one| one.accepted)),
        done: sum_of_rates(senders.iter().map(|one| one.taken)),
        waiting: senders.iter().map(|one| one.open).sum::<u64>().saturating_sub(running),
        past: sum_of_minutes(senders.iter().map(|one| &one.past[..])),
        running: workers.iter().any(|worker| worker.places > 0).then_some(running),
        failed: senders.iter().map(|one| one.failed).sum(),
        workers,
        ..ChannelRow::default()
    };
    if parts.queues.is_empty() {
        row
    } else {
        with_queues(row, &parts.queues)
    }
}

/// The workers and receivers of a channel, by node.
fn workers(parts: &ChannelParts<'_>) -> Vec<WorkerRow> {
    let texts = parts.queues.iter().flat_map(|(_, queue)| &queue.running);
    let texts: BTreeMap<JobId, &str> = texts.map(|(id, text)| (*id, &**text)).collect();
    let workers = parts.workers.iter().map(|(node, worker)| worker_row(node, worker, &texts));
    let receiver = |node: &str, done| WorkerRow { node: node.into(), done, ..WorkerRow::default() };
    let receivers = parts.receivers.iter().map(|(node, one)| receiver(node, one.taken));
    let listed = parts.listed.iter().map(|node| receiver(node, 0.0));
    let mut rows: Vec<_> = workers.chain(receivers).chain(listed).collect();
    rows.sort_by(|a, b| a.node.cmp(&b.node));
    rows
}

/// `texts`: the contents of jobs of queues.
fn worker_row(node: &str, worker: &WorkerReport, texts: &BTreeMap<JobId, &str>) -> WorkerRow {
    let text = |id: JobId| match texts.get(&id) {
        Some(text) if !text.is_empty() => (*text).into(),
        _ => id.to_string(),
    };
    WorkerRow {
        node: node.into(),
        places: worker.places,
        running: worker.running,
        job: worker.oldest.map_or_else(String::new, |(id, _)| text(id)),
        age: worker.oldest.map_or(0.0, |(_, age)| age),
        done: worker.done,
        fails: worker.failed,
        fails_in_row: worker.failed_in_row,
        reason: worker.last_failure.clone(),
    }
}

/// Adds the queues on disk, of one or several nodes, to the row of their channel. Their jobs count there instead of the
/// messages that go to the workers.
fn with_queues(row: ChannelRow, queues: &[(&str, &QueueReport)]) -> ChannelRow {
    let all = || queues.iter().map(|(_, queue)| *queue);
    let sum = |count: fn(&QueueReport) -> usize| all().map(|queue| count(queue) as u64).sum();
    ChannelRow {
        queue: true,
        replicated: all().any(|queue| queue.is_replicated),
        paused: all().any(|queue| queue.is_paused),
        arrived: all().map(|queue| queue.pushed).sum(),
        done: all().map(|queue| queue.done).sum(),
        waiting: sum(|queue| queue.counts.waiting),
        past: sum_of_minutes(all().map(|queue| &queue.past[..])),
        oldest: Some(all().filter_map(|queue| queue.oldest).fold(0.0, f64::max)),
        running: Some(sum(|queue| queue.counts.running)),
        later: Some(sum(|queue| queue.counts.delayed)),
        failed: sum(|queue| queue.counts.failed),
        reasons: reasons(all()),
        dispatch: all()
            .find(|queue| queue.is_replicated)
            .map(|queue| queue.dispatch.clone())
            .unwrap_or_default(),
        ..row
    }
}

/// The failed jobs of all nodes with the queue, by reason. The most frequent reasons come first.
fn reasons<'a>(queues: impl Iterator<Item = &'a QueueReport>) -> Vec<ReasonRow> {
    let failed = queues.flat_map(|queue| &queue.failed);
    let groups = group_reasons(failed.map(|failed| (&*failed.reason, failed.count, failed)));
    let row = |ReasonGroup { reason, count, members }: ReasonGroup<&FailedReport>| {
        let jobs = members
            .iter()
            .flat_map(|failed| &failed.jobs)
            .map(|job| JobRow::new(job.id, job.text.clone(), job.attempts, job.age));
        ReasonRow { reason, count, jobs: jobs.collect() }
    };
    groups.into_iter().map(row).collect()
}

/// Adds rates. Unlike [`Iterator::sum`], it returns 0.0 for none, and not -0.0.
pub(super) fn sum_of_rates(rates: impl Iterator<Item = f64>) -> f64 {
    rates.fold(0.0, |sum, rate| sum + rate)
}

/// Adds series of minutes whose last values belong together.
fn sum_of_minutes<'a>(all: impl Iterator<Item = &'a [u64]> + Clone) -> Vec<f64> {
    by_minute(all, |a, b| a + b)
}

/// Combines series of minutes whose last values belong together.
pub(super) fn by_minute<'a>(
    all: impl Iterator<Item = &'a [u64]> + Clone,
    combine: impl Fn(f64, f64) -> f64,
) -> Vec<f64> {
    let mut result = vec![0.0; all.clone().map(<[u64]>::len).max().unwrap_or(0)];
    for values in all {
        let begin = result.len() - values.len();
        for (result, value) in result[begin..].iter_mut().zip(values) {
            *result = combine(*result, *value as f64);
        }
    }
    result
}
