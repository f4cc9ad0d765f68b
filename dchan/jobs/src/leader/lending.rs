//! Decides which jobs of a queue are lent next (rule `queue-loans`).
//!
//! A worker may get a job only once the log says that it is lent. To save a commit for each job, the leader lends a
//! *window* of jobs ahead, which follows the rate at which workers take them. So a lent job has not necessarily begun,
//! and attempts are counted by their outcomes.
//!
//! A *counted* loan is the exception: it uses an attempt even if the job is missing after a failover. Such a job is lent
//! only for a free slot of a worker. [`Round`] decides which jobs are not lent ahead.
//!
//! - A *held* job is lent, and not handed out to a worker yet. A *waiting* job is not lent yet.
//! - A *slot* is a worker's capacity for one more job.
//! - A job is *missing* if it was lent when the leader changed, and no worker has it. `Job::misses` counts that.
//! - Priorities sort from high to low, so `a < b` means that `a` goes first. The *best* priority is the highest, and
//!   `held().ahead(priority)` counts the held jobs with that priority or a higher one.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dchan_core::{JobCounts, QueueActivity};
use tokio::{sync::Notify, time::Instant};

use super::{
    crashes::Crashes,
    group_pacers::GroupPacers,
    loans::Loans,
    losses::Stagger,
    pacer::{self, Pacer},
    redeliveries::Redeliveries,
    turns::{Choice, Turn, Turns},
};
use crate::{
    JobState, Priority,
    entry::{JobNumber, Op},
    info::failures::ReasonCache,
    options::limits::Limits,
    state::{GroupKey, Job, Options, Phase, QueueNumber, State, Tally, UNGROUPED, raft_time},
};

/// The bounds of the window, in jobs.
const MIN_WINDOW: usize = 8;
const MAX_WINDOW: usize = 4096;
/// The window shrinks to the number of jobs that workers take in this time.
const WINDOW_TIME: Duration = Duration::from_millis(250);
/// The shortest time over which that rate of the workers is measured.
const WINDOW_SAMPLE_TIME: Duration = Duration::from_secs(1);
/// A job that was missing after so many failovers may be what kills the leaders, if they have workers of their own.
const MAX_MISSES: u8 = 2;
/// If the rate of a queue leaves at least this time between two jobs, none is lent ahead. The log then tells a new leader
/// how long to wait.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// If the rate for each group leaves at least this time between two jobs, a job with a group is lent only for a free slot.
/// This exceeds [`SLOW_INTERVAL`], because each such job waits for a commit after its slot is free.
const SLOW_GROUP_INTERVAL: Duration = Duration::from_secs(10);

/// The leader's view of one queue.
#[derive(Default)]
pub(super) struct Lending {
    pub(super) loans: Loans,
    /// An entry that pauses the queue or discards jobs is in flight, so no job may begin.
    pub(super) is_suspended: bool,
    /// The number of workers' free slots for which the feeder lacks only a loan. It is reset to 0 with each hand-out,
    /// and whenever the feeder finds that a loan would let no job begin. Jobs that must not be lent ahead are lent
    /// only while it is above 0.
    pub(super) idle_slots: usize,
    /// The search may soon return jobs that an earlier leader has lent. No other job is lent, so that none overtakes them.
    pub(super) awaits_search: bool,
    /// The next job waits until running jobs have freed some of the leader's memory.
    pub(super) lacks_memory: bool,
    /// Wakes the feeder, once the queue has one.
    pub(super) feeder: Option<Arc<Notify>>,
    /// The jobs whose workers were lost, or could not decode them.
    pub(super) redeliveries: Redeliveries,
    /// The counters and histograms for the metrics.
    pub(super) activity: QueueActivity,
    /// The excerpts of the jobs in the last report for the overview.
    pub(super) texts: BTreeMap<JobNumber, String>,
    /// The failed jobs by their reasons, for that report.
    pub(super) reasons: ReasonCache,
    /// The same for the delayed jobs.
    pub(super) retry_reasons: ReasonCache,
    pub(super) crashes: Crashes,
    /// When a producer has last asked for room, and when a push that does not wait was last refused.
    pub(super) awaited_at: Option<Instant>,
    pub(super) refused_at: Option<Instant>,
    /// The limits under which the held jobs were lent.
    pub(super) limits: Limits,
    /// A commit has changed the queue since the held jobs were compared with the others of their groups.
    pub(super) has_changed: bool,
    /// Enforces the rate for each group.
    pub(super) group_pacers: GroupPacers,
    /// Enforces the rate of the whole queue.
    pacer: Pacer,
    stagger: Stagger,
    window: Window,
    /// For each priority, the group of the last job that was lent.
    last_lent: [GroupKey; 3],
    /// The highest priority of the jobs that the last entry has left waiting. Lower priorities must not overtake them.
    best_unlent: Option<Priority>,
    /// The highest priority of the jobs that were given back, and wait to be lent again. Lower priorities must not overtake
    /// them either. This is cleared when a job with the lowest priority has its turn.
    best_returned: Option<Priority>,
    /// The highest priority of the jobs that the entry in flight lends. They are neither left waiting nor held yet.
    best_being_lent: Option<Priority>,
}

/// For each priority, how many new jobs can be lent in the entry of their push.
#[derive(Default)]
pub(super) struct Quota([usize; 3]);

/// The limit of a queue that keeps its next job from beginning.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReachedLimit {
    AtOnce,
    /// The rate allows the next job at this Raft time.
    Rate(Duration),
}

/// One round of lending: what decides whether a queue's jobs may be lent ahead in the entry that is being built.
struct Round<'a> {
    state: &'a State,
    /// The rate of the queue leaves at least [`SLOW_INTERVAL`] between two jobs.
    is_slow: bool,
    /// The rate for each group leaves at least [`SLOW_GROUP_INTERVAL`] between two jobs.
    has_slow_groups: bool,
    /// How many of the jobs that this round lends could begin right after its commit.
    usable_slots: usize,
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

        // The rate must hold across the change of the leader, so the pacer assumes the latest time at which a job can have
        // begun. A job that is still lent may have begun a moment ago. The time in the state is rounded down.
        let last_begun = if loans.running_count() == 0 {
            throttle.settled_at.map(|at| Duration::from_millis(at.saturating_add(1)))
        } else {
            Some(now)
        };

        Self {
            awaits_search: loans.has_unclaimed(),
            loans,
            pacer: Pacer::after(last_begun),
            group_pacers: GroupPacers::new(state, queue, now),
            limits: throttle.limits,
            ..Self::default()
        }
    }

    /// Adds the next loans to `ops`, at most `most`. Returns the quota for the jobs that are pushed in the same entry.
    /// The jobs become held only after the commit, when the proposer calls `Loans::hold`.
    pub(super) fn lend(
        &mut self,
        state: &State,
        queue: QueueNumber,
        most: usize,
        now: Duration,
        ops: &mut Vec<Op>,
    ) -> Quota {
        if most == 0 || state.queue(queue).is_none_or(|queue| queue.is_paused) {
            return Quota::default();
        }

        if self.awaits_search && self.loans.has_unclaimed() {
            return Quota::default();
        }

        self.window.shrink();
        // Workers that starve get a job for each free slot, however small the window was.
        self.window.size = self.window.size.max(self.usable_slots(false).min(MAX_WINDOW));

        let round = Round::new(self, state, queue);
        let Choice { turns, best_unlent } = self.choose(&round, queue, most, now);

        for &Turn { job, priority, group } in &turns {
            self.last_lent[priority as usize] = group;
            ops.push(Op::Lend { job, is_counted: must_count(state, job) });

            // Only a lent job can be delayed. Its loan ends in the same entry, so it uses no attempt even in a failover.
            if let Some(back) = self.stagger.postpone(state, job, raft_time(now)) {
                ops.push(Op::Back(job, back));
            }
        }
        self.best_unlent = best_unlent;
        self.best_being_lent = turns.first().map(|turn| turn.priority);

        if round.is_slow {
            return Quota::default();
        }
        Quota(Priority::ALL.map(|priority| self.quota_after(&turns, priority)))
    }

    /// Chooses at most `most` jobs to lend in this round.
    fn choose(&self, round: &Round<'_>, queue: QueueNumber, most: usize, now: Duration) -> Choice {
        // The choice ends with the first job that must go alone, so that no job overtakes it.
        let mut position = 0;
        let mut choice = self.turns(round.state, queue).choose(
            |group| self.group_pacers.allowance(group, now),
            |job| {
                position += 1;
                round.must_go_alone(job, position) || position == most
            },
        );

        // That job is lent only if it is the next to begin, and a worker waits for it. Otherwise a later round lends it.
        if let Some(&last) = choice.turns.last()
            && round.must_go_alone(last.job, choice.turns.len())
        {
            let is_next = choice.turns.len() == 1 && self.loans.held().ahead(last.priority) == 0;
            if !is_next || self.idle_slots == 0 {
                choice.turns.pop();
            }
        }
        choice
    }

    /// Returns how many new jobs of a priority still fit into the window, once the jobs in `turns` are lent.
    fn quota_after(&self, turns: &[Turn], priority: Priority) -> usize {
        // A new job must not overtake a waiting job of the same or a higher priority.
        if self.best_unlent.is_some_and(|unlent| unlent <= priority) {
            return 0;
        }

        let chosen = turns.iter().take_while(|turn| turn.priority <= priority).count();
        self.window.size.saturating_sub(self.loans.held().ahead(priority) + chosen)
    }

    /// Returns how many jobs besides the held ones could begin right after the next commit, or 0 if that is unknown.
    fn usable_slots(&self, has_slow_groups: bool) -> usize {
        // Under a rate, a free slot does not mean that a job may begin.
        let is_paced =
            self.limits.rate.is_some() || (self.group_pacers.rate().is_some() && !has_slow_groups);
        if is_paced {
            return 0;
        }

        let most = self.limits.at_once.map_or(usize::MAX, |most| most as usize);
        let slots = self.idle_slots.min(most.saturating_sub(self.loans.running_count()));
        // All held jobs, of any priority, take a slot before the new ones do.
        let held = self.loans.held().ahead(Priority::Low);
        slots.saturating_sub(held)
    }

    /// Takes a new job off the quota, and returns whether the job can be lent in the entry of its push.
    pub(super) fn take_quota(
        &mut self,
        Quota(quota): &mut Quota,
        priority: Priority,
        is_last_attempt: bool,
    ) -> bool {
        // A job counts against its own priority and against the lower ones, whose jobs begin after it.
        let affected = &mut quota[priority as usize..];

        // A last attempt needs a counted loan, which a push cannot make. No later job may overtake it meanwhile.
        if is_last_attempt {
            affected.fill(0);
        }

        let can_lend = affected.first().is_some_and(|jobs| *jobs > 0);
        for jobs in affected {
            *jobs = jobs.saturating_sub(1);
        }

        if !can_lend {
            self.best_unlent = Some(higher(self.best_unlent, priority));
        }
        can_lend
    }

    /// Returns whether lending more jobs is worth an entry of its own.
    pub(super) fn is_running_low(&self, state: &State, queue: QueueNumber) -> bool {
        self.turns(state, queue).is_running_low()
    }

    /// Returns whether the queue may be running low now that this job is handed out. Unlike
    /// [`is_running_low`](Self::is_running_low), this looks at no waiting job, so it is cheap enough for each hand-out.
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

    /// Returns the limit of the whole queue that allows no further job now.
    pub(super) fn reached_limit(&self, now: Duration) -> Option<ReachedLimit> {
        let Limits { at_once, rate, .. } = self.limits;
        if at_once.is_some_and(|most| self.loans.running_count() >= most as usize) {
            return Some(ReachedLimit::AtOnce);
        }

        let ready_at = self.pacer.ready_at(rate?);
        if ready_at > now {
            Some(ReachedLimit::Rate(ready_at))
        } else {
            None
        }
    }

    /// Returns the next time at which a rate may allow more than now.
    pub(super) fn rate_due(&self, now: Duration) -> Option<Duration> {
        let queue_due = match self.reached_limit(now) {
            Some(ReachedLimit::Rate(until)) => Some(until),
            Some(ReachedLimit::AtOnce) | None => None,
        };
        [queue_due, self.group_pacers.first_due(), self.loans.first_early()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns the held job that a worker is to get next, unless one with a higher priority must be lent first. That
    /// job stays held until `hand_out`.
    ///
    /// On the way, this forgets the loans of held jobs that are over. It also sets aside, as *early*, those that the
    /// rate of their group does not allow yet.
    pub(super) fn advance_to_next_job<'a>(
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
                // Even the lowest priority overtakes no job, so the jobs that were given back need no more protection.
                self.best_returned = None;
            }

            let number = self.loans.held().peek()?;
            let Some(job) = state.jobs().get(number).filter(|job| job.phase == Phase::Lent) else {
                // A worker that was considered lost has completed the job since it was lent. Its turn passes. It is
                // begun only because `end` leaves a held job alone.
                self.loans.begin_next(now);
                self.loans.end(number);
                continue;
            };

            // A job that the rate of its group does not allow yet steps aside for the jobs of other groups.
            let options = state.jobs().options(number);
            match self.group_pacers.blocked_until(options.group_key(), now) {
                Some(until) => self.loans.set_early(number, options, until),
                None => return Some((number, job)),
            }
        }
    }

    /// Notes that a worker gets the job that `advance_to_next_job` has returned. The job then counts as running, and
    /// has used a token of each rate.
    pub(super) fn hand_out(&mut self, group: GroupKey, now: Duration) {
        self.group_pacers.take(group, now);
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
        let is_higher = |other: Option<Priority>| other.is_some_and(|other| other < best);

        // A job that is being given back can be lent again after that commit.
        if is_higher(self.loans.returning().best()) || is_higher(self.best_being_lent) {
            return true;
        }

        // Without limits for groups, the index is searched only if a higher job was left waiting or was given back.
        if self.limits.per_group.is_none() && self.group_pacers.rate().is_none() {
            let may_wait = is_higher(self.best_unlent) || is_higher(self.best_returned);
            return may_wait && is_higher(ready.best(queue));
        }
        if is_higher(ready.best(queue)) {
            return true;
        }

        // A group at its limit is not among the ready ones, but gets its next loan once the end of a loan is committed.
        best != Priority::High
            && self.loans.leaving_groups().iter().any(|job| {
                let group = jobs.options(*job).group_key();
                is_higher(ready.best_of_group(queue, group))
            })
    }

    /// Notes that workers have so many free slots while jobs wait that are not lent, and widens the window.
    pub(super) fn on_starved(&mut self, slots: usize) {
        // The window was too small. It doubles only once until the next job is handed out.
        if self.idle_slots == 0 {
            self.window.size = (self.window.size * 2).min(MAX_WINDOW);
        }
        // The feeder calls this only when it has a slot, whatever count the sender has reported.
        self.idle_slots = slots.max(1);
    }

    /// Notes that the loans of the last [`lend`](Self::lend) are committed, and their jobs held.
    pub(super) fn on_lent(&mut self) {
        if self.best_being_lent.take().is_some() {
            self.wake_feeder();
        }
    }

    /// Notes that the end of a job's loan is committed.
    pub(super) fn on_settled(&mut self, job: JobNumber) {
        let given_back = self.loans.end(job);
        if let Some(priority) = given_back {
            self.best_returned = Some(higher(self.best_returned, priority));
            // The feeder may be holding lower priorities back for this job. If the job was discarded meanwhile, this commit
            // has not changed the queue, so nothing else would wake the feeder.
            self.wake_feeder();
        }
    }

    /// Notes that a commit has changed the queue, and counts what has happened to its jobs.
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

    /// Like [`list`](Self::list), among the jobs that `in_phase` returns for each phase.
    pub(super) fn list_among<I: Iterator<Item = JobNumber>>(
        &self,
        state: &State,
        in_phase: impl Fn(Phase) -> I,
        shown: &[JobState],
        most: usize,
    ) -> Vec<JobNumber> {
        // The first jobs of all states together are among the first `most` of each.
        let mut all = Vec::new();
        for shown in shown {
            match shown {
                JobState::Waiting => {
                    let lent = uncancelled(state, in_phase(Phase::Lent));
                    all.extend(lent.filter(|job| !self.loans.is_running(*job)).take(most));
                    all.extend(in_phase(Phase::Waiting).take(most));
                }
                JobState::Running => {
                    let lent = uncancelled(state, in_phase(Phase::Lent));
                    all.extend(lent.filter(|job| self.loans.is_running(*job)).take(most));
                }
                JobState::Delayed => all.extend(in_phase(Phase::Delayed).take(most)),
                JobState::Failed => all.extend(in_phase(Phase::Failed).take(most)),
            }
        }

        all.sort_unstable();
        all.truncate(most);
        all
    }

    /// Counts the jobs of the queue by the states that users see.
    pub(super) fn counts(&self, state: &State, queue: QueueNumber) -> JobCounts {
        let jobs = state.jobs();
        let lent = jobs.in_phase(queue, Phase::Lent, 0);
        self.count_among(state, lent, |phase| jobs.count(queue, phase))
    }

    /// Returns how many jobs count as running only because an earlier leader has lent them.
    pub(super) fn count_sought(&self, state: &State) -> usize {
        uncancelled(state, self.loans.unclaimed()).count()
    }

    /// Like [`counts`](Self::counts), for some of the jobs. `lent` are the lent ones among them, and `count` returns how many
    /// of them are in another phase.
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

impl<'a> Round<'a> {
    fn new(lending: &Lending, state: &'a State, queue: QueueNumber) -> Self {
        let rate = state.throttle(queue).limits.rate;
        let is_slow = rate.is_some_and(|rate| pacer::interval(rate) >= SLOW_INTERVAL);

        let group_rate = lending.group_pacers.rate();
        let has_slow_groups =
            group_rate.is_some_and(|rate| pacer::interval(rate) >= SLOW_GROUP_INTERVAL);

        Self {
            state,
            is_slow,
            has_slow_groups,
            usable_slots: lending.usable_slots(has_slow_groups),
        }
    }

    /// Returns whether a job may only be lent as the single job of a round. `position` counts the round's jobs from 1.
    ///
    /// A new leader must assume that each lent job has begun. A job that was only held would then lose its last attempt, or
    /// would use up a long interval of its rate. So such jobs are lent only for a worker that waits.
    fn must_go_alone(&self, job: JobNumber, position: usize) -> bool {
        if self.is_slow {
            return true;
        }

        let needs_slot = must_count(self.state, job)
            || (self.has_slow_groups && self.state.jobs().options(job).group.is_some());

        // A job that needs a slot shares its commit with others only if there is a slot for it and for all jobs before it.
        needs_slot && (position > self.usable_slots || is_suspect(self.state, job))
    }
}

/// Returns the higher of two priorities. Priorities sort from high to low.
fn higher(known: Option<Priority>, other: Priority) -> Priority {
    known.map_or(other, |known| known.min(other))
}

/// Leaves out the lent jobs that are cancelled. They are gone for users, and stay only until their workers have stopped them.
fn uncancelled(
    state: &State,
    lent: impl Iterator<Item = JobNumber>,
) -> impl Iterator<Item = JobNumber> {
    lent.filter(|job| !state.jobs().cancelled().contains(job))
}

/// Returns whether a held job keeps a waiting job of its group with a higher priority from being lent. `limit` is the number
/// of jobs that a group may have lent at a time.
pub(super) fn is_outranked(state: &State, queue: QueueNumber, limit: u32, job: &Options) -> bool {
    // With a limit of 1, a job that has begun holds up its group until it is over.
    let may_yield = job.group.is_some() && (limit > 1 || !job.is_started);
    if !may_yield {
        return false;
    }

    let best_waiting = state.jobs().ready().best_of_group(queue, job.group_key());
    best_waiting.is_some_and(|best| best < job.priority)
}

/// Returns the next job of a group that runs one job at a time, if it can be lent in the entry in which the job `done` ends.
/// That saves a commit.
pub(super) fn successor(state: &State, queue: QueueNumber, done: JobNumber) -> Option<JobNumber> {
    let limits = state.throttle(queue).limits;
    if limits.per_group != Some(1) {
        return None;
    }

    let has_rate = limits.rate.is_some() || state.group_rates().get(queue).is_some();
    if has_rate || state.queue(queue)?.is_paused {
        return None;
    }

    // The successor must take no other group's turn.
    let ready = state.jobs().ready();
    if ready.best(queue).is_some() {
        return None;
    }

    let group = state.jobs().options(done).group_key();
    ready.next_after(queue, group, done).filter(|job| !must_count(state, *job))
}

/// Returns whether a job is lent only when a worker has a slot for it, and uses an attempt even if it is missing afterwards.
/// That keeps a job from running more often than its last attempt allows, or from killing leaders forever.
fn must_count(state: &State, number: JobNumber) -> bool {
    state.jobs().get(number).is_some_and(|job| {
        job.misses >= MAX_MISSES || job.was_lost() || state.is_last_attempt(number, job)
    })
}

/// Returns whether a job may be what kills the leaders. It is lent alone, so that no other job is blamed with it.
fn is_suspect(state: &State, number: JobNumber) -> bool {
    state.jobs().get(number).is_some_and(|job| job.misses >= MAX_MISSES)
}

impl Window {
    /// Shrinks the window to what workers have lately taken in [`WINDOW_TIME`], and begins the next measurement.
    fn shrink(&mut self) {
        let elapsed = self.since.elapsed();
        if elapsed >= WINDOW_SAMPLE_TIME {
            let by_rate = f64::from(self.taken) * WINDOW_TIME.div_duration_f64(elapsed);
            let size = self.size.min(by_rate as usize).max(MIN_WINDOW);
            *self = Self { size, ..Self::default() };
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
