//! The watermark: a small file that records which segments must exist, and the fsynced length of
//! the last one.
//!
//! The segments are chained by checksums, but this cannot detect a missing first or last segment,
//! or a truncated end. The watermark is written after each fsync and before the pushes are
//! answered, without an fsync of its own. It survives a process crash. After a power failure it may
//! have an older value, which detects less but is still correct. It is only required to be durable
//! before the oldest segment is removed, and once it has revealed damage.
//!
//! The segments do not depend on the watermark, so a missing or damaged watermark is recreated.

use std::{io, sync::Arc};

use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{
    disk::{Disk, DiskFile},
    error::is_full,
};
use crate::targets;

/// The name of the file.
pub(super) const FILE: &str = "watermark";
/// The length of the file without its CRC-32, in bytes. It is fixed, so that writes succeed on a
/// full disk.
const LEN: usize = 60;

/// The content of the watermark file.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Mark {
    /// The oldest segment that must exist. A release without watermarks does not update this.
    pub(super) oldest: u32,
    pub(super) synced: Synced,
}

/// The position up to which the log is fsynced.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Synced {
    pub(super) segment: u32,
    pub(super) salt: [u8; 8],
    pub(super) len: u64,
    /// The number of unfinished jobs at that position. Salvage uses it to estimate how many jobs
    /// are lost.
    pub(super) jobs: usize,
}

impl Mark {
    /// Reads the file. Returns `None` if it is missing or damaged.
    pub(super) fn read(disk: &dyn Disk) -> io::Result<Option<Self>> {
        let mut bytes = [0; LEN + 4];
        match disk.open(FILE).and_then(|file| file.read_at(&mut bytes, 0)) {
            Ok(()) => {}
            Err(error) => {
                use io::ErrorKind::{NotFound, UnexpectedEof};
                let is_gone = matches!(error.kind(), NotFound | UnexpectedEof);
                return if is_gone { Ok(None) } else { Err(error) };
            }
        }
        let (content, checksum) = bytes.split_at(LEN);
        let is_whole = crc32fast::hash(content).to_le_bytes() == checksum;
        Ok(postcard::from_bytes(content).ok().filter(|_| is_whole))
    }

    fn to_bytes(self) -> [u8; LEN + 4] {
        let mut bytes = [0; LEN + 4];
        let (content, checksum) = bytes.split_at_mut(LEN);
        postcard::to_slice(&self, content).expect("a mark has at most 38 bytes");
        checksum.copy_from_slice(&crc32fast::hash(content).to_le_bytes());
        bytes
    }
}

/// The writer of the watermark file.
pub(super) struct Watermark {
    disk: Arc<dyn Disk>,
    /// `None` while the store is idle.
    file: Option<Arc<dyn DiskFile>>,
    mark: Mark,
    /// Whether the last write has failed.
    is_behind: bool,
}

impl Watermark {
    /// Creates the writer, without writing the file yet.
    pub(super) fn new(disk: Arc<dyn Disk>, mark: Mark) -> Self {
        Self { disk, file: None, mark, is_behind: false }
    }

    /// Writes the new fsynced position. A failure is only logged, because the jobs are stored
    /// anyway.
    pub(super) fn advance(&mut self, synced: Synced) {
        self.mark.synced = synced;
        let written = self.write();
        if let (Err(error), false) = (&written, self.is_behind) {
            warn!(target: targets::STORE_WATERMARK, %error, "cannot write the watermark of a queue: the loss of its latest jobs would not be detected");
        }
        self.is_behind = written.is_err();
    }

    /// Durably records the oldest required segment, so that earlier segments can be removed.
    pub(super) fn set_oldest(&mut self, oldest: u32) -> io::Result<()> {
        self.mark.oldest = oldest;
        match self.flush() {
            // A full copy-on-write file system cannot overwrite data. Only removing the segment
            // frees space there, so the watermark is deleted instead.
            Err(error) if is_full(&error) => {
                self.release_file();
                match self.disk.remove(FILE) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                    _ => self.disk.sync_names(),
                }
            }
            flushed => flushed,
        }
    }

    /// Writes and fsyncs the file.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.write()?.sync()
    }

    /// Closes the file until the next write.
    pub(super) fn release_file(&mut self) {
        self.file = None;
    }

    fn write(&mut self) -> io::Result<Arc<dyn DiskFile>> {
        let file = match &self.file {
            Some(file) => file.clone(),
            None => self.file.insert(self.disk.create(FILE)?).clone(),
        };
        file.write_at(&self.mark.to_bytes(), 0)?;
        Ok(file)
    }
}
