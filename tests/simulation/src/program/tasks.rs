//! A replicated queue with handlers, priorities, groups, limits, cancelling, expiry, replacing and schedules.

use std::{future::pending, sync::atomic::Ordering::Relaxed, time::Duration};

use dchan::{Cron, Job, JobId, JobState, Priority, ReplicatedQueue, every};
use dchan_core::internal::environment::wall_clock;
use tokio::time::sleep;

use super::{App, backups::back_up, troubles::despite_full_disks};
use crate::{
    history::{Event, TaskEnding, TaskEvent, TaskOptions, Tick},
    plan::{BACKOFF, FaultKind, TaskPlan},
    random::{chance, pick},
};

const INTERVAL: &str = "interval";
const CRON: &str = "cron";
const SERIAL: &str = "serial";
/// Longer than any run, and than what its clocks jump.
pub(super) const KEEP_OUTCOMES: Duration = Duration::from_hours(365 * 24);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn start(app: &App) {
    let Some(plan) = app.plan().tasks else {
        return;
    };
    let own = app.clone();
    app.process.spawn(async move {
        let (worker, handling) = (own.node.worker(TaskPlan::QUEUE), own.clone());
        let worker = worker.at_once(pick(&[1, 3])).within(plan.time_limit);
        let hooked = own.clone();
        let worker = worker.on_failure(move |failure| {
            record(&hooked, TaskEvent::Reported(failure.id, failure.is_last))
        });
        own.expect("running a handler", worker.run(|job| handle(handling, job)).await);
    });
    let own = app.clone();
    let is_slow = plan.rate.is_some_and(|rate| rate < 8);
    app.repeat("a push of tasks".into(), if is_slow { 25_000 } else { 8000 }, move || {
        session(own.clone())
    });
}

/// Removes the schedules, and waits until all tasks are over. The first machine then asks how each has ended.
pub(super) fn conclude(app: &App) {
    if app.plan().tasks.is_none() {
        return;
    }
    let app = app.clone();
    app.process.clone().spawn_work("the last tasks".into(), async move {
        _ = ask_outcomes(&app).await;
    });
}

async fn ask_outcomes(app: &App) -> Option<()> {
    let queue = app.expect("opening the queue of tasks", despite_full_disks(|| open(app)).await)?;

    // A session that a fault has ended in `run_paused` has left its schedule behind.
    let declared = [INTERVAL, CRON, SERIAL];
    let removed = app.expect("retaining schedules", queue.retain_schedules(declared).await)?;
    let left = app.expect("listing schedules", queue.schedules().await)?;
    assert!(!removed.iter().any(|name| declared.contains(&name.as_str())), "{removed:?}");
    assert!(left.iter().all(|it| declared.contains(&it.name.as_str())), "{left:?}");
    for schedule in declared {
        app.expect("removing a schedule", queue.unschedule(schedule).await)?;
    }

    loop {
        let counts = app.expect("counting tasks", queue.counts().await)?;
        if counts.waiting + counts.delayed + counts.running == 0 {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    if app.process.id.machine == 0 {
        let jobs = app.world.tasks.lock().clone();
        let ends = futures::future::join_all(jobs.iter().map(|job| queue.outcome(*job))).await;
        for (job, end) in jobs.into_iter().zip(ends) {
            record(app, TaskEvent::Over(job, app.expect("asking for an outcome", end)?));
        }
        record(app, TaskEvent::Retrying);
        retry_groups(app, &queue).await?;
    }
    Some(())
}

/// Compares the failed tasks of each group with those of the queue, and retries them.
async fn retry_groups(app: &App, queue: &ReplicatedQueue<()>) -> Option<()> {
    let all = app.expect("listing tasks", queue.jobs(JobState::Failed, None, usize::MAX).await)?;
    for name in TaskPlan::GROUPS {
        let group = queue.group(name);
        let own: Vec<_> = all
            .iter()
            .filter(|job| job.group.as_deref() == Some(name))
            .map(|job| job.id)
            .collect();
        let listed =
            app.expect("listing a group", group.jobs(JobState::Failed, None, usize::MAX).await)?;
        assert_eq!(Vec::from_iter(listed.iter().map(|job| job.id)), own);
        assert_eq!(app.expect("counting a group", group.counts().await)?.failed, own.len());

        let selection = queue.select().group(name).state(JobState::Failed);
        assert_eq!(app.expect("counting a selection", selection.count().await)?, own.len());
        if !own.is_empty() {
            let retried = if chance(0.5) {
                selection.retry().await
            } else {
                group.retry_failed().await
            };
            assert_eq!(app.expect("retrying a group", retried)?, own.len());
        }
        for job in own {
            app.expect("waiting for a retried task", queue.outcome(job).await)?;
        }
    }
    Some(())
}

async fn open(app: &App) -> Result<ReplicatedQueue<()>, dchan::OpenQueueError> {
    let open = app.node.jobs(TaskPlan::QUEUE).keep_outcomes(KEEP_OUTCOMES);
    let open = open.retry_after(BACKOFF.0..=BACKOFF.1);
    // Setting the limits again would hide that a founder has forgotten them. Only a recovery may do that.
    if app.world.has_task_limits.load(Relaxed) && !app.plan().faults.contains(&FaultKind::Disaster)
    {
        return open.await;
    }
    let plan = app.plan().tasks.unwrap_or_default();
    let open = plan.at_once.into_iter().fold(open, |open, jobs| open.at_once(jobs));
    let open = plan.per_group.into_iter().fold(open, |open, jobs| open.at_once_per_group(jobs));
    let open = plan.rate.into_iter().fold(open, |open, jobs| open.rate(jobs, TaskPlan::PERIOD));
    let open = match plan.group_rate {
        Some(jobs) => open.rate_per_group(jobs, TaskPlan::PERIOD),
        None => open,
    };
    let queue = open.await?;
    app.world.has_task_limits.store(true, Relaxed);
    Ok(queue)
}

/// The scenario of the other replicated queues checks when a request may fail.
async fn session(app: App) -> Option<()> {
    record(&app, TaskEvent::Opening);
    let queue = open(&app).await.ok()?;
    if chance(0.3) {
        queue.schedule(INTERVAL, every(TaskPlan::TICK), ()).allow_overlap().await.ok()?;
    }
    if chance(0.2) {
        queue.schedule(SERIAL, every(TaskPlan::SERIAL_TICK), ()).await.ok()?;
    }
    if chance(0.4) {
        let cron = app.expect("a cron expression", Cron::new(TaskPlan::CRON.0))?;
        queue.schedule(CRON, cron, ()).allow_overlap().await.ok()?;
    }
    if chance(0.2) {
        return push_all(&app, &queue).await;
    }
    for _ in 0..fastrand::u8(1..6) {
        let job = push(&app, &queue).await?;
        if chance(0.25) {
            app.pause(600).await;
            record(&app, TaskEvent::Cancelling(job));
            record(&app, TaskEvent::Cancelled(job, queue.cancel(job).await.ok()?));
        }
    }
    if app.plan().has_extended_tasks() && chance(0.2) {
        let group = pick(&TaskPlan::GROUPS);
        let began = app.world.history.now();
        record(&app, TaskEvent::CancellingGroup(group));
        if chance(0.5) {
            queue.group(group).cancel().await.ok()?;
        } else {
            queue.select().group(group).cancel().await.ok()?;
        }
        record(&app, TaskEvent::CancelledGroup(group, began));
    }
    match fastrand::u8(..12) {
        0 => back_up(&app).await,
        1 | 2 if app.plan().has_extended_tasks() => push_for_later(&app, &queue).await,
        3 if app.plan().has_extended_tasks() => run_paused(&app, &queue).await,
        _ => Some(()),
    }
}

async fn push_for_later(app: &App, queue: &ReplicatedQueue<()>) -> Option<()> {
    // With a wrong clock, the task could be due after the end of the run.
    let plan = app.plan();
    if plan.faults.contains(&FaultKind::ClockJump)
        || (0..plan.machines.len()).any(|at| plan.clock_error(at) != 0)
    {
        return None;
    }
    let delay = plan.up_to(3000);
    let due = app.world.history.now() + delay;
    let job = queue.push(()).at(wall_clock() + delay).await.ok()?.id();
    record(app, TaskEvent::AddedFor(job, due));
    Some(())
}

/// Pauses a new schedule, declares it again, runs it by hand, and resumes it for a moment.
async fn run_paused(app: &App, queue: &ReplicatedQueue<()>) -> Option<()> {
    let name = app.world.history.next_number().to_string();
    let declare = || queue.schedule(&name, every(TaskPlan::TICK), ());
    let ticks = async || {
        let own = queue.schedules().await.ok()?.into_iter().find(|it| it.name == name)?;
        Some((own.last_job, own.skipped))
    };
    let began = app.world.history.now();
    declare().await.ok()?;
    queue.pause_schedule(&name).await.ok()?;
    let before = ticks().await?;
    declare().await.ok()?;
    sleep(2 * TaskPlan::TICK).await;
    let has_ticked = ticks().await? != before;
    let job = queue.run_schedule_now(&name).await.ok()??.id();
    record(app, TaskEvent::RanPaused(began, job, has_ticked));
    queue.resume_schedule(&name).await.ok()?;
    queue.unschedule(&name).await.ok().map(drop)
}

fn draw_options(app: &App) -> TaskOptions {
    TaskOptions {
        priority: pick(&[Priority::High, Priority::Normal, Priority::Normal, Priority::Low]),
        group: pick(&[None, Some("x"), Some("x"), Some("y")]),
        expires_after: chance(0.2).then(|| Duration::from_millis(1) + app.plan().up_to(1500)),
        key: None,
        attempts: None,
    }
}

async fn push(app: &App, queue: &ReplicatedQueue<()>) -> Option<JobId> {
    let mut options = TaskOptions { key: chance(0.3).then_some("key"), ..draw_options(app) };
    if app.plan().has_extended_tasks() && options.group.is_some() {
        options.attempts = pick(&[None, None, Some(1), Some(2)]);
    }
    let job = JobId(app.world.history.next_number().into());
    let push = queue.push(()).id(job).priority(options.priority);
    let push = options.group.into_iter().fold(push, |push, group| push.group(group));
    let push = options
        .expires_after
        .into_iter()
        .fold(push, |push, time| push.expires_after(time));
    let push = options.key.into_iter().fold(push, |push, key| push.unique(key).replace());
    let push = options
        .attempts
        .into_iter()
        .fold(push, |push, attempts| push.attempts(attempts));
    record(app, TaskEvent::Offered(job, options));
    push.await.ok()?;
    record(app, TaskEvent::Added(job));
    app.world.tasks.lock().push(job);
    Some(job)
}

async fn push_all(app: &App, queue: &ReplicatedQueue<()>) -> Option<()> {
    let (options, began) = (draw_options(app), app.world.history.now());
    let push = queue.push_all(vec![(); fastrand::usize(2..8)]).priority(options.priority);
    let push = options.group.into_iter().fold(push, |push, group| push.group(group));
    let push = options
        .expires_after
        .into_iter()
        .fold(push, |push, time| push.expires_after(time));
    let added = push.await.unwrap_or_else(|error| error.added);
    app.world.tasks.lock().extend(&added);
    record(app, TaskEvent::AddedAll(began, options, added));
    Some(())
}

async fn handle(app: App, job: Job<()>) -> Result<(), &'static str> {
    let number = app.world.history.next_number();
    let time = job.headers().get("tick-ms").and_then(|time| time.parse().ok());
    let tick = match job.headers().get("schedule") {
        Some(CRON) => time.map(Tick::Cron),
        Some(SERIAL) => time.map(Tick::Serial),
        Some(INTERVAL) => time.map(Tick::Interval),
        _ => None,
    };
    record(&app, TaskEvent::Began(number, job.id(), job.from(), tick));
    // It is declared last, so it is dropped before the job.
    let mut attempt = Attempt { app: &app, number, ending: TaskEnding::Stopped };
    sleep(app.plan().up_to(pick(&[20, 20, 600]))).await;
    match fastrand::u8(..16) {
        _ if !app.is_active() => {}
        0 => pending().await,
        1 | 2 => {
            attempt.ending = TaskEnding::Failed;
            return Err("failed");
        }
        3 | 4 => {
            attempt.ending = TaskEnding::Snoozed;
            drop(attempt);
            job.snooze(app.plan().up_to(500));
            return Ok(());
        }
        _ => {}
    }
    attempt.ending = TaskEnding::Done;
    Ok(())
}

/// Records the end of an attempt when it is dropped.
struct Attempt<'a> {
    app: &'a App,
    number: u64,
    ending: TaskEnding,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        record(self.app, TaskEvent::Ended(self.number, self.ending));
    }
}

fn record(app: &App, event: TaskEvent) {
    app.record(Event::Task(event));
}
