//! The thread that writes jobs. It takes all that wait, writes them with one call, and syncs once for all of them.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use tokio::{
    sync::{Notify, oneshot, watch},
    time::Instant,
};
use tracing::{debug, warn};

use super::{
    NewJob, Pushed, StoreError,
    clean::{Next, Sizes},
    clock::Now,
    dir::Lock,
    log::Log,
    rotate::First,
    segments::file_name,
};

/// How long outcomes may wait for a sync.
const SYNC_AFTER: Duration = Duration::from_secs(1);

/// What the writer thread shares with the callers of the store. The lock of `inbox` is never held together with that of
/// `log`.
pub(super) struct Shared {
    pub(super) log: Mutex<Log>,
    pub(super) sizes: Sizes,
    inbox: Mutex<Inbox>,
    woken: Condvar,
    /// Begins or outcomes were written since the last sync.
    is_unsynced: AtomicBool,
    /// A job has become ready.
    pub(super) ready: Notify,
    /// Whether the writer thread has ended, and the directory is unlocked.
    pub(super) has_ended: watch::Sender<bool>,
}

#[derive(Default)]
struct Inbox {
    pushes: Vec<Push>,
    /// The writer thread waits for so many.
    wanted: usize,
    is_closing: bool,
}

/// What the last batch was like.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Last {
    pushes: usize,
    took: Duration,
}

/// A push that waits for the writer thread.
pub(super) struct Push {
    job: (NewJob, Now),
    reply: oneshot::Sender<Result<Pushed, StoreError>>,
}

impl Shared {
    pub(super) fn new(log: Log) -> Self {
        Self {
            sizes: log.sizes,
            log: Mutex::new(log),
            inbox: Mutex::default(),
            woken: Condvar::new(),
            is_unsynced: AtomicBool::new(false),
            ready: Notify::new(),
            has_ended: watch::Sender::new(false),
        }
    }

    /// Hands a job to the writer thread. The receiver gets the answer once the job is on the disk. `None` if the store
    /// is closed.
    pub(super) fn push(
        &self,
        job: NewJob,
        now: Now,
    ) -> Option<oneshot::Receiver<Result<Pushed, StoreError>>> {
        let (reply, answer) = oneshot::channel();
        let mut inbox = self.inbox.lock();
        if inbox.is_closing {
            return None;
        }
        inbox.pushes.push(Push { job: (job, now), reply });
        if inbox.pushes.len() == inbox.wanted.max(1) {
            self.woken.notify_one();
        }
        Some(answer)
    }

    /// The error for a push to a store that is closed.
    pub(super) fn closed(&self) -> StoreError {
        StoreError::Closed { path: self.log.lock().dir.clone() }
    }

    /// Has the writer thread sync what was written, with the next jobs or within [`SYNC_AFTER`].
    pub(super) fn sync_soon(&self) {
        if !self.is_unsynced.swap(true, Ordering::AcqRel) {
            // With the lock, as the thread may be about to sleep.
            let _inbox = self.inbox.lock();
            self.woken.notify_one();
        }
    }

    /// Lets the writer thread end, once it has written all that it was given.
    pub(super) fn close(&self) {
        self.inbox.lock().is_closing = true;
        self.woken.notify_one();
    }

    /// Writes jobs until the store is closed. `lock` is held until then.
    pub(super) fn write_until_closed(self: Arc<Self>, lock: Lock) {
        let _end = End { shared: &self, lock: Some(lock) };
        let mut last = Last::default();
        loop {
            let (pushes, is_closing) = self.next_batch(last);
            let (count, start) = (pushes.len(), Instant::now());
            self.turn(pushes);
            last = Last { pushes: count, took: start.elapsed() };
            if is_closing {
                return self.sync_all();
            }
        }
    }

    /// Writes and syncs jobs, and cleans a little. Without jobs: syncs outcomes, and cleans all.
    pub(super) fn turn(&self, pushes: Vec<Push>) {
        if pushes.is_empty() {
            self.sync_all();
            if let Err(error) = self.clean_idle() {
                warn!(%error, "old files of the queue stay for now");
            }
        } else {
            let bytes = pushes.iter().map(|push| push.job.0.len()).sum();
            self.write(pushes);
            if let Err(error) = self.clean_beside(bytes) {
                debug!(%error, "old files of the queue stay for now");
            }
        }
    }

    /// Waits for jobs. Returns without any when it is time to sync and clean, and when the store is closed.
    pub(super) fn next_batch(&self, last: Last) -> (Vec<Push>, bool) {
        let mut inbox = self.inbox.lock();
        let expected = inbox.pushes.len() + last.pushes;
        while inbox.pushes.is_empty() && !inbox.is_closing {
            if last.pushes == 0 && !self.is_unsynced.load(Ordering::Acquire) {
                self.woken.wait(&mut inbox);
            } else if self.woken.wait_for(&mut inbox, SYNC_AFTER).timed_out() {
                break;
            }
        }
        if inbox.pushes.len() < expected && !inbox.pushes.is_empty() && !inbox.is_closing {
            // The tasks that have just got their answers may push again at once. Without them, two halves would take
            // turns, and each wait for the sync of the other.
            inbox.wanted = expected;
            self.woken.wait_for(&mut inbox, last.took / 8);
            inbox.wanted = 0;
        }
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
                let new = jobs.iter().zip(&answers).filter(|(_, answer)| **answer == Pushed::New);
                self.log.lock().confirm(new.map(|((job, _), _)| job.id));
                self.ready.notify_one();
                for (reply, answer) in replies.into_iter().zip(answers) {
                    // The caller may have stopped waiting: the job is stored all the same.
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

    fn write_and_sync(&self, jobs: &[(NewJob, Now)]) -> Result<Vec<Pushed>, StoreError> {
        if let [(job, now)] = jobs
            && job.len() > self.sizes.batch
        {
            return Ok(vec![self.write_large(job, *now)?]);
        }
        if self.log.lock().is_tail_full() {
            self.rotate(First::Nothing, |_| Ok(()))?;
        }
        let answers = self.log.lock().write_jobs(jobs)?;
        self.sync()?;
        Ok(answers)
    }

    /// Flushes all that is written. The log can be used meanwhile.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        // First, as what is written from now on may miss this sync.
        self.is_unsynced.store(false, Ordering::Release);
        let (file, len, failed_writes) = {
            let mut log = self.log.lock();
            if let Some(failure) = &log.failure {
                return Err(failure.clone());
            }
            if let Err(error) = log.write_owed() {
                debug!(%error, "the disk still does not take all outcomes of jobs");
                self.is_unsynced.store(true, Ordering::Release);
            }
            (log.tail.file.clone(), log.tail.len, log.tail.failed_writes)
        };
        let synced = file.sync();
        let mut log = self.log.lock();
        synced.map_err(|error| log.fail_sync(error))?;
        log.tail.note_synced(len, failed_writes);
        Ok(())
    }

    /// Flushes all that is written, and notes that in the log.
    fn sync_all(&self) {
        match self.sync() {
            Ok(()) => self.log.lock().write_mark(),
            Err(error) => debug!(%error, "the outcomes of some jobs may not be on the disk"),
        }
    }

    /// Cleans as much as keeps up with that many written bytes.
    fn clean_beside(&self, bytes: usize) -> Result<(), StoreError> {
        for _ in 0..=2 * bytes as u64 / self.sizes.step {
            if self.clean_step(false)? == Next::Rest {
                break;
            }
        }
        Ok(())
    }

    /// Cleans until the log is small enough, or something is pushed.
    fn clean_idle(&self) -> Result<(), StoreError> {
        while !self.has_pushes() && self.clean_step(true)? != Next::Rest {}
        Ok(())
    }

    /// Whether jobs wait for the writer thread.
    pub(super) fn has_pushes(&self) -> bool {
        !self.inbox.lock().pushes.is_empty()
    }

    /// Takes one step of cleaning. Returns which.
    fn clean_step(&self, is_idle: bool) -> Result<Next, StoreError> {
        let next = self.log.lock().clean(is_idle, true)?;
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
            Next::Remove(segment) => {
                let (disk, path) = {
                    let log = self.log.lock();
                    (log.disk.clone(), log.path(segment))
                };
                match disk.remove(&file_name(segment)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        return Err(StoreError::io(&path)(error));
                    }
                    _ => disk.sync_names().map_err(|error| self.log.lock().fail_sync(error))?,
                }
                self.log.lock().removed(segment);
            }
        }
        Ok(next)
    }
}

/// Ends the store together with the writer thread, even if that panics.
struct End<'a> {
    shared: &'a Shared,
    lock: Option<Lock>,
}

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.shared.log.lock().close();
        let mut inbox = self.shared.inbox.lock();
        inbox.is_closing = true;
        // Whoever waits for them gets an error.
        inbox.pushes.clear();
        // First, as whoever waits for the end may open the directory again.
        drop(self.lock.take());
        self.shared.has_ended.send_replace(true);
    }
}
