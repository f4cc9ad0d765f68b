//! What a queue on this node's disk knows about the move of its jobs.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use dchan_core::{
    JobId,
    internal::{environment, fs},
};
use dchan_jobs::internal::Origin;
use dchan_report::internal::STUCK_MOVE;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, oneshot, watch},
    time::Instant,
};
use tracing::warn;

use crate::{
    home::{Home, remove},
    store::{Store, write_file},
    targets,
};

/// The file that holds the [`Plan`] during a move, encoded with postcard.
const PLAN_FILE: &str = "moving";
/// The file with the receipts of the jobs that have moved last, encoded with postcard.
const RECEIPTS_FILE: &str = "receipts";
/// The file that exists once a program has opened the queue on its own disk.
const OWN_FILE: &str = "own";

/// The part of a [`Home`] that its [mover](super::mover) shares with other tasks.
pub(crate) struct Departure {
    /// A program has opened the queue, so its jobs move only on request.
    is_own: AtomicBool,
    /// Each push in progress has a receiver.
    pushes: Mutex<watch::Sender<()>>,
    /// The plan that is on the disk.
    pub(super) plan: Mutex<Option<Plan>>,
    /// The requests that the mover has yet to take. `None` while there is no mover.
    pub(super) requests: Mutex<Option<Vec<Request>>>,
    pub(super) has_requests: Notify,
    /// When the move began, for as long as jobs wait for their transfer.
    pub(super) backlog: watch::Sender<Option<Instant>>,
    /// Why the jobs do not move.
    pub(super) problem: Mutex<Option<String>>,
}

/// Which jobs move. A restart goes on with them, and gives none of them to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    /// The jobs with lower numbers move.
    pub(super) end: u64,
    /// Identifies the pause that the queue had when the move began, so that it is carried over once.
    pub(super) pause: Option<u64>,
}

/// A request to move the jobs that the queue has now.
pub(super) enum Request {
    /// The name is replicated. This moves nothing if the queue is a program's own.
    Automatic,
    /// The caller waits until the plan is on the disk.
    Begin(Reply),
    /// The caller waits until the jobs have moved.
    Complete(Reply),
}

pub(super) type Reply = oneshot::Sender<Moved>;

/// The result of a request. It is sent to other nodes, so fields may only be added.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Moved {
    pub(super) jobs: usize,
    /// Why the move is not complete.
    pub(super) problem: Option<String>,
}

impl Moved {
    pub(super) fn failed(problem: impl ToString) -> Self {
        Self { jobs: 0, problem: Some(problem.to_string()) }
    }
}

impl Departure {
    /// Reads the plan of a store that was just opened, and holds its jobs. Blocks.
    pub(crate) fn open(dir: &Path, store: &Store) -> Self {
        let plan = Plan::read(dir).unwrap_or_else(|error| {
            // Any job may be in the replicated queue already, so none must run here.
            warn!(target: targets::MOVING_DEPARTURE, path = ?dir, %error, "cannot read which jobs are moving into the replicated queue: all of them move");
            Some(Plan { end: u64::MAX, pause: None })
        });
        // A salvage may have lowered the next number.
        let plan = plan.map(|plan| Plan { end: plan.end.min(store.next_number()), ..plan });
        plan.inspect(|plan| store.hold(plan.end));
        let (pushes, requests, has_requests, backlog, problem) = Default::default();
        let is_own = fs::exists(&dir.join(OWN_FILE)).into();
        Self { is_own, pushes, plan: Mutex::new(plan), requests, has_requests, backlog, problem }
    }

    /// Counts a push as in progress until the result is dropped.
    pub(crate) fn begin_push(&self) -> watch::Receiver<()> {
        self.pushes.lock().subscribe()
    }

    /// Waits for the pushes that are in progress now.
    pub(super) async fn earlier_pushes(&self) {
        let earlier = std::mem::take(&mut *self.pushes.lock());
        earlier.closed().await;
    }

    pub(super) fn is_own(&self) -> bool {
        self.is_own.load(SeqCst)
    }

    pub(crate) fn fault(&self) -> Option<String> {
        let problem = self.problem.lock().clone()?;
        Some(format!("{STUCK_MOVE}{problem}"))
    }
}

impl Plan {
    fn read(dir: &Path) -> io::Result<Option<Self>> {
        match fs::read(&dir.join(PLAN_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => postcard::from_bytes(&bytes?).map(Some).map_err(io::Error::other),
        }
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        write_file(dir, PLAN_FILE, &postcard::to_allocvec(self).map_err(io::Error::other)?)
    }
}

impl Home {
    /// Records that this node's program has opened the queue, so that a keeper does not move it by itself.
    pub(crate) async fn mark_as_own(&self) {
        if self.departure.is_own.swap(true, SeqCst) {
            return;
        }
        let dir = self.dir.clone();
        let written = environment::spawn_blocking(move || write_file(&dir, OWN_FILE, &[])).await;
        if let Err(error) = written.unwrap_or_else(|error| Err(error.into())) {
            warn!(target: targets::MOVING_DEPARTURE, queue = %self.name, %error, "cannot write down that the queue is this program's own: after a restart, its jobs may move into a replicated queue with its name");
        }
    }

    /// Writes or removes the plan, and then holds exactly its jobs.
    pub(super) async fn set_plan(self: &Arc<Self>, plan: Option<Plan>) -> Result<(), String> {
        let dir = self.dir.clone();
        let writing = environment::spawn_blocking(move || match plan {
            Some(plan) => plan.write(&dir),
            None => remove(&dir, RECEIPTS_FILE).and_then(|()| remove(&dir, PLAN_FILE)),
        });
        let written = writing.await.unwrap_or_else(|error| Err(error.into()));
        written.map_err(|error| format!("cannot write down which jobs move: {error}"))?;
        let end = plan.map_or(0, |plan| plan.end);
        self.store.write_off_runtime(move |store| store.hold(end)).await;
        *self.departure.plan.lock() = plan;
        self.changed.notify_one();
        Ok(())
    }

    /// Writes down the receipts of jobs that are about to leave the store, so that a crash cannot keep them for ever.
    pub(super) async fn write_receipts(&self, receipts: Vec<Origin>) -> io::Result<()> {
        let dir = self.dir.clone();
        let bytes = postcard::to_allocvec(&receipts).map_err(io::Error::other)?;
        environment::spawn_blocking(move || write_file(&dir, RECEIPTS_FILE, &bytes)).await?
    }

    /// Reads the receipts that were written down last, of the jobs that have left the store.
    pub(super) async fn read_receipts(&self) -> io::Result<Vec<Origin>> {
        let path = self.dir.join(RECEIPTS_FILE);
        let bytes = match environment::spawn_reading(move || fs::read(&path)).await? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            read => read?,
        };
        let mut receipts: Vec<Origin> = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
        receipts.retain(|job| self.store.number(job.id.0).is_none());
        Ok(receipts)
    }

    /// Fails if this job, or any job for `None`, cannot be changed because it is moving.
    pub(crate) fn check_unheld(&self, job: Option<JobId>) -> Result<(), String> {
        let is_held = match job {
            Some(job) => self.store.is_held(job.0),
            None => !self.store.held(1, |_| true).0.is_empty(),
        };
        let reason =
            "its jobs are moving into the replicated queue: repeat this when they have moved";
        if is_held { Err(reason.into()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_plans_are_written_and_read() {
        let dir = tempfile::tempdir().unwrap();
        let plan = Plan { end: 300, pause: Some(7) };
        plan.write(dir.path()).unwrap();
        assert_eq!(std::fs::read(dir.path().join("moving")).unwrap(), [172, 2, 1, 7]);
        assert_eq!(Plan::read(dir.path()).unwrap(), Some(plan));
    }
}
