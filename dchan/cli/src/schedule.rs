//! `dchan schedule`: declares, changes and lists the schedules of queues.
//!
//! A schedule adds the same job to its queue at each *tick*: each time that its *timing*, `--cron` or `--every`, gives.
//! To *declare* a schedule is to store it under its name, in place of any earlier one. The leader of the queues then
//! *plans* the next tick, that is, computes its time.

use std::time::Duration;

use anyhow::anyhow;
use dchan::{
    Namespace, Node, OpenQueueError, PushOutcome, QueueError, ReplicatedQueue, Timing, every,
    internal,
};
use dchan_jobs::internal::MAX_SCHEDULED_LEN;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::{
    args::ScheduleArgs,
    errors::{change_failure, queue_failure},
    escape::{Escaped, Quoted, to_json},
    exit::{Exit, Failure},
    input::{Format, Source, largest_message},
    lines::Line,
    log::TARGET,
    node::{shut_down, start_viewer},
    output::write_to_stdout,
    payload::Payload,
    stop::{STOPPED_WITHOUT_ANSWER, Stop},
    table::table,
    timestamp::rfc_3339,
};

/// How long the leader may take to plan the first tick of a schedule.
const PLANNING_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the leader is asked whether it has planned the first tick.
const PLANNING_CHECK_PERIOD: Duration = Duration::from_millis(20);

/// A schedule in JSON. Fields are never renamed or removed, as programs read them.
#[derive(Serialize)]
struct ScheduleRow {
    queue: String,
    name: String,
    timing: String,
    /// The time of the next tick, in RFC 3339.
    next: Option<String>,
    last_job: Option<String>,
    last_status: Option<String>,
    paused: bool,
    skipped: u64,
    problem: Option<String>,
    /// The release of the time zone database, for a cron expression.
    zone_rules: Option<String>,
}

/// What the user gives to declare a schedule.
struct Declaration {
    timing: Timing,
    job: Payload,
}

/// Runs `dchan schedule`.
pub(crate) async fn run(args: ScheduleArgs, stop: Stop) -> Result<Exit, Failure> {
    // Only a declaration has a timing, and only a declaration reads stdin.
    let declaration = match timing(&args)? {
        Some(timing) => {
            let job = stop.unless_stopped(read_job(&args)).await??;
            Some(Declaration { timing, job })
        }
        None => None,
    };

    let node = start_viewer(&args.node, &stop).await?;
    let finished = stop.interrupt(execute(&node, &args, declaration), STOPPED_WITHOUT_ANSWER).await;
    shut_down(node).await;

    let text = finished??;
    write_to_stdout(text, &stop).await?;
    Ok(Exit::Done)
}

/// Declares, changes or lists schedules, and returns the text to print.
async fn execute(
    node: &Node,
    args: &ScheduleArgs,
    declaration: Option<Declaration>,
) -> Result<String, Failure> {
    if let Some(queue) = &args.queue
        && !args.retain.is_empty()
    {
        return retain(node, queue, &args.retain).await;
    }

    let (Some(queue), Some(name)) = (&args.queue, &args.name) else {
        return list(node, args.queue.as_ref(), args.json).await;
    };

    match declaration {
        Some(declaration) => declare(node, queue, name, declaration, args).await,
        None => change(node, queue, name, args).await,
    }
}

/// Returns the timing that `--cron` or `--every` gives, if any.
fn timing(args: &ScheduleArgs) -> Result<Option<Timing>, Failure> {
    let Some(cron) = args.cron.clone() else {
        return Ok(args.every.map(every));
    };

    let zone = args.zone.as_deref().map_or("UTC", str::trim);
    let cron = cron.zone(zone).map_err(|error| Failure::new(Exit::Usage, error))?;
    Ok(Some(cron.into()))
}

/// Reads the only message of stdin.
async fn read_job(args: &ScheduleArgs) -> Result<Payload, Failure> {
    let stdin = Source::new(Vec::new(), false);
    let format = Format::new(args.json, args.text);
    let mut input = stdin
        .read(format, largest_message(), |_| ())
        .map_err(|error| Failure::new(Exit::Broken, error))?;

    // Stdin is read to its end, so that a second job is noticed.
    let mut job = None;
    while let Some(messages) = input.recv().await {
        let messages = messages.map_err(|error| Failure::new(Exit::Broken, error))?;
        for (_, message) in messages {
            if job.is_some() {
                return Err(invalid_job("is followed by another one: a schedule has one job"));
            }
            match message {
                Line::Whole(line) => job = Some(line),
                Line::TooLong => {
                    let why = format!("is too long: expected at most {MAX_SCHEDULED_LEN} bytes");
                    return Err(invalid_job(&why));
                }
            }
        }
    }

    match job {
        Some(job) => Payload::read(job, args.json, None).map_err(|why| invalid_job(&why)),
        None => Err(invalid_job("is missing: expected one line, as from `echo report |`")),
    }
}

fn invalid_job(why: &str) -> Failure {
    Failure::new(Exit::Usage, anyhow!("the job on stdin {}", Escaped(why)))
}

/// Stores a schedule, and says when it ticks next. Creates the queue if necessary.
async fn declare(
    node: &Node,
    queue: &Namespace,
    name: &str,
    declaration: Declaration,
    args: &ScheduleArgs,
) -> Result<String, Failure> {
    let queue = node.jobs(queue.as_str()).await.map_err(|error| match error {
        OpenQueueError::NoQuorum(_) => Failure::new(Exit::Broken, error),
        error => Failure::new(Exit::Start, error),
    })?;

    let mut schedule = queue
        .schedule(name, declaration.timing, declaration.job)
        .priority(args.priority.map(Into::into).unwrap_or_default());
    if let Some(group) = &args.group {
        schedule = schedule.group(group);
    }
    if args.allow_overlap {
        schedule = schedule.allow_overlap();
    }
    schedule.await.map_err(change_failure)?;

    match first_tick(&queue, name).await {
        Ok(next) => Ok(format!("scheduled, {next}\n")),
        Err(why) => {
            warn!(target: TARGET, "the schedule is stored, but its next time is unknown: {}", Escaped(&why));
            Ok("scheduled\n".into())
        }
    }
}

/// Says when a new schedule ticks next, or why that is unknown.
///
/// The leader may need a moment to plan the tick, because for a cron expression it first compares the founders' clocks.
async fn first_tick(queue: &ReplicatedQueue<Payload>, name: &str) -> Result<String, String> {
    let deadline = Instant::now() + PLANNING_TIMEOUT;
    let schedule = loop {
        let listed = queue.schedules().await.map_err(|error| error.to_string())?;
        let Some(schedule) = listed.into_iter().find(|schedule| schedule.name == name) else {
            return Err("it has been removed since".into());
        };

        // Declaring a paused schedule again does not resume it.
        if schedule.is_paused {
            return Ok("and still paused".into());
        }
        if schedule.next.is_some() || Instant::now() >= deadline {
            break schedule;
        }
        sleep(PLANNING_CHECK_PERIOD).await;
    };

    match schedule.next.and_then(rfc_3339) {
        Some(time) => Ok(format!("next at {time}")),
        None => Err(schedule.problem.unwrap_or("it is after the year 9999".into())),
    }
}

/// Runs, pauses, resumes or removes a schedule, and returns the text to print.
async fn change(
    node: &Node,
    queue: &Namespace,
    name: &str,
    args: &ScheduleArgs,
) -> Result<String, Failure> {
    // A cluster that has never had queues has no leader for them that could be asked.
    if internal::has_replicated_queues(node).await.map_err(queue_failure)? {
        // `unopened` is a handle that does not create the queue.
        let changed = try_change(&internal::unopened(node, queue), name, args).await;
        if let Some(text) = changed.map_err(change_failure)? {
            return Ok(text + "\n");
        }
    }

    Err(no_such_schedule(queue, name))
}

fn no_such_schedule(queue: &Namespace, name: &str) -> Failure {
    let error = anyhow!("{} has no schedule {}", Quoted(queue.as_str()), Quoted(name));
    Failure::new(Exit::Incomplete, error)
}

/// Makes the change that the arguments ask for. Returns the line to print, or `None` if there is no such schedule.
async fn try_change(
    queue: &ReplicatedQueue<()>,
    name: &str,
    args: &ScheduleArgs,
) -> Result<Option<String>, QueueError> {
    if args.run_now {
        return match queue.run_schedule_now(name).await? {
            Some(PushOutcome::Known { id, .. }) => {
                Err(QueueError::Refused(format!("the last job of the schedule is not over: {id}")))
            }
            added => Ok(added.map(|job| job.id().to_string())),
        };
    }

    let (is_found, done) = if args.pause {
        (queue.pause_schedule(name).await?, "paused")
    } else if args.resume {
        (queue.resume_schedule(name).await?, "resumed")
    } else {
        // With a name and without a timing, clap requires one of four options, of which only `--remove` is left.
        (queue.unschedule(name).await?, "removed")
    };
    if !is_found {
        return Ok(None);
    }
    Ok(Some(done.into()))
}

/// Removes the schedules of a queue that are not among `names`, and returns a line with the name of each.
async fn retain(node: &Node, queue: &Namespace, names: &[String]) -> Result<String, Failure> {
    let queue = internal::unopened(node, queue);
    let mut present = Vec::new();
    if internal::has_replicated_queues(node).await.map_err(queue_failure)? {
        present = queue.schedules().await.map_err(queue_failure)?;
    }

    // A misspelt name would remove the schedule that it was meant to keep.
    for name in names {
        if !present.iter().any(|schedule| schedule.name == *name) {
            return Err(no_such_schedule(queue.name(), name));
        }
    }

    let mut text = String::new();
    for name in queue.retain_schedules(names).await.map_err(change_failure)? {
        text += &format!("{}\n", Escaped(&name));
    }
    Ok(text)
}

/// Lists the schedules of all queues, or `only` of one.
async fn list(node: &Node, only: Option<&Namespace>, as_json: bool) -> Result<String, Failure> {
    let mut queues = node.queues().await.map_err(queue_failure)?;
    queues.retain(|queue| only.is_none_or(|name| queue.name == *name));
    if let Some(name) = only
        && queues.is_empty()
    {
        let error = anyhow!("there is no queue {}", Quoted(name.as_str()));
        return Err(Failure::new(Exit::Incomplete, error));
    }

    let mut rows = Vec::new();
    for queue in queues.iter().filter(|queue| queue.schedules > 0) {
        let schedules =
            internal::unopened(node, &queue.name).schedules().await.map_err(queue_failure)?;
        rows.extend(schedules.into_iter().map(|schedule| ScheduleRow {
            queue: queue.name.as_str().into(),
            next: schedule.next.and_then(rfc_3339),
            timing: schedule.timing.to_string(),
            last_job: schedule.last_job.map(|job| job.to_string()),
            last_status: schedule.last_status.map(|status| status.to_string()),
            paused: schedule.is_paused,
            name: schedule.name,
            skipped: schedule.skipped,
            problem: schedule.problem,
            zone_rules: schedule.zone_rules,
        }));
    }

    if as_json {
        return Ok(to_json(&rows));
    }
    if rows.is_empty() {
        return Ok("There is no schedule.\n".into());
    }

    let mut text = schedules_table(&rows);
    if let Some(rules) = rows.iter().find_map(|row| row.zone_rules.as_deref()) {
        text += &format!("\nTime zones follow the rules of IANA {}.\n", Escaped(rules));
    }
    Ok(text)
}

fn schedules_table(schedules: &[ScheduleRow]) -> String {
    let head = ["QUEUE", "SCHEDULE", "TIMING", "NEXT", "LAST JOB", ""];
    let mut rows = vec![head.map(str::to_owned)];
    for schedule in schedules {
        let next = if schedule.paused {
            "paused"
        } else {
            schedule.next.as_deref().unwrap_or_default()
        };
        let last = schedule.last_status.as_deref().unwrap_or_default();
        let note = match (&schedule.problem, schedule.skipped) {
            (Some(problem), _) => problem.clone(),
            (None, 0) => String::new(),
            (None, ticks) => format!("{ticks} skipped: its last job is not over"),
        };

        let cells: [&str; 6] =
            [&schedule.queue, &schedule.name, &schedule.timing, next, last, &note];
        rows.push(cells.map(|text| Escaped(text).to_string()));
    }
    table(&rows)
}
