//! Another node as this node sees it: the connection to it, if there is one, and the lanes in both directions.
//!
//! A [`Peer`] outlives its connections. Most calls name theirs by its [`ConnectionNumber`], and what comes too late is
//! dropped.
//!
//! A peer also outlives the node's processes. A *boot* id names one process, and the *incarnation* is a counter that
//! tells the later of two. A node is *listed* while the membership view has it.
//!
//! # Parts
//!
//! The state is in parts with private fields. The comment on each says what it touches. Only the current connection and
//! the log limit are shared among them.
//!
//! | part | what it owns |
//! |---|---|
//! | [`PeerState`] | what changes together when a connection begins or ends: the link, the outgoing lanes, the failure detector |
//! | [`CurrentConnection`] | the outbox and the number of the current connection, which are read without the locks below |
//! | [`IncomingLanes`] | the incoming lanes, and the jobs that were finished after their lane had been given up |
//! | [`PeerRequests`] | the open requests in both directions |
//! | [`PeerStreams`] | the way to the streams of broadcasts that the peer sends or follows |
//! | [`DeferredWork`] | what waits for the next heartbeat |
//! | [`PeerLog`] | the limit on log lines |
//!
//! Only this file and its children `connection`, `control`, `incoming`, `outgoing` and `presumption` see the parts.
//! They lock them, and carry out what follows for lanes, inboxes and routers. The tasks and limits in `dial`,
//! `call_back`, `relay` and `senders` use the peer's methods, as routers do.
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
//!    - The reader passes each frame on: what a receiver says about an outgoing lane to `peer/outgoing`, the frames of
//!      an incoming lane to `peer/incoming`, and the others to the requests and the streams.
//!    - The writer asks for the credit of incoming lanes. It polls outgoing lanes itself, so sending a message takes no
//!      lock of the peer.
//!    - The monitor reports the peer's health after each heartbeat period, which also drives all periodic work.
//!
//!    Inboxes answer the peer's lanes through [`Upstream`](crate::inbox::Upstream) (`peer/incoming`).
//! 5. `serve` ends with [`on_disconnected`](Peer::on_disconnected), which detaches the lanes. If a connection is still
//!    wanted, step 2 follows. Refused dials may show that the process is gone (`peer/presumption`).
//! 6. After `times.lane` without a connection, all lanes are [given up](Peer::give_up). Workers may still finish the
//!    jobs of such lanes, which `peer/incoming` reports and `peer/outgoing` settles.
//! 7. The registry forgets a peer that is neither in the view nor [in use](Peer::is_in_use).
//!
//! A node that shuts down waits for [`wait_until_lanes_have_ended`](Peer::wait_until_lanes_have_ended), and then calls
//! [`finish`](Peer::finish).
//!
//! # Locks
//!
//! The order is `transition_lock`, a router, `state`, a lane or an inbox, the table of `incoming`, and the outbox. The
//! lock of `requests` comes after `state` and before the outbox. A lane's events call its router, so the methods copy
//! the lanes out of `state` and release it first.

mod connection;
mod control;
mod deferred;
mod incoming;
mod outgoing;
mod presumption;
mod state;

use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, futures::Notified, watch},
    time::{Instant, timeout},
};
use tracing::{Span, info_span};

use super::{
    SenderRequest, Shared,
    call_back::{ForwardDials, OtherPeers},
    current::CurrentConnection,
    incoming::IncomingLanes,
    late::LATE_JOBS_KEPT,
    log::PeerLog,
    relay::RelayRequests,
    requests::PeerRequests,
    senders::SenderRequests,
    tree::PeerStreams,
};
use crate::{
    Addr, Ask, Boot, Held, Namespace, NodeEntry, NodeId, PeerInfo, ReceiverId,
    id::ConnectionNumber,
    link::{Alert, AlertGuard, Outbox},
    metrics::{PeerCounters, PeerMetrics},
    wire::Hello,
};

pub(super) use connection::{Established, Role};
use deferred::DeferredWork;
pub(crate) use outgoing::stop_lane;
pub use presumption::PROXIED_TAG;
pub(super) use state::{DialReason, Path};
use state::{PeerState, Task};

/// Another node that this node is, was, or wants to be connected to.
///
/// A connection begins and ends in `state`, under `transition_lock`. `current` is updated in the same step, for code
/// that must not wait for these locks: senders read the outbox, and tasks await the next connection.
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    /// When this node first heard of the peer.
    pub(super) known_since: Instant,
    pub(super) shared: Arc<Shared>,
    /// The registry, which has the other peers of this node. Weak, as the registry holds this peer.
    pub(super) others: Weak<dyn OtherPeers>,
    pub(crate) log: Arc<PeerLog>,
    span: Span,
    counters: Arc<PeerCounters>,

    /// Held while a connection is established or ends, so that all consequences are applied in one step.
    transition_lock: Mutex<()>,
    state: Mutex<PeerState>,
    current: Arc<CurrentConnection>,
    streams: PeerStreams,
    incoming: IncomingLanes,
    requests: PeerRequests,
    deferred: DeferredWork,

    sender_requests: SenderRequests,
    forward_dials: ForwardDials,
    relay_requests: RelayRequests,

    /// Notified when the membership view has a new entry for the peer: its address may have changed.
    listed: Notify,
    /// Raised when this node begins to wait for the peer. The lanes to it share this.
    pub(super) alert: Arc<Alert>,
    /// Notified when a lane is removed, for a shutdown that waits for the end of all lanes.
    fewer_lanes: Arc<Notify>,
}

/// The state of a peer from which nothing arrives.
#[derive(Clone, Copy, Debug)]
pub struct Outage {
    /// The time since the peer was last heard.
    pub silent: Duration,
    /// Whether this node has a connection to the peer, or is dialling it. If not, the peer may have been back for long.
    pub is_awaited: bool,
    /// Whether the peer ended its last connection with a graceful shutdown.
    pub has_left: bool,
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
        let current = Arc::new(CurrentConnection::default());
        let log = Arc::new(PeerLog::new(id, shared.clone()));
        let fewer_lanes = Arc::new(Notify::new());

        Arc::new(Self {
            id,
            known_since,
            shared: shared.clone(),
            others: others.clone(),
            log: log.clone(),
            span,
            counters: Arc::default(),
            transition_lock: Mutex::default(),
            state: Mutex::default(),
            current: current.clone(),
            streams: PeerStreams::new(id, shared.clone(), others, current.clone()),
            requests: PeerRequests::new(current.clone(), shared.config.limits.questions),
            incoming: IncomingLanes::new(id, shared, current, log, fewer_lanes.clone()),
            deferred: DeferredWork::default(),
            sender_requests: SenderRequests::default(),
            forward_dials: ForwardDials::default(),
            relay_requests: RelayRequests::default(),
            listed: Notify::new(),
            alert: Arc::default(),
            fewer_lanes,
        })
    }

    /// Spawns a task of the node whose log lines belong to this peer. A shutdown waits until it has ended.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.shared.spawn_in(&self.span, task)
    }

    /// Counts a log line of this kind. Returns `Some` if it [may be written](PeerLog::pass).
    pub(super) fn may_log(&self, kind: &'static str) -> Option<Held> {
        self.log.pass(kind)
    }

    /// The address to dial. `None` if it is not known yet.
    pub(super) fn addr(&self) -> Option<Addr> {
        self.state.lock().addr().cloned()
    }

    pub(super) fn has_addr(&self, addr: &Addr) -> bool {
        self.state.lock().addr() == Some(addr)
    }

    /// Sets the address to dial. Called when the membership view or a request of the membership names one, or when the
    /// peer asks to be dialled.
    pub(super) fn set_addr(&self, addr: &Addr) {
        self.state.lock().set_addr(addr);
    }

    /// Handles a new entry in the membership view. Wakes the dialling task, because the address may have changed, and
    /// closes any connection to an earlier process: that process may have died without closing it, and the connection
    /// would prevent dialling the new one. A process that was removed from the view and returns with a higher
    /// incarnation keeps its connection and its remaining lanes.
    pub(super) fn on_listed(&self, listed: &NodeEntry) {
        self.set_addr(&listed.addr);
        self.listed.notify_one();

        let state = self.state.lock();
        if let Some(known) = state.link().hello()
            && known.boot != listed.boot
            && known.incarnation < listed.incarnation
        {
            state.link().close();
        }
    }

    /// Waits until the membership view has a [new entry](Self::on_listed) for the peer. Only the dialling task may
    /// call this.
    pub(super) fn listed(&self) -> Notified<'_> {
        self.listed.notified()
    }

    /// The number of the current or last connection.
    pub(super) fn connection(&self) -> ConnectionNumber {
        self.state.lock().link().connection()
    }

    /// The outbox of the current connection.
    pub(crate) fn outbox(&self) -> Option<Arc<Outbox>> {
        self.current.outbox()
    }

    /// The outbox of the current connection, unless that connection is relayed.
    pub(super) fn direct_outbox(&self) -> Option<Arc<Outbox>> {
        // The outbox is read first: a connection is marked as relayed before its outbox is published.
        let outbox = self.outbox()?;
        let relayed = self.state.lock().link().last_relayed();
        (outbox.connection != relayed).then_some(outbox)
    }

    /// Whether there is a connection to the peer.
    pub(crate) fn is_up(&self) -> bool {
        self.current.is_up()
    }

    /// Whether there is a connection to a process that advertises `addr`.
    pub(super) fn is_up_at(&self, addr: &Addr) -> bool {
        self.is_up() && self.state.lock().link().hello().is_some_and(|hello| hello.addr == *addr)
    }

    /// Watches the number of the current connection.
    pub(crate) fn watch_up(&self) -> watch::Receiver<ConnectionNumber> {
        self.current.watch()
    }

    /// Waits until there is a connection to the peer.
    pub(super) async fn wait_until_up(&self) {
        let mut up = self.watch_up();
        // This cannot fail, because the peer owns the sending half.
        let _connected = up.wait_for(|up| *up != ConnectionNumber::NONE).await;
    }

    /// Returns whether the current or last connection to this process of the peer is a direct one. So a process that
    /// was connected directly until it ended still counts as direct.
    ///
    /// Without a connection, this dials the peer for a while, so that later calls know more. It waits for `patience` if
    /// that connection would decide the answer.
    pub(crate) async fn is_direct(self: &Arc<Self>, process: Boot, patience: Duration) -> bool {
        let until = Instant::now() + self.shared.config.times.handshake;
        self.dial_until(DialReason::Route, until);

        if self.state.lock().link().is_direct_to(process) {
            return true;
        }

        let _is_up = timeout(patience, self.wait_until_up()).await.is_ok();
        self.state.lock().link().is_direct_to(process)
    }

    /// The process of the peer that this node was connected to last.
    pub(super) fn boot(&self) -> Option<Boot> {
        self.state.lock().link().boot()
    }

    /// Returns the peer's identity from its last handshake.
    pub(super) fn info(&self) -> Option<PeerInfo> {
        self.state.lock().link().hello().map(info_of)
    }

    /// Sends a request, now or as soon as there is a connection. The caller gets `RequestError::Unreachable` if a dial
    /// fails before that, and `RequestError::Busy` at once if too many requests to the peer have no answer yet.
    pub(super) fn send_request(self: &Arc<Self>, ask: Ask) {
        let is_accepted = self.requests.push(ask);
        if !is_accepted {
            return;
        }

        self.send_waiting();
        if !self.is_up() {
            self.dial_if_wanted();
        }
    }

    /// Sends the requests that wait for a connection, if there is one now.
    pub(super) fn send_waiting(&self) {
        self.requests.send_waiting();
    }

    /// Repeats a request until the peer has answered, so the caller needs a timeout.
    pub(crate) async fn ask_about_senders(
        self: &Arc<Self>,
        at: &Addr,
        request: &SenderRequest,
    ) -> bool {
        self.sender_requests.ask(self, at, request).await
    }

    /// When the last connection to the peer ended. `None` if there is one now, if one is needed, or if there never was
    /// one.
    pub(super) fn unused_since(&self) -> Option<Instant> {
        let state = self.state.lock();
        if state.is_awaited() || !state.outgoing().is_empty() {
            return None;
        }
        let disconnected_at = state.link().disconnected_at()?;
        drop(state);

        if self.requests.has_waiting() {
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
            state.is_awaited() || !state.outgoing().is_empty() || self.awaits_late_jobs(&state);
        let is_given_up = state.link().is_given_up();
        drop(state);

        // Tombstones are kept for a process that may ask for them. A peer that this node has given up has been
        // disconnected for so long that it has given up its lanes too, so only open lanes count then.
        let has_incoming = if is_given_up {
            self.incoming.counts().open > 0
        } else {
            !self.incoming.is_empty()
        };

        is_needed || has_incoming || self.requests.has_waiting()
    }

    /// Whether the peer may still return to report a late job of one of its workers, or to receive such a report from
    /// this node.
    fn awaits_late_jobs(&self, state: &PeerState) -> bool {
        let disconnected_at = state.link().disconnected_at();
        let is_recent = disconnected_at.is_some_and(|at| at.elapsed() < LATE_JOBS_KEPT);
        if !is_recent || state.detector().is_lost() {
            return false;
        }

        !state.lost_jobs().is_empty() || self.incoming.has_late_jobs()
    }

    /// Has the peer's silence noticed within `times.suspect` for as long as the result lives, even if the connection has
    /// only the lanes of subjects.
    pub(crate) fn keep_alert(&self) -> AlertGuard {
        self.alert.hold()
    }

    /// Whether the lanes from or to the peer need frequent heartbeats (rules `link-idle` and `link-alert`).
    fn has_busy_lanes(&self) -> bool {
        let has_incoming = self.incoming.counts().open > 0;
        let state = self.state.lock();
        if !has_incoming && state.outgoing().is_empty() {
            return false;
        }

        // If the heartbeats became rare while the peer is silent, it would take long to find out what has become of it.
        if state.link().is_suspect() || state.heartbeats().awaits_reply() {
            return true;
        }

        let has_had_calls = state.has_had_calls();
        let is_channel = |receiver: ReceiverId| {
            !receiver.serves_subjects()
                || (has_had_calls && receiver.counter == ReceiverId::ANSWERS)
        };
        if state.outgoing().receivers().any(is_channel) {
            return true;
        }
        let outgoing = state.outgoing().all();
        drop(state);

        self.incoming.has_lane_to(is_channel) || outgoing.iter().any(|lane| lane.awaits_receiver())
    }

    /// Called when a lane from or to the peer was opened. Ends the slow heartbeats of an idle connection, because both
    /// nodes may have to detect each other's silence quickly from now on.
    fn on_lane_opened(&self, namespace: &Namespace, receiver: ReceiverId) {
        let is_for_calls = namespace.is_service() || namespace.is_private();
        if is_for_calls && !receiver.serves_subjects() {
            self.state.lock().on_calls();
        }
        self.alert.raise();
    }

    /// Publishes the state of the connection to the membership, if the peer was ever connected.
    fn publish(&self) {
        let state = self.state.lock();
        let Some(link) = state.link_state() else {
            return;
        };

        // The lock is still held, so that an older state cannot replace a newer one.
        self.shared.publish(self.id, link);
    }

    /// The moving average of the round trips to the peer. `None` before the first one.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.counters.round_trips.lock().smoothed
    }

    /// Returns how long the peer has been silent, or `None` if it is not silent, or was never connected or dialled.
    pub(crate) fn silence(&self) -> Option<Duration> {
        self.state.lock().detector().presumption().silence()
    }

    /// Describes the silence of the peer, so that one which is missed can be told from one that has left, or that
    /// nobody needs. Returns `None` if the peer is not silent, or was never connected or dialled.
    pub(crate) fn outage(&self) -> Option<Outage> {
        let state = self.state.lock();
        Some(Outage {
            silent: state.detector().presumption().silence()?,
            is_awaited: state.is_awaited(),
            has_left: state.link().has_left(),
        })
    }

    /// Whether the connection is relayed, although the two processes were connected directly before. That tells a
    /// broken network from a firewall.
    pub(crate) fn is_detoured(&self) -> bool {
        self.state.lock().link().is_detoured()
    }

    /// The metrics of the connection to the peer, and of the lanes in both directions.
    pub(crate) fn metrics(&self) -> PeerMetrics {
        let queue = self.outbox().map(|outbox| outbox.metrics());
        let incoming = self.incoming.counts();
        let is_wanted = self.is_wanted();

        let state = self.state.lock();
        // A peer that nobody has tried to reach for long is not shown as silent: it may have been back for hours.
        let silence = state.detector().presumption().silence();
        let silent =
            silence.filter(|silent| state.is_awaited() || *silent < self.shared.config.times.lane);

        let counters = &self.counters;
        PeerMetrics {
            addr: state.addr().cloned(),
            up: state.link().is_connected(),
            // A request fails at the first failed dial, and the dialling task covers the time until the next one.
            needed: is_wanted || state.is_running(Task::Dial),
            suspect: state.link().is_connected() && state.link().is_suspect(),
            silent,
            sent: counters.sent.read(),
            received: counters.received.read(),
            round_trips: counters.round_trips.lock().clone(),
            links: counters.links.read(),
            cuts: counters.cuts.read(),
            dials_failed: counters.dials_failed.read(),
            protocol_errors: counters.protocol_errors.read(),
            given_up: counters.given_up.load(Ordering::Relaxed),
            queue: queue.unwrap_or_default(),
            lanes_out: state.outgoing().len(),
            lanes_in: incoming.open,
            lanes_over: incoming.tombstones,
        }
    }

    #[cfg(test)]
    pub(super) fn streams(&self) -> &PeerStreams {
        &self.streams
    }
}

/// Converts the `Hello` of a peer's last handshake into the description that the membership gets.
pub(super) fn info_of(hello: &Hello) -> PeerInfo {
    let Hello { node: id, boot, incarnation, addr, cluster, .. } = hello.clone();
    PeerInfo { id, boot, incarnation, addr, cluster }
}
