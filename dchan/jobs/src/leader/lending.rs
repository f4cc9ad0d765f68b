//! Decides which jobs of a queue are lent next.
//!
//! A worker may get a job only once the log says that it is lent. To save a commit for each job, the leader lends a
//! *window* of jobs ahead, which follows the rate at which workers take them. So a lent job has not necessarily begun,
//! and attempts are counted by their outcomes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dchan_core::{JobCounts, QueueActivity};
use tokio::{sync::Notify, time::Instant};

use super::{
    group_pacers::GroupPacers,
    loans::Loans,
    pacer::{self, Pacer},
    turns::{Choice, Turn, Turns},
};
use crate::{
    JobState, Priority,
    base::redeliveries::Redeliveries,
    entry::{JobNumber, Op},
    options::limits::Limits,
    state::{GroupKey, Job, Options, Phase, QueueNumber, State, Tally, UNGROUPED},
};

const MIN_WINDOW: usize = 8;
const MAX_WINDOW: usize = 4096;
/// The window shrinks to the number of jobs that workers take in this time.
const WINDOW_TIME: Duration = Duration::from_millis(250);
/// A job that was missing so often may be what kills the leaders, if they have workers of their own.
const MAX_MISSES: u8 = 2;
/// Jobs whose rate limit has such an interval are not lent ahead. The log then tells a new leader how long to wait.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);

/// The same for the rate of a group. It is longer, because each such job waits for a commit after its slot is free.
const SLOW_GROUP_INTERVAL: Duration = Duration::from_secs(10);

/// The leader's view of one queue.
#[derive(Default)]
pub(super) struct Lending {
    pub(super) loans: Loans,
    /// An entry that pauses the queue or discards jobs is in flight, so no job may begin.
    pub(super) is_suspended: bool,
    /// The number of workers' slots for which the feeder has no job.
    pub(super) idle_slots: usize,
    /// Wakes the feeder, once the queue has one.
    pub(super) feeder: Option<Arc<Notify>>,
    pub(super) setbacks: Redeliveries,
    pub(super) activity: QueueActivity,
    /// The excerpts of the jobs in the last report for the overview.
    pub(super) texts: BTreeMap<JobNumber, String>,
    /// The limits under which the held jobs were lent.
    pub(super) limits: Limits,
    /// A commit has changed the queue since the held jobs were compared with the others of their groups.
    pub(super) has_changed: bool,
    pub(super) groups: GroupPacers,
    pacer: Pacer,
    window: Window,
    /// For each priority, the group of the last job that was lent.
    last_lent: [GroupKey; 3],
    /// The highest priority of the jobs that the last entry had no room for. Lower ones must not overtake them.
    left: Option<Priority>,
    /// The same for the jobs that have returned, until a job with the lowest priority has had its turn.
    returned: Option<Priority>,
}

/// For each priority, how many new jobs can be lent in the entry of their push.
#[derive(Default)]
pub(super) struct Room([usize; 3]);

/// The limit that keeps the next job from beginning.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Brake {
    AtOnce,
    /// Until this time of the group.
    Rate(Duration),
}

/// The number of jobs to lend ahead.
struct Window {
    size: usize,
    /// The number of jobs that were handed out since `since`.
    taken: u32,
    since: Instant,
}

impl Lending {
    /// Returns the view of a leader whose term begins now.
    pub(super) fn new(state: &State, queue: QueueNumber, now: Duration) -> Self {
        let loans = Loans::new(state.jobs().in_phase(queue, Phase::Lent, 0));
        let throttle = state.throttle(queue);
        let settled_at = throttle.settled_at.map(|at| Duration::from_millis(at.saturating_add(1)));
        let pacer = Pacer::after(if loans.running_count() == 0 {
            settled_at
        } else {
            Some(now)
        });
        let groups = GroupPacers::new(state, queue, now);
        Self { loans, pacer, groups, limits: throttle.limits, ..Self::default() }
    }

    /// Adds the next loans to `ops`, at most `most`. Returns the room for new jobs in the same entry.
    pub(super) fn lend(
        &mut self,
        state: &State,
        number: QueueNumber,
        most: usize,
        now: Duration,
        ops: &mut Vec<Op>,
    ) -> Room {
        if most == 0 || state.queue(number).is_none_or(|queue| queue.is_paused) {
            return Room::default();
        }
        self.window.shrink();
        let rate = state.throttle(number).limits.rate;
        let is_slow = rate.is_some_and(|rate| pacer::interval(rate) >= SLOW_INTERVAL);
        let has_slow_groups = self
            .groups
            .rate()
            .is_some_and(|rate| pacer::interval(rate) >= SLOW_GROUP_INTERVAL);
        let is_counted = |job| must_count(state, job);
        let slots = self.usable_slots(has_slow_groups);
        // A job that needs a slot is lent together with others only if all of them have one.
        let is_alone = |job, position| {
            let needs_slot =
                is_counted(job) || (has_slow_groups && state.jobs().options(job).group.is_some());
            is_slow || (needs_slot && (position > slots || is_suspect(state, job)))
        };
        let allowance = |group| self.groups.allowance(group, now);
        let mut count = 0;
        let Choice { mut turns, left } = self.turns(state, number).choose(allowance, |job| {
            count += 1;
            is_alone(job, count) || count == most
        });
        if let Some(last) = turns.last().filter(|last| is_alone(last.job, turns.len())) {
            let is_due = turns.len() == 1
                && self.idle_slots > 0
                && self.loans.held().ahead(last.priority) == 0;
            if !is_due {
                turns.pop();
            }
        }
        for Turn { job, priority, group } in turns.iter().copied() {
            self.last_lent[priority as usize] = group;
            ops.push(Op::Lend { job, is_counted: is_counted(job) });
        }
        self.left = left;
        Room(Priority::ALL.map(|priority| {
            let chosen = turns.iter().take_while(|turn| turn.priority <= priority).count();
            let room = self.window.size.saturating_sub(self.loans.held().ahead(priority) + chosen);
            if !is_slow && left.is_none_or(|left| priority < left) {
                room
            } else {
                0
            }
        }))
    }

    /// Returns how many jobs besides the held ones could begin right after the next commit, if that is known.
    fn usable_slots(&self, has_slow_groups: bool) -> usize {
        let is_paced =
            self.limits.rate.is_some() || (self.groups.rate().is_some() && !has_slow_groups);
        if is_paced {
            return 0;
        }
        let most = self.limits.at_once.map_or(usize::MAX, |most| most as usize);
        let slots = self.idle_slots.min(most.saturating_sub(self.loans.running_count()));
        let held = self.loans.held().ahead(Priority::Low);
        slots.saturating_sub(held)
    }

    /// Returns whether a new job can be lent in the entry of its push. One that is lent alone cannot, nor any behind it.
    pub(super) fn take_room(
        &mut self,
        Room(room): &mut Room,
        priority: Priority,
        is_alone: bool,
    ) -> bool {
        if is_alone {
            room[priority as usize..].fill(0);
        }
        let has_room = room[priority as usize] > 0;
        room[priority as usize..]
            .iter_mut()
            .for_each(|room| *room = room.saturating_sub(1));
        if !has_room {
            self.left = Some(self.left.map_or(priority, |left| left.min(priority)));
        }
        has_room
    }

    /// Returns whether lending more jobs is worth an entry of its own.
    pub(super) fn is_running_low(&self, state: &State, queue: QueueNumber) -> bool {
        self.turns(state, queue).is_running_low()
    }

    /// Returns whether the queue may be running low now that this job is handed out. It takes no search.
    pub(super) fn may_run_low(&self, state: &State, job: JobNumber) -> bool {
        let options = state.jobs().options(job);
        let priority = options.priority;
        let group = options.group_key();
        self.loans.held().ahead(priority) <= self.window.size / 2
            || (group != UNGROUPED && !self.loans.held().has_group(priority, group))
    }

    fn turns<'a>(&'a self, state: &'a State, queue: QueueNumber) -> Turns<'a> {
        let ready = state.jobs().ready();
        let held = self.loans.held();
        Turns { ready, queue, held, window: self.window.size, last: self.last_lent }
    }

    /// Returns the limit of the whole queue that allows no further job at the time `now` of the group.
    pub(super) fn brake(&self, now: Duration) -> Option<Brake> {
        let Limits { at_once, rate, .. } = self.limits;
        if at_once.is_some_and(|most| self.loans.running_count() >= most as usize) {
            return Some(Brake::AtOnce);
        }
        rate.map(|rate| self.pacer.ready_at(rate))
            .filter(|at| *at > now)
            .map(Brake::Rate)
    }

    /// Returns the next time at which a rate may allow more than now.
    pub(super) fn rate_due(&self, now: Duration) -> Option<Duration> {
        let own = match self.brake(now) {
            Some(Brake::Rate(until)) => Some(until),
            Some(Brake::AtOnce) | None => None,
        };
        [own, self.groups.first_due(), self.loans.first_early()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns the held job that a worker is to get next, unless one with a higher priority must be lent first.
    pub(super) fn next_job<'a>(
        &mut self,
        state: &'a State,
        queue: QueueNumber,
        now: Duration,
    ) -> Option<(JobNumber, &'a Job)> {
        loop {
            let best = self.loans.held().best()?;
            if self.would_overtake(state, queue, best) {
                return None;
            }
            if best == Priority::Low {
                self.returned = None;
            }
            let number = self.loans.held().peek()?;
            if let Some(job) = state.jobs().get(number).filter(|job| job.phase == Phase::Lent) {
                let options = state.jobs().options(number);
                let Some(until) = self.groups.blocked_until(options.group_key(), now) else {
                    return Some((number, job));
                };
                self.loans.set_early(number, options, until);
                continue;
            }
            // A worker that was considered lost has completed the job since it was lent.
            self.loans.begin_next(now);
            self.loans.end(number);
        }
    }

    /// Notes that a worker gets the [next job](Self::next_job).
    pub(super) fn hand_out(&mut self, group: GroupKey, now: Duration) {
        self.groups.take(group, now);
        self.loans.begin_next(now);
        self.window.taken = self.window.taken.saturating_add(1);
        if let Some(rate) = self.limits.rate {
            self.pacer.take(rate, now);
        }
        self.idle_slots = 0;
    }

    /// Returns whether a job with a higher priority than `best` can be lent, now or after the next commit.
    fn would_overtake(&self, state: &State, queue: QueueNumber, best: Priority) -> bool {
        let jobs = state.jobs();
        let ready = jobs.ready();
        let is_higher = |priority: Option<Priority>| priority.is_some_and(|it| it < best);
        if is_higher(self.loans.returning().best()) {
            return true;
        }
        if self.limits.per_group.is_none() && self.groups.rate().is_none() {
            return (is_higher(self.left) || is_higher(self.returned))
                && is_higher(ready.best(queue));
        }
        let makes_room =
            |job: &JobNumber| is_higher(ready.best_of_group(queue, jobs.options(*job).group_key()));
        is_higher(ready.best(queue))
            || (best != Priority::High && self.loans.leaving_groups().iter().any(makes_room))
    }

    /// Notes that workers have so many free slots while jobs wait that are not lent.
    pub(super) fn on_starved(&mut self, slots: usize) {
        if self.idle_slots == 0 {
            self.window.size = (self.window.size * 2).min(MAX_WINDOW);
        }
        self.idle_slots = slots.max(1);
    }

    /// Notes that the end of a job's loan is committed.
    pub(super) fn on_settled(&mut self, job: JobNumber) {
        if let Some(priority) = self.loans.end(job) {
            self.returned = Some(self.returned.map_or(priority, |other| other.min(priority)));
            // If the job was discarded meanwhile, this commit has not changed the queue.
            self.wake_feeder();
        }
    }

    pub(super) fn on_changed(&mut self, tally: Tally) {
        self.has_changed = true;
        self.activity.pushed += tally.pushed;
        self.activity.done += tally.done;
        self.activity.failed += tally.failed;
        self.activity.attempts_failed += tally.attempts_failed;
        self.activity.cancelled += tally.cancelled;
        self.activity.expired += tally.expired;
        self.activity.ticks += tally.ticks;
        self.activity.ticks_skipped += tally.ticks_skipped;
    }

    pub(super) fn wake_feeder(&self) {
        if let Some(feeder) = &self.feeder {
            feeder.notify_one();
        }
    }

    /// Returns the state of a job as users see it.
    pub(super) fn state_of(&self, number: JobNumber, job: &Job) -> JobState {
        match job.phase {
            Phase::Lent if self.loans.is_running(number) => JobState::Running,
            phase => phase.idle_state(),
        }
    }

    /// Returns the first `most` jobs that are in one of the states `shown`, from the number `first` on.
    pub(super) fn list(
        &self,
        state: &State,
        queue: QueueNumber,
        shown: &[JobState],
        first: JobNumber,
        most: usize,
    ) -> Vec<JobNumber> {
        self.list_among(state, |phase| state.jobs().in_phase(queue, phase, first), shown, most)
    }

    /// Like [`list`](Self::list), among the jobs that `of` returns for each phase.
    pub(super) fn list_among<I: Iterator<Item = JobNumber>>(
        &self,
        state: &State,
        of: impl Fn(Phase) -> I,
        shown: &[JobState],
        most: usize,
    ) -> Vec<JobNumber> {
        let mut all = Vec::new();
        for shown in shown {
            let lent = |is_running| {
                uncancelled(state, of(Phase::Lent))
                    .filter(move |job| self.loans.is_running(*job) == is_running)
            };
            match shown {
                JobState::Waiting => {
                    all.extend(lent(false).take(most).chain(of(Phase::Waiting).take(most)))
                }
                JobState::Running => all.extend(lent(true).take(most)),
                JobState::Delayed => all.extend(of(Phase::Delayed).take(most)),
                JobState::Failed => all.extend(of(Phase::Failed).take(most)),
            }
        }
        all.sort_unstable();
        all.truncate(most);
        all
    }

    pub(super) fn counts(&self, state: &State, queue: QueueNumber) -> JobCounts {
        let jobs = state.jobs();
        self.count_among(state, jobs.in_phase(queue, Phase::Lent, 0), |phase| {
            jobs.count(queue, phase)
        })
    }

    /// Counts some jobs by their states. `count` returns their number in a phase.
    pub(super) fn count_among(
        &self,
        state: &State,
        lent: impl Iterator<Item = JobNumber>,
        count: impl Fn(Phase) -> usize,
    ) -> JobCounts {
        let mut counts = JobCounts::default();
        counts.waiting = count(Phase::Waiting);
        for job in uncancelled(state, lent) {
            if self.loans.is_running(job) {
                counts.running += 1;
            } else {
                counts.waiting += 1;
            }
        }
        counts.delayed = count(Phase::Delayed);
        counts.failed = count(Phase::Failed);
        counts
    }
}

/// Leaves out the lent jobs that are cancelled. They are gone for users, and stay only until their workers have stopped them.
fn uncancelled(
    state: &State,
    lent: impl Iterator<Item = JobNumber>,
) -> impl Iterator<Item = JobNumber> {
    lent.filter(|job| !state.jobs().cancelled().contains(job))
}

/// Returns whether a held job would take up the room of a waiting job with a higher priority, in a group with this limit.
pub(super) fn is_outranked(state: &State, queue: QueueNumber, limit: u32, job: &Options) -> bool {
    let best = || state.jobs().ready().best_of_group(queue, job.group_key());
    // With a limit of 1, a job that has begun holds up its group until it is over.
    let may_yield = job.group.is_some() && (limit > 1 || !job.is_started);
    may_yield && best().is_some_and(|best| best < job.priority)
}

/// Returns the job to lend in the entry in which another is done, if their group runs one at a time. That saves a commit.
pub(super) fn successor(state: &State, queue: QueueNumber, done: JobNumber) -> Option<JobNumber> {
    let limits = state.throttle(queue).limits;
    let ready = state.jobs().ready();
    // It must take no other group's turn.
    let is_free = limits.per_group == Some(1)
        && limits.rate.is_none()
        && state.group_rates().get(queue).is_none()
        && !state.queue(queue)?.is_paused
        && ready.best(queue).is_none();
    if !is_free {
        return None;
    }
    ready
        .next_after(queue, state.jobs().options(done).group_key(), done)
        .filter(|job| !must_count(state, *job))
}

/// Returns whether a job is lent only when a worker has a slot for it, and uses an attempt even if it is missing afterwards.
/// That keeps a job from running more often than its last attempt allows, or from killing leaders forever.
fn must_count(state: &State, number: JobNumber) -> bool {
    state
        .jobs()
        .get(number)
        .is_some_and(|job| job.misses >= MAX_MISSES || state.is_last_attempt(number, job))
}

/// Returns whether a job may be what kills the leaders. It is lent alone, so that no other one is blamed with it.
fn is_suspect(state: &State, number: JobNumber) -> bool {
    state.jobs().get(number).is_some_and(|job| job.misses >= MAX_MISSES)
}

impl Window {
    /// Shrinks the size to the recent rate.
    fn shrink(&mut self) {
        let elapsed = self.since.elapsed();
        if elapsed >= WINDOW_TIME * 4 {
            let by_rate = f64::from(self.taken) * WINDOW_TIME.div_duration_f64(elapsed);
            *self =
                Self { size: self.size.min(by_rate as usize).max(MIN_WINDOW), ..Self::default() };
        }
    }
}

impl Default for Window {
    fn default() -> Self {
        Self { size: MIN_WINDOW, taken: 0, since: Instant::now() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_held_job_takes_one_of_the_free_slots() {
        let mut lending = Lending::default();
        for (job, priority) in (0..).zip(Priority::ALL) {
            lending.loans.hold(job, &Options { priority, ..Options::default() });
        }
        for (free, at_once, usable) in [(10, None, 7), (2, None, 0), (10, Some(5), 2)] {
            lending.limits.at_once = at_once;
            lending.on_starved(free);
            assert_eq!(lending.usable_slots(false), usable, "{free} slots, limit {at_once:?}");
        }
    }
}
