//! Describes what decides the next jobs of a queue: its priorities, groups, limits and schedules.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use dchan_report::{Dispatch, GroupRow, JobRow, PriorityRow, ScheduleRow};

use super::{
    Leader,
    agenda::Agenda,
    lending::{Brake, Lending},
    timetable::NO_JOB,
};
use crate::{
    Priority, QueueJob, ScheduleStatus,
    entry::{JobNumber, Millis},
    info::listed::age,
    state::{QueueNumber, Schedule, ScheduleKey, State, group_time},
};

const MAX_SHOWN_GROUPS: usize = 5;
const MAX_SHOWN_SCHEDULES: usize = 50;
const MAX_SHOWN_RUNNING: usize = 20;

/// The waiting jobs of a queue that have one priority.
pub(super) struct Backlog {
    pub(super) jobs: usize,
    /// The longest time for which one of them has been ready.
    pub(super) oldest: Duration,
}

/// The waiting jobs of a queue, while a limit keeps all of them from beginning.
pub(super) struct HeldBack {
    pub(super) jobs: u64,
    limit: &'static str,
}

impl Leader {
    pub(super) fn describe_dispatch(
        &self,
        agenda: &Agenda,
        state: &State,
        queue: QueueNumber,
    ) -> Option<Dispatch> {
        let lending = agenda.queues.get(&queue)?;
        let now = self.group.now();
        let jobs = state.jobs();
        let priority_row = |priority: Priority| {
            let Backlog { jobs, oldest } = lending.backlog(state, queue, priority, group_time(now));
            let mut row = PriorityRow::default();
            row.priority = priority.to_string();
            row.waiting = jobs as u64;
            row.oldest = oldest.as_secs_f64();
            (jobs > 0).then_some(row)
        };
        let mut priorities = Priority::ALL.map(priority_row);
        if let [None, normal, None] = &mut priorities {
            *normal = None;
        }
        let group_row = |(size, group): (usize, _)| {
            let name = jobs.options(jobs.ready().any_member(queue, group)?).group.as_deref()?;
            let mut row = GroupRow::default();
            row.group = name.into();
            row.jobs = size as u64;
            Some(row)
        };
        let schedule_row = |(key, schedule)| {
            let ScheduleStatus {
                name,
                timing,
                skipped,
                problem,
                is_paused,
                last_job,
                last_status,
                ..
            } = self.describe_schedule(agenda, state, key, schedule);
            let due = agenda.timetable.due(key).ok().map(Duration::from_millis);
            let mut row = ScheduleRow::default();
            row.name = name;
            row.timing = timing.to_string();
            row.next = due.map(|due| due.saturating_sub(now).as_secs_f64());
            row.skipped = skipped;
            row.paused = is_paused;
            row.last_job = last_job.map(|job| job.to_string()).unwrap_or_default();
            row.last_status = last_status.map(|status| status.to_string()).unwrap_or_default();
            row.problem = problem.unwrap_or_default();
            row
        };
        let largest = jobs.ready().largest(queue, MAX_SHOWN_GROUPS);
        let mut schedules: Vec<_> = state.schedules_of(queue).collect();
        schedules.sort_by_key(|(_, schedule)| std::cmp::Reverse(schedule.skipped));
        schedules.truncate(MAX_SHOWN_SCHEDULES);
        schedules.sort_by_key(|(key, _)| *key);
        let mut dispatch = Dispatch::default();
        dispatch.limits = state.describe_limits(queue);
        dispatch.at_most = state.bound(queue);
        dispatch.memory = state.usage(queue).memory;
        dispatch.disk = state.usage(queue).disk;
        dispatch.restored = state.restore(queue).map(|restore| restore.is_whole);
        if let Some(HeldBack { jobs, limit }) = lending.held_back(state, queue, now) {
            dispatch.held_back = jobs;
            dispatch.held_back_by = limit.into();
        }
        dispatch.priorities = priorities.into_iter().flatten().collect();
        dispatch.groups = largest.into_iter().filter_map(group_row).collect();
        dispatch.schedules = schedules.into_iter().map(schedule_row).collect();
        Some(dispatch)
    }

    pub(super) fn describe_schedule(
        &self,
        agenda: &Agenda,
        state: &State,
        key: &ScheduleKey,
        schedule: &Schedule,
    ) -> ScheduleStatus {
        let due = agenda.timetable.due(key);
        let now = group_time(self.group.now());
        let by_own_clock =
            |due: Millis| self.wall_clock.now().saturating_add(due).saturating_sub(now);
        let wall = due
            .as_ref()
            .ok()
            .map(|due| agenda.timetable.wall(*due).unwrap_or(by_own_clock(*due)));
        let is_paused = state.is_schedule_paused(key);
        let last_job = schedule.job.filter(|job| *job != NO_JOB);
        let status = |id| match state.jobs().by_id(key.queue, id).zip(agenda.queues.get(&key.queue))
        {
            Some(((number, job), lending)) => Some(lending.state_of(number, job).into()),
            None => state.last_end(key.queue, schedule).map(Into::into),
        };
        ScheduleStatus {
            name: key.name.to_string(),
            timing: schedule.recurring.timing.clone(),
            next: wall.and_then(|wall| UNIX_EPOCH.checked_add(Duration::from_millis(wall))),
            last_job,
            last_status: last_job.and_then(status),
            is_paused,
            zone_rules: schedule.recurring.timing.zone_rules().map(String::from),
            skipped: schedule.skipped,
            problem: due.err().or_else(|| self.lack_of_room()).filter(|_| !is_paused),
        }
    }
}

impl Lending {
    pub(super) fn backlog(
        &self,
        state: &State,
        queue: QueueNumber,
        priority: Priority,
        now: Millis,
    ) -> Backlog {
        let count = state.jobs().ready().waiting(queue, priority);
        let lent = [self.loans.held(), self.loans.early(), self.loans.returning()];

        let count = count + lent.iter().map(|jobs| jobs.count(priority)).sum::<usize>();
        let times = lent
            .iter()
            .flat_map(|jobs| jobs.with_priority(priority))
            .filter_map(|job| Some(state.jobs().get(job)?.time));
        let since = times.chain(state.jobs().waiting_since(queue, priority)).min().unwrap_or(now);
        Backlog { jobs: count, oldest: Duration::from_millis(now.saturating_sub(since)) }
    }

    pub(super) fn held_back(
        &self,
        state: &State,
        queue: QueueNumber,
        now: Duration,
    ) -> Option<HeldBack> {
        let waiting = self.counts(state, queue).waiting;
        let has_next = !self.loans.held().is_empty() || state.jobs().ready().best(queue).is_some();
        let limit = match self.brake(now) {
            _ if waiting == 0 || state.queue(queue)?.is_paused => return None,
            _ if !has_next && self.groups.first_due().or(self.loans.first_early()).is_some() => {
                "rate_per_group"
            }
            _ if !has_next => {
                state.throttle(queue).limits.per_group.map(|_| "at_once_per_group")?
            }
            Some(Brake::AtOnce) => "at_once",
            Some(Brake::Rate(_)) => "rate",
            None => return None,
        };
        Some(HeldBack { jobs: waiting as u64, limit })
    }
}

/// Describes running jobs, whose excerpts are in `texts`.
pub(super) fn running_rows(jobs: &[QueueJob], texts: &BTreeMap<JobNumber, String>) -> Vec<JobRow> {
    let row = |job: &QueueJob| {
        let text = texts.get(&job.number).cloned().unwrap_or_default();
        JobRow::new(job.id, text, job.attempts, age(job.pushed_at))
    };
    jobs.iter().take(MAX_SHOWN_RUNNING).map(row).collect()
}
