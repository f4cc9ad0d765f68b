mod copies;
mod deliver;
mod done;
mod item_limit;
mod options;

use std::{
    fmt,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures::Stream;
use serde::de::DeserializeOwned;
use tracing::Span;

use self::{copies::Copies, options::Options};
use super::{
    HostNode, RecvError, TryRecvError,
    decode::{DecodedBatch, Item, ReassemblyBuffer, block_on},
};
use crate::{
    Headers, Namespace, NodeId, ReceiverId,
    inbox::{AckUrgency, Inbox},
    lane::{ReceiptCell, Volume},
    spans::processing,
    trace_context,
    wire::Flags,
};

/// Receives messages of a channel. Each message goes to one of its receivers.
///
/// A message is *taken* once `recv` has returned it; with [`settle_on_next`](crate::OpenReceiver::settle_on_next), once
/// `recv` is called again after that. When a receiver is dropped, messages that are not taken go back to their senders,
/// which send them to other receivers.
///
/// The receiver is also a [`Stream`] of the results of [`recv`](Self::recv), which ends when it is closed or the node
/// has stopped.
pub struct Receiver<T: Send + 'static> {
    inbox: Arc<Inbox>,
    node: Arc<dyn HostNode>,
    settings: Settings,
    batch: Option<DecodedBatch<T>>,
    /// The messages of `batch` that are settled.
    consumed: Volume,
    /// How many messages of `batch` were returned to the application.
    returned: u64,
    /// Messages of `batch` that were returned and are taken with the next call, oldest first.
    unacked: Vec<Unacked>,
    /// A message of `batch` that cannot be decoded. The next call returns the error.
    undecodable: Option<Item<T>>,
    /// The next poll must consume one unit of tokio's task budget. That happens once for each batch, as single messages
    /// are too cheap.
    yield_due: bool,
    /// How soon the messages of `batch` must be acknowledged.
    urgency: AckUrgency,
    /// The receiver has taken all messages of a sender in this process, which may be about to send more.
    caught_up: bool,
    /// The stream has returned [`RecvError::NodeStopped`], which ends it.
    has_told_stop: bool,
    reassembly: ReassemblyBuffer,
    options: Option<Box<Options>>,
    /// `None` until the first broadcast.
    copies: Option<Box<Copies>>,
}

/// Options of a receiver.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) settle_on_next: bool,
}

/// A message that was returned and is not taken yet.
struct Unacked {
    bytes: u64,
    flags: Flags,
    receipt: Option<Arc<ReceiptCell>>,
}

/// A message, and how it was delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivery<T> {
    /// The message.
    pub value: T,
    /// The node that sent it.
    pub from: NodeId,
    /// The message was sent to another receiver before, which did not take it. It may arrive after messages that were
    /// sent later.
    pub rerouted: bool,
    /// The message was sent to another receiver before, which may have taken it. Only with
    /// [`at_least_once`](crate::OpenSender::at_least_once).
    pub redelivered: bool,
    /// How many [broadcasts](crate::Sender::broadcast) to this receiver were missed since the last `Delivery`: because it
    /// [may miss](crate::OpenReceiver::may_miss) some and had no room, or because its node was cut off for too long. Those
    /// before its first one do not count.
    pub missed: u64,
    headers: Headers,
    /// `None` if messages have no spans.
    channel: Option<Namespace>,
}

impl<T: Send + 'static> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver")
            .field("id", &self.inbox.id)
            .field("namespace", &self.inbox.namespace)
            .finish()
    }
}

impl<T: Send + 'static> Receiver<T> {
    /// A receiver for the messages in `inbox`. Unless the channel is private, the caller then registers it in the
    /// membership view, so that senders find it.
    pub(crate) fn new(inbox: Arc<Inbox>, node: Arc<dyn HostNode>, settings: Settings) -> Self {
        Self {
            inbox,
            node,
            settings,
            batch: None,
            consumed: Volume::default(),
            returned: 0,
            unacked: Vec::new(),
            undecodable: None,
            yield_due: true,
            urgency: AckUrgency::None,
            caught_up: false,
            has_told_stop: false,
            reassembly: ReassemblyBuffer::default(),
            options: None,
            copies: None,
        }
    }

    /// The name of the channel.
    pub fn namespace(&self) -> &Namespace {
        &self.inbox.namespace
    }

    /// The id of this receiver in the membership view.
    pub fn id(&self) -> ReceiverId {
        self.inbox.id
    }

    /// Stops accepting new messages. Messages that are in flight still arrive: call [`recv`](Self::recv) until it
    /// returns `None`. The receiver is removed from the membership view in the background.
    pub fn close(&mut self) {
        self.inbox.with(|core| core.close());
        self.node.unregister_receiver(&self.inbox);
    }

    /// Returns all messages that the application has not received to their senders, which send them to other receivers.
    /// Those that it has received are taken, also with [`settle_on_next`](crate::OpenReceiver::settle_on_next). Waits
    /// until this receiver is removed from the membership view.
    ///
    /// # Cancel safety
    ///
    /// The messages are returned at the first poll, or when the future is dropped. The removal continues in the
    /// background.
    #[doc(alias = "nack")]
    #[doc(alias = "requeue")]
    pub async fn hand_back(mut self) {
        self.hand_back_rest();
        self.node.receiver_unregistered(&self.inbox).await;
    }

    /// As [`hand_back`](Self::hand_back), and also returns `untaken` to their senders: the last of the messages that
    /// the last call has returned, in the same order, which the application could not process. The other messages of
    /// that call are taken.
    ///
    /// This only works for receivers that [settle on next](crate::OpenReceiver::settle_on_next), and before the node is
    /// [shut down](crate::Node::shutdown): otherwise the messages are taken already. Returns the messages for which
    /// that is so.
    ///
    /// # Cancel safety
    ///
    /// The messages are returned when this is called. The removal from the membership view continues in the background.
    pub fn hand_back_with(mut self, untaken: Vec<T>) -> impl Future<Output = Vec<T>> {
        let taken = self.hand_back_untaken(untaken);
        async move {
            self.hand_back().await;
            taken
        }
    }
}

impl<T: DeserializeOwned + Send + 'static> Receiver<T> {
    /// Waits for the next message. Returns `None` when the receiver is closed and all messages are taken. It does not
    /// end when the last sender is dropped, as another one may be opened, unless
    /// [`close_when_done`](Self::close_when_done) was called.
    ///
    /// A single poll may be pending although a message has arrived, to let other tasks run. Use
    /// [`try_recv`](Self::try_recv) to check without waiting.
    ///
    /// # Errors
    ///
    /// See [`RecvError`]. After all but [`RecvError::NodeStopped`], more messages may come.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe: a message is only removed when it is returned.
    pub async fn recv(&mut self) -> Result<Option<T>, RecvError> {
        self.yield_to_local_sender().await;
        poll_fn(|cx| self.poll_with_budget(cx, |value, _, _, _| value)).await
    }

    /// As [`recv`](Self::recv), and tells how the message was delivered.
    ///
    /// # Errors
    ///
    /// As [`recv`](Self::recv).
    ///
    /// # Cancel safety
    ///
    /// As [`recv`](Self::recv).
    pub async fn recv_delivery(&mut self) -> Result<Option<Delivery<T>>, RecvError> {
        self.yield_to_local_sender().await;
        let next = poll_fn(|cx| self.poll_with_budget(cx, Delivery::new)).await?;
        Ok(next.map(|delivery| Delivery {
            missed: self.take_missed_before(),
            channel: trace_context::is_used().then(|| self.namespace().clone()),
            ..delivery
        }))
    }

    /// Waits for a message, and returns it with some of those that have arrived after it, up to `limit` together.
    /// Appends them to `buffer` and returns their number, which is 0 when the receiver is closed and all messages are
    /// taken, or if `limit` is 0.
    ///
    /// With [`settle_on_next`](crate::OpenReceiver::settle_on_next), all of them are taken with the next call.
    ///
    /// # Errors
    ///
    /// As [`recv`](Self::recv). An error after the first message is returned by the next call.
    ///
    /// # Cancel safety
    ///
    /// As [`recv`](Self::recv).
    pub async fn recv_many(
        &mut self,
        buffer: &mut Vec<T>,
        limit: usize,
    ) -> Result<usize, RecvError> {
        if limit == 0 {
            return Ok(0);
        }
        let Some(first) = self.recv().await? else { return Ok(0) };
        buffer.push(first);
        let before = buffer.len() - 1;
        if self.skips_unreadable() {
            // If decoding panics here, the next call leaves the message out.
            let _rest = self.catch_decoding(|receiver| receiver.take_rest(buffer, limit - 1));
        } else {
            self.take_rest(buffer, limit - 1);
        }
        Ok(buffer.len() - before)
    }

    /// Returns the next message if it has arrived.
    ///
    /// # Errors
    ///
    /// See [`TryRecvError`].
    pub fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.settle_unacked();
        let next = match self.options {
            None => self.poll_with(None, |value, _, _, _| value),
            Some(_) => self.try_with_options(),
        };
        match next {
            Poll::Pending => Err(TryRecvError::Empty),
            Poll::Ready(Ok(Some(value))) => Ok(value),
            Poll::Ready(Ok(None)) => Err(TryRecvError::Closed),
            Poll::Ready(Err(error)) => Err(error.into()),
        }
    }

    /// As [`recv`](Self::recv), for synchronous code.
    ///
    /// # Errors
    ///
    /// As [`recv`](Self::recv).
    ///
    /// # Panics
    ///
    /// Panics in async code, where it would block other tasks.
    pub fn blocking_recv(&mut self) -> Result<Option<T>, RecvError> {
        block_on(self.recv())
    }
}

impl<T> Delivery<T> {
    /// Combines a message with its origin. The flags tell whether it was sent to another receiver before. The receipt
    /// has the headers.
    #[inline]
    fn new(value: T, flags: Flags, from: NodeId, receipt: Option<Arc<ReceiptCell>>) -> Self {
        let (rerouted, redelivered) = (flags.has(Flags::REROUTED), flags.has(Flags::REDELIVERED));
        let headers = receipt.map(|receipt| receipt.headers().clone()).unwrap_or_default();
        Self { value, from, rerouted, redelivered, missed: 0, headers, channel: None }
    }

    /// What the sender has set with [`Permit::header`](crate::Permit::header), and the
    /// [trace](crate::in_trace) that the message belongs to. Empty if a node of an earlier release is at either end.
    pub fn headers(&self) -> &Headers {
        &self.headers
    }

    /// Creates a span for the work on this message, as [`Job::span`](crate::Job::span) does for a job.
    pub fn span(&self) -> Span {
        let channel = self.channel.as_ref();
        channel.map_or_else(Span::none, |channel| processing(channel, &self.headers))
    }
}

impl<T: Send + 'static> Unpin for Receiver<T> {}

impl<T: DeserializeOwned + Send + 'static> Stream for Receiver<T> {
    type Item = Result<T, RecvError>;

    /// Returns what `recv` returns, and ends the stream after the error that the node has stopped.
    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.has_told_stop {
            return Poll::Ready(None);
        }
        let next = ready!(this.poll_with_budget(cx, |value, _, _, _| value));
        this.has_told_stop = matches!(next, Err(RecvError::NodeStopped));
        Poll::Ready(next.transpose())
    }
}

impl<T: Send + 'static> Drop for Receiver<T> {
    fn drop(&mut self) {
        // Messages that were returned last are taken: the application has had them, so another receiver must not get
        // them.
        self.hand_back_rest();
    }
}
