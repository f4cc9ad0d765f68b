//! `dchan schedule`: declares, changes and lists the schedules of replicated queues.

use std::time::{Duration, SystemTime};

use anyhow::anyhow;
use dchan::{
    Namespace, Node, OpenQueueError, PushOutcome, QueueError, ReplicatedQueue, Timing, every,
    internal,
};
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::{
    args::ScheduleArgs,
    escape::{Escaped, Quoted},
    exit::{Exit, Failure},
    input::{Format, Source, describe_excess, largest_message},
    job_control::{broken, replicated_queues},
    jobs::json,
    lines::Line,
    log::TARGET,
    node::{shut_down, start_viewer},
    output::write_to_stdout,
    payload::Payload,
    stop::Stop,
    table::table,
};

/// How long the leader may take to plan the first tick of a schedule, and how often it is asked.
const PLANNING_TIMEOUT: Duration = Duration::from_secs(3);
const PLANNING_CHECK_PERIOD: Duration = Duration::from_millis(20);

/// A schedule in JSON. Fields are never renamed or removed, as programs read them.
#[derive(Serialize)]
struct ScheduleRow {
    queue: String,
    name: String,
    timing: String,
    /// In RFC 3339.
    next: Option<String>,
    last_job: Option<String>,
    last_status: Option<String>,
    paused: bool,
    skipped: u64,
    problem: Option<String>,
    /// The release of the time zone database, for a cron expression.
    zone_rules: Option<String>,
}

/// Runs `dchan schedule`.
pub(crate) async fn run(args: ScheduleArgs, stop: Stop) -> Result<Exit, Failure> {
    let declared = match timing(&args)? {
        Some(timing) => Some((timing, stop.unless_requested(read_job(&args)).await??)),
        None => None,
    };
    let node = start_viewer(&args.node, &stop).await?;
    let asking = async {
        match (args.queue.as_ref().zip(args.name.as_deref()), declared) {
            (Some((queue, name)), Some(declared)) => {
                declare(&node, queue, name, declared, &args).await
            }
            (Some((queue, name)), None) => change(&node, queue, name, &args).await,
            (None, _) => list(&node, args.queue.as_ref(), args.json).await,
        }
    };
    let text = stop.unless_requested(asking).await;
    shut_down(node).await;
    write_to_stdout(text??, &stop).await?;
    Ok(Exit::Done)
}

fn timing(args: &ScheduleArgs) -> Result<Option<Timing>, Failure> {
    let Some(cron) = args.cron.clone() else {
        return Ok(args.every.map(every));
    };
    let cron = cron.zone(args.zone.as_deref().map_or("UTC", str::trim));
    Ok(Some(cron.map_err(|error| Failure::new(Exit::Usage, error))?.into()))
}

/// Reads the only message of stdin.
async fn read_job(args: &ScheduleArgs) -> Result<Payload, Failure> {
    let usage = |why: &str| Failure::new(Exit::Usage, anyhow!("the job on stdin {}", Escaped(why)));
    let (source, format) = (Source::new(Vec::new(), false), Format::new(args.json, args.text));
    let input = source.read(format, largest_message(), |_| ());
    let mut input = input.map_err(|error| Failure::new(Exit::Broken, error))?;
    let mut job = None;
    while let Some(messages) = input.recv().await {
        for (_, message) in messages.map_err(|error| Failure::new(Exit::Broken, error))? {
            if job.replace(message).is_some() {
                return Err(usage("is followed by another one: a schedule has one job"));
            }
        }
    }
    match job {
        Some(Line::Whole(job)) => Payload::read(job, args.json, None).map_err(|why| usage(&why)),
        Some(Line::TooLong(size)) => Err(usage(&describe_excess(size))),
        None => Err(usage("is missing: expected one line, as from `echo report |`")),
    }
}

async fn declare(
    node: &Node,
    queue: &Namespace,
    name: &str,
    (timing, job): (Timing, Payload),
    args: &ScheduleArgs,
) -> Result<String, Failure> {
    let queue = node.jobs(queue.as_str()).await.map_err(|error| match error {
        OpenQueueError::NoQuorum(_) => Failure::new(Exit::Broken, error),
        error => Failure::new(Exit::Start, error),
    })?;
    let schedule = queue
        .schedule(name, timing, job)
        .priority(args.priority.map(Into::into).unwrap_or_default());
    let schedule = args.group.iter().fold(schedule, |schedule, group| schedule.group(group));
    if args.allow_overlap {
        schedule.allow_overlap()
    } else {
        schedule
    }
    .await
    .map_err(change_failure)?;
    Ok(match first_tick(&queue, name).await {
        Ok(next) => format!("scheduled, {next}\n"),
        Err(why) => {
            warn!(target: TARGET, "the schedule is stored, but its next time is unknown: {}", Escaped(&why));
            "scheduled\n".into()
        }
    })
}

/// Says when a new schedule ticks next. For a cron expression, the leader first compares the founders' clocks.
async fn first_tick(queue: &ReplicatedQueue<Payload>, name: &str) -> Result<String, String> {
    let deadline = Instant::now() + PLANNING_TIMEOUT;
    loop {
        let listed = queue.schedules().await.map_err(|error| error.to_string())?;
        let schedule = listed
            .into_iter()
            .find(|it| it.name == name)
            .ok_or("it has been removed since")?;
        if schedule.is_paused {
            return Ok("and still paused".into());
        }
        if schedule.next.is_some() || Instant::now() >= deadline {
            return schedule
                .next
                .and_then(rfc_3339)
                .map(|time| format!("next at {time}"))
                .ok_or_else(|| schedule.problem.unwrap_or("it is after the year 9999".into()));
        }
        sleep(PLANNING_CHECK_PERIOD).await;
    }
}

async fn change(
    node: &Node,
    queue: &Namespace,
    name: &str,
    args: &ScheduleArgs,
) -> Result<String, Failure> {
    if internal::has_replicated_queues(node).await.map_err(broken)?
        && let Some(text) = try_change(&internal::unopened(node, queue), name, args)
            .await
            .map_err(change_failure)?
    {
        return Ok(text + "\n");
    }
    let error = anyhow!("{} has no schedule {}", Quoted(queue.as_str()), Quoted(name));
    Err(Failure::new(Exit::NotAllTaken, error))
}

/// Returns the line to print, or `None` if there is no such schedule.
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
        (queue.unschedule(name).await?, "removed")
    };
    Ok(is_found.then(|| done.into()))
}

async fn list(node: &Node, only: Option<&Namespace>, as_json: bool) -> Result<String, Failure> {
    let mut queues = replicated_queues(node).await?;
    queues.retain(|queue| only.is_none_or(|name| queue.name == *name));
    if let Some(name) = only.filter(|_| queues.is_empty()) {
        let error = anyhow!("there is no replicated queue {}", Quoted(name.as_str()));
        return Err(Failure::new(Exit::NotAllTaken, error));
    }
    let mut rows = Vec::new();
    for queue in queues.iter().filter(|queue| queue.schedules > 0) {
        let schedules = internal::unopened(node, &queue.name).schedules().await.map_err(broken)?;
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
    Ok(match &rows[..] {
        _ if as_json => json(&rows),
        [] => "There is no schedule.\n".into(),
        rows => {
            let rules = rows.iter().find_map(|row| row.zone_rules.as_deref());
            let note = rules.map(|rules| {
                format!("\nTime zones follow the rules of IANA {}.\n", Escaped(rules))
            });
            schedules_table(rows) + &note.unwrap_or_default()
        }
    })
}

fn schedules_table(rows: &[ScheduleRow]) -> String {
    let head = ["QUEUE", "SCHEDULE", "TIMING", "NEXT", "LAST JOB", ""].map(str::to_owned);
    let rows = rows.iter().map(|row| {
        let note = match (&row.problem, row.skipped) {
            (Some(problem), _) => problem.clone(),
            (None, 0) => String::new(),
            (None, ticks) => format!("{ticks} skipped: its last job is not over"),
        };
        let next = if row.paused {
            "paused"
        } else {
            row.next.as_deref().unwrap_or_default()
        };
        let last = row.last_status.as_deref().unwrap_or_default();
        [&*row.queue, &row.name, &row.timing, next, last, &note]
            .map(|text| Escaped(text).to_string())
    });
    table(&[head].into_iter().chain(rows).collect::<Vec<_>>())
}

/// Returns a time in RFC 3339, which ends with the year 9999.
pub(crate) fn rfc_3339(time: SystemTime) -> Option<String> {
    let mut text = String::new();
    let time = humantime::format_rfc3339_seconds(time);
    std::fmt::write(&mut text, format_args!("{time}")).ok().map(|()| text)
}

pub(crate) fn change_failure(error: QueueError) -> Failure {
    let exit = if matches!(error, QueueError::Refused(_)) {
        Exit::NotAllTaken
    } else {
        Exit::Broken
    };
    Failure { exit, ..broken(error) }
}
