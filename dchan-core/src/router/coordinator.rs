//! The [`Router`], which owns the parts and coordinates them. Only this module and its children see its fields.
//!
//! This file has the router's life: its senders, the outcomes of its messages, and its end. The other methods are
//! grouped by their callers, and the [parent module](super) says in which order those call.
//!
//! ```text
//! senders ──▶ send ───────┐
//! clients ──▶ calls ──────┤
//! senders ──▶ broadcast ──┼──▶ dispatch ──▶ the backlog and the set of lanes
//! the node ─▶ receivers ──┤
//! lanes ────▶ events ─────┤
//! lanes ────▶ subjects ───┘
//! ```
//!
//! A message is *in flight* from when it is accepted until its outcome is known, in a lane or in the backlog. A
//! receiver in this process takes a whole *batch* of messages out of its inbox at once. What it has taken of that batch
//! still counts as in flight until [`Router::settle_taken_locally`] asks.

mod broadcast;
mod calls;
mod dispatch;
mod events;
mod receivers;
mod send;
mod subjects;

use std::sync::{Arc, OnceLock, Weak, atomic::AtomicBool};

use parking_lot::Mutex;

use self::dispatch::Dispatched;
pub(crate) use self::{calls::PlaceForOne, receivers::follow_round_trips};
use super::{
    Choice, Losses, Policy, Route,
    admission::{Demand, Line, RequestOrder},
    backlog::Backlog,
    breaker::Breaker,
    broadcast::{BroadcastTurns, Broadcasts, SubjectLanes},
    fate::Reason,
    flush::{Flush, Flushes},
    gate::Gate,
    holders::Holders,
    keys::{Keys, SlotLanes},
    lanes::Lanes,
    receivers::{Receivers, Routes},
    selection::{Balancer, LaneWriter, Patience},
    taps::Taps,
    timer::Timer,
};
use crate::{
    Namespace, NodeId,
    base::Erased,
    budget::MemoryReservation,
    changes::Changes,
    lane::{Destination, Ledger, Lost},
    metrics::NamespaceMetrics,
    peers::Peers,
};

/// Assigns each message of one namespace to one of its receivers.
///
/// The fields that are read for every message come first, so that they share cache lines. A task that sends on ten
/// thousand channels finds none of them in the CPU cache.
#[repr(C)]
pub(crate) struct Router {
    // ---- read for every message ----
    demand: Demand,
    balancer: Balancer,
    writer: LaneWriter,
    gate: Gate,
    taps: Taps,
    breaker: Breaker,
    routes: Routes,

    // ---- fixed when the router is created ----
    pub(crate) namespace: Namespace,
    pub(crate) choice: Choice,
    peers: Arc<Peers>,
    me: Weak<Router>,

    // ---- set once ----
    /// The retry settings and the dead-letter channel. While it is not set, the defaults apply.
    pub(crate) policy: OnceLock<Policy>,
    /// A broadcast is retained for new receivers. Lanes read this to avoid the lock of `state`.
    has_retained: AtomicBool,
    /// The router has logged that it drops dead letters.
    has_dropped_letters: AtomicBool,

    // ---- waiting ----
    line: Line,
    request_order: RequestOrder,
    patience: Patience,
    broadcast_turns: BroadcastTurns,
    /// Held while a call to all servers places its requests, so that all servers get such calls in one order. It is
    /// locked before anything else.
    pub(crate) scattering: Mutex<()>,
    /// Notified after each change that a task may wait for, except credit for the senders in line.
    changes: Changes,
    timer: Timer,

    // ---- the state, and what is published of it ----
    state: Mutex<State>,
    keys: Keys,
    receivers: Receivers,
    pub(crate) losses: Arc<Losses>,
}

/// The mutable state of a router: its lanes, its backlog, and the ledgers of ended lanes.
struct State {
    lanes: Dispatched<Lanes>,
    /// The lane of each hash slot.
    slot_lanes: SlotLanes,
    backlog: Dispatched<Backlog>,
    /// The memory that is reserved for the backlog.
    memory: Dispatched<MemoryReservation>,
    /// The source of jitter.
    random: fastrand::Rng,
    flushes: Flushes,
    broadcasts: Broadcasts,
    /// The counts of messages that no present lane has in its ledger: the last ledgers of ended lanes, and the messages
    /// that were accepted or given up outside a lane.
    retired: Ledger,
    holders: Holders,
}

impl Router {
    /// Creates a router without lanes, for senders with the default routing options.
    pub(crate) fn new(namespace: Namespace, peers: Arc<Peers>) -> Arc<Self> {
        Self::with_choice(namespace, Choice::default(), peers)
    }

    /// Creates a router without lanes, for senders with these routing options.
    pub(crate) fn with_choice(
        namespace: Namespace,
        choice: Choice,
        peers: Arc<Peers>,
    ) -> Arc<Self> {
        let mut random = peers.shared.random();
        // The first message goes to a random receiver, so that many nodes do not begin with the same one.
        let first_turn = random.usize(..);
        let stream = peers.shared.unique_number();

        let subjects = choice
            .is_for_subjects()
            .then(|| SubjectLanes::new(stream, peers.shared.replay_budget.clone()));

        let state = State {
            lanes: Dispatched::default(),
            slot_lanes: SlotLanes::default(),
            backlog: Dispatched::default(),
            memory: Dispatched::new(peers.shared.budget.clone()),
            random,
            flushes: Flushes::default(),
            broadcasts: Broadcasts::new(stream, subjects),
            retired: Ledger::default(),
            holders: Holders::default(),
        };

        Arc::new_cyclic(|me| Self {
            demand: Demand::default(),
            balancer: Balancer::new(choice.pick, namespace.is_service(), first_turn),
            writer: LaneWriter::new(choice.size_limit.bytes(peers.shared.config.limits.message)),
            gate: Gate::default(),
            taps: Taps::default(),
            breaker: Breaker::default(),
            routes: Routes::new(),
            timer: Timer::new(me.clone(), peers.shared.clone()),
            namespace,
            choice,
            peers,
            me: me.clone(),
            policy: OnceLock::new(),
            has_retained: AtomicBool::new(false),
            has_dropped_letters: AtomicBool::new(false),
            line: Line::new(),
            request_order: RequestOrder::default(),
            patience: Patience::default(),
            broadcast_turns: BroadcastTurns::new(),
            scattering: Mutex::new(()),
            changes: Changes::default(),
            state: Mutex::new(state),
            keys: Keys::default(),
            receivers: Receivers::default(),
            losses: Losses::new(me.clone()),
        })
    }

    /// The size limit of a message, in bytes.
    #[inline]
    pub(crate) fn max_message(&self) -> u64 {
        self.writer.max_message()
    }

    /// The node that the router belongs to.
    pub(super) fn node(&self) -> NodeId {
        self.peers.shared.me.id
    }

    // ---- the senders ----

    /// Counts a new sender that holds the router.
    pub(crate) fn hold(&self) {
        self.state.lock().holders.add();
    }

    /// Counts a sender that releases the router. Returns whether the caller must start the task that
    /// [retires](Self::confirm_retirement) the router, because this was the last sender and no such task runs.
    pub(crate) fn release(&self) -> bool {
        self.state.lock().holders.remove()
    }

    /// Tells the receiver of a private channel that a sender is lost. The caller still holds the router, so the lane
    /// cannot end before that.
    #[cold]
    pub(crate) fn on_sender_lost(&self) {
        for route in self.routes.load().iter() {
            match route {
                Route::Remote(lane) => lane.update(|out| out.lane.on_sender_lost()),
                Route::Local(lane) => lane.on_sender_lost(self.node()),
            }
        }
    }

    /// Tells the receiver of a private channel that the node has closed its senders, and whether one was still open. A
    /// receiver in this process stops with the node instead.
    pub(crate) fn on_senders_closed(&self) {
        let is_sender_lost = self.is_held();
        for route in self.routes.load().iter() {
            if let Route::Remote(lane) = route {
                lane.update(|out| out.lane.on_senders_closed(is_sender_lost));
            }
        }
    }

    /// Returns `true` once after the release of the last sender.
    pub(crate) fn take_unannounced(&self) -> bool {
        self.state.lock().holders.take_unannounced()
    }

    /// Whether any sender holds the router.
    pub(crate) fn is_held(&self) -> bool {
        self.state.lock().holders.count() > 0
    }

    /// Returns whether the task that retires the router may go on, because there is still no sender. If there is one,
    /// the retirement is called off: the task must end, and the release of the last sender starts another task.
    pub(crate) fn confirm_retirement(&self) -> bool {
        self.state.lock().holders.confirm_retirement()
    }

    // ---- the outcomes of the messages ----

    /// Returns the outcomes of the messages that this router has accepted.
    pub(crate) fn ledger(&self) -> Ledger {
        self.settle_taken_locally();
        self.ledger_as_counted()
    }

    /// As [`ledger`](Self::ledger), without asking the receivers in this process what they have taken.
    fn ledger_as_counted(&self) -> Ledger {
        let state = self.state.lock();
        let mut ledger = state.retired;
        for route in state.lanes.all() {
            ledger += route.ledger();
        }
        ledger.in_flight += state.backlog.len() as u64;
        ledger
    }

    /// Makes receivers of this process settle what they have taken of their current batch.
    fn settle_taken_locally(&self) {
        let lanes = self.state.lock().lanes.all_local();

        // The receivers are asked after the lock is released, because they notify this router.
        for lane in &lanes {
            lane.sync();
        }
    }

    /// Brings the losses up to date, and returns the ledger that they then agree with.
    pub(crate) fn update_losses(&self) -> Ledger {
        self.settle_taken_locally();
        self.update_losses_as_counted()
    }

    /// As [`update_losses`](Self::update_losses), without asking the receivers in this process what they have taken.
    pub(super) fn update_losses_as_counted(&self) -> Ledger {
        // These are read first, so that the ledger has each of them.
        let reported_singly = self.losses.reported_singly();
        let ledger = self.ledger_as_counted();
        self.losses.update(self.lost_in(&ledger), reported_singly);
        ledger
    }

    /// Returns the losses in a ledger of this router that a shutdown answers for.
    pub(crate) fn lost_in(&self, ledger: &Ledger) -> Lost {
        let mut lost = ledger.lost_without_copies();
        if self.namespace.is_private() {
            // The only receiver has declined these messages by closing. That is how a reader ends a stream early.
            lost.dropped -= ledger.dropped.no_receiver;
        } else if self.namespace.is_internal() || self.choice.is_for_queue() {
            // The caller or the queue learns of each loss.
            lost = Lost::default();
        }
        lost
    }

    /// The metrics of the senders. The node adds those of the receivers.
    pub(crate) fn metrics(&self) -> NamespaceMetrics {
        // `ledger` locks the state itself.
        let ledger = self.ledger();

        let state = self.state.lock();
        NamespaceMetrics {
            ledger,
            senders: state.holders.count(),
            waiting: self.demand.waiting_senders(),
            credit: self.routes.load().iter().map(Route::credit).sum(),
            // The messages that wait for a lane, and not for the end of a delay.
            homeless: state.backlog.len() - state.backlog.delayed_len(),
            receivers: self.receivers.listed(),
            ..NamespaceMetrics::default()
        }
    }

    /// Waits until everything that was accepted before is settled. The future is boxed, so that the application's crate
    /// does not compile it.
    pub(crate) fn flush(&self) -> Erased<'_, ()> {
        Erased::new(async move {
            let flush =
                self.change(|dispatch| FlushGuard { router: self, flush: dispatch.begin_flush() });
            if self.choice.is_for_subjects() {
                self.flush_subjects().await;
            }
            while !flush.is_done() {
                self.wait_for_settling(|| flush.is_done()).await;
            }
        })
    }

    /// Waits until `is_done` returns `true`, but for at most a heartbeat. A receiver in this process settles the
    /// messages of its current batch only [when it is asked](Self::settle_taken_locally), so the caller must check
    /// again in a loop.
    async fn wait_for_settling(&self, is_done: impl Fn() -> bool) {
        let heartbeat = self.peers.shared.config.times.heartbeat;
        let _timed_out = tokio::time::timeout(heartbeat, self.changes.wait_until(is_done)).await;
    }

    // ---- the end ----

    /// Accepts no more messages. Senders that wait get an error. Messages that were accepted before are not affected.
    pub(crate) fn close(&self) {
        self.gate.close();
        self.line.close();
        self.changes.on_change();
    }

    /// Whether the router accepts no more messages, so that senders must return an error.
    pub(crate) fn is_closed(&self) -> bool {
        self.gate.is_closed()
    }

    /// Waits until the router is closed.
    pub(crate) async fn wait_until_closed(&self) {
        self.changes.wait_until(|| self.is_closed()).await;
    }

    /// Waits until nothing that was accepted here is in flight.
    pub(crate) async fn drain(&self) {
        self.replay_to_all().await;
        while self.ledger().in_flight > 0 {
            self.state.lock().lanes.request_prompt_ack();
            self.wait_for_settling(|| self.ledger().in_flight == 0).await;
        }
    }

    /// Waits until nothing that was accepted here is in flight, while the node stops. Failed messages have their last
    /// attempt at once. Messages that need another receiver are dropped as soon as no lane leads to another process.
    pub(crate) async fn drain_or_drop(&self) {
        loop {
            // The receivers of this node accept no messages during its shutdown.
            let has_receivers = self.state.lock().lanes.lead_elsewhere();
            self.change(|dispatch| dispatch.end_delays(has_receivers));
            if !has_receivers {
                self.abandon_backlog();
            }

            if self.ledger().in_flight == 0 {
                return;
            }
            self.state.lock().lanes.request_prompt_ack();
            self.wait_for_settling(|| self.ledger().in_flight == 0).await;
        }
    }

    /// Gives up all messages in the backlog, because no receiver will get them.
    pub(crate) fn abandon_backlog(&self) {
        self.change(|dispatch| dispatch.clear(|_| Reason::NoReceiver));
    }

    /// Gives all jobs in the backlog back to their queue.
    pub(crate) fn recall(&self) {
        self.change(|dispatch| {
            dispatch.clear(|job| match job.meta.destination {
                Destination::Unreadable(_) => Reason::Unreadable,
                _ => Reason::Recalled,
            });
        });
    }

    /// Gives up the lanes to other processes and the backlog, as the node stops. Workers keep the jobs that they have
    /// begun.
    pub(crate) fn leave_jobs(&self) {
        let lanes: Vec<_> = self.state.lock().lanes.all().cloned().collect();
        for route in lanes {
            if let Route::Remote(lane) = route
                && let Some(peer) = lane.peer()
            {
                peer.give_up_lane(&lane);
            }
        }
        self.abandon_backlog();
    }

    /// Closes the router of a queue whose leader has stopped lending, while the node goes on. Gives up all
    /// lanes, also those within this process.
    pub(crate) fn resign(&self) {
        self.close();
        self.end_lanes();
        self.leave_jobs();
        self.give_up_local();
    }
}

/// Ends a flush when it is dropped.
struct FlushGuard<'r> {
    router: &'r Router,
    flush: Flush,
}

impl FlushGuard<'_> {
    /// Whether all messages that the flush waits for are settled.
    fn is_done(&self) -> bool {
        self.router.settle_taken_locally();
        self.flush.is_done(&self.router.state.lock().lanes)
    }
}

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        self.router.state.lock().flushes.end(&self.flush);
    }
}
