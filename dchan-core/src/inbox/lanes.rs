//! The side of an inbox that faces its senders: their lanes, and the credit, acknowledgements and reports that they get.
//!
//! A sending node opens or resumes a lane with `Attach`. The answer, `Resumed`, names the frame from which it must send
//! again. It ends the lane with `Fin`, and `Closed` tells it how many messages were settled in the end.
//!
//! A `Credit` frame carries the limits of a lane together with the number of settled messages, so it is also the
//! acknowledgement. To *reclaim* credit is to ask a sender for what it has not used. A *permit* is credit that the
//! application has reserved for a later message. Acknowledgements for other nodes are delayed and combined, unless the
//! sending node waits for one. A *flush* acknowledges the taken messages of all lanes, with the next heartbeat of a
//! connection.
//!
//! The *writer* is the task that writes to a connection. It reads a lane's credit and reports when it builds the frame:
//! see [`Lanes::due`]. An [`Effect`] reaches the writer some time after it is created, so credit in it could be sent
//! after newer credit. An effect therefore carries credit or a report only before the writer knows the lane
//! (`Resumed`), or when the lane is removed in the same step.

use std::sync::{Arc, Weak};

use litemap::LiteMap;

use super::{
    Batch, Body, Inbox, LocalSender, Source, Upstream,
    effects::{Effect, Effects},
    in_lane::InLane,
};
use crate::{
    LaneId,
    id::ConnectionNumber,
    lane::{AccountId, Arrival, ChunkOutcome, LaneFault, Volume, Window},
    wire::{Chunk, Control, Credit, DataHeader, ReceiverKind, Records, Resumed, Skipped},
};

/// The lanes of an inbox. It counts their messages, and does not store them.
pub(super) struct Lanes {
    /// A sorted vector, because there are usually few lanes.
    open: LiteMap<AccountId, InLane>,
    /// Has an account for each lane.
    pub(super) window: Window,
    pub(super) effects: Effects,
    /// Lanes whose acknowledgement is [scheduled](Self::ack_soon).
    pending_acks: Vec<AccountId>,
    /// [`Inbox::flush_acks`] will be called with a heartbeat.
    flush_scheduled: bool,
    /// The number of jobs that the worker held in excess of its slots when credit was last distributed.
    last_excess: u64,
}

/// Where the credit of a lane from another node is sent.
struct CreditRoute {
    upstream: Arc<dyn Upstream>,
    connection: ConnectionNumber,
    lane: LaneId,
}

impl Lanes {
    pub(super) fn new(window: Window) -> Self {
        Self {
            open: LiteMap::new(),
            window,
            effects: Effects::default(),
            pending_acks: Vec::new(),
            flush_scheduled: false,
            last_excess: 0,
        }
    }

    #[inline]
    pub(super) fn get(&self, account: AccountId) -> Option<&InLane> {
        self.open.get(&account)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, account: AccountId) -> Option<&mut InLane> {
        self.open.get_mut(&account)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &InLane> {
        self.open.values()
    }

    pub(super) fn with_accounts(&self) -> impl Iterator<Item = (AccountId, &InLane)> {
        self.open.iter().map(|(account, lane)| (*account, lane))
    }

    pub(super) fn accounts(&self) -> Vec<AccountId> {
        self.open.keys().copied().collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    // ---- the life of a lane ----

    /// Adds a lane that has neither a connection nor credit yet.
    pub(super) fn add(&mut self, source: Source) -> AccountId {
        let account = self.window.add();
        self.open.insert(account, InLane::new(source));
        account
    }

    /// Answers the `Attach` of a lane that has just moved to a new connection, and has got its credit. `largest` is the
    /// size limit of a message.
    pub(super) fn answer_attach(&mut self, account: AccountId, kind: ReceiverKind, largest: u64) {
        let Some(lane) = self.open.get(&account) else {
            return;
        };
        let Source::Remote { lane: id, upstream, .. } = lane.source().clone() else {
            return;
        };
        let connection = lane.inbound.connection();

        // This is read under the same lock as the switch to the new connection, after which frames of the old one are
        // dropped (rule `lane-reconnect`). Otherwise such a frame could be accepted in between, and the sending node
        // would send it again.
        let next_frame = lane.inbound.next_frame();
        let credit = self.credit_of(account, id);

        self.effects.push(Effect::Kind(upstream.clone(), connection, id, kind));
        // The answer is an effect, so that later effects cannot overtake it. The sending node ignores credit and
        // reports that arrive before the answer.
        self.effects.push(Effect::Resumed(
            upstream,
            connection,
            Resumed { next_frame, largest, credit },
        ));
    }

    /// Asks the sender of a lane to send no more messages.
    pub(super) fn stop(&mut self, account: AccountId) {
        if let Some(lane) = self.open.get(&account) {
            self.effects.push(lane.stop_effect());
        }
    }

    /// Removes a lane, and tells its sending node how it ended.
    pub(super) fn remove(&mut self, account: AccountId) -> Option<InLane> {
        let lane = self.open.remove(&account)?;
        if let Some(closed) = lane.closed_effect() {
            self.effects.push(closed);
        }
        self.pending_acks.retain(|pending| *pending != account);
        self.window.remove(account);
        Some(lane)
    }

    /// Removes all lanes, and returns the `batches` of local senders to them.
    ///
    /// The lane `held` only ends, because the receiver still holds values of it. Its batches must not overtake these,
    /// so they are returned to the caller instead.
    pub(super) fn hand_back(
        &mut self,
        mut batches: Vec<Batch>,
        held: Option<AccountId>,
    ) -> Vec<Batch> {
        let mut kept = Vec::new();
        for (account, mut lane) in std::mem::take(&mut self.open) {
            match lane.source() {
                Source::Local { .. } if held == Some(account) => {
                    self.effects.push(lane.stop_effect());
                    kept = remove_batches_of(account, &mut batches);
                    lane.end();
                    self.open.insert(account, lane);
                    self.window.detach(account);
                }
                Source::Local { sender, .. } => {
                    let returned = remove_batches_of(account, &mut batches);
                    self.effects.push(lane.stop_effect());
                    self.effects.push(Effect::Returned(sender.clone(), returned));
                    self.window.remove(account);
                }
                // A sending node still has its messages, and only needs to know how many are settled.
                Source::Remote { .. } => {
                    if let Some(closed) = lane.closed_effect() {
                        self.effects.push(closed);
                    }
                    self.window.remove(account);
                }
            }
        }

        self.pending_acks.clear();
        kept
    }

    // ---- messages ----

    /// Counts the small messages of a frame against the credit of their lane, and returns them with their size. `None`
    /// if the lane is not in `connection`.
    #[inline]
    pub(super) fn on_data(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        header: &DataHeader,
        records: Records,
    ) -> Result<Option<(Arrival, u64)>, LaneFault> {
        let Some(lane) = self.open.get_mut(&account) else {
            return Ok(None);
        };

        let admit = |volume| self.window.on_received(account, volume);
        lane.inbound.on_data(connection, header, records, admit)
    }

    /// As [`on_data`](Self::on_data), for a part of a message of at most `max` bytes. Returns the message after its last
    /// part.
    pub(super) fn on_chunk(
        &mut self,
        account: AccountId,
        connection: ConnectionNumber,
        header: &DataHeader,
        chunk: Chunk,
        max: u64,
    ) -> Result<Option<(Arrival, u64)>, LaneFault> {
        let Some(lane) = self.open.get_mut(&account) else {
            return Ok(None);
        };

        let total = chunk.total;
        let admit = |volume| self.window.on_received(account, volume);
        match lane.inbound.on_chunk(connection, header, chunk, max, admit)? {
            ChunkOutcome::Completed(arrival) => Ok(Some((arrival, total))),
            ChunkOutcome::Stored => {
                self.window.on_large_part(account, total);
                Ok(None)
            }
            ChunkOutcome::Ignored => Ok(None),
        }
    }

    /// Settles the next messages of a lane, and frees their buffer capacity. A local sender counts them as taken, unless
    /// it gets the one message back as `skipped`. Returns whether the lane exists.
    #[inline]
    pub(super) fn settle(
        &mut self,
        account: AccountId,
        volume: Volume,
        skipped: Option<Body>,
    ) -> bool {
        let Some(lane) = self.open.get_mut(&account) else {
            return false;
        };
        lane.inbound.take(volume.messages);
        self.window.on_taken(account, volume);

        // A local sender is told at once. A sending node is told at once only if it waits (rule `lane-acks`).
        if let Source::Local { sender, .. } = lane.source() {
            self.effects.push(match skipped {
                Some(message) => Effect::Skipped(sender.clone(), message),
                None => Effect::Taken(sender.clone(), volume.messages),
            });
        } else if self.window.is_ack_awaited(account) {
            self.send_credit(account);
        } else if self.window.has_full_ack_batch(account) {
            self.ack_soon(account);
        } else if self.window.is_for_subjects() {
            self.piggyback_ack(account);
        }
        true
    }

    // ---- credit ----

    /// Distributes free credit among the lanes that wait for it, and notifies their senders. If there is too little,
    /// other senders are asked to return some. Returns whether a job that was admitted without a slot has one now.
    ///
    /// The lane `attaching` is not notified, because its sending node gets its credit with the answer to `Attach`.
    #[inline]
    pub(super) fn balance(&mut self, attaching: Option<AccountId>) -> bool {
        // Local senders return credit at once, so another round can grant it to the lanes that still wait.
        loop {
            let has_reclaimed = self.balance_once(attaching);
            if !has_reclaimed {
                break;
            }
        }

        let excess = self.window.jobs_without_slot();
        excess < std::mem::replace(&mut self.last_excess, excess)
    }

    /// One round of [`balance`](Self::balance). Returns whether local senders have returned credit.
    fn balance_once(&mut self, attaching: Option<AccountId>) -> bool {
        let grants = self.window.balance();

        for account in grants.granted {
            let Some(lane) = self.open.get(&account) else {
                continue;
            };
            match lane.source() {
                Source::Remote { .. } if attaching == Some(account) => {}
                Source::Remote { lane: id, upstream, .. } => {
                    let connection = lane.inbound.connection();
                    self.effects.push(Effect::SendCredit(upstream.clone(), connection, *id));
                }
                Source::Local { sender, .. } => {
                    self.effects.push(Effect::Granted(sender.clone()));
                }
            }
        }

        let mut has_reclaimed = false;
        for account in grants.reclaim {
            let Some(lane) = self.open.get(&account) else {
                continue;
            };
            let connection = lane.inbound.connection();
            match lane.source().clone() {
                // The writer sends the request behind the lane's credit, which it must not overtake.
                Source::Remote { lane: id, upstream, .. } => {
                    self.effects.push(Effect::SendCredit(upstream, connection, id));
                }
                Source::Local { sender, .. } => {
                    has_reclaimed |= self.reclaim_local(account, &sender);
                }
            }
        }
        has_reclaimed
    }

    /// Takes back the credit that a sender in this process has not used, nor reserved for permits. A sender that waits
    /// for credit keeps its share. Returns whether any credit was taken back.
    fn reclaim_local(&mut self, account: AccountId, sender: &Arc<dyn LocalSender>) -> bool {
        let has_reclaimed =
            self.window.return_credit(account, sender.reserved(), sender.is_waiting());
        if has_reclaimed {
            self.effects.push(Effect::Granted(sender.clone()));
        }
        has_reclaimed
    }

    /// The number of permits of a sender in this process.
    pub(super) fn local_permits(&self, account: AccountId) -> u64 {
        match self.open.get(&account).map(InLane::source) {
            Some(Source::Local { sender, .. }) => sender.reserved(),
            _ => 0,
        }
    }

    // ---- acknowledgements and reports ----

    /// The control messages that the sending node of a lane must get next, in this order. The caller sends them: taken
    /// messages and outcomes count as reported from now on. Empty if the lane is not in `connection`.
    pub(super) fn due(
        &mut self,
        account: AccountId,
        id: LaneId,
        connection: ConnectionNumber,
    ) -> Vec<Control> {
        let Some(lane) = self.open.get_mut(&account) else {
            return Vec::new();
        };
        let repeated = lane.repeated_reports(id, connection);
        let reports = lane.new_reports(id, connection);
        let mut due: Vec<_> = repeated.into_iter().map(Control::Report).collect();

        if lane.inbound.is_attached(connection) {
            self.window.renew_early(account);
            // The credit acknowledges the arrival of jobs, and new reports may name only acknowledged jobs.
            due.push(Control::Credit(self.credit_of(account, id)));

            // The sending node returns the credit in front of a `Reclaim`, and keeps that behind it.
            let reclaims = self.window.take_reclaims(account);
            if reclaims > 0 {
                due.extend(std::iter::repeat_n(Control::Reclaim(id), reclaims));
                due.push(Control::Credit(self.credit_of(account, id)));
            }
        }

        due.extend(reports.into_iter().map(Control::Report));
        due
    }

    /// The credit frame for the sending node of a lane, which the caller sends: taken messages count as reported from
    /// now on.
    fn credit_of(&mut self, account: AccountId, id: LaneId) -> Credit {
        let limit = self.window.announce_limit(account);
        let (settled, skipped) = match self.open.get(&account) {
            Some(lane) => (lane.inbound.settled(), lane.inbound.skipped()),
            None => (0, Skipped::default()),
        };
        Credit {
            lane: id,
            settled,
            limit_messages: limit.messages,
            limit_bytes: limit.bytes,
            skipped,
        }
    }

    /// Reports taken messages and outcomes of jobs to the sending node of a lane at once, with its current credit. Does
    /// nothing if there are none to report, even if there is new credit, or if the sender is in this process.
    pub(super) fn send_credit(&mut self, account: AccountId) {
        if let Some(CreditRoute { upstream, connection, lane }) = self.credit_route(account) {
            self.effects.push(Effect::SendCredit(upstream, connection, lane));
        }
    }

    /// Makes the writer fetch what is [due](Self::due) in a lane from another node, even without new acknowledgements.
    pub(super) fn wake_writer(&mut self, account: AccountId) {
        if let Some(lane) = self.open.get(&account)
            && let Source::Remote { lane: id, upstream, .. } = lane.source()
        {
            let connection = lane.inbound.connection();
            self.effects.push(Effect::SendCredit(upstream.clone(), connection, *id));
        }
    }

    /// As [`send_credit`](Self::send_credit), for a worker whose further outcomes can share the report.
    #[inline]
    pub(super) fn send_report(&mut self, account: AccountId) {
        if let Some(lane) = self.open.get_mut(&account) {
            lane.jobs.on_report_queued();
        }
        self.send_credit(account);
    }

    /// Returns where to send the credit of a lane. `None` if its sending node knows of all taken messages and outcomes
    /// of jobs, or is in this process.
    fn credit_route(&self, account: AccountId) -> Option<CreditRoute> {
        let lane = self.open.get(&account)?;
        if !self.window.has_unsent_ack(account) && !lane.jobs.has_unsent() {
            return None;
        }

        let Source::Remote { lane: id, upstream, .. } = lane.source() else {
            return None;
        };
        Some(CreditRoute {
            upstream: upstream.clone(),
            connection: lane.inbound.connection(),
            lane: *id,
        })
    }

    /// Schedules an acknowledgement of the messages that were taken from a lane. It is sent with the next heartbeat or,
    /// unless the messages are requests, as soon as the receiver finds no other message.
    pub(super) fn ack_soon(&mut self, account: AccountId) {
        if !self.pending_acks.contains(&account) {
            self.pending_acks.push(account);
        }
    }

    /// Adds the scheduled acknowledgements to the next frame for each sending node, which is usually the application's
    /// reply. They stay scheduled, so they are sent at once if the application asks for more messages before that.
    pub(super) fn piggyback_pending_acks(&mut self) {
        for index in 0..self.pending_acks.len() {
            self.piggyback_ack(self.pending_acks[index]);
        }
    }

    /// Adds the acknowledgement of a lane to the next frame for its sending node, which is a heartbeat at the latest.
    fn piggyback_ack(&mut self, account: AccountId) {
        if let Some(CreditRoute { upstream, connection, lane }) = self.credit_route(account) {
            self.effects.push(Effect::PiggybackCredit(upstream, connection, lane));
        }
    }

    /// Sends the scheduled acknowledgements now.
    pub(super) fn send_pending_acks(&mut self) {
        for account in std::mem::take(&mut self.pending_acks) {
            self.send_credit(account);
        }
    }

    /// Schedules a flush of `inbox` for the next heartbeat, if the receiver is in the middle of a batch of the lane
    /// `unsettled`, if a worker has reports for that heartbeat, or if unused credit can be reclaimed only after it.
    pub(super) fn schedule_flush(
        &mut self,
        inbox: &Weak<Inbox>,
        unsettled: Option<AccountId>,
        is_worker: bool,
    ) {
        if self.flush_scheduled {
            return;
        }

        // Choose the lane whose connection provides the heartbeat.
        let has_reports = is_worker && !self.pending_acks.is_empty();
        // The receiver of subjects finishes each batch without delay, and acknowledges it then.
        let lane = match unsettled.filter(|_| !self.window.is_for_subjects()) {
            // The receiver takes messages without the lock, and may not come back before the end of its batch. Until
            // then, only a flush finds the messages that it has taken.
            Some(account) => self.open.get(&account),
            // A flush serves all lanes, so any connection will do.
            None if has_reports || self.window.waits_for_heartbeat() => {
                self.open.values().find(|lane| lane.inbound.has_connection())
            }
            None => None,
        };

        if let Some(lane) = lane
            && let Source::Remote { upstream, .. } = lane.source()
        {
            // Unlike an `Effect`, this call is made under the lock, because it can fail. Otherwise another thread could
            // see the flag, and rely on a flush that is never scheduled.
            self.flush_scheduled = upstream.flush_at_heartbeat(inbox);
        }
    }

    /// Records that the heartbeat of a flush has come.
    pub(super) fn on_heartbeat(&mut self) {
        self.flush_scheduled = false;
        self.window.on_heartbeat();
    }

    /// Acknowledges the taken messages of all lanes now.
    pub(super) fn flush(&mut self) {
        self.pending_acks = self.accounts();
        self.send_pending_acks();
    }

    /// Reports all known outcomes of a lane's jobs, because the lane is about to be removed. The connection's writer will
    /// not find it, so the effects carry the reports.
    pub(super) fn send_last_reports(&mut self, account: AccountId) {
        let Some(lane) = self.open.get_mut(&account) else {
            return;
        };
        let Source::Remote { lane: id, upstream, .. } = lane.source().clone() else {
            return;
        };
        let connection = lane.inbound.connection();

        for report in lane.repeated_reports(id, connection) {
            self.effects.push(Effect::Report(upstream.clone(), connection, report));
        }

        let reports = lane.new_reports(id, connection);
        if !reports.is_empty() {
            // The credit goes first: it says which jobs have arrived, and reports may only name those.
            let credit = self.credit_of(account, id);
            self.effects.push(Effect::Credit(upstream.clone(), connection, credit));
        }
        for report in reports {
            self.effects.push(Effect::Report(upstream.clone(), connection, report));
        }
    }
}

/// Removes and returns the batches of one lane, in their order.
fn remove_batches_of(account: AccountId, batches: &mut Vec<Batch>) -> Vec<Batch> {
    let (removed, others) =
        std::mem::take(batches).into_iter().partition(|batch| batch.account == account);
    *batches = others;
    removed
}
