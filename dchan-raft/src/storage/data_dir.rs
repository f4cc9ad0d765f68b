//! The data directory: its lock, the version of its format, and the node's identity in it.
//!
//! The *identity* is the node's id and its *incarnation*, a counter that rises at each start and whenever a removed
//! node registers again. The *watermark* is a file with the number of the database's last acknowledged transaction.

use std::{
    io,
    path::{Path, PathBuf},
};

use dchan_core::{
    Incarnation, NodeId,
    internal::{
        environment,
        files::{self as durable, DirLock, LockError},
        fs,
        owner::other_owner,
        quoted, shortened,
    },
};
use parking_lot::Mutex;

use super::{DataDirError, checksum, files, watermark};

/// The number of characters of a damaged file that an error quotes.
const EXCERPT_CHARS: usize = 60;

/// The directory with a node's persistent state: its identity, its Raft log and vote, and a snapshot of the membership
/// view.
///
/// The directory is locked as long as this value, or a membership created from it, exists.
#[derive(Debug)]
pub struct DataDir {
    node: NodeId,
    incarnation: Mutex<Incarnation>,
    location: Location,
    /// The directory was opened only to be read.
    pub(super) is_read_only: bool,
}

#[derive(Debug)]
enum Location {
    Memory,
    Disk {
        path: PathBuf,
        /// `None` if the directory is only read, and has no lock file.
        _lock: Option<DirLock>,
        // Removes the directory when dropped. Declared after the lock, because the lock is a file in the directory.
        temporary: Option<tempfile::TempDir>,
    },
}

impl DataDir {
    /// The version of the format that this release writes, which is also the newest one that it reads.
    const FORMAT: u32 = 1;

    /// Opens and locks a directory, creating it if necessary, and increments the node's incarnation number.
    ///
    /// An empty directory becomes a new node with a random id.
    ///
    /// # Errors
    ///
    /// Fails if the directory is in use, damaged, in a newer format, or cannot be read or written. Also fails for root if
    /// another user has used the directory last.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, DataDirError> {
        Self::open_at(path.as_ref().to_owned(), None)
    }

    /// Keeps all state in memory, for a node that does not need to keep its identity across restarts.
    ///
    /// Worst-case memory is that of the log (see [`Limits::log_bytes`](crate::Limits::log_bytes)) plus a copy of the
    /// membership view.
    pub fn in_memory() -> Self {
        Self {
            node: random_id(),
            incarnation: Mutex::new(Incarnation(1)),
            location: Location::Memory,
            is_read_only: false,
        }
    }

    /// Creates a temporary directory, which is removed when it is no longer used.
    ///
    /// A killed process leaves the directory behind, and a cleanup job for temporary files may remove it too early.
    /// [`in_memory`](Self::in_memory) has neither problem.
    pub fn temporary() -> Result<Self, DataDirError> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("dchan-");
        #[cfg(unix)]
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));

        let temporary = builder.tempdir().map_err(DataDirError::io(&std::env::temp_dir()))?;
        Self::open_at(temporary.path().to_owned(), Some(temporary))
    }

    /// Returns the node's id.
    pub fn node_id(&self) -> NodeId {
        self.node
    }

    /// Returns the node's current incarnation number.
    pub fn incarnation(&self) -> Incarnation {
        *self.incarnation.lock()
    }

    /// Increments the incarnation number, fsyncs it, and returns the new value.
    ///
    /// A node needs this to register again after it was removed from the view. It is not needed at startup, because
    /// opening the directory increments the number.
    pub fn raise(&self) -> Result<Incarnation, DataDirError> {
        let mut current = self.incarnation.lock();
        let next = Incarnation(current.0 + 1);
        if let Location::Disk { path, .. } = &self.location {
            write_identity(path, self.node, next)?;
        }
        *current = next;
        Ok(next)
    }

    /// Makes the next start continue after an incarnation that a process with newer files has had. That of this process
    /// stays as it is, and it must not [raise](Self::raise) it afterwards.
    pub(crate) fn skip_to(&self, incarnation: Incarnation) -> Result<(), DataDirError> {
        match &self.location {
            Location::Disk { path, .. } => write_identity(path, self.node, incarnation),
            Location::Memory => Ok(()),
        }
    }

    /// Returns the path of the directory, which is empty if the state is kept in memory.
    pub fn path(&self) -> &Path {
        match &self.location {
            Location::Memory => Path::new(""),
            Location::Disk { path, .. } => path,
        }
    }

    /// Whether nothing is written to disk, so that the data ends with the process.
    pub(crate) fn is_in_memory(&self) -> bool {
        matches!(self.location, Location::Memory)
    }

    /// Whether the data outlives the process, so that the node can be restarted with it.
    pub(crate) fn is_durable(&self) -> bool {
        matches!(self.location, Location::Disk { temporary: None, .. })
    }

    /// Opens and locks the directory, creating it if necessary, and increments the node's incarnation. `temporary`
    /// removes the directory when it is dropped.
    fn open_at(path: PathBuf, temporary: Option<tempfile::TempDir>) -> Result<Self, DataDirError> {
        durable::create_dir(&path).map_err(DataDirError::io(&path))?;
        check_user(&path)?;
        let lock = DirLock::acquire(&path).map_err(|error| lock_error(&path, error))?;
        check_links(&path)?;

        let identity_path = path.join(files::IDENTITY);
        let is_new = !fs::try_exists(&identity_path).map_err(DataDirError::io(&identity_path))?;
        // The format is checked first, because a newer version may have changed all the other files.
        check_format(&path, is_new)?;
        let stored = read_identity(&path)?;

        // The watermark is created only after the checks. A new one means that nothing was acknowledged, so the next
        // start would empty the log.
        ensure_watermark(&path, is_new)?;

        let (node, incarnation) = match stored {
            Some((node, last)) => (node, Incarnation(last.0 + 1)),
            None => (random_id(), Incarnation(1)),
        };
        // The identity is written last, because a directory without that file counts as empty.
        write_identity(&path, node, incarnation)?;

        let location = Location::Disk { path, _lock: Some(lock), temporary };
        Ok(Self { node, incarnation: Mutex::new(incarnation), location, is_read_only: false })
    }

    /// Opens the directory of a stopped node, and changes nothing in it.
    pub(super) fn open_to_read(path: &Path) -> Result<Self, DataDirError> {
        let lock = DirLock::acquire_to_read(path).map_err(|error| lock_error(path, error))?;
        check_links(path)?;

        // Neither of these creates a file in a directory that is not new.
        let is_new = false;
        check_format(path, is_new)?;
        ensure_watermark(path, is_new)?;
        let Some((node, incarnation)) = read_identity(path)? else {
            return Err(DataDirError::damaged(&path.join(files::IDENTITY), "it is missing"));
        };

        let location = Location::Disk { path: path.into(), _lock: lock, temporary: None };
        Ok(Self { node, incarnation: Mutex::new(incarnation), location, is_read_only: true })
    }
}

/// The id of a new node. It is never 0.
fn random_id() -> NodeId {
    NodeId(environment::unpredictable().max(1))
}

fn lock_error(dir: &Path, error: LockError) -> DataDirError {
    match error {
        LockError::InUse { holder } => DataDirError::InUse { path: dir.into(), holder },
        LockError::Io { path, source } => DataDirError::Io { path, source },
    }
}

/// Fails if this process runs as root, and another user has run the last node on the directory. That user's node could
/// not open the files that this one writes.
fn check_user(dir: &Path) -> Result<(), DataDirError> {
    // Each start writes the identity anew. If it cannot be read, either the directory is new, or a later step fails.
    let Ok(Some(owner)) = other_owner(&dir.join(files::IDENTITY)) else {
        return Ok(());
    };

    // Some file systems give all files to one user, whoever writes them.
    let probe = tempfile::NamedTempFile::new_in(dir).map_err(DataDirError::io(dir))?;
    if other_owner(probe.path()).map_err(DataDirError::io(dir))? == Some(owner) {
        return Ok(());
    }
    Err(DataDirError::OtherUser { path: dir.into(), owner })
}

/// Fails if a directory with jobs is a link to nowhere. The node would otherwise start as if it had no jobs.
fn check_links(dir: &Path) -> Result<(), DataDirError> {
    for name in files::WITH_JOBS {
        let path = dir.join(name);
        // The queues report all other errors themselves, and the node can run without them.
        if let Err(error) = fs::try_exists(&path)
            && path.is_symlink()
        {
            return Err(DataDirError::io(&path)(error));
        }
    }

    Ok(())
}

/// Makes sure that this version can read the directory. A new one gets the current format.
fn check_format(dir: &Path, is_new: bool) -> Result<(), DataDirError> {
    let path = dir.join(files::FORMAT);
    let Some(text) = read(&path)? else {
        if is_new {
            return replace(&path, &DataDir::FORMAT.to_string());
        }
        return Err(DataDirError::damaged(&path, "it is missing"));
    };

    match text.trim().parse::<u32>() {
        Ok(found) if found > DataDir::FORMAT => {
            Err(DataDirError::Newer { path: dir.into(), found, known: DataDir::FORMAT })
        }
        Ok(DataDir::FORMAT) => Ok(()),
        _ => {
            let reason = format!("expected a version number, found {}", excerpt(&text));
            Err(DataDirError::damaged(&path, reason))
        }
    }
}

/// Makes sure that there is a watermark file. A new directory gets one. The store reads it when it opens the database.
fn ensure_watermark(dir: &Path, is_new: bool) -> Result<(), DataDirError> {
    let path = dir.join(files::WATERMARK);
    if fs::try_exists(&path).map_err(DataDirError::io(&path))? {
        return Ok(());
    }
    if !is_new {
        return Err(DataDirError::damaged(&path, "it is missing"));
    }

    durable::replace(&path, &watermark::initial_bytes()).map_err(DataDirError::io(&path))
}

/// The identity in the directory; `None` if the directory is new.
fn read_identity(dir: &Path) -> Result<Option<(NodeId, Incarnation)>, DataDirError> {
    let path = dir.join(files::IDENTITY);
    let Some(text) = read(&path)? else {
        if fs::exists(&dir.join(files::LOG)) {
            return Err(DataDirError::damaged(&path, "it is missing, though there is a log"));
        }
        return Ok(None);
    };

    let Some(identity) = parse_identity(&text) else {
        let reason = format!(
            "expected a node id, an incarnation and their checksum, found {}",
            excerpt(&text)
        );
        return Err(DataDirError::damaged(&path, reason));
    };
    Ok(Some(identity))
}

/// Parses the identity file, which is one line with the node id in hexadecimal digits, the incarnation, and a checksum.
/// Returns `None` if the line is malformed, or does not match its checksum.
fn parse_identity(text: &str) -> Option<(NodeId, Incarnation)> {
    let (identity, sum) = text.strip_suffix('\n')?.rsplit_once(' ')?;
    if sum != identity_checksum(identity) {
        return None;
    }

    let (node, incarnation) = identity.split_once(' ')?;
    let node = NodeId(u64::from_str_radix(node, 16).ok()?);
    let incarnation = Incarnation(incarnation.parse().ok()?);
    Some((node, incarnation))
}

/// Replaces the identity file, and fsyncs it.
fn write_identity(dir: &Path, node: NodeId, incarnation: Incarnation) -> Result<(), DataDirError> {
    let identity = format!("{node} {incarnation}");
    let text = format!("{identity} {}\n", identity_checksum(&identity));
    replace(&dir.join(files::IDENTITY), &text)
}

/// The checksum at the end of the identity file, in hexadecimal digits.
fn identity_checksum(identity: &str) -> String {
    format!("{:08x}", checksum::of(files::IDENTITY.as_bytes(), identity.as_bytes()))
}

/// The text of a file; `None` if there is no such file.
fn read(path: &Path) -> Result<Option<String>, DataDirError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(DataDirError::io(path)(error)),
    }
}

/// Replaces a file atomically with [`durable::replace`], and adds the file's path to an error.
fn replace(path: &Path, text: &str) -> Result<(), DataDirError> {
    durable::replace(path, text.as_bytes()).map_err(DataDirError::io(path))
}

/// The beginning of a text in quotes, short enough for an error.
fn excerpt(text: &str) -> String {
    quoted(shortened(text, EXCERPT_CHARS))
}

#[cfg(test)]
mod tests;
