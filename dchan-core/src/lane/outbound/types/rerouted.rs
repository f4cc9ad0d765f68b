//! Announces the types of rerouted messages.

use std::any::TypeId;

use bytes::Bytes;

use super::{LastShape, SentTypes};
use crate::{
    codec::schema::SentSchema,
    lane::{Content, EncodeFault, Encoding, Message, Outbound},
    wire::{LaneFrame, MessageType},
};

impl Outbound {
    /// Accepts a message of at most `max` bytes that was in the router's backlog, and takes its receipt. The caller has
    /// checked that there is credit. The ledger does not count the message as accepted again.
    pub(crate) fn adopt(&mut self, message: &mut Message, max: u64) -> Result<(), EncodeFault> {
        let of = self.type_here(&message.content);
        match self.adopt_as(message, max, of) {
            Err(EncodeFault::Encode(why)) if why.needs_names() && self.types.with_schemas => {
                self.adopt_as(message, max, Some(Self::described_type()))
            }
            adopted => adopted,
        }
    }

    /// Encodes a message as one of the type `of`.
    fn adopt_as(
        &mut self,
        Message { flags, content, meta }: &mut Message,
        max: u64,
        of: Option<TypeId>,
    ) -> Result<(), EncodeFault> {
        let is_described = of == Some(Self::described_type());
        self.begin_rerouted_type(content, of);
        let mut passed = None;
        self.append(*flags, Some(meta), max, |writer, last, types| match &*content {
            Content::Encoded { pieces, encoding } => {
                let prefix = is_described.then(|| encoding.prefix()).flatten();
                prefix.iter().chain(pieces).for_each(|piece| writer.write(piece));
                // Nothing is known of its shape, so the receiver gets the whole schema.
                types.require_all(last);
                Ok(())
            }
            Content::Value(value) if is_described => {
                passed = value.encode_described(writer)?;
                Ok(())
            }
            Content::Value(value) => {
                let encoded = value.encode(writer)?;
                passed = encoded.passed;
                types.on_shape(last, encoded.shape, |shape| value.needs(shape))
            }
        })?;
        passed.into_iter().for_each(|passed| self.hold_passed(*passed));
        self.on_rerouted_type_begun(content, of);
        if self.has_news() {
            self.announce_news();
        }
        Ok(())
    }

    /// The type as which this lane sends a message. `None` if it is not known.
    fn type_here(&self, content: &Content) -> Option<TypeId> {
        if !self.types.with_schemas {
            return type_without_schemas(content);
        }
        if self.must_bring_schema(content) {
            return Some(Self::described_type());
        }
        // A receiver must not read it by the schema of another type.
        let unknown = Some(SentTypes::unknown_type());
        if self.can_describe(content) { content.rust_type() } else { unknown }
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
        let Some(of) = content.rust_type() else { return false };
        let is_known = self.types.position(of).is_some();
        let may_tell = self.types.has_number_for(of) && content.describes_itself();
        self.types.are_announced && (is_known || may_tell)
    }

    /// Announces the type `of` of a message that had another lane before, if it is known and differs from the last one.
    /// Otherwise removes the announcement of a message that was not accepted. Before a dead letter without a schema,
    /// turns off the receiver's type check. Once the message is accepted,
    /// [`on_rerouted_type_begun`](Self::on_rerouted_type_begun) must be called.
    fn begin_rerouted_type(&mut self, content: &Content, of: Option<TypeId>) {
        if self.last_type == SentTypes::no_type() && self.unsent.has_filled_frame() {
            // The announcement belongs to a message that was not accepted.
            self.unsent.type_frame = None;
        }
        let Some(of) = of.filter(|of| !self.is_of_last_type(*of)) else { return };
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
    fn on_rerouted_type_begun(&mut self, content: &Content, of: Option<TypeId>) {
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

impl SentTypes {
    /// Schedules the announcement of the whole schema of the last type.
    fn require_all(&mut self, last: &mut LastShape) {
        if self.with_schemas {
            self.needs = usize::MAX;
            last.has_news = true;
        }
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
