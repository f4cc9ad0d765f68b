//! A replica: its log, the state after the applied entries, and the checkpoint from which it would start again.
//!
//! - A *blob* is a payload that the state refers to by number. It is *live* until the state releases it. The
//!   `BlobIndex` has its *place*: a file, an offset, a length and a checksum.
//! - A *checkpoint* is a file with the state after some entry, and with the places of its blobs. While one is written,
//!   the live blobs of mostly dead files can be moved to new files, which is a *compaction*.
//! - To *hold* a file is to have an `Arc<DataFile>` of it. A file that nobody holds is deleted soon.
//! - The *lineage* of the log has the checksums of the first entries of each recent term. It tells apart logs that have
//!   the same ids but other contents.
//!
//! The locks are taken in this order: `writing`, `applied`, `blobs`, `recent`, `checkpoint`. Each file with a live blob
//! is held by the log or by the checkpoint, so a file that is looked up under the lock `blobs` exists.

use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use bytes::Bytes;
use dchan_core::internal::{
    environment::{Step, observe},
    fs::File,
};
use openraft::LogIdOptionExt;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    applied::Applied, lineage_file, log::Log, recent_blobs::RecentBlobs, transfer::Received,
};
use crate::{
    group::{
        clock::Clock,
        disk::{
            DataFile, Disk,
            blobs::{BlobIndex, BlobReader, BlobWriter, Place},
            checkpoint::{Checkpoint, CheckpointWriter, Contents, Header},
            failure::damaged,
            scan::Scan,
            watermark::read_committed,
            writer::LogWriter,
        },
        state_machine::{Frozen, StateType},
        types::{Entry, GroupId, LogId, MemberId, Output, batch_of},
    },
    types::lineage::LogSummary,
};

/// The number of blobs that are looked at while the index is locked once.
const BLOBS_PER_LOCK: usize = 8192;

/// The most bytes that one step of a verification reads, apart from its last blob.
const BYTES_PER_VERIFICATION: u64 = 4 << 20;

/// After this time, [`Store::read_blobs`] returns the blobs that it has, and reads no further ones.
const MAX_READING_TIME: Duration = Duration::from_millis(50);

/// Reading so many bytes between two blobs costs less than a second system call.
const MAX_GAP: u32 = 2048;

/// Blobs with their places.
type Places = Vec<(u64, Place)>;

/// What the files of a replica contain.
pub(crate) struct Stored {
    pub(crate) scan: Scan,
    pub(crate) contents: Contents,
    checkpoint_file: Option<Arc<File>>,
}

impl Stored {
    /// Reads the log and the checkpoint, and changes nothing. Damage of the log is left in the scan.
    pub(crate) fn read(disk: &Arc<Disk>, state_type: StateType) -> io::Result<Self> {
        let scan = Scan::read(disk)?;
        let checkpoint_file = Checkpoint::open_file(disk)?;
        let contents = match &checkpoint_file {
            Some(file) => Contents::read(disk, file, state_type)?,
            None => Contents::empty(state_type),
        };

        // The checkpoint must have all purged entries, and the log must agree with it on its last entry.
        let applied = contents.header.applied;
        let has_gap = applied.next_index() < scan.meta.purged.next_index();
        let is_contradicted = applied.is_some_and(|last| {
            scan.slots.iter().any(|slot| slot.id.index == last.index && slot.id != last)
        });
        if has_gap || is_contradicted {
            return Err(damaged("the checkpoint is missing or does not belong to the log"));
        }

        Ok(Self { scan, contents, checkpoint_file })
    }

    /// Fails if the log is damaged, or if a file with blobs is missing or cut off.
    pub(crate) fn check(&mut self, disk: &Disk) -> io::Result<()> {
        if let Some(damage) = self.scan.damage.take() {
            return Err(damage);
        }

        self.contents.blobs.files(disk)?;
        Ok(())
    }

    /// Finishes what a crash has interrupted, and returns the writer of the log. The replica must have been checked.
    pub(crate) fn resume(&mut self, disk: &Arc<Disk>) -> io::Result<LogWriter> {
        let mut writer = LogWriter::resume(disk, &self.scan)?;

        // The log ends before the checkpoint if, for example, a crash has come between the installation of a snapshot
        // and the purge that follows it. The next entry must be the one after the checkpoint.
        let applied = self.contents.header.applied;
        if self.scan.last().next_index() < applied.next_index() {
            writer.purge(applied, None)?;
            self.scan.slots.clear();
            self.scan.meta.purged = applied;
        }
        Ok(writer)
    }
}

/// A replica that is open.
pub(crate) struct Store {
    pub(crate) group: GroupId,
    pub(crate) member: MemberId,
    pub(crate) disk: Arc<Disk>,
    pub(crate) log: Arc<Log>,
    pub(crate) state_type: StateType,
    clock: Arc<Clock>,
    /// Held while the checkpoint is replaced.
    writing: Mutex<()>,
    pub(crate) applied: Arc<Mutex<Applied>>,
    pub(crate) blobs: Mutex<BlobIndex>,
    pub(crate) recent: Mutex<RecentBlobs>,
    /// The last entry that the replica knew as committed when it was opened.
    pub(crate) committed: Option<LogId>,
    /// The checkpoint that is in effect.
    checkpoint: Mutex<Option<Arc<Checkpoint>>>,
    /// Set while openraft starts. It then reads entries only for their ids and memberships.
    pub(crate) is_starting: AtomicBool,
}

impl Store {
    /// Opens a replica with the state of its checkpoint. Blocks.
    pub(crate) fn open(
        disk: &Arc<Disk>,
        state_type: StateType,
        clock: Arc<Clock>,
    ) -> io::Result<Arc<Self>> {
        let mut stored = Stored::read(disk, state_type)?;
        stored.check(disk)?;
        let writer = stored.resume(disk)?;
        let Stored { scan, contents: Contents { header, state, blobs }, checkpoint_file } = stored;

        let checkpoint = match checkpoint_file {
            Some(file) => Some(Arc::new(Checkpoint::new(disk, file, header.clone(), &blobs)?)),
            None => None,
        };
        disk.set_next_checkpoint_size(checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.size));

        // The group's time goes on from the last stored reading, plus the time that the wall clock has counted since.
        // It is never behind that of an applied entry.
        clock.resume(scan.mark.clocks);
        clock.raise(header.time);

        let committed = read_committed(&disk.path)?.max(header.applied);
        let lineage = lineage_file::read(disk, &scan, header.applied)?;
        let store = Self {
            group: scan.meta.group,
            member: scan.meta.member,
            disk: disk.clone(),
            log: Arc::new(Log::new(disk.clone(), clock.clone(), scan, writer, lineage)),
            state_type,
            clock,
            writing: Mutex::new(()),
            applied: Arc::new(Mutex::new(Applied::new(header, state))),
            blobs: Mutex::new(blobs),
            recent: Mutex::new(RecentBlobs::new(disk.segment_size as usize / 4)),
            committed,
            checkpoint: Mutex::new(checkpoint),
            is_starting: AtomicBool::new(false),
        };

        // The log and the checkpoint hold their files by now. All others were left over when the replica stopped.
        disk.delete_unused_files()?;

        observe(|| Step::Opened {
            member: store.member,
            term: store.log.vote().map_or(0, |vote| vote.leader_id.term),
            last: store.log.last().map(|last| (last.leader_id.term, last.index)),
        });
        Ok(Arc::new(store))
    }

    pub(crate) fn checkpoint(&self) -> Option<Arc<Checkpoint>> {
        self.checkpoint.lock().clone()
    }

    pub(crate) fn shared_bytes(&self) -> u64 {
        self.blobs.lock().shared_bytes()
    }

    /// Describes the log for a comparison with that of another member.
    pub(crate) fn summary(&self) -> LogSummary {
        // The three values are read one after the other while the log goes on. In this order, the lineage includes the
        // committed entry, and the term is not older than any entry in the lineage.
        let committed = self.applied.lock().header.applied.max(self.committed);
        let lineage = self.log.lineage();
        let term = self.log.vote().map_or(0, |vote| vote.leader_id.term);
        LogSummary { lineage, committed, term }
    }

    /// Returns whether the replica has never had an entry of a leader. The entry at index 0 does not count, because it is
    /// written when the group is founded.
    pub(crate) fn is_blank(&self) -> bool {
        self.log.last().next_index() <= 1 && self.checkpoint().is_none()
    }

    /// Applies a committed entry, as soon as its payloads are fsynced here.
    pub(crate) async fn apply(&self, entry: &Entry) -> io::Result<Output> {
        // The payloads of a batch become blobs where they lie in the log, so the entry's slot must be known.
        let slot = match batch_of(entry) {
            Some(_) => Some(self.log.slot_of(entry.log_id).await?),
            None => None,
        };

        let mut applied = self.applied.lock();
        let growth_before = applied.backlog.growth;
        let result =
            applied.apply(entry, slot.as_ref(), &mut self.blobs.lock(), &mut self.recent.lock());
        // The replica stops while the state is still locked, so that no checkpoint gets half of an entry.
        let output = result.inspect_err(|error| self.disk.fail(error))?;

        // The disk's reserve depends on this estimate, so it grows with the state.
        let growth = applied.backlog.growth - growth_before;
        self.disk.set_next_checkpoint_size(self.disk.next_checkpoint_size() + growth);
        self.clock.raise(applied.header.time);
        self.log.note_committed(entry.log_id);
        Ok(Output { value: Mutex::new(output) })
    }

    /// Reads a blob, or returns `None` if it has been released. Blocks.
    pub(crate) fn read_blob(&self, blob: u64) -> io::Result<Option<Bytes>> {
        let mut run = self.read_run(blob, &[], 0)?;
        Ok(run.pop().flatten())
    }

    /// Reads a *run* with one system call: `blob`, and as many of the `next` blobs as follow it closely in its file and
    /// end within `max_bytes` of its beginning. If `blob` has been released, the run is a single `None`. Blocks.
    fn read_run(
        &self,
        blob: u64,
        next: &[u64],
        max_bytes: usize,
    ) -> io::Result<Vec<Option<Bytes>>> {
        self.disk.check()?;

        let blobs = self.blobs.lock();
        let Some(first) = blobs.places().get(blob).copied() else {
            let is_released = blob < blobs.next;
            if is_released {
                return Ok(vec![None]);
            }
            return Err(io::Error::other(format!("the blob {blob} has not been applied here")));
        };

        let mut run = vec![first];
        let mut end = first.end();
        for place in next.iter().map_while(|blob| blobs.places().get(*blob)) {
            let is_near = place.file == first.file && (end..=end + MAX_GAP).contains(&place.offset);
            if !is_near || (place.end() - first.offset) as usize > max_bytes {
                break;
            }
            run.push(*place);
            end = place.end();
        }

        // The file is looked up under the lock, as a compaction could otherwise move the blobs and delete it.
        let file = self.disk.file(first.file);
        drop(blobs);

        file.and_then(|file| self.read_places(&file, first.offset..end, &run))
            .inspect_err(|error| self.disk.fail(error))
    }

    /// Reads a range of a file, and returns the verified blobs at `places`, which lie within that range. Blocks.
    fn read_places(
        &self,
        file: &DataFile,
        range: Range<u32>,
        places: &[Place],
    ) -> io::Result<Vec<Option<Bytes>>> {
        let bytes = self.disk.read(file, range.start.into(), (range.end - range.start) as usize)?;
        if let [place] = places {
            place.verify(&bytes)?;
            return Ok(vec![Some(bytes.into())]);
        }

        let mut blobs = Vec::with_capacity(places.len());
        for place in places {
            let blob = &bytes[(place.offset - range.start) as usize..][..place.len as usize];
            place.verify(blob)?;
            // A slice would keep the whole run in memory for as long as one of its jobs runs.
            blobs.push(Some(Bytes::copy_from_slice(blob)));
        }
        Ok(blobs)
    }

    /// Reads the first of these blobs, and more of them while that is quick and takes less than `max_bytes`. Blocks.
    pub(crate) fn read_blobs(
        &self,
        blobs: &[u64],
        max_bytes: usize,
    ) -> io::Result<Vec<Option<Bytes>>> {
        let began = Instant::now();
        let mut read = Vec::new();
        let mut bytes = 0;

        while let [blob, next @ ..] = &blobs[read.len()..] {
            let run = self.read_run(*blob, next, max_bytes - bytes)?;
            bytes += run.iter().flatten().map(Bytes::len).sum::<usize>();
            read.extend(run);

            if bytes >= max_bytes || began.elapsed() >= MAX_READING_TIME {
                break;
            }
        }
        Ok(read)
    }

    /// Verifies some blobs from the number `first` on. Returns the number with which to go on, or `None` if there was
    /// no blob left. Blocks.
    pub(crate) fn verify_blobs(&self, first: u64) -> io::Result<Option<u64>> {
        let blobs = self.blobs.lock();
        let mut chosen = Places::new();
        let mut bytes = 0;
        for (blob, place) in blobs.places().iter_from(first).take(BLOBS_PER_LOCK) {
            if bytes >= BYTES_PER_VERIFICATION {
                break;
            }
            bytes += u64::from(place.len);
            chosen.push((blob, *place));
        }

        // The files are held from here on, so that no compaction deletes them while they are read.
        let numbers: BTreeSet<_> = chosen.iter().map(|(_, place)| place.file).collect();
        let files = numbers.into_iter().map(|number| self.disk.file(number));
        let _held_files = files.collect::<io::Result<Vec<_>>>()?;
        drop(blobs);

        let mut reader = BlobReader::new(self.disk.clone());
        for (_, place) in &chosen {
            reader.read(*place)?;
        }
        Ok(chosen.last().map(|(blob, _)| blob + 1))
    }

    /// Replaces the checkpoint by one of the present state, and moves the live blobs out of the files with the numbers
    /// `to_empty`. Unless it has stopped the replica, an error changes nothing. Blocks.
    pub(crate) fn write_checkpoint(&self, to_empty: &BTreeSet<u32>) -> io::Result<Arc<Checkpoint>> {
        let _writing = self.writing.lock();

        // The state and the index are copied under one lock, so that they match. The check comes under that lock too,
        // because an entry that has failed may have left the state half changed.
        let applied = self.applied.lock();
        self.disk.check()?;
        let header = applied.header.clone();
        let frozen = applied.state.freeze_any();
        let backlog = applied.backlog;
        let blobs = self.blobs.lock().clone();
        drop(applied);

        let (checkpoint, moved, previous_file) =
            self.replace_checkpoint(header, frozen, blobs, to_empty)?;
        self.update_places(&moved);

        // The entries that were applied meanwhile stay in the backlog.
        let mut applied = self.applied.lock();
        applied.backlog.log -= backlog.log;
        applied.backlog.growth -= backlog.growth;
        self.disk.set_next_checkpoint_size(checkpoint.size + applied.backlog.growth);
        drop(applied);

        // The previous checkpoint holds the emptied files, so it goes only now that the index has the new places.
        let previous = self.checkpoint.lock().replace(checkpoint.clone());
        if let Some((previous, file)) = previous.zip(previous_file) {
            previous.free(file);
        }
        Ok(checkpoint)
    }

    /// Enters the new places of moved blobs into the index. Entries can be applied between the steps.
    fn update_places(&self, moved: &[(u64, Place)]) {
        for step in moved.chunks(BLOBS_PER_LOCK) {
            let mut blobs = self.blobs.lock();
            for (blob, place) in step {
                // A blob that was released while the checkpoint was written must not come back.
                if blobs.places().get(*blob).is_some() {
                    blobs.insert(*blob, *place);
                }
            }
        }
    }

    /// Writes a checkpoint and puts it into effect. Returns it with the new places of the moved blobs, and the file that
    /// it has replaced.
    fn replace_checkpoint(
        &self,
        header: Header,
        frozen: Frozen,
        mut blobs: BlobIndex,
        to_empty: &BTreeSet<u32>,
    ) -> io::Result<(Arc<Checkpoint>, Places, Option<File>)> {
        let disk = &self.disk;
        let mut writer = CheckpointWriter::new(disk, &header)?;
        // A new writer always has this section. `frozen` encodes the state as it was when it was copied.
        if let Some(section) = writer.state() {
            // The error loses its kind here, as an error of the state machine must not pass for damage.
            frozen(section).map_err(io::Error::other)?;
        }

        let mut old_files = BlobReader::new(disk.clone());
        let mut new_files = BlobWriter::new(disk.clone());
        let mut moved = Vec::new();
        for (blob, place) in blobs.places().iter() {
            let mut place = *place;
            if to_empty.contains(&place.file) {
                let bytes = old_files.read(place)?;
                place = new_files.write(bytes, place.checksum)?;
                moved.push((blob, place));
            }
            writer.place(blob, place)?;
        }

        // Nothing else keeps the new files from being deleted until the checkpoint holds them.
        let _held_files = new_files.finish()?;
        let (temporary, handle) = writer.finish()?;
        for (blob, place) in &moved {
            blobs.insert(*blob, *place);
        }
        let checkpoint = Checkpoint::new(disk, handle, header, &blobs)?;

        lineage_file::write(disk, self.log.lineage(), checkpoint.header.applied)?;
        let replaced = Checkpoint::publish(disk, &temporary)?;
        Ok((Arc::new(checkpoint), moved, replaced))
    }

    /// Replaces the checkpoint and the state by those of a snapshot. Blocks.
    pub(crate) fn install(&self, received: Received) -> io::Result<()> {
        let _writing = self.writing.lock();
        let Received { temporary, checkpoint, lineage } = received;

        // A log that reaches the snapshot's last entry agrees with the snapshot, or openraft would have truncated it.
        // Such a log keeps its own lineage, which goes further.
        let last_entry = checkpoint.header.applied;
        if self.log.last().next_index() < last_entry.next_index() {
            self.log.set_lineage(lineage);
        }
        lineage_file::write(&self.disk, self.log.lineage(), last_entry)?;
        Checkpoint::publish(&self.disk, &temporary)?;

        // The memory may not suffice for two states, so the old state is freed first. The empty state in its place is
        // never stored: no entry is applied and no checkpoint is taken meanwhile, and an error stops the replica.
        let outdated = std::mem::replace(&mut self.applied.lock().state, (self.state_type.new)());
        drop(outdated);
        let loaded = checkpoint.load(self.state_type);
        let Contents { header, state, blobs } =
            loaded.inspect_err(|error| self.disk.fail(error))?;

        self.clock.raise(header.time);
        let mut applied = self.applied.lock();
        self.disk.set_next_checkpoint_size(checkpoint.size);
        let previous_applied = std::mem::replace(&mut *applied, Applied::new(header, state));
        let mut index = self.blobs.lock();
        let previous_index = std::mem::replace(&mut *index, blobs);
        let previous_checkpoint = self.checkpoint.lock().replace(Arc::new(checkpoint));
        drop(index);
        drop(applied);

        // Freeing a large index takes long, so it is done without the locks.
        drop(previous_applied);
        drop(previous_index);
        drop(previous_checkpoint);
        Ok(())
    }
}
