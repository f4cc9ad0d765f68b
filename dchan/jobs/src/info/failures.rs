//! Counts all failed jobs of a queue by their reasons, in pages, and keeps the result until they change
//! (rule `select-failures`).
//!
//! A first pass samples the reasons, so that rare ones cannot take the room of frequent ones. A second pass counts.

use std::{cmp::Reverse, sync::Arc};

use dchan_core::internal::environment;
use dchan_report::internal::{QueueReport, ReasonCounter, ReasonGroup, group_reasons};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{QueueJob, base::hash::hash_u64};

/// How many failed jobs are read while the queue is locked.
pub(crate) const FAILURES_PER_PAGE: usize = 512;
/// A report waits for the count of up to this many jobs. More are counted in the background.
const MAX_AWAITED_JOBS: usize = 20_000;
/// About how many reasons are sampled.
const SAMPLE_LEN: usize = 4096;
/// How many families of reasons are counted. The sample chooses half of them.
const MAX_COUNTED_FAMILIES: usize = 64;
/// How many of them are shown.
const MAX_SHOWN_FAMILIES: usize = 10;
/// How many rows are long. The others list fewer jobs, because each job is read from the disk.
const MAX_LONG_ROWS: usize = 10;
const JOBS_PER_LONG_ROW: usize = 20;
const JOBS_PER_SHORT_ROW: usize = 3;
/// A count of many delayed jobs is followed by a pause of so many times its length.
const RETRIED_PAUSE_FACTOR: u32 = 10;
/// The age that a report gives until the first count has ended. Observers wait for any count that is too old.
const NEVER_COUNTED: f64 = f64::MAX;

/// Held during a count in the background, so that all queues of a process together take one core at most.
static BACKGROUND_TURN: Mutex<()> = Mutex::new(());

/// The last count of the failed jobs of one queue. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ReasonCache(Arc<Mutex<Cached>>);

#[derive(Default)]
struct Cached {
    last: Option<Arc<Count>>,
    is_counting: bool,
}

struct Count {
    /// Delayed jobs have none, because no counter tells whether they have changed.
    version: Option<FailureVersion>,
    /// The members of a row are its last failures, the newest first.
    rows: Vec<ReasonGroup<Reverse<Failure>>>,
    /// No failure after this one is counted.
    until: u64,
    began: Instant,
    ended: Instant,
}

/// A job that has failed for good. If it is retried and fails again, that is another failure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Failure {
    /// The Raft time at which it has failed.
    pub(crate) at: u64,
    /// The job's number.
    pub(crate) number: u64,
}

/// Up to [`FAILURES_PER_PAGE`] failed jobs with their reasons, in push order.
pub(crate) type FailurePage = Vec<(Failure, Box<str>)>;

/// Changes whenever the failed jobs of a queue do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FailureVersion {
    /// The number of failed jobs.
    pub(crate) jobs: usize,
    /// A counter of the failures so far.
    pub(crate) failures: u64,
    /// The last failed job in push order, because `failures` misses the jobs that are imported as failed.
    pub(crate) last: Option<u64>,
}

impl ReasonCache {
    /// Returns the failed jobs by their reasons, and notes in the `report` how recent that count is. Blocks.
    ///
    /// `read` returns the page from a job's number on. `describe` returns a job unless its failure is over.
    pub(crate) fn rows(
        &self,
        report: &mut QueueReport,
        version: FailureVersion,
        read: impl Fn(u64) -> FailurePage + Send + 'static,
        describe: impl Fn(Failure) -> Option<QueueJob>,
    ) -> Vec<ReasonGroup<QueueJob>> {
        if version.jobs == 0 {
            return Vec::new();
        }

        if self.last().is_none_or(|last| last.version != Some(version)) {
            self.count_again(version.jobs, Some(version), read);
        }

        let Some(count) = self.last() else {
            report.failed_age = NEVER_COUNTED;
            return Vec::new();
        };
        report.failed_until = count.until;
        if count.version != Some(version) {
            report.failed_age = count.began.elapsed().as_secs_f64();
        }

        let mut rows = Vec::new();
        for row in &count.rows {
            let most = if rows.len() < MAX_LONG_ROWS {
                JOBS_PER_LONG_ROW
            } else {
                JOBS_PER_SHORT_ROW
            };
            let jobs = row.members.iter().filter_map(|Reverse(failure)| describe(*failure));
            let members: Vec<_> = jobs.take(most).collect();

            // A row without jobs has been retried or discarded since the count.
            if !members.is_empty() {
                rows.push(ReasonGroup { reason: row.reason.clone(), count: row.count, members });
            }
        }
        rows
    }

    /// Notes in the `report` the most frequent reason among all delayed jobs, for which a queue has a second cache. Blocks.
    ///
    /// `read` returns a page of these jobs. Those that are not to be counted have an empty reason.
    pub(crate) fn add_retried(
        &self,
        report: &mut QueueReport,
        read: impl Fn(u64) -> FailurePage + Send + 'static,
    ) {
        let jobs = report.counts.delayed;
        if jobs == 0 {
            return;
        }

        let before = self.last();
        let is_due = before.as_ref().is_none_or(|last| last.has_paused(RETRIED_PAUSE_FACTOR));
        if is_due || jobs <= MAX_AWAITED_JOBS {
            self.count_again(jobs, None, read);
        }

        let Some(count) = self.last() else {
            report.retried_age = NEVER_COUNTED;
            return;
        };
        // Nobody should wait for a count that is not under way.
        let is_unchanged = before.is_some_and(|before| Arc::ptr_eq(&before, &count));
        if is_due && is_unchanged {
            report.retried_age = count.began.elapsed().as_secs_f64();
        }

        let retried = count.rows.iter().filter(|row| !row.reason.is_empty());
        let largest = retried.min_by_key(|row| Reverse(row.count));
        report.retried = largest.map(|row| (row.reason.clone(), row.count));
    }

    fn last(&self) -> Option<Arc<Count>> {
        self.0.lock().last.clone()
    }

    /// Counts about so many jobs now, or begins to if they are many.
    fn count_again(
        &self,
        jobs: usize,
        version: Option<FailureVersion>,
        read: impl Fn(u64) -> FailurePage + Send + 'static,
    ) {
        let mut cached = self.0.lock();
        if cached.is_counting {
            return;
        }
        if jobs <= MAX_AWAITED_JOBS {
            cached.last = Some(Arc::new(Count::take(jobs, version, &read)));
            return;
        }

        // While jobs keep failing, each count is followed by a pause of its own length.
        if cached.last.as_ref().is_some_and(|last| !last.has_paused(1)) {
            return;
        }

        cached.is_counting = true;
        let cache = Arc::downgrade(&self.0);
        environment::spawn_reading(move || {
            let _turn = BACKGROUND_TURN.lock();
            // An empty page ends the count, which must not keep a closed queue open.
            let count = Count::take(jobs, version, &|first| match cache.upgrade() {
                Some(_) => read(first),
                None => Vec::new(),
            });

            if let Some(cache) = cache.upgrade() {
                *cache.lock() = Cached { last: Some(Arc::new(count)), is_counting: false };
            }
        });
    }
}

impl Count {
    fn take(
        jobs: usize,
        version: Option<FailureVersion>,
        read: &dyn Fn(u64) -> FailurePage,
    ) -> Self {
        let began = Instant::now();

        // Hashed numbers choose the sample, because reasons can alternate with any period.
        let stride = jobs.div_ceil(SAMPLE_LEN) as u64;
        let mut sample = Vec::new();
        let mut until = 0;
        for (failure, reason) in pages(read).flatten() {
            until = until.max(failure.at);
            if hash_u64(failure.number).is_multiple_of(stride) {
                sample.push(reason);
            }
        }

        let mut counter = ReasonCounter::new(MAX_COUNTED_FAMILIES, JOBS_PER_LONG_ROW);
        let frequent = group_reasons(sample.iter().map(|reason| (&**reason, 1, reason)));
        for group in frequent.into_iter().take(MAX_COUNTED_FAMILIES / 2) {
            counter.reserve(group.members[0]);
        }

        for mut page in pages(read) {
            // This pass would see only some of the later failures, but a change up to one of them would find all.
            page.retain(|(failure, _)| failure.at <= until);

            // Most jobs share their reason with others, which is then parsed once for the page.
            page.sort_unstable_by(|(_, a), (_, b)| a.cmp(b));
            for same in page.chunk_by(|(_, a), (_, b)| a == b) {
                let (_, reason) = &same[0];
                counter.add(reason, same.len(), same.iter().map(|(failure, _)| Reverse(*failure)));
            }
        }

        let rows = counter.into_rows(MAX_SHOWN_FAMILIES);
        Self { version, rows, until, began, ended: Instant::now() }
    }

    /// Returns whether so many times its length have passed since the count.
    fn has_paused(&self, factor: u32) -> bool {
        self.ended.elapsed() >= (self.ended - self.began) * factor
    }
}

/// Reads pages until one is not full.
fn pages(read: &dyn Fn(u64) -> FailurePage) -> impl Iterator<Item = FailurePage> {
    std::iter::successors(Some(read(0)), move |page| {
        let (last, _) = page.get(FAILURES_PER_PAGE - 1)?;
        Some(read(last.number + 1))
    })
}
