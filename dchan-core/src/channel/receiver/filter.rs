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
    lane::{CopyMark, ErasedQueue},
    router::LocalItem,
    trace_context,
};

/// Decides by the headers of a message whether it is decoded. It also sees the mark of a broadcast that has one.
pub(crate) type Filter<'a> = &'a mut dyn FnMut(&Headers, Option<CopyMark>) -> bool;

/// A message that a receiver has taken.
pub(crate) struct Filtered<M> {
    pub(crate) from: NodeId,
    /// `None` if the filter has rejected the message, or it has no headers.
    pub(crate) message: Option<M>,
    /// The encoded size of an accepted message.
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
        if !slot.is_accepted {
            return Poll::Ready(Ok(Some(Filtered { from, message: None, bytes: 0 })));
        }

        let bytes = headers.size() + slot.bytes;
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
    fn on_headers(&mut self, headers: &Headers, mark: Option<CopyMark>) {
        self.is_accepted = (self.filter)(headers, mark);
    }

    fn pop_from(&mut self, queue: &mut dyn ErasedQueue) -> Option<LocalItem<()>> {
        let item = self.slot.pop_from(queue)?;
        if let Some(meta) = &item.meta {
            self.on_headers(&meta.headers, meta.copy);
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
        if !self.is_accepted {
            return Ok(());
        }
        self.bytes = message.len();
        self.slot.decode_as(announced, message, type_key)
    }
}
