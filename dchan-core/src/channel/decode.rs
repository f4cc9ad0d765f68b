//! Decodes the messages of a batch.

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
    codec::schema::DecodeSlot,
    headers::HeaderBlock,
    inbox::{AnnouncedType, Batch, Body, DecodeError, log_difference, report_renamed},
    lane::{Encodable, ErasedQueue, Meta},
    router::{LocalItem, Values},
    wire::{Flags, Record, RecordCursor, Records},
};

/// The maximum allocation, in bytes, of a queue of values that is kept for reuse.
const MAX_SPARE_QUEUE_BYTES: usize = 16 * 1024;

/// The batch that a receiver is processing.
pub(super) struct DecodedBatch {
    pub(super) slot: u64,
    pub(super) from: NodeId,
    /// The number of the first message in its lane.
    first: u64,
    /// The size of all its messages.
    bytes: u64,
    items: Items,
    /// The type that the sending node announced, unless it is known to be compatible.
    announced_type: Option<Arc<AnnouncedType>>,
    /// Why the last message could not be decoded.
    error: Option<DecodeError>,
}

enum Items {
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
    flags: Flags,
    len: usize,
}

/// Values from this process that are converted by encoding them and decoding them as the receiver's type.
struct ForeignValues {
    queue: Box<dyn ErasedQueue>,
    namespace: Namespace,
    /// Whether a message may go back to its sender after it was returned to the application.
    keeps_last: bool,
    /// The message that was returned last, in a queue of its own.
    last: Option<Box<dyn ErasedQueue>>,
}

struct Single {
    flags: Flags,
    /// The pieces of the message, without its headers.
    pieces: Vec<Bytes>,
    /// The size with headers, if they were among the pieces.
    bytes: u64,
    meta: Option<Box<Meta>>,
    returned: bool,
}

/// The variable that a receiver puts the next message into. It is the only part of receiving that depends on the type.
pub(super) trait ValueSlot: DecodeSlot {
    /// Moves the first value of a queue of the same type into the variable, and returns the rest of its item.
    fn pop_from(&mut self, queue: &mut dyn ErasedQueue) -> Option<LocalItem<()>>;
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

impl DecodedBatch {
    /// Prepares a batch from the inbox. This decodes nothing yet, and only decides whether the type of each message
    /// must be checked first. With `settles_on_next`, messages that were returned to the application may still go back
    /// to their sender. `own_values` identifies [`Values`] of the receiver's type.
    pub(super) fn new(
        batch: Batch,
        namespace: &Namespace,
        settles_on_next: bool,
        own_values: TypeId,
    ) -> Self {
        let Batch { slot, from, first, bytes, body, announced_type, .. } = batch;
        let announced_type = match announced_type {
            Some(announced_type) => Some(announced_type).filter(|announced| !announced.fits()),
            // Each copy for a tap carries its schema. Nodes of version 0.3 do not always announce this.
            None => namespace
                .tapped()
                .map(|_| AnnouncedType::with_schema(namespace, from, false).into()),
        };
        let items = match body {
            Body::Records(records) if announced_type.is_some() => Items::Unverified(records),
            Body::Records(records) => Items::Records(RecordCursor::new(records)),
            Body::Single { mut flags, mut pieces, meta } => {
                let detached = pieces.first_mut().and_then(|first| Meta::detach(&mut flags, first));
                let meta = detached.or(meta);
                Items::Single(Single { flags, pieces, bytes, meta, returned: false })
            }
            Body::Values(queue) if (&*queue as &dyn Any).type_id() == own_values => {
                Items::Values(queue)
            }
            Body::Values(queue) => Items::Foreign(ForeignValues {
                queue,
                namespace: namespace.clone(),
                keeps_last: settles_on_next,
                last: None,
            }),
        };
        Self { slot, from, first, bytes, items, announced_type, error: None }
    }

    /// Whether at most one message may be returned to the application before it is settled.
    #[inline]
    pub(super) fn is_one_by_one(&self) -> bool {
        matches!(self.items, Items::Foreign(..))
    }

    /// Whether all messages were removed, so that the receiver needs the next batch.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn is_empty(&self) -> bool {
        match &self.items {
            Items::Records(records) => records.is_empty(),
            Items::Unverified(records) => records.0.is_empty(),
            Items::Single(single) => single.returned,
            Items::Values(queue) | Items::Foreign(ForeignValues { queue, .. }) => queue.len() == 0,
        }
    }

    /// Returns the next message if the batch holds records of a compatible type. Returns `None` for other batches, at the
    /// end of the batch, and for a broadcast copy with metadata.
    #[inline]
    pub(super) fn next_record(&mut self) -> Option<NextRecord<'_>> {
        let Items::Records(records) = &mut self.items else {
            return None;
        };
        let (flags, len) = records.peek()?;
        let may_have_mark = flags.has(Flags::HEADERS) && flags.is_copy();
        (!may_have_mark).then_some(NextRecord { records, flags, len })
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
        let (announced_type, first) = (self.announced_type.as_deref(), self.first);
        match &mut self.items {
            Items::Records(records) => {
                let Record { mut flags, mut body } = records.rest().next()?;
                let bytes = body.len() as u64;
                let meta = Meta::detach(&mut flags, &mut body);
                Some(Item { is_decoded: super::decode(slot, &body, host), flags, bytes, meta })
            }
            Items::Unverified(records) => {
                if announced_type.is_none_or(AnnouncedType::fits) {
                    self.items = Items::Records(RecordCursor::new(std::mem::take(records)));
                    return self.decode_next(slot, reassembly, host);
                }
                let Record { mut flags, mut body } = records.next()?;
                let bytes = body.len() as u64;
                let meta = Meta::detach(&mut flags, &mut body);
                let decoded = decode_as(slot, announced_type, first, flags, &body, host);
                let is_decoded = decoded.map_err(|why| self.error = Some(why)).is_ok();
                Some(Item { is_decoded, flags, bytes, meta })
            }
            Items::Single(Single { returned: true, .. }) => None,
            Items::Single(Single { flags, pieces, bytes, meta, returned }) => {
                *returned = true;
                let (flags, bytes, meta) = (*flags, *bytes, meta.clone());
                let decode =
                    |body: &[u8]| decode_as(slot, announced_type, first, flags, body, host);
                let decoded = reassembly.join(pieces, decode);
                let is_decoded = decoded.map_err(|why| self.error = Some(why)).is_ok();
                Some(Item { is_decoded, flags, bytes, meta })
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

    /// Returns the size, the metadata and the sending node of a message that was lost because its decoding panicked.
    /// `before` is the total size of the earlier messages in the batch.
    pub(super) fn lost(&mut self, before: u64) -> (u64, Option<Box<Meta>>, NodeId) {
        let (behind, meta) = match &mut self.items {
            Items::Records(records) => (size_of_bodies(records.rest()), None),
            Items::Unverified(records) => (size_of_bodies(records), None),
            Items::Single(single) => (0, single.meta.take()),
            Items::Values(queue) => (queue.bytes(), None),
            // The message that caused the panic is still in the queue.
            Items::Foreign(ForeignValues { queue, .. }) => {
                let lost = queue.pop();
                (queue.bytes(), lost.and_then(|(_, lost)| meta_of(&*lost)))
            }
        };
        (self.bytes.saturating_sub(before + behind), meta, self.from)
    }

    /// Puts the most recently removed messages back. Messages from another process stay in `messages`, because the
    /// sending node still has them.
    pub(super) fn put_back<T: 'static>(&mut self, messages: &mut Vec<LocalItem<T>>) {
        match &mut self.items {
            Items::Single(single) => single.returned &= messages.is_empty(),
            Items::Values(queue) => {
                if let Some(Values(values)) = Values::<T>::of_mut(&mut **queue) {
                    messages.drain(..).rev().for_each(|message| values.push_front(message));
                }
            }
            Items::Foreign(ForeignValues { queue, last, .. }) => {
                if messages.drain(..).next().is_some()
                    && let Some(last) = last.take()
                {
                    queue.push_front(last);
                }
            }
            Items::Records(_) | Items::Unverified(_) => {}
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
        let (slot, from) = (self.slot, self.from);
        let body = match self.items {
            Items::Records(mut records) => Body::Records(std::mem::take(records.rest())),
            Items::Unverified(records) => Body::Records(records),
            Items::Single(Single { returned: false, flags, pieces, meta, .. }) => {
                Body::Single { flags, pieces, meta }
            }
            Items::Values(queue) | Items::Foreign(ForeignValues { queue, .. }) => {
                Body::Values(queue)
            }
            Items::Single(_) => Body::Records(Records::default()),
        };
        Batch { slot, from, first: 0, count: 0, bytes: 0, body, announced_type: None }
    }
}

impl NextRecord<'_> {
    /// Removes and decodes the message. If `headers` is `Some`, its headers are stored there. Otherwise they are skipped.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn decode(
        self,
        slot: &mut dyn ValueSlot,
        headers: &mut Option<Headers>,
        host: &Arc<dyn HostNode>,
    ) -> Item {
        let Self { records, flags, len } = self;
        let body = records.take(len);
        let value = if flags.has(Flags::HEADERS) {
            skip_block(body, headers)
        } else {
            body
        };
        Item { is_decoded: super::decode(slot, value, host), flags, bytes: len as u64, meta: None }
    }
}

impl ForeignValues {
    /// Decodes the next message as the receiver's type. The item has no value if the message is incompatible.
    fn next(
        &mut self,
        slot: &mut dyn ValueSlot,
        host: &Arc<dyn HostNode>,
        error: &mut Option<DecodeError>,
    ) -> Option<Item> {
        // The message stays in the queue during the conversion, because user code may panic.
        let converted = convert(slot, self.queue.first()?, &self.namespace, host);
        let (flags, sent) = self.queue.pop()?;
        let is_decoded = converted.map_err(|why| *error = Some(why)).is_ok();
        let item = Item { is_decoded, flags, bytes: sent.bytes(), meta: meta_of(&*sent) };
        self.last = Some(sent).filter(|_| self.keeps_last);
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
        pieces.iter().for_each(|piece| self.0.extend_from_slice(piece));
        let read = read(&self.0);
        if self.0.capacity() > Self::MAX_KEPT_BYTES {
            self.0 = Vec::new();
        }
        read
    }
}

/// Returns the value behind the block of a message. Stores the block's headers if `headers` is `Some`.
#[inline]
fn skip_block<'a>(message: &'a [u8], headers: &mut Option<Headers>) -> &'a [u8] {
    let Some((block, value)) = HeaderBlock::split_checked(message) else {
        return message;
    };
    if let Some(headers) = headers {
        (*headers, _) = block.entries();
    }
    value
}

fn size_of_bodies(records: &Records) -> u64 {
    records.clone().map(|record| record.body.len() as u64).sum()
}

/// Copies the metadata of the first value in a queue.
fn meta_of(queue: &dyn ErasedQueue) -> Option<Box<Meta>> {
    queue.meta().cloned().map(Box::new)
}

/// Decodes a message as the receiver's type. `announced_type` is the sender's type, unless that is known to be
/// compatible. `number` is the number of this message, or of an earlier message of the same type.
pub(super) fn decode_as(
    slot: &mut dyn DecodeSlot,
    announced_type: Option<&AnnouncedType>,
    number: u64,
    flags: Flags,
    message: &[u8],
    host: &Arc<dyn HostNode>,
) -> Result<(), DecodeError> {
    super::passed::decode_by(host, || match announced_type {
        Some(announced_type) => announced_type.decode(slot, number, message, host.field_matching()),
        // The lane must announce such a message. Plain postcard would mistake its schema for the value.
        None if flags.has(Flags::DESCRIBED) => Err(DecodeError::Value),
        None => slot.decode_plain(message).then_some(()).ok_or(DecodeError::Value),
    })
}

/// Converts a value from this process to a type that differs from its sender's. `namespace` is the channel, for the
/// log. `host` opens the senders in the value.
pub(super) fn convert(
    slot: &mut dyn DecodeSlot,
    value: &dyn Encodable,
    namespace: &Namespace,
    host: &Arc<dyn HostNode>,
) -> Result<(), DecodeError> {
    let described = value.describe().ok_or(DecodeError::Value)?;
    let matching = host.field_matching();
    let renamed = super::passed::decode_by(host, || described.decode(slot, matching.allowed()))?;
    report_renamed(renamed, namespace, host.process().0, matching);
    Ok(())
}

/// Like [`convert`], for the answer to a call of the service `namespace`. Logs how the types differ.
pub(crate) fn convert_answer<T: DeserializeOwned>(
    answer: &dyn Encodable,
    namespace: &Namespace,
    host: &Arc<dyn HostNode>,
) -> Option<T> {
    let mut converted = None;
    if let Err(error @ DecodeError::Type(_)) = &convert(&mut converted, answer, namespace, host) {
        log_difference(namespace, host.process().0, error);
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
