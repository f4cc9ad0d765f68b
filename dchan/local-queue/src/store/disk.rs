//! The file system operations of the store, behind traits so that tests can inject disk faults.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

pub(crate) use dchan_core::internal::files::sync_dir;
use dchan_core::internal::{
    files::replace,
    fs::{self, File},
};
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
        let file = File::open(&path, may_create)?;
        let (len, file) = (file.size()?.into(), Mutex::new(Some(Arc::new(file))));
        Ok(Arc::new(RealFile { path, floor: self.floor, len, file }))
    }
}

impl Disk for RealDisk {
    fn names(&self) -> io::Result<Vec<String>> {
        fs::names(&self.dir)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.open_file(name, false)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.open_file(name, true)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(&self.dir.join(name))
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
        #[cfg(test)]
        crate::hanging_disk_tests::wait_for_disk(&self.path);
        let mut file = self.file.lock();
        match &*file {
            Some(file) => Ok(file.clone()),
            None => Ok(file.insert(Arc::new(File::open(&self.path, false)?)).clone()),
        }
    }
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        self.file()?.size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file()?.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        let growth = end.saturating_sub(self.len.load(Relaxed).max(ALWAYS_ALLOWED_LEN));
        if growth > 0 && space(&self.path).is_some_and(|space| space.free < self.floor + growth) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file()?.write_at(bytes, offset)?;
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
pub(super) fn space(path: &Path) -> Option<Space> {
    let simulated = fs::simulated(|disk| disk.space());
    simulated
        .map(|(total, free)| Space { total, free })
        .or_else(|| real_space(path))
}

fn real_space(path: &Path) -> Option<Space> {
    let stats = fs4::statvfs(path).ok()?;
    let space = Space { total: stats.total_space(), free: stats.available_space() };
    (space.total > 0).then_some(space)
}

/// Atomically replaces a small file: a crash leaves either the old or the new content.
pub(crate) fn write_file(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    replace(&dir.join(name), bytes)
}
