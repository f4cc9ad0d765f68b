//! Receives messages whose values another receiver in this process may have decoded already.

use std::future::poll_fn;

use serde::de::DeserializeOwned;

use super::{Delivery, Receiver};
use crate::{
    Headers, RecvError,
    channel::decode::ValueSlot,
    codec::schema::{DecodeSlot, Misfit, ReceivedType, SenderSchema},
    lane::ErasedQueue,
    router::LocalItem,
};

/// A cache of values that are expensive to decode.
pub trait DecodedValues<T>: Sync {
    /// Returns what `decode` returns now, or has returned for an equal message with an equal schema.
    fn get_or_decode(
        &self,
        schema: SenderSchema,
        message: &[u8],
        decode: &dyn Fn() -> Result<T, Misfit>,
    ) -> Result<T, Misfit>;
}

/// Like [`Receiver::recv_delivery`], but without headers, and a message that needs its schema is decoded through `values`.
/// This is cancel safe.
pub async fn recv_reusing<T: DeserializeOwned + Send + 'static>(
    receiver: &mut Receiver<T>,
    values: &dyn DecodedValues<T>,
) -> Result<Option<Delivery<T>>, RecvError> {
    let mut slot = ReusingSlot { value: None, values };
    let metadata = poll_fn(|cx| receiver.raw.poll_with_budget(cx, &mut slot)).await?;
    let (Some(metadata), Some(value)) = (metadata, slot.value) else {
        return Ok(None);
    };

    let mut delivery = Delivery::new(value, metadata, Headers::default());
    delivery.missed = receiver.raw.take_missed_before();
    Ok(Some(delivery))
}

/// The variable that a message is decoded into, with the cache that may spare it that.
struct ReusingSlot<'a, T> {
    value: Option<T>,
    values: &'a dyn DecodedValues<T>,
}

impl<T: DeserializeOwned + 'static> ValueSlot for ReusingSlot<'_, T> {
    fn pop_from(&mut self, queue: &mut dyn ErasedQueue) -> Option<LocalItem<()>> {
        self.value.pop_from(queue)
    }

    fn clear(&mut self) {
        self.value = None;
    }
}

impl<T: DeserializeOwned> DecodeSlot for ReusingSlot<'_, T> {
    fn decode_plain(&mut self, message: &[u8]) -> bool {
        self.value.decode_plain(message)
    }

    fn decode_as(
        &mut self,
        announced: &ReceivedType,
        message: &[u8],
        type_key: u64,
    ) -> Result<(), Misfit> {
        let decode = || announced.decode_as::<T>(message, type_key);
        self.value =
            Some(self.values.get_or_decode(announced.sender_schema(), message, &decode)?);
        Ok(())
    }
}
