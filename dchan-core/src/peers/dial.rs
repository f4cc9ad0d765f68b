//! Dials a peer with exponential backoff and jitter, until it is connected or no connection is needed any more.
//!
//! - Each dial has an *attempt* number, above all that the two nodes are known to have used. Of two connections between
//!   the same processes, the one with the higher number stays: it has the higher *rank*.
//! - A *probe* is a dial that only finds out whether the peer's process still listens.

use std::sync::Arc;

use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::{Peer, Shared};
use crate::{
    Addr, Breach, Connection, ErrorKind, NodeId,
    backoff::Backoff,
    base::DNS_LOOKUP,
    id::ConnectionNumber,
    link::{HandshakeError, Rank, exchange_hello},
    log::ErrorChain,
    transport::RESOLVER,
    wire::{Hello, Refusal},
};

/// The attempt number of a dial that is not meant to connect. It has the lowest rank, so it replaces no connection.
pub(super) const PROBE_ATTEMPT: u64 = 0;

/// Where a peer is dialled, and how that goes.
#[derive(Default)]
pub(super) struct DialState {
    /// Where the peer can be dialled, if this node knows that.
    addr: Option<Addr>,
    /// A task dials the peer. There is at most one.
    is_dialling: bool,
    /// The [label](DialError::label) of the last failed dial. `None` if a connection was established since.
    last_failure: Option<&'static str>,
}

impl DialState {
    /// Where the peer can be dialled, if this node knows that.
    pub(super) fn addr(&self) -> Option<&Addr> {
        self.addr.as_ref()
    }

    /// Whether a task dials the peer.
    pub(super) fn is_dialling(&self) -> bool {
        self.is_dialling
    }

    /// Whether a dial has failed, and no connection was established since.
    pub(super) fn has_failed(&self) -> bool {
        self.last_failure.is_some()
    }

    /// Records a new connection to a process that advertises `addr`, whichever node has dialled.
    pub(super) fn on_connected(&mut self, addr: &Addr) {
        self.addr = Some(addr.clone());
        self.last_failure = None;
    }
}

/// Makes a connection to a peer [wanted](Peer::is_wanted) until it is dropped.
pub(super) struct WantedConnection(Arc<Peer>);

impl Drop for WantedConnection {
    fn drop(&mut self) {
        self.0.state.lock().wants.guards -= 1;
    }
}

/// The reason why a dial failed.
pub(super) struct DialError {
    pub(super) kind: ErrorKind,
    /// The label for metrics.
    label: &'static str,
    /// The description for logs and for the callers of failed requests.
    pub(super) reason: String,
    /// Another attempt may succeed although nobody changes a setting.
    pub(super) is_transient: bool,
    pub(super) found: Found,
}

/// What a failed dial found at the peer's address.
pub(super) enum Found {
    /// Neither the host nor anything in its place has answered.
    Nothing,
    /// No process listens on that port.
    ClosedPort,
    /// A node that has refused the connection, and its hello.
    Node(Box<Hello>),
    /// Something has answered: a proxy, another program, or a node whose answer this node refuses.
    Other,
}

impl Peer {
    /// The address to dial. `None` if it is not known yet.
    pub(super) fn addr(&self) -> Option<Addr> {
        self.state.lock().dial.addr.clone()
    }

    /// Sets the address to dial. Called when the membership view or a request of the membership names one, or when the
    /// peer asks to be dialled.
    pub(super) fn set_addr(&self, addr: &Addr) {
        self.state.lock().dial.addr = Some(addr.clone());
    }

    /// Waits until the membership view has another address than `addr` for the peer.
    async fn addr_changed(&self, addr: &Addr) {
        while self.state.lock().dial.addr() == Some(addr) {
            self.listed.notified().await;
        }
    }

    /// Whether this node needs a connection to the peer: for lanes to it, for requests that wait, because the peer has
    /// asked to be dialled or is needed as a relay or as the node that passes broadcasts on to this one, because a
    /// worker here waits to hear whether a finished job counts, or because a receiver here must know whether the peer's
    /// process has ended.
    pub(super) fn is_wanted(&self) -> bool {
        let state = self.state.lock();
        let is_wanted =
            state.wants.is_any() || !state.outgoing.is_empty() || self.must_notice_loss(&state);
        drop(state);

        is_wanted || self.requests.lock().has_waiting()
    }

    /// Makes a connection [wanted](Self::is_wanted) for as long as the result lives.
    pub(super) fn want_connection(self: &Arc<Self>) -> WantedConnection {
        self.state.lock().wants.guards += 1;
        WantedConnection(self.clone())
    }

    /// The number of dials that have failed so far.
    pub(super) fn failed_dials(&self) -> u64 {
        self.counters.dials_failed.read().values().sum()
    }

    /// Whether a dial has failed, and there was no connection since.
    pub(super) fn has_failed(&self) -> bool {
        let state = self.state.lock();
        // If both nodes dial at once, one dial may fail after the other has connected them.
        state.dial.has_failed() && !state.link.is_connected()
    }

    /// Starts a task that dials the peer, unless there is a connection, such a task, or no need for a connection.
    pub(crate) fn dial_if_wanted(self: &Arc<Self>) {
        if self.is_up() || !self.is_wanted() || self.shared.stopping.is_cancelled() {
            return;
        }

        let mut state = self.state.lock();
        if state.dial.is_dialling {
            // The running task checks again whether a connection is needed before it ends.
            return;
        }
        state.dial.is_dialling = true;
        drop(state);

        let peer = self.clone();
        self.spawn(async move {
            let stopping = peer.shared.stopping.clone();
            stopping.run_until_cancelled(peer.dial_until_up()).await;
            peer.state.lock().dial.is_dialling = false;
            peer.shared.may_forget_peer.notify_one();

            // A connection may have become necessary just before the task ended.
            if !stopping.is_cancelled() && !peer.is_up() && peer.is_wanted() {
                peer.dial_if_wanted();
            }
        });
    }

    /// Dials the peer until there is a connection or none is needed. Meanwhile, asks other nodes to have the peer dial
    /// this one.
    async fn dial_until_up(self: &Arc<Self>) {
        tokio::select! {
            // Both branches draw random numbers. With a fixed order, the same seed gives the same pauses.
            biased;
            () = self.dial_with_backoff() => {}
            () = self.ask_for_call_back() => {}
        }
    }

    /// Dials the peer until there is a connection or none is needed, with growing pauses.
    async fn dial_with_backoff(self: &Arc<Self>) {
        let (first_pause, longest_pause) = self.shared.config.times.redial;
        let mut backoff = Backoff::new(first_pause, longest_pause, self.shared.random());
        let mut up = self.watch_up();

        // A broken connection is re-established at once. If the next ones break immediately too, each advances the
        // backoff like a failed dial.
        let brief_connections = self.state.lock().link.brief_connections();
        let mut initial_pause = None;
        for _ in 1..brief_connections {
            initial_pause = Some(backoff.next_wait());
        }
        if let Some(pause) = initial_pause {
            let _up = timeout(pause, up.wait_for(|up| *up != ConnectionNumber::NONE)).await;
        }

        while !self.is_up() && self.is_wanted() {
            let Some(addr) = self.addr() else {
                // The node is not in the membership view yet, or any more.
                let pause = backoff.next_wait();
                tokio::select! {
                    biased;
                    _ = timeout(pause, up.wait_for(|up| *up != ConnectionNumber::NONE)) => {}
                    () = self.listed.notified() => {}
                }
                continue;
            };

            let dialled = tokio::select! {
                biased;
                dialled = self.dial_once(&addr) => dialled,
                () = self.addr_changed(&addr) => continue,
            };
            // The failure detector learns what was found. After a closed port, it may presume the peer gone.
            self.on_dialled(dialled.as_ref().err());
            match dialled {
                Ok(()) => return self.warn_if_unreachable(),
                Err(failed) => {
                    self.on_dial_failed(&addr, &failed);
                    // Requests do not wait for the next dial: they fail.
                    self.requests.lock().on_unreachable(failed.kind, &failed.reason);
                }
            }

            // The pause ends early if the peer connects to this node, or gets another address.
            let pause = self.pause_before_dial(backoff.next_wait());
            tokio::select! {
                biased;
                _ = timeout(pause, up.wait_for(|up| *up != ConnectionNumber::NONE)) => {}
                () = self.addr_changed(&addr) => {}
            }
        }
    }

    /// Counts a failed dial. Tells the routers of the lanes if it is the first since the last connection. Logs it above
    /// the debug level only if it is the first, or if the reason has changed.
    fn on_dial_failed(&self, addr: &Addr, failed: &DialError) {
        self.counters.dials_failed.count(failed.label);

        let mut state = self.state.lock();
        let previous = state.dial.last_failure.replace(failed.label);
        let lanes = if previous.is_none() {
            state.outgoing.all()
        } else {
            Vec::new()
        };
        drop(state);

        for lane in &lanes {
            if let Some(owner) = lane.owner() {
                owner.unreachable(lane);
            }
        }

        let reason = failed.label;
        let error = &failed.reason;
        if previous == Some(reason) {
            debug!(peer = %self.id, %addr, reason, error, "cannot connect yet");
        } else if let Some(held) = self.may_log("dial") {
            let suppressed = held.lines();
            if failed.is_transient {
                info!(peer = %self.id, %addr, reason, error, suppressed, "cannot connect yet");
            } else {
                warn!(peer = %self.id, %addr, reason, error, suppressed, "cannot connect");
            }
        }
    }

    /// Dials the peer, performs the handshake, and starts to serve the connection.
    pub(super) async fn dial_once(self: &Arc<Self>, addr: &Addr) -> Result<(), DialError> {
        let attempt = self.state.lock().link.ranks.next_attempt();
        let dialled = dial_and_handshake(&self.shared, addr, attempt, Some(self.id)).await;
        let (hello, connection) = match dialled {
            Ok(connected) => connected,
            Err(failed) => {
                // The peer may have refused in favour of a connection that is dead. The next attempt must outrank it.
                if let Found::Node(found) = &failed.found {
                    self.state.lock().link.ranks.on_peer_attempt(found.attempt);
                }
                return Err(failed);
            }
        };
        if hello.node != self.id {
            let reason = format!("expected node {}, found {}", self.id, hello.node);
            return Err(DialError::new(ErrorKind::Broken, reason));
        }

        let rank = Rank { attempt, dialler: self.shared.me.id };
        let established = self
            .establish(&hello, rank)
            .map_err(|refusal| DialError::new(ErrorKind::Broken, refusal.to_string()))?;
        self.start_dialled(established, connection);
        Ok(())
    }

    /// Dials a peer while `connection` still exists, to find out whether its process listens on its port. A peer that
    /// is alive refuses the probe in favour of the existing connection.
    pub(super) async fn probe_once(self: &Arc<Self>, addr: &Addr, connection: ConnectionNumber) {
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

impl DialError {
    /// Creates a transient error for a dial that did get some response. [`dial_error`] sets the other fields for more
    /// specific errors.
    fn new(kind: ErrorKind, reason: String) -> Self {
        Self { kind, label: kind.word(), reason, is_transient: true, found: Found::Other }
    }
}

/// Dials an address and performs the handshake.
///
/// Of two connections to a peer, the one with the higher `attempt` stays. If a node is `wanted`, any other node refuses
/// the connection, which might otherwise replace a good one to that node.
pub(super) async fn dial_and_handshake(
    shared: &Shared,
    addr: &Addr,
    attempt: u64,
    wanted: Option<NodeId>,
) -> Result<(Hello, Connection), DialError> {
    let mine = Hello { wanted, ..shared.hello(attempt) };
    let connecting = async {
        let connection = shared.transport.dial(addr).await?;
        exchange_hello(connection, &mine, |node| shared.listed_at(node)).await
    };

    match timeout(shared.config.times.handshake, connecting).await {
        Ok(Ok(connected)) => Ok(connected),
        Ok(Err(error)) => {
            // A peer that is slow or absent has violated nothing.
            if let Some(kind) = error.breach()
                && !matches!(kind, Breach::Late | Breach::Unfinished)
            {
                shared.counters.breaches.count(kind.name());
            }
            Err(dial_error(error, shared.transport.name()))
        }
        Err(_elapsed) => {
            let reason = if RESOLVER.holds_up(addr) {
                format!("{DNS_LOOKUP} of {} takes too long", addr.host())
            } else {
                "no connection in time".into()
            };
            Err(DialError { found: Found::Nothing, ..DialError::new(ErrorKind::TimedOut, reason) })
        }
    }
}

/// Converts a failed handshake. Adds a hint if nothing listens on the port.
fn dial_error(error: HandshakeError, transport: &str) -> DialError {
    let mut reason = ErrorChain(&error).to_string();
    let label = error.word();

    match error {
        HandshakeError::Transport(error) => {
            let found = if error.is_port_closed() {
                // A node with another transport may be running there: TCP and UDP ports are independent.
                reason += &format!(
                    ": this node speaks {transport}, and nothing there does: is the peer running, with the same transport?"
                );
                Found::ClosedPort
            } else if error.is_unanswered() {
                Found::Nothing
            } else {
                Found::Other
            };
            let is_transient = error.kind.is_transient();
            DialError { kind: error.kind, label, reason, is_transient, found }
        }
        HandshakeError::Protocol(_) => DialError::new(ErrorKind::Protocol, reason),
        HandshakeError::Refused(refusal, theirs) => {
            let found = match theirs {
                Some(mut hello) => {
                    // The hello carries the highest attempt back to `dial_once`, whose next one must exceed it.
                    if let Refusal::Established { attempt, .. } = refusal {
                        hello.attempt = hello.attempt.max(attempt);
                    }
                    Found::Node(hello)
                }
                None => Found::Other,
            };

            // The kind tells the caller of a request whether another attempt may succeed.
            let is_transient = refusal.is_transient();
            let kind = if is_transient {
                ErrorKind::Broken
            } else {
                ErrorKind::Refused
            };
            DialError { kind, label, reason, is_transient, found }
        }
    }
}
