//! Relayed connections, for two nodes that cannot dial each other. A third node that is connected to both forwards
//! their frames.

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
use super::{
    Peer,
    peer::{Port, Role},
};
use crate::{
    Ask, Backoff, NodeId,
    link::{Rank, exchange_hello},
    wire::{Features, Hello},
};

/// The prefix that distinguishes these requests from those of the membership.
const REQUEST_PREFIX: &[u8] = b"\xff\xffdchan relay";
/// The maximum number of one peer's parcels that this node forwards at a time, so that they do not delay the
/// membership's requests.
const MAX_RELAYED_PARCELS: usize = 64;
/// The first and the longest pause between attempts to replace a relayed connection by a direct one.
const DIRECT_RETRY_BACKOFF: (Duration, Duration) =
    (Duration::from_secs(2), Duration::from_secs(60));

/// A request to relay frames.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RelayRequest {
    /// Asks the receiving node to deliver a parcel to this one.
    Forward(NodeId, Parcel),
    /// Brings a parcel of this node.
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
    /// Decodes a request. `None` for requests of the membership, and for malformed ones, which it refuses.
    pub(super) fn decode(question: &Bytes) -> Option<Self> {
        let rest = question.strip_prefix(REQUEST_PREFIX)?;
        let (kind, node) = (rest.first()?, rest.get(1..9)?);
        let node = NodeId(u64::from_le_bytes(node.try_into().ok()?));
        let parcel = Parcel::decode(question.slice(REQUEST_PREFIX.len() + 9..))?;
        match kind {
            1 => Some(Self::Forward(node, parcel)),
            2 => Some(Self::Deliver(node, parcel)),
            _ => None,
        }
    }

    fn encode(&self) -> Bytes {
        let (kind, node, parcel) = match self {
            Self::Forward(to, parcel) => (1, to, parcel),
            Self::Deliver(from, parcel) => (2, from, parcel),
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
    /// Sends a request to this peer. Returns whether the parcel in it was read at its destination. Returns false at once if
    /// there is no connection or the peer lacks [`Features::RELAY`].
    async fn request_relay(self: &Arc<Self>, request: RelayRequest) -> bool {
        let has_feature =
            self.outbox().is_some_and(|outbox| outbox.features().has(Features::RELAY));
        let Some(at) = self.addr().filter(|_| has_feature) else {
            return false;
        };
        let (reply, answered) = oneshot::channel();
        let deadline = Instant::now() + self.shared.config.times.lane;
        self.send_request(Ask { to: self.id, at, body: request.encode(), deadline, reply });
        let answered = timeout_at(deadline, answered).await;
        matches!(answered, Ok(Ok(Ok(done))) if done == answer(true))
    }

    /// Whether this peer may relay frames of other nodes. A relay can read the frames and asserts who sent them. With
    /// certificates, only founders are trusted with that, since each can become the leader and change the view anyway.
    fn may_relay(&self) -> bool {
        !self.shared.has_certificates.load(Relaxed) || self.shared.founders().contains(&self.id)
    }

    /// Connects to this peer through another one. Returns whether there is a connection then.
    pub(super) async fn connect_through(self: &Arc<Self>, through: &Arc<Self>) -> bool {
        let listed = self.shared.listed_at(self.id).filter(|_| through.may_relay());
        let (Some(addr), Some(peers)) = (listed, self.others.upgrade()) else {
            return false;
        };
        let id = CircuitId { dialler: self.shared.me.id, number: self.shared.random().u64(..) };
        let (circuit, connection) = connect(id, self.id, &addr, through.clone());
        peers.circuits().add(id, &circuit);
        drop((circuit, peers));
        let attempt = self.state.lock().ranks.next_attempt();
        let mine = Hello { wanted: Some(self.id), ..self.shared.hello(attempt) };
        let greeted = exchange_hello(connection, &mine, |_| None);
        let greeted = timeout(self.shared.config.times.handshake, greeted).await;
        let (hello, connection) = match greeted {
            Ok(Ok(greeted)) if greeted.0.node == self.id => greeted,
            Ok(Err(error)) => {
                debug!(peer = %self.id, through = %through.id, %error, "no connection through this node");
                return self.is_up();
            }
            _ => return self.is_up(),
        };
        let rank = Rank { attempt, dialler: self.shared.me.id };
        let Ok(installed) = self.establish(&hello, rank) else {
            return self.is_up();
        };
        // This node still cannot dial the peer: that its port is closed shows nothing.
        self.state.lock().port = Port::Unreachable;
        self.on_relayed(&installed);
        self.log_relayed(through);
        self.send_waiting();
        self.spawn(self.clone().serve(installed, connection, Role::Dialler));
        let peer = self.clone();
        self.shared.spawn_until_stopped(async move { peer.replace_relayed().await });
        true
    }

    /// Logs by which way the peer is connected.
    pub(super) fn log_relayed(&self, through: &Self) {
        if let Some(held) = self.may_log("relay") {
            let (addr, suppressed) = (through.addr(), held.lines());
            let addr = addr.as_ref().map(tracing::field::display);
            info!(
                peer = %self.id, through = %through.id, addr, suppressed,
                "neither node can dial the other: messages go through a third one"
            );
        }
    }

    /// Tries from time to time to replace a relayed connection by a direct one, for as long as it lasts. Both ends do.
    pub(super) async fn replace_relayed(self: &Arc<Self>) {
        let epoch = self.epoch();
        let mut up = self.watch_up();
        let mut backoff =
            Backoff::new(DIRECT_RETRY_BACKOFF.0, DIRECT_RETRY_BACKOFF.1, self.shared.random());
        while timeout(backoff.next_wait(), up.wait_for(|up| *up != epoch)).await.is_err() {
            if let Some(addr) = self.addr() {
                // The connection that it makes ends this one.
                let _blocked = self.dial_once(&addr).await;
            }
        }
        let mut state = self.state.lock();
        // The network was down, perhaps, and this node can dial the peer now.
        if state.port != Port::Open {
            state.port = Port::Doubtful;
        }
    }

    /// Handles a relay request of this peer. The answer comes when the parcel was read, or not at all.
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
                let Some(place) = self.relaying.clone().try_acquire_owned().ok() else {
                    return;
                };
                let from = self.id;
                self.shared.spawn_until_stopped(async move {
                    let delivered = match peers.get(to) {
                        Some(to) => to.request_relay(RelayRequest::Deliver(from, parcel)).await,
                        None => false,
                    };
                    let _gone = reply.send(answer(delivered));
                    drop(place);
                });
            }
            RelayRequest::Deliver(from, parcel) => {
                if let Some(circuit) = self.circuit_for(from, &parcel) {
                    circuit.deliver(parcel, reply);
                }
            }
        }
    }

    /// The connection that a parcel of the node `from` belongs to, which this peer has passed on. The first parcel begins
    /// one. `None` if that is not possible.
    fn circuit_for(self: &Arc<Self>, from: NodeId, parcel: &Parcel) -> Option<Arc<Circuit>> {
        let id = parcel.circuit;
        let peers = self.others.upgrade()?;
        if let Some(known) = peers.circuits().get(id) {
            return Some(known).filter(|known| known.far == from);
        }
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

/// The limit for the parcels of one peer that are passed on at a time.
pub(super) fn places() -> Arc<tokio::sync::Semaphore> {
    Arc::new(tokio::sync::Semaphore::new(MAX_RELAYED_PARCELS))
}
