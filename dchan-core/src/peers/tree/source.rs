//! The origin's side of one stream: turns broadcasts into parts, checks confirmations, and tells each lane whether to
//! send bytes or a reference.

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
    lane::{Carriage, Carrier, EncodedOnce, Epoch, SharedMessage, Slice},
    link::Outbox,
    peers::{OutLane, Shared, call_back::OtherPeers},
    tree::{Demand, Exit, Plan, Rules, SentReferences, StreamLog},
    wire::{Control, Digest, Order, Part, Reference, Status, StreamId, Ticket, TreeNote},
};

/// Without a stream, the demand for one is checked whenever the lanes together have accepted this many more bytes.
const CHECK_INTERVAL_BYTES: u64 = 64 * 1024;

/// The broadcasts of one router.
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
    unchecked: u64,
    /// The size of the largest broadcast since the stream began.
    largest: u64,
    demand: Demand,
    plan: Plan,
    followers: BTreeMap<NodeId, Follower>,
    next_serial: u64,
    is_supervised: bool,
    /// A follower has answered or left, and the plan has not been arranged since.
    is_unarranged: bool,
    /// The floor at the last tick.
    checked_floor: u64,
    /// Lanes to wake once the lock is released.
    woken: Vec<Weak<OutLane>>,
}

/// What the origin keeps for a follower besides the plan.
#[derive(Debug)]
struct Follower {
    ticket: Ticket,
    epoch: Epoch,
    outbox: Weak<Outbox>,
    references: SentReferences,
    /// The lanes that wait for the next confirmation.
    waiting: BTreeMap<LaneId, Weak<OutLane>>,
}

impl Follower {
    fn order(&self, order: Order) {
        if let Some(outbox) = self.outbox.upgrade() {
            outbox.control(Control::Tree(TreeNote::Order(self.ticket, order)));
        }
    }
}

impl Source {
    pub(in crate::peers) fn new(
        shared: Arc<Shared>,
        peers: Weak<dyn OtherPeers>,
        namespace: Namespace,
        number: u64,
    ) -> Arc<Self> {
        let (origin, rules) = (shared.me.id, Rules::of(&shared.config));
        let state = State {
            lanes: Arc::default(),
            pending: Pending::default(),
            unchecked: 0,
            largest: 0,
            demand: Demand::new(rules),
            plan: Plan::new(origin, rules),
            followers: BTreeMap::new(),
            next_serial: 0,
            is_supervised: false,
            is_unarranged: false,
            checked_floor: 0,
            woken: Vec::new(),
        };
        Arc::new(Self {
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
        state.unchecked += message.size() * lanes as u64;
        if state.is_supervised {
            self.changed.notify_one();
        } else if state.unchecked >= CHECK_INTERVAL_BYTES || self.rules.is_eager {
            state.unchecked = 0;
            drop(state);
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
        state.unchecked += size * lanes as u64;
        if state.unchecked < CHECK_INTERVAL_BYTES {
            return false;
        }
        state.unchecked = 0;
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

    /// Handles a status from a node. One with an earlier ticket is ignored.
    pub(super) fn on_status(&self, node: NodeId, ticket: Ticket, status: Status) {
        self.update(|state| {
            let Some(follower) = state.followers.get_mut(&node).filter(|it| it.ticket == ticket)
            else {
                return;
            };
            match status {
                Status::Joined { may_relay } => {
                    follower.order(state.plan.pace());
                    state.plan.on_joined(node, may_relay);
                    state.is_unarranged = true;
                    self.changed.notify_one();
                }
                Status::Have { offset, digest } => self.on_have(state, node, offset, digest),
                Status::Trimmed => follower.references.on_trimmed(),
                Status::Unreachable(parent) => state.plan.on_unreachable(node, parent, self.now()),
                Status::Full => self.dismiss(state, node, Exit::Full),
            }
        });
    }

    /// Accepts a confirmation if the follower has the same bytes as this node, whoever has relayed them.
    fn on_have(&self, state: &mut State, node: NodeId, offset: u64, digest: Digest) {
        if state.plan.have(node).is_none_or(|have| offset <= have) {
            return;
        }
        if self.feeder.with_log(|log| log.digest_at(offset)) != Some(digest) {
            if let Some(held) = self.shared.log.pass("altered broadcast") {
                let relay = state.plan.parent(node).unwrap_or(self.stream.origin);
                let (namespace, suppressed) = (&self.namespace, held.lines());
                warn!(%namespace, peer = %node, %relay, suppressed, "a relayed broadcast was altered: the peer gets direct copies");
            }
            return self.dismiss(state, node, Exit::Altered);
        }
        state.plan.on_have(node, offset);
        if let Some(follower) = state.followers.get_mut(&node) {
            state.woken.extend(std::mem::take(&mut follower.waiting).into_values());
        }
        self.release(state);
        if state.is_trim_due() {
            self.changed.notify_one();
        }
    }

    /// Moves pending pieces into the stream, as far as the window allows.
    fn release(&self, state: &mut State) {
        let (floor, window) = (state.plan.floor(), state.plan.window());
        self.feeder.with_log(|log| {
            log.trim(floor.unwrap_or(u64::MAX));
            while floor.is_some_and(|floor| log.head() < floor + window)
                && let Some(piece) = state.pending.pop()
            {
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
        state.woken.extend(std::mem::take(&mut follower.waiting).into_values());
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
        let woken = std::mem::take(&mut state.woken);
        drop(state);
        for lane in woken.iter().filter_map(Weak::upgrade) {
            lane.update(|out| out.lane.on_carried());
        }
        result
    }

    fn now(&self) -> Duration {
        self.shared.started.elapsed()
    }

    /// The carrier for a lane that is polled by the connection `epoch`.
    pub(in crate::peers) fn carrier<'a>(
        &'a self,
        lane: &'a OutLane,
        handle: &'a Weak<OutLane>,
        epoch: Epoch,
    ) -> impl Carrier {
        LaneCarrier { source: self, lane, handle, epoch }
    }
}

impl State {
    /// Whether the followers have advanced so far since the last tick that they should drop parts before the next.
    fn is_trim_due(&self) -> bool {
        self.plan
            .floor()
            .is_some_and(|floor| floor >= self.checked_floor + self.plan.window() / 4)
    }
}

struct LaneCarrier<'a> {
    source: &'a Source,
    lane: &'a OutLane,
    handle: &'a Weak<OutLane>,
    epoch: Epoch,
}

impl Carrier for LaneCarrier<'_> {
    fn carry(&mut self, slices: &mut dyn Iterator<Item = &Slice>) -> Carriage {
        let State { followers, pending, plan, .. } = &mut *self.source.state.lock();
        if followers.is_empty() {
            return Carriage::Direct(slices.inspect(|it| pending.skip_through(&it.piece)).count());
        }
        let follower = followers.get_mut(&self.lane.node).filter(|it| it.epoch == self.epoch);
        let Some((follower, have)) = follower.zip(plan.have(self.lane.node)) else {
            return Carriage::Direct(slices.count());
        };
        let kept_from = follower.references.kept_from();
        let is_direct = |slice: &&Slice| match slice.in_stream() {
            Some(range) => range.start < kept_from,
            None => !pending.has(&slice.piece),
        };
        let mut slices = slices.peekable();
        if slices.peek().is_some_and(is_direct) {
            return Carriage::Direct(slices.take_while(is_direct).count());
        }
        let mut confirmed = slices.map_while(Slice::in_stream).take_while(|it| it.end <= have);
        let Some(mut range) = confirmed.next() else {
            follower.waiting.insert(self.lane.id, self.handle.clone());
            return Carriage::Wait;
        };
        let mut count = 1;
        while let Some(next) = confirmed.next().filter(|next| next.start == range.end) {
            (range.end, count) = (next.end, count + 1);
        }
        let len = range.end - range.start;
        self.source.shared.counters.streams.referred.fetch_add(len, Relaxed);
        let (ticket, is_odd_round) = (follower.ticket, follower.references.count());
        let reference = Reference { ticket, is_odd_round, offset: range.start, len: len as u32 };
        Carriage::Referred(count, reference)
    }
}
