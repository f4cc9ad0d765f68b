//! Encodes and decodes messages in postcard, with a limit on nesting.
//!
//! postcard alone follows a recursive type as deep as the bytes say, which can overflow the stack and end the process.
//! This module stops at [`MAX_DEPTH`].
//!
//! A type may make other calls to serde for each value. So each message is encoded and decoded with a fingerprint of its
//! calls, its [shape] or its [path]. What was found out about one message is used for others with the same fingerprint
//! only.

mod de;
mod erased;
mod matching;
mod path;
pub(crate) mod schema;
mod ser;
mod shape;
#[cfg(test)]
mod tests;
pub(crate) mod trace;

pub use matching::PositionalMatch;
pub(crate) use matching::{FieldMatching, Matching};
pub use schema::{Misfit, NotStorable, StoredMessage, received_as, record, replay};

use serde::{Serialize, de::DeserializeOwned};

/// The deepest nesting of a value. Each struct, enum, option, tuple, list, map and newtype counts.
pub(crate) const MAX_DEPTH: u32 = 128;

/// How many elements a list or map may have if they need no bytes. Without this limit, a few bytes could keep a thread
/// busy for ever.
const MOST_EMPTY: usize = 1024;

/// How many elements a type may allocate memory for before they are decoded.
const MOST_SET_ASIDE: usize = 4096;

/// Why a value could not be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EncodeError {
    #[error("it is nested more than {MAX_DEPTH} deep")]
    TooDeep,
    /// postcard would write nothing for this field, and the receiver would decode the next field in its place.
    #[error("its field `{0}` is skipped, which requires a format with field names")]
    LeftOut(&'static str),
    #[error("its `Serialize` panicked")]
    Panicked,
    /// The value sends a message while it is encoded, and the lock of a lane may be held.
    #[error("it was sent by the `Serialize` implementation of another message")]
    WithinAnother,
    /// The receiver could not tell what this value is.
    #[error("{0}, which requires a format with field names")]
    Varies(&'static str),
    #[error(transparent)]
    Other(#[from] postcard::Error),
}

impl EncodeError {
    /// Whether the value can be encoded with the [names](schema::names) of its fields.
    pub(crate) fn needs_names(&self) -> bool {
        let unknown_length = postcard::Error::SerializeSeqLengthUnknown;
        matches!(self, Self::LeftOut(_) | Self::Varies(_)) || *self == Self::Other(unknown_length)
    }
}

/// Encodes a value into the output `into`, and returns what that makes of the bytes. A value that is nested too deeply
/// or skips a field is an error, and so is one that goes on after a part of it has failed.
#[inline]
pub(crate) fn encode<T: Serialize + ?Sized, F>(value: &T, into: F) -> Result<F::Output, EncodeError>
where
    F: postcard::ser_flavors::Flavor,
{
    encode_shaped(value, into).map(|(output, _)| output)
}

/// As [`encode`], and also returns the [shape](self::shape) of the value.
#[inline]
pub(crate) fn encode_shaped<T: Serialize + ?Sized, F>(
    value: &T,
    into: F,
) -> Result<(F::Output, u64), EncodeError>
where
    F: postcard::ser_flavors::Flavor,
{
    ser::Output::new(into).encode(value)
}

/// Returns the encoded size of a value in bytes.
#[inline]
pub(crate) fn size<T: Serialize + ?Sized>(value: &T) -> Result<u64, EncodeError> {
    Ok(encode_shaped(value, postcard::ser_flavors::Size::default())?.0 as u64)
}

/// Decodes a postcard value from an untrusted source. Returns `None` if it cannot be decoded, is nested more than 128
/// levels deep, or does not use all `bytes`. An announced length allocates memory for at most 4,096 elements in
/// advance. For memberships, which receive values from other nodes.
#[inline]
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    de::decode(bytes).map(|(value, _)| value)
}

/// Encoding or decoding has failed. An encoder stores the reason elsewhere: a result without it fits into a register.
#[derive(Debug, thiserror::Error)]
#[error("it has failed")]
struct Failed;

impl serde::ser::Error for Failed {
    fn custom<T: std::fmt::Display>(_: T) -> Self {
        Self
    }
}

impl serde::de::Error for Failed {
    fn custom<T: std::fmt::Display>(_: T) -> Self {
        Self
    }
}

impl From<postcard::Error> for Failed {
    #[inline]
    fn from(_: postcard::Error) -> Self {
        Self
    }
}
