//! Announces a sender that finishes to the receivers that it has never reached (protocol rule 19).
//!
//! A receiver with `close_when_done` waits for its first sender. That sender may finish before its node has learnt of
//! the receiver, if it has nothing to send or other receivers take it all. The version of the cluster's view at that
//! moment tells the receivers that were open from those that were opened later, for which the sender must not count.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::Inner;
use crate::{
    Namespace, NodeId, ReceiverId, Version,
    peers::SenderRequest,
    router::{LaneSnapshot, Router},
};

/// The announcements that others wait for.
#[derive(Default)]
pub(super) struct Announcements {
    /// By channel and number. A token is cancelled when its entry is removed.
    pending: Mutex<BTreeMap<(Namespace, u64), CancellationToken>>,
    next_number: AtomicU64,
}

impl Announcements {
    pub(super) fn has_pending(&self, channel: &Namespace) -> bool {
        self.latest_token(channel).is_some()
    }

    /// Waits for the latest pending announcement of a channel.
    pub(super) fn latest_of(&self, channel: &Namespace) -> impl Future<Output = ()> + use<> {
        let token = self.latest_token(channel);
        async move {
            if let Some(token) = token {
                token.cancelled().await;
            }
        }
    }

    /// Waits for all announcements that are pending now.
    pub(super) async fn all(&self) {
        let tokens: Vec<_> = self.pending.lock().values().cloned().collect();
        for token in tokens {
            token.cancelled().await;
        }
    }

    fn latest_token(&self, channel: &Namespace) -> Option<CancellationToken> {
        let of_channel = (channel.clone(), 0)..=(channel.clone(), u64::MAX);
        self.pending
            .lock()
            .range(of_channel)
            .next_back()
            .map(|(_, token)| token.clone())
    }
}

/// Keeps an announcement pending until it is dropped.
struct Pending {
    inner: Arc<Inner>,
    key: (Namespace, u64),
}

impl Pending {
    fn begin(inner: Arc<Inner>, channel: Namespace) -> Self {
        let number = inner.announcements.next_number.fetch_add(1, Ordering::Relaxed);
        let key = (channel, number);
        inner.announcements.pending.lock().insert(key.clone(), CancellationToken::new());
        Self { inner, key }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let token = self.inner.announcements.pending.lock().remove(&self.key);
        if let Some(token) = token {
            token.cancel();
        }
    }
}

impl Inner {
    /// Announces the last sender of a router, if that has finished and is not announced yet.
    pub(super) fn announce_finished(self: &Arc<Self>, router: &Arc<Router>) {
        if router.take_unannounced() {
            self.announce_sender(router);
        }
    }

    /// Announces in the background that the senders of a router finish now.
    fn announce_sender(self: &Arc<Self>, router: &Arc<Router>) {
        if router.namespace.is_internal() || router.choice.is_for_queue() || self.is_closing() {
            return;
        }

        // These are read at once, because the application may open a receiver before the task runs.
        let own_version = self.shared.view.borrow().version;
        let lanes = router.lane_snapshot();
        let pending = Pending::begin(self.clone(), router.namespace.clone());

        let mut telling = Box::pin(self.clone().tell_receivers(router.clone(), lanes, own_version));
        let patience = self.shared.config.times.suspect;
        self.shared.spawn_until_stopped(async move {
            // A silent node is still told afterwards, but holds up nobody.
            let is_late = timeout(patience, &mut telling).await.is_err();
            drop(pending);
            if is_late {
                telling.await;
            }
        });
    }

    /// Announces the senders that a shutdown is about to close.
    pub(super) fn announce_open_senders(self: &Arc<Self>) {
        for router in self.all_routers() {
            if router.is_held() || router.take_unannounced() {
                self.announce_sender(&router);
            }
        }
    }

    /// Tells the receivers of a router that have answered none of its `lanes`. `own_version` is that of this node's view
    /// when the senders finished.
    async fn tell_receivers(
        self: Arc<Self>,
        router: Arc<Router>,
        lanes: LaneSnapshot,
        own_version: Version,
    ) {
        let cluster_version = self.refresh_view(self.shared.config.times.silence).await;
        let version = cluster_version.unwrap_or(own_version);
        let view = self.shared.view.borrow().clone();
        let answered = lanes.into_answered();

        let mut calls = Vec::new();
        for (receiver, node) in router.chosen(&view) {
            if answered.contains(&receiver) {
                continue;
            }

            if node == self.shared.me.id {
                // A node's view never lacks its own receivers, so its version is exact for them.
                self.on_sender_finished(receiver, own_version);
            } else {
                calls.push(self.tell_receiver(router.namespace.clone(), receiver, node, version));
            }
        }

        // The calls may take long, and the router may have a retained broadcast.
        drop(router);
        join_all(calls).await;
    }

    /// Tells a receiver on another node, unless it leaves the view first.
    async fn tell_receiver(
        &self,
        channel: Namespace,
        receiver: ReceiverId,
        node: NodeId,
        version: Version,
    ) {
        let Some(entry) = self.shared.view.borrow().nodes.get(&node).cloned() else {
            return;
        };
        let peer = self.peers.peer(node, Some(&entry.addr));
        let news = SenderRequest::Finished { receiver, version };

        let key = (channel, receiver);
        let mut view = self.shared.view.clone();
        tokio::select! {
            biased;
            _ = view.wait_for(|view| !view.receivers.contains_key(&key)) => {}
            () = self.peers.wait_until_lost_listed(node, &entry) => {}
            _ = peer.ask_about_senders(&entry.addr, &news) => {}
            () = sleep(self.shared.config.times.lane) => {
                // Few receivers need the news, and a node that cannot be reached has warnings of its own.
                debug!(namespace = %key.0, peer = %node, "a receiver was not told of a finished sender");
            }
        }
    }

    /// Passes the news of a finished sender to its receiver, if that still exists.
    pub(super) fn on_sender_finished(&self, receiver: ReceiverId, version: Version) {
        if let Some(inbox) = self.shared.inbox(&receiver) {
            inbox.with(|core| core.on_sender_finished(version));
        }
    }
}
