//! Decodes the messages of an announced type.
//!
//! There are three ways to decode a message, which are tried in this order:
//!
//! 1. postcard alone, if an earlier message with the same [path](crate::codec::path) has shown that to be right.
//! 2. By the schema, with fields matched by their names. Variants are always matched by their names.
//! 3. By the schema, with fields whose names the receiver lacks matched by their position. This takes the place of the
//!    second way if that fails or may have lost a renamed field, all parts have kept their places and kinds, and the
//!    [`Matching`] allows it. The result says which fields were matched in this way.

use std::{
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
    read::{Read, read_by_name, read_by_position},
};
use crate::codec::{
    Matching,
    de::decode,
    erased::{OwnedSeed, Target},
};

/// The most paths through the receiver's type that are kept. Others are decoded by their schema each time.
const MOST_PATHS: usize = 4096;
/// As [`MOST_PATHS`], for paths on which fields are matched by position. Each has a text.
const MOST_RENAMED_PATHS: usize = 64;
/// After so many messages in a row for which that was in vain, postcard alone is not tried any more.
const MOST_IN_VAIN: u8 = 8;

/// A type that a sending node has announced, and how the receiver's type has got on with it. There is only one of
/// these for each receiver.
#[derive(Default)]
pub(crate) struct ReceivedType {
    schema: Mutex<Arc<Schema>>,
    /// postcard alone decodes all messages that the schema describes.
    fits: AtomicBool,
    /// The paths that postcard alone has found to be right, by their upper bits, the last one of each.
    recent: [AtomicU64; 8],
    /// All paths of this kind.
    plain: Mutex<HashSet<u64>>,
    /// The paths on which postcard alone matches fields by position, and which fields these are.
    renamed: Mutex<HashMap<u64, String>>,
    in_vain: AtomicU8,
}

/// A decoded message.
#[derive(Debug)]
pub(crate) struct Readable<T> {
    pub(crate) value: T,
    /// Fields that have other names here and there were read by their position. Says which.
    pub(crate) renamed: Option<String>,
}

impl ReceivedType {
    /// A type that is known as a whole.
    pub(crate) fn known(schema: Schema) -> Self {
        // What is written with names would be decoded with postcard alone in vain.
        let is_named = schema.nodes().first() == Some(&Node::Named);
        let in_vain = AtomicU8::new(if is_named { MOST_IN_VAIN } else { 0 });
        Self { schema: Mutex::new(Arc::new(schema)), in_vain, ..Self::default() }
    }

    /// Adds what the sending node has announced. Returns by how many bytes of memory the schema has grown.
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

    /// Frees the schema. No message can be read from then on.
    pub(crate) fn clear(&self) {
        *self.schema.lock() = Arc::default();
        self.forget_paths();
    }

    /// What decodes the same depends on what the sender has announced.
    fn forget_paths(&self) {
        self.fits.store(false, Relaxed);
        self.recent.iter().for_each(|path| path.store(0, Relaxed));
        self.plain.lock().clear();
        self.renamed.lock().clear();
        self.in_vain.store(0, Relaxed);
    }

    /// Whether postcard alone decodes all messages of the type.
    pub(crate) fn fits(&self) -> bool {
        self.fits.load(Relaxed)
    }

    /// Decodes a message as a receiver with the default settings does.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<Readable<T>, Misfit> {
        self.decode_as(bytes, 0, Matching::NameOrPosition)
    }

    /// Decodes a message: with postcard alone if that is known to give the same as its schema. `receiver`: a number for
    /// `T` if the type is received as several ones, and otherwise 0. `matching` must be the same for each `T`.
    pub(crate) fn decode_as<T: DeserializeOwned>(
        &self,
        bytes: &[u8],
        receiver: u64,
        matching: Matching,
    ) -> Result<Readable<T>, Misfit> {
        let is_tried = self.in_vain.load(Relaxed) < MOST_IN_VAIN;
        match if is_tried { decode_plain(bytes) } else { None } {
            Some((value, path)) if self.is_plain(path ^ receiver) => {
                Ok(Readable { value, renamed: None })
            }
            // The value is kept until the other one exists: it may have the last sender of a channel.
            plain => self.read(bytes, plain, receiver, matching),
        }
    }

    /// Whether postcard alone decodes this message.
    #[cfg(test)]
    pub(super) fn is_trusted<T: DeserializeOwned>(&self, message: &[u8]) -> bool {
        decode_plain::<T>(message).is_some_and(|(_, path)| self.is_plain(path))
    }

    /// Whether postcard alone was right for this path.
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

    /// Decodes a message by its schema. `plain`: what postcard alone has made of it, and on which path.
    #[cold]
    fn read<T: DeserializeOwned>(
        &self,
        bytes: &[u8],
        plain: Option<(T, u64)>,
        receiver: u64,
        matching: Matching,
    ) -> Result<Readable<T>, Misfit> {
        let mut values = Values { plain, by_name: Target::new(), by_position: Target::new() };
        let (way, renamed) = self.find_way(bytes, &mut values, receiver, matching)?;
        let value = match (way, values.plain) {
            (Way::Postcard, Some((value, _))) => value,
            (Way::ByPosition, _kept) => values.by_position.into_value()?,
            (_, _kept) => values.by_name.into_value()?,
        };
        Ok(Readable { value, renamed })
    }

    /// Tries the ways to decode a message until one is right. Returns it, and the fields that it has matched by position.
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
        let by_name = read_by_name(&schema, bytes, values.by_name());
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
                read_by_position(&schema, bytes, values.by_position())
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
        if renamed.len() < MOST_RENAMED_PATHS {
            renamed.insert(path, fields.into());
        }
        self.in_vain.store(0, Relaxed);
    }

    fn add_plain(&self, path: u64) {
        let mut plain = self.plain.lock();
        if plain.len() < MOST_PATHS {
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

/// The values that each [`Way`] has made of one message. All are kept until one is chosen, as each may have the last
/// sender of a channel.
struct Values<T> {
    /// With its path.
    plain: Option<(T, u64)>,
    by_name: Target<T>,
    by_position: Target<T>,
}

/// [`Values`] without their type.
trait Attempts {
    /// The path on which postcard alone has decoded the message, if it has.
    fn plain_path(&self) -> Option<u64>;
    /// Decodes the message with postcard alone, and returns the path.
    fn decode_plain(&mut self, bytes: &[u8]) -> Option<u64>;
    fn by_name(&mut self) -> &mut dyn OwnedSeed;
    fn by_position(&mut self) -> &mut dyn OwnedSeed;
}

impl<T: DeserializeOwned> Attempts for Values<T> {
    fn plain_path(&self) -> Option<u64> {
        Some(self.plain.as_ref()?.1)
    }

    fn decode_plain(&mut self, bytes: &[u8]) -> Option<u64> {
        self.plain = decode_plain(bytes);
        self.plain_path()
    }

    fn by_name(&mut self) -> &mut dyn OwnedSeed {
        self.by_name.seed()
    }

    fn by_position(&mut self) -> &mut dyn OwnedSeed {
        self.by_position.seed()
    }
}

/// Decodes a message with postcard alone. Also returns the path through the type.
#[inline]
fn decode_plain<T: DeserializeOwned>(bytes: &[u8]) -> Option<(T, u64)> {
    decode(bytes).map(|(value, path)| (value, path.get()))
}

/// Decodes a message that begins with its schema, as a receiver with the default settings does.
pub(crate) fn decode_described<T: DeserializeOwned>(message: &[u8]) -> Result<Readable<T>, Misfit> {
    let (schema, message) = split_described(message)?;
    decode_by(schema, message, Matching::NameOrPosition)
}

/// Decodes a message by the schema that came with it.
pub(crate) fn decode_by<T: DeserializeOwned>(
    schema: &[u8],
    message: &[u8],
    matching: Matching,
) -> Result<Readable<T>, Misfit> {
    DescribedType::new(schema)?.received.decode_as(message, 0, matching)
}

/// Splits a message that begins with its schema into that and the value.
pub(crate) fn split_described(message: &[u8]) -> Result<(&[u8], &[u8]), Misfit> {
    Ok(postcard::take_from_bytes(message)?)
}

/// A type whose schema was in a message, for others that begin with the same.
pub(crate) struct DescribedType {
    pub(crate) announced: Box<[u8]>,
    pub(crate) received: ReceivedType,
}

impl DescribedType {
    pub(crate) fn new(announced: &[u8]) -> Result<Self, Misfit> {
        let mut schema = Schema::default();
        schema.merge(announced).map_err(|why| Misfit(why.to_string()))?;
        Ok(Self { announced: announced.into(), received: ReceivedType::known(schema) })
    }

    /// About how many bytes of memory it takes.
    pub(crate) fn memory(&self) -> usize {
        self.announced.len() + self.received.schema.lock().memory()
    }
}
