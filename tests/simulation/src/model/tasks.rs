//! Handlers, priorities, limits, cancelling, expiry, replacing and schedules do what `docs/jobs.md` and
//! `docs/schedules.md` say. Only a worker that
//! is killed or cut off, or a recovery, excuses an attempt. A new leader excuses none.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use dchan::{JobEnd, JobId, JobStatus, NodeId};

use super::{
    Run, Verdict,
    overload::may_have_large_backlog,
    replicated::may_skip_time,
    require,
    restore::Restored,
    timeline::{FOREVER, RECOVERY, TRANSIT},
};
use crate::{
    history::{Entry, Event, ProcessId, TaskEnding, TaskEvent, TaskOptions, Tick},
    plan::{FaultKind, TaskPlan},
    world::WALL_CLOCK_START,
};

/// Wall clocks agree on the time of day if they differ by at most this many milliseconds.
const CLOCK_TOLERANCE: u64 = 60_000;

#[derive(Default)]
struct Task<'a> {
    /// `None` for a job of a schedule, or of a `push_all` without an answer.
    options: Option<TaskOptions>,
    /// When its pusher began to set the limits.
    opened: Duration,
    offered: Duration,
    added: Option<Duration>,
    /// The first job of its `push_all`, and its own position in that.
    bulk: Option<(JobId, usize)>,
    may_be_cancelled: bool,
    cancelled: Option<(Duration, JobStatus)>,
    end: Option<&'a JobEnd>,
    /// For each failure that a hook has seen, whether it was called the last.
    reports: Vec<bool>,
}

impl Task<'_> {
    /// Whether the queue must have got this task before another one.
    fn precedes(&self, other: &Self) -> bool {
        match self.bulk.zip(other.bulk) {
            Some((own, other)) if own.0 == other.0 => own.1 < other.1,
            _ => self.added.is_some_and(|added| added < other.offered),
        }
    }

    fn group(&self) -> Option<&'static str> {
        self.options?.group
    }

    fn key(&self) -> Option<&'static str> {
        self.options?.key
    }
}

struct Attempt {
    job: JobId,
    tick: Option<Tick>,
    leader: NodeId,
    process: ProcessId,
    period: Range<Duration>,
    ending: Option<TaskEnding>,
}

struct Tasks<'a> {
    run: &'a Run<'a>,
    plan: TaskPlan,
    jobs: BTreeMap<JobId, Task<'a>>,
    /// In the order in which they began.
    attempts: Vec<Attempt>,
}

pub(super) fn check(run: &Run<'_>) -> Verdict {
    let Some(plan) = run.plan.tasks else {
        return Ok(());
    };
    let tasks = Tasks::of(run, plan);
    tasks.jobs.iter().try_for_each(|(id, task)| tasks.check_end(*id, task))?;
    for (at, attempt) in tasks.attempts.iter().enumerate() {
        tasks.check_stop(attempt)?;
        if tasks.is_connected(attempt) {
            tasks.check_start(attempt, &tasks.attempts[..at])?;
            tasks.check_repeat(attempt, &tasks.attempts[..at])?;
            tasks.check_overlap(attempt, &tasks.attempts[..at])?;
            tasks.check_priority(attempt)?;
        }
    }
    tasks.jobs.iter().try_for_each(|(id, task)| tasks.check_attempts(*id, task))?;
    plan.rate.into_iter().try_for_each(|most| tasks.check_rate(most, None))?;
    if let Some(most) = plan.group_rate {
        TaskPlan::GROUPS
            .into_iter()
            .try_for_each(|group| tasks.check_rate(most, Some(group)))?;
    }
    run.history.iter().try_for_each(|entry| tasks.check_event(entry))?;
    run.backups.iter().try_for_each(|backup| tasks.check_backup(backup))?;
    tasks.check_ticks()?;
    tasks.check_missed_ticks()?;
    tasks.check_cron_clock()?;
    tasks.check_cron()
}

impl<'a> Tasks<'a> {
    fn of(run: &'a Run<'a>, plan: TaskPlan) -> Self {
        let (mut jobs, mut attempts) = (BTreeMap::<_, Task<'_>>::new(), BTreeMap::new());
        let mut openings = BTreeMap::new();
        // When each cancellation of a group was confirmed.
        let mut cancellations = BTreeMap::new();
        for &Entry { at, process, ref event } in run.history {
            let (Event::Task(event), Some(process)) = (event, process) else {
                continue;
            };
            let opened = openings.get(&process).copied().unwrap_or_default();
            let task = |offered, options| Task {
                options: Some(options),
                opened,
                offered,
                ..Task::default()
            };
            match *event {
                TaskEvent::Retrying => break,
                TaskEvent::Reported(job, is_last) => {
                    jobs.entry(job).or_default().reports.push(is_last)
                }
                TaskEvent::CancellingGroup(group) => {
                    _ = cancellations.insert((group, at, process), FOREVER)
                }
                TaskEvent::CancelledGroup(group, began) => {
                    cancellations.insert((group, began, process), at);
                    let is_covered = |task: &&mut Task<'_>| {
                        task.group() == Some(group) && task.added.is_some_and(|added| added < began)
                    };
                    for task in jobs.values_mut().filter(is_covered) {
                        task.cancelled.get_or_insert((at, JobStatus::Running));
                    }
                }
                TaskEvent::AddedFor(..) | TaskEvent::RanPaused(..) => {}
                TaskEvent::Opening => _ = openings.insert(process, at),
                TaskEvent::Offered(job, options) => _ = jobs.insert(job, task(at, options)),
                TaskEvent::AddedAll(offered, options, ref all) => {
                    for (position, job) in all.iter().enumerate() {
                        let bulk = Some((all[0], position));
                        jobs.insert(*job, Task { added: Some(at), bulk, ..task(offered, options) });
                    }
                }
                TaskEvent::Added(job) => jobs.entry(job).or_default().added = Some(at),
                TaskEvent::Cancelling(job) => jobs.entry(job).or_default().may_be_cancelled = true,
                TaskEvent::Cancelled(job, status) => {
                    jobs.entry(job).or_default().cancelled = Some((at, status))
                }
                TaskEvent::Over(job, ref end) => jobs.entry(job).or_default().end = Some(end),
                TaskEvent::Began(number, job, leader, tick) => {
                    let period = at..run.timeline.end_of(process);
                    jobs.entry(job).or_default();
                    attempts.insert(
                        number,
                        Attempt { job, tick, leader, process, period, ending: None },
                    );
                }
                TaskEvent::Ended(number, ending) => {
                    attempts
                        .entry(number)
                        .and_modify(|it| (it.period.end, it.ending) = (at, Some(ending)));
                }
            }
        }
        for ((group, ..), confirmed) in cancellations {
            for task in jobs.values_mut().filter(|task| task.group() == Some(group)) {
                task.may_be_cancelled |= task.offered <= confirmed;
            }
        }
        Self { run, plan, jobs, attempts: attempts.into_values().collect() }
    }

    fn attempts_of(&self, job: JobId) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().filter(move |attempt| attempt.job == job)
    }

    /// Whether a recovery before this time may have undone a change of the task, or the limits that it was pushed with.
    fn may_be_rewound(&self, job: JobId, until: Duration) -> bool {
        self.run.timeline.may_rewind(&(self.jobs[&job].opened..until))
    }

    /// Iterates over the other tasks with the key of this one.
    fn rivals(&self, id: JobId) -> impl Iterator<Item = &Task<'a>> {
        let key = self.jobs[&id].key();
        let rivals = self.jobs.iter().filter(move |(other, _)| **other != id && key.is_some());
        rivals.map(|(_, task)| task).filter(move |task| task.key() == key)
    }

    /// Whether no leader can have given up on the worker of an attempt while it had the job.
    fn is_connected(&self, attempt: &Attempt) -> bool {
        self.is_connected_until(attempt, attempt.period.end)
    }

    fn is_connected_until(&self, attempt: &Attempt, until: Duration) -> bool {
        let (run, machine) = (self.run, attempt.process.machine);
        let has_spare = run.plan.founders > 1 && run.plan.has_fixed_founders();
        let period = self.jobs[&attempt.job].offered..until.min(FOREVER - TRANSIT) + TRANSIT;
        // A node that shuts down without a leader is given up before its process ends.
        !run.timeline
            .may_cut_off(run.plan, machine, has_spare, run.plan.lease(), &period)
            && !run.timeline.has_fault(
                FaultKind::Shutdown,
                Some(machine),
                attempt.period.start..until,
            )
            && !self.may_be_rewound(attempt.job, period.end)
    }

    fn check_end(&self, id: JobId, task: &Task<'_>) -> Verdict {
        let Some(end) = task.end.filter(|_| !self.may_be_rewound(id, FOREVER)) else {
            return Ok(());
        };
        let is_done = self.attempts_of(id).any(|attempt| attempt.ending == Some(TaskEnding::Done));
        let has_cause = match end {
            JobEnd::Done => is_done,
            JobEnd::Cancelled => {
                task.may_be_cancelled || self.rivals(id).any(|it| !it.precedes(task))
            }
            JobEnd::Expired => task.options.is_some_and(|options| options.expires_after.is_some()),
            JobEnd::Failed(_) => {
                task.reports.contains(&true) || !self.run.timeline.is_calm(task.offered..FOREVER)
            }
            _ => false,
        };
        require!(has_cause, "the task {id} was added, and ends as {end:?}");
        let is_removed = matches!(task.cancelled, Some((_, JobStatus::Cancelled)));
        // A worker that was cut off may report its success later.
        let is_true =
            *end == JobEnd::Cancelled || !self.attempts_of(id).all(|it| self.is_connected(it));
        require!(!is_removed || is_true, "the task {id} was cancelled, and ends as {end:?}");
        Ok(())
    }

    fn check_event(&self, entry: &Entry) -> Verdict {
        let timeline = &self.run.timeline;
        let is_lost = |job| {
            self.attempts_of(job).next().is_none()
                && self.run.is_complete
                && !timeline.may_rewind(&(Duration::ZERO..FOREVER))
        };
        match entry.event {
            Event::Task(TaskEvent::AddedFor(job, due)) => {
                let is_early = self.attempts_of(job).any(|it| it.period.start + self.slack() < due);
                require!(!is_early, "the task {job} begins before its time");
                require!(!is_lost(job), "the task {job} never begins");
            }
            Event::Task(TaskEvent::RanPaused(since, job, has_ticked)) => {
                require!(
                    !has_ticked || timeline.may_rewind(&(since..entry.at)),
                    "a paused schedule ticks after {since:?}"
                );
                require!(!is_lost(job), "the task {job} is added by hand, and never begins");
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that a backup has each task that was in the queue throughout, and none that was cancelled before.
    fn check_backup(&self, backup: &Restored) -> Verdict {
        let period = &backup.period;
        let restored = &backup.jobs[TaskPlan::QUEUE];
        for (id, task) in self.jobs.iter().filter(|(id, _)| !self.may_be_rewound(**id, FOREVER)) {
            let Some(options) = task.options else {
                continue;
            };
            let Some(job) = restored.iter().find(|job| job.id == *id) else {
                let was_there = task.added.is_some_and(|added| added < period.start)
                    && !task.may_be_cancelled
                    && options.key.is_none()
                    && options.expires_after.is_none()
                    && !self.attempts_of(*id).any(|it| {
                        it.ending == Some(TaskEnding::Done) && it.period.end <= period.end
                    });
                require!(!was_there, "the backup of {period:?} lacks the task {id}");
                continue;
            };
            let is_gone = task.cancelled.is_some_and(|(at, _)| at < period.start);
            require!(!is_gone, "the backup of {period:?} has the cancelled task {id}");
            require!(
                (job.priority, job.group.as_deref()) == (options.priority, options.group),
                "a backup has changed the task {id}"
            );
        }
        Ok(())
    }

    /// Checks a task's own limit on attempts, and that the hook knows the last one.
    fn check_attempts(&self, id: JobId, task: &Task<'_>) -> Verdict {
        let Some(most) = task
            .options
            .and_then(|it| it.attempts)
            .filter(|_| !self.may_be_rewound(id, FOREVER))
        else {
            return Ok(());
        };
        // Only a last attempt counts even if it vanishes together with its leader.
        let is_exact = most == 1 || self.run.timeline.is_calm(task.offered..FOREVER);
        let used = self.attempts_of(id).filter(|it| it.ending != Some(TaskEnding::Snoozed)).count();
        require!(
            used <= most as usize || !is_exact,
            "the task {id} has had {used} of {most} attempts"
        );
        let is_true = task
            .reports
            .iter()
            .zip(1..)
            .all(|(is_last, attempt)| *is_last == (attempt == most));
        require!(is_true || !is_exact, "the hook has seen {:?} for the task {id}", task.reports);
        Ok(())
    }

    /// Checks that a handler stops at its time limit, and soon after its job is cancelled.
    fn check_stop(&self, attempt: &Attempt) -> Verdict {
        let Attempt { job, period, .. } = attempt;
        let cancelled =
            self.jobs[job].cancelled.filter(|_| !self.may_be_rewound(*job, period.start));
        let cancelled = cancelled.map(|(at, _)| at.max(period.start) + TRANSIT);
        let deadline = cancelled
            .unwrap_or(FOREVER)
            .min(period.start + self.plan.time_limit + TRANSIT / 10);
        let is_due = self.run.is_complete && self.run.timeline.is_calm(period.start..deadline);
        require!(period.end <= deadline || !is_due, "the task {job} still runs at {deadline:?}");
        Ok(())
    }

    fn check_start(&self, attempt: &Attempt, earlier: &[Attempt]) -> Verdict {
        let (id, began) = (attempt.job, attempt.period.start);
        let task = &self.jobs[&id];
        // The job can be on its way to the worker, which takes longer during a fault.
        let is_after = |time: Duration| {
            began > time + TRANSIT && self.run.timeline.is_calm(time..time + TRANSIT)
        };
        if let Some((at, status)) = task.cancelled {
            let is_late = if status == JobStatus::Running {
                is_after(at)
            } else {
                began > at
            };
            let is_known = self.attempts_of(id).all(|it| self.is_connected(it));
            require!(!is_late || !is_known, "the task {id} begins after its cancellation");
        }
        if let Some((added, time)) = task.added.zip(task.options.and_then(|it| it.expires_after)) {
            let is_late =
                is_after(added + time) && self.run.timeline.is_calm(task.offered..added + time);
            require!(!is_late, "the task {id} begins after it has expired");
        }
        let replaced =
            self.rivals(id).filter(|it| task.precedes(it)).filter_map(|it| it.added).min();
        if let Some(at) = replaced.filter(|at| is_after(*at)) {
            let has_run = earlier.iter().any(|it| it.job == id);
            let is_known = self.run.timeline.is_calm(task.offered..at);
            require!(has_run || !is_known, "the task {id} begins after it was replaced");
        }
        let group = |attempt: &Attempt| self.jobs[&attempt.job].options?.group;
        let running = || earlier.iter().filter(|it| it.period.end > began && self.is_connected(it));
        require!(running().all(|it| it.job != id), "the task {id} runs twice at a time");
        let is_within =
            |limit: Option<u32>, others: usize| limit.is_none_or(|most| others < most as usize);
        require!(
            is_within(self.plan.at_once, running().count()),
            "the task {id} exceeds `at_once`"
        );
        let Some(own) = task.options.filter(|options| options.group.is_some()) else {
            return Ok(());
        };
        let others = running().filter(|it| group(it) == own.group).count();
        require!(
            is_within(self.plan.per_group, others),
            "the task {id} exceeds the limit of its group"
        );
        let is_behind = |other: &Attempt| {
            let later = &self.jobs[&other.job];
            later
                .options
                .is_some_and(|it| it.group == own.group && it.priority >= own.priority)
                && task.precedes(later)
                && self.is_connected(other)
        };
        let overtaker = earlier.iter().find(|it| self.plan.per_group == Some(1) && is_behind(it));
        require!(
            overtaker.is_none(),
            "the task {id} is overtaken by {:?}",
            overtaker.map(|it| it.job)
        );
        Ok(())
    }

    /// Checks that a task that is done does not begin again. A tick that is made twice would, as it has the same id.
    fn check_repeat(&self, attempt: &Attempt, earlier: &[Attempt]) -> Verdict {
        let timeline = &self.run.timeline;
        let began = attempt.period.start;
        let is_final = |done: &Attempt| {
            let reported = done.period.end + TRANSIT;
            // Otherwise, a later leader may have to ask the worker.
            let until = if timeline.is_calm(done.period.start..reported) {
                reported
            } else {
                began
            };
            self.is_connected_until(done, until) && timeline.end_of(done.process) > until + TRANSIT
        };
        let mut done = earlier
            .iter()
            .filter(|it| it.job == attempt.job && it.ending == Some(TaskEnding::Done));
        require!(!done.any(is_final), "the task {} begins after it was done", attempt.job);
        Ok(())
    }

    /// Checks that each job of the schedule without overlap has had all its attempts before the next one begins.
    fn check_overlap(&self, attempt: &Attempt, earlier: &[Attempt]) -> Verdict {
        let is_serial = |attempt: &Attempt| {
            matches!(attempt.tick, Some(Tick::Serial(_)))
                && self.attempts_of(attempt.job).all(|it| self.is_connected(it))
        };
        if !is_serial(attempt) {
            return Ok(());
        }
        let id = attempt.job;
        let first = earlier.iter().find(|it| it.job == id).unwrap_or(attempt);
        let other = earlier
            .iter()
            .find(|it| it.job != id && it.period.end > first.period.start && is_serial(it));
        require!(other.is_none(), "the tick {id} overlaps {:?}", other.map(|it| it.job));
        Ok(())
    }

    /// How much the order and the times of the starts may differ from those of the leader's hand-outs, as jobs take
    /// different times to their workers.
    fn slack(&self) -> Duration {
        Duration::from_millis(4 * self.run.plan.latency + 50) + self.run.plan.transfer_time()
    }

    /// Checks that no task with a lower priority has begun while this one was waiting for its first attempt.
    fn check_priority(&self, attempt: &Attempt) -> Verdict {
        let (id, began, task) = (attempt.job, attempt.period.start, &self.jobs[&attempt.job]);
        let Some(own) = task.options else {
            return Ok(());
        };
        let is_first = self.attempts_of(id).all(|it| it.period.start >= began);
        if !is_first || !self.run.timeline.is_calm(task.offered..began) {
            return Ok(());
        }
        let may_be_held = own.group.is_some()
            && (self.plan.per_group.is_some() || self.plan.group_rate.is_some());
        let overtakes = |attempt: &Attempt| {
            let (other, start) = (&self.jobs[&attempt.job], attempt.period.start);
            let is_lower = other.options.is_some_and(|it| {
                it.priority > own.priority && (!may_be_held || it.group == own.group)
            });
            // Otherwise it may have been on its way to a worker, or have held up its group.
            let is_new = self.attempts_of(attempt.job).all(|it| it.period.start >= start)
                && self.run.timeline.is_calm(other.offered..start)
                && task.added.is_some_and(|added| added + self.slack() < start);
            is_lower && (task.precedes(other) || is_new)
        };
        let mut earlier =
            self.attempts.iter().take_while(|it| it.period.start + self.slack() < began);
        let overtaker = earlier.find(|it| overtakes(it)).map(|it| it.job);
        require!(overtaker.is_none(), "the task {id} waits for {overtaker:?}, of a lower priority");
        Ok(())
    }

    /// A new leader is no cause for a higher rate, but a job that was held up on its way to the handler is.
    fn check_rate(&self, most: u32, group: Option<&str>) -> Verdict {
        let attempts = self
            .attempts
            .iter()
            .filter(|it| group.is_none() || self.jobs[&it.job].group() == group);
        for all in Vec::from_iter(attempts).windows(most as usize + 1) {
            let period = all[0].period.start..all[most as usize].period.start;
            let is_dense = period.end - period.start + self.slack() < TaskPlan::PERIOD
                && !all.iter().any(|it| self.may_be_rewound(it.job, period.end));
            let has_cause = || {
                all.iter().any(|it| self.may_be_held_up(it))
                    || may_skip_time(self.run, period.end)
                    || !self.run.timeline.is_timed()
            };
            require!(!is_dense || has_cause(), "too many tasks begin in {period:?}");
        }
        Ok(())
    }

    fn may_be_held_up(&self, attempt: &Attempt) -> bool {
        let timeline = &self.run.timeline;
        let start = attempt.period.start;
        let is_separated = self.run.facts.processes_of(attempt.leader).any(|leader| {
            timeline.is_separated(leader.machine, attempt.process.machine, start..start)
        });
        // A worker gets jobs once it is registered, but a fault can delay the answer that its opening waits for.
        let mut of_worker = self.attempts.iter().filter(|it| it.process == attempt.process);
        let is_first = of_worker.all(|it| it.period.start >= start);
        let opening = start.saturating_sub(RECOVERY)..start;
        is_separated || (is_first && !timeline.is_calm(opening))
    }

    fn check_ticks(&self) -> Verdict {
        let ticks: BTreeMap<_, _> =
            self.attempts.iter().filter_map(|it| Some((it.job, it.tick?))).collect();
        let end = self.run.history.last().map_or(Duration::ZERO, |last| last.at);
        let count = ticks.values().filter(|tick| matches!(tick, Tick::Interval(_))).count();
        let has_room = TaskPlan::TICK * count as u32 <= end;
        require!(has_room || may_skip_time(self.run, end), "the schedule has ticked {count} times");

        // The time of an interval's tick is that of one leader's wall clock. If clocks differ by a multiple of the
        // interval, two ticks get the same.
        let mut times: Vec<_> = ticks.into_values().collect();
        let has_wrong_clocks = self.run.plan.has_skewed_clocks() || self.has_jumps();
        times.retain(|tick| matches!(tick, Tick::Cron(_)) || !has_wrong_clocks);
        times.sort_unstable();
        require!(
            times.windows(2).all(|pair| pair[0] != pair[1]),
            "one tick has two jobs: {times:?}"
        );
        Ok(())
    }

    fn has_jumps(&self) -> bool {
        self.run.timeline.has_fault(FaultKind::ClockJump, None, Duration::ZERO..FOREVER)
    }

    fn has_right_clocks(&self) -> bool {
        let plan = self.run.plan;
        let mut with_disks = (0..plan.machines.len()).filter(|at| plan.machines[*at].has_disk);
        self.run.timeline.is_timed()
            && !self.has_jumps()
            && with_disks.all(|at| plan.clock_error(at) == 0)
    }

    /// Checks that at most one tick of the interval is made up for a time in which most founders were down.
    fn check_missed_ticks(&self) -> Verdict {
        let (plan, timeline) = (self.run.plan, &self.run.timeline);
        if !timeline.is_timed() || self.has_jumps() || !self.run.plan.has_fixed_founders() {
            return Ok(());
        }
        let mut ticks = BTreeMap::new();
        for attempt in &self.attempts {
            if let Some(Tick::Interval(tick)) = attempt.tick {
                let times = (0..plan.founders).filter_map(|at| self.when_shown(at, tick, attempt));
                ticks.entry(tick).or_insert_with(|| Vec::from_iter(times));
            }
        }
        for ((tick, own), next) in ticks.iter().zip(ticks.values().skip(1)) {
            // Each tick has the time of one founder's clock, and it is unknown whose.
            let times = || own.iter().chain(next).copied();
            let Some((first, last)) = times().min().zip(times().max()) else {
                continue;
            };
            // A leader notices only after a while that it has lost its majority.
            let period = first.saturating_sub(TRANSIT)..last + self.slack();
            let down = (0..plan.founders).filter(|at| timeline.is_down(*at, &period)).count();
            require!(down <= plan.founders / 2, "the tick at {tick} and the next are both made up");
        }
        Ok(())
    }

    /// Returns when the wall clock of a machine has shown the time of a tick, if it has before an attempt began.
    fn when_shown(&self, machine: usize, tick: u64, attempt: &Attempt) -> Option<Duration> {
        let start = WALL_CLOCK_START.saturating_add_signed(self.run.plan.clock_error(machine));
        let time = Duration::from_millis(tick.checked_sub(start)?);
        (time <= attempt.period.start + self.slack()).then_some(time)
    }

    /// Checks that cron follows a clock with which most founders agree, and does not tick if there is none.
    fn check_cron_clock(&self) -> Verdict {
        let plan = self.run.plan;
        if !self.run.timeline.is_timed() || self.has_jumps() || !self.run.plan.has_fixed_founders()
        {
            return Ok(());
        }
        let is_agreed = |founder: &usize| {
            let own = plan.clock_error(*founder);
            let agrees = |at: &usize| plan.clock_error(*at).abs_diff(own) <= CLOCK_TOLERANCE;
            (0..plan.founders).filter(agrees).count() > plan.founders / 2
        };
        for attempt in &self.attempts {
            let Some(Tick::Cron(tick)) = attempt.tick else {
                continue;
            };
            // A leader whose clock is ahead makes up a tick that lies between its own time and that of its predecessor.
            let elapsed = (attempt.period.start + self.slack()).as_millis() as u64;
            let majority = (0..plan.founders).filter(is_agreed);
            let mut starts =
                majority.map(|at| WALL_CLOCK_START.saturating_add_signed(plan.clock_error(at)));
            require!(
                starts.clone().any(|start| start <= tick)
                    && starts.any(|start| tick <= start + elapsed),
                "cron has ticked at {tick}, by no clock of the majority"
            );
        }
        Ok(())
    }

    /// Checks that cron ticks at its times. Where all clocks are right, no tick is early, and only a fault leaves one out.
    fn check_cron(&self) -> Verdict {
        let (timeline, step) = (&self.run.timeline, TaskPlan::CRON.1.as_millis() as u64);
        let has_right_clocks = self.has_right_clocks();
        let in_run = |tick: u64| Duration::from_millis(tick.saturating_sub(WALL_CLOCK_START));
        let mut starts = BTreeMap::new();
        for attempt in &self.attempts {
            let Some(Tick::Cron(tick)) = attempt.tick else {
                continue;
            };
            require!(tick.is_multiple_of(step), "cron has ticked at {tick}");
            let is_early = attempt.period.start + self.slack() < in_run(tick);
            require!(!is_early || !has_right_clocks, "the tick at {:?} is early", in_run(tick));
            starts.entry(tick).or_insert(attempt.period.start);
        }
        for ((tick, _), (next, began)) in starts.iter().zip(starts.iter().skip(1)) {
            let period = in_run(*tick)..*began;
            // A tick is skipped if the other small queues have used up the memory that is kept for them.
            let may_be_full = may_have_large_backlog(self.run, &period);
            let is_due = has_right_clocks && timeline.is_calm(period) && !may_be_full;
            require!(
                next - tick == step || !is_due,
                "the tick after {:?} is missing",
                in_run(*tick)
            );
        }
        Ok(())
    }
}
