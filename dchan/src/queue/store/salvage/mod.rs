//! Rebuilds queues whose files are damaged, with all jobs that can be read. `dchan salvage` does the same.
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

use dchan_core::internal::files::{DirLock, LOCK, create_dir, sync_dir};

use self::rebuild::{Rebuild, Tally};
use super::{StoreError, dir, error::is_device_error, segments, watermark};

/// The directories in a data directory: of queues, of copies by their home, and of the files that were set aside.
const QUEUES: &str = "queues";
const COPIES: &str = "queue-copies";
const DAMAGED: &str = "damaged";
/// The file by which nodes with copies recognise a store.
const STORE_ID: &str = "id";

/// What became of a damaged queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Salvaged {
    /// The first damage that was found.
    pub damage: String,
    /// The number of unfinished jobs that the queue has now.
    pub jobs: usize,
    /// How many of these are kept as failed jobs, because the description of their type was lost and had to be guessed.
    pub guessed: usize,
    /// How many unfinished jobs are known to be lost. If bytes were unreadable or files missing, more may be lost, and jobs whose
    /// outcomes were stored there run again.
    pub lost: usize,
    /// How many bytes could not be read, or were cut off the last segment.
    pub unreadable_bytes: u64,
    /// How many segments were missing or empty.
    pub missing_files: usize,
    /// The directory that has the files as they were.
    pub set_aside: PathBuf,
}

/// Why a queue was not salvaged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SalvageError {
    /// The path is not what the function takes.
    #[error(
        "{path} is neither a data directory nor the directory of a queue in its `queues` or `queue-copies`"
    )]
    NotAQueue {
        /// The path.
        path: PathBuf,
    },
    /// A node has the queue open.
    #[error("the queue in {path} is open in process {holder}: stop that node first")]
    InUse {
        /// The directory of the queue.
        path: PathBuf,
        /// The id of the process, or `unknown`.
        holder: String,
    },
    /// This process runs as root, and the node could not use the files that it would write.
    #[error(
        "{path} belongs to user {owner}: run this as that user, or the node cannot open the new files"
    )]
    OtherOwner {
        /// The directory of the queue.
        path: PathBuf,
        /// The id of the user.
        owner: u32,
    },
    /// The files cannot be read or written, or a newer version of dchan has written them. The text says which.
    #[error("{0}")]
    Files(String),
}

/// The directories of all queues and all stores of copies in a data directory. For the directory of one of them, that one.
///
/// # Errors
///
/// Fails if the path is neither, or cannot be listed.
pub fn queue_dirs(path: impl AsRef<Path>) -> Result<Vec<PathBuf>, SalvageError> {
    let path = path.as_ref();
    if !is_data_dir(path) {
        return Location::of(path).map(|_| vec![path.into()]);
    }
    let mut dirs = subdirs(&path.join(QUEUES))?;
    for home in subdirs(&path.join(COPIES))? {
        dirs.extend(subdirs(&home)?);
    }
    Ok(dirs)
}

/// Rebuilds the queue in a directory if it is damaged. Returns `None` if it is not.
///
/// Each readable job keeps its id, place in the order, state, attempts, delay and unique key. The files as they were are set
/// aside in `damaged` in the data directory. The queue must not be open, but its node may run. This blocks, reads all files of
/// the queue three times, and needs room on the disk for a copy of the unfinished jobs.
///
/// # Errors
///
/// See [`SalvageError`]. After an error or a crash no further job is lost, and the call can be repeated.
pub fn queue(dir: impl AsRef<Path>) -> Result<Option<Salvaged>, SalvageError> {
    let dir = dir.as_ref();
    let location = Location::of(dir)?;
    if !has_store(dir)? {
        return Ok(None);
    }
    check_owner(dir)?;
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
    // The rebuilt log has no watermark yet, which is no reason for a warning.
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

/// Where a store is in its data directory.
struct Location {
    data_dir: PathBuf,
    /// The path from there.
    within: PathBuf,
    has_copies: bool,
}

impl Location {
    fn of(dir: &Path) -> Result<Self, SalvageError> {
        // As it is written first, since `queues` may be a symbolic link.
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
        let top = above(1, QUEUES).or_else(|| above(2, COPIES))?;
        let data_dir = top.parent()?;
        let within = dir.strip_prefix(data_dir).ok()?.into();
        Some(Self { data_dir: data_dir.into(), within, has_copies: top.ends_with(COPIES) })
    }

    /// A directory for the files that are set aside, such as `damaged/1/queues/mails`.
    fn unused_dir(&self) -> PathBuf {
        let dir =
            |number: u64| self.data_dir.join(DAMAGED).join(number.to_string()).join(&self.within);
        let mut number = 1;
        while dir(number).exists() {
            number += 1;
        }
        dir(number)
    }
}

fn is_data_dir(path: &Path) -> bool {
    path.join(QUEUES).is_dir() || path.join(COPIES).is_dir() || path.join("identity").is_file()
}

/// The directories in a directory, without those of deleted queues. None if it does not exist.
fn subdirs(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let mut dirs = match entries(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries.map_err(StoreError::io(dir))?,
    };
    dirs.retain(|path| path.is_dir() && !dir::is_trash(path));
    Ok(dirs)
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths =
        fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort_unstable();
    Ok(paths)
}

/// Whether a directory has any file of a store. One without, such as `lost+found`, is left alone.
fn has_store(dir: &Path) -> Result<bool, StoreError> {
    let paths = entries(dir).map_err(StoreError::io(dir))?;
    let mut names = paths.iter().filter_map(|path| path.file_name()?.to_str());
    Ok(names.any(|name| {
        [dir::FORMAT_FILE, watermark::FILE].contains(&name) || segments::number(name).is_some()
    }))
}

#[cfg(unix)]
fn check_owner(dir: &Path) -> Result<(), SalvageError> {
    let owner =
        std::os::unix::fs::MetadataExt::uid(&fs::metadata(dir).map_err(StoreError::io(dir))?);
    if owner != 0 && rustix::process::geteuid().is_root() {
        return Err(SalvageError::OtherOwner { path: dir.into(), owner });
    }
    Ok(())
}

#[cfg(not(unix))]
fn check_owner(_: &Path) -> Result<(), SalvageError> {
    Ok(())
}

/// Gives the files of a store a second name in another directory, or copies them there if the file system cannot do that.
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

/// Makes the store a new one for other nodes. They must not take a job that it has lost for done, and delete its copy.
fn remove_id(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(STORE_ID)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => sync_dir(dir),
    }
}

/// Locks the directory of a queue. Waits a second for that, as a running keeper tries from time to time to open the queue.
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
