//! Describes for the overview what decides the next jobs of a queue: its priorities, groups, limits and schedules.
//!
//! Jobs are *held back* while a limit keeps them from beginning. That is not the same as `loans.held()`, the jobs that
//! are lent ahead and not handed out yet.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use dchan_core::JobId;
use dchan_report::{Dispatch, GroupRow, JobRow, PriorityRow, ScheduleRow, SubscriptionRow};
use tokio::time::Instant;

use super::{
    Leader,
    agenda::Agenda,
    lending::{Lending, ReachedLimit},
    timetable::NO_JOB,
};
use crate::{
    JobStatus, Priority, QueueJob, ScheduleStatus,
    entry::{JobNumber, Millis},
    info::listed::age,
    state::{QueueNumber, Schedule, ScheduleKey, State, raft_time},
};

const MAX_SHOWN_GROUPS: usize = 5;
const MAX_SHOWN_SCHEDULES: usize = 50;
const MAX_SHOWN_RUNNING: usize = 20;
const MAX_SHOWN_SUBSCRIPTIONS: usize = 20;
/// For how long the overview shows that a producer has waited, or that a push was refused.
const RECENT: Duration = Duration::from_secs(5);

/// The waiting jobs of a queue that have one priority.
pub(super) struct Backlog {
    pub(super) jobs: usize,
    /// The longest time for which one of them has been ready.
    pub(super) oldest: Duration,
}

/// The waiting jobs of a queue, while a limit keeps all of them from beginning.
pub(super) struct HeldBack {
    pub(super) jobs: u64,
    /// The name of the option that sets the limit.
    limit: &'static str,
}

impl Leader {
    /// Describes a queue, except for its running jobs. Returns `None` if the queue is deleted.
    pub(super) fn describe_dispatch(
        &self,
        agenda: &Agenda,
        state: &State,
        queue: QueueNumber,
    ) -> Option<Dispatch> {
        let lending = agenda.queues.get(&queue)?;
        let now = self.raft.now();

        let mut dispatch = Dispatch::default();
        dispatch.limits = state.describe_limits(queue);
        dispatch.at_most = state.bound(queue);
        dispatch.has_waiting_producers = is_recent(lending.awaited_at);
        dispatch.has_refused_pushes = is_recent(lending.refused_at);
        dispatch.memory = state.usage(queue).memory;
        dispatch.disk = state.usage(queue).disk;
        dispatch.restored = state.restore(queue).map(|restore| restore.is_whole);

        if let Some(HeldBack { jobs, limit }) = lending.held_back(state, queue, now) {
            dispatch.held_back = jobs;
            dispatch.held_back_by = limit.into();
        }

        dispatch.priorities = priority_rows(lending, state, queue, raft_time(now));
        dispatch.groups = group_rows(state, queue);
        dispatch.schedules = self.schedule_rows(agenda, state, queue, now);
        add_subscriptions(&mut dispatch, state, queue);
        Some(dispatch)
    }

    /// Describes the schedules of a queue in the order of their names.
    fn schedule_rows(
        &self,
        agenda: &Agenda,
        state: &State,
        queue: QueueNumber,
        now: Duration,
    ) -> Vec<ScheduleRow> {
        // If there are too many, those that have skipped the most ticks are shown, and paused ones last.
        let mut schedules: Vec<_> = state.schedules_of(queue).collect();
        schedules.sort_by_key(|(key, schedule)| {
            (state.is_schedule_paused(key), std::cmp::Reverse(schedule.skipped))
        });
        schedules.truncate(MAX_SHOWN_SCHEDULES);
        schedules.sort_by_key(|(key, _)| *key);

        let mut rows = Vec::new();
        for (key, schedule) in schedules {
            let status = self.describe_schedule(agenda, state, key, schedule);
            let due = agenda.timetable.due(key).ok().map(Duration::from_millis);

            let mut row = ScheduleRow::default();
            row.name = status.name;
            row.timing = status.timing.to_string();
            row.next = due.map(|due| due.saturating_sub(now).as_secs_f64());
            row.skipped = status.skipped;
            row.paused = status.is_paused;
            row.last_job = status.last_job.map(|job| job.to_string()).unwrap_or_default();
            row.last_status = status.last_status.map(|last| last.to_string()).unwrap_or_default();
            row.problem = status.problem.unwrap_or_default();
            rows.push(row);
        }
        rows
    }

    pub(super) fn describe_schedule(
        &self,
        agenda: &Agenda,
        state: &State,
        key: &ScheduleKey,
        schedule: &Schedule,
    ) -> ScheduleStatus {
        let due = agenda.timetable.due(key);
        let wall = due.as_ref().ok().map(|due| self.wall_time_of(agenda, *due));
        let last_job = schedule.job.filter(|job| *job != NO_JOB);

        // A paused schedule is not expected to tick. Full disks keep all others from ticking.
        let is_paused = state.is_schedule_paused(key);
        let problem = match due {
            _ if is_paused => None,
            Err(problem) => Some(problem),
            Ok(_) => self.lack_of_room(),
        };

        ScheduleStatus {
            name: key.name.to_string(),
            timing: schedule.recurring.timing.clone(),
            next: wall.and_then(|wall| UNIX_EPOCH.checked_add(Duration::from_millis(wall))),
            last_job,
            last_status: last_job
                .and_then(|id| last_status(agenda, state, key.queue, schedule, id)),
            is_paused,
            zone_rules: schedule.recurring.timing.zone_rules().map(String::from),
            skipped: schedule.skipped,
            problem,
        }
    }

    /// Converts a Raft time to milliseconds since 1970, by the leader's own clock until the founders have agreed on one.
    fn wall_time_of(&self, agenda: &Agenda, time: Millis) -> Millis {
        if let Some(wall) = agenda.timetable.wall(time) {
            return wall;
        }

        let now = raft_time(self.raft.now());
        self.wall_clock.now().saturating_add(time).saturating_sub(now)
    }
}

impl Lending {
    /// Returns the jobs of a priority that users see as waiting. These include the lent jobs that no worker has.
    pub(super) fn backlog(
        &self,
        state: &State,
        queue: QueueNumber,
        priority: Priority,
        now: Millis,
    ) -> Backlog {
        // These are the lent jobs that wait for a slot, for the rate of their group, or for the commit of their return.
        let lent = [self.loans.held(), self.loans.early(), self.loans.returning()];
        let lent_count: usize = lent.iter().map(|jobs| jobs.count(priority)).sum();
        let jobs = state.jobs().ready().waiting(queue, priority) + lent_count;

        let lent_times = lent
            .iter()
            .flat_map(|jobs| jobs.with_priority(priority))
            .filter_map(|job| Some(state.jobs().get(job)?.time));
        let since = lent_times
            .chain(state.jobs().waiting_since(queue, priority))
            .min()
            .unwrap_or(now);

        Backlog { jobs, oldest: Duration::from_millis(now.saturating_sub(since)) }
    }

    /// Returns the limit that keeps all waiting jobs from beginning, if there is one.
    pub(super) fn held_back(
        &self,
        state: &State,
        queue: QueueNumber,
        now: Duration,
    ) -> Option<HeldBack> {
        let waiting = self.counts(state, queue).waiting;
        if waiting == 0 || state.queue(queue)?.is_paused {
            return None;
        }

        // If jobs are waiting but none is next, their groups are what holds them back.
        let has_next = !self.loans.held().is_empty() || state.jobs().ready().best(queue).is_some();
        let limit = if self.lacks_memory {
            "max_memory"
        } else if has_next {
            match self.reached_limit(now)? {
                ReachedLimit::AtOnce => "at_once",
                ReachedLimit::Rate(_) => "rate",
            }
        } else if self.group_pacers.first_due().is_some() || self.loans.first_early().is_some() {
            "rate_per_group"
        } else if state.throttle(queue).limits.per_group.is_some() {
            "at_once_per_group"
        } else {
            return None;
        };

        Some(HeldBack { jobs: waiting as u64, limit })
    }
}

/// Describes the waiting jobs of each priority. There are no rows if all of them have the normal priority.
fn priority_rows(
    lending: &Lending,
    state: &State,
    queue: QueueNumber,
    now: Millis,
) -> Vec<PriorityRow> {
    let mut rows = Vec::new();
    let mut uses_priorities = false;
    for priority in Priority::ALL {
        let Backlog { jobs, oldest } = lending.backlog(state, queue, priority, now);
        if jobs == 0 {
            continue;
        }

        let mut row = PriorityRow::default();
        row.priority = priority.to_string();
        row.waiting = jobs as u64;
        row.oldest = oldest.as_secs_f64();
        rows.push(row);
        uses_priorities |= priority != Priority::Normal;
    }

    if uses_priorities { rows } else { Vec::new() }
}

/// Describes the largest groups of a queue.
fn group_rows(state: &State, queue: QueueNumber) -> Vec<GroupRow> {
    let jobs = state.jobs();
    let mut rows = Vec::new();
    for (size, group) in jobs.ready().largest(queue, MAX_SHOWN_GROUPS) {
        // The index knows a group only by its hash, so the name comes from one of its jobs.
        if let Some(member) = jobs.ready().any_member(queue, group)
            && let Some(name) = jobs.options(member).group.as_deref()
        {
            let mut row = GroupRow::default();
            row.group = name.into();
            row.jobs = size as u64;
            rows.push(row);
        }
    }
    rows
}

/// Returns the state of the last job of a schedule, which has this id, or how that job has ended.
fn last_status(
    agenda: &Agenda,
    state: &State,
    queue: QueueNumber,
    schedule: &Schedule,
    id: JobId,
) -> Option<JobStatus> {
    if let Some((number, job)) = state.jobs().by_id(queue, id)
        && let Some(lending) = agenda.queues.get(&queue)
    {
        return Some(lending.state_of(number, job).into());
    }
    state.last_end(queue, schedule).map(Into::into)
}

fn is_recent(time: Option<Instant>) -> bool {
    time.is_some_and(|time| time.elapsed() < RECENT)
}

/// Describes running jobs, whose excerpts are in `texts`.
pub(super) fn running_rows(jobs: &[QueueJob], texts: &BTreeMap<JobNumber, String>) -> Vec<JobRow> {
    let mut rows = Vec::new();
    for job in jobs.iter().take(MAX_SHOWN_RUNNING) {
        let text = texts.get(&job.number).cloned().unwrap_or_default();
        rows.push(JobRow::new(job.id, text, job.attempts, age(job.pushed_at)));
    }
    rows
}

/// Describes the subscriptions of a queue in the order of their patterns.
fn add_subscriptions(dispatch: &mut Dispatch, state: &State, queue: QueueNumber) {
    let mut subscriptions: Vec<_> = state.subscriptions().of(queue).collect();
    dispatch.subscription_count = subscriptions.len();

    // If there are too many, those that have missed the most events are shown.
    subscriptions.sort_by_key(|(_, subscription)| std::cmp::Reverse(subscription.missed));
    subscriptions.truncate(MAX_SHOWN_SUBSCRIPTIONS);
    subscriptions.sort_by_key(|(pattern, _)| *pattern);

    for (pattern, subscription) in subscriptions {
        let mut row = SubscriptionRow::default();
        row.pattern = pattern.into();
        row.may_miss = subscription.may_miss;
        row.missed = subscription.missed;
        dispatch.subscriptions.push(row);
    }
}
