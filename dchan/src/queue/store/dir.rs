//! The directory of a store: who uses it, and which format it has.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read, Seek, Write},
    path::Path,
};

use tracing::warn;

use super::{
    StoreError,
    disk::{create_dir, sync_dir, write_file},
    segments,
};

const FORMAT: u32 = 1;
/// Holds the version of the directory's format.
const FORMAT_FILE: &str = "format";
/// Locked by the process that uses the directory.
const LOCK_FILE: &str = "lock";
/// The prefix of directories that are being deleted. No queue has such a name, as `%` is followed by hexadecimal digits there.
const TRASH: &str = "%trash-";

/// Keeps a directory locked until it is dropped.
pub(super) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Not only closed: a child process that is just being started has a copy of the file.
        if let Err(error) = self.0.unlock() {
            warn!(%error, "the directory of the queue may stay locked until this process ends");
        }
    }
}

/// Makes the directory if there is none, locks it, and makes sure that this version can read it.
pub(super) fn open(dir: &Path) -> Result<Lock, StoreError> {
    create_dir(dir).map_err(StoreError::io(dir))?;
    let lock = lock(dir)?;
    check_format(dir)?;
    Ok(lock)
}

/// Deletes the directory of a store that nobody uses. The rename is the moment at which the queue ceases to exist.
pub(super) fn delete(dir: &Path) -> Result<(), StoreError> {
    let Some(parent) = dir.parent() else { return Ok(()) };
    if !dir.try_exists().map_err(StoreError::io(dir))? {
        return Ok(());
    }
    // Not every system renames a directory that has an open file.
    drop(lock(dir)?);
    let trash = parent.join(format!("{TRASH}{:016x}", fastrand::u64(..)));
    fs::rename(dir, trash).and_then(|()| sync_dir(parent)).map_err(StoreError::io(dir))?;
    if let Err(error) = empty_trash(parent) {
        warn!(%error, path = ?parent, "the files of a deleted queue stay until the next start");
    }
    Ok(())
}

/// Removes the directories of deleted stores.
pub(super) fn empty_trash(parent: &Path) -> io::Result<()> {
    let unless_gone = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    };
    let entries = match fs::read_dir(parent) {
        Ok(entries) => entries,
        Err(error) => return unless_gone(error),
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(TRASH) {
            fs::remove_dir_all(entry.path()).or_else(unless_gone)?;
        }
    }
    Ok(())
}

/// Locks a directory, and writes the id of this process into the lock file. Fails at once if it is locked already.
fn lock(dir: &Path) -> Result<Lock, StoreError> {
    let path = dir.join(LOCK_FILE);
    let mut options = OpenOptions::new();
    let opened = options.read(true).write(true).create(true).truncate(false).open(&path);
    let mut file = opened.map_err(StoreError::io(&path))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            // An error only makes the holder unknown.
            let _ = (&mut file).take(20).read_to_string(&mut holder);
            let holder = holder.trim().parse::<u32>().map_or("unknown".into(), |id| id.to_string());
            return Err(StoreError::InUse { path: dir.into(), holder });
        }
        Err(TryLockError::Error(error)) => return Err(StoreError::io(&path)(error)),
    }
    // It only helps to find the process. A full disk does not take it, and must not stop the queue.
    let _ = file
        .set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| write!(file, "{}", std::process::id()));
    Ok(Lock(file))
}

/// Makes sure that this version can read the directory. A new one gets the current format.
fn check_format(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join(FORMAT_FILE);
    let text = match fs::read(&path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if has_segments(dir).map_err(StoreError::io(dir))? {
                return Err(StoreError::damaged(&path, "it is missing, though there are jobs"));
            }
            let written = write_file(dir, FORMAT_FILE, FORMAT.to_string().as_bytes());
            return written.map_err(StoreError::io(&path));
        }
        Err(error) => return Err(StoreError::io(&path)(error)),
    };
    match text.trim().parse::<u32>() {
        Ok(found) if found > FORMAT => {
            Err(StoreError::Newer { path: dir.into(), found, known: FORMAT })
        }
        Ok(FORMAT) => Ok(()),
        _ => {
            let found: String = text.chars().take(60).collect();
            let reason = format!("expected a version number, found {found:?}");
            Err(StoreError::damaged(&path, reason))
        }
    }
}

fn has_segments(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        if segments::number(&entry?.file_name().to_string_lossy()).is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_the_file_does_not_keep_the_directory_locked() {
        let dir = tempfile::tempdir().unwrap();
        let lock = open(dir.path()).unwrap();
        let _of_a_child = lock.0.try_clone().unwrap();
        assert!(matches!(open(dir.path()), Err(StoreError::InUse { .. })));
        drop(lock);
        open(dir.path()).unwrap();
    }
}
