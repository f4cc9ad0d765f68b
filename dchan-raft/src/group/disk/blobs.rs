//! The index from blobs to their places in files, and sequential reading and writing of blobs.
//!
//! A *blob* is a payload that the state refers to by number. It is *alive* from the entry that keeps it until the entry
//! that releases it.

use std::{collections::BTreeMap, io, sync::Arc};

use dchan_core::internal::fs::File;

use super::{DataFile, Disk, Kind, failure::damaged, throttle::Throttle};
use crate::group::seq_map::SeqMap;

/// The number of bytes that are read or written at once.
const BUFFER_LEN: usize = 256 << 10;

/// Where a blob is on this member, and its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) file: u32,
    pub(crate) offset: u32,
    pub(crate) len: u32,
    pub(crate) checksum: u32,
}

/// The places of all blobs that are alive. Cloning it is cheap.
#[derive(Clone, Default)]
pub(crate) struct BlobIndex {
    places: SeqMap<Place>,
    /// The number of the next blob.
    pub(crate) next: u64,
    usage: BTreeMap<u32, Usage>,
}

/// The number and the total size of the live blobs in one file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) blobs: u64,
    pub(crate) bytes: u64,
    /// No blob ends after this offset.
    end: u64,
}

impl BlobIndex {
    pub(crate) fn places(&self) -> &SeqMap<Place> {
        &self.places
    }

    /// Returns the usage of each file that holds a blob.
    pub(crate) fn usage(&self) -> &BTreeMap<u32, Usage> {
        &self.usage
    }

    /// Returns the size of all blobs together, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.usage.values().map(|usage| usage.bytes).sum()
    }

    /// Returns by how much the files would grow if blobs that share a payload were written singly, in bytes.
    pub(crate) fn shared_bytes(&self) -> u64 {
        self.usage.values().map(|usage| usage.bytes.saturating_sub(usage.end)).sum()
    }

    /// Returns the size of a blob in bytes, or 0 if it is not alive.
    pub(crate) fn size(&self, blob: u64) -> u64 {
        self.places.get(blob).map_or(0, |place| place.len.into())
    }

    /// Sets the place of a blob.
    pub(crate) fn insert(&mut self, blob: u64, place: Place) {
        let usage = self.usage.entry(place.file).or_default();
        usage.blobs += 1;
        usage.bytes += u64::from(place.len);
        usage.end = usage.end.max(u64::from(place.offset) + u64::from(place.len));

        // A blob that a compaction has moved stops counting for its old file.
        if let Some(old) = self.places.insert(blob, place) {
            self.subtract(old);
        }
    }

    /// Removes a blob, and returns the [size](Self::size) that it had.
    pub(crate) fn remove(&mut self, blob: u64) -> u64 {
        let Some(place) = self.places.remove(blob) else {
            return 0;
        };

        self.subtract(place);
        place.len.into()
    }

    /// Takes a blob out of the usage of its file.
    fn subtract(&mut self, place: Place) {
        let Some(usage) = self.usage.get_mut(&place.file) else {
            return;
        };

        usage.blobs -= 1;
        usage.bytes -= u64::from(place.len);
        if usage.blobs == 0 {
            self.usage.remove(&place.file);
        }
    }

    /// Returns the files that hold the blobs. It is damage if one is missing or too short.
    pub(crate) fn files(&self, disk: &Disk) -> io::Result<Vec<Arc<DataFile>>> {
        let mut files = Vec::new();
        for (number, usage) in &self.usage {
            let file = disk.file(*number)?;
            if file.size() < usage.end {
                return Err(damaged(format!("{} is cut off", file.name())));
            }
            files.push(file);
        }
        Ok(files)
    }
}

impl Place {
    /// Returns the offset after the blob.
    pub(crate) fn end(self) -> u32 {
        self.offset + self.len
    }

    /// Reads and verifies the blob. `file` must be the file that this place names.
    pub(crate) fn read(self, disk: &Disk, file: &DataFile) -> io::Result<Vec<u8>> {
        let bytes = disk.read(file, self.offset.into(), self.len as usize)?;
        self.verify(&bytes)?;
        Ok(bytes)
    }

    pub(crate) fn verify(self, bytes: &[u8]) -> io::Result<()> {
        if crc32fast::hash(bytes) == self.checksum {
            return Ok(());
        }

        let Self { offset, file, .. } = self;
        Err(damaged(format!(
            "the payload at byte {offset} of file {file} does not match its checksum"
        )))
    }
}

/// Reads blobs whose places mostly ascend. Its user must hold their [`DataFile`]s, so that those are not deleted.
pub(crate) struct BlobReader {
    disk: Arc<Disk>,
    window: Window,
}

/// The part of a file that was read last. It begins at the offset `start`. The default is in no file, as their numbers
/// begin at 1.
#[derive(Default)]
struct Window {
    file: u32,
    start: usize,
    bytes: Vec<u8>,
}

impl BlobReader {
    pub(crate) fn new(disk: Arc<Disk>) -> Self {
        Self { disk, window: Window::default() }
    }

    /// Reads and verifies a blob.
    pub(crate) fn read(&mut self, place: Place) -> io::Result<&[u8]> {
        let offset = place.offset as usize;
        let len = place.len as usize;

        if !self.window.contains(place) {
            let file = self.disk.file(place.file)?;
            let wanted = (file.size() as usize).saturating_sub(offset).min(BUFFER_LEN);
            let bytes = self.disk.read_ahead(&file, offset as u64, len, wanted)?;
            self.window = Window { file: place.file, start: offset, bytes };
        }

        let bytes = &self.window.bytes[offset - self.window.start..][..len];
        place.verify(bytes)?;
        Ok(bytes)
    }
}

impl Window {
    fn contains(&self, place: Place) -> bool {
        let start = place.offset as usize;
        let end = start + place.len as usize;
        self.file == place.file && self.start <= start && end <= self.start + self.bytes.len()
    }
}

/// Writes blobs into new files, one after the other.
pub(crate) struct BlobWriter {
    disk: Arc<Disk>,
    /// The files that are complete.
    closed: Vec<Arc<DataFile>>,
    /// The file that takes the next blob. It is only created when there is such a blob.
    open: Option<(Arc<DataFile>, File)>,
    /// The blobs that have not been written to the open file yet.
    buffer: Vec<u8>,
    throttle: Throttle,
}

impl BlobWriter {
    pub(crate) fn new(disk: Arc<Disk>) -> Self {
        let throttle = Throttle::new(disk.clone());
        Self { disk, closed: Vec::new(), open: None, buffer: Vec::new(), throttle }
    }

    /// Adds a blob that has this checksum.
    pub(crate) fn write(&mut self, bytes: &[u8], checksum: u32) -> io::Result<Place> {
        let (file, _) = match &self.open {
            Some(open) => open,
            None => &*self.open.insert(self.disk.create(Kind::Blobs)?),
        };

        let offset = file.size() + self.buffer.len() as u64;
        let place =
            Place { file: file.number, offset: offset as u32, len: bytes.len() as u32, checksum };
        self.buffer.extend_from_slice(bytes);

        if offset + bytes.len() as u64 >= self.disk.segment_size {
            self.close_file()?;
        } else if self.buffer.len() >= BUFFER_LEN {
            self.write_buffer()?;
            self.throttle.end_step();
        }
        Ok(place)
    }

    /// Makes the blobs durable, and returns their files.
    pub(crate) fn finish(mut self) -> io::Result<Vec<Arc<DataFile>>> {
        self.close_file()?;
        if !self.closed.is_empty() {
            self.disk.fsync.dir(&self.disk.path)?;
        }
        Ok(self.closed)
    }

    fn close_file(&mut self) -> io::Result<()> {
        self.write_buffer()?;
        let Some((file, handle)) = self.open.take() else {
            return Ok(());
        };
        self.closed.push(file);
        self.disk.fsync.file(&handle)
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        let Some((file, handle)) = &self.open else {
            return Ok(());
        };

        self.disk.claim(self.buffer.len())?;
        self.disk.write_long_file(handle, &self.buffer, file.size())?;
        file.set_size(file.size() + self.buffer.len() as u64);
        self.buffer.clear();
        Ok(())
    }
}
