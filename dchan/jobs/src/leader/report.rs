//! What the leader tells the overview and the metrics about the queues, topics and batches.

use std::{collections::BTreeMap, io, time::Duration};

use dchan_core::{JobId, QueueLeaderMetrics};
use dchan_report::{
    BatchRow, SingletonRow, TopicRow,
    internal::{QueueReport, ReasonGroup, SeenQueue, ShortageReport},
};
use tokio::time::Instant;
use tracing::warn;

use super::{
    Leader,
    agenda::Agenda,
    dispatch::running_rows,
    lending::Lending,
    queries::{describe, describe_all},
};
use crate::{
    JobState, Priority, QueueJob,
    base::content::{self, PART_LEN},
    entry::{JobNumber, Millis},
    info::{
        excerpt::{excerpt, padded},
        failures::{FAILURES_PER_PAGE, Failure, FailurePage, FailureVersion},
        listed::{Listed, MAX_SHOWN_RUNNING},
    },
    protocol::MAX_SUBSCRIBERS,
    state::{Batch, Job, Phase, QueueNumber, State, raft_time},
};

/// How often a leader that commits entries checks whether memory or disk space is getting short.
const SHORTAGE_CHECK_PERIOD: Duration = Duration::from_secs(1);
/// How many batches a report lists of each kind: active, idle and restored.
const MAX_SHOWN_BATCHES: usize = 20;

impl Leader {
    /// Returns whether a majority follows this leader. Otherwise another leader may report the queues already.
    pub(crate) fn has_majority(&self) -> bool {
        self.term.has_majority()
    }

    /// Returns why pushes are refused, if the disks are too full.
    pub(crate) fn lack_of_room(&self) -> Option<String> {
        self.term.lack_of_room()
    }

    pub(crate) fn memory_shortage(&self) -> Option<ShortageReport> {
        let resources = self.resources();
        self.raft.read(|state| resources.memory(state)?.shortage())
    }

    pub(crate) fn disk_shortage(&self) -> Option<ShortageReport> {
        let resources = self.resources();
        self.raft.read(|state| resources.disk(state)?.shortage())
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
        for shortage in capacities.filter_map(|capacity| capacity.shortage()) {
            let line = if shortage.is_refusing {
                "the founders refuse pushes for lack of room"
            } else {
                "the founders are getting short of room"
            };
            if self.shortage_log.pass(line).is_some() {
                warn!("{line}: {}. {}", shortage.usage, shortage.advice(None));
            }
        }
    }

    pub(crate) fn singletons(&self) -> Vec<SingletonRow> {
        self.raft.read(|state| {
            state
                .singletons()
                .holders
                .iter()
                .map(|(name, holder)| SingletonRow::new(name, &holder.node, holder.token))
                .collect()
        })
    }

    pub(crate) fn topic_rows(&self) -> Vec<TopicRow> {
        self.agenda.lock().topics.rows()
    }

    /// Returns a topic that refuses its events, and how many subscribers it has too many.
    pub(crate) fn crowded_topic(&self) -> Option<(String, usize)> {
        self.with(|agenda, state| {
            let topic = agenda.topics.crowded.as_ref()?.as_str();
            let subscribers = state.subscriptions().subscribers(topic).len();
            (subscribers > MAX_SUBSCRIBERS).then(|| (topic.into(), subscribers - MAX_SUBSCRIBERS))
        })
    }

    /// Describes the oldest batches that have not ended. Each kind has its own limit, so that none hides another.
    pub(crate) fn batch_rows(&self) -> Vec<BatchRow> {
        let now = raft_time(self.raft.now());
        self.raft.read(|state| {
            let mut rows = Vec::new();
            for (id, batch) in state.batches().active().take(MAX_SHOWN_BATCHES) {
                rows.push(batch_row(state, id, batch));
            }

            for (id, batch) in state.batches().idle().take(MAX_SHOWN_BATCHES) {
                let mut row = batch_row(state, id, batch);
                row.idle = Some(idle_time(batch, now).as_secs_f64());
                row.abandoned = batch.is_abandoned(now);
                rows.push(row);
            }

            for (id, batch) in state.batches().restored().take(MAX_SHOWN_BATCHES) {
                let mut row = batch_row(state, id, batch);
                row.restored = true;
                rows.push(row);
            }
            rows
        })
    }

    /// Returns the number of batches that have not ended.
    pub(crate) fn batch_count(&self) -> usize {
        self.raft.read(|state| state.batches().unfinished())
    }

    pub(crate) fn queue_names(&self) -> Vec<String> {
        self.raft.read(|state| {
            let queues = state.queues_after(None).filter_map(|number| state.queue(number));
            queues.map(|queue| queue.name.as_str().into()).collect()
        })
    }

    /// Returns the metrics of all queues, without those of the founders' replicas.
    pub(crate) fn metrics(&self) -> QueueLeaderMetrics {
        let mut metrics = QueueLeaderMetrics::default();
        let now = raft_time(self.raft.now());
        metrics.full = self.lack_of_room().is_some();
        let resources = self.resources();

        self.with(|agenda, state| {
            let disk = resources.disk(state);
            metrics.full |= disk.as_ref().is_some_and(|disk| disk.is_refusing());
            metrics.disk = state.total_usage().disk;
            metrics.disk_capacity = disk.map(|disk| disk.size);
            metrics.memory = resources.used_memory(state);
            metrics.memory_capacity = resources.memory(state).map(|memory| memory.size);

            for topic in agenda.topics.rows() {
                metrics.publishes.insert(topic.name.clone(), topic.published);
                metrics.unrouted_publishes.insert(topic.name, topic.unrouted);
            }

            metrics.unfinished_batches = state.batches().unfinished();
            metrics.ended_batches = state.batches().len() - metrics.unfinished_batches;
            if let Some((_, oldest)) = state.batches().idle().next() {
                metrics.oldest_idle_batch = idle_time(oldest, now);
            }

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
                activity.oldest_by_priority = Priority::ALL
                    .map(|priority| lending.backlog(state, number, priority, now).oldest);
                activity.oldest_waiting =
                    activity.oldest_by_priority.into_iter().max().unwrap_or_default();
                let held_back = lending.held_back(state, number, self.raft.now());
                activity.held_back = held_back.map_or(0, |held_back| held_back.jobs);
                for (_, subscription) in state.subscriptions().of(number) {
                    activity.subscriptions += 1;
                    activity.missed_events += subscription.missed;
                }

                metrics.queues.insert(queue.name.clone(), lending.counts(state, number));
                metrics.queue_activity.insert(queue.name.clone(), activity);
            }
        });
        metrics
    }

    /// Returns the report of each queue for the overview. Without `details`, a report only has counts. With them, this reads
    /// jobs from the disk, and blocks.
    pub(crate) fn see(&self, details: bool) -> Vec<SeenQueue> {
        // The locks are taken for one queue at a time, so that commits go on in between.
        let numbers: Vec<_> = self.raft.read(|state| state.queues_after(None).collect());
        let mut queues = Vec::new();
        for number in numbers {
            let Some(mut seen) = self.with(|agenda, state| counts(agenda, state, number)) else {
                continue;
            };
            if details {
                self.add_details(number, &mut seen.report);
            }
            queues.push(seen);
        }
        queues
    }

    /// Returns the start of a job as text, or `None` if the job is gone. Blocks.
    pub(super) fn excerpt(&self, job: JobNumber) -> io::Result<Option<String>> {
        let blobs = self.raft.read(|state| {
            let stored = state.jobs().get(job)?;
            Some(Vec::from_iter(stored.blobs(job)))
        });
        let Some(mut content) = self.raft.read_blob(job)? else {
            return Ok(None);
        };
        let Some(blobs) = blobs else {
            return Ok(None);
        };

        // The blob with the number of a large job is its last part, and tells its length. Only the first part is read besides.
        if let [first, _, ..] = blobs[..] {
            let Some(start) = self.raft.read_blob(first)? else {
                return Ok(None);
            };
            content = padded(&start, (blobs.len() - 1) * PART_LEN + content.len());
        }

        Ok(content::decode(&content).map(|(_, message)| excerpt(&message)))
    }

    /// Adds the dispatch and the listed jobs to the report of a queue. Blocks.
    fn add_details(&self, queue: QueueNumber, report: &mut QueueReport) {
        let now = raft_time(self.raft.now());
        let failed = self.failed_by_reason(queue, report, now).unwrap_or_default();
        self.add_retried(queue, report);
        let found = self.with(|agenda, state| {
            report.dispatch = self.describe_dispatch(agenda, state, queue)?;
            let lending = agenda.queues.get_mut(&queue)?;

            // Such a job may since have expired, been replaced, or failed without reaching a worker.
            lending.redeliveries.retain_unreadable(|id| {
                state.jobs().by_id(queue, id).is_some_and(|(_, job)| job.phase != Phase::Failed)
            });
            report.unreadable = lending.redeliveries.unreadable();
            report.shortest_runtime = self.shortest_runtime(lending).map(|time| time.as_secs_f64());

            let blocking = state.subscriptions().of(queue).find(|(_, it)| !it.may_miss);
            report.blocking_pattern = blocking.map(|(pattern, _)| pattern.into());

            let listed = list(lending, state, queue, failed, now);
            let cached = std::mem::take(&mut lending.texts);
            Some((listed, cached))
        });
        let Some((listed, mut cached)) = found else {
            return;
        };

        // The excerpts are read outside the locks, and only for the jobs that were not in the last report.
        let mut texts = BTreeMap::new();
        let running = listed.running.clone();
        listed.add_to(report, |job| {
            let text = match cached.remove(&job.number) {
                Some(text) => text,
                None => match self.excerpt(job.number) {
                    Ok(text) => text.unwrap_or_default(),
                    Err(error) => error.to_string(),
                },
            };
            texts.insert(job.number, text.clone());
            text
        });
        report.dispatch.running = running_rows(&running, &texts);

        if let Some(lending) = self.agenda.lock().queues.get_mut(&queue) {
            lending.texts = texts;
        }
    }

    /// Returns the time for which all running jobs of a queue have been running, if it has any.
    fn shortest_runtime(&self, lending: &Lending) -> Option<Duration> {
        let now = self.raft.now();
        let runtimes = lending.loans.running().map(|job| match lending.loans.running_since(job) {
            Some(since) => now.saturating_sub(since),
            None if lending.loans.is_sought(job) => self.began.elapsed(),
            // The job has just ended.
            None => Duration::ZERO,
        });
        runtimes.min()
    }

    /// Adds the most frequent reason for which jobs wait for a retry. Blocks.
    fn add_retried(&self, queue: QueueNumber, report: &mut QueueReport) {
        let cache = self
            .agenda
            .lock()
            .queues
            .get(&queue)
            .map(|lending| lending.retry_reasons.clone());
        let Some(cache) = cache else {
            return;
        };

        // A crash loop explains the jobs that it has lost, which must not hide those with another reason.
        let has_crash_loop = report.crash_loop.is_some();
        let now = raft_time(self.raft.now());
        let raft = self.raft.clone();
        cache.add_retried(report, move |first| {
            raft.read(|state| {
                failure_page(state, queue, Phase::Delayed, first, |number, job| {
                    state.is_retrying(number, job, now) && !(has_crash_loop && job.was_lost())
                })
            })
        });
    }

    /// Returns the failed jobs of a queue by their reasons, or `None` if it has none. Blocks.
    fn failed_by_reason(
        &self,
        queue: QueueNumber,
        report: &mut QueueReport,
        now: Millis,
    ) -> Option<Vec<ReasonGroup<QueueJob>>> {
        if report.counts.failed == 0 {
            return None;
        }

        let (cache, version) = self.with(|agenda, state| {
            let lending = agenda.queues.get(&queue)?;
            let version = FailureVersion {
                jobs: state.jobs().count(queue, Phase::Failed),
                failures: lending.activity.failed,
                last: state.jobs().in_phase(queue, Phase::Failed, 0).next_back(),
            };
            Some((lending.reasons.clone(), version))
        })?;

        let raft = self.raft.clone();
        Some(cache.rows(
            report,
            version,
            move |first| {
                raft.read(|state| failure_page(state, queue, Phase::Failed, first, |_, _| true))
            },
            |failure| self.raft.read(|state| describe_failure(state, failure, now)),
        ))
    }
}

/// Returns a page of the jobs in a phase. Those for which `shows_reason` does not hold get an empty reason.
fn failure_page(
    state: &State,
    queue: QueueNumber,
    phase: Phase,
    first: JobNumber,
    shows_reason: impl Fn(JobNumber, &Job) -> bool,
) -> FailurePage {
    let mut page = Vec::new();
    for number in state.jobs().in_phase(queue, phase, first).take(FAILURES_PER_PAGE) {
        if let Some(job) = state.jobs().get(number) {
            let reason = job.reason().filter(|_| shows_reason(number, job));
            page.push((Failure { at: job.time, number }, reason.unwrap_or_default().into()));
        }
    }
    page
}

/// Describes a failed job, unless it has been retried or removed since this failure.
fn describe_failure(state: &State, failure: Failure, now: Millis) -> Option<QueueJob> {
    let job = state.jobs().get(failure.number)?;
    if job.phase != Phase::Failed || job.time != failure.at {
        return None;
    }
    Some(describe(state, failure.number, job, JobState::Failed, now))
}

/// Returns the report of a queue without details, or `None` if the queue is deleted.
fn counts(agenda: &mut Agenda, state: &State, number: QueueNumber) -> Option<SeenQueue> {
    let queue = state.queue(number)?;
    let lending = agenda.queues.entry(number).or_default();
    let runs = &lending.activity.runs;
    let mean_runtime = (runs.count() > 0).then(|| runs.sum().as_secs_f64() / runs.count() as f64);

    let report = QueueReport {
        name: queue.name.as_str().into(),
        counts: lending.counts(state, number),
        is_paused: queue.is_paused,
        mean_runtime,
        sought: lending.count_sought(state),
        crash_loop: lending.crashes.review(state),
        ..QueueReport::default()
    };
    Some(SeenQueue { report, pushed: lending.activity.pushed, done: lending.activity.done })
}

/// Lists the jobs of a queue that its report describes.
fn list(
    lending: &Lending,
    state: &State,
    queue: QueueNumber,
    failed: Vec<ReasonGroup<QueueJob>>,
    now: Millis,
) -> Listed {
    let backlogs = Priority::ALL.map(|priority| lending.backlog(state, queue, priority, now));
    let oldest = backlogs
        .iter()
        .filter(|backlog| backlog.jobs > 0)
        .map(|backlog| backlog.oldest)
        .max();

    let claimed = |phase| {
        let jobs = state.jobs().in_phase(queue, phase, 0);
        jobs.filter(|job| !lending.loans.is_unclaimed(*job))
    };
    let running = lending.list_among(state, claimed, &[JobState::Running], MAX_SHOWN_RUNNING);

    Listed { oldest, running: describe_all(state, running, JobState::Running, now), failed }
}

fn batch_row(state: &State, id: JobId, batch: &Batch) -> BatchRow {
    let counts = batch.counts();

    let mut row = BatchRow::default();
    row.id = id.to_string();
    row.queue = state.queue(batch.home).map_or("", |queue| queue.name.as_str()).into();
    row.total = counts.total;
    row.done = counts.done;
    row.failed = counts.failed;
    row.removed = counts.removed;
    row.closed = counts.is_closed;
    row
}

/// Returns for how long an idle batch has had no unfinished members.
fn idle_time(batch: &Batch, now: Millis) -> Duration {
    Duration::from_millis(now.saturating_sub(batch.since))
}
