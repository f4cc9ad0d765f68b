//! The receiver's half of schema evolution: decodes messages using the types that sending nodes announce, or checks
//! those types against the receiver's own (protocol rule 10).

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
static WAITING: AtomicUsize = AtomicUsize::new(0);

/// The maximum size, in bytes, of all descriptions of type differences in this process. There may be many lanes, and a
/// peer may have chosen the names. Beyond it, a description is dropped once the types are compared.
const MAX_DIFFERENCE_BYTES: usize = 1 << 20;
static DIFFERENCES: AtomicUsize = AtomicUsize::new(0);

/// The maximum size, in bytes, of all schemas in this process. Beyond it, messages of newly announced types are
/// refused.
const MAX_TOTAL_SCHEMA_BYTES: usize = 64 << 20;
static SCHEMAS: AtomicUsize = AtomicUsize::new(0);

/// The maximum length, in characters, of the explanation of why a message cannot be read.
const MAX_REASON_CHARS: usize = 400;

/// Why a message is read without its schema, or refused.
const NO_SCHEMA: &str = "its sender has not described its type, as nodes of version 0.3 describe only 8 types to a receiver";

/// Limits the lines about answers that do not fit, as no receiver counts and logs them.
static LOG: LogLimit = LogLimit::new(10, Duration::from_secs(60));

/// The types that were announced in one lane.
#[derive(Default)]
pub(super) struct AnnouncedTypes {
    known: Vec<Arc<AnnouncedType>>,
    /// The type of the next message.
    now: Option<Arc<AnnouncedType>>,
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
    /// By each message itself.
    Message(LastType),
    /// Not at all, though its sender has described others by their schemas.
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

/// The type of the last message that brought its schema: most jobs of a queue bring the same.
#[derive(Default)]
struct LastType(Mutex<Option<Arc<(InlineSchema, SchemaMemory)>>>);

/// A type that is known by the trace of one message.
struct TracedType {
    /// The number of that message.
    of: u64,
    /// Removed once the types are compared.
    trace: Mutex<Option<Counted>>,
    /// Whether the type fits that of the receiver, once the two are compared.
    compared: OnceLock<Compared>,
}

/// How much memory a schema takes, as a part of [`SCHEMAS`] until it is dropped.
#[derive(Default)]
struct SchemaMemory(AtomicUsize);

enum Compared {
    Fits,
    /// The types differ in names only. Says in which, unless there are too many such texts.
    Renamed(Option<Counted>),
    /// Says how the types differ, unless there are too many such texts.
    Differs(Option<Counted>),
}

/// Bytes that count towards a process-wide total until they are dropped.
struct Counted {
    bytes: Box<[u8]>,
    total: &'static AtomicUsize,
}

impl AnnouncedTypes {
    /// Handles an announcement, which holds until the next one of the lane. `tell` creates the type from its trace, if
    /// the announcement has one. Otherwise its number refers to a type that was announced before, or to none.
    pub(super) fn on_announced(
        &mut self,
        message_type: &MessageType,
        tell: impl FnOnce(&[u8]) -> AnnouncedType,
    ) {
        let at = usize::from(message_type.number.wrapping_sub(1));
        if !message_type.trace.is_empty()
            && at <= self.known.len()
            && message_type.number <= MessageType::MAX_TYPES
        {
            self.known.truncate(at);
            self.known.push(Arc::new(tell(&message_type.trace)));
        }
        let undescribed = || {
            let other = self.known.first().filter(|known| known.has_schema())?;
            Some(AnnouncedType::described_by(&other.namespace, other.from, DescribedBy::Nothing))
        };
        self.now = self.known.get(at).cloned().or_else(|| undescribed().map(Arc::new));
    }

    /// As [`on_announced`](Self::on_announced), for a type with a schema. `tell` creates a type that is described in the
    /// given way.
    pub(super) fn on_schema(
        &mut self,
        announced: &TypeSchema,
        tell: impl FnOnce(bool) -> AnnouncedType,
    ) {
        let Some(at) = usize::from(announced.number).checked_sub(1) else {
            self.now = Some(Arc::new(tell(false)));
            return;
        };
        let known = self.known.get(at).filter(|known| known.has_schema()).cloned();
        let now = known.unwrap_or_else(|| Arc::new(tell(true)));
        if at == self.known.len() && announced.number <= MessageType::MAX_TYPES {
            self.known.push(now.clone());
        }
        // A number that is out of turn has an empty schema, by which no message can be read.
        if self.known.get(at).is_some_and(|known| Arc::ptr_eq(known, &now))
            && let DescribedBy::Schema(schema) = &now.described
        {
            schema.extend(&announced.news, MAX_TOTAL_SCHEMA_BYTES);
        }
        self.now = Some(now);
    }

    /// The type that was announced for the next message. `None` if there is none, or if it is known to fit.
    pub(super) fn unverified(&self) -> Option<Arc<AnnouncedType>> {
        self.now.as_ref().filter(|announced_type| !announced_type.fits()).cloned()
    }
}

impl AnnouncedType {
    /// Creates the type of message number `of`, which `trace` was made from, and of those that follow.
    pub(super) fn new(namespace: &Namespace, from: NodeId, of: u64, trace: &[u8]) -> Self {
        let trace = Mutex::new(Counted::keep(trace, &WAITING, MAX_PENDING_TRACE_BYTES));
        let described = DescribedBy::Trace(TracedType { of, trace, compared: OnceLock::new() });
        Self::described_by(namespace, from, described)
    }

    /// Creates a type that is described by a schema, of which nothing is known so far, or by each message itself.
    pub(crate) fn with_schema(namespace: &Namespace, from: NodeId, has_schema: bool) -> Self {
        let schema = || DescribedBy::Schema(SchemaType::default());
        let message = || DescribedBy::Message(LastType::default());
        Self::described_by(namespace, from, if has_schema { schema() } else { message() })
    }

    fn described_by(namespace: &Namespace, from: NodeId, described: DescribedBy) -> Self {
        Self { namespace: namespace.clone(), from, described }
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
        let renamed = self.read(slot, message, 0, matching.allowed())?;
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
        let renamed = self.read(&mut answer, message, number_of::<T>(), matching.allowed())?;
        report_renamed(renamed, service, self.from, matching);
        answer.ok_or(DecodeError::Value)
    }

    /// Decodes the envelope of an answer, whose fields are the same in all versions.
    pub(crate) fn decode_envelope<T: DeserializeOwned + 'static>(
        &self,
        message: &[u8],
    ) -> Option<T> {
        let mut envelope = None;
        self.read(&mut envelope, message, number_of::<T>(), Matching::Name).ok()?;
        envelope
    }

    /// Decodes a message. `receiver`: see [`ReceivedType::decode_as`].
    fn read(
        &self,
        slot: &mut dyn DecodeSlot,
        message: &[u8],
        receiver: u64,
        matching: Matching,
    ) -> Result<Option<String>, DecodeError> {
        let renamed = match &self.described {
            DescribedBy::Schema(schema) => return schema.decode(slot, message, receiver, matching),
            DescribedBy::Message(last) => {
                return Ok(last.decode(slot, message, receiver, matching)?);
            }
            DescribedBy::Trace(traced) => traced.renamed()?,
            DescribedBy::Nothing => Some(NO_SCHEMA.into()),
        };
        match renamed {
            Some(why) if matching == Matching::Name => Err(DecodeError::Type(why)),
            renamed if slot.decode_plain(message) => Ok(renamed),
            _ => Err(DecodeError::Value),
        }
    }

    /// Whether the answer `message` has another type than `T`, according to its trace. Logs that when it is found, as no
    /// receiver counts and logs answers.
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

/// A number that stands for a type.
fn number_of<T: 'static>() -> u64 {
    let mut hasher = DefaultHasher::new();
    TypeId::of::<T>().hash(&mut hasher);
    hasher.finish()
}

impl SchemaType {
    /// Adds `news` to the schema. Drops the schema if all together have more than `most` bytes then.
    fn extend(&self, news: &[u8], most: usize) {
        if news.is_empty() || self.is_dropped.load(Ordering::Relaxed) {
            return;
        }
        // An unsound schema is empty from then on, so that no message can be read by it.
        let grown = self.received.announce(news).unwrap_or_default();
        if grown > 0 && !self.memory.add(grown, most) {
            self.is_dropped.store(true, Ordering::Relaxed);
            self.received.clear();
            self.memory.release();
        }
    }

    fn decode(
        &self,
        slot: &mut dyn DecodeSlot,
        message: &[u8],
        receiver: u64,
        matching: Matching,
    ) -> Result<Option<String>, DecodeError> {
        if self.is_dropped.load(Ordering::Relaxed) {
            let why = format!(
                "the schemas in this process take more than {} MiB",
                MAX_TOTAL_SCHEMA_BYTES >> 20
            );
            return Err(DecodeError::Type(why));
        }
        Ok(slot.decode_as(&self.received, message, receiver, matching)?)
    }
}

impl LastType {
    /// Decodes a message that begins with its schema, as [`ReceivedType::decode_as`].
    fn decode(
        &self,
        slot: &mut dyn DecodeSlot,
        message: &[u8],
        receiver: u64,
        matching: Matching,
    ) -> Result<Option<String>, Misfit> {
        let (announced, message) = split_described(message)?;
        let last = self.0.lock().clone().filter(|last| *last.0.announced == *announced);
        let described = match last {
            Some(last) => last,
            None => self.keep(InlineSchema::new(announced)?),
        };
        slot.decode_as(&described.0.received, message, receiver, matching)
    }

    /// Caches a type instead of the previous one, unless the schemas of this process would exceed their limit.
    fn keep(&self, described: InlineSchema) -> Arc<(InlineSchema, SchemaMemory)> {
        let memory = SchemaMemory::default();
        let has_room = memory.add(described.memory(), MAX_TOTAL_SCHEMA_BYTES);
        let new = Arc::new((described, memory));
        *self.0.lock() = has_room.then(|| new.clone());
        new
    }
}

impl From<Misfit> for DecodeError {
    fn from(misfit: Misfit) -> Self {
        Self::Type(misfit.to_string().chars().take(MAX_REASON_CHARS).collect())
    }
}

/// Records and logs the fields of a message that were matched by their position, if any were. `peer` is the sending node.
pub(crate) fn report_renamed(
    renamed: Option<String>,
    namespace: &Namespace,
    peer: NodeId,
    matching: &FieldMatching,
) {
    if let Some(why) = renamed
        && let Some(held) = matching.on_position(namespace, peer, &why)
    {
        let (why, suppressed) = (DecodeError::Type(why), held.lines());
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
    /// Compares the type with `T`, unless that was done before. `message`: the encoding of message `number`. The first
    /// call needs the message that the trace was made from: if it is another one, the type counts as fitting.
    fn compare(&self, slot: &dyn DecodeSlot, number: u64, message: &[u8]) {
        self.compared.get_or_init(|| {
            let text = |why: String| {
                let why = ErrorChain(&DecodeError::Type(why)).to_string();
                Counted::keep(why.as_bytes(), &DIFFERENCES, MAX_DIFFERENCE_BYTES)
            };
            let Some(trace) = self.trace.lock().take() else {
                return Compared::Differs(text("too many types wait to be compared".into()));
            };
            if number != self.of {
                return Compared::Fits;
            }
            // If decoding panics here, it will panic again where that is handled.
            match catch_unwind(AssertUnwindSafe(|| slot.compare(&trace.bytes, message))) {
                Ok(TypeMatch::Fits) | Err(_) => Compared::Fits,
                Ok(TypeMatch::Renamed(why)) => Compared::Renamed(text(why)),
                Ok(TypeMatch::Differs(why)) => Compared::Differs(text(why)),
            }
        });
    }

    /// Says which names differ, if the comparison has found that. Fails if values would be decoded as others.
    fn renamed(&self) -> Result<Option<String>, DecodeError> {
        let text = |why: &Option<Counted>| match why {
            Some(why) => String::from_utf8_lossy(&why.bytes).into_owned(),
            None => "too many types differ".into(),
        };
        match self.compared.get() {
            Some(Compared::Fits) | None => Ok(None),
            Some(Compared::Renamed(why)) => Ok(Some(text(why))),
            Some(Compared::Differs(why)) => Err(DecodeError::Type(text(why))),
        }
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
    /// Copies `bytes`, unless `total` would be above `most` then.
    fn keep(bytes: &[u8], total: &'static AtomicUsize, most: usize) -> Option<Self> {
        let before = total.fetch_add(bytes.len(), Ordering::Relaxed);
        let kept = Self { bytes: bytes.into(), total };
        (before + bytes.len() <= most).then_some(kept)
    }
}

impl SchemaMemory {
    /// Adds bytes. Returns whether all schemas together have at most `most`.
    fn add(&self, bytes: usize, most: usize) -> bool {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        SCHEMAS.fetch_add(bytes, Ordering::Relaxed) + bytes <= most
    }

    fn release(&self) {
        SCHEMAS.fetch_sub(self.0.swap(0, Ordering::Relaxed), Ordering::Relaxed);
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
