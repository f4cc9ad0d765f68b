//! Detects problems of channels and queues.

use super::{CRITICAL, Trouble, WARNING, count, failures, quoted, wait};
use crate::overview::{
    ChannelRow, WorkerRow,
    parts::ChannelParts,
    units::{short, time},
};

/// A backlog is reported if the workers need at least this many seconds to process it.
const BACKLOG_SECONDS: f64 = 600.0;
/// A job is stuck if it runs for longer than this many seconds, and [`STUCK_FACTOR`] times longer than the average job.
const STUCK_SECONDS: f64 = 60.0;
const STUCK_FACTOR: f64 = 10.0;

/// A schedule is reported once it has skipped so many ticks in a row.
const MIN_SKIPPED: u64 = 3;

pub(super) fn find(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Vec<Trouble> {
    let mut troubles =
        vec![refused(row, parts), near_bound(row, parts), paused(row), no_workers(row), skips(row)];
    let unreadable = unreadable(row, parts);
    let failing = failures::find(row, parts, unreadable.is_some());
    troubles.push(unreadable);
    troubles.push(behind(row));
    troubles.extend(stuck(row).map(Some));
    troubles.into_iter().flatten().chain(failing).collect()
}

fn refused(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Option<Trouble> {
    let mut queues = parts?.queues.iter();
    let (node, refusal) =
        queues.find_map(|(node, queue)| Some((*node, queue.refusal.as_ref()?)))?;
    let what = format!("{node} is rejecting new jobs for {}", row.name);
    let trouble = Trouble::new(CRITICAL, "disk-full", what)
        .on("channel", &row.name)
        .on("node", node);
    Some(
        trouble
            .why(quoted(refusal))
            .todo("Free disk space or fix the reported error. Do not delete queue files."),
    )
}

/// Warns from four fifths of a queue's bound on.
fn near_bound(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Option<Trouble> {
    let bound = row.dispatch.at_most?;
    let (_, queue) = parts?.queues.iter().find(|(_, queue)| queue.is_replicated)?;
    let counts = queue.counts;
    let jobs = [counts.waiting, counts.delayed, counts.running, counts.failed];
    let jobs = jobs.into_iter().fold(0, usize::saturating_add) as u64;
    if jobs < bound - bound / 5 {
        return None;
    }

    let trouble = match jobs >= bound {
        true => Trouble::new(
            CRITICAL,
            "queue-full",
            format!("{} is full, and is rejecting new jobs", row.name),
        ),
        false => Trouble::new(WARNING, "queue-full", format!("{} is nearly full", row.name)),
    };
    let why = format!(
        "Its bound is {bound} unfinished jobs. It has {jobs}, of which {} have failed.",
        counts.failed
    );
    let todo = "Run more workers, retry or discard its failed jobs, or raise the bound with `dchan jobs NAME --at-most N`.";
    Some(trouble.on("channel", &row.name).why(why).todo(todo))
}

fn unreadable(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Option<Trouble> {
    let parts = parts?;
    let jobs: usize = parts.queues.iter().map(|(_, queue)| queue.unreadable).sum();
    let mut workers = parts.workers.iter();
    let why = match workers.find_map(|(node, worker)| Some((node, worker.unreadable.as_ref()?))) {
        Some((node, reason)) => format!("The worker on {node} reports {}.", quoted(reason)),
        None => "The jobs do not match the workers' type, or exceed their `limits.message`.".into(),
    };
    let name = &row.name;
    let what = format!("workers cannot decode {} of {name}", count(jobs as u64, "job"));
    let trouble = Trouble::new(CRITICAL, "unreadable", what)
        .on("channel", name)
        .cells(&["later"])
        .why(why)
        .todo("Start a worker that can decode them. The jobs stay in the queue until then.");
    (jobs > 0).then_some(trouble)
}

fn skips(row: &ChannelRow) -> Option<Trouble> {
    let is_blocked = |status| matches!(status, "waiting" | "delayed" | "running");
    let schedules = row
        .dispatch
        .schedules
        .iter()
        .filter(|it| !it.paused && is_blocked(&*it.last_status));
    let worst = schedules
        .max_by_key(|it| it.skipped)
        .filter(|it| it.skipped >= MIN_SKIPPED && !row.paused)?;
    let what = format!(
        "the schedule {} of {} has skipped {} ticks in a row",
        quoted(&worst.name),
        row.name,
        worst.skipped
    );
    let trouble = Trouble::new(WARNING, "skips", what)
        .on("channel", &row.name)
        .why(format!("Its last job, {}, is still {}.", worst.last_job, worst.last_status))
        .todo("Check or cancel that job. If it needs that long, tick less often or allow overlap.");
    Some(trouble)
}

fn paused(row: &ChannelRow) -> Option<Trouble> {
    let trouble = Trouble::new(WARNING, "paused", format!("{} is paused", row.name))
        .on("channel", &row.name)
        .cells(&["waiting"])
        .why(wait(row.waiting, "job", "") + ".")
        .todo("Resume the queue when you are ready.");
    (row.paused && row.dispatch.restored.is_none()).then_some(trouble)
}

fn no_workers(row: &ChannelRow) -> Option<Trouble> {
    let takes = |worker: &WorkerRow| worker.places > 0 || !row.queue;
    if row.waiting == 0 || row.paused || row.workers.iter().any(takes) {
        return None;
    }
    let name = &row.name;
    let trouble = if row.queue {
        let what = wait(row.waiting, "job", &format!(" of {name}")) + ", but there is no worker";
        Trouble::new(CRITICAL, "no-workers", what)
            .why("The jobs are stored on disk, and wait there.")
            .todo(format!("Start a worker for {name}."))
    } else {
        let what =
            wait(row.waiting, "message", &format!(" of {name}")) + ", but there is no receiver";
        Trouble::new(CRITICAL, "no-workers", what)
            .why("The messages are held in their senders' memory, and are lost if those exit.")
            .todo(format!("Start a receiver for {name}."))
    };
    Some(trouble.on("channel", name).cells(&["waiting", "workers"]))
}

/// Whether the workers need long for what waits: forever if more comes in than they finish.
fn behind(row: &ChannelRow) -> Option<Trouble> {
    let needs = row.waiting as f64 / row.done;
    if row.waiting == 0 || row.done <= 0.0 || needs < BACKLOG_SECONDS {
        return None;
    }
    let (name, waiting) = (&row.name, count(row.waiting, "job"));
    let is_growing = row.arrived > row.done * 1.02;
    let (what, todo) = if is_growing {
        let todo = format!("Start {}.", count(missing_workers(row), "more worker"));
        (format!("{name} has a growing backlog of {waiting}"), todo)
    } else {
        let todo = "Start more workers to clear the backlog sooner.".into();
        (
            format!("{name} has a backlog of {waiting}, which will take {} to clear", time(needs)),
            todo,
        )
    };
    let todo = match &*row.dispatch.held_back_by {
        "" => todo,
        limit => format!("Raise the limit `{limit}` of the queue. More workers do not help."),
    };
    let oldest = row
        .oldest
        .map_or_else(String::new, |oldest| format!(" The oldest job has waited {}.", time(oldest)));
    let (arrived, done) = (short(row.arrived), short(row.done));
    let trouble = Trouble::new(WARNING, "behind", what)
        .on("channel", name)
        .cells(&["waiting"])
        .why(format!("Jobs arrive at {arrived}/s and complete at {done}/s.{oldest}"))
        .todo(todo);
    Some(trouble)
}

/// How many more workers finish as many jobs as come in.
fn missing_workers(row: &ChannelRow) -> u64 {
    let workers = row.workers.iter().filter(|worker| worker.places > 0 && worker.done > 0.0);
    let workers = workers.count() as f64;
    ((row.arrived / row.done * workers).ceil() - workers).max(1.0) as u64
}

fn stuck(row: &ChannelRow) -> impl Iterator<Item = Trouble> {
    let (running, done) = row.workers.iter().fold((0.0, 0.0), |(running, done), worker| {
        (running + worker.running as f64, done + worker.done)
    });
    // How long jobs take on average, if workers are busy all the time.
    let usual = if done > 0.0 {
        running * 60.0 / done
    } else {
        f64::INFINITY
    };
    let is_stuck = move |worker: &&WorkerRow| worker.age > STUCK_SECONDS.max(usual * STUCK_FACTOR);
    // Without a queue, the job's sender may have chosen at-most-once delivery.
    let todo = if row.queue {
        "Check what blocks the job. If you stop the worker, the queue keeps the job."
    } else {
        "Check what blocks the job. Killing the worker may lose the job."
    };
    let trouble = |worker: &WorkerRow| {
        let what = format!(
            "a job of {} has been running for {} on {}",
            row.name,
            time(worker.age),
            worker.node
        );
        Trouble::new(WARNING, "stuck", what)
            .on("channel", &row.name)
            .on("node", &worker.node)
            .cells(&["age"])
            .why(format!("Other jobs finish much faster. The job is {}.", quoted(&worker.job)))
            .todo(todo)
    };
    let stuck: Vec<_> = row.workers.iter().filter(is_stuck).map(trouble).collect();
    stuck.into_iter()
}
