//! The log, with group commit: changes queue up, and one blocking job at a time writes all that have gathered.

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

pub(crate) struct Log {
    disk: Arc<Disk>,
    clock: Arc<Clock>,
    index: Mutex<LogIndex>,
    /// The changes that wait for the writing job. `None` if no job is running.
    queue: Mutex<Option<Vec<Change>>>,
    writer: Mutex<LogWriter>,
    mark: Arc<Watermark>,
    pub(crate) election_hold: ElectionHold,
    flushed: Notify,
    /// Notified when the log has got or lost a segment.
    pub(crate) segments_changed: Notify,
    /// Notified when the last entry of the log has been applied.
    pub(crate) all_committed: Notify,
}

enum Change {
    Append(Vec<Entry>, IOFlushed<TypeConfig>, Measurement),
    Vote(Vote),
    /// A vote that is fsynced together with the next record.
    ConfirmedVote(Vote),
    Truncate(u64),
    Purge(LogId),
    /// Continues in a new segment, so that the present one can be released.
    Roll,
    /// Is answered when all changes before it are durable.
    Barrier(oneshot::Sender<()>),
}

/// Appended entries that wait for the same fsync.
#[derive(Default)]
struct Unflushed {
    slots: Vec<Slot>,
    callbacks: Vec<(IOFlushed<TypeConfig>, Measurement)>,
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
        (index.vote, index.purged) = (writer.meta().vote, writer.meta().purged);
        (index.slots, index.segments) = (scan.slots, writer.segments());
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

    /// Returns the segments that a purge of the entries before `index` would release, if the log were rolled first.
    pub(crate) fn segments_before(&self, index: u64) -> Vec<Arc<DataFile>> {
        let log = self.index.lock();
        let kept = log.slots.get(log.slot_position(index));
        let is_before =
            |file: &&Arc<DataFile>| kept.is_none_or(|kept| file.number < kept.file.number);
        log.segments.iter().take_while(is_before).cloned().collect()
    }

    /// Returns the first index of the last `bytes` bytes of the log, rounded down to the beginning of a segment.
    pub(crate) fn index_of_last_bytes(&self, bytes: u64) -> u64 {
        let (log, mut later) = (self.index.lock(), 0);
        let first = log.segments.iter().rfind(|file| {
            later += file.size();
            later >= bytes
        });
        let Some(first) = first else {
            return 0;
        };
        let at = log.slots.partition_point(|slot| slot.file.number < first.number);
        log.slots.get(at).map_or(log.last().next_index(), |slot| slot.id.index)
    }

    /// Returns the first entries of a range that the log has. Unless it is only one, they have at most `max_bytes`.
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

    /// Reads entries in parts, and decodes them on the calling task. If the threads that read held all of them, the heap
    /// of each would keep that memory for good.
    async fn read_slots(&self, slots: &[Slot]) -> io::Result<Vec<Entry>> {
        const PART_LEN: u32 = 1 << 20;
        let part_of = |slot: &Slot| (slot.file.number, slot.at / PART_LEN);
        let mut entries = Vec::with_capacity(slots.len());
        for part in slots.chunk_by(|one, next| part_of(one) == part_of(next)) {
            let (disk, owned) = (self.disk.clone(), part.to_vec());
            let read = move || owned.iter().map(|slot| slot.read(&disk)).collect();
            let records: Vec<_> = self.disk.run_reads(read).await?;
            for (slot, record) in part.iter().zip(records) {
                entries.push(slot.decode(&record)?);
            }
        }
        Ok(entries)
    }

    /// Waits until an entry is fsynced, and returns where it is. The other voters may have committed it earlier.
    pub(crate) async fn slot_of(&self, id: LogId) -> io::Result<Slot> {
        loop {
            let flushed = self.flushed.notified();
            let found = {
                let log = self.index.lock();
                log.slots.get(log.slot_position(id.index)).cloned()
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
            let mut log = self.index.lock();
            for entry in &entries {
                log.push(entry.clone())?;
            }
            log.is_congested()
        };
        self.submit([Change::Append(entries, callback, self.disk.writes.begin())]);
        if is_congested {
            self.complete(None).await
        } else {
            Ok(())
        }
    }

    pub(crate) async fn save_vote(self: &Arc<Self>, vote: Vote) -> io::Result<()> {
        if only_confirms(&vote, self.vote()) {
            self.disk.check()?;
            self.index.lock().vote = Some(vote);
            self.submit([Change::ConfirmedVote(vote)]);
            return Ok(());
        }
        let _measurement = self.disk.writes.begin();
        self.election_hold.during(self.complete(Some(Change::Vote(vote)))).await
    }

    /// Removes the entries from an index on.
    pub(crate) async fn truncate(self: &Arc<Self>, from: u64) -> io::Result<()> {
        self.election_hold.during(self.complete(Some(Change::Truncate(from)))).await
    }

    /// Removes the entries up to `upto`. It waits for the disk only if that moves the end of the log, after a snapshot.
    pub(crate) async fn purge(self: &Arc<Self>, upto: LogId) -> io::Result<()> {
        let moves_end = self.last().next_index() <= upto.index;
        self.index.lock().purge(upto);
        self.submit([Change::Purge(upto)]);
        if moves_end {
            self.election_hold.during(self.complete(None)).await
        } else {
            Ok(())
        }
    }

    /// Continues in a new segment, unless the present one is nearly empty.
    pub(crate) async fn roll(self: &Arc<Self>) -> io::Result<()> {
        self.complete(Some(Change::Roll)).await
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

    /// Submits a change, and waits until it and all earlier ones are durable.
    async fn complete(self: &Arc<Self>, change: Option<Change>) -> io::Result<()> {
        let (done, is_done) = oneshot::channel();
        self.submit(change.into_iter().chain([Change::Barrier(done)]));
        match self.disk.stopped.run_until_cancelled(is_done).await {
            Some(Ok(())) => Ok(()),
            _ => Err(Disk::stopped_error()),
        }
    }

    fn submit(self: &Arc<Self>, changes: impl IntoIterator<Item = Change>) {
        let mut queue = self.queue.lock();
        let is_idle = queue.is_none();
        queue.get_or_insert_default().extend(changes);
        drop(queue);
        if is_idle {
            let log = self.clone();
            drop(
                self.disk
                    .run(move || log.write_queue().inspect_err(|error| log.disk.fail(error))),
            );
        }
    }

    /// Writes until the queue is empty. After an error, the queue stays as it is, so no further job starts.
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

    fn take_queue(&self) -> Option<Vec<Change>> {
        let mut queue = self.queue.lock();
        let changes = queue.take().filter(|changes| !changes.is_empty())?;
        *queue = Some(Vec::new());
        Some(changes)
    }

    fn write(
        &self,
        writer: &mut LogWriter,
        change: Change,
        unflushed: &mut Unflushed,
    ) -> io::Result<()> {
        if !matches!(change, Change::Append(..)) {
            self.flush(writer, unflushed)?;
        }
        match change {
            Change::Append(entries, callback, measurement) => {
                for entry in &entries {
                    unflushed.slots.push(writer.append(entry)?);
                }
                unflushed.callbacks.push((callback, measurement));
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
            Change::Purge(upto) => self.release(writer, Some(upto))?,
            Change::Roll if writer.end() >= self.disk.segment / 16 => {
                writer.roll()?;
                let purged = writer.meta().purged;
                self.release(writer, purged)?;
            }
            Change::Roll => {}
            Change::Barrier(done) => _ = done.send(()),
        }
        Ok(())
    }

    fn flush(&self, writer: &mut LogWriter, unflushed: &mut Unflushed) -> io::Result<()> {
        let Unflushed { slots, callbacks } = std::mem::take(unflushed);
        if callbacks.is_empty() {
            return Ok(());
        }
        writer.flush(self.clock.reading())?;
        let mut log = self.index.lock();
        let tail = log.segments.last().map(|file| file.number);
        if slots.last().is_some_and(|slot| Some(slot.file.number) != tail) {
            log.segments = writer.segments();
            self.segments_changed.notify_one();
        }
        log.on_flushed(slots);
        drop(log);
        self.flushed.notify_waiters();
        for (callback, measurement) in callbacks {
            drop(measurement);
            callback.io_completed(Ok(()));
        }
        Ok(())
    }

    /// Makes a purge durable, and releases the segments that hold no entry after it.
    fn release(&self, writer: &mut LogWriter, purged: Option<LogId>) -> io::Result<()> {
        let (gone, first_kept) = {
            let log = self.index.lock();
            let gone = log.slot_position(purged.next_index());
            (gone, log.slots.get(gone).cloned())
        };
        writer.flush(self.clock.reading())?;
        writer.purge(purged, first_kept.as_ref())?;
        let mut log = self.index.lock();
        log.slots.drain(..gone);
        let needed = 2 * log.slots.len();
        log.slots.shrink_to(needed);
        log.segments = writer.segments();
        self.segments_changed.notify_one();
        Ok(())
    }
}
