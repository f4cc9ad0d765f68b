//! The last hour of queues, minute by minute.
//!
//! Only the leader counts the jobs of the replicated queues. The other founders fetch its [`Log`] (see `history_sync`),
//! so that the next leader can continue it. Of two logs, the one that was written for longer wins.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use dchan_core::{JobCounts, Namespace, QueueActivity};
use dchan_report::internal::QueueReport;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::series::HISTORY_MINUTES;

/// How much older than the leader's log a founder's can be: the pause between two fetches, and the time that one may take.
pub(super) const MAX_LAG: Duration = Duration::from_secs(13);

/// The history of all queues, as far as this node knows it.
pub(super) struct History {
    log: Log,
    /// The time up to which `log` reaches.
    updated: Instant,
    /// `log` is another founder's, and this node has recorded nothing in it.
    is_adopted: bool,
    /// The counters of this node at the last sample. They outlast a lapse of its majority, as the counters do.
    totals: BTreeMap<Namespace, Totals>,
}

/// The part of a history that founders exchange. It has no time of day, so their clocks need not agree.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Log {
    /// For how long nodes have recorded samples in it.
    written_for: Duration,
    /// How much of the present minute has passed.
    minute_age: Duration,
    /// The minutes of each queue, from the first one with any jobs to the present one.
    queues: BTreeMap<String, VecDeque<Minute>>,
}

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct Minute {
    /// The backlog at the last sample.
    waiting: u64,
    done: u64,
    failed: u64,
}

#[derive(Clone, Copy, Default)]
struct Totals {
    done: u64,
    failed: u64,
}

impl History {
    pub(super) fn new(now: Instant) -> Self {
        Self { log: Log::default(), updated: now, is_adopted: false, totals: BTreeMap::new() }
    }

    /// Records a sample of all queues, and forgets those that no longer exist.
    pub(super) fn record(
        &mut self,
        now: Instant,
        counts: &BTreeMap<Namespace, JobCounts>,
        activity: &BTreeMap<Namespace, QueueActivity>,
    ) {
        // Another founder may have fetched later from the old leader. Its log must not replace what the new one counts.
        if std::mem::take(&mut self.is_adopted) {
            self.log.written_for = self.log.written_for.saturating_add(MAX_LAG);
        }
        self.log.written_for = self.log.written_for.saturating_add(now - self.updated);
        self.advance(now);

        let mut earlier_queues = std::mem::take(&mut self.log.queues);
        let earlier_totals = std::mem::take(&mut self.totals);
        for (name, activity) in activity {
            let before = earlier_totals.get(name).copied().unwrap_or_default();
            let totals = Totals { done: activity.done, failed: activity.failed };
            self.totals.insert(name.clone(), totals);

            let mut minutes = earlier_queues.remove(name.as_str()).unwrap_or_default();
            let present = minutes.pop_back().unwrap_or_default();
            minutes.push_back(Minute {
                waiting: counts.get(name).map_or(0, |counts| counts.waiting as u64),
                done: present.done.saturating_add(growth(before.done, totals.done)),
                failed: present.failed.saturating_add(growth(before.failed, totals.failed)),
            });

            trim(&mut minutes);
            if !minutes.is_empty() {
                self.log.queues.insert(name.as_str().into(), minutes);
            }
        }
    }

    /// Lets the time pass without a sample. The backlogs are taken to stay as they are.
    pub(super) fn advance(&mut self, now: Instant) {
        let age = self.log.minute_age.saturating_add(now - self.updated);
        self.log.minute_age = Duration::new(age.as_secs() % 60, age.subsec_nanos());
        self.updated = now;

        let new_minutes = (age.as_secs() / 60).min(HISTORY_MINUTES as u64);
        for minutes in self.log.queues.values_mut() {
            let waiting = minutes.back().map_or(0, |minute| minute.waiting);
            for _ in 0..new_minutes {
                minutes.push_back(Minute { waiting, ..Minute::default() });
            }
            trim(minutes);
        }
    }

    /// Adds the last hour to the report of a queue.
    pub(super) fn add_to(&self, report: &mut QueueReport) {
        report.past = self.series(&report.name, |minute| minute.waiting);
        report.past_done = self.series(&report.name, |minute| minute.done);
        report.past_failed = self.series(&report.name, |minute| minute.failed);
    }

    /// Returns one value for each minute, from the first that is not 0.
    fn series(&self, queue: &str, value: fn(&Minute) -> u64) -> Vec<u64> {
        let minutes = self.log.queues.get(queue).into_iter().flatten();
        minutes.map(value).skip_while(|value| *value == 0).collect()
    }
}

#[cfg(feature = "queue")]
impl History {
    pub(super) fn written_for(&self) -> Duration {
        self.log.written_for
    }

    /// Returns the log if it wins against one that was written for this long.
    pub(super) fn log_if_longer(&self, than: Duration) -> Option<Log> {
        (self.log.written_for > than).then(|| self.log.clone())
    }

    /// Takes over the log that another founder has just sent, if that wins.
    pub(super) fn adopt(&mut self, now: Instant, log: Log) {
        if log.written_for > self.log.written_for {
            self.log = log;
            self.is_adopted = true;
            self.updated = now;
        }
    }
}

/// Returns how much a counter has grown. One that has shrunk has restarted at 0.
fn growth(before: u64, total: u64) -> u64 {
    total.checked_sub(before).unwrap_or(total)
}

/// Drops the minutes that are over an hour old, and the empty ones at the start.
fn trim(minutes: &mut VecDeque<Minute>) {
    while minutes.len() > HISTORY_MINUTES || minutes.front() == Some(&Minute::default()) {
        minutes.pop_front();
    }
}

#[cfg(test)]
#[cfg(feature = "queue")]
mod tests {
    use super::*;

    /// Records a total of completed jobs after some more seconds, and returns those of each minute.
    fn sample(history: &mut History, seconds: u64, done: u64) -> Vec<u64> {
        let mut activity = QueueActivity::default();
        activity.done = done;
        let queues = [(Namespace::new("q").unwrap(), activity)].into();

        let now = history.updated + Duration::from_secs(seconds);
        history.record(now, &BTreeMap::new(), &queues);
        history.series("q", |minute| minute.done)
    }

    #[test]
    fn each_job_counts_once_and_for_an_hour() {
        let mut history = History::new(Instant::now());
        assert_eq!(sample(&mut history, 10, 5), [5]);
        assert_eq!(sample(&mut history, 10, 7), [7]);

        // The leader lacks a majority for a while, and is later elected anew.
        history.advance(history.updated + Duration::from_secs(100));
        assert_eq!(sample(&mut history, 10, 8), [7, 0, 1]);
        assert_eq!(sample(&mut history, 10, 2), [7, 0, 3]);

        sample(&mut history, 3600, 2);
        assert!(history.log.queues.is_empty());
    }

    #[test]
    fn a_new_leader_keeps_its_counts_beside_a_founder_that_had_fetched_later() {
        let mut old_leader = History::new(Instant::now());
        let mut new_leader = History::new(old_leader.updated);
        sample(&mut old_leader, 5, 1);
        new_leader.adopt(old_leader.updated, old_leader.log.clone());
        sample(&mut old_leader, 9, 1);

        assert_eq!(sample(&mut new_leader, 1, 3), [4]);
        new_leader.adopt(new_leader.updated, old_leader.log);
        assert_eq!(sample(&mut new_leader, 1, 3), [4]);
    }

    #[test]
    fn a_shorter_log_is_ignored_and_an_absurd_one_does_no_harm() {
        let mut history = History::new(Instant::now());
        sample(&mut history, 10, 5);
        history.adopt(history.updated, Log::default());
        assert_eq!(sample(&mut history, 1, 5), [5]);

        let minute = Minute { waiting: u64::MAX, done: u64::MAX, failed: u64::MAX };
        for minute_age in [Duration::ZERO, Duration::MAX] {
            let queues = [("q".into(), [minute; 1000].into())].into();
            let mut history = History::new(Instant::now());
            history.adopt(history.updated, Log { written_for: Duration::MAX, minute_age, queues });
            assert!(sample(&mut history, 1, 9).len() <= HISTORY_MINUTES);
        }
    }
}
