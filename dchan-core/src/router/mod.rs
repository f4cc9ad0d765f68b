//! Routing and load balancing: assigns each message of a namespace to one of its receivers.
//!
//! All senders of a namespace on a node that have the same [routing options](choice) share one router. It has four
//! parts:
//!
//! - [`receivers`] maintains a lane to each receiver in the membership view.
//! - [`selection`] chooses the lane for the next message.
//! - [`admission`] decides whether a lane may accept another message, and queues the senders that must wait.
//! - [`outcome`] tracks the outcomes of messages, and reroutes or retries them.
//!
//! The circuit [`breaker`] temporarily excludes receivers at which jobs or calls keep failing.
//!
//! A lane leads to a receiver in another process ([`OutLane`]) or in this one ([`LocalLane`]).

mod admission;
mod breaker;
mod broadcast;
mod choice;
mod encode;
mod gate;
mod keys;
mod local;
mod metrics;
mod outcome;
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
use tokio::time::Instant;

use self::{
    admission::{Line, Restricted},
    breaker::{Breaker, count_failures},
    broadcast::{Kept, Stalls},
    gate::Gate,
    keys::{Keys, SlotLanes},
    outcome::{DelayedMessages, Flushes, RequeuedMessages},
    receivers::{RemovedLane, Routes},
    taps::Taps,
};
use crate::{
    Namespace, NodeId, ReceiverId,
    changes::Changes,
    lane::{Ledger, ReceiptCell, Requeued},
    peers::{Ahead, LaneOwner, Missing, OutLane, OutLaneState, Peers, TakeBack},
};

pub use self::choice::Pick;
pub(crate) use self::{
    admission::must_yield,
    choice::Choice,
    encode::{is_encoding, is_sending, pass},
    local::LocalLane,
    outcome::{AttemptRules, Pauses, Policy},
    receivers::follow_round_trips,
    selection::{OpenCall, Outgoing, Reserved, Unassigned, receipt_for},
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
    /// How many messages have left a lane and need another one.
    requeued: AtomicUsize,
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
    settled: Changes,
    /// How many receivers of the namespace the membership view has that the senders choose from.
    receivers: AtomicUsize,
    /// The receiver of a private channel, which is not in the membership view, and its node.
    only_receiver: OnceLock<(ReceiverId, NodeId)>,
    /// Notified when a lane was added, removed or answered, and when the router is closed.
    readiness: Changes,
    /// Some lanes lead to workers, to which unneeded slots must be returned.
    pub(crate) has_workers: AtomicBool,
    pub(crate) policy: OnceLock<Policy>,
    /// The router has logged that it drops dead letters.
    has_dropped_letters: AtomicBool,
    /// When a task will [look at the messages without a lane](Self::look_again_at).
    next_look: Mutex<Option<Instant>>,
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

    /// Whether the lane has credit for a message, besides those of permits. Requests none.
    fn has_credit(&self) -> bool {
        match self {
            Self::Remote(lane) => lane.read(|out| out.admission() != Err(Missing::Credit)),
            Self::Local(lane) => lane.credit() > 0,
        }
    }

    /// Whether the receiver may understand the message: older ones know no schemas.
    fn understands(&self, message: &Requeued) -> bool {
        match self {
            Self::Remote(lane) if message.needs_schemas() => {
                lane.read(|out| !out.lane.is_attached() || out.lane.takes_schemas())
            }
            _ => true,
        }
    }

    /// Whether the receiver will compare the type of a message that had another lane before with its own. Also `true`
    /// while it has not answered.
    fn can_describe(&self, message: &Requeued) -> bool {
        match self {
            Self::Remote(lane) => {
                lane.read(|out| !out.lane.is_attached() || out.lane.can_describe(message))
            }
            Self::Local(lane) => lane.can_describe(message),
        }
    }
}

/// The mutable state of a router: its lanes, the messages without a lane, and the ledgers of ended lanes.
struct State {
    /// The lanes that accept new messages. Sorted, so that a run can be repeated exactly.
    lanes: BTreeMap<ReceiverId, Route>,
    /// The lanes of messages with keys.
    slots: SlotLanes,
    /// Lanes to receivers that have left the view, until their last message is settled.
    draining: Vec<Route>,
    requeued: RequeuedMessages,
    delayed: DelayedMessages,
    flushes: Flushes,
    /// The number of the next broadcast. From 1 on.
    next_copy: u64,
    /// The last broadcast, if new receivers get it.
    kept: Option<Arc<dyn Kept>>,
    stalls: Stalls,
    /// The sum of the ledgers of lanes that have ended.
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
        let max_message = peers.shared.config.limits.message;
        let requeued = RequeuedMessages::new(peers.shared.budget.clone());
        let delayed = DelayedMessages::new(peers.shared.job_budget.clone(), random);
        let (lanes, slots, draining, flushes, retired) = Default::default();
        let (ended, handles, retiring) = (false, 0, false);
        let (next_copy, kept) = (1, None);
        let state = State {
            lanes,
            slots,
            draining,
            requeued,
            delayed,
            flushes,
            next_copy,
            kept,
            stalls: Stalls::default(),
            retired,
            ended,
            handles,
            retiring,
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
            requeued: AtomicUsize::new(0),
            state: Mutex::new(state),
            gate: Gate::default(),
            taps: Taps::default(),
            settled: Changes::default(),
            receivers: AtomicUsize::new(0),
            only_receiver: OnceLock::new(),
            readiness: Changes::default(),
            has_workers: AtomicBool::new(false),
            policy: OnceLock::new(),
            has_dropped_letters: AtomicBool::new(false),
            next_look: Mutex::default(),
            max_message,
        })
    }

    /// Accepts no more messages. Senders that wait get an error. Messages that were accepted before are not affected.
    pub(crate) fn close(&self) {
        self.gate.close();
        self.line.close();
        self.readiness.on_change();
    }

    /// Whether the router accepts no more messages, so that senders must return an error.
    pub(crate) fn is_closed(&self) -> bool {
        self.gate.is_closed()
    }

    /// Waits until the router is closed.
    pub(crate) async fn closed(&self) {
        self.readiness.wait_until(|| self.is_closed()).await;
    }

    /// Whether the membership view has receivers of the namespace that the senders choose from. Always `true` for a
    /// private channel: without its receiver, the router is closed.
    pub(crate) fn has_receivers(&self) -> bool {
        self.receivers.load(Ordering::Relaxed) > 0 || self.only_receiver().is_some()
    }
}

impl LaneOwner for Router {
    /// Gives the credit to messages that need another lane, then wakes the first waiting sender if there is more.
    fn credit_changed(&self, lane: &Arc<OutLane>) {
        if self.choice.for_queue && !self.has_found_worker(lane) {
            return;
        }
        self.on_jobs_done(lane.receiver, || lane.read(|out| out.lane.ledger().taken));
        if self.has_pauses.load(Ordering::Relaxed) && !lane.read(OutLaneState::is_answered) {
            // It may have been the last that does not fail.
            self.look_again_at(Instant::now());
        }
        self.place_requeued();
        let may_send = lane.update(|out| {
            if out.lane.leads_to_worker() {
                self.has_workers.store(true, Ordering::Relaxed);
                out.hold_as_jobs(&self.peers.shared.job_budget);
            }
            self.credit_needed_at(lane.receiver) > 0 && out.admit_or_ask()
        });
        if may_send {
            self.line.wake_first();
        }
        if lane.ahead.next_copy.load(Ordering::Relaxed) == 0 {
            self.give_kept();
        }
        if lane.ahead.has_missed.load(Ordering::Acquire) {
            self.catch_up(&Route::Remote(lane.clone()));
        }
        self.readiness.on_change();
    }

    /// Requeues the messages that `take` removes from the lane, and removes the lane if it has `ended`.
    fn take_back(&self, lane: &Arc<OutLane>, take: TakeBack<'_>, ended: bool) {
        let mut state = self.lock_requeued();
        let mut failures = 0;
        let (ledger, given_up) = lane.update(|out| {
            let messages = take(&mut out.lane);
            failures = count_failures(&messages);
            // Before the lane returns its memory, so that no new message can take that.
            let given_up = self.requeue(&mut state, messages, lane.receiver);
            state.publish();
            out.on_less();
            (out.lane.ledger(), given_up)
        });
        let it = |route: &Route| matches!(route, Route::Remote(known) if Arc::ptr_eq(known, lane));
        let removed = if ended { self.remove(&mut state, lane.receiver, it) } else { None };
        if removed.is_some() {
            state.retired += ledger;
        }
        drop(state);
        self.on_jobs_failed(lane.receiver, failures, ledger.taken);
        self.give_up(given_up);
        self.place_requeued();
        self.on_settled();
        if removed == Some(RemovedLane::Draining) {
            self.reopen(lane.receiver);
        }
    }

    /// Wakes the tasks that wait until messages are settled.
    fn settled(&self) {
        self.settled.on_change();
    }

    fn waiting(&self, receiver: ReceiverId) -> u64 {
        self.credit_needed_at(receiver)
    }

    /// Unblocks messages that were waiting for the receiver, if it has never responded.
    fn unreachable(&self, lane: &OutLane) {
        if lane.kind().is_none() {
            self.lock_requeued().requeued.on_lanes_changed();
            self.place_requeued();
            self.readiness.on_change();
        }
    }

    /// Abandons the lane if it has messages and all of them can be redelivered, or if they are requests, whose callers
    /// then learn that the server is lost. Otherwise it waits for the peer, which may still be alive. It also waits for
    /// a private channel, whose only receiver would mistake this for the end of the channel.
    fn presumed_gone(&self, lane: &Arc<OutLane>) {
        let can_move = |out: &OutLaneState| out.lane.unsettled() > 0 && out.lane.may_redeliver();
        let may_give_up = self.only_receiver().is_none() && lane.read(can_move);
        if self.namespace.is_service() || may_give_up {
            lane.peer().inspect(|peer| peer.give_up_lane(lane));
        }
        // Broadcasts do not wait for a process that is lost.
        self.readiness.on_change();
    }

    fn done_late(&self, receipts: &[Arc<ReceiptCell>]) -> Vec<bool> {
        self.settle_late(receipts)
    }

    /// Opens another lane if the membership view still has the receiver.
    fn lost(&self, lane: &OutLane) {
        self.reopen(lane.receiver);
    }
}
