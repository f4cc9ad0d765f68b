//! The items of a stream that have arrived and are not read yet.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::{
    bundle::{Bundle, MAX_BUNDLED_SCHEMA_BYTES},
    credit::{Account, cost_of},
};
use crate::{
    Namespace, NodeId,
    call::{
        answer::{Answer, decode_response},
        envelope::{EncodedResponse, Status},
    },
    channel::{self, HostNode},
    inbox::{AnnouncedType, log_difference},
};

/// Smaller items are copied out of their frame. Otherwise each could keep a whole frame of other streams in memory.
const MIN_SHARED_BYTES: usize = 16 * 1024;
/// No item is added to a [`Chunk::Packed`] of this size, so that memory is freed as the items are read.
const MAX_PACKED_BYTES: usize = 32 * 1024;
/// The size of the length in front of a packed item.
pub(super) const LENGTH_BYTES: usize = size_of::<u16>();

/// The unread items of a stream, oldest first.
#[derive(Default)]
pub(super) struct Buffer {
    chunks: VecDeque<Chunk>,
    /// The size of the schema that all bundles so far have brought. It costs no credit, and so has a limit of its own.
    schema_len: usize,
}

/// Consecutive items, which the reader takes at once. None is empty while it is in a [`Buffer`].
pub(super) enum Chunk {
    /// Small responses of one type, each behind its length. `at` is the position of the next.
    Packed { bytes: Vec<u8>, at: usize, announced_type: Option<Arc<AnnouncedType>> },
    /// A bundle of the node `from`. `at` is the position of its next item.
    Bundled { bundle: Bundle, at: usize, from: NodeId },
    /// A large item, or one from this process. `None` once it is read.
    Single { item: Option<Answer>, len: u64 },
}

/// A response with an item, in the frame in which it has arrived.
pub(super) struct EncodedItem<'a> {
    pub(super) number: u64,
    pub(super) message: &'a [u8],
}

impl Buffer {
    /// Counts items against `account` and adds them, up to the first that is not due. Returns whether all were. They are
    /// parts of `frame`.
    pub(super) fn admit(
        &mut self,
        account: &mut Account,
        items: &[EncodedItem<'_>],
        frame: &Bytes,
        announced_type: Option<&Arc<AnnouncedType>>,
    ) -> bool {
        for (index, item) in items.iter().enumerate() {
            if !account.admit(item.number, item.message.len() as u64) {
                return false;
            }
            self.push_encoded(item.message, items.len() - index, frame, announced_type);
        }
        true
    }

    /// Counts the items of a bundle of the node `from` against `account`, and adds them. Returns `false` and adds none if
    /// any is not due, or if the bundle is malformed.
    pub(super) fn admit_bundle(
        &mut self,
        account: &mut Account,
        from: NodeId,
        first: u64,
        bundle: Bundle,
    ) -> bool {
        let schema_len = self.schema_len + bundle.schema_update.len();
        if first != account.count()
            || bundle.items.is_empty()
            || schema_len > MAX_BUNDLED_SCHEMA_BYTES
        {
            return false;
        }
        let Some(with_items) = admit_packed(*account, &bundle.items) else {
            return false;
        };

        *account = with_items;
        self.schema_len = schema_len;
        self.chunks.push_back(Chunk::Bundled { bundle, at: 0, from });
        true
    }

    /// Adds a response. `expected` is the number of those that are being added, from this one on.
    #[inline]
    fn push_encoded(
        &mut self,
        message: &[u8],
        expected: usize,
        frame: &Bytes,
        announced_type: Option<&Arc<AnnouncedType>>,
    ) {
        if message.len() >= MIN_SHARED_BYTES {
            let item = Answer::Remote(EncodedResponse {
                status: Status::Answered,
                message: frame.slice_ref(message),
                announced_type: announced_type.cloned(),
            });
            return self.push(item, message.len() as u64);
        }

        if let Some(Chunk::Packed { bytes, announced_type: last_type, .. }) = self.chunks.back_mut()
            && bytes.len() < MAX_PACKED_BYTES
            && last_type.as_ref().map(Arc::as_ptr) == announced_type.map(Arc::as_ptr)
        {
            return pack(bytes, message);
        }

        // The items of a stream tend to be alike in size.
        let packed_len = LENGTH_BYTES + message.len();
        let capacity = packed_len.saturating_mul(expected).min(MAX_PACKED_BYTES + packed_len);
        let mut bytes = Vec::with_capacity(capacity);
        pack(&mut bytes, message);
        let announced_type = announced_type.cloned();
        self.chunks.push_back(Chunk::Packed { bytes, at: 0, announced_type });
    }

    /// Adds an item whose response has, or would have, `len` bytes.
    pub(super) fn push(&mut self, item: Answer, len: u64) {
        self.chunks.push_back(Chunk::Single { item: Some(item), len });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(super) fn pop(&mut self) -> Option<Chunk> {
        let chunk = self.chunks.pop_front();
        if chunk.is_none() {
            // A stream that has caught up keeps no memory from a burst.
            self.chunks.shrink_to(4);
        }
        chunk
    }
}

/// Returns `account` with these packed items counted. `None` if one has no credit, or is cut off.
fn admit_packed(mut account: Account, mut packed: &[u8]) -> Option<Account> {
    while !packed.is_empty() {
        let (len, rest) = packed.split_first_chunk()?;
        let len = u16::from_le_bytes(*len);
        packed = rest.get(usize::from(len)..)?;
        if !account.admit(account.count(), len.into()) {
            return None;
        }
    }
    Some(account)
}

/// Decodes an item of a bundle, as [`Answer::read`] does an answer.
#[inline]
fn decode_bundled<T: DeserializeOwned + 'static>(
    encoded: &[u8],
    item_type: &AnnouncedType,
    service: &Namespace,
    host: &Arc<dyn HostNode>,
) -> Option<T> {
    let mut item = None;
    if item_type.fits() {
        channel::decode(&mut item, encoded, host);
    } else if let Err(why) = channel::decode_by(host, || item_type.decode(&mut item, encoded)) {
        log_difference(service, item_type.sending_node(), &why);
    }
    item
}

#[inline]
fn pack(bytes: &mut Vec<u8>, message: &[u8]) {
    const { assert!(MIN_SHARED_BYTES <= u16::MAX as usize) };
    bytes.extend_from_slice(&(message.len() as u16).to_le_bytes());
    bytes.extend_from_slice(message);
}

/// Returns the packed response at the position `at`, and moves that position past it.
#[inline]
pub(super) fn unpack<'a>(bytes: &'a [u8], at: &mut usize) -> &'a [u8] {
    let len = u16::from_le_bytes([bytes[*at], bytes[*at + 1]]);
    let start = *at + LENGTH_BYTES;
    *at = start + usize::from(len);
    &bytes[start..*at]
}

impl Chunk {
    /// A chunk without items.
    pub(super) const EMPTY: Self = Self::Single { item: None, len: 0 };

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Packed { bytes, at, .. } => *at == bytes.len(),
            Self::Bundled { bundle, at, .. } => *at == bundle.items.len(),
            Self::Single { item, .. } => item.is_none(),
        }
    }

    /// Removes the next item of a chunk that is not empty, and returns it with its cost. The item is `None` if it has
    /// another type. `bundled_type` is what the stream's earlier bundles have told of its items. `service` and `host` are
    /// as for [`Answer::read`].
    #[inline]
    pub(super) fn take<T: DeserializeOwned + 'static>(
        &mut self,
        bundled_type: &mut Option<Box<AnnouncedType>>,
        service: &Namespace,
        host: &Arc<dyn HostNode>,
    ) -> (Option<T>, u64) {
        match self {
            Self::Packed { bytes, at, announced_type } => {
                let message = unpack(bytes, at);
                let item = decode_response(message, announced_type.as_deref(), service, host);
                (item, cost_of(message.len() as u64))
            }
            Self::Bundled { bundle, at, from } => {
                let item_type = bundled_type
                    .get_or_insert_with(|| Box::new(AnnouncedType::without_lane(*from)));
                if *at == 0 {
                    item_type.extend(&bundle.schema_update);
                }
                let encoded = unpack(&bundle.items, at);
                (decode_bundled(encoded, item_type, service, host), cost_of(encoded.len() as u64))
            }
            Self::Single { item, len } => {
                (item.take().and_then(|item| item.read(service, host)), cost_of(*len))
            }
        }
    }
}
