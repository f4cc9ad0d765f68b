//! The jobs of a queue, on disk.
//!
//! All that happens to jobs is appended to a log of segments: files of some 16 MiB, see [`record`] and [`rotate`].
//! Memory holds where each unfinished job is and what state it is in, see [`index`], but not its content. One thread
//! writes jobs, see [`writer`]; begun attempts and outcomes are written by their callers, without a sync. Old segments
//! are removed, see [`clean`]. A start reads all segments, see [`replay`], and compares them with the
//! [`watermark`]. Pushes leave a [`reserve`] on the disk.
//!
//! - A job is on the disk before a worker can get it.
//! - An attempt is in the file before the worker gets the job, so that it is counted even if the job ends the process.
//! - An outcome is in the file when its call returns, and on the disk a second later at most. After a loss of power in
//!   that second, the job runs again.

mod changes;
mod clean;
mod clock;
mod dir;
mod disk;
mod error;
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

use tokio::time::{Instant, timeout_at};

pub(in crate::queue) use self::disk::{sync_dir, write_file};
use self::{clock::Now, index::Status, log::Attempt, writer::Shared};
pub(crate) use self::{
    error::StoreError,
    types::{Begun, Counts, JobInfo, NewJob, Preview, Pushed, State},
};

/// The largest job, in bytes: its body, schema and unique key.
const LARGEST_JOB: usize = 1 << 30;
/// How long a job waits that could not be read.
const UNREADABLE_FOR: Duration = Duration::from_secs(1);

/// The jobs of a queue in a directory, which is locked until [`close`](Self::close) returns or the store is dropped.
pub(crate) struct Store {
    shared: Arc<Shared>,
}

impl Store {
    /// Opens the queue in a directory, or makes it if there is none. Blocks: it reads all files of the queue, some
    /// 100 MB for a million small jobs.
    pub(crate) fn open(dir: &Path) -> Result<Self, StoreError> {
        let lock = dir::create_and_lock(dir)?;
        let (log, watermark) = dir::load(dir, &lock)?;
        let shared = Arc::new(Shared::new(log, watermark, Some(lock)));
        shared.release_files();
        Ok(Self { shared })
    }

    /// Deletes the directory of a closed queue with all its jobs. A crash leaves the whole queue or none. Blocks. A directory
    /// that does not exist is no error, and one that is damaged is deleted like any other.
    pub(crate) fn delete(dir: &Path) -> Result<(), StoreError> {
        dir::delete(dir)
    }

    /// Removes the files that a crash during a [`delete`](Self::delete) has left in `parent`, the directory of all queues. Blocks.
    pub(crate) fn finish_deletions(parent: &Path) -> Result<(), StoreError> {
        dir::empty_trash(parent).map_err(StoreError::io(parent))
    }

    /// Stores a job. It is on the disk when this returns, and workers can have it.
    ///
    /// If this is cancelled, the job may be stored or not. To push it again with the same id is safe.
    pub(crate) async fn push(&self, job: NewJob) -> Result<Pushed, StoreError> {
        self.submit(job).await
    }

    /// Like [`push`](Self::push), but the job takes its place in the order during this call. It is stored even if the future
    /// is dropped.
    pub(crate) fn submit(
        &self,
        job: NewJob,
    ) -> impl Future<Output = Result<Pushed, StoreError>> + Send + use<> {
        let (len, shared) = (job.len(), self.shared.clone());
        let answer = match len > LARGEST_JOB {
            true => Err(StoreError::TooLarge { len, most: LARGEST_JOB }),
            false => shared.push(job, Now::read()),
        };
        async move { answer?.await.unwrap_or_else(|_| Err(shared.closed())) }
    }

    /// Begins the next attempt of the oldest job that is ready. `None` if there is none. After an error, wait a moment
    /// before the next call.
    pub(crate) fn begin_next(&self) -> Result<Option<Begun>, StoreError> {
        let attempt = {
            let mut log = self.shared.log.lock();
            log.index.promote_due(Instant::now());
            log.begin_next()
        };
        let Some(attempt) = attempt.transpose() else { return Ok(None) };
        self.shared.sync_soon();
        let Attempt { id, number, reader } = attempt?;
        match reader.read() {
            Ok(content) => Ok(Some(Begun::new(id, number, content))),
            Err(error) => {
                self.shared.log.lock().note_damage(&error);
                match error {
                    StoreError::Damaged { .. } => self.fail(id, &error.to_string()),
                    _ => self.retry_after(id, UNREADABLE_FOR, &error.to_string(), false),
                }
                Err(error)
            }
        }
    }

    /// Removes jobs that are done or discarded.
    pub(crate) fn finish(&self, ids: &[u128]) {
        self.shared.log.lock().finish(ids);
        self.shared.sync_soon();
    }

    /// Makes a job ready again after a delay. `reason`: why the last attempt failed; its first 4 KiB are kept. If
    /// `counts` is false, that attempt is not counted.
    pub(crate) fn retry_after(&self, id: u128, delay: Duration, reason: &str, counts: bool) {
        self.shared.log.lock().retry_after(id, delay, reason, counts, Now::read());
        self.shared.sync_soon();
        // The waiting task must learn of the new delay too.
        self.shared.ready.notify_one();
    }

    /// Keeps a job that failed, without another attempt until [`retry_after`](Self::retry_after).
    pub(crate) fn fail(&self, id: u128, reason: &str) {
        self.shared.log.lock().fail(id, reason);
        self.shared.sync_soon();
    }

    /// Reads an unfinished job. `None` if there is none with this id.
    pub(crate) fn read(&self, id: u128) -> Result<Option<Begun>, StoreError> {
        let (attempts, reader) = {
            let mut log = self.shared.log.lock();
            let Some(job) = log.index.get(id).copied() else { return Ok(None) };
            (job.attempts, log.reader(job.place)?)
        };
        Ok(Some(Begun::new(id, attempts, self.after_reading(reader.read())?)))
    }

    /// Reads the first `most` bytes of the body of an unfinished job, and at most a few KiB more. The checksum of a job that is
    /// not read in full is not verified. `None` if there is no job with this id.
    pub(crate) fn preview(&self, id: u128, most: usize) -> Result<Option<Preview>, StoreError> {
        let (key_len, reader) = {
            let mut log = self.shared.log.lock();
            let Some(place) = log.index.get(id).map(|job| job.place) else { return Ok(None) };
            let key = log.index.details(id).and_then(|details| details.unique.as_deref());
            (key.map_or(0, str::len), log.reader(place)?)
        };
        self.after_reading(reader.preview(key_len, most)).map(Some)
    }

    /// The state of an unfinished job. `None` if there is none with this id, or if its push has not been answered yet.
    pub(crate) fn state(&self, id: u128) -> Option<State> {
        let mut log = self.shared.log.lock();
        self.promote_due(&mut log, Instant::now());
        log.index.get(id)?.status.state()
    }

    /// Up to `most` jobs in a state, in the order of their pushing. `after`: the [`JobInfo::number`] of the last one on
    /// the page before, which may be finished by now.
    pub(crate) fn list(&self, state: State, after: Option<u64>, most: usize) -> Vec<JobInfo> {
        let now = Instant::now();
        let mut log = self.shared.log.lock();
        self.promote_due(&mut log, now);
        let jobs = log.index.after(state.into(), after).take(most);
        jobs.map(|job| JobInfo::new(state, job, log.index.details(job.id()), now)).collect()
    }

    /// Up to `most` failed jobs. Those that failed last come first.
    pub(crate) fn last_failed(&self, most: usize) -> Vec<JobInfo> {
        let (now, log) = (Instant::now(), self.shared.log.lock());
        let jobs = log.index.last_failed().take(most);
        jobs.map(|(job, details)| JobInfo::new(State::Failed, job, Some(details), now)).collect()
    }

    pub(crate) fn counts(&self) -> Counts {
        let mut log = self.shared.log.lock();
        self.promote_due(&mut log, Instant::now());
        let count = |status| log.index.count(status);
        Counts {
            waiting: count(Status::Waiting),
            delayed: count(Status::Delayed),
            running: count(Status::Running),
            failed: count(Status::Failed),
        }
    }

    /// What is wrong with the files of this open store: a failed sync, or the first damage that was found. Both last until it
    /// is closed.
    pub(crate) fn fault(&self) -> Option<StoreError> {
        let log = self.shared.log.lock();
        let failure =
            log.failure.as_ref().filter(|error| !matches!(error, StoreError::Closed { .. }));
        failure.or(log.damage.as_ref()).cloned()
    }

    /// When the next delay is over. [`changed`](Self::changed) resolves then.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        let mut log = self.shared.log.lock();
        self.promote_due(&mut log, Instant::now());
        log.index.next_due()
    }

    /// Waits until a job has become ready since the last call, or may have. Cancel-safe. For one task at a time.
    pub(crate) async fn changed(&self) {
        loop {
            let ready = self.shared.ready.notified();
            match self.next_due() {
                None => return ready.await,
                Some(due) => {
                    if timeout_at(due, ready).await.is_ok() {
                        return;
                    }
                }
            }
        }
    }

    /// The jobs that ran when the last process ended, and had no outcome since. [`begin_next`](Self::begin_next) does
    /// not give them out before [`retry_after`](Self::retry_after).
    pub(crate) fn interrupted(&self) -> Vec<u128> {
        self.shared.log.lock().index.interrupted()
    }

    /// Writes and syncs all that it was given, then unlocks the directory. Later pushes fail, and later outcomes are
    /// lost: such jobs are [`interrupted`](Self::interrupted) at the next start.
    pub(crate) async fn close(&self) {
        self.shared.close();
        let mut has_ended = self.shared.has_ended.subscribe();
        // The sender is in `self`, so this cannot fail.
        let _ = has_ended.wait_for(|ended| *ended).await;
    }

    /// Notes damage, and sees to it that the file which was read is closed again.
    fn after_reading<T>(&self, read: Result<T, StoreError>) -> Result<T, StoreError> {
        self.shared.release_files_soon();
        read.inspect_err(|error| self.shared.log.lock().note_damage(error))
    }

    /// Lets jobs wait whose delay is over.
    fn promote_due(&self, log: &mut log::Log, now: Instant) {
        if log.index.promote_due(now) {
            self.shared.ready.notify_one();
        }
    }
}

impl Drop for Store {
    /// Waits until the thread has synced, so that the directory can be opened again.
    fn drop(&mut self) {
        self.shared.close();
        self.shared.wait_until_closed();
    }
}
