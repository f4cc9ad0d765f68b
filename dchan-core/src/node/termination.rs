//! Termination detection for `close_when_done` (rule `lane-close-when-done`).
//!
//! A receiver knows a sender by its lane. Nodes learn of a new receiver at different times, which leaves two gaps:
//!
//! - One sender can be done before another has opened its lane. So a receiver *asks* all nodes before it closes.
//! - A sender may finish without ever opening a lane, if it has nothing to send or other receivers take it all. So its
//!   node *announces* it. The version of the cluster's view at that moment tells the receivers that were open from those
//!   that were opened later, for which the sender must not count.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::routers::{Routers, routers_in};
use crate::{
    Membership, Namespace, NodeEntry, NodeId, ReceiverId, Version,
    backoff::Backoff,
    base::environment::in_order,
    inbox::{Inbox, Round},
    peers::{Peer, Peers, SenderHost, SenderRequest, Shared},
    router::{LaneSnapshot, Router},
};

/// How many nodes are asked at a time.
const MAX_OPEN_QUESTIONS: usize = 128;

/// The range of pauses before the nodes are asked again. Usually, the lane of the missing sender comes first.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// A node's part in termination detection, for its receivers and for its senders.
pub(super) struct Termination {
    shared: Arc<Shared>,
    peers: Arc<Peers>,
    membership: Arc<dyn Membership>,
    routers: Arc<Mutex<Routers>>,
    closing: CancellationToken,
    /// The announcements that others wait for, by channel and number. A token is cancelled when its entry is removed.
    pending: Mutex<BTreeMap<(Namespace, u64), CancellationToken>>,
    next_number: AtomicU64,
    /// The latest version to announce to each receiver that has long been out of reach. One task goes on trying for
    /// each entry, however many senders finish.
    overdue: Mutex<BTreeMap<ReceiverId, Version>>,
}

impl Termination {
    pub(super) fn new(
        peers: Arc<Peers>,
        membership: Arc<dyn Membership>,
        routers: Arc<Mutex<Routers>>,
        closing: CancellationToken,
    ) -> Arc<Self> {
        Arc::new(Self {
            shared: peers.shared.clone(),
            peers,
            membership,
            routers,
            closing,
            pending: Mutex::default(),
            next_number: AtomicU64::new(0),
            overdue: Mutex::default(),
        })
    }

    // ---- asking ----

    /// Warns if a receiver's first sender is long in coming. It may have finished too early, or on a node that could not
    /// announce it, and the receiver then waits for ever.
    pub(super) fn expect_sender(&self, inbox: &Arc<Inbox>) {
        if !inbox.read(|core| core.awaits_first_sender()) {
            return;
        }

        let inbox = Arc::downgrade(inbox);
        let waited = self.shared.config.times.lane;
        let shared = self.shared.clone();
        self.shared.spawn_until_stopped(async move {
            sleep(waited).await;
            if let Some(inbox) = inbox.upgrade()
                && inbox.read(|core| core.awaits_first_sender())
                && let Some(held) = shared.log.pass("no first sender")
            {
                let suppressed = held.lines();
                warn!(namespace = %inbox.namespace, ?waited, suppressed, "a receiver that ends with its senders still waits for the first: one that finished before it opened, or out of its reach, does not count");
            }
        });
    }

    /// Closes a receiver as soon as no node has a sender for it. Returns early if the round ends.
    pub(super) async fn close_unless_senders_remain(&self, inbox: &Inbox, round: Round) {
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE, self.shared.random());
        while self.has_any_node_senders(&inbox.namespace).await {
            sleep(backoff.next_wait()).await;
            if !inbox.read(|core| core.is_in_round(round)) {
                return;
            }
        }

        inbox.with(|core| {
            if core.is_in_round(round) {
                core.close();
            }
        });
    }

    /// Whether any node that answers has a sender for this node's receivers of a channel.
    async fn has_any_node_senders(&self, channel: &Namespace) -> bool {
        // A node may have joined a moment ago.
        self.refresh_view(self.shared.config.times.suspect).await;
        let view = self.shared.view.borrow().clone();
        let me = self.shared.me.id;

        let mut questions = Vec::new();
        for (&node, entry) in &view.nodes {
            if node != me {
                questions.push(self.ask_for_senders(node, entry, channel, view.version));
            }
        }

        let mut answers = stream::iter(questions).buffer_unordered(MAX_OPEN_QUESTIONS);
        while let Some(has_senders) = answers.next().await {
            if has_senders {
                return true;
            }
        }
        self.has_senders(me, channel, view.version)
    }

    /// Whether the receiver must wait for senders of another node.
    async fn ask_for_senders(
        &self,
        node: NodeId,
        entry: &NodeEntry,
        channel: &Namespace,
        version: Version,
    ) -> bool {
        let peer = self.peers.peer(node, Some(&entry.addr));
        let request = SenderRequest::AnyOpen { channel: channel.clone(), version };
        let mut view = self.shared.view.clone();
        tokio::select! {
            biased;
            // The process of a sender often ends right after it.
            _ = in_order(view.wait_for(|view| !view.nodes.contains_key(&node))) => return false,
            () = self.peers.wait_until_lost_listed(node, entry) => return false,
            has_senders = peer.ask_about_senders(&entry.addr, &request) => return has_senders,
            _ = timeout(self.shared.config.times.lane, self.wait_until_out_of_reach(&peer)) => {}
        }

        if let Some(held) = self.shared.log.pass("senders unknown") {
            let suppressed = held.lines();
            warn!(namespace = %channel, peer = %node, suppressed, "a node does not say whether it has senders: the receiver does not wait for them");
        }
        false
    }

    /// Waits until a peer has had time to connect, and is not heard. One that is heard may just have many requests.
    async fn wait_until_out_of_reach(&self, peer: &Peer) {
        loop {
            sleep(self.shared.config.times.silence).await;
            if !peer.is_heard() {
                return;
            }
        }
    }

    /// Whether this node has a sender, or messages of one, for the receivers on `node`, whose view has `version`.
    fn has_senders(&self, node: NodeId, channel: &Namespace, version: Version) -> bool {
        let view = self.shared.view.borrow().clone();
        let routers: Vec<_> = routers_in(&self.routers.lock(), channel).cloned().collect();
        for router in routers {
            // An older view may lack the tags by which a sender chooses the receiver.
            let may_choose = view.version < version || router.choice.includes(&view, node);
            // A node that shuts down keeps its routers.
            let has_finished = router.is_closed() && router.ledger().in_flight == 0;
            if may_choose && !has_finished && !router.choice.is_for_queue() {
                return true;
            }
        }
        self.latest_token(channel).is_some()
    }

    // ---- announcing ----

    /// Announces the last sender of a router, if that has finished and is not announced yet.
    pub(super) fn announce_finished(self: &Arc<Self>, router: &Arc<Router>) {
        if router.take_unannounced() {
            self.announce_sender(router);
        }
    }

    /// Announces in the background that the senders of a router finish now.
    fn announce_sender(self: &Arc<Self>, router: &Arc<Router>) {
        if router.namespace.is_internal()
            || router.choice.is_for_queue()
            || self.closing.is_cancelled()
        {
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
        let routers: Vec<_> = self.routers.lock().values().cloned().collect();
        for router in routers {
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
                calls.push(self.keep_telling(router.namespace.clone(), receiver, node, version));
            }
        }

        // The calls may take long, and the router may have a retained broadcast.
        drop(router);
        join_all(calls).await;
    }

    /// Tells a receiver on another node however long that takes, because it may wait for nothing else.
    async fn keep_telling(
        &self,
        channel: Namespace,
        receiver: ReceiverId,
        node: NodeId,
        mut version: Version,
    ) {
        let telling = self.tell_receiver(&channel, receiver, node, version);
        if timeout(self.shared.config.times.lane, telling).await.is_ok() {
            return;
        }

        let has_other_task = self.add_overdue(receiver, version);
        if has_other_task {
            return;
        }

        loop {
            self.tell_receiver(&channel, receiver, node, version).await;

            let mut overdue = self.overdue.lock();
            match overdue.get(&receiver) {
                Some(&latest) if latest > version => version = latest,
                _ => {
                    overdue.remove(&receiver);
                    return;
                }
            }
        }
    }

    /// Records an overdue announcement. Returns whether the receiver had one already.
    fn add_overdue(&self, receiver: ReceiverId, version: Version) -> bool {
        let mut overdue = self.overdue.lock();
        let latest = overdue.get(&receiver).map_or(version, |&other| version.max(other));
        overdue.insert(receiver, latest).is_some()
    }

    /// Tells a receiver on another node, unless it leaves the view or is lost first.
    async fn tell_receiver(
        &self,
        channel: &Namespace,
        receiver: ReceiverId,
        node: NodeId,
        version: Version,
    ) {
        let Some(entry) = self.shared.view.borrow().nodes.get(&node).cloned() else {
            return;
        };
        let peer = self.peers.peer(node, Some(&entry.addr));
        let news = SenderRequest::Finished { receiver, version };

        let key = (channel.clone(), receiver);
        let mut view = self.shared.view.clone();
        tokio::select! {
            biased;
            _ = view.wait_for(|view| !view.receivers.contains_key(&key)) => {}
            () = self.peers.wait_until_lost_listed(node, &entry) => {}
            _ = peer.ask_about_senders(&entry.addr, &news) => {}
        }
    }

    /// Passes the news of a finished sender to its receiver, if that still exists.
    fn on_sender_finished(&self, receiver: ReceiverId, version: Version) {
        if let Some(inbox) = self.shared.inbox(&receiver) {
            inbox.with(|core| core.on_sender_finished(version));
        }
    }

    /// Waits for the latest pending announcement of a channel.
    pub(super) fn announced(&self, channel: &Namespace) -> impl Future<Output = ()> + use<> {
        let token = self.latest_token(channel);
        async move {
            if let Some(token) = token {
                token.cancelled().await;
            }
        }
    }

    /// Waits for all announcements that are pending now.
    pub(super) async fn all_announced(&self) {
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

    /// Brings the view up to date, for at most `time`. Returns the version that the cluster had, if the membership has
    /// found that out.
    pub(super) async fn refresh_view(&self, time: Duration) -> Option<Version> {
        let deadline = Instant::now() + time;
        let version = timeout_at(deadline, self.membership.refresh_view()).await.ok()??;

        let mut view = self.shared.view.clone();
        let _late = timeout_at(deadline, view.wait_for(|view| view.version >= version)).await;
        Some(version)
    }
}

impl SenderHost for Termination {
    fn answer(&self, from: NodeId, request: &SenderRequest) -> bool {
        match request {
            SenderRequest::AnyOpen { channel, version } => {
                self.has_senders(from, channel, *version)
            }
            SenderRequest::Finished { receiver, version } => {
                self.on_sender_finished(*receiver, *version);
                true
            }
        }
    }
}

/// Keeps an announcement pending until it is dropped.
struct Pending {
    termination: Arc<Termination>,
    key: (Namespace, u64),
}

impl Pending {
    fn begin(termination: Arc<Termination>, channel: Namespace) -> Self {
        let number = termination.next_number.fetch_add(1, Ordering::Relaxed);
        let key = (channel, number);
        termination.pending.lock().insert(key.clone(), CancellationToken::new());
        Self { termination, key }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let token = self.termination.pending.lock().remove(&self.key);
        if let Some(token) = token {
            token.cancel();
        }
    }
}
