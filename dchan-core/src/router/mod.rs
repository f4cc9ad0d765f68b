//! Routing and load balancing: assigns each message of a namespace to one of its receivers.
//!
//! All senders of a namespace on a node that have the same [routing options](choice) share one router. It keeps a lane
//! to each receiver in the membership view ([`receivers`]), in another process ([`OutLane`]) or in this one
//! ([`LocalLane`]).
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
//! On the fast path, [`selection`] chooses a lane and [`admission`] checks its credit, or makes the sender wait in line.
//! That takes only the lock of the lane. Every other accepted message is in the [`backlog`].
//!
//! # Who calls what
//!
//! - Lanes report to [`events`]. They never touch the backlog.
//! - Only [`dispatch`] changes the backlog and the set of lanes. It also sets the timer and wakes waiting tasks.
//! - [`backlog`] and [`fate`] are pure: they take no lock, and read no clock.
//! - The circuit [`breaker`] temporarily excludes receivers at which jobs or calls keep failing.
//!
//! # Locks
//!
//! The router's state is locked before a lane or an inbox. The application's `Drop` and `Clone` never run under it,
//! because they may send messages.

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
mod metrics;
mod queued;
mod receivers;
mod selection;
mod taps;
mod values;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;

use self::{
    admission::{Line, Restricted},
    backlog::Backlog,
    breaker::Breaker,
    broadcast::{Kept, Sharing, Stalls},
    dispatch::{Dispatched, Timer},
    flush::Flushes,
    gate::Gate,
    keys::{Keys, SlotLanes},
    receivers::Routes,
    taps::Taps,
};
use crate::{
    Namespace, NodeId, ReceiverId,
    budget::MemoryReservation,
    changes::Changes,
    lane::Ledger,
    peers::{Ahead, OutLane, Peers},
};

pub use self::choice::Pick;
pub(crate) use self::{
    admission::must_yield,
    choice::Choice,
    dead_letter::Policy,
    encode::{is_encoding, is_sending, on_private_sender, pass},
    fate::AttemptRules,
    local::LocalLane,
    receivers::follow_round_trips,
    selection::{OpenCall, Outgoing, Reserved, Unassigned},
    values::{LocalItem, Values},
};

/// Assigns each message of one namespace to one of its receivers.
///
/// The fields that are read for every message come first, so that they share cache lines. A task that sends on ten
/// thousand channels finds none of them in the CPU cache.
#[repr(C)]
pub(crate) struct Router {
    /// How many senders wait for credit.
    waiting: AtomicUsize,
    /// How many messages without a key wait for credit in the backlog.
    backlog_demand: AtomicUsize,
    /// The position of the next lane in turn, modulo their number.
    next: AtomicUsize,
    /// The size limit of a message, in bytes.
    pub(crate) max_message: u64,
    gate: Gate,
    taps: Taps,
    /// A copy of the strategy in `choice`.
    pick: Option<Pick>,
    /// The `breaker` has paused some receivers, or has them on trial.
    has_pauses: AtomicBool,
    routes: Routes,
    pub(crate) namespace: Namespace,
    pub(crate) choice: Choice,
    peers: Arc<Peers>,
    me: Weak<Router>,
    line: Line,
    /// How many senders in line were served, from 1 on.
    line_served: AtomicU64,
    restricted: Restricted,
    breaker: Breaker,
    /// Broadcasts that wait.
    broadcasts: Ahead,
    /// Identifies the broadcasts of this router, which are numbered.
    stream: u64,
    /// New receivers get the last broadcast.
    has_kept: AtomicBool,
    keys: Keys,
    state: Mutex<State>,
    /// Notified after each change that a task may wait for, except credit for the senders in line.
    changes: Changes,
    /// How many receivers of the namespace the membership view has that the senders choose from.
    receivers: AtomicUsize,
    /// The receiver of a private channel, which is not in the membership view, and its node.
    only_receiver: OnceLock<(ReceiverId, NodeId)>,
    /// Some lanes lead to workers, to which unneeded slots must be returned.
    pub(crate) has_workers: AtomicBool,
    pub(crate) policy: OnceLock<Policy>,
    /// The router has logged that it drops dead letters.
    has_dropped_letters: AtomicBool,
    /// A lane has ended although its receiver may still exist.
    has_given_up: AtomicBool,
    timer: Timer,
}

/// A lane to a receiver.
#[derive(Clone)]
pub(crate) enum Route {
    Remote(Arc<OutLane>),
    Local(Arc<LocalLane>),
}

impl Route {
    fn ahead(&self) -> &Ahead {
        match self {
            Self::Remote(lane) => &lane.ahead,
            Self::Local(lane) => &lane.ahead,
        }
    }
}

/// The mutable state of a router: its lanes, its backlog, and the ledgers of ended lanes.
struct State {
    /// The lanes that accept new messages. Sorted, so that a run can be repeated exactly.
    lanes: Dispatched<BTreeMap<ReceiverId, Route>>,
    /// The lanes of messages with keys.
    slots: SlotLanes,
    /// Lanes to receivers that have left the view, until their last message is settled.
    draining: Dispatched<Vec<Route>>,
    backlog: Dispatched<Backlog>,
    /// The memory of the backlog.
    memory: Dispatched<MemoryReservation>,
    /// The source of jitter.
    random: fastrand::Rng,
    flushes: Flushes,
    /// The number of the next broadcast. From 1 on.
    next_copy: u64,
    /// The last broadcast, if new receivers get it.
    kept: Option<Arc<dyn Kept>>,
    stalls: Stalls,
    sharing: Option<Box<Sharing>>,
    /// The sum of the ledgers of lanes that have ended, and of messages that were accepted or given up in the backlog.
    retired: Ledger,
    /// All lanes were told to end, and no more are opened.
    ended: bool,
    /// How many senders hold the router.
    handles: usize,
    /// A task waits until all messages are settled. It then removes the router if no sender holds it.
    retiring: bool,
}

impl Router {
    /// A router without lanes. Its first message goes to a random receiver, so that many nodes do not begin with the
    /// same one.
    pub(crate) fn new(namespace: Namespace, peers: Arc<Peers>) -> Arc<Self> {
        Self::with_choice(namespace, Choice::default(), peers)
    }

    /// As [`new`](Self::new), for senders with this choice.
    pub(crate) fn with_choice(
        namespace: Namespace,
        choice: Choice,
        peers: Arc<Peers>,
    ) -> Arc<Self> {
        let mut random = peers.shared.random();
        let (start, stream) = (random.usize(..), random.u64(..));
        let max_message = choice.size_limit.bytes(peers.shared.config.limits.message);
        let state = State {
            lanes: Dispatched::default(),
            slots: SlotLanes::default(),
            draining: Dispatched::default(),
            backlog: Dispatched::default(),
            memory: Dispatched::new(peers.shared.budget.clone()),
            random,
            flushes: Flushes::default(),
            next_copy: 1,
            kept: None,
            stalls: Stalls::default(),
            sharing: None,
            retired: Ledger::default(),
            ended: false,
            handles: 0,
            retiring: false,
        };
        Arc::new_cyclic(|me| Self {
            namespace,
            pick: choice.pick,
            choice,
            peers,
            me: me.clone(),
            line: Line::new(),
            line_served: AtomicU64::new(1),
            restricted: Restricted::default(),
            breaker: Breaker::default(),
            has_pauses: AtomicBool::new(false),
            broadcasts: Ahead::default(),
            stream,
            has_kept: AtomicBool::new(false),
            keys: Keys::default(),
            routes: Routes::new(),
            next: AtomicUsize::new(start),
            waiting: AtomicUsize::new(0),
            backlog_demand: AtomicUsize::new(0),
            state: Mutex::new(state),
            gate: Gate::default(),
            taps: Taps::default(),
            changes: Changes::default(),
            receivers: AtomicUsize::new(0),
            only_receiver: OnceLock::new(),
            has_workers: AtomicBool::new(false),
            policy: OnceLock::new(),
            has_dropped_letters: AtomicBool::new(false),
            has_given_up: AtomicBool::new(false),
            timer: Timer::default(),
            max_message,
        })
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

    /// Whether this node or a peer has given up any lane of the router.
    pub(crate) fn has_given_up(&self) -> bool {
        self.has_given_up.load(Ordering::Acquire)
    }

    /// Waits until the router is closed.
    pub(crate) async fn closed(&self) {
        self.changes.wait_until(|| self.is_closed()).await;
    }

    /// Whether the membership view has receivers of the namespace that the senders choose from. Always `true` for a
    /// private channel: without its receiver, the router is closed.
    pub(crate) fn has_receivers(&self) -> bool {
        self.receivers.load(Ordering::Relaxed) > 0 || self.only_receiver().is_some()
    }
}
