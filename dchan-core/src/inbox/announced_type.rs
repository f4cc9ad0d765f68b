//! The receiver's half of schema evolution: decodes messages using the types that sending nodes announce
//! (rule `lane-schemas`).
//!
//! A *schema* describes the sender's type, so that a message can be converted to the receiver's. A type *fits* if
//! postcard alone decodes its messages correctly.
//!
//!
//! A `slot` is the empty variable, of the receiver's type, that a message is decoded into. A `message` is its encoding.

use std::{
    any::TypeId,
    fmt,
    hash::{Hash, Hasher},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tracing::warn;

use super::DecodeError;
use crate::{
    LogLimit, Namespace, NodeId,
    codec::schema::{DecodeSlot, InlineSchema, Misfit, ReceivedType, split_described},
    log::ErrorChain,
    wire::TypeSchema,
};

/// The maximum size, in bytes, of all schemas in this process. Beyond it, messages of newly announced types are
/// refused.
const MAX_TOTAL_SCHEMA_BYTES: usize = 64 << 20;
static SCHEMA_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The maximum length, in characters, of the explanation of why a message cannot be read.
pub(super) const MAX_REASON_CHARS: usize = 400;

/// Stands for the receiver's type where all messages are decoded as the same one: see [`ReceivedType::decode_as`].
const ONLY_TYPE: u64 = 0;

/// Why a message of an unknown type is refused.
const NO_SCHEMA: &str = "its sender has not described its type";

/// Limits the lines about answers that do not fit, as no receiver counts and logs them.
static LOG: LogLimit = LogLimit::new(10, Duration::from_secs(60));

/// The types that were announced in one lane.
#[derive(Default)]
pub(super) struct AnnouncedTypes {
    /// The types by their numbers in the lane. The type with the number 1 comes first.
    known: Vec<Arc<AnnouncedType>>,
    /// The type of the next message.
    current: Option<Arc<AnnouncedType>>,
}

/// A message type that a sending node has announced.
pub(crate) struct AnnouncedType {
    from: NodeId,
    described: DescribedBy,
}

/// How the type was announced.
#[expect(clippy::large_enum_variant, reason = "each is in an `Arc`, and most have a schema")]
enum DescribedBy {
    Schema(SchemaType),
    /// Each message begins with its own schema.
    Message(LastType),
    /// The sender has rerouted the messages, and does not know their type.
    Nothing,
}

/// A type that is known by its schema.
#[derive(Default)]
struct SchemaType {
    received: ReceivedType,
    memory: SchemaMemory,
    /// The schema was dropped, as all schemas together were too large.
    is_dropped: AtomicBool,
}

/// Caches the schema of the last message that began with one, because most jobs of a queue have the same schema.
#[derive(Default)]
struct LastType(Mutex<Option<Arc<CachedSchema>>>);

/// A schema that a message began with.
struct CachedSchema {
    schema: InlineSchema,
    _memory: SchemaMemory,
}

/// How much memory a schema takes, as a part of [`SCHEMA_BYTES`] until it is dropped.
#[derive(Default)]
struct SchemaMemory(AtomicUsize);

impl AnnouncedTypes {
    /// Handles the announcement that the node `from` does not know the type of the next messages. They are refused,
    /// because postcard alone could read one field as another.
    pub(super) fn on_unknown(&mut self, from: NodeId) {
        self.current = Some(Arc::new(AnnouncedType::unknown(from)));
    }

    /// Handles an announcement of the node `from`, which holds until the next one of the lane. A lane numbers its
    /// types 1, 2, 3 and so on.
    pub(super) fn on_schema(&mut self, from: NodeId, announced: &TypeSchema) {
        let Some(index) = usize::from(announced.number).checked_sub(1) else {
            // The number 0 means that each message begins with its schema.
            self.current = Some(Arc::new(AnnouncedType::in_messages(from)));
            return;
        };

        let current = match self.known.get(index) {
            Some(known) => known.clone(),
            None => Arc::new(AnnouncedType {
                from,
                described: DescribedBy::Schema(SchemaType::default()),
            }),
        };
        if index == self.known.len() && announced.number <= TypeSchema::MAX_TYPES {
            self.known.push(current.clone());
        }

        // A type whose number is out of turn is not kept. Its schema stays empty, so that no message can be read by it.
        let is_kept = self.known.get(index).is_some_and(|known| Arc::ptr_eq(known, &current));
        if is_kept {
            current.extend(&announced.update);
        }
        self.current = Some(current);
    }

    /// The type that was announced for the next message. `None` if there is none, or if it is known to fit.
    pub(super) fn unverified(&self) -> Option<Arc<AnnouncedType>> {
        self.current.as_ref().filter(|announced_type| !announced_type.fits()).cloned()
    }
}

impl AnnouncedType {
    /// Creates the type of messages that each begin with their own schema.
    pub(crate) fn in_messages(from: NodeId) -> Self {
        Self { from, described: DescribedBy::Message(LastType::default()) }
    }

    /// Creates a type that belongs to no lane. Its schema is empty until it is [extended](Self::extend).
    pub(crate) fn without_lane(from: NodeId) -> Self {
        Self { from, described: DescribedBy::Schema(SchemaType::default()) }
    }

    /// Adds further entries to the schema.
    pub(crate) fn extend(&self, update: &[u8]) {
        if let DescribedBy::Schema(schema) = &self.described {
            schema.extend(update, MAX_TOTAL_SCHEMA_BYTES);
        }
    }

    /// Creates the type of messages that their sender cannot describe.
    pub(crate) fn unknown(from: NodeId) -> Self {
        Self { from, described: DescribedBy::Nothing }
    }

    /// The node that has announced the type.
    pub(crate) fn sending_node(&self) -> NodeId {
        self.from
    }

    /// Whether messages of the type need no more checks, because it fits that of the receiver. `false` also before the
    /// first message was decoded.
    pub(crate) fn fits(&self) -> bool {
        match &self.described {
            DescribedBy::Schema(schema) => schema.received.fits(),
            DescribedBy::Message(_) | DescribedBy::Nothing => false,
        }
    }

    /// Whether each message brings its schema.
    pub(crate) fn is_in_messages(&self) -> bool {
        matches!(self.described, DescribedBy::Message(_))
    }

    /// Decodes a message into `slot`. Only one receiver uses this announced type.
    pub(crate) fn decode(
        &self,
        slot: &mut dyn DecodeSlot,
        message: &[u8],
    ) -> Result<(), DecodeError> {
        self.read(slot, message, ONLY_TYPE)
    }

    /// As [`decode`](Self::decode), for an answer. Each client may have a type of its own.
    pub(crate) fn decode_answer<T: DeserializeOwned + 'static>(
        &self,
        message: &[u8],
    ) -> Result<T, DecodeError> {
        let mut answer = None;
        self.read(&mut answer, message, type_number::<T>())?;
        answer.ok_or(DecodeError::Value)
    }

    /// Decodes a message into `slot`. `type_key` identifies the type of `slot`: see [`ReceivedType::decode_as`].
    fn read(
        &self,
        slot: &mut dyn DecodeSlot,
        message: &[u8],
        type_key: u64,
    ) -> Result<(), DecodeError> {
        match &self.described {
            DescribedBy::Schema(schema) => schema.decode(slot, message, type_key),
            DescribedBy::Message(last) => Ok(last.decode(slot, message, type_key)?),
            DescribedBy::Nothing => Err(DecodeError::Type(NO_SCHEMA.into())),
        }
    }
}

/// Returns a number that identifies the type `T` within this process.
fn type_number<T: 'static>() -> u64 {
    let mut hasher = TypeIdHasher(0);
    TypeId::of::<T>().hash(&mut hasher);
    hasher.finish()
}

/// Keeps the bits of a [`TypeId`], which are a hash already. Each answer and each item needs them.
struct TypeIdHasher(u64);

impl Hasher for TypeIdHasher {
    #[inline]
    fn write_u64(&mut self, bits: u64) {
        self.0 = self.0.rotate_left(29) ^ bits;
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

impl SchemaType {
    /// Adds `update` to the schema. Drops the schema if all schemas of this process then have more than `max` bytes.
    fn extend(&self, update: &[u8], max: usize) {
        if update.is_empty() || self.is_dropped.load(Ordering::Relaxed) {
            return;
        }

        // An unsound schema is empty from then on, so that no message can be read by it.
        let added_bytes = self.received.announce(update).unwrap_or_default();
        if added_bytes == 0 {
            return;
        }

        let is_within_limit = self.memory.add(added_bytes, max);
        if !is_within_limit {
            self.is_dropped.store(true, Ordering::Relaxed);
            self.received.clear();
            self.memory.release();
        }
    }

    /// Decodes a message by this schema, as [`ReceivedType::decode_as`].
    fn decode(
        &self,
        slot: &mut dyn DecodeSlot,
        message: &[u8],
        type_key: u64,
    ) -> Result<(), DecodeError> {
        if self.is_dropped.load(Ordering::Relaxed) {
            let why = format!(
                "the schemas in this process take more than {} MiB",
                MAX_TOTAL_SCHEMA_BYTES >> 20
            );
            return Err(DecodeError::Type(why));
        }

        Ok(slot.decode_as(&self.received, message, type_key)?)
    }
}

impl LastType {
    /// Decodes a message that begins with its schema, as [`ReceivedType::decode_as`].
    fn decode(
        &self,
        slot: &mut dyn DecodeSlot,
        message: &[u8],
        type_key: u64,
    ) -> Result<(), Misfit> {
        let (announced, message) = split_described(message)?;

        let last = self.0.lock().clone();
        let cached = match last.filter(|last| *last.schema.announced == *announced) {
            Some(last) => last,
            None => self.replace(InlineSchema::new(announced)?),
        };

        slot.decode_as(&cached.schema.received, message, type_key)
    }

    /// Caches a schema instead of the previous one, and returns it. If the schemas of this process would exceed their
    /// limit, the cache is left empty, and the schema serves only one message.
    fn replace(&self, schema: InlineSchema) -> Arc<CachedSchema> {
        let memory = SchemaMemory::default();
        let is_within_limit = memory.add(schema.memory(), MAX_TOTAL_SCHEMA_BYTES);
        let cached = Arc::new(CachedSchema { schema, _memory: memory });

        *self.0.lock() = if is_within_limit { Some(cached.clone()) } else { None };
        cached
    }
}

impl From<Misfit> for DecodeError {
    fn from(misfit: Misfit) -> Self {
        Self::Type(misfit.to_string().chars().take(MAX_REASON_CHARS).collect())
    }
}

impl fmt::Debug for AnnouncedType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnnouncedType")
            .field("from", &self.from)
            .finish_non_exhaustive()
    }
}

/// Logs that an answer to a call has another type than the client expects.
pub(crate) fn log_difference(namespace: &Namespace, peer: NodeId, why: &DecodeError) {
    if let Some(held) = LOG.pass("type") {
        let suppressed = held.lines();
        warn!(%peer, %namespace, why = %ErrorChain(why), suppressed, "messages dropped: sender and receiver have different types");
    }
}

impl SchemaMemory {
    /// Counts more bytes for this schema, even beyond the limit. Returns whether all schemas together have at most
    /// `max`.
    fn add(&self, bytes: usize, max: usize) -> bool {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        let before = SCHEMA_BYTES.fetch_add(bytes, Ordering::Relaxed);
        before + bytes <= max
    }

    /// Subtracts all bytes of this schema from the total.
    fn release(&self) {
        let bytes = self.0.swap(0, Ordering::Relaxed);
        SCHEMA_BYTES.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for SchemaMemory {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests;
