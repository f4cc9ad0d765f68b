//! Fast failure detection: presumes that a peer's process is gone when it is silent and its port refuses connections,
//! long before its lanes time out (rules `link-presumed-gone` and `link-witnesses`).
//!
//! Only a new process of the same node would prove it, because proxies, port forwarding and moved hosts also refuse
//! connections. The presumption therefore only triggers the redelivery of at-least-once messages. If the port was
//! [open](Port) to this node before, the evidence is stronger, and the process counts as lost.
//!
//! A new node that answers at the peer's address counts as a closed port. If several processes share that address, as
//! behind a load balancer, neither a refusal nor another node's answer proves anything about one of them.
//!
//! Nor does a refusal by the proxy of a node that has the tag [`PROXIED_TAG`].
//!
//! A firewall that rejects connections looks like a closed port. So this node asks others to reach a silent peer, and presumes
//! nothing while such a *witness* succeeds. That leaves the time for a call-back or a relay.
//!
//! A *refusal* is a dial that finds the port closed. A peer is *heard* while it is connected and not *suspect*, which
//! it becomes after `times.suspect` of silence. A *probe* is a dial of a peer that still has a connection. A node is
//! *listed* while the membership view has it.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use tracing::info;

use super::{
    Peer,
    state::{PeerState, Port, Task},
};
use crate::{
    Addr, Boot, NodeEntry,
    id::ConnectionNumber,
    inbox::LostSender,
    peers::{
        call_back::{is_reached_by_another_node, warn_undialable},
        dial::{DialError, Found, PROBE_ATTEMPT, dial_and_handshake},
    },
    wire::Hello,
};

/// The tag of a node whose address belongs to a proxy or a tunnel.
pub const PROXIED_TAG: &str = "dchan.proxied";

/// After a refusal that came too early in the silence, how much longer than that silence this node waits for an answer
/// before the refusal counts. There may be no second refusal, because a container ends with its process.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause between two dials of a silent peer whose connection still exists.
const PROBE_PAUSE: Duration = Duration::from_millis(250);
/// The pause after a witness has reached a silent peer, before one is asked again.
const WITNESS_PAUSE: Duration = Duration::from_millis(250);

impl Peer {
    /// Whether the peer has been silent for a second, and its port was closed. Stays `false` if its host does not
    /// answer at all. Reset when the peer is heard again. The owners of lanes to the peer are notified by
    /// [`LaneOwner::presumed_gone`].
    ///
    /// [`LaneOwner::presumed_gone`]: crate::peers::LaneOwner::presumed_gone
    pub(crate) fn is_presumed_gone(&self) -> bool {
        self.state.lock().detector().presumption().is_gone()
    }

    /// Whether a dial was refused since the peer fell silent, and no witness has reached it in that time.
    pub(crate) fn is_port_closed(&self) -> bool {
        self.state.lock().detector().presumption().is_port_closed()
    }

    /// Whether the peer's last process has ended: the peer is presumed gone, and its port was open to this node before.
    pub(crate) fn is_lost(&self) -> bool {
        self.state.lock().detector().is_lost()
    }

    /// Whether a process of the peer has ended: it [is lost](Self::is_lost), or another one was connected after it.
    pub(crate) fn has_lost(&self, process: Boot) -> bool {
        self.state.lock().has_lost(process)
    }

    /// Like [`has_lost`](Self::has_lost), for a process in the view, which need not have been connected.
    pub(crate) fn has_lost_listed(&self, listed: &NodeEntry) -> bool {
        self.state.lock().has_lost_listed(listed)
    }

    /// Records the result of dialling the peer, where `None` is success. If its port is closed, or has a new owner, the
    /// peer is [presumed gone](Self::presume_gone) once it has been silent for long enough.
    pub(in crate::peers) fn on_dialled(self: &Arc<Self>, failed: Option<&DialError>) {
        let is_proxied = self.is_proxied();
        match failed.map(|failed| &failed.found) {
            // A host that does not answer shows nothing about its processes, and neither does a proxy that is away.
            Some(Found::Nothing) => {}
            Some(Found::ClosedPort) if is_proxied => {}
            Some(Found::ClosedPort) if !self.shares_addr() => self.on_port_closed(),
            Some(Found::Node(other)) if self.is_replaced_by(other) => self.on_port_closed(),
            Some(Found::Node(answering)) => self.state.lock().on_answered(Some(answering.boot)),
            // Success, an answer from something else, or a closed port at a shared address: the peer may be alive.
            Some(Found::ClosedPort | Found::Other) | None => self.state.lock().on_answered(None),
        }
    }

    /// Whether the peer's address is that of a proxy.
    fn is_proxied(&self) -> bool {
        let view = self.shared.view.borrow().clone();
        let listed = view.nodes.get(&self.id).map(|entry| entry.tags.contains_key(PROXIED_TAG));
        self.state.lock().note_proxy(listed)
    }

    /// Counts a dial that has found the peer's port closed, unless the peer is heard on its connection.
    fn on_port_closed(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if state.link().is_heard() {
            return;
        }
        let now = Instant::now();
        let was_lost = state.detector().is_lost();
        let is_first_refusal = state.on_refused(now);
        let due = state.detector().presumption().due(now);
        drop(state);

        self.presume_gone();
        self.ask_witnesses();
        if was_lost {
            // A sender can arrive in a message long after its receiver was lost. It ends only now, because the process
            // may have been reachable again since the last dial.
            self.end_private_channels_if_lost();
        }

        // The silence is still too short. A later dial may get no refusal, so a timer completes the presumption.
        if is_first_refusal && let Some(due) = due {
            let peer = self.clone();
            self.shared.spawn_until_stopped(async move {
                sleep(due + ANSWER_TIMEOUT).await;
                peer.presume_gone();
            });
        }
    }

    /// Starts a task that puts the presumption off for as long as other nodes reach the silent peer. A peer that has ended is
    /// detected no later for it, because nothing waits for their answers.
    fn ask_witnesses(self: &Arc<Self>) {
        if !self.needs_witness() {
            return;
        }
        let is_first = self.state.lock().try_start(Task::AskWitnesses);
        if !is_first {
            return;
        }

        let peer = self.clone();
        self.shared.spawn_until_stopped(async move {
            while peer.needs_witness() && is_reached_by_another_node(&peer).await {
                peer.state.lock().on_witnessed(Instant::now());
                sleep(WITNESS_PAUSE).await;
            }
            peer.state.lock().on_finished(Task::AskWitnesses);
        });
    }

    /// Whether the peer may soon be presumed gone, and lanes would be affected.
    fn needs_witness(&self) -> bool {
        let state = self.state.lock();
        let is_in_doubt = !state.link().is_heard() && !state.detector().presumption().is_gone();
        // A witness asks the peer to dial this node. One that was never dialled would take that for a sign of a firewall.
        let was_dialled = state.detector().port() != Port::Untried;
        is_in_doubt && was_dialled && self.depends_on_process(&state)
    }

    /// Whether this node has lanes to the peer, or must notice its loss.
    fn depends_on_process(&self, state: &PeerState) -> bool {
        !state.outgoing().is_empty() || self.must_notice_loss(state)
    }

    /// Whether the node that has answered a dial of the peer has taken over the peer's address. Behind a load balancer
    /// or a name with several hosts, processes share an address, and the answer of one says nothing about the others.
    /// An address counts as shared if a running node had it while the peer was still heard.
    fn is_replaced_by(&self, other: &Hello) -> bool {
        let state = self.state.lock();
        let (Some(known), Some(last_heard)) = (state.link().hello(), state.last_heard()) else {
            return false;
        };
        let is_successor = other.node != self.id
            && other.addr == known.addr
            && other.cluster_name == known.cluster_name;
        // An address that has not led to the peer while it ran, or that this node has too, was never the peer's alone.
        let is_ambiguous =
            state.detector().port() == Port::Unreachable || other.addr == self.shared.me.addr;
        if !is_successor || is_ambiguous {
            return false;
        }
        drop(state);

        let Some(peers) = self.others.upgrade() else {
            return false;
        };
        let view = self.shared.view.borrow().clone();
        let running_at_addr = view
            .nodes
            .iter()
            .filter(|(id, entry)| **id != self.id && entry.addr == other.addr)
            .filter_map(|(id, _)| peers.get(*id))
            .filter(|peer| peer.is_heard())
            .map(|peer| peer.known_since);
        let answering = peers.known_since(other.node);

        // All nodes at the address must have appeared after the peer fell silent.
        running_at_addr.chain(answering).all(|known_since| known_since > last_heard)
    }

    /// Whether another running process advertises the peer's address. An entry in the view alone does not show that,
    /// because a killed predecessor at the same address stays listed for a while.
    fn shares_addr(&self) -> bool {
        let (Some(addr), Some(peers)) = (self.addr(), self.others.upgrade()) else {
            return false;
        };
        if addr == self.shared.me.addr {
            return true;
        }

        let state = self.state.lock();
        let last_heard = state.last_heard();
        // If the address has never led to the running peer, it may belong to any other node that advertises it.
        let was_never_reached =
            matches!(state.detector().port(), Port::Unreachable | Port::Doubtful);
        drop(state);

        let view = self.shared.view.borrow().clone();
        let mut listed_at_addr =
            view.nodes.iter().filter(|(id, entry)| **id != self.id && entry.addr == addr);
        listed_at_addr.any(|(id, _)| {
            let Some(other) = peers.get(*id) else {
                return was_never_reached;
            };

            // Two processes have run at the same time if each was heard after the other one had appeared. `None`, for
            // never heard, is less than any time.
            let other_state = other.state.lock();
            let ran_together = last_heard > Some(other.known_since)
                && other_state.last_heard() > Some(self.known_since);
            ran_together || (was_never_reached && !other_state.detector().is_lost())
        })
    }

    /// Returns for how long the peer has surely failed to answer. That is zero if it merely has no connection.
    pub(crate) fn unresponsive_for(&self) -> Duration {
        self.state.lock().unresponsive_for()
    }

    /// Whether the peer is connected, and not silent.
    pub(crate) fn is_heard(&self) -> bool {
        self.state.lock().link().is_heard()
    }

    /// Presumes the peer gone if it has been silent for long enough and its port was closed. Then notifies the owners
    /// of the lanes to it and, if it is lost, ends the lanes from it and the private channels to it.
    fn presume_gone(&self) {
        let mut state = self.state.lock();
        let is_newly_gone = state.presume_gone(Instant::now());
        if !is_newly_gone {
            return;
        }
        let lanes = state.lanes_to_last_process();
        let is_lost = state.detector().is_lost();
        drop(state);

        if let Some(held) = self.may_log("presumed gone") {
            let suppressed = held.lines();
            info!(peer = %self.id, lanes = lanes.len(), suppressed, "peer presumed gone: no process listens on its port");
        }

        for lane in lanes {
            if let Some(owner) = lane.owner() {
                owner.presumed_gone(&lane);
            }
        }
        if is_lost {
            self.give_up_incoming_if_lost();
            self.end_private_channels_if_lost();
        }
        self.shared.process_lost.notify_waiters();
    }

    /// Ends the lanes from the peer, unless it was heard again. If its process is alive after all, it learns how they
    /// ended when it connects.
    fn give_up_incoming_if_lost(&self) {
        // Held until all lanes have ended, so that a new connection does not attach lanes that are about to end.
        let _transition = self.transition_lock.lock();
        if !self.is_lost() {
            return;
        }
        let is_given_up = self.state.lock().link().is_given_up();
        self.incoming.give_up(if is_given_up {
            LostSender::MayAsk
        } else {
            LostSender::MayResume
        });

        // If the peer lives, only a new connection resumes the lanes in which workers still owe it outcomes.
        if self.incoming.owes_outcomes() {
            self.state.lock().link().close();
        }
    }

    /// Gives up the lanes to the receivers of private channels in the peer's process, unless it was heard again. Such a
    /// receiver is in no view and has no successor, so this closes its senders (rule `private-channel`).
    fn end_private_channels_if_lost(&self) {
        // Held until all lanes have ended, so that a new connection does not attach lanes that are about to end.
        let _transition = self.transition_lock.lock();
        let state = self.state.lock();
        if !state.detector().is_lost() {
            return;
        }
        let lanes = state.lanes_to_last_process();
        drop(state);

        for lane in lanes.iter().filter(|lane| lane.is_private()) {
            self.give_up_lane(lane);
        }
    }

    /// Returns the pause before the next dial. That is `backoff`, unless the peer's silence becomes long enough
    /// earlier: a dial at that moment can show that the peer is gone.
    pub(in crate::peers) fn pause_before_dial(&self, backoff: Duration) -> Duration {
        let due = self.state.lock().detector().presumption().due(Instant::now());
        due.map_or(backoff, |due| backoff.min(due))
    }

    /// Probes a peer while `connection` exists, if this node must know whether the process is alive. It dials while the
    /// peer is silent, because over QUIC nothing else reveals a killed process. It also dials once beforehand if the
    /// peer established the connection, because a closed port proves nothing unless it was open to this node before.
    pub(super) fn probe_if_needed(self: &Arc<Self>, connection: ConnectionNumber) {
        let mut state = self.state.lock();
        let is_silent = state.link().is_suspect();
        let is_needed = if is_silent {
            self.depends_on_process(&state)
        } else {
            state.detector().should_try_port()
        };
        if !is_needed || state.link().connection() != connection {
            return;
        }
        let is_first = state.try_start(Task::Probe);
        drop(state);
        if !is_first {
            return;
        }

        let peer = self.clone();
        self.spawn(async move {
            let stopping = &peer.shared.stopping;
            if is_silent {
                stopping.run_until_cancelled(peer.probe_while_silent(connection)).await;
            } else {
                stopping.run_until_cancelled(peer.try_port(connection)).await;
            }
            peer.state.lock().on_finished(Task::Probe);
        });
    }

    /// Finds out whether the peer's port is open to this node, unless that is known, so that the process can later be
    /// detected as [lost](Self::is_lost).
    pub(crate) fn watch_port(self: &Arc<Self>) {
        self.state.lock().watch_process();

        let connection = self.current.number();
        if connection != ConnectionNumber::NONE {
            self.probe_if_needed(connection);
        }
    }

    /// Makes this node try the peer's port once more at a later heartbeat, unless a dial has reached the process.
    pub(in crate::peers) fn mark_port_doubtful(&self) {
        self.state.lock().mark_port_doubtful();
    }

    /// Whether a receiver or a shutdown waits for the peer's lanes or for its end, and a closed port would show that
    /// end.
    pub(super) fn must_notice_loss(&self, state: &PeerState) -> bool {
        state.detector().awaits_loss() && !self.incoming.is_empty()
    }

    /// Dials the suspect peer again and again until it is presumed gone or heard again, or `connection` has ended.
    async fn probe_while_silent(self: &Arc<Self>, connection: ConnectionNumber) {
        // After the first refusal, it would be too late for that.
        self.ask_witnesses();

        // A refusal before the silence is long enough would not suffice, and hosts limit the rate of their refusals.
        let due = self.state.lock().detector().presumption().due(Instant::now());
        sleep(due.unwrap_or_default()).await;

        while self.is_suspect_in(connection) && !self.is_presumed_gone() {
            let Some(addr) = self.addr() else {
                return;
            };
            self.probe_once(&addr, connection).await;
            sleep(PROBE_PAUSE).await;
        }
    }

    /// Whether `connection` still exists, and the peer is silent in it.
    fn is_suspect_in(&self, connection: ConnectionNumber) -> bool {
        self.state.lock().is_suspect_in(connection)
    }

    /// Finds out whether this node can dial the peer's process, which has established `connection`. Only dials the
    /// address in the membership view: no peer can make this node dial anything else. Does nothing if the view does not
    /// have the peer yet.
    async fn try_port(self: &Arc<Self>, connection: ConnectionNumber) {
        let Some(addr) = self.shared.listed_at(self.id) else {
            return;
        };
        self.probe_once(&addr, connection).await;

        let is_undialable = self.state.lock().on_port_tried(connection);
        if is_undialable {
            warn_undialable(self);
        }
    }

    /// Dials a peer while `connection` still exists, to find out whether its process listens on its port. A peer that
    /// is alive refuses the probe in favour of the existing connection.
    async fn probe_once(self: &Arc<Self>, addr: &Addr, connection: ConnectionNumber) {
        let mut up = self.watch_up();
        let probed = tokio::select! {
            biased;
            // The connection has ended meanwhile. The result must not affect the next one.
            _ = up.wait_for(|up| *up != connection) => return,
            probed = dial_and_handshake(&self.shared, addr, PROBE_ATTEMPT, Some(self.id)) => probed,
        };

        match probed {
            // A refusal by the peer shows the failure detector that the process runs, a closed port that it may not.
            Err(failed) => self.on_dialled(Some(&failed)),
            // The peer has accepted the probe, so it does not know the existing connection.
            Ok(_) => self.disconnect(connection),
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::time::timeout;

    use super::*;
    use crate::{
        lane::ReceiptCell,
        node::tests::two,
        peers::{LaneOwner, OutLane, TakeBack, peer::state::MIN_SILENCE},
    };

    /// Records when it is notified.
    #[derive(Default)]
    struct Owner(Mutex<Vec<Instant>>);

    impl LaneOwner for Owner {
        fn changed(&self, _: &Arc<OutLane>) {}
        fn unreachable(&self, _: &OutLane) {}
        fn take_back(&self, lane: &Arc<OutLane>, take: TakeBack<'_>, _: bool) {
            lane.update(|out| take(&mut out.lane));
        }
        fn waiting(&self, _: crate::ReceiverId) -> u64 {
            0
        }
        fn done_late(&self, receipts: &[Arc<ReceiptCell>]) -> Vec<bool> {
            vec![false; receipts.len()]
        }
        fn lost(&self, _: &OutLane) {}
        fn presumed_gone(&self, _: &Arc<OutLane>) {
            self.0.lock().push(Instant::now());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_was_killed_is_presumed_gone_within_two_seconds() {
        // The operating system closes the connections of a killed process over TCP, but not over QUIC.
        for stands in [false, true] {
            let (network, a, b) = two().await;
            let receiver = b.receiver::<u8>("n").await.unwrap();
            let (peer, owner) = (a.inner().peers.peer(b.id(), None), Arc::new(Owner::default()));
            let told: Arc<dyn LaneOwner> = owner.clone();
            let _lane = peer.open(receiver.namespace(), receiver.id(), Arc::downgrade(&told));
            peer.dial_if_wanted();
            peer.wait_until_up().await;
            sleep(Duration::from_secs(1)).await;
            assert!(!peer.is_presumed_gone() && owner.0.lock().is_empty());
            if stands {
                network.half_open(b.addr(), a.addr());
            }
            let killed = Instant::now();
            let shared = &b.inner().shared;
            shared.stopping.cancel();
            shared.tasks.close();
            shared.tasks.wait().await;
            let presumed = async {
                while !peer.is_presumed_gone() {
                    assert!(
                        !stands || peer.is_up(),
                        "the connection stands until it is silent for long"
                    );
                    sleep(Duration::from_millis(10)).await;
                }
            };
            // With an open connection: up to a second until the peer is suspect, and half a second for the refusals.
            let most = if stands { 1600 } else { 1100 };
            timeout(Duration::from_millis(most), presumed).await.expect("in time");
            assert!(killed.elapsed() >= MIN_SILENCE);
            assert_eq!(owner.0.lock().len(), 1, "its owner is told, once");
            drop((receiver, b));
            let _astray = a.shutdown().await;
        }
    }
}
