//! The file of a backup: [`MAGIC`], its version, and frames. Its methods block.
//!
//! A frame is its length, its bytes, and the CRC-32 of the bytes of all frames so far. So a frame that is missing or out of
//! place is noticed, too. Numbers have four bytes, the lowest first.

use std::{
    fs::{self, File},
    io::{self, Read, Seek, Write},
    path::{self, Path, PathBuf},
};

use crc32fast::Hasher;
use dchan_core::internal::environment;
use serde::de::DeserializeOwned;
use tempfile::NamedTempFile;
use tracing::warn;

use super::BackupError;
use crate::entry::backup::{Additions, Head, Section, encode};

const MAGIC: &[u8] = b"dchan backup\n";
/// The version that is written. Version 2 lacks the records of jobs with a supplement, and version 1 also the frame with the
/// [`Additions`].
const VERSION: u32 = 3;
/// How a file of gzip begins (RFC 1952). The manual suggests compressing a backup with it.
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

/// Exceeds the length of any frame.
const MAX_FRAME_LEN: u32 = 4 << 20;

/// The file is fsynced after so many bytes. One large fsync would hold up a founder on the same disk.
const SYNC_LEN: usize = 4 << 20;

/// Writes a temporary file, which is removed unless it is finished. So an earlier backup is only replaced by a whole one.
pub(super) struct Writer {
    file: NamedTempFile,
    /// The name that the file gets when it is finished.
    path: PathBuf,
    checksum: Hasher,
    /// The number of bytes since the last fsync.
    unsynced: usize,
}

impl Writer {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let path = match fs::metadata(path) {
            Ok(found) if found.is_file() => fs::canonicalize(path)?,
            Ok(_) => return Err(no_regular_file()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => match fs::read_link(path) {
                // The backup goes to the target of a link, also if that is still to be created.
                Ok(target) => return Self::create(&path.with_file_name(target)),
                Err(_) => path::absolute(path)?,
            },
            Err(error) => return Err(error),
        };

        // The temporary file is in the same directory, because a rename cannot cross file systems.
        let dir = path.parent().ok_or_else(no_regular_file)?;
        let file = tempfile::Builder::new()
            .prefix("dchan-backup-")
            .suffix(".part")
            .tempfile_in(dir)?;

        Ok(Self { file, path, checksum: Hasher::new(), unsynced: 0 })
    }

    /// Writes all that precedes the records.
    pub(super) fn write_head(&mut self, head: &Head, additions: &Additions) -> io::Result<()> {
        self.file.as_file_mut().write_all(&[MAGIC, &VERSION.to_le_bytes()].concat())?;
        self.write(&encode(head))?;
        self.write(&encode(additions))
    }

    /// Appends one frame.
    pub(super) fn write(&mut self, frame: &[u8]) -> io::Result<()> {
        self.checksum.update(frame);
        let file = self.file.as_file_mut();
        file.write_all(&(frame.len() as u32).to_le_bytes())?;
        file.write_all(frame)?;
        file.write_all(&self.checksum.clone().finalize().to_le_bytes())?;

        self.unsynced += frame.len();
        if self.unsynced >= SYNC_LEN {
            self.unsynced = 0;
            file.sync_data()?;
        }
        Ok(())
    }

    /// Makes the file durable, and gives it its name.
    pub(super) fn finish(self) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        self.file.persist(&self.path)?;

        // The backup is whole by now. Many network file systems cannot fsync a directory.
        if cfg!(unix)
            && let Some(dir) = self.path.parent()
            && let Err(error) = File::open(dir).and_then(|dir| dir.sync_all())
        {
            warn!(%error, path = %self.path.display(), "the backup is written, but its directory cannot be fsynced: a power failure may undo it");
        }

        Ok(())
    }
}

/// Reads a backup from its start to its end, and verifies each frame.
pub(super) struct Reader<R = File> {
    source: R,
    checksum: Hasher,
    /// The number of bytes so far.
    position: u64,
}

impl Reader {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        if !fs::metadata(path)?.is_file() {
            return Err(no_regular_file());
        }
        Ok(Self::new(File::open(path)?))
    }

    /// Goes back to the start of the file.
    pub(super) fn rewind(mut self) -> io::Result<Self> {
        self.source.rewind()?;
        Ok(Self::new(self.source))
    }
}

impl<R: Read> Reader<R> {
    fn new(source: R) -> Self {
        Self { source, checksum: Hasher::new(), position: 0 }
    }

    /// Reads all that precedes the records.
    pub(super) fn read_head(&mut self) -> Result<(Head, Additions), BackupError> {
        let mut magic = Vec::new();
        self.source.by_ref().take(MAGIC.len() as u64).read_to_end(&mut magic)?;
        self.position += magic.len() as u64;
        if magic.starts_with(GZIP_MAGIC) {
            return Err(BackupError::Invalid(
                "the file is compressed: unpack it with `gunzip` first".into(),
            ));
        }
        if magic != MAGIC {
            return Err(BackupError::Invalid(
                "the file is no backup of dchan, or was converted as text".into(),
            ));
        }

        let version = self.read_u32()?;
        match version {
            1 => Ok((self.read_frame()?, Additions::default())),
            2 | 3 => {
                let head = self.read_frame()?;
                let additions = self.read_frame()?;
                Ok((head, additions))
            }
            _ => Err(BackupError::Invalid(format!(
                "the backup has version {version}: expected 1 to 3. Upgrade dchan"
            ))),
        }
    }

    /// Returns the sections of the next frame, or `None` at the end of the backup.
    pub(super) fn read_sections(&mut self) -> Result<Option<Vec<Section>>, BackupError> {
        let sections: Vec<_> = self.read_frame()?;
        if !sections.is_empty() {
            return Ok(Some(sections));
        }

        // The empty frame must be the last thing in the file.
        match self.source.read(&mut [0])? {
            0 => Ok(None),
            _ => Err(BackupError::Invalid("the file goes on after the end of the backup".into())),
        }
    }

    fn read_frame<T: DeserializeOwned>(&mut self) -> Result<T, BackupError> {
        let at = self.position;
        let damaged = || BackupError::Invalid(format!("the backup is damaged after byte {at}"));

        // No checksum has covered the length yet, so it must not cause a huge allocation.
        let len = self.read_u32()?;
        if len > MAX_FRAME_LEN {
            return Err(damaged());
        }
        let mut bytes = vec![0; len as usize];
        self.read_exact(&mut bytes)?;

        self.checksum.update(&bytes);
        let stored_checksum = self.read_u32()?;
        if stored_checksum != self.checksum.clone().finalize() {
            return Err(damaged());
        }

        dchan_core::decode(&bytes).ok_or_else(damaged)
    }

    fn read_u32(&mut self) -> Result<u32, BackupError> {
        let mut bytes = [0; 4];
        self.read_exact(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        self.position += bytes.len() as u64;
        self.source.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                BackupError::Invalid("the backup is cut off or damaged".into())
            }
            _ => error.into(),
        })
    }
}

/// Copies a backup from a pipe, and verifies it on the way. Blocks.
///
/// # Errors
///
/// Fails as soon as the input turns out to be no backup or a damaged one, without reading the rest.
pub fn copy_backup(from: impl Read, to: impl Write) -> Result<(), BackupError> {
    let mut reader = Reader::new(Tee { from, to });
    reader.read_head()?;
    while reader.read_sections()?.is_some() {}
    Ok(())
}

/// Writes all that is read through it.
struct Tee<R, W> {
    from: R,
    to: W,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.from.read(buffer)?;
        self.to.write_all(&buffer[..len])?;
        Ok(len)
    }
}

/// Runs work on a thread that may block.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    environment::spawn_blocking(work).await.map_err(io::Error::from)?
}

fn no_regular_file() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidInput,
        "expected a regular file, and no directory, pipe or device",
    )
}
