//! Serves backups (rule `backup-snapshot`). Each has a task, which reads one frame of its snapshot whenever the client
//! asks for one.
//!
//! A snapshot pins the old version of whatever the queues change meanwhile, which the state does not count. So the task
//! also measures that, and ends the backup before it takes the leader beyond its limit on memory.
//!
//! A *snapshot* is a copy-on-write copy of the queues at one moment. A *frame* is its next records, of about 192 KiB.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use dchan_core::internal::environment;
use dchan_report::internal::ByteSize;
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout, timeout_at},
};

use super::Leader;
use crate::{
    entry::backup::{Additions, Head, encode},
    protocol::{Answer, BackupRequest},
    state::{LaterTables, Snapshot, raft_time},
    view::budget::Budget,
};

/// The number of backups that a leader serves at a time.
const MAX_BACKUPS: usize = 8;

/// A backup that nobody reads for this time is dropped, because it keeps old files from being deleted.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two measurements of the memory that a backup pins.
const MEMORY_CHECK_PERIOD: Duration = Duration::from_millis(250);

/// A client's request for a frame: its index, and where to send it.
type Read = (u64, oneshot::Sender<Answer>);

/// The tasks of the backups, by their ids.
pub(super) type Backups = Mutex<BTreeMap<u64, mpsc::Sender<Read>>>;

/// Handles a request like [`Leader::answer`].
pub(super) async fn answer(leader: &Arc<Leader>, request: BackupRequest) -> Option<Answer> {
    match request {
        BackupRequest::Begin => {
            // The snapshot must contain all that was committed before the request.
            leader.term.confirm().await.ok()?;
            Some(match begin(leader) {
                Ok((head, additions)) => Answer::BackupBegun(head, additions),
                Err(reason) => Answer::Refused(reason),
            })
        }
        BackupRequest::Frame { backup, index } => {
            Some(read(leader, backup, index).await.unwrap_or(Answer::BackupFrame(None)))
        }
    }
}

/// Takes a snapshot, and starts the task that serves it.
fn begin(leader: &Arc<Leader>) -> Result<(Head, Additions), String> {
    let mut backups = leader.backups.lock();
    backups.retain(|_, task| !task.is_closed());
    if backups.len() >= MAX_BACKUPS {
        return Err(format!(
            "{MAX_BACKUPS} backups are being taken, or were given up in the last {IDLE_TIMEOUT:?}"
        ));
    }

    let snapshot = take_snapshot(leader)?;
    let head = snapshot.head.clone();
    let additions = snapshot.additions.clone();

    let (task, reads) = mpsc::channel(1);
    backups.insert(head.id, task);
    let leader = leader.clone();
    tokio::spawn(environment::task(async move {
        tokio::select! {
            biased;
            () = leader.node.closing() => {}
            () = leader.term.ended() => {}
            () = serve(&leader, snapshot, reads) => {}
        }
    }));

    Ok((head, additions))
}

fn take_snapshot(leader: &Leader) -> Result<Snapshot, String> {
    let now = raft_time(leader.raft.now());
    let wall = leader.wall_clock.now();

    leader.with(|agenda, state| {
        if state.queues_after(None).any(|queue| state.is_restoring(queue)) {
            return Err(
                "a restore is unfinished, so a backup would lack jobs: repeat the restore first"
                    .into(),
            );
        }

        let blobs = leader.raft.pin_blobs().map_err(|error| error.to_string())?;
        let running = agenda.running().collect();
        let id = environment::unpredictable();
        Ok(Snapshot::new(state, running, blobs, id, now, wall))
    })
}

/// Asks the task of a backup for a frame. Returns `None` if there is no such task, or it does not have that frame.
async fn read(leader: &Leader, backup: u64, index: u64) -> Option<Answer> {
    let task = leader.backups.lock().get(&backup)?.clone();
    let (reply, replied) = oneshot::channel();
    task.send((index, reply)).await.ok()?;
    replied.await.ok()
}

/// Answers the requests for the frames of one backup. An empty frame is the last.
async fn serve(leader: &Leader, mut snapshot: Snapshot, mut reads: mpsc::Receiver<Read>) {
    let mut next_index = 0_u64;
    let mut last_frame = Bytes::new();
    let mut is_over = false;
    let mut idle_at = Instant::now() + IDLE_TIMEOUT;
    let mut check_at = Instant::now() + MEMORY_CHECK_PERIOD;

    while !is_over {
        if Instant::now() >= check_at {
            snapshot = match keep_if_it_fits(leader, snapshot).await {
                Ok(snapshot) => snapshot,
                Err(reason) => return refuse_next_read(reads, reason).await,
            };
            check_at = Instant::now() + MEMORY_CHECK_PERIOD;
        }

        let (index, reply) = match timeout_at(check_at, reads.recv()).await {
            Ok(Some(read)) => read,
            // It is only time for the next measurement.
            Err(_) if Instant::now() < idle_at => continue,
            Ok(None) | Err(_) => return,
        };

        if index == next_index {
            let reading = environment::spawn_reading(move || (snapshot.next_frame(), snapshot));
            // A failed read stops this replica, which logs the cause. The client begins anew with the next leader.
            let Ok((Ok(sections), rest)) = reading.await else {
                return;
            };
            snapshot = rest;
            is_over = sections.is_empty();
            last_frame = encode(&sections);
            next_index += 1;
        }

        // A client whose answer was lost asks for the last frame again. A request for any other frame is dropped.
        if Some(index) == next_index.checked_sub(1) {
            // An error means that the client has stopped waiting.
            let _ = reply.send(Answer::BackupFrame(Some(last_frame.clone())));
        }
        idle_at = Instant::now() + IDLE_TIMEOUT;
    }
}

/// Returns the snapshot, or drops it and says why, if it pins more than its share of this node's memory.
async fn keep_if_it_fits(leader: &Leader, snapshot: Snapshot) -> Result<Snapshot, String> {
    let budget = leader.node.view().borrow().nodes.get(&leader.node.id()).and_then(Budget::of);
    let Some(budget) = budget else {
        return Ok(snapshot);
    };

    // What the snapshot still shares with the present state costs nothing.
    let (used, later) = leader.raft.read(|state| {
        let later = leader.raft.pin_blobs().map(|blobs| LaterTables::new(state, blobs));
        (state.total_usage().memory, later)
    });
    let later = later.map_err(|error| error.to_string())?;

    // The backups share the memory that the queues leave, in equal parts.
    let backups = leader.backups.lock().values().filter(|task| !task.is_closed()).count();
    let share = budget.memory_for_backups(used) / backups.max(1) as u64;

    // Measuring and freeing both take long for many jobs.
    let measuring = environment::spawn_reading(move || {
        let pinned = snapshot.pinned_memory(&later);
        if pinned <= share {
            return Ok(snapshot);
        }
        Err(format!(
            "the backup was given up, as the jobs that have changed since it began take {} of memory, and {} has only {} \
             left for it: repeat it when the queues are shorter or paused, or raise --max-memory",
            ByteSize(pinned),
            budget.founder,
            ByteSize(share)
        ))
    });
    measuring.await.map_err(|error| error.to_string())?
}

/// Tells the client why its backup has ended, when it asks for the next frame.
async fn refuse_next_read(mut reads: mpsc::Receiver<Read>, reason: String) {
    if let Ok(Some((_, reply))) = timeout(IDLE_TIMEOUT, reads.recv()).await {
        // An error means that the client has stopped waiting.
        let _ = reply.send(Answer::Refused(reason));
    }
}
