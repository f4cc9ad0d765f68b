//! Dials a peer with exponential backoff and jitter, until it is connected or no connection is needed any more.
//!
//! - Each dial has an *attempt* number, above all that the two nodes are known to have used. Of two connections between
//!   the same processes, the one with the higher number stays: it has the higher *rank*.
//! - A *probe* is a dial that only finds out whether the peer's process still listens.

use std::sync::Arc;

use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::{
    Peer, Shared,
    call_back::{CallBackSeeker, warn_if_unreachable},
};
use crate::{
    Addr, Breach, Connection, ErrorKind, NodeId,
    backoff::Backoff,
    base::DNS_LOOKUP,
    link::{HandshakeError, exchange_hello},
    log::ErrorChain,
    transport::RESOLVER,
    wire::{Hello, Refusal},
};

/// The attempt number of a dial that is not meant to connect. It has the lowest rank, so it replaces no connection.
pub(super) const PROBE_ATTEMPT: u64 = 0;

/// The task that dials one peer. It decides when to dial, and tells the peer what came of it.
pub(super) struct Dialler<'a> {
    peer: &'a Arc<Peer>,
    /// Gives the pause before each further dial.
    backoff: Backoff,
}

/// The reason why a dial failed.
pub(super) struct DialError {
    pub(super) kind: ErrorKind,
    /// The label for metrics.
    pub(super) label: &'static str,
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

impl<'a> Dialler<'a> {
    /// Dials the peer until there is a connection or none is needed. Meanwhile, asks other nodes to have the peer dial
    /// this one.
    pub(super) async fn run(peer: &'a Arc<Peer>) {
        tokio::select! {
            // Both branches draw random numbers when they are first polled. With a fixed order, the same seed gives the
            // same pauses.
            biased;
            () = async { Self::new(peer).dial_until_up().await } => {}
            () = async { CallBackSeeker::new(peer).run().await } => {}
        }
    }

    fn new(peer: &'a Arc<Peer>) -> Self {
        let (first_pause, longest_pause) = peer.shared.config.times.redial;
        Self { peer, backoff: Backoff::new(first_pause, longest_pause, peer.shared.random()) }
    }

    /// Dials the peer until there is a connection or none is needed, with growing pauses.
    async fn dial_until_up(mut self) {
        let peer = self.peer;
        self.pause_after_brief_connections().await;

        while !peer.is_up() && peer.is_wanted() {
            let Some(addr) = peer.addr() else {
                // The node is not in the membership view yet, or any more.
                let pause = self.backoff.next_wait();
                tokio::select! {
                    biased;
                    _ = timeout(pause, peer.wait_until_up()) => {}
                    () = peer.listed() => {}
                }
                continue;
            };

            let dialled = tokio::select! {
                biased;
                dialled = peer.dial_once(&addr) => dialled,
                () = self.addr_changed(&addr) => continue,
            };
            // The failure detector learns what was found. After a closed port, it may presume the peer gone.
            peer.on_dialled(dialled.as_ref().err());
            match dialled {
                Ok(()) => return warn_if_unreachable(peer),
                Err(failed) => {
                    self.on_failed(&addr, &failed);
                    // Requests do not wait for the next dial: they fail.
                    peer.fail_waiting_requests(&failed);
                }
            }

            // The pause ends early if the peer connects to this node, or gets another address.
            let pause = peer.pause_before_dial(self.backoff.next_wait());
            tokio::select! {
                biased;
                _ = timeout(pause, peer.wait_until_up()) => {}
                () = self.addr_changed(&addr) => {}
            }
        }
    }

    /// A broken connection is re-established at once. If the next ones break immediately too, each advances the backoff
    /// like a failed dial.
    async fn pause_after_brief_connections(&mut self) {
        let mut pause = None;
        for _ in 1..self.peer.brief_connections() {
            pause = Some(self.backoff.next_wait());
        }
        if let Some(pause) = pause {
            let _up = timeout(pause, self.peer.wait_until_up()).await;
        }
    }

    /// Waits until the membership view has another address than `addr` for the peer.
    async fn addr_changed(&self, addr: &Addr) {
        while self.peer.has_addr(addr) {
            self.peer.listed().await;
        }
    }

    /// Tells the peer of a failed dial. Logs it above the debug level only if it is the first since the last
    /// connection, or if the reason has changed.
    fn on_failed(&self, addr: &Addr, failed: &DialError) {
        let peer = self.peer;
        let previous = peer.on_dial_failed(failed);

        let reason = failed.label;
        let error = &failed.reason;
        if previous == Some(reason) {
            debug!(peer = %peer.id, %addr, reason, error, "cannot connect yet");
        } else if let Some(held) = peer.may_log("dial") {
            let suppressed = held.lines();
            if failed.is_transient {
                info!(peer = %peer.id, %addr, reason, error, suppressed, "cannot connect yet");
            } else {
                warn!(peer = %peer.id, %addr, reason, error, suppressed, "cannot connect");
            }
        }
    }
}

impl DialError {
    /// Creates a transient error for a dial that did get some response. [`dial_error`] sets the other fields for more
    /// specific errors.
    pub(super) fn new(kind: ErrorKind, reason: String) -> Self {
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
