//! Which segments must exist, and how much of the last one, in a small file beside them.
//!
//! The segments vouch for each other, but nothing in them shows that the oldest or the last one is gone, or that the end is
//! cut off. The watermark is written after each sync and before the pushes are answered, without a sync of its own: the file
//! outlives the process, and after a power failure it has an older value, which detects less but is still true. Only a new
//! oldest segment must be on the disk before the old one is removed.
//!
//! The segments do not depend on the watermark, so one that is missing or damaged is written again.

use std::{io, sync::Arc};

use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{
    disk::{Disk, DiskFile},
    error::is_full,
};

/// The name of the file.
pub(super) const FILE: &str = "watermark";
/// The length of the file without its CRC-32, in bytes. It never changes, so that a full disk takes every write.
const LEN: usize = 60;

/// What the file says.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Mark {
    /// No segment from this one on was removed. A release that knows no watermark does not keep this true.
    pub(super) oldest: u32,
    pub(super) synced: Synced,
}

/// How far the log is on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Synced {
    pub(super) segment: u32,
    pub(super) salt: [u8; 8],
    pub(super) len: u64,
    /// The number of unfinished jobs at that point, from which salvage tells how many are lost.
    pub(super) jobs: usize,
}

impl Mark {
    /// Reads the file. `None` if it is missing or damaged.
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

/// Writes the file.
pub(super) struct Watermark {
    disk: Arc<dyn Disk>,
    /// `None` while the store is idle.
    file: Option<Arc<dyn DiskFile>>,
    mark: Mark,
    /// Whether the last write has failed.
    is_behind: bool,
}

impl Watermark {
    /// Writes nothing yet.
    pub(super) fn new(disk: Arc<dyn Disk>, mark: Mark) -> Self {
        Self { disk, file: None, mark, is_behind: false }
    }

    /// Notes how far the log is on the disk. A failure is only logged, as the jobs are stored all the same.
    pub(super) fn advance(&mut self, synced: Synced) {
        self.mark.synced = synced;
        let written = self.write();
        if let (Err(error), false) = (&written, self.is_behind) {
            warn!(%error, "cannot write the watermark of a queue: the loss of its latest jobs would not be detected");
        }
        self.is_behind = written.is_err();
    }

    /// Allows the removal of the segments before this one.
    pub(super) fn set_oldest(&mut self, oldest: u32) -> io::Result<()> {
        self.mark.oldest = oldest;
        match self.flush() {
            // A full copy-on-write file system overwrites nothing, and only the removal makes room there.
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

    /// Writes the file and syncs it.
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
