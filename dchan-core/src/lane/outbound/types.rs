//! The sender's half of schema evolution: announces message types, so that the receiver can convert messages to its own
//! type (rule `lane-schemas`).
//!
//! The receiver gets a [schema](crate::codec::schema), which is extended whenever a message needs more of it. The
//! extension is sent immediately before the frame of that message, and retransmitted with it. A type applies to all
//! following messages until another one is announced. A message carries its own schema if its type needs field names,
//! or if the lane has used up its [`TypeSchema::MAX_TYPES`] type numbers.
//!
//! The *shape* of a message is a number that the encoder returns. Only a message with another shape than the one before
//! can need more of the schema. The entries of the schema that the receiver lacks for it are a *schema update*. A
//! *described* message is one that begins with its own schema.
//!
//! The *last type* is that of the newest message; a message of the same type needs no announcement. An announcement
//! takes two steps, because encoding may fail in between: `begin_type` queues it, and `on_type_begun` records it once
//! the message is accepted. A lane also remembers the type of each unsettled message, in *runs*, so that a message
//! which leaves can be described to its next receiver.

use std::{any::TypeId, collections::VecDeque, sync::Arc};

use bytes::Bytes;

use super::Outbound;
use crate::{
    codec::{EncodeError, schema::SentSchema},
    lane::{Content, Encoding},
    wire::{LaneFrame, TypeSchema},
};

// These types exist only for their `TypeId`, which differs from that of every message. The functions that return the
// ids say what each one stands for.
struct NoType;
struct UnknownType;
struct DescribedType;

/// The message types that have been announced to the receiver of a lane.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct SentTypes {
    /// Ordered by their numbers in the lane, which begin at 1.
    announced: Vec<AnnouncedType>,
    /// The types of the unsettled messages, run-length encoded: the number of the first message of each run, and its
    /// type.
    runs: VecDeque<(u64, TypeId)>,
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
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct LastShape {
    /// The schema of the type that was announced last. The encoder needs it for each message.
    schema: Arc<SentSchema>,
    /// 0, which is no shape, until a message of the last type has been encoded.
    shape: u64,
    /// The schema may have to be extended before that message.
    has_schema_update: bool,
}

impl LastShape {
    pub(super) fn new(type_id: TypeId) -> Self {
        Self { schema: SentSchema::of(type_id), shape: 0, has_schema_update: false }
    }

    #[inline]
    pub(super) fn schema(&self) -> &SentSchema {
        &self.schema
    }

    #[inline]
    pub(super) fn differs_from(&self, shape: u64) -> bool {
        self.shape != shape
    }
}

/// Leaves out the schema, which all lanes share.
#[cfg(test)]
impl std::hash::Hash for LastShape {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.shape, self.has_schema_update).hash(state);
    }
}

impl SentTypes {
    /// The value of `last_type` in a lane whose next message must announce its type.
    pub(super) fn no_type() -> TypeId {
        TypeId::of::<NoType>()
    }

    /// Stands for the type of rerouted messages whose schema is not known.
    fn unknown_type() -> TypeId {
        TypeId::of::<UnknownType>()
    }

    /// Handles a message whose shape differs from that of the last message. `log_len_for` returns how many
    /// bytes of the schema the receiver must know.
    #[cold]
    pub(super) fn on_shape(
        &mut self,
        last: &mut LastShape,
        shape: u64,
        log_len_for: impl FnOnce(u64) -> Result<usize, EncodeError>,
    ) -> Result<(), EncodeError> {
        let needed_len = log_len_for(shape)?;
        self.needed_schema_len = self.needed_schema_len.max(needed_len);

        last.has_schema_update = true;
        last.shape = shape;
        Ok(())
    }

    /// Returns the index of a type among the announced ones. Its number in the lane is one higher.
    fn position(&self, type_id: TypeId) -> Option<usize> {
        self.announced.iter().position(|announced| announced.type_id == type_id)
    }

    /// Whether a type has a number in the lane, or a number is left for it.
    fn has_number_for(&self, type_id: TypeId) -> bool {
        self.announced.len() < TypeSchema::MAX_TYPES.into() || self.position(type_id).is_some()
    }

    /// Schedules the announcement of the whole schema of the last type.
    pub(super) fn require_all(&mut self, last: &mut LastShape) {
        self.needed_schema_len = usize::MAX;
        last.has_schema_update = true;
    }
}

impl Outbound {
    /// Whether a message of this type must begin with its schema, as the lane has no number left for the type.
    pub(crate) fn lacks_number_for(&self, type_id: TypeId) -> bool {
        !self.types.has_number_for(type_id)
    }

    /// Whether a message of this type can follow without an announcement by [`begin_type`](Self::begin_type).
    #[inline]
    pub(crate) fn is_of_last_type(&self, type_id: TypeId) -> bool {
        self.last_type == type_id
    }

    /// Announces the type of the next message. The caller has checked that the lane does not [lack a
    /// number](Self::lacks_number_for) for it. Once the message is accepted, [`on_type_begun`](Self::on_type_begun)
    /// must be called.
    #[cold]
    pub(crate) fn begin_type(&mut self, type_id: TypeId) {
        // Shapes say nothing about another type.
        self.last_shape = LastShape::new(type_id);
        self.types.needed_schema_len = 0;

        let frame = if type_id == Self::described_type() {
            // The number 0 says that each message begins with its schema.
            LaneFrame::TypeSchema(TypeSchema { number: 0, update: Bytes::new() })
        } else if type_id == SentTypes::unknown_type() {
            // Without an announcement, the receiver would read the message by the schema of the type before it.
            LaneFrame::UnknownType
        } else {
            // A new type is announced with the next free number, which becomes its own once the message is accepted.
            // The schema entries that the receiver needs are added once the message is encoded.
            let position = self.types.position(type_id).unwrap_or(self.types.announced.len());
            LaneFrame::TypeSchema(TypeSchema { number: position as u8 + 1, update: Bytes::new() })
        };

        // If the message is not accepted, the next one must announce its type again.
        self.last_type = SentTypes::no_type();
        if let Some(frame) = frame.encode_plain() {
            self.unsent.announce_type(frame);
        }
    }

    /// Records that the message was accepted whose type was [announced](Self::begin_type).
    #[cold]
    pub(crate) fn on_type_begun(&mut self, type_id: TypeId) {
        self.last_type = type_id;

        let gets_number = type_id != Self::described_type()
            && type_id != SentTypes::unknown_type()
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

        // Only a type with a number has a schema in the lane.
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

    /// Returns what this lane knows about the type of the message `number`.
    pub(super) fn encoding_of(&self, number: u64) -> Encoding {
        // The message belongs to the last run that begins with it or before it.
        let runs = &self.types.runs;
        let runs_begun = runs.partition_point(|(first, _)| *first <= number);
        let Some(index) = runs_begun.checked_sub(1) else {
            return Encoding::Unknown;
        };
        let (_, type_id) = runs[index];

        if type_id == SentTypes::unknown_type() {
            Encoding::Unknown
        } else if type_id == Self::described_type() {
            Encoding::SelfDescribing
        } else {
            Encoding::Typed(type_id)
        }
    }

    /// Stands for the type of all messages that begin with their schema.
    pub(crate) fn described_type() -> TypeId {
        TypeId::of::<DescribedType>()
    }

    /// The type as which this lane sends a message from the router's backlog.
    pub(super) fn type_to_send_as(&self, content: &Content) -> TypeId {
        let type_id = match content {
            Content::Value(value) => value.value().sent_type(),
            Content::Encoded { encoding, .. } => match *encoding {
                Encoding::Typed(of) if SentSchema::find(of).is_some() => of,
                Encoding::Typed(_) | Encoding::Unknown => return SentTypes::unknown_type(),
                Encoding::SelfDescribing => return Self::described_type(),
            },
        };

        if self.lacks_number_for(type_id) {
            Self::described_type()
        } else {
            type_id
        }
    }
}
