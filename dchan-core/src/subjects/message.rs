//! A published message, which all its subscriptions in a process share.

use std::{any::Any, fmt, ops::Deref, sync::Arc};

use tracing::Span;

use super::HEADER;
use crate::{Delivery, Headers, NodeId};

/// A [`Delivery`] without its type, so that buffers and the dispatcher are compiled once.
pub(super) type ErasedMessage = Arc<dyn Any + Send + Sync>;

/// A message that a [`Subscription`](super::Subscription) has received. It dereferences to its value.
///
/// All subscriptions in a process share one value, so cloning a message is cheap.
pub struct Message<T>(Arc<Delivery<T>>);

impl<T: Send + Sync + 'static> Message<T> {
    pub(super) fn new(erased: ErasedMessage) -> Self {
        match erased.downcast() {
            Ok(delivery) => Self(delivery),
            Err(_) => unreachable!("each message type has a table of its own"),
        }
    }
}

impl<T> Message<T> {
    /// Returns the subject to which the message was published.
    pub fn subject(&self) -> &str {
        self.headers().get(HEADER).unwrap_or_default()
    }

    /// Returns the value that was published.
    pub fn value(&self) -> &T {
        &self.0.value
    }

    /// Returns the value, which is cloned if other subscriptions or clones of the message still have it.
    pub fn into_value(self) -> T
    where
        T: Clone,
    {
        match Arc::try_unwrap(self.0) {
            Ok(delivery) => delivery.value,
            Err(shared) => shared.value.clone(),
        }
    }

    /// Returns the node that published the message.
    pub fn publisher(&self) -> NodeId {
        self.0.from
    }

    /// Returns the headers of the message, including its [subject](HEADER) and its [trace context](crate::in_trace).
    pub fn headers(&self) -> &Headers {
        self.0.headers()
    }

    /// Creates a tracing span for processing this message, as [`Delivery::span`] does.
    pub fn span(&self) -> Span {
        self.0.span()
    }
}

impl<T> Deref for Message<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value()
    }
}

impl<T> Clone for Message<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: fmt::Debug> fmt::Debug for Message<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message")
            .field("subject", &self.subject())
            .field("value", self.value())
            .finish()
    }
}
