//! The registry of a node's peers, and what it knows about the end of their processes.
//!
//! A node in the membership view gets a [`Peer`] only when it is first used, because most nodes of a large cluster never
//! talk to each other.
//!
//! A *stranger* is a peer that is not in the membership view. A *copy* is a second process with the id of a connected
//! node. A process, named by its `Boot`, is *presumed gone* if it is silent and its port is closed, and *lost* if this
//! node could also dial it before. A *founder* is a node with a vote in the membership.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{
    Peer, Shared, Source,
    call_back::OtherPeers,
    relay::{Circuits, Relay, replace_relayed},
    tree::Streams,
};
use crate::{Addr, Boot, Connection, Namespace, NodeEntry, NodeId, View};

/// How long a refused copy of a peer counts as running. It dials again within a few seconds.
const COPY_RETENTION: Duration = Duration::from_secs(10);

/// All peers that this node knows, by node id.
#[derive(Debug)]
pub(crate) struct Peers {
    pub(crate) shared: Arc<Shared>,
    me: Weak<Peers>,
    table: Mutex<Table>,
    circuits: Circuits,
    streams: Streams,
    /// The addresses that are still being dialled for the membership, although it has stopped waiting.
    pub(super) late_dials: Mutex<BTreeSet<Addr>>,
    /// For each peer, the last copy that was refused.
    refused_copies: Mutex<BTreeMap<NodeId, RefusedCopy>>,
}

/// The peers, and the other nodes of the view that the node has applied.
#[derive(Debug, Default)]
struct Table {
    peers: BTreeMap<NodeId, Arc<Peer>>,
    listed: BTreeMap<NodeId, Listing>,
    /// The peers that are not in `listed`. Only they are ever removed.
    strangers: BTreeSet<NodeId>,
}

/// What the peer of a node in the view begins with.
#[derive(Debug)]
struct Listing {
    addr: Addr,
    /// When the view first had the node.
    since: Instant,
}

impl Table {
    fn remove_stranger(&mut self, id: NodeId) -> Option<Arc<Peer>> {
        self.strangers.remove(&id);
        self.peers.remove(&id)
    }

    /// The strangers, without those that `view` has: it may be newer than the applied one.
    fn strangers_to<'a>(&'a self, view: &'a View) -> impl Iterator<Item = &'a Arc<Peer>> {
        let ids = self.strangers.iter().filter(|id| !view.nodes.contains_key(*id));
        ids.map(|id| &self.peers[id])
    }
}

/// A process that was refused because another one with its id is connected.
#[derive(Debug)]
struct RefusedCopy {
    addr: Addr,
    refused_at: Instant,
}

impl RefusedCopy {
    fn is_recent(&self) -> bool {
        self.refused_at.elapsed() < COPY_RETENTION
    }
}

impl Peers {
    /// A registry without peers. They are added when a lane, a request or an incoming connection needs them.
    pub(crate) fn new(shared: Arc<Shared>) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            shared,
            me: me.clone(),
            table: Mutex::default(),
            circuits: Circuits::default(),
            streams: Streams::default(),
            late_dials: Mutex::default(),
            refused_copies: Mutex::default(),
        })
    }

    /// Notes that a process at `addr` was refused, because another process of the node `id` is connected.
    pub(super) fn on_copy_refused(&self, id: NodeId, addr: &Addr) {
        let mut refused = self.refused_copies.lock();
        refused.retain(|_, copy| copy.is_recent());
        refused.insert(id, RefusedCopy { addr: addr.clone(), refused_at: Instant::now() });
    }

    /// Returns the ids and addresses of the processes that were [refused](Self::on_copy_refused) recently.
    pub(crate) fn refused_copies(&self) -> Vec<(NodeId, Addr)> {
        let refused = self.refused_copies.lock();
        let recent = refused.iter().filter(|(_, copy)| copy.is_recent());
        recent.map(|(id, copy)| (*id, copy.addr.clone())).collect()
    }

    /// Creates the source of a router's broadcasts. `number` must differ among the routers of this process.
    pub(crate) fn new_source(&self, namespace: Namespace, number: u64) -> Arc<Source> {
        Source::new(self.shared.clone(), self.me.clone(), namespace, number)
    }

    /// Records that the view has a new entry for another node, and tells its peer if it has one.
    pub(crate) fn on_listed(&self, id: NodeId, entry: &NodeEntry) {
        let mut table = self.table.lock();
        let since = table.listed.get(&id).map_or_else(Instant::now, |listing| listing.since);
        table.listed.insert(id, Listing { addr: entry.addr.clone(), since });
        table.strangers.remove(&id);
        let peer = table.peers.get(&id).cloned();
        drop(table);

        if let Some(peer) = peer {
            peer.on_listed(entry);
        }
    }

    /// Records that a node has left the view. Its peer stays until it is [unused](Self::forget_idle).
    pub(crate) fn on_unlisted(&self, id: NodeId) {
        let mut table = self.table.lock();
        table.listed.remove(&id);
        if table.peers.contains_key(&id) {
            table.strangers.insert(id);
        }
    }

    /// Returns the peer with this id, which is created if it is new. `addr`: its current address, if the caller knows
    /// it.
    pub(crate) fn peer(&self, id: NodeId, addr: Option<&Addr>) -> Arc<Peer> {
        let mut table = self.table.lock();
        let peer = match table.peers.get(&id) {
            Some(peer) => peer.clone(),
            None => self.add_peer(&mut table, id),
        };
        drop(table);

        if let Some(addr) = addr {
            peer.set_addr(addr);
        }
        peer
    }

    /// Creates a peer, with what the view has told about its node.
    fn add_peer(&self, table: &mut Table, id: NodeId) -> Arc<Peer> {
        let listing = table.listed.get(&id);
        let known_since = listing.map_or_else(Instant::now, |listing| listing.since);
        let peer = Peer::new(id, known_since, self.shared.clone(), self.me.clone());

        if let Some(listing) = listing {
            peer.set_addr(&listing.addr);
        } else {
            table.strangers.insert(id);
        }
        table.peers.insert(id, peer.clone());
        peer
    }

    /// Returns the peer with this id, for a connection that it has established. A new stranger beyond the limit takes
    /// the place of one that is unused, which loses only the record of how its lanes have ended. Returns `None` if none
    /// is unused.
    pub(crate) fn admit(&self, id: NodeId) -> Option<Arc<Peer>> {
        let view = self.shared.view.borrow().clone();
        let mut table = self.table.lock();
        let is_new_stranger = !table.peers.contains_key(&id) && !view.nodes.contains_key(&id);
        let limit = self.shared.config.limits.strangers;
        if !is_new_stranger || table.strangers_to(&view).count() < limit {
            drop(table);
            return Some(self.peer(id, None));
        }

        // The stranger that has been unused for the longest time is evicted.
        let strangers = table.strangers_to(&view);
        let unused = strangers.filter_map(|peer| Some((peer.unused_since()?, peer.id)));
        let (_, evicted_id) = unused.min()?;
        let evicted = table.remove_stranger(evicted_id);
        drop(table);

        if let Some(evicted) = evicted {
            evicted.retire_incoming();
        }
        self.shared.links.send_modify(|links| {
            links.remove(&evicted_id);
        });
        Some(self.peer(id, None))
    }

    /// Returns the last process of another node that this node was connected to.
    pub(crate) fn process_of(&self, node: NodeId) -> Option<Boot> {
        self.known(node)?.boot()
    }

    /// Whether `process` is the last process of its node that this node was connected to, and is not presumed gone.
    /// Always `true` for this process, and `false` for a process that was never connected.
    pub(crate) fn may_live(&self, node: NodeId, process: Boot) -> bool {
        if process == self.shared.me.boot {
            return true;
        }
        let Some(peer) = self.known(node) else {
            return false;
        };
        !peer.is_presumed_gone() && peer.boot() == Some(process)
    }

    /// Whether `process` is the last process of its node that this node was connected to, and is presumed gone.
    pub(crate) fn is_presumed_gone(&self, node: NodeId, process: Boot) -> bool {
        let Some(peer) = self.known(node) else {
            return false;
        };
        peer.is_presumed_gone() && peer.boot() == Some(process)
    }

    /// Whether `process` is the last process of its node that this node was connected to, and
    /// [its port is closed](Peer::is_port_closed).
    pub(crate) fn is_port_closed(&self, node: NodeId, process: Boot) -> bool {
        self.known(node)
            .is_some_and(|peer| peer.is_port_closed() && peer.boot() == Some(process))
    }

    /// Waits until a process is presumed gone or has been replaced. A process that was never connected may still start.
    pub(crate) async fn wait_until_replaced_or_gone(&self, node: NodeId, process: Boot) {
        self.wait_until(|| {
            if process == self.shared.me.boot {
                return false;
            }
            let Some(peer) = self.known(node) else {
                return false;
            };
            peer.boot().is_some_and(|last| last != process || peer.is_presumed_gone())
        })
        .await;
    }

    /// Like [`wait_until_replaced_or_gone`](Self::wait_until_replaced_or_gone), but usually needs no timer. It does not
    /// notice that the peer is forgotten, so the caller must also wait for the outcome of its message.
    pub(crate) async fn wait_until_recipient_gone(&self, node: NodeId, process: Boot) {
        // Created before the check, so that no notification is missed.
        let process_lost = self.shared.process_lost.notified();
        if self.may_live(node, process) {
            process_lost.await;
        }
        self.wait_until_replaced_or_gone(node, process).await;
    }

    /// Waits until this exact process is presumed gone. Unlike
    /// [`wait_until_replaced_or_gone`](Self::wait_until_replaced_or_gone), it keeps waiting if this node knows only an
    /// earlier process of the node.
    pub(crate) async fn wait_until_found_gone(&self, node: NodeId, process: Boot) {
        self.wait_until(|| {
            let Some(peer) = self.known(node) else {
                return false;
            };
            peer.boot() == Some(process) && peer.is_presumed_gone()
        })
        .await;
    }

    /// Waits until a process no longer [may live](Self::may_live). Despite the name, this also returns for a process
    /// that was replaced, and at once for one that was never connected.
    pub(crate) async fn wait_until_presumed_gone(&self, node: NodeId, process: Boot) {
        self.wait_until(|| !self.may_live(node, process)).await;
    }

    /// Returns how long a node has been silent. Returns zero if it is not silent, or was never connected or dialled.
    pub(crate) fn silence_of(&self, node: NodeId) -> Duration {
        self.known(node).and_then(|peer| peer.silence()).unwrap_or_default()
    }

    /// Whether this node knows that a process of another node has [ended](Peer::has_lost).
    pub(crate) fn has_lost(&self, node: NodeId, process: Boot) -> bool {
        self.known(node).is_some_and(|peer| peer.has_lost(process))
    }

    /// Whether this node knows that a process in the view has [ended](Peer::has_lost_listed).
    pub(crate) fn has_lost_listed(&self, node: NodeId, listed: &NodeEntry) -> bool {
        self.known(node).is_some_and(|peer| peer.has_lost_listed(listed))
    }

    /// Waits until this node [knows](Self::has_lost) that a process has ended.
    pub(crate) async fn wait_until_lost(&self, node: NodeId, process: Boot) {
        self.wait_until(|| self.has_lost(node, process)).await;
    }

    /// Waits until this node [knows](Self::has_lost_listed) that a process in the view has ended.
    pub(crate) async fn wait_until_lost_listed(&self, node: NodeId, listed: &NodeEntry) {
        self.wait_until(|| self.has_lost_listed(node, listed)).await;
    }

    /// Waits until `condition` returns `true`. It is called when a process was lost, and also from time to time,
    /// because nothing is notified when a peer is forgotten.
    async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            // Created before the check, so that no notification is missed.
            let process_lost = self.shared.process_lost.notified();
            if condition() {
                return;
            }
            let _late = timeout(self.shared.config.times.suspect, process_lost).await;
        }
    }

    /// Returns the connected peer with this address.
    pub(crate) fn connected_at(&self, addr: &Addr) -> Option<Arc<Peer>> {
        self.all().into_iter().find(|peer| peer.is_up_at(addr))
    }

    /// The peer with that id, if this node knows it.
    pub(crate) fn known(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.table.lock().peers.get(&id).cloned()
    }

    /// The memory of the broadcast streams that this node follows, in bytes.
    pub(crate) fn followed_bytes(&self) -> u64 {
        self.streams.memory()
    }

    /// All known peers, connected or not.
    pub(crate) fn all(&self) -> Vec<Arc<Peer>> {
        self.table.lock().peers.values().cloned().collect()
    }

    /// The other nodes in the view, with their addresses.
    pub(crate) fn listed(&self) -> Vec<(NodeId, Addr)> {
        let table = self.table.lock();
        table.listed.iter().map(|(id, listing)| (*id, listing.addr.clone())).collect()
    }

    /// Removes the strangers that are not [in use](Peer::is_in_use). One that another task still refers to is kept.
    /// Returns whether any was kept only for that reason, in which case the caller should try again soon.
    pub(crate) fn forget_idle(&self) -> bool {
        let view = self.shared.view.borrow().clone();
        let mut forgotten = Vec::new();
        let mut must_retry = false;

        let mut table = self.table.lock();
        for peer in table.strangers_to(&view).filter(|peer| !peer.is_in_use()) {
            // No task can get another reference while the table is locked.
            if Arc::strong_count(peer) > 1 {
                must_retry = true;
            } else {
                forgotten.push(peer.id);
            }
        }
        for id in &forgotten {
            table.remove_stranger(*id);
        }
        drop(table);

        if !forgotten.is_empty() {
            self.shared.links.send_modify(|links| {
                for id in forgotten {
                    links.remove(&id);
                }
            });
        }
        must_retry
    }
}

impl OtherPeers for Peers {
    fn get(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.known(id)
    }

    fn get_or_insert(&self, id: NodeId) -> Arc<Peer> {
        self.peer(id, None)
    }

    fn known_since(&self, id: NodeId) -> Option<Instant> {
        let table = self.table.lock();
        match table.peers.get(&id) {
            Some(peer) => Some(peer.known_since),
            None => table.listed.get(&id).map(|listing| listing.since),
        }
    }

    fn circuits(&self) -> &Circuits {
        &self.circuits
    }

    fn streams(&self) -> &Streams {
        &self.streams
    }

    fn accept_relayed(&self, connection: Connection, from: NodeId, through: Arc<Peer>) {
        let Some(peers) = self.me.upgrade() else {
            return;
        };
        self.shared.spawn_until_stopped(async move {
            peers.handshake_relayed(connection, from).await;

            // A direct connection may have come first, and must not be replaced.
            if let Some(peer) = peers.known(from)
                && peer.is_up()
                && peer.direct_outbox().is_none()
            {
                Relay(&through).log_connected(&peer);
                replace_relayed(&peer).await;
            }
        });
    }

    fn possible_relays(&self, to: NodeId, most: usize) -> Vec<Arc<Peer>> {
        let leader = self.shared.view.borrow().leader;
        let founders = self.shared.founders();
        let mut relays = self.all();
        relays.retain(|peer| peer.id != to && peer.is_up());

        // The leader sorts first, then the other founders, then the rest. No founder is cut off.
        relays.sort_by_key(|peer| (!founders.contains(&peer.id), Some(peer.id) != leader, peer.id));
        let founder_count = relays.iter().filter(|peer| founders.contains(&peer.id)).count();
        relays.truncate(most.max(founder_count));

        // Silent peers move to the end, as a request to them would only time out.
        relays.sort_by_cached_key(|peer| !peer.is_heard());
        relays
    }
}
