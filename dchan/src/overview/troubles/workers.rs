//! Detects workers that keep dying, and jobs that do not end.
//!
//! All of these are warnings, because a deploy also ends workers, and a job may rightly take days.

use dchan_report::internal::QueueReport;

use super::{Kind, Trouble, are_waiting, jobs_command, list, quoted};
use crate::overview::{ChannelRow, WorkerRow, parts::ChannelParts, units::time};

/// A job is stuck if it runs for longer than this many seconds, and [`STUCK_FACTOR`] times longer than the average job.
const STUCK_SECONDS: f64 = 60.0;
const STUCK_FACTOR: f64 = 10.0;
/// This factor suffices if all running jobs exceed it.
const HUNG_FACTOR: f64 = 3.0;

/// Reports a crash loop. The advice is to cancel a job only if no other one can be to blame.
pub(super) fn crash_loop(queue: &QueueReport) -> Option<Trouble> {
    let report = queue.crash_loop.as_ref()?;
    let ids: Vec<_> = report.suspects.iter().map(ToString::to_string).collect();
    let ids: Vec<_> = ids.iter().map(String::as_str).collect();

    let (evidence, todo) = match ids[..] {
        [] => (
            "No single job was there each time.".into(),
            "Unless you are restarting them, check their logs and their memory limits.".into(),
        ),
        [id] => (
            format!("The job {id} was there each time."),
            format!(
                "Run `{}`, unless something else has ended them.",
                jobs_command(&queue.name, &["--cancel", id])
            ),
        ),
        _ => (
            format!("Several jobs were there each time, such as {}.", list(&ids)),
            "Check the workers' logs, and keep restarting them. If one job is to blame, further attempts show it.".into(),
        ),
    };

    let trouble =
        Trouble::new(Kind::WorkersDie, format!("the workers of {} keep dying", queue.name))
            .on("channel", &queue.name)
            .cells(&["workers"])
            .why(format!("A worker was lost at least {} times. {evidence}", report.crashes))
            .todo(todo);
    Some(trouble)
}

/// Reports that jobs wait, and that none of the running ones ends.
pub(super) fn hung(row: &ChannelRow, parts: &ChannelParts<'_>) -> Option<Trouble> {
    if !waits_for_running(row) {
        return None;
    }

    let queue = parts.queue;
    let usual = queue.and_then(|queue| queue.mean_runtime);
    let max_age = STUCK_SECONDS.max(usual.unwrap_or(0.0) * HUNG_FACTOR);
    let has_progress = match queue.and_then(|queue| queue.shortest_runtime) {
        Some(shortest) => shortest <= max_age,
        None => row.workers.iter().any(|worker| worker.done + worker.fails > 0.0),
    };

    let oldest = parts.workers.iter().filter_map(|(node, worker)| Some((*node, worker.oldest?)));
    let (node, (id, age)) = oldest.max_by(|(_, (_, a)), (_, (_, b))| a.total_cmp(b))?;
    if has_progress || age <= max_age {
        return None;
    }

    let todo = if row.queue {
        let command = jobs_command(&row.name, &["--cancel", &id.to_string()]);
        format!(
            "If it hangs, restart that worker. If it hangs again, run `{command}`, and restart the worker unless that stops the job."
        )
    } else {
        advice_for_stuck(row).into()
    };
    let what =
        are_waiting(row.waiting, "job", &format!(" of {}", row.name)) + ", and no running job ends";

    // The node is no affected row. Each change of the oldest job would otherwise be debounced as a new problem.
    let trouble = Trouble::new(Kind::Hung, what)
        .on("channel", &row.name)
        .cells(&["waiting", "running"])
        .why(format!("The job {id} has been running on {node} for {}, the longest.", time(age)))
        .todo(todo);
    Some(trouble)
}

/// Returns whether jobs wait that would begin if the running ones ended.
fn waits_for_running(row: &ChannelRow) -> bool {
    let waits_for_rate = matches!(&*row.dispatch.held_back_by, "rate" | "rate_per_group");
    if row.waiting == 0 || row.paused || waits_for_rate {
        return false;
    }

    // Slots stay free under a limit, and at a worker that does not ask for its next job.
    let are_all_busy = row.workers.iter().all(|worker| worker.running >= worker.places);
    are_all_busy || row.oldest.is_some_and(|wait| wait >= STUCK_SECONDS)
}

/// Reports each worker whose oldest job has been running for much longer than the average job.
pub(super) fn stuck(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Vec<Trouble> {
    let running: f64 = row.workers.iter().map(|worker| worker.running as f64).sum();
    let done_per_minute: f64 = row.workers.iter().map(|worker| worker.done).sum();

    // The average duration follows from Little's law, if the workers are always as busy as now. While no job is
    // completed, only the leader of a queue can know it. Otherwise all jobs may take long.
    let usual_seconds = if done_per_minute > 0.0 {
        running * 60.0 / done_per_minute
    } else {
        parts.and_then(|parts| parts.queue?.mean_runtime).unwrap_or(f64::INFINITY)
    };
    let max_age = STUCK_SECONDS.max(usual_seconds * STUCK_FACTOR);

    let workers = row.workers.iter().filter(|worker| worker.age > max_age);
    workers.map(|worker| stuck_job(row, worker, parts)).collect()
}

fn stuck_job(row: &ChannelRow, worker: &WorkerRow, parts: Option<&ChannelParts<'_>>) -> Trouble {
    let what = format!(
        "a job of {} has been running for {} on {}",
        row.name,
        time(worker.age),
        worker.node
    );
    let job = match parts.and_then(|parts| oldest_id(worker, parts)) {
        Some(id) if id != worker.job => format!("{id}: {}", quoted(&worker.job)),
        _ => quoted(&worker.job),
    };

    Trouble::new(Kind::Stuck, what)
        .on("channel", &row.name)
        .on("node", &worker.node)
        .cells(&["age"])
        .why(format!("Other jobs finish much faster. The job is {job}."))
        .todo(advice_for_stuck(row))
}

fn advice_for_stuck(row: &ChannelRow) -> &'static str {
    // Without a queue, the job's sender may have chosen at-most-once delivery.
    if row.queue {
        "Check what blocks the job. If you stop the worker, the queue keeps the job."
    } else {
        "Check what blocks the job. Killing the worker may lose the job."
    }
}

/// Returns the id of a worker's longest-running job.
fn oldest_id(worker: &WorkerRow, parts: &ChannelParts<'_>) -> Option<String> {
    let reports = parts.workers.iter().filter(|(node, _)| *node == worker.node);
    let mut jobs = reports.filter_map(|(_, report)| report.oldest);
    let (id, _) = jobs.find(|(_, age)| age.total_cmp(&worker.age).is_eq())?;
    Some(id.to_string())
}
