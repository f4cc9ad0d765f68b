//! Locks directories, and writes files so that they outlive a power failure.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use tracing::{debug, warn};

/// The name of the file that the user of a directory has locked.
pub const LOCK: &str = "lock";
/// The length of the first line of a lock file, which has the id of the process. All releases read that many bytes.
const HOLDER_LEN: usize = 20;
/// The most bytes of a note that are read.
const MAX_NOTE_LEN: u64 = 256;

/// Keeps a directory locked until it is dropped.
#[derive(Debug)]
pub struct DirLock(File);

/// Why a directory was not locked.
#[derive(Debug)]
pub enum LockError {
    /// Another process, or another part of this one, has the lock.
    InUse {
        /// The id of that process, or `unknown`.
        holder: String,
    },
    /// The lock file cannot be opened or locked.
    Io {
        /// The lock file.
        path: PathBuf,
        /// What the operating system said.
        source: io::Error,
    },
}

impl DirLock {
    /// Locks a directory, and writes the id of this process into the lock file. Fails at once if it is locked already.
    pub fn acquire(dir: &Path) -> Result<Self, LockError> {
        let path = dir.join(LOCK);
        let failed = |source| LockError::Io { path: path.clone(), source };
        let mut options = OpenOptions::new();
        let opened = options.read(true).write(true).create(true).truncate(false).open(&path);
        let mut file = opened.map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let holder = holder(&file).map_or("unknown".into(), |id| id.to_string());
                return Err(LockError::InUse { holder });
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        let line = format!("{:<1$}\n", std::process::id(), HOLDER_LEN - 1);
        // The id only helps to find the process, so a full disk must not prevent the start.
        if let Err(error) = file.write_all(line.as_bytes()) {
            debug!(%error, ?path, "the lock file does not name this process");
        }
        Ok(Self(file))
    }

    /// The note that an earlier holder has left. Releases up to 0.3 erase it when they lock the directory, so a note proves
    /// that none of them has used the directory since.
    pub fn note(&self) -> io::Result<Vec<u8>> {
        let (mut file, mut note) = (&self.0, Vec::new());
        file.seek(SeekFrom::Start(HOLDER_LEN as u64))?;
        file.take(MAX_NOTE_LEN).read_to_end(&mut note)?;
        Ok(note)
    }

    /// Leaves a note for later holders. It is not flushed.
    pub fn set_note(&self, note: &[u8]) -> io::Result<()> {
        let mut file = &self.0;
        file.seek(SeekFrom::Start(HOLDER_LEN as u64))?;
        file.write_all(note)?;
        file.set_len((HOLDER_LEN + note.len()) as u64)
    }
}

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing is not enough: a child process that is just being started has a copy of the descriptor.
        if let Err(error) = self.0.unlock() {
            warn!(%error, "a directory may stay locked until this process ends");
        }
    }
}

/// The id of the process in a lock file, if it can be read.
fn holder(file: &File) -> Option<u32> {
    let mut line = String::new();
    file.take(HOLDER_LEN as u64).read_to_string(&mut line).ok()?;
    line.trim().parse().ok()
}

/// Replaces a small file in one step, and flushes it: a crash leaves the old content or the new one.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    drop(file);
    fs::rename(&new, path)?;
    sync_dir(parent(path))
}

/// Creates a directory and its missing parents, and flushes their names.
pub fn create_dir(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    create_dir(parent(path))?;
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => sync_dir(parent(path)),
    }
}

/// Flushes the names in a directory, on Unix only. Until then a power failure may undo that a file was made, renamed or removed.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    // Not every system can open a directory.
    if cfg!(unix) { File::open(path)?.sync_all() } else { Ok(()) }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn a_note_stays_until_an_earlier_release_takes_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        DirLock::acquire(dir.path()).unwrap().set_note(b"a note").unwrap();
        let lock = DirLock::acquire(dir.path()).unwrap();
        assert_eq!(lock.note().unwrap(), b"a note");
        drop(lock);
        let file = File::open(dir.path().join(LOCK)).unwrap();
        assert_eq!(holder(&file), Some(std::process::id()));
        fs::write(dir.path().join(LOCK), "4711").unwrap();
        assert_eq!(DirLock::acquire(dir.path()).unwrap().note().unwrap(), b"");
    }
}
