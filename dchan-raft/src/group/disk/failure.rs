//! The ways in which a replica can fail, and the I/O errors that stand for them.

use std::io;

/// The codes with which the system reports that it cannot read what was stored.
const UNREADABLE_CODES: &[i32] = if cfg!(windows) {
    // ERROR_CRC and ERROR_DATA_CHECKSUM_ERROR
    &[23, 323]
} else if cfg!(target_os = "linux") {
    // EIO, EBADMSG and EUCLEAN
    &[5, 74, 117]
} else {
    // EIO
    &[5]
};

/// The content of an I/O error that had one of the [`UNREADABLE_CODES`]. It tells such an error from the damage that
/// dchan's own checksums have found.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unreadable(String);

/// The reason why a replica cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// Something that was stored is missing or has changed. The replica must be replaced.
    Damaged(String),
    /// The disk has failed to read something. If it keeps failing, that is damage.
    Unreadable(String),
    /// The replica is intact, and has committed entries that the other members have lost.
    Diverged,
    /// The replica is intact, but belongs to the node with this address.
    Foreign(String),
    /// The replica is intact, but this program does not understand it.
    Unsupported(String),
    /// Anything else, such as a full disk. The replica is opened again later.
    Transient(String),
}

impl From<&io::Error> for Failure {
    fn from(error: &io::Error) -> Self {
        let reason = error.to_string();

        // An unreadable file also passes for damage, so it is looked for first.
        if is_unreadable(error) {
            Self::Unreadable(reason)
        } else if is_damage(error) {
            Self::Damaged(reason)
        } else if error.kind() == io::ErrorKind::Unsupported {
            Self::Unsupported(reason)
        } else {
            Self::Transient(reason)
        }
    }
}

/// Returns whether an error means that a file has changed, is missing or is cut off.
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

/// Turns the error of a read into damage, if it has one of the [`UNREADABLE_CODES`]. File systems with checksums report
/// damage as an error of the device.
pub(crate) fn classify_read_error(error: io::Error) -> io::Error {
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

/// Returns a function that adds the name of a file to an error. The error stands for the same [`Failure`] afterwards.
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
