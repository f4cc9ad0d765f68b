//! Which jobs of a local queue have moved. This is the only file that a move writes.

use std::{collections::BTreeSet, io, path::Path};

use dchan_core::internal::files;
use serde::{Deserialize, Serialize};

use super::directory::read_if_present;
use crate::entry::Origin;

/// The file has a [`Progress`] in postcard, and then the CRC-32 of that.
pub(super) const FILE: &str = "moved";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The jobs with lower numbers have moved, unless they were refused.
    next: u64,
    refused: BTreeSet<u64>,
    /// The jobs that have moved last. The founders keep their receipts until they are released.
    pub(super) receipts: Vec<Origin>,
}

impl Progress {
    /// Reads the file, which is missing before the first page has moved. Returns `None` if it is damaged.
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        match read_if_present(&dir.join(FILE))? {
            Some(bytes) => Ok(Self::decode(&bytes)),
            None => Ok(Some(Self::default())),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (content, checksum) = bytes.split_last_chunk()?;
        if crc32fast::hash(content) != u32::from_le_bytes(*checksum) {
            return None;
        }
        postcard::from_bytes(content).ok()
    }

    /// Replaces the file, and fsyncs it.
    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        let mut bytes = postcard::to_vec(self).map_err(io::Error::other)?;
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        files::replace(&dir.join(FILE), &bytes)
    }

    pub(super) fn has_moved(&self, number: u64) -> bool {
        number < self.next && !self.refused.contains(&number)
    }

    /// Notes that a job has arrived. All jobs before it must have arrived, or have been refused.
    pub(super) fn on_arrived(&mut self, number: u64, origin: Origin) {
        self.next = self.next.max(number + 1);
        self.refused.remove(&number);
        self.receipts.push(origin);
    }

    pub(super) fn on_refused(&mut self, number: u64) {
        self.next = self.next.max(number + 1);
        self.refused.insert(number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recorded_file_is_written_and_read() {
        let dir = tempfile::tempdir().unwrap();
        let mut progress = Progress::default();
        progress.on_refused(299);
        progress.write(dir.path()).unwrap();

        let bytes = std::fs::read(dir.path().join("moved")).unwrap();
        assert_eq!(bytes, [172, 2, 1, 171, 2, 0, 48, 148, 123, 250]);
        assert_eq!(Progress::read(dir.path()).unwrap(), Some(progress));
    }
}
