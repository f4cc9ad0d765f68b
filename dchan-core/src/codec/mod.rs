//! Encodes and decodes messages with postcard, and adds a nesting limit and schema evolution.
//!
//! On its own, postcard follows a recursive type as deep as the input dictates, which can overflow the stack and abort
//! the process. This module stops at [`MAX_DEPTH`].
//!
//! The codec uses four similar terms for different things:
//!
//! | Term | Meaning | Sent to peers |
//! |---|---|---|
//! | [shape] | A fingerprint of the serialize calls that a value makes. | No |
//! | [path] | A fingerprint of the deserialize calls that the receiver's type makes for a message. | No |
//! | [schema] | A description of the sender's type, learned from its values. Receivers decode with it. | Yes |
//! | [names](schema::names) | The self-describing encoding, for types that postcard cannot represent. | Yes |
//!
//! *Plain postcard* means decoding with postcard alone, without a schema. In errors, *here* is the receiver's type, and
//! *there* is the sender's.
//!
//! The fingerprints are cache keys. A type may make different serde calls for each value, so the codec keeps what it
//! has learned for each [branch] of a value, and reuses it for any message that has only known branches.

mod branch;
mod de;
mod erased;
mod failed;
mod path;
pub(crate) mod schema;
mod ser;
mod shape;
#[cfg(test)]
mod tests;

use std::convert::Infallible;

use failed::Failed;
pub(crate) use failed::reason_of_failure;
use schema::SentSchema;
pub use schema::{Misfit, NotStorable, StoredMessage, received_as, record, replay};

use postcard::{DeserializerError, SerializerError, UnexpectedEnd, ser_flavors::Flavor};
use serde::{Serialize, de::DeserializeOwned};

/// The maximum nesting depth of a value. Each struct, enum, option, tuple, list, map and newtype counts as one level.
pub(crate) const MAX_DEPTH: u32 = 128;

/// The maximum length of a list or map whose elements occupy no bytes. Without this limit, a few bytes of input could
/// keep a thread busy forever.
const MAX_EMPTY_ELEMENTS: usize = 1024;

/// The maximum number of elements for which a type may allocate memory before they are decoded.
const MAX_PREALLOCATED_ELEMENTS: usize = 4096;

/// postcard's error when it writes to a [`Buffer`].
type WriteError = SerializerError<Infallible, Infallible>;

/// postcard's error when it reads from a slice.
type ReadError = DeserializerError<UnexpectedEnd, Infallible>;

/// An output of postcard that always has room, so that writing needs no checks.
pub(crate) trait Buffer: Flavor<PushError = Infallible, FinalizeError = Infallible> {}

impl<F: Flavor<PushError = Infallible, FinalizeError = Infallible>> Buffer for F {}

/// Why a value could not be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EncodeError {
    #[error("it is nested more than {MAX_DEPTH} deep")]
    TooDeep,
    /// postcard would write nothing for this field, and the receiver would decode the next field in its place.
    #[error("its field `{0}` is skipped, which requires a format with field names")]
    LeftOut(&'static str),
    /// The text is that of the application's error.
    #[error("its `Serialize` has failed: {0}")]
    Refused(Box<str>),
    #[error("its `Serialize` panicked")]
    Panicked,
    /// The value was sent while another message was being encoded, when the lock of a lane may be held.
    #[error("it was sent by the `Serialize` implementation of another message")]
    WithinAnother,
    /// The receiver could not decode this value from the postcard encoding. The string gives the reason.
    #[error("{0}, which requires a format with field names")]
    NeedsNames(&'static str),
    #[error("a `Display` in it fails, or writes another text each time")]
    Display,
}

impl EncodeError {
    /// Returns whether the value should be encoded with [names](schema::names) instead.
    pub(crate) fn needs_names(&self) -> bool {
        matches!(self, Self::LeftOut(_) | Self::NeedsNames(_))
    }
}

impl From<WriteError> for EncodeError {
    #[cold]
    fn from(error: WriteError) -> Self {
        match error {
            SerializerError::SeqLengthUnknown => {
                Self::NeedsNames("it has a list or map of unknown length")
            }
            // postcard gets only primitive values from this module, so only `collect_str` is left to fail.
            _ => Self::Display,
        }
    }
}

/// Encodes a value into `into`, and returns the output of that. Fails if the value is nested too
/// deeply, skips a field, or continues to serialize after one of its parts has failed.
#[inline]
pub(crate) fn encode<T: Serialize + ?Sized, F>(value: &T, into: F) -> Result<F::Output, EncodeError>
where
    F: Buffer,
{
    ser::Output::encode(value, into, None).map(|(output, _)| output)
}

/// Like [`encode`], but also returns the [shape](SentSchema::shape_of) of the value. `schema` is that of its type.
#[inline]
pub(crate) fn encode_shaped<T: Serialize + ?Sized, F>(
    value: &T,
    into: F,
    schema: &SentSchema,
) -> Result<(F::Output, u64), EncodeError>
where
    F: Buffer,
{
    ser::Output::encode(value, into, Some(schema))
}

/// Returns the encoded size of a value in bytes.
#[inline]
pub(crate) fn size<T: Serialize + ?Sized>(value: &T) -> Result<u64, EncodeError> {
    let (bytes, _shape) = ser::Output::encode(value, postcard::ser_flavors::Size::default(), None)?;
    Ok(bytes as u64)
}

/// Decodes a postcard value from an untrusted source. This function is intended for membership implementations, which
/// receive values from other nodes.
///
/// Returns `None` if the value cannot be decoded, is nested more than 128 levels deep, or does not use all of `bytes`.
/// A length prefix preallocates memory for at most 4,096 elements.
#[inline]
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    de::decode_without_path(bytes)
}
