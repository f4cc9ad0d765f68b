//! The connection lifecycle of a peer: establishing, serving and ending connections.

use std::sync::{Arc, atomic::Ordering};

use tokio::time::{Instant, timeout};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{Instrument, debug, info, warn};

use super::{Established, LastHeartbeat, LostJobs, Peer, Port, Presumption, Role};
use crate::{
    Breach, Connection, Frame, LaneId, Namespace, ReceiverId,
    lane::Epoch,
    link::{DisconnectReason, InlineTask, Outbox, Rank, Ranks, Session, Side, welcome},
    log::ErrorChain,
    peers::OutLane,
    wire::{Attach, Control, Hello, LaneFrame, Refusal},
};

impl Peer {
    /// Makes a new connection the current one, closes the one before, and moves the outgoing lanes to it. The caller
    /// has checked `hello`, and must [serve](Self::serve) the connection. Lanes from and to an earlier process of the
    /// peer end. Refuses the connection if there is one to the same process with the same or a higher rank, or one to
    /// another process of the peer that is not older.
    pub(in crate::peers) fn establish(
        self: &Arc<Self>,
        hello: &Hello,
        rank: Rank,
    ) -> Result<Established, Refusal> {
        let _transition = self.transition_lock.lock();
        let mut state = self.state.lock();
        let known = state.hello.as_ref().map(|known| (known.boot, known.incarnation));
        let reborn = known.is_some_and(|(boot, _)| boot != hello.boot);
        match known {
            Some((boot, ours)) if reborn && state.connection.is_some() => {
                let theirs = hello.incarnation;
                if theirs < ours {
                    return Err(Refusal::Outdated { ours, theirs });
                }
                // A restarted process has a higher incarnation, unless the connection of the old one has ended already.
                if theirs == ours {
                    return Err(Refusal::Duplicate { ours: boot, theirs: hello.boot });
                }
                state.ranks = Ranks::default();
            }
            _ if reborn => state.ranks = Ranks::default(),
            _ => {}
        }
        state.ranks.establish(rank).map_err(|connection| Refusal::Established {
            attempt: connection.attempt,
            dialler: connection.dialler,
        })?;
        state.was_direct = !reborn && (state.was_direct || state.relayed != state.epoch);
        state.epoch += 1;
        let epoch = state.epoch;
        let outbox = Arc::new(Outbox::new(epoch, self.shared.config.limits.link));
        // A connection that is established while the node stops ends at once.
        let cancel = self.shared.stopping.child_token();
        let old = state.connection.replace(cancel.clone());
        let replaced = old.is_some();
        old.inspect(CancellationToken::cancel);
        state.addr = Some(hello.addr.clone());
        state.hello = Some(hello.clone());
        state.last_heartbeat = LastHeartbeat::default();
        state.connected_at = Some(Instant::now());
        let has_failed = state.dial_failed.take().is_some();
        (state.suspect, state.lost) = (false, false);
        state.presumption = Presumption::default();
        state.has_watched_lanes &= !reborn;
        if reborn {
            state.lost_jobs = LostJobs::default();
        }
        if rank.dialler == self.shared.me.id {
            state.port = Port::Open;
        } else if reborn || has_failed {
            state.port = Port::Untried;
        }
        // Before anything is sent to the new process: its lanes have the same numbers as those of the old one.
        let retired = if reborn {
            self.incoming.lock().retire_epoch(epoch - 1)
        } else {
            Vec::new()
        };
        self.set_outbox(Some(outbox.clone()));
        drop(state);
        self.end_retired(retired);
        if reborn {
            self.shared.process_lost.notify_waiters();
        }
        self.detach_incoming();
        self.drop_followers(epoch - 1);
        self.reattach_lanes(&outbox);
        self.up.send_replace(epoch);
        self.publish();
        let by = if rank.dialler == self.id { "accepted" } else { "dialled" };
        self.counters.links.count(by);
        if replaced {
            debug!(peer = %self.id, addr = %hello.addr, by, epoch, "connection replaced");
        } else if let Some(held) = self.may_log(Self::LINK) {
            let suppressed = held.lines();
            info!(peer = %self.id, addr = %hello.addr, by, reborn, suppressed, "peer up");
        }
        Ok(Established { epoch, outbox, cancel })
    }

    /// Attaches the outgoing lanes to a new connection, and ends those that lead to another process. Also queues the
    /// closing messages of lanes, in both directions, that the peer may have missed.
    fn reattach_lanes(self: &Arc<Self>, outbox: &Arc<Outbox>) {
        let (lanes, given_up, boot) = {
            let mut state = self.state.lock();
            let boot = state.hello.as_ref().map(|hello| hello.boot);
            // Kept until the peer responds, because this connection may break before the message arrives.
            state.given_up.retain(|_, (_, receiver)| Some(receiver.boot) == boot);
            (state.outs.values().cloned().collect::<Vec<_>>(), state.given_up.clone(), boot)
        };
        for lane in lanes {
            if Some(lane.receiver.boot) == boot {
                lane.on_connected(outbox);
            } else {
                // The lane may also lead to a later process than this one.
                self.abort_and_replace_lane(&lane);
            }
        }
        let tombstones = self.incoming.lock().tombstones();
        outbox.begin(
            tombstones.into_iter().map(Control::Closed).collect(),
            given_up
                .into_iter()
                .flat_map(|(lane, to)| frames_of_given_up(lane, to))
                .collect(),
        );
    }

    /// Completes the handshake, and serves the connection until it ends.
    pub(in crate::peers) async fn serve(
        self: Arc<Self>,
        installed: Established,
        mut connection: Connection,
        role: Role,
    ) {
        let Established { epoch, outbox, cancel } = installed;
        self.shared
            .has_certificates
            .fetch_or(connection.identity.is_some(), Ordering::Relaxed);
        let side = match role {
            Role::Dialler => Side::Dialler,
            Role::Listener(mine) => {
                let welcomed = welcome(&mut *connection.sink, &mine);
                let limit = self.shared.config.times.handshake;
                let welcomed = cancel.run_until_cancelled(timeout(limit, welcomed)).await;
                match welcomed {
                    Some(Ok(Ok(()))) => Side::Listener,
                    Some(Ok(Err(error))) => return self.on_disconnected(epoch, &error.into()),
                    Some(Err(_)) => return self.on_disconnected(epoch, &DisconnectReason::Silent),
                    None => return self.on_disconnected(epoch, &DisconnectReason::Superseded),
                }
            }
        };
        let session = Session {
            epoch,
            outbox: outbox.clone(),
            endpoint: Arc::new(self.clone()),
            times: self.shared.config.times,
            timers: self.shared.timers.clone(),
            activity: Arc::default(),
            counters: self.counters.clone(),
        };
        let Connection { sink, stream, .. } = connection;
        let silence = self.shared.config.times.silence;
        let writing = session.clone().write(sink, side);
        let writer = InlineTask::new(writing.instrument(self.span.clone()));
        outbox.set_writer(writer.driver());
        // Tasks of their own: they are woken with each message, and the `select!` below should not be.
        let mut writer = AbortOnDropHandle::new(self.spawn(writer));
        let mut reader = AbortOnDropHandle::new(self.spawn(session.clone().read(stream)));
        let _announcer =
            AbortOnDropHandle::new(self.spawn(async move { outbox.flush_senders().await }));
        let cause = tokio::select! {
            biased;
            () = cancel.cancelled() => DisconnectReason::Superseded,
            cause = session.monitor(side) => cause,
            read = &mut reader => read.unwrap_or(DisconnectReason::Ended),
            written = &mut writer => match written {
                Ok((DisconnectReason::Closed, _)) => {
                    // This node has sent everything. The peer may still send for a while.
                    let _ended = cancel.run_until_cancelled(timeout(silence, &mut reader)).await;
                    DisconnectReason::Closed
                }
                Ok((cause, _sink)) => cause,
                Err(_) => DisconnectReason::Closed,
            },
        };
        // No frame may be handled after the lanes were detached.
        reader.abort();
        if !reader.is_finished() {
            let _ended = (&mut reader).await;
        }
        self.on_disconnected(epoch, &cause);
    }

    /// Handles the end of the connection `epoch`: detaches all lanes, and dials again if a connection is needed. If
    /// none is established within `times.lane`, all lanes are given up. If a newer connection has replaced it, only
    /// counts the end.
    pub(super) fn on_disconnected(self: &Arc<Self>, epoch: Epoch, cause: &DisconnectReason) {
        // After `Bye`, it makes no difference how the peer closes the connection.
        let has_left = self.state.lock().goodbye == epoch && cause.breach().is_none();
        let cause = if has_left { &DisconnectReason::Closed } else { cause };
        self.counters.cuts.count(cause.word());
        cause.breach().inspect(|kind| self.count_breach(*kind));
        let transition = self.transition_lock.lock();
        let lanes = {
            let mut state = self.state.lock();
            if state.epoch != epoch || state.connection.take().is_none() {
                return;
            }
            state.ranks.fall();
            let now = Instant::now();
            let brief = 2 * self.shared.config.times.redial.0;
            let is_brief =
                state.connected_at.is_some_and(|at| now.saturating_duration_since(at) < brief);
            state.brief_connections = if is_brief { state.brief_connections + 1 } else { 0 };
            state.disconnected_at = Some(now);
            state.presumption.on_silent(now);
            state.outs.values().cloned().collect::<Vec<_>>()
        };
        self.up.send_replace(0);
        self.set_outbox(None);
        self.log_disconnected(cause, has_left);
        for lane in lanes {
            lane.on_disconnected();
        }
        self.detach_incoming();
        self.drop_followers(epoch);
        self.publish();
        drop(transition);
        // Messages of other peers may have been taken from the registered inboxes.
        self.flush_inboxes();
        if !self.shared.stopping.is_cancelled() {
            // Usually done at each heartbeat, and there will be none.
            self.replace_lanes();
            self.dial_if_wanted();
            self.spawn(self.clone().give_up_later(epoch));
        }
        self.shared.idle.notify_one();
    }

    /// Counts a protocol violation, for the peer and for the whole node.
    pub(in crate::peers) fn count_breach(&self, kind: Breach) {
        self.counters.protocol_errors.count(kind.name());
        self.shared.counters.breaches.count(kind.name());
        if kind.is_violation() {
            self.shared.violations.count(kind.name());
        }
    }

    /// Logs the end of a connection: a warning only after a protocol violation. `has_left`: the peer has shut down.
    fn log_disconnected(&self, cause: &DisconnectReason, has_left: bool) {
        let reason = cause.word();
        match (cause, cause.breach()) {
            (error, Some(kind)) => {
                if let Some(held) = self.may_log("protocol") {
                    let suppressed = held.lines();
                    warn!(peer = %self.id, reason, %kind, error = %ErrorChain(error), suppressed, "peer down");
                }
            }
            (DisconnectReason::Closed, _) if has_left => {
                if let Some(held) = self.may_log(Self::LINK) {
                    let suppressed = held.lines();
                    info!(peer = %self.id, reason, suppressed, "peer down");
                }
            }
            // This node closed the connection.
            (DisconnectReason::Closed, _) => debug!(peer = %self.id, reason, "peer down"),
            (error, None) => {
                if let Some(held) = self.may_log(Self::LINK) {
                    let suppressed = held.lines();
                    info!(peer = %self.id, reason, error = %ErrorChain(error), suppressed, "peer down");
                }
            }
        }
    }

    /// Gives up all lanes from and to the peer if no connection is established within `times.lane` after the end of the
    /// connection `epoch`.
    pub(super) async fn give_up_later(self: Arc<Self>, epoch: Epoch) {
        let mut up = self.watch_up();
        let back = timeout(self.shared.config.times.lane, up.wait_for(|up| *up != 0));
        if let Some(Err(_)) = self.shared.stopping.run_until_cancelled(back).await {
            self.give_up_if_still_down(epoch);
        }
    }

    /// Gives up all lanes from and to the peer, unless there was another connection after `epoch`.
    fn give_up_if_still_down(&self, epoch: Epoch) {
        // Held until everything is given up, so that a new connection does not attach lanes that are about to end.
        let _transition = self.transition_lock.lock();
        let mut state = self.state.lock();
        if state.epoch != epoch {
            return;
        }
        state.lost = true;
        let lanes = state.outs.len() + self.incoming.lock().count().0;
        drop(state);
        if lanes > 0 {
            self.counters.given_up.fetch_add(1, Ordering::Relaxed);
            if let Some(held) = self.may_log("given up") {
                let (after, suppressed) = (self.shared.config.times.lane, held.lines());
                warn!(peer = %self.id, lanes, ?after, suppressed, "peer given up: messages in flight may have been taken or not");
            }
        }
        self.give_up();
        self.shared.idle.notify_one();
    }

    /// [Aborts](Self::abort_lane) a lane whose receiver may still exist, and lets its router open a new one. If the
    /// peer may know the lane, it is notified at once if connected, and on each new connection until it responds.
    pub(crate) fn give_up_lane(&self, lane: &Arc<OutLane>) {
        let (namespace, was_announced) =
            lane.read(|out| (out.lane.namespace.clone(), out.lane.was_announced()));
        let most = self.shared.config.limits.lanes;
        let mut state = self.state.lock();
        let is_known = was_announced && state.given_up.len() < most;
        if is_known {
            state.given_up.insert(lane.id, (namespace.clone(), lane.receiver));
        }
        let boot = state.hello.as_ref().map(|hello| hello.boot);
        drop(state);
        lane.owner().inspect(|owner| owner.giving_up());
        self.abort_lane(lane);
        if is_known
            && boot == Some(lane.receiver.boot)
            && let Some(outbox) = self.outbox()
        {
            outbox.frames(frames_of_given_up(lane.id, (namespace, lane.receiver)));
        }
        if let Some(owner) = lane.owner() {
            owner.lost(lane);
        }
    }

    /// Gives up all lanes from and to the peer.
    pub(crate) fn give_up(&self) {
        let lanes: Vec<_> = self.state.lock().outs.values().cloned().collect();
        lanes.iter().for_each(|lane| self.give_up_lane(lane));
        self.abandon_incoming();
    }
}

/// The frames that end a lane which this node has given up. The receiver then knows that messages may be lost.
fn frames_of_given_up(
    lane: LaneId,
    (namespace, receiver): (Namespace, ReceiverId),
) -> impl Iterator<Item = Frame> {
    let attach =
        Attach { namespace, receiver, fresh: false, settled: Attach::GIVEN_UP, wanting: false };
    let frames = [LaneFrame::Attach(attach), LaneFrame::Fin];
    frames
        .into_iter()
        .filter_map(move |frame| Some(Frame::new(lane, frame.encode_plain()?)))
}

#[cfg(test)]
#[path = "connection_tests.rs"]
mod tests;
