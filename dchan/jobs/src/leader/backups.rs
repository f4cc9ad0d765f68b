//! Serves backups. Each has a task, which reads one frame of its snapshot whenever the client asks for one.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use dchan_core::internal::environment;
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use tracing::warn;

use super::Leader;
use crate::{
    entry::backup::{Additions, Head, encode},
    protocol::{Answer, BackupRequest},
    state::{Snapshot, group_time},
    targets,
};

const MAX_BACKUPS: usize = 8;

/// A backup that nobody reads for this time is dropped, because it keeps old files from being deleted.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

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
    let term = leader.term.clone();
    tokio::spawn(environment::task(async move {
        tokio::select! {
            biased;
            () = term.ended() => {}
            () = serve(snapshot, reads) => {}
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

async fn serve(mut snapshot: Snapshot, mut reads: mpsc::Receiver<Read>) {
    let mut next = 0_u64;
    let mut frame = Bytes::new();
    let mut is_over = false;
    while !is_over && let Ok(Some((index, reply))) = timeout(IDLE_TIMEOUT, reads.recv()).await {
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
    }
}
