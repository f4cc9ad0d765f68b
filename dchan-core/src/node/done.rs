//! Termination detection for `close_when_done`: asks all nodes for their senders before a receiver closes.
//!
//! A receiver knows a sender by its lane. Nodes learn of a new receiver at different times, so one sender can be done
//! before another has opened its lane (protocol rule 19).

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::Inner;
use crate::{
    Namespace, NodeEntry, NodeId, Version,
    backoff::Backoff,
    inbox::{Inbox, Round},
    peers::{Peer, SenderHost, SenderRequest},
};

/// How many nodes are asked at a time.
const MAX_OPEN_QUESTIONS: usize = 128;

/// The range of pauses before the nodes are asked again. Usually, the lane of the missing sender comes first.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

impl Inner {
    /// Closes a receiver as soon as no node has a sender for it. Returns early if the round ends.
    pub(super) async fn close_unless_senders_remain(
        self: Arc<Self>,
        inbox: Arc<Inbox>,
        round: Round,
    ) {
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
        // The application may not call the receiver again for a long time.
        if !inbox.is_open() {
            self.request_unregister(&inbox);
        }
    }

    /// Whether any node that answers has a sender for this node's receivers of a channel.
    async fn has_any_node_senders(self: &Arc<Self>, channel: &Namespace) -> bool {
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
            _ = view.wait_for(|view| !view.nodes.contains_key(&node)) => return false,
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
        for router in self.routers_of(channel) {
            // An older view may lack the tags by which a sender chooses the receiver.
            let may_choose = view.version < version || router.choice.includes(&view, node);
            // A node that shuts down keeps its routers.
            let has_finished = router.is_closed() && router.ledger().in_flight == 0;
            if may_choose && !has_finished && !router.choice.is_for_queue() {
                return true;
            }
        }
        self.announcements.has_pending(channel)
    }
}

impl SenderHost for Inner {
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
