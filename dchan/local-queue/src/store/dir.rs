//! The directory of a store: creation, locking, format version and deletion.

use std::{io, path::Path, sync::Arc};

use dchan_core::internal::{
    environment,
    files::{DirLock, LockError, create_dir},
    fs,
};
use tracing::warn;

use super::{
    StoreError,
    clean::Sizes,
    clock::Now,
    disk::{self, RealDisk, sync_dir, write_file},
    log::Log,
    replay,
    reserve::Reserve,
    segments,
    watermark::Watermark,
};
use crate::targets;

const FORMAT_VERSION: u32 = 1;
/// The file that holds the format version.
pub(super) const FORMAT_FILE: &str = "format";
/// The note in the lock file that marks the watermark as up to date. A release without watermarks
/// removes old segments without updating the watermark, but it also erases this note.
const KEEPS_WATERMARK_NOTE: &[u8] = b"keeps the watermark\n";
/// The prefix of directories that are being deleted. It cannot collide with a queue's directory,
/// where `%` is always followed by hexadecimal digits.
const TRASH_PREFIX: &str = "%trash-";

/// Creates the directory if necessary, and locks it.
pub(super) fn create_and_lock(dir: &Path) -> Result<DirLock, StoreError> {
    if !fs::is_dir(dir) {
        let space = dir.ancestors().find_map(disk::space);
        if space.is_some_and(|space| space.free < Reserve::floor(Reserve::on_disk_of(space.total)))
        {
            return Err(StoreError::io(dir)(io::ErrorKind::StorageFull.into()));
        }
        create_dir(dir).map_err(StoreError::io(dir))?;
    }
    lock(dir)
}

/// Replays the log in a locked directory, or creates a new log.
pub(super) fn load(dir: &Path, lock: &DirLock) -> Result<(Log, Watermark), StoreError> {
    check_format(dir)?;
    let (disk, sizes) = real_disk(dir);
    let is_kept = is_watermark_kept(dir, lock)?;
    let (log, mut watermark) = replay::open(dir, disk, sizes, is_kept, Now::read())?;
    let noted = || {
        if is_kept {
            Ok(())
        } else {
            lock.set_note(KEEPS_WATERMARK_NOTE)
        }
    };
    // A full disk must not prevent workers from draining the queue.
    if let Err(error) = watermark.flush().and_then(|()| noted()) {
        warn!(target: targets::STORE_DIR, %error, ?dir, "cannot write the watermark of a queue: the loss of one of its files may not be detected");
    }
    Ok((log, watermark))
}

/// Returns the [`RealDisk`] for a directory, and the sizes that suit its file system.
pub(super) fn real_disk(dir: &Path) -> (Arc<RealDisk>, Sizes) {
    let sizes = disk::space(dir).map_or(Sizes::NORMAL, |space| Sizes::on_disk_of(space.total));
    (Arc::new(RealDisk { dir: dir.into(), floor: Reserve::floor(sizes.reserve) }), sizes)
}

/// Returns whether every process that used the directory has kept the watermark up to date.
pub(super) fn is_watermark_kept(dir: &Path, lock: &DirLock) -> Result<bool, StoreError> {
    Ok(lock.note().map_err(StoreError::io(dir))? == KEEPS_WATERMARK_NOTE)
}

/// Deletes the directory of a store that is not in use. The rename is the atomic step that deletes
/// the queue.
pub(super) fn delete(dir: &Path) -> Result<(), StoreError> {
    let Some(parent) = dir.parent() else {
        return Ok(());
    };
    if !fs::try_exists(dir).map_err(StoreError::io(dir))? {
        return Ok(());
    }
    // Some systems cannot rename a directory that contains an open file.
    drop(lock(dir)?);
    let trash = parent.join(format!("{TRASH_PREFIX}{:016x}", environment::unpredictable()));
    fs::rename(dir, &trash)
        .and_then(|()| sync_dir(parent))
        .map_err(StoreError::io(dir))?;
    if let Err(error) = empty_trash(parent) {
        warn!(target: targets::STORE_DIR, %error, path = ?parent, "the files of a deleted queue stay until the next start");
    }
    Ok(())
}

/// Removes the directories of deleted stores.
pub(super) fn empty_trash(parent: &Path) -> io::Result<()> {
    let unless_gone = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    };
    let names = match fs::names(parent) {
        Ok(names) => names,
        Err(error) => return unless_gone(error),
    };
    for name in names {
        let path = parent.join(name);
        if is_trash(&path) {
            fs::remove_dir_all(&path).or_else(unless_gone)?;
        }
    }
    Ok(())
}

/// Whether this is the directory of a deleted store.
pub(super) fn is_trash(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with(TRASH_PREFIX))
}

/// Locks a directory. Fails at once if it is locked already.
pub(super) fn lock(dir: &Path) -> Result<DirLock, StoreError> {
    DirLock::acquire(dir).map_err(|error| match error {
        LockError::InUse { holder } => StoreError::InUse { path: dir.into(), holder },
        LockError::Io { path, source } => StoreError::io(&path)(source),
    })
}

/// Writes the file with the version of the format.
pub(super) fn write_format(dir: &Path) -> Result<(), StoreError> {
    let written = write_file(dir, FORMAT_FILE, FORMAT_VERSION.to_string().as_bytes());
    written.map_err(StoreError::io(&dir.join(FORMAT_FILE)))
}

/// Checks that this version can read the directory. A new directory gets the current format.
fn check_format(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join(FORMAT_FILE);
    let text = match fs::read(&path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if has_segments(dir).map_err(StoreError::io(dir))? {
                return Err(StoreError::damaged(&path, "it is missing, though there are jobs"));
            }
            return write_format(dir);
        }
        Err(error) => return Err(StoreError::io(&path)(error)),
    };
    match text.trim().parse::<u32>() {
        Ok(found) if found > FORMAT_VERSION => {
            Err(StoreError::Newer { path: dir.into(), found, known: FORMAT_VERSION })
        }
        Ok(FORMAT_VERSION) => Ok(()),
        _ => {
            let found: String = text.chars().take(60).collect();
            let reason = format!("expected a version number, found {found:?}");
            Err(StoreError::damaged(&path, reason))
        }
    }
}

fn has_segments(dir: &Path) -> io::Result<bool> {
    Ok(fs::names(dir)?.iter().any(|name| segments::number(name).is_some()))
}
