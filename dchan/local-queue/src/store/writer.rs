//! Group commit: the writer thread takes all pending jobs, appends them with one write, and fsyncs
//! once for the batch.
//!
//! The thread also runs compaction. It starts on demand, and exits when the store has been idle for
//! a while. A simulation has no threads, and runs the same steps in a [`task`].

mod task;

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use dchan_core::{
    LogLimit,
    internal::{environment, files::DirLock},
};
use parking_lot::{Condvar, Mutex};
use tokio::{
    sync::{Notify, oneshot, watch},
    time::Instant,
};
use tracing::{debug, warn};

use self::task::WriterTask;
use super::{
    Insertion, NewJob, StoreError,
    catalog::Catalog,
    clean::{Next, Sizes},
    clock::Now,
    log::Log,
    reserve::Reserve,
    rotate::First,
    segments::file_name,
    watermark::{self, Watermark},
};
use crate::targets;

/// How long outcomes may wait for an fsync.
const MAX_SYNC_DELAY: Duration = Duration::from_secs(1);
/// How long the thread waits for work before it closes the files and ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that the writer thread shares with the users of the store. `inbox` and `log` are never
/// locked at the same time.
pub(super) struct Shared {
    dir: PathBuf,
    /// Held during disk work, so only threads that may block take this.
    pub(super) log: Mutex<Log>,
    pub(super) catalog: Arc<Mutex<Catalog>>,
    pub(super) sizes: Sizes,
    watermark: Mutex<Watermark>,
    pub(super) reserve: Reserve,
    pub(super) log_limit: LogLimit,
    inbox: Mutex<Inbox>,
    /// Wakes the writer thread or, after that has closed the store, the thread that drops the
    /// store.
    woken: Condvar,
    /// Replaces the thread in a simulation.
    task: Option<WriterTask>,
    /// Attempts or outcomes have been written since the last fsync.
    is_unsynced: AtomicBool,
    /// Notified when a job has become ready.
    pub(super) ready: Notify,
    /// Whether the store is closed, and the directory is unlocked.
    pub(super) has_ended: watch::Sender<bool>,
}

#[derive(Default)]
struct Inbox {
    pushes: Vec<Push>,
    /// The callers that wait for an fsync of all that they have written.
    syncs: Vec<oneshot::Sender<Result<(), StoreError>>>,
    /// The number of pushes that the writer thread is waiting for.
    wanted: usize,
    is_closing: bool,
    /// Held until the store is closed. No thread is started without it.
    lock: Option<DirLock>,
    has_thread: bool,
}

impl Inbox {
    /// Returns whether nobody waits for the writer.
    fn is_empty(&self) -> bool {
        self.pushes.is_empty() && self.syncs.is_empty() && !self.is_closing
    }
}

/// The size and duration of the last batch.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Last {
    pushes: usize,
    took: Duration,
}

/// A push that waits for the writer thread.
pub(super) struct Push {
    job: (NewJob, Now),
    reply: oneshot::Sender<Result<Insertion, StoreError>>,
}

impl Shared {
    /// Creates the shared state. Without a `lock`, no thread is started, and the caller must do the
    /// thread's work.
    pub(super) fn new(log: Log, watermark: Watermark, lock: Option<DirLock>) -> Self {
        Self {
            dir: log.dir.clone(),
            catalog: log.catalog.clone(),
            sizes: log.sizes,
            reserve: Reserve::new(log.disk.clone(), log.sizes.reserve),
            log: Mutex::new(log),
            log_limit: LogLimit::default(),
            watermark: Mutex::new(watermark),
            inbox: Mutex::new(Inbox { lock, ..Inbox::default() }),
            woken: Condvar::new(),
            task: environment::current().map(WriterTask::new),
            is_unsynced: AtomicBool::new(false),
            ready: Notify::new(),
            has_ended: watch::Sender::new(false),
        }
    }

    /// Submits a job to the writer thread. The receiver gets the result once the job is fsynced.
    pub(super) fn push(
        self: &Arc<Self>,
        job: NewJob,
        now: Now,
    ) -> Result<oneshot::Receiver<Result<Insertion, StoreError>>, StoreError> {
        let (reply, answer) = oneshot::channel();
        let mut inbox = self.inbox.lock();
        if inbox.is_closing {
            drop(inbox);
            return Err(self.closed());
        }
        self.ensure_thread(&mut inbox)?;
        inbox.pushes.push(Push { job: (job, now), reply });
        if inbox.pushes.len() == inbox.wanted.max(1) {
            self.wake();
        }
        Ok(answer)
    }

    /// Has the writer thread fsync at once. The receiver gets the result.
    pub(super) fn request_sync(
        self: &Arc<Self>,
    ) -> Result<oneshot::Receiver<Result<(), StoreError>>, StoreError> {
        let (reply, answer) = oneshot::channel();
        let mut inbox = self.inbox.lock();
        if !inbox.is_closing {
            self.ensure_thread(&mut inbox)?;
            inbox.syncs.push(reply);
            self.wake();
        }
        Ok(answer)
    }

    /// Returns the error for a push to a closed store.
    pub(super) fn closed(&self) -> StoreError {
        StoreError::Closed { path: self.dir.clone() }
    }

    /// Schedules an fsync, either with the next batch of jobs or within [`MAX_SYNC_DELAY`].
    pub(super) fn sync_soon(self: &Arc<Self>) {
        if !self.is_unsynced.swap(true, Ordering::AcqRel) {
            // The lock prevents a lost wakeup, because the thread may be about to sleep or exit.
            let mut inbox = self.inbox.lock();
            if let Err(error) = self.ensure_thread(&mut inbox) {
                if let Some(held) = self.log_limit.pass("no thread") {
                    warn!(target: targets::STORE_WRITER, %error, suppressed = held.lines(), "the outcomes of jobs are not synced yet");
                }
                // Resetting the flag makes the next call try again.
                self.is_unsynced.store(false, Ordering::Release);
            }
            self.wake();
        }
    }

    /// Makes the writer thread close the files that readers have opened, once the store is idle.
    pub(super) fn release_files_soon(self: &Arc<Self>) {
        if let Err(error) = self.ensure_thread(&mut self.inbox.lock()) {
            debug!(target: targets::STORE_WRITER, %error, "the files of the queue stay open");
        }
    }

    /// Makes the writer thread write all pending jobs and then unlock the directory.
    pub(super) fn close(self: &Arc<Self>) {
        let mut inbox = self.inbox.lock();
        inbox.is_closing = true;
        self.wake();
        if let Err(error) = self.ensure_thread(&mut inbox) {
            debug!(target: targets::STORE_WRITER, %error, "the caller closes the queue");
            inbox.has_thread = true;
            drop(inbox);
            self.work();
        }
    }

    /// Blocks until the directory is unlocked. Call [`close`](Self::close) first.
    pub(super) fn wait_until_closed(&self) {
        // A task cannot run while its thread waits, so the caller does the remaining work.
        if self.task.is_some() && self.inbox.lock().lock.is_some() {
            self.work();
        }
        self.woken.wait_while(&mut self.inbox.lock(), |inbox| inbox.lock.is_some());
    }

    /// Closes all files that an idle store does not need.
    pub(super) fn release_files(&self) {
        self.log.lock().release_files();
        self.watermark.lock().release_file();
    }

    /// Starts the writer thread, unless it runs or the store is closed.
    fn ensure_thread(self: &Arc<Self>, inbox: &mut Inbox) -> Result<(), StoreError> {
        if !inbox.has_thread && inbox.lock.is_some() {
            let shared = self.clone();
            if let Some(task) = &self.task {
                task.spawn(shared);
            } else {
                let thread = thread::Builder::new().name("dchan queue".into());
                let started = thread.spawn(move || shared.work());
                started.map_err(|error| StoreError::NoThread { cause: Arc::new(error) })?;
            }
            inbox.has_thread = true;
        }
        Ok(())
    }

    fn wake(&self) {
        match &self.task {
            None => _ = self.woken.notify_one(),
            Some(task) => task.wake(),
        }
    }

    /// Writes jobs until the store is idle or closed.
    fn work(&self) {
        let mut end = End { shared: self, closes: true };
        let mut last = Last::default();
        while last.pushes > 0 || self.wait_for_work() {
            let (pushes, is_closing) = self.next_batch(last);
            let (count, start) = (pushes.len(), Instant::now());
            self.turn(pushes);
            last = Last { pushes: count, took: start.elapsed() };
            if is_closing {
                self.sync_all();
                if let Err(error) = self.watermark.lock().flush() {
                    debug!(target: targets::STORE_WRITER, %error, "the watermark of the queue may not be on the disk");
                }
                return;
            }
        }
        end.closes = false;
    }

    /// Waits for work. Returns `false` after the idle timeout. The thread then counts as exited,
    /// and must do nothing more.
    fn wait_for_work(&self) -> bool {
        let is_idle = |inbox: &mut Inbox| self.is_idle(inbox);
        if !self
            .woken
            .wait_while_for(&mut self.inbox.lock(), is_idle, IDLE_TIMEOUT)
            .timed_out()
        {
            return true;
        }
        self.release_files();
        let mut inbox = self.inbox.lock();
        inbox.has_thread = !is_idle(&mut inbox);
        inbox.has_thread
    }

    fn is_idle(&self, inbox: &Inbox) -> bool {
        inbox.is_empty() && !self.is_unsynced.load(Ordering::Acquire)
    }

    /// Writes and fsyncs one batch, and does a proportional amount of compaction. With an empty
    /// batch, fsyncs the outcomes and compacts fully.
    pub(super) fn turn(&self, pushes: Vec<Push>) {
        self.answer_syncs();
        if pushes.is_empty() {
            self.sync_all();
            if let Err(error) = self.clean_idle() {
                self.log.lock().note_damage(&error);
                if let Some(held) = self.log_limit.pass("compaction") {
                    warn!(target: targets::STORE_WRITER, %error, suppressed = held.lines(), "old files of the queue stay for now");
                }
            }
        } else {
            let bytes = pushes.iter().map(|push| push.job.0.len()).sum();
            if self.reserve.admits(bytes) {
                self.write(pushes);
            } else {
                self.refuse(pushes);
            }
            if let Err(error) = self.clean_beside(bytes) {
                self.log.lock().note_damage(&error);
                debug!(target: targets::STORE_WRITER, %error, "old files of the queue stay for now");
            }
        }
    }

    fn answer_syncs(&self) {
        let syncs = std::mem::take(&mut self.inbox.lock().syncs);
        if !syncs.is_empty() {
            // An fsync alone succeeds even if a full disk has not taken some outcomes.
            let written = self.log.lock().write_owed();
            let synced = written.and_then(|()| self.sync());
            // A caller may have stopped waiting.
            syncs.into_iter().for_each(|reply| _ = reply.send(synced.clone()));
        }
    }

    /// Waits for the next batch. The batch is empty if it is time to fsync and compact, or if the
    /// store is closed. The flag is true for the final batch.
    pub(super) fn next_batch(&self, last: Last) -> (Vec<Push>, bool) {
        let mut inbox = self.inbox.lock();
        let expected = inbox.pushes.len() + last.pushes;
        while inbox.is_empty() {
            if self.woken.wait_for(&mut inbox, MAX_SYNC_DELAY).timed_out() {
                break;
            }
        }
        if inbox.pushes.len() < expected && !inbox.pushes.is_empty() && !inbox.is_closing {
            // The tasks that have just been answered may push again immediately, so the batch waits
            // briefly for them. Otherwise two groups of tasks would alternate, each waiting for the
            // other's fsync.
            inbox.wanted = expected;
            self.woken.wait_for(&mut inbox, last.took / 8);
            inbox.wanted = 0;
        }
        self.take_batch(&mut inbox)
    }

    /// Takes as many of the waiting pushes as fit into a batch. The flag is true for the final batch.
    fn take_batch(&self, inbox: &mut Inbox) -> (Vec<Push>, bool) {
        let mut bytes = 0;
        let fitting = inbox.pushes.iter().take_while(|push| {
            let is_first = bytes == 0;
            bytes += push.job.0.len();
            is_first || bytes <= self.sizes.batch
        });
        let count = fitting.count();
        let batch = inbox.pushes.drain(..count).collect();
        (batch, inbox.is_closing && inbox.pushes.is_empty())
    }

    fn write(&self, pushes: Vec<Push>) {
        let (jobs, replies): (Vec<_>, Vec<_>) =
            pushes.into_iter().map(|push| (push.job, push.reply)).unzip();
        match self.write_and_sync(&jobs) {
            Ok(answers) => {
                let new =
                    jobs.iter().zip(&answers).filter(|(_, answer)| **answer == Insertion::New);
                self.log.lock().confirm(new.map(|((job, _), _)| job.id));
                self.ready.notify_one();
                for (reply, answer) in replies.into_iter().zip(answers) {
                    // The caller may have stopped waiting. The job is stored anyway.
                    let _ = reply.send(Ok(answer));
                }
            }
            Err(error) => {
                for reply in replies {
                    let _ = reply.send(Err(error.clone()));
                }
            }
        }
    }

    /// Rejects pushes because the disk is full. A duplicate push still succeeds, because its job is
    /// already stored.
    fn refuse(&self, pushes: Vec<Push>) {
        // Outcomes normally share the fsync of the next batch, which never comes while pushes are
        // refused continuously.
        if self.is_unsynced.load(Ordering::Acquire) {
            self.sync_all();
        }
        let log = self.log.lock();
        let full = StoreError::only_reserve_left(&log.dir, self.sizes.reserve);
        for Push { job: (job, _), reply } in pushes {
            let known = log.known(&job).and_then(|known| known.ok_or_else(|| full.clone()));
            // The caller may have stopped waiting.
            let _ = reply.send(known.map(Insertion::Known));
        }
    }

    fn write_and_sync(&self, jobs: &[(NewJob, Now)]) -> Result<Vec<Insertion>, StoreError> {
        if let [(job, now)] = jobs
            && job.len() > self.sizes.batch
        {
            return Ok(vec![self.write_large(job, *now)?]);
        }
        if self.log.lock().is_tail_full() {
            self.rotate(First::Nothing, |_| Ok(()))?;
        }
        let answers = self.log.lock().write_jobs(jobs)?;
        self.sync().map_err(StoreError::unconfirmed)?;
        Ok(answers)
    }

    /// Fsyncs everything that has been written. The log is not locked during the fsync.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        // The flag is cleared first, because later writes may miss this fsync.
        self.is_unsynced.store(false, Ordering::Release);
        let (file, end, failed_writes) = {
            let mut log = self.log.lock();
            log.check_usable()?;
            if let Err(error) = log.write_owed() {
                debug!(target: targets::STORE_WRITER, %error, "the disk still does not take all outcomes of jobs");
                self.is_unsynced.store(true, Ordering::Release);
            }
            (log.tail.file.clone(), log.end(), log.tail.failed_writes)
        };
        let synced = file.sync();
        let mut log = self.log.lock();
        synced.map_err(|error| log.fail_open_or_sync(error))?;
        log.tail.note_synced(end.len, failed_writes);
        drop(log);
        self.watermark.lock().advance(end);
        Ok(())
    }

    /// Fsyncs everything that has been written, and records the fsynced length in the log.
    fn sync_all(&self) {
        match self.sync() {
            Ok(()) => self.log.lock().write_mark(),
            Err(error) => {
                debug!(target: targets::STORE_WRITER, %error, "the outcomes of some jobs may not be on the disk")
            }
        }
    }

    /// Compacts enough to keep up with a write of `bytes`.
    fn clean_beside(&self, bytes: usize) -> Result<(), StoreError> {
        for _ in 0..=2 * bytes as u64 / self.sizes.step {
            if self.clean_step(false)? == Next::Rest {
                break;
            }
        }
        Ok(())
    }

    /// Compacts until the log is small enough, or until a push arrives.
    fn clean_idle(&self) -> Result<(), StoreError> {
        while !self.has_pushes() && self.clean_step(true)? != Next::Rest {}
        Ok(())
    }

    /// Returns whether pushes are waiting for the writer thread.
    pub(super) fn has_pushes(&self) -> bool {
        !self.inbox.lock().pushes.is_empty()
    }

    /// Takes one compaction step, and returns which action it took.
    fn clean_step(&self, is_idle: bool) -> Result<Next, StoreError> {
        // Urgent compaction may copy the whole queue, which must not delay a shutdown.
        let is_urgent = self.reserve.is_low() && !self.inbox.lock().is_closing;
        let next = {
            let mut log = self.log.lock();
            log.cleaning.is_urgent = is_urgent;
            log.clean(is_idle, true)?
        };
        match next {
            Next::Rest | Next::Step => {}
            Next::Rotate => {
                if let Err(error) = self.rotate(First::Nothing, |_| Ok(()))
                    && self.log.lock().clean(is_idle, false)? != Next::Step
                {
                    return Err(error);
                }
            }
            Next::Move(id) => self.move_large(id)?,
            Next::Sync => {
                self.sync()?;
                self.log.lock().copies_are_synced();
            }
            Next::Remove(segment) => self.remove(segment)?,
        }
        Ok(next)
    }

    /// Removes the oldest segment.
    fn remove(&self, segment: u32) -> Result<(), StoreError> {
        let (disk, path) = {
            let log = self.log.lock();
            (log.disk.clone(), log.path(segment))
        };
        let allowed = self.watermark.lock().set_oldest(segment + 1);
        allowed.map_err(StoreError::io(&path.with_file_name(watermark::FILE)))?;
        match disk.remove(&file_name(segment)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(StoreError::io(&path)(error));
            }
            _ => disk.sync_names().map_err(|error| self.log.lock().fail_open_or_sync(error))?,
        }
        self.log.lock().removed(segment);
        Ok(())
    }
}

/// A guard that closes the store when the writer thread exits or panics, unless it exits because
/// the store is idle.
struct End<'a> {
    shared: &'a Shared,
    closes: bool,
}

impl Drop for End<'_> {
    fn drop(&mut self) {
        if !self.closes {
            return;
        }
        if thread::panicking() {
            tracing::error!(target: targets::STORE_WRITER, "the thread that writes the queue has panicked");
        }
        self.shared.log.lock().close();
        self.shared.watermark.lock().release_file();
        let mut inbox = self.shared.inbox.lock();
        inbox.is_closing = true;
        // Dropping the pushes gives their callers an error.
        inbox.pushes.clear();
        inbox.syncs.clear();
        // The directory is unlocked first, because a task that waits for the close may reopen it
        // immediately.
        inbox.lock = None;
        self.shared.has_ended.send_replace(true);
        self.shared.woken.notify_all();
    }
}
