//! Another node as this node sees it: the connection to it, if there is one, and the lanes in both directions.
//!
//! A [`Peer`] outlives its connections. Most calls name theirs by its [`ConnectionNumber`], and what comes too late is
//! dropped.
//!
//! A peer also outlives the node's processes. A *boot* id names one process, and the *incarnation* is a counter that
//! tells the later of two. A node is *listed* while the membership view has it.
//!
//! # Who calls what
//!
//! 1. The registry creates the peer when a request, a router or an incoming connection first names the node.
//! 2. A router [opens](Peer::open) a lane, or the membership [sends a request](Peer::send_request). Each then calls
//!    [`dial_if_wanted`](Peer::dial_if_wanted), whose task dials until there is a connection (`dial`). Meanwhile it
//!    asks other nodes to have the peer call back (`call_back`), or to relay (`relay`). The peer may also dial first
//!    (`accept`).
//! 3. Whoever has the peer's hello calls [`establish`](Peer::establish), which makes the connection the current one and
//!    moves the lanes to it, and then spawns [`serve`](Peer::serve) (`peer/connection`).
//! 4. While the connection lasts, its tasks call the peer as their [`Endpoint`](crate::link::Endpoint)
//!    (`peer/control`).
//!    - The reader passes each frame on: what a receiver says about an outgoing lane to `peer/lanes`, the frames of an
//!      incoming lane to `incoming`, and the others to `requests` and `tree`.
//!    - The writer asks for the credit of incoming lanes. It polls outgoing lanes itself, so sending a message takes no
//!      lock of the peer.
//!    - The monitor reports the peer's health after each heartbeat period, which also drives all periodic work.
//!
//!    Inboxes answer the peer's lanes through [`Upstream`](crate::inbox::Upstream) (`incoming`).
//! 5. `serve` ends with [`on_disconnected`](Peer::on_disconnected), which detaches the lanes. If a connection is still
//!    wanted, step 2 follows. Refused dials may show that the process is gone (`peer/presumption`).
//! 6. After `times.lane` without a connection, all lanes are [given up](Peer::give_up). Workers may still finish the
//!    jobs of such lanes, which `peer/late` reports and `peer/lost_jobs` settles.
//! 7. The registry forgets a peer that is neither in the view nor [in use](Peer::is_in_use).
//!
//! A node that shuts down waits for [`wait_until_lanes_have_ended`](Peer::wait_until_lanes_have_ended), and then calls
//! [`finish`](Peer::finish).
//!
//! # Locks
//!
//! The state is in the parts of [`PeerState`], in [`InLanes`] and in [`RequestTable`]. The methods of `Peer` lock them,
//! and carry out what follows for lanes, inboxes and routers.
//!
//! The order is `transition_lock`, a router, `state`, a lane or an inbox, `incoming`, and the outbox. A lane's events
//! call its router, so the methods copy the lanes out of `state` and release it first. Likewise they release `incoming`
//! before they lock an inbox.

mod connection;
mod control;
mod detector;
mod heartbeats;
mod lanes;
mod late;
mod link;
mod lost_jobs;
mod metrics;
mod out_lanes;
mod presumption;
mod route;
mod wants;

use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::Instant,
};
use tracing::{Span, info_span};

use super::{
    OutLane, Shared, call_back::OtherPeers, dial::DialState, in_lanes::InLanes,
    relay::MAX_RELAYED_PARCELS, requests::RequestTable, senders::SenderRequests,
};
use crate::{
    Addr, Boot, Held, LinkState, LogLimit, NodeEntry, NodeId, PeerInfo,
    changes::Changes,
    id::ConnectionNumber,
    inbox::Inbox,
    link::Outbox,
    metrics::PeerCounters,
    wire::{Control, Hello},
};

pub(super) use connection::{Established, Path, Role};
use detector::{FailureDetector, Port};
use heartbeats::Heartbeats;
pub(crate) use lanes::stop_lane;
pub(crate) use late::LATE_JOBS_KEPT;
pub(super) use late::LateOutcomes;
use link::Link;
use lost_jobs::LostJobs;
pub use metrics::Outage;
use out_lanes::OutLanes;
pub use presumption::PROXIED_TAG;
use wants::Wants;

/// Another node that this node is, was, or wants to be connected to.
///
/// A connection begins and ends in `state`, under `transition_lock`. `outbox` and `up` are updated in the same step,
/// for code that must not wait for these locks: senders read the outbox, and tasks await the next connection.
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    /// When this node first heard of the peer.
    pub(super) known_since: Instant,
    pub(super) shared: Arc<Shared>,
    /// The registry, which has the other peers of this node. Weak, as the registry holds this peer.
    pub(super) others: Weak<dyn OtherPeers>,

    pub(super) state: Mutex<PeerState>,
    /// Held while a connection is established or ends, so that all consequences are applied in one step.
    transition_lock: Mutex<()>,
    /// The send queue of the current connection.
    outbox: ArcSwapOption<Outbox>,
    /// The number of the current connection.
    up: watch::Sender<ConnectionNumber>,
    pub(super) incoming: Mutex<InLanes>,

    /// Notified when the membership view has a new entry for the peer: its address may have changed.
    pub(super) listed: Notify,
    /// Notified when either node begins to use a connection that was idle.
    used: Notify,
    /// Notified when a lane is removed, for a shutdown that waits for the end of all lanes.
    pub(super) fewer_lanes: Notify,

    pub(super) requests: Mutex<RequestTable>,
    pub(super) sender_requests: SenderRequests,
    /// When this node has last dialled the peer in order to forward a call-back request. It is locked during that dial.
    pub(super) dialled_for_other: tokio::sync::Mutex<Option<Instant>>,
    /// Limits the number of the peer's parcels that this node relays at a time.
    pub(super) relaying: Arc<Semaphore>,

    /// Inboxes whose pending acknowledgements are sent at the next heartbeat.
    inboxes_to_flush: Mutex<Vec<Weak<Inbox>>>,
    /// Lanes that were idle, and release their spare memory at the next heartbeat.
    idle_lanes: Mutex<Vec<Weak<OutLane>>>,
    /// Lanes that the peer did not know or has rejected. Their routers may replace them at the next heartbeat.
    lanes_to_replace: Mutex<Vec<Arc<OutLane>>>,
    /// Notified when the peer says whether [late](InLanes::late) jobs count.
    late_answered: Changes,

    pub(super) counters: Arc<PeerCounters>,
    /// Limits log lines that this peer can cause.
    pub(crate) log: LogLimit,
    span: Span,
}

/// The parts of a peer that change together when a connection begins or ends, and therefore share a lock.
#[derive(Default)]
pub(super) struct PeerState {
    pub(super) dial: DialState,
    pub(super) link: Link,
    pub(super) outgoing: OutLanes,
    lost_jobs: LostJobs,
    heartbeats: Heartbeats,
    pub(super) detector: FailureDetector,
    pub(super) wants: Wants,
}

impl PeerState {
    /// Whether this node has a connection to the peer, or is dialling it.
    fn is_awaited(&self) -> bool {
        self.link.is_connected() || self.dial.is_dialling()
    }
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peer").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Peer {
    /// The [kind](Self::may_log) of the log lines about connections that come and go. These lines are no warnings.
    pub(crate) const LINK: &'static str = "link";

    /// Creates a peer without an address or a connection.
    pub(super) fn new(
        id: NodeId,
        known_since: Instant,
        shared: Arc<Shared>,
        others: Weak<dyn OtherPeers>,
    ) -> Arc<Self> {
        let span = info_span!(parent: &shared.span, "peer", %id);
        Arc::new(Self {
            id,
            known_since,
            shared,
            others,
            state: Mutex::default(),
            transition_lock: Mutex::default(),
            outbox: ArcSwapOption::empty(),
            up: watch::Sender::new(ConnectionNumber::NONE),
            incoming: Mutex::default(),
            listed: Notify::new(),
            used: Notify::new(),
            fewer_lanes: Notify::new(),
            requests: Mutex::default(),
            sender_requests: SenderRequests::default(),
            dialled_for_other: tokio::sync::Mutex::default(),
            relaying: Arc::new(Semaphore::new(MAX_RELAYED_PARCELS)),
            inboxes_to_flush: Mutex::default(),
            idle_lanes: Mutex::default(),
            lanes_to_replace: Mutex::default(),
            late_answered: Changes::default(),
            counters: Arc::default(),
            log: LogLimit::default(),
            span,
        })
    }

    /// Spawns a task of the node whose log lines belong to this peer. A shutdown waits until it has ended.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.shared.spawn_in(&self.span, task)
    }

    /// Counts a log line of this kind. Returns `Some` if it may be written, with the number of lines that were
    /// suppressed before it. Peers that are not in the membership view share one limit, as an attacker can use any
    /// number of ids.
    pub(super) fn may_log(&self, kind: &'static str) -> Option<Held> {
        let is_listed = self.shared.view.borrow().nodes.contains_key(&self.id);
        if !is_listed {
            return self.shared.log.pass(kind);
        }

        let held = self.log.pass(kind);
        if held.is_none() {
            // The node later logs how many lines it has suppressed, and looks only at these peers.
            self.shared.noisy.lock().insert(self.id);
        }
        held
    }

    /// Handles a new entry in the membership view. Wakes the dialling task, because the address may have changed, and
    /// closes any connection to an earlier process: that process may have died without closing it, and the connection
    /// would prevent dialling the new one. A process that was removed from the view and returns with a higher
    /// incarnation keeps its connection and its remaining lanes.
    pub(super) fn on_listed(&self, listed: &NodeEntry) {
        self.set_addr(&listed.addr);
        self.listed.notify_one();

        let state = self.state.lock();
        if let Some(known) = state.link.hello()
            && known.boot != listed.boot
            && known.incarnation < listed.incarnation
        {
            state.link.close();
        }
    }

    /// The number of the current or last connection.
    pub(super) fn connection(&self) -> ConnectionNumber {
        self.state.lock().link.connection()
    }

    /// The outbox of the current connection.
    pub(crate) fn outbox(&self) -> Option<Arc<Outbox>> {
        self.outbox.load_full()
    }

    /// The outbox of the current connection, unless that connection is relayed.
    pub(super) fn direct_outbox(&self) -> Option<Arc<Outbox>> {
        // The outbox is read first: a connection is marked as relayed before its outbox is published.
        let outbox = self.outbox()?;
        let relayed = self.state.lock().link.last_relayed();
        (outbox.connection != relayed).then_some(outbox)
    }

    /// The outbox of `connection`, if that is the current one.
    pub(super) fn outbox_of(&self, connection: ConnectionNumber) -> Option<Arc<Outbox>> {
        self.outbox().filter(|outbox| outbox.connection == connection)
    }

    /// Sends a control message in the current connection, if there is one.
    pub(super) fn control(&self, control: Control) {
        if let Some(outbox) = self.outbox() {
            outbox.control(control);
        }
    }

    /// Sends a control message in `connection`. Discards it if that is not the current one.
    pub(super) fn control_in(&self, connection: ConnectionNumber, control: Control) {
        if let Some(outbox) = self.outbox_of(connection) {
            outbox.control(control);
        }
    }

    /// Whether there is a connection to the peer.
    pub(crate) fn is_up(&self) -> bool {
        *self.up.borrow() != ConnectionNumber::NONE
    }

    /// Whether there is a connection to a process that advertises `addr`.
    pub(super) fn is_up_at(&self, addr: &Addr) -> bool {
        self.is_up() && self.state.lock().link.hello().is_some_and(|hello| hello.addr == *addr)
    }

    /// Watches the number of the current connection.
    pub(crate) fn watch_up(&self) -> watch::Receiver<ConnectionNumber> {
        self.up.subscribe()
    }

    /// The process of the peer that this node was connected to last.
    pub(super) fn boot(&self) -> Option<Boot> {
        self.state.lock().link.boot()
    }

    /// Returns the peer's identity from its last handshake.
    pub(super) fn info(&self) -> Option<PeerInfo> {
        self.state.lock().link.hello().map(info_of)
    }

    /// When the last connection to the peer ended. `None` if there is one now, if one is needed, or if there never was
    /// one.
    pub(super) fn unused_since(&self) -> Option<Instant> {
        let state = self.state.lock();
        if state.is_awaited() || !state.outgoing.is_empty() {
            return None;
        }
        let disconnected_at = state.link.disconnected_at()?;
        drop(state);

        if self.requests.lock().has_waiting() {
            return None;
        }
        Some(disconnected_at)
    }

    /// Whether this peer must be kept. That is the case while it has a connection, lanes, requests, or tombstones (the
    /// unconfirmed ends of incoming lanes), and while it may return to settle jobs that were finished after their lane
    /// had been given up.
    pub(super) fn is_in_use(&self) -> bool {
        let state = self.state.lock();
        let is_needed =
            state.is_awaited() || !state.outgoing.is_empty() || self.awaits_late_jobs(&state);
        let is_given_up = state.link.is_given_up;
        drop(state);

        // Tombstones are kept for a process that may ask for them. A peer that this node has given up has been
        // disconnected for so long that it has given up its lanes too, so only open lanes count then.
        let incoming = self.incoming.lock();
        let has_incoming = if is_given_up {
            incoming.open_count() > 0
        } else {
            !incoming.is_empty()
        };
        drop(incoming);

        is_needed || has_incoming || self.requests.lock().has_waiting()
    }

    /// Whether there are open lanes from or to the peer.
    fn has_lanes(&self) -> bool {
        let has_outgoing = !self.state.lock().outgoing.is_empty();
        has_outgoing || self.incoming.lock().open_count() > 0
    }

    /// Called when a lane was opened. Ends the slow heartbeats of an idle connection, because both nodes must detect
    /// each other's silence quickly from now on.
    pub(super) fn on_used(&self) {
        if self.state.lock().heartbeats.sent_idle() {
            self.used.notify_one();
        }
    }

    /// Publishes the state of the connection to the membership, if the peer was ever connected.
    fn publish(&self) {
        let state = self.state.lock();
        let Some(boot) = state.link.boot() else {
            return;
        };

        let link = LinkState {
            boot,
            alive: state.link.is_heard(),
            version: state.heartbeats.version(),
            round_trip: state.heartbeats.round_trip(),
        };
        // The lock is still held, so that an older state cannot replace a newer one.
        self.shared.publish(self.id, link);
    }

    /// Registers an inbox whose pending acknowledgements are sent at the next heartbeat, or when the connection ends.
    /// Returns false without a connection.
    pub(super) fn flush_at_heartbeat(&self, inbox: &Weak<Inbox>) -> bool {
        // The connection is checked under the lock of the list. If it ends after the check, the flush that follows its
        // end finds the inbox.
        let mut inboxes_to_flush = self.inboxes_to_flush.lock();
        let is_connected = self.outbox().is_some();
        if is_connected {
            inboxes_to_flush.push(inbox.clone());
        }
        is_connected
    }

    /// Makes the inboxes that were registered for the next heartbeat to this peer send their pending acknowledgements,
    /// to all sending nodes.
    fn flush_inboxes(&self) {
        let inboxes_to_flush = std::mem::take(&mut *self.inboxes_to_flush.lock());
        for inbox in inboxes_to_flush.iter().filter_map(Weak::upgrade) {
            inbox.flush_acks();
        }
    }
}

/// Converts the `Hello` of a peer's last handshake into the description that the membership gets.
pub(super) fn info_of(hello: &Hello) -> PeerInfo {
    let Hello { node: id, boot, incarnation, addr, cluster, .. } = hello.clone();
    PeerInfo { id, boot, incarnation, addr, cluster }
}
