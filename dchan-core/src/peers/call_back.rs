//! Connection reversal, for peers that this node cannot dial because they are behind a firewall or NAT
//! (rule `link-relay`).
//!
//! Such a peer may still be able to dial this node. A third node that can reach both forwards a request to do so.
//! If that fails too, the third node [relays](super::relay) the connection.
//!
//! A *founder* is a node with a vote in the cluster's membership.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::{Mutex, oneshot},
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::warn;

use super::{
    Peer,
    peer::DialReason,
    relay::{Circuits, Relay},
    tree::Streams,
};
use crate::{Addr, Ask, Connection, NodeId, backoff::Backoff};

/// The prefix that distinguishes these requests from those of the membership.
const REQUEST_PREFIX: &[u8] = b"\xff\xffdchan call back";
/// The byte after the prefix, which gives the kind of request.
const FORWARD: u8 = 1;
const DIAL: u8 = 2;

/// The maximum number of nodes that are asked to forward a request, unless more founders are connected.
const MAX_FORWARDERS: usize = 3;
/// How long the peer has to dial this node, before the connection is relayed by the node that forwarded the request.
const DIRECT_DIAL_TIMEOUT: Duration = Duration::from_millis(500);
/// A founder that is asked to forward requests to a peer without a connection dials it at most once in this time.
const FORWARD_DIAL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for the answer to a request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to establish a connection in the reverse direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallBackRequest {
    /// Asks the receiving node to tell the named node that it should dial the requesting node.
    Forward(NodeId),
    /// Asks the receiving node to dial the named node.
    Dial(NodeId),
}

impl CallBackRequest {
    /// Decodes a request. `None` for requests of the membership.
    pub(super) fn decode(question: &[u8]) -> Option<Self> {
        let (kind, node) = question.strip_prefix(REQUEST_PREFIX)?.split_first()?;
        let node = NodeId(u64::from_le_bytes(node.try_into().ok()?));
        match *kind {
            FORWARD => Some(Self::Forward(node)),
            DIAL => Some(Self::Dial(node)),
            _ => None,
        }
    }

    /// Encodes the request. It begins with [`REQUEST_PREFIX`], which requests of the membership do not have.
    fn encode(self) -> Bytes {
        let (kind, node) = match self {
            Self::Forward(node) => (FORWARD, node),
            Self::Dial(node) => (DIAL, node),
        };
        [REQUEST_PREFIX, &[kind], &node.0.to_le_bytes()].concat().into()
    }

    /// Sends the request to `peer`. Returns whether the peer has accepted it in time: the connection may come later, or
    /// never. Returns false at once if there is no connection.
    async fn send(self, peer: &Arc<Peer>) -> bool {
        let Some(at) = peer.addr() else {
            return false;
        };
        if peer.outbox().is_none() {
            return false;
        }

        let (reply, answered) = oneshot::channel();
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        peer.send_request(Ask { to: peer.id, at, body: self.encode(), deadline, reply });

        let response = timeout_at(deadline, answered).await;
        matches!(response, Ok(Ok(Ok(body))) if body == answer(true))
    }

    /// Carries out a request of `peer`: dials the node named in the request, if the membership view has it, or asks
    /// that node to dial the peer. The answer says whether the request was accepted.
    pub(super) fn handle(self, peer: &Peer, reply: oneshot::Sender<Bytes>) {
        let Some(peers) = peer.others.upgrade() else {
            return;
        };

        match self {
            Self::Forward(to) => {
                let from = peer.id;
                let me = peer.shared.me.id;
                let may_dial = to != me && peer.shared.founders().contains(&me);
                let listed = peer.shared.listed_at(to).filter(|_| may_dial);
                peer.spawn(async move {
                    if let Some(at) = listed {
                        peers.get_or_insert(to).dial_for_other(&at).await;
                    }
                    let target = peers.get(to);
                    let passed_on = match &target {
                        Some(target) => Self::Dial(from).send(target).await,
                        None => false,
                    };
                    let _gone = reply.send(answer(passed_on));
                });
            }
            Self::Dial(node) => {
                // Only nodes in the membership view are dialled, and only at their address there: no peer can make this
                // node dial anything else.
                let listed = peer.shared.listed_at(node);
                if let Some(at) = &listed {
                    call_back(&peers.get_or_insert(node), at);
                }
                let _gone = reply.send(answer(listed.is_some()));
            }
        }
    }
}

/// Encodes the answer: whether the request was accepted.
fn answer(done: bool) -> Bytes {
    Bytes::copy_from_slice(&[u8::from(done)])
}

/// Gives a peer access to the node's other peers, which may forward a call-back request or relay a connection.
pub(super) trait OtherPeers: Send + Sync {
    /// The peer with that id, if this node knows it.
    fn get(&self, id: NodeId) -> Option<Arc<Peer>>;
    /// The peer with that id, which is created if this node does not know it.
    fn get_or_insert(&self, id: NodeId) -> Arc<Peer>;
    /// When this node first heard of a node that has a peer or is in the view.
    fn known_since(&self, id: NodeId) -> Option<Instant>;
    /// The connected peers that may have a connection to `to`: all founders, and other nodes up to a total of `most`.
    /// The leader comes first, as it is normally connected to all nodes, and silent peers come last.
    fn possible_relays(&self, to: NodeId, most: usize) -> Vec<Arc<Peer>>;
    /// The relayed connections of this node.
    fn circuits(&self) -> &Circuits;
    /// The streams of broadcasts that this node sends or follows.
    fn streams(&self) -> &Streams;
    /// Accepts a connection of the node `from` that `through` passes on, in a task of its own.
    fn accept_relayed(&self, connection: Connection, from: NodeId, through: Arc<Peer>);
}

/// The task that asks other nodes for help with a peer that this node is dialling.
pub(super) struct CallBackSeeker<'a> {
    peer: &'a Arc<Peer>,
    /// Gives the pause before each round of requests.
    backoff: Backoff,
}

impl<'a> CallBackSeeker<'a> {
    pub(super) fn new(peer: &'a Arc<Peer>) -> Self {
        let times = peer.shared.config.times;
        let longest = times.handshake.max(times.suspect);
        Self { peer, backoff: Backoff::new(times.suspect, longest, peer.shared.random()) }
    }

    /// From time to time asks other nodes to have the peer dial this one, while there is no connection and the
    /// membership view has the peer. Never returns.
    pub(super) async fn run(mut self) {
        loop {
            sleep(self.backoff.next_wait()).await;
            if !self.peer.is_up() && self.peer.shared.listed_at(self.peer.id).is_some() {
                self.ask_once().await;
            }
        }
    }

    /// Asks connected nodes, one after the other, to have the peer dial this node or else to relay the connection. If
    /// none of them succeeds, connects to the remaining founders for the next attempt.
    async fn ask_once(&self) {
        let Some(peers) = self.peer.others.upgrade() else {
            return;
        };

        // The last node that has reached the peer, which shows that the peer runs.
        let mut forwarder = None;
        for through in peers.possible_relays(self.peer.id, MAX_FORWARDERS) {
            let is_forwarded = CallBackRequest::Forward(self.peer.id).send(&through).await;
            if !is_forwarded {
                continue;
            }

            // Messages wait meanwhile, so the peer gets little time. If a firewall drops its packets without an answer,
            // its dial would take much longer to fail.
            if timeout(DIRECT_DIAL_TIMEOUT, self.peer.wait_until_up()).await.is_ok() {
                return self.log_result(&through).await;
            }

            let is_connected = Relay(&through).connect_to(self.peer).await;
            if is_connected {
                return;
            }
            forwarder = Some(through);
        }

        self.dial_founders(&*peers);
        if let Some(through) = forwarder {
            self.log_result(&through).await;
        }
    }

    /// Dials the unconnected founders for a limited time. A node is normally connected to two founders at most, and
    /// the peer may reach only another one.
    fn dial_founders(&self, peers: &dyn OtherPeers) {
        let founders = self.peer.shared.founders();
        // The dials of two founders that are down would keep each other going.
        if founders.contains(&self.peer.id) || self.peer.is_lost() {
            return;
        }

        let until = Instant::now() + self.peer.shared.config.times.handshake;
        for id in founders.into_iter().filter(|id| *id != self.peer.shared.me.id) {
            let Some(at) = self.peer.shared.listed_at(id) else {
                continue;
            };
            let founder = peers.get_or_insert(id);
            if !founder.is_up() {
                founder.set_addr(&at);
                founder.dial_until(DialReason::Relay, until);
            }
        }
    }

    /// Waits a limited time for the connection after `through` has asked the peer to dial, and logs if none arrives. If
    /// one does, this node's own dials may have failed only because the network was down. It therefore tries to dial
    /// the peer again, and [logs](warn_undialable) if that still fails.
    async fn log_result(&self, through: &Peer) {
        let connected =
            timeout(self.peer.shared.config.times.handshake, self.peer.wait_until_up()).await;
        if connected.is_ok() {
            // The dial follows at a later heartbeat, when `probe_if_needed` sees this mark.
            self.peer.mark_port_doubtful();
        } else if let Some(held) = self.peer.may_log("call back") {
            let suppressed = held.lines();
            let addr = self.peer.addr();
            let addr = addr.as_ref().map(tracing::field::display);
            warn!(
                peer = %self.peer.id, addr, seen_by = %through.id, suppressed,
                "the peer runs, but neither node can dial the other: messages to the peer wait"
            );
        }
    }
}

/// Limits how often this node dials one peer in order to forward the requests of others.
#[derive(Default)]
pub(super) struct ForwardDials {
    /// When the last such dial began. It is locked during that dial.
    last: Mutex<Option<Instant>>,
}

impl ForwardDials {
    /// Dials the peer once unless it is connected, so that another node's request can be forwarded to it.
    ///
    /// The usual dialling would ask for a call-back in turn, so nodes would keep each other dialling one that is down.
    pub(super) async fn dial(&self, peer: &Arc<Peer>, at: &Addr) {
        let mut last_dial = self.last.lock().await;
        if peer.is_up() || last_dial.is_some_and(|at| at.elapsed() < FORWARD_DIAL_INTERVAL) {
            return;
        }
        *last_dial = Some(Instant::now());

        // The caller finds out whether there is a connection.
        let _failed_or_late = timeout(DIRECT_DIAL_TIMEOUT, peer.dial_once(at)).await;
    }
}

/// Asks connected nodes to have the peer dial this node. Returns whether the peer has answered one of them, which shows
/// that it runs. They are asked at once, because one that has lost the peer too may take long to say so.
pub(super) async fn is_reached_by_another_node(peer: &Peer) -> bool {
    let Some(peers) = peer.others.upgrade() else {
        return false;
    };

    let witnesses = peers.possible_relays(peer.id, MAX_FORWARDERS);
    let request = CallBackRequest::Forward(peer.id);
    let mut answers: FuturesUnordered<_> =
        witnesses.iter().map(|witness| request.send(witness)).collect();
    while let Some(is_reached) = answers.next().await {
        if is_reached {
            return true;
        }
    }
    false
}

/// Dials the peer at `at` for a limited time, on its request. An existing connection stays, and the peer is dialled
/// if that ends in this time.
fn call_back(peer: &Arc<Peer>, at: &Addr) {
    peer.set_addr(at);

    // The request is noted even if there is a connection. The peer may know that the connection is broken, which
    // takes this node up to `times.silence` to notice.
    let times = peer.shared.config.times;
    peer.dial_until(DialReason::CallBack, Instant::now() + times.silence + times.handshake);
}

/// Logs that this node cannot dial the peer, which has dialled this node on its request.
pub(super) fn warn_undialable(peer: &Peer) {
    if let Some(held) = peer.may_log("call back") {
        let suppressed = held.lines();
        let addr = peer.addr();
        let addr = addr.as_ref().map(tracing::field::display);
        warn!(peer = %peer.id, addr, suppressed, "cannot dial the peer: it has dialled this node instead");
    }
}

/// Called when a dial to the peer has succeeded. If the peer had requested it, logs a warning unless some node dials
/// this one soon: the peer tries that now, as the network may have been down before.
pub(super) fn warn_if_unreachable(peer: &Arc<Peer>) {
    let was_requested = peer.take_call_back();
    if !was_requested || peer.shared.was_dialled.load(Relaxed) {
        return;
    }

    let caller = peer.clone();
    peer.shared.spawn_until_stopped(async move {
        let shared = &caller.shared;
        sleep(shared.config.times.handshake).await;
        if !shared.was_dialled.load(Relaxed)
            && let Some(held) = shared.log.pass("call back")
        {
            let own = &shared.me.addr;
            let suppressed = held.lines();
            warn!(
                peer = %caller.id, %own, suppressed,
                "a peer cannot dial this node, which has dialled it instead: check that the port is open and that other machines can reach the advertised address"
            );
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_errand_is_no_question_of_a_membership() {
        for request in
            [CallBackRequest::Forward(NodeId(7)), CallBackRequest::Dial(NodeId(u64::MAX))]
        {
            let said = request.encode();
            assert_eq!(CallBackRequest::decode(&said), Some(request));
            assert_eq!(CallBackRequest::decode(&said[..said.len() - 1]), None);
            assert_eq!(CallBackRequest::decode(&said[1..]), None);
        }
    }
}
