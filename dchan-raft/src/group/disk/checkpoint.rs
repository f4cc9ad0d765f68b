//! The checkpoint: a file with a header, the state, and the places of the blobs, each in a section.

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
};
use crate::group::{
    state_machine::{AnyState, StateType},
    types::{LogId, SnapshotMeta, StoredMembership},
};

const NAME: &str = "checkpoint";

/// The length of a blob's number and place in the file.
pub(crate) const PLACE_LEN: usize = 24;

/// What the group itself has made of the applied entries. It is the same on all members.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    /// The latest time of an entry.
    pub(crate) time: u64,
    pub(crate) is_established: bool,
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
        let (size, files) = (handle.size()?, blobs.files(disk)?);
        Ok(Self { disk: disk.clone(), header, handle, size, blob_bytes: blobs.bytes(), files })
    }

    /// Opens the checkpoint file that is in effect, if there is one.
    pub(crate) fn open_file(disk: &Disk) -> io::Result<Option<Arc<File>>> {
        match File::open_to_read(&disk.path.join(NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => Ok(Some(Arc::new(opened.map_err(in_file(NAME))?))),
        }
    }

    /// Loads the state and the places of the blobs.
    pub(crate) fn load(&self, of: StateType) -> io::Result<Contents> {
        Contents::read(&self.disk, &self.handle, of)
    }

    /// Returns a reader at the beginning of the state.
    pub(crate) fn reader(&self) -> io::Result<BlockReader> {
        let mut reader = BlockReader::new(self.disk.clone(), self.handle.clone());
        read_header(&mut reader).map_err(in_file(NAME))?;
        Ok(reader)
    }

    /// Puts a finished checkpoint file into effect. An error stops the copy, as it leaves open which one is in effect.
    pub(crate) fn publish(disk: &Disk, temporary: &DataFile) -> io::Result<()> {
        disk.check()?;
        let renamed = fs::rename(&disk.path_of(temporary), &disk.path.join(NAME));
        renamed
            .and_then(|()| disk.fsync.dir(&disk.path))
            .inspect_err(|error| disk.fail(error))
    }
}

impl Contents {
    /// Returns the contents before the first entry.
    pub(crate) fn empty(state_type: StateType) -> Self {
        Self { header: Header::default(), state: (state_type.new)(), blobs: BlobIndex::default() }
    }

    pub(crate) fn read(disk: &Arc<Disk>, file: &Arc<File>, of: StateType) -> io::Result<Self> {
        let mut reader = BlockReader::new(disk.clone(), file.clone());
        let mut read = || -> io::Result<Self> {
            let header = read_header(&mut reader)?;
            let mut state = read_state(&mut reader, of)?;
            let mut blobs = BlobIndex::default();
            blobs.next = header.next_blob;
            while let Some((blob, place)) = read_place(&mut reader)? {
                blobs.insert(blob, place);
            }
            state.on_loaded_any(&|blob| blobs.size(blob));
            Ok(Self { header, state, blobs })
        };
        read().map_err(in_file(NAME))
    }
}

/// Writes a checkpoint under a temporary name: first the state, and then the places in the order of their blobs.
pub(crate) struct CheckpointWriter {
    file: Arc<DataFile>,
    blocks: BlockWriter,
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

    pub(crate) fn place(&mut self, blob: u64, place: Place) -> io::Result<()> {
        self.end_state()?;
        let mut bytes = [0; PLACE_LEN];
        bytes[..8].copy_from_slice(&blob.to_le_bytes());
        let fields = [place.file, place.at, place.len, place.checksum];
        for (bytes, field) in bytes[8..].chunks_mut(4).zip(fields) {
            bytes.copy_from_slice(&field.to_le_bytes());
        }
        self.blocks.write_all(&bytes)
    }

    /// Fsyncs the file, and returns it for [`Checkpoint::publish`].
    pub(crate) fn finish(mut self) -> io::Result<(Arc<DataFile>, Arc<File>)> {
        self.end_state()?;
        Ok((self.file, Arc::new(self.blocks.finish()?)))
    }

    fn end_state(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.is_in_state) {
            self.blocks.end_section()
        } else {
            Ok(())
        }
    }
}

/// Reads the next blob's number and place from the last section.
pub(crate) fn read_place(reader: &mut BlockReader) -> io::Result<Option<(u64, Place)>> {
    let mut bytes = [0; PLACE_LEN];
    let len = reader.read(&mut bytes)?;
    if len == 0 {
        return Ok(None);
    }
    reader.read_exact(&mut bytes[len..])?;
    let word = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| bytes[4 * at + byte]));
    let place = Place { file: word(2), at: word(3), len: word(4), checksum: word(5) };
    Ok(Some((u64::from(word(0)) | u64::from(word(1)) << 32, place)))
}

fn read_header(reader: &mut BlockReader) -> io::Result<Header> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    reader.next_section()?;
    unseal(NAME, &bytes)
}

/// Loads the state. If it refuses bytes that are intact, that is no damage: a later version has written them.
fn read_state(reader: &mut BlockReader, of: StateType) -> io::Result<Box<dyn AnyState>> {
    let loaded = (of.load)(reader);
    if let Some(error) = reader.error.take() {
        return Err(error);
    }
    let state = loaded.map_err(|error| unsupported(format!("the state is not valid: {error}")))?;
    if reader.next_section()? {
        Ok(state)
    } else {
        Err(unsupported("the state has unread bytes"))
    }
}
