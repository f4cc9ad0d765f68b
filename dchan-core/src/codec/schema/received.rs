//! Decodes the messages of an announced type.
//!
//! The receiver tries three ways to decode a message, in this order:
//!
//! 1. Plain postcard, if an earlier message with the same [path](crate::codec::path) proved that to be correct.
//! 2. With the schema, matching fields by name. Variants are always matched by name. If that fails where a type such as
//!    a uuid meets a string, it is repeated, and that type parses the string.
//! 3. With the schema, matching fields with unknown names by position. This replaces the second way if that way failed
//!    or may have dropped a renamed field, provided that all parts have kept their positions and kinds and the
//!    [`Matching`] allows it. The result lists the fields that were matched by position.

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
    known::Unsound,
    read::{Mode, Read, read},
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

/// A type that a sending node has announced, and the cached results of decoding it as the receiver's type. An instance
/// is never shared between receivers.
#[derive(Default)]
pub(crate) struct ReceivedType {
    schema: Mutex<Arc<Schema>>,
    /// Plain postcard correctly decodes all messages that the schema describes.
    fits: AtomicBool,
    /// A lock-free cache of `plain`. It is indexed by the upper bits of a path, and holds the latest path for each
    /// index.
    recent: [AtomicU64; 8],
    /// The paths for which plain postcard is known to be correct.
    plain: Mutex<HashSet<u64>>,
    /// The paths on which plain postcard matches fields by position, with a description of those fields.
    renamed: Mutex<HashMap<u64, String>>,
    in_vain: AtomicU8,
}

/// A decoded message.
#[derive(Debug)]
pub(crate) struct Readable<T> {
    pub(crate) value: T,
    /// Describes the fields that were matched by position because their names differ, if there were any.
    pub(crate) renamed: Option<String>,
}

impl ReceivedType {
    /// Creates a type whose complete schema is already known.
    pub(crate) fn known(schema: Schema) -> Self {
        // Plain postcard cannot decode the names encoding, so do not try it.
        let is_named = schema.nodes().first() == Some(&Node::Named);
        let in_vain = AtomicU8::new(if is_named { MAX_FAST_PATH_MISSES } else { 0 });
        Self { schema: Mutex::new(Arc::new(schema)), in_vain, ..Self::default() }
    }

    /// Merges an announcement from the sending node. Returns the growth of the schema's memory use, in bytes.
    pub(crate) fn announce(&self, news: &[u8]) -> Result<usize, Unsound> {
        let mut schema = self.schema.lock();
        let before = schema.memory();
        // Copied only if a message is being decoded.
        let merged = Arc::make_mut(&mut schema).merge(news);
        if merged.is_err() {
            *schema = Arc::default();
        }
        self.forget_paths();
        merged.map(|()| schema.memory().saturating_sub(before))
    }

    /// Frees the schema. No message can be decoded afterwards.
    pub(crate) fn clear(&self) {
        *self.schema.lock() = Arc::default();
        self.forget_paths();
    }

    /// Clears the cached paths, which are valid only for the schema that they were checked against.
    fn forget_paths(&self) {
        self.fits.store(false, Relaxed);
        self.recent.iter().for_each(|path| path.store(0, Relaxed));
        self.plain.lock().clear();
        self.renamed.lock().clear();
        self.in_vain.store(0, Relaxed);
    }

    /// Returns whether plain postcard correctly decodes all messages of the type.
    pub(crate) fn fits(&self) -> bool {
        self.fits.load(Relaxed)
    }

    /// Decodes a message as a receiver with the default settings does.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<Readable<T>, Misfit> {
        self.decode_as(bytes, 0, Matching::NameOrPosition)
    }

    /// Decodes a message, using plain postcard if that is known to give the same result as the schema.
    ///
    /// `receiver` identifies `T` if the messages are decoded as several different types, and is 0 otherwise. `matching`
    /// must be the same for every `T`.
    pub(crate) fn decode_as<T: DeserializeOwned>(
        &self,
        bytes: &[u8],
        receiver: u64,
        matching: Matching,
    ) -> Result<Readable<T>, Misfit> {
        let is_tried = self.in_vain.load(Relaxed) < MAX_FAST_PATH_MISSES;
        match if is_tried { decode_plain(bytes) } else { None } {
            Some((value, path)) if self.is_plain(path ^ receiver) => {
                Ok(Readable { value, renamed: None })
            }
            // Keep this value until its replacement exists, because it may hold the last sender of a channel.
            plain => self.read(bytes, plain, receiver, matching),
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
        self.recent(path).load(Relaxed) == path || self.was_plain(path)
    }

    #[inline]
    fn recent(&self, path: u64) -> &AtomicU64 {
        &self.recent[(path >> 61) as usize]
    }

    #[inline(never)]
    fn was_plain(&self, path: u64) -> bool {
        let was_plain = self.plain.lock().contains(&path);
        if was_plain {
            self.recent(path).store(path, Relaxed);
        }
        was_plain
    }

    /// Decodes a message with its schema. `plain` is the value and path that plain postcard produced, if any.
    #[cold]
    fn read<T: DeserializeOwned>(
        &self,
        bytes: &[u8],
        plain: Option<(T, u64)>,
        receiver: u64,
        matching: Matching,
    ) -> Result<Readable<T>, Misfit> {
        let mut values = Candidates { plain, by_name: Target::new(), by_position: Target::new() };
        let (way, renamed) = self.find_way(bytes, &mut values, receiver, matching)?;
        let value = match (way, values.plain) {
            (Way::Postcard, Some((value, _))) => value,
            (Way::ByPosition, _kept) => values.by_position.into_value()?,
            (_, _kept) => values.by_name.into_value()?,
        };
        Ok(Readable { value, renamed })
    }

    /// Tries each way to decode a message until one is correct. Returns that way and a description of the fields that
    /// it matched by position.
    fn find_way(
        &self,
        bytes: &[u8],
        values: &mut dyn Attempts,
        receiver: u64,
        matching: Matching,
    ) -> Result<(Way, Option<String>), Misfit> {
        let plain = values.plain_path();
        let known = plain.and_then(|path| self.renamed.lock().get(&(path ^ receiver)).cloned());
        if known.is_some() {
            return Ok((Way::Postcard, known));
        }
        let schema = self.schema.lock().clone();
        let met_text = Cell::new(false);
        let mut by_name = read(&schema, bytes, Mode::ByName(&met_text), values.by_name());
        // Only after a failure, because the binary form of a type may be a text, too.
        if by_name.is_err() && met_text.get() {
            by_name = read(&schema, bytes, Mode::ParsingTexts, values.by_name());
        }
        if let Ok(Read { is_plain: true, is_whole, path, .. }) = by_name {
            if plain == Some(path) {
                self.fits.fetch_or(is_whole && receiver == 0, Relaxed);
                self.add_plain(path ^ receiver);
            }
            return Ok((Way::ByName, None));
        }
        if matching == Matching::NameOrPosition
            && by_name.as_ref().map_or(true, |read| read.may_be_renamed)
            && let Some(plain) = plain.or_else(|| values.decode_plain(bytes))
            && let Ok(Read { is_plain: true, path, renamed, .. }) =
                read(&schema, bytes, Mode::ByPosition, values.by_position())
            && path == plain
        {
            match &renamed {
                Some(renamed) => self.add_renamed(path ^ receiver, renamed),
                None => self.add_plain(path ^ receiver),
            }
            return Ok((Way::ByPosition, renamed));
        }
        by_name?;
        let in_vain = self.in_vain.load(Relaxed).saturating_add(1);
        self.in_vain.store(in_vain, Relaxed);
        Ok((Way::ByName, None))
    }

    fn add_renamed(&self, path: u64, fields: &str) {
        let mut renamed = self.renamed.lock();
        if renamed.len() < MAX_CACHED_RENAMED_PATHS {
            renamed.insert(path, fields.into());
        }
        self.in_vain.store(0, Relaxed);
    }

    fn add_plain(&self, path: u64) {
        let mut plain = self.plain.lock();
        if plain.len() < MAX_CACHED_PATHS {
            plain.insert(path);
        }
        self.in_vain.store(0, Relaxed);
    }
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

/// A type-erased view of [`Candidates`].
trait Attempts {
    /// Returns the path of the plain postcard result, if there is one.
    fn plain_path(&self) -> Option<u64>;
    /// Decodes the message with plain postcard, and returns the path.
    fn decode_plain(&mut self, bytes: &[u8]) -> Option<u64>;
    /// Returns a new seed each time.
    fn by_name(&mut self) -> &mut dyn OwnedSeed;
    fn by_position(&mut self) -> &mut dyn OwnedSeed;
}

impl<T: DeserializeOwned> Attempts for Candidates<T> {
    fn plain_path(&self) -> Option<u64> {
        Some(self.plain.as_ref()?.1)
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
pub(crate) fn decode_described<T: DeserializeOwned>(message: &[u8]) -> Result<Readable<T>, Misfit> {
    let (schema, message) = split_described(message)?;
    decode_by(schema, message, Matching::NameOrPosition)
}

/// Decodes a message with the schema that accompanied it.
pub(crate) fn decode_by<T: DeserializeOwned>(
    schema: &[u8],
    message: &[u8],
    matching: Matching,
) -> Result<Readable<T>, Misfit> {
    InlineSchema::new(schema)?.received.decode_as(message, 0, matching)
}

/// Decodes a message as a type that may stop reading before its end.
pub(crate) fn decode_start<T: DeserializeOwned>(
    schema: &[u8],
    message: &[u8],
) -> Result<T, Misfit> {
    let schema = InlineSchema::new(schema)?.received.schema.into_inner();
    let mut target = Target::new();
    let read = read(&schema, message, Mode::ByName(&Cell::new(false)), target.seed());

    // If the type has made its value, an error can only be about the rest of the message.
    target.into_value().map_err(|no_value| read.err().unwrap_or(no_value))
}

/// Splits a message that begins with its schema into the schema and the value.
pub(crate) fn split_described(message: &[u8]) -> Result<(&[u8], &[u8]), Misfit> {
    Ok(postcard::take_from_bytes(message)?)
}

/// A schema that arrived inline in a message. It can be reused for later messages that begin with the same schema.
pub(crate) struct InlineSchema {
    pub(crate) announced: Box<[u8]>,
    pub(crate) received: ReceivedType,
}

impl InlineSchema {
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
