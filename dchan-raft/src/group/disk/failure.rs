//! The three ways in which a copy can fail, and the I/O errors that stand for them.

use std::io;

/// The reason why a copy cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// Something that was stored is missing or has changed. The copy must be replaced.
    Damaged(String),
    /// The copy is intact, but this program does not understand it.
    Unsupported(String),
    /// Anything else, such as a full disk. The copy is opened again later.
    Transient(String),
}

impl From<&io::Error> for Failure {
    fn from(error: &io::Error) -> Self {
        match error.kind() {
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

/// Returns a function that adds the name of a file to an error.
pub(crate) fn in_file(name: &str) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{name}: {error}"))
}

/// Separates damage, as the inner error, from errors that say nothing about the files.
pub(crate) fn split_damage<T>(result: io::Result<T>) -> io::Result<io::Result<T>> {
    match result {
        Err(error) if !is_damage(&error) => Err(error),
        result => Ok(result),
    }
}
