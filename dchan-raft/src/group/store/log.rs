//! The log, with group commit: changes queue up, and one blocking task at a time writes all that have gathered.
//!
//! An entry can be read before that task has written it, as the [`LogIndex`] has it from the moment that it is
//! appended.
//!
//! - The log is a chain of files, its *segments*. Records go to the last one, the *tail*, and to *roll* is to begin a
//!   new tail.
//! - An entry's *slot* says where its record is: a segment, an offset and a length. It gets one once it is fsynced.
//! - To *purge* is to drop the oldest entries. That *releases* the segments which have no other entries.
//! - The *watermark* is a small file that says how far the log is fsynced, which entry is committed, and what time it
//!   is. Each `LogWriter::flush` writes it too, and takes a reading of the clocks for that.

use std::{io, ops::Range, sync::Arc};

use openraft::{LogIdOptionExt, storage::IOFlushed};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::log_index::LogIndex;
use crate::{
    group::{
        clock::Clock,
        disk::{DataFile, Disk, record::Slot, scan::Scan, watermark::Watermark, writer::LogWriter},
        latency::Measurement,
        types::{Entry, LogId, TypeConfig, Vote},
    },
    types::{
        election_hold::{ElectionHold, only_confirms},
        lineage::Lineage,
    },
};

/// For reading, a segment is divided into parts of this length. One task reads the entries that begin in one part.
const READ_PART_LEN: u32 = 1 << 20;

/// The log and the vote of one replica.
pub(crate) struct Log {
    disk: Arc<Disk>,
    clock: Arc<Clock>,
    index: Mutex<LogIndex>,
    /// The changes that wait for the writing task. `None` if no task is running.
    queue: Mutex<Option<Vec<Change>>>,
    writer: Mutex<LogWriter>,
    mark: Arc<Watermark>,
    /// Keeps this member out of pre-votes while openraft waits for a write, and for a moment after it. On a slow disk,
    /// the next election would otherwise begin before the last one is decided.
    pub(crate) election_hold: ElectionHold,
    /// Notified when entries have been fsynced, and the index has their slots.
    flushed: Notify,
    /// Notified when the log has got or lost a segment.
    pub(crate) segments_changed: Notify,
    /// Notified when the last entry of the log has been applied.
    pub(crate) all_committed: Notify,
}

/// What the writing task is asked to do.
enum Change {
    Append(Vec<Entry>, Completion),
    Vote(Vote),
    /// A vote that [only confirms](only_confirms) the stored one. It is fsynced together with the next record.
    ConfirmedVote(Vote),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to and including this one.
    Purge(LogId),
    /// Continues in a new segment, so that the present one can be released.
    Roll,
    /// Is answered when all changes before it are durable, except for a `ConfirmedVote`.
    Barrier(oneshot::Sender<()>),
}

/// The callback that tells openraft that an append is fsynced, and the measurement of how long that takes.
struct Completion {
    callback: IOFlushed<TypeConfig>,
    measurement: Measurement,
}

/// Appended entries that wait for the same fsync.
#[derive(Default)]
struct Unflushed {
    slots: Vec<Slot>,
    completions: Vec<Completion>,
}

impl Log {
    pub(crate) fn new(
        disk: Arc<Disk>,
        clock: Arc<Clock>,
        scan: Scan,
        writer: LogWriter,
        lineage: Lineage,
    ) -> Self {
        let mut index = LogIndex::default();
        index.lineage = lineage;
        index.vote = writer.meta().vote;
        index.purged = writer.meta().purged;
        index.slots = scan.slots;
        index.segments = writer.segments();

        Self {
            disk,
            clock,
            index: Mutex::new(index),
            queue: Mutex::new(None),
            mark: writer.mark.clone(),
            election_hold: ElectionHold::default(),
            writer: Mutex::new(writer),
            flushed: Notify::new(),
            segments_changed: Notify::new(),
            all_committed: Notify::new(),
        }
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.index.lock().vote
    }

    /// Forgets in memory that the candidate of the vote has won. That is [safe](only_confirms).
    pub(crate) fn unconfirm_vote(&self) {
        if let Some(vote) = &mut self.index.lock().vote {
            vote.committed = false;
        }
    }

    pub(crate) fn purged(&self) -> Option<LogId> {
        self.index.lock().purged
    }

    /// Returns the id of the last entry, which may be purged.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.index.lock().last()
    }

    pub(crate) fn lineage(&self) -> Lineage {
        self.index.lock().lineage.clone()
    }

    /// Takes the lineage of a snapshot that replaces the whole log.
    pub(super) fn set_lineage(&self, lineage: Lineage) {
        self.index.lock().lineage = lineage;
    }

    /// Returns the segments of the log, oldest first.
    pub(crate) fn segments(&self) -> Vec<Arc<DataFile>> {
        self.index.lock().segments.clone()
    }

    /// Returns the segments that a purge of the entries before the index `first_kept` would release, if the log were
    /// rolled first.
    pub(crate) fn segments_before(&self, first_kept: u64) -> Vec<Arc<DataFile>> {
        let index = self.index.lock();
        let Some(kept) = index.slots.get(index.slot_position(first_kept)) else {
            return index.segments.clone();
        };

        let before = index.segments.iter().take_while(|file| file.number < kept.file.number);
        before.cloned().collect()
    }

    /// Returns the index of the first entry in the newest segments that have at least `bytes` bytes together. Returns
    /// 0, which stands for the whole log, if that is shorter.
    pub(crate) fn index_of_last_bytes(&self, bytes: u64) -> u64 {
        let index = self.index.lock();
        let mut bytes_from_here = 0;
        for segment in index.segments.iter().rev() {
            bytes_from_here += segment.size();
            if bytes_from_here >= bytes {
                return index.first_index_from(segment.number);
            }
        }
        0
    }

    /// Returns the first entries of a range that the log has. They take at most `max_bytes`, but the first entry is
    /// returned whatever its size.
    pub(crate) async fn read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let (slots, recent) = self.index.lock().select(range, max_bytes);
        if slots.is_empty() {
            return Ok(recent);
        }

        let mut entries =
            self.read_slots(&slots).await.inspect_err(|error| self.disk.fail(error))?;
        entries.extend(recent);
        Ok(entries)
    }

    /// Reads entries in parts, and decodes them in the calling future. If the threads that read were to hold all
    /// entries, the heap of each such thread would keep that memory for good.
    async fn read_slots(&self, slots: &[Slot]) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::with_capacity(slots.len());
        for part in slots.chunk_by(is_in_same_part) {
            let disk = self.disk.clone();
            let to_read = part.to_vec();
            let task = move || to_read.iter().map(|slot| slot.read(&disk)).collect();
            let records: Vec<_> = self.disk.run_reads(task).await?;

            for (slot, record) in part.iter().zip(records) {
                entries.push(slot.decode(&record)?);
            }
        }
        Ok(entries)
    }

    /// Waits until an entry is fsynced, and returns where it is. Even a committed entry may have to be waited for, as
    /// the other voters can commit it without this member.
    pub(crate) async fn slot_of(&self, id: LogId) -> io::Result<Slot> {
        loop {
            // The wait begins before the search, so that no flush between the two is missed.
            let flushed = self.flushed.notified();
            let found = {
                let index = self.index.lock();
                index.slots.get(index.slot_position(id.index)).cloned()
            };
            match found {
                Some(slot) if slot.id == id => return Ok(slot),
                Some(_) => return Err(io::Error::other(format!("{id} is not in the log"))),
                None => {}
            }

            self.disk
                .stopped
                .run_until_cancelled(flushed)
                .await
                .ok_or_else(Disk::stopped_error)?;
        }
    }

    /// Makes entries readable at once, and calls `callback` when they are fsynced.
    pub(crate) async fn append(
        self: &Arc<Self>,
        entries: Vec<Entry>,
        callback: IOFlushed<TypeConfig>,
    ) -> io::Result<()> {
        self.disk.check()?;

        let is_congested = {
            let mut index = self.index.lock();
            for entry in &entries {
                index.push(entry.clone())?;
            }
            index.is_congested()
        };

        let measurement = self.disk.writes.begin();
        self.submit([Change::Append(entries, Completion { callback, measurement })]);

        // Entries stay in memory until they are fsynced. Holding openraft up bounds that memory on a slow disk.
        if is_congested {
            self.submit_and_wait(None).await?;
        }
        Ok(())
    }

    /// Stores a vote. It waits for the disk, unless the vote [only confirms](only_confirms) the stored one.
    pub(crate) async fn save_vote(self: &Arc<Self>, vote: Vote) -> io::Result<()> {
        if only_confirms(&vote, self.vote()) {
            self.disk.check()?;
            self.index.lock().vote = Some(vote);
            self.submit([Change::ConfirmedVote(vote)]);
            return Ok(());
        }

        let _measurement = self.disk.writes.begin();
        let write = self.submit_and_wait(Some(Change::Vote(vote)));
        self.election_hold.during(write).await
    }

    /// Removes the entries from an index on.
    pub(crate) async fn truncate(self: &Arc<Self>, from: u64) -> io::Result<()> {
        let write = self.submit_and_wait(Some(Change::Truncate(from)));
        self.election_hold.during(write).await
    }

    /// Removes the entries up to `upto`. It waits for the disk only if that moves the end of the log, after a snapshot.
    pub(crate) async fn purge(self: &Arc<Self>, upto: LogId) -> io::Result<()> {
        let moves_end = self.last().next_index() <= upto.index;
        self.index.lock().purge(upto);
        self.submit([Change::Purge(upto)]);

        if moves_end {
            self.election_hold.during(self.submit_and_wait(None)).await?;
        }
        Ok(())
    }

    /// Continues in a new segment, unless the present one is nearly empty.
    pub(crate) async fn roll(self: &Arc<Self>) -> io::Result<()> {
        self.submit_and_wait(Some(Change::Roll)).await
    }

    /// Notes that an entry is committed. The next write of the watermark records that.
    pub(super) fn note_committed(&self, id: LogId) {
        self.mark.note_committed(id);
        if self.is_all_committed() {
            self.all_committed.notify_one();
        }
    }

    /// Returns whether no entry follows the last one that was noted as committed.
    pub(crate) fn is_all_committed(&self) -> bool {
        self.mark.committed() == self.last()
    }

    /// Writes the watermark if it is outdated. It then outlasts the process, but not yet a power failure. Blocks.
    pub(crate) fn write_mark(&self) -> io::Result<()> {
        self.mark.update(self.clock.reading())
    }

    /// Fsyncs the watermark, with the present reading of the clocks. Blocks.
    pub(crate) fn sync_mark(&self) -> io::Result<()> {
        self.write_mark()?;
        self.mark.sync()
    }

    /// Submits a change if there is one, and waits until all changes so far are durable.
    async fn submit_and_wait(self: &Arc<Self>, change: Option<Change>) -> io::Result<()> {
        let (sender, done) = oneshot::channel();
        self.submit(change.into_iter().chain([Change::Barrier(sender)]));

        match self.disk.stopped.run_until_cancelled(done).await {
            Some(Ok(())) => Ok(()),
            _ => Err(Disk::stopped_error()),
        }
    }

    /// Queues changes, and starts the writing task unless it is running.
    fn submit(self: &Arc<Self>, changes: impl IntoIterator<Item = Change>) {
        let mut queue = self.queue.lock();
        let is_idle = queue.is_none();
        queue.get_or_insert_default().extend(changes);
        drop(queue);

        if is_idle {
            let log = self.clone();
            let task = move || log.write_queue().inspect_err(|error| log.disk.fail(error));
            // The task runs without its future. An error stops the replica, which is how those who wait learn of it.
            drop(self.disk.run(task));
        }
    }

    /// Writes until the queue is empty. After an error, the queue stays as it is, so no further task starts.
    fn write_queue(&self) -> io::Result<()> {
        let writer = &mut *self.writer.lock();
        while let Some(changes) = self.take_queue() {
            self.disk.check()?;

            let mut unflushed = Unflushed::default();
            for change in changes {
                self.write(writer, change, &mut unflushed)?;
            }
            self.flush(writer, &mut unflushed)?;
        }
        Ok(())
    }

    /// Takes the changes that have gathered. If there are none, the writing task must end.
    fn take_queue(&self) -> Option<Vec<Change>> {
        let mut queue = self.queue.lock();
        let changes = queue.take()?;
        if changes.is_empty() {
            // The queue is left as `None`, so the next change starts another task.
            return None;
        }

        *queue = Some(Vec::new());
        Some(changes)
    }

    /// Carries out one change. Appended entries are only added to `unflushed`.
    fn write(
        &self,
        writer: &mut LogWriter,
        change: Change,
        unflushed: &mut Unflushed,
    ) -> io::Result<()> {
        // Only consecutive appends share an fsync. Any other change finds the entries before it durable, and their
        // slots in the index.
        if !matches!(change, Change::Append(..)) {
            self.flush(writer, unflushed)?;
        }

        match change {
            Change::Append(entries, completion) => {
                for entry in &entries {
                    let slot = writer.append(entry)?;
                    unflushed.slots.push(slot);
                }
                unflushed.completions.push(completion);
            }
            Change::Vote(vote) => {
                writer.vote(vote)?;
                writer.flush(self.clock.reading())?;
                self.index.lock().vote = Some(vote);
            }
            Change::ConfirmedVote(vote) => writer.vote(vote)?,
            Change::Truncate(from) => {
                writer.truncate(from)?;
                writer.flush(self.clock.reading())?;
                self.index.lock().truncate(from);
            }
            Change::Purge(upto) => self.write_purge(writer, Some(upto))?,
            Change::Roll => self.write_roll(writer)?,
            // The caller may have stopped waiting.
            Change::Barrier(done) => _ = done.send(()),
        }
        Ok(())
    }

    /// Fsyncs the appended entries, gives their slots to the index, and then tells openraft.
    fn flush(&self, writer: &mut LogWriter, unflushed: &mut Unflushed) -> io::Result<()> {
        let Unflushed { slots, completions } = std::mem::take(unflushed);
        if completions.is_empty() {
            return Ok(());
        }

        writer.flush(self.clock.reading())?;

        // The writer rolls by itself when an entry finds the segment full.
        let mut index = self.index.lock();
        let known_tail = index.segments.last().map(|file| file.number);
        let has_rolled = slots.last().is_some_and(|slot| Some(slot.file.number) != known_tail);
        if has_rolled {
            index.segments = writer.segments();
            self.segments_changed.notify_one();
        }
        index.on_flushed(slots);
        drop(index);

        self.flushed.notify_waiters();
        for Completion { callback, measurement } in completions {
            drop(measurement);
            callback.io_completed(Ok(()));
        }
        Ok(())
    }

    /// Continues in a new segment, unless the present one is nearly empty.
    fn write_roll(&self, writer: &mut LogWriter) -> io::Result<()> {
        let is_nearly_empty = writer.end() < self.disk.segment_size / 16;
        if is_nearly_empty {
            return Ok(());
        }

        writer.roll()?;

        // Repeating the last purge releases the former tail if all its entries are purged, and shows the new segment to
        // the index.
        let purged = writer.meta().purged;
        self.write_purge(writer, purged)
    }

    /// Makes a purge durable, and releases the segments that hold no entry after it.
    fn write_purge(&self, writer: &mut LogWriter, purged: Option<LogId>) -> io::Result<()> {
        // Only the writing task changes the slots, so these stay valid while the index is unlocked.
        let index = self.index.lock();
        let purged_slots = index.slot_position(purged.next_index());
        let first_kept = index.slots.get(purged_slots).cloned();
        drop(index);

        writer.flush(self.clock.reading())?;
        writer.purge(purged, first_kept.as_ref())?;

        let mut index = self.index.lock();
        index.slots.drain(..purged_slots);
        // The memory of a log that was long is given back.
        let capacity = 2 * index.slots.len();
        index.slots.shrink_to(capacity);
        index.segments = writer.segments();
        self.segments_changed.notify_one();
        Ok(())
    }
}

/// Returns whether two entries are read by the same task.
fn is_in_same_part(one: &Slot, next: &Slot) -> bool {
    one.file.number == next.file.number && one.offset / READ_PART_LEN == next.offset / READ_PART_LEN
}
