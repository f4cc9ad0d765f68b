//! The storage engine of a queue: a segmented write-ahead log with group commit and compaction.
//!
//! Every change to a job is appended as a [`record`] to the log, which consists of segment files of
//! about 16 MiB (see [`rotate`]). An in-memory [`index`] holds the location and state of each
//! unfinished job, but not its content. One [`writer`] thread appends new jobs and fsyncs them in
//! batches. The starts and outcomes of attempts are written by their callers, without an fsync.
//! Compaction ([`clean`]) removes old segments. Opening a store [replays](replay) all segments, and
//! checks them against the [`watermark`]. Pushes leave a [`reserve`] of disk space free.
//!
//! - A job is fsynced before a worker can get it.
//! - An attempt is written before the worker gets the job, so it is counted even if the job crashes
//!   the process.
//! - An outcome is written before its call returns, and is fsynced within a second. After a power
//!   failure in that second, the job runs again.
//!
//! Methods that change a job or read its content block, and so does [`Store::has_room`]. Async code
//! calls them through [`Store::read_off_runtime`] and [`Store::write_off_runtime`]. Counts, lists and
//! states come from the [`catalog`], which waits for no disk.

mod catalog;
mod changes;
mod clean;
mod clock;
mod dir;
mod disk;
mod error;
mod hold;
mod index;
mod log;
mod numbers;
mod push;
mod reader;
mod record;
mod replay;
mod reserve;
mod rotate;
pub mod salvage;
mod scan;
mod segments;
mod tail;
#[cfg(test)]
mod tests;
mod types;
mod watermark;
mod writer;

use std::{path::Path, sync::Arc, time::Duration};

use dchan_core::{LogLimit, QueueActivity, internal::suspend};
use dchan_jobs::internal::{FAILURES_PER_PAGE, Failure, FailurePage, FailureVersion};
use tokio::time::{Instant, timeout};

use self::{catalog::Catalog, clock::Now, index::Status, log::Attempt, writer::Shared};
pub(crate) use self::{
    disk::{sync_dir, write_file},
    error::StoreError,
    types::{Begun, Counts, Insertion, JobInfo, NewJob, Preview, State},
};
use crate::offload::Offload;

/// The maximum size of a job in bytes, including its schema and unique key.
const MAX_JOB_LEN: usize = 1 << 30;
/// How long a job is delayed after an I/O error while reading it.
const READ_ERROR_DELAY: Duration = Duration::from_secs(1);

/// The write-ahead log of one queue. Its directory is locked until [`close`](Self::close) returns
/// or the store is dropped.
pub struct Store {
    shared: Arc<Shared>,
    offload: Offload,
}

impl Store {
    /// Opens or creates the store in a directory. Blocks while it reads all segments, which take
    /// about 100 MB for a million small jobs.
    pub(crate) fn open(dir: &Path) -> Result<Self, StoreError> {
        let lock = dir::create_and_lock(dir)?;
        let (log, watermark) = dir::load(dir, &lock)?;
        let shared = Arc::new(Shared::new(log, watermark, Some(lock)));
        shared.release_files();
        Ok(Self { shared, offload: Offload::default() })
    }

    /// Atomically deletes the directory of a closed store with all its jobs, even if it is damaged.
    /// A missing directory is not an error. Blocks.
    pub(crate) fn delete(dir: &Path) -> Result<(), StoreError> {
        dir::delete(dir)
    }

    /// Removes the files that a crash during [`delete`](Self::delete) has left in `parent`, the
    /// directory of all queues. Blocks.
    pub(crate) fn finish_deletions(parent: &Path) -> Result<(), StoreError> {
        dir::empty_trash(parent).map_err(StoreError::io(parent))
    }

    /// Stores a job. When this returns, the job is fsynced and available to workers.
    ///
    /// If the future is dropped, the job may or may not be stored. It is safe to push it again with
    /// the same id.
    pub(crate) async fn push(&self, job: NewJob) -> Result<Insertion, StoreError> {
        self.submit(job).await
    }

    /// Like [`push`](Self::push), but the job's position in the order is fixed during this call.
    /// The job is stored even if the future is dropped.
    pub(crate) fn submit(
        &self,
        job: NewJob,
    ) -> impl Future<Output = Result<Insertion, StoreError>> + Send + use<> {
        let (len, shared) = (job.len(), self.shared.clone());
        let answer = match len > MAX_JOB_LEN {
            true => Err(StoreError::TooLarge { len, most: MAX_JOB_LEN }),
            false => shared.push(job, Now::read()),
        };
        async move { answer?.await.unwrap_or_else(|_| Err(shared.closed())) }
    }

    /// Runs work that reads jobs on a thread that may block. See [`Offload`].
    pub(crate) async fn read_off_runtime<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let this = self.clone();
        self.offload.read(move || work(&this)).await
    }

    /// Runs work that changes jobs on a thread that may block. See [`Offload`].
    pub(crate) async fn write_off_runtime<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let this = self.clone();
        self.offload.write(move || work(&this)).await
    }

    /// Starts the next attempt of the oldest ready job. Returns `None` if no job is ready. After an
    /// error, wait briefly before the next call.
    pub fn begin_next(&self) -> Result<Option<Begun>, StoreError> {
        let attempt = {
            let mut log = self.shared.log.lock();
            let now = Now::read();
            log.catalog.lock().index.promote_due(now.instant);
            log.begin_next(now)
        };
        let Some(attempt) = attempt.transpose() else {
            return Ok(None);
        };
        self.shared.sync_soon();
        let Attempt { id, number, reader } = attempt?;
        match reader.read() {
            Ok(content) => Ok(Some(Begun::new(id, number, content))),
            Err(error) => {
                self.shared.log.lock().note_damage(&error);
                match error {
                    StoreError::Damaged { .. } => self.fail(id, &error.to_string()),
                    _ => self.retry_after(id, READ_ERROR_DELAY, &error.to_string(), false),
                }
                Err(error)
            }
        }
    }

    /// Removes jobs that are done or discarded.
    pub fn finish(&self, ids: &[u128]) {
        self.shared.log.lock().finish(ids);
        self.shared.sync_soon();
    }

    /// Makes a job ready again after a delay. `reason` is why the last attempt failed, and is
    /// truncated to 4 KiB. If `counts` is false, that attempt is not counted.
    pub(crate) fn retry_after(&self, id: u128, delay: Duration, reason: &str, counts: bool) {
        self.shared.log.lock().retry_after(id, delay, reason, counts, Now::read());
        self.shared.sync_soon();
        // The task in `changed` must wake up to see the new delay.
        self.shared.ready.notify_one();
    }

    /// Marks a job as failed. It gets no further attempt until [`retry_after`](Self::retry_after)
    /// is called.
    pub fn fail(&self, id: u128, reason: &str) {
        self.shared.log.lock().fail(id, reason);
        self.shared.sync_soon();
    }

    /// Reads an unfinished job. Returns `None` if there is no job with this id.
    pub(crate) fn read(&self, id: u128) -> Result<Option<Begun>, StoreError> {
        let (attempts, reader) = {
            let mut log = self.shared.log.lock();
            let Some(job) = log.job(id) else {
                return Ok(None);
            };
            (job.attempts, log.reader(job.location)?)
        };
        Ok(Some(Begun::new(id, attempts, self.after_reading(reader.read())?)))
    }

    /// Reads the first `most` bytes of an unfinished job's body, with at most a few KiB of extra
    /// I/O. The checksum is only verified if the whole record is read. Returns `None` if there is
    /// no job with this id.
    pub(crate) fn preview(&self, id: u128, most: usize) -> Result<Option<Preview>, StoreError> {
        let (key_len, reader) = {
            let mut log = self.shared.log.lock();
            let Some((job, details)) = log.job_with_details(id) else {
                return Ok(None);
            };
            (details.unique.as_deref().map_or(0, str::len), log.reader(job.location)?)
        };
        self.after_reading(reader.preview(key_len, most)).map(Some)
    }

    /// Returns the state of an unfinished job, or `None` if there is no such job or it is not
    /// fsynced yet.
    pub(crate) fn state(&self, id: u128) -> Option<State> {
        let mut catalog = self.shared.catalog.lock();
        self.promote_due(&mut catalog, suspend::now());
        catalog.index.get(id)?.status.state()
    }

    /// Lists up to `most` jobs in a state, in push order. `after` is the [`JobInfo::number`] of the
    /// last job on the previous page, which may have finished since.
    pub(crate) fn list(&self, state: State, after: Option<u64>, most: usize) -> Vec<JobInfo> {
        let now = suspend::now();
        let mut catalog = self.shared.catalog.lock();
        self.promote_due(&mut catalog, now);
        let jobs = catalog.index.after(state.into(), after).take(most);
        jobs.map(|job| JobInfo::new(state, job, catalog.index.details(job.id()), now))
            .collect()
    }

    /// Like [`list`](Self::list), for the jobs in all of `states` at one moment.
    pub(crate) fn list_all(
        &self,
        states: &[State],
        after: Option<u64>,
        most: usize,
    ) -> Vec<JobInfo> {
        let (now, mut catalog, mut all) = (suspend::now(), self.shared.catalog.lock(), Vec::new());
        self.promote_due(&mut catalog, now);
        for &state in states {
            let jobs = catalog.index.after(state.into(), after).take(most);
            all.extend(
                jobs.map(|job| JobInfo::new(state, job, catalog.index.details(job.id()), now)),
            );
        }
        all.sort_by_key(|job| job.number);
        all.truncate(most);
        all
    }

    pub(crate) fn failure_version(&self) -> FailureVersion {
        let index = &self.shared.catalog.lock().index;
        FailureVersion {
            jobs: index.count(Status::Failed),
            failures: index.next_failure,
            last: None,
        }
    }

    /// Returns the next failed jobs from the sequence number `first` on.
    pub(crate) fn failure_page(&self, first: u64) -> FailurePage {
        let catalog = self.shared.catalog.lock();
        let jobs = catalog.index.failed_from(first).filter_map(|(job, details)| {
            let failure = Failure { at: details.failure?, number: job.number };
            Some((failure, details.reason.clone().unwrap_or_default()))
        });
        jobs.take(FAILURES_PER_PAGE).collect()
    }

    /// Describes a failed job, unless it has been retried or removed since this failure.
    pub(crate) fn describe_failure(&self, failure: Failure) -> Option<JobInfo> {
        let catalog = self.shared.catalog.lock();
        let (job, details) = catalog.index.failed_from(failure.number).next()?;
        if details.failure != Some(failure.at) {
            return None;
        }
        Some(JobInfo::new(State::Failed, job, Some(details), suspend::now()))
    }

    /// Returns the sequence number of a job's failure, or `None` unless the job is failed.
    pub(crate) fn failed_at(&self, id: u128) -> Option<u64> {
        self.shared.catalog.lock().index.details(id)?.failure
    }

    pub fn counts(&self) -> Counts {
        let mut catalog = self.shared.catalog.lock();
        self.promote_due(&mut catalog, suspend::now());
        let count = |status| catalog.index.count(status);
        Counts {
            waiting: count(Status::Waiting),
            delayed: count(Status::Delayed),
            running: count(Status::Running),
            failed: count(Status::Failed),
        }
    }

    /// Returns the metrics that the store itself has: how long jobs wait, and how many have failed.
    pub(crate) fn activity(&self) -> QueueActivity {
        let (now, mut catalog) = (Now::read(), self.shared.catalog.lock());
        self.promote_due(&mut catalog, now.instant);
        let mut activity = QueueActivity::default();
        activity.oldest_waiting =
            catalog.index.waiting_since().map_or(Duration::ZERO, |at| now.since(at));
        activity.waits = catalog.statistics.waits.clone();
        activity.failed = catalog.statistics.failed;
        activity
    }

    /// Returns the longest wait of a job that is ready.
    pub(crate) fn longest_wait(&self) -> Option<Duration> {
        let (now, mut catalog) = (Now::read(), self.shared.catalog.lock());
        self.promote_due(&mut catalog, now.instant);
        catalog.index.waiting_since().map(|at| now.since(at))
    }

    /// Returns the rate limit for log lines about the files of this store.
    pub(crate) fn log_limit(&self) -> &LogLimit {
        &self.shared.log_limit
    }

    /// Returns whether the disk is known to have room for a job of `len` bytes.
    pub(crate) fn has_room(&self, len: usize) -> bool {
        self.shared.reserve.is_known_to_admit(len)
    }

    /// Returns the fault of this open store: a failed fsync, or the first corruption that was
    /// found. A fault lasts until the store is closed.
    pub(crate) fn fault(&self) -> Option<StoreError> {
        let catalog = self.shared.catalog.lock();
        let failure = catalog
            .failure
            .as_ref()
            .filter(|error| !matches!(error, StoreError::Closed { .. }));
        failure.or(catalog.damage.as_ref()).cloned()
    }

    /// Returns when the next delay ends. [`changed`](Self::changed) resolves at that time.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        let mut catalog = self.shared.catalog.lock();
        self.promote_due(&mut catalog, suspend::now());
        catalog.index.next_due()
    }

    /// Waits until a job may have become ready since the last call. Only one task may wait at a
    /// time. Cancel-safe.
    pub(crate) async fn changed(&self) {
        loop {
            let ready = self.shared.ready.notified();
            match self.next_due() {
                None => return ready.await,
                Some(due) => {
                    let wait = due.saturating_duration_since(suspend::now());
                    if timeout(wait.min(suspend::MAX_SLEEP), ready).await.is_ok() {
                        return;
                    }
                }
            }
        }
    }

    /// Returns the jobs that were running when the previous process ended, and have had no outcome
    /// since. [`begin_next`](Self::begin_next) skips them until [`retry_after`](Self::retry_after)
    /// is called.
    pub(crate) fn interrupted(&self) -> Vec<u128> {
        self.shared.catalog.lock().index.interrupted()
    }

    /// Writes and fsyncs all pending records, and then unlocks the directory. Later pushes fail.
    /// Later outcomes are lost, so their jobs are [`interrupted`](Self::interrupted) at the next
    /// start.
    pub async fn close(&self) {
        self.shared.close();
        let mut has_ended = self.shared.has_ended.subscribe();
        // The sender is in `self`, so this cannot fail.
        let _ = has_ended.wait_for(|ended| *ended).await;
    }

    /// Records any corruption that a read has found, and schedules the file to be closed again.
    fn after_reading<T>(&self, read: Result<T, StoreError>) -> Result<T, StoreError> {
        self.shared.release_files_soon();
        read.inspect_err(|error| self.shared.log.lock().note_damage(error))
    }

    /// Moves jobs whose delay has ended to the waiting state.
    fn promote_due(&self, catalog: &mut Catalog, now: Instant) {
        if catalog.index.promote_due(now) {
            self.shared.ready.notify_one();
        }
    }
}

impl Drop for Store {
    /// Blocks until the writer thread has fsynced, so that the directory can be opened again.
    fn drop(&mut self) {
        self.shared.close();
        self.shared.wait_until_closed();
    }
}
