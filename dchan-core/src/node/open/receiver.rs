//! Options of receivers, and opening one.

use std::{
    fmt,
    future::IntoFuture,
    marker::PhantomData,
    sync::{Arc, atomic::Ordering},
};

use serde::de::DeserializeOwned;
use tracing::debug;

use super::Opening;
use crate::{
    Change, Namespace, NamespaceError, Node, ReceiverId,
    channel::{HostNode, OpenError, Receiver, Settings},
    inbox::Inbox,
    lane::Volume,
    node::{Inner, guard::NodeGuard, tap::TapHost},
};

/// The default capacity of a receiver. The limit in bytes bounds its memory. The limit in messages is high enough that
/// small messages need not wait for tasks to be scheduled.
pub(in crate::node) const CAPACITY: Volume = Volume { messages: 64 * 1024, bytes: 4 << 20 };

/// Options of a new receiver. Await it to open the receiver.
#[must_use = "a receiver is opened when this is awaited"]
pub struct OpenReceiver<T> {
    guard: Arc<NodeGuard>,
    name: Result<Namespace, NamespaceError>,
    capacity: Volume,
    settle_on_next: bool,
    report_lost: bool,
    skip_unreadable: bool,
    may_miss: bool,
    is_tap: bool,
    message: PhantomData<fn() -> T>,
}

impl<T> fmt::Debug for OpenReceiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenReceiver").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Node {
    /// Opens a receiver when the result is awaited. That completes once the receiver is in the membership view, where
    /// senders find it.
    ///
    /// `T` need not be the type that senders of this channel use, but it must fit that, as with JSON: fields may be added,
    /// removed and reordered. So that messages which do not fit do not end a loop of `recv`, use
    /// [`skip_unreadable`](OpenReceiver::skip_unreadable).
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future opens nothing. If the receiver is in the membership view already, it is removed.
    pub fn receiver<T: DeserializeOwned + Send + 'static>(&self, name: &str) -> OpenReceiver<T> {
        OpenReceiver {
            guard: self.guard.clone(),
            name: Namespace::new(name),
            capacity: CAPACITY,
            settle_on_next: false,
            report_lost: false,
            skip_unreadable: false,
            may_miss: false,
            is_tap: false,
            message: PhantomData,
        }
    }
}

impl<T> OpenReceiver<T> {
    /// Sets how many messages may wait here or be in flight, from all senders together: 1 to 100,000. Other numbers are
    /// set to the nearest of these. Default 65,536. Each sending node may have one message here in any case.
    pub fn capacity(mut self, messages: usize) -> Self {
        self.capacity.messages = messages.max(1) as u64;
        self
    }

    /// Sets how many encoded bytes may wait here or be in flight: at least 1. Default 4 MiB. With less, messages of 64
    /// KiB and more are slower, as sender and receiver wait for each other.
    ///
    /// Worst case memory: this limit, 64 KiB for each sending node, one larger message, and 2 MiB to reassemble such
    /// messages.
    pub fn capacity_bytes(mut self, bytes: usize) -> Self {
        self.capacity.bytes = bytes.max(1) as u64;
        self
    }

    /// Treats a message as taken when the application calls `recv` again, not when it is returned. If the process dies
    /// in between, the fate of the message is unknown, and a sender that is
    /// [`at_least_once`](crate::OpenSender::at_least_once) sends it to another receiver. Dropping the receiver in
    /// between takes the message: use [`hand_back_with`](Receiver::hand_back_with) to return it.
    #[doc(alias = "ack")]
    #[doc(alias = "manual_ack")]
    pub fn settle_on_next(mut self) -> Self {
        self.settle_on_next = true;
        self
    }

    /// Leaves out messages that cannot be decoded as `T`, for example because their sender uses another type, and goes
    /// on with the next one. See [`Receiver::skip_unreadable`]. Without this, `recv` returns an error for each.
    pub fn skip_unreadable(mut self) -> Self {
        self.skip_unreadable = true;
        self
    }

    /// Makes this a [tap](Node::tap) of the channel.
    pub(in crate::node) fn into_tap(mut self) -> Self {
        self.name = self.name.map(|name| name.tap());
        self.is_tap = true;
        self.may_miss()
    }

    /// Lets [broadcasts](crate::Sender::broadcast) leave this receiver out while it has no [room](Self::capacity),
    /// instead of waiting for it. For a display or a log that must never hold up the others.
    /// [`Delivery::missed`](crate::Delivery::missed) says how many it has missed.
    pub fn may_miss(mut self) -> Self {
        self.may_miss = true;
        self
    }

    /// Makes `recv` return an error when a node is lost before it has closed its senders: it was disconnected for
    /// `times.lane`, and may still run, or a new process has taken its place.
    pub fn report_lost_senders(mut self) -> Self {
        self.report_lost = true;
        self
    }
}

impl<T: DeserializeOwned + Send + 'static> IntoFuture for OpenReceiver<T> {
    type Output = Result<Receiver<T>, OpenError>;
    type IntoFuture = Opening<Receiver<T>>;

    /// Creates the inbox, and waits until the membership has registered the receiver.
    fn into_future(self) -> Self::IntoFuture {
        self.guard.inner().clone().opening(async move {
            let settings = Settings { settle_on_next: self.settle_on_next };
            let inner = self.guard.inner().clone();
            let inbox = inner.add_inbox(self.name?, self.capacity, self.report_lost)?;
            if self.may_miss {
                inbox.with(|core| core.may_miss());
            }
            let host: Arc<dyn HostNode> =
                if self.is_tap { Arc::new(TapHost(self.guard)) } else { self.guard };
            let mut receiver = Receiver::new(inbox.clone(), host, settings);
            if self.skip_unreadable {
                receiver.skip_unreadable();
            }
            // If this is cancelled, dropping the receiver removes it from the membership view.
            inner.register(&inbox).await?;
            Ok(receiver)
        })
    }
}

impl Inner {
    /// Creates the inbox of a receiver. Call it before the receiver is registered, as senders may connect as soon as it
    /// is. `report_lost`: the receiver is told of sending nodes that were lost.
    pub(in crate::node) fn add_inbox(
        &self,
        namespace: Namespace,
        capacity: Volume,
        report_lost: bool,
    ) -> Result<Arc<Inbox>, OpenError> {
        let mut inboxes = self.shared.inboxes.lock();
        if self.is_closing() {
            return Err(OpenError::NodeStopped);
        }
        let counter = self.next_receiver.fetch_add(1, Ordering::Relaxed);
        let id = ReceiverId { boot: self.shared.me.boot, counter };
        let max_message = self.shared.config.limits.message;
        let undecodable = self.shared.undecodable.lock().of(&namespace);
        let inbox = Inbox::new(id, namespace, capacity, max_message, report_lost, undecodable);
        inboxes.insert(id, inbox.clone());
        Ok(inbox)
    }

    /// Adds a receiver to the membership view, and waits until the view has it. From then on, it is added again if the
    /// view loses it.
    pub(in crate::node) async fn register(&self, inbox: &Inbox) -> Result<(), OpenError> {
        let change = Change::Receiver {
            namespace: inbox.namespace.clone(),
            id: inbox.id,
            node: self.shared.me.id,
        };
        let applied = tokio::select! {
            applied = self.membership.apply(vec![change]) => applied,
            () = self.shared.stopping.cancelled() => return Err(OpenError::NodeStopped),
        };
        let version = applied?;
        if !inbox.read(|core| core.is_worker()) {
            self.shared.view_sync.on_opened(version);
        }
        self.registered.lock().insert(inbox.id);
        if !self.shared.view.borrow().receivers.contains_key(&inbox.key()) {
            // The receiver may have been removed from the view before it was in `registered`.
            self.request_reconcile();
        }
        debug!(namespace = %inbox.namespace, receiver = %inbox.id, "receiver opened");
        Ok(())
    }
}
