//! The receiving half of a channel: its public methods, and its state.
//!
//! A receiver removes one batch at a time from its inbox, and `deliver` passes the messages of that batch to the
//! application. A message is *returned* when a receive call gives it to the application. It is *settled* in the same
//! step or, with `settle_on_next`, at the next call.

mod copies;
mod deliver;
mod done;
mod filter;
mod held;
mod item_limit;
mod options;
mod reuse;

use std::{
    any::TypeId,
    fmt,
    future::poll_fn,
    marker::PhantomData,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures::Stream;
use serde::de::DeserializeOwned;
use tokio::task::yield_now;
use tracing::Span;

pub(crate) use self::filter::{Filter, Filtered};
pub use self::reuse::{DecodedValues, recv_reusing};
use self::{held::HeldBatch, options::Options};
use super::{
    HostNode, RecvError, TryRecvError,
    decode::{DecodedBatch, Item, ReassemblyBuffer, block_on},
};
use crate::{
    Headers, Namespace, NodeId, ReceiverId,
    inbox::{AckUrgency, Inbox},
    lane::{Meta, Volume},
    router::Values,
    spans::processing,
    trace_context,
    wire::Flags,
};

/// The receiving half of a channel.
///
/// A channel can have several receivers, which compete for its messages: each message goes to one of them.
///
/// A message is *taken* (acknowledged) when `recv` returns it. With
/// [`settle_on_next`](crate::OpenReceiver::settle_on_next), it is taken when the application next calls `recv`. When a
/// receiver is dropped, the messages that it has not taken go back to their senders, which reroute them to other
/// receivers.
///
/// A receiver that has missed [broadcasts](crate::Sender::broadcast) returns [`RecvError::Gap`] in their place, and then
/// goes on.
///
/// A receiver is also a [`Stream`] of the results of [`recv`](Self::recv). The stream ends when the receiver is closed
/// or the node has stopped.
pub struct Receiver<T: Send + 'static> {
    raw: RawReceiver,
    message: PhantomData<fn() -> T>,
}

/// A receiver without its message type, so that its code is compiled once. It puts each message into a
/// [`ValueSlot`](super::decode::ValueSlot).
pub(crate) struct RawReceiver {
    inbox: Arc<Inbox>,
    node: Arc<dyn HostNode>,
    settings: Settings,
    /// Identifies [`Values`] of the message type.
    own_values: TypeId,

    batch: Option<DecodedBatch>,
    /// The messages of `batch` that are settled.
    consumed: Volume,
    /// How many messages of `batch` were returned to the application. A message counts from just before it is decoded,
    /// so this exceeds `consumed` and `unacked` together if decoding has panicked.
    returned: u64,
    /// Messages of `batch` that were returned to the application and that the next call acknowledges, oldest first.
    unacked: Vec<Unacked>,
    /// The batches before `batch` whose messages the next call acknowledges too, oldest first.
    held: Vec<HeldBatch>,
    /// A message of `batch` that cannot be decoded. The next call returns the error.
    undecodable: Option<Item>,
    /// Whether the next poll must consume one unit of tokio's task budget. This is done once per batch, because single
    /// messages are too cheap to count.
    must_charge_budget: bool,
    /// How soon the messages of `batch` must be acknowledged.
    urgency: AckUrgency,
    /// The receiver has taken all messages of a sender in this process, which may be about to send more.
    caught_up: bool,

    /// The stream has returned [`RecvError::NodeStopped`], which ends it.
    has_stream_ended: bool,
    reassembly: ReassemblyBuffer,
    /// Gets the headers of the next message. It is `Some` only while `recv_delivery` is polled, so that other calls do
    /// not pay for headers.
    headers: Option<Headers>,
    options: Option<Box<Options>>,
    /// The next message of `batch` may follow a gap that only its mark shows.
    looks_ahead: bool,
    /// The broadcasts that were missed before the last message, and that the application has not been told of.
    missed: u64,
}

/// The options with which a receiver is opened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) settle_on_next: bool,
}

/// A message that was returned to the application but is not yet taken.
struct Unacked {
    bytes: u64,
    flags: Flags,
    meta: Option<Box<Meta>>,
    /// The message is a stale broadcast, which the application did not get. It waits here because messages are settled
    /// in order. It ends its receive call, so it is always the last one.
    is_stale: bool,
}

/// What is known of a delivered message besides its value.
struct Metadata {
    flags: Flags,
    from: NodeId,
}

/// A received message with its delivery metadata, returned by [`Receiver::recv_delivery`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivery<T> {
    /// The message.
    pub value: T,
    /// The node that sent the message.
    pub from: NodeId,
    /// Whether the message was first sent to another receiver, which did not take it. A rerouted message may arrive
    /// after messages that were sent later.
    pub rerouted: bool,
    /// Whether the message was first sent to another receiver, which may have taken it, so that this delivery may be a
    /// duplicate. This happens only with [`at_least_once`](crate::OpenSender::at_least_once).
    pub redelivered: bool,
    /// The number of [broadcasts](crate::Sender::broadcast) that this receiver missed since the previous `Delivery`.
    ///
    /// A receiver misses broadcasts if it was opened with [`may_miss`](crate::OpenReceiver::may_miss) and has no free
    /// capacity, or if its node is cut off for too long. Broadcasts that were sent before their node knew of the
    /// receiver do not count. Not every loss can be counted: use [`report_gaps`](crate::OpenReceiver::report_gaps) to learn
    /// of all.
    pub missed: u64,
    headers: Headers,
    /// `None` if messages have no spans.
    channel: Option<Namespace>,
}

impl<T: Send + 'static> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver")
            .field("id", &self.raw.inbox.id)
            .field("namespace", &self.raw.inbox.namespace)
            .finish()
    }
}

impl<T: Send + 'static> Receiver<T> {
    /// Gives `raw` its message type. It must have been created with the same type's [`values_type`](Self::values_type).
    pub(crate) fn new(raw: RawReceiver) -> Self {
        Self { raw, message: PhantomData }
    }

    /// Identifies the queues in which senders of this process pass values of the type `T`.
    pub(crate) fn values_type() -> TypeId {
        TypeId::of::<Values<T>>()
    }

    /// Returns the name of the channel.
    pub fn namespace(&self) -> &Namespace {
        &self.raw.inbox.namespace
    }

    /// Returns the id of this receiver in the membership view.
    pub fn id(&self) -> ReceiverId {
        self.raw.inbox.id
    }

    /// Returns the number of messages that have arrived at this receiver and wait to be received.
    ///
    /// Messages that are still on their way do not count. Those that will turn out to be undecodable do. The cost can
    /// grow with the result, so prefer [`is_empty`](Self::is_empty) in a loop.
    pub fn len(&self) -> usize {
        self.raw.inbox.waiting(usize::MAX)
    }

    /// Returns `true` if no message waits at this receiver.
    pub fn is_empty(&self) -> bool {
        self.raw.inbox.waiting(1) == 0
    }

    /// Stops accepting new messages.
    ///
    /// Messages that are already in flight still arrive. To drain them, call [`recv`](Self::recv) until it returns
    /// `None`. The receiver is removed from the membership view in the background.
    pub fn close(&mut self) {
        self.raw.inbox.with(|core| core.close());
        self.raw.node.unregister_receiver(&self.raw.inbox);
    }

    /// Closes the receiver and hands all messages that the application has not received back to their senders, which
    /// reroute them to other receivers.
    ///
    /// Messages that the application has received count as taken, even with
    /// [`settle_on_next`](crate::OpenReceiver::settle_on_next). This method waits until the receiver has been removed
    /// from the membership view.
    ///
    /// # Cancel safety
    ///
    /// The messages are handed back when the future is first polled or when it is dropped. The removal from the
    /// membership view continues in the background.
    #[doc(alias = "nack")]
    #[doc(alias = "requeue")]
    pub async fn hand_back(mut self) {
        self.raw.hand_back_rest();
        self.raw.node.receiver_unregistered(&self.raw.inbox).await;
    }

    /// Closes the receiver like [`hand_back`](Self::hand_back), and also hands back received messages that the
    /// application could not process.
    ///
    /// `untaken` must be the last messages that the most recent receive call returned, in their original order. The
    /// other messages of that call count as taken.
    ///
    /// Received messages can be handed back only if the receiver uses
    /// [`settle_on_next`](crate::OpenReceiver::settle_on_next), and only before the node is [shut
    /// down](crate::Node::shutdown). Otherwise they are already taken. The future resolves to the messages of `untaken`
    /// that could not be handed back.
    ///
    /// # Cancel safety
    ///
    /// The messages in `untaken` are handed back when this method is called, before the future is polled. The removal
    /// from the membership view continues in the background.
    pub fn hand_back_with(mut self, untaken: Vec<T>) -> impl Future<Output = Vec<T>> {
        let taken = self.raw.hand_back_untaken(untaken);
        async move {
            self.hand_back().await;
            taken
        }
    }
}

impl<T: DeserializeOwned + Send + 'static> Receiver<T> {
    /// Waits for the next message.
    ///
    /// Returns `None` once the receiver is closed and all of its messages are taken. Unlike a tokio channel, the
    /// receiver does not close when the last sender is dropped, because another sender may be opened later. Call
    /// [`close_when_done`](Self::close_when_done) to get that behaviour.
    ///
    /// To let other tasks run, a poll may return `Pending` although a message is available. Use
    /// [`try_recv`](Self::try_recv) to check for a message without waiting.
    ///
    /// # Errors
    ///
    /// Returns a [`RecvError`]. More messages may follow after any error except [`RecvError::NodeStopped`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, no message has been received.
    pub async fn recv(&mut self) -> Result<Option<T>, RecvError> {
        // After catching up with a sender in this process, let that sender build up a batch.
        if self.raw.take_yield() {
            yield_now().await;
        }
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    /// Waits for the next message like [`recv`](Self::recv), and returns it with its headers and other [`Delivery`]
    /// metadata.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`recv`](Self::recv).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, no message has been received.
    pub async fn recv_delivery(&mut self) -> Result<Option<Delivery<T>>, RecvError> {
        if self.raw.take_yield() {
            yield_now().await;
        }

        let mut value = None;
        let next = poll_fn(|cx| {
            // Headers are requested for one poll at a time, so that a dropped future leaves no request behind.
            self.raw.headers = Some(Headers::default());
            let polled = self.raw.poll_with_budget(cx, &mut value);
            let headers = self.raw.headers.take().unwrap_or_default();
            polled.map_ok(|metadata| (metadata, headers))
        });
        let (metadata, headers) = next.await?;
        let (Some(metadata), Some(value)) = (metadata, value) else {
            return Ok(None);
        };

        let mut delivery = Delivery::new(value, metadata, headers);
        delivery.missed = self.raw.take_missed_before();
        if trace_context::is_used() {
            delivery.channel = Some(self.namespace().clone());
        }
        Ok(Some(delivery))
    }

    /// Receives a batch of up to `limit` messages, appends them to `buffer`, and returns their number.
    ///
    /// This method waits for the first message only, and then adds all that have arrived, from all senders. It returns 0
    /// if `limit` is 0, or if the receiver is closed and all of its messages are taken.
    /// [Skipped](Self::skip_unreadable) messages can count towards `limit`.
    ///
    /// With [`settle_on_next`](crate::OpenReceiver::settle_on_next), the next call acknowledges the whole batch. A batch
    /// can then end early at a message that is skipped or [retained](crate::OpenSender::keep_last).
    ///
    /// ```
    /// # use dchan_core::{Receiver, RecvError};
    /// # async fn insert(_: &[String]) {}
    /// # async fn example(mut receiver: Receiver<String>) -> Result<(), RecvError> {
    /// let mut rows = Vec::new();
    /// while receiver.recv_many(&mut rows, 500).await? > 0 {
    ///     insert(&rows).await;
    ///     rows.clear();
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`recv`](Self::recv). An error that occurs after the first message is returned by the
    /// next call.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, no message has been received.
    pub async fn recv_many(
        &mut self,
        buffer: &mut Vec<T>,
        limit: usize,
    ) -> Result<usize, RecvError> {
        if limit == 0 {
            return Ok(0);
        }

        let Some(first) = self.recv().await? else {
            return Ok(0);
        };
        let before = buffer.len();
        buffer.push(first);

        if self.raw.skips_unreadable() {
            // If decoding panics here, the next call skips the message.
            let _rest = self.raw.catch_decoding(|receiver| receiver.take_rest(buffer, limit - 1));
        } else {
            self.raw.take_rest(buffer, limit - 1);
        }

        Ok(buffer.len() - before)
    }

    /// Returns the next message if one is available, without waiting.
    ///
    /// # Errors
    ///
    /// Returns a [`TryRecvError`] if no message is available, if the receiver is closed, or for any reason for which
    /// [`recv`](Self::recv) fails.
    pub fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.raw.settle_unacked();

        let mut value = None;
        let next = match self.raw.options {
            None => self.raw.poll_with(None, &mut value),
            Some(_) => self.raw.try_with_options(&mut value),
        };

        match next {
            Poll::Pending => Err(TryRecvError::Empty),
            Poll::Ready(Ok(_)) => value.ok_or(TryRecvError::Closed),
            Poll::Ready(Err(error)) => Err(error.into()),
        }
    }

    /// Receives the next message from synchronous code. This is the blocking version of [`recv`](Self::recv).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`recv`](Self::recv).
    ///
    /// # Panics
    ///
    /// Panics if called from async code, where it would block other tasks.
    pub fn blocking_recv(&mut self) -> Result<Option<T>, RecvError> {
        block_on(self.recv())
    }

    /// Receives a batch from synchronous code. This is the blocking version of [`recv_many`](Self::recv_many).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`recv_many`](Self::recv_many).
    ///
    /// # Panics
    ///
    /// Panics if called from async code, where it would block other tasks.
    pub fn blocking_recv_many(
        &mut self,
        buffer: &mut Vec<T>,
        limit: usize,
    ) -> Result<usize, RecvError> {
        block_on(self.recv_many(buffer, limit))
    }

    /// Polls for the result of [`recv`](Self::recv). Only the waker of the most recent poll is woken.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`recv`](Self::recv).
    #[inline]
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<T>, RecvError>> {
        let mut value = None;
        match self.raw.poll_with_budget(cx, &mut value) {
            Poll::Ready(Ok(_)) => Poll::Ready(Ok(value)),
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<T> Delivery<T> {
    /// Combines a message with its origin. The flags show whether it was first sent to another receiver.
    #[inline]
    fn new(value: T, Metadata { flags, from }: Metadata, headers: Headers) -> Self {
        let rerouted = flags.has(Flags::REROUTED);
        let redelivered = flags.has(Flags::REDELIVERED);
        Self { value, from, rerouted, redelivered, missed: 0, headers, channel: None }
    }

    /// Returns the headers that the sender set, including the [trace context](crate::in_trace) of the message.
    ///
    /// See also [`Permit::header`](crate::Permit::header).
    pub fn headers(&self) -> &Headers {
        &self.headers
    }

    /// Creates a tracing span for processing this message, as [`Job::span`](crate::Job::span) does for a job.
    pub fn span(&self) -> Span {
        match &self.channel {
            Some(channel) => processing(channel, &self.headers),
            None => Span::none(),
        }
    }
}

impl<T: Send + 'static> Unpin for Receiver<T> {}

impl<T: DeserializeOwned + Send + 'static> Stream for Receiver<T> {
    type Item = Result<T, RecvError>;

    /// Yields the results of `recv`. The stream ends after it has yielded [`RecvError::NodeStopped`].
    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.raw.has_stream_ended {
            return Poll::Ready(None);
        }

        let next = ready!(this.poll_recv(cx));
        this.raw.has_stream_ended = matches!(next, Err(RecvError::NodeStopped));
        Poll::Ready(next.transpose())
    }
}

impl RawReceiver {
    /// Creates a receiver for the messages in `inbox`. Unless the channel is private, the caller then registers it in
    /// the membership view, so that senders find it. `own_values` is [`Receiver::values_type`].
    pub(crate) fn new(
        inbox: Arc<Inbox>,
        node: Arc<dyn HostNode>,
        settings: Settings,
        own_values: TypeId,
    ) -> Self {
        Self {
            inbox,
            node,
            settings,
            own_values,
            batch: None,
            consumed: Volume::default(),
            returned: 0,
            unacked: Vec::new(),
            held: Vec::new(),
            undecodable: None,
            must_charge_budget: true,
            urgency: AckUrgency::None,
            caught_up: false,
            has_stream_ended: false,
            reassembly: ReassemblyBuffer::default(),
            headers: None,
            options: None,
            looks_ahead: false,
            missed: 0,
        }
    }
}

impl Drop for RawReceiver {
    fn drop(&mut self) {
        // The most recently returned messages count as taken: the application has seen them, so they must not be
        // rerouted to another receiver.
        self.hand_back_rest();
    }
}
