//! The receiver's half of schema evolution: decodes messages using the types that sending nodes announce, or checks
//! those types against the receiver's own (protocol rule 10).
//!
//! A *schema* describes the sender's type, so that a message can be converted to the receiver's. An older node sends a
//! *trace* instead: the serde calls of one message, which only show whether the types differ. A type *fits* if postcard
//! alone decodes its messages correctly. Its fields are *renamed* if they match only by their position.
//!
//! A `slot` is the empty variable, of the receiver's type, that a message is decoded into. A `message` is its encoding.

use std::{
    any::TypeId,
    fmt,
    hash::{DefaultHasher, Hash, Hasher},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, OnceLock,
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
    codec::{
        FieldMatching, Matching,
        schema::{DecodeSlot, InlineSchema, Misfit, ReceivedType, split_described},
        trace::TypeMatch,
    },
    log::ErrorChain,
    wire::{MessageType, TypeSchema},
};

/// The maximum size, in bytes, of all traces in this process that wait for their messages to be taken. A peer can open
/// many lanes, so a limit is needed. Beyond it, messages of further types are refused.
const MAX_PENDING_TRACE_BYTES: usize = 4 << 20;
static PENDING_TRACE_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The maximum size, in bytes, of all descriptions of type differences in this process. There may be many lanes, and a
/// peer may have chosen the names. Beyond it, a description is dropped once the types are compared.
const MAX_DIFFERENCE_BYTES: usize = 1 << 20;
static DIFFERENCE_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The maximum size, in bytes, of all schemas in this process. Beyond it, messages of newly announced types are
/// refused.
const MAX_TOTAL_SCHEMA_BYTES: usize = 64 << 20;
static SCHEMA_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The maximum length, in characters, of the explanation of why a message cannot be read.
pub(super) const MAX_REASON_CHARS: usize = 400;

/// Stands for the receiver's type where all messages are decoded as the same one: see [`ReceivedType::decode_as`].
const ONLY_TYPE: u64 = 0;

/// Why a message is read without its schema, or refused.
const NO_SCHEMA: &str = "its sender has not described its type, as nodes of version 0.3 describe only 8 types to a receiver";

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

/// A message type that a sending node has announced, by a schema or by a trace.
pub(crate) struct AnnouncedType {
    namespace: Namespace,
    from: NodeId,
    described: DescribedBy,
}

/// How the type was announced.
enum DescribedBy {
    Trace(TracedType),
    Schema(SchemaType),
    /// Each message begins with its own schema.
    Message(LastType),
    /// The type was not described, although its sender has described other types by their schemas.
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

/// A type that is known by the trace of one message.
struct TracedType {
    /// The number of that message in its lane.
    number: u64,
    /// Removed once the types are compared. `None` from the start if too many traces were pending.
    trace: Mutex<Option<Counted>>,
    /// Whether the type fits that of the receiver, once the two are compared.
    compared: OnceLock<Compared>,
}

/// How much memory a schema takes, as a part of [`SCHEMA_BYTES`] until it is dropped.
#[derive(Default)]
struct SchemaMemory(AtomicUsize);

/// The result of comparing a trace with the receiver's type. A description is `None` if it would have exceeded
/// [`MAX_DIFFERENCE_BYTES`].
enum Compared {
    Fits,
    /// The types differ only in the names that the description lists.
    Renamed(Option<Counted>),
    /// The types differ in the described way.
    Differs(Option<Counted>),
}

/// Bytes that count towards a process-wide total until they are dropped.
struct Counted {
    bytes: Box<[u8]>,
    total: &'static AtomicUsize,
}

impl AnnouncedTypes {
    /// Handles an announcement, which holds until the next one of the lane. `create` makes the type from its trace, if
    /// the announcement has one. Otherwise its number refers to a type that was announced before, or to none. A lane
    /// numbers its types 1, 2, 3 and so on, and a new type with a number that leaves a gap is ignored.
    pub(super) fn on_announced(
        &mut self,
        message_type: &MessageType,
        create: impl FnOnce(&[u8]) -> AnnouncedType,
    ) {
        // The number 0 stands for no type. It wraps around to an index that `known` never reaches.
        let index = usize::from(message_type.number.wrapping_sub(1));

        let is_in_turn = index <= self.known.len() && message_type.number <= MessageType::MAX_TYPES;
        if !message_type.trace.is_empty() && is_in_turn {
            self.known.truncate(index);
            self.known.push(Arc::new(create(&message_type.trace)));
        }

        self.current = match self.known.get(index) {
            Some(known) => Some(known.clone()),
            None => self.undescribed(),
        };
    }

    /// Creates the type of messages that were not described, if the lane uses schemas. Decoding them is then logged or
    /// refused, with the reason [`NO_SCHEMA`].
    fn undescribed(&self) -> Option<Arc<AnnouncedType>> {
        let first = self.known.first().filter(|known| known.has_schema())?;
        let undescribed =
            AnnouncedType::described_by(&first.namespace, first.from, DescribedBy::Nothing);
        Some(Arc::new(undescribed))
    }

    /// As [`on_announced`](Self::on_announced), for a type with a schema. `create` makes a new type, and gets the
    /// argument `has_schema` of [`AnnouncedType::with_schema`].
    pub(super) fn on_schema(
        &mut self,
        announced: &TypeSchema,
        create: impl FnOnce(bool) -> AnnouncedType,
    ) {
        let Some(index) = usize::from(announced.number).checked_sub(1) else {
            // The number 0 means that each message begins with its schema.
            self.current = Some(Arc::new(create(false)));
            return;
        };

        let current = match self.known.get(index) {
            Some(known) if known.has_schema() => known.clone(),
            _ => Arc::new(create(true)),
        };
        if index == self.known.len() && announced.number <= MessageType::MAX_TYPES {
            self.known.push(current.clone());
        }

        // A type whose number is out of turn is not kept. Its schema stays empty, so that no message can be read by it.
        let is_kept = self.known.get(index).is_some_and(|known| Arc::ptr_eq(known, &current));
        if is_kept && let DescribedBy::Schema(schema) = &current.described {
            schema.extend(&announced.update, MAX_TOTAL_SCHEMA_BYTES);
        }
        self.current = Some(current);
    }

    /// The type that was announced for the next message. `None` if there is none, or if it is known to fit.
    pub(super) fn unverified(&self) -> Option<Arc<AnnouncedType>> {
        self.current.as_ref().filter(|announced_type| !announced_type.fits()).cloned()
    }
}

impl AnnouncedType {
    /// Creates the type of message `number`, which `trace` was made from, and of the messages that follow.
    pub(super) fn new(namespace: &Namespace, from: NodeId, number: u64, trace: &[u8]) -> Self {
        let trace = Counted::keep(trace, &PENDING_TRACE_BYTES, MAX_PENDING_TRACE_BYTES);
        let traced = TracedType { number, trace: Mutex::new(trace), compared: OnceLock::new() };
        Self::described_by(namespace, from, DescribedBy::Trace(traced))
    }

    /// Creates a type whose messages are decoded by a schema. With `has_schema`, the lane announces that schema, which
    /// is still empty. Without it, each message begins with its own schema.
    pub(crate) fn with_schema(namespace: &Namespace, from: NodeId, has_schema: bool) -> Self {
        let described = if has_schema {
            DescribedBy::Schema(SchemaType::default())
        } else {
            DescribedBy::Message(LastType::default())
        };
        Self::described_by(namespace, from, described)
    }

    fn described_by(namespace: &Namespace, from: NodeId, described: DescribedBy) -> Self {
        Self { namespace: namespace.clone(), from, described }
    }

    /// The node that has announced the type.
    pub(crate) fn sending_node(&self) -> NodeId {
        self.from
    }

    /// Whether messages of the type need no more checks: it fits that of the receiver, or cannot be compared. `false`
    /// also before the first message was decoded.
    pub(crate) fn fits(&self) -> bool {
        match &self.described {
            DescribedBy::Trace(traced) => matches!(traced.compared.get(), Some(Compared::Fits)),
            DescribedBy::Schema(schema) => schema.received.fits(),
            DescribedBy::Message(_) | DescribedBy::Nothing => false,
        }
    }

    /// Whether the type is announced with a schema of its own.
    fn has_schema(&self) -> bool {
        matches!(self.described, DescribedBy::Schema(_))
    }

    /// Whether each message brings its schema.
    pub(crate) fn is_in_messages(&self) -> bool {
        matches!(self.described, DescribedBy::Message(_))
    }

    /// Decodes message `number` into `slot`. Only one receiver uses this announced type. `matching` is the field
    /// matching setting of the receiver's node.
    pub(crate) fn decode(
        &self,
        slot: &mut dyn DecodeSlot,
        number: u64,
        message: &[u8],
        matching: &FieldMatching,
    ) -> Result<(), DecodeError> {
        if let DescribedBy::Trace(traced) = &self.described {
            traced.compare(slot, number, message);
        }

        let renamed = self.read(slot, message, ONLY_TYPE, matching.allowed())?;
        report_renamed(renamed, &self.namespace, self.from, matching);
        Ok(())
    }

    /// As [`decode`](Self::decode), for an answer of `service`. Each client may have a type of its own.
    pub(crate) fn decode_answer<T: DeserializeOwned + 'static>(
        &self,
        message: &[u8],
        service: &Namespace,
        matching: &FieldMatching,
    ) -> Result<T, DecodeError> {
        let mut answer = None;
        let renamed = self.read(&mut answer, message, type_number::<T>(), matching.allowed())?;
        report_renamed(renamed, service, self.from, matching);
        answer.ok_or(DecodeError::Value)
    }

    /// Decodes the envelope of an answer, whose fields are the same in all versions.
    pub(crate) fn decode_envelope<T: DeserializeOwned + 'static>(
        &self,
        message: &[u8],
    ) -> Option<T> {
        let mut envelope = None;
        self.read(&mut envelope, message, type_number::<T>(), Matching::Name).ok()?;
        envelope
    }

    /// Decodes a message into `slot`. Returns a description of the renamed fields, if there are any. `type_key`
    /// identifies the type of `slot`: see [`ReceivedType::decode_as`].
    fn read(
        &self,
        slot: &mut dyn DecodeSlot,
        message: &[u8],
        type_key: u64,
        matching: Matching,
    ) -> Result<Option<String>, DecodeError> {
        let renamed = match &self.described {
            DescribedBy::Schema(schema) => return schema.decode(slot, message, type_key, matching),
            DescribedBy::Message(last) => {
                return Ok(last.decode(slot, message, type_key, matching)?);
            }
            DescribedBy::Trace(traced) => traced.renamed()?,
            DescribedBy::Nothing => Some(NO_SCHEMA.into()),
        };

        // Without a schema, only postcard can decode the message, and postcard matches all fields by position.
        if matching == Matching::Name
            && let Some(why) = renamed
        {
            return Err(DecodeError::Type(why));
        }
        let is_decoded = slot.decode_plain(message);
        if is_decoded {
            Ok(renamed)
        } else {
            Err(DecodeError::Value)
        }
    }

    /// Whether the answer `message` has another type than `T`, according to its trace. Logs that when it is found, as
    /// no receiver counts and logs answers. Always `false` for a type with a schema, which is checked when it is
    /// decoded.
    pub(crate) fn rejects<T: DeserializeOwned>(&self, number: u64, message: &[u8]) -> bool {
        let DescribedBy::Trace(traced) = &self.described else {
            return false;
        };

        let was_compared = traced.compared.get().is_some();
        traced.compare(&None::<T>, number, message);
        let Err(why) = traced.renamed() else {
            return false;
        };

        if !was_compared {
            log_difference(&self.namespace, self.from, &why);
        }
        true
    }
}

/// Returns a number that identifies the type `T` within this process.
fn type_number<T: 'static>() -> u64 {
    let mut hasher = DefaultHasher::new();
    TypeId::of::<T>().hash(&mut hasher);
    hasher.finish()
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
        matching: Matching,
    ) -> Result<Option<String>, DecodeError> {
        if self.is_dropped.load(Ordering::Relaxed) {
            let why = format!(
                "the schemas in this process take more than {} MiB",
                MAX_TOTAL_SCHEMA_BYTES >> 20
            );
            return Err(DecodeError::Type(why));
        }

        Ok(slot.decode_as(&self.received, message, type_key, matching)?)
    }
}

impl LastType {
    /// Decodes a message that begins with its schema, as [`ReceivedType::decode_as`].
    fn decode(
        &self,
        slot: &mut dyn DecodeSlot,
        message: &[u8],
        type_key: u64,
        matching: Matching,
    ) -> Result<Option<String>, Misfit> {
        let (announced, message) = split_described(message)?;

        let last = self.0.lock().clone();
        let cached = match last.filter(|last| *last.schema.announced == *announced) {
            Some(last) => last,
            None => self.replace(InlineSchema::new(announced)?),
        };

        slot.decode_as(&cached.schema.received, message, type_key, matching)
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

/// Records and logs the fields of a message that were matched by their position, if any were. `peer` is the sending
/// node.
pub(crate) fn report_renamed(
    renamed: Option<String>,
    namespace: &Namespace,
    peer: NodeId,
    matching: &FieldMatching,
) {
    if let Some(why) = renamed
        && let Some(held) = matching.on_position(namespace, peer, &why)
    {
        let why = DecodeError::Type(why);
        let suppressed = held.lines();
        warn!(%peer, %namespace, why = %ErrorChain(&why), suppressed, "sender and receiver have other names in their types");
    }
}

impl fmt::Debug for AnnouncedType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnnouncedType")
            .field("from", &self.from)
            .finish_non_exhaustive()
    }
}

impl TracedType {
    /// Compares the type with that of `slot`, unless that was done before. `message` is the encoding of message
    /// `number`.
    fn compare(&self, slot: &dyn DecodeSlot, number: u64, message: &[u8]) {
        self.compared.get_or_init(|| {
            let Some(trace) = self.trace.lock().take() else {
                let why = "too many types wait to be compared";
                return Compared::Differs(keep_description(why.into()));
            };
            // Only the message that the trace was made from can be compared with it. Without that message, the type
            // counts as fitting.
            if number != self.number {
                return Compared::Fits;
            }

            // If decoding panics here, it will panic again where that is handled.
            match catch_unwind(AssertUnwindSafe(|| slot.compare(&trace.bytes, message))) {
                Ok(TypeMatch::Fits) | Err(_) => Compared::Fits,
                Ok(TypeMatch::Renamed(why)) => Compared::Renamed(keep_description(why)),
                Ok(TypeMatch::Differs(why)) => Compared::Differs(keep_description(why)),
            }
        });
    }

    /// Returns which names differ, if the comparison has found only such differences. Fails if the types differ in
    /// other ways, so that postcard would misread the values.
    fn renamed(&self) -> Result<Option<String>, DecodeError> {
        match self.compared.get() {
            Some(Compared::Fits) | None => Ok(None),
            Some(Compared::Renamed(why)) => Ok(Some(description_text(why.as_ref()))),
            Some(Compared::Differs(why)) => Err(DecodeError::Type(description_text(why.as_ref()))),
        }
    }
}

/// Stores the description of how two types differ, as the log would show it. `None` if all descriptions together would
/// be too large.
fn keep_description(why: String) -> Option<Counted> {
    let text = ErrorChain(&DecodeError::Type(why)).to_string();
    Counted::keep(text.as_bytes(), &DIFFERENCE_BYTES, MAX_DIFFERENCE_BYTES)
}

/// Returns the text of a [stored](keep_description) description, or a substitute if it could not be stored.
fn description_text(description: Option<&Counted>) -> String {
    match description {
        Some(description) => String::from_utf8_lossy(&description.bytes).into_owned(),
        None => "too many types differ".into(),
    }
}

/// Logs that an answer to a call has another type than the client expects.
pub(crate) fn log_difference(namespace: &Namespace, peer: NodeId, why: &DecodeError) {
    if let Some(held) = LOG.pass("type") {
        let suppressed = held.lines();
        warn!(%peer, %namespace, why = %ErrorChain(why), suppressed, "messages dropped: sender and receiver have different types");
    }
}

impl Counted {
    /// Copies `bytes`, unless `total` would be above `max` then.
    fn keep(bytes: &[u8], total: &'static AtomicUsize, max: usize) -> Option<Self> {
        let before = total.fetch_add(bytes.len(), Ordering::Relaxed);
        let kept = Self { bytes: bytes.into(), total };

        // If `kept` is dropped here, that subtracts its bytes from the total again.
        if before + bytes.len() <= max { Some(kept) } else { None }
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

impl Drop for Counted {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
