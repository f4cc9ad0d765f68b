//! What the leader tells the overview and the metrics about each queue.

use std::{cmp::Reverse, collections::BTreeMap, io, time::Duration};

use dchan_core::QueueLeaderMetrics;
use dchan_report::{
    SingletonRow,
    internal::{QueueReport, SeenQueue, ShortageReport},
};
use tokio::time::Instant;
use tracing::warn;

use super::{Leader, agenda::Agenda, dispatch::running_rows, lending::Lending, queries::describe};
use crate::{
    JobState, Priority,
    base::content::{self, PART_LEN},
    entry::{JobNumber, Millis},
    info::{
        excerpt::{excerpt, padded},
        listed::{Listed, MAX_SCANNED_JOBS, MAX_SHOWN_RUNNING},
    },
    state::{Phase, QueueNumber, State, group_time},
    targets,
};

/// How often a leader that commits entries looks whether to warn of the memory or the disks.
const SHORTAGE_CHECK_PERIOD: Duration = Duration::from_secs(1);

impl Leader {
    /// Returns whether a majority follows this leader. Otherwise another one may report the queues already.
    pub(crate) fn has_majority(&self) -> bool {
        self.term.has_lease()
    }

    /// Returns why pushes are refused, if the disks are too full.
    pub(crate) fn lack_of_room(&self) -> Option<String> {
        self.term.lack_of_room()
    }

    pub(crate) fn memory_shortage(&self) -> Option<ShortageReport> {
        let resources = self.resources();
        self.group.read(|state| resources.memory(state)?.shortage())
    }

    pub(crate) fn disk_shortage(&self) -> Option<ShortageReport> {
        let resources = self.resources();
        self.group.read(|state| resources.disk(state)?.shortage())
    }

    /// Logs that the memory or the disks get short, at most once a minute.
    pub(super) fn warn_of_shortages(&self, state: &State) {
        let mut checked_at = self.shortages_checked_at.lock();
        if checked_at.elapsed() < SHORTAGE_CHECK_PERIOD {
            return;
        }
        *checked_at = Instant::now();

        let resources = self.resources();
        let capacities = resources.memory(state).into_iter().chain(resources.disk(state));
        for ShortageReport { is_refusing, usage, remedy, .. } in
            capacities.filter_map(|it| it.shortage())
        {
            let line = match is_refusing {
                true => "the founders refuse pushes for lack of room",
                false => "the founders are getting short of room",
            };
            if self.shortage_log.pass(line).is_some() {
                warn!(target: targets::REPLICATED, "{line}: {usage}. {remedy}");
            }
        }
    }

    pub(crate) fn singletons(&self) -> Vec<SingletonRow> {
        self.group.read(|state| {
            state
                .singletons()
                .holders
                .iter()
                .map(|(name, holder)| SingletonRow::new(name, &holder.node, holder.token))
                .collect()
        })
    }

    pub(crate) fn queue_names(&self) -> Vec<String> {
        self.group.read(|state| {
            let queues = state.queues_after(None).filter_map(|number| state.queue(number));
            queues.map(|queue| queue.name.as_str().into()).collect()
        })
    }

    /// Returns the metrics of all queues, without those of the copies.
    pub(crate) fn metrics(&self) -> QueueLeaderMetrics {
        let mut metrics = QueueLeaderMetrics::default();
        let now = group_time(self.group.now());
        metrics.full = self.lack_of_room().is_some();
        let resources = self.resources();
        self.with(|agenda, state| {
            let disk = resources.disk(state);
            metrics.full |= disk.as_ref().is_some_and(|disk| disk.is_refusing());
            metrics.disk = state.total_usage().disk;
            metrics.disk_capacity = disk.map(|disk| disk.size);
            metrics.memory = state.total_usage().memory;
            metrics.memory_capacity = resources.memory(state).map(|memory| memory.size);

            for number in state.queues_after(None) {
                let Some(queue) = state.queue(number) else {
                    continue;
                };
                let lending = agenda.queues.entry(number).or_default();
                let mut activity = lending.activity.clone();
                activity.paused = queue.is_paused;
                activity.memory = state.usage(number).memory;
                activity.disk = state.usage(number).disk;
                activity.at_most = state.bound(number);
                activity.oldest_by_priority =
                    Priority::ALL.map(|it| lending.backlog(state, number, it, now).oldest);
                activity.oldest_waiting =
                    activity.oldest_by_priority.into_iter().max().unwrap_or_default();
                activity.held_back =
                    lending.held_back(state, number, self.group.now()).map_or(0, |it| it.jobs);
                metrics.queues.insert(queue.name.clone(), lending.counts(state, number));
                metrics.queue_activity.insert(queue.name.clone(), activity);
            }
        });
        metrics
    }

    /// Returns the report of each queue for the overview. Without `details`, it only has counts. With them, it blocks.
    pub(crate) fn see(&self, details: bool) -> Vec<SeenQueue> {
        // The locks are taken for one queue at a time, so that commits go on in between.
        let numbers: Vec<_> = self.group.read(|state| state.queues_after(None).collect());
        let see = |number| {
            let mut seen = self.with(|agenda, state| counts(agenda, state, number))?;
            if details {
                self.add_details(number, &mut seen.report);
            }
            Some(seen)
        };
        numbers.into_iter().filter_map(see).collect()
    }

    /// Returns the start of a job as text, or `None` if the job is gone. Blocks.
    pub(super) fn excerpt(&self, job: JobNumber) -> io::Result<Option<String>> {
        let blobs =
            self.group.read(|state| Some(Vec::from_iter(state.jobs().get(job)?.blobs(job))));
        let Some(mut content) = self.group.read_blob(job)? else {
            return Ok(None);
        };
        let Some(blobs) = blobs else {
            return Ok(None);
        };
        if let [first, _, ..] = blobs[..] {
            let Some(start) = self.group.read_blob(first)? else {
                return Ok(None);
            };
            content = padded(&start, (blobs.len() - 1) * PART_LEN + content.len());
        }
        Ok(content::decode(&content).map(|(_, message)| excerpt(&message)))
    }

    fn add_details(&self, queue: QueueNumber, report: &mut QueueReport) {
        let now = group_time(self.group.now());
        let found = self.with(|agenda, state| {
            report.dispatch = self.describe_dispatch(agenda, state, queue)?;
            let lending = agenda.queues.get_mut(&queue)?;
            report.unreadable = lending.setbacks.unreadable();
            Some((list(lending, state, queue, now), std::mem::take(&mut lending.texts)))
        });
        let Some((listed, mut before)) = found else {
            return;
        };
        let mut texts = BTreeMap::new();
        let running = listed.running.clone();
        listed.add_to(report, |job| {
            let text = before.remove(&job.number).unwrap_or_else(|| {
                self.excerpt(job.number)
                    .map_or_else(|error| error.to_string(), Option::unwrap_or_default)
            });
            texts.insert(job.number, text.clone());
            text
        });
        report.dispatch.running = running_rows(&running, &texts);
        if let Some(lending) = self.agenda.lock().queues.get_mut(&queue) {
            lending.texts = texts;
        }
    }
}

fn counts(agenda: &mut Agenda, state: &State, number: QueueNumber) -> Option<SeenQueue> {
    let queue = state.queue(number)?;
    let lending = agenda.queues.entry(number).or_default();
    let report = QueueReport {
        name: queue.name.as_str().into(),
        counts: lending.counts(state, number),
        is_paused: queue.is_paused,
        is_replicated: true,
        ..QueueReport::default()
    };
    Some(SeenQueue { report, pushed: lending.activity.pushed, done: lending.activity.done })
}

fn list(lending: &Lending, state: &State, queue: QueueNumber, now: Millis) -> Listed {
    let job = |number| Some((number, state.jobs().get(number)?));
    let first = |shown, most| {
        let jobs = lending.list(state, queue, &[shown], 0, most).into_iter().filter_map(job);
        Vec::from_iter(jobs.map(|(number, job)| describe(state, number, job, shown, now)))
    };
    let failed = state.jobs().in_phase(queue, Phase::Failed, 0).rev().take(MAX_SCANNED_JOBS);
    let mut failed: Vec<_> = failed.filter_map(job).collect();
    failed.sort_by_key(|(_, job)| Reverse(job.time));
    let failed = failed
        .into_iter()
        .map(|(number, job)| describe(state, number, job, JobState::Failed, now));
    let backlogs = Priority::ALL.map(|priority| lending.backlog(state, queue, priority, now));
    let oldest = backlogs
        .iter()
        .filter(|backlog| backlog.jobs > 0)
        .map(|backlog| backlog.oldest)
        .max();
    Listed {
        oldest,
        running: first(JobState::Running, MAX_SHOWN_RUNNING),
        failed: failed.collect(),
        delayed: first(JobState::Delayed, MAX_SCANNED_JOBS),
    }
}
