//! The sender's half of schema evolution: announces message types, so that the receiver can convert messages to its own
//! type or check them against it (protocol rule 10).
//!
//! A receiver that supports schemas gets a [schema](crate::codec::schema), which is extended whenever a message needs
//! more of it. The extension is sent immediately before the frame of that message, and retransmitted with it. A message
//! carries its own schema if its type needs field names, or if the lane has used up its [`MessageType::MAX_TYPES`] type
//! numbers.
//!
//! Other receivers get a [trace](crate::codec::trace) of the type. It is sent before the first frame that starts with a
//! message of that type, and again whenever that frame is retransmitted. The type applies to all following messages
//! until another one is announced. A rerouted message is announced in the same way, if its type is known.
//!
//! The *shape* of a message is a fingerprint of the serde calls that encode it. Only a message with a new shape can
//! need more of the schema. The entries of the schema that the receiver lacks for it are a *schema update*. A
//! *described* message is one that begins with its own schema.
//!
//! The *last type* is that of the newest message; a message of the same type needs no announcement. An announcement
//! takes two steps, because encoding may fail in between: `begin_type` queues it, and `on_type_begun` records it once
//! the message is accepted. A lane also remembers the type of each unsettled message, in *runs*, so that a message
//! which leaves can be described to its next receiver.

use std::{any::TypeId, collections::VecDeque};

use bytes::Bytes;

use super::Outbound;
use crate::{
    codec::{EncodeError, schema::SentSchema},
    lane::{Content, Encoding, send_buffer::SentFrame},
    wire::{LaneFrame, MessageType, TypeSchema},
};

/// The number of shapes that a lane remembers for its last type. It is a power of two.
const CACHED_SHAPES: usize = 8;
/// The shift that leaves those upper bits of a shape that are its index in the cache.
const SHAPE_INDEX_SHIFT: u32 = u64::BITS - CACHED_SHAPES.ilog2();

// These types exist only for their `TypeId`, which differs from that of every message. The functions that return the
// ids say what each one stands for.
struct NoType;
struct UnknownType;
struct DeadLetterType;
struct DescribedType;

/// The message types that have been announced to the receiver of a lane.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct SentTypes {
    /// The receiver compares types. Older ones do not.
    pub(super) are_announced: bool,
    /// The receiver supports schema evolution, and gets schemas instead of traces.
    pub(super) with_schemas: bool,
    /// Ordered by their numbers in the lane, which begin at 1.
    announced: Vec<AnnouncedType>,
    /// The types of the unsettled messages, run-length encoded: the number of the first message of each run, and its
    /// type.
    runs: VecDeque<(u64, TypeId)>,
    /// A cache of the shapes of the last type for which the receiver knows enough of the schema. 0, which is no shape,
    /// marks an empty entry.
    known_shapes: [u64; CACHED_SHAPES],
    /// How many bytes of the schema of the last type the receiver must know after the next announcement. `usize::MAX`
    /// stands for all of it.
    needed_schema_len: usize,
}

/// A type that has a number in the lane.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
struct AnnouncedType {
    type_id: TypeId,
    /// How many bytes of its schema were announced.
    schema_len: usize,
}

/// The shape of the message that was accepted last.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct LastShape {
    /// 0, which is no shape, until a message of the last type has been encoded.
    shape: u64,
    /// The schema may have to be extended before that message.
    has_schema_update: bool,
}

impl LastShape {
    #[inline]
    pub(super) fn differs_from(&self, shape: u64) -> bool {
        self.shape != shape
    }
}

impl SentTypes {
    /// The value of `last_type` in a lane whose next message must announce its type.
    pub(super) fn no_type() -> TypeId {
        TypeId::of::<NoType>()
    }

    /// Stands for the type of all dead letters, which only their receiver knows.
    fn dead_letter_type() -> TypeId {
        TypeId::of::<DeadLetterType>()
    }

    /// Stands for the type of messages that cannot be described to a receiver that supports schemas.
    fn unknown_type() -> TypeId {
        TypeId::of::<UnknownType>()
    }

    /// Whether messages of this type are announced with the number 0, which turns off the receiver's type check.
    fn is_unchecked(type_id: TypeId) -> bool {
        type_id == Self::dead_letter_type() || type_id == Self::unknown_type()
    }

    /// Nothing is announced until the receiver is known to compare types.
    pub(super) fn new() -> Self {
        Self {
            are_announced: false,
            with_schemas: false,
            announced: Vec::new(),
            runs: VecDeque::new(),
            known_shapes: [0; CACHED_SHAPES],
            needed_schema_len: 0,
        }
    }

    /// Handles a message whose shape differs from that of the last message. If the shape is not cached, `log_len_for`
    /// is called, and returns how many bytes of the schema the receiver must know.
    #[cold]
    pub(super) fn on_shape(
        &mut self,
        last: &mut LastShape,
        shape: u64,
        log_len_for: impl FnOnce(u64) -> Result<usize, EncodeError>,
    ) -> Result<(), EncodeError> {
        let index = (shape >> SHAPE_INDEX_SHIFT) as usize;
        if self.with_schemas && self.known_shapes[index] != shape {
            let needed_len = log_len_for(shape)?;
            self.needed_schema_len = self.needed_schema_len.max(needed_len);
            self.known_shapes[index] = shape;
            last.has_schema_update = true;
        }

        last.shape = shape;
        Ok(())
    }

    /// Returns the index of a type among the announced ones. Its number in the lane is one higher.
    fn position(&self, type_id: TypeId) -> Option<usize> {
        self.announced.iter().position(|announced| announced.type_id == type_id)
    }

    /// Whether a type has a number in the lane, or a number is left for it.
    fn has_number_for(&self, type_id: TypeId) -> bool {
        self.announced.len() < MessageType::MAX_TYPES.into() || self.position(type_id).is_some()
    }

    /// Schedules the announcement of the whole schema of the last type.
    pub(super) fn require_all(&mut self, last: &mut LastShape) {
        if self.with_schemas {
            self.needed_schema_len = usize::MAX;
            last.has_schema_update = true;
        }
    }
}

impl Outbound {
    /// Sets whether the receiver compares types: older ones do not.
    pub(crate) fn announce_types(&mut self, is_supported: bool) {
        self.types.are_announced = is_supported;
    }

    /// Sets whether the receiver supports schemas, with which it reads other types than its own. Such a receiver also
    /// compares types.
    pub(crate) fn announce_schemas(&mut self, is_supported: bool) {
        self.types.with_schemas = is_supported;
    }

    /// Whether the receiver reads messages that bring their schema.
    pub(crate) fn takes_schemas(&self) -> bool {
        self.types.with_schemas
    }

    /// Whether a message of this type must begin with its schema, as the lane has no number left for the type.
    pub(crate) fn lacks_number_for(&self, type_id: TypeId) -> bool {
        self.types.with_schemas && !self.types.has_number_for(type_id)
    }

    /// Whether a message of this type can follow without an announcement by [`begin_type`](Self::begin_type).
    #[inline]
    pub(crate) fn is_of_last_type(&self, type_id: TypeId) -> bool {
        self.last_type == type_id
    }

    /// Announces the type of the next message, if the receiver compares types. `trace` is called if the receiver does
    /// not know the type and gets traces, and returns the trace of that message. Once the message is accepted,
    /// [`on_type_begun`](Self::on_type_begun) must be called.
    #[cold]
    pub(crate) fn begin_type(&mut self, type_id: TypeId, trace: impl FnOnce() -> Vec<u8>) {
        if !self.types.are_announced {
            return;
        }

        // Shapes say nothing about another type.
        self.last_shape = LastShape::default();
        self.types.known_shapes = [0; CACHED_SHAPES];
        self.types.needed_schema_len = 0;

        // A new type is announced with the next free number, which becomes its own once the message is accepted.
        let position = self.types.position(type_id);
        let number = position.unwrap_or(self.types.announced.len()) as u8 + 1;
        let frame = if type_id == Self::described_type() {
            // In a `TypeSchema` frame, the number 0 says that each message begins with its schema.
            LaneFrame::TypeSchema(TypeSchema { number: 0, update: Bytes::new() })
        } else if number > MessageType::MAX_TYPES {
            unchecked_type_frame()
        } else if self.types.with_schemas {
            // The schema entries that the receiver needs are added once the message is encoded.
            LaneFrame::TypeSchema(TypeSchema { number, update: Bytes::new() })
        } else {
            let trace = if position.is_some() { Vec::new() } else { trace() };
            LaneFrame::MessageType(MessageType { number, trace: trace.into() })
        };

        // If the message is not accepted, the next one must announce its type again, with a trace of its own.
        self.last_type = SentTypes::no_type();
        self.announce_type(&frame);
    }

    /// Queues an announcement, which is sent right before the next message.
    fn announce_type(&mut self, frame: &LaneFrame) {
        if let Some(frame) = frame.encode_plain() {
            self.unsent.announce_type(frame);
        }
    }

    /// Records that the message was accepted whose type was [announced](Self::begin_type).
    #[cold]
    pub(crate) fn on_type_begun(&mut self, type_id: TypeId) {
        self.last_type = type_id;

        let gets_number = self.types.are_announced
            && type_id != Self::described_type()
            && self.types.has_number_for(type_id)
            && self.types.position(type_id).is_none();
        if gets_number {
            self.types.announced.push(AnnouncedType { type_id, schema_len: 0 });
        }

        self.begin_run(type_id);
    }

    /// Whether the receiver may need a schema extension before the last accepted message.
    #[inline]
    pub(crate) fn has_schema_update(&self) -> bool {
        self.last_shape.has_schema_update
    }

    /// Announces what the receiver lacks of the schema of the last message, ahead of its frame.
    #[cold]
    pub(crate) fn announce_schema_update(&mut self) {
        self.last_shape.has_schema_update = false;
        let needed_len = std::mem::take(&mut self.types.needed_schema_len);

        // Without a number, the type is not announced at all.
        let Some(position) = self.types.position(self.last_type) else {
            return;
        };
        let announced = &mut self.types.announced[position];
        if needed_len <= announced.schema_len {
            return;
        }

        // The receiver gets all that this process has learned of the type, which may be more than the message needs.
        let update = SentSchema::of(self.last_type).log_from(announced.schema_len);
        if update.is_empty() {
            return;
        }
        announced.schema_len += update.len();

        let number = position as u8 + 1;
        let empty = LaneFrame::TypeSchema(TypeSchema { number, update: Bytes::new() });
        if let Some(empty) = empty.encode_plain() {
            self.unsent.extend_announcement(&empty, &update);
        }
    }

    /// Records the type of the message that was accepted last, and of those that follow.
    fn begin_run(&mut self, type_id: TypeId) {
        // The oldest run is no longer needed once all messages before the second run are settled.
        let settled = self.settled();
        let runs = &mut self.types.runs;
        while runs.get(1).is_some_and(|(first, _)| *first <= settled) {
            runs.pop_front();
        }

        runs.push_back((self.accepted.messages.saturating_sub(1), type_id));
    }

    /// Returns what this lane knows about the type of the message `number`, which is in `frame`.
    pub(super) fn encoding_of(&self, number: u64, frame: &SentFrame) -> Encoding {
        // The message belongs to the last run that begins with it or before it.
        let runs = &self.types.runs;
        let runs_begun = runs.partition_point(|(first, _)| *first <= number);
        let Some(index) = runs_begun.checked_sub(1) else {
            return Encoding::Unknown;
        };
        let (_, type_id) = runs[index];

        if type_id == SentTypes::no_type() || type_id == SentTypes::unknown_type() {
            Encoding::Unknown
        } else if type_id == Self::described_type() {
            Encoding::SelfDescribing
        } else if type_id == SentTypes::dead_letter_type() {
            Encoding::Letter(None)
        } else {
            Encoding::Typed { of: type_id, trace: announced_trace(number, frame) }
        }
    }

    /// Stands for the type of all messages that begin with their schema.
    pub(crate) fn described_type() -> TypeId {
        TypeId::of::<DescribedType>()
    }

    // ---- the types of rerouted messages ----

    /// The type as which this lane sends a message. `None` if it is not known.
    pub(super) fn type_to_send_as(&self, content: &Content) -> Option<TypeId> {
        if !self.types.with_schemas {
            return type_without_schemas(content);
        }

        if self.must_bring_schema(content) {
            Some(Self::described_type())
        } else if self.can_describe(content) {
            content.rust_type()
        } else {
            // Without an announcement, the receiver would read the message by the schema of the type before it.
            Some(SentTypes::unknown_type())
        }
    }

    /// Whether a message goes with its own schema: it has one, or the lane has no number left for its type.
    fn must_bring_schema(&self, content: &Content) -> bool {
        match content {
            Content::Value(value) => self.lacks_number_for(value.value().sent_type()),
            Content::Encoded { encoding: Encoding::Typed { of, .. }, .. } => {
                self.lacks_number_for(*of) && SentSchema::find(*of).is_some()
            }
            Content::Encoded { .. } => content.describes_itself(),
        }
    }

    /// Whether the receiver will compare the type of this message, which had another lane before, with its own.
    pub(crate) fn can_describe(&self, content: &Content) -> bool {
        if self.must_bring_schema(content) {
            return self.types.with_schemas;
        }
        let Some(type_id) = content.rust_type() else {
            return false;
        };

        let is_announced = self.types.position(type_id).is_some();
        let can_announce = self.types.has_number_for(type_id) && content.describes_itself();
        self.types.are_announced && (is_announced || can_announce)
    }

    /// As [`begin_type`](Self::begin_type), for a message from the router's backlog, whose type may not be known. Once
    /// the message is accepted, [`on_rerouted_type_begun`](Self::on_rerouted_type_begun) must be called.
    pub(super) fn begin_rerouted_type(&mut self, content: &Content, sent_as: Option<TypeId>) {
        // An announcement without a message behind it is left over from a message that was not accepted. It must not
        // apply to this message, which may get no announcement of its own.
        let is_open_frame_empty = self.unsent.has_filled_frame();
        if self.last_type == SentTypes::no_type() && is_open_frame_empty {
            self.unsent.type_frame = None;
        }

        let Some(type_id) = sent_as else {
            return;
        };
        if self.is_of_last_type(type_id) {
            return;
        }

        if SentTypes::is_unchecked(type_id) {
            // The receiver would otherwise drop the message if the type that was announced last does not fit its own.
            if !self.types.announced.is_empty() {
                // If the message is not accepted, the next one must announce its type again.
                self.last_type = SentTypes::no_type();
                self.announce_type(&unchecked_type_frame());
            }
        } else if type_id == Self::described_type() || self.can_describe(content) {
            self.begin_type(type_id, || trace(content));
        }
    }

    /// Records that a message was accepted after [`begin_rerouted_type`](Self::begin_rerouted_type).
    pub(super) fn on_rerouted_type_begun(&mut self, content: &Content, sent_as: Option<TypeId>) {
        match sent_as {
            Some(type_id) if self.is_of_last_type(type_id) => {}
            Some(type_id) if SentTypes::is_unchecked(type_id) => {
                self.last_type = type_id;
                self.begin_run(type_id);
            }
            Some(type_id) if type_id == Self::described_type() || self.can_describe(content) => {
                self.on_type_begun(type_id);
            }
            // Nothing was announced, so the receiver takes the message for one of the type before it. The next message
            // must announce its own type.
            _ => {
                self.last_type = SentTypes::no_type();
                self.begin_run(SentTypes::no_type());
            }
        }
    }
}

/// The announcement that turns off the receiver's type check for the messages that follow. In a `MessageType` frame,
/// that is what the number 0 means.
fn unchecked_type_frame() -> LaneFrame {
    LaneFrame::MessageType(MessageType { number: 0, trace: Bytes::new() })
}

/// Returns the trace that was announced for the message `number`, if it is the first in its frame.
fn announced_trace(number: u64, frame: &SentFrame) -> Option<Bytes> {
    if frame.first_seq != number {
        return None;
    }

    let announcement = frame.type_frame.clone()?;
    match LaneFrame::decode(announcement) {
        Ok(LaneFrame::MessageType(MessageType { trace, .. })) if !trace.is_empty() => Some(trace),
        _ => None,
    }
}

/// The type as which a message is sent to a receiver that does not support schemas. `None` if it is not known.
fn type_without_schemas(content: &Content) -> Option<TypeId> {
    match content {
        Content::Encoded { encoding: Encoding::Letter(_), .. } => {
            Some(SentTypes::dead_letter_type())
        }
        _ if content.needs_schemas() => Some(Outbound::described_type()),
        _ => content.rust_type(),
    }
}

/// The trace of a message, for a receiver that does not support schemas. Empty if it is not known.
fn trace(content: &Content) -> Vec<u8> {
    match content {
        Content::Value(value) => value.value().trace(),
        Content::Encoded { encoding: Encoding::Typed { trace: Some(trace), .. }, .. } => {
            trace.to_vec()
        }
        Content::Encoded { pieces, .. } => {
            let schema = content.rust_type().and_then(SentSchema::find);
            schema.map(|schema| schema.trace_of(&pieces.concat())).unwrap_or_default()
        }
    }
}
