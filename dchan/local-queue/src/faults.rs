//! Tracks the queues of a node that are damaged or cannot be opened, and schedules attempts to
//! reopen them.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::{Duration, SystemTime},
};

use dchan_core::{
    Namespace, Node,
    internal::{QueueHost, fs},
};
use dchan_jobs::QueueStatus;
use tokio::time::Instant;
use tracing::error;

use crate::targets;

/// The minimum time between attempts to open a queue.
const MIN_REOPEN_DELAY: Duration = Duration::from_secs(2);
/// The time between attempts is at least this multiple of the duration of the last attempt.
const REOPEN_FACTOR: u32 = 100;

/// The faults of a node's queues.
#[derive(Default)]
pub(crate) struct Faults {
    /// The queues on disk that failed to open.
    closed: BTreeMap<Namespace, Closed>,
    /// The error for each queue whose copies failed to open.
    pub(crate) of_copies: BTreeMap<Namespace, String>,
    /// The queues that have a fault in the metrics.
    published: BTreeSet<Namespace>,
}

/// A queue that failed to open.
struct Closed {
    reason: String,
    /// The modification time of the directory. It changes when a salvage adds or removes files.
    modified: Option<SystemTime>,
    next_attempt: Instant,
}

/// What the disk shows of the directory of a queue.
pub(crate) enum DirState {
    Missing,
    Modified(Option<SystemTime>),
}

impl DirState {
    /// Blocks.
    pub(crate) fn read(dir: &Path) -> Self {
        if fs::exists(dir) {
            Self::Modified(fs::modified(dir))
        } else {
            Self::Missing
        }
    }
}

impl Faults {
    /// Records that opening a queue failed after `took`. A queue without a directory has no jobs,
    /// so it does not count as a fault.
    pub(crate) fn on_failed(
        &mut self,
        name: Namespace,
        dir: DirState,
        reason: String,
        took: Duration,
    ) {
        let next_attempt = Instant::now() + MIN_REOPEN_DELAY.max(took * REOPEN_FACTOR);
        if let DirState::Modified(modified) = dir {
            self.closed.insert(name, Closed { reason, modified, next_attempt });
        }
    }

    /// Makes another attempt due if the directory of a queue has changed, and forgets the queue if that is gone.
    pub(crate) fn on_checked(&mut self, name: &Namespace, dir: DirState) {
        match (dir, self.closed.get_mut(name)) {
            (DirState::Missing, _) => _ = self.closed.remove(name),
            (DirState::Modified(time), Some(closed)) if closed.modified != time => {
                closed.next_attempt = Instant::now();
            }
            (DirState::Modified(_), _) => {}
        }
    }

    /// Returns the queues that failed to open.
    pub(crate) fn closed(&self) -> Vec<Namespace> {
        self.closed.keys().cloned().collect()
    }

    /// Records that a queue is open. Returns whether it had failed to open before.
    pub(crate) fn on_opened(&mut self, name: &Namespace) -> bool {
        self.closed.remove(name).is_some()
    }

    /// Returns why a queue failed to open.
    pub(crate) fn reason(&self, name: &Namespace) -> Option<String> {
        self.closed.get(name).map(|closed| closed.reason.clone())
    }

    /// Like [`reason`](Self::reason), but returns `None` if another attempt is due.
    pub(crate) fn recent_reason(&self, name: &Namespace) -> Option<String> {
        self.closed
            .get(name)
            .filter(|closed| !closed.is_due())
            .map(|closed| closed.reason.clone())
    }

    /// Returns the queues for which another attempt is due.
    pub(crate) fn due(&self) -> Vec<Namespace> {
        let due = self.closed.iter().filter(|(_, closed)| closed.is_due());
        due.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the status of the queues that failed to open.
    pub(crate) fn status(&self) -> impl Iterator<Item = QueueStatus> {
        self.closed.iter().map(|(name, closed)| {
            let mut status = QueueStatus::empty(name.clone());
            status.fault = Some(closed.reason.clone());
            status.is_closed = true;
            status
        })
    }

    /// Publishes all faults in the node's metrics, and logs new ones. `damaged` has the faults of
    /// open queues, and `stuck` the reasons why jobs do not move, which are logged elsewhere.
    pub(crate) fn publish(
        &mut self,
        node: &Node,
        damaged: Vec<(Namespace, String)>,
        stuck: BTreeMap<Namespace, String>,
    ) {
        let mut faults = stuck.clone();
        faults.extend(self.of_copies.clone());
        faults.extend(damaged);
        faults
            .extend(self.closed.iter().map(|(name, closed)| (name.clone(), closed.reason.clone())));
        for name in std::mem::replace(&mut self.published, faults.keys().cloned().collect()) {
            if !faults.contains_key(&name) {
                QueueHost(node).set_fault(&name, None);
            }
        }
        for (name, fault) in faults {
            if QueueHost(node).set_fault(&name, Some(fault.clone()))
                && stuck.get(&name) != Some(&fault)
            {
                let is_closed = self.closed.contains_key(&name);
                let line = if is_closed {
                    "cannot open a queue"
                } else {
                    "a queue is damaged"
                };
                error!(target: targets::QUEUES, queue = %name, error = fault, "{line}");
            }
        }
    }
}

impl Closed {
    fn is_due(&self) -> bool {
        self.next_attempt <= Instant::now()
    }
}
