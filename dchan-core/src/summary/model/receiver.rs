//! A receiver of subjects, which drives its [`Summaries`] as the table and the dispatcher do.

use super::{
    Message, Rules,
    oracle::{Oracle, Verdict},
    time_of,
};
use crate::{
    id::ConnectionNumber,
    lane::AccountId,
    summary::{Recipients, Summaries, Ticket, earliest_at_peer, entry_of},
    wire::{FilterNote, FilterState, UpdateKind, UpdatePart},
};

/// An inbox of each receiver.
pub(super) const INBOX: &str = "inbox.00000000000000000000000000000001";
const LANE: AccountId = 1;

#[derive(Clone, Default, Hash)]
pub(super) struct Receiver {
    summaries: Summaries,
    pub(super) subscriptions: Vec<(Ticket, Oracle)>,
    /// The last state of the newest connection that it has heard of.
    heard: Option<(ConnectionNumber, FilterState)>,
    has_lane_ended: bool,
    pub(super) may_have_removals: bool,
    /// How many messages were published when the last heartbeat arrived.
    pub(super) last_heartbeat: usize,
    /// The true times from which it has needed more than before: for a new entry, or for the end of its filter.
    pub(super) needs: Vec<u64>,
    /// The message after the newest one that it has taken.
    untaken: usize,
}

#[derive(Clone, Hash)]
pub(super) struct SentPart {
    pub(super) connection: ConnectionNumber,
    pub(super) part: UpdatePart,
    /// How many [needs](Receiver::needs) it covers.
    pub(super) needs: usize,
}

impl Receiver {
    // ---- subscriptions ----

    pub(super) fn subscribe(&mut self, rules: &Rules, pattern: &'static str, published: usize) {
        let now = time_of(published);
        let ticket = match self.ticket_of(pattern) {
            Some(other) => self.summaries.share(other),
            None => {
                self.needs.push(now);
                self.summaries.add(entry_of(pattern), || rules.receiver_clock.at(now))
            }
        };
        self.subscriptions.push((ticket, Oracle::new(pattern, published, self.untaken)));
    }

    pub(super) fn unsubscribe(&mut self, index: usize) {
        let (_, Oracle { pattern, .. }) = self.subscriptions.remove(index);
        if self.ticket_of(pattern).is_none() {
            self.summaries.remove(entry_of(pattern));
            self.may_have_removals = true;
        }
    }

    /// The ticket that stands for the entry of a pattern, if there is such an entry.
    fn ticket_of(&self, pattern: &str) -> Option<Ticket> {
        if pattern == INBOX {
            return Some(Ticket::FROM_START);
        }
        let same = self.subscriptions.iter().find(|(_, oracle)| oracle.pattern == pattern);
        same.map(|(ticket, _)| *ticket)
    }

    pub(super) fn check_complete(&self, first_messages: &[Message]) -> Verdict {
        self.subscriptions
            .iter()
            .try_for_each(|(_, oracle)| oracle.check_complete(first_messages))
    }

    // ---- updates ----

    pub(super) fn has_heard(&self) -> bool {
        self.heard.is_some()
    }

    pub(super) fn has_lane(&self) -> bool {
        !self.has_lane_ended
    }

    pub(super) fn on_state(&mut self, connection: ConnectionNumber, state: FilterState) {
        self.summaries.on_state(LANE, connection, state);
        if self.heard.is_none_or(|(newest, _)| newest <= connection) {
            self.heard = Some((connection, state));
        }
    }

    /// Ends the filter as too many entries do. The last state with a request for that has no other effect.
    pub(super) fn end_filter(&mut self) {
        let (connection, mut state) = self.heard.unwrap();
        state.request.wants_end = true;
        self.summaries.on_state(LANE, connection, state);
    }

    pub(super) fn needs_entries(&self) -> bool {
        self.summaries.needs_entries()
    }

    pub(super) fn make_whole_summary(&mut self) {
        let mut patterns = vec![INBOX];
        for (_, Oracle { pattern, .. }) in &self.subscriptions {
            if !patterns.contains(pattern) {
                patterns.push(pattern);
            }
        }
        let entries: Vec<_> = patterns.into_iter().map(entry_of).collect();
        self.summaries.set_entries(&entries);
    }

    pub(super) fn has_due_part(&self) -> bool {
        self.summaries.is_due(LANE)
    }

    pub(super) fn next_part(&mut self, rules: &Rules, published: usize) -> Option<SentPart> {
        self.may_have_removals = false;
        let (connection, _) = self.heard?;
        let now = time_of(published);
        let clock = || rules.receiver_clock.at(now);
        let mut part = self.summaries.next_part(LANE, connection, rules.entries_per_part, clock)?;

        if let Some(update) = &mut part.update {
            let heartbeat = time_of(self.last_heartbeat);
            let sent = rules.publisher_clock.at(heartbeat - rules.heartbeat_delay);
            let arrived = rules.receiver_clock.at(heartbeat);
            if let Some(began) = &mut update.began {
                began.time = earliest_at_peer(began.time, sent, arrived);
            }
            if update.kind == UpdateKind::Everything {
                self.needs.push(now);
            }
        }
        Some(SentPart { connection, part, needs: self.needs.len() })
    }

    // ---- copies ----

    pub(super) fn on_copy(
        &mut self,
        message: Option<Message>,
        note: Option<FilterNote>,
        published: &[Message],
    ) -> Verdict {
        let recipients = self.summaries.on_copy(LANE, note);
        let Some(message) = message else {
            self.report_gap_to(recipients, published.len());
            return Ok(());
        };
        self.untaken = self.untaken.max(message.number + 1);

        let mut is_wanted = false;
        for (ticket, oracle) in &mut self.subscriptions {
            let is_match = oracle.matches(message.subject);
            is_wanted |= is_match;
            if is_match && recipients.include(*ticket) {
                oracle.on_message(message, published)?;
            }
        }
        if !is_wanted {
            self.summaries.on_unwanted(LANE, 1000);
        }
        Ok(())
    }

    pub(super) fn report_gap(&mut self, published: usize) {
        self.report_gap_to(Recipients::ALL, published);
    }

    fn report_gap_to(&mut self, recipients: Recipients, published: usize) {
        for (ticket, oracle) in &mut self.subscriptions {
            if recipients.include(*ticket) {
                oracle.on_gap(published);
            }
        }
    }

    /// Returns whether the end of the lane is a gap.
    pub(super) fn remove_lane(&mut self) -> bool {
        self.has_lane_ended = true;
        self.summaries.remove_lane(LANE)
    }
}
