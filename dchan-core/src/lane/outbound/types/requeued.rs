//! Announces the types of rerouted messages.

use std::any::TypeId;

use bytes::Bytes;

use super::{LastShape, SentTypes};
use crate::{
    codec::schema::SentSchema,
    lane::{EncodeFault, Outbound, Requeued, RequeuedBody, SentType},
    wire::{LaneFrame, MessageType},
};

impl Outbound {
    /// Accepts a message of at most `max` bytes that had another lane before. The caller has checked that there is
    /// credit. The ledger does not count the message as accepted again.
    pub(crate) fn accept_requeued(
        &mut self,
        requeued: &Requeued,
        max: u64,
    ) -> Result<(), EncodeFault> {
        let of = self.type_here(requeued);
        let adopted = match self.adopt(requeued, max, of) {
            Err(EncodeFault::Encode(why)) if why.needs_names() && self.types.with_schemas => {
                self.adopt(requeued, max, Some(SentType::of_described()))
            }
            adopted => adopted,
        };
        adopted?;
        requeued.key.inspect(|key| self.hold_key(*key));
        Ok(())
    }

    /// Encodes a message as one of the type `of`.
    fn adopt(
        &mut self,
        requeued: &Requeued,
        max: u64,
        of: Option<TypeId>,
    ) -> Result<(), EncodeFault> {
        let Requeued { flags, body, receipt, schema, sent_type, .. } = requeued;
        let is_described = of == Some(SentType::of_described());
        self.begin_requeued_type(requeued, of);
        let mut passed = None;
        self.append(*flags, &mut receipt.clone(), max, |writer, last, types| match body {
            RequeuedBody::Encoded(pieces) => {
                let prefix = || schema.clone().or_else(|| sent_type.as_ref()?.schema_prefix());
                let prefix = is_described.then(prefix).flatten();
                prefix.iter().chain(pieces).for_each(|piece| writer.write(piece));
                // Nothing is known of its shape, so the receiver gets the whole schema.
                types.require_all(last);
                Ok(())
            }
            RequeuedBody::Value(value) if is_described => {
                passed = value.encode_described(writer)?;
                Ok(())
            }
            RequeuedBody::Value(value) => {
                let encoded = value.encode(writer)?;
                passed = encoded.passed;
                types.on_shape(last, encoded.shape, |shape| value.needs(shape))
            }
        })?;
        passed.into_iter().for_each(|passed| self.hold_passed(*passed));
        self.on_requeued_type_begun(requeued, of);
        if self.has_news() {
            self.announce_news();
        }
        Ok(())
    }

    /// The type as which this lane sends a message. `None` if it is not known.
    fn type_here(&self, requeued: &Requeued) -> Option<TypeId> {
        if !self.types.with_schemas {
            return requeued.type_id();
        }
        if requeued.schema.is_some() || self.is_beyond_numbers(requeued) {
            return Some(SentType::of_described());
        }
        // A receiver must not read it by the schema of another type.
        let unknown = Some(SentTypes::unknown_type());
        if self.can_describe(requeued) { requeued.type_id() } else { unknown }
    }

    /// Whether a message can bring its schema, and must do so as the lane has no number left for its type.
    fn is_beyond_numbers(&self, requeued: &Requeued) -> bool {
        let is_value = matches!(requeued.body, RequeuedBody::Value(_));
        let has_schema = |of| is_value || SentSchema::find(of).is_some();
        requeued.type_id().is_some_and(|of| self.lacks_number_for(of) && has_schema(of))
    }

    /// Whether the receiver will compare the type of this message, which had another lane before, with its own.
    pub(crate) fn can_describe(&self, requeued: &Requeued) -> bool {
        if requeued.needs_schemas() || requeued.schema.is_some() || self.is_beyond_numbers(requeued)
        {
            return self.types.with_schemas;
        }
        let Some(of) = requeued.type_id() else { return false };
        let is_known = self.types.position(of).is_some();
        let may_tell = self.types.has_number_for(of) && requeued.describes_itself();
        self.types.are_announced && (is_known || may_tell)
    }

    /// Announces the type `of` of a message that had another lane before, if it is known and differs from the last one.
    /// Otherwise removes the announcement of a message that was not accepted. Before a dead letter without a schema,
    /// turns off the receiver's type check. Once the message is accepted,
    /// [`on_requeued_type_begun`](Self::on_requeued_type_begun) must be called.
    fn begin_requeued_type(&mut self, requeued: &Requeued, of: Option<TypeId>) {
        if self.last_type == SentTypes::no_type() && self.unsent.has_filled_frame() {
            // The announcement belongs to a message that was not accepted.
            self.unsent.type_frame = None;
        }
        let Some(of) = of.filter(|of| !self.is_of_last_type(*of)) else { return };
        if of == SentType::of_letter() || of == SentTypes::unknown_type() {
            // Type 0 is never compared. Otherwise the receiver would drop the letter if the type that was announced
            // last does not fit.
            if !self.types.announced.is_empty() {
                let number = 0;
                self.announce_type(&LaneFrame::MessageType(MessageType {
                    number,
                    trace: Bytes::new(),
                }));
            }
        } else if of == SentType::of_described() || self.can_describe(requeued) {
            self.begin_type(of, || requeued.trace());
        }
    }

    /// Records that a message was accepted after [`begin_requeued_type`](Self::begin_requeued_type).
    fn on_requeued_type_begun(&mut self, requeued: &Requeued, of: Option<TypeId>) {
        match of {
            Some(of) if self.is_of_last_type(of) => {}
            Some(of) if of == SentType::of_letter() || of == SentTypes::unknown_type() => {
                self.last_type = of;
                self.note_type(of);
            }
            Some(of) if of == SentType::of_described() || self.can_describe(requeued) => {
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

impl Requeued {
    /// The trace of the message, for a receiver that knows no schemas. Empty if it is not known.
    fn trace(&self) -> Vec<u8> {
        let Some(SentType { of, trace }) = &self.sent_type else { return Vec::new() };
        match (&self.body, trace) {
            (RequeuedBody::Value(value), _) => value.value().trace(),
            (_, Some(trace)) => trace.clone().into(),
            (RequeuedBody::Encoded(pieces), None) => {
                let schema = SentSchema::find(*of);
                schema.map(|schema| schema.trace_of(&pieces.concat())).unwrap_or_default()
            }
        }
    }
}
