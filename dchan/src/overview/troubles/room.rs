//! Detects queues that are full, and finds out what would make room in them or on the disks.

use dchan_report::internal::{ByteSize, QueueReport};

use super::{Kind, Trouble, jobs_command, list, quoted, shell_quoted};
use crate::overview::{ChannelRow, parts::Parts};

/// Reports a queue that is short of room.
pub(super) fn shortage(row: &ChannelRow, queue: &QueueReport) -> Option<Trouble> {
    if !only_makes_wait(queue) {
        return near_bound(row, queue);
    }

    // That is what a bound is for, as long as the queue goes on.
    let goes_on = queue.done > 0.0 || queue.counts.running > 0;
    if !goes_on && is_full(queue) {
        return near_bound(row, queue);
    }

    let hint =
        Trouble::new(Kind::ProducersWait, format!("producers wait for room in {}", row.name))
            .on("channel", &row.name)
            .why("They add jobs as quickly as the queue gets room for them.")
            .todo("Nothing, unless they should be quicker. Then the workers must be.");
    Some(hint)
}

/// Returns whether the lack of room makes producers wait, and fails no push.
fn only_makes_wait(queue: &QueueReport) -> bool {
    queue.dispatch.has_waiting_producers && !queue.dispatch.has_refused_pushes
}

/// Reports a queue whose unfinished jobs have reached four fifths of its bound.
fn near_bound(row: &ChannelRow, queue: &QueueReport) -> Option<Trouble> {
    let bound = queue.dispatch.at_most?;
    let jobs = unfinished(queue);
    if jobs < bound - bound / 5 {
        return None;
    }

    let (is_critical, what) = if only_makes_wait(queue) {
        (true, format!("producers wait for room in {}, where no job completes", row.name))
    } else if is_full(queue) {
        (true, format!("{} is full, and is rejecting new jobs", row.name))
    } else {
        (false, format!("{} is nearly full", row.name))
    };
    let mut why = format!("Its bound is {bound} unfinished jobs, and it has {jobs}.");
    if let Some(pattern) = &queue.blocking_pattern {
        why += &format!(" While it is full, no queue gets the events of {}.", quoted(pattern));
    }

    let trouble = Trouble::new(Kind::QueueFull, what)
        .critical_if(is_critical)
        .on("channel", &row.name);
    Some(trouble.why(why).todo(advice_at_bound(row, queue)))
}

pub(super) fn is_full(queue: &QueueReport) -> bool {
    queue.dispatch.at_most.is_some_and(|bound| unfinished(queue) >= bound)
}

/// Counts the jobs that count towards a bound, which failed ones do not.
fn unfinished(queue: &QueueReport) -> u64 {
    let counts = queue.counts;
    let by_state = [counts.waiting, counts.delayed, counts.running];
    by_state.into_iter().fold(0, usize::saturating_add) as u64
}

pub(super) fn advice_at_bound(row: &ChannelRow, queue: &QueueReport) -> String {
    if let Some(advice) = advice_if_abandoned(row, queue) {
        return advice;
    }

    let for_workers = match queue.crash_loop {
        Some(_) => "Stop its workers from dying",
        None => "Run more workers",
    };
    let remedy = remedy_for_unfinished(row).unwrap_or_else(|| for_workers.into());
    let command = jobs_command(&row.name, &["--at-most", "N"]);
    format!("{remedy}, or raise the bound with `{command}`.")
}

/// Returns the advice for a subscriber without a worker, whose service may be gone for good.
pub(super) fn advice_if_abandoned(row: &ChannelRow, queue: &QueueReport) -> Option<String> {
    let pattern = queue.blocking_pattern.as_ref()?;
    if row.workers.iter().any(|worker| worker.places > 0) {
        return None;
    }

    let command = jobs_command(&row.name, &["--unsubscribe", &shell_quoted(pattern)]);
    Some(format!(
        "If it is abandoned, run `{command}` and discard its jobs. Otherwise start its worker."
    ))
}

/// Returns what makes a queue take less memory and disk space, as the start of a sentence. Returns `None` if more workers do.
pub(super) fn remedy_for_size(row: &ChannelRow) -> Option<String> {
    if row.failed > due(row).max(row.later.unwrap_or(0)) {
        Some("Retry or discard its failed jobs".into())
    } else {
        remedy_for_unfinished(row)
    }
}

/// Like [`remedy_for_size`], for the jobs that count towards a bound.
fn remedy_for_unfinished(row: &ChannelRow) -> Option<String> {
    if row.later.unwrap_or(0) > due(row) {
        Some("Run its delayed jobs early or cancel them".into())
    } else {
        remedy_for_waiting(row)
    }
}

fn due(row: &ChannelRow) -> u64 {
    row.waiting.saturating_add(row.running.unwrap_or(0))
}

/// Like [`remedy_for_size`], for the waiting jobs alone.
pub(super) fn remedy_for_waiting(row: &ChannelRow) -> Option<String> {
    match &*row.dispatch.held_back_by {
        _ if row.paused => Some("Resume the queue".into()),
        "" => None,
        "max_memory" => Some("Raise the founders' `max_memory`".into()),
        limit => Some(format!("Raise the limit `{limit}` of the queue")),
    }
}

/// Returns a hint that names the copies which nodes have set aside, the largest first.
pub(super) fn set_aside(parts: &Parts<'_>) -> Option<Trouble> {
    let mut copies = Vec::new();
    for (node, report) in &parts.nodes {
        for (path, bytes) in &report.set_aside {
            let size = bytes.map_or("unknown size".into(), |bytes| ByteSize(bytes).to_string());
            copies.push((*bytes, format!("{path} on {node} ({size})")));
        }
    }
    if copies.is_empty() {
        return None;
    }

    copies.sort_unstable();
    let names: Vec<&str> = copies.iter().rev().map(|(_, name)| &**name).collect();
    let hint =
        Trouble::new(Kind::SetAside, "the replicas that were set aside take disk space".into())
            .why(format!("Set aside, and no longer used: {}.", list(&names)))
            .todo("Export any jobs that you need from what was set aside, and delete it.");
    Some(hint)
}

/// Adds those copies to each problem about disk space, and names the nodes that could not list theirs.
pub(super) fn name_set_aside(troubles: &mut [Trouble], parts: &Parts<'_>) {
    let hint = set_aside(parts);
    let slow = parts.nodes.iter().filter(|(_, report)| report.is_set_aside_unknown);
    let slow: Vec<&str> = slow.map(|(node, _)| *node).collect();

    for trouble in troubles {
        if !matches!(Kind::of(trouble), Some(Kind::DiskFull | Kind::DiskLow)) {
            continue;
        }

        if let Some(hint) = &hint {
            trouble.why = format!("{} {}", trouble.why, hint.why);
            trouble.todo = format!("{} Apart from that: {}", hint.todo, trouble.todo);
        }
        if !slow.is_empty() {
            trouble.why += &format!(
                " Replicas that were set aside may take space on {}, where listing them has timed out.",
                list(&slow)
            );
        }
    }
}
