//! The publisher's side: which lanes get a message, and what a new subscription is owed.

use std::collections::BTreeSet;

use super::{
    MAX_ENTRIES,
    entries::{Entries, MAX_SUMMARIES},
    entry::{entries_for, is_for_wildcard},
    recent::{Published, Recent},
    sent_copies::SentCopies,
};
use crate::{
    id::ConnectionNumber,
    wire::{
        APPLIED_ALL, Entry, FilterNote, FilterRequest, FilterState, Numbers, Update, UpdateKind,
        UpdatePart,
    },
};

/// After so many messages and updates in a row without a copy saved, the publisher asks for the end of all summaries
/// (rule `summary-end`).
const MAX_FUTILE_EVENTS: usize = 1024;
/// So many added entries cost about as much as one more update.
const ADDITIONS_PER_EVENT: usize = 64;

/// The lanes of one publisher to receivers of subjects, their summaries, and the messages that it keeps for them.
///
/// `L` is what the caller needs to reach a lane, and `M` a message. Messages that are no longer kept go to `spent`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Audience<L, M> {
    members: Vec<Option<Member<L>>>,
    /// The members that get everything, and those that have a summary.
    unfiltered: BTreeSet<Place>,
    filtered: BTreeSet<Place>,
    entries: Entries,
    /// Any summary has had a pattern with a wildcard.
    has_had_wildcards: bool,
    recent: Recent<M>,
    /// The last round in which the receivers were asked for an update.
    round: u64,
    /// How many messages and updates have passed since a summary last saved a copy.
    futile_events: usize,
}

/// Identifies a member until it is removed.
pub(crate) type Place = usize;

/// One lane.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member<L> {
    lane: L,
    filter: Option<Filter>,
    /// That of the last update.
    sequence: u64,
    /// The next copy must tell the receiver which number is applied.
    is_note_due: bool,
    /// How many copies the lane has had.
    copies: u64,
    /// The parts of the next update.
    arriving: Parts,
}

/// What belongs to the summary of a lane, besides its entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Filter {
    applied: u64,
    entries: usize,
    /// The index of the first message that was published with this filter. All subscriptions have got the earlier ones.
    first_index: u64,
    /// The last round that the receiver has answered.
    answered: u64,
    wants_end: bool,
    sent: SentCopies,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Parts {
    connection: ConnectionNumber,
    added: Vec<Entry>,
    removed: Vec<Entry>,
}

/// A copy that must enter a lane before any later message does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replay {
    /// The index for [`Audience::message`]. `None` if the note is [`FilterNote::Lost`].
    pub(crate) index: Option<u64>,
    pub(crate) note: FilterNote,
}

/// A receiver has sent a larger summary than any correct one does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooManyEntries;

impl<L, M: Published> Audience<L, M> {
    pub(crate) fn new() -> Self {
        Self {
            members: Vec::new(),
            unfiltered: BTreeSet::new(),
            filtered: BTreeSet::new(),
            entries: Entries::default(),
            has_had_wildcards: false,
            recent: Recent::new(),
            round: 0,
            futile_events: 0,
        }
    }

    // ---- members ----

    /// Adds a lane, which gets everything until its receiver sends a summary.
    pub(crate) fn add(&mut self, lane: L) -> Place {
        let place = self.members.iter().position(Option::is_none).unwrap_or_else(|| {
            self.members.push(None);
            self.members.len() - 1
        });

        self.members[place] = Some(Member {
            lane,
            filter: None,
            sequence: 0,
            is_note_due: false,
            copies: 0,
            arriving: Parts::default(),
        });
        self.unfiltered.insert(place);
        place
    }

    /// Removes a lane, and returns what its receiver must be told before the lane ends.
    pub(crate) fn remove(&mut self, place: Place, spent: &mut Vec<M>) -> Option<FilterState> {
        let mut state = self.state(place);
        if let Some(state) = &mut state
            && self.is_owed(place, self.next_round())
        {
            state.request.ends_after = Some(self.member(place).applied());
        }

        self.end_filter(place);
        self.unfiltered.remove(&place);
        self.members[place] = None;
        self.release(spent);
        state
    }

    pub(crate) fn lane(&self, place: Place) -> &L {
        &self.member(place).lane
    }

    pub(crate) fn lane_mut(&mut self, place: Place) -> &mut L {
        &mut self.member_mut(place).lane
    }

    /// What the receiver of a lane must know. `None` if the lane cannot have a summary, because there are too many.
    pub(crate) fn state(&self, place: Place) -> Option<FilterState> {
        let Member { filter, sequence, .. } = self.member(place);
        let wants_end = filter.as_ref().is_some_and(|filter| filter.wants_end);
        let request = FilterRequest { round: self.round, wants_end, ends_after: None };

        let state = FilterState { sequence: *sequence, has_summary: filter.is_some(), request };
        (place < MAX_SUMMARIES).then_some(state)
    }

    /// The lanes that have a summary.
    pub(crate) fn filtered(&self) -> impl Iterator<Item = Place> {
        self.filtered.iter().copied()
    }

    // ---- publishing ----

    /// Returns in `found` the lanes that get a message with this subject, in order.
    pub(crate) fn select(&mut self, subject: &str, found: &mut Vec<Place>) {
        found.clear();
        if !self.filtered.is_empty() {
            for entry in entries_for(subject, self.has_had_wildcards) {
                self.entries.find(entry, found);
            }
        }
        found.extend(&self.unfiltered);
        found.sort_unstable();
        found.dedup();

        if found.len() < self.unfiltered.len() + self.filtered.len() {
            self.futile_events = 0;
        } else {
            self.count_futile_events(1);
        }
    }

    /// The note that the next new message in a lane must have.
    pub(crate) fn note(&self, place: Place) -> Option<FilterNote> {
        let member = self.member(place);
        member.is_note_due.then(|| FilterNote::Applied(member.applied()))
    }

    /// Records that a lane has accepted the message that is being published, with its [`note`](Self::note).
    pub(crate) fn on_sent(&mut self, place: Place) {
        self.on_copy(place, self.recent.next_index() + 1);
    }

    /// Counts a copy that a lane has accepted when the messages below the index `published` were published.
    fn on_copy(&mut self, place: Place, published: u64) {
        let first_kept = self.recent.first_index();
        let member = self.member_mut(place);
        if let Some(filter) = &mut member.filter {
            filter.sent.push(member.copies, published, first_kept);
        }
        member.copies += 1;
        member.is_note_due = false;
    }

    /// Whether a message that is published now must be [kept](Self::keep).
    pub(crate) fn keeps_messages(&self) -> bool {
        !self.filtered.is_empty()
    }

    /// Keeps the message that was just published, for the subscriptions that are not known yet.
    pub(crate) fn keep(&mut self, message: M, now: u64) {
        self.recent.push(message, now, self.round);
    }

    /// The memory of the messages that are kept.
    pub(crate) fn kept_bytes(&self) -> u64 {
        self.recent.bytes()
    }

    /// Gives up the messages from before `time`, and the oldest ones beyond `max_bytes`.
    pub(crate) fn expire(&mut self, time: u64, max_bytes: u64, spent: &mut Vec<M>) {
        self.recent.expire(time, max_bytes, spent);
        if self.recent.bytes() == 0 {
            for member in self.members.iter_mut().flatten() {
                if let Some(filter) = &mut member.filter {
                    filter.sent = SentCopies::default();
                }
            }
        }
    }

    // ---- updates ----

    /// Handles a part of an update that has come in the lane's current connection. After the last part, returns the
    /// copies that the caller must put into the lane. It must then [release](Self::release) messages.
    pub(crate) fn on_part(
        &mut self,
        place: Place,
        connection: ConnectionNumber,
        part: UpdatePart,
    ) -> Result<Vec<Replay>, TooManyEntries> {
        let member = self.member_mut(place);
        let mut parts = std::mem::take(&mut member.arriving);
        if parts.connection != connection {
            parts = Parts { connection, ..Parts::default() };
        }
        parts.added.extend(part.added);
        parts.removed.extend(part.removed);
        if parts.added.len() + parts.removed.len() > MAX_ENTRIES || place >= MAX_SUMMARIES {
            return Err(TooManyEntries);
        }

        let Some(update) = part.update else {
            member.arriving = parts;
            return Ok(Vec::new());
        };
        member.sequence = update.sequence;
        parts.added.sort_unstable();
        parts.removed.sort_unstable();
        self.has_had_wildcards |= parts.added.iter().copied().any(is_for_wildcard);

        let replays = self.replays(place, &update, &parts.added);
        self.apply(place, &update, &parts)?;

        // A whole summary was paid for with unwanted bytes, or is small.
        let additions = if update.kind == UpdateKind::Changes {
            parts.added.len()
        } else {
            0
        };
        self.count_futile_events(1 + additions / ADDITIONS_PER_EVENT);
        Ok(replays)
    }

    /// Returns what the new subscriptions of an update may have missed. `added` is sorted.
    fn replays(&self, place: Place, update: &Update, added: &[Entry]) -> Vec<Replay> {
        let member = self.member(place);
        let (Some(filter), Some(began)) = (&member.filter, update.began) else {
            return Vec::new();
        };
        let wants_all = update.kind == UpdateKind::Everything;
        let last = if wants_all { APPLIED_ALL } else { update.number };
        let numbers = Numbers { after: filter.applied, last };

        let first_index = filter.first_index.max(filter.sent.published_before(began.copies));

        let mut replays = Vec::new();
        if self.recent.has_lost_since(first_index, began.time) {
            replays.push(Replay { index: None, note: FilterNote::Lost(numbers) });
        }
        for (index, message) in self.recent.since(first_index, began.time) {
            let is_added = |entry| added.binary_search(&entry).is_ok();
            if wants_all || entries_for(message.subject(), self.has_had_wildcards).any(is_added) {
                let position = filter.sent.first_after(index).unwrap_or(member.copies);
                let note = FilterNote::Replay { numbers, position };
                replays.push(Replay { index: Some(index), note });
            }
        }
        replays
    }

    fn apply(
        &mut self,
        place: Place,
        update: &Update,
        parts: &Parts,
    ) -> Result<(), TooManyEntries> {
        let first_index = self.recent.next_index();
        let member = self.member_mut(place);
        member.is_note_due |= update.began.is_some() || update.kind != UpdateKind::Changes;
        if update.kind == UpdateKind::Everything {
            self.end_filter(place);
            return Ok(());
        }

        let mut filter = member.filter.take().unwrap_or_else(|| Filter::new(first_index));
        if update.kind == UpdateKind::Whole && filter.entries > 0 {
            self.entries.clear(place);
            filter.entries = 0;
        }
        // An entry may have been added and removed since the last update.
        self.entries.add(place, &parts.added);
        filter.entries += parts.added.len();
        filter.entries -= self.entries.remove(place, &parts.removed);
        filter.applied = update.number;
        filter.answered = update.round;

        let is_too_large = filter.entries > MAX_ENTRIES;
        self.member_mut(place).filter = Some(filter);
        self.unfiltered.remove(&place);
        self.filtered.insert(place);
        if is_too_large {
            self.end_filter(place);
            return Err(TooManyEntries);
        }
        Ok(())
    }

    fn end_filter(&mut self, place: Place) {
        let filter = self.member_mut(place).filter.take();
        if filter.is_some_and(|filter| filter.entries > 0) {
            self.entries.clear(place);
        }
        self.filtered.remove(&place);
        self.unfiltered.insert(place);
    }

    /// The message of a [`Replay`].
    pub(crate) fn message(&self, index: u64) -> Option<&M> {
        self.recent.get(index)
    }

    /// Records that a lane has accepted a [`Replay`], or the copy of a message that is not kept.
    pub(crate) fn on_other_copy(&mut self, place: Place) {
        self.on_copy(place, self.recent.next_index());
    }

    /// Gives up the messages that were published before a round which all receivers have answered.
    pub(crate) fn release(&mut self, spent: &mut Vec<M>) {
        if self.round == 0 && !self.filtered.is_empty() {
            return;
        }

        let filters = self.filtered().filter_map(|place| self.member(place).filter.as_ref());
        let answered = filters.map(|filter| filter.answered).min();
        self.recent.release(answered.unwrap_or(u64::MAX), spent);
    }

    // ---- requests ----

    /// Asks for the updates that cover all messages so far, and returns the round for [`is_owed`](Self::is_owed). The
    /// caller must pass the [state](Self::state) on to the [filtered](Self::filtered) lanes.
    pub(crate) fn begin_round(&mut self) -> u64 {
        self.round = self.next_round();
        self.round
    }

    /// The first round that covers all messages so far.
    fn next_round(&self) -> u64 {
        self.recent.newest().map_or(0, |newest| newest.round + 1)
    }

    /// Whether the receiver of a lane may have a subscription that lacks a message from before `round`.
    pub(crate) fn is_owed(&self, place: Place, round: u64) -> bool {
        self.member(place).filter.as_ref().is_some_and(|filter| {
            filter.answered < round && filter.first_index < self.recent.next_index()
        })
    }

    fn count_futile_events(&mut self, count: usize) {
        if !self.filtered.is_empty() {
            self.futile_events += count;
        }
    }

    /// Asks for the end of all summaries if they have saved nothing for long. Returns whether it has, so that the caller
    /// must pass the [state](Self::state) on to the [filtered](Self::filtered) lanes.
    pub(crate) fn end_futile_summaries(&mut self) -> bool {
        if self.futile_events < MAX_FUTILE_EVENTS {
            return false;
        }

        self.futile_events = 0;
        self.ask_for_end();
        true
    }

    pub(super) fn ask_for_end(&mut self) {
        for member in self.members.iter_mut().flatten() {
            if let Some(filter) = &mut member.filter {
                filter.wants_end = true;
            }
        }
    }

    fn member(&self, place: Place) -> &Member<L> {
        match &self.members[place] {
            Some(member) => member,
            None => unreachable!("a place is not used after its member was removed"),
        }
    }

    fn member_mut(&mut self, place: Place) -> &mut Member<L> {
        match &mut self.members[place] {
            Some(member) => member,
            None => unreachable!("a place is not used after its member was removed"),
        }
    }
}

impl<L> Member<L> {
    fn applied(&self) -> u64 {
        self.filter.as_ref().map_or(APPLIED_ALL, |filter| filter.applied)
    }
}

impl Filter {
    fn new(first_index: u64) -> Self {
        Self {
            applied: 0,
            entries: 0,
            first_index,
            answered: 0,
            wants_end: false,
            sent: SentCopies::default(),
        }
    }
}
