//! Follows one stream of another node: subscribes to the parent, confirms what arrives, and resolves references.
//!
//! - The *stream* is the bytes of one channel's broadcasts from the *origin*. It arrives in *parts* from the *parent*,
//!   which is the origin or another follower. The *log* keeps them, and its *head* is the offset of the next part.
//! - To *confirm* is to tell the origin the head, with a hash of all bytes before it.
//! - The origin's lanes then send *references*, which name a confirmed range in place of a frame's bytes.
//! - `Trim` lets the follower drop old parts, and `Leave` ends it. Both can overtake references, so each says how many
//!   references must arrive first.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::join;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{Feeder, FollowerKey, PeerStreams};
use crate::{
    NodeId,
    id::ConnectionNumber,
    link::Outbox,
    peers::{Peer, Shared, call_back::OtherPeers},
    tree::{ReceivedReferences, Rules, StreamLog},
    wire::{Control, Order, Part, Reference, Status, StreamId, Ticket, TreeNote},
};

/// This node's part in one stream, from the origin's `Join` until the last reference after its `Leave`.
#[derive(Debug)]
pub(super) struct Follower {
    stream: StreamId,
    ticket: Ticket,
    /// The connection to the origin, with which the follower ends.
    connection: ConnectionNumber,
    origin: Weak<Outbox>,
    shared: Arc<Shared>,
    feeder: Arc<Feeder>,
    /// The node from which the parts come. `None` until the origin has named one.
    parent: watch::Sender<Option<NodeId>>,
    /// Wakes the task that confirms.
    arrived: Notify,
    /// Cancelled when the follower takes no more parts.
    stopped: CancellationToken,
    state: Mutex<State>,
    /// The memory of all streams that the node follows.
    total_memory: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct State {
    references: ReceivedReferences,
    /// The offset up to which this node has confirmed the stream to the origin.
    confirmed: u64,
    /// Once this many bytes are unconfirmed, the follower confirms them at once.
    confirm_bytes: u64,
    /// The least time between other confirmations.
    confirm_interval: Duration,
    /// This follower's share of the total memory.
    memory: u64,
}

impl Follower {
    /// Starts to follow a stream of `origin`, which continues `log`.
    pub(super) fn start(
        origin: &PeerStreams,
        outbox: &Arc<Outbox>,
        ticket: Ticket,
        log: StreamLog,
        total_memory: &Arc<AtomicU64>,
    ) -> Arc<Self> {
        let shared = origin.shared.clone();
        let follower = Arc::new(Self {
            stream: StreamId { origin: origin.id, number: ticket.stream },
            ticket,
            connection: outbox.connection,
            origin: Arc::downgrade(outbox),
            state: Mutex::new(State { confirmed: log.head(), ..State::default() }),
            feeder: Feeder::new(log, Some(shared.counters.streams.clone())),
            parent: watch::Sender::new(None),
            arrived: Notify::new(),
            stopped: shared.stopping.child_token(),
            total_memory: total_memory.clone(),
            shared,
        });

        let running = follower.clone();
        let others = origin.others.clone();
        origin.shared.spawn(async move {
            let work = join(running.keep_confirming(), running.follow_parents(&others));
            running.stopped.run_until_cancelled(work).await;
        });
        follower
    }

    pub(super) fn key(&self) -> FollowerKey {
        FollowerKey { origin: self.stream.origin, connection: self.connection, ticket: self.ticket }
    }

    pub(super) fn feeder(&self) -> Arc<Feeder> {
        self.feeder.clone()
    }

    /// Unsubscribes from the parent. The parts that have arrived stay.
    pub(super) fn stop(&self) {
        self.stopped.cancel();
    }

    /// Whether the follower has left, and all references have arrived.
    pub(super) fn is_over(&self) -> bool {
        self.state.lock().references.is_over()
    }

    /// Applies an order of the origin.
    pub(super) fn on_order(&self, order: &Order) {
        let mut state = self.state.lock();
        match *order {
            // The first `Join` has created this follower.
            Order::Join { .. } => {}
            Order::Parent(parent) => {
                self.parent.send_replace(Some(parent));
            }
            Order::Pace { bytes, micros } => {
                state.confirm_bytes = bytes.into();
                state.confirm_interval = Duration::from_micros(micros.into());
            }
            Order::Trim { below, references } => {
                state.references.on_trim(below, references);
                self.trim_if_due(&mut state);
            }
            Order::Leave { references } => {
                state.references.on_leave(references);
                self.stop();
            }
        }
    }

    /// Stores a part that the node `from` has sent, and passes it on to the children.
    pub(super) fn on_part(&self, from: NodeId, part: Part) {
        // A former parent may still send parts.
        if *self.parent.borrow() != Some(from) || self.stopped.is_cancelled() {
            return;
        }

        let mut state = self.state.lock();
        if self.total_memory.load(Relaxed) >= self.shared.config.limits.retained {
            // The streams are out of memory. The origin's lanes then send the bytes (rule `tree-fallback`).
            self.stop();
            return self.tell(Status::Full);
        }

        let (head, memory) = self.feeder.with_log(|log| {
            log.push(part);
            (log.head(), log.memory())
        });
        self.set_memory(&mut state, memory);

        if head - state.confirmed >= state.confirm_bytes {
            self.confirm(&mut state);
        } else {
            self.arrived.notify_one();
        }
    }

    /// Returns the bytes that a reference stands for, and counts it as arrived. `None` if they are not here.
    /// `is_chunk`: other lanes will refer to the same range.
    pub(super) fn resolve(&self, reference: &Reference, is_chunk: bool) -> Option<Bytes> {
        let len = reference.len as usize;
        let body = self.feeder.with_log(|log| {
            if is_chunk {
                log.read_shared(reference.offset, len)
            } else {
                log.read(reference.offset, len)
            }
        });

        // A `Trim` that has overtaken this reference may be waiting for it.
        let mut state = self.state.lock();
        state.references.count(reference.is_odd_round);
        self.trim_if_due(&mut state);
        body
    }

    /// Applies the origin's last `Trim` once all references that it names have arrived.
    fn trim_if_due(&self, state: &mut State) {
        let Some(below) = state.references.take_due_trim() else {
            return;
        };
        let memory = self.feeder.with_log(|log| {
            log.trim(below);
            log.memory()
        });
        self.set_memory(state, memory);
        self.tell(Status::Trimmed);
    }

    /// Records how much memory this follower's log uses, here and in the total of the node.
    fn set_memory(&self, state: &mut State, memory: u64) {
        let before = std::mem::replace(&mut state.memory, memory);
        // If the log has shrunk, the difference wraps around, and adding it subtracts.
        self.total_memory.fetch_add(memory.wrapping_sub(before), Relaxed);
    }

    /// Confirms new parts at the pace that the origin has set. Never returns.
    async fn keep_confirming(&self) {
        loop {
            self.arrived.notified().await;
            let pause = self.confirm(&mut self.state.lock());
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
    }

    /// Confirms the parts that have arrived, if there are new ones. Returns the time until the next confirmation.
    fn confirm(&self, state: &mut State) -> Duration {
        let (offset, digest) = self.feeder.with_log(|log| (log.head(), log.digest()));
        if offset == state.confirmed {
            return Duration::ZERO;
        }

        state.confirmed = offset;
        self.tell(Status::Have { offset, digest });
        state.confirm_interval
    }

    /// Sends a status to the origin, unless the connection has ended.
    fn tell(&self, status: Status) {
        if let Some(origin) = self.origin.upgrade() {
            origin.control(Control::Tree(TreeNote::Status(self.ticket, status)));
        }
    }

    /// Subscribes to each parent that the origin names, and reports one that cannot be reached. Never returns.
    async fn follow_parents(&self, others: &Weak<dyn OtherPeers>) {
        let mut parents = self.parent.subscribe();
        loop {
            let parent = *parents.borrow_and_update();
            let following = async {
                if let Some(parent) = parent {
                    // This returns only if the parent cannot be reached directly.
                    self.follow(parent, others).await;
                    self.tell(Status::Unreachable(parent));
                }
                // Only another parent ends this wait.
                std::future::pending().await
            };
            tokio::select! {
                biased;
                _ = parents.changed() => {}
                () = following => {}
            }
        }
    }

    /// Subscribes to a parent on each connection to it. Returns when a dial fails, or the connection is relayed.
    async fn follow(&self, parent: NodeId, others: &Weak<dyn OtherPeers>) {
        let tick = Rules::of(&self.shared.config).tick();
        let Some(peer) = self.find_peer(parent, others, tick).await else {
            return;
        };
        let _wanted = peer.want_connection();
        let mut up = peer.watch_up();

        loop {
            // Nothing is notified of a failed dial, so their count is checked at each tick.
            let failures = peer.failed_dials();
            while !peer.is_up() && peer.failed_dials() == failures {
                peer.dial_if_wanted();
                let _late = timeout(tick, up.wait_for(|up| *up != ConnectionNumber::NONE)).await;
            }
            let Some(outbox) = peer.direct_outbox() else {
                return;
            };

            let subscription = self.subscribe(&outbox);
            drop(outbox);
            let _ended = up.wait_for(|up| *up != subscription.connection).await;
        }
    }

    /// Returns the peer for `parent` once that is connected or can be dialled. The membership view may not have it yet,
    /// and is checked at each `tick`. `None` if `parent` is this node, or if the node has stopped.
    async fn find_peer(
        &self,
        parent: NodeId,
        others: &Weak<dyn OtherPeers>,
        tick: Duration,
    ) -> Option<Arc<Peer>> {
        if parent == self.shared.me.id {
            return None;
        }

        loop {
            let peers = others.upgrade()?;
            let listed = self.shared.listed_at(parent);
            if let Some(peer) = peers.get(parent).filter(|peer| peer.is_up()) {
                return Some(peer);
            }
            if let Some(addr) = listed {
                let peer = peers.get_or_insert(parent);
                peer.set_addr(&addr);
                return Some(peer);
            }

            drop(peers);
            sleep(tick).await;
        }
    }

    /// Asks a parent for the parts that follow those which this node has (rule `tree-parents`).
    fn subscribe(&self, parent: &Arc<Outbox>) -> Subscription {
        let from = self.feeder.with_log(|log| log.head());
        parent.control(Control::Tree(TreeNote::Subscribe(self.stream, from)));
        Subscription {
            stream: self.stream,
            connection: parent.connection,
            parent: Arc::downgrade(parent),
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.total_memory.fetch_sub(self.state.get_mut().memory, Relaxed);
    }
}

/// Unsubscribes from a parent when it is dropped.
struct Subscription {
    stream: StreamId,
    connection: ConnectionNumber,
    parent: Weak<Outbox>,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Some(parent) = self.parent.upgrade() {
            parent.control(Control::Tree(TreeNote::Unsubscribe(self.stream)));
        }
    }
}
