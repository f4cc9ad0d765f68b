//! What each member does for its replica: it records commits, takes checkpoints, purges the log, deletes files, and
//! verifies blobs.
//!
//! - A *checkpoint* is a file with the whole state after some entry. The entries up to there can then be *purged*.
//! - The log is a chain of files, its *segments*. A purge *releases* the segments that have only purged entries.
//! - A *blob* is a payload that the state still refers to, such as that of a waiting job. It stays where it has
//!   arrived, so a released segment is deleted only when its blobs are dead, or a checkpoint has moved them to another
//!   file. That move is a *compaction*, and is done for *sparse* files, of which much is dead.
//! - The *watermark* is a small file that says how far the log is fsynced, and which entry is committed.
//! - The disk *lacks space* if less than its reserve is free: two checkpoints and three segments.

use std::{convert::Infallible, io, time::Duration};

use dchan_core::{LogLimit, Timers};
use openraft::{LogIdOptionExt, async_runtime::watch::WatchReceiver};
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use super::running::Running;
use crate::group::{
    disk::{Disk, failure::is_damage},
    store::compaction::Compaction,
};

/// The interval at which the watermark is fsynced, the free space is measured, and a checkpoint is considered.
const TICK: Duration = Duration::from_millis(500);

/// How long a leader waits for another entry, which would carry its last commit to the followers for free. It
/// announces a commit after at most twice this time.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(12);

/// When the last checkpoint is this old, and the log has hardly grown for as long, a small gain of space justifies another.
const CALM_AFTER: Duration = Duration::from_secs(3);

/// The pause between two steps of the verification of all blobs, and between two verifications.
const SCRUB_PAUSE: Duration = Duration::from_millis(100);
const SCRUB_INTERVAL: Duration = Duration::from_hours(24);

/// The least time between two warnings about the same problem of the disk.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// After a failed checkpoint, the next one waits for so many times the duration of the failed one.
const FAILED_CHECKPOINT_BACKOFF: u32 = 4;

/// Runs for as long as the replica does. An error stops the replica.
pub(super) async fn run(running: &Running, timers: &Timers) -> Infallible {
    let mut compactor =
        Compactor { running, timers, busy_at: Instant::now(), backlog_then: 0, has_failed: false };
    let Err(error) = tokio::select! {
        biased;
        failed = record_commits(running, timers) => failed,
        failed = watch_disk(running, timers) => failed,
        failed = compactor.run() => failed,
        failed = scrub(running, timers) => failed,
        never = report_disk(&running.store.disk, timers) => match never {},
    };

    // The monitor sees that the disk has stopped, and drops this future.
    running.store.disk.fail(&error);
    std::future::pending().await
}

/// Writes each commit that no entry follows to the watermark, and announces it if this member leads.
///
/// If other founders are started from older files, only a member that knows an entry as committed notices that they
/// have lost it (rule `raft-commit-mark`). While entries follow each other, each one brings the commit before it to the
/// followers, and its fsync writes the watermark.
async fn record_commits(running: &Running, timers: &Timers) -> io::Result<Infallible> {
    let Running { raft, store, .. } = running;
    loop {
        store.log.all_committed.notified().await;
        let leads = running.leads();

        if leads {
            // Each of a leader's commits is the last one for a moment, as it commits one entry at a time.
            let last = store.log.last();
            timers.sleep(ANNOUNCEMENT_DELAY).await;
            if store.log.last() != last {
                continue;
            }
        }

        // Another entry may have been appended since the notification.
        if store.log.is_all_committed() {
            if leads {
                // Heartbeats travel apart from entries, so the next entry does not wait for this one.
                raft.trigger().heartbeat().await.map_err(io::Error::other)?;
            }
            let log = store.log.clone();
            store.disk.run(move || log.write_mark()).await?;
        }
    }
}

/// Does the periodic work: drops an abandoned snapshot, measures the free space, and fsyncs the watermark.
async fn watch_disk(running: &Running, timers: &Timers) -> io::Result<Infallible> {
    loop {
        timers.sleep(TICK).await;
        running.receiver.expire();

        let store = running.store.clone();
        let task = move || {
            store.disk.measure_free_space();
            store.log.sync_mark()
        };
        running.store.disk.run(task).await?;
    }
}

/// Logs that the disk is slow or full, for as long as it is. It never waits for the disk.
async fn report_disk(disk: &Disk, timers: &Timers) -> Infallible {
    let log_limit = LogLimit::new(1, WARNING_INTERVAL);
    loop {
        timers.sleep(TICK).await;

        if let Some(reason) = disk.slowness()
            && log_limit.pass("slow").is_some()
        {
            warn!(reason, "the disk under the replicated queues is slow: check it");
        }
        if disk.lacks_space() && log_limit.pass("full").is_some() {
            warn!(
                free = disk.free(),
                needed = disk.reserve(),
                "the disk under the replicated queues is nearly full: make room on it"
            );
        }
    }
}

/// Verifies all blobs after each start and once a day, so that a damaged replica is replaced while the others are intact.
/// A wrong checksum is returned as an error, which stops the replica.
async fn scrub(running: &Running, timers: &Timers) -> io::Result<Infallible> {
    // The number of the blob with which the next step begins.
    let mut first = 0;
    loop {
        let store = running.store.clone();
        let next = running.store.disk.run(move || store.verify_blobs(first)).await?;

        if let Some(next) = next {
            first = next;
            timers.sleep(SCRUB_PAUSE).await;
        } else {
            // All blobs are verified.
            first = 0;
            timers.sleep(SCRUB_INTERVAL).await;
        }
    }
}

/// Frees disk space: it takes checkpoints, purges the entries that are in them, and deletes the files without a use.
struct Compactor<'a> {
    running: &'a Running,
    timers: &'a Timers,
    /// When the last checkpoint was finished, or the log has last grown by a small gain.
    busy_at: Instant,
    /// The size of the entries that were applied between the last checkpoint and `busy_at`.
    backlog_then: u64,
    /// Whether the last checkpoint has failed. Only the first failure in a row is logged.
    has_failed: bool,
}

/// What justifies a checkpoint, in bytes. Either is enough.
struct Thresholds {
    /// The size of the entries that were applied since the last checkpoint.
    backlog: u64,
    /// The space that the checkpoint frees.
    gain: u64,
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

            // The leader works out which entries the members still need. The followers hear it from the leader.
            if let Some(term) = self.running.term.lock().as_ref() {
                self.running.followers.update_needed_from(term.term());
            }

            let pause = self.checkpoint_if_due().await?;
            self.purge().await?;
            if store.disk.has_unused_files() {
                let disk = store.disk.clone();
                store.disk.run(move || disk.delete_unused_files()).await?;
            }

            if !pause.is_zero() {
                self.timers.sleep(pause).await;
            }
        }
    }

    /// Takes a checkpoint if the log has grown by the checkpoint's size, or if it frees enough space. Returns how long
    /// to pause, so that checkpoints take at most half of the time.
    async fn checkpoint_if_due(&mut self) -> io::Result<Duration> {
        let store = &self.running.store;
        let checkpoint_size = store.checkpoint().map_or(0, |checkpoint| checkpoint.size);
        let (last_applied, backlog) = {
            let applied = store.applied.lock();
            (applied.header.applied, applied.backlog.log)
        };
        if backlog.abs_diff(self.backlog_then) >= self.small_gain() {
            self.busy_at = Instant::now();
            self.backlog_then = backlog;
        }
        let min = self.thresholds(checkpoint_size);

        // A checkpoint frees space in two ways. It moves the live blobs out of sparse files that the log has released,
        // and it lets the log release the segments whose entries are applied and needed by no other member.
        let compaction = Compaction::plan(store);
        let purgeable_before = self.first_kept().min(last_applied.next_index());
        let purgeable = store.log.segments_before(purgeable_before);
        let is_purge_worthwhile = Compaction::gain_of(store, &purgeable) >= min.gain;
        if is_purge_worthwhile {
            // The segment that is being written can be released only once the log continues in another one.
            store.log.roll().await?;
        }

        // Only entries that are in a checkpoint can be purged.
        let purge_needs_checkpoint = is_purge_worthwhile && backlog > 0;
        let is_due =
            backlog >= min.backlog || compaction.gain >= min.gain || purge_needs_checkpoint;
        if !is_due {
            return Ok(Duration::ZERO);
        }
        self.checkpoint(compaction).await
    }

    /// Returns what justifies another checkpoint, if the last one has `checkpoint_size` bytes.
    fn thresholds(&self, checkpoint_size: u64) -> Thresholds {
        let disk = &self.running.store.disk;
        let small_gain = self.small_gain();
        if disk.lacks_space() {
            // Space matters more than the cost of writing the state again and again.
            let backlog = small_gain.max(checkpoint_size / 8).min(disk.segment_size);
            return Thresholds { backlog, gain: small_gain };
        }

        // A checkpoint writes the whole state, so it usually has to save at least as much as it writes. It also takes
        // a processor and the disk from the pushes, so less is enough only while there are few of those.
        let backlog = disk.segment_size.max(checkpoint_size);
        let gain = if self.busy_at.elapsed() > CALM_AFTER {
            small_gain.max(checkpoint_size / 4)
        } else {
            backlog
        };
        Thresholds { backlog, gain }
    }

    fn small_gain(&self) -> u64 {
        self.running.store.disk.segment_size / 16
    }

    /// Writes a checkpoint, and returns how long to pause before the next one. An error stops the replica.
    async fn checkpoint(&mut self, compaction: Compaction) -> io::Result<Duration> {
        let store = self.running.store.clone();
        let began = Instant::now();
        let task = move || store.write_checkpoint(&compaction.files).map(|written| written.size);
        let written = self.running.store.disk.run(task).await;
        let time = began.elapsed();
        self.busy_at = Instant::now();
        self.backlog_then = self.running.store.applied.lock().backlog.log;

        match written {
            Ok(bytes) => {
                debug!(bytes, ?time, "a checkpoint is written");
                self.has_failed = false;
                Ok(time)
            }
            Err(error) if is_damage(&error) || self.running.store.disk.check().is_err() => {
                Err(error)
            }
            // After any other error, such as a full disk, the log still has all entries, and the replica goes on.
            Err(error) => {
                if !self.has_failed {
                    warn!(%error, "cannot write a checkpoint of the replicated queues, so their log grows: make room on the disk");
                }
                self.has_failed = true;
                Ok(TICK + FAILED_CHECKPOINT_BACKOFF * time)
            }
        }
    }

    /// Returns the first index that is kept for other members. How much log they may hold back depends on the size of
    /// the snapshot that they would need otherwise.
    fn first_kept(&self) -> u64 {
        let Running { store, followers, .. } = self.running;
        let segment_size = store.disk.segment_size;
        let checkpoint = store.checkpoint();
        let snapshot_size =
            checkpoint.map_or(0, |checkpoint| checkpoint.size + checkpoint.blob_bytes);

        let max_kept_bytes = if store.disk.lacks_space() {
            segment_size
        } else if followers.is_any_catching_up() {
            // A follower that receives a snapshot needs all entries after it, or it would need the next snapshot too.
            (2 * snapshot_size).max(8 * segment_size)
        } else {
            snapshot_size.clamp(2 * segment_size, 8 * segment_size)
        };
        // Entries are kept from the first one that a member lacks, but only within the last `max_kept_bytes` of the
        // log. A member that is further behind gets a snapshot.
        followers.needed_from().max(store.log.index_of_last_bytes(max_kept_bytes))
    }

    /// Tells openraft of the latest checkpoint, and has it purge the entries in it that nobody needs.
    async fn purge(&self) -> io::Result<()> {
        let Running { raft, store, followers, .. } = self.running;

        // openraft purges only entries of a snapshot that it has asked for. It gets the checkpoint when it asks.
        let checkpointed = store.checkpoint().and_then(|checkpoint| checkpoint.header.applied);
        let mut metrics = raft.metrics();
        if metrics.borrow_watched().snapshot < checkpointed {
            raft.trigger().snapshot().await.map_err(io::Error::other)?;
            let learning = async {
                while metrics.borrow_watched().snapshot < checkpointed {
                    if metrics.changed().await.is_err() {
                        break;
                    }
                }
            };
            // If openraft is late, the entries of this checkpoint are purged in a later call.
            let _is_late = timeout(TICK, learning).await;
        }

        let snapshot_end = metrics.borrow_watched().snapshot.next_index();
        let before = snapshot_end.min(self.first_kept());

        // A purge costs a write, so it must release a segment. The last segment stays, as the log is written to it.
        let last_segment = store.log.segments().last().map(|file| file.number);
        let first_released = store.log.segments_before(before).first().map(|file| file.number);
        let releases_segment = first_released.is_some() && first_released != last_segment;
        if releases_segment && before > store.log.purged().next_index() {
            raft.trigger().purge_log(before - 1).await.map_err(io::Error::other)?;
            // This ends the replication to followers that still need those entries, for which openraft would put the
            // purge off.
            followers.set_purged_before(before);
        }
        Ok(())
    }
}
