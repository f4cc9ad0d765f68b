//! Notices that the workers of a queue keep dying (a crash loop), and finds the job that was there each time.
//!
//! A *suspect* is a job with at least three [losses](super::losses) in a row. The state tells of the first two, so even a
//! leader that dies with each crash finds it.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use dchan_report::internal::CrashLoopReport;
use tokio::time::Instant;

use crate::{
    entry::JobNumber,
    state::{Job, Phase, State},
};

/// Losses within this time are taken for one crash.
const SAME_CRASH: Duration = Duration::from_millis(200);
/// A crash is remembered for this long.
const RETENTION: Duration = Duration::from_secs(600);
/// Without a suspect, so many crashes are a loop, until there has been none for [`CALM_TIME`].
const MANY_CRASHES: usize = 5;
const CALM_TIME: Duration = Duration::from_secs(120);
/// The losses in a row that the state can tell of.
const STORED_LOSSES: usize = 2;
const MAX_NAMED_SUSPECTS: usize = 3;

#[derive(Default)]
pub(super) struct Crashes {
    /// The recent crashes, oldest first.
    times: VecDeque<Instant>,
    /// The number of losses in a row of each suspect.
    suspects: BTreeMap<JobNumber, usize>,
}

impl Crashes {
    /// Notes a loss that the state does not show yet.
    pub(super) fn on_loss(&mut self, number: JobNumber, job: &Job) {
        if self.times.back().is_none_or(|last| last.elapsed() >= SAME_CRASH) {
            self.times.push_back(Instant::now());
        }

        if job.was_lost_again() {
            *self.suspects.entry(number).or_insert(STORED_LOSSES) += 1;
        } else {
            self.suspects.remove(&number);
        }
    }

    /// Forgets what is over, and describes the crash loop if there is one. Each sample of the queues calls this.
    pub(super) fn review(&mut self, state: &State) -> Option<CrashLoopReport> {
        self.times.retain(|time| time.elapsed() < RETENTION);

        let Some(most) = self.suspects.values().copied().max() else {
            let crashes = self.times.len();
            let is_loop = crashes >= MANY_CRASHES && self.times.back()?.elapsed() < CALM_TIME;
            return is_loop.then(|| CrashLoopReport { crashes, suspects: Vec::new() });
        };

        let is_calm = self.times.is_empty();
        self.suspects.retain(|number, _| is_still_suspect(state, *number, is_calm));
        let worst = self.suspects.iter().filter(|(_, losses)| **losses == most);
        let jobs = worst.filter_map(|(number, _)| state.jobs().get(*number));
        let suspects: Vec<_> = jobs.map(Job::id).take(MAX_NAMED_SUSPECTS).collect();

        // The job that explains the crashes is gone. Its neighbours must not inherit the blame.
        if suspects.is_empty() {
            *self = Self::default();
            return None;
        }
        Some(CrashLoopReport { crashes: most, suspects })
    }
}

/// `is_calm` means that no crash is remembered. That clears a job that runs or has snoozed, but not one that waits in a
/// paused queue.
fn is_still_suspect(state: &State, number: JobNumber, is_calm: bool) -> bool {
    let Some(job) = state.jobs().get(number) else {
        return false;
    };

    let is_cleared = is_calm && matches!(job.phase, Phase::Lent | Phase::Delayed);
    job.was_lost_again() && !is_cleared && !state.jobs().options(number).is_cancelled
}
