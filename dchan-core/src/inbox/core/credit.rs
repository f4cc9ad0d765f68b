//! Sends credit, acknowledgements and job reports to the senders.
//!
//! *Credit* is how many messages and bytes a lane may send. A `Credit` frame carries these limits together with the
//! number of settled messages, so it is also the acknowledgement. To *reclaim* credit is to ask a sender for what it
//! has not used. A *permit* is credit that the application has reserved for a later message.
//!
//! The *writer* is the task that writes to a connection. It reads a lane's credit and reports when it builds the frame:
//! see [`Core::due`]. An [`Effect`] reaches the writer some time after it is created, so credit in it could be sent
//! after newer credit. An effect therefore carries credit or a report only before the writer knows the lane
//! (`Resumed`), or when the lane is removed in the same step.

use std::sync::Arc;

use super::{Core, Effect};
use crate::{
    LaneId,
    id::ConnectionNumber,
    inbox::{LocalSender, Source, Upstream},
    lane::AccountId,
    wire::{Control, Credit, Skipped},
};

/// Where the credit of a lane from another node is sent.
pub(super) struct CreditRoute {
    pub(super) upstream: Arc<dyn Upstream>,
    pub(super) connection: ConnectionNumber,
    pub(super) lane: LaneId,
}

impl Core {
    /// The control messages that the sending node of a lane must get next, in this order. The caller sends them: taken
    /// messages and outcomes count as reported from now on. Empty if the lane is not in `connection`.
    pub(crate) fn due(
        &mut self,
        account: AccountId,
        id: LaneId,
        connection: ConnectionNumber,
    ) -> Vec<Control> {
        let repeated = self.repeated_reports(account, id, connection);
        let mut due: Vec<_> = repeated.into_iter().map(Control::Report).collect();

        if self
            .lanes
            .get(&account)
            .is_some_and(|lane| lane.inbound.is_attached(connection))
        {
            // The credit acknowledges the arrival of jobs, and new reports may name only acknowledged jobs.
            due.push(Control::Credit(self.credit_of(account, id)));

            // The sending node returns the credit in front of a `Reclaim`, and keeps that behind it.
            let reclaims = self.window.take_reclaims(account);
            if reclaims > 0 {
                due.extend(std::iter::repeat_n(Control::Reclaim(id), reclaims));
                due.push(Control::Credit(self.credit_of(account, id)));
            }
        }

        due.extend(self.reports(account, id, connection).into_iter().map(Control::Report));
        due
    }

    /// The credit frame for the sending node of a lane, which the caller sends: taken messages count as reported from
    /// now on.
    pub(super) fn credit_of(&mut self, account: AccountId, id: LaneId) -> Credit {
        let limit = self.window.announce_limit(account);
        let (settled, skipped) = match self.lanes.get(&account) {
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

    /// Returns where to send the credit of a lane. `None` if its sending node knows of all taken messages and outcomes
    /// of jobs, or is in this process.
    pub(super) fn credit_route(&self, account: AccountId) -> Option<CreditRoute> {
        let lane = self.lanes.get(&account)?;
        if !self.window.has_unsent_ack(account) && !lane.work.has_unsent() {
            return None;
        }

        let Source::Remote { lane: id, upstream, .. } = &lane.source else {
            return None;
        };
        Some(CreditRoute {
            upstream: upstream.clone(),
            connection: lane.inbound.connection(),
            lane: *id,
        })
    }

    /// Whether another lane waits for credit that this one has not used.
    pub(crate) fn withholds_credit(&self, account: AccountId) -> bool {
        self.window.withholds_credit(account)
    }

    /// Distributes free credit among the lanes that wait for it, and notifies their senders. If there is too little,
    /// other senders are asked to return some.
    ///
    /// The lane `attaching` is not notified, because its sending node gets its credit with the answer to `Attach`.
    pub(super) fn balance(&mut self, attaching: Option<AccountId>) {
        // Local senders return credit at once, so another round can grant it to the lanes that still wait.
        loop {
            let has_reclaimed = self.balance_once(attaching);
            if !has_reclaimed {
                break;
            }
        }

        let excess = self.window.jobs_without_slot();
        if excess < self.last_excess {
            // A job that was admitted without a slot has one now, so the worker may begin it.
            self.wake();
        }
        self.last_excess = excess;

        if self.window.waits_for_heartbeat() {
            self.schedule_flush();
        }
    }

    /// One round of [`balance`](Self::balance). Returns whether local senders have returned credit.
    fn balance_once(&mut self, attaching: Option<AccountId>) -> bool {
        let grants = self.window.balance();

        for account in grants.granted {
            let Some(lane) = self.lanes.get(&account) else {
                continue;
            };
            match &lane.source {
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
            let Some(lane) = self.lanes.get(&account) else {
                continue;
            };
            let connection = lane.inbound.connection();
            match lane.source.clone() {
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

    /// Distributes credit again, as a sender in this process has dropped a permit, whose credit others may be waiting
    /// for.
    pub(crate) fn on_local_permit_released(&mut self) {
        self.window.on_permit_released();
        self.balance(None);
    }

    /// Requests credit for a local sender that found none and moved on to another receiver. Does nothing if its lane
    /// already wants credit, and has no permits that could block it.
    pub(crate) fn request_local_credit_if_idle(&mut self, account: AccountId) {
        if self.window.wants_no_credit(account) || self.local_permits(account) > 0 {
            self.request_local_credit(account);
        }
    }

    /// Requests credit for a sender in this process that waits for it. The lane may have some as soon as this returns.
    pub(crate) fn request_local_credit(&mut self, account: AccountId) {
        self.window.request_credit(account);
        self.window.check_local_permits(account, self.local_permits(account));
        self.balance(None);
    }

    /// The number of permits of a sender in this process.
    fn local_permits(&self, account: AccountId) -> u64 {
        match self.lanes.get(&account).map(|lane| &lane.source) {
            Some(Source::Local { sender, .. }) => sender.reserved(),
            _ => 0,
        }
    }

    /// Handles the notice that the permits of a sending node hold all that is left of its `limit`.
    pub(crate) fn on_blocked_by_permits(&mut self, account: AccountId, limit: u64) {
        self.window.on_blocked_by_permits(account, limit);
        self.balance(None);
    }
}
