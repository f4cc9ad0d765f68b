//! A copy: its log, the state after the applied entries, and the checkpoint from which it would start again.
//!
//! The locks are taken in this order: `writing`, `applied`, `blobs`, `recent`, `checkpoint`. Each file that holds a live
//! blob is referred to by the log or by the checkpoint, so a file that is looked up under the lock `blobs` exists.

use std::{
    collections::BTreeSet,
    io,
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
            Disk,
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

/// After this time, the blobs that have been read do not wait for further ones.
const MAX_READING_TIME: Duration = Duration::from_millis(50);

/// Reading so many bytes between two blobs costs less than a second system call.
const MAX_GAP: u32 = 2048;

/// Blobs with their places.
type Places = Vec<(u64, Place)>;

/// What the files of a copy contain.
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
        let applied = contents.header.applied;
        let contradicts =
            |id| applied.is_some_and(|applied| applied != id && applied.index == id.index);
        if applied.next_index() < scan.meta.purged.next_index()
            || scan.slots.iter().any(|slot| contradicts(slot.id))
        {
            return Err(damaged("the checkpoint is missing or does not belong to the log"));
        }
        Ok(Self { scan, contents, checkpoint_file })
    }

    /// Fails if the log is damaged, or if a file with blobs is missing or cut off.
    pub(crate) fn check(&mut self, disk: &Disk) -> io::Result<()> {
        self.scan.damage.take().map_or(Ok(()), Err)?;
        self.contents.blobs.files(disk).map(drop)
    }

    /// Finishes what a crash has interrupted, and returns the writer of the log. The copy must have been checked.
    pub(crate) fn resume(&mut self, disk: &Arc<Disk>) -> io::Result<LogWriter> {
        let mut writer = LogWriter::resume(disk, &self.scan)?;
        let applied = self.contents.header.applied;
        if self.scan.last().next_index() < applied.next_index() {
            writer.purge(applied, None)?;
            self.scan.slots.clear();
            self.scan.meta.purged = applied;
        }
        Ok(writer)
    }
}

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
    /// The last entry that the copy knew as committed when it was opened.
    pub(crate) committed: Option<LogId>,
    checkpoint: Mutex<Option<Arc<Checkpoint>>>,
    /// Set while openraft starts. It then reads entries only for their ids and memberships.
    pub(crate) is_starting: AtomicBool,
}

impl Store {
    /// Opens a copy with the state of its checkpoint. Blocks.
    pub(crate) fn open(
        disk: &Arc<Disk>,
        state_type: StateType,
        clock: Arc<Clock>,
    ) -> io::Result<Arc<Self>> {
        let mut stored = Stored::read(disk, state_type)?;
        stored.check(disk)?;
        let writer = stored.resume(disk)?;
        let Stored { scan, contents: Contents { header, state, blobs }, checkpoint_file } = stored;
        let describe = |file| Checkpoint::new(disk, file, header.clone(), &blobs).map(Arc::new);
        let checkpoint = checkpoint_file.map(describe).transpose()?;
        disk.set_checkpoint_size(checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.size));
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
            recent: Mutex::new(RecentBlobs::new(disk.segment as usize / 4)),
            committed,
            checkpoint: Mutex::new(checkpoint),
            is_starting: AtomicBool::new(false),
        };
        disk.collect()?;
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

    /// Describes the log for a comparison with that of another member.
    pub(crate) fn summary(&self) -> LogSummary {
        // In this order, the lineage has the committed entry, and the term is not older than either.
        let committed = self.applied.lock().header.applied.max(self.committed);
        let lineage = self.log.lineage();
        let term = self.log.vote().map_or(0, |vote| vote.leader_id.term);
        LogSummary { lineage, committed, term }
    }

    /// Returns whether the copy has never had an entry of a leader.
    pub(crate) fn is_blank(&self) -> bool {
        self.log.last().next_index() <= 1 && self.checkpoint().is_none()
    }

    /// Applies a committed entry, as soon as its payloads are fsynced here.
    pub(crate) async fn apply(&self, entry: &Entry) -> io::Result<Output> {
        let slot = match batch_of(entry) {
            Some(_) => Some(self.log.slot_of(entry.log_id).await?),
            None => None,
        };
        let mut applied = self.applied.lock();
        let growth = applied.backlog.growth;
        let output =
            applied.apply(entry, slot.as_ref(), &mut self.blobs.lock(), &mut self.recent.lock());
        // The copy stops while the state is still locked, so that no checkpoint gets half of an entry.
        let output = output.inspect_err(|error| self.disk.fail(error))?;
        self.disk
            .set_checkpoint_size(self.disk.checkpoint_size() + applied.backlog.growth - growth);
        self.clock.raise(applied.header.time);
        self.log.note_committed(entry.log_id);
        Ok(Output { value: Mutex::new(output) })
    }

    /// Reads a blob, or returns `None` if it has been released. Blocks.
    pub(crate) fn read_blob(&self, blob: u64) -> io::Result<Option<Bytes>> {
        Ok(self.read_run(blob, &[], 0)?.pop().flatten())
    }

    /// Reads a blob, and with the same system call those of the `next` that follow it closely in its file. Blocks.
    fn read_run(
        &self,
        blob: u64,
        next: &[u64],
        max_bytes: usize,
    ) -> io::Result<Vec<Option<Bytes>>> {
        self.disk.check()?;
        let blobs = self.blobs.lock();
        let Some(first) = blobs.places().get(blob).copied() else {
            let unknown = || io::Error::other(format!("the blob {blob} has not been applied here"));
            return if blob < blobs.next {
                Ok(vec![None])
            } else {
                Err(unknown())
            };
        };
        let mut run = vec![first];
        let mut end = first.end();
        for place in next.iter().map_while(|blob| blobs.places().get(*blob)) {
            let is_near = place.file == first.file && (end..=end + MAX_GAP).contains(&place.at);
            if !is_near || (place.end() - first.at) as usize > max_bytes {
                break;
            }
            run.push(*place);
            end = place.end();
        }
        let file = self.disk.file(first.file);
        drop(blobs);

        let read = || -> io::Result<_> {
            let bytes = self.disk.read(&*file?, first.at.into(), (end - first.at) as usize)?;
            let cut = |place: &Place| {
                let own = &bytes[(place.at - first.at) as usize..][..place.len as usize];
                // A slice would keep the whole run in memory for as long as one of its jobs runs.
                place.verify(own).map(|()| Some(Bytes::copy_from_slice(own)))
            };
            run.iter().map(cut).collect()
        };
        read().inspect_err(|error| self.disk.fail(error))
    }

    /// Reads the first of these blobs, and more of them while that is quick and takes less than `max_bytes`. Blocks.
    pub(crate) fn read_blobs(
        &self,
        blobs: &[u64],
        max_bytes: usize,
    ) -> io::Result<Vec<Option<Bytes>>> {
        let began = Instant::now();
        let mut all = Vec::new();
        let mut bytes = 0;
        while let [blob, next @ ..] = &blobs[all.len()..] {
            let run = self.read_run(*blob, next, max_bytes - bytes)?;
            bytes += run.iter().flatten().map(Bytes::len).sum::<usize>();
            all.extend(run);
            if bytes >= max_bytes || began.elapsed() >= MAX_READING_TIME {
                break;
            }
        }
        Ok(all)
    }

    /// Verifies some blobs from the number `first` on, and returns the number with which to go on. Blocks.
    pub(crate) fn verify_blobs(&self, first: u64) -> io::Result<Option<u64>> {
        let (blobs, mut bytes) = (self.blobs.lock(), 0);
        let next = blobs.places().iter_from(first).take(BLOBS_PER_LOCK).take_while(|(_, place)| {
            bytes += u64::from(place.len);
            bytes - u64::from(place.len) < BYTES_PER_VERIFICATION
        });
        let next: Places = next.map(|(blob, place)| (blob, *place)).collect();
        let numbers: BTreeSet<_> = next.iter().map(|(_, place)| place.file).collect();
        let files = numbers.into_iter().map(|number| self.disk.file(number));
        let _files = files.collect::<io::Result<Vec<_>>>()?;
        drop(blobs);
        let mut reader = BlobReader::new(self.disk.clone());
        next.iter().try_for_each(|(_, place)| reader.read(*place).map(drop))?;
        Ok(next.last().map(|(blob, _)| blob + 1))
    }

    /// Replaces the checkpoint by one of the present state, and moves the live blobs out of the files `sparse`. Unless
    /// it has stopped the copy, an error changes nothing. Blocks.
    pub(crate) fn write_checkpoint(&self, sparse: &BTreeSet<u32>) -> io::Result<Arc<Checkpoint>> {
        let _writing = self.writing.lock();
        let applied = self.applied.lock();
        self.disk.check()?;
        let (header, frozen) = (applied.header.clone(), applied.state.freeze_any());
        let (backlog, blobs) = (applied.backlog, self.blobs.lock().clone());
        drop(applied);
        let (checkpoint, moved) = self.replace_checkpoint(header, frozen, blobs, sparse)?;
        for moved in moved.chunks(BLOBS_PER_LOCK) {
            let mut blobs = self.blobs.lock();
            for (blob, place) in moved {
                if blobs.places().get(*blob).is_some() {
                    blobs.insert(*blob, *place);
                }
            }
        }
        let mut applied = self.applied.lock();
        applied.backlog.log -= backlog.log;
        applied.backlog.growth -= backlog.growth;
        self.disk.set_checkpoint_size(checkpoint.size + applied.backlog.growth);
        drop(applied);
        let _previous = self.checkpoint.lock().replace(checkpoint.clone());
        Ok(checkpoint)
    }

    /// Writes a checkpoint and puts it into effect. Returns it with the new places of the moved blobs.
    fn replace_checkpoint(
        &self,
        header: Header,
        frozen: Frozen,
        mut blobs: BlobIndex,
        sparse: &BTreeSet<u32>,
    ) -> io::Result<(Arc<Checkpoint>, Places)> {
        let disk = &self.disk;
        let mut writer = CheckpointWriter::new(disk, &header)?;
        // An error of the state must not pass for damage.
        writer.state().map_or(Ok(()), frozen).map_err(io::Error::other)?;
        let (mut from, mut to) = (BlobReader::new(disk.clone()), BlobWriter::new(disk.clone()));
        let mut moved = Vec::new();
        for (blob, mut place) in blobs.places().iter().map(|(blob, place)| (blob, *place)) {
            if sparse.contains(&place.file) {
                place = to.write(from.read(place)?, place.checksum)?;
                moved.push((blob, place));
            }
            writer.place(blob, place)?;
        }
        let _new_files = to.finish()?;
        let (temporary, handle) = writer.finish()?;
        moved.iter().for_each(|(blob, place)| blobs.insert(*blob, *place));
        let checkpoint = Checkpoint::new(disk, handle, header, &blobs)?;
        lineage_file::write(disk, self.log.lineage(), checkpoint.header.applied)?;
        Checkpoint::publish(disk, &temporary)?;
        Ok((Arc::new(checkpoint), moved))
    }

    /// Replaces the checkpoint and the state by those of a snapshot. Blocks.
    pub(crate) fn install(&self, received: Received) -> io::Result<()> {
        let _writing = self.writing.lock();
        let Received { temporary, checkpoint, lineage } = received;
        // A log that reaches the snapshot's last entry stays, as openraft has truncated it if it has differed.
        let applied = checkpoint.header.applied;
        if self.log.last().next_index() < applied.next_index() {
            self.log.set_lineage(lineage);
        }
        lineage_file::write(&self.disk, self.log.lineage(), applied)?;
        Checkpoint::publish(&self.disk, &temporary)?;

        // The memory may not suffice for two states. No entry is applied and no checkpoint is taken before the new one
        // is in place, and an error stops the copy.
        let outdated = std::mem::replace(&mut self.applied.lock().state, (self.state_type.new)());
        drop(outdated);
        let loaded = checkpoint.load(self.state_type);
        let Contents { header, state, blobs } =
            loaded.inspect_err(|error| self.disk.fail(error))?;

        self.clock.raise(header.time);
        let mut applied = self.applied.lock();
        self.disk.set_checkpoint_size(checkpoint.size);
        let previous = (
            std::mem::replace(&mut *applied, Applied::new(header, state)),
            std::mem::replace(&mut *self.blobs.lock(), blobs),
            self.checkpoint.lock().replace(Arc::new(checkpoint)),
        );
        // Freeing a large index takes long.
        drop(applied);
        drop(previous);
        Ok(())
    }
}
