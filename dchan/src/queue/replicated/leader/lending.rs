//! Decides which jobs of a queue are lent next.
//!
//! A worker may get a job only once the log says that it is lent. To save a commit for each job, the leader lends a
//! *window* of jobs ahead, which follows the rate at which workers take them. So a lent job has not necessarily begun,
//! and attempts are counted by their outcomes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use dchan_core::{JobCounts, QueueActivity};
use tokio::{sync::Notify, time::Instant};

use crate::queue::{
    JobState,
    replicated::{
        entry::{JobNumber, Op},
        state::{Job, Phase, Queue, QueueNumber, State, Tally},
    },
    setbacks::Setbacks,
};

const MIN_WINDOW: usize = 8;
const MAX_WINDOW: usize = 4096;
/// The window shrinks to the number of jobs that workers take in this time.
const WINDOW_TIME: Duration = Duration::from_millis(250);
/// A job that was missing so often may be what kills the leaders, if they have workers of their own.
const MAX_MISSES: u8 = 2;

/// The leader's view of one queue.
#[derive(Default)]
pub(super) struct Lending {
    /// The lent jobs that no worker has.
    pub(super) held: BTreeSet<JobNumber>,
    /// The jobs that workers have or may have, and those whose outcome is not committed yet.
    pub(super) running: BTreeSet<JobNumber>,
    /// An entry that pauses the queue or discards jobs is in flight, so no job may begin.
    pub(super) is_suspended: bool,
    /// The feeder has a worker's slot, and no job for it.
    pub(super) is_starved: bool,
    /// Wakes the feeder, once the queue has one.
    pub(super) feeder: Option<Arc<Notify>>,
    pub(super) setbacks: Setbacks,
    pub(super) activity: QueueActivity,
    /// The excerpts of the jobs in the last report for the overview.
    pub(super) texts: BTreeMap<JobNumber, String>,
    window: Window,
}

/// The number of jobs to lend ahead.
struct Window {
    size: usize,
    /// The number of jobs that were handed out since `since`.
    taken: u32,
    since: Instant,
}

impl Lending {
    /// Adds the next loans to `ops`, at most `most`. Returns how many new jobs could be lent in the same entry.
    pub(super) fn lend(
        &mut self,
        state: &State,
        number: QueueNumber,
        most: usize,
        ops: &mut Vec<Op>,
    ) -> usize {
        let Some(queue) = state.queue(number).filter(|queue| !queue.is_paused) else { return 0 };
        let mut room = self.window.size().saturating_sub(self.held.len()).min(most);
        let is_due = self.is_starved && self.held.is_empty();
        let waiting = state.jobs().in_phase(number, Phase::Waiting, 0).take(room);
        for (place, job) in waiting.enumerate() {
            if state.jobs().get(job).is_some_and(|job| must_count(job, queue)) {
                ops.extend((place == 0 && is_due).then_some(Op::Lend { job, is_counted: true }));
                return 0;
            }
            ops.push(Op::Lend { job, is_counted: false });
            room -= 1;
        }
        if queue.settings.retry_policy().attempts > 1 { room } else { 0 }
    }

    /// Returns whether so few jobs are held that lending more is worth an entry of its own.
    pub(super) fn is_running_low(&self) -> bool {
        self.held.len() <= self.window.size / 2
    }

    /// Takes the next held job for a worker.
    pub(super) fn hand_out<'a>(&mut self, state: &'a State) -> Option<(JobNumber, &'a Job)> {
        while let Some(number) = self.held.pop_first() {
            // A job may have been discarded since it was lent.
            if let Some(job) = state.jobs().get(number).filter(|job| job.phase == Phase::Lent) {
                self.running.insert(number);
                self.window.taken = self.window.taken.saturating_add(1);
                self.is_starved = false;
                return Some((number, job));
            }
        }
        None
    }

    /// Notes that a worker has a free slot while jobs wait that are not lent.
    pub(super) fn on_starved(&mut self) {
        if !std::mem::replace(&mut self.is_starved, true) {
            self.window.size = (self.window.size * 2).min(MAX_WINDOW);
        }
    }

    pub(super) fn on_changed(&mut self, tally: Tally) {
        self.activity.pushed += tally.pushed;
        self.activity.done += tally.done;
        self.activity.failed += tally.failed;
        self.activity.attempts_failed += tally.attempts_failed;
    }

    pub(super) fn wake_feeder(&self) {
        self.feeder.iter().for_each(|feeder| feeder.notify_one());
    }

    /// Returns the state of a job as users see it.
    pub(super) fn state_of(&self, number: JobNumber, job: &Job) -> JobState {
        match job.phase {
            Phase::Lent if self.running.contains(&number) => JobState::Running,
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
        let mut all = Vec::new();
        for shown in shown {
            let of = |phase| state.jobs().in_phase(queue, phase, first);
            let lent = |is_running| {
                of(Phase::Lent).filter(move |job| self.running.contains(job) == is_running)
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
        let (jobs, mut counts) = (state.jobs(), JobCounts::default());
        counts.running =
            jobs.in_phase(queue, Phase::Lent, 0).filter(|job| self.running.contains(job)).count();
        counts.waiting =
            jobs.count(queue, Phase::Waiting) + jobs.count(queue, Phase::Lent) - counts.running;
        counts.delayed = jobs.count(queue, Phase::Delayed);
        counts.failed = jobs.count(queue, Phase::Failed);
        counts
    }
}

/// Returns whether a job is lent alone, only when a worker has a slot for it, and uses an attempt even if it is missing
/// afterwards. That keeps a job from running more often than its last attempt allows, or from killing leaders forever.
fn must_count(job: &Job, queue: &Queue) -> bool {
    job.misses >= MAX_MISSES
        || u32::from(job.attempts) + 1 >= queue.settings.retry_policy().attempts
}

impl Window {
    /// Returns the size, after shrinking it to the recent rate.
    fn size(&mut self) -> usize {
        let elapsed = self.since.elapsed();
        if elapsed >= WINDOW_TIME * 4 {
            let by_rate = f64::from(self.taken) * WINDOW_TIME.div_duration_f64(elapsed);
            *self =
                Self { size: self.size.min(by_rate as usize).max(MIN_WINDOW), ..Self::default() };
        }
        self.size
    }
}

impl Default for Window {
    fn default() -> Self {
        Self { size: MIN_WINDOW, taken: 0, since: Instant::now() }
    }
}
