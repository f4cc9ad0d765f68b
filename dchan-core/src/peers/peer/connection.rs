//! The life of a peer's connections, in its order: a connection is wanted, dialled, established and served, and ends.
//! If no other one follows in time, the lanes are given up. The last methods are for the shutdown of this node.
//!
//! The *outbox* is a connection's send queue. To *give up* a lane is to end it without an answer from its other end:
//! unsent and at-least-once messages return to their router, and the outcome of the others is unknown.

use std::sync::{Arc, atomic::Ordering};

use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{Instrument, debug, info, warn};

use super::{
    Peer,
    state::{DialReason, GivenUpLane, NewConnection, Path, Task},
};
use crate::{
    Addr, Breach, Connection, ErrorKind,
    id::ConnectionNumber,
    inbox::LostSender,
    link::{DisconnectReason, InlineTask, Outbox, Rank, Session, Side, welcome},
    log::ErrorChain,
    peers::{
        dial::{DialError, Dialler, Found, dial_and_handshake},
        incoming::RetiredLanes,
    },
    wire::{Hello, Refusal},
};

/// So many connections in a row that are cut early deserve a warning.
const MANY_CUTS: u32 = 5;

/// An accepted connection that is ready to be served.
pub(in crate::peers) struct Established {
    connection: ConnectionNumber,
    outbox: Arc<Outbox>,
    cancel: CancellationToken,
}

/// Which end of a connection this node is, and what it must still send to complete the handshake.
pub(in crate::peers) enum Role {
    Dialler,
    /// The listening node has yet to send this welcome.
    Listener(Box<Hello>),
}

/// Makes a connection to a peer [wanted](Peer::is_wanted) until it is dropped.
pub(in crate::peers) struct WantedConnection(Arc<Peer>);

impl Drop for WantedConnection {
    fn drop(&mut self) {
        self.0.state.lock().remove_guard();
    }
}

/// Wanting a connection, and dialling.
impl Peer {
    /// Whether this node needs a connection to the peer: for lanes to it, for requests that wait, because the peer has
    /// asked to be dialled or is needed as a relay or as the node that passes broadcasts on to this one, because a
    /// worker here waits to hear whether a finished job counts, or because a receiver here must know whether the peer's
    /// process has ended.
    pub(in crate::peers) fn is_wanted(&self) -> bool {
        let state = self.state.lock();
        let is_wanted = state.wants_connection() || self.must_notice_loss(&state);
        drop(state);

        is_wanted || self.requests.has_waiting()
    }

    /// Makes a connection [wanted](Self::is_wanted) for as long as the result lives.
    pub(in crate::peers) fn want_connection(self: &Arc<Self>) -> WantedConnection {
        self.state.lock().add_guard();
        WantedConnection(self.clone())
    }

    /// Makes a connection [wanted](Self::is_wanted) until `until`, and dials unless there is one.
    pub(in crate::peers) fn dial_until(self: &Arc<Self>, reason: DialReason, until: Instant) {
        self.state.lock().want_until(reason, until);
        self.dial_if_wanted();
    }

    /// Forgets the peer's request to be dialled. Returns whether there was one.
    pub(in crate::peers) fn take_call_back(&self) -> bool {
        self.state.lock().take_call_back()
    }

    /// Starts a task that dials the peer, unless there is a connection, such a task, or no need for a connection.
    pub(crate) fn dial_if_wanted(self: &Arc<Self>) {
        if self.is_up() || !self.is_wanted() || self.shared.stopping.is_cancelled() {
            return;
        }

        let is_first = self.state.lock().try_start(Task::Dial);
        if !is_first {
            // The running task checks again whether a connection is needed before it ends.
            return;
        }

        let peer = self.clone();
        self.spawn(async move {
            let stopping = peer.shared.stopping.clone();
            stopping.run_until_cancelled(Dialler::run(&peer)).await;
            peer.state.lock().on_finished(Task::Dial);
            peer.shared.may_forget_peer.notify_one();

            // A connection may have become necessary just before the task ended.
            if !stopping.is_cancelled() && !peer.is_up() && peer.is_wanted() {
                peer.dial_if_wanted();
            }
        });
    }

    /// Dials the peer once to forward another node's request, unless it is connected or was dialled for that lately.
    pub(in crate::peers) async fn dial_for_other(self: &Arc<Self>, at: &Addr) {
        self.forward_dials.dial(self, at).await;
    }

    /// Takes the attempt number for the next dial.
    pub(in crate::peers) fn next_attempt(&self) -> u64 {
        self.state.lock().next_attempt()
    }

    /// Dials the peer, performs the handshake, and starts to serve the connection.
    pub(in crate::peers) async fn dial_once(
        self: &Arc<Self>,
        addr: &Addr,
    ) -> Result<(), DialError> {
        let attempt = self.next_attempt();
        let dialled = dial_and_handshake(&self.shared, addr, attempt, Some(self.id)).await;
        let (hello, connection) = match dialled {
            Ok(connected) => connected,
            Err(failed) => {
                // The peer may have refused in favour of a connection that is dead. The next attempt must outrank it.
                if let Found::Node(found) = &failed.found {
                    self.state.lock().on_peer_attempt(found.attempt);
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

    /// Counts a failed dial, and tells the routers of the lanes if it is the first since the last connection. Returns
    /// the label of the previous failed dial, or `None` if this is the first.
    pub(in crate::peers) fn on_dial_failed(&self, failed: &DialError) -> Option<&'static str> {
        self.counters.dials_failed.count(failed.label);

        let mut state = self.state.lock();
        let previous = state.on_dial_failed(failed.label);
        let lanes = if previous.is_none() {
            state.outgoing().all()
        } else {
            Vec::new()
        };
        drop(state);

        for lane in &lanes {
            if let Some(owner) = lane.owner() {
                owner.unreachable(lane);
            }
        }

        previous
    }

    /// Fails the requests that wait for a connection, with the reason of a failed dial.
    pub(in crate::peers) fn fail_waiting_requests(&self, failed: &DialError) {
        self.requests.on_unreachable(failed.kind, &failed.reason);
    }

    /// The number of dials that have failed so far.
    pub(in crate::peers) fn failed_dials(&self) -> u64 {
        self.counters.dials_failed.read().values().sum()
    }

    /// Whether a dial has failed, and there was no connection since.
    pub(in crate::peers) fn has_failed(&self) -> bool {
        self.state.lock().has_failed()
    }

    /// The number of consecutive connections that ended immediately.
    pub(in crate::peers) fn brief_connections(&self) -> u32 {
        self.state.lock().link().brief_connections()
    }
}

/// From the handshake on.
impl Peer {
    /// As [`establish_on`](Self::establish_on), for a direct connection.
    pub(in crate::peers) fn establish(
        self: &Arc<Self>,
        hello: &Hello,
        rank: Rank,
    ) -> Result<Established, Refusal> {
        self.establish_on(Path::Direct, hello, rank)
    }

    /// Makes a new connection the current one, closes the previous one, and moves the outgoing lanes over. Lanes from
    /// and to an earlier process of the peer end. The caller has checked `hello`, and must [serve](Self::serve) the
    /// connection.
    ///
    /// # Errors
    ///
    /// The [state](super::PeerState::establish) prefers the connection that it has.
    pub(in crate::peers) fn establish_on(
        self: &Arc<Self>,
        path: Path,
        hello: &Hello,
        rank: Rank,
    ) -> Result<Established, Refusal> {
        let _transition = self.transition_lock.lock();
        let mut state = self.state.lock();
        let NewConnection { connection, cancel, is_new_process, is_replacement } =
            state.establish(path, hello, rank, &self.shared)?;
        let outbox = Arc::new(Outbox::new(connection, self.shared.config.limits.link));

        // The lanes of the old process are removed before anything is sent to the new one, whose lanes have the same
        // numbers.
        let mut retired = RetiredLanes::default();
        if is_new_process {
            retired = self.incoming.retire_up_to(connection.previous());
        }

        self.requests.replace_outbox(Some(outbox.clone()));
        drop(state);

        self.incoming.end_retired(retired);
        if is_new_process {
            self.shared.process_lost.notify_waiters();
        }

        // If the previous connection was replaced, `on_disconnected` will not clean up after it. So its incoming lanes
        // are detached here, and this node stops following the streams of broadcasts that began in it.
        self.detach_incoming();
        self.streams.drop_followers(connection.previous());

        self.reattach_lanes(&outbox);
        self.current.announce(connection);
        self.publish();

        let by = if rank.dialler == self.id { "accepted" } else { "dialled" };
        self.counters.links.count(by);
        if is_replacement {
            debug!(peer = %self.id, addr = %hello.addr, by, number = connection.0, "connection replaced");
        } else if let Some(held) = self.may_log(Self::LINK) {
            let suppressed = held.lines();
            info!(peer = %self.id, addr = %hello.addr, by, reborn = is_new_process, suppressed, "peer up");
        }

        Ok(Established { connection, outbox, cancel })
    }

    /// Attaches the outgoing lanes to a new connection, and ends those that lead to another process. Also queues the
    /// closing messages of lanes, in both directions, that the peer may have missed.
    fn reattach_lanes(self: &Arc<Self>, outbox: &Arc<Outbox>) {
        let mut state = self.state.lock();
        let boot = state.link().boot();
        let given_up = state.given_up_to_repeat();
        let lanes = state.outgoing().all();
        drop(state);

        for lane in lanes {
            if Some(lane.receiver.boot) == boot {
                lane.on_connected(outbox);
            } else {
                // The lane may lead to a later process than the connected one, so its receiver may still exist.
                self.abort_and_replace_lane(&lane);
            }
        }

        let outgoing_ends = given_up.into_iter().flat_map(GivenUpLane::into_frames).collect();
        outbox.begin(self.incoming.late_jobs_and_ends(), outgoing_ends);
    }

    /// Sends the requests that have waited for a connection which this node has dialled, and starts to serve it.
    pub(in crate::peers) fn start_dialled(
        self: &Arc<Self>,
        established: Established,
        connection: Connection,
    ) {
        self.send_waiting();
        self.spawn(self.clone().serve(established, connection, Role::Dialler));
    }

    /// Completes the handshake, and serves the connection until it ends.
    pub(in crate::peers) async fn serve(
        self: Arc<Self>,
        established: Established,
        mut transport: Connection,
        role: Role,
    ) {
        let Established { connection, outbox, cancel } = established;
        let times = self.shared.config.times;
        let has_certificate = transport.identity.is_some();
        self.shared.has_certificates.fetch_or(has_certificate, Ordering::Relaxed);

        let side = match role {
            Role::Dialler => Side::Dialler,
            Role::Listener(mine) => {
                let welcoming = timeout(times.handshake, welcome(&mut *transport.sink, &mine));
                let welcomed = cancel.run_until_cancelled(welcoming).await;
                match welcomed {
                    Some(Ok(Ok(()))) => Side::Listener,
                    Some(Ok(Err(error))) => return self.on_disconnected(connection, &error.into()),
                    Some(Err(_elapsed)) => {
                        return self.on_disconnected(connection, &DisconnectReason::Silent);
                    }
                    None => return self.on_disconnected(connection, &DisconnectReason::Superseded),
                }
            }
        };

        let session = Session {
            connection,
            outbox: outbox.clone(),
            endpoint: Arc::new(self.clone()),
            times,
            timers: self.shared.timers.clone(),
            activity: Arc::default(),
            counters: self.counters.clone(),
        };
        let Connection { sink, stream, .. } = transport;

        // Through the outbox, a sender of a single message can poll the writer on its own thread.
        let writing = session.clone().write(sink, side);
        let writer = InlineTask::new(writing.instrument(self.span.clone()));
        outbox.set_writer(writer.driver());

        // These three are woken with each message. As tasks of their own, they do not wake the `select!` below.
        let mut writer = AbortOnDropHandle::new(self.spawn(writer));
        let mut reader = AbortOnDropHandle::new(self.spawn(session.clone().read(stream)));
        let _flusher =
            AbortOnDropHandle::new(self.spawn(async move { outbox.flush_senders().await }));

        let cause = tokio::select! {
            biased;
            () = cancel.cancelled() => DisconnectReason::Superseded,
            cause = session.monitor(side) => cause,
            read = &mut reader => read.unwrap_or(DisconnectReason::Ended),
            written = &mut writer => match written {
                Ok((DisconnectReason::Closed, _)) => {
                    // This node has sent everything. The peer may still send for a while.
                    let reading = timeout(times.silence, &mut reader);
                    let _ended = cancel.run_until_cancelled(reading).await;
                    DisconnectReason::Closed
                }
                Ok((cause, _sink)) => cause,
                Err(_) => DisconnectReason::Closed,
            },
        };

        // The reader must have ended first, because no frame may be handled after the lanes were detached.
        reader.abort();
        if !reader.is_finished() {
            let _ended = (&mut reader).await;
        }
        self.on_disconnected(connection, &cause);
    }

    /// Closes `connection` if it is still the current one. A new one is established if it is needed.
    pub(super) fn disconnect(&self, connection: ConnectionNumber) {
        let state = self.state.lock();
        if state.link().connection() == connection {
            state.link().close();
        }
    }

    /// Handles the end of `connection`: detaches all lanes, and dials again if a connection is needed. If none is
    /// established within `times.lane`, all lanes are given up. If a newer connection has replaced it, only counts the
    /// end.
    pub(super) fn on_disconnected(
        self: &Arc<Self>,
        connection: ConnectionNumber,
        cause: &DisconnectReason,
    ) {
        // After `Bye`, it makes no difference how the peer closes the connection.
        let has_left = self.state.lock().link().had_bye_in(connection) && cause.breach().is_none();
        let cause = if has_left { &DisconnectReason::Closed } else { cause };
        self.counters.cuts.count(cause.word());
        if let Some(kind) = cause.breach() {
            self.count_breach(kind);
        }

        let transition = self.transition_lock.lock();
        let mut state = self.state.lock();
        if !state.link().is_connected_in(connection) {
            return;
        }
        let is_cut = matches!(cause, DisconnectReason::Transport(_) | DisconnectReason::Ended);
        let (first_redial_pause, _) = self.shared.config.times.redial;
        // A connection that has lasted less than two such pauses counts as brief. Several in a row delay the next dial.
        let cuts = state.on_disconnected(2 * first_redial_pause, is_cut);
        let lanes = state.outgoing().all();
        drop(state);

        self.current.announce(ConnectionNumber::NONE);
        self.requests.replace_outbox(None);
        self.log_disconnected(cause, has_left);
        if cuts >= MANY_CUTS {
            self.warn_of_cuts(cuts, cause);
        }
        for lane in lanes {
            lane.on_disconnected();
        }
        self.detach_incoming();
        self.streams.drop_followers(connection);
        self.publish();
        drop(transition);

        // The work for the next heartbeat is done now, as there will be none. The inboxes may also owe acknowledgements
        // to other peers.
        self.deferred.flush_inboxes();
        if !self.shared.stopping.is_cancelled() {
            self.deferred.replace_lanes();
            self.dial_if_wanted();
            self.spawn(self.clone().give_up_later(connection));
        }
        self.shared.may_forget_peer.notify_one();
    }

    /// Counts a protocol violation, for the peer and for the whole node.
    pub(super) fn count_breach(&self, kind: Breach) {
        self.counters.protocol_errors.count(kind.name());
        self.shared.counters.breaches.count(kind.name());
        if kind.is_violation() {
            self.shared.violations.count(kind.name());
        }
    }

    /// Logs the end of a connection, as a warning only after a protocol violation. `has_left`: the peer has shut down.
    fn log_disconnected(&self, cause: &DisconnectReason, has_left: bool) {
        let reason = cause.word();
        if let Some(kind) = cause.breach() {
            if let Some(held) = self.may_log("protocol") {
                let suppressed = held.lines();
                warn!(peer = %self.id, reason, %kind, error = %ErrorChain(cause), suppressed, "peer down");
            }
            return;
        }

        let is_closed = matches!(cause, DisconnectReason::Closed);
        if is_closed && !has_left {
            // This node closed the connection itself.
            debug!(peer = %self.id, reason, "peer down");
        } else if let Some(held) = self.may_log(Self::LINK) {
            let suppressed = held.lines();
            if is_closed {
                info!(peer = %self.id, reason, suppressed, "peer down");
            } else {
                info!(peer = %self.id, reason, error = %ErrorChain(cause), suppressed, "peer down");
            }
        }
    }

    fn warn_of_cuts(&self, cuts: u32, cause: &DisconnectReason) {
        if let Some(held) = self.may_log("cuts") {
            let suppressed = held.lines();
            let addr = self.addr();
            let addr = addr.as_ref().map(tracing::field::display);
            warn!(
                peer = %self.id, addr, cuts, error = %ErrorChain(cause), suppressed,
                "connections to the peer keep being cut: unless a proxy between the nodes is being restarted, lift its limits on the size and the duration of a request, or large messages may never arrive"
            );
        }
    }

    /// Gives up all lanes from and to the peer if no connection is established within `times.lane` after the end of
    /// `connection`.
    async fn give_up_later(self: Arc<Self>, connection: ConnectionNumber) {
        let reconnecting = timeout(self.shared.config.times.lane, self.wait_until_up());
        let reconnected = self.shared.stopping.run_until_cancelled(reconnecting).await;
        if let Some(Err(_elapsed)) = reconnected {
            self.give_up_if_still_down(connection);
        }
    }

    /// Gives up all lanes from and to the peer, unless a later connection has followed `connection`.
    fn give_up_if_still_down(&self, connection: ConnectionNumber) {
        // Held until everything is given up, so that a new connection does not attach lanes that are about to end.
        let _transition = self.transition_lock.lock();
        let mut state = self.state.lock();
        if state.link().connection() != connection {
            return;
        }
        state.on_given_up();
        let lanes = state.outgoing().len() + self.incoming.counts().open;
        drop(state);

        if lanes > 0 {
            self.counters.given_up.fetch_add(1, Ordering::Relaxed);
            if let Some(held) = self.may_log("given up") {
                let after = self.shared.config.times.lane;
                let suppressed = held.lines();
                warn!(peer = %self.id, lanes, ?after, suppressed, "peer given up: messages in flight may have been taken or not");
            }
        }

        self.give_up();
        self.shared.may_forget_peer.notify_one();
    }

    /// Gives up all lanes from and to the peer.
    pub(crate) fn give_up(&self) {
        let lanes = self.state.lock().outgoing().all();
        for lane in &lanes {
            self.give_up_lane(lane);
        }
        self.incoming.give_up(LostSender::MayAsk);
    }

    /// Waits until all lanes from and to the peer have ended and both nodes know how. Returns early if the peer is
    /// presumed gone, if there has been no connection for `times.silence`, or if there never was one.
    pub(crate) async fn wait_until_lanes_have_ended(self: &Arc<Self>) {
        // Without a connection, only a dial shows whether the peer is gone.
        self.state.lock().on_shutdown();
        let _alert = self.keep_alert();
        self.dial_if_wanted();

        let mut up = self.watch_up();
        loop {
            // Created before the state is read, so that the last notification is not missed.
            let fewer_lanes = self.fewer_lanes.notified();
            let process_lost = self.shared.process_lost.notified();

            let is_over = {
                let state = self.state.lock();
                let have_ended = state.outgoing().is_empty() && self.incoming.is_empty();
                have_ended || state.detector().presumption().is_gone()
            };
            if is_over {
                return;
            }
            let Some(reconnect_deadline) = self.reconnect_deadline() else {
                return;
            };

            tokio::select! {
                biased;
                () = fewer_lanes => {}
                () = process_lost => {}
                _ = up.changed() => {}
                () = sleep_until(reconnect_deadline) => {}
            }
        }
    }

    /// Waits until both nodes know how the lanes have ended that are stopped or closed. Returns early without a connection.
    pub(crate) async fn wait_until_ends_are_confirmed(&self) {
        let mut up = self.watch_up();
        loop {
            // Created before the state is read, so that the last notification is not missed.
            let fewer_lanes = self.fewer_lanes.notified();

            let outgoing = self.state.lock().outgoing().all();
            let has_stopped = outgoing.iter().any(|lane| !lane.read(|out| out.lane.is_open()));
            let has_closed = self.incoming.counts().tombstones > 0;
            if !self.is_up() || !(has_stopped || has_closed) {
                return;
            }

            tokio::select! {
                biased;
                () = fewer_lanes => {}
                _ = up.changed() => {}
            }
        }
    }

    /// Until when a shutdown waits for a new connection: for `times.silence` after the last one ended, or from now on
    /// if there is one. `None` if that time is over, or if there was no connection yet.
    fn reconnect_deadline(&self) -> Option<Instant> {
        let now = Instant::now();
        let since = if self.is_up() {
            now
        } else {
            self.state.lock().link().disconnected_at()?
        };

        let deadline = since + self.shared.config.times.silence;
        (deadline > now).then_some(deadline)
    }

    /// Asks the writer to send everything, then `Bye`, and to close the connection. Nothing may be sent in it after
    /// this. Returns the number of the connection.
    pub(crate) fn finish(&self) -> ConnectionNumber {
        let Some(outbox) = self.outbox() else {
            return ConnectionNumber::NONE;
        };
        outbox.finish();
        outbox.connection
    }
}

#[cfg(test)]
#[path = "connection_tests.rs"]
mod tests;
