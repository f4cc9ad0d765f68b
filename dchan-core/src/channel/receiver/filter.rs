//! Receives messages, and decodes only those whose headers pass a filter.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
    task::{Context, Poll, ready},
};

use serde::de::DeserializeOwned;

use super::{Delivery, RawReceiver, Receiver};
use crate::{
    Headers, NodeId, RecvError,
    channel::decode::ValueSlot,
    codec::schema::{DecodeSlot, Misfit, ReceivedType},
    inbox::Inbox,
    lane::{AccountId, ErasedQueue, Meta},
    router::LocalItem,
    trace_context,
};

/// Decides by the metadata of a broadcast whether it is decoded. It is called once for each that has any, and also gets
/// the lane of one that may come from another process.
pub(crate) type Filter<'a> = &'a mut dyn FnMut(&Meta, Option<AccountId>) -> bool;

/// A message that a receiver has taken.
pub(crate) struct Filtered<M> {
    pub(crate) from: NodeId,
    /// `None` if the filter has rejected the message, or it has no headers.
    pub(crate) message: Option<M>,
    /// The encoded size of the message.
    pub(crate) bytes: usize,
}

/// Stands in for the variable that a message is decoded into, and leaves it empty unless the filter accepts the message.
struct FilteringSlot<'a> {
    slot: &'a mut dyn ValueSlot,
    filter: Filter<'a>,
    is_accepted: bool,
    /// The size of the encoded value.
    bytes: usize,
}

impl<T: DeserializeOwned + Send + 'static> Receiver<T> {
    /// Polls for the result of [`recv_delivery`](Self::recv_delivery), but decodes only a message that `filter` accepts.
    /// A panic in its `Deserialize` becomes [`RecvError::Undecodable`].
    pub(crate) fn poll_filtered(
        &mut self,
        cx: &mut Context<'_>,
        filter: Filter<'_>,
    ) -> Poll<Result<Option<Filtered<Delivery<T>>>, RecvError>> {
        let mut value = None;
        let polled = self.raw.poll_filtered(cx, &mut value, filter);
        let Some(Filtered { from, message, bytes }) = ready!(polled)? else {
            return Poll::Ready(Ok(None));
        };

        let message = match (message, value) {
            (Some(message), Some(value)) => Some(message.with_value(value)),
            _ => None,
        };
        Poll::Ready(Ok(Some(Filtered { from, message, bytes })))
    }
}

impl RawReceiver {
    pub(crate) fn inbox(&self) -> &Arc<Inbox> {
        &self.inbox
    }

    /// See [`Receiver::poll_filtered`]. The value goes into `slot`.
    fn poll_filtered(
        &mut self,
        cx: &mut Context<'_>,
        slot: &mut dyn ValueSlot,
        filter: Filter<'_>,
    ) -> Poll<Result<Option<Filtered<Delivery<()>>>, RecvError>> {
        let mut slot = FilteringSlot { slot, filter, is_accepted: false, bytes: 0 };
        self.headers = Some(Headers::default());
        let polled = catch_unwind(AssertUnwindSafe(|| self.poll_with_budget(cx, &mut slot)));
        let headers = self.headers.take().unwrap_or_default();

        let polled = match (polled, &self.batch) {
            (Ok(polled), _) => polled,
            // The next poll settles, counts and logs the message.
            (Err(_), Some(batch)) if self.has_lost_message() => {
                Poll::Ready(Err(RecvError::Undecodable { from: batch.from }))
            }
            (Err(panic), _) => resume_unwind(panic),
        };
        let Some(metadata) = ready!(polled)? else {
            return Poll::Ready(Ok(None));
        };
        let from = metadata.from;
        let bytes = headers.size() + slot.bytes;
        if !slot.is_accepted {
            return Poll::Ready(Ok(Some(Filtered { from, message: None, bytes })));
        }

        let mut message = Delivery::new((), metadata, headers);
        if trace_context::is_used() {
            message.channel = Some(self.inbox.namespace.clone());
        }
        Poll::Ready(Ok(Some(Filtered { from, message: Some(message), bytes })))
    }
}

impl Delivery<()> {
    fn with_value<T>(self, value: T) -> Delivery<T> {
        let Self { value: (), from, rerouted, redelivered, missed, headers, channel } = self;
        Delivery { value, from, rerouted, redelivered, missed, headers, channel }
    }
}

impl ValueSlot for FilteringSlot<'_> {
    fn on_meta(&mut self, meta: &Meta, lane: Option<AccountId>) {
        self.is_accepted = (self.filter)(meta, lane);
    }

    fn pop_from(&mut self, queue: &mut dyn ErasedQueue) -> Option<LocalItem<()>> {
        let item = self.slot.pop_from(queue)?;
        if let Some(meta) = &item.meta {
            self.on_meta(meta, None);
            // The size of a value from this process includes its headers.
            self.bytes = (item.bytes as usize).saturating_sub(meta.headers.size());
        }
        Some(item)
    }

    fn clear(&mut self) {
        self.is_accepted = false;
        self.slot.clear();
    }
}

impl DecodeSlot for FilteringSlot<'_> {
    fn decode_plain(&mut self, message: &[u8]) -> bool {
        self.bytes = message.len();
        !self.is_accepted || self.slot.decode_plain(message)
    }

    fn decode_as(
        &mut self,
        announced: &ReceivedType,
        message: &[u8],
        type_key: u64,
    ) -> Result<(), Misfit> {
        self.bytes = message.len();
        if !self.is_accepted {
            return Ok(());
        }
        self.slot.decode_as(announced, message, type_key)
    }
}
