//! The ways in which a copy can fail, and the I/O errors that stand for them.

use std::io;

/// `EIO`, and on Linux `EBADMSG` and `EUCLEAN`. On Windows, `ERROR_CRC` and `ERROR_DATA_CHECKSUM_ERROR`.
const UNREADABLE_CODES: &[i32] = match (cfg!(windows), cfg!(target_os = "linux")) {
    (true, _) => &[23, 323],
    (_, true) => &[5, 74, 117],
    _ => &[5],
};

/// Marks the damage that the system has reported.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unreadable(String);

/// The reason why a copy cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// Something that was stored is missing or has changed. The copy must be replaced.
    Damaged(String),
    /// The disk has failed to read something. If it keeps failing, that is damage.
    Unreadable(String),
    /// The copy is intact, and has committed entries that the other members have lost.
    Diverged,
    /// The copy is intact, but belongs to the node with this address.
    Foreign(String),
    /// The copy is intact, but this program does not understand it.
    Unsupported(String),
    /// Anything else, such as a full disk. The copy is opened again later.
    Transient(String),
}

impl From<&io::Error> for Failure {
    fn from(error: &io::Error) -> Self {
        match error.kind() {
            _ if is_unreadable(error) => Self::Unreadable(error.to_string()),
            _ if is_damage(error) => Self::Damaged(error.to_string()),
            io::ErrorKind::Unsupported => Self::Unsupported(error.to_string()),
            _ => Self::Transient(error.to_string()),
        }
    }
}

pub(crate) fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    matches!(error.kind(), InvalidData | NotFound | UnexpectedEof)
}

pub(crate) fn damaged(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

pub(crate) fn unsupported(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, reason.into())
}

/// Classifies the error of a read. File systems with checksums report damage as an error of the device.
pub(crate) fn of_read(error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) if UNREADABLE_CODES.contains(&code) => unreadable(error.to_string()),
        _ => error,
    }
}

fn unreadable(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, Unreadable(reason))
}

fn is_unreadable(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Unreadable>())
}

/// Returns a function that adds the name of a file to an error.
pub(crate) fn in_file(name: &str) -> impl Fn(io::Error) -> io::Error {
    move |error| {
        let reason = format!("{name}: {error}");
        if is_unreadable(&error) {
            unreadable(reason)
        } else {
            io::Error::new(error.kind(), reason)
        }
    }
}

/// Separates damage, as the inner error, from errors that say nothing about the files.
pub(crate) fn split_damage<T>(result: io::Result<T>) -> io::Result<io::Result<T>> {
    match result {
        Err(error) if !is_damage(&error) => Err(error),
        result => Ok(result),
    }
}
