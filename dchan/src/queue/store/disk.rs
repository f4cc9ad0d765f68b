//! The file system operations of the store, behind traits so that tests can inject disk faults.

use std::{
    fs::{self, File, OpenOptions},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use dchan_core::internal::files::replace;
pub(in crate::queue) use dchan_core::internal::files::sync_dir;
use parking_lot::Mutex;

/// A file may always grow to this length in bytes, so that compaction can start a new segment.
const ALWAYS_ALLOWED_LEN: u64 = 4096;

/// The operations on a store's directory.
pub(super) trait Disk: Send + Sync {
    /// Lists the file names.
    fn names(&self) -> io::Result<Vec<String>>;
    /// Opens a file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Like `open`, but creates an empty file if it does not exist.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Fsyncs the directory. Until then, a power failure can undo the creation or removal of a
    /// file.
    fn sync_names(&self) -> io::Result<()>;
    /// Returns the free space in bytes, or `None` if it is unknown.
    fn free(&self) -> Option<u64>;
}

pub(super) trait DiskFile: Send + Sync {
    fn len(&self) -> io::Result<u64>;
    /// Fills the whole buffer.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes all bytes. After an error, any part of them may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Fsyncs the content and the length.
    fn sync(&self) -> io::Result<()>;
    /// Closes the descriptor until the file is used again. The file must not be removed in between.
    fn release(&self);
}

/// A directory of the file system.
pub(super) struct RealDisk {
    pub(super) dir: PathBuf,
    /// A write that would leave fewer free bytes than this fails with `StorageFull`.
    pub(super) floor: u64,
}

struct RealFile {
    path: PathBuf,
    floor: u64,
    /// The length of the file, as tracked by this process.
    len: AtomicU64,
    /// `None` while the descriptor is released.
    file: Mutex<Option<Arc<File>>>,
}

/// The total size of a file system, and the space available to unprivileged users, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    pub(super) total: u64,
    pub(super) free: u64,
}

impl RealDisk {
    fn open_file(&self, name: &str, may_create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.dir.join(name);
        let file = open(&path, may_create)?;
        let (len, file) = (file.metadata()?.len().into(), Mutex::new(Some(Arc::new(file))));
        Ok(Arc::new(RealFile { path, floor: self.floor, len, file }))
    }
}

impl Disk for RealDisk {
    fn names(&self) -> io::Result<Vec<String>> {
        fs::read_dir(&self.dir)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.open_file(name, false)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.open_file(name, true)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.dir.join(name))
    }

    fn sync_names(&self) -> io::Result<()> {
        sync_dir(&self.dir)
    }

    fn free(&self) -> Option<u64> {
        space(&self.dir).map(|space| space.free)
    }
}

impl RealFile {
    fn file(&self) -> io::Result<Arc<File>> {
        let mut file = self.file.lock();
        match &*file {
            Some(file) => Ok(file.clone()),
            None => Ok(file.insert(Arc::new(open(&self.path, false)?)).clone()),
        }
    }
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file()?.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        read_at(&*self.file()?, buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        let growth = end.saturating_sub(self.len.load(Relaxed).max(ALWAYS_ALLOWED_LEN));
        if growth > 0 && space(&self.path).is_some_and(|space| space.free < self.floor + growth) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        write_at(&*self.file()?, bytes, offset)?;
        self.len.fetch_max(end, Relaxed);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file()?.set_len(len)?;
        self.len.store(len, Relaxed);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.file()?.sync_data()
    }

    fn release(&self) {
        *self.file.lock() = None;
    }
}

/// Returns the space of the file system that contains this path, or `None` if it is unknown.
#[cfg(unix)]
pub(super) fn space(path: &Path) -> Option<Space> {
    let found = rustix::fs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    let (total, free) = (bytes(found.f_blocks), bytes(found.f_bavail));
    (total > 0).then_some(Space { total, free })
}

#[cfg(not(unix))]
pub(super) fn space(_: &Path) -> Option<Space> {
    None
}

/// Atomically replaces a small file: a crash leaves either the old or the new content.
pub(in crate::queue) fn write_file(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    replace(&dir.join(name), bytes)
}

fn open(path: &Path, may_create: bool) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(may_create).truncate(false).open(path)
}

#[cfg(unix)]
fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::read_exact_at(file, buffer, offset)
}

#[cfg(unix)]
fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::write_all_at(file, bytes, offset)
}

#[cfg(windows)]
fn read_at(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        match std::os::windows::fs::FileExt::seek_read(file, buffer, offset) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => {
                buffer = &mut buffer[read..];
                offset += read as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(windows)]
fn write_at(file: &File, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        match std::os::windows::fs::FileExt::seek_write(file, bytes, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                bytes = &bytes[written..];
                offset += written as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
