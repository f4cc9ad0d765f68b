//! Stores unencoded values in an inbox, for delivery within one process.

use std::{
    any::{Any, TypeId},
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use serde::Serialize;

use super::encode::{encode, encode_described, needs};
use crate::{
    codec::EncodeError,
    inbox::Body,
    lane::{
        Encodable, Encoded, ErasedQueue, ErasedValue, PassedObjects, ReceiptCell, RecordWriter,
        Requeued, RequeuedBody, SentType,
    },
    wire::Flags,
};

/// Values in an inbox, oldest first.
pub(crate) struct Values<T>(pub(crate) VecDeque<LocalItem<T>>);

/// A value that stays in its process.
pub(crate) struct LocalItem<T> {
    pub(crate) value: T,
    /// The encoded size, or the largest number if that is too small for it.
    pub(crate) bytes: u32,
    pub(crate) flags: Flags,
    pub(crate) receipt: Option<Arc<ReceiptCell>>,
}

impl<T: 'static> Values<T> {
    /// Casts a queue of unknown type. `None` if its values are not of type `T`.
    #[inline]
    pub(crate) fn of(queue: &dyn ErasedQueue) -> Option<&Self> {
        (queue as &dyn Any).downcast_ref()
    }

    /// Casts a queue of unknown type, to change it. `None` if its values are not of type `T`.
    #[inline]
    pub(crate) fn of_mut(queue: &mut dyn ErasedQueue) -> Option<&mut Self> {
        (queue as &mut dyn Any).downcast_mut()
    }

    /// Returns an empty queue: `spare`, if that is of this type.
    pub(super) fn from_spare(spare: Option<Box<dyn ErasedQueue>>) -> Box<Self> {
        spare
            .and_then(|queue| (queue as Box<dyn Any>).downcast().ok())
            .unwrap_or_else(|| Box::new(Self(VecDeque::new())))
    }
}

impl<T: Serialize + Send + 'static> ErasedQueue for Values<T> {
    fn into_requeued(self: Box<Self>) -> Vec<Requeued> {
        self.0.into_iter().map(requeued_value).collect()
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn first(&self) -> Option<&dyn Encodable> {
        self.0.front().map(|item| &item.value as &dyn Encodable)
    }

    fn bytes(&self) -> u64 {
        self.0.iter().map(|item| u64::from(item.bytes)).sum()
    }

    fn pop(&mut self) -> Option<(Flags, Box<dyn ErasedQueue>)> {
        let item = self.0.pop_front()?;
        Some((item.flags, Box::new(Self(VecDeque::from([item])))))
    }

    fn push_front(&mut self, popped: Box<dyn ErasedQueue>) {
        if let Ok(popped) = (popped as Box<dyn Any>).downcast::<Self>() {
            popped.0.into_iter().rev().for_each(|item| self.0.push_front(item));
        }
    }

    fn receipt(&self) -> Option<Arc<ReceiptCell>> {
        self.0.front()?.receipt.clone()
    }
}

/// Turns a value into a message that needs a lane.
pub(super) fn requeued_value<T: Serialize + Send + 'static>(item: LocalItem<T>) -> Requeued {
    let body = RequeuedBody::Value(Box::new(Value(item.value, item.bytes)));
    let sent_type = Some(SentType { of: TypeId::of::<T>(), trace: None });
    Requeued { sent_type, ..Requeued::new(item.flags, body, item.receipt) }
}

/// A value without a lane, and its encoded size.
struct Value<T>(T, u32);

impl<T: Serialize + Send + 'static> ErasedValue for Value<T> {
    fn value(&self) -> &dyn Encodable {
        &self.0
    }

    /// Encodes the value into a lane. A panic of the user's `Serialize` becomes an error: the task that sent the value
    /// is not on this thread, and other tasks must not suffer from it.
    fn encode(&self, writer: &mut RecordWriter<'_>) -> Result<Encoded, EncodeError> {
        catch(|| encode(&self.0, writer))
    }

    fn needs(&self, shape: u64) -> Result<usize, EncodeError> {
        catch(|| needs(&self.0, shape))
    }

    fn encode_described(
        &self,
        writer: &mut RecordWriter<'_>,
    ) -> Result<Option<Box<PassedObjects>>, EncodeError> {
        catch(|| encode_described(&self.0, writer))
    }

    fn size(&self) -> u64 {
        self.1.into()
    }

    fn into_queue(
        self: Box<Self>,
        flags: Flags,
        receipt: Option<Arc<ReceiptCell>>,
    ) -> Box<dyn ErasedQueue> {
        let Self(value, bytes) = *self;
        Box::new(Values(VecDeque::from([LocalItem { value, bytes, flags, receipt }])))
    }
}

fn catch<R>(run: impl FnOnce() -> Result<R, EncodeError>) -> Result<R, EncodeError> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or(Err(EncodeError::Panicked))
}

/// The content of a requeued message for an inbox in this process, and its size in bytes.
pub(super) fn body_of(message: Requeued) -> (u64, Body) {
    let Requeued { flags, body, receipt, .. } = message;
    match body {
        RequeuedBody::Encoded(pieces) => {
            let headers = receipt.as_ref().map_or(0, |receipt| receipt.headers_size());
            let bytes = headers + pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
            (bytes, Body::Single { flags, pieces, receipt })
        }
        RequeuedBody::Value(value) => {
            (value.size(), Body::Values(value.into_queue(flags, receipt)))
        }
    }
}
