//! The sending half of a channel, which passes each message to the channel's [`Router`].
//!
//! A message is *accepted* once the router has *assigned* it to a lane. A message that no lane can ever take, because
//! it cannot be encoded or is too large, has a *fault*. A *tap* observes the channel, and gets a copy of each accepted
//! message (rule `broadcast-taps`).
//!
//! *Credit* is how much a lane's receiver allows it to send. A sender that finds no lane with credit waits *in line*,
//! first come, first served. `must_yield` is `true` once this thread has sent so much that the tasks which write to
//! connections should get a turn.
//!
//! The router borrows each message as an `Outgoing`. A lane within this process moves the value out of it, while a lane
//! to another process encodes the value and leaves it there. An error returns the value to the application.

mod broadcast;
mod failures;
mod loss;

use std::{fmt, marker::PhantomData, pin::pin, sync::Arc, time::Duration};

use serde::Serialize;
use tokio::{task::yield_now, time::timeout};

pub use self::loss::losing_senders;
use self::{failures::FailureCursor, loss::Share};
use super::{
    FlushError, HostNode, OwnedPermit, Permit, PermitError, Receipt, SendError, SendTimeoutError,
    TrySendError, permit::CreditReservation,
};
use crate::{
    Headers, HeadersError, Namespace,
    codec::EncodeError,
    lane::{EncodeFault, Key, Ledger, Lost, Meta, ReceiptCell},
    router::{Outgoing, Reserved, Router, Unassigned, must_yield},
    timers::in_runtime,
    trace_context,
    wire::Flags,
};

/// The sending half of a channel.
///
/// Each message goes to one receiver that has free buffer capacity. By [default](crate::OpenSender::pick), the sender
/// load-balances round-robin, starting with a random receiver. Messages from one sender to one receiver arrive in
/// order.
///
/// Cloning a sender is cheap. All senders of a channel on one node share the capacity that the receivers grant to that
/// node. Dropping a sender loses no messages: the node continues to deliver the messages that it has accepted.
///
/// A message is *taken* when the receiving application has [received](crate::Receiver) it or a worker has
/// [completed](crate::Job::done) it. It is *settled* when its outcome is final: taken, dropped or unknown.
///
/// ```
/// # use dchan_core::Sender;
/// # async fn example(orders: Sender<String>) -> Result<(), dchan_core::SendError<String>> {
/// orders.send("widget".into()).await?;
/// # Ok(()) }
/// ```
pub struct Sender<T> {
    /// The same router as in `guard`, stored here to save an indirection.
    router: Arc<Router>,
    guard: Share,
    flags: Flags,
    /// Returns the key of a message. Messages with equal keys go to the same receiver, in order.
    key_of: Option<KeyOf<T>>,
    /// Whether the last broadcast is retained for new receivers.
    keeps_last: bool,
    /// The failures that this handle has reported.
    failures: FailureCursor,
    message: PhantomData<fn(T)>,
}

/// Returns the key of a message.
pub(crate) type KeyOf<T> = Arc<dyn Fn(&T) -> Result<Key, EncodeError> + Send + Sync>;

/// State shared by all clones of a sender. Keeps the router and the node alive.
struct SenderGuard {
    router: Arc<Router>,
    node: Arc<dyn HostNode>,
    /// The failures that any clone has reported. New clones start from this position.
    failures: FailureCursor,
    /// The losses of the router from before the sender was opened, which none of its flushes reports.
    lost_before: Lost,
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
            // The clone reports only the failures that no other clone has reported yet.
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
        let flags = if at_least_once {
            Flags::AT_LEAST_ONCE
        } else {
            Flags::default()
        };
        let ledger = router.update_losses();
        let failures = FailureCursor::of(&ledger);
        let guard = Arc::new(SenderGuard {
            router: router.clone(),
            node,
            failures: failures.clone(),
            lost_before: router.lost_in(&ledger),
        });

        Self {
            router,
            guard: Share(guard),
            flags,
            key_of: None,
            keeps_last: false,
            failures,
            message: PhantomData,
        }
    }

    /// Changes the message type of a new sender. `key_of` computes the key of each message.
    pub(crate) fn with_type<U>(self, key_of: Option<KeyOf<U>>) -> Sender<U> {
        let Self { router, guard, flags, keeps_last, failures, .. } = self;
        Sender { router, guard, flags, key_of, keeps_last, failures, message: PhantomData }
    }

    /// Retains the last broadcast for receivers that are opened later.
    pub(crate) fn set_keep_last(&mut self) {
        self.keeps_last = true;
    }

    /// Returns the router that distributes the channel's messages. All senders of the channel on this node share it.
    pub(crate) fn router(&self) -> &Router {
        &self.router
    }

    /// Returns the router, for a task that outlives this borrow.
    pub(crate) fn shared_router(&self) -> &Arc<Router> {
        &self.router
    }

    /// Returns the node of the sender. The sender keeps it running.
    pub(crate) fn host(&self) -> &Arc<dyn HostNode> {
        &self.guard.node
    }

    /// Returns whether a message may be redelivered to another receiver although the first may have taken it.
    pub(super) fn is_at_least_once(&self) -> bool {
        self.flags.has(Flags::AT_LEAST_ONCE)
    }

    /// Returns a guard that counts as a sender of the channel until it is dropped.
    pub(super) fn keep_open(&self) -> Arc<dyn Send + Sync> {
        self.guard.0.clone()
    }

    /// Returns the name of the channel.
    pub fn name(&self) -> &Namespace {
        &self.router().namespace
    }

    /// Returns the name of the channel. This is an alias of [`name`](Self::name).
    pub fn namespace(&self) -> &Namespace {
        self.name()
    }

    /// Returns `true` if the sender no longer accepts messages.
    ///
    /// This is the case when the node has stopped, or when the receiver of a [private channel](crate::Node::channel) is
    /// gone or has been unreachable for too long.
    pub fn is_closed(&self) -> bool {
        self.router().is_closed()
    }

    /// Waits until the sender no longer accepts messages.
    ///
    /// This completes when the node stops, or when the receiver of a [private channel](crate::Node::channel) is gone or
    /// has been unreachable for too long. A named channel stays open while its receivers come and go.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn closed(&self) {
        tokio::select! {
            biased;
            () = self.guard.node.closing().cancelled() => {}
            () = self.router.wait_until_closed() => {}
        }
    }

    /// Waits until at least `count` receivers of this channel are ready.
    ///
    /// A receiver is ready when it is in the membership view (the node's cached membership list) and has responded to
    /// this node. Messages sent afterwards are distributed over all ready receivers.
    ///
    /// Receivers that this node cannot reach do not count, so this method can wait forever. Use it with a timeout.
    ///
    /// # Errors
    ///
    /// Returns [`PermitError::Closed`] if the node has stopped, or if the receiver of a private channel is gone.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn wait_for_receivers(&self, count: usize) -> Result<(), PermitError> {
        tokio::select! {
            biased;
            () = self.closed() => Err(PermitError::Closed),
            () = self.router().wait_for_receivers(count) => Ok(()),
        }
    }

    /// Returns counts of the outcomes of all messages that this node has accepted for this channel.
    ///
    /// The counts restart from zero once the channel's last sender on this node has been dropped and all messages are
    /// settled.
    ///
    /// Receivers batch their acknowledgements. Up to 64 messages or 16 KiB per receiver can therefore still count as in
    /// flight for up to one heartbeat (250 ms) after they are taken. With
    /// [`at_least_once`](crate::OpenSender::at_least_once), messages are acknowledged when the application next calls
    /// `recv`.
    pub fn ledger(&self) -> Ledger {
        self.router().ledger()
    }

    /// Waits until all messages that this node has accepted for this channel so far are settled.
    ///
    /// The node asks the receivers to acknowledge each message as soon as it is taken, so the flush completes one round
    /// trip after the last message is taken. Messages with a [receipt](Self::send_tracked) are acknowledged immediately
    /// even without a flush. The flush does not wait for broadcasts to receivers that were opened with
    /// [`may_miss`](crate::OpenReceiver::may_miss).
    ///
    /// # Errors
    ///
    /// Returns a [`FlushError`] if any message of this channel was dropped, or ended with an unknown outcome, since
    /// this handle was opened or last flushed. A clone also reports the failures that no other clone had reported when
    /// it was created.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn flush(&self) -> Result<(), FlushError> {
        let router = self.router();
        router.flush().await;
        let ledger = router.update_losses();

        // Neither a shutdown nor clones that are created from here on must report these failures again.
        router.losses.on_flushed(self.guard.lost_before, router.lost_in(&ledger));
        self.guard.failures.take_new(&ledger);

        match self.failures.take_new(&ledger) {
            None => Ok(()),
            Some(failures) => Err(failures),
        }
    }

    /// [Flushes](Self::flush) the channel and then drops this sender. Its clones are not affected.
    ///
    /// The channel's last sender on this node then waits until all receivers know of it, which matters to those that
    /// [close when their senders are done](crate::Receiver::close_when_done). That usually takes one round trip to the
    /// leader of the membership, and at most [`Times::suspect`](crate::Times::suspect).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`flush`](Self::flush).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the sender. The node continues to deliver the accepted messages.
    pub async fn close(self) -> Result<(), FlushError> {
        let flushed = self.flush().await;

        let node = self.host().clone();
        let router = self.router.clone();
        drop(self);
        node.announce_finished(&router).await;
        flushed
    }
}

impl<T: Serialize + Send + 'static> Sender<T> {
    /// Sends a message, waiting until a receiver has capacity for it (backpressure).
    ///
    /// If the channel has no receiver, this method waits for one.
    ///
    /// `Ok` means that a receiver had capacity and that this process is now responsible for the delivery. It is not an
    /// acknowledgement from the receiver. The message survives broken connections and receivers that hand it back, but
    /// it is lost if this process exits before [`flush`](Self::flush), [`close`](Self::close) or a graceful shutdown
    /// completes. A message larger than 64 KiB may exceed the receiver's free capacity in bytes. It then waits in this
    /// process until enough capacity is free.
    ///
    /// A single message is passed to the transport before this method returns. Further messages are batched, and sent
    /// when the calling task next waits. A task that sends in a loop yields to the runtime after about 140 KiB, or
    /// after a few MiB if it uses many senders.
    ///
    /// # Errors
    ///
    /// Returns a [`SendError`], which contains the message, if the channel is closed or if the message is too large or
    /// cannot be encoded.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, the message is dropped and not sent.
    pub fn send(&self, value: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        self.accept(value, |_| Ok(()))
    }

    /// Sends a message with [`Headers`], which are key-value strings that the receiver can read.
    ///
    /// In all other respects this is the same as [`send`](Self::send). See [`Permit::header`](crate::Permit::header)
    /// for the rules that apply to headers.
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
    /// Returns the same errors as [`send`](Self::send), and [`SendError::Encode`] if the headers are invalid.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, the message is dropped and not sent.
    pub fn send_with(
        &self,
        headers: Headers,
        value: T,
    ) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        let checked = headers.check();
        self.accept(value, move |meta| {
            if !headers.is_empty() {
                *meta = Some(Meta { headers, ..Meta::default() });
            }
            checked
        })
    }

    /// Sends a message and returns a [`Receipt`], which can be awaited for the message's acknowledgement.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`send`](Self::send).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, the message is dropped and not sent.
    pub async fn send_tracked(&self, value: T) -> Result<Receipt, SendError<T>> {
        self.accept_tracked(value, Arc::default()).await
    }

    /// Like [`send_tracked`](Self::send_tracked), but a message that no present receiver can decode does not wait for a
    /// new one. For the HTTP API, whose client still has the message, and waits for the outcome.
    #[doc(hidden)]
    pub async fn send_tracked_to_present(sender: &Self, value: T) -> Result<Receipt, SendError<T>> {
        sender
            .accept_tracked(value, Arc::new(ReceiptCell::for_present_receivers()))
            .await
    }

    /// Sends a message whose outcome is stored in `cell`.
    async fn accept_tracked(
        &self,
        value: T,
        cell: Arc<ReceiptCell>,
    ) -> Result<Receipt, SendError<T>> {
        let attach = |meta: &mut Option<Meta>| {
            *meta = Some(Meta::with_receipt(cell.clone()));
            Ok(())
        };
        self.accept(value, attach).await?;
        Ok(Receipt::new(cell, &self.router.losses))
    }

    /// Sends a message if a receiver has capacity for it now, without waiting.
    ///
    /// # Errors
    ///
    /// Returns a [`TrySendError`], which contains the message, if there is no receiver, if no receiver has capacity, or
    /// for any reason for which [`send`](Self::send) fails.
    pub fn try_send(&self, value: T) -> Result<(), TrySendError<T>> {
        let mut message = Outgoing::new(value, self.flags, None);
        let span = message.begin_span("send", self.name());
        let tap_copy = self.router.copy_for_taps(&message);

        let sent = match self.assign_now(&mut message) {
            Ok(()) => {
                self.router.send_to_taps(tap_copy);
                Ok(())
            }
            Err(why) => self.try_send_error(message, why),
        };

        span.end(sent.as_ref().err().map(TrySendError::kind));
        sent
    }

    /// Sends a message, waiting at most `time` for a receiver to have capacity for it.
    ///
    /// # Errors
    ///
    /// Returns a [`SendTimeoutError`], which contains the message, if the timeout expires, or for any reason for which
    /// [`send`](Self::send) fails.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, the message is dropped and not sent.
    pub async fn send_timeout(&self, value: T, time: Duration) -> Result<(), SendTimeoutError<T>> {
        if must_yield() {
            yield_now().await;
        }

        let mut message = Outgoing::new(value, self.flags, None);
        self.compute_key(&mut message);

        // A timeout around `send` would drop the message, which the error must return. One around `reserve` would not
        // do either: a permit holds no slot of a worker, so a later broadcast could overtake its message. The timer is
        // created inside the future, where it finds a runtime even if the caller is in none.
        let routing = async { timeout(time, route(self.router(), &mut message, None)).await };
        let is_accepted = in_runtime(self.host().runtime(), pin!(routing)).await;

        match is_accepted {
            Ok(true) => Ok(()),
            Ok(false) => self.send_error(message).map_err(SendTimeoutError::Never),
            Err(_elapsed) => match message.value {
                Some(value) => Err(SendTimeoutError::Timeout(value)),
                // Only a lane in this process takes the value, so the message was accepted.
                None => Ok(()),
            },
        }
    }

    /// Sends a message from synchronous code. This is the blocking version of [`send`](Self::send).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`send`](Self::send).
    ///
    /// # Panics
    ///
    /// Panics if called from async code, where it would block other tasks.
    pub fn blocking_send(&self, value: T) -> Result<(), SendError<T>> {
        super::decode::block_on(self.send(value))
    }

    /// Waits until a receiver has capacity for one message, and reserves that capacity.
    ///
    /// A worker's slot is not reserved. If another job takes the slot first, the message sent with the permit waits in
    /// this process.
    ///
    /// # Errors
    ///
    /// Returns a [`PermitError`] if the channel is closed, or if this is called while a message is being encoded.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, nothing is reserved, and the caller loses its position in the queue of waiting
    /// senders.
    pub async fn reserve(&self) -> Result<Permit<'_, T>, PermitError> {
        let reserved = self.reserve_credit().await?;
        let reservation = CreditReservation::new(self.router(), reserved);
        Ok(Permit::new(self, reservation))
    }

    /// Reserves capacity like [`reserve`](Self::reserve), and returns a permit that owns the sender.
    ///
    /// If no permit is returned, the sender is dropped.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`reserve`](Self::reserve).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, nothing is reserved, and the caller loses its position in the queue of waiting
    /// senders.
    pub async fn reserve_owned(self) -> Result<OwnedPermit<T>, PermitError> {
        let reserved = self.reserve_credit().await?;
        let reservation = CreditReservation::new(self.router.clone(), reserved);
        Ok(OwnedPermit::new(self, reservation))
    }

    /// Reserves capacity like [`reserve`](Self::reserve) if a receiver has some now, without waiting.
    ///
    /// # Errors
    ///
    /// Returns a [`TrySendError`] if there is no receiver, if no receiver has capacity, or for any reason for which
    /// [`reserve`](Self::reserve) fails.
    pub fn try_reserve(&self) -> Result<Permit<'_, T>, TrySendError<()>> {
        match self.router.reserve_now(self.key_of.is_some()) {
            Ok(reserved) => Ok(Permit::new(self, CreditReservation::new(self.router(), reserved))),
            Err(why) => Err(try_reserve_error(&self.router, why, ())),
        }
    }

    /// Reserves capacity like [`try_reserve`](Self::try_reserve), and returns a permit that owns the sender.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`try_reserve`](Self::try_reserve), which contain the sender.
    pub fn try_reserve_owned(self) -> Result<OwnedPermit<T>, TrySendError<Self>> {
        let router = self.router.clone();
        match router.reserve_now(self.key_of.is_some()) {
            Ok(reserved) => Ok(OwnedPermit::new(self, CreditReservation::new(router, reserved))),
            Err(why) => Err(try_reserve_error(&router, why, self)),
        }
    }

    // ---- passing messages to the router ----

    /// Waits until a receiver has credit for one message, and reserves the credit unless the receiver is a worker.
    async fn reserve_credit(&self) -> Result<Reserved, PermitError> {
        if must_yield() {
            yield_now().await;
        }

        if self.key_of.is_some() {
            // The receiver depends on the key of the message, which is not known yet.
            let free = self.router().wait_for_keyed().await;
            return free.map(|()| Reserved::Nothing).ok_or(PermitError::Closed);
        }

        match self.router().reserve() {
            Ok(reserved) => Ok(reserved),
            // There is no message yet, so the only possible fault is a call from within `Serialize`.
            Err(Unassigned::Faulty) => Err(PermitError::Encoding),
            Err(Unassigned::Closed) => Err(PermitError::Closed),
            Err(Unassigned::Full) => {
                self.router().reserve_in_line().await.ok_or(PermitError::Closed)
            }
        }
    }

    /// Sends a message with reserved credit. If the lane of that credit has ended, uses another lane. An error contains
    /// the message.
    pub(super) fn send_reserved(
        &self,
        reserved: &Reserved,
        headers: Headers,
        value: T,
    ) -> Result<(), TrySendError<T>> {
        let mut message = Outgoing::new(value, self.flags, Meta::with_headers(headers));
        let span = message.begin_span("send", self.name());
        let tap_copy = self.router.copy_for_taps(&message);
        self.compute_key(&mut message);

        let assigned = if message.fault.is_some() {
            Err(Unassigned::Faulty)
        } else {
            self.router().send_reserved(reserved, &mut message)
        };
        if assigned.is_ok() {
            self.router.send_to_taps(tap_copy);
        }

        let sent = assigned.or_else(|why| self.try_send_error(message, why));
        span.end(sent.as_ref().err().map(TrySendError::kind));
        sent
    }

    /// Waits until a lane has credit, and puts the message into it. The lane is chosen and the message is encoded in
    /// one step, in the poll that returns `Ready`.
    ///
    /// `attach` adds the metadata in place. This is not an `async fn`, because that would copy the message once more.
    #[inline]
    fn accept(
        &self,
        value: T,
        attach: impl FnOnce(&mut Option<Meta>) -> Result<(), HeadersError> + Send,
    ) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        let mut message = Outgoing::new(value, self.flags, None);
        async move {
            if let Err(error) = attach(&mut message.meta) {
                return invalid_headers(message.value, &error);
            }

            // Yield only once, and not after each wait for credit. The budget belongs to the thread, so other tasks
            // could use it up again each time.
            if must_yield() {
                yield_now().await;
            }

            let router = self.router();
            self.compute_key(&mut message);

            // The fast path is for a message that needs neither a span nor a copy for taps.
            let mut refusal = None;
            if message.fault.is_none() && !trace_context::is_used() && !router.is_tapped() {
                match router.assign_inlined(&mut message) {
                    Ok(()) => return Ok(()),
                    Err(why) => refusal = Some(why),
                }
            }

            let is_accepted = route(router, &mut message, refusal).await;
            if is_accepted { Ok(()) } else { self.send_error(message) }
        }
    }

    /// Puts a message into a lane that has credit for it, and requests the credit that lanes lack. A keyed message may
    /// instead be held until the receiver of its key may have it.
    fn assign_now(&self, message: &mut Outgoing<Option<T>>) -> Result<(), Unassigned> {
        self.compute_key(message);
        if message.fault.is_some() {
            return Err(Unassigned::Faulty);
        }

        match message.key {
            Some(key) => self.router().assign_by_key(key, message),
            None => self.router().assign_now(message),
        }
    }

    /// Computes the key of a message, if the sender has a key function. If that fails, the message has a fault.
    #[inline]
    fn compute_key(&self, message: &mut Outgoing<Option<T>>) {
        if let (Some(key_of), Some(value)) = (&self.key_of, &message.value) {
            match key_of(value) {
                Ok(key) => message.key = Some(key),
                Err(error) => message.fault = Some(EncodeFault::Encode(error)),
            }
        }
    }

    /// Converts a message that no lane accepted into an error. Do not call this for an accepted message: a message that
    /// was sent to another process still has its value, too.
    #[cold]
    fn send_error(&self, message: Outgoing<Option<T>>) -> Result<(), SendError<T>> {
        match message.value {
            None => Ok(()),
            Some(value) => Err(error_for(value, message.fault)),
        }
    }

    /// Builds the result of a non-blocking send. `why` is the reason why no lane accepted the message.
    #[cold]
    fn try_send_error(
        &self,
        message: Outgoing<Option<T>>,
        why: Unassigned,
    ) -> Result<(), TrySendError<T>> {
        if why != Unassigned::Full || self.is_closed() {
            return self.send_error(message).map_err(TrySendError::Never);
        }

        match message.value {
            None => Ok(()),
            Some(value) if self.router().has_receivers() => Err(TrySendError::Full(value)),
            Some(value) => Err(TrySendError::NoReceiver(value)),
        }
    }
}

/// The slow path of sending: puts a message into a lane, and waits for credit if necessary. `refusal` is the reason why
/// the fast path has failed, if that was tried.
///
/// Returns whether a lane has accepted the message. If not, the message has a fault or the router is closed.
#[inline]
async fn route(router: &Router, message: &mut Outgoing, refusal: Option<Unassigned>) -> bool {
    let span = message.begin_span("send", &router.namespace);
    // The copy is made first, because a lane in this process takes the value.
    let tap_copy = router.copy_for_taps(message);

    let mut assigned = if let Some(why) = refusal {
        Err(why)
    } else if message.fault.is_some() {
        Err(Unassigned::Faulty)
    } else if let Some(key) = message.key {
        router.assign_by_key(key, message)
    } else {
        router.assign(message)
    };

    if assigned == Err(Unassigned::Full) {
        assigned = match message.key {
            Some(key) => router.assign_by_key_in_turn(key, message).await,
            None => router.assign_in_line(message).await,
        };
    }

    if assigned.is_err() {
        // The span needs only the kind of the error. The caller builds the error with the value.
        let kind = error_for((), message.fault.clone()).kind();
        span.end(Some(kind));
        return false;
    }

    router.send_to_taps(tap_copy);
    true
}

/// Builds the error of a reservation that does not wait.
#[cold]
fn try_reserve_error<V>(router: &Router, why: Unassigned, value: V) -> TrySendError<V> {
    match why {
        Unassigned::Full if router.has_receivers() => TrySendError::Full(value),
        Unassigned::Full => TrySendError::NoReceiver(value),
        Unassigned::Closed => TrySendError::Never(SendError::Closed(value)),
        Unassigned::Faulty => {
            let reason = PermitError::Encoding.to_string();
            TrySendError::Never(SendError::Encode { value, reason })
        }
    }
}

/// Builds the error that returns a value to the application because its headers are invalid.
#[cold]
fn invalid_headers<T>(value: Option<T>, error: &HeadersError) -> Result<(), SendError<T>> {
    match value {
        Some(value) => Err(SendError::Encode { value, reason: error.to_string() }),
        None => Ok(()),
    }
}

/// Builds the error that returns a value to the application. Without a fault, the router is closed.
fn error_for<T>(value: T, fault: Option<EncodeFault>) -> SendError<T> {
    match fault {
        Some(EncodeFault::Encode(error)) => SendError::Encode { value, reason: error.to_string() },
        Some(EncodeFault::TooLarge { len, max }) => {
            SendError::TooLarge { value, size: len, limit: max }
        }
        None => SendError::Closed(value),
    }
}
