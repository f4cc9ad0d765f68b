//! A queue on the disk of this node.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use dchan_core::{Headers, JobCounts, JobId, Namespace, Node, StoredMessage};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::warn;

use super::{
    copies::Copies,
    info::{JobState, QueueJob},
    open::Settings,
    push::Refusal,
    seen::Seen,
    store::{NewJob, Pushed, State, Store, StoreError, sync_dir, write_file},
};

/// Exists while the queue is paused.
const PAUSED: &str = "paused";
/// What programs have set for the queue: a [`StoredMessage`], whose type may change.
const SETTINGS: &str = "settings";

/// A queue on the disk of this node. Its [feeder](super::feeder) gives the jobs to workers.
pub(crate) struct Home {
    pub(crate) name: Namespace,
    pub(super) store: Store,
    settings: Mutex<Settings>,
    /// Notified when these have changed.
    pub(super) changed_settings: Notify,
    pub(super) copies: Copies,
    /// The most bytes of a message.
    limit: u64,
    pub(super) seen: Seen,
    dir: PathBuf,
    is_paused: AtomicBool,
    /// The node shuts down: workers get no more jobs.
    is_stopping: AtomicBool,
    /// Notified when one of these has changed.
    pub(super) changed: Notify,
    /// Notified when the feeder has ended.
    pub(super) has_ended: tokio::sync::watch::Sender<bool>,
}

/// A job that is to be stored.
#[derive(Clone, Debug)]
pub(crate) struct Unstored {
    pub(crate) id: JobId,
    pub(crate) headers: Headers,
    pub(crate) message: StoredMessage,
    pub(crate) delay: Duration,
    pub(crate) unique: Option<Box<str>>,
}

impl Home {
    /// Opens the queue of `node` in a directory, or makes it. Blocks. `limit`: the most bytes of a message.
    pub(super) fn open(
        node: Node,
        name: Namespace,
        dir: PathBuf,
        settings: Settings,
        limit: u64,
    ) -> Result<Self, StoreError> {
        let store = Store::open(&dir)?;
        let is_paused = dir.join(PAUSED).exists().into();
        let stored = Mutex::new(read_settings(&dir).unwrap_or_default());
        let (changed, has_ended) = (Notify::new(), tokio::sync::watch::Sender::new(false));
        let is_stopping = AtomicBool::new(false);
        let home = Self {
            name,
            store,
            settings: stored,
            changed_settings: Notify::new(),
            copies: Copies::new(node),
            limit,
            seen: Seen::default(),
            dir,
            is_paused,
            is_stopping,
            changed,
            has_ended,
        };
        home.set(&settings);
        Ok(home)
    }

    /// How often a job is tried, and when.
    pub(super) fn settings(&self) -> Settings {
        self.settings.lock().clone()
    }

    /// Changes what a program has set, and writes it down. If that fails, it holds until the process ends.
    pub(super) fn set(&self, settings: &Settings) {
        let mut now = self.settings.lock();
        let before = now.clone();
        now.set(settings);
        if *now != before
            && let Err(error) = write_settings(&self.dir, &now)
        {
            warn!(queue = %self.name, %error, "cannot write down the settings of the queue: after a restart they are as before");
        }
        drop(now);
        self.changed_settings.notify_one();
    }

    /// Stores a job. Returns its id or, if there is one with the same unique key, that of the other one.
    pub(super) async fn push(&self, job: Unstored) -> Result<JobId, Refusal> {
        let size = (job.message.schema.len() + job.message.value.len()) as u64;
        if size > self.limit {
            return Err(Refusal::TooLarge { size, limit: self.limit });
        }
        match self.settings().copies() {
            0 => self.store_job(job).await,
            count => self.push_with_copies(job, count).await,
        }
    }

    /// Stores a job on the disk of this node.
    pub(super) async fn store_job(&self, job: Unstored) -> Result<JobId, Refusal> {
        let Unstored { id, headers, message: StoredMessage { schema, value }, delay, unique } = job;
        let body = with_headers(&headers, value);
        let new = NewJob { id: id.0, schema, body, delay, unique, attempts: 0 };
        let pushed = self.store.push(new).await;
        self.seen.on_pushed(&pushed);
        Ok(match pushed? {
            Pushed::New => id,
            Pushed::Known(known) => JobId(known),
        })
    }

    pub(super) fn counts(&self) -> JobCounts {
        self.store.counts().into()
    }

    pub(super) fn jobs(&self, state: JobState, after: Option<u64>, most: usize) -> Vec<QueueJob> {
        self.store.list(state, after, most).into_iter().map(QueueJob::from).collect()
    }

    /// The headers and the message of a job.
    pub(super) fn read(&self, job: JobId) -> Option<(Headers, StoredMessage)> {
        let begun = self.store.read(job.0).inspect_err(|error| warn!(%error, "cannot read a job"));
        let begun = begun.ok()??;
        split_headers(begun.schema, begun.body)
    }

    pub(super) fn retry(&self, job: JobId) -> bool {
        self.store.restart(job.0)
    }

    pub(super) fn discard(&self, job: JobId) -> bool {
        let is_there = self.store.discard(job.0);
        if is_there {
            self.forget_copies([job]);
        }
        is_there
    }

    /// Retries or discards the failed jobs with this reason: `newest` and those that failed before it. Returns their number.
    pub(super) fn change_by_reason(
        &self,
        reason: &str,
        newest: JobId,
        change: impl Fn(JobId) -> bool,
    ) -> usize {
        let failed = self.store.last_failed(usize::MAX);
        let seen = failed.iter().skip_while(|job| job.id != newest.0);
        let same = seen.filter(|job| job.reason.as_deref().unwrap_or_default() == reason);
        same.filter(|job| change(JobId(job.id))).count()
    }

    /// Retries or discards all failed jobs. Returns their number.
    pub(super) fn change_failed(&self, change: impl Fn(JobId) -> bool) -> usize {
        let (mut last, mut changed) = (None, 0);
        loop {
            let page = self.store.list(State::Failed, last, 1000);
            let Some(end) = page.last() else { return changed };
            last = Some(end.number);
            changed += page.iter().filter(|job| change(JobId(job.id))).count();
        }
    }

    /// Pauses the queue or ends that. A failure to write it down is logged: it holds until the process ends.
    pub(super) fn set_paused(&self, is_paused: bool) {
        if self.is_paused.swap(is_paused, Ordering::SeqCst) == is_paused {
            return;
        }
        let written =
            if is_paused { write_file(&self.dir, PAUSED, &[]) } else { remove(&self.dir, PAUSED) };
        if let Err(error) = written {
            warn!(queue = %self.name, %error, "cannot write down whether the queue is paused: after a restart it is as before");
        }
        self.changed.notify_one();
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::SeqCst)
    }

    /// Gives workers no more jobs, as the node shuts down.
    pub(super) fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.changed.notify_one();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Waits until the feeder has ended and the store is closed.
    pub(super) async fn closed(self: &Arc<Self>) {
        let mut has_ended = self.has_ended.subscribe();
        // The sender is in `self`, so this cannot fail.
        let _ = has_ended.wait_for(|ended| *ended).await;
    }
}

/// Puts the headers before a message.
pub(super) fn with_headers(headers: &Headers, value: Bytes) -> Bytes {
    let headers: Vec<(&str, &str)> = headers.iter().collect();
    // Texts can always be encoded.
    let mut body = postcard::to_allocvec(&headers).unwrap_or_else(|_| vec![0]);
    body.extend_from_slice(&value);
    body.into()
}

/// Splits what [`with_headers`] has made.
pub(super) fn split_headers(schema: Bytes, body: Bytes) -> Option<(Headers, StoredMessage)> {
    let (headers, value) = postcard::take_from_bytes::<Vec<(&str, &str)>>(&body).ok()?;
    let value = body.slice_ref(value);
    Some((headers.into_iter().collect(), StoredMessage { schema, value }))
}

pub(super) fn read_settings(dir: &Path) -> Option<Settings> {
    let bytes = fs::read(dir.join(SETTINGS)).ok()?;
    let (schema, value) = postcard::from_bytes::<(Vec<u8>, Vec<u8>)>(&bytes).ok()?;
    StoredMessage { schema: schema.into(), value: value.into() }.read().ok()
}

pub(super) fn write_settings(dir: &Path, settings: &Settings) -> io::Result<()> {
    let StoredMessage { schema, value } = StoredMessage::new(settings).map_err(io::Error::other)?;
    let bytes = postcard::to_allocvec(&(&schema[..], &value[..])).map_err(io::Error::other)?;
    write_file(dir, SETTINGS, &bytes)
}

fn remove(dir: &Path, name: &str) -> io::Result<()> {
    match fs::remove_file(dir.join(name)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => sync_dir(dir),
    }
}
