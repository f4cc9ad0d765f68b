//! Decodes the messages of an announced type.
//!
//! *Plain postcard* is decoding without the sender's schema. It is fast, but may read one field as another if the two
//! types differ. The *path* of a message is a hash of the deserialize calls that the receiver's type makes for it. Its
//! [branches](crate::codec::branch) are *verified* once a message has taken that path both with plain postcard and with
//! the schema, and the schema had to convert nothing.
//!
//! The receiver has two ways to decode a message:
//!
//! 1. Plain postcard, if earlier messages have verified each of its branches.
//! 2. With the schema, matching fields and variants by name. If that fails, and the sender has a string where the
//!    receiver has a type such as a uuid, the message is read again, and the type parses the string.
//!
//! A message may contain a `Sender`, and dropping the last one closes its channel. The value of one attempt is
//! therefore kept until the value that is returned has been decoded.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use super::{
    Misfit, Node, Schema,
    known::InvalidSchema,
    read::{Findings, Mode, read},
};
use crate::codec::{
    branch::{Branches, KnownBranches},
    de::decode,
    erased::{OwnedSeed, Target},
};

/// After this many consecutive messages for which plain postcard was unusable, it is no longer tried first.
const MAX_FAST_PATH_MISSES: u8 = 8;

/// A type that a sending node has announced, and the cached results of decoding it as the receiver's type. An instance
/// is never shared between receivers.
///
/// The fingerprint of each branch includes the `type_key` of [`decode_as`](Self::decode_as), so that what was verified
/// for one Rust type is not trusted for another.
#[derive(Default)]
pub(crate) struct ReceivedType {
    schema: Mutex<Arc<Schema>>,
    /// Plain postcard correctly decodes all messages that the schema describes, so callers may bypass `decode_as`.
    fits: AtomicBool,
    /// The branches for which plain postcard is known to be correct.
    verified: KnownBranches,
    /// The number of messages that only the schema could decode since a path was last verified.
    fast_path_misses: AtomicU8,
}

impl ReceivedType {
    /// Creates a type whose complete schema is already known.
    pub(crate) fn known(schema: Schema) -> Self {
        // Plain postcard cannot decode the names encoding, so do not try it.
        let is_named = schema.nodes().first() == Some(&Node::Named);
        let misses = if is_named { MAX_FAST_PATH_MISSES } else { 0 };
        Self {
            schema: Mutex::new(Arc::new(schema)),
            fast_path_misses: AtomicU8::new(misses),
            ..Self::default()
        }
    }

    /// Merges an announcement from the sending node. Returns the growth of the schema's memory use, in bytes.
    pub(crate) fn announce(&self, entries: &[u8]) -> Result<usize, InvalidSchema> {
        let mut schema = self.schema.lock();
        let memory_before = schema.memory();

        // This copies the schema only if a message is being decoded with it.
        let merged = Arc::make_mut(&mut schema).merge(entries);
        if merged.is_err() {
            // A schema that is merged in part must not be used. With the empty one, every message is an error.
            *schema = Arc::default();
        }
        self.forget_paths();

        merged?;
        Ok(schema.memory().saturating_sub(memory_before))
    }

    /// Returns what has been announced so far.
    pub(crate) fn sender_schema(&self) -> SenderSchema {
        SenderSchema(self.schema.lock().clone())
    }

    /// Frees the schema. No message can be decoded afterwards.
    pub(crate) fn clear(&self) {
        *self.schema.lock() = Arc::default();
        self.forget_paths();
    }

    /// Clears the verified branches, which are valid only for the schema that they were checked against.
    fn forget_paths(&self) {
        self.fits.store(false, Relaxed);
        self.verified.clear();
        self.fast_path_misses.store(0, Relaxed);
    }

    /// Returns whether plain postcard correctly decodes all messages of the type.
    pub(crate) fn fits(&self) -> bool {
        self.fits.load(Relaxed)
    }

    /// Like [`decode_as`](Self::decode_as), for messages that are all decoded as one type.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, Misfit> {
        self.decode_as(bytes, 0)
    }

    /// Decodes a message, using plain postcard if that is known to give the same result as the schema.
    ///
    /// `type_key` identifies `T` if the messages are decoded as several different types, as the answers to calls are,
    /// and is 0 otherwise.
    pub(crate) fn decode_as<T: DeserializeOwned>(
        &self,
        bytes: &[u8],
        type_key: u64,
    ) -> Result<T, Misfit> {
        let tries_plain = self.fast_path_misses.load(Relaxed) < MAX_FAST_PATH_MISSES;
        let plain = if tries_plain {
            decode(bytes, &self.verified, type_key)
        } else {
            None
        };

        match plain {
            Some((value, branches)) if branches.are_all_known() => Ok(value),
            // An unverified value is passed on rather than dropped, because it may hold the last `Sender` of a channel.
            unverified => self.read(bytes, unverified, type_key),
        }
    }

    /// Returns whether this message would be decoded with plain postcard.
    #[cfg(test)]
    pub(super) fn is_trusted<T: DeserializeOwned>(&self, message: &[u8]) -> bool {
        decode::<T>(message, &self.verified, 0)
            .is_some_and(|(_, branches)| branches.are_all_known())
    }

    /// Decodes a message with its schema. `plain` is the value and the branches that plain postcard produced, if any.
    #[cold]
    fn read<T: DeserializeOwned>(
        &self,
        bytes: &[u8],
        plain: Option<(T, Branches<'_>)>,
        type_key: u64,
    ) -> Result<T, Misfit> {
        let plain_branches = plain.as_ref().map(|(_, branches)| branches);
        let mut target = Target::new();
        self.read_into(&mut target, bytes, plain_branches, type_key)?;
        target.into_value()
    }

    /// The part of [`read`](Self::read) that is not compiled for each message type. It also finds out whether later
    /// messages with `plain_branches` need the schema.
    fn read_into(
        &self,
        target: &mut dyn ReusableTarget,
        bytes: &[u8],
        plain_branches: Option<&Branches<'_>>,
        type_key: u64,
    ) -> Result<(), Misfit> {
        let schema = self.schema.lock().clone();
        let Findings { is_plain, covers_schema, path } =
            read_by_name(&schema, bytes, type_key, target)?;

        if !is_plain {
            let misses = self.fast_path_misses.load(Relaxed).saturating_add(1);
            self.fast_path_misses.store(misses, Relaxed);
            return Ok(());
        }

        // Nothing had to be converted or reordered. If plain postcard has also taken the same path, it is verified.
        if let Some(branches) = plain_branches
            && branches.hash() == path
        {
            // If this message has shown every part of the schema, all others have no further branches, and `fits` can
            // be set. That flag has no `type_key`, so it stays clear if the messages are decoded as several types.
            self.add_verified(&schema, branches, covers_schema && type_key == 0);
        }
        Ok(())
    }

    /// Remembers that plain postcard is correct for these branches, as `schema` has shown.
    fn add_verified(&self, schema: &Arc<Schema>, branches: &Branches<'_>, fits: bool) {
        // An announcement may have arrived meanwhile, and have shown that an empty list was no list of bytes.
        let current = self.schema.lock();
        if !Arc::ptr_eq(&current, schema) {
            return;
        }

        self.verified.extend(branches);
        self.fits.fetch_or(fits, Relaxed);
        self.fast_path_misses.store(0, Relaxed);
    }
}

/// Decodes a message with its schema, and matches fields by name.
fn read_by_name(
    schema: &Schema,
    bytes: &[u8],
    type_key: u64,
    target: &mut dyn ReusableTarget,
) -> Result<Findings, Misfit> {
    let met_text = Cell::new(false);
    let findings = read(schema, bytes, Mode::NotingTexts(&met_text), type_key, target.new_seed());

    // `met_text` says that the sender has a string where the receiver has a type such as a uuid. That type gets to
    // parse the string only after a failure, because the binary form of a type may be a string, too.
    if findings.is_err() && met_text.get() {
        return read(schema, bytes, Mode::ParsingTexts, type_key, target.new_seed());
    }
    findings
}

/// A [`Target`] without its type, into which a message can be read more than once.
trait ReusableTarget {
    /// Returns an unused seed, and drops the value of the previous one.
    fn new_seed(&mut self) -> &mut dyn OwnedSeed;
}

impl<T: DeserializeOwned> ReusableTarget for Target<T> {
    fn new_seed(&mut self) -> &mut dyn OwnedSeed {
        *self = Target::new();
        self.seed()
    }
}

/// Decodes a message that begins with its schema.
pub(crate) fn decode_described<T: DeserializeOwned>(message: &[u8]) -> Result<T, Misfit> {
    let (schema, message) = split_described(message)?;
    decode_by(schema, message)
}

/// Decodes a message with the schema that accompanied it.
pub(super) fn decode_by<T: DeserializeOwned>(schema: &[u8], message: &[u8]) -> Result<T, Misfit> {
    InlineSchema::new(schema)?.received.decode_as(message, 0)
}

/// Decodes a message as a type that may stop reading before its end.
pub(crate) fn decode_start<T: DeserializeOwned>(
    schema: &[u8],
    message: &[u8],
) -> Result<T, Misfit> {
    let schema = InlineSchema::new(schema)?.received.schema.into_inner();
    let mut target = Target::new();
    let findings = read(&schema, message, Mode::NotingTexts(&Cell::new(false)), 0, target.seed());

    // If the type has made its value, an error can only be about the rest of the message.
    target.into_value().map_err(|no_value| findings.err().unwrap_or(no_value))
}

/// Splits a message that begins with its schema into the schema and the value.
pub(crate) fn split_described(message: &[u8]) -> Result<(&[u8], &[u8]), Misfit> {
    Ok(postcard::take_from_bytes(message)?)
}

/// A schema that arrived inline in a message. It can be reused for later messages that begin with the same schema.
pub(crate) struct InlineSchema {
    /// The encoded schema, by which later messages with the same schema are recognised.
    pub(crate) announced: Box<[u8]>,
    pub(crate) received: ReceivedType,
}

impl InlineSchema {
    /// Decodes a schema. Fails if it is malformed or too large.
    pub(crate) fn new(announced: &[u8]) -> Result<Self, Misfit> {
        let mut schema = Schema::default();
        schema.merge(announced).map_err(|why| Misfit::new(why.to_string()))?;
        Ok(Self { announced: announced.into(), received: ReceivedType::known(schema) })
    }

    /// Returns the approximate memory use, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.announced.len() + self.received.schema.lock().memory()
    }
}

/// The schema of a sender's type. With equal schemas, equal bytes are decoded to equal values.
#[derive(Debug)]
pub struct SenderSchema(Arc<Schema>);

impl SenderSchema {
    /// Returns the approximate memory use, in bytes.
    pub fn memory(&self) -> usize {
        self.0.memory()
    }
}

impl PartialEq for SenderSchema {
    fn eq(&self, other: &Self) -> bool {
        self.0.nodes() == other.0.nodes()
    }
}
