//! Recovers corrupted queues by rebuilding them from all readable jobs. This is the library form of
//! `dchan salvage`.
//!
//! ```no_run
//! # fn example() -> Result<(), dchan::salvage::SalvageError> {
//! for dir in dchan::salvage::queue_dirs("/var/lib/dchan")? {
//!     if let Some(salvaged) = dchan::salvage::queue(&dir)? {
//!         println!("{}: {} jobs kept, at least {} lost", dir.display(), salvaged.jobs, salvaged.lost);
//!     }
//! }
//! # Ok(()) }
//! ```

pub(super) mod rebuild;
mod resync;
mod survey;

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use dchan_core::internal::{
    files::{DirLock, LOCK, create_dir, sync_dir},
    owner::other_owner,
};

use self::rebuild::{Rebuild, Tally};
use super::{StoreError, dir, error::is_device_error, segments, watermark};

/// The subdirectories of a data directory: for queues, for copies (by home), and for the original
/// files of salvaged queues.
const QUEUES_DIR: &str = "queues";
const COPIES_DIR: &str = "queue-copies";
const DAMAGED_DIR: &str = "damaged";
/// The file that ties a store to the copies of its jobs on other nodes.
const STORE_ID_FILE: &str = "id";

/// The result of salvaging a damaged queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Salvaged {
    /// A description of the first damage that was found.
    pub damage: String,
    /// The number of unfinished jobs in the rebuilt queue.
    pub jobs: usize,
    /// How many of these jobs are marked as failed, because their schema was lost and had to be
    /// guessed.
    pub guessed: usize,
    /// The number of unfinished jobs that are known to be lost. If bytes were unreadable or files
    /// were missing, more jobs may be lost, and jobs whose outcomes were stored there run again.
    pub lost: usize,
    /// The number of bytes that were unreadable, or were truncated from the last segment.
    pub unreadable_bytes: u64,
    /// The number of segments that were missing or empty.
    pub missing_files: usize,
    /// The directory that holds the original, damaged files.
    pub set_aside: PathBuf,
}

/// The error returned when a queue cannot be salvaged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SalvageError {
    /// The path is neither a data directory nor the directory of a queue.
    #[error(
        "{path} is neither a data directory nor the directory of a queue in its `queues` or `queue-copies`"
    )]
    NotAQueue {
        /// The path that was given.
        path: PathBuf,
    },
    /// A node has the queue open.
    #[error("the queue in {path} is open in process {holder}: stop that node first")]
    InUse {
        /// The directory of the queue.
        path: PathBuf,
        /// The id of the process that has the queue open, or `unknown`.
        holder: String,
    },
    /// This process runs as root, but the queue belongs to another user. The node could not open
    /// files that root writes.
    #[error(
        "{path} belongs to user {owner}: run this as that user, or the node cannot open the new files"
    )]
    OtherOwner {
        /// The directory of the queue.
        path: PathBuf,
        /// The user id of the directory's owner.
        owner: u32,
    },
    /// The files cannot be read or written, or were written by a newer version of dchan. The
    /// message gives the reason.
    #[error("{0}")]
    Files(String),
}

/// Lists the directories of all queues and all stores of copies in a data directory.
///
/// If `path` is itself the directory of a queue or of copies, the list contains only that path.
///
/// # Errors
///
/// Fails if the path is neither a data directory nor the directory of a queue, or if it cannot be
/// listed.
pub fn queue_dirs(path: impl AsRef<Path>) -> Result<Vec<PathBuf>, SalvageError> {
    let path = path.as_ref();
    if !is_data_dir(path) {
        return Location::of(path).map(|_| vec![path.into()]);
    }
    let mut dirs = subdirs(&path.join(QUEUES_DIR))?;
    for home in subdirs(&path.join(COPIES_DIR))? {
        dirs.extend(subdirs(&home)?);
    }
    Ok(dirs)
}

/// Rebuilds the queue in a directory if it is damaged. Returns `None` if the queue is intact.
///
/// Each readable job keeps its id, order, state, attempts, delay and unique key. The original files
/// are kept under `damaged` in the data directory. The queue must not be open, but its node may be
/// running.
///
/// This function blocks. It reads all files of the queue three times, and needs disk space for a
/// copy of the unfinished jobs.
///
/// # Errors
///
/// See [`SalvageError`]. An error or a crash loses no further jobs, and the call can be repeated.
pub fn queue(dir: impl AsRef<Path>) -> Result<Option<Salvaged>, SalvageError> {
    let dir = dir.as_ref();
    let location = Location::of(dir)?;
    if !has_store(dir)? {
        return Ok(None);
    }
    if let Some(owner) = other_owner(dir).map_err(StoreError::io(dir))? {
        return Err(SalvageError::OtherOwner { path: dir.into(), owner });
    }
    let lock = lock_patiently(dir)?;
    let damage = match dir::load(dir, &lock) {
        Ok(_) => return Ok(None),
        Err(StoreError::Damaged { path, reason }) => format!("{}: {reason}", path.display()),
        Err(StoreError::Io { path, cause }) if is_device_error(&cause) => {
            format!("{}: {cause}", path.display())
        }
        Err(error) => return Err(error.into()),
    };
    let (disk, sizes) = dir::real_disk(dir);
    let is_watermark_kept = dir::is_watermark_kept(dir, &lock)?;
    let rebuild =
        Rebuild { dir, disk: &*disk, sizes, is_watermark_kept, may_guess: !location.has_copies };
    let set_aside = location.unused_dir();
    let tally = rebuild.run(|| {
        link_files(dir, &set_aside).map_err(StoreError::io(&set_aside))?;
        remove_id(dir).map_err(StoreError::io(dir))
    })?;
    dir::write_format(dir)?;
    // The rebuilt log has no watermark yet. Clearing the note avoids a warning about that.
    lock.set_note(&[]).map_err(StoreError::io(dir))?;
    dir::load(dir, &lock)?;
    let Tally { jobs, guessed, lost, unreadable_bytes, missing_files } = tally;
    Ok(Some(Salvaged { damage, jobs, guessed, lost, unreadable_bytes, missing_files, set_aside }))
}

impl From<StoreError> for SalvageError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::InUse { path, holder } => Self::InUse { path, holder },
            StoreError::Full { path, .. } => Self::Files(format!(
                "the disk of {} has no room for a copy of the jobs: make room, then salvage again",
                path.display()
            )),
            error => Self::Files(error.to_string()),
        }
    }
}

/// The location of a store in its data directory.
struct Location {
    data_dir: PathBuf,
    /// The path of the store, relative to the data directory.
    within: PathBuf,
    has_copies: bool,
}

impl Location {
    fn of(dir: &Path) -> Result<Self, SalvageError> {
        // The path is first tried as given, because `queues` may be a symbolic link.
        let spellings = [std::path::absolute(dir), dir.canonicalize()];
        let found = spellings.iter().flatten().find_map(|dir| Self::by_names(dir));
        found
            .filter(|_| dir.is_dir() && !is_data_dir(dir))
            .ok_or_else(|| SalvageError::NotAQueue { path: dir.into() })
    }

    fn by_names(dir: &Path) -> Option<Self> {
        dir.file_name()?;
        let above =
            |levels, name| dir.ancestors().nth(levels).filter(|above| above.ends_with(name));
        let top = above(1, QUEUES_DIR).or_else(|| above(2, COPIES_DIR))?;
        let data_dir = top.parent()?;
        let within = dir.strip_prefix(data_dir).ok()?.into();
        Some(Self { data_dir: data_dir.into(), within, has_copies: top.ends_with(COPIES_DIR) })
    }

    /// Returns an unused directory for the original files, such as `damaged/1/queues/mails`.
    fn unused_dir(&self) -> PathBuf {
        let dir = |number: u64| {
            self.data_dir.join(DAMAGED_DIR).join(number.to_string()).join(&self.within)
        };
        let mut number = 1;
        while dir(number).exists() {
            number += 1;
        }
        dir(number)
    }
}

fn is_data_dir(path: &Path) -> bool {
    path.join(QUEUES_DIR).is_dir()
        || path.join(COPIES_DIR).is_dir()
        || path.join("identity").is_file()
}

/// Lists the subdirectories of a directory, except those of deleted queues. The list is empty if
/// the directory does not exist.
fn subdirs(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let mut dirs = match entries(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries.map_err(StoreError::io(dir))?,
    };
    dirs.retain(|path| path.is_dir() && !dir::is_trash(path));
    Ok(dirs)
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    paths.sort_unstable();
    Ok(paths)
}

/// Returns whether a directory contains any file of a store. Other directories, such as
/// `lost+found`, are skipped.
fn has_store(dir: &Path) -> Result<bool, StoreError> {
    let paths = entries(dir).map_err(StoreError::io(dir))?;
    let mut names = paths.iter().filter_map(|path| path.file_name()?.to_str());
    Ok(names.any(|name| {
        [dir::FORMAT_FILE, watermark::FILE].contains(&name) || segments::number(name).is_some()
    }))
}

/// Hard-links the files of a store into another directory, or copies them if the file system has no
/// hard links.
fn link_files(dir: &Path, to: &Path) -> io::Result<()> {
    create_dir(to)?;
    for path in entries(dir)? {
        let Some(name) = path.file_name().filter(|name| *name != LOCK && path.is_file()) else {
            continue;
        };
        let target = to.join(name);
        if fs::hard_link(&path, &target).is_err() {
            let mut copy = File::create_new(&target)?;
            io::copy(&mut File::open(&path)?, &mut copy)?;
            copy.sync_all()?;
        }
    }
    sync_dir(to)
}

/// Removes the store's history, so that it counts as a new store. Otherwise a lost job would be
/// taken for finished, and its copy would be deleted.
fn remove_id(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(STORE_ID_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => sync_dir(dir),
    }
}

/// Locks the directory of a queue. Retries for a second, because a running keeper periodically
/// tries to open the queue.
fn lock_patiently(dir: &Path) -> Result<DirLock, StoreError> {
    for _ in 0..20 {
        match dir::lock(dir) {
            Err(StoreError::InUse { .. }) => {
                std::thread::sleep(std::time::Duration::from_millis(50))
            }
            locked => return locked,
        }
    }
    dir::lock(dir)
}
