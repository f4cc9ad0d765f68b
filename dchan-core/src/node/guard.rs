use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use futures::future::BoxFuture;
use tokio::{runtime::Handle, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{Inner, open::CAPACITY};
use crate::{
    Boot, Namespace, NodeId, ReceiverId, View,
    channel::{HostNode, PassedSender},
    codec::FieldMatching,
    inbox::{Inbox, State},
    lane::{Outcome, Passed},
    router::Router,
};

/// Keeps a node running. If the last one is dropped before a shutdown, the node stops abruptly.
pub(super) struct NodeGuard {
    inner: Arc<Inner>,
    /// Whether the node has joined its cluster, and so may have accepted messages.
    is_started: AtomicBool,
    /// If set, this guard neither keeps the node running nor stops it when dropped.
    lets_stop: bool,
}

impl NodeGuard {
    /// Creates the node's owning guard, which all clones of the node share. Call this once per node, because dropping
    /// the guard stops the node.
    pub(super) fn new(inner: Arc<Inner>) -> Self {
        Self { inner, is_started: AtomicBool::new(false), lets_stop: false }
    }

    /// Creates a guard that does not keep the node running, for channels that the node opens itself.
    pub(super) fn that_lets_stop(inner: Arc<Inner>) -> Self {
        Self { inner, is_started: AtomicBool::new(true), lets_stop: true }
    }

    /// Records that the node is part of its cluster. From now on, dropping it without a shutdown logs a warning.
    pub(super) fn on_started(&self) {
        self.is_started.store(true, Ordering::Relaxed);
    }

    /// The state of the node that this guard keeps running.
    pub(super) fn inner(&self) -> &Arc<Inner> {
        &self.inner
    }
}

impl HostNode for NodeGuard {
    fn closing(&self) -> &CancellationToken {
        &self.inner.closing
    }

    fn release_router(&self, router: &Arc<Router>) {
        self.inner.release(router);
    }

    /// Removes a receiver from the membership view in the background. A receiver that is still closing keeps its inbox,
    /// so call this again once it has closed. Does nothing during a shutdown, because the node then leaves the view
    /// with all of its receivers.
    fn unregister_receiver(&self, inbox: &Arc<Inbox>) {
        let inner = &self.inner;
        let known = inner.shared.inboxes.lock().contains_key(&inbox.id);
        if !known || inner.is_closing() {
            return;
        }
        inner.registered.lock().remove(&inbox.id);
        if inbox.with(|core| core.state()) != State::Closing {
            inner.shared.inboxes.lock().remove(&inbox.id);
        }
        inner.request_unregister(inbox);
    }

    /// Removes a worker from the membership view, in the background. Keeps its inbox until the unfinished jobs are
    /// settled or the node has stopped.
    fn unregister_worker(&self, inbox: &Arc<Inbox>) {
        self.unregister_receiver(inbox);
        let inner = self.inner.clone();
        if inbox.with(|core| core.state()) != State::Closing || inner.is_closing() {
            return;
        }
        let inbox = inbox.clone();
        self.inner.shared.spawn(async move {
            let stopping = &inner.shared.stopping;
            stopping.run_until_cancelled(inbox.is_closed()).await;
            inner.shared.inboxes.lock().remove(&inbox.id);
        });
    }

    fn receiver_unregistered<'a>(&'a self, inbox: &'a Inbox) -> BoxFuture<'a, ()> {
        let (mut view, key) = (self.inner.shared.view.clone(), inbox.key());
        Box::pin(async move {
            let is_gone = |view: &Arc<View>| !view.receivers.contains_key(&key);
            tokio::select! {
                biased;
                _ = view.wait_for(is_gone) => {}
                () = self.inner.shared.stopping.cancelled() => {}
            }
        })
    }

    fn runtime(&self) -> &Handle {
        &self.inner.shared.runtime
    }

    fn process(&self) -> (NodeId, Boot) {
        (self.inner.shared.me.id, self.inner.shared.me.boot)
    }

    fn field_matching(&self) -> &FieldMatching {
        &self.inner.field_matching
    }

    fn keep_sender(
        &self,
        receiver: (ReceiverId, NodeId),
        sender: Arc<dyn Send + Sync>,
    ) -> (u64, Arc<dyn Passed>) {
        let id = self.inner.calls.keep(sender);
        let has_outcome = AtomicBool::new(false);
        (id, Arc::new(KeptSender { inner: self.inner.clone(), id, receiver, has_outcome }))
    }

    /// Opens a sender that arrived in a message, and returns its router, or `None` if this node is shutting down. Once
    /// the receiver has responded or is gone, reports the arrival to the originating process, which keeps a stand-in
    /// sender open until then (protocol rule 38).
    fn open_passed(&self, sender: &PassedSender) -> Option<Arc<Router>> {
        let inner = &self.inner;
        let router = inner.acquire_router(sender.channel.clone()).ok()?;
        if let Some((receiver, node)) = sender.receiver {
            inner.connect(&router, receiver, node);
        }
        let keeper = sender.keeper;
        if keeper.number > 0 {
            // Held until the receiver has answered, even if the application drops the sender at once (protocol rule
            // 38).
            router.hold();
            let (inner, router) = (inner.clone(), router.clone());
            self.inner.shared.spawn_until_stopped(async move {
                tokio::select! {
                    biased;
                    () = router.wait_for_receivers(1) => {}
                    () = router.closed() => {}
                }
                inner.calls.report_arrival(keeper).await;
                inner.release(&router);
            });
        }
        Some(router)
    }
}

impl NodeGuard {
    /// Opens a private channel. Its receiver is not in the membership view, and other nodes obtain senders only through
    /// messages (protocol rule 37). If the node no longer accepts messages, the channel is created closed.
    pub(super) fn open_private(&self) -> (Arc<Router>, Arc<Inbox>) {
        let (inner, me) = (&self.inner, &self.inner.shared.me);
        let name = Namespace::private();
        let opened = inner.add_inbox(name.clone(), CAPACITY, true);
        let (inbox, router) =
            match opened.and_then(|inbox| Ok((inbox, inner.acquire_router(name.clone())?))) {
                Ok(opened) => opened,
                Err(_) => {
                    let id = ReceiverId { boot: me.boot, counter: 0 };
                    let inbox = Inbox::new(id, name.clone(), CAPACITY, 1, true, Arc::default());
                    inbox.hand_back_all();
                    let router = Router::new(name, inner.peers.clone());
                    router.hold();
                    router.close();
                    return (router, inbox);
                }
            };
        inbox.with(|core| core.close_when_done());
        inner.connect(&router, inbox.id, me.id);
        (router, inbox)
    }
}

impl Inner {
    /// Connects a router to the receiver of a private channel on `node`, unless it is already connected. When the lane
    /// to the receiver ends, the receiver is considered gone and the router is closed.
    pub(super) fn connect(&self, router: &Arc<Router>, receiver: ReceiverId, node: NodeId) {
        if router.only_receiver().is_some() {
            return;
        }
        router.connect(receiver, node);
        let router = router.clone();
        self.shared.spawn_until_stopped(async move {
            router.without_lanes().await;
            router.close();
            router.abandon_backlog();
        });
    }
}

/// Observes the outcome of a message that contains a sender of a private channel. This node keeps a stand-in sender
/// open until the transferred sender has arrived (protocol rule 38).
struct KeptSender {
    inner: Arc<Inner>,
    id: u64,
    /// The receiver of the private channel, and its node.
    receiver: (ReceiverId, NodeId),
    /// Whether the outcome of the message is known.
    has_outcome: AtomicBool,
}

impl Passed for KeptSender {
    fn may_come_again(&self) {
        self.inner.calls.keep_until_outcome(self.id);
    }

    /// Releases the stand-in sender. This happens immediately if the other process has already reported the arrival of
    /// the transferred sender, or if the message was not taken. Otherwise it happens when the report arrives, or after
    /// `times.lane` at the latest. Without a report, the receiver is notified that a sender was lost.
    fn on_outcome(&self, outcome: Outcome) {
        self.has_outcome.store(true, Ordering::Relaxed);
        let (inner, id, receiver) = (self.inner.clone(), self.id, self.receiver);
        let arrived = match inner.calls.on_outcome(id) {
            Err(false) => return,
            Err(true) => None,
            Ok(sender) => Some(sender),
        };
        self.inner.shared.spawn_until_stopped(async move {
            if arrived.is_some() {
                // The sender is dropped in this task, because the caller may hold locks.
                return;
            }
            if outcome == Outcome::Taken {
                sleep(inner.shared.config.times.lane).await;
            }
            if let Some(sender) = inner.calls.release(id) {
                // Report the loss first. A receiver without senders would report the end of the channel instead.
                inner.calls.report_loss(receiver.0, receiver.1).await;
                drop(sender);
            }
        });
    }
}

impl Drop for KeptSender {
    fn drop(&mut self) {
        if !self.has_outcome.load(Ordering::Relaxed) {
            // The message was not accepted. Another task releases the sender, as the caller may hold locks.
            let (inner, id) = (self.inner.clone(), self.id);
            self.inner.shared.spawn(async move { drop(inner.calls.release(id)) });
        }
    }
}

impl fmt::Debug for KeptSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeptSender").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Drop for NodeGuard {
    fn drop(&mut self) {
        if self.lets_stop || self.inner.is_closing() {
            return;
        }
        if self.is_started.load(Ordering::Relaxed) {
            let me = &self.inner.shared.me;
            warn!(node = %me.id, "node dropped without a shutdown: messages that were not delivered may be lost");
        }
        self.inner.abort();
    }
}
