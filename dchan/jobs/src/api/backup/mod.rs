//! Backups of all queues, and their restore.
//!
//! A backup is a head, followed by *frames*. A frame has *sections*, each of which has some *records* of one queue. The
//! frame without sections ends the backup. `take` writes such a `file`, and `restore` and `export` read it.

mod export;
mod file;
mod restore;
mod take;

use std::{
    collections::HashSet,
    fmt, io,
    path::PathBuf,
    pin::Pin,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use dchan_core::{JobId, Namespace, Node};

pub use self::{
    export::export_backup,
    file::copy_backup,
    restore::{check_backup, resume_restored},
};
use crate::{
    QueueError,
    client::ClientError,
    entry::backup::{Head, Record, Section},
    node::replicated::Replicated,
};

/// Writes or restores a backup when it is awaited. Returned by `Node::backup` and `Node::restore`.
#[must_use = "nothing happens until this is awaited"]
pub struct Backup {
    /// Keeps the node running.
    _node: Node,
    replicated: Arc<Replicated>,
    path: PathBuf,
    is_restore: bool,
    /// The queues to restore. If there are none, all are.
    only: Vec<Namespace>,
    on_progress: Box<OnProgress>,
}

/// Gets the number of jobs so far, and the number of all jobs.
type OnProgress = dyn Fn(u64, u64) + Send + Sync;

/// What a backup contains.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSummary {
    /// The moment that it shows, by the leader's clock.
    pub taken_at: SystemTime,
    /// The number of queues.
    pub queues: u64,
    /// The number of jobs, in any state.
    pub jobs: u64,
    /// The number of schedules.
    pub schedules: u64,
    /// The number of [remembered](crate::ReplicatedPush::remember) ids.
    pub remembered: u64,
    /// The number of subscriptions to topics.
    pub subscriptions: u64,
    /// The number of batches, whether or not they have ended.
    pub batches: u64,
}

/// Sums up a backup, frame by frame.
struct Counter {
    summary: BackupSummary,
    /// The batches so far. Each can have several records.
    batches: HashSet<JobId>,
}

/// The error returned when a backup is not written, or not wholly restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The file cannot be read or written.
    #[error(transparent)]
    File(#[from] io::Error),
    /// The file is no backup, is cut off or damaged, or stems from a later release. Nothing was restored.
    #[error("{0}")]
    Invalid(String),
    /// The founders have refused, or have not answered. No queue was changed.
    #[error(transparent)]
    Queues(#[from] QueueError),
    /// The restore has begun, and has stopped for this reason. Repeating it is safe.
    #[error("{0}; the restore is unfinished, and can be repeated")]
    Unfinished(Box<BackupError>),
}

impl Backup {
    #[doc(hidden)]
    pub fn write(node: Node, replicated: Arc<Replicated>, path: PathBuf) -> Self {
        Self {
            _node: node,
            replicated,
            path,
            is_restore: false,
            only: Vec::new(),
            on_progress: Box::new(|_, _| {}),
        }
    }

    #[doc(hidden)]
    pub fn restore(node: Node, replicated: Arc<Replicated>, path: PathBuf) -> Self {
        Self { is_restore: true, ..Self::write(node, replicated, path) }
    }

    /// Restricts a restore to these queues, unless there are none.
    #[doc(hidden)]
    pub fn only(self, queues: Vec<Namespace>) -> Self {
        Self { only: queues, ..self }
    }

    /// Calls `report` with the number of jobs so far and in all, about every 1,000 jobs.
    pub fn on_progress(self, report: impl Fn(u64, u64) + Send + Sync + 'static) -> Self {
        Self { on_progress: Box::new(report), ..self }
    }
}

impl IntoFuture for Backup {
    type Output = Result<BackupSummary, BackupError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        if self.is_restore {
            Box::pin(restore::run(self))
        } else {
            Box::pin(take::run(self))
        }
    }
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Counter {
    fn new(head: &Head) -> Self {
        let taken_at = UNIX_EPOCH.checked_add(Duration::from_millis(head.taken_at));
        let summary = BackupSummary {
            taken_at: taken_at.unwrap_or(UNIX_EPOCH),
            queues: 0,
            jobs: 0,
            schedules: 0,
            remembered: 0,
            subscriptions: 0,
            batches: 0,
        };
        Self { summary, batches: HashSet::new() }
    }

    /// Adds the records of one frame.
    fn count(&mut self, frame: &[Section]) {
        let summary = &mut self.summary;
        for record in frame.iter().flat_map(|section| &section.records) {
            match record {
                Record::Queue(_) => summary.queues += 1,
                Record::Schedule(_) => summary.schedules += 1,
                Record::Job(..) | Record::JobWithRole(..) | Record::JobWithSupplement(..) => {
                    summary.jobs += 1
                }
                Record::Remembered(..) => summary.remembered += 1,
                Record::Subscription { .. } => summary.subscriptions += 1,
                Record::Batch(id, ..) => {
                    let is_new = self.batches.insert(*id);
                    summary.batches += u64::from(is_new);
                }
                Record::Part(_) => {}
            }
        }
    }
}

impl From<ClientError> for BackupError {
    fn from(error: ClientError) -> Self {
        Self::Queues(error.into())
    }
}
