//! The file operations that the libraries use. They go to the operating system, except in a
//! [simulation](super::environment).

use std::{
    fmt,
    fs::{self, OpenOptions, TryLockError},
    io,
    path::Path,
};

use super::{
    environment::{self, FileSystem, OpenFile},
    owner::name_owner,
};

/// A file that is open for reading and writing at any position.
pub struct File(Kind);

enum Kind {
    Real(fs::File),
    Simulated(Box<dyn OpenFile>),
}

impl File {
    /// Opens a file. With `may_create`, creates an empty file if there is none.
    pub fn open(path: &Path, may_create: bool) -> io::Result<Self> {
        if let Some(opened) = simulated(|disk| disk.open(path, may_create)) {
            return Ok(Self(Kind::Simulated(opened?)));
        }

        let mut options = OpenOptions::new();
        options.read(true).write(true).create(may_create).truncate(false);
        let file = options.open(path).map_err(|error| name_owner(path, error))?;
        Ok(Self(Kind::Real(file)))
    }

    /// Opens a file only for reading, which also works on a read-only file system.
    pub fn open_to_read(path: &Path) -> io::Result<Self> {
        if let Some(opened) = simulated(|disk| disk.open(path, false)) {
            return Ok(Self(Kind::Simulated(opened?)));
        }

        let file = fs::File::open(path).map_err(|error| name_owner(path, error))?;
        Ok(Self(Kind::Real(file)))
    }

    /// Returns the length in bytes.
    pub fn size(&self) -> io::Result<u64> {
        match &self.0 {
            Kind::Real(file) => Ok(file.metadata()?.len()),
            Kind::Simulated(file) => file.size(),
        }
    }

    /// Fills the whole buffer, or fails with `UnexpectedEof`.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.0 {
            Kind::Real(file) => read_at(file, buffer, offset),
            Kind::Simulated(file) => file.read_at(buffer, offset),
        }
    }

    /// Reads `most` bytes, or fewer if the file ends before that.
    pub fn read_up_to(&self, most: u64, offset: u64) -> io::Result<Vec<u8>> {
        let len = self.size()?.saturating_sub(offset).min(most);
        let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
        self.read_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    /// Writes all bytes. After an error, any part of them may have been written.
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match &self.0 {
            Kind::Real(file) => write_at(file, bytes, offset),
            Kind::Simulated(file) => file.write_at(bytes, offset),
        }
    }

    /// Truncates the file, or extends it with zeros.
    pub fn set_len(&self, len: u64) -> io::Result<()> {
        match &self.0 {
            Kind::Real(file) => file.set_len(len),
            Kind::Simulated(file) => file.set_len(len),
        }
    }

    /// Fsyncs the content and the length.
    pub fn sync_data(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Real(file) => file.sync_data(),
            Kind::Simulated(file) => file.sync(),
        }
    }

    /// Fsyncs the content and all metadata.
    pub fn sync_all(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Real(file) => file.sync_all(),
            Kind::Simulated(file) => file.sync(),
        }
    }

    /// Takes the exclusive advisory lock of the file, without waiting.
    pub fn try_lock(&self) -> Result<(), TryLockError> {
        match &self.0 {
            Kind::Real(file) => file.try_lock(),
            Kind::Simulated(file) => {
                let is_acquired = file.try_lock();
                if is_acquired {
                    Ok(())
                } else {
                    Err(TryLockError::WouldBlock)
                }
            }
        }
    }

    /// Takes the advisory lock together with other readers, without waiting. In a simulation, it is exclusive.
    pub fn try_lock_shared(&self) -> Result<(), TryLockError> {
        match &self.0 {
            Kind::Real(file) => file.try_lock_shared(),
            Kind::Simulated(_) => self.try_lock(),
        }
    }

    /// Releases the lock, even if the descriptor has been duplicated.
    pub fn unlock(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Real(file) => file.unlock()?,
            Kind::Simulated(file) => file.unlock(),
        }
        Ok(())
    }

    /// Duplicates the descriptor, as spawning a child process does.
    #[cfg(test)]
    pub(super) fn try_clone(&self) -> io::Result<fs::File> {
        match &self.0 {
            Kind::Real(file) => file.try_clone(),
            Kind::Simulated(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Kind::Real(file) => file.fmt(f),
            Kind::Simulated(_) => f.write_str("File(simulated)"),
        }
    }
}

/// Reads a whole file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let read = simulated(|_| File::open(path, false)?.read_up_to(u64::MAX, 0));
    read.unwrap_or_else(|| fs::read(path))
}

/// Returns whether a file or directory exists, or an error if that cannot be determined.
///
/// A symbolic link without a target is an error: its files are probably on a volume that is not mounted, and must not
/// count as absent.
pub fn try_exists(path: &Path) -> io::Result<bool> {
    if let Some(exists) = simulated(|disk| disk.exists(path)) {
        return Ok(exists);
    }
    if path.try_exists()? {
        return Ok(true);
    }

    // The path may still be a link without a target. A slash at its end is removed, because with it the path would
    // stand for the target.
    let link = path.components().as_path();
    let Ok(target) = fs::read_link(link) else {
        return Ok(false);
    };
    Err(io::Error::other(format!(
        "{} is a link to {}, which does not exist: is its volume mounted?",
        path.display(),
        target.display()
    )))
}

/// Returns whether a file or directory is known to exist.
pub fn exists(path: &Path) -> bool {
    try_exists(path).unwrap_or(false)
}

/// Returns whether a directory is known to exist.
pub fn is_dir(path: &Path) -> bool {
    simulated(|disk| disk.is_dir(path)).unwrap_or_else(|| path.is_dir())
}

/// Lists the names in a directory, in any order.
pub fn names(dir: &Path) -> io::Result<Vec<String>> {
    if let Some(names) = simulated(|disk| disk.names(dir)) {
        return names;
    }

    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(|error| name_owner(dir, error))? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

/// Creates a directory in an existing one. On Unix, only its owner can enter it.
pub fn create_dir(path: &Path) -> io::Result<()> {
    if let Some(created) = simulated(|disk| disk.create_dir(path)) {
        return created;
    }

    let builder = &mut fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(builder, 0o700);
    builder.create(path)
}

/// Makes git ignore a directory with all its content, by a `.gitignore` in it. A simulated disk has no repository, and
/// gets no such file.
pub fn hide_from_git(dir: &Path) -> io::Result<()> {
    simulated(|_| Ok(())).unwrap_or_else(|| fs::write(dir.join(".gitignore"), "*\n"))
}

/// Renames a file or directory atomically. An existing file is replaced.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    simulated(|disk| disk.rename(from, to)).unwrap_or_else(|| fs::rename(from, to))
}

/// Removes a file.
pub fn remove_file(path: &Path) -> io::Result<()> {
    simulated(|disk| disk.remove(path)).unwrap_or_else(|| fs::remove_file(path))
}

/// Removes an empty directory.
pub fn remove_dir(path: &Path) -> io::Result<()> {
    let removed = simulated(|disk| {
        // The simulated `remove` would also remove the content.
        if !disk.names(path)?.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        disk.remove(path)
    });
    removed.unwrap_or_else(|| fs::remove_dir(path))
}

/// Removes a directory with all its content.
pub fn remove_dir_all(path: &Path) -> io::Result<()> {
    simulated(|disk| disk.remove(path)).unwrap_or_else(|| fs::remove_dir_all(path))
}

/// Fsyncs a directory, on Unix only. Until then, a power failure can undo the creation, renaming or removal of a file
/// in it.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    if let Some(synced) = simulated(|disk| disk.sync_dir(path)) {
        return synced;
    }

    // Not every system can open a directory.
    if cfg!(unix) {
        fs::File::open(path)?.sync_all()?;
    }
    Ok(())
}

/// Runs an operation on the simulated file system. Returns `None` outside a simulation.
pub fn simulated<T>(operation: impl FnOnce(&dyn FileSystem) -> T) -> Option<T> {
    environment::current().map(|environment| operation(environment.file_system()))
}

#[cfg(unix)]
fn read_at(file: &fs::File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::read_exact_at(file, buffer, offset)
}

#[cfg(unix)]
fn write_at(file: &fs::File, bytes: &[u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::write_all_at(file, bytes, offset)
}

#[cfg(windows)]
fn read_at(file: &fs::File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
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
fn write_at(file: &fs::File, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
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
