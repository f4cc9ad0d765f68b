//! The guard that keeps a node running, and through which senders and receivers reach their node.
//!
//! It also opens private channels, and follows their senders as they travel in messages (rules `private-channel` and
//! `passed-sender`). A private channel ends when its receiver has no lane left. A sender inside a message, a *passed*
//! sender, has no lane, so the channel would end while its last sender travels. To prevent that:
//!
//! 1. The process that sends the message, the *origin*, keeps a sender of the same channel as a stand-in: the *kept*
//!    sender (`keep_sender`).
//! 2. The process that decodes the message opens its own lane to the channel's receiver. Once the receiver has
//!    answered, it reports the *arrival* to the origin (`open_passed`).
//! 3. The origin drops the kept sender. If no arrival is reported, it first tells the receiver that a sender was lost
//!    (`SenderInTransit`).

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use futures::future::BoxFuture;
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::Inner;
use crate::{
    Boot, Namespace, NodeId, ReceiverId,
    base::Erased,
    call::Transfer,
    channel::{HostNode, OpenError, PassedSender},
    inbox::{Inbox, Round, State},
    lane::{Outcome, Passed, Volume},
    router::Router,
};

/// Keeps a node running. If the last one is dropped before a shutdown, the node [lingers](super::linger) if it can, and
/// stops abruptly.
pub(super) struct NodeGuard {
    inner: Arc<Inner>,
    /// Whether the node has joined its cluster, and so may have accepted messages.
    is_started: AtomicBool,
    /// Whether this guard keeps the node running, and stops it when dropped.
    is_owner: bool,
    /// Whether all has arrived, if the last `Node` has lingered right before it dropped this guard.
    has_delivered: Option<bool>,
}

/// Shared by the clones of a `Node`, and lingers when the last one is dropped.
///
/// The guard alone would not do: the task of a server or of subjects holds it a little longer than `main` does.
pub(super) struct LastClone(pub(super) Arc<NodeGuard>);

impl NodeGuard {
    /// Creates the node's owning guard, which all clones of the node share. Call this once per node, because dropping
    /// the guard stops the node.
    pub(super) fn new(inner: Arc<Inner>) -> Self {
        Self { inner, is_started: AtomicBool::new(false), is_owner: true, has_delivered: None }
    }

    /// Creates a guard that does not keep the node running, for channels that the node opens itself.
    pub(super) fn that_lets_stop(inner: Arc<Inner>) -> Self {
        Self { inner, is_started: AtomicBool::new(true), is_owner: false, has_delivered: None }
    }

    /// Records that the node is part of its cluster. From now on, it may have something to lose when it is dropped.
    pub(super) fn on_started(&self) {
        self.is_started.store(true, Ordering::Relaxed);
    }

    /// Returns the state of the node.
    pub(super) fn inner(&self) -> &Arc<Inner> {
        &self.inner
    }

    /// Whether this guard keeps a node running that has started, and has not been shut down.
    fn owns_running_node(&self) -> bool {
        self.is_owner && self.is_started.load(Ordering::Relaxed) && !self.inner.is_closing()
    }
}

impl Drop for NodeGuard {
    fn drop(&mut self) {
        if !self.is_owner || self.inner.is_closing() {
            return;
        }

        if self.owns_running_node() {
            let node = self.inner.shared.me.id;
            let has_delivered = self.has_delivered.unwrap_or_else(|| self.inner.linger());
            if !has_delivered {
                warn!(%node, "node dropped without a shutdown: messages that were not delivered may be lost");
            }

            let lost = self.inner.take_unreported_losses();
            if !lost.is_empty() {
                warn!(%node, lost.unknown, lost.dropped, "node dropped without a shutdown, which would have reported lost messages");
            }
        }
        self.inner.abort();
    }
}

impl Drop for LastClone {
    fn drop(&mut self) {
        if !self.0.owns_running_node() {
            return;
        }

        let has_delivered = self.0.inner.linger();
        if let Some(guard) = Arc::get_mut(&mut self.0) {
            guard.has_delivered = Some(has_delivered);
        }
    }
}

impl HostNode for NodeGuard {
    fn closing(&self) -> &CancellationToken {
        &self.inner.closing
    }

    fn jobs_given_up(&self) -> &CancellationToken {
        &self.inner.jobs_given_up
    }

    fn release_router(&self, router: &Arc<Router>) {
        self.inner.release_router(router);
    }

    fn announce_finished(&self, router: &Arc<Router>) -> Erased<'static, ()> {
        self.inner.termination.announce_finished(router);
        Erased::new(self.inner.termination.announced(&router.namespace))
    }

    fn expect_sender(&self, inbox: &Arc<Inbox>) {
        self.inner.termination.expect_sender(inbox);
    }

    fn ask_for_senders(&self, inbox: &Arc<Inbox>, round: Round) {
        let inner = self.inner.clone();
        let inbox = inbox.clone();
        self.inner.shared.spawn_until_stopped(async move {
            inner.termination.close_unless_senders_remain(&inbox, round).await;
            // The application may not call the receiver again for a long time.
            if !inbox.is_open() {
                inner.request_unregister(&inbox);
            }
        });
    }

    /// Removes a receiver from the membership view in the background. A receiver that is still closing keeps its inbox,
    /// so call this again once it has closed. Does nothing during a shutdown, because the node then leaves the view
    /// with all of its receivers.
    fn unregister_receiver(&self, inbox: &Arc<Inbox>) {
        let inner = &self.inner;
        let is_known = inner.shared.inboxes.lock().contains_key(&inbox.id);
        if !is_known || inner.is_closing() {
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

        // Only a worker that is still closing has kept its inbox.
        let inner = self.inner.clone();
        if inbox.with(|core| core.state()) != State::Closing || inner.is_closing() {
            return;
        }

        let inbox = inbox.clone();
        self.inner.shared.spawn(async move {
            let stopping = &inner.shared.stopping;
            stopping.run_until_cancelled(inbox.wait_until_closed()).await;
            inner.shared.inboxes.lock().remove(&inbox.id);
        });
    }

    fn receiver_unregistered<'a>(&'a self, inbox: &'a Inbox) -> BoxFuture<'a, ()> {
        let mut view = self.inner.shared.view.clone();
        let key = inbox.key();
        Box::pin(async move {
            tokio::select! {
                biased;
                _ = view.wait_for(|view| !view.receivers.contains_key(&key)) => {}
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

    fn keep_sender(
        &self,
        receiver: (ReceiverId, NodeId),
        sender: Arc<dyn Send + Sync>,
    ) -> (u64, Arc<dyn Passed>) {
        // A receiver in this process stops with the node, so a shutdown need not wait for its senders.
        let is_receiver_elsewhere = receiver.0.boot != self.inner.shared.me.boot;
        let passing = is_receiver_elsewhere.then(|| self.inner.passing_senders.token());
        let id = self.inner.calls.keep_sender(Arc::new((sender, passing)));
        let in_transit = SenderInTransit {
            inner: self.inner.clone(),
            id,
            receiver,
            has_outcome: AtomicBool::new(false),
        };
        (id, Arc::new(in_transit))
    }

    /// Opens a sender that arrived in a message, and returns its router, or `None` if this node is shutting down. For a
    /// private channel, a task then reports the arrival to the origin, once the receiver has answered or is gone.
    fn open_passed(&self, sender: &PassedSender) -> Option<Arc<Router>> {
        let inner = &self.inner;
        let router = inner.acquire_router(sender.channel.clone()).ok()?;
        // The receiver of a private channel is not in the view, so the sender names it.
        if let Some((receiver, node)) = sender.receiver {
            inner.connect(&router, receiver, node);
        }

        // `keeper` names the origin, and the number of the sender that it keeps as a stand-in, so that the channel does
        // not end while its last sender travels. The number 0 means that none is kept, as for a named channel.
        let keeper = sender.keeper;
        let is_sender_kept = keeper.number > 0;
        if is_sender_kept {
            // The origin may drop its kept sender only when the receiver knows of this node's lane, which the answer
            // proves. Before that, the receiver would be left without lanes, and end the channel. The task holds the
            // router like a second sender, so the lane stays even if the application drops its sender at once.
            router.hold();
            let inner = inner.clone();
            let router = router.clone();
            let passing = inner.passing_senders.token();
            self.inner.shared.spawn_until_stopped(async move {
                let has_arrived = tokio::select! {
                    biased;
                    () = router.wait_for_receivers(1) => true,
                    // Unless the receiver has closed, it still waits for this sender. The origin must report the loss.
                    () = router.wait_until_closed() => !router.has_lanes() && !router.has_given_up(),
                };
                if has_arrived {
                    inner.calls.report_arrival(keeper).await;
                }
                inner.release_router(&router);
                drop(passing);
            });
        }
        Some(router)
    }
}

impl NodeGuard {
    /// Opens a private channel. Its receiver is not in the membership view, and other nodes obtain senders only through
    /// messages (rule `private-channel`). If the node no longer accepts messages, the channel is created closed.
    pub(super) fn open_private(&self, capacity: Volume) -> (Arc<Router>, Arc<Inbox>) {
        let name = Namespace::private();
        match self.try_open_private(&name, capacity) {
            Ok(channel) => channel,
            Err(_stopped) => self.closed_private(name, capacity),
        }
    }

    /// Opens a private channel. Fails if the node no longer accepts messages.
    fn try_open_private(
        &self,
        name: &Namespace,
        capacity: Volume,
    ) -> Result<(Arc<Router>, Arc<Inbox>), OpenError> {
        let inner = &self.inner;
        let inbox = inner.add_inbox(name.clone(), capacity, true)?;
        let router = inner.acquire_router(name.clone())?;

        // The channel ends when its last sender in any process is dropped.
        inbox.with(|core| core.close_when_done());
        inner.connect(&router, inbox.id, inner.shared.me.id);
        Ok((router, inbox))
    }

    /// Creates a private channel whose two ends are closed. The node does not know it, so its receiver id and its size
    /// limit are placeholders.
    fn closed_private(&self, name: Namespace, capacity: Volume) -> (Arc<Router>, Arc<Inbox>) {
        let id = ReceiverId { boot: self.inner.shared.me.boot, counter: 0 };
        let inbox = Inbox::new(id, name.clone(), capacity, 1, true, Arc::default());
        inbox.hand_back_all();

        (self.inner.closed_router(name), inbox)
    }
}

impl Inner {
    /// Waits up to `times.silence` for the senders that are on their way from or to this node. Each holds its channel
    /// until it has arrived, and so would count as lost to the shutdown even if the application has dropped it.
    pub(super) async fn finish_passing_senders(&self) {
        self.passing_senders.close();
        let _late = timeout(self.shared.config.times.silence, self.passing_senders.wait()).await;
    }

    /// Connects a router to the receiver of a private channel or of a node service on `node`, unless it is already
    /// connected. When the lane to the receiver ends, the receiver is considered gone and the router is closed.
    pub(super) fn connect(&self, router: &Arc<Router>, receiver: ReceiverId, node: NodeId) {
        if router.only_receiver().is_some() {
            return;
        }
        router.connect(receiver, node);

        let router = router.clone();
        self.shared.spawn_until_stopped(async move {
            router.wait_until_no_lane_is_left().await;
            router.close();
            router.abandon_backlog();
        });
    }
}

/// Observes the outcome of a message that contains a sender of a private channel. This node keeps a sender of its own
/// open until the passed sender has arrived (rule `passed-sender`).
struct SenderInTransit {
    inner: Arc<Inner>,
    /// The number of the kept sender.
    id: u64,
    /// The receiver of the private channel, and its node.
    receiver: (ReceiverId, NodeId),
    /// Whether the outcome of the message is known.
    has_outcome: AtomicBool,
}

impl Passed for SenderInTransit {
    fn may_come_again(&self) {
        // Another receiver may get the message after the first, and decode the sender again. So the first arrival must
        // not release the kept sender.
        self.inner.calls.keep_until_outcome(self.id);
    }

    /// Releases the kept sender. This happens immediately if the other process has already reported the arrival of the
    /// passed sender, or if the message was not taken. Otherwise it happens when the report arrives, or after
    /// `times.lane` at the latest. Without a report, the receiver is notified that a sender was lost.
    fn on_outcome(&self, outcome: Outcome) {
        self.has_outcome.store(true, Ordering::Relaxed);

        // The caller may hold locks, so the kept sender is always dropped in another task.
        match self.inner.calls.on_message_settled(self.id) {
            Transfer::Over => {}
            Transfer::Arrived(kept) => {
                self.inner.shared.spawn_until_stopped(async move { drop(kept) });
            }
            Transfer::Unconfirmed => self.release_unconfirmed(outcome),
        }
    }
}

impl SenderInTransit {
    /// Spawns a task that releases the kept sender and reports the passed one as lost, unless its arrival is still
    /// reported in time.
    fn release_unconfirmed(&self, outcome: Outcome) {
        let inner = self.inner.clone();
        let id = self.id;
        let (receiver, node) = self.receiver;

        self.inner.shared.spawn_until_stopped(async move {
            // The process that took the message reports the arrival only once the receiver has answered it. The failure
            // of a job can overtake that report too, but may also mean that no report will come.
            let times = inner.shared.config.times;
            match outcome {
                Outcome::Taken => sleep(times.lane).await,
                Outcome::Failed => sleep(times.silence).await,
                _ => {}
            }

            // If the arrival was reported meanwhile, the kept sender is already gone.
            if let Some(kept) = inner.calls.release_sender(id) {
                // Report the loss first. A receiver without senders would report the end of the channel instead.
                inner.calls.report_loss(receiver, node).await;
                drop(kept);
            }
        });
    }
}

impl Drop for SenderInTransit {
    fn drop(&mut self) {
        if !self.has_outcome.load(Ordering::Relaxed) {
            // The message was not accepted. Another task releases the sender, as the caller may hold locks.
            let inner = self.inner.clone();
            let id = self.id;
            self.inner.shared.spawn(async move { drop(inner.calls.release_sender(id)) });
        }
    }
}

impl fmt::Debug for SenderInTransit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SenderInTransit").field("id", &self.id).finish_non_exhaustive()
    }
}
