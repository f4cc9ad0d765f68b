//! Stores unencoded values in an inbox, for delivery within one process.
//!
//! The generic functions here are compiled for each message type, so they use loops and patterns instead of the
//! adapters of iterators and `Option`.
//!
//! The router and the inbox do not know the type of a message. They hold it *erased*, behind a trait object: a
//! `Payload` while it is being sent, an `ErasedQueue` in an inbox, and an `ErasedValue` in the backlog.

#![expect(clippy::question_mark, reason = "each `?` is two more functions for each message type")]

use std::{
    any::Any,
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
};

use serde::Serialize;

use super::encode::{encode, encode_described, log_len_for};
use crate::{
    codec::{EncodeError, schema::SentSchema},
    lane::{
        Content, Encodable, Encoded, ErasedQueue, ErasedValue, Message, Meta, PassedObjects,
        RecordWriter,
    },
    wire::Flags,
};

/// Values in an inbox, oldest first.
pub(crate) struct Values<T>(pub(crate) VecDeque<LocalItem<T>>);

/// A value that stays in its process.
pub(crate) struct LocalItem<T> {
    pub(crate) value: T,
    /// The encoded size in bytes, or `u32::MAX` if it is larger.
    pub(crate) bytes: u32,
    pub(crate) flags: Flags,
    pub(crate) meta: Option<Box<Meta>>,
}

impl<T: 'static> Values<T> {
    /// Casts a queue of unknown type, to change it. `None` if its values are not of type `T`.
    #[inline]
    pub(crate) fn of_mut(queue: &mut dyn ErasedQueue) -> Option<&mut Self> {
        (queue as &mut dyn Any).downcast_mut()
    }

    /// Creates a queue with one value.
    fn with_one(item: LocalItem<T>) -> Box<Self> {
        let mut values = VecDeque::with_capacity(1);
        values.push_back(item);
        Box::new(Self(values))
    }
}

impl<T: Serialize + Send + 'static> ErasedQueue for Values<T> {
    fn into_messages(mut self: Box<Self>) -> Vec<Message> {
        let mut messages = Vec::with_capacity(self.0.len());
        while let Some(LocalItem { value, bytes, flags, meta }) = self.0.pop_front() {
            let content = Content::Value(erase(value, bytes));
            messages.push(Message { flags, content, meta: Meta::from_boxed(meta) });
        }
        messages
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn first(&self) -> Option<&dyn Encodable> {
        let Some(item) = self.0.front() else {
            return None;
        };
        Some(&item.value)
    }

    fn bytes(&self) -> u64 {
        let mut bytes = 0;
        let mut index = 0;
        while let Some(item) = self.0.get(index) {
            bytes += u64::from(item.bytes);
            index += 1;
        }
        bytes
    }

    fn allocated(&self) -> usize {
        self.0.capacity() * size_of::<LocalItem<T>>()
    }

    fn pop(&mut self) -> Option<(Flags, Box<dyn ErasedQueue>)> {
        let Some(item) = self.0.pop_front() else {
            return None;
        };
        Some((item.flags, Self::with_one(item)))
    }

    fn push_front(&mut self, mut popped: Box<dyn ErasedQueue>) {
        if let Some(Self(popped)) = Self::of_mut(&mut *popped)
            && let Some(item) = popped.pop_front()
        {
            self.0.push_front(item);
        }
    }

    fn meta(&self) -> Option<&Meta> {
        let Some(item) = self.0.front() else {
            return None;
        };
        item.meta.as_deref()
    }
}

/// The value of an [`Outgoing`](super::Outgoing) message. It is the only part of sending that depends on the type, so
/// the router is compiled once.
pub(crate) trait Payload: Send {
    /// Returns the value, or `None` once it has been moved out.
    fn get(&self) -> Option<&dyn Encodable>;
    /// Moves the value to the end of the queue `last`, if that queue holds values of its type. Otherwise returns
    /// another queue with the value, which is the empty queue `spare` if possible. `rest` has the other fields of its
    /// item.
    fn enqueue(
        &mut self,
        rest: LocalItem<()>,
        last: Option<&mut dyn ErasedQueue>,
        spare: &mut Option<Box<dyn ErasedQueue>>,
    ) -> Option<Box<dyn ErasedQueue>>;
    /// Moves the value out. `bytes` is its encoded size. Returns `None` if it has been moved out before.
    fn take_erased(&mut self, bytes: u32) -> Option<Box<dyn ErasedValue>>;
}

impl<T: Serialize + Send + 'static> Payload for Option<T> {
    fn get(&self) -> Option<&dyn Encodable> {
        let Some(value) = self else {
            return None;
        };
        Some(value)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn enqueue(
        &mut self,
        LocalItem { bytes, flags, meta, .. }: LocalItem<()>,
        last: Option<&mut dyn ErasedQueue>,
        spare: &mut Option<Box<dyn ErasedQueue>>,
    ) -> Option<Box<dyn ErasedQueue>> {
        let Some(value) = self.take() else {
            unreachable!("a value goes into one lane only")
        };
        let item = LocalItem { value, bytes, flags, meta };

        if let Some(last) = last
            && let Some(Values(values)) = Values::of_mut(last)
        {
            values.push_back(item);
            return None;
        }

        // A spare queue of another type is dropped.
        if let Some(mut spare) = spare.take()
            && let Some(Values(values)) = Values::of_mut(&mut *spare)
        {
            values.push_back(item);
            return Some(spare);
        }

        Some(Values::with_one(item))
    }

    fn take_erased(&mut self, bytes: u32) -> Option<Box<dyn ErasedValue>> {
        let Some(value) = self.take() else {
            return None;
        };
        Some(erase(value, bytes))
    }
}

/// Hides the type of a value whose encoded size is `bytes`.
pub(super) fn erase<T: Serialize + Send + 'static>(value: T, bytes: u32) -> Box<dyn ErasedValue> {
    Box::new(Value { value, bytes })
}

/// A value without a lane.
struct Value<T> {
    value: T,
    /// The encoded size.
    bytes: u32,
}

impl<T: Serialize + Send + 'static> ErasedValue for Value<T> {
    fn value(&self) -> &dyn Encodable {
        &self.value
    }

    /// Encodes the value into a lane. A panic of the user's `Serialize` becomes an error: the task that sent the value
    /// is not on this thread, and other tasks must not suffer from it.
    fn encode(
        &self,
        writer: &mut RecordWriter<'_>,
        schema: &SentSchema,
    ) -> Result<Encoded, EncodeError> {
        encode_catching(&self.value, writer, schema)
    }

    fn log_len_for(&self, shape: u64) -> Result<usize, EncodeError> {
        catch(log_len_for, &self.value, shape)
    }

    fn encode_described(
        &self,
        writer: &mut RecordWriter<'_>,
    ) -> Result<Option<Box<PassedObjects>>, EncodeError> {
        catch(encode_described, &self.value, writer)
    }

    fn size(&self) -> u64 {
        self.bytes.into()
    }

    fn into_queue(self: Box<Self>, flags: Flags, meta: Option<Box<Meta>>) -> Box<dyn ErasedQueue> {
        let Self { value, bytes } = *self;
        Values::with_one(LocalItem { value, bytes, flags, meta })
    }
}

/// The part of [`ErasedValue::encode`] that is not compiled for each message type.
fn encode_catching(
    value: &dyn Encodable,
    writer: &mut RecordWriter<'_>,
    schema: &SentSchema,
) -> Result<Encoded, EncodeError> {
    catch(|value, (writer, schema)| encode(value, writer, schema), value, (writer, schema))
}

/// Calls `run` with a value and an argument, and turns a panic into an error.
fn catch<A, R>(
    run: fn(&dyn Encodable, A) -> Result<R, EncodeError>,
    value: &dyn Encodable,
    argument: A,
) -> Result<R, EncodeError> {
    catch_unwind(AssertUnwindSafe(|| run(value, argument))).unwrap_or(Err(EncodeError::Panicked))
}
