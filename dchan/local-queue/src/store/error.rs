use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Other nodes recognise this text, so it must not change.
const UNCONFIRMED: &str = "The job may be in the queue after a restart";

/// An error of the store. It is `Clone` because one error can be the result of all pushes in a
/// group commit.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Another process, or another store of this process, uses the directory.
    #[error(
        "the queue directory {path} is in use by process {holder}: stop that one first, or give this node \
         a directory of its own"
    )]
    InUse { path: PathBuf, holder: String },
    /// A newer version of dchan wrote the directory.
    #[error(
        "the queue directory {path} has format {found}, and this version of dchan knows up to {known}: \
         start the version that wrote it, or a newer one"
    )]
    Newer { path: PathBuf, found: u32, known: u32 },
    /// A newer version of dchan wrote records that this one does not know.
    #[error(
        "{path} holds records that this version of dchan does not know: start the version that wrote it, or \
         a newer one. The file is not damaged: leave it where it is"
    )]
    NewerRecord { path: PathBuf },
    /// A file is corrupted or missing.
    #[error(
        "{path} is damaged: {reason}. Keep the files: `dchan salvage {}` rebuilds the queue with all jobs that can \
         be read",
        path.parent().unwrap_or(path).display()
    )]
    Damaged { path: PathBuf, reason: String },
    /// The disk or the user's quota is full, or only the reserve is left. Stored jobs are still
    /// delivered.
    #[error("the disk of {path} is full: make room, then push the job again ({cause})")]
    Full { path: PathBuf, cause: Arc<io::Error> },
    /// A file could not be read or written.
    #[error("cannot read or write {path}: {cause}{}", advice(cause))]
    Io { path: PathBuf, cause: Arc<io::Error> },
    /// An earlier fsync has failed. Unwritten data may be lost, and the operating system does not
    /// report which.
    #[error(
        "the queue directory {path} takes no more jobs, as the disk failed to store some: {cause}. Make sure that \
         it is healthy, then restart this process"
    )]
    Failed { path: PathBuf, cause: Arc<io::Error> },
    /// A job was written, but not fsynced. The next process may find it.
    #[error("{0}. {UNCONFIRMED}")]
    Unconfirmed(Box<Self>),
    /// The writer thread could not be started.
    #[error("cannot start a thread that writes the queue: {cause}")]
    NoThread { cause: Arc<io::Error> },
    /// The job is too large.
    #[error("the job has {len} bytes, and a queue takes up to {most}: store the content elsewhere")]
    TooLarge { len: usize, most: usize },
    /// The store was closed.
    #[error("the queue directory {path} is closed, as the node shuts down")]
    Closed { path: PathBuf },
}

impl StoreError {
    /// Returns a function that converts an I/O error on `path` to [`StoreError::Full`] or
    /// [`StoreError::Io`].
    pub(super) fn io(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| match is_full(&source) {
            true => Self::Full { path, cause: Arc::new(source) },
            false => Self::Io { path, cause: Arc::new(source) },
        }
    }

    /// Returns the error for a push that would use the reserve of `reserve` bytes.
    pub(super) fn only_reserve_left(dir: &Path, reserve: u64) -> Self {
        let mib = reserve as f64 / f64::from(1 << 20);
        let reason =
            format!("the last {mib:.1} MiB are reserved, so that workers can drain the queue");
        Self::io(dir)(io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    /// Returns whether this is the text of [`StoreError::Unconfirmed`]. Only the text can tell that to another node,
    /// because earlier releases decode no new refusal.
    pub(crate) fn is_unconfirmed(text: &str) -> bool {
        text.ends_with(UNCONFIRMED)
    }

    /// Marks an error that has come after a job was written.
    pub(super) fn unconfirmed(self) -> Self {
        Self::Unconfirmed(Box::new(self))
    }

    /// Returns the error for a corrupted or missing file. `reason` describes the damage.
    pub(super) fn damaged(path: &Path, reason: impl Into<String>) -> Self {
        Self::Damaged { path: path.into(), reason: reason.into() }
    }
}

/// Returns whether an operation failed for lack of disk space.
pub(super) fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge)
}

/// Returns whether the process or the system has run out of file descriptors.
pub(super) fn is_out_of_files(error: &io::Error) -> bool {
    #[cfg(unix)]
    let codes =
        [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE].map(|code| code.raw_os_error());
    // ERROR_TOO_MANY_OPEN_FILES
    #[cfg(not(unix))]
    let codes = [4];
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// Returns whether this is an I/O error of the device.
pub(super) fn is_device_error(error: &io::Error) -> bool {
    #[cfg(unix)]
    let code = rustix::io::Errno::IO.raw_os_error();
    // ERROR_CRC
    #[cfg(not(unix))]
    let code = 23;
    error.raw_os_error() == Some(code)
}

/// Returns a remedy to append to the error message, or an empty string if none is known.
fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        _ if is_out_of_files(error) => {
            ". Raise the limit of open files (`ulimit -n`, or `LimitNOFILE` of systemd)"
        }
        _ if is_device_error(error) => ". Make sure that the disk is healthy",
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            ". Make sure that this user may write there"
        }
        _ => "",
    }
}
