//! Fast failure detection: presumes that a peer's process is gone when it is silent and its port refuses connections,
//! long before its lanes time out.
//!
//! Only a new process of the same node would prove it, because proxies, port forwarding and moved hosts also refuse
//! connections. The presumption therefore only triggers the redelivery of at-least-once messages. If the port was
//! [open](Port) to this node before, the evidence is stronger, and the process counts as lost.
//!
//! A new node that answers at the peer's address counts as a closed port. If several processes share that address, as
//! behind a load balancer, neither a refusal nor another node's answer proves anything about one of them.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use tracing::info;

use super::{Peer, PeerState};
use crate::{
    Boot,
    lane::Epoch,
    peers::dial::{DialError, Found},
    wire::Hello,
};

/// The minimum silence before a peer is presumed gone. It is longer than a quick restart.
///
/// After it, a single refused connection is enough, because operating systems rate-limit their reports of a closed UDP
/// port (Linux to one per second and host).
const MIN_SILENCE: Duration = Duration::from_secs(1);
/// The additional wait for a response after a refusal within the first second. The host itself may have disappeared
/// since: a container ends with its process.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause between two dials of a silent peer whose connection still exists.
const PROBE_PAUSE: Duration = Duration::from_millis(250);

/// The evidence that a peer is gone: its silence and refused connections.
#[derive(Debug, Default)]
pub(in crate::peers) struct Presumption {
    /// The start of the current silence, in which neither the peer nor anything else at its address has responded.
    /// `None` if the peer is not silent, or was never connected or dialled.
    silent_since: Option<Instant>,
    /// A dial was refused since then.
    was_refused: bool,
    is_gone: bool,
}

/// Whether this node can connect to the port of the peer's current process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::peers) enum Port {
    /// The peer established the connection, and this node has not dialled it successfully.
    #[default]
    Untried,
    /// The process has answered a dial of this node. If its port is closed later, the process has ended.
    Open,
    /// Like `Open`, after this node asked the peer to call back. A failure to dial the process now deserves a warning.
    Doubtful,
    /// The process is alive, but this node cannot dial it, so a closed port proves nothing.
    Unreachable,
}

impl Presumption {
    /// Records that nothing has come from the peer since `since`. Does nothing if the peer was silent before.
    pub(super) fn on_silent(&mut self, since: Instant) {
        self.silent_since.get_or_insert(since);
    }

    /// Records that a dial was refused, as no process listens on the peer's port. Returns whether it is the first one in
    /// this silence.
    fn on_refused(&mut self, now: Instant) -> bool {
        self.on_silent(now);
        !std::mem::replace(&mut self.was_refused, true)
    }

    /// Presumes the peer gone if a dial was refused and the peer has been silent for long enough. Returns true the first
    /// time.
    fn presume(&mut self, now: Instant) -> bool {
        let is_silent = self.silent_since.is_some_and(|since| now >= since + MIN_SILENCE);
        is_silent && self.was_refused && !std::mem::replace(&mut self.is_gone, true)
    }

    /// The time until the peer may be presumed gone. `None` if that time is over, if the peer was not
    /// silent, or if it is presumed gone already.
    fn due(&self, now: Instant) -> Option<Duration> {
        let since = self.silent_since.filter(|_| !self.is_gone)?;
        Some((since + MIN_SILENCE).duration_since(now)).filter(|wait| !wait.is_zero())
    }

    /// Returns the start of the current silence, or `None` if the peer is not silent, or was never connected or
    /// dialled.
    pub(super) fn silent_since(&self) -> Option<Instant> {
        self.silent_since
    }

    pub(super) fn is_gone(&self) -> bool {
        self.is_gone
    }

    /// Records that something has answered a dial: the process may be there, so its silence begins anew. A peer that is
    /// presumed gone already stays so.
    fn on_answered(&mut self) {
        (self.silent_since, self.was_refused) = (None, false);
    }
}

impl PeerState {
    /// Whether the peer's last process is lost: the peer is presumed gone, and its port was open to this node before.
    pub(super) fn is_lost(&self) -> bool {
        self.presumption.is_gone && self.port == Port::Open
    }
}

impl Peer {
    /// Whether the peer has been silent for a second, and its port was closed. Stays `false` if its host does not answer
    /// at all. Reset when the peer is heard again. The owners of lanes to the peer are notified by
    /// [`LaneOwner::presumed_gone`].
    ///
    /// [`LaneOwner::presumed_gone`]: crate::peers::LaneOwner::presumed_gone
    pub(crate) fn is_presumed_gone(&self) -> bool {
        self.state.lock().presumption.is_gone()
    }

    /// Whether the peer's last process has ended: the peer is presumed gone, and its port was open to this node before.
    pub(crate) fn is_lost(&self) -> bool {
        self.state.lock().is_lost()
    }

    /// Whether a process of the peer has ended: it [is lost](Self::is_lost), or another one was connected after it.
    pub(crate) fn has_lost(&self, process: Boot) -> bool {
        let state = self.state.lock();
        let last = state.hello.as_ref().map(|hello| hello.boot);
        last.is_some_and(|last| last != process) || state.is_lost()
    }

    /// Like [`has_lost`](Self::has_lost), for a process that need not have been connected. It may be the successor of the
    /// last one that was.
    pub(crate) fn has_lost_listed(&self, listed: &crate::NodeEntry) -> bool {
        let state = self.state.lock();
        match &state.hello {
            Some(last) if last.boot != listed.boot => last.incarnation > listed.incarnation,
            _ => state.is_lost(),
        }
    }

    /// Records the result of dialling the peer. If its port is closed, or has a new owner, the peer is
    /// [presumed gone](Self::presume_gone) once it has been silent for long enough.
    pub(in crate::peers) fn on_dialled(self: &Arc<Self>, failed: Option<&DialError>) {
        let found = failed.map(|failed| match &failed.found {
            Found::Node(other) if self.is_replaced_by(other) => &Found::ClosedPort,
            Found::ClosedPort if self.shares_addr() => &Found::Other,
            found => found,
        });
        let mut state = self.state.lock();
        match found {
            Some(Found::Nothing) => return,
            Some(Found::ClosedPort) if state.connection.is_none() || state.suspect => {}
            Some(Found::ClosedPort) => return,
            Some(Found::Node(hello)) => {
                if state.hello.as_ref().is_some_and(|known| known.boot == hello.boot) {
                    state.port = Port::Open;
                }
                return state.presumption.on_answered();
            }
            Some(Found::Other) | None => return state.presumption.on_answered(),
        }
        let now = Instant::now();
        let is_first = state.presumption.on_refused(now);
        let due = state.presumption.due(now).filter(|_| is_first);
        drop(state);
        self.presume_gone();
        if let Some(due) = due {
            let peer = self.clone();
            self.shared.spawn_until_stopped(async move {
                sleep(due + ANSWER_TIMEOUT).await;
                peer.presume_gone();
            });
        }
    }

    /// Whether the node that has answered a dial of the peer has taken over the peer's address. Behind a load balancer
    /// or a name with several hosts, processes share an address, and the answer of one says nothing about the others.
    /// An address counts as shared if a running node had it while the peer was still heard.
    fn is_replaced_by(&self, other: &Hello) -> bool {
        let state = self.state.lock();
        let (Some(known), Some(heard)) = (&state.hello, self.last_heard(&state)) else {
            return false;
        };
        let is_successor = other.node != self.id
            && other.addr == known.addr
            && other.cluster_name == known.cluster_name;
        if !is_successor || state.port == Port::Unreachable || other.addr == self.shared.me.addr {
            return false;
        }
        drop(state);
        let Some(peers) = self.others.upgrade() else {
            return false;
        };
        let view = self.shared.view.borrow().clone();
        let listed = view
            .nodes
            .iter()
            .filter(|(id, entry)| **id != self.id && entry.addr == other.addr);
        let running = listed.filter_map(|(id, _)| peers.get(*id)).filter(|peer| peer.is_heard());
        !running.chain(peers.get(other.node)).any(|peer| peer.known_since <= heard)
    }

    /// Whether another running process advertises the peer's address. An entry in the view alone does not show that,
    /// because a killed predecessor at the same address stays listed for a while.
    fn shares_addr(&self) -> bool {
        let (Some(addr), Some(peers)) = (self.addr(), self.others.upgrade()) else {
            return false;
        };
        let state = self.state.lock();
        let heard = self.last_heard(&state);
        let is_hidden = matches!(state.port, Port::Unreachable | Port::Doubtful);
        drop(state);
        let is_sharing = |other: Option<Arc<Peer>>| {
            let Some(other) = other else {
                return is_hidden;
            };
            let state = other.state.lock();
            // Each of the two was heard after the other one had started.
            let ran_together = heard > Some(other.known_since)
                && other.last_heard(&state) > Some(self.known_since);
            // If the address has never led to the running peer, it may belong to the other node as well.
            ran_together || is_hidden && !state.is_lost()
        };
        let view = self.shared.view.borrow().clone();
        let mut listed = view.nodes.iter().filter(|(id, it)| **id != self.id && it.addr == addr);
        addr == self.shared.me.addr || listed.any(|(id, _)| is_sharing(peers.get(*id)))
    }

    /// When the last heartbeat or handshake of the peer arrived. `None` if it was never connected.
    fn last_heard(&self, state: &PeerState) -> Option<Instant> {
        let arrived = |(_, micros)| self.shared.started + Duration::from_micros(micros);
        state.last_heartbeat.last.map(arrived).max(state.connected_at)
    }

    /// Whether the peer is connected, and not silent.
    pub(in crate::peers) fn is_heard(&self) -> bool {
        let state = self.state.lock();
        state.connection.is_some() && !state.suspect
    }

    /// Presumes the peer gone if it has been silent for long enough and its port was closed. Then notifies the owners of
    /// the lanes to it and, if it is lost, ends the lanes from it.
    fn presume_gone(&self) {
        let (lanes, is_lost) = {
            let mut state = self.state.lock();
            if !state.presumption.presume(Instant::now()) {
                return;
            }
            let boot = state.hello.as_ref().map(|hello| hello.boot);
            let lanes = state.outs.values().filter(|lane| Some(lane.receiver.boot) == boot);
            (lanes.cloned().collect::<Vec<_>>(), state.is_lost())
        };
        if let Some(held) = self.may_log("presumed gone") {
            let (lanes, suppressed) = (lanes.len(), held.lines());
            info!(peer = %self.id, lanes, suppressed, "peer presumed gone: no process listens on its port");
        }
        for lane in lanes {
            if let Some(owner) = lane.owner() {
                owner.presumed_gone(&lane);
            }
        }
        if is_lost {
            self.abandon_if_lost();
        }
        self.shared.process_lost.notify_waiters();
    }

    /// Ends the lanes from the peer, unless it was heard again. If its process is alive after all, it learns how they
    /// ended when it connects.
    fn abandon_if_lost(&self) {
        // Held until all lanes have ended, so that a new connection does not attach lanes that are about to end.
        let _transition = self.transition_lock.lock();
        if self.state.lock().is_lost() {
            self.abandon_incoming();
        }
    }

    /// Returns the pause before the next dial: `wait`, or less if a refusal is enough before that to presume the peer
    /// gone.
    pub(in crate::peers) fn wait_to_dial(&self, wait: Duration) -> Duration {
        let due = self.state.lock().presumption.due(Instant::now());
        due.map_or(wait, |due| wait.min(due))
    }

    /// Probes a peer whose connection `epoch` exists, if this node must know whether the process is alive. It dials
    /// while the peer is silent, because over QUIC nothing else reveals a killed process. It also dials once beforehand
    /// if the peer established the connection, because a closed port proves nothing unless it was open to this node
    /// before.
    pub(super) fn probe_if_needed(self: &Arc<Self>, epoch: Epoch) {
        let mut state = self.state.lock();
        let is_needed = if state.suspect {
            !state.outs.is_empty() || self.must_notice_loss(&state)
        } else {
            state.port == Port::Doubtful || state.port == Port::Untried && state.has_watched_lanes
        };
        let begins = is_needed && !state.probing && state.epoch == epoch;
        state.probing |= begins;
        let is_silent = state.suspect;
        drop(state);
        if !begins {
            return;
        }
        let peer = self.clone();
        self.spawn(async move {
            let stopping = peer.shared.stopping.clone();
            let probing = async {
                if is_silent {
                    peer.probe(epoch).await
                } else {
                    peer.try_port(epoch).await
                }
            };
            stopping.run_until_cancelled(probing).await;
            peer.state.lock().probing = false;
        });
    }

    /// Finds out whether the peer's port is open to this node, unless that is known, so that the process can later be
    /// detected as [lost](Self::is_lost).
    pub(crate) fn watch_port(self: &Arc<Self>) {
        self.state.lock().has_watched_lanes = true;
        let epoch = *self.up.borrow();
        if epoch != 0 {
            self.probe_if_needed(epoch);
        }
    }

    /// Whether a receiver or a shutdown waits for the peer or for its end, and a closed port would show that.
    pub(super) fn must_notice_loss(&self, state: &PeerState) -> bool {
        let is_watched = state.has_watched_lanes && state.port == Port::Open;
        (is_watched || state.is_ending)
            && !state.presumption.is_gone
            && !self.incoming.lock().is_empty()
    }

    /// Dials the suspect peer again and again until it is presumed gone or heard again, or the connection `epoch` has
    /// ended.
    async fn probe(self: &Arc<Self>, epoch: Epoch) {
        let is_suspect = || {
            let state = self.state.lock();
            state.epoch == epoch && state.connection.is_some() && state.suspect
        };
        // Earlier refusals would not be enough, and systems limit their number.
        let due = self.state.lock().presumption.due(Instant::now());
        sleep(due.unwrap_or_default()).await;
        while is_suspect() && !self.is_presumed_gone() {
            let Some(addr) = self.addr() else {
                return;
            };
            self.probe_once(&addr, epoch).await;
            sleep(PROBE_PAUSE).await;
        }
    }

    /// Finds out whether this node can dial the peer's process, which has established the connection `epoch`. Only
    /// dials the address in the membership view: no peer can make this node dial anything else. Does nothing if the view
    /// does not have the peer yet.
    async fn try_port(self: &Arc<Self>, epoch: Epoch) {
        let Some(addr) = self.shared.listed_at(self.id) else {
            return;
        };
        self.probe_once(&addr, epoch).await;
        let mut state = self.state.lock();
        let before = state.port;
        if state.epoch != epoch || state.connection.is_none() || state.port == Port::Open {
            return;
        }
        state.port = Port::Unreachable;
        drop(state);
        if before == Port::Doubtful {
            self.warn_undialable();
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
        peers::{LaneOwner, OutLane, TakeBack},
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
            peer.watch_up().wait_for(|up| *up != 0).await.unwrap();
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

    #[tokio::test(start_paused = true)]
    async fn a_port_must_be_closed_for_a_while() {
        let began = Instant::now();
        let at = |millis| began + Duration::from_millis(millis);
        let refused = |presumption: &mut Presumption, millis| {
            presumption.on_refused(at(millis));
            presumption.presume(at(millis))
        };
        let mut presumption = Presumption::default();
        assert!((0..10).all(|millis| !refused(&mut presumption, millis)), "a restart");
        assert_eq!(presumption.due(at(10)), Some(Duration::from_millis(990)));
        assert!(refused(&mut presumption, 1000));
        assert!(!refused(&mut presumption, 1100), "it is told once");
        let mut presumption = Presumption::default();
        assert!(!refused(&mut presumption, 0));
        presumption.on_answered();
        assert!(!presumption.presume(at(2000)));
        assert!(!refused(&mut presumption, 2000), "it begins anew");
        assert!(!refused(&mut presumption, 2900));
        assert!(refused(&mut presumption, 3000));
    }

    #[tokio::test(start_paused = true)]
    async fn one_refusal_in_a_second_of_silence_is_enough() {
        let began = Instant::now();
        let at = |millis| began + Duration::from_millis(millis);
        let mut presumption = Presumption::default();
        presumption.on_silent(at(0));
        presumption.on_silent(at(750));
        assert_eq!(presumption.due(at(750)), Some(Duration::from_millis(250)));
        assert!(!presumption.presume(at(5000)), "silence alone shows nothing");
        presumption.on_refused(at(5000));
        assert!(presumption.presume(at(5000)), "the host reports one a second");
    }
}
