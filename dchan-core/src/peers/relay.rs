//! Relayed connections, for two nodes that cannot dial each other (rule `link-relay`). A third node that is connected
//! to both forwards their frames.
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
    sync::{Semaphore, oneshot},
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
const MAX_RELAYED_PARCELS: usize = 64;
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

    /// Sends the request to `peer`. Returns whether the parcel in it was read at its destination. Returns false at once
    /// if there is no connection.
    async fn send(self, peer: &Arc<Peer>) -> bool {
        if peer.outbox().is_none() {
            return false;
        }
        let Some(at) = peer.addr() else {
            return false;
        };

        let (reply, answered) = oneshot::channel();
        let deadline = Instant::now() + peer.shared.config.times.lane;
        peer.send_request(Ask { to: peer.id, at, body: self.encode(), deadline, reply });

        let response = timeout_at(deadline, answered).await;
        matches!(response, Ok(Ok(Ok(body))) if body == answer(true))
    }
}

/// Encodes the answer: whether the parcel was read.
fn answer(done: bool) -> Bytes {
    Bytes::copy_from_slice(&[u8::from(done)])
}

/// A peer that passes on the frames between this node and a third one.
#[derive(Clone, Copy)]
pub(super) struct Relay<'a>(pub(super) &'a Arc<Peer>);

impl Relay<'_> {
    /// Whether the peer may relay frames of other nodes. A relay can read the frames and asserts who sent them. With
    /// certificates, only founders, the nodes with a vote, are trusted with that, since each can become the leader and
    /// change the view anyway.
    fn is_trusted(self) -> bool {
        let Self(relay) = self;
        !relay.shared.has_certificates.load(Relaxed) || relay.shared.founders().contains(&relay.id)
    }

    /// Connects to `peer` through the relay. Returns whether there is a connection afterwards, which may also have come
    /// about in another way.
    pub(super) async fn connect_to(self, peer: &Arc<Peer>) -> bool {
        let Self(through) = self;
        let Some(addr) = peer.shared.listed_at(peer.id) else {
            return false;
        };
        if !self.is_trusted() {
            return false;
        }
        let Some(peers) = peer.others.upgrade() else {
            return false;
        };

        let id = CircuitId { dialler: peer.shared.me.id, number: peer.shared.unique_number() };
        let (circuit, connection) = connect(id, peer.id, &addr, through.clone());
        peers.circuits().add(id, &circuit);
        // From here on, only the connection keeps the circuit alive.
        drop(circuit);
        drop(peers);

        let attempt = peer.next_attempt();
        let mine = Hello { wanted: Some(peer.id), ..peer.shared.hello(attempt) };
        // A relayed connection has no certificate to compare with the peer's address in the view.
        let greeting = exchange_hello(connection, &mine, |_| None);
        let greeted = timeout(peer.shared.config.times.handshake, greeting).await;
        let (hello, connection) = match greeted {
            Ok(Ok((hello, connection))) if hello.node == peer.id => (hello, connection),
            Ok(Err(error)) => {
                debug!(peer = %peer.id, through = %through.id, %error, "no connection through this node");
                return peer.is_up();
            }
            // Another node has answered, or none in time.
            Ok(Ok(_)) | Err(_) => return peer.is_up(),
        };

        let rank = Rank { attempt, dialler: peer.shared.me.id };
        let Ok(established) = peer.establish_on(Path::Relayed, &hello, rank) else {
            return peer.is_up();
        };
        self.log_connected(peer);
        peer.start_dialled(established, connection);

        let relayed = peer.clone();
        peer.shared.spawn_until_stopped(async move { replace_relayed(&relayed).await });
        true
    }

    /// Logs that `peer` is connected through the relay.
    pub(super) fn log_connected(self, peer: &Peer) {
        let Self(through) = self;
        if let Some(held) = peer.may_log("relay") {
            let suppressed = held.lines();
            let addr = through.addr();
            let addr = addr.as_ref().map(tracing::field::display);
            info!(
                peer = %peer.id, through = %through.id, addr, suppressed,
                "neither node can dial the other: messages go through a third one"
            );
        }
    }

    /// Returns the circuit for a parcel of the node `from`, which the relay has passed on. The first parcel of a
    /// circuit creates it, and begins the handshake. `None` if the parcel is not acceptable.
    fn circuit_for(self, from: NodeId, parcel: &Parcel) -> Option<Arc<Circuit>> {
        let Self(through) = self;
        let id = parcel.circuit;
        let peers = through.others.upgrade()?;
        if let Some(known) = peers.circuits().get(id) {
            // No third node may add parcels to a circuit.
            return (known.far == from).then_some(known);
        }

        // Only a node in the view may begin a circuit, in its own name, and through a relay that is trusted.
        let addr = through.shared.listed_at(from)?;
        if id.dialler != from || !self.is_trusted() {
            return None;
        }

        let (circuit, connection) = connect(id, from, &addr, through.clone());
        peers.circuits().add(id, &circuit);
        peers.accept_relayed(connection, from, through.clone());
        Some(circuit)
    }
}

/// Carries out the relay requests of one peer, and limits how many of its parcels this node forwards at a time.
pub(super) struct RelayRequests {
    permits: Arc<Semaphore>,
}

impl Default for RelayRequests {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_RELAYED_PARCELS)) }
    }
}

impl RelayRequests {
    /// Handles a relay request of `peer`. It is confirmed once the parcel was read. Any other outcome, also dropping
    /// `reply`, breaks the circuit at the end that has sent the parcel.
    pub(super) fn handle(
        &self,
        peer: &Arc<Peer>,
        request: RelayRequest,
        reply: oneshot::Sender<Bytes>,
    ) {
        let Some(peers) = peer.others.upgrade() else {
            return;
        };

        match request {
            RelayRequest::Forward(to, parcel) => {
                let Ok(permit) = self.permits.clone().try_acquire_owned() else {
                    return;
                };
                let from = peer.id;
                peer.shared.spawn_until_stopped(async move {
                    let delivered = match peers.get(to) {
                        Some(target) => RelayRequest::Deliver(from, parcel).send(&target).await,
                        None => false,
                    };
                    let _gone = reply.send(answer(delivered));
                    drop(permit);
                });
            }
            RelayRequest::Deliver(from, parcel) => {
                if let Some(circuit) = Relay(peer).circuit_for(from, &parcel) {
                    circuit.deliver(parcel, reply);
                }
            }
        }
    }
}

/// Tries from time to time to replace the current connection, which is relayed, by a direct one. Returns when the
/// relayed connection has ended. Both ends of the connection run this.
pub(super) async fn replace_relayed(peer: &Arc<Peer>) {
    let connection = peer.connection();
    let mut up = peer.watch_up();
    let (first_pause, longest_pause) = DIRECT_RETRY_BACKOFF;
    let mut backoff = Backoff::new(first_pause, longest_pause, peer.shared.random());

    loop {
        let pause = backoff.next_wait();
        let has_ended = timeout(pause, up.wait_for(|up| *up != connection)).await.is_ok();
        if has_ended {
            break;
        }
        if let Some(addr) = peer.addr() {
            // If the dial succeeds, its connection replaces the relayed one.
            let _blocked = peer.dial_once(&addr).await;
        }
    }

    // Perhaps the network was only down, and this node can dial the peer now. The mark makes it try that once.
    peer.mark_port_doubtful();
}
