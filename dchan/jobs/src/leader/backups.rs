//! Serves backups. Each has a task, which reads one frame of its snapshot whenever the client asks for one.
//!
//! A snapshot pins the old version of whatever the queues change meanwhile, which the state does not count. So the task
//! also measures that, and ends the backup before it takes the leader beyond its limit on memory.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use dchan_core::internal::environment;
use dchan_report::internal::ByteSize;
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout, timeout_at},
};
use tracing::warn;

use super::Leader;
use crate::{
    entry::backup::{Additions, Head, encode},
    protocol::{Answer, BackupRequest},
    state::{LaterTables, Snapshot, group_time},
    targets,
    view::budget::Budget,
};

const MAX_BACKUPS: usize = 8;

/// A backup that nobody reads for this time is dropped, because it keeps old files from being deleted.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two measurements of the memory that a backup pins.
const MEMORY_CHECK_PERIOD: Duration = Duration::from_millis(250);

/// The index of a frame, and where to send it.
type Read = (u64, oneshot::Sender<Answer>);

/// The tasks of the backups, by their ids.
pub(super) type Backups = Mutex<BTreeMap<u64, mpsc::Sender<Read>>>;

/// Handles a request like [`Leader::answer`].
pub(super) async fn answer(leader: &Arc<Leader>, request: BackupRequest) -> Option<Answer> {
    match request {
        BackupRequest::Begin | BackupRequest::Begin2 => {
            leader.term.confirm().await.ok()?;
            Some(match (begin(leader), request) {
                (Err(reason), _) => Answer::Refused(reason),
                (Ok((head, additions)), BackupRequest::Begin2) => {
                    Answer::BackupBegun2(head, additions)
                }
                (Ok((head, additions)), _) => {
                    if additions != Additions::default() {
                        warn!(target: targets::BACKUP, "a program of dchan 0.5 takes a backup, which lacks the bounds of the queues: upgrade it");
                    }
                    Answer::BackupBegun(head)
                }
            })
        }
        BackupRequest::Frame { backup, index } => {
            Some(read(leader, backup, index).await.unwrap_or(Answer::BackupFrame(None)))
        }
    }
}

fn begin(leader: &Arc<Leader>) -> Result<(Head, Additions), String> {
    let mut backups = leader.backups.lock();
    backups.retain(|_, task| !task.is_closed());
    if backups.len() >= MAX_BACKUPS {
        return Err(format!(
            "{MAX_BACKUPS} backups are being taken, or were given up in the last {IDLE_TIMEOUT:?}"
        ));
    }
    let snapshot = take(leader)?;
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

fn take(leader: &Leader) -> Result<Snapshot, String> {
    let now = group_time(leader.group.now());
    let wall = leader.wall_clock.now();
    leader.with(|agenda, state| {
        if state.queues_after(None).any(|queue| state.is_restoring(queue)) {
            return Err(
                "a restore is unfinished, so a backup would lack jobs: repeat the restore first"
                    .into(),
            );
        }
        let blobs = leader.group.pin_blobs().map_err(|error| error.to_string())?;
        Ok(Snapshot::new(
            state,
            agenda.running().collect(),
            blobs,
            environment::unpredictable(),
            now,
            wall,
        ))
    })
}

async fn read(leader: &Leader, backup: u64, index: u64) -> Option<Answer> {
    let task = leader.backups.lock().get(&backup)?.clone();
    let (reply, replied) = oneshot::channel();
    task.send((index, reply)).await.ok()?;
    replied.await.ok()
}

async fn serve(leader: &Leader, mut snapshot: Snapshot, mut reads: mpsc::Receiver<Read>) {
    let mut next = 0_u64;
    let mut frame = Bytes::new();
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
            Err(_) if Instant::now() < idle_at => continue,
            Ok(None) | Err(_) => return,
        };

        if index == next {
            let reading = environment::spawn_reading(move || (snapshot.next_frame(), snapshot));
            // A failed read stops this replica, which logs the cause. The client begins anew with the next leader.
            let Ok((Ok(sections), rest)) = reading.await else {
                return;
            };
            snapshot = rest;
            is_over = sections.is_empty();
            frame = encode(&sections);
            next += 1;
        }
        if Some(index) == next.checked_sub(1) {
            // An error means that the client has stopped waiting.
            let _ = reply.send(Answer::BackupFrame(Some(frame.clone())));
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

    let (used, later) = leader.group.read(|state| {
        let later = leader.group.pin_blobs().map(|blobs| LaterTables::new(state, blobs));
        (state.total_usage().memory, later)
    });
    let later = later.map_err(|error| error.to_string())?;
    let backups = leader.backups.lock().values().filter(|task| !task.is_closed()).count();
    let share = budget.room_for_backups(used) / backups.max(1) as u64;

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
