//! A queue on this node's disk: its store, its settings and its pause state.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use dchan_core::{
    Headers, JobCounts, JobId, LogLimit, Namespace, Node, NodeId, StoredMessage,
    internal::{environment, fs},
};
use dchan_jobs::{
    JobState, PushOutcome, QueueJob, QueueStatus,
    internal::{ReasonChange, Redeliveries, hash_u64},
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::warn;

use crate::{
    activity::Counters,
    copies::{
        Copies,
        history::{CopyMark, History},
    },
    keepers::recent::RecentPushes,
    moving::Departure,
    open::Settings,
    push::Refusal,
    seen::Seen,
    store::{Insertion, NewJob, Store, StoreError, sync_dir, write_file},
    targets,
};

/// The file that exists while the queue is paused.
const PAUSED_FILE: &str = "paused";
/// The content of that file for a cluster-wide pause. For a local pause, the file is empty.
const PAUSED_EVERYWHERE: &[u8] = b"everywhere\n";
/// The content of that file for a pause that ends with that of the replicated queue.
const PAUSED_WITH_REPLICATED: &[u8] = b"replicated\n";
/// The file with the queue's settings. It holds a [`StoredMessage`], so that the type can evolve.
const SETTINGS_FILE: &str = "settings";

/// A queue on this node's disk. Its [feeder](super::feeder) delivers the jobs to workers.
pub struct Home {
    pub(crate) name: Namespace,
    pub store: Arc<Store>,
    settings: Mutex<Settings>,
    /// Only threads that may block take this.
    writing_settings: Mutex<()>,
    /// Notified when the settings have changed.
    pub(crate) changed_settings: Notify,
    pub copies: Copies,
    pub(crate) departure: Departure,
    /// The maximum size of a message, in bytes.
    limit: u64,
    pub(crate) seen: Seen,
    pub(crate) counters: Mutex<Counters>,
    pub(crate) redeliveries: Mutex<Redeliveries>,
    pub log: LogLimit,
    recent: Arc<RecentPushes>,
    /// Distinguishes the stamps of this queue from those of the queues with the same name on other
    /// nodes.
    pub(crate) stamp_mask: u64,
    pub dir: PathBuf,
    pause: Mutex<Option<Pause>>,
    /// Held while the pause is changed and written, so that its readers wait for no disk.
    writing_pause: Mutex<()>,
    is_paused: AtomicBool,
    /// The node is shutting down, so workers get no more jobs.
    is_stopping: AtomicBool,
    is_deleted: AtomicBool,
    /// Notified when one of the flags above, or `copies.may_feed`, has changed.
    pub(crate) changed: Notify,
    /// The program of this node has opened the queue.
    pub(crate) is_used_here: AtomicBool,
    /// Notified when the feeder has ended.
    pub(crate) has_ended: tokio::sync::watch::Sender<bool>,
}

/// The scope of a pause. A later variant replaces an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pause {
    /// Until the replicated queue of this name is resumed, which was paused when this queue was
    /// created.
    WithReplicated,
    /// This node only, as requested by its own program.
    Here,
    /// All nodes, including nodes that create the queue later.
    Everywhere,
}

/// A job that has not been stored yet.
#[derive(Clone, Debug)]
pub struct Unstored {
    pub id: JobId,
    pub headers: Headers,
    pub message: StoredMessage,
    pub delay: Duration,
    pub unique: Option<Box<str>>,
}

impl Unstored {
    /// Returns the size of the message and its schema, in bytes.
    pub(crate) fn size(&self) -> u64 {
        (self.message.schema.len() + self.message.value.len()) as u64
    }
}

impl Home {
    /// Opens or creates the queue in `dir`. `limit` is the maximum size of a message in bytes.
    /// Blocks.
    pub(crate) fn open(
        node: Node,
        name: Namespace,
        dir: PathBuf,
        limit: u64,
        recent: Arc<RecentPushes>,
        lasting_id: Option<NodeId>,
        news: Arc<Notify>,
    ) -> Result<Self, StoreError> {
        let store = Arc::new(Store::open(&dir)?);
        let pause = read_pause(&dir);
        let settings = read_settings(&dir).unwrap_or_else(|error| {
            warn!(target: targets::HOME, queue = %name, %error, "cannot read the settings of the queue: it has the default attempts, pauses and copies until they are set again");
            Settings::default()
        });
        // These pushes may be retried, because the previous process may have ended before it
        // answered.
        let pushed = store.take_last_pushed().into_iter();
        recent.add_earlier(&name, pushed.map(|(id, second)| (JobId(id), time_since(second))));
        Ok(Self {
            copies: Copies::new(node, History::open(&dir, store.next_number())),
            departure: Departure::open(&dir, &store),
            name,
            store,
            settings: Mutex::new(settings),
            changed_settings: Notify::new(),
            limit,
            seen: Seen::new(&dir, news),
            counters: Mutex::default(),
            redeliveries: Mutex::default(),
            log: LogLimit::default(),
            recent,
            stamp_mask: lasting_id.map_or(0, |id| hash_u64(id.0)),
            dir,
            pause: Mutex::new(pause),
            writing_pause: Mutex::default(),
            is_paused: pause.is_some().into(),
            writing_settings: Mutex::default(),
            is_stopping: false.into(),
            is_deleted: false.into(),
            changed: Notify::new(),
            is_used_here: false.into(),
            has_ended: tokio::sync::watch::Sender::new(false),
        })
    }

    /// Returns the current settings.
    pub fn settings(&self) -> Settings {
        self.settings.lock().clone()
    }

    /// Applies and persists the given settings. If the write fails, they still apply until the
    /// process ends.
    pub(crate) async fn set(self: &Arc<Self>, settings: &Settings) {
        if self.apply_settings(settings) {
            let this = self.clone();
            if let Err(error) = environment::spawn_blocking(move || this.persist_settings()).await {
                warn!(target: targets::HOME, queue = %self.name, %error, "the settings of the queue are not written down");
            }
        }
    }

    /// Like [`set`](Self::set), on a thread that may block.
    pub(crate) fn set_blocking(&self, settings: &Settings) {
        if self.apply_settings(settings) {
            self.persist_settings();
        }
    }

    /// Returns whether the settings have changed.
    fn apply_settings(&self, settings: &Settings) -> bool {
        let mut now = self.settings.lock();
        let before = now.clone();
        now.set(settings);
        let has_changed = *now != before;
        if has_changed {
            self.changed_settings.notify_one();
        }
        has_changed
    }

    fn persist_settings(&self) {
        let _writing = self.writing_settings.lock();
        if let Err(error) = write_settings(&self.dir, &self.settings()) {
            warn!(target: targets::HOME, queue = %self.name, %error, "cannot write down the settings of the queue: after a restart they are as before");
        }
    }

    /// Stores a job, unless the queue has one with its id or its unique key.
    pub async fn push(self: &Arc<Self>, job: Unstored) -> Result<PushOutcome, Refusal> {
        let size = job.size();
        if size > self.limit {
            return Err(Refusal::TooLarge { size, limit: self.limit });
        }
        let _pushing = self.departure.begin_push();
        match self.settings().copies() {
            0 => self.store_job(job).await,
            count => self.push_with_copies(job, count).await,
        }
    }

    /// Stores a job on the disk of this node.
    pub(crate) async fn store_job(&self, job: Unstored) -> Result<PushOutcome, Refusal> {
        let Unstored { id, headers, message: StoredMessage { schema, value }, delay, unique } = job;
        let body = with_headers(&headers, value);
        let new = NewJob { id: id.0, schema, body, delay, unique, attempts: 0 };
        let len = new.len();
        let _pending = self.seen.begin_push();
        let pushed = self.store.push(new).await;
        self.seen.on_pushed(len, &pushed);
        match pushed.inspect_err(|_| self.counters.lock().pushes_failed += 1) {
            Ok(Insertion::New) => Ok(PushOutcome::Added(id)),
            Ok(Insertion::Known(known)) => Ok(self.known(JobId(known))),
            Err(error @ StoreError::Unconfirmed(_)) => Err(Refusal::Unconfirmed(error.to_string())),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the outcome of a push that was deduplicated against this job.
    pub(crate) fn known(&self, id: JobId) -> PushOutcome {
        PushOutcome::Known { id, state: self.store.state(id.0) }
    }

    pub fn status(&self) -> QueueStatus {
        let mut status = QueueStatus::empty(self.name.clone());
        status.jobs = self.counts();
        status.is_paused = self.is_paused();
        status.attempts = Some(self.settings().retry_policy().attempts);
        status.fault = self.store.fault().map(|fault| fault.to_string()).or(self.departure.fault());
        status.is_paused_everywhere = self.pause() == Some(Pause::Everywhere);
        status
    }

    pub(crate) fn counts(&self) -> JobCounts {
        self.store.counts().into()
    }

    pub(crate) fn has_jobs(&self) -> bool {
        self.counts() != JobCounts::default()
    }

    pub(crate) fn jobs(&self, state: JobState, after: Option<u64>, most: usize) -> Vec<QueueJob> {
        self.store.list(state, after, most).into_iter().map(QueueJob::from).collect()
    }

    /// Like [`Store::read_off_runtime`], for work that needs the whole queue.
    pub(crate) async fn read_off_runtime<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let this = self.clone();
        self.store.read_off_runtime(move |_| work(&this)).await
    }

    /// Like [`Store::write_off_runtime`], for work that needs the whole queue.
    pub(crate) async fn write_off_runtime<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let this = self.clone();
        self.store.write_off_runtime(move |_| work(&this)).await
    }

    /// Reads the headers and the message of a job. Blocks.
    pub(crate) fn read(&self, job: JobId) -> Result<Option<(Headers, StoredMessage)>, StoreError> {
        Ok(self
            .store
            .read(job.0)?
            .and_then(|begun| split_headers(begun.schema, begun.body)))
    }

    pub(crate) fn retry(&self, job: JobId) -> bool {
        self.store.restart(job.0)
    }

    pub fn discard(&self, job: JobId) -> bool {
        self.discard_by(|store| store.discard(job.0).then_some(job.0).into_iter().collect()) > 0
    }

    /// Discards all jobs in `state`, or in any state for `None`, except running jobs. Returns their
    /// number. Blocks.
    pub(crate) fn discard_all(&self, state: Option<JobState>) -> usize {
        // A job can move to a later state in this list during the call, so this order misses none.
        let states = [JobState::Failed, JobState::Delayed, JobState::Waiting].into_iter();
        let states = states.filter(|one| state.is_none_or(|state| state == *one));
        self.discard_by(|store| states.flat_map(|state| store.discard_all(state)).collect())
    }

    fn discard_by(&self, discard: impl FnOnce(&Store) -> Vec<u128>) -> usize {
        let as_of = self.copy_mark();
        let jobs = discard(&self.store);
        self.recent.on_discarded(&self.name, &jobs);
        self.on_removed(&jobs, as_of);
        jobs.len()
    }

    /// Cleans up after jobs have left the store. `as_of` is the [`copy_mark`](Self::copy_mark) from
    /// before their removal.
    pub(crate) fn on_removed(&self, jobs: &[u128], as_of: Option<CopyMark>) {
        self.redeliveries.lock().forget(jobs);
        if let Some(as_of) = as_of {
            self.copies.forget(jobs.iter().copied().map(JobId), as_of);
        }
    }

    /// Retries or discards the failed jobs that a change covers, and returns their number. Blocks.
    pub(crate) fn change_reason(&self, change: &ReasonChange) -> usize {
        if change.discards {
            self.discard_by(|store| store.change_reason(change))
        } else {
            self.store.change_reason(change).len()
        }
    }

    /// Pauses or resumes the queue. If the write fails, the error is logged, and the change applies
    /// until the process ends.
    pub fn set_paused(&self, pause: Option<Pause>) {
        if let Err(error) = self.try_set_paused(pause) {
            warn!(target: targets::HOME, queue = %self.name, %error, "cannot write down whether the queue is paused: after a restart it is as before");
        }
    }

    /// Like [`set_paused`](Self::set_paused), but returns the error.
    pub(crate) fn try_set_paused(&self, pause: Option<Pause>) -> io::Result<()> {
        self.change_pause(|now| pause.and(pause.max(now)))
    }

    /// Replaces the pause atomically, and writes it. Blocks.
    pub(crate) fn change_pause(
        &self,
        change: impl FnOnce(Option<Pause>) -> Option<Pause>,
    ) -> io::Result<()> {
        let _writing = self.writing_pause.lock();
        let now = change(self.pause());
        *self.pause.lock() = now;
        self.is_paused.store(now.is_some(), Ordering::SeqCst);
        self.changed.notify_one();
        match now {
            // This compares with the file rather than with memory, because an earlier write may
            // have failed.
            pause if pause == read_pause(&self.dir) => Ok(()),
            Some(Pause::WithReplicated) => {
                write_file(&self.dir, PAUSED_FILE, PAUSED_WITH_REPLICATED)
            }
            Some(Pause::Here) => write_file(&self.dir, PAUSED_FILE, &[]),
            Some(Pause::Everywhere) => write_file(&self.dir, PAUSED_FILE, PAUSED_EVERYWHERE),
            None => remove(&self.dir, PAUSED_FILE),
        }
    }

    pub(crate) fn pause(&self) -> Option<Pause> {
        *self.pause.lock()
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::SeqCst)
    }

    /// Logs how many lines the rate limits have suppressed, if no later line has reported that.
    pub(crate) fn log_suppressed(&self) {
        for (kind, suppressed) in
            self.log.overdue().into_iter().chain(self.store.log_limit().overdue())
        {
            warn!(target: targets::HOME, queue = %self.name, kind, suppressed, "similar log lines were suppressed");
        }
    }

    /// Stops delivering jobs, because the node is shutting down.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.changed.notify_one();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Ends the feeder, which closes the store.
    pub(crate) fn close_for_deletion(&self) {
        self.is_deleted.store(true, Ordering::SeqCst);
        self.stop();
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_deleted.load(Ordering::SeqCst)
    }

    /// Waits until the feeder has ended and the store is closed.
    pub(crate) async fn closed(self: &Arc<Self>) {
        let mut has_ended = self.has_ended.subscribe();
        // The sender is in `self`, so this cannot fail.
        let _ = has_ended.wait_for(|ended| *ended).await;

        // A feeder that was dropped with its runtime has left the store open.
        self.store.close().await;
    }
}

/// Encodes the headers, followed by the message.
pub(crate) fn with_headers(headers: &Headers, value: Bytes) -> Bytes {
    let headers: Vec<(&str, &str)> = headers.iter().collect();
    // Encoding strings cannot fail.
    let mut body = postcard::to_allocvec(&headers).unwrap_or_else(|_| vec![0]);
    body.extend_from_slice(&value);
    body.into()
}

/// Splits the output of [`with_headers`] into headers and message.
pub(crate) fn split_headers(schema: Bytes, body: Bytes) -> Option<(Headers, StoredMessage)> {
    let (headers, value) = postcard::take_from_bytes::<Vec<(&str, &str)>>(&body).ok()?;
    let value = body.slice_ref(value);
    Some((headers.into_iter().collect(), StoredMessage { schema, value }))
}

/// Returns the wall-clock time since the end of the given Unix second.
fn time_since(second: u32) -> Duration {
    let end = UNIX_EPOCH + Duration::from_secs(u64::from(second) + 1);
    environment::wall_clock().duration_since(end).unwrap_or_default()
}

fn read_pause(dir: &Path) -> Option<Pause> {
    match fs::read(&dir.join(PAUSED_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Ok(content) if content == PAUSED_EVERYWHERE => Some(Pause::Everywhere),
        Ok(content) if content == PAUSED_WITH_REPLICATED => Some(Pause::WithReplicated),
        _ => Some(Pause::Here),
    }
}

pub(crate) fn read_settings(dir: &Path) -> io::Result<Settings> {
    let bytes = match fs::read(&dir.join(SETTINGS_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Settings::default()),
        bytes => bytes?,
    };
    let (schema, value) =
        postcard::from_bytes::<(Vec<u8>, Vec<u8>)>(&bytes).map_err(io::Error::other)?;
    StoredMessage { schema: schema.into(), value: value.into() }
        .read()
        .map_err(io::Error::other)
}

pub(crate) fn write_settings(dir: &Path, settings: &Settings) -> io::Result<()> {
    let StoredMessage { schema, value } = StoredMessage::new(settings).map_err(io::Error::other)?;
    let bytes = postcard::to_allocvec(&(&schema[..], &value[..])).map_err(io::Error::other)?;
    write_file(dir, SETTINGS_FILE, &bytes)
}

/// Removes a file for good, unless it is gone. Blocks.
pub(crate) fn remove(dir: &Path, name: &str) -> io::Result<()> {
    match fs::remove_file(&dir.join(name)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => sync_dir(dir),
    }
}
