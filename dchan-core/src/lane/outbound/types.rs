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

use std::{any::TypeId, collections::VecDeque};

use bytes::Bytes;

use super::Outbound;
use crate::{
    codec::{EncodeError, schema::SentSchema},
    lane::{Content, Encoding, send_buffer::SentFrame},
    wire::{LaneFrame, MessageType, TypeSchema},
};

/// A marker that differs from the type of every message.
struct NoType;

struct UnknownType;

struct DeadLetterType;

struct SelfDescribingMarker;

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
    /// Shapes of values of the last type for which the receiver knows enough, by their upper bits.
    shapes: [u64; 8],
    /// How much of the schema of the last type the receiver must know.
    needs: usize,
}

#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
struct AnnouncedType {
    of: TypeId,
    /// How many bytes of its schema were announced.
    schema: usize,
}

/// The shape of the message that was accepted last.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct LastShape {
    shape: u64,
    /// The schema may have to be extended before that message.
    has_news: bool,
}

impl LastShape {
    #[inline]
    pub(super) fn is_other(&self, shape: u64) -> bool {
        self.shape != shape
    }
}

impl SentTypes {
    /// The value of `last_type` in a lane whose next message must announce its type.
    pub(super) fn no_type() -> TypeId {
        TypeId::of::<NoType>()
    }

    /// Stands for the type of all dead letters, which only their receiver knows.
    fn letter_type() -> TypeId {
        TypeId::of::<DeadLetterType>()
    }

    /// The value of `last_type` after a message whose type is not known, if the receiver reads by schemas.
    fn unknown_type() -> TypeId {
        TypeId::of::<UnknownType>()
    }

    /// Nothing is announced until the receiver is known to compare types.
    pub(super) fn new() -> Self {
        Self {
            are_announced: false,
            with_schemas: false,
            announced: Vec::new(),
            runs: VecDeque::new(),
            shapes: [0; 8],
            needs: 0,
        }
    }

    /// Handles a message whose shape differs from that of the last one. `needs` is called if it is new, and returns how
    /// much of the schema the receiver must know.
    #[cold]
    pub(super) fn on_shape(
        &mut self,
        last: &mut LastShape,
        shape: u64,
        needs: impl FnOnce(u64) -> Result<usize, EncodeError>,
    ) -> Result<(), EncodeError> {
        let at = (shape >> 61) as usize;
        if self.with_schemas && self.shapes[at] != shape {
            self.needs = self.needs.max(needs(shape)?);
            self.shapes[at] = shape;
            last.has_news = true;
        }
        last.shape = shape;
        Ok(())
    }

    /// Returns the index of a type among the announced ones.
    fn position(&self, of: TypeId) -> Option<usize> {
        self.announced.iter().position(|announced| announced.of == of)
    }

    /// Whether a type was announced, or can be.
    fn has_number_for(&self, of: TypeId) -> bool {
        self.announced.len() < MessageType::MAX_TYPES.into() || self.position(of).is_some()
    }

    /// Schedules the announcement of the whole schema of the last type.
    pub(super) fn require_all(&mut self, last: &mut LastShape) {
        if self.with_schemas {
            self.needs = usize::MAX;
            last.has_news = true;
        }
    }
}

impl Outbound {
    /// Sets whether the receiver compares types: older ones do not.
    pub(crate) fn announce_types(&mut self, tell: bool) {
        self.types.are_announced = tell;
    }

    /// Sets whether the receiver reads other types than its own. If so, it also compares types.
    pub(crate) fn announce_schemas(&mut self, tell: bool) {
        self.types.with_schemas = tell;
    }

    /// Whether the receiver reads messages that bring their schema.
    pub(crate) fn takes_schemas(&self) -> bool {
        self.types.with_schemas
    }

    /// Whether a message of the type `of` must bring its schema, as the lane has no number left for the type.
    pub(crate) fn lacks_number_for(&self, of: TypeId) -> bool {
        self.types.with_schemas && !self.types.has_number_for(of)
    }

    /// Whether a message of the type `of` can follow without an announcement by [`begin_type`](Self::begin_type).
    #[inline]
    pub(crate) fn is_of_last_type(&self, of: TypeId) -> bool {
        self.last_type == of
    }

    /// Announces the type `of` of the next message, if the receiver compares types. `trace` is called if the receiver
    /// does not know the type and gets traces, and returns the trace of that message. Once the message is accepted,
    /// [`on_type_begun`](Self::on_type_begun) must be called.
    #[cold]
    pub(crate) fn begin_type(&mut self, of: TypeId, trace: impl FnOnce() -> Vec<u8>) {
        if !self.types.are_announced {
            return;
        }
        (self.last_shape, self.types.shapes, self.types.needs) = Default::default();
        let known = self.types.position(of);
        let at = known.unwrap_or(self.types.announced.len()) as u8;
        let frame = if of == Outbound::described_type() {
            LaneFrame::TypeSchema(TypeSchema { number: 0, news: Bytes::new() })
        } else if at == MessageType::MAX_TYPES {
            LaneFrame::MessageType(MessageType { number: 0, trace: Bytes::new() })
        } else if self.types.with_schemas {
            // The schema entries that the receiver needs are added once the message is encoded.
            LaneFrame::TypeSchema(TypeSchema { number: at + 1, news: Bytes::new() })
        } else {
            let trace = if known.is_some() { Vec::new() } else { trace() };
            LaneFrame::MessageType(MessageType { number: at + 1, trace: trace.into() })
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
    pub(crate) fn on_type_begun(&mut self, of: TypeId) {
        self.last_type = of;
        if self.types.are_announced
            && of != Outbound::described_type()
            && self.types.has_number_for(of)
            && self.types.position(of).is_none()
        {
            self.types.announced.push(AnnouncedType { of, schema: 0 });
        }
        self.note_type(of);
    }

    /// Whether the receiver may need a schema extension before the last accepted message.
    #[inline]
    pub(crate) fn has_news(&self) -> bool {
        self.last_shape.has_news
    }

    /// Announces what the receiver lacks of the schema of the last message, ahead of its frame.
    #[cold]
    pub(crate) fn announce_news(&mut self) {
        self.last_shape.has_news = false;
        let needs = std::mem::take(&mut self.types.needs);
        // Without a number, the type is not announced at all.
        let Some(at) = self.types.position(self.last_type) else {
            return;
        };
        let known = &mut self.types.announced[at].schema;
        if needs <= *known {
            return;
        }
        let news = SentSchema::of(self.last_type).log_from(*known);
        *known += news.len();
        let begin = LaneFrame::TypeSchema(TypeSchema { number: at as u8 + 1, news: Bytes::new() });
        if let Some(begin) = begin.encode_plain().filter(|_| !news.is_empty()) {
            self.unsent.extend_announcement(&begin, &news);
        }
    }

    /// Records the type of the message that was accepted last, and of those that follow.
    fn note_type(&mut self, of: TypeId) {
        let settled = self.settled();
        let runs = &mut self.types.runs;
        while runs.get(1).is_some_and(|(next, _)| *next <= settled) {
            runs.pop_front();
        }
        runs.push_back((self.accepted.messages.saturating_sub(1), of));
    }

    /// Returns what this lane knows about the type of the message `number`, which is in `frame`.
    pub(super) fn encoding_of(&self, number: u64, frame: &SentFrame) -> Encoding {
        let runs = &self.types.runs;
        let at = runs.partition_point(|(first, _)| *first <= number).checked_sub(1);
        match at.map_or_else(SentTypes::no_type, |at| runs[at].1) {
            of if of == SentTypes::no_type() || of == SentTypes::unknown_type() => {
                Encoding::Unknown
            }
            of if of == Self::described_type() => Encoding::SelfDescribing,
            of if of == SentTypes::letter_type() => Encoding::Letter(None),
            of => Encoding::Typed { of, trace: announced_trace(number, frame) },
        }
    }

    /// Stands for the type of all messages that begin with their schema.
    pub(crate) fn described_type() -> TypeId {
        TypeId::of::<SelfDescribingMarker>()
    }

    // ---- the types of rerouted messages ----

    /// The type as which this lane sends a message. `None` if it is not known.
    pub(super) fn type_here(&self, content: &Content) -> Option<TypeId> {
        if !self.types.with_schemas {
            return type_without_schemas(content);
        }
        if self.must_bring_schema(content) {
            return Some(Self::described_type());
        }
        // A receiver must not read it by the schema of another type.
        let unknown = Some(SentTypes::unknown_type());
        if self.can_describe(content) {
            content.rust_type()
        } else {
            unknown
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
        let Some(of) = content.rust_type() else {
            return false;
        };
        let is_known = self.types.position(of).is_some();
        let may_tell = self.types.has_number_for(of) && content.describes_itself();
        self.types.are_announced && (is_known || may_tell)
    }

    /// Announces the type `of` of a message that had another lane before, if it is known and differs from the last one.
    /// Otherwise removes the announcement of a message that was not accepted. Before a dead letter without a schema,
    /// turns off the receiver's type check. Once the message is accepted,
    /// [`on_rerouted_type_begun`](Self::on_rerouted_type_begun) must be called.
    pub(super) fn begin_rerouted_type(&mut self, content: &Content, of: Option<TypeId>) {
        if self.last_type == SentTypes::no_type() && self.unsent.has_filled_frame() {
            // The announcement belongs to a message that was not accepted.
            self.unsent.type_frame = None;
        }
        let Some(of) = of.filter(|of| !self.is_of_last_type(*of)) else {
            return;
        };
        if of == SentTypes::letter_type() || of == SentTypes::unknown_type() {
            // Type 0 is never compared. Otherwise the receiver would drop the letter if the type that was announced
            // last does not fit.
            if !self.types.announced.is_empty() {
                let number = 0;
                self.announce_type(&LaneFrame::MessageType(MessageType {
                    number,
                    trace: Bytes::new(),
                }));
            }
        } else if of == Self::described_type() || self.can_describe(content) {
            self.begin_type(of, || trace(content));
        }
    }

    /// Records that a message was accepted after [`begin_rerouted_type`](Self::begin_rerouted_type).
    pub(super) fn on_rerouted_type_begun(&mut self, content: &Content, of: Option<TypeId>) {
        match of {
            Some(of) if self.is_of_last_type(of) => {}
            Some(of) if of == SentTypes::letter_type() || of == SentTypes::unknown_type() => {
                self.last_type = of;
                self.note_type(of);
            }
            Some(of) if of == Self::described_type() || self.can_describe(content) => {
                self.on_type_begun(of);
            }
            // It counts as one of the type before, and the next message must announce its own.
            _ => {
                self.last_type = SentTypes::no_type();
                self.note_type(SentTypes::no_type());
            }
        }
    }
}

/// Returns the trace that was announced for the message `number`, if it is the first in its frame.
fn announced_trace(number: u64, frame: &SentFrame) -> Option<Bytes> {
    let announced = frame.type_frame.clone().filter(|_| frame.first_seq == number)?;
    match LaneFrame::decode(announced) {
        Ok(LaneFrame::MessageType(MessageType { trace, .. })) if !trace.is_empty() => Some(trace),
        _ => None,
    }
}

/// The type as which a message is sent to a receiver that does not support schemas. `None` if it is not known.
fn type_without_schemas(content: &Content) -> Option<TypeId> {
    match content {
        Content::Encoded { encoding: Encoding::Letter(_), .. } => Some(SentTypes::letter_type()),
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
