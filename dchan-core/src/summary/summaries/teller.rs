//! The updates of one lane's summary: when it has one, and what is sent again after a broken connection.

use std::collections::VecDeque;

use crate::{
    id::ConnectionNumber,
    summary::MAX_ENTRIES,
    wire::{Began, Entry, FilterState, Update, UpdateKind, UpdatePart},
};

/// A new lane gets a summary of up to so many entries at once, because that costs no more than a few messages.
const MAX_EAGER_ENTRIES: usize = 1024;
/// Up to so many removals wait for an addition or for credit to go with.
const MAX_LAZY_REMOVALS: usize = 1024;
/// For how many updates the start of their subscriptions is remembered singly.
const MAX_REMEMBERED_UPDATES: usize = 64;

/// Tells one publisher what the receiver wants.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Teller {
    phase: Phase,
    /// The last connection in which the publisher has told its state.
    connection: ConnectionNumber,
    /// That of the last update.
    sequence: u64,
    /// How many entries of the next update are sent.
    sent_ahead: usize,
    /// When the oldest subscription began that no update has had yet.
    began: Option<Began>,
    /// The sequence numbers and the [starts](Update::began) of the updates that may not have arrived.
    unconfirmed: VecDeque<(u64, Began)>,
    /// The last round that the publisher has asked for, and the last that an update has answered.
    asked: u64,
    answered: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// The publisher sends everything, and so many bytes of that were unwanted.
    Unfiltered { unwanted: u64 },
    /// A whole summary is due, and the entries for it are not here yet.
    NeedsEntries,
    /// These entries are yet to be sent, as a whole summary or as changes.
    Filtered { is_whole: bool, added: Vec<Entry>, removed: Vec<Entry> },
    /// [`UpdateKind::Everything`] is due.
    Ending,
}

impl Phase {
    const UNFILTERED: Self = Self::Unfiltered { unwanted: 0 };
    const UP_TO_DATE: Self =
        Self::Filtered { is_whole: false, added: Vec::new(), removed: Vec::new() };
}

impl Teller {
    /// Creates the teller of a new lane, whose summary would have so many `entries` (rule `summary-start`).
    pub(super) fn new(entries: usize) -> Self {
        let is_small = entries <= MAX_EAGER_ENTRIES;
        Self {
            phase: if is_small {
                Phase::NeedsEntries
            } else {
                Phase::UNFILTERED
            },
            connection: ConnectionNumber::NONE,
            sequence: 0,
            sent_ahead: 0,
            began: None,
            unconfirmed: VecDeque::new(),
            asked: 0,
            answered: 0,
        }
    }

    // ---- what the receiver does ----

    pub(super) fn add(&mut self, entry: Entry, now: impl FnOnce() -> Began) {
        if let Phase::Unfiltered { .. } = self.phase {
            return;
        }

        self.began.get_or_insert_with(now);
        if let Phase::Filtered { added, .. } = &mut self.phase {
            added.push(entry);
        }
        self.end_if_too_large();
    }

    pub(super) fn remove(&mut self, entry: Entry) {
        if let Phase::Filtered { removed, .. } = &mut self.phase {
            removed.push(entry);
        }
        self.end_if_too_large();
    }

    /// Bounds the size of an update, which grows while there is no connection.
    fn end_if_too_large(&mut self) {
        if let Phase::Filtered { added, removed, .. } = &self.phase
            && self.sent_ahead + added.len() + removed.len() >= MAX_ENTRIES
        {
            self.end();
        }
    }

    /// Makes the publisher send everything.
    pub(super) fn end(&mut self) {
        if !matches!(self.phase, Phase::Unfiltered { .. }) {
            self.phase = Phase::Ending;
        }
    }

    /// Counts an unwanted message. Returns whether a summary of so many `entries` is worth its size from now on.
    pub(super) fn on_unwanted(&mut self, bytes: u64, entries: usize) -> bool {
        let Phase::Unfiltered { unwanted } = &mut self.phase else {
            return false;
        };
        *unwanted = unwanted.saturating_add(bytes);

        // A summary that is nearly too large would soon end again.
        let fits = entries < MAX_ENTRIES - MAX_ENTRIES / 8;
        let is_worth_it = fits && *unwanted >= (entries * size_of::<Entry>()) as u64;
        if is_worth_it {
            self.phase = Phase::NeedsEntries;
        }
        is_worth_it
    }

    pub(super) fn needs_entries(&self) -> bool {
        self.phase == Phase::NeedsEntries
    }

    pub(super) fn set_entries(&mut self, entries: &[Entry]) {
        if self.needs_entries() {
            self.phase =
                Phase::Filtered { is_whole: true, added: entries.to_vec(), removed: Vec::new() };
            self.end_if_too_large();
        }
    }

    // ---- what the publisher says ----

    pub(super) fn on_state(&mut self, connection: ConnectionNumber, state: FilterState) {
        if connection < self.connection {
            return;
        }

        self.unconfirmed.retain(|(sequence, _)| *sequence > state.sequence);
        let is_new_connection = std::mem::replace(&mut self.connection, connection) < connection;
        if is_new_connection && (state.sequence != self.sequence || self.sent_ahead > 0) {
            self.begin_again(state.has_summary);
        }

        self.asked = state.request.round;
        if state.request.wants_end {
            self.end();
        }
    }

    /// Makes up for updates that were lost with a connection (rule `summary-reconnect`).
    fn begin_again(&mut self, has_summary: bool) {
        self.sent_ahead = 0;
        let oldest_lost = self.unconfirmed.front().map(|(_, began)| *began);
        self.unconfirmed.clear();

        if has_summary {
            self.began = oldest_lost.or(self.began);
            self.phase = Phase::NeedsEntries;
        } else {
            self.began = None;
            self.phase = Phase::UNFILTERED;
        }
    }

    // ---- updates ----

    pub(super) fn is_due(&self) -> bool {
        match &self.phase {
            Phase::Unfiltered { .. } | Phase::NeedsEntries => false,
            Phase::Filtered { is_whole, added, removed } => {
                let is_asked = self.answered < self.asked;
                let has_many_removals = removed.len() > MAX_LAZY_REMOVALS;
                let is_midway = self.sent_ahead > 0;
                *is_whole || is_midway || !added.is_empty() || is_asked || has_many_removals
            }
            Phase::Ending => true,
        }
    }

    /// Returns the next part. `newest` is the number of the newest subscription.
    pub(super) fn next_part(
        &mut self,
        connection: ConnectionNumber,
        newest: u64,
        max_entries: usize,
        now: impl FnOnce() -> Began,
    ) -> Option<UpdatePart> {
        if connection != self.connection {
            return None;
        }
        let is_due = self.is_due();

        let mut part = UpdatePart { added: Vec::new(), removed: Vec::new(), update: None };
        let kind = match &mut self.phase {
            Phase::Filtered { is_whole, added, removed } if is_due || !removed.is_empty() => {
                part.added = take_last(added, max_entries);
                part.removed = take_last(removed, max_entries - part.added.len());
                if !added.is_empty() || !removed.is_empty() {
                    self.sent_ahead += max_entries;
                    return Some(part);
                }

                let kind = if *is_whole {
                    UpdateKind::Whole
                } else {
                    UpdateKind::Changes
                };
                self.phase = Phase::UP_TO_DATE;
                kind
            }
            Phase::Ending => {
                // The subscriptions that begin before this update has arrived depend on it too.
                self.began.get_or_insert_with(now);
                self.phase = Phase::UNFILTERED;
                UpdateKind::Everything
            }
            _ => return None,
        };

        part.update = Some(self.finish_update(kind, newest));
        Some(part)
    }

    fn finish_update(&mut self, kind: UpdateKind, number: u64) -> Update {
        self.sequence += 1;
        self.sent_ahead = 0;
        self.answered = self.asked;

        let began = self.began.take();
        if let Some(began) = began {
            self.remember(began);
        }
        Update { sequence: self.sequence, kind, number, round: self.asked, began }
    }

    /// Remembers when the subscriptions of the last update began, in case it is lost.
    fn remember(&mut self, began: Began) {
        let is_full = self.unconfirmed.len() >= MAX_REMEMBERED_UPDATES;
        match self.unconfirmed.back_mut() {
            // The previous start stands for this update too. An earlier one is never wrong, and at worst causes a gap.
            Some((sequence, _)) if is_full => *sequence = self.sequence,
            _ => self.unconfirmed.push_back((self.sequence, began)),
        }
    }
}

/// Removes up to `max` entries from the end of a list.
fn take_last(entries: &mut Vec<Entry>, max: usize) -> Vec<Entry> {
    match entries.len().checked_sub(max) {
        Some(rest @ 1..) => entries.split_off(rest),
        _ => std::mem::take(entries),
    }
}
