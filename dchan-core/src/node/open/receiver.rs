//! Configuring and opening receivers.

use std::{
    any::TypeId,
    fmt,
    future::IntoFuture,
    marker::PhantomData,
    sync::{Arc, atomic::Ordering},
};

use serde::de::DeserializeOwned;
use tracing::debug;

use super::{Opening, Typed};
use crate::{
    Change, Namespace, NamespaceError, Node, ReceiverId,
    base::Erased,
    channel::{HostNode, OpenError, RawReceiver, Receiver, Settings},
    inbox::{Gaps, Inbox, SharedSummaries},
    lane::{DEFAULT_CAPACITY, Volume},
    log::clamp_setting,
    node::{Inner, guard::NodeGuard, tap::TapHost},
};

/// Configures a [`Receiver`]. Created by [`Node::receiver`]; await it to open the receiver.
#[must_use = "a receiver is opened when this is awaited"]
pub struct OpenReceiver<T> {
    options: ReceiverOptions,
    message: PhantomData<fn() -> T>,
}

/// The part of an [`OpenReceiver`] that does not depend on the message type.
struct ReceiverOptions {
    guard: Arc<NodeGuard>,
    name: Result<Namespace, NamespaceError>,
    capacity: Volume,
    settle_on_next: bool,
    report_lost: bool,
    report_gaps: bool,
    skip_unreadable: bool,
    may_miss: bool,
    is_tap: bool,
    is_for_subjects: bool,
}

impl<T> fmt::Debug for OpenReceiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenReceiver")
            .field("name", &self.options.name)
            .finish_non_exhaustive()
    }
}

impl Node {
    /// Opens a receiver on the channel `name`. Configure the returned [`OpenReceiver`], then await it.
    ///
    /// The future completes once the receiver is registered in the membership view, where senders discover it.
    ///
    /// `T` can differ from the senders' type as long as the two are compatible: as with JSON, fields can be added,
    /// removed and reordered (schema evolution). By default, `recv` returns an error for an incompatible message. Use
    /// [`skip_unreadable`](OpenReceiver::skip_unreadable) if such a message should not end your receive loop.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the receiver cannot be opened.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no receiver is opened. A receiver that was already registered is removed again.
    pub fn receiver<T: DeserializeOwned + Send + 'static>(&self, name: &str) -> OpenReceiver<T> {
        let options = ReceiverOptions {
            guard: self.guard.clone(),
            name: Namespace::new(name),
            capacity: DEFAULT_CAPACITY,
            settle_on_next: false,
            report_lost: false,
            report_gaps: false,
            skip_unreadable: false,
            may_miss: false,
            is_tap: false,
            is_for_subjects: false,
        };
        OpenReceiver { options, message: PhantomData }
    }
}

impl<T> OpenReceiver<T> {
    /// Sets the buffer capacity in messages: how many can be buffered here or in flight, from all senders combined.
    ///
    /// The value is clamped to the range 1 to 100,000. The default is 65,536. Regardless of this limit, each sending
    /// node can always have one message here, and one more than its permits hold.
    ///
    /// Each sending node keeps a little of the capacity, so that it can send at once, and the busy ones share the rest.
    /// While there are several, a thirty-second is kept for nodes that begin to send.
    pub fn capacity(mut self, messages: usize) -> Self {
        self.options.capacity.messages = clamp_setting("capacity", messages, 1..=usize::MAX) as u64;
        self
    }

    /// Sets the buffer capacity in bytes: how many encoded bytes can be buffered here or in flight.
    ///
    /// The minimum is 1, and the default is 4 MiB. A smaller capacity reduces the throughput of messages of 64 KiB and
    /// more, because the sender and the receiver have to wait for each other.
    ///
    /// In the worst case, memory use is the sum of this limit, 64 KiB for each sending node, two larger messages, and 2
    /// MiB for reassembling such messages.
    pub fn capacity_bytes(mut self, bytes: usize) -> Self {
        self.options.capacity.bytes = clamp_setting("capacity_bytes", bytes, 1..=usize::MAX) as u64;
        self
    }

    /// Acknowledges each message on the next call to `recv`, instead of when `recv` returns the message.
    ///
    /// If the process dies between the two calls, the outcome of the message is unknown, and an
    /// [`at_least_once`](crate::OpenSender::at_least_once) sender redelivers it to another receiver. Dropping the
    /// receiver between the two calls acknowledges the message. Use [`hand_back_with`](Receiver::hand_back_with) to
    /// return it to the sender instead.
    #[doc(alias = "ack")]
    #[doc(alias = "manual_ack")]
    pub fn settle_on_next(mut self) -> Self {
        self.options.settle_on_next = true;
        self
    }

    /// Skips messages that cannot be decoded as `T`, for example because the sender uses an incompatible type.
    ///
    /// By default, `recv` returns an error for each such message. See [`Receiver::skip_unreadable`].
    pub fn skip_unreadable(mut self) -> Self {
        self.options.skip_unreadable = true;
        self
    }

    /// Opens the receiver of subjects, without its type. `values_type` is [`Receiver::values_type`] of the type that it will
    /// get.
    pub(in crate::node) fn open_for_subjects(
        mut self,
        values_type: TypeId,
    ) -> Opening<RawReceiver> {
        self.options.is_for_subjects = true;
        self.may_miss().report_gaps().options.open(values_type)
    }

    /// Makes this a [tap](Node::tap) of the channel.
    pub(in crate::node) fn into_tap(mut self) -> Self {
        // The prefix can make the name too long, and no other node would then decode it.
        self.options.name = self.options.name.and_then(|name| Namespace::new(name.tap().as_str()));
        self.options.is_tap = true;
        self.may_miss()
    }

    /// Lets [broadcasts](crate::Sender::broadcast) skip this receiver while its [buffer](Self::capacity) is full,
    /// instead of waiting for it.
    ///
    /// Use this for a consumer that must never slow down the others, such as a display or a log.
    /// [`Delivery::missed`](crate::Delivery::missed) returns the number of skipped messages, and
    /// [`report_gaps`](Self::report_gaps) shows where they were. Without that option, this receiver gets no
    /// [`Gap`](crate::RecvError::Gap).
    ///
    /// Beyond the buffer, up to 65,536 broadcasts with 4 MiB in all wait at a sender in another process, so a burst of that size
    /// arrives whole. For all such receivers together, a node holds a quarter of [`Limits::retained`](crate::Limits::retained).
    pub fn may_miss(mut self) -> Self {
        self.options.may_miss = true;
        self
    }

    /// Makes `recv` return [`RecvError::Gap`](crate::RecvError::Gap) wherever [broadcasts](crate::Sender::broadcast) may have
    /// been missed, in that place among the messages. A cache then clears itself, and goes on receiving.
    ///
    /// A receiver without [`may_miss`](Self::may_miss) gets that error anyway where it has missed broadcasts. This option
    /// adds the places where that is only possible, and the values of [`keep_last`](crate::OpenSender::keep_last).
    ///
    /// The error does not wait for a later broadcast. It has these causes:
    ///
    /// - A sender has skipped this receiver, which [may miss](Self::may_miss) broadcasts or could not be reached.
    /// - This node was out of the membership view, for example after a pause of 10 s. The error comes when it is back.
    /// - A sending node is lost without having closed its senders. The error comes within
    ///   [`Times::lane`](crate::Times::lane).
    ///
    /// One outage can have several of these causes, and an error for each. A sender that ends without ever having reached this
    /// receiver goes unnoticed.
    ///
    /// ```
    /// # use std::collections::HashMap;
    /// # use dchan_core::{Node, RecvError};
    /// # async fn example(node: Node, mut cache: HashMap<u64, String>) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut changed = node.receiver::<u64>("changed users").may_miss().report_gaps().await?;
    /// loop {
    ///     match changed.recv().await {
    ///         Ok(Some(user)) => drop(cache.remove(&user)),
    ///         Err(RecvError::Gap) => cache.clear(),
    ///         Ok(None) => return Ok(()),
    ///         Err(error) => return Err(error.into()),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn report_gaps(mut self) -> Self {
        self.options.report_gaps = true;
        self
    }

    /// Makes `recv` return an error when a sending node is lost before it has closed its senders.
    ///
    /// A node is considered lost when a new process has replaced it, or when it has been disconnected for `times.lane`.
    /// In the second case, it may still be running.
    pub fn report_lost_senders(mut self) -> Self {
        self.options.report_lost = true;
        self
    }
}

impl<T: DeserializeOwned + Send + 'static> IntoFuture for OpenReceiver<T> {
    type Output = Result<Receiver<T>, OpenError>;
    type IntoFuture = Opening<Receiver<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let opening = self.options.open(Receiver::<T>::values_type());
        Box::pin(Typed { opening, add_type: Some(Receiver::new) })
    }
}

impl ReceiverOptions {
    /// Creates the inbox, and waits until the membership has registered the receiver. `values_type` identifies the
    /// messages that senders in this process can pass to it without encoding them.
    fn open(self, values_type: TypeId) -> Opening<RawReceiver> {
        self.guard.inner().clone().opening(async move {
            let settings = Settings { settle_on_next: self.settle_on_next };
            let inner = self.guard.inner().clone();
            let flags = match (self.is_for_subjects, self.may_miss) {
                (true, _) => ReceiverId::SUBJECTS,
                (false, true) => ReceiverId::MAY_MISS,
                (false, false) => 0,
            };
            let id = inner.next_receiver_id(flags);
            let inbox = inner.add_inbox_with(id, self.name?, self.capacity, self.report_lost)?;
            if self.may_miss {
                inbox.with(|core| core.set_may_miss());
            }
            if self.is_for_subjects {
                let summaries = Arc::new(SharedSummaries::new(inner.shared.started));
                inbox.with(|core| core.set_for_subjects(summaries));
            }
            if self.report_gaps {
                inbox.missed.report(Gaps::All);
            } else if self.may_miss {
                inbox.missed.report(Gaps::None);
            }

            let host: Arc<dyn HostNode> = if self.is_tap {
                Arc::new(TapHost(self.guard))
            } else {
                self.guard
            };
            let mut receiver = RawReceiver::new(inbox.clone(), host, settings, values_type);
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
    /// Creates the inbox of a receiver. Call this before registering the receiver, because senders can connect as soon
    /// as it is registered. With `report_lost`, the receiver is notified of lost sending nodes.
    pub(in crate::node) fn add_inbox(
        &self,
        namespace: Namespace,
        capacity: Volume,
        report_lost: bool,
    ) -> Result<Arc<Inbox>, OpenError> {
        self.add_inbox_with(self.next_receiver_id(0), namespace, capacity, report_lost)
    }

    fn next_receiver_id(&self, flags: u64) -> ReceiverId {
        let counter = self.next_receiver.fetch_add(1, Ordering::Relaxed) + flags;
        ReceiverId { boot: self.shared.me.boot, counter }
    }

    /// As [`add_inbox`](Self::add_inbox), for a receiver that has its id.
    fn add_inbox_with(
        &self,
        id: ReceiverId,
        namespace: Namespace,
        capacity: Volume,
        report_lost: bool,
    ) -> Result<Arc<Inbox>, OpenError> {
        // A stopping node closes under this lock, so it either finds the new inbox or prevents it.
        let mut inboxes = self.shared.inboxes.lock();
        if self.is_closing() {
            return Err(OpenError::NodeStopped);
        }

        let max_message = self.shared.config.limits.message;
        let undecodable = self.shared.undecodable.lock().of(&namespace);
        let inbox = Inbox::new(id, namespace, capacity, max_message, report_lost, undecodable);
        inboxes.insert(id, inbox.clone());
        Ok(inbox)
    }

    /// Adds a receiver to the membership view, and waits until the view has it. From then on, it is added again if the
    /// view loses it.
    pub(in crate::node) fn register<'a>(
        &'a self,
        inbox: &'a Inbox,
    ) -> Erased<'a, Result<(), OpenError>> {
        Erased::new(async move {
            let change = Change::Receiver {
                namespace: inbox.namespace.clone(),
                id: inbox.id,
                node: self.shared.me.id,
            };
            let applied = tokio::select! {
                biased;
                applied = self.membership.apply(vec![change]) => applied,
                () = self.shared.stopping.cancelled() => return Err(OpenError::NodeStopped),
            };
            let version = applied?;
            inbox.with(|core| core.on_listed(version));

            // Peers let their broadcasts wait for this version, so that the new receiver misses none
            // (rule `broadcast-view-version`). Workers get no broadcasts.
            if !inbox.read(|core| core.is_worker()) {
                self.shared.view_sync.on_opened(version);
            }

            // The reconciler restores only registered receivers. If the view has lost this one before it was
            // registered, the reconciler has skipped it, and must run again.
            self.registered.lock().insert(inbox.id);
            self.expect_listed(inbox.key(), version);

            debug!(namespace = %inbox.namespace, receiver = %inbox.id, "receiver opened");
            Ok(())
        })
    }
}
