//! Relayed connections, for two nodes that cannot dial each other. A third node that is connected to both forwards
//! their frames.
//!
//! Frames travel in batches, called *parcels*. Each parcel is a request to the relay, which passes it on in a request
//! of its own, and answers when the other end has read it. A *circuit* is the relayed connection that these parcels
//! make up. To the peer, it is a connection like any other.

mod circuit;
mod parcel;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout, timeout_at},
};
use tracing::{debug, info};

use self::{
    circuit::{Circuit, connect},
    parcel::{CircuitId, Parcel},
};
use super::{Peer, peer::Path};
use crate::{
    Ask, NodeId,
    backoff::Backoff,
    link::{Rank, exchange_hello},
    wire::Hello,
};

/// The prefix that distinguishes these requests from those of the membership.
const REQUEST_PREFIX: &[u8] = b"\xff\xffdchan relay";
/// The byte after the prefix, which gives the kind of request.
const FORWARD: u8 = 1;
const DELIVER: u8 = 2;
/// The length of the kind and the node id, which stand between the prefix and the parcel.
const REQUEST_HEADER: usize = 9;

/// The maximum number of one peer's parcels that this node forwards at a time, so that they do not delay the
/// membership's requests.
pub(super) const MAX_RELAYED_PARCELS: usize = 64;
/// The first and the longest pause between attempts to replace a relayed connection by a direct one.
const DIRECT_RETRY_BACKOFF: (Duration, Duration) =
    (Duration::from_secs(2), Duration::from_secs(60));

/// A request to relay frames.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RelayRequest {
    /// Asks the relay to deliver a parcel to the named node.
    Forward(NodeId, Parcel),
    /// Comes from the relay, with a parcel that the named node has sent.
    Deliver(NodeId, Parcel),
}

/// The relayed connections of a node that are in use.
#[derive(Default)]
pub(super) struct Circuits(Mutex<BTreeMap<CircuitId, Weak<Circuit>>>);

impl Circuits {
    /// The end of a connection at this node.
    fn get(&self, id: CircuitId) -> Option<Arc<Circuit>> {
        self.0.lock().get(&id)?.upgrade()
    }

    /// Adds a connection, and forgets those that have ended.
    fn add(&self, id: CircuitId, circuit: &Arc<Circuit>) {
        let mut all = self.0.lock();
        all.retain(|_, circuit| circuit.strong_count() > 0);
        all.insert(id, Arc::downgrade(circuit));
    }
}

impl std::fmt::Debug for Circuits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Circuits").field(&self.0.lock().len()).finish()
    }
}

impl RelayRequest {
    /// Decodes a request. `None` for requests of the membership, and for malformed ones, which the membership refuses.
    pub(super) fn decode(question: &Bytes) -> Option<Self> {
        let rest = question.strip_prefix(REQUEST_PREFIX)?;
        let &[kind, node @ ..] = rest.first_chunk::<REQUEST_HEADER>()?;
        let node = NodeId(u64::from_le_bytes(node));
        let parcel = Parcel::decode(question.slice(REQUEST_PREFIX.len() + REQUEST_HEADER..))?;

        match kind {
            FORWARD => Some(Self::Forward(node, parcel)),
            DELIVER => Some(Self::Deliver(node, parcel)),
            _ => None,
        }
    }

    fn encode(&self) -> Bytes {
        let (kind, node, parcel) = match self {
            Self::Forward(to, parcel) => (FORWARD, to, parcel),
            Self::Deliver(from, parcel) => (DELIVER, from, parcel),
        };

        let mut bytes = BytesMut::from(REQUEST_PREFIX);
        bytes.put_u8(kind);
        bytes.put_u64_le(node.0);
        parcel.encode(&mut bytes);
        bytes.freeze()
    }
}

/// Encodes the answer: whether the parcel was read.
fn answer(done: bool) -> Bytes {
    Bytes::copy_from_slice(&[u8::from(done)])
}

impl Peer {
    /// Sends a request to this peer. Returns whether the parcel in it was read at its destination. Returns false at
    /// once if there is no connection.
    async fn request_relay(self: &Arc<Self>, request: RelayRequest) -> bool {
        if self.outbox().is_none() {
            return false;
        }
        let Some(at) = self.addr() else {
            return false;
        };

        let (reply, answered) = oneshot::channel();
        let deadline = Instant::now() + self.shared.config.times.lane;
        self.send_request(Ask { to: self.id, at, body: request.encode(), deadline, reply });

        let response = timeout_at(deadline, answered).await;
        matches!(response, Ok(Ok(Ok(body))) if body == answer(true))
    }

    /// Whether this peer may relay frames of other nodes. A relay can read the frames and asserts who sent them. With
    /// certificates, only founders, the nodes with a vote, are trusted with that, since each can become the leader and
    /// change the view anyway.
    fn may_relay(&self) -> bool {
        !self.shared.has_certificates.load(Relaxed) || self.shared.founders().contains(&self.id)
    }

    /// Connects to this peer through another one. Returns whether there is a connection afterwards, which may also have
    /// come about in another way.
    pub(super) async fn connect_through(self: &Arc<Self>, through: &Arc<Self>) -> bool {
        let Some(addr) = self.shared.listed_at(self.id) else {
            return false;
        };
        if !through.may_relay() {
            return false;
        }
        let Some(peers) = self.others.upgrade() else {
            return false;
        };

        let id = CircuitId { dialler: self.shared.me.id, number: self.shared.unique_number() };
        let (circuit, connection) = connect(id, self.id, &addr, through.clone());
        peers.circuits().add(id, &circuit);
        // From here on, only the connection keeps the circuit alive.
        drop(circuit);
        drop(peers);

        let attempt = self.state.lock().link.ranks.next_attempt();
        let mine = Hello { wanted: Some(self.id), ..self.shared.hello(attempt) };
        // A relayed connection has no certificate to compare with the peer's address in the view.
        let greeting = exchange_hello(connection, &mine, |_| None);
        let greeted = timeout(self.shared.config.times.handshake, greeting).await;
        let (hello, connection) = match greeted {
            Ok(Ok((hello, connection))) if hello.node == self.id => (hello, connection),
            Ok(Err(error)) => {
                debug!(peer = %self.id, through = %through.id, %error, "no connection through this node");
                return self.is_up();
            }
            // Another node has answered, or none in time.
            Ok(Ok(_)) | Err(_) => return self.is_up(),
        };

        let rank = Rank { attempt, dialler: self.shared.me.id };
        let Ok(established) = self.establish_on(Path::Relayed, &hello, rank) else {
            return self.is_up();
        };
        self.log_relayed(through);
        self.start_dialled(established, connection);

        let peer = self.clone();
        self.shared.spawn_until_stopped(async move { peer.replace_relayed().await });
        true
    }

    /// Logs that the peer is connected through a relay.
    pub(super) fn log_relayed(&self, through: &Self) {
        if let Some(held) = self.may_log("relay") {
            let suppressed = held.lines();
            let addr = through.addr();
            let addr = addr.as_ref().map(tracing::field::display);
            info!(
                peer = %self.id, through = %through.id, addr, suppressed,
                "neither node can dial the other: messages go through a third one"
            );
        }
    }

    /// Tries from time to time to replace the current connection, which is relayed, by a direct one. Returns when the
    /// relayed connection has ended. Both ends of the connection run this.
    pub(super) async fn replace_relayed(self: &Arc<Self>) {
        let connection = self.connection();
        let mut up = self.watch_up();
        let (first_pause, longest_pause) = DIRECT_RETRY_BACKOFF;
        let mut backoff = Backoff::new(first_pause, longest_pause, self.shared.random());

        loop {
            let pause = backoff.next_wait();
            let has_ended = timeout(pause, up.wait_for(|up| *up != connection)).await.is_ok();
            if has_ended {
                break;
            }
            if let Some(addr) = self.addr() {
                // If the dial succeeds, its connection replaces the relayed one.
                let _blocked = self.dial_once(&addr).await;
            }
        }

        // Perhaps the network was only down, and this node can dial the peer now. The mark makes it try that once.
        self.state.lock().detector.mark_port_doubtful();
    }

    /// Handles a relay request of this peer. It is confirmed once the parcel was read. Any other outcome, also dropping
    /// `reply`, breaks the circuit at the end that has sent the parcel.
    pub(super) fn on_relay_request(
        self: &Arc<Self>,
        request: RelayRequest,
        reply: oneshot::Sender<Bytes>,
    ) {
        let Some(peers) = self.others.upgrade() else {
            return;
        };

        match request {
            RelayRequest::Forward(to, parcel) => {
                let Ok(permit) = self.relaying.clone().try_acquire_owned() else {
                    return;
                };
                let from = self.id;
                self.shared.spawn_until_stopped(async move {
                    let delivered = match peers.get(to) {
                        Some(target) => {
                            target.request_relay(RelayRequest::Deliver(from, parcel)).await
                        }
                        None => false,
                    };
                    let _gone = reply.send(answer(delivered));
                    drop(permit);
                });
            }
            RelayRequest::Deliver(from, parcel) => {
                if let Some(circuit) = self.circuit_for(from, &parcel) {
                    circuit.deliver(parcel, reply);
                }
            }
        }
    }

    /// Returns the circuit for a parcel of the node `from`, which this peer has relayed. The first parcel of a circuit
    /// creates it, and begins the handshake. `None` if the parcel is not acceptable.
    fn circuit_for(self: &Arc<Self>, from: NodeId, parcel: &Parcel) -> Option<Arc<Circuit>> {
        let id = parcel.circuit;
        let peers = self.others.upgrade()?;
        if let Some(known) = peers.circuits().get(id) {
            // No third node may add parcels to a circuit.
            return (known.far == from).then_some(known);
        }

        // Only a node in the view may begin a circuit, in its own name, and through a relay that is trusted.
        let addr = self.shared.listed_at(from)?;
        if id.dialler != from || !self.may_relay() {
            return None;
        }

        let (circuit, connection) = connect(id, from, &addr, self.clone());
        peers.circuits().add(id, &circuit);
        peers.accept_relayed(connection, from, self.clone());
        Some(circuit)
    }
}
