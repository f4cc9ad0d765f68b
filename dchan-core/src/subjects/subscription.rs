//! The receiving end of one pattern.

use std::{
    fmt,
    future::poll_fn,
    marker::PhantomData,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures::Stream;
use tokio::task::coop;

use super::{Message, OpenName, SubscribeError, buffer::Received, table::Subscriber};
use crate::{RecvError, TryRecvError, log::clamp_setting};

/// How many messages use one unit of tokio's task budget. With a unit for each, a reader would get fewer messages in a
/// turn than the dispatcher gives it, and fall behind on a busy thread.
const MESSAGES_PER_BUDGET_UNIT: u8 = 64;

/// A subscription to the subjects that match a pattern. It ends when it is dropped.
///
/// It gets all that is published on any node after [`subscribe`](super::Subjects::subscribe) has returned, in the order
/// of each publisher, or an error in the place of what it may have missed. It never slows a publisher or another
/// subscription. Its buffer takes no memory while it is empty.
///
/// A subscription is also a [`Stream`] of the results of [`recv`](Self::recv), which ends when the node has stopped.
pub struct Subscription<T> {
    raw: RawSubscription,
    message: PhantomData<fn() -> T>,
}

/// A subscription without its message type, so that its code is compiled once.
pub(super) struct RawSubscription {
    name: Arc<OpenName>,
    subscriber: Arc<Subscriber>,
    /// How many messages were received since the task's budget was last charged.
    uncharged: u8,
    /// The stream has returned [`RecvError::NodeStopped`], which ends it.
    has_stream_ended: bool,
}

impl<T> Subscription<T> {
    pub(super) fn new(raw: RawSubscription) -> Self {
        Self { raw, message: PhantomData }
    }

    /// Sets how many messages the buffer holds. The minimum is 1, and the default is 65,536.
    #[must_use = "the subscription ends when it is dropped"]
    pub fn capacity(self, messages: usize) -> Self {
        self.raw.set_capacity(messages);
        self
    }

    /// Sets how many encoded bytes the buffer holds. The minimum is 1, and the default is 4 MiB. An empty buffer takes
    /// a message of any size.
    ///
    /// The buffer holds decoded values, each with about 200 bytes more. Subscriptions that get the same message share it.
    #[must_use = "the subscription ends when it is dropped"]
    pub fn capacity_bytes(self, bytes: usize) -> Self {
        self.raw.set_capacity_bytes(bytes);
        self
    }

    /// Returns the pattern of the subscription. For an [inbox](super::Subjects::inbox), this is the subject to publish to.
    pub fn subject(&self) -> &str {
        &self.raw.subscriber.pattern
    }
}

impl<T: Send + Sync + 'static> Subscription<T> {
    /// Waits for the next message.
    ///
    /// # Errors
    ///
    /// - [`RecvError::Gap`] once wherever messages may have been missed: the buffer has overflowed, or this process was
    ///   cut off or too slow, or has lost a publisher. The subscription goes on.
    /// - [`RecvError::Undecodable`] in the place of a matching message whose type does not fit. The log says how the
    ///   types differ. The subscription goes on.
    /// - [`RecvError::NodeStopped`] when the node has stopped, and the buffer is empty.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, no message has been received.
    pub async fn recv(&mut self) -> Result<Message<T>, RecvError> {
        let message = poll_fn(|cx| self.raw.poll_recv(cx)).await?;
        Ok(Message::new(message))
    }

    /// Returns the next message if it has arrived, without waiting.
    ///
    /// # Errors
    ///
    /// Returns [`TryRecvError::Empty`] if no message waits, and otherwise the errors of [`recv`](Self::recv).
    pub fn try_recv(&mut self) -> Result<Message<T>, TryRecvError> {
        let received = self.raw.try_recv().ok_or(TryRecvError::Empty)?;
        Ok(Message::new(received?))
    }
}

impl<T: Send + Sync + 'static> Stream for Subscription<T> {
    type Item = Result<Message<T>, RecvError>;

    /// Yields the results of `recv`. The stream ends after it has yielded [`RecvError::NodeStopped`].
    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let raw = &mut self.get_mut().raw;
        if raw.has_stream_ended {
            return Poll::Ready(None);
        }

        let received = ready!(raw.poll_recv(cx));
        raw.has_stream_ended = matches!(received, Err(RecvError::NodeStopped));
        Poll::Ready(Some(received.map(Message::new)))
    }
}

impl<T> fmt::Debug for Subscription<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("subject", &self.subject()).finish()
    }
}

impl RawSubscription {
    pub(super) fn new(name: &Arc<OpenName>, pattern: &str) -> Result<Self, SubscribeError> {
        let table = name.table.as_ref().ok_or(SubscribeError::PublishOnly)?;
        let subscriber = table.add(pattern)?;
        Ok(Self { name: name.clone(), subscriber, uncharged: 0, has_stream_ended: false })
    }

    fn set_capacity(&self, messages: usize) {
        let messages = clamp_setting("capacity", messages, 1..=usize::MAX);
        self.subscriber.buffer.lock().max_messages = messages;
    }

    fn set_capacity_bytes(&self, bytes: usize) {
        let bytes = clamp_setting("capacity_bytes", bytes, 1..=usize::MAX);
        self.subscriber.buffer.lock().max_bytes = bytes;
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Received> {
        if self.uncharged == MESSAGES_PER_BUDGET_UNIT {
            ready!(coop::poll_proceed(cx)).made_progress();
            self.uncharged = 0;
        }

        let Some(received) = self.subscriber.buffer.lock().pop(Some(cx.waker())) else {
            return Poll::Pending;
        };
        self.uncharged += 1;
        Poll::Ready(received)
    }

    fn try_recv(&self) -> Option<Received> {
        self.subscriber.buffer.lock().pop(None)
    }
}

impl Drop for RawSubscription {
    fn drop(&mut self) {
        if let Some(table) = &self.name.table {
            table.remove(&self.subscriber);
        }
    }
}
