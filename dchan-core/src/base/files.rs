//! Directory locks, and fsynced file operations that survive a power failure.

use std::{
    fs::TryLockError,
    io,
    path::{Path, PathBuf},
};

use tracing::{debug, warn};

pub use super::fs::sync_dir;
use super::fs::{self, File};

/// The name of the lock file in a locked directory.
pub const LOCK: &str = "lock";
/// The length of a lock file's first line, which holds the process id.
const HOLDER_LEN: usize = 20;
/// The maximum number of bytes that are read from a [note](DirLock::note), which follows that line.
const MAX_NOTE_LEN: u64 = 256;

/// Keeps a directory locked until it is dropped.
#[derive(Debug)]
pub struct DirLock(File);

/// The error returned when a directory cannot be locked.
#[derive(Debug)]
pub enum LockError {
    /// Another process, or another part of this process, holds the lock.
    InUse {
        /// The id of that process, or `unknown`.
        holder: String,
    },
    /// The lock file cannot be opened or locked.
    Io {
        /// The path of the lock file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl LockError {
    fn new(error: TryLockError, file: &File, path: &Path) -> Self {
        match error {
            TryLockError::WouldBlock => {
                let holder = match holder(file) {
                    Some(process_id) => process_id.to_string(),
                    None => "unknown".into(),
                };
                Self::InUse { holder }
            }
            TryLockError::Error(source) => Self::Io { path: path.into(), source },
        }
    }
}

impl DirLock {
    /// Locks a directory, and writes the id of this process into the lock file. Fails at once if it is locked already.
    pub fn acquire(dir: &Path) -> Result<Self, LockError> {
        let path = dir.join(LOCK);
        let file = File::open(&path, true)
            .map_err(|source| LockError::Io { path: path.clone(), source })?;
        file.try_lock().map_err(|error| LockError::new(error, &file, &path))?;

        // The padded line overwrites the last holder's id completely, and leaves the note behind it intact.
        let line = format!("{:<width$}\n", std::process::id(), width = HOLDER_LEN - 1);
        // The id only helps to find the process, so a full disk must not prevent the start.
        if let Err(error) = file.write_at(line.as_bytes(), 0) {
            debug!(%error, ?path, "the lock file does not name this process");
        }

        Ok(Self(file))
    }

    /// Keeps writers out of a directory, and writes nothing itself. Fails at once if a writer has it. Returns `None` if
    /// there is no lock file, as in a copy of some of the files.
    pub fn acquire_to_read(dir: &Path) -> Result<Option<Self>, LockError> {
        let path = dir.join(LOCK);
        let file = match File::open_to_read(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(LockError::Io { path, source }),
        };

        file.try_lock_shared().map_err(|error| LockError::new(error, &file, &path))?;
        Ok(Some(Self(file)))
    }

    /// Returns the note that an earlier lock holder left. The directory of a local queue says in it whether its
    /// watermark was kept up to date.
    pub fn note(&self) -> io::Result<Vec<u8>> {
        self.0.read_up_to(MAX_NOTE_LEN, HOLDER_LEN as u64)
    }
}

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing the file is not enough, because a child process that is being spawned holds a copy of the descriptor.
        if let Err(error) = self.0.unlock() {
            warn!(%error, "a directory may stay locked until this process ends");
        }
    }
}

/// Returns the process id in a lock file, if it can be read.
fn holder(file: &File) -> Option<u32> {
    let line = file.read_up_to(HOLDER_LEN as u64, 0).ok()?;
    str::from_utf8(&line).ok()?.trim().parse().ok()
}

/// Replaces a small file atomically and fsyncs it. After a crash, the file has either the old or the new content.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");

    // An earlier attempt may have left the temporary file behind, with longer content.
    let file = File::open(temporary.as_ref(), true)?;
    file.set_len(0)?;
    file.write_at(bytes, 0)?;
    file.sync_all()?;
    drop(file);

    // The content is on the disk before it gets the name, and fsyncing the directory makes the name durable.
    fs::rename(temporary.as_ref(), path)?;
    sync_dir(parent(path))
}

/// Creates a directory and its missing parents, and fsyncs each new directory entry. On Unix, only the owner can enter
/// the new directories, while existing ones keep their modes.
///
/// A new directory is [ignored by git](fs::hide_from_git), because it gets keys or jobs. Its parents, and a directory
/// that exists already, may also hold the user's files, so git sees them as before.
pub fn create_dir(path: &Path) -> io::Result<()> {
    let is_new = create_with_parents(path)?;
    if is_new {
        fs::hide_from_git(path)?;
    }
    Ok(())
}

/// Returns whether this call has created the directory.
fn create_with_parents(path: &Path) -> io::Result<bool> {
    if fs::try_exists(path)? {
        return if fs::is_dir(path) {
            Ok(false)
        } else {
            Err(io::ErrorKind::NotADirectory.into())
        };
    }

    create_with_parents(parent(path))?;
    let is_new = match fs::create_dir(path) {
        Ok(()) => true,
        // Another thread or process has created the directory meanwhile, and may not have fsynced its entry yet.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
        Err(error) => return Err(error),
    };
    sync_dir(parent(path))?;
    Ok(is_new)
}

/// Returns the directory that contains `path`. For a bare name, that is the working directory.
fn parent(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_directory_is_hidden_from_git() {
        let dir = tempfile::tempdir().unwrap();
        create_dir(dir.path()).unwrap();
        create_dir(&dir.path().join("parent/new")).unwrap();

        assert_eq!(fs::names(dir.path()).unwrap(), ["parent"]);
        assert_eq!(fs::names(&dir.path().join("parent")).unwrap(), ["new"]);
        assert_eq!(fs::read(&dir.path().join("parent/new/.gitignore")).unwrap(), b"*\n");
    }

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_directory_locked() {
        let dir = tempfile::tempdir().unwrap();
        let lock = DirLock::acquire(dir.path()).unwrap();
        let _of_a_child = lock.0.try_clone().unwrap();
        assert!(matches!(DirLock::acquire(dir.path()), Err(LockError::InUse { .. })));
        drop(lock);
        DirLock::acquire(dir.path()).unwrap();
    }

    #[test]
    fn taking_the_lock_leaves_a_note_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(LOCK), format!("{:<19}\na note", 4711)).unwrap();
        let lock = DirLock::acquire(dir.path()).unwrap();
        assert_eq!(lock.note().unwrap(), b"a note");
        drop(lock);
        let file = File::open(&dir.path().join(LOCK), false).unwrap();
        assert_eq!(holder(&file), Some(std::process::id()));
        std::fs::write(dir.path().join(LOCK), "4711").unwrap();
        assert_eq!(DirLock::acquire(dir.path()).unwrap().note().unwrap(), b"");
    }
}
