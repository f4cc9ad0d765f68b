//! What changes together when a connection to a peer begins or ends, and therefore shares one lock.
//!
//! [`PeerState`] only keeps records and decides. It takes no lock, starts no task, and calls no lane, inbox or router:
//! the peer does what follows. Its pieces are lent out for reading only, so each change is a method in this file.

mod detector;
mod heartbeats;
mod link;
mod lost_jobs;
mod out_lanes;
mod wants;

use std::{
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use rangemap::RangeSet;
use tokio::time::Instant;

#[cfg(test)]
pub(super) use self::detector::MIN_SILENCE;
use self::{
    detector::FailureDetector, heartbeats::Heartbeats, link::Link, lost_jobs::LostJobs,
    out_lanes::OutLanes, wants::Wants,
};
pub(super) use self::{detector::Port, link::NewConnection, out_lanes::GivenUpLane};
pub(in crate::peers) use self::{link::Path, wants::DialReason};
use crate::{
    Addr, Boot, LaneId, LinkState, NodeEntry,
    id::ConnectionNumber,
    lane::ReceiptCell,
    link::Rank,
    peers::{LaneOwner, OutLane, Shared},
    wire::{Heartbeat, Hello, Refusal},
};

/// What this node knows about a peer's connections and processes, and the lanes to it.
#[derive(Default)]
pub(super) struct PeerState {
    /// Where the peer can be dialled, if this node knows that.
    addr: Option<Addr>,
    /// The label of the last failed dial. `None` if a connection was established since.
    last_dial_failure: Option<&'static str>,
    /// Whether each kind of [`Task`] runs.
    running: [bool; 3],
    link: Link,
    outgoing: OutLanes,
    lost_jobs: LostJobs,
    heartbeats: Heartbeats,
    detector: FailureDetector,
    wants: Wants,
    /// A lane from or to the peer has led to a service or a private channel. The lanes for answers outlast such lanes,
    /// and cannot tell whether anybody still waits for an answer.
    has_had_calls: bool,
}

/// A task of which a peer has at most one at a time.
#[derive(Clone, Copy)]
pub(super) enum Task {
    /// Dials the peer until there is a connection.
    Dial,
    /// Dials the peer although a connection exists, to find out whether its process is alive, or whether its port is
    /// open to this node.
    Probe,
    /// Asks other nodes whether they reach the peer.
    AskWitnesses,
}

/// Reading.
impl PeerState {
    /// Where the peer can be dialled, if this node knows that.
    pub(super) fn addr(&self) -> Option<&Addr> {
        self.addr.as_ref()
    }

    pub(super) fn link(&self) -> &Link {
        &self.link
    }

    pub(super) fn outgoing(&self) -> &OutLanes {
        &self.outgoing
    }

    pub(super) fn lost_jobs(&self) -> &LostJobs {
        &self.lost_jobs
    }

    pub(super) fn heartbeats(&self) -> &Heartbeats {
        &self.heartbeats
    }

    pub(super) fn detector(&self) -> &FailureDetector {
        &self.detector
    }

    pub(super) fn has_had_calls(&self) -> bool {
        self.has_had_calls
    }

    pub(super) fn is_running(&self, task: Task) -> bool {
        self.running[task as usize]
    }

    /// Whether this node has a connection to the peer, or is dialling it.
    pub(super) fn is_awaited(&self) -> bool {
        self.link.is_connected() || self.is_running(Task::Dial)
    }

    /// Whether a lane to the peer needs a connection, or any of the [other reasons](Wants) holds.
    pub(super) fn wants_connection(&self) -> bool {
        self.wants.is_any() || !self.outgoing.is_empty()
    }

    /// Whether a dial has failed, and there was no connection since.
    pub(super) fn has_failed(&self) -> bool {
        // If both nodes dial at once, one dial may fail after the other has connected them.
        self.last_dial_failure.is_some() && !self.link.is_connected()
    }

    /// The open lanes to the process that the current or last connection led to.
    pub(super) fn lanes_to_last_process(&self) -> Vec<Arc<OutLane>> {
        self.outgoing.to_process(self.link.boot())
    }

    /// What the membership is told about the connection. `None` if the peer was never connected.
    pub(super) fn link_state(&self) -> Option<LinkState> {
        Some(LinkState {
            boot: self.link.boot()?,
            alive: self.link.is_heard(),
            version: self.heartbeats.version(),
            round_trip: self.heartbeats.round_trip(),
        })
    }

    /// When the last heartbeat or handshake of the peer arrived. `None` if it was never connected.
    pub(super) fn last_heard(&self) -> Option<Instant> {
        self.heartbeats.last_arrival().max(self.link.connected_at())
    }

    /// Whether `connection` still exists, and the peer is silent in it.
    pub(super) fn is_suspect_in(&self, connection: ConnectionNumber) -> bool {
        self.link.is_connected_in(connection) && self.link.is_suspect()
    }

    /// Returns for how long the peer has surely failed to answer. That is zero if it merely has no connection.
    pub(super) fn unresponsive_for(&self) -> Duration {
        let presumption = self.detector.presumption();
        let is_suspect = self.link.is_connected() && self.link.is_suspect();
        if is_suspect || presumption.is_gone() {
            presumption.silence().unwrap_or_default()
        } else {
            Duration::ZERO
        }
    }

    /// Whether `process` is lost, or another one was connected after it.
    pub(super) fn has_lost(&self, process: Boot) -> bool {
        let is_replaced = self.link.boot().is_some_and(|last| last != process);
        is_replaced || self.detector.is_lost()
    }

    /// Like [`has_lost`](Self::has_lost), for a process in the view. That process need not have been connected, and may
    /// be newer than the last one that was, so the incarnations decide.
    pub(super) fn has_lost_listed(&self, listed: &NodeEntry) -> bool {
        match self.link.hello() {
            Some(last) if last.boot != listed.boot => last.incarnation > listed.incarnation,
            _ => self.detector.is_lost(),
        }
    }
}

/// Wanting a connection, and dialling.
impl PeerState {
    /// Records that a task starts. Returns `false` if one of its kind is running, and no other may start.
    #[must_use]
    pub(super) fn try_start(&mut self, task: Task) -> bool {
        let was_running = mem::replace(&mut self.running[task as usize], true);
        !was_running
    }

    pub(super) fn on_finished(&mut self, task: Task) {
        self.running[task as usize] = false;
    }

    pub(super) fn set_addr(&mut self, addr: &Addr) {
        self.addr = Some(addr.clone());
    }

    /// Wants a connection until `until`.
    pub(super) fn want_until(&mut self, reason: DialReason, until: Instant) {
        self.wants.add(reason, until);
    }

    /// Forgets the peer's request to be dialled. Returns whether there was one.
    pub(super) fn take_call_back(&mut self) -> bool {
        self.wants.take_call_back()
    }

    /// Wants a connection until the matching call of [`remove_guard`](Self::remove_guard).
    pub(super) fn add_guard(&mut self) {
        self.wants.add_guard();
    }

    pub(super) fn remove_guard(&mut self) {
        self.wants.remove_guard();
    }

    /// Wants a connection until `until`, in which workers here can report their jobs.
    pub(super) fn await_verdict(&mut self, until: Instant) {
        self.wants.await_verdict(until);
    }

    /// Wants a connection for the peer's verdict on a late job, and returns until when to wait for that verdict.
    pub(super) fn begin_verdict_wait(&mut self, timeout: Duration) -> Instant {
        // The peer's process has ended, so no verdict will come.
        if self.detector.is_lost() {
            return Instant::now();
        }

        let until = Instant::now() + timeout;
        let connection = self.link.connection();
        // All waits during one outage share a deadline.
        let has_ended = connection != ConnectionNumber::NONE && !self.link.is_connected();
        if has_ended {
            return self.wants.await_verdict_after(connection, until);
        }
        self.wants.await_verdict(until);
        until
    }

    /// Takes the attempt number for the next dial.
    pub(super) fn next_attempt(&mut self) -> u64 {
        self.link.next_attempt()
    }

    /// Records an attempt number that the peer has used, which the next dial must exceed.
    pub(super) fn on_peer_attempt(&mut self, attempt: u64) {
        self.link.on_peer_attempt(attempt);
    }

    /// Records the label of a failed dial. Returns that of the previous one, unless there was a connection since.
    pub(super) fn on_dial_failed(&mut self, label: &'static str) -> Option<&'static str> {
        self.last_dial_failure.replace(label)
    }
}

/// The life of a connection.
impl PeerState {
    /// Makes a new connection the current one, whichever node has dialled. Forgets what held only for the previous
    /// connection, or for an earlier process of the peer.
    ///
    /// # Errors
    ///
    /// The [link](Link::establish) prefers the connection that it has.
    pub(super) fn establish(
        &mut self,
        path: Path,
        hello: &Hello,
        rank: Rank,
        shared: &Shared,
    ) -> Result<NewConnection, Refusal> {
        let new = self.link.establish(hello, rank, &shared.stopping)?;
        if path == Path::Relayed {
            self.link.on_relayed(new.connection);
        }

        let had_failed_dial = self.last_dial_failure.take().is_some();
        self.set_addr(&hello.addr);
        self.heartbeats = Heartbeats::default();
        self.detector.presumption_mut().reset();
        if new.is_new_process {
            self.detector.on_new_process();
            self.lost_jobs = LostJobs::default();
        }

        // The failure detector trusts a closed port only if this node has been able to dial the process before.
        if rank.dialler == shared.me.id {
            self.detector.set_port(match path {
                Path::Direct => Port::Open,
                // This node still cannot dial the peer, so a closed port shows nothing.
                Path::Relayed => Port::Unreachable,
            });
        } else if had_failed_dial {
            // The process is alive although a dial has failed, so what was known of its port may be outdated.
            self.detector.set_port(Port::Untried);
        }
        Ok(new)
    }

    /// Records a heartbeat that has arrived in the current connection at `now`. Returns whether the peer has begun to
    /// use a connection that was idle.
    pub(super) fn on_heartbeat_received(&mut self, heartbeat: &Heartbeat, now: u64) -> bool {
        let was_idle = self.heartbeats.received_idle();
        self.heartbeats.on_received(heartbeat, now);
        was_idle && !self.heartbeats.received_idle()
    }

    /// Records that this node creates a heartbeat, and whether it finds the connection idle.
    pub(super) fn on_heartbeat_sent(&mut self, is_idle: bool) {
        self.heartbeats.on_sent(is_idle);
    }

    /// Records that the lanes for answers may carry more than the replies to greetings.
    pub(super) fn on_calls(&mut self) {
        self.has_had_calls = true;
    }

    /// Records whether the peer is silent in `connection`. Returns whether that is a change. A peer becomes suspect
    /// only after it has been silent for `silence`.
    pub(super) fn set_suspect(
        &mut self,
        connection: ConnectionNumber,
        suspect: bool,
        silence: Duration,
    ) -> bool {
        if self.link.connection() != connection || self.link.is_suspect() == suspect {
            return false;
        }

        self.link.set_suspect(suspect);
        if suspect {
            let now = Instant::now();
            let since = now.checked_sub(silence).unwrap_or(now);
            self.detector.presumption_mut().on_silent(since);
        } else {
            // The process is alive, even if its port has refused this node's dials.
            self.detector.presumption_mut().reset();
        }
        true
    }

    /// Records that the peer has sent `Bye` in `connection`.
    pub(super) fn on_bye(&mut self, connection: ConnectionNumber) {
        self.link.on_bye(connection);
    }

    /// Records that the current connection has ended, and whether it was cut. It counts as brief if it has lasted less
    /// than `brief`. Returns how many connections in a row were cut early.
    pub(super) fn on_disconnected(&mut self, brief: Duration, is_cut: bool) -> u32 {
        let now = Instant::now();
        self.link.on_ended(now, brief);
        self.detector.presumption_mut().on_silent(now);
        self.link.count_cut(now, is_cut)
    }

    /// Records that all lanes are given up, as no connection has followed in time.
    pub(super) fn on_given_up(&mut self) {
        self.link.on_given_up();
    }

    /// Records that this node shuts down, and waits for the peer's lanes or for its end.
    pub(super) fn on_shutdown(&mut self) {
        self.detector.on_shutdown();
    }
}

/// Outgoing lanes.
impl PeerState {
    pub(super) fn add_lane(&mut self, lane: Arc<OutLane>) {
        self.outgoing.insert(lane);
    }

    pub(super) fn remove_lane(&mut self, id: LaneId) -> Option<Arc<OutLane>> {
        self.outgoing.remove(id)
    }

    /// Keeps the end of a lane until the peer confirms it, and returns whether it does. `limit` bounds what is kept for
    /// a peer that never responds.
    pub(super) fn add_given_up(&mut self, lane: &GivenUpLane, limit: usize) -> bool {
        let has_room = self.outgoing.given_up().len() < limit;
        if has_room {
            self.outgoing.add_given_up(lane.clone());
        }
        has_room
    }

    /// Forgets a lane that was given up, as the peer has answered that the lane is closed or unknown.
    pub(super) fn confirm_given_up(&mut self, id: LaneId) {
        self.outgoing.confirm_given_up(id);
    }

    /// Returns the lanes that were given up and whose end the connected process must be told. Forgets the others.
    pub(super) fn given_up_to_repeat(&mut self) -> Vec<GivenUpLane> {
        self.outgoing.retain_given_up(self.link.boot());
        self.outgoing.given_up().cloned().collect()
    }

    /// Remembers the `jobs` of an ended lane that its worker may still finish, and those that were `settled` before.
    pub(super) fn add_lost_jobs(
        &mut self,
        lane: LaneId,
        owner: &Weak<dyn LaneOwner>,
        jobs: Vec<(u64, Arc<ReceiptCell>)>,
        settled: &RangeSet<u64>,
    ) {
        self.lost_jobs.add(lane, owner, jobs, settled);
    }

    /// Records the verdict on a job of an ended lane that its worker has finished.
    pub(super) fn on_lost_job_done(&mut self, lane: LaneId, number: u64, counts: bool) {
        self.lost_jobs.on_done(lane, number, counts);
    }
}

/// Evidence for the failure detector.
impl PeerState {
    /// Records that this node must detect the end of the peer's current process.
    pub(super) fn watch_process(&mut self) {
        self.detector.watch();
    }

    /// Whether the peer's address is that of a proxy. `listed` is what the view says, if it has the peer.
    pub(super) fn note_proxy(&mut self, listed: Option<bool>) -> bool {
        self.detector.note_proxy(listed)
    }

    /// Records that something has answered a dial. `process` is the one that has, if that is known.
    pub(super) fn on_answered(&mut self, process: Option<Boot>) {
        if process.is_some_and(|process| self.link.leads_to(process)) {
            self.detector.set_port(Port::Open);
        }
        self.detector.presumption_mut().on_answered();
    }

    /// Records that a dial has found the port closed. Returns whether it is the first one in this silence.
    pub(super) fn on_refused(&mut self, now: Instant) -> bool {
        self.detector.presumption_mut().on_refused(now)
    }

    /// Records that another node has reached the silent peer.
    pub(super) fn on_witnessed(&mut self, now: Instant) {
        self.detector.presumption_mut().on_witnessed(now);
    }

    /// Makes the port [doubtful](Port::Doubtful), unless a dial of this node has reached the process.
    pub(super) fn mark_port_doubtful(&mut self) {
        self.detector.mark_port_doubtful();
    }

    /// Records that the port was tried during `connection`. Returns whether that has shown a doubtful port to be
    /// unreachable.
    pub(super) fn on_port_tried(&mut self, connection: ConnectionNumber) -> bool {
        // The probe has marked the port as open if the process answered. A failure counts only if the connection shows
        // that the process was alive all the time.
        let port = self.detector.port();
        if port == Port::Open || !self.link.is_connected_in(connection) {
            return false;
        }

        self.detector.set_port(Port::Unreachable);
        port == Port::Doubtful
    }

    /// Presumes the peer gone if the evidence suffices. Returns `true` only the first time.
    pub(super) fn presume_gone(&mut self, now: Instant) -> bool {
        self.detector.presumption_mut().presume(now)
    }
}
