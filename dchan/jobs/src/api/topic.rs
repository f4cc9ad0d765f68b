//! The handle of a topic, and the publish of one event.

use std::{fmt, future::IntoFuture, marker::PhantomData, pin::Pin, sync::Arc, time::Duration};

use dchan_core::{
    Headers, JobId, Namespace, Node, StoredMessage,
    internal::{begin_publishing, environment},
};
use serde::Serialize;

use crate::{
    OpenQueueError, Priority, Published, PushError,
    client::ClientError,
    entry::{Event, Millis, PushOptions, millis},
    node::replicated::Replicated,
    options::{doubtful::check_id, topic::check_topic, warnings},
};

/// A name under which events go to all queues that [subscribe](crate::OpenJobs::subscribe) to it. Returned by `Node::topic`.
///
/// A topic stores nothing, so a queue gets only the events that are published after it has subscribed. Cloning the handle
/// is cheap.
pub struct Topic<T> {
    name: Namespace,
    /// Keeps the node running.
    node: Node,
    replicated: Arc<Replicated>,
    event: PhantomData<fn(T)>,
}

/// A builder for one publish, returned by [`Topic::publish`]. Await it to add the event's jobs.
///
/// Its options apply to the job in each queue, like those of [`ReplicatedPush`](crate::ReplicatedPush).
#[must_use = "an event is published when this is awaited"]
pub struct Publish<T> {
    topic: Topic<T>,
    value: T,
    id: Option<JobId>,
    delay: Millis,
    remember: Option<Duration>,
    options: PushOptions,
    headers: Headers,
    waits_for_room: bool,
}

impl<T> Topic<T> {
    #[doc(hidden)]
    pub fn new(
        node: Node,
        replicated: Arc<Replicated>,
        name: &str,
    ) -> Result<Self, OpenQueueError> {
        let name = Namespace::new(name)?;
        check_topic(name.as_str()).map_err(OpenQueueError::Limit)?;
        Ok(Self { name, node, replicated, event: PhantomData })
    }

    /// Returns the name of the topic.
    pub fn name(&self) -> &Namespace {
        &self.name
    }

    /// Adds one job with this event to each subscribed queue, in one commit: to all of them or to none.
    ///
    /// All queues get the events of a topic in the same order. Without a subscriber, the publish succeeds with 0
    /// [queues](Published::queues), and logs a warning. The event carries the names of its fields, so each worker can read
    /// it as a type of its own.
    ///
    /// # Errors
    ///
    /// If a subscribed queue is full, this fails as a push to that queue would, and names it. An event may have 256 KiB, and
    /// go to 256 queues. It may have been published only after [`Unconfirmed`](PushError::Unconfirmed).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the event may or may not be published.
    pub fn publish(&self, event: T) -> Publish<T>
    where
        T: Serialize + Send + 'static,
    {
        Publish {
            topic: self.clone(),
            value: event,
            id: None,
            delay: 0,
            remember: None,
            options: PushOptions::default(),
            headers: Headers::default(),
            waits_for_room: false,
        }
    }
}

impl<T> Publish<T> {
    /// Gives the jobs the id `id.child(topic)`, so that events of different topics can have the same `id`.
    ///
    /// This makes the publish safe to repeat: a queue that [knows that id](crate::ReplicatedPush::id) gets no further job,
    /// and the others get theirs.
    pub fn id(mut self, id: JobId) -> Self {
        self.id = Some(id);
        self
    }

    /// Has each queue [remember](crate::ReplicatedPush::remember) the id for this long after its job is over.
    pub fn remember(mut self, time: Duration) -> Self {
        self.remember = Some(time);
        self
    }

    /// Puts the jobs into a [group](crate::ReplicatedPush::group).
    pub fn group(mut self, name: impl Into<String>) -> Self {
        self.options.group = Some(name.into().into());
        self
    }

    /// Sets the [priority](crate::ReplicatedPush::priority) of the jobs.
    pub fn priority(mut self, priority: Priority) -> Self {
        self.options.priority = priority;
        self
    }

    /// [Delays](crate::ReplicatedPush::after) the jobs. They are added at once, to the queues that subscribe now.
    pub fn after(mut self, delay: Duration) -> Self {
        self.delay = millis(delay);
        self
    }

    /// Lets the jobs [expire](crate::ReplicatedPush::expires_after).
    pub fn expires_after(mut self, time: Duration) -> Self {
        self.options.expires_in = Some(millis(time));
        self
    }

    /// [Waits for room](crate::ReplicatedPush::wait_for_room) while a subscribed queue is full. A subscriber that may miss events
    /// is not waited for.
    pub fn wait_for_room(mut self) -> Self {
        self.waits_for_room = true;
        self
    }

    /// Sets the [headers](crate::ReplicatedPush::headers) of the jobs.
    pub fn headers(mut self, headers: Headers) -> Self {
        self.headers = headers;
        self
    }
}

impl<T: Serialize + Send + 'static> IntoFuture for Publish<T> {
    type Output = Result<Published, PushError<T>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { topic, value, id, delay, remember, options, mut headers, waits_for_room } = self;
        Box::pin(async move {
            let client = topic.replicated.client();
            if remember.is_some_and(|time| !time.is_zero()) && id.is_none() {
                client.warn(topic.name(), warnings::REMEMBERS_RANDOM_ID);
            }
            headers.check().map_err(PushError::Headers)?;

            let message = match StoredMessage::with_names(&value) {
                Ok(message) => message,
                Err(error) => {
                    return Err(PushError::Encode { job: value, reason: error.to_string() });
                }
            };
            if let Some(Err(reason)) = id.map(|id| check_id("the id", id)) {
                return Err(PushError::Refused { job: value, reason });
            }

            let has_chosen_id = id.is_some() && remember.is_none();
            let id = match id {
                Some(id) => id.child(topic.name.as_str()),
                None => JobId(environment::unique_id()),
            };
            let event = Event { id, delay, remember: remember.map_or(0, millis), options };

            let span = begin_publishing(topic.name(), id, &mut headers);
            let published = client
                .publish(topic.name(), event, has_chosen_id, headers, message, waits_for_room)
                .await;
            span.end(published.as_ref().err().map(ClientError::kind));

            published.map_err(|error| error.for_push(value))
        })
    }
}

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        Self {
            name: self.name.clone(),
            node: self.node.clone(),
            replicated: self.replicated.clone(),
            event: PhantomData,
        }
    }
}

impl<T> fmt::Debug for Topic<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topic").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Publish<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publish")
            .field("topic", &self.topic.name)
            .finish_non_exhaustive()
    }
}
