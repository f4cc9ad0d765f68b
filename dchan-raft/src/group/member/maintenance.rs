//! What each member does for its copy: it records commits, takes checkpoints, purges the log, deletes files, and
//! verifies blobs.

use std::{convert::Infallible, io, time::Duration};

use dchan_core::{LogLimit, Timers};
use openraft::{LogIdOptionExt, async_runtime::watch::WatchReceiver};
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use super::running::Running;
use crate::group::{
    disk::{Disk, failure::is_damage},
    store::compaction::Compaction,
    types::TARGET,
};

/// The interval at which the watermark is fsynced, the free space is measured, and a checkpoint is considered.
const TICK: Duration = Duration::from_millis(500);

/// The least time between two announcements of a leader. It bounds their cost while one commit follows another.
const ANNOUNCEMENT_PAUSE: Duration = Duration::from_millis(10);

/// The time after a checkpoint from which on a small gain of space justifies another.
const CALM_AFTER: Duration = Duration::from_secs(3);

/// The pause between two steps of the verification of all blobs, and between two verifications.
const SCRUB_PAUSE: Duration = Duration::from_millis(100);
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Runs for as long as the copy does. An error stops the copy.
pub(super) async fn run(running: &Running, timers: &Timers) -> Infallible {
    let mut compactor = Compactor { running, timers, last: Instant::now(), has_failed: false };
    let Err(error) = tokio::select! {
        biased;
        failed = record_commits(running, timers) => failed,
        failed = watch_disk(running, timers) => failed,
        failed = compactor.run() => failed,
        failed = scrub(running, timers) => failed,
        never = report_disk(&running.store.disk, timers) => match never {},
    };
    running.store.disk.fail(&error);
    std::future::pending().await
}

/// Writes each commit that no entry follows to the watermark, and announces it if this member leads.
///
/// Only a member that knows an entry as committed notices that others have lost it (protocol rule 81). While entries
/// follow each other, each one brings the commit before it to the followers, and its fsync writes the watermark.
async fn record_commits(running: &Running, timers: &Timers) -> io::Result<Infallible> {
    let Running { raft, store, .. } = running;
    loop {
        store.log.all_committed.notified().await;
        let leads = running.term.lock().is_some();

        if store.log.is_all_committed() {
            if leads {
                // Heartbeats travel apart from entries, so the next entry does not wait for this one.
                raft.trigger().heartbeat().await.map_err(io::Error::other)?;
            }
            let log = store.log.clone();
            store.disk.run(move || log.write_mark()).await?;
        }

        // A leader commits one entry at a time, so each of its commits is the last one for a moment.
        if leads {
            timers.sleep(ANNOUNCEMENT_PAUSE).await;
        }
    }
}

async fn watch_disk(running: &Running, timers: &Timers) -> io::Result<Infallible> {
    loop {
        timers.sleep(TICK).await;
        running.receiver.expire();
        let store = running.store.clone();
        let job = move || {
            store.disk.measure();
            store.log.sync_mark()
        };
        running.store.disk.run(job).await?;
    }
}

/// Logs that the disk is slow or full, for as long as it is. It never waits for the disk.
async fn report_disk(disk: &Disk, timers: &Timers) -> Infallible {
    let log = LogLimit::new(1, Duration::from_secs(60));
    loop {
        timers.sleep(TICK).await;
        if let Some(reason) = disk.slowness()
            && log.pass("slow").is_some()
        {
            warn!(target: TARGET, reason, "the disk under the replicated queues is slow: check it");
        }
        if disk.lacks_room() && log.pass("full").is_some() {
            warn!(target: TARGET, free = disk.free(), needed = disk.reserve(), "the disk under the replicated queues is nearly full: make room on it");
        }
    }
}

/// Verifies all blobs after each start and once a day, so that a damaged copy is replaced while the others are intact.
async fn scrub(running: &Running, timers: &Timers) -> io::Result<Infallible> {
    let mut first = 0;
    loop {
        let store = running.store.clone();
        let next = running.store.disk.run(move || store.verify_blobs(first)).await?;
        timers.sleep(if next.is_some() { SCRUB_PAUSE } else { SCRUB_INTERVAL }).await;
        first = next.unwrap_or(0);
    }
}

struct Compactor<'a> {
    running: &'a Running,
    timers: &'a Timers,
    /// When the last checkpoint was finished.
    last: Instant,
    has_failed: bool,
}

impl Compactor<'_> {
    async fn run(&mut self) -> io::Result<Infallible> {
        let store = &self.running.store;
        loop {
            tokio::select! {
                biased;
                () = store.log.segments_changed.notified() => {}
                () = self.timers.sleep(TICK) => {}
            }
            if let Some(term) = self.running.term.lock().as_ref() {
                self.running.followers.update_needed_from(term.term());
            }
            let pause = self.checkpoint_if_due().await?;
            self.purge().await?;
            if store.disk.has_unused_files() {
                let disk = store.disk.clone();
                store.disk.run(move || disk.collect()).await?;
            }
            if !pause.is_zero() {
                self.timers.sleep(pause).await;
            }
        }
    }

    /// Takes a checkpoint if the log has grown by the checkpoint's size, or if it frees enough space. Returns how long
    /// to pause, so that checkpoints take at most half of the time.
    async fn checkpoint_if_due(&mut self) -> io::Result<Duration> {
        let (store, segment) = (&self.running.store, self.running.store.disk.segment);
        let size = store.checkpoint().map_or(0, |checkpoint| checkpoint.size);
        let (applied, backlog) = {
            let applied = store.applied.lock();
            (applied.header.applied, applied.backlog.log)
        };
        let lacks_room = store.disk.lacks_room();
        let (min_backlog, min_gain) = match segment.max(size) {
            _ if lacks_room => ((segment / 16).max(size / 8).min(segment), segment / 16),
            much if self.last.elapsed() > CALM_AFTER => (much, (segment / 16).max(size / 4)),
            much => (much, much),
        };
        let compaction = Compaction::plan(store);
        let released = store.log.segments_before(self.first_kept().min(applied.next_index()));
        let frees_log = Compaction::gain_of(store, &released) >= min_gain;
        if frees_log {
            store.log.roll().await?;
        }
        if backlog < min_backlog && compaction.gain < min_gain && !(frees_log && backlog > 0) {
            return Ok(Duration::ZERO);
        }
        self.checkpoint(compaction).await
    }

    async fn checkpoint(&mut self, compaction: Compaction) -> io::Result<Duration> {
        let (store, began) = (self.running.store.clone(), Instant::now());
        let write = move || store.write_checkpoint(&compaction.files).map(|written| written.size);
        let written = self.running.store.disk.run(write).await;
        self.last = Instant::now();
        let time = self.last - began;
        match written {
            Ok(bytes) => {
                debug!(target: TARGET, bytes, ?time, "a checkpoint is written");
                self.has_failed = false;
                Ok(time)
            }
            Err(error) if is_damage(&error) || self.running.store.disk.check().is_err() => {
                Err(error)
            }
            Err(error) => {
                if !std::mem::replace(&mut self.has_failed, true) {
                    warn!(target: TARGET, %error, "cannot write a checkpoint of the replicated queues, so their log grows: make room on the disk");
                }
                Ok(TICK + 4 * time)
            }
        }
    }

    /// Returns the first index that is kept for other members. How much log they may hold back depends on the size of
    /// the snapshot that they would need otherwise.
    fn first_kept(&self) -> u64 {
        let Running { store, followers, .. } = self.running;
        let (segment, snapshot) = (store.disk.segment, store.checkpoint());
        let snapshot = snapshot.map_or(0, |checkpoint| checkpoint.size + checkpoint.blob_bytes);
        let bytes = match () {
            () if store.disk.lacks_room() => segment,
            () if followers.is_any_catching_up() => (2 * snapshot).max(8 * segment),
            () => snapshot.clamp(2 * segment, 8 * segment),
        };
        followers.needed_from().max(store.log.index_of_last_bytes(bytes))
    }

    /// Tells openraft of the latest checkpoint, and has it purge the entries in it that nobody needs.
    async fn purge(&self) -> io::Result<()> {
        let Running { raft, store, followers, .. } = self.running;
        let stored = store.checkpoint().and_then(|checkpoint| checkpoint.header.applied);
        let mut metrics = raft.metrics();
        if metrics.borrow_watched().snapshot < stored {
            raft.trigger().snapshot().await.map_err(io::Error::other)?;
            let learned = async {
                while metrics.borrow_watched().snapshot < stored && metrics.changed().await.is_ok()
                {
                }
            };
            let _is_late = timeout(TICK, learned).await;
        }
        let before = metrics.borrow_watched().snapshot.next_index();
        let before = before.min(self.first_kept());
        // A purge costs a write, which only a segment is worth.
        let tail = store.log.segments().last().map(|file| file.number);
        let frees = store
            .log
            .segments_before(before)
            .first()
            .is_some_and(|file| Some(file.number) != tail);
        if frees && before > store.log.purged().next_index() {
            raft.trigger().purge_log(before - 1).await.map_err(io::Error::other)?;
            followers.set_purged_before(before);
        }
        Ok(())
    }
}
