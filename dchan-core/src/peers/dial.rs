//! Dials a peer with exponential backoff and jitter, until it is connected or no connection is needed any more.

use std::sync::Arc;

use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::{Peer, Shared, peer::Role};
use crate::{
    Addr, Backoff, Breach, ErrorKind, NodeId,
    base::DNS_LOOKUP,
    lane::Epoch,
    link::{HandshakeError, Rank, exchange_hello},
    log::ErrorChain,
    transport::RESOLVER,
    wire::{Hello, Refusal},
};

/// The reason why a dial failed.
pub(super) struct DialError {
    pub(super) kind: ErrorKind,
    /// The label for metrics.
    word: &'static str,
    pub(super) reason: String,
    pub(super) transient: bool,
    pub(super) found: Found,
}

/// What a failed dial found at the peer's address.
pub(super) enum Found {
    /// No answer, from the host or in place of it.
    Nothing,
    /// No process listens on that port.
    ClosedPort,
    /// A node that has refused the connection, and its hello.
    Node(Box<Hello>),
    /// Something has answered: a proxy, another program, or a node whose answer this node refuses.
    Other,
}

impl Peer {
    /// Starts a task that dials the peer, unless there is a connection, such a task, or no need for a connection.
    pub(crate) fn dial_if_wanted(self: &Arc<Self>) {
        if self.is_up() || !self.is_wanted() || self.shared.stopping.is_cancelled() {
            return;
        }
        // If the task is running already, it checks again whether a connection is needed before it ends.
        if std::mem::replace(&mut self.state.lock().dialling, true) {
            return;
        }
        let peer = self.clone();
        self.spawn(async move {
            let stopping = peer.shared.stopping.clone();
            stopping.run_until_cancelled(peer.dial_until_up()).await;
            peer.state.lock().dialling = false;
            peer.shared.idle.notify_one();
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
            // Both draw random numbers: in this order, the same seed has the same pauses.
            biased;
            () = self.dial_with_backoff() => {}
            () = self.ask_for_call_back() => {}
        }
    }

    /// Dials the peer until there is a connection or none is needed, with growing pauses.
    async fn dial_with_backoff(self: &Arc<Self>) {
        let (first, most) = self.shared.config.times.redial;
        let mut backoff = Backoff::new(first, most, self.shared.random());
        let mut up = self.watch_up();
        // A broken connection is re-established at once. If the next ones break too, the backoff applies as for failed
        // dials.
        let brief = self.state.lock().brief_connections;
        if let Some(pause) = (1..brief).map(|_| backoff.next_wait()).last() {
            let _up = timeout(pause, up.wait_for(|up| *up != 0)).await;
        }
        while !self.is_up() && self.is_wanted() {
            let Some(addr) = self.addr() else {
                // The node is not in the membership view yet, or any more.
                tokio::select! {
                    biased;
                    _ = timeout(backoff.next_wait(), up.wait_for(|up| *up != 0)) => {}
                    () = self.listed.notified() => {}
                }
                continue;
            };
            let dialled = tokio::select! {
                biased;
                dialled = self.dial_once(&addr) => dialled,
                () = self.addr_changed(&addr) => continue,
            };
            self.on_dialled(dialled.as_ref().err());
            match dialled {
                Ok(()) => return self.warn_if_unreachable(),
                Err(failed) => {
                    self.on_dial_failed(&addr, &failed);
                    self.requests.lock().on_unreachable(failed.kind, &failed.reason);
                }
            }
            tokio::select! {
                biased;
                // A connection that the peer has established is as good.
                _ = timeout(self.wait_to_dial(backoff.next_wait()), up.wait_for(|up| *up != 0)) => {}
                () = self.addr_changed(&addr) => {}
            }
        }
    }

    /// Counts a failed dial. Logs it if it is the first, or if the reason has changed.
    fn on_dial_failed(&self, addr: &Addr, failed: &DialError) {
        let DialError { word: reason, reason: error, transient, .. } = failed;
        self.counters.dials_failed.count(reason);
        let mut state = self.state.lock();
        let before = state.dial_failed.replace(reason);
        let lanes = if before.is_none() {
            state.outs.values().cloned().collect()
        } else {
            Vec::new()
        };
        drop(state);
        lanes.iter().for_each(|lane| {
            lane.owner().inspect(|owner| owner.unreachable(lane));
        });
        if before == Some(*reason) {
            debug!(peer = %self.id, %addr, reason, error, "cannot connect yet");
        } else if let Some(held) = self.may_log("dial") {
            let suppressed = held.lines();
            if *transient {
                info!(peer = %self.id, %addr, reason, error, suppressed, "cannot connect yet");
            } else {
                warn!(peer = %self.id, %addr, reason, error, suppressed, "cannot connect");
            }
        }
    }

    /// Dials the peer, performs the handshake, and starts to serve the connection.
    pub(super) async fn dial_once(self: &Arc<Self>, addr: &Addr) -> Result<(), DialError> {
        let attempt = self.state.lock().ranks.next_attempt();
        let (hello, connection) = dial_and_handshake(&self.shared, addr, attempt, Some(self.id))
            .await
            .inspect_err(|failed| {
                if let Found::Node(found) = &failed.found {
                    self.state.lock().ranks.seen(found.attempt);
                }
            })?;
        if hello.node != self.id {
            let reason = format!("expected node {}, found {}", self.id, hello.node);
            return Err(DialError::new(ErrorKind::Broken, reason));
        }
        let rank = Rank { attempt, dialler: self.shared.me.id };
        let installed = self
            .establish(&hello, rank)
            .map_err(|refusal| DialError::new(ErrorKind::Broken, refusal.to_string()))?;
        self.send_waiting();
        self.spawn(self.clone().serve(installed, connection, Role::Dialler));
        Ok(())
    }
}

impl Peer {
    /// Dials a silent peer whose connection `epoch` still exists, to find out whether a process listens on its port: if
    /// repeatedly none does, the peer is presumed gone. The attempt has the lowest rank, so a peer that is alive
    /// refuses it in favour of the existing connection. If the peer accepts it instead, it does not know the existing
    /// connection, which is closed.
    pub(super) async fn probe_once(self: &Arc<Self>, addr: &Addr, epoch: Epoch) {
        let mut up = self.watch_up();
        let probed = tokio::select! {
            biased;
            // The connection has ended meanwhile. The result must not affect the next one.
            _ = up.wait_for(|up| *up != epoch) => return,
            probed = dial_and_handshake(&self.shared, addr, 0, Some(self.id)) => probed,
        };
        match probed {
            Err(failed) => self.on_dialled(Some(&failed)),
            Ok(_) => self.disconnect(epoch),
        }
    }
}

impl DialError {
    /// Creates a transient error for a dial that did get some response. [`dial_error`] sets the other fields for more
    /// specific errors.
    fn new(kind: ErrorKind, reason: String) -> Self {
        Self { kind, word: kind.word(), reason, transient: true, found: Found::Other }
    }
}

/// Dials an address and performs the handshake. `attempt`: of two connections to a peer, the one with the higher number
/// stays. `wanted`: fails if another node answers. That node may be connected already, and this connection would
/// replace the existing one.
pub(super) async fn dial_and_handshake(
    shared: &Shared,
    addr: &Addr,
    attempt: u64,
    wanted: Option<NodeId>,
) -> Result<(Hello, crate::Connection), DialError> {
    let mine = Hello { wanted, ..shared.hello(attempt) };
    let connected = async {
        let connection = shared.transport.dial(addr).await?;
        exchange_hello(connection, &mine, |node| shared.listed_at(node)).await
    };
    match timeout(shared.config.times.handshake, connected).await {
        Ok(Ok(connected)) => Ok(connected),
        Ok(Err(error)) => {
            // These peers are absent or slow, and have violated nothing.
            let nobody = [Breach::Late, Breach::Unfinished];
            if let Some(kind) = error.breach().filter(|kind| !nobody.contains(kind)) {
                shared.counters.breaches.count(kind.name());
            }
            Err(dial_error(error, shared.transport.name()))
        }
        Err(_) => {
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
    let word = error.word();
    match error {
        HandshakeError::Transport(error) => {
            let transient = error.kind.is_transient();
            let found = match error.is_port_closed() {
                true => Found::ClosedPort,
                false if error.is_unanswered() => Found::Nothing,
                false => Found::Other,
            };
            if let Found::ClosedPort = found {
                // A node with another transport may be running there: TCP and UDP ports are independent.
                reason += &format!(
                    ": this node speaks {transport}, and nothing there does: is the peer running, with the same transport?"
                );
            }
            DialError { kind: error.kind, word, reason, transient, found }
        }
        HandshakeError::Protocol(_) => DialError::new(ErrorKind::Protocol, reason),
        HandshakeError::Refused(refusal, found) => {
            let transient = refusal.is_transient();
            let found = found.map_or(Found::Other, |mut hello| {
                if let Refusal::Established { attempt, .. } = refusal {
                    hello.attempt = hello.attempt.max(attempt);
                }
                Found::Node(hello)
            });
            // Tells the caller whether another attempt may succeed.
            let kind = if transient {
                ErrorKind::Broken
            } else {
                ErrorKind::Refused
            };
            DialError { kind, word, reason, transient, found }
        }
    }
}
