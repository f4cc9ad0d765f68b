//! The accept loop, and the listening node's side of the handshake.

use std::sync::{Arc, atomic::Ordering};

use tokio::{sync::oneshot, time::timeout};
use tracing::{debug, error, info, warn};

use super::{
    Peer, Peers, Shared,
    dial::PROBE_ATTEMPT,
    handshake_limiter::HandshakeLimiter,
    peer::{Established, Path, Role},
};
use crate::{
    Addr, Breach, Connection, ErrorKind, Incoming, Listener, NodeId, Question, TransportError,
    base::ADDRESS_CLAIM,
    link::{HandshakeError, Rank, expect_hello, refuse},
    log::ErrorChain,
    wire::{Hello, Refusal},
};

/// Accepts connections until the node stops or the listener fails. Each handshake runs in a task of its own. If too
/// many run, the oldest is cancelled if it is slow, otherwise the new connection is closed.
pub(crate) async fn serve_listener(peers: Arc<Peers>, mut listener: Box<dyn Listener>) {
    let config = &peers.shared.config;
    let evict_after = config.times.handshake / 5;
    let limiter = HandshakeLimiter::new(config.limits.handshakes, evict_after);
    let stopping = peers.shared.stopping.clone();

    loop {
        let accepted = tokio::select! {
            biased;
            () = stopping.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let incoming = match accepted {
            Ok(incoming) => incoming,
            Err(error) => {
                let reason = error.kind.word();
                error!(reason, error = %ErrorChain(&error), "the listener has failed: this node accepts no more connections");
                return;
            }
        };

        // Over the limit the connection is dropped before its handshake, so that nothing waits for the peer.
        let Some(slot) = limiter.acquire(&stopping) else {
            peers.on_over_limit(&incoming.peer);
            continue;
        };
        let peers = peers.clone();
        peers.clone().shared.spawn(async move {
            let from = incoming.peer.clone();
            match slot.cancel.run_until_cancelled(peers.handshake(incoming)).await {
                Some(Ok(())) => {}
                Some(Err(error)) => peers.on_handshake_failed(&from, &error),
                None if peers.shared.stopping.is_cancelled() => {}
                // The limiter has given the slot to another connection.
                None => peers.on_handshake_failed(&from, &timed_out(&from).into()),
            }
            drop(slot);
        });
    }
}

impl Peers {
    /// Counts and logs a connection that was dropped because too many are in their handshake.
    fn on_over_limit(&self, from: &Addr) {
        let Shared { counters, log, config, .. } = &*self.shared;
        counters.handshakes_failed.count("crowded");
        counters.breaches.count(Breach::Crowded.name());
        if let Some(held) = log.pass("crowded") {
            let most = config.limits.handshakes;
            let suppressed = held.lines();
            warn!(%from, most, suppressed, "connection closed: too many handshakes are in progress");
        }
    }

    /// Counts and logs a failed handshake. Each kind has its own log limit, so that port scans do not hide a
    /// misconfigured node.
    fn on_handshake_failed(&self, from: &Addr, error: &HandshakeError) {
        let reason = error.word();
        let kind = error.breach().map(Breach::name);
        self.shared.counters.handshakes_failed.count(reason);
        if let Some(kind) = kind {
            self.shared.counters.breaches.count(kind);
        }

        if let Some(held) = self.shared.log.pass(kind.unwrap_or("handshake")) {
            let suppressed = held.lines();
            let chain = ErrorChain(error);
            // A broken handshake is normal for a node that has found another founder first, and for a TCP health check.
            if reason == ErrorKind::Broken.word() {
                info!(%from, reason, kind, error = %chain, suppressed, "connection closed: its handshake failed");
            } else {
                warn!(%from, reason, kind, error = %chain, suppressed, "connection closed: its handshake failed");
            }
        }
    }

    /// Waits for the hello of an incoming connection, for a limited time, and accepts or refuses the connection. A
    /// refusal is an error only if the peer has done something wrong.
    async fn handshake(self: &Arc<Self>, incoming: Incoming) -> Result<(), HandshakeError> {
        let from = incoming.peer.clone();
        // The connection is also returned with a bad hello, so that the peer can be told why it is refused.
        let greeting = async {
            let mut connection = incoming.ready.await?;
            let theirs = expect_hello(&mut connection).await;
            Ok::<_, HandshakeError>((connection, theirs))
        };
        let limit = self.shared.config.times.handshake;
        let (connection, theirs) = match timeout(limit, greeting).await {
            Ok(greeted) => greeted?,
            Err(_elapsed) => return Err(timed_out(&from).into()),
        };

        let theirs = match theirs {
            Ok(theirs) => theirs,
            Err(error) => {
                if let HandshakeError::Refused(refusal, _) = &error {
                    // An answer repeats the attempt number of the peer's hello. This hello was unreadable, so it is 0.
                    self.send_refusal(connection, refusal, self.shared.hello(0)).await;
                }
                return Err(error);
            }
        };

        self.shared.was_dialled.store(true, Ordering::Relaxed);
        self.answer(connection, theirs, Path::Direct).await
    }

    /// Accepts a relayed connection from the node `from`. The relay has already verified that node's identity.
    pub(super) async fn handshake_relayed(
        self: &Arc<Self>,
        mut connection: Connection,
        from: NodeId,
    ) {
        let limit = self.shared.config.times.handshake;
        let answered = match timeout(limit, expect_hello(&mut connection)).await {
            Ok(Ok(theirs)) if theirs.node == from => {
                self.answer(connection, theirs, Path::Relayed).await
            }
            Ok(Err(error)) => Err(error),
            // The hello of another node than the one that the relay has named counts as none.
            Ok(Ok(_)) | Err(_) => Err(timed_out(&connection.peer).into()),
        };
        if let Err(error) = answered {
            debug!(peer = %from, %error, "no relayed connection");
        }
    }

    /// Tells the peer why it is refused. Errors and timeouts are ignored: the reason for the refusal is what is
    /// reported.
    async fn send_refusal(&self, connection: Connection, refusal: &Refusal, mine: Hello) {
        let refused = refuse(connection, refusal.clone(), mine);
        let _gone = timeout(self.shared.config.times.handshake, refused).await;
    }

    /// Accepts or refuses a connection by the peer's hello. An accepted one is served by a task of the peer. A refusal
    /// is only returned as an error if the peer has done something wrong.
    async fn answer(
        self: &Arc<Self>,
        connection: Connection,
        theirs: Hello,
        path: Path,
    ) -> Result<(), HandshakeError> {
        let mine = self.shared.hello(theirs.attempt);
        let refusal = match self.check_and_establish(&connection, &mine, &theirs, path) {
            Ok((peer, established)) => {
                let role = Role::Listener(Box::new(mine));
                peer.spawn(peer.clone().serve(established, connection, role));
                peer.send_waiting();
                return Ok(());
            }
            Err(refusal) => refusal,
        };

        match refusal {
            Refusal::Cluster { .. } if theirs.wanted == Some(ADDRESS_CLAIM) => {
                self.on_address_claim(&theirs.addr);
            }
            // A second process has the id of a connected peer.
            Refusal::Outdated { .. } | Refusal::Duplicate { .. } => {
                self.on_copy_refused(theirs.node, &theirs.addr);
            }
            _ => {}
        }

        self.send_refusal(connection, &refusal, mine).await;
        if refusal.breach().is_some() {
            return Err(HandshakeError::Refused(refusal, Some(Box::new(theirs))));
        }

        // A probe only tests whether this process listens. It is meant to be refused, and is no failed handshake.
        if theirs.attempt != PROBE_ATTEMPT {
            self.shared.counters.handshakes_failed.count(refusal.word());
        }
        debug!(peer = %theirs.node, reason = refusal.word(), %refusal, "connection refused");
        Ok(())
    }

    /// Checks the hello of an incoming connection, and makes the connection the current one of its peer.
    fn check_and_establish(
        &self,
        connection: &Connection,
        mine: &Hello,
        theirs: &Hello,
        path: Path,
    ) -> Result<(Arc<Peer>, Established), Refusal> {
        // Nothing is allocated for the peer before this check (rule `link-handshake`).
        let listed = self.shared.listed_at(theirs.node);
        mine.check(theirs, connection.identity.as_ref(), listed.as_ref())?;

        // This fails if the peer is not in the view, and too many such peers are in use already.
        let peer = self.admit(theirs.node).ok_or(Refusal::Busy)?;
        let rank = Rank { attempt: theirs.attempt, dialler: theirs.node };
        let established = peer.establish_on(path, theirs, rank)?;
        Ok((peer, established))
    }

    /// Tells the membership that the node at `from`, of another cluster, [claims](ADDRESS_CLAIM) this node's address:
    /// it expects one of its own cluster's voters here.
    fn on_address_claim(&self, from: &Addr) {
        // A claim has no reply.
        let (reply, _) = oneshot::channel();
        let question = Question { from: ADDRESS_CLAIM, body: from.to_string().into(), reply };
        // The claim is repeated, so it may be dropped if the membership is busy.
        let _busy = self.shared.questions.try_send(question);
    }
}

/// The error for an incoming connection that has not completed its handshake in time.
fn timed_out(from: &Addr) -> TransportError {
    TransportError::new(ErrorKind::TimedOut, "complete the handshake with", from)
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;

    use super::*;
    use crate::{
        Frame, FrameBatch, FrameSink, FrameStream, LaneId, MemoryNetwork, Node, NodeId,
        NodeOptions, Received, StaticMembership, wire::Control,
    };

    /// A peer that sends this frame. When it is refused, it closes the connection, or keeps it open and sends nothing
    /// more.
    #[derive(Debug)]
    struct Rude(Option<Frame>, bool);

    fn gone() -> TransportError {
        TransportError::new(ErrorKind::Broken, "send to", &"c:1".parse::<Addr>().unwrap())
    }

    #[async_trait]
    impl FrameStream for Rude {
        async fn recv(&mut self, batch: &mut FrameBatch) -> Result<Received, TransportError> {
            let Some(frame) = self.0.take() else {
                return std::future::pending().await;
            };
            batch.push(frame);
            Ok(Received::Frames)
        }
    }

    #[async_trait]
    impl FrameSink for Rude {
        async fn send(&mut self, batch: &mut FrameBatch) -> Result<(), TransportError> {
            batch.pop();
            Ok(())
        }

        async fn close(self: Box<Self>) -> Result<(), TransportError> {
            if self.1 { Ok(()) } else { Err(gone()) }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn who_is_refused_and_does_not_listen_counts_as_refused() {
        let (network, list) = (MemoryNetwork::new(1), StaticMembership::new());
        let listen: Addr = "a:1".parse().unwrap();
        let transport = network.transport(&listen);
        let node = Node::start(NodeOptions::new(listen), transport, list.member()).await.unwrap();
        let peers = &node.inner().peers;
        let hello = Hello { node: NodeId(7), ..peers.shared.hello(1) };
        let others = [
            Control::Hello(Hello { cluster_name: "other".into(), ..hello.clone() })
                .encode(Vec::new()),
            // A hello of another protocol version.
            [&[0, 9][..], &[0xff; 50]].concat(),
        ];
        for (words, stays) in
            others.iter().flat_map(|words| [(words.clone(), false), (words.clone(), true)])
        {
            let from: Addr = "c:1".parse().unwrap();
            let frame = Frame::new(LaneId::CONTROL, words.into());
            let connection =
                Connection::new(Rude(None, stays), Rude(Some(frame), stays), from.clone());
            let incoming = Incoming::new(from, async { Ok(connection) });
            let error = peers.handshake(incoming).await.unwrap_err();
            assert!(matches!(error, HandshakeError::Refused(..)), "{error}");
        }
        node.shutdown().await.unwrap();
    }
}
