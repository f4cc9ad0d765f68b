//! Detects problems of channels and queues.
//!
//! `row` has the totals of a channel, and `parts` the reports of the single nodes. `arrived` and `done` of a channel
//! are per second, but `done` of a worker is per minute. `places` is a worker's number of slots, and 0 marks a plain
//! receiver. Only a queue has a `dispatch`, with its limits and schedules.

use dchan_report::internal::QueueReport;

use super::{Kind, Trouble, are_waiting, count, failures, quoted, room, workers};
use crate::overview::{
    ChannelRow,
    parts::ChannelParts,
    units::{short, time},
};

/// A backlog is reported if the workers need at least this many seconds to process it.
const BACKLOG_SECONDS: f64 = 600.0;
/// A backlog is growing if jobs arrive more than this many times as fast as they are completed.
const GROWTH_FACTOR: f64 = 1.02;

/// A schedule is reported once it has skipped so many ticks in a row.
const MIN_SKIPPED: u64 = 3;

pub(super) fn find(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Vec<Trouble> {
    let queue = parts.and_then(|parts| parts.queue);

    let mut troubles = Vec::new();
    troubles.extend(paused(row));
    troubles.extend(no_workers(row, queue));
    if let Some(queue) = queue {
        troubles.extend(room::shortage(row, queue));
        troubles.extend(skips(row, queue));
        troubles.extend(workers::crash_loop(queue));
    }

    // Hung slots explain both the backlog and the age of each worker's jobs.
    if let Some(hung) = parts.and_then(|parts| workers::hung(row, parts)) {
        troubles.push(hung);
    } else {
        troubles.extend(lacks_memory(row).or_else(|| behind(row)));
        troubles.extend(workers::stuck(row, parts));
    }

    troubles.extend(unreadable(row, parts));
    troubles.extend(failures::find(row, parts));
    troubles
}

/// Reports jobs that wait although workers have free slots, because the leader has no memory for their contents.
fn lacks_memory(row: &ChannelRow) -> Option<Trouble> {
    if row.dispatch.held_back_by != "max_memory" {
        return None;
    }

    let what = format!("jobs of {} wait for the memory of the founders", row.name);
    let trouble = Trouble::new(Kind::MemoryLimitsJobs, what)
        .on("channel", &row.name)
        .cells(&["waiting"])
        .why("The leader keeps each running job in memory, and has no room for more of them.")
        .todo("Give the founders more memory (--max-memory), or make the jobs smaller. More workers do not help.");
    Some(trouble)
}

/// Reports the jobs that no worker could decode at their last attempt.
fn unreadable(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Option<Trouble> {
    let parts = parts?;
    let jobs = parts.queue?.unreadable;
    if jobs == 0 {
        return None;
    }

    let mut workers = parts.workers.iter();
    let why = match workers.find_map(|(node, worker)| Some((node, worker.unreadable.as_ref()?))) {
        // `dchan jobs` shows this beside each of the jobs, whose faults can differ.
        Some((node, reason)) if jobs > 1 => {
            format!("The worker on {node} reports {} for the latest such job.", quoted(reason))
        }
        Some((node, reason)) => format!("The worker on {node} reports {}.", quoted(reason)),
        None => "The jobs do not match the workers' type, or exceed their `limits.message`.".into(),
    };
    let name = &row.name;
    let what = format!("workers cannot decode {} of {name}", count(jobs as u64, "job"));
    let trouble = Trouble::new(Kind::Unreadable, what)
        .on("channel", name)
        .cells(&["later"])
        .why(why)
        .todo("Start a worker that can decode them. The jobs stay in the queue until then.");
    Some(trouble)
}

/// Reports the schedule that has skipped the most ticks, because its last job is not over or its queue is full.
fn skips(row: &ChannelRow, queue: &QueueReport) -> Option<Trouble> {
    let is_full = room::is_full(queue);
    let blocked = row.dispatch.schedules.iter().filter(|schedule| {
        let is_busy = matches!(&*schedule.last_status, "waiting" | "delayed" | "running");
        !schedule.paused && (is_busy || is_full)
    });
    let worst = blocked.max_by_key(|schedule| schedule.skipped)?;
    if worst.skipped < MIN_SKIPPED || row.paused {
        return None;
    }

    let what = format!(
        "the schedule {} of {} has skipped {} ticks in a row",
        quoted(&worst.name),
        row.name,
        worst.skipped
    );
    let trouble = Trouble::new(Kind::Skips, what).on("channel", &row.name);
    if is_full {
        return Some(trouble.why("Its queue is full.").todo(room::advice_at_bound(row, queue)));
    }

    // If a waiting job were cancelled, the next one would wait in the same way.
    let todo = if worst.last_status == "waiting" {
        let remedy = room::remedy_for_waiting(row).unwrap_or_else(|| "Run more workers".into());
        format!("{remedy}, so that this job begins.")
    } else {
        "Check or cancel that job. If it needs that long, tick less often or allow overlap.".into()
    };
    let why = format!("Its last job, {}, is still {}.", worst.last_job, worst.last_status);
    Some(trouble.why(why).todo(todo))
}

fn paused(row: &ChannelRow) -> Option<Trouble> {
    // A queue that a restore has paused is reported as the problem `restore`.
    if !row.paused || row.dispatch.restored.is_some() {
        return None;
    }

    let trouble = Trouble::new(Kind::Paused, format!("{} is paused", row.name))
        .on("channel", &row.name)
        .cells(&["waiting"])
        .why(are_waiting(row.waiting, "job", "") + ".")
        .todo("Resume the queue when you are ready.");
    Some(trouble)
}

fn no_workers(row: &ChannelRow, queue: Option<&QueueReport>) -> Option<Trouble> {
    // A plain receiver, which has no slots, gets no jobs of a queue.
    let has_consumer = row.workers.iter().any(|worker| worker.places > 0 || !row.queue);
    if row.waiting == 0 || row.paused || has_consumer {
        return None;
    }

    let name = &row.name;
    let trouble = if row.queue {
        let what =
            are_waiting(row.waiting, "job", &format!(" of {name}")) + ", but there is no worker";
        let for_subscriber = queue.and_then(|queue| room::advice_if_abandoned(row, queue));
        Trouble::new(Kind::NoWorkers, what)
            .why("The jobs are stored on disk, and wait there. Deleting the queue would discard them.")
            .todo(for_subscriber.unwrap_or_else(|| format!("Start a worker for {name}, also if that name is a typo.")))
    } else {
        let what = are_waiting(row.waiting, "message", &format!(" of {name}"))
            + ", but there is no receiver";
        Trouble::new(Kind::NoWorkers, what)
            .why("The messages are held in their senders' memory, and are lost if those exit.")
            .todo(format!("Start a receiver for {name}."))
    };
    Some(trouble.on("channel", name).cells(&["waiting", "workers"]))
}

/// Reports a backlog that the workers need long to process. It grows if more jobs arrive than they complete.
fn behind(row: &ChannelRow) -> Option<Trouble> {
    let seconds_to_clear = row.waiting as f64 / row.done;
    if row.waiting == 0 || row.paused || row.done <= 0.0 || seconds_to_clear < BACKLOG_SECONDS {
        return None;
    }

    let name = &row.name;
    let waiting = count(row.waiting, "job");
    let is_growing = row.arrived > row.done * GROWTH_FACTOR;
    let what = if is_growing {
        format!("{name} has a growing backlog of {waiting}")
    } else {
        let needed = time(seconds_to_clear);
        format!("{name} has a backlog of {waiting}, which will take {needed} to clear")
    };

    let todo = if let Some(remedy) = room::remedy_for_waiting(row) {
        format!("{remedy}. More workers do not help.")
    } else if is_growing {
        format!("Start {}.", count(missing_workers(row), "more worker"))
    } else {
        "Start more workers to clear the backlog sooner.".into()
    };

    let oldest = match row.oldest {
        Some(age) => format!(" The oldest job has waited {}.", time(age)),
        None => String::new(),
    };
    let arrived = short(row.arrived);
    let done = short(row.done);
    let trouble = Trouble::new(Kind::Behind, what)
        .on("channel", name)
        .cells(&["waiting"])
        .why(format!("Jobs arrive at {arrived}/s and complete at {done}/s.{oldest}"))
        .todo(todo);
    Some(trouble)
}

/// Estimates how many more workers it takes to complete jobs as fast as they arrive. Returns at least 1.
fn missing_workers(row: &ChannelRow) -> u64 {
    let working = row.workers.iter().filter(|worker| worker.places > 0 && worker.done > 0.0);
    let present = working.count() as f64;
    let needed = (row.arrived / row.done * present).ceil();
    (needed - present).max(1.0) as u64
}
