//! A high-water mark that tells a torn end of the log from a lost one: the position up to which the log was fsynced.
//!
//! The mark is written after each fsync of the log, and is itself fsynced a little later. After a power failure it may
//! be older, which detects less but never raises a false alarm. It also holds the latest reading of the *clocks*: the
//! group's time together with this machine's wall clock, from which a restarted member works out the group's time.
//!
//! The file has two *slots*, which are written alternately, so that a torn write leaves the previous mark intact. The
//! first half of a slot has the mark. The second half has the id of the last entry that the replica knows as committed,
//! which only a leader that has lost entries contradicts (rule `raft-commit-mark`).

use std::{io, path::Path};

use dchan_core::internal::fs::File;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    failure::{damaged, in_file},
    small_file::{Fsync, read_bytes, seal, unseal},
};
use crate::group::{clock::Reading, types::LogId};

const NAME: &str = "mark";

/// The size of a slot, in bytes. Each slot has a sector of its own.
const SLOT_BYTES: usize = 512;

/// Where the id of the committed entry is in a slot. A file that dchan 0.4 has written lacks this half.
const COMMITTED_AT: usize = SLOT_BYTES / 2;

/// A position in the log. Later positions compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The number of the segment.
    pub(crate) segment: u32,
    pub(crate) offset: u32,
}

/// The content of the first half of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// The slot with the higher number is the later one.
    pub(crate) sequence: u64,
    /// The log is fsynced up to here.
    pub(crate) end: Position,
    pub(crate) clocks: Reading,
}

/// The open file.
pub(crate) struct Watermark {
    file: File,
    fsync: Fsync,
    state: Mutex<State>,
    /// The last entry that was noted as committed, whether or not that has been written. It is apart from `state`,
    /// which stays locked during a write, so that applying an entry never waits for the disk here.
    committed: Mutex<Option<LogId>>,
}

/// What has been written.
#[derive(Clone, Copy)]
struct State {
    mark: Mark,
    committed: Option<LogId>,
    /// The sequence number of the last mark that was fsynced.
    synced: u64,
}

impl Position {
    pub(crate) fn start_of(segment: u32) -> Self {
        Self { segment, offset: 0 }
    }
}

impl Mark {
    /// Reads the latest intact mark of a replica.
    pub(crate) fn read(dir: &Path) -> io::Result<Self> {
        let latest = read_slots::<Self>(dir, 0)?.into_iter().max_by_key(|mark| mark.sequence);
        latest.ok_or_else(|| damaged(format!("{NAME}: no checksum matches")))
    }
}

impl Watermark {
    /// Opens or creates the file, and fsyncs `mark` in both of its slots.
    pub(crate) fn open(dir: &Path, mark: Mark, fsync: Fsync) -> io::Result<Self> {
        let file = File::open(&dir.join(NAME), true)?;
        file.set_len(2 * SLOT_BYTES as u64)?;
        let state = Mutex::new(State { mark, committed: None, synced: mark.sequence });
        let watermark = Self { file, fsync, state, committed: Mutex::default() };

        // Each write goes to the other slot.
        watermark.write(|_| {})?;
        watermark.write(|_| {})?;
        watermark.sync()?;
        Ok(watermark)
    }

    /// Records that the log is fsynced up to `end`. Call this before any record up to there is acknowledged.
    pub(crate) fn advance(&self, end: Position, clocks: Reading) -> io::Result<()> {
        self.write(|mark| {
            mark.end = end;
            mark.clocks = clocks;
        })
    }

    /// Notes that an entry is committed. The next write records that.
    pub(crate) fn note_committed(&self, id: LogId) {
        *self.committed.lock() = Some(id);
    }

    /// Returns the last entry that was noted as committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        *self.committed.lock()
    }

    /// Writes the mark if an entry has been committed since the last write, or if one of the clocks has jumped against
    /// the other. While both just run, the stored reading stays good.
    pub(crate) fn update(&self, clocks: Reading) -> io::Result<()> {
        let written = *self.state.lock();
        let is_outdated =
            written.mark.clocks.differs_from(clocks) || written.committed != *self.committed.lock();
        if is_outdated {
            self.write(|mark| mark.clocks = clocks)
        } else {
            Ok(())
        }
    }

    /// Fsyncs the latest mark, unless that has been done.
    pub(crate) fn sync(&self) -> io::Result<()> {
        // The lock is not held during the fsync, so that the writer of the log can go on advancing the mark.
        let State { mark, synced, .. } = *self.state.lock();
        if mark.sequence != synced {
            self.fsync.file(&self.file).map_err(in_file(NAME))?;
            self.state.lock().synced = mark.sequence;
        }
        Ok(())
    }

    /// Changes the mark, and writes it over the older of the two slots.
    fn write(&self, change: impl FnOnce(&mut Mark)) -> io::Result<()> {
        let State { mark, committed, .. } = &mut *self.state.lock();
        change(mark);
        mark.sequence += 1;
        *committed = *self.committed.lock();

        // Until an entry is noted as committed, the second half of the slot keeps what it had when it was opened.
        let mut slot = encode(mark)?;
        if let Some(committed) = committed {
            slot.resize(COMMITTED_AT, 0);
            slot.extend(encode(committed)?);
        }

        let offset = (mark.sequence % 2) * SLOT_BYTES as u64;
        self.file.write_at(&slot, offset).map_err(in_file(NAME))
    }
}

/// Reads the last entry that a replica has recorded as committed.
pub(crate) fn read_committed(dir: &Path) -> io::Result<Option<LogId>> {
    Ok(read_slots(dir, COMMITTED_AT)?.into_iter().max())
}

/// Returns the intact values at this offset of the slots.
fn read_slots<T: DeserializeOwned>(dir: &Path, offset: usize) -> io::Result<Vec<T>> {
    let bytes = read_bytes(dir, NAME, 2 * SLOT_BYTES as u64)?;
    let slots = bytes.chunks(SLOT_BYTES);
    Ok(slots.filter_map(|slot| decode(slot.get(offset..)?)).collect())
}

/// Returns the value with which `bytes` begin, if it is intact. This is the inverse of [`encode`].
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (len, rest) = bytes.split_first()?;
    let sealed = rest.get(..usize::from(*len))?;
    unseal(NAME, sealed).ok()
}

/// Seals a value, and puts one byte with its length in front.
fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = seal(NAME, value)?;
    bytes.insert(0, bytes.len() as u8);
    Ok(bytes)
}
