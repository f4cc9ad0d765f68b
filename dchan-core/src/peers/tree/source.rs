//! The origin's side of one stream: turns broadcasts into parts, checks confirmations, and tells each lane whether to
//! send bytes or a reference.
//!
//! The *origin* is this node, and the *stream* is the bytes of one router's broadcasts, cut into *parts*. A *follower*
//! is a node that gets the stream once, from the origin or from another follower, and *confirms* how far it has it. The
//! lanes to it then send *references* to ranges of the stream. To other nodes they send the bytes: *direct* copies.
//! `Demand` decides whether a stream pays, and `Plan` who feeds whom.
//!
//! A *piece* is a buffer that all lanes share, with several small broadcasts, one medium one, or a chunk of a large
//! one. A *slice* is the range of a piece that a lane has queued.
//!
//! A broadcast first waits among the [pending](Pending) pieces, and is *released* into the stream when the window
//! allows. The *head* is the end of the stream, and the *floor* is the offset up to which all followers have confirmed
//! it. The head stays at most one window above the floor (rule `tree-window`).

mod pending;
mod supervisor;
mod survey;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{debug, warn};

use self::pending::Pending;
use super::Feeder;
use crate::{
    LaneId, Namespace, NodeId,
    id::ConnectionNumber,
    lane::{Carriage, Carrier, EncodedOnce, SharedMessage, Slice},
    link::Outbox,
    peers::{OutLane, Shared, call_back::OtherPeers},
    tree::{Demand, Exit, Plan, Rules, SentReferences, StreamLog},
    wire::{Control, Digest, Order, Part, Reference, Status, StreamId, Ticket, TreeNote},
};

/// Without a stream, the demand for one is checked whenever the lanes together have accepted this many more bytes.
const CHECK_INTERVAL_BYTES: u64 = 64 * 1024;

/// The broadcasts of one router. They form a stream only while that pays, and a supervisor task runs for that time.
#[derive(Debug)]
pub(crate) struct Source {
    stream: StreamId,
    namespace: Namespace,
    rules: Rules,
    shared: Arc<Shared>,
    peers: Weak<dyn OtherPeers>,
    feeder: Arc<Feeder>,
    state: Mutex<State>,
    /// Wakes the supervisor: there are new pieces or followers, or the followers can drop parts.
    changed: Notify,
}

#[derive(Debug)]
struct State {
    /// The router's lanes to other nodes.
    lanes: Arc<[Weak<OutLane>]>,
    pending: Pending,
    /// The bytes that the lanes have accepted since the demand was checked.
    unchecked_bytes: u64,
    /// The size of the largest broadcast since the stream began.
    largest: u64,
    demand: Demand,
    plan: Plan,
    followers: BTreeMap<NodeId, Follower>,
    /// The serial of the last ticket that was issued. A node gets a new ticket each time that it joins.
    last_serial: u64,
    /// There is a stream, and its supervisor runs.
    is_supervised: bool,
    /// A follower has answered or left, and the plan has not assigned the parents anew since.
    is_unarranged: bool,
    /// The floor at the supervisor's last check.
    checked_floor: u64,
    /// Lanes to wake once the lock is released, as the lock of a lane comes before that of the source.
    to_wake: Vec<Weak<OutLane>>,
}

/// What the origin keeps for a follower besides the plan.
#[derive(Debug)]
struct Follower {
    ticket: Ticket,
    connection: ConnectionNumber,
    outbox: Weak<Outbox>,
    references: SentReferences,
    /// The lanes that wait for the next confirmation.
    waiting: BTreeMap<LaneId, Weak<OutLane>>,
}

impl Follower {
    /// Sends an order to the follower, unless its connection has ended.
    fn order(&self, order: Order) {
        if let Some(outbox) = self.outbox.upgrade() {
            outbox.control(Control::Tree(TreeNote::Order(self.ticket, order)));
        }
    }
}

impl Source {
    /// Creates a source without a stream. `number` must differ among the routers of this process.
    pub(in crate::peers) fn new(
        shared: Arc<Shared>,
        peers: Weak<dyn OtherPeers>,
        namespace: Namespace,
        number: u64,
    ) -> Arc<Self> {
        let origin = shared.me.id;
        let rules = Rules::of(&shared.config);
        let state = State {
            lanes: Arc::default(),
            pending: Pending::default(),
            unchecked_bytes: 0,
            largest: 0,
            demand: Demand::new(rules),
            plan: Plan::new(origin, rules),
            followers: BTreeMap::new(),
            last_serial: 0,
            is_supervised: false,
            is_unarranged: false,
            checked_floor: 0,
            to_wake: Vec::new(),
        };

        Arc::new(Self {
            // With the boot id, the streams of a restarted node differ from those of its previous process.
            stream: StreamId { origin, number: number ^ shared.me.boot.0 },
            namespace,
            rules,
            shared,
            peers,
            feeder: Feeder::new(StreamLog::new(0, Digest::default()), None),
            state: Mutex::new(state),
            changed: Notify::new(),
        })
    }

    /// Sets the router's lanes to other nodes.
    pub(crate) fn set_lanes(&self, lanes: Arc<[Weak<OutLane>]>) {
        self.state.lock().lanes = lanes;
    }

    /// Adds a broadcast that so many `lanes` are about to accept, and starts the stream if that pays. No lane may be
    /// locked.
    pub(crate) fn append(self: &Arc<Self>, encoded: EncodedOnce, lanes: usize) -> SharedMessage {
        let mut state = self.state.lock();
        let message = state.pending.push(encoded);
        state.largest = state.largest.max(message.size());
        state.unchecked_bytes += message.size() * lanes as u64;

        if state.is_supervised {
            self.changed.notify_one();
        } else if state.unchecked_bytes >= CHECK_INTERVAL_BYTES || self.rules.is_eager {
            state.unchecked_bytes = 0;
            drop(state);
            // No further bytes are coming: this broadcast is among the pending pieces already.
            self.start_if_needed(0);
        }
        message
    }

    /// Returns whether a broadcast of `size` bytes to so many `lanes` belongs into the stream, which is started if that
    /// pays. No lane may be locked.
    pub(crate) fn needs_stream(self: &Arc<Self>, size: u64, lanes: usize) -> bool {
        let mut state = self.state.lock();
        if state.is_supervised || self.rules.is_eager {
            return true;
        }

        state.unchecked_bytes += size * lanes as u64;
        if state.unchecked_bytes < CHECK_INTERVAL_BYTES {
            return false;
        }
        state.unchecked_bytes = 0;
        drop(state);

        self.start_if_needed(size);
        self.state.lock().is_supervised
    }

    /// The relays that have recently been too slow for their children.
    pub(crate) fn slow_relays(&self) -> Vec<NodeId> {
        self.state.lock().plan.slow_relays(self.now()).collect()
    }

    /// Whether the broadcasts pass through a tree now.
    pub(crate) fn has_tree(&self) -> bool {
        self.state.lock().plan.has_relays()
    }

    pub(super) fn feeder(&self) -> Arc<Feeder> {
        self.feeder.clone()
    }

    /// Handles a status from a follower. It is ignored if its ticket is from an earlier time as a follower.
    pub(super) fn on_status(&self, node: NodeId, ticket: Ticket, status: Status) {
        self.update(|state| {
            let Some(follower) = state.followers.get_mut(&node) else {
                return;
            };
            if follower.ticket != ticket {
                return;
            }

            match status {
                Status::Joined { may_relay } => {
                    // The pace tells the follower how often to confirm.
                    follower.order(state.plan.pace());
                    state.plan.on_joined(node, may_relay);
                    state.is_unarranged = true;
                    self.changed.notify_one();
                }
                Status::Have { offset, digest } => self.on_confirmed(state, node, offset, digest),
                Status::Trimmed => follower.references.on_trimmed(),
                Status::Unreachable(parent) => state.plan.on_unreachable(node, parent, self.now()),
                Status::Full => self.dismiss(state, node, Exit::Full),
            }
        });
    }

    /// Accepts a confirmation if its hash shows that the follower has the same bytes as this node, whoever has relayed
    /// them (rule `tree-hashes`). Otherwise dismisses the follower.
    fn on_confirmed(&self, state: &mut State, node: NodeId, offset: u64, digest: Digest) {
        let is_progress = state.plan.confirmed(node).is_some_and(|confirmed| offset > confirmed);
        if !is_progress {
            return;
        }

        let expected = self.feeder.with_log(|log| log.digest_at(offset));
        if expected != Some(digest) {
            if let Some(held) = self.shared.log.pass("altered broadcast") {
                let relay = state.plan.parent(node).unwrap_or(self.stream.origin);
                let namespace = &self.namespace;
                let suppressed = held.lines();
                warn!(%namespace, peer = %node, %relay, suppressed, "a relayed broadcast was altered: the peer gets direct copies");
            }
            return self.dismiss(state, node, Exit::Altered);
        }

        // The lanes to the follower can refer to the confirmed bytes, and the floor may have risen.
        state.plan.on_confirmed(node, offset);
        if let Some(follower) = state.followers.get_mut(&node) {
            let waiting = std::mem::take(&mut follower.waiting);
            state.to_wake.extend(waiting.into_values());
        }
        self.trim_and_release(state);
        if state.is_trim_due() {
            self.changed.notify_one();
        }
    }

    /// Drops the parts that all followers have confirmed, and moves pending pieces into the stream as far as the window
    /// allows.
    fn trim_and_release(&self, state: &mut State) {
        let floor = state.plan.floor();
        let window = state.plan.window();
        self.feeder.with_log(|log| {
            let Some(floor) = floor else {
                // Without followers, nobody needs the stream, so all parts are dropped.
                return log.trim(u64::MAX);
            };

            log.trim(floor);
            while log.head() < floor + window
                && let Some(piece) = state.pending.pop()
            {
                // By this offset, the lanes refer to their slices of the piece.
                piece.offset.get_or_init(|| log.head());
                for body in piece.bytes().chunks(Part::MAX) {
                    log.push(Part::new(self.stream, log.head(), body));
                }
            }
        });
    }

    /// Ends a node's time as a follower. Its lanes then send the bytes.
    fn dismiss(&self, state: &mut State, node: NodeId, exit: Exit) {
        let Some(mut follower) = state.followers.remove(&node) else {
            return;
        };

        let waiting = std::mem::take(&mut follower.waiting);
        state.to_wake.extend(waiting.into_values());
        follower.order(follower.references.leave());
        state.plan.remove(node, exit, self.now());
        state.is_unarranged = true;

        if exit != Exit::Unneeded {
            self.shared.counters.streams.evictions.count(exit.word());
            debug!(namespace = %self.namespace, peer = %node, reason = exit.word(), "the peer gets direct copies of broadcasts");
        }
        self.changed.notify_one();
    }

    /// Calls `update` with the state, and then wakes the lanes that it has named.
    fn update<R>(&self, update: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.state.lock();
        let result = update(&mut state);
        let to_wake = std::mem::take(&mut state.to_wake);
        drop(state);

        for lane in to_wake.iter().filter_map(Weak::upgrade) {
            lane.update(|out| out.lane.on_carried());
        }
        result
    }

    /// The time for the plan and the demand, which have no clock of their own.
    fn now(&self) -> Duration {
        self.shared.started.elapsed()
    }

    /// Returns what chooses between bytes and references for a lane, while `connection` fetches its frames.
    pub(in crate::peers) fn carrier<'a>(
        &'a self,
        lane: &'a OutLane,
        handle: &'a Weak<OutLane>,
        connection: ConnectionNumber,
    ) -> impl Carrier {
        LaneCarrier { source: self, lane, handle, connection }
    }
}

impl State {
    /// Whether the followers have advanced so far since the last tick that they should drop parts before the next.
    fn is_trim_due(&self) -> bool {
        self.plan
            .floor()
            .is_some_and(|floor| floor >= self.checked_floor + self.trim_step())
    }

    /// The number of bytes for which it is worth telling a follower to drop parts.
    fn trim_step(&self) -> u64 {
        self.plan.window() / 4
    }
}

/// Decides for one lane whether its next frame has the bytes, has a reference, or waits (rule `tree-fallback`).
struct LaneCarrier<'a> {
    source: &'a Source,
    lane: &'a OutLane,
    /// Wakes the lane if it has to wait.
    handle: &'a Weak<OutLane>,
    connection: ConnectionNumber,
}

impl Carrier for LaneCarrier<'_> {
    fn carry(&mut self, slices: &mut dyn Iterator<Item = &Slice>) -> Carriage {
        let State { followers, pending, plan, .. } = &mut *self.source.state.lock();

        // Without followers, what a lane sends is left out of any stream that begins later.
        if followers.is_empty() {
            let mut count = 0;
            for slice in slices {
                pending.skip_through(&slice.piece);
                count += 1;
            }
            return Carriage::Direct(count);
        }

        // A node gets references only if it follows the stream in the connection that polls the lane.
        let node = self.lane.node;
        let follower = followers
            .get_mut(&node)
            .filter(|follower| follower.connection == self.connection);
        let (Some(follower), Some(confirmed)) = (follower, plan.confirmed(node)) else {
            return Carriage::Direct(slices.count());
        };

        // Even a follower needs the bytes that it does not keep, and those that will never enter the stream.
        let kept_from = follower.references.kept_from();
        let is_direct = |slice: &&Slice| match slice.in_stream() {
            Some(range) => range.start < kept_from,
            None => !pending.has(&slice.piece),
        };
        let mut slices = slices.peekable();
        if slices.peek().is_some_and(is_direct) {
            return Carriage::Direct(slices.take_while(is_direct).count());
        }

        // The other slices are on their way through the stream, and the lane waits until the first is confirmed.
        let mut confirmed =
            slices.map_while(Slice::in_stream).take_while(|range| range.end <= confirmed);
        let Some(mut range) = confirmed.next() else {
            follower.waiting.insert(self.lane.id, self.handle.clone());
            return Carriage::Wait;
        };

        // One reference covers as many slices as follow each other in the stream.
        let mut count = 1;
        for next in confirmed {
            if next.start != range.end {
                break;
            }
            range.end = next.end;
            count += 1;
        }

        let len = range.end - range.start;
        self.source.shared.counters.streams.referred.fetch_add(len, Relaxed);
        // The next `Trim` carries this count, so that the follower keeps the bytes until the reference has arrived.
        let is_odd_round = follower.references.count();
        let reference = Reference {
            ticket: follower.ticket,
            is_odd_round,
            offset: range.start,
            len: len as u32,
        };
        Carriage::Referred(count, reference)
    }
}
