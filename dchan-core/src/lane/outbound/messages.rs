//! How a message enters the frames of a lane, and how it is restored from them if it leaves without an outcome.
//!
//! The receiver's part of its [`Meta`] is encoded in front of the message. The lane keeps the rest beside its frames,
//! until the message is settled or leaves.
//!
//! # Words
//!
//! - A lane *accepts* a new message, and *adopts* one from the router's backlog, which was counted as accepted before.
//! - The *block* is the encoding of the receiver's part of `Meta`. A *restricted* message may not go to every receiver,
//!   or is on its last attempt.
//! - Values with the same *shape* need the same part of the schema. For a new shape, `log_len_for` returns how many
//!   bytes of the type's schema the receiver must know.
//! - A *shared* message is a broadcast that was encoded once for all lanes.
//! - *Passed* objects are the senders of private channels inside a message, which must learn its outcome.

use std::{any::TypeId, ops::Range, sync::Arc};

use bytes::Bytes;

use super::{
    Outbound,
    types::{LastShape, SentTypes},
};
use crate::{
    codec::{EncodeError, schema::SentSchema},
    lane::{
        ByNumber, Content, EncodeFault, Encoding, Key, Message, Meta, Outcome, PassedObjects,
        ReceiptCell, RecordWriter, SharedMessage, Volume, send_buffer::SentFrame,
    },
    wire::Flags,
};

/// The parts of the unsettled messages' [`Meta`] that their frames do not contain.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct RetainedMeta {
    receipts: ByNumber<Arc<ReceiptCell>>,
    keys: ByNumber<Key>,
    /// The other fields, for the few messages that are [restricted](Meta::is_restricted).
    others: ByNumber<Box<Meta>>,
}

impl Outbound {
    // ---- into the lane ----

    /// Encodes a message of at most `max` bytes into the send buffer, and takes its receipt out of `meta`. An error
    /// changes nothing. The caller has checked that there is credit.
    #[inline]
    pub(crate) fn accept(
        &mut self,
        flags: Flags,
        meta: Option<&mut Meta>,
        max: u64,
        encode: impl FnOnce(&mut RecordWriter<'_>) -> Result<(), EncodeError>,
    ) -> Result<(), EncodeFault> {
        self.append(flags, meta, max, |writer, _, _| encode(writer))?;
        self.ledger.accepted += 1;
        Ok(())
    }

    /// As [`accept`](Self::accept), for an `encode` that gets the schema of the announced type, and returns the
    /// [shape](super::types) of the message. If the shape is new, `log_len_for` is called, and returns how many bytes
    /// of the schema the receiver must know. If the lane then [has an update](Self::has_schema_update), the caller must
    /// [announce it](Self::announce_schema_update).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn accept_shaped(
        &mut self,
        flags: Flags,
        meta: Option<&mut Meta>,
        max: u64,
        encode: impl FnOnce(&mut RecordWriter<'_>, &SentSchema) -> Result<u64, EncodeError>,
        log_len_for: impl FnOnce(u64) -> Result<usize, EncodeError>,
    ) -> Result<(), EncodeFault> {
        self.append(
            flags,
            meta,
            max,
            #[cfg_attr(not(debug_assertions), inline(always))]
            |writer, last_shape, types| {
                let shape = encode(writer, last_shape.schema())?;
                if last_shape.differs_from(shape) {
                    types.on_shape(last_shape, shape, log_len_for)
                } else {
                    Ok(())
                }
            },
        )?;
        self.ledger.accepted += 1;
        Ok(())
    }

    /// As [`accept_shaped`](Self::accept_shaped), for a broadcast that is encoded already. `shape` is `None` if the
    /// message begins with its own schema.
    pub(crate) fn accept_shared(
        &mut self,
        message: &SharedMessage,
        shape: Option<u64>,
        log_len_for: impl FnOnce(u64) -> Result<usize, EncodeError>,
    ) -> Result<(), EncodeError> {
        if let Some(shape) = shape
            && self.last_shape.differs_from(shape)
        {
            self.types.on_shape(&mut self.last_shape, shape, log_len_for)?;
        }

        self.unsent.append_shared(message);
        self.on_appended(message.size());
        self.ledger.accepted += 1;
        Ok(())
    }

    /// The lowest offset of an unsent broadcast in the channel's stream, the bytes that travel through relays. `None`
    /// if no unsent message is in that stream.
    pub(crate) fn first_in_stream(&self) -> Option<u64> {
        self.unsent.first_in_stream()
    }

    /// Accepts a message of at most `max` bytes that was in the router's backlog, and takes its receipt. The caller has
    /// checked that there is credit. The ledger does not count the message as accepted again.
    pub(crate) fn adopt(&mut self, message: &mut Message, max: u64) -> Result<(), EncodeFault> {
        let sent_as = self.type_to_send_as(&message.content);
        match self.adopt_as(message, max, sent_as) {
            // Only encoding shows that postcard cannot represent a value. It is then written with names, behind its
            // schema.
            Err(EncodeFault::Encode(why)) if why.needs_names() => {
                self.adopt_as(message, max, Self::described_type())
            }
            adopted => adopted,
        }
    }

    /// Encodes a message from the backlog, and announces it as being of the type `sent_as`.
    fn adopt_as(
        &mut self,
        message: &mut Message,
        max: u64,
        sent_as: TypeId,
    ) -> Result<(), EncodeFault> {
        let Message { flags, content, meta } = message;
        let begins_with_schema = sent_as == Self::described_type();
        let is_new_type = !self.is_of_last_type(sent_as);
        if is_new_type {
            self.begin_type(sent_as);
        }

        let mut passed = None;
        self.append(*flags, Some(meta), max, |writer, last_shape, types| match &*content {
            Content::Encoded { pieces, encoding } => {
                if begins_with_schema && let Some(schema) = encoding.prefix() {
                    writer.write(&schema);
                }
                for piece in pieces {
                    writer.write(piece);
                }
                // The shape of an encoded message is not known, so the receiver gets the whole schema.
                types.require_all(last_shape);
                Ok(())
            }
            Content::Value(value) if begins_with_schema => {
                passed = value.encode_described(writer)?;
                Ok(())
            }
            Content::Value(value) => {
                let encoded = value.encode(writer, last_shape.schema())?;
                passed = encoded.passed;
                if last_shape.differs_from(encoded.shape) {
                    types.on_shape(last_shape, encoded.shape, |shape| value.log_len_for(shape))?;
                }
                Ok(())
            }
        })?;

        if let Some(passed) = passed {
            self.hold_passed(*passed);
        }
        if is_new_type {
            self.on_type_begun(sent_as);
        }
        if self.has_schema_update() {
            self.announce_schema_update();
        }
        Ok(())
    }

    /// Registers objects to be notified of the outcome of the last accepted message. They are also notified that the
    /// message may be redelivered, unless it is a request: a caller encodes a request again for each retry.
    #[cold]
    pub(crate) fn hold_passed(&mut self, PassedObjects(objects): PassedObjects) {
        if !self.namespace.is_service() {
            for object in &objects {
                object.may_come_again();
            }
        }

        let last = self.accepted.messages.saturating_sub(1);
        self.meta.ensure_receipt(last).hold_passed(objects);
    }

    /// Keeps the key of the message that was accepted last. No frame has the key, and the router needs it if the
    /// message is returned.
    #[inline]
    pub(crate) fn hold_key(&mut self, key: Key) {
        self.meta.keep_key(self.accepted.messages.saturating_sub(1), key);
    }

    /// Whether any unsettled message has a key.
    pub(crate) fn has_keys(&self) -> bool {
        self.meta.keys.iter_from(0).next().is_some()
    }

    /// Whether the message that was accepted last has completed a frame.
    #[inline]
    pub(crate) fn has_filled_frame(&self) -> bool {
        self.unsent.has_filled_frame()
    }

    /// Encodes a message of at most `max` bytes into the send buffer, and keeps its metadata.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn append(
        &mut self,
        flags: Flags,
        meta: Option<&mut Meta>,
        max: u64,
        encode: impl FnOnce(
            &mut RecordWriter<'_>,
            &mut LastShape,
            &mut SentTypes,
        ) -> Result<(), EncodeError>,
    ) -> Result<(), EncodeFault> {
        let block = meta.as_deref().filter(|meta| meta.has_block());
        let mut flags = meta.as_ref().map_or(flags, |meta| meta.flags(flags));
        if block.is_some() {
            flags = flags.with(Flags::HEADERS);
        }

        let last_shape = &mut self.last_shape;
        let types = &mut self.types;
        let bytes = self.unsent.append(
            flags,
            max,
            #[cfg_attr(not(debug_assertions), inline(always))]
            |writer| {
                if let Some(meta) = block {
                    meta.put_block(writer);
                }
                encode(writer, last_shape, types)
            },
        )?;

        // The receipt moves only after the encoding has succeeded, so that an error leaves `meta` as it was.
        if let Some(meta) = meta {
            self.meta.keep(self.accepted.messages, meta);
        }
        self.on_appended(bytes);
        Ok(())
    }

    /// Counts a message of this size that was added to the send buffer.
    #[inline(always)]
    fn on_appended(&mut self, bytes: u64) {
        self.accepted += Volume::new(1, bytes);
        self.held += Volume::new(1, bytes);
        self.signals.active = true;
    }

    // ---- out of the lane ----

    /// Marks the request with that receipt as withdrawn, if nothing of it was sent, and settles the receipt as
    /// [`Outcome::NoReceiver`]. The request is still sent, but its receiver does not run it. Returns `false` if the
    /// lane does not have the request, or its receiver may have it.
    pub(crate) fn withdraw(&mut self, receipt: &Arc<ReceiptCell>) -> bool {
        let Some(number) = self.meta.find(receipt, self.sent.messages) else {
            return false;
        };

        let is_withdrawn = self.unsent.withdraw(number - self.sent.messages);
        if is_withdrawn {
            self.meta.take(number).settle(Outcome::NoReceiver);
        }
        is_withdrawn
    }

    /// Splits frames into messages, and appends those whose number `is_wanted` to `into`, with their numbers and
    /// metadata. The first frames may continue a large message that is the last one in `into`.
    pub(super) fn unpack(
        &mut self,
        frames: Vec<SentFrame>,
        is_wanted: impl Fn(u64) -> bool,
        into: &mut Vec<(u64, Message)>,
    ) {
        for frame in frames {
            let Some(chunk) = frame.chunk else {
                for (seq, record) in (frame.first_seq..).zip(frame.records()) {
                    if is_wanted(seq) {
                        let encoding = self.encoding_of(seq);
                        let message = self.restore(seq, record.flags, record.body, encoding);
                        into.push((seq, message));
                    }
                }
                continue;
            };

            // A large message is always wanted: its frames are dropped as soon as it is settled.
            let piece = frame.chunk_body();
            if !chunk.first
                && let Some((_, message)) = into.last_mut()
                && let Content::Encoded { pieces, .. } = &mut message.content
            {
                pieces.push(piece);
            } else {
                let seq = frame.first_seq;
                let encoding = self.encoding_of(seq);
                let message = self.restore(seq, chunk.flags, piece, encoding);
                into.push((seq, message));
            }
        }
    }

    /// Restores the message `seq` with its metadata. `piece` is the message, or its first chunk.
    fn restore(
        &mut self,
        seq: u64,
        mut flags: Flags,
        mut piece: Bytes,
        encoding: Encoding,
    ) -> Message {
        let mut meta = self.meta.take(seq);
        meta.read_block(&mut flags, &mut piece);

        if self.leads_to_worker() && seq < self.sent.messages {
            // The worker may have derived the job's id from this lane, so later attempts must carry that id.
            meta.job = meta.job.or(self.job_origin.map(|origin| origin.job(seq)));
        }

        Message::encoded(flags, vec![piece], encoding, meta)
    }
}

impl RetainedMeta {
    /// Takes the receipt out of `meta`, and copies what else the frame of its message lacks.
    #[inline(always)]
    fn keep(&mut self, number: u64, meta: &mut Meta) {
        // A message that has only headers is complete in its frame, and costs no call.
        if meta.is_restricted() || meta.receipt.is_some() || meta.key.is_some() {
            self.keep_fields(number, meta);
        }
    }

    /// The part of [`keep`](Self::keep) that is not inlined into each sender.
    fn keep_fields(&mut self, number: u64, meta: &mut Meta) {
        if let Some(receipt) = meta.receipt.take() {
            self.receipts.push(number, receipt);
        }
        if let Some(key) = meta.key {
            self.keys.push(number, key);
        }
        if meta.is_restricted() {
            self.others.push(number, Box::new(Meta { key: None, ..meta.clone() }));
        }
    }

    /// Keeps the key of the newest message.
    #[inline]
    fn keep_key(&mut self, number: u64, key: Key) {
        self.keys.push(number, key);
    }

    /// Returns the receipt of the newest message, and creates it if there is none.
    fn ensure_receipt(&mut self, number: u64) -> Arc<ReceiptCell> {
        if let Some(receipt) = self.receipts.get(number) {
            return receipt.clone();
        }

        let receipt = Arc::new(ReceiptCell::with_delayed_ack());
        self.receipts.push(number, receipt.clone());
        receipt
    }

    /// Returns the number of the message with this receipt, among the messages from the number `first` on.
    fn find(&self, receipt: &Arc<ReceiptCell>, first: u64) -> Option<u64> {
        let found = self.receipts.iter_from(first).find(|(_, other)| Arc::ptr_eq(other, receipt));
        found.map(|(number, _)| *number)
    }

    /// Removes the metadata of a message that leaves the lane.
    fn take(&mut self, number: u64) -> Meta {
        Meta {
            receipt: self.receipts.take(number),
            key: self.keys.take(number),
            ..Meta::from_boxed(self.others.take(number))
        }
    }

    /// Drops the metadata of settled messages, and returns their receipts for the caller to settle.
    pub(super) fn settle(
        &mut self,
        numbers: Range<u64>,
    ) -> impl Iterator<Item = (u64, Arc<ReceiptCell>)> {
        self.keys.forget(numbers.clone());
        self.others.forget(numbers.clone());
        self.receipts.drain(numbers)
    }
}

/// For tests that search through states. Their messages have only receipts.
#[cfg(test)]
impl std::hash::Hash for RetainedMeta {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.receipts.hash(state);
    }
}
