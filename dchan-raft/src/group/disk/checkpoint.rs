//! The checkpoint: a file with a header, the state, and the places of the blobs, each in a section.
//!
//! A checkpoint is written under a temporary name. It is *in effect* once it has been renamed, which publishes it.
//!
//! A *blob* is a payload that the state refers to by number. The checkpoint does not contain its bytes, but only its
//! *place*: where it is in the replica's other files. So those files must stay for as long as the checkpoint is used.

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use dchan_core::internal::fs::{self, File};
use serde::{Deserialize, Serialize};

use super::{
    DataFile, Disk, Kind,
    blobs::{BlobIndex, Place},
    blocks::{BlockReader, BlockWriter},
    failure::{in_file, unsupported},
    small_file::{seal, unseal},
    throttle::{Throttle, open_to_free},
};
use crate::group::{
    state_machine::{AnyState, StateType},
    types::{LogId, SnapshotMeta, StoredMembership},
};

pub(super) const NAME: &str = "checkpoint";

/// The length of a blob's number and place in the file.
pub(crate) const PLACE_LEN: usize = 24;

/// What follows from the applied entries besides the state. It is the same on all members.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    /// The latest time of an entry, in microseconds of the group's clock.
    pub(crate) time: u64,
    /// Whether an entry has recorded that every founder has had an entry of this group.
    pub(crate) is_established: bool,
    /// The number that the next blob gets.
    pub(crate) next_blob: u64,
}

impl Header {
    pub(crate) fn snapshot_meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

/// A complete checkpoint. It stays readable, with its blobs, after a later one has replaced it.
pub(crate) struct Checkpoint {
    pub(crate) disk: Arc<Disk>,
    pub(crate) header: Header,
    handle: Arc<File>,
    /// The size of the file, in bytes.
    pub(crate) size: u64,
    /// The size of all blobs together, in bytes.
    pub(crate) blob_bytes: u64,
    /// The files that hold the blobs.
    pub(crate) files: Vec<Arc<DataFile>>,
}

/// What a checkpoint contains.
pub(crate) struct Contents {
    pub(crate) header: Header,
    pub(crate) state: Box<dyn AnyState>,
    pub(crate) blobs: BlobIndex,
}

impl Checkpoint {
    /// Describes a checkpoint file that has this header and these blobs.
    pub(crate) fn new(
        disk: &Arc<Disk>,
        handle: Arc<File>,
        header: Header,
        blobs: &BlobIndex,
    ) -> io::Result<Self> {
        let size = handle.size()?;
        let files = blobs.files(disk)?;
        Ok(Self { disk: disk.clone(), header, handle, size, blob_bytes: blobs.bytes(), files })
    }

    /// Opens the checkpoint file that is in effect, if there is one.
    pub(crate) fn open_file(disk: &Disk) -> io::Result<Option<Arc<File>>> {
        match File::open_to_read(&disk.path.join(NAME)) {
            Ok(file) => Ok(Some(Arc::new(file))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(in_file(NAME)(error)),
        }
    }

    /// Frees the file of a checkpoint that was replaced. One that is still read for a snapshot is freed when that ends.
    pub(crate) fn free(self: Arc<Self>, file: File) {
        if let Some(Self { disk, handle, .. }) = Arc::into_inner(self)
            && Arc::into_inner(handle).is_some()
        {
            Throttle::new(disk).free(file);
        }
    }

    /// Loads the state and the places of the blobs.
    pub(crate) fn load(&self, state_type: StateType) -> io::Result<Contents> {
        Contents::read(&self.disk, &self.handle, state_type)
    }

    /// Returns a reader at the beginning of the state.
    pub(crate) fn reader(&self) -> io::Result<BlockReader> {
        let mut reader = BlockReader::new(self.disk.clone(), self.handle.clone());
        read_header(&mut reader).map_err(in_file(NAME))?;
        Ok(reader)
    }

    /// Puts a finished checkpoint file into effect. An error stops the replica, because it is unknown then whether the old
    /// or the new checkpoint is in effect. Returns the replaced file, if that may be [freed](Self::free) in steps.
    pub(crate) fn publish(disk: &Disk, temporary: &DataFile) -> io::Result<Option<File>> {
        disk.check()?;

        let path = disk.path.join(NAME);
        let replaced = open_to_free(&path);
        let renamed = fs::rename(&disk.path_of(temporary), &path);
        renamed
            .and_then(|()| disk.fsync.dir(&disk.path))
            .inspect_err(|error| disk.fail(error))?;
        Ok(replaced)
    }
}

impl Contents {
    /// Returns the contents before the first entry.
    pub(crate) fn empty(state_type: StateType) -> Self {
        Self { header: Header::default(), state: (state_type.new)(), blobs: BlobIndex::default() }
    }

    /// Reads and verifies a whole checkpoint file.
    pub(crate) fn read(
        disk: &Arc<Disk>,
        file: &Arc<File>,
        state_type: StateType,
    ) -> io::Result<Self> {
        let mut reader = BlockReader::new(disk.clone(), file.clone());
        Self::read_sections(&mut reader, state_type).map_err(in_file(NAME))
    }

    fn read_sections(reader: &mut BlockReader, state_type: StateType) -> io::Result<Self> {
        let header = read_header(reader)?;
        let mut state = read_state(reader, state_type)?;

        let mut blobs = BlobIndex::default();
        blobs.next = header.next_blob;
        while let Some((blob, place)) = read_place(reader)? {
            blobs.insert(blob, place);
        }

        state.on_loaded_any(&|blob| blobs.size(blob));
        Ok(Self { header, state, blobs })
    }
}

/// Writes a checkpoint under a temporary name: first the state, and then the places in the order of their blobs.
pub(crate) struct CheckpointWriter {
    file: Arc<DataFile>,
    blocks: BlockWriter,
    /// Whether the section of the state is still open.
    is_in_state: bool,
}

impl CheckpointWriter {
    pub(crate) fn new(disk: &Arc<Disk>, header: &Header) -> io::Result<Self> {
        let (file, handle) = disk.create(Kind::Temporary)?;
        let mut blocks = BlockWriter::new(disk.clone(), handle);
        blocks.write_all(&seal(NAME, header)?)?;
        blocks.end_section()?;
        Ok(Self { file, blocks, is_in_state: true })
    }

    /// Returns the writer for the state, or `None` once a place has been written.
    pub(crate) fn state(&mut self) -> Option<&mut dyn Write> {
        if self.is_in_state { Some(&mut self.blocks) } else { None }
    }

    /// Adds the place of a blob. The first one ends the state.
    pub(crate) fn place(&mut self, blob: u64, place: Place) -> io::Result<()> {
        self.end_state()?;

        let mut bytes = [0; PLACE_LEN];
        bytes[..8].copy_from_slice(&blob.to_le_bytes());
        let fields = [place.file, place.offset, place.len, place.checksum];
        for (word, field) in bytes[8..].chunks_mut(4).zip(fields) {
            word.copy_from_slice(&field.to_le_bytes());
        }
        self.blocks.write_all(&bytes)
    }

    /// Fsyncs the file, and returns it for [`Checkpoint::publish`].
    pub(crate) fn finish(mut self) -> io::Result<(Arc<DataFile>, Arc<File>)> {
        self.end_state()?;
        let handle = self.blocks.finish()?;
        Ok((self.file, Arc::new(handle)))
    }

    fn end_state(&mut self) -> io::Result<()> {
        if !self.is_in_state {
            return Ok(());
        }

        self.is_in_state = false;
        self.blocks.end_section()
    }
}

/// Reads the next blob's number and place from the last section. Returns `None` at the end of that section.
pub(crate) fn read_place(reader: &mut BlockReader) -> io::Result<Option<(u64, Place)>> {
    let mut bytes = [0; PLACE_LEN];
    let len = reader.read(&mut bytes)?;
    if len == 0 {
        return Ok(None);
    }
    // A place can continue in the next block.
    reader.read_exact(&mut bytes[len..])?;

    let word =
        |index: usize| u32::from_le_bytes(std::array::from_fn(|byte| bytes[4 * index + byte]));
    let blob = u64::from(word(0)) | u64::from(word(1)) << 32;
    let place = Place { file: word(2), offset: word(3), len: word(4), checksum: word(5) };
    Ok(Some((blob, place)))
}

fn read_header(reader: &mut BlockReader) -> io::Result<Header> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    reader.next_section();
    unseal(NAME, &bytes)
}

/// Loads the state, and goes on to the places.
fn read_state(reader: &mut BlockReader, state_type: StateType) -> io::Result<Box<dyn AnyState>> {
    let loaded = (state_type.load)(reader);
    if let Some(error) = reader.error.take() {
        return Err(error);
    }

    // The bytes have matched their checksums. So if the state machine does not understand them, that is no damage: a
    // later version has written them.
    let state = loaded.map_err(|error| unsupported(format!("the state is not valid: {error}")))?;
    if reader.has_unread_bytes()? {
        return Err(unsupported("the state has unread bytes"));
    }

    reader.next_section();
    Ok(state)
}
