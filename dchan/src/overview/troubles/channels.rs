//! Troubles of channels and queues.

use std::collections::BTreeMap;

use super::{NOW, SOON, Trouble, count, quoted, wait};
use crate::overview::{
    ChannelRow, WorkerRow,
    parts::ChannelParts,
    units::{short, time},
};

/// A worker that fails so often in a row is broken. It gets few jobs then, so that it need not fail often in a minute.
const MANY_FAILURES: u64 = 5;
/// So many jobs that wait for another attempt are worth a look.
const MANY_RETRIES: usize = 10;
/// A queue is behind if its workers need more than so many seconds for what waits.
const BEHIND: f64 = 600.0;
/// A job is stuck if it takes longer than so many seconds, and so many times longer than others.
const STUCK: f64 = 60.0;
const STUCK_TIMES: f64 = 10.0;

pub(super) fn find(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Vec<Trouble> {
    let failing = failing(row);
    let mut troubles = vec![refused(row, parts), paused(row), no_workers(row)];
    let unreadable = unreadable(row, parts);
    troubles.push(retried(row, parts).filter(|_| failing.is_empty() && unreadable.is_none()));
    troubles.push(unreadable);
    troubles.push(failed(row).filter(|_| failing.is_empty()));
    troubles.push(behind(row));
    troubles.extend(stuck(row).map(Some));
    troubles.into_iter().flatten().chain(failing).collect()
}

fn refused(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Option<Trouble> {
    let mut queues = parts?.queues.iter();
    let (node, refusal) =
        queues.find_map(|(node, queue)| Some((*node, queue.refusal.as_ref()?)))?;
    let what = format!("{node} accepts no jobs for {}", row.name);
    let trouble = Trouble::new(NOW, "disk-full", what).on("channel", &row.name).on("node", node);
    Some(trouble.why(quoted(refusal)).todo("Make room on its disk, or mend what the reason names."))
}

fn unreadable(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Option<Trouble> {
    let parts = parts?;
    let jobs: usize = parts.queues.iter().map(|(_, queue)| queue.unreadable).sum();
    let mut workers = parts.workers.iter();
    let why = match workers.find_map(|(node, worker)| Some((node, worker.unreadable.as_ref()?))) {
        Some((node, reason)) => format!("The worker on {node} says {}.", quoted(reason)),
        None => "They do not fit the workers' type, or are above their `limits.message`.".into(),
    };
    let name = &row.name;
    let what = format!("workers cannot read {} of {name}", count(jobs as u64, "job"));
    let trouble = Trouble::new(NOW, "unreadable", what)
        .on("channel", name)
        .cells(&["later"])
        .why(why)
        .todo("Start a worker that can read them. The jobs wait for it, none is lost.");
    (jobs > 0).then_some(trouble)
}

fn paused(row: &ChannelRow) -> Option<Trouble> {
    let trouble = Trouble::new(SOON, "paused", format!("{} is paused", row.name))
        .on("channel", &row.name)
        .cells(&["waiting"])
        .why(wait(row.waiting, "job", "") + ".")
        .todo("Resume it when you are ready.");
    row.paused.then_some(trouble)
}

fn no_workers(row: &ChannelRow) -> Option<Trouble> {
    let takes = |worker: &WorkerRow| worker.places > 0 || !row.queue;
    if row.waiting == 0 || row.paused || row.workers.iter().any(takes) {
        return None;
    }
    let name = &row.name;
    let trouble = if row.queue {
        let what = wait(row.waiting, "job", &format!(" of {name}")) + ", and there is no worker";
        Trouble::new(NOW, "no-workers", what)
            .why("Jobs of a queue are on disk, and wait for as long as it takes.")
            .todo(format!("Start the program that works on {name}."))
    } else {
        let what =
            wait(row.waiting, "message", &format!(" of {name}")) + ", and there is no receiver";
        Trouble::new(NOW, "no-workers", what)
            .why("They wait in the memory of their senders.")
            .todo(format!("Start the program that receives {name}."))
    };
    Some(trouble.on("channel", name).cells(&["waiting", "workers"]))
}

/// Workers that finish nothing and fail all the time. If others finish their jobs, the worker is to blame, and otherwise
/// the jobs or what they need.
fn failing(row: &ChannelRow) -> Vec<Trouble> {
    let fails = |worker: &&WorkerRow| worker.fails > 0.0 && worker.fails_in_row >= MANY_FAILURES;
    let failing: Vec<_> = row.workers.iter().filter(fails).collect();
    let Some(first) = failing.first() else { return Vec::new() };
    if row.workers.iter().any(|worker| worker.places > 0 && worker.done >= 0.5) {
        let mut nodes = BTreeMap::<&str, Vec<&WorkerRow>>::new();
        failing.into_iter().for_each(|worker| nodes.entry(&worker.node).or_default().push(worker));
        return nodes.into_iter().map(|(node, workers)| failing_at(row, node, &workers)).collect();
    }
    let fails: u64 = failing.iter().map(|worker| worker.fails_in_row).sum();
    let why = format!("{}, {} times in a row.", quoted(&first.reason), short(fails as f64));
    let trouble = Trouble::new(NOW, "all-fail", format!("every job of {} fails", row.name))
        .on("channel", &row.name)
        .cells(&["failed", "later", "fails"])
        .why(why + &used_up(row))
        .todo("Mend what the reason names. Then retry the failed jobs.");
    vec![trouble]
}

fn failing_at(row: &ChannelRow, node: &str, workers: &[&WorkerRow]) -> Trouble {
    let fails: u64 = workers.iter().map(|worker| worker.fails_in_row).sum();
    let reason = quoted(&workers[0].reason);
    let why =
        format!("Other workers finish theirs. {reason}, {} times in a row.", short(fails as f64));
    let then = if row.failed == 0 { "Others get its jobs." } else { "Then retry the failed jobs." };
    Trouble::new(NOW, "worker-fails", format!("{node} fails every job of {}", row.name))
        .on("channel", &row.name)
        .on("node", node)
        .cells(&["failed", "later", "fails"])
        .why(why + &used_up(row))
        .todo(format!("Mend or restart that worker. {then}"))
}

fn used_up(row: &ChannelRow) -> String {
    match row.failed {
        0 => String::new(),
        1 => " 1 job has used up its attempts.".into(),
        failed => format!(" {} jobs have used up their attempts.", short(failed as f64)),
    }
}

fn failed(row: &ChannelRow) -> Option<Trouble> {
    let reason = row.reasons.first();
    let reason = reason.map_or_else(String::new, |reason| quoted(&reason.reason));
    let what = used_up(row).trim().trim_end_matches('.').replacen(
        " ha",
        &format!(" of {} ha", row.name),
        1,
    );
    let trouble = Trouble::new(SOON, "failed", what).on("channel", &row.name).cells(&["failed"]);
    let trouble = if row.queue {
        trouble.why(reason).todo(format!("Retry or discard them: `dchan jobs {}`.", row.name))
    } else {
        trouble
            .why("They were given up in the last hour.")
            .todo("See the log of the sender, or its dead letters.")
    };
    (row.failed > 0).then_some(trouble)
}

fn retried(row: &ChannelRow, parts: Option<&ChannelParts<'_>>) -> Option<Trouble> {
    let retried = parts?.queues.iter().filter_map(|(_, queue)| queue.retried.as_ref());
    let (reason, _) = retried.clone().max_by_key(|(_, jobs)| *jobs)?;
    let jobs: usize = retried.map(|(_, jobs)| jobs).sum();
    let what = format!("{} of {} are tried again later", count(jobs as u64, "job"), row.name);
    let trouble = Trouble::new(SOON, "later", what)
        .on("channel", &row.name)
        .cells(&["later"])
        .why(quoted(reason))
        .todo("Mend what the reason names. The jobs wait for it, none is lost.");
    (jobs >= MANY_RETRIES).then_some(trouble)
}

/// Whether the workers need long for what waits: forever if more comes in than they finish.
fn behind(row: &ChannelRow) -> Option<Trouble> {
    let needs = row.waiting as f64 / row.done;
    if row.waiting == 0 || row.done <= 0.0 || needs < BEHIND {
        return None;
    }
    let (name, waiting) = (&row.name, count(row.waiting, "job"));
    let is_growing = row.arrived > row.done * 1.02;
    let (what, todo) = if is_growing {
        let todo = format!("Start {}.", count(missing_workers(row), "more worker"));
        (format!("{name} has {waiting} waiting, and more each second"), todo)
    } else {
        let todo = "Start more workers if that is too long.".into();
        (format!("{name} has {waiting} waiting, which will take {}", time(needs)), todo)
    };
    let oldest = row
        .oldest
        .map_or_else(String::new, |oldest| format!(" The oldest has waited {}.", time(oldest)));
    let (arrived, done) = (short(row.arrived), short(row.done));
    let trouble = Trouble::new(SOON, "behind", what)
        .on("channel", name)
        .cells(&["waiting"])
        .why(format!("{arrived} a second come in, {done} get done.{oldest}"))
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
    let usual = if done > 0.0 { running * 60.0 / done } else { f64::INFINITY };
    let is_stuck = move |worker: &&WorkerRow| worker.age > STUCK.max(usual * STUCK_TIMES);
    let trouble = |worker: &WorkerRow| {
        let what =
            format!("a job of {} runs for {} on {}", row.name, time(worker.age), worker.node);
        Trouble::new(SOON, "stuck", what)
            .on("channel", &row.name)
            .on("node", &worker.node)
            .cells(&["age"])
            .why(format!("Others take much less time. It is {}.", quoted(&worker.job)))
            .todo("See what it waits for. If you end that worker, another one gets the job.")
    };
    let stuck: Vec<_> = row.workers.iter().filter(is_stuck).map(trouble).collect();
    stuck.into_iter()
}
