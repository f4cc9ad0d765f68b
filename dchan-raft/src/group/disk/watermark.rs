//! A high-water mark that tells a torn end of the log from a lost one: the position up to which the log was fsynced.
//!
//! The mark is written after each fsync of the log, and is itself fsynced a little later. After a power failure it may
//! be older, which detects less but never raises a false alarm. It also holds the latest reading of the clocks.

use std::{io, path::Path};

use dchan_core::internal::fs::File;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{
    failure::{damaged, in_file},
    small_file::{Fsync, seal, unseal},
};
use crate::group::clock::Reading;

const NAME: &str = "mark";

/// The size of a slot, in bytes. The file has two slots, which are written alternately, each in its own sector.
const SLOT_BYTES: usize = 512;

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
    /// The latest mark, and the sequence number of the last one that was fsynced.
    state: Mutex<(Mark, u64)>,
}

impl Mark {
    /// Reads the latest intact mark of a copy.
    pub(crate) fn read(dir: &Path) -> io::Result<Self> {
        let read = || File::open(&dir.join(NAME), false)?.read_up_to(2 * SLOT_BYTES as u64, 0);
        let bytes = read().map_err(in_file(NAME))?;
        let parse = |slot: &[u8]| unseal::<Self>(NAME, slot.get(1..=usize::from(slot[0]))?).ok();
        let latest = bytes.chunks(SLOT_BYTES).filter_map(parse).max_by_key(|mark| mark.sequence);
        latest.ok_or_else(|| damaged(format!("{NAME}: no checksum matches")))
    }
}

impl Watermark {
    /// Opens or creates the file, and fsyncs `mark` in both of its slots.
    pub(crate) fn open(dir: &Path, mark: Mark, fsync: Fsync) -> io::Result<Self> {
        let file = File::open(&dir.join(NAME), true)?;
        file.set_len(2 * SLOT_BYTES as u64)?;
        let watermark = Self { file, fsync, state: Mutex::new((mark, mark.sequence)) };
        watermark.write(|_| {})?;
        watermark.write(|_| {})?;
        watermark.sync()?;
        Ok(watermark)
    }

    /// Records that the log is fsynced up to `end`. Call this before anybody is told so.
    pub(crate) fn advance(&self, end: Position, clocks: Reading) -> io::Result<()> {
        self.write(|mark| (mark.end, mark.clocks) = (end, clocks))
    }

    /// Records a reading, if a clock has been set since the last one.
    pub(crate) fn update_clocks(&self, clocks: Reading) -> io::Result<()> {
        let is_set = self.state.lock().0.clocks.differs_from(clocks);
        if is_set { self.write(|mark| mark.clocks = clocks) } else { Ok(()) }
    }

    /// Fsyncs the latest mark, unless that has been done.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let (mark, synced) = *self.state.lock();
        if mark.sequence != synced {
            self.fsync.file(&self.file).map_err(in_file(NAME))?;
            self.state.lock().1 = mark.sequence;
        }
        Ok(())
    }

    fn write(&self, change: impl FnOnce(&mut Mark)) -> io::Result<()> {
        let mark = &mut self.state.lock().0;
        change(mark);
        mark.sequence += 1;
        let mut slot = seal(NAME, mark)?;
        slot.insert(0, slot.len() as u8);
        self.file.write_at(&slot, mark.sequence % 2 * SLOT_BYTES as u64).map_err(in_file(NAME))
    }
}
