//! Decodes the messages of a batch, one at a time.
//!
//! A *record* is a small, encoded message from another node. A *value* comes from a sender in this process, and is not
//! encoded. Here, a `slot` is the variable that a message is decoded into.
//!
//! A sending node *announces* the type of its messages. That type *fits*, or is compatible, once a message has shown
//! that postcard alone decodes it correctly. Until then, the `AnnouncedType` checks or converts each message. `host` is
//! the node, which opens any `Sender` inside a message.

use std::{
    any::{Any, TypeId},
    future::Future,
    sync::Arc,
};

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::HostNode;
use crate::{
    Headers, Namespace, NodeId,
    codec::{reason_of_failure, schema::DecodeSlot},
    headers::HeaderBlock,
    inbox::{AnnouncedType, Batch, Body, DecodeError, log_difference},
    lane::{AccountId, CopyMark, Encodable, ErasedQueue, Meta},
    router::{LocalItem, Values},
    wire::{Flags, Record, RecordCursor, Records},
};

/// The maximum allocation, in bytes, of a queue of values that is kept for reuse.
const MAX_SPARE_QUEUE_BYTES: usize = 16 * 1024;

/// The batch that a receiver is processing.
pub(super) struct DecodedBatch {
    pub(super) lane: AccountId,
    pub(super) from: NodeId,
    /// The size of all its messages.
    bytes: u64,
    items: Items,
    /// The type that the sending node announced, unless it is known to be compatible.
    announced_type: Option<Arc<AnnouncedType>>,
    /// Why the last message could not be decoded.
    error: Option<DecodeError>,
}

/// The messages that are left in a batch.
enum Items {
    /// Records that postcard alone can decode.
    Records(RecordCursor),
    /// Records whose type may be incompatible.
    Unverified(Records),
    Single(Single),
    /// [`Values`] of the receiver's type.
    Values(Box<dyn ErasedQueue>),
    /// Values from a sender in this process whose type differs from the receiver's.
    Foreign(ForeignValues),
}

/// The next message of a batch of records, which is still in the batch.
pub(super) struct NextRecord<'a> {
    records: &'a mut RecordCursor,
    /// Gets the reason if the message cannot be decoded.
    error: &'a mut Option<DecodeError>,
    flags: Flags,
    len: usize,
}

/// Values from this process that are converted by encoding them and decoding them as the receiver's type.
struct ForeignValues {
    queue: Box<dyn ErasedQueue>,
    /// Whether a message may go back to its sender after it was returned to the application.
    keeps_original: bool,
    /// With `keeps_original`, the originals of the unsettled messages, oldest first, each in a queue of its own.
    originals: Vec<Box<dyn ErasedQueue>>,
    /// The message that was removed last, if it could not be converted.
    unreadable: Option<Box<dyn ErasedQueue>>,
}

/// The only message of its batch, in pieces: a large message, or a rerouted one.
struct Single {
    flags: Flags,
    /// The pieces of the message, without its headers.
    pieces: Vec<Bytes>,
    /// The size with headers, if they were among the pieces.
    bytes: u64,
    meta: Option<Box<Meta>>,
    /// The receiver has decoded the message. The pieces stay, so that it can be [put back](DecodedBatch::put_back).
    is_removed: bool,
}

/// The variable that a receiver puts the next message into. It is the only part of receiving that depends on the type.
pub(super) trait ValueSlot: DecodeSlot {
    /// Shows the metadata of a broadcast that is about to be decoded, and its lane if it may come from another process.
    fn on_meta(&mut self, _meta: &Meta, _lane: Option<AccountId>) {}

    /// Moves the first value of a queue of the same type into the variable, and returns the rest of its item.
    fn pop_from(&mut self, queue: &mut dyn ErasedQueue) -> Option<LocalItem<()>>;

    /// Empties the variable.
    fn clear(&mut self);
}

impl<T: DeserializeOwned + 'static> ValueSlot for Option<T> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn pop_from(&mut self, queue: &mut dyn ErasedQueue) -> Option<LocalItem<()>> {
        if let Some(values) = Values::<T>::of_mut(queue)
            && let Some(LocalItem { value, bytes, flags, meta }) = values.0.pop_front()
        {
            *self = Some(value);
            return Some(LocalItem { value: (), bytes, flags, meta });
        }
        None
    }

    fn clear(&mut self) {
        *self = None;
    }
}

/// A message that was removed from a batch. Its value is in the [`ValueSlot`].
pub(super) struct Item {
    /// `false` if the message cannot be decoded, so that the slot is empty.
    pub(super) is_decoded: bool,
    pub(super) flags: Flags,
    pub(super) bytes: u64,
    pub(super) meta: Option<Box<Meta>>,
}

/// What is left of a message whose decoding has panicked.
pub(super) struct LostMessage {
    pub(super) bytes: u64,
    /// The message, if its sender may be in this process.
    pub(super) body: Option<Body>,
}

impl DecodedBatch {
    /// Prepares a batch from the inbox. This decodes nothing yet, and only decides whether the type of each message
    /// must be checked first. With `settles_on_next`, messages that were returned to the application may still go back
    /// to their sender. `own_values` identifies [`Values`] of the receiver's type.
    pub(super) fn new(batch: Batch, settles_on_next: bool, own_values: TypeId) -> Self {
        let Batch { account, from, bytes, body, announced_type, .. } = batch;

        let announced_type = announced_type.filter(|announced| !announced.fits());

        let items = match body {
            Body::Records(records) if announced_type.is_some() => Items::Unverified(records),
            Body::Records(records) => Items::Records(RecordCursor::new(records)),
            Body::Single { mut flags, mut pieces, meta } => {
                // The metadata is in the first piece if the message comes from another node.
                let detached = pieces.first_mut().and_then(|first| Meta::detach(&mut flags, first));
                let meta = detached.or(meta);
                Items::Single(Single { flags, pieces, bytes, meta, is_removed: false })
            }
            Body::Values(queue) if (&*queue as &dyn Any).type_id() == own_values => {
                Items::Values(queue)
            }
            Body::Values(queue) => Items::Foreign(ForeignValues {
                queue,
                keeps_original: settles_on_next,
                originals: Vec::new(),
                unreadable: None,
            }),
        };

        Self { lane: account, from, bytes, items, announced_type, error: None }
    }

    /// Drops what was kept so that the messages removed so far could be put back.
    pub(super) fn forget_originals(&mut self) {
        if let Items::Foreign(values) = &mut self.items {
            values.originals.clear();
            values.unreadable = None;
        }
    }

    /// Whether all messages were removed, so that the receiver needs the next batch.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn is_empty(&self) -> bool {
        match &self.items {
            Items::Records(records) => records.is_empty(),
            Items::Unverified(records) => records.0.is_empty(),
            Items::Single(single) => single.is_removed,
            Items::Values(queue) | Items::Foreign(ForeignValues { queue, .. }) => queue.len() == 0,
        }
    }

    /// Returns the next message if the batch holds records of a compatible type. Returns `None` for other batches, at
    /// the end of the batch, and for a broadcast copy with metadata.
    #[inline]
    pub(super) fn next_record(&mut self) -> Option<NextRecord<'_>> {
        let Items::Records(records) = &mut self.items else {
            return None;
        };
        let (flags, len) = records.peek()?;

        // The metadata of a broadcast copy may have its sequence number, from which the receiver detects missed
        // broadcasts. `NextRecord::decode` would skip that.
        if flags.has(Flags::HEADERS) && flags.is_copy() {
            return None;
        }
        Some(NextRecord { records, error: &mut self.error, flags, len })
    }

    /// Returns the mark of the next message, if that is a copy of a broadcast and has one.
    pub(super) fn next_mark(&self) -> Option<CopyMark> {
        let (flags, body) = match &self.items {
            Items::Records(records) => records.first()?,
            Items::Unverified(records) => records.first()?,
            Items::Single(Single { is_removed: true, .. }) => return None,
            Items::Single(single) => return single.meta.as_ref()?.copy,
            Items::Values(queue) | Items::Foreign(ForeignValues { queue, .. }) => {
                return queue.meta()?.copy;
            }
        };
        if !flags.is_copy() || !flags.has(Flags::HEADERS) {
            return None;
        }
        Meta::mark_in(body)
    }

    /// Decodes the next message of any batch. Messages in pieces are joined in `reassembly`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn next(
        &mut self,
        slot: &mut dyn ValueSlot,
        reassembly: &mut ReassemblyBuffer,
        host: &Arc<dyn HostNode>,
    ) -> Option<Item> {
        let Items::Values(queue) = &mut self.items else {
            return self.decode_next(slot, reassembly, host);
        };
        let LocalItem { bytes, flags, meta, .. } = slot.pop_from(&mut **queue)?;
        Some(Item { is_decoded: true, flags, bytes: bytes.into(), meta })
    }

    /// The part of [`next`](Self::next) that is too large to be inlined.
    #[inline(never)]
    fn decode_next(
        &mut self,
        slot: &mut dyn ValueSlot,
        reassembly: &mut ReassemblyBuffer,
        host: &Arc<dyn HostNode>,
    ) -> Option<Item> {
        let announced_type = self.announced_type.as_deref();

        match &mut self.items {
            Items::Records(records) => {
                let Record { mut flags, mut body } = records.rest().next()?;
                let bytes = body.len() as u64;
                let meta = Meta::detach(&mut flags, &mut body);
                show_meta(slot, meta.as_deref(), Some(self.lane));

                let is_decoded = super::decode(slot, &body, host);
                if !is_decoded {
                    explain(slot, &body, host, &mut self.error);
                }
                Some(Item { is_decoded, flags, bytes, meta })
            }
            Items::Unverified(records) => {
                // An earlier message may have shown that the type fits. The rest of the batch then takes the fast path.
                if announced_type.is_none_or(AnnouncedType::fits) {
                    self.items = Items::Records(RecordCursor::new(std::mem::take(records)));
                    return self.decode_next(slot, reassembly, host);
                }

                let Record { mut flags, mut body } = records.next()?;
                let bytes = body.len() as u64;
                let meta = Meta::detach(&mut flags, &mut body);
                show_meta(slot, meta.as_deref(), Some(self.lane));

                let decoded = decode_as(slot, announced_type, flags, &body, host);
                let is_decoded = decoded.is_ok();
                if let Err(why) = decoded {
                    self.error = Some(why);
                }
                Some(Item { is_decoded, flags, bytes, meta })
            }
            Items::Single(Single { is_removed: true, .. }) => None,
            Items::Single(single) => {
                single.is_removed = true;
                let flags = single.flags;
                // The batch keeps the metadata, in case decoding panics or the message is put back.
                let meta = single.meta.clone();
                show_meta(slot, meta.as_deref(), Some(self.lane));

                let decoded = reassembly.join(&single.pieces, |body| {
                    decode_as(slot, announced_type, flags, body, host)
                });
                let is_decoded = decoded.is_ok();
                if let Err(why) = decoded {
                    self.error = Some(why);
                }
                Some(Item { is_decoded, flags, bytes: single.bytes, meta })
            }
            // `next` has handled these.
            Items::Values(_) => None,
            Items::Foreign(values) => values.next(slot, host, &mut self.error),
        }
    }

    /// Why the last message could not be decoded.
    pub(super) fn error(&self) -> DecodeError {
        self.error.clone().unwrap_or(DecodeError::Value)
    }

    /// Takes the most recently removed message, which could not be decoded, if its sender may be in this process.
    pub(super) fn take_unreadable(&mut self) -> Option<Body> {
        match &mut self.items {
            Items::Single(single) => Some(single.take_body()),
            Items::Foreign(values) => values.unreadable.take().map(Body::Values),
            Items::Records(_) | Items::Unverified(_) | Items::Values(_) => None,
        }
    }

    /// Removes what is left of a message that was lost because its decoding panicked. `bytes_before` is the total size
    /// of the earlier messages in the batch.
    pub(super) fn take_lost(&mut self, bytes_before: u64) -> LostMessage {
        let (bytes_after, body) = match &mut self.items {
            Items::Records(records) => (size_of_bodies(records.rest()), None),
            Items::Unverified(records) => (size_of_bodies(records), None),
            Items::Single(single) => (0, Some(single.take_body())),
            Items::Values(queue) => (queue.bytes(), None),
            // The message that caused the panic is still in the queue.
            Items::Foreign(ForeignValues { queue, .. }) => {
                let lost = queue.pop();
                (queue.bytes(), lost.map(|(_, lost)| Body::Values(lost)))
            }
        };

        // The size of the message was lost with it, but it is what the other messages leave of the batch's size.
        let bytes = self.bytes.saturating_sub(bytes_before + bytes_after);
        LostMessage { bytes, body }
    }

    /// Puts the most recently removed messages back. Messages from another process stay in `messages`, because the
    /// sending node still has them.
    pub(super) fn put_back<T: 'static>(&mut self, messages: &mut Vec<LocalItem<T>>) {
        match &mut self.items {
            Items::Single(single) => {
                if !messages.is_empty() {
                    single.is_removed = false;
                }
            }
            Items::Values(queue) => {
                if let Some(Values(values)) = Values::<T>::of_mut(&mut **queue) {
                    for message in messages.drain(..).rev() {
                        values.push_front(message);
                    }
                }
            }
            Items::Foreign(ForeignValues { queue, originals, .. }) => {
                // The sender needs values of its own type, so it gets the originals instead of the converted messages.
                let first = originals.len().saturating_sub(messages.len());
                for original in originals.drain(first..).rev() {
                    queue.push_front(original);
                }
            }
            Items::Records(_) | Items::Unverified(_) => {}
        }
    }

    /// Puts back the most recently removed message, which could not be decoded, if its sender may be in this process.
    pub(super) fn put_back_unreadable(&mut self) {
        match &mut self.items {
            Items::Single(single) => single.is_removed = false,
            Items::Foreign(values) => {
                if let Some(unreadable) = values.unreadable.take() {
                    values.queue.push_front(unreadable);
                }
            }
            Items::Records(_) | Items::Unverified(_) | Items::Values(_) => {}
        }
    }

    /// Returns whether the messages are values from a sender in this process. Returns `false` for a message that this
    /// process had already encoded for another receiver.
    pub(super) fn is_local(&self) -> bool {
        matches!(self.items, Items::Values(..) | Items::Foreign(..))
    }

    /// Returns the empty queue of values for reuse. `None` if there is none, or if it is too large.
    pub(super) fn into_spare(self) -> Option<Box<dyn ErasedQueue>> {
        let Items::Values(queue) = self.items else {
            return None;
        };
        (queue.allocated() <= MAX_SPARE_QUEUE_BYTES).then_some(queue)
    }

    /// Returns the messages that were not removed, so that they can go back to their sender. Their number and size are
    /// not set.
    pub(super) fn into_rest(self) -> Batch {
        let body = match self.items {
            Items::Records(mut records) => Body::Records(std::mem::take(records.rest())),
            Items::Unverified(records) => Body::Records(records),
            Items::Single(Single { is_removed: false, flags, pieces, meta, .. }) => {
                Body::Single { flags, pieces, meta }
            }
            Items::Values(queue) | Items::Foreign(ForeignValues { queue, .. }) => {
                Body::Values(queue)
            }
            // The only message was removed, so the rest is empty.
            Items::Single(_) => Body::Records(Records::default()),
        };

        Batch {
            account: self.lane,
            from: self.from,
            first: 0,
            count: 0,
            bytes: 0,
            body,
            announced_type: None,
        }
    }
}

impl NextRecord<'_> {
    /// Removes and decodes the message. If `headers` is `Some`, its headers are stored there. Otherwise they are
    /// skipped.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn decode(
        self,
        slot: &mut dyn ValueSlot,
        headers: &mut Option<Headers>,
        host: &Arc<dyn HostNode>,
    ) -> Item {
        let Self { records, error, flags, len } = self;
        let body = records.take(len);
        let value = if flags.has(Flags::HEADERS) {
            skip_block(body, headers)
        } else {
            body
        };

        let is_decoded = super::decode(slot, value, host);
        if !is_decoded {
            explain(slot, value, host, error);
        }
        Item { is_decoded, flags, bytes: len as u64, meta: None }
    }
}

impl Single {
    /// Moves the message out, in the form in which it has arrived.
    fn take_body(&mut self) -> Body {
        let pieces = std::mem::take(&mut self.pieces);
        Body::Single { flags: self.flags, pieces, meta: self.meta.take() }
    }
}

impl ForeignValues {
    /// Decodes the next message as the receiver's type. If the message is incompatible, the item has no value, and
    /// `error` gets the reason.
    fn next(
        &mut self,
        slot: &mut dyn ValueSlot,
        host: &Arc<dyn HostNode>,
        error: &mut Option<DecodeError>,
    ) -> Option<Item> {
        show_meta(slot, self.queue.meta(), None);
        // The message stays in the queue during the conversion, because user code may panic.
        let converted = convert(slot, self.queue.first()?, host);
        let (flags, sent) = self.queue.pop()?;

        let is_decoded = converted.is_ok();
        if let Err(why) = converted {
            *error = Some(why);
        }

        let item = Item { is_decoded, flags, bytes: sent.bytes(), meta: meta_of(&*sent) };
        if !is_decoded {
            self.unreadable = Some(sent);
        } else if self.keeps_original {
            self.originals.push(sent);
        }
        Some(item)
    }
}

/// Reassembles messages that arrived in pieces. The buffer is reused, because allocating it for each message would be
/// slow.
#[derive(Default)]
pub(super) struct ReassemblyBuffer(Vec<u8>);

impl ReassemblyBuffer {
    /// The maximum capacity that is kept between messages, in bytes.
    const MAX_KEPT_BYTES: usize = 2 << 20;

    /// Calls `read` with the pieces of a large message as one slice. Copies them if there are several.
    pub(super) fn join<R>(&mut self, pieces: &[Bytes], read: impl FnOnce(&[u8]) -> R) -> R {
        if let [piece] = pieces {
            return read(piece);
        }

        self.0.clear();
        self.0.reserve_exact(pieces.iter().map(Bytes::len).sum());
        for piece in pieces {
            self.0.extend_from_slice(piece);
        }
        let result = read(&self.0);

        if self.0.capacity() > Self::MAX_KEPT_BYTES {
            self.0 = Vec::new();
        }
        result
    }
}

/// Returns the encoded value behind the header block of a message. If `headers` is `Some`, stores the block's headers
/// there.
#[inline]
fn skip_block<'a>(message: &'a [u8], headers: &mut Option<Headers>) -> &'a [u8] {
    let Some((block, value)) = HeaderBlock::split_validated(message) else {
        return message;
    };
    if let Some(headers) = headers {
        let (of_application, _of_node) = block.entries();
        *headers = of_application;
    }
    value
}

fn show_meta(slot: &mut dyn ValueSlot, meta: Option<&Meta>, lane: Option<AccountId>) {
    if let Some(meta) = meta {
        slot.on_meta(meta, lane);
    }
}

/// Returns the total size of the messages in `records`, in bytes.
fn size_of_bodies(records: &Records) -> u64 {
    records.clone().map(|record| record.body.len() as u64).sum()
}

/// Copies the metadata of the first value in a queue.
fn meta_of(queue: &dyn ErasedQueue) -> Option<Box<Meta>> {
    queue.meta().cloned().map(Box::new)
}

/// Decodes a message as the receiver's type. `announced_type` is the sender's type, unless that is known to be
/// compatible.
pub(super) fn decode_as(
    slot: &mut dyn DecodeSlot,
    announced_type: Option<&AnnouncedType>,
    flags: Flags,
    message: &[u8],
    host: &Arc<dyn HostNode>,
) -> Result<(), DecodeError> {
    if let Some(announced_type) = announced_type {
        return super::decode_by(host, || announced_type.decode(slot, message));
    }

    // The lane must announce such a message. Plain postcard would mistake its schema for the value.
    if flags.has(Flags::DESCRIBED) {
        return Err(DecodeError::Value);
    }

    if super::decode(slot, message, host) {
        Ok(())
    } else {
        Err(why_undecodable(slot, message, host))
    }
}

/// Puts the reason why postcard cannot decode a message into `error`. This is a function of its own, so that the path of
/// a message has only its call.
#[cold]
fn explain(
    slot: &mut dyn DecodeSlot,
    message: &[u8],
    host: &Arc<dyn HostNode>,
    error: &mut Option<DecodeError>,
) {
    *error = Some(why_undecodable(slot, message, host));
}

/// Decodes a message again that postcard has failed to decode, and returns the reason.
#[cold]
fn why_undecodable(
    slot: &mut dyn DecodeSlot,
    message: &[u8],
    host: &Arc<dyn HostNode>,
) -> DecodeError {
    // The attempt without the host fails at a `Sender`, so only the reason of the last attempt counts.
    let mut reason = None;
    let _fails_again = super::decode_by(host, || {
        let mut is_decoded = false;
        reason = reason_of_failure(|| is_decoded = slot.decode_plain(message));
        if is_decoded { Ok(()) } else { Err(()) }
    });

    match reason {
        Some(reason) => DecodeError::refused(&reason),
        None => DecodeError::Value,
    }
}

/// Converts a value from this process to a type that differs from its sender's. `host` opens the senders in the value.
pub(super) fn convert(
    slot: &mut dyn DecodeSlot,
    value: &dyn Encodable,
    host: &Arc<dyn HostNode>,
) -> Result<(), DecodeError> {
    let described = value.describe().ok_or(DecodeError::Value)?;
    super::passed::decode_by(host, || described.decode(slot))?;
    Ok(())
}

/// Like [`convert`], for the answer to a call of the service `namespace`. Logs how the types differ.
pub(crate) fn convert_answer<T: DeserializeOwned>(
    answer: &dyn Encodable,
    namespace: &Namespace,
    host: &Arc<dyn HostNode>,
) -> Option<T> {
    let mut converted = None;
    let result = convert(&mut converted, answer, host);

    if let Err(error @ DecodeError::Type(_)) = &result {
        let (this_node, _) = host.process();
        log_difference(namespace, this_node, error);
    }
    converted
}

/// Runs a future to completion on this thread. Panics in async code, as tokio's `block_on` does.
pub(super) fn block_on<F: Future>(future: F) -> F::Output {
    match tokio::runtime::Handle::try_current() {
        Ok(runtime) => runtime.block_on(future),
        Err(_) => futures::executor::block_on(future),
    }
}
