//! The state of one peer: its connection, if any, and its incoming and outgoing lanes.

mod connection;
mod control;
mod ending;
mod lanes;
mod late;
mod lost_jobs;
mod metrics;
mod outage;
mod presumption;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tracing::{Span, info_span};

use super::{
    OutLane, Shared, call_back::OtherPeers, in_lanes::InLanes, relay, requests::RequestTable,
};
use crate::{
    Addr, Boot, Held, LaneId, LinkState, LogLimit, Namespace, NodeEntry, NodeId, PeerInfo,
    ReceiverId, Version,
    changes::Changes,
    inbox::Inbox,
    lane::Epoch,
    link::{Outbox, Ranks},
    metrics::PeerCounters,
    wire::{Control, Features, Hello},
};

pub(crate) use lanes::stop_lane;
pub(crate) use late::LATE_JOBS_KEPT;
pub(super) use late::LateOutcomes;
use lost_jobs::LostJobs;
pub use outage::Outage;
pub(super) use presumption::Port;
use presumption::Presumption;

/// Another node that this node is, was, or wants to be connected to.
///
/// A connection begins and ends in `state`, under `transition_lock`. `outbox` and `up` are updated in the same step,
/// for code that must not wait for these locks: senders read the outbox, and tasks await the next connection.
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    /// When this node first heard of the peer.
    known_since: Instant,
    pub(super) shared: Arc<Shared>,
    pub(super) others: Weak<dyn OtherPeers>,
    pub(super) state: Mutex<PeerState>,
    /// Held while a connection is established or ends, so that all consequences are applied in one step.
    transition_lock: Mutex<()>,
    outbox: ArcSwapOption<Outbox>,
    /// The epoch of the current connection, or 0 without one.
    up: watch::Sender<Epoch>,
    pub(super) incoming: Mutex<InLanes>,
    /// Notified when the membership view has a new entry for the peer: its address may have changed.
    pub(super) listed: Notify,
    /// Notified when a lane is opened while the connection was idle.
    pub(super) used: Notify,
    /// Notified when a lane is removed.
    pub(super) fewer_lanes: Notify,
    pub(super) requests: Mutex<RequestTable>,
    /// Limits the number of the peer's parcels that this node relays at a time.
    pub(super) relaying: Arc<Semaphore>,
    inboxes_to_flush: Mutex<Vec<Weak<Inbox>>>,
    /// Lanes that were idle and may be able to release memory.
    idle_lanes: Mutex<Vec<Weak<OutLane>>>,
    /// Lanes that were ended because the peer does not know them or rejected them.
    not_found: Mutex<Vec<Arc<OutLane>>>,
    /// Notified when the peer's verdict on [late](InLanes::late) jobs arrives.
    late_answered: Changes,
    pub(super) counters: Arc<PeerCounters>,
    /// Limits log lines that this peer can cause.
    pub(crate) log: LogLimit,
    span: Span,
}

/// The mutable state of a peer, which its lock guards.
#[derive(Default)]
pub(super) struct PeerState {
    /// Where the peer can be dialled, if this node knows that.
    addr: Option<Addr>,
    pub(super) ranks: Ranks,
    /// The peer's hello from its last handshake.
    hello: Option<Hello>,
    /// The number of the last connection.
    epoch: Epoch,
    /// Ends the present connection when it is cancelled. `None` without one.
    connection: Option<CancellationToken>,
    /// When the last connection was established.
    connected_at: Option<Instant>,
    /// When the last connection ended.
    disconnected_at: Option<Instant>,
    /// The number of consecutive connections that ended immediately. They cause backoff, like failed dials.
    pub(super) brief_connections: u32,
    /// The lanes to receivers of the peer.
    pub(super) outs: BTreeMap<LaneId, Arc<OutLane>>,
    /// Lanes that were abandoned while there was no connection. The peer has not been notified yet.
    given_up: BTreeMap<LaneId, (Namespace, ReceiverId)>,
    lost_jobs: LostJobs,
    /// The peer is silent, and its lanes accept no new messages.
    suspect: bool,
    /// The peer was disconnected for long enough that all lanes were abandoned.
    lost: bool,
    /// A task dials the peer.
    pub(super) dialling: bool,
    /// Why the last dial failed. `None` after a connection was established.
    pub(super) dial_failed: Option<&'static str>,
    last_heartbeat: LastHeartbeat,
    /// The last connection in which the peer sent `Bye`.
    goodbye: Epoch,
    /// The last connection that was relayed.
    relayed: Epoch,
    /// An earlier connection to the peer's current process was direct.
    was_direct: bool,
    presumption: Presumption,
    pub(super) port: Port,
    /// This node must detect the end of the peer's process. Either a local receiver that tracks its senders has had a
    /// lane from it, or jobs or broadcasts may have to wait for one of its receivers.
    pub(super) has_watched_lanes: bool,
    /// A shutdown waits until all lanes have ended.
    is_ending: bool,
    /// The peer has asked to be dialled, until this time.
    pub(super) called_until: Option<Instant>,
    /// The peer is a founder that may be able to relay a connection, and is dialled until this time.
    pub(super) relay_wanted_until: Option<Instant>,
    /// The peer is this node's parent in the trees of so many broadcast streams.
    parent_in: usize,
    /// Workers here wait until this time for the peer to say whether [late](InLanes::late) jobs count. The epoch is
    /// that of the last connection, or 0 if there was one when they began to wait.
    answer_wanted: Option<(Epoch, Instant)>,
    /// A task is dialling the peer although a connection exists, to find out whether its process is alive, or whether
    /// its port is open to this node.
    probing: bool,
}

/// The information from the last heartbeat.
#[derive(Debug, Default)]
struct LastHeartbeat {
    version: Version,
    round_trip: Option<Duration>,
    /// The peer's clock when it was sent, and this node's clock when it arrived.
    last: Option<(u64, u64)>,
    /// Whether the last heartbeat from the peer, and the last one to it, marked the connection as
    /// [idle](Features::IDLE).
    is_idle: (bool, bool),
}

/// An accepted connection that is ready to be served.
pub(super) struct Established {
    epoch: Epoch,
    outbox: Arc<Outbox>,
    cancel: CancellationToken,
}

/// Which end of a connection this node is, and what it must still send to complete the handshake.
pub(super) enum Role {
    Dialler,
    /// The listening node has yet to send this welcome.
    Listener(Box<Hello>),
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peer").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Peer {
    /// The kind of the log lines about connections that come and go. They are no warnings.
    pub(crate) const LINK: &'static str = "link";

    /// A peer without an address or a connection. `others`: the peers of this node, one of which may forward to the new
    /// peer this node's request to be dialled.
    pub(super) fn new(id: NodeId, shared: Arc<Shared>, others: Weak<dyn OtherPeers>) -> Arc<Self> {
        let span = info_span!(parent: &shared.span, "peer", %id);
        Arc::new(Self {
            id,
            known_since: Instant::now(),
            shared,
            others,
            state: Mutex::default(),
            transition_lock: Mutex::default(),
            outbox: ArcSwapOption::empty(),
            up: watch::Sender::new(0),
            incoming: Mutex::default(),
            listed: Notify::new(),
            used: Notify::new(),
            fewer_lanes: Notify::new(),
            requests: Mutex::default(),
            relaying: relay::places(),
            inboxes_to_flush: Mutex::default(),
            idle_lanes: Mutex::default(),
            not_found: Mutex::default(),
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
        let listed = self.shared.view.borrow().nodes.contains_key(&self.id);
        if !listed {
            return self.shared.log.pass(kind);
        }
        let held = self.log.pass(kind);
        if held.is_none() {
            self.shared.noisy.lock().insert(self.id);
        }
        held
    }

    /// Sets the address to dial. Called when the membership view or a request of the membership names one, or when the
    /// peer asks to be dialled.
    pub(super) fn set_addr(&self, addr: &Addr) {
        self.state.lock().addr = Some(addr.clone());
    }

    /// Waits until the membership view has another address than `addr` for the peer.
    pub(super) async fn addr_changed(&self, addr: &Addr) {
        while self.state.lock().addr.as_ref() == Some(addr) {
            self.listed.notified().await;
        }
    }

    /// Handles a new entry in the membership view. Wakes the dialling task, because the address may have changed, and
    /// closes any connection to an earlier process: that process may have died without closing it, and the connection
    /// would prevent dialling the new one. A process that was removed from the view and returns with a higher
    /// incarnation keeps its connection and its remaining lanes.
    pub(crate) fn on_listed(&self, listed: &NodeEntry) {
        self.listed.notify_one();
        let state = self.state.lock();
        let is_earlier =
            |hello: &Hello| hello.boot != listed.boot && hello.incarnation < listed.incarnation;
        if state.hello.as_ref().is_some_and(is_earlier) {
            state.connection.iter().for_each(CancellationToken::cancel);
        }
    }

    /// Closes the connection `epoch` if it is still the current one. A new one is established if it is needed.
    pub(super) fn disconnect(&self, epoch: Epoch) {
        let state = self.state.lock();
        if state.epoch == epoch {
            state.connection.iter().for_each(CancellationToken::cancel);
        }
    }

    /// The address to dial. `None` if it is not known yet.
    pub(super) fn addr(&self) -> Option<Addr> {
        self.state.lock().addr.clone()
    }

    /// The number of the current or last connection, or 0 if there was none.
    pub(super) fn epoch(&self) -> Epoch {
        self.state.lock().epoch
    }

    /// The outbox of the current connection.
    pub(crate) fn outbox(&self) -> Option<Arc<Outbox>> {
        self.outbox.load_full()
    }

    /// The outbox of the current connection, unless another node relays that.
    pub(super) fn direct_outbox(&self) -> Option<Arc<Outbox>> {
        let relayed = self.state.lock().relayed;
        self.outbox().filter(|outbox| outbox.epoch != relayed)
    }

    /// Replaces the connection, and fails the requests that were sent in the old one. Both happen under the lock of the
    /// requests.
    fn set_outbox(&self, outbox: Option<Arc<Outbox>>) {
        let mut requests = self.requests.lock();
        self.outbox.store(outbox);
        requests.on_down();
    }

    /// The outbox of the connection `epoch`, if that is the current one.
    pub(super) fn outbox_of(&self, epoch: Epoch) -> Option<Arc<Outbox>> {
        self.outbox().filter(|outbox| outbox.epoch == epoch)
    }

    /// Whether the peer, as the sender of jobs, settles each by its number. `None` before its first heartbeat in the
    /// connection `epoch`, or if that is not the current one.
    pub(super) fn settles_by_number(&self, epoch: Epoch) -> Option<bool> {
        let features = self.outbox_of(epoch)?.heard_features()?;
        Some(features.has(Features::WORK))
    }

    /// The features that the peer has announced in the connection `epoch`. None if that is not the current one.
    pub(super) fn features_in(&self, epoch: Epoch) -> Features {
        self.outbox_of(epoch).map(|outbox| outbox.features()).unwrap_or_default()
    }

    /// Sends a control message in the current connection, if there is one.
    pub(super) fn control(&self, control: Control) {
        if let Some(outbox) = self.outbox() {
            outbox.control(control);
        }
    }

    /// Sends a control message in the connection `epoch`. Discards it if that is not the current one.
    pub(super) fn control_in(&self, epoch: Epoch, control: Control) {
        if let Some(outbox) = self.outbox_of(epoch) {
            outbox.control(control);
        }
    }

    /// Whether there is a connection to the peer.
    pub(crate) fn is_up(&self) -> bool {
        *self.up.borrow() != 0
    }

    /// Whether there is a connection to a process that advertises `addr`.
    pub(super) fn is_up_at(&self, addr: &Addr) -> bool {
        self.is_up() && self.state.lock().hello.as_ref().is_some_and(|hello| hello.addr == *addr)
    }

    /// The number of the current connection, or 0 without one.
    pub(crate) fn watch_up(&self) -> watch::Receiver<Epoch> {
        self.up.subscribe()
    }

    /// The process of the peer that this node was connected to last.
    pub(super) fn boot(&self) -> Option<Boot> {
        self.state.lock().hello.as_ref().map(|hello| hello.boot)
    }

    /// Returns the peer's identity from its last handshake.
    pub(super) fn info(&self) -> Option<PeerInfo> {
        self.state.lock().hello.as_ref().map(info_of)
    }

    /// Whether this node needs a connection to the peer: for lanes to it, for requests that wait, because the peer has
    /// asked to be dialled or is needed as a relay or a parent, because a worker waits for its answer, or because a
    /// receiver here must know whether the peer's process has ended.
    pub(super) fn is_wanted(&self) -> bool {
        let state = self.state.lock();
        let is_ahead = |until: Option<Instant>| until.is_some_and(|until| Instant::now() < until);
        let is_called = is_ahead(state.called_until)
            || is_ahead(state.relay_wanted_until)
            || is_ahead(state.answer_wanted.map(|(_, until)| until));
        let wanted = is_called
            || state.parent_in > 0
            || !state.outs.is_empty()
            || self.must_notice_loss(&state);
        drop(state);
        wanted || self.requests.lock().has_waiting()
    }

    /// Makes a connection [wanted](Self::is_wanted) for as long as the result lives, because the peer is a parent.
    pub(super) fn want(self: &Arc<Self>) -> impl Sized + use<> {
        struct Wanted(Arc<Peer>);
        impl Drop for Wanted {
            fn drop(&mut self) {
                self.0.state.lock().parent_in -= 1;
            }
        }
        self.state.lock().parent_in += 1;
        Wanted(self.clone())
    }

    /// The number of dials that have failed so far.
    pub(super) fn failed_dials(&self) -> u64 {
        self.counters.dials_failed.read().values().sum()
    }

    /// Whether a dial has failed, and there was no connection since. If both nodes dial at once, one dial may fail after
    /// the other has connected them.
    pub(super) fn has_failed(&self) -> bool {
        let state = self.state.lock();
        state.dial_failed.is_some() && state.connection.is_none()
    }

    /// When the last connection to the peer ended. `None` if there is one now, if one is needed, or if there never was
    /// one.
    pub(super) fn unused_since(&self) -> Option<Instant> {
        let state = self.state.lock();
        let idle = state.connection.is_none() && !state.dialling && state.outs.is_empty();
        let disconnected_at = state.disconnected_at.filter(|_| idle);
        drop(state);
        disconnected_at.filter(|_| !self.requests.lock().has_waiting())
    }

    /// Whether this peer must be kept. That is the case while it has a connection, lanes, requests or tombstones that a
    /// process may still ask for, and while it may return to settle late jobs.
    pub(super) fn is_in_use(&self) -> bool {
        let state = self.state.lock();
        let used = state.connection.is_some()
            || state.dialling
            || !state.outs.is_empty()
            || self.awaits_late_jobs(&state);
        let lost = state.lost;
        drop(state);
        // The state of closed lanes is kept for a process that may ask for it. A peer that was unreachable for so long
        // has given its lanes up, too.
        let incoming = self.incoming.lock();
        let remembered = if lost {
            incoming.count().0 > 0
        } else {
            !incoming.is_empty()
        };
        drop(incoming);
        used || remembered || self.requests.lock().has_waiting()
    }

    /// Asks the writer to send everything, then `Bye`, and to close the connection. Nothing may be sent in it after
    /// this. Returns the epoch of the connection, or 0 without one.
    pub(crate) fn finish(&self) -> Epoch {
        let Some(outbox) = self.outbox() else {
            return 0;
        };
        outbox.finish();
        outbox.epoch
    }

    /// Whether there are lanes from or to the peer.
    pub(super) fn has_lanes(&self) -> bool {
        let has_outgoing = !self.state.lock().outs.is_empty();
        has_outgoing || self.incoming.lock().count().0 > 0
    }

    /// Called when a lane was opened. From now on, both nodes must detect each other's silence quickly.
    pub(super) fn on_used(&self) {
        if self.state.lock().last_heartbeat.is_idle.1 {
            self.used.notify_one();
        }
    }

    /// Publishes the state of the connection to the membership, if the peer was ever connected.
    pub(super) fn publish(&self) {
        let state = self.state.lock();
        let Some(hello) = &state.hello else {
            return;
        };
        let link = LinkState {
            boot: hello.boot,
            alive: state.connection.is_some() && !state.suspect,
            version: state.last_heartbeat.version,
            round_trip: state.last_heartbeat.round_trip,
        };
        // Under the lock, so that an older state cannot replace a newer one.
        self.shared.publish(self.id, link);
    }

    /// Registers an inbox whose pending acknowledgements are sent at the next heartbeat, or when the connection ends.
    /// Returns false without a connection.
    pub(super) fn flush_at_heartbeat(&self, inbox: &Weak<Inbox>) -> bool {
        let mut inboxes_to_flush = self.inboxes_to_flush.lock();
        let up = self.outbox().is_some();
        if up {
            inboxes_to_flush.push(inbox.clone());
        }
        up
    }

    /// Makes the inboxes that were registered for the next heartbeat to this peer send their pending acknowledgements,
    /// to all sending nodes.
    pub(super) fn flush_inboxes(&self) {
        let inboxes_to_flush = std::mem::take(&mut *self.inboxes_to_flush.lock());
        inboxes_to_flush
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|inbox| inbox.flush_acks());
    }
}

/// Converts the `Hello` of a peer's last handshake into the description that the membership gets.
pub(super) fn info_of(hello: &Hello) -> PeerInfo {
    let Hello { node: id, boot, incarnation, addr, cluster, .. } = hello.clone();
    PeerInfo { id, boot, incarnation, addr, cluster }
}
