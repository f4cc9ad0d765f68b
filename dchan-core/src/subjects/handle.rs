//! The handle of an open name, which publishes and subscribes.

use std::{fmt, sync::Arc};

use serde::Serialize;
use tokio::task::yield_now;

use super::{
    HEADER, OpenName, PublishError, SubscribeError, Subscription, subscription::RawSubscription,
};
use crate::{FlushError, Headers, Namespace, Sender, pattern::check_subject};

/// Publishes and subscribes to the [subjects](crate::subjects) of one name. Created by
/// [`Node::subjects`](crate::Node::subjects).
///
/// Cloning the handle is cheap. The name stays open, and the node running, until all handles and subscriptions are
/// dropped.
pub struct Subjects<T> {
    sender: Sender<T>,
    name: Arc<OpenName>,
}

impl<T> Subjects<T> {
    /// `T` must be the type of the name's receiver, if it has one.
    pub(crate) fn new(name: Arc<OpenName>) -> Self {
        Self { sender: name.sender.clone().with_type(None), name }
    }

    /// Returns the name, which is that of the channel that carries the messages.
    pub fn name(&self) -> &Namespace {
        self.sender.name()
    }

    /// Subscribes to the subjects that match a pattern, in which `*` stands for any one part between dots, and a final
    /// `>` for one or more. Pass a user's text through [`literal_part`](super::literal_part) first.
    ///
    /// The subscription gets all that is published on any node after this has returned. This waits for nothing, and needs
    /// no quorum. The publishers learn of it a moment later, and then send what it has missed.
    ///
    /// # Errors
    ///
    /// Returns a [`SubscribeError`] if the pattern is invalid, if the handle only publishes, or if the node has stopped.
    /// A pattern is also refused if it has a part `+`, `/+/`, `/#`, or a space at either end of a part.
    pub fn subscribe(&self, pattern: &str) -> Result<Subscription<T>, SubscribeError> {
        let raw = RawSubscription::new(&self.name, pattern)?;
        Ok(Subscription::new(raw))
    }

    /// Subscribes to a new, unique subject, for replies.
    ///
    /// [`Subscription::subject`] returns it. It is `inbox.` and 32 hexadecimal digits, so it fits into a job or a URL.
    /// No wildcard matches a subject of that form. Taps and plain receivers get its messages.
    ///
    /// # Errors
    ///
    /// Returns a [`SubscribeError`] if the handle only publishes, or if the node has stopped.
    pub fn inbox(&self) -> Result<Subscription<T>, SubscribeError> {
        let table = self.name.table.as_ref().ok_or(SubscribeError::PublishOnly)?;
        self.subscribe(&table.unique_inbox())
    }

    /// Waits until all subscriptions have what this process has published so far, so that it can exit. That usually takes
    /// one round trip.
    ///
    /// It stops waiting for a process that is silent for [`Times::suspect`](crate::Times::suspect), whose subscriptions
    /// get the messages later, or a gap. It waits for the channel's [plain receivers](crate::Node::receiver) as
    /// [`Sender::flush`] does.
    ///
    /// # Errors
    ///
    /// Returns a [`FlushError`] if a receiver was lost with messages that it may not have taken.
    pub async fn flush(&self) -> Result<(), FlushError> {
        self.sender.flush().await
    }
}

impl<T: Serialize + Clone + Send + 'static> Subjects<T> {
    /// Publishes a message to all subscriptions that match `subject`, on all nodes.
    ///
    /// Returns the number of the channel's receivers that could get a copy. Each process that has the name open is one,
    /// although the message is sent only to those that may have a subscription for it. The value is kept for up to 4 s,
    /// for the subscriptions that this process has not heard of yet.
    ///
    /// This waits for no subscriber and needs no quorum. Only a [plain receiver](crate::Node::receiver) of the channel
    /// applies backpressure, as it does to any [broadcast](Sender::broadcast).
    ///
    /// # Errors
    ///
    /// Returns a [`PublishError`], which contains the message.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, nobody gets the message.
    pub async fn publish(&self, subject: &str, value: T) -> Result<usize, PublishError<T>> {
        self.publish_with(subject, Headers::default(), value).await
    }

    /// Publishes a message with [`Headers`], as [`publish`](Self::publish) does. The subject counts towards their size.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`publish`](Self::publish), also if the headers are invalid.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, nobody gets the message.
    pub async fn publish_with(
        &self,
        subject: &str,
        mut headers: Headers,
        value: T,
    ) -> Result<usize, PublishError<T>> {
        if let Err(reason) = check_subject(subject) {
            return Err(PublishError::Subject { value, reason });
        }
        headers.set(HEADER, subject);

        // The dispatcher may be waiting for this thread, and a burst of large messages would overflow its receiver.
        if let Some(table) = &self.name.table
            && table.is_dispatcher_behind()
        {
            yield_now().await;
        }

        match self.sender.broadcast_with(headers, value).await {
            Ok(copies) => Ok(copies),
            Err(error) => Err(PublishError::Send(error)),
        }
    }
}

impl<T> Clone for Subjects<T> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), name: self.name.clone() }
    }
}

impl<T> fmt::Debug for Subjects<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subjects").field("name", self.name()).finish()
    }
}
