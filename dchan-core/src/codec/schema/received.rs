//! Decodes the messages of an announced type.
//!
//! *Plain postcard* is decoding without the sender's schema. It is fast, but may read one field as another if the two
//! types differ. The *path* of a message is a hash of the deserialize calls that the receiver's type makes for it. A
//! path is *verified* once a message has taken it both with plain postcard and with the schema, and the schema had to
//! convert nothing.
//!
//! The receiver tries three ways to decode a message, in this order:
//!
//! 1. Plain postcard, if an earlier message with the same [path](crate::codec::path) proved that to be correct.
//! 2. With the schema, matching fields by name. Variants are always matched by name. If that fails, and the sender has
//!    a string where the receiver has a type such as a uuid, the message is read again, and the type parses the string.
//! 3. With the schema, matching fields with unknown names by position. This replaces the second way if that way failed
//!    or may have dropped a renamed field, provided that all parts have kept their positions and kinds and the
//!    [`Matching`] allows it. The result lists the fields that were matched by position.
//!
//! A message may contain a `Sender`, and dropping the last one closes its channel. The value of one attempt is
//! therefore kept until the value that is returned has been decoded.

use std::{
    cell::Cell,
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed},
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
    Matching,
    de::decode,
    erased::{OwnedSeed, Target},
};

/// The maximum number of cached paths. Messages with other paths are decoded with the schema every time.
const MAX_CACHED_PATHS: usize = 4096;
/// Like [`MAX_CACHED_PATHS`], but for paths that match fields by position. Each of these also stores a description.
const MAX_CACHED_RENAMED_PATHS: usize = 64;
/// After this many consecutive messages for which plain postcard was unusable, it is no longer tried first.
const MAX_FAST_PATH_MISSES: u8 = 8;
/// This many upper bits of a path are its index in [`ReceivedType::recent_paths`].
const RECENT_PATH_BITS: u32 = 3;

/// A type that a sending node has announced, and the cached results of decoding it as the receiver's type. An instance
/// is never shared between receivers.
///
/// Each cached path is XORed with the `type_key` of [`decode_as`](Self::decode_as), so that what was verified for one
/// Rust type is not trusted for another.
#[derive(Default)]
pub(crate) struct ReceivedType {
    schema: Mutex<Arc<Schema>>,
    /// Plain postcard correctly decodes all messages that the schema describes, so callers may bypass `decode_as`.
    fits: AtomicBool,
    /// A lock-free cache of `plain_paths`. It is indexed by the upper bits of a path, and holds the latest path for
    /// each index, or 0 if there is none.
    recent_paths: [AtomicU64; 1 << RECENT_PATH_BITS],
    /// The paths for which plain postcard is known to be correct.
    plain_paths: Mutex<HashSet<u64>>,
    /// The paths on which plain postcard matches fields by position, with a description of those fields.
    renamed_paths: Mutex<HashMap<u64, String>>,
    /// The number of messages that only the schema could decode since a path was last verified.
    fast_path_misses: AtomicU8,
}

/// A decoded message.
#[derive(Debug)]
pub(crate) struct Decoded<T> {
    pub(crate) value: T,
    /// Describes the fields that were matched by position because their names differ, if there were any.
    pub(crate) renamed: Option<String>,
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

    /// Frees the schema. No message can be decoded afterwards.
    pub(crate) fn clear(&self) {
        *self.schema.lock() = Arc::default();
        self.forget_paths();
    }

    /// Clears the cached paths, which are valid only for the schema that they were checked against.
    fn forget_paths(&self) {
        self.fits.store(false, Relaxed);
        for path in &self.recent_paths {
            path.store(0, Relaxed);
        }
        self.plain_paths.lock().clear();
        self.renamed_paths.lock().clear();
        self.fast_path_misses.store(0, Relaxed);
    }

    /// Returns whether plain postcard correctly decodes all messages of the type.
    pub(crate) fn fits(&self) -> bool {
        self.fits.load(Relaxed)
    }

    /// Decodes a message as a receiver with the default settings does.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<Decoded<T>, Misfit> {
        self.decode_as(bytes, 0, Matching::NameOrPosition)
    }

    /// Decodes a message, using plain postcard if that is known to give the same result as the schema.
    ///
    /// `type_key` identifies `T` if the messages are decoded as several different types, as the answers to calls are,
    /// and is 0 otherwise. `matching` must be the same in all calls with one `type_key`.
    pub(crate) fn decode_as<T: DeserializeOwned>(
        &self,
        bytes: &[u8],
        type_key: u64,
        matching: Matching,
    ) -> Result<Decoded<T>, Misfit> {
        let tries_plain = self.fast_path_misses.load(Relaxed) < MAX_FAST_PATH_MISSES;
        let plain = if tries_plain { decode_plain(bytes) } else { None };

        match plain {
            Some((value, path)) if self.is_plain(path ^ type_key) => {
                Ok(Decoded { value, renamed: None })
            }
            // An unverified value is passed on rather than dropped, because it may hold the last `Sender` of a channel.
            unverified => self.read(bytes, unverified, type_key, matching),
        }
    }

    /// Returns whether this message would be decoded with plain postcard.
    #[cfg(test)]
    pub(super) fn is_trusted<T: DeserializeOwned>(&self, message: &[u8]) -> bool {
        decode_plain::<T>(message).is_some_and(|(_, path)| self.is_plain(path))
    }

    /// Returns whether plain postcard is known to be correct for this path.
    #[inline]
    fn is_plain(&self, path: u64) -> bool {
        self.recent_slot(path).load(Relaxed) == path || self.look_up_plain(path)
    }

    #[inline]
    fn recent_slot(&self, path: u64) -> &AtomicU64 {
        &self.recent_paths[(path >> (u64::BITS - RECENT_PATH_BITS)) as usize]
    }

    /// Looks for a path among all that are known to be plain. If it is there, also puts it into the lock-free cache.
    #[inline(never)]
    fn look_up_plain(&self, path: u64) -> bool {
        let is_known = self.plain_paths.lock().contains(&path);
        if is_known {
            self.recent_slot(path).store(path, Relaxed);
        }
        is_known
    }

    /// Decodes a message with its schema. `plain` is the value and path that plain postcard produced, if any.
    #[cold]
    fn read<T: DeserializeOwned>(
        &self,
        bytes: &[u8],
        plain: Option<(T, u64)>,
        type_key: u64,
        matching: Matching,
    ) -> Result<Decoded<T>, Misfit> {
        let mut values = Candidates { plain, by_name: Target::new(), by_position: Target::new() };
        let (way, renamed) = self.find_way(bytes, &mut values, type_key, matching)?;

        let value = match (way, values.plain) {
            (Way::Postcard, Some((value, _))) => value,
            (Way::ByPosition, _kept) => values.by_position.into_value()?,
            (_, _kept) => values.by_name.into_value()?,
        };
        Ok(Decoded { value, renamed })
    }

    /// Tries each way to decode a message until one is correct. Returns that way and a description of the fields that
    /// it matched by position.
    fn find_way(
        &self,
        bytes: &[u8],
        values: &mut dyn Attempts,
        type_key: u64,
        matching: Matching,
    ) -> Result<(Way, Option<String>), Misfit> {
        // An earlier message may have shown that plain postcard matches fields by position on this path.
        let plain_path = values.plain_path();
        if let Some(path) = plain_path {
            let renamed = self.renamed_paths.lock().get(&(path ^ type_key)).cloned();
            if renamed.is_some() {
                return Ok((Way::Postcard, renamed));
            }
        }

        let schema = self.schema.lock().clone();
        let by_name = read_by_name(&schema, bytes, values);

        // Nothing had to be converted or reordered. If plain postcard has also taken the same path, it is verified.
        if let Ok(Findings { is_plain: true, covers_schema, path, .. }) = by_name {
            if plain_path == Some(path) {
                // If this message has shown every part of the schema, all others take the same path, and `fits` can be
                // set. That flag has no `type_key`, so it stays clear if the messages are decoded as several types.
                self.fits.fetch_or(covers_schema && type_key == 0, Relaxed);
                self.add_plain(path ^ type_key);
            }
            return Ok((Way::ByName, None));
        }

        // A renamed field makes matching by name fail or, if the field has a default, lose its value.
        let may_be_renamed = match &by_name {
            Ok(findings) => findings.may_be_renamed,
            Err(_) => true,
        };
        if matching == Matching::NameOrPosition && may_be_renamed {
            let by_position = read_by_position(&schema, bytes, values);
            if let Some(Findings { path, renamed, .. }) = by_position {
                match &renamed {
                    Some(description) => self.add_renamed(path ^ type_key, description),
                    None => self.add_plain(path ^ type_key),
                }
                return Ok((Way::ByPosition, renamed));
            }
        }

        // Only matching by name is left. If it has succeeded, this is a miss: a message that needs the schema. If it
        // has failed, the message is undecodable, which does not count as a miss.
        by_name?;
        let misses = self.fast_path_misses.load(Relaxed).saturating_add(1);
        self.fast_path_misses.store(misses, Relaxed);
        Ok((Way::ByName, None))
    }

    /// Remembers that plain postcard matches the described fields by position on this path.
    fn add_renamed(&self, path: u64, description: &str) {
        let mut paths = self.renamed_paths.lock();
        if paths.len() < MAX_CACHED_RENAMED_PATHS {
            paths.insert(path, description.into());
        }
        self.fast_path_misses.store(0, Relaxed);
    }

    /// Remembers that plain postcard is correct for this path.
    fn add_plain(&self, path: u64) {
        let mut paths = self.plain_paths.lock();
        if paths.len() < MAX_CACHED_PATHS {
            paths.insert(path);
        }
        self.fast_path_misses.store(0, Relaxed);
    }
}

/// Decodes a message with its schema, and matches fields by name.
fn read_by_name(
    schema: &Schema,
    bytes: &[u8],
    values: &mut dyn Attempts,
) -> Result<Findings, Misfit> {
    let met_text = Cell::new(false);
    let findings = read(schema, bytes, Mode::ByName(&met_text), values.by_name());

    // `met_text` says that the sender has a string where the receiver has a type such as a uuid. That type gets to
    // parse the string only after a failure, because the binary form of a type may be a string, too.
    if findings.is_err() && met_text.get() {
        return read(schema, bytes, Mode::ParsingTexts, values.by_name());
    }
    findings
}

/// Decodes a message with its schema, and matches fields by position. Returns `None` unless plain postcard decodes the
/// message in the same way, which shows that all parts have kept their positions and kinds.
fn read_by_position(schema: &Schema, bytes: &[u8], values: &mut dyn Attempts) -> Option<Findings> {
    // After too many misses, plain postcard has not been tried yet.
    let plain_path = match values.plain_path() {
        Some(path) => path,
        None => values.decode_plain(bytes)?,
    };

    let findings = read(schema, bytes, Mode::ByPosition, values.by_position()).ok()?;
    if !findings.is_plain || findings.path != plain_path {
        return None;
    }
    Some(findings)
}

/// A way to decode a message. See the top of this module.
enum Way {
    Postcard,
    ByName,
    ByPosition,
}

/// The value that each [`Way`] produced from one message. All are kept until one is chosen, because any of them may
/// hold the last sender of a channel.
struct Candidates<T> {
    /// The result of plain postcard, with its path.
    plain: Option<(T, u64)>,
    by_name: Target<T>,
    by_position: Target<T>,
}

/// A type-erased view of [`Candidates`], so that the choice among them is not compiled for each message type.
trait Attempts {
    /// Returns the path of the plain postcard result, if there is one.
    fn plain_path(&self) -> Option<u64>;
    /// Decodes the message with plain postcard, and returns the path.
    fn decode_plain(&mut self, bytes: &[u8]) -> Option<u64>;
    /// Returns the seed for matching by name. Each call replaces the seed, and drops any value in it.
    fn by_name(&mut self) -> &mut dyn OwnedSeed;
    /// Returns the seed for matching by position, which can be used once.
    fn by_position(&mut self) -> &mut dyn OwnedSeed;
}

impl<T: DeserializeOwned> Attempts for Candidates<T> {
    fn plain_path(&self) -> Option<u64> {
        let (_, path) = self.plain.as_ref()?;
        Some(*path)
    }

    fn decode_plain(&mut self, bytes: &[u8]) -> Option<u64> {
        self.plain = decode_plain(bytes);
        self.plain_path()
    }

    fn by_name(&mut self) -> &mut dyn OwnedSeed {
        self.by_name = Target::new();
        self.by_name.seed()
    }

    fn by_position(&mut self) -> &mut dyn OwnedSeed {
        self.by_position.seed()
    }
}

/// Decodes a message with plain postcard. Returns the value and its path.
#[inline]
fn decode_plain<T: DeserializeOwned>(bytes: &[u8]) -> Option<(T, u64)> {
    decode(bytes).map(|(value, path)| (value, path.get()))
}

/// Decodes a message that begins with its schema, as a receiver with the default settings does.
pub(crate) fn decode_described<T: DeserializeOwned>(message: &[u8]) -> Result<Decoded<T>, Misfit> {
    let (schema, message) = split_described(message)?;
    decode_by(schema, message, Matching::NameOrPosition)
}

/// Decodes a message with the schema that accompanied it.
pub(crate) fn decode_by<T: DeserializeOwned>(
    schema: &[u8],
    message: &[u8],
    matching: Matching,
) -> Result<Decoded<T>, Misfit> {
    InlineSchema::new(schema)?.received.decode_as(message, 0, matching)
}

/// Decodes a message as a type that may stop reading before its end.
pub(crate) fn decode_start<T: DeserializeOwned>(
    schema: &[u8],
    message: &[u8],
) -> Result<T, Misfit> {
    let schema = InlineSchema::new(schema)?.received.schema.into_inner();
    let mut target = Target::new();
    let findings = read(&schema, message, Mode::ByName(&Cell::new(false)), target.seed());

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
        schema.merge(announced).map_err(|why| Misfit(why.to_string()))?;
        Ok(Self { announced: announced.into(), received: ReceivedType::known(schema) })
    }

    /// Returns the approximate memory use, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.announced.len() + self.received.schema.lock().memory()
    }
}
