//! The error of the serde calls with which postcard encodes and decodes.
//!
//! It has no content, so that a `Result` fits into a register. serde creates an application's errors without access to
//! the encoder or decoder, so their texts wait in a thread-local variable.

use std::{cell::Cell, fmt::Display};

use serde::de::{Expected, Unexpected};

use super::ReadError;

thread_local! {
    /// The text of the last error that a `Serialize` or `Deserialize` has created on this thread.
    static REASON: Cell<Option<String>> = const { Cell::new(None) };
}

/// Encoding or decoding has failed.
#[derive(Debug, thiserror::Error)]
#[error("it has failed")]
pub(super) struct Failed;

impl Failed {
    #[cold]
    fn because(reason: &dyn Display) -> Self {
        REASON.set(Some(reason.to_string()));
        Self
    }

    /// Returns the text of the application's error. Call it as soon as that error has been returned.
    pub(super) fn take_reason() -> Option<String> {
        REASON.take()
    }
}

/// Runs a `decode` that has failed before, and returns the text of the application's error. Returns `None` if it fails
/// for another reason.
pub(crate) fn reason_of_failure(decode: impl FnOnce()) -> Option<String> {
    // A `Deserialize` may have recovered from an earlier error.
    REASON.set(None);
    decode();
    REASON.take()
}

impl serde::ser::Error for Failed {
    fn custom<T: Display>(reason: T) -> Self {
        Self::because(&reason)
    }
}

/// serde's own texts for a wrong type or value are left out, because they quote the message, and reasons are logged.
impl serde::de::Error for Failed {
    fn custom<T: Display>(reason: T) -> Self {
        Self::because(&reason)
    }

    fn invalid_type(_: Unexpected<'_>, _: &dyn Expected) -> Self {
        Self
    }

    fn invalid_value(_: Unexpected<'_>, _: &dyn Expected) -> Self {
        Self
    }
}

impl From<ReadError> for Failed {
    #[inline]
    fn from(_: ReadError) -> Self {
        Self
    }
}
