mod accept;
mod broadcast;
mod failures;

use std::{fmt, marker::PhantomData, pin::pin, sync::Arc, time::Duration};

use serde::Serialize;

use self::failures::FailureCursor;
use super::{
    FlushError, HostNode, OwnedPermit, Permit, PermitError, Receipt, SendError, SendTimeoutError,
    TrySendError, permit::CreditReservation,
};
use crate::{
    Headers, Namespace,
    codec::EncodeError,
    lane::{Key, Ledger, ReceiptCell},
    router::{Outgoing, Router, receipt_for},
    timers::in_runtime,
    wire::Flags,
};

/// Sends messages of a channel. Cloning is cheap. All senders of a channel on one node share the room that receivers
/// have.
///
/// Each message goes to one receiver that has room. Receivers take turns, starting with a random one. Messages from one
/// sender to one receiver arrive in order. Dropping a sender loses nothing: the node continues to deliver accepted
/// messages.
///
/// ```
/// # use dchan_core::Sender;
/// # async fn example(orders: Sender<String>) -> Result<(), dchan_core::SendError<String>> {
/// orders.send("widget".into()).await?;
/// # Ok(()) }
/// ```
pub struct Sender<T> {
    /// The router of `guard`, without another indirection.
    router: Arc<Router>,
    guard: Arc<SenderGuard>,
    flags: Flags,
    /// Returns the key of a message. Equal keys go to one receiver, in order.
    key_of: Option<KeyOf<T>>,
    /// New receivers get the last broadcast.
    keeps_last: bool,
    /// The failures that this handle has reported.
    failures: FailureCursor,
    message: PhantomData<fn(T)>,
}

/// Returns the key of a message.
pub(crate) type KeyOf<T> = Arc<dyn Fn(&T) -> Result<Key, EncodeError> + Send + Sync>;

/// Shared by all clones. Keeps the router and the node.
struct SenderGuard {
    router: Arc<Router>,
    node: Arc<dyn HostNode>,
    /// The failures that any clone has reported. New clones start from there.
    failures: FailureCursor,
}

impl Drop for SenderGuard {
    fn drop(&mut self) {
        self.node.release_router(&self.router);
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self {
            router: self.router.clone(),
            guard: self.guard.clone(),
            flags: self.flags,
            key_of: self.key_of.clone(),
            keeps_last: self.keeps_last,
            // The clone reports what no other one has reported.
            failures: self.guard.failures.clone(),
            message: PhantomData,
        }
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender").field("namespace", &self.router.namespace).finish()
    }
}

impl<T> Sender<T> {
    /// Creates a sender. The caller must have called [`Router::hold`] for it.
    pub(crate) fn new(router: Arc<Router>, node: Arc<dyn HostNode>, at_least_once: bool) -> Self {
        let flags = if at_least_once { Flags::AT_LEAST_ONCE } else { Flags::default() };
        let failures = FailureCursor::of(&router.ledger());
        let guard =
            Arc::new(SenderGuard { router: router.clone(), node, failures: failures.clone() });
        Self {
            router,
            guard,
            flags,
            key_of: None,
            keeps_last: false,
            failures,
            message: PhantomData,
        }
    }

    /// Sends messages with equal keys to one receiver, in order.
    pub(crate) fn set_key(&mut self, key_of: KeyOf<T>) {
        self.key_of = Some(key_of);
    }

    /// Keeps the last broadcast for receivers that come later.
    pub(crate) fn set_keep_last(&mut self) {
        self.keeps_last = true;
    }

    /// The router that distributes the messages of the channel. All senders of the channel in this node share it.
    pub(crate) fn router(&self) -> &Router {
        &self.router
    }

    /// The node of the sender, which the sender keeps running.
    pub(crate) fn host(&self) -> &Arc<dyn HostNode> {
        &self.guard.node
    }

    /// Whether a message may be sent to another receiver although the first one may have taken it.
    pub(super) fn is_at_least_once(&self) -> bool {
        self.flags.has(Flags::AT_LEAST_ONCE)
    }

    /// Returns a guard that counts as a sender of the channel until it is dropped.
    pub(super) fn keep(&self) -> Arc<dyn Send + Sync> {
        self.guard.clone()
    }

    /// The name of the channel. [`namespace`](Self::namespace) returns the same.
    pub fn name(&self) -> &Namespace {
        &self.router().namespace
    }

    /// The name of the channel: another name for [`name`](Self::name).
    pub fn namespace(&self) -> &Namespace {
        self.name()
    }

    /// Whether no more messages are accepted: the node has stopped, or the receiver of a
    /// [private channel](crate::Node::channel) is gone or was unreachable for too long.
    pub fn is_closed(&self) -> bool {
        self.router().is_closed()
    }

    /// Waits until no more messages are accepted: until the node stops, or the receiver of a
    /// [private channel](crate::Node::channel) is gone or was unreachable for too long. Receivers of other channels may
    /// be opened and closed meanwhile.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn closed(&self) {
        tokio::select! {
            () = self.guard.node.closing().cancelled() => {}
            () = self.router.closed() => {}
        }
    }

    /// Waits until at least `count` receivers of this channel are ready: they are in the membership view, and have
    /// answered this node. Messages that are sent after that go to all of them in turn.
    ///
    /// Receivers that this node cannot reach do not count, so this may wait for ever: use a timeout.
    ///
    /// # Errors
    ///
    /// [`PermitError::Closed`]: the node has stopped, or the receiver of a private channel is gone.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn wait_for_receivers(&self, count: usize) -> Result<(), PermitError> {
        tokio::select! {
            () = self.closed() => Err(PermitError::Closed),
            () = self.router().wait_for_receivers(count) => Ok(()),
        }
    }

    /// Returns the outcomes of all messages that this node has accepted for this channel. Counting starts again after
    /// its last sender here was dropped and everything is settled.
    ///
    /// Up to 64 messages or 16 KiB per receiver count as in flight for up to one heartbeat (250 ms) after they are
    /// taken, as receivers acknowledge small amounts together. With [`at_least_once`](crate::OpenSender::at_least_once)
    /// they are acknowledged when the application calls `recv` again.
    pub fn ledger(&self) -> Ledger {
        self.router().ledger()
    }

    /// Waits until all messages that this node has accepted for this channel so far are settled.
    ///
    /// Asks receivers to acknowledge messages as soon as they are taken, so this takes one round trip after the last
    /// one is. With a [receipt](Self::send_tracked), receivers do so without being asked. Does not wait for broadcasts to
    /// receivers that [may miss](crate::OpenReceiver::may_miss) some.
    ///
    /// # Errors
    ///
    /// Some messages of this channel were not taken since this handle was opened or last flushed. A clone starts with
    /// the failures that no other clone had reported when it was created.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn flush(&self) -> Result<(), FlushError> {
        self.router().flush().await;
        let ledger = self.ledger();
        self.guard.failures.take_new(&ledger);
        match self.failures.take_new(&ledger) {
            (0, 0) => Ok(()),
            (unknown, dropped) => Err(FlushError { unknown, dropped }),
        }
    }

    /// Waits until all messages that this node has accepted for this channel so far are settled, then drops this
    /// sender. Clones are not affected.
    ///
    /// # Errors
    ///
    /// As [`flush`](Self::flush).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the sender. The node continues to deliver.
    pub async fn close(self) -> Result<(), FlushError> {
        self.flush().await
    }
}

impl<T: Serialize + Send + 'static> Sender<T> {
    /// Sends a message. Waits until a receiver has room for it, also while there is no receiver.
    ///
    /// `Ok` means that a receiver had room and that this process is now responsible for the delivery. The message
    /// survives broken connections and receivers that return it, but it is lost if this process ends before
    /// [`flush`](Self::flush), [`close`](Self::close) or a graceful shutdown. A message above 64 KiB may exceed the
    /// receiver's room in bytes; it waits in this process until there is enough.
    ///
    /// A single message is passed to the transport before this returns. Further messages are sent together, when the
    /// calling task waits for something. In a loop, the task yields after about 140 KiB, or a few MiB through many
    /// senders.
    ///
    /// # Errors
    ///
    /// See [`SendError`]. The error contains the message.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, the message is dropped and not sent.
    pub fn send(&self, value: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        self.accept(value, None)
    }

    /// As [`send`](Self::send), with [`Headers`]: texts that the receiver finds by their keys.
    /// [`Permit::header`](crate::Permit::header) tells what holds for them.
    ///
    /// ```
    /// # use dchan_core::{Headers, Sender};
    /// # async fn example(orders: Sender<String>) -> Result<(), Box<dyn std::error::Error>> {
    /// let headers = Headers::from_iter([("shop", "eu"), ("priority", "high")]);
    /// orders.send_with(headers, "widget".into()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`SendError`]. With headers that are not valid it is [`SendError::Encode`].
    ///
    /// # Cancel safety
    ///
    /// As [`send`](Self::send).
    pub async fn send_with(&self, headers: Headers, value: T) -> Result<(), SendError<T>> {
        match headers.check() {
            Ok(()) => self.accept(value, receipt_for(headers)).await,
            Err(error) => Err(SendError::Encode { value, reason: error.to_string() }),
        }
    }

    /// Sends a message and returns a receipt, which tells its outcome.
    ///
    /// # Errors
    ///
    /// As [`send`](Self::send).
    ///
    /// # Cancel safety
    ///
    /// As [`send`](Self::send).
    pub async fn send_tracked(&self, value: T) -> Result<Receipt, SendError<T>> {
        let cell = Arc::new(ReceiptCell::default());
        self.accept(value, Some(cell.clone())).await?;
        Ok(Receipt::new(cell))
    }

    /// Sends a message if a receiver has room now.
    ///
    /// # Errors
    ///
    /// See [`TrySendError`]. The error contains the message.
    pub fn try_send(&self, value: T) -> Result<(), TrySendError<T>> {
        let mut message = Outgoing::new(value, self.flags, None);
        let span = message.begin_span("send", self.name());
        let copy = self.copy_for_taps(&message);
        let sent = match self.assign_now(&mut message) {
            Ok(()) => {
                self.send_to_taps(copy);
                Ok(())
            }
            Err(why) => self.try_send_result(message, why),
        };
        span.end(sent.as_ref().err().map(TrySendError::kind));
        sent
    }

    /// Sends a message. Waits no longer than `time` until a receiver has room for it.
    ///
    /// # Errors
    ///
    /// See [`SendTimeoutError`]. The error contains the message.
    ///
    /// # Cancel safety
    ///
    /// As [`send`](Self::send).
    pub async fn send_timeout(&self, value: T, time: Duration) -> Result<(), SendTimeoutError<T>> {
        let reserved = async { tokio::time::timeout(time, self.reserve()).await };
        let permit = match in_runtime(self.host().runtime(), pin!(reserved)).await {
            Err(_) => return Err(SendTimeoutError::Timeout(value)),
            Ok(Err(PermitError::Closed)) => {
                return Err(SendTimeoutError::Never(SendError::Closed(value)));
            }
            Ok(Err(error @ PermitError::Encoding)) => {
                let reason = error.to_string();
                return Err(SendTimeoutError::Never(SendError::Encode { value, reason }));
            }
            Ok(Ok(permit)) => permit,
        };
        permit.send(value).map_err(|error| match error {
            TrySendError::Full(value) | TrySendError::NoReceiver(value) => {
                SendTimeoutError::Timeout(value)
            }
            TrySendError::Never(error) => SendTimeoutError::Never(error),
        })
    }

    /// As [`send`](Self::send), for synchronous code.
    ///
    /// # Errors
    ///
    /// As [`send`](Self::send).
    ///
    /// # Panics
    ///
    /// Panics in async code, where it would block other tasks.
    pub fn blocking_send(&self, value: T) -> Result<(), SendError<T>> {
        super::decode::block_on(self.send(value))
    }

    /// Waits until a receiver has room for a message, and reserves it. Room at a worker is not reserved: if another job
    /// takes it first, the message that is sent with the permit waits in this process.
    ///
    /// # Errors
    ///
    /// See [`PermitError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future reserves nothing, and loses the place in the queue.
    pub async fn reserve(&self) -> Result<Permit<'_, T>, PermitError> {
        let reservation = CreditReservation::new(self.router(), self.reserve_credit().await?);
        Ok(Permit::new(self, reservation))
    }

    /// As [`reserve`](Self::reserve), and returns a permit that owns the sender. Without a permit, the sender is
    /// dropped.
    ///
    /// # Errors
    ///
    /// As [`reserve`](Self::reserve).
    ///
    /// # Cancel safety
    ///
    /// As [`reserve`](Self::reserve).
    pub async fn reserve_owned(self) -> Result<OwnedPermit<T>, PermitError> {
        let reservation = CreditReservation::new(self.router.clone(), self.reserve_credit().await?);
        Ok(OwnedPermit::new(self, reservation))
    }
}
