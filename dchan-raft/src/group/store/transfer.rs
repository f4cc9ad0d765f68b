//! A snapshot as a sequence of parts: the state of a checkpoint, and then its blobs. Both ends block, and hold one part
//! in memory.
//!
//! A checkpoint file has the encoded state, and then the *place* of each *blob*: where a payload that the state refers
//! to lies in the member's other files. Places differ between members, so the sender sends the blobs' bytes, and the
//! receiver writes new files and a checkpoint with its own places.

use std::{
    io::{self, Read},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    group::{
        disk::{
            DataFile, Disk,
            blobs::{BlobReader, BlobWriter},
            blocks::BlockReader,
            checkpoint::{Checkpoint, CheckpointWriter, Contents, Header, PLACE_LEN, read_place},
        },
        state_machine::StateType,
    },
    types::lineage::Lineage,
};

/// The size of a part in bytes, apart from its last blob.
const PART_LEN: usize = 512 << 10;

/// What one request carries of a snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Part {
    /// The next bytes of the encoded state.
    State(Bytes),
    /// Blobs in ascending order, each with its number and its checksum.
    Blobs(Vec<(u64, u32, Bytes)>),
    /// The checksums of the first entries of each recent term, up to the snapshot's last entry.
    Lineage(Lineage),
}

/// The sending end.
pub(crate) struct Outgoing {
    /// Keeps the files with the blobs from being deleted.
    _checkpoint: Arc<Checkpoint>,
    reader: BlockReader,
    blobs: BlobReader,
    /// Whether `reader` is still in the section of the state.
    is_in_state: bool,
}

impl Outgoing {
    pub(crate) fn new(checkpoint: Arc<Checkpoint>) -> io::Result<Self> {
        let reader = checkpoint.reader()?;
        let blobs = BlobReader::new(checkpoint.disk.clone());
        Ok(Self { _checkpoint: checkpoint, reader, blobs, is_in_state: true })
    }

    /// Returns an upper bound of the space that a snapshot needs, in bytes.
    pub(crate) fn size_of(checkpoint: &Checkpoint) -> u64 {
        checkpoint.size + checkpoint.blob_bytes
    }

    /// Reads the next part, or returns `None` after the last one.
    pub(crate) fn next_part(&mut self) -> io::Result<Option<Part>> {
        if self.is_in_state {
            let mut bytes = Vec::new();
            self.reader.by_ref().take(PART_LEN as u64).read_to_end(&mut bytes)?;
            if !bytes.is_empty() {
                return Ok(Some(Part::State(bytes.into())));
            }

            self.reader.next_section();
            self.is_in_state = false;
        }

        let mut blobs = Vec::new();
        let mut len = 0;
        while len < PART_LEN {
            let Some((blob, place)) = read_place(&mut self.reader)? else {
                break;
            };
            let bytes = self.blobs.read(place)?;
            blobs.push((blob, place.checksum, Bytes::copy_from_slice(bytes)));
            len += PLACE_LEN + place.len as usize;
        }

        if blobs.is_empty() {
            return Ok(None);
        }
        Ok(Some(Part::Blobs(blobs)))
    }
}

/// The receiving end. If it is dropped, the next [`Disk::delete_unused_files`] deletes its files.
pub(crate) struct Incoming {
    disk: Arc<Disk>,
    header: Header,
    checkpoint: CheckpointWriter,
    blobs: BlobWriter,
    lineage: Lineage,
    /// The lowest number that the next blob may have.
    next_blob: u64,
    /// The number of bytes that may still arrive.
    bytes_left: u64,
}

/// A snapshot that is on the disk and checked, but not in effect.
pub(crate) struct Received {
    pub(super) temporary: Arc<DataFile>,
    pub(super) lineage: Lineage,
    pub(crate) checkpoint: Checkpoint,
}

impl Incoming {
    /// Begins to receive a snapshot for which the sender has announced `size` bytes.
    pub(crate) fn new(disk: &Arc<Disk>, header: Header, size: u64) -> io::Result<Self> {
        let checkpoint = CheckpointWriter::new(disk, &header)?;
        let blobs = BlobWriter::new(disk.clone());
        // This stands in until the part with the lineage arrives.
        let lineage = Lineage::after(header.applied);

        Ok(Self {
            disk: disk.clone(),
            header,
            checkpoint,
            blobs,
            lineage,
            next_blob: 0,
            bytes_left: size,
        })
    }

    /// Checks the next part, and stores it.
    pub(crate) fn add(&mut self, part: &Part) -> io::Result<()> {
        match part {
            Part::State(bytes) => {
                self.count(bytes.len())?;
                let section =
                    self.checkpoint.state().ok_or_else(|| invalid("state after blobs"))?;
                section.write_all(bytes)?;
            }
            Part::Blobs(blobs) => {
                for (blob, checksum, bytes) in blobs {
                    self.add_blob(*blob, *checksum, bytes)?;
                }
            }
            Part::Lineage(lineage) => {
                if !lineage.is_sound(self.header.applied) {
                    return Err(invalid("a lineage that does not fit it"));
                }
                self.lineage = lineage.clone();
            }
        }
        Ok(())
    }

    /// Fsyncs the snapshot, and checks that it can be loaded.
    pub(crate) fn finish(self, state_type: StateType) -> io::Result<Received> {
        // Nothing else keeps the new files from being deleted until the checkpoint holds them.
        let _held_files = self.blobs.finish()?;
        let (temporary, handle) = self.checkpoint.finish()?;

        // The state is only checked and not kept, as the member still has its own state in memory.
        let contents = Contents::read(&self.disk, &handle, state_type.only_checked())?;
        let checkpoint = Checkpoint::new(&self.disk, handle, self.header, &contents.blobs)?;
        Ok(Received { temporary, lineage: self.lineage, checkpoint })
    }

    fn add_blob(&mut self, blob: u64, checksum: u32, bytes: &[u8]) -> io::Result<()> {
        self.count(PLACE_LEN + bytes.len())?;
        if !(self.next_blob..self.header.next_blob).contains(&blob) {
            return Err(invalid("a blob that is out of order"));
        }
        if crc32fast::hash(bytes) != checksum {
            return Err(invalid("a blob that does not match its checksum"));
        }

        self.next_blob = blob + 1;
        let place = self.blobs.write(bytes, checksum)?;
        self.checkpoint.place(blob, place)
    }

    /// Counts bytes against the announced size, which is all that the free space was checked for.
    fn count(&mut self, bytes: usize) -> io::Result<()> {
        let left = self.bytes_left.checked_sub(bytes as u64);
        self.bytes_left = left.ok_or_else(|| invalid("more bytes than it has announced"))?;
        Ok(())
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("the snapshot has {what}"))
}
