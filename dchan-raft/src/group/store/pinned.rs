//! The blobs of one moment, which stay readable while the group goes on.

use std::{io, sync::Arc};

use super::Store;
use crate::group::disk::{
    DataFile, Disk,
    blobs::{BlobIndex, BlobReader},
};

/// Keeps the files of the blobs from being deleted, until it is dropped.
pub struct PinnedBlobs {
    disk: Arc<Disk>,
    index: BlobIndex,
    reader: BlobReader,
    _files: Vec<Arc<DataFile>>,
}

impl PinnedBlobs {
    pub(crate) fn new(store: &Store) -> io::Result<Self> {
        let disk = store.disk.clone();
        let reader = BlobReader::new(disk.clone());

        // The files are looked up under the lock, as a compaction could otherwise move the blobs and delete them.
        let index = store.blobs.lock();
        let files = index.files(&disk)?;
        Ok(Self { disk, index: index.clone(), reader, _files: files })
    }

    /// Returns whether a blob was alive.
    pub fn has(&self, blob: u64) -> bool {
        self.index.places().get(blob).is_some()
    }

    /// Returns the bytes of memory that these blobs' index does not share with that of `later` ones.
    pub fn memory_apart_from(&self, later: &Self) -> u64 {
        self.index.places().memory_apart_from(later.index.places(), |_, _| 0)
    }

    /// Reads a blob and verifies its checksum. Ascending numbers are quickest. Blocks.
    pub fn read(&mut self, blob: u64) -> io::Result<&[u8]> {
        let place = self.index.places().get(blob).ok_or(io::ErrorKind::NotFound)?;
        self.reader.read(*place).inspect_err(|error| self.disk.fail(error))
    }
}
