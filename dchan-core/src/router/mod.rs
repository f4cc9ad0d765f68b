//! Routing and load balancing: assigns each message of a namespace to one of its receivers.
//!
//! All senders of a namespace on a node that have the same [routing options](choice) share one [`Router`]. It keeps a
//! lane to each receiver in the membership view. A [`Route`] is such a lane, to another process or within this one.
//!
//! # Who calls what, in which order
//!
//! 1. **The node** creates the router for its first sender, and calls [`Router::hold`] for each sender. It passes each
//!    change of the view to [`Router::update`], which opens and stops lanes ([`receivers`]).
//! 2. **A sender** calls [`Router::assign`] or one of its variants ([`selection`]). The [`Balancer`] offers the message
//!    to the lanes, and the first lane with credit accepts it. This *fast path* takes only the lock of that lane. If no
//!    lane has credit, the sender calls [`Router::assign_in_line`], and waits in the [`Line`] ([`admission`]). Keyed
//!    messages ([`keys`]), [broadcasts](broadcast) and the jobs of queues ([`queued`]) have entry points of their own.
//! 3. **A lane** reports to [`events`] when it has gained credit, has settled messages, gives messages back, or ends.
//!    New credit goes to the [`backlog`] first, and then to the line. For a message that comes back, [`fate`] decides
//!    whether it is rerouted, retried or given up. The circuit [`breaker`] pauses a receiver that keeps failing.
//! 4. **The dispatcher** ([`dispatch`]) has no task: it runs inside these calls, and when its timer expires. It alone
//!    changes the backlog and the set of lanes. After each change, it moves what it can from the backlog into lanes,
//!    and wakes waiting tasks.
//! 5. **The node** retires the router after the [release](Router::release) of its last sender: it waits in
//!    [`Router::drain`], and then calls [`Router::close`] and [`Router::end_lanes`]. A shutdown calls `close` first,
//!    then [`Router::drain_or_drop`], gives up what is left, and calls `end_lanes`.
//!
//! # The states of a message
//!
//! ```text
//!                 fast path                  acknowledged
//! send ──────────────────────────▶ lane ──────────────────────▶ settled
//!   │                              ▲  │                            ▲
//!   │ keyed jobs, queued jobs,     │  │ returned, failed or lost   │
//!   │ dead letters        dispatch │  ▼                            │
//!   │                              │ fate ─────────────────────────┘
//!   │                              │  │             given up
//!   │                              │  ▼ rerouted or retried
//!   └────────────────────────────▶ backlog
//! ```
//!
//! An accepted message that is not settled is either in a lane or in the backlog. [`backlog`] and [`fate`] are pure:
//! they take no lock, and read no clock.
//!
//! # Words
//!
//! - *Credit* is a receiver's permission for a lane to send more. A message is *settled* once its outcome is final.
//! - A *worker* is a receiver that reports the outcome of each message, a *job*, by itself. The server of a call is a
//!   worker too, and its requests are jobs.
//! - A *plain* receiver is one that is not a worker. It settles its messages in order.
//! - A receiver has *answered* once it has responded to the opening of its lane. Only then is its kind known.
//! - A *slot* is one unit of a worker's concurrency: one message of its credit. A *hash slot* is a group of keys.
//! - A function named `…_or_ask` checks whether a lane may accept a message, and requests what the lane lacks if not.
//!   The lane reports to [`events`] when the request is met.
//!
//! # Locks
//!
//! The router's [`State`] is locked before a lane or an inbox. The application's `Drop` and `Clone` must not run under
//! that lock, because they may send messages. What senders need of the state on the fast path is published to parts
//! that they read without it: [`Routes`], [`Demand`], [`Keys`] and [`Gate`].

mod admission;
mod backlog;
mod breaker;
mod broadcast;
mod choice;
mod dead_letter;
mod dispatch;
mod drain;
mod encode;
mod events;
mod fate;
mod flush;
mod gate;
mod keys;
mod local;
mod losses;
mod metrics;
mod queued;
mod receivers;
mod route;
mod selection;
mod taps;
mod values;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::{
    admission::{Demand, Line, RequestOrder},
    backlog::Backlog,
    breaker::Breaker,
    broadcast::Broadcasts,
    dispatch::{Dispatched, Timer},
    flush::Flushes,
    gate::Gate,
    keys::{Keys, SlotLanes},
    receivers::Routes,
    route::Route,
    selection::Balancer,
    taps::Taps,
};
use crate::{
    Namespace, NodeId, ReceiverId,
    budget::MemoryReservation,
    changes::Changes,
    lane::Ledger,
    peers::{Ahead, Peers},
};

pub use self::choice::Pick;
pub(crate) use self::{
    admission::{PlaceForOne, must_yield},
    choice::Choice,
    dead_letter::Policy,
    encode::{is_encoding, is_sending, on_private_sender, pass},
    fate::AttemptRules,
    local::LocalLane,
    losses::Losses,
    receivers::{LaneSnapshot, follow_round_trips},
    selection::{OpenCall, Outgoing, Reserved, Unassigned},
    values::{LocalItem, Values},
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
    /// The size limit of a message, in bytes.
    pub(crate) max_message: u64,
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
    /// The receiver of a private channel, which is not in the membership view, and its node.
    only_receiver: OnceLock<(ReceiverId, NodeId)>,
    /// The retry settings and the dead-letter channel. While it is not set, the defaults apply.
    pub(crate) policy: OnceLock<Policy>,
    /// A lane has led to a worker, to which unneeded slots must be returned.
    has_workers: AtomicBool,
    /// A broadcast is retained for new receivers. Lanes read this to avoid the lock of `state`.
    has_retained: AtomicBool,
    /// The router has logged that it drops dead letters.
    has_dropped_letters: AtomicBool,
    /// A lane has ended although its receiver may still exist.
    has_given_up: AtomicBool,

    // ---- waiting ----
    line: Line,
    request_order: RequestOrder,
    /// Its one permit lets broadcasts go one at a time, in the order in which they came.
    next_broadcast: Semaphore,
    /// Lets broadcasts alternate with the senders in `line`. Only the field `line_served` of this `Ahead` is used.
    broadcast_turn: Ahead,
    /// Held while a call to all servers places its requests, so that all servers get such calls in one order. It is
    /// locked before anything else.
    pub(crate) scattering: Mutex<()>,
    /// Notified after each change that a task may wait for, except credit for the senders in line.
    changes: Changes,
    timer: Timer,

    // ---- the state, and what is published of it ----
    state: Mutex<State>,
    keys: Keys,
    /// How many receivers in the membership view the senders choose from.
    listed_receivers: AtomicUsize,
    pub(crate) losses: Arc<Losses>,
}

/// The mutable state of a router: its lanes, its backlog, and the ledgers of ended lanes.
struct State {
    /// The lanes that accept new messages. Sorted, so that a run can be repeated exactly.
    lanes: Dispatched<BTreeMap<ReceiverId, Route>>,
    /// The lane of each hash slot.
    slot_lanes: SlotLanes,
    /// The lanes that the router has stopped, until their last message is settled.
    draining: Dispatched<Vec<Route>>,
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
    /// All lanes were told to end, and no more are opened.
    ended: bool,
    holders: Holders,
}

/// Counts the senders that hold a router, so that the node can retire it after the last one.
#[derive(Default)]
struct Holders {
    count: usize,
    /// A task waits until all messages are settled. It then removes the router if no sender holds it.
    is_retiring: bool,
    /// The last sender was released, and the node has yet to announce that to receivers without a lane.
    is_unannounced: bool,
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

        let state = State {
            lanes: Dispatched::default(),
            slot_lanes: SlotLanes::default(),
            draining: Dispatched::default(),
            backlog: Dispatched::default(),
            memory: Dispatched::new(peers.shared.budget.clone()),
            random,
            flushes: Flushes::default(),
            broadcasts: Broadcasts::new(stream),
            retired: Ledger::default(),
            ended: false,
            holders: Holders::default(),
        };

        Arc::new_cyclic(|me| Self {
            demand: Demand::default(),
            balancer: Balancer::new(choice.pick, namespace.is_service(), first_turn),
            max_message: choice.size_limit.bytes(peers.shared.config.limits.message),
            gate: Gate::default(),
            taps: Taps::default(),
            breaker: Breaker::default(),
            routes: Routes::new(),
            namespace,
            choice,
            peers,
            me: me.clone(),
            only_receiver: OnceLock::new(),
            policy: OnceLock::new(),
            has_workers: AtomicBool::new(false),
            has_retained: AtomicBool::new(false),
            has_dropped_letters: AtomicBool::new(false),
            has_given_up: AtomicBool::new(false),
            line: Line::new(),
            request_order: RequestOrder::default(),
            next_broadcast: Semaphore::new(1),
            broadcast_turn: Ahead::default(),
            scattering: Mutex::new(()),
            changes: Changes::default(),
            timer: Timer::default(),
            state: Mutex::new(state),
            keys: Keys::default(),
            listed_receivers: AtomicUsize::new(0),
            losses: Losses::new(me.clone()),
        })
    }

    /// Counts a new sender that holds the router.
    pub(crate) fn hold(&self) {
        self.state.lock().holders.count += 1;
    }

    /// Counts a sender that releases the router. Returns whether the caller must start the task that
    /// [retires](Self::confirm_retirement) the router, because this was the last sender and no such task runs.
    pub(crate) fn release(&self) -> bool {
        let holders = &mut self.state.lock().holders;
        holders.count -= 1;
        holders.is_unannounced = holders.count == 0;

        let starts_retiring = holders.count == 0 && !holders.is_retiring;
        if starts_retiring {
            holders.is_retiring = true;
        }
        starts_retiring
    }

    /// Returns `true` once after the release of the last sender.
    pub(crate) fn take_unannounced(&self) -> bool {
        std::mem::take(&mut self.state.lock().holders.is_unannounced)
    }

    /// Whether any sender holds the router.
    pub(crate) fn is_held(&self) -> bool {
        self.state.lock().holders.count > 0
    }

    /// Returns whether the task that retires the router may go on, because there is still no sender. If there is one,
    /// the retirement is called off: the task must end, and the release of the last sender starts another task.
    pub(crate) fn confirm_retirement(&self) -> bool {
        let holders = &mut self.state.lock().holders;
        holders.is_retiring = holders.count == 0;
        holders.is_retiring
    }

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

    /// Whether this node or a peer has ever given up a lane of the router: has ended it although its receiver may still
    /// exist.
    pub(crate) fn has_given_up(&self) -> bool {
        self.has_given_up.load(Ordering::Acquire)
    }

    /// Waits until the router is closed.
    pub(crate) async fn wait_until_closed(&self) {
        self.changes.wait_until(|| self.is_closed()).await;
    }

    /// Whether the membership view has receivers of the namespace that the senders choose from. Always `true` for a
    /// private channel: without its receiver, the router is closed.
    pub(crate) fn has_receivers(&self) -> bool {
        self.listed_receivers.load(Ordering::Relaxed) > 0 || self.only_receiver().is_some()
    }
}
