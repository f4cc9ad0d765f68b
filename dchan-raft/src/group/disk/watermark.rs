//! A high-water mark that tells a torn end of the log from a lost one: the position up to which the log was fsynced.
//!
//! The mark is written after each fsync of the log, and is itself fsynced a little later. After a power failure it may
//! be older, which detects less but never raises a false alarm. It also holds the latest reading of the clocks.
//!
//! The second half of a slot has the last entry that the copy knows as committed. No honest leader ever contradicts it.

use std::{io, path::Path};

use dchan_core::internal::fs::File;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    failure::{damaged, in_file, of_read},
    small_file::{Fsync, seal, unseal},
};
use crate::group::{clock::Reading, types::LogId};

const NAME: &str = "mark";

/// The size of a slot, in bytes. The file has two slots, which are written alternately, each in its own sector.
const SLOT_BYTES: usize = 512;

/// Where the id of the committed entry is in a slot. Release 0.4 neither reads nor changes it.
const COMMITTED_AT: usize = SLOT_BYTES / 2;

/// A position in the log: the number of a segment, and an offset in it.
pub(crate) type Position = (u32, u32);

/// The content of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// The slot with the higher number is the later one.
    pub(crate) sequence: u64,
    pub(crate) end: Position,
    pub(crate) clocks: Reading,
}

/// The open file.
pub(crate) struct Watermark {
    file: File,
    fsync: Fsync,
    state: Mutex<State>,
    /// It has a lock of its own, which is never held during a write.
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

impl Mark {
    /// Reads the latest intact mark of a copy.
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
        watermark.write(|_| {})?;
        watermark.write(|_| {})?;
        watermark.sync()?;
        Ok(watermark)
    }

    /// Records that the log is fsynced up to `end`. Call this before anybody is told so.
    pub(crate) fn advance(&self, end: Position, clocks: Reading) -> io::Result<()> {
        self.write(|mark| (mark.end, mark.clocks) = (end, clocks))
    }

    /// Notes that an entry is committed. The next write records that.
    pub(crate) fn note_committed(&self, id: LogId) {
        *self.committed.lock() = Some(id);
    }

    /// Returns the last entry that was noted as committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        *self.committed.lock()
    }

    /// Writes the mark, if a clock has been set or an entry has been committed since the last one.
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
        let State { mark, synced, .. } = *self.state.lock();
        if mark.sequence != synced {
            self.fsync.file(&self.file).map_err(in_file(NAME))?;
            self.state.lock().synced = mark.sequence;
        }
        Ok(())
    }

    fn write(&self, change: impl FnOnce(&mut Mark)) -> io::Result<()> {
        let State { mark, committed, .. } = &mut *self.state.lock();
        change(mark);
        mark.sequence += 1;
        *committed = *self.committed.lock();
        let mut slot = encode(mark)?;
        if let Some(committed) = committed {
            slot.resize(COMMITTED_AT, 0);
            slot.extend(encode(committed)?);
        }
        self.file
            .write_at(&slot, mark.sequence % 2 * SLOT_BYTES as u64)
            .map_err(in_file(NAME))
    }
}

/// Reads the last entry that a copy has recorded as committed.
pub(crate) fn read_committed(dir: &Path) -> io::Result<Option<LogId>> {
    Ok(read_slots(dir, COMMITTED_AT)?.into_iter().max())
}

/// Returns the intact values at this offset of the slots.
fn read_slots<T: DeserializeOwned>(dir: &Path, offset: usize) -> io::Result<Vec<T>> {
    let read = || File::open_to_read(&dir.join(NAME))?.read_up_to(2 * SLOT_BYTES as u64, 0);
    let bytes = read().map_err(of_read).map_err(in_file(NAME))?;
    let parse = |slot: &[u8]| {
        let (len, rest) = slot.get(offset..)?.split_first()?;
        unseal(NAME, rest.get(..usize::from(*len))?).ok()
    };
    Ok(bytes.chunks(SLOT_BYTES).filter_map(parse).collect())
}

/// Encodes a value behind its length.
fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = seal(NAME, value)?;
    bytes.insert(0, bytes.len() as u8);
    Ok(bytes)
}
