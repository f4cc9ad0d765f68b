//! Serves the membership's outgoing requests to other nodes.

use std::{pin::pin, sync::Arc};

use tokio::{sync::mpsc, time::Instant};
use tracing::debug;

use super::{
    Peers,
    dial::{DialError, Found, PROBE_ATTEMPT, dial_and_handshake},
    peer::info_of,
};
use crate::{
    Addr, Call, ErrorKind, Identify, PeerInfo, RequestError, base::ADDRESS_CLAIM, link::Rank,
};

/// Sends the membership's requests to other nodes, and identifies the nodes at given addresses for it, until the node
/// stops.
pub(crate) async fn serve_calls(peers: Arc<Peers>, mut calls: mpsc::Receiver<Call>) {
    let stopping = peers.shared.stopping.clone();
    while let Some(Some(call)) = stopping.run_until_cancelled(calls.recv()).await {
        match call {
            Call::Ask(ask) if ask.to == ADDRESS_CLAIM => {
                peers.shared.spawn(peers.clone().claim_address(ask.at));
            }
            Call::Ask(ask) => {
                let peer = peers.peer(ask.to, None);
                // A connected peer has advertised its address itself.
                if !peer.is_up() {
                    peer.set_addr(&ask.at);
                }
                peer.send_request(ask);
            }
            Call::Identify(identify) => {
                peers.shared.spawn(peers.clone().identify(identify));
            }
        }
    }
}

impl Peers {
    /// Sends an [address claim](ADDRESS_CLAIM).
    async fn claim_address(self: Arc<Self>, at: Addr) {
        let claim = dial_and_handshake(&self.shared, &at, PROBE_ATTEMPT, Some(ADDRESS_CLAIM));
        let _refused = self.shared.stopping.run_until_cancelled(claim).await;
    }

    /// Identifies the node at an address, and replies to the membership.
    async fn identify(self: Arc<Self>, identify: Identify) {
        let Identify { at, deadline, mut reply } = identify;
        let stopping = self.shared.stopping.clone();
        let mut identifying = pin!(self.identify_node_at(&at));

        let error = tokio::select! {
            biased;
            found = &mut identifying => {
                let _gone = reply.send(found);
                return;
            }
            () = tokio::time::sleep_until(deadline) => RequestError::TimedOut,
            () = reply.closed() => {
                if Instant::now() < deadline {
                    return;
                }
                // The caller has the same deadline, and has noticed it first.
                RequestError::TimedOut
            }
            () = stopping.cancelled() => RequestError::Stopped,
        };
        let _gone = reply.send(Err(error));

        // One dial to each address is finished although its caller has stopped waiting, and the next request finds its
        // connection. Otherwise, nodes that start together would keep a slow founder busy with handshakes that they all
        // abandon.
        let is_only_late_dial = self.late_dials.lock().insert(at.clone());
        if is_only_late_dial {
            let _found = stopping.run_until_cancelled(identifying).await;
            self.late_dials.lock().remove(&at);
        }
    }

    /// Returns the node at an address: a connected peer, or the one that answers when dialled, which may be this node.
    /// A new connection to a peer is kept.
    async fn identify_node_at(self: &Arc<Self>, at: &Addr) -> Result<PeerInfo, RequestError> {
        if let Some(info) = self.connected_at(at).and_then(|peer| peer.info()) {
            return Ok(info);
        }

        // The node is not known yet, so neither are the attempts that earlier connections to it have used.
        let attempt = 1;
        let (hello, connection) = match dial_and_handshake(&self.shared, at, attempt, None).await {
            Ok(connected) => connected,
            // A connection exists already, under another address, or is being established.
            Err(DialError { found: Found::Node(hello), is_transient: true, .. }) => {
                return Ok(info_of(&hello));
            }
            // The address leads to this node, or to a copy of it. The membership must know.
            Err(DialError { found: Found::Node(hello), .. }) if hello.node == self.shared.me.id => {
                return Ok(info_of(&hello));
            }
            Err(failed) => return Err(request_error(at, failed)),
        };

        let info = info_of(&hello);
        let peer = self.peer(hello.node, None);
        let rank = Rank { attempt, dialler: self.shared.me.id };
        match peer.establish(&hello, rank) {
            Ok(established) => peer.start_dialled(established, connection),
            Err(refusal) => {
                debug!(peer = %info.id, addr = %at, reason = refusal.word(), %refusal, "connection not needed: there is another one");
            }
        }
        Ok(info)
    }
}

/// Converts a failed dial of `at` into the error for the membership.
fn request_error(at: &Addr, failed: DialError) -> RequestError {
    // Only a closed port shows that the process has ended: otherwise this node may be the one that is cut off.
    let is_closed = matches!(failed.found, Found::ClosedPort);
    let may_be_cut_off = failed.kind == ErrorKind::Unreachable && !is_closed;
    let kind = if may_be_cut_off {
        ErrorKind::TimedOut
    } else {
        failed.kind
    };
    RequestError::Unreachable { at: at.clone(), kind, reason: failed.reason }
}
