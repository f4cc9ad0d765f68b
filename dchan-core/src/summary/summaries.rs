//! The receiver's side: what it tells each publisher, and for which subscriptions a copy is.

mod starts;
mod teller;

use std::collections::BTreeMap;

use self::{starts::Starts, teller::Teller};
use super::MAX_ENTRIES;
use crate::{
    id::ConnectionNumber,
    lane::AccountId,
    wire::{APPLIED_ALL, Began, Entry, FilterNote, FilterState, Numbers, UpdatePart},
};

/// The summaries of one receiver of subjects, one for each lane whose publisher can use one.
///
/// It keeps only the changes that it has yet to send. For a whole summary, it [needs](Self::needs_entries) the caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Summaries {
    lanes: BTreeMap<AccountId, Lane>,
    /// The number of the newest subscription.
    newest: u64,
    /// The number of the newest subscription that has added an entry.
    newest_addition: u64,
    /// The size of a whole summary.
    entries: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Lane {
    teller: Teller,
    /// The number in the last note that was taken.
    applied: u64,
    starts: Starts,
    /// See [`FilterRequest::ends_after`](crate::wire::FilterRequest::ends_after).
    ends_after: Option<u64>,
}

/// The place of a subscription among the others of its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Ticket {
    number: u64,
    /// The number of the subscription that has added its entry. It takes nothing new from a publisher before that has
    /// applied this number.
    depends_on: u64,
}

/// The subscriptions that a copy is for, if they match it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recipients {
    /// Those that depend on no higher number.
    UpTo(u64),
    /// Those that depend on one of these `numbers`, and whose own number is at most `newest`. Later ones have begun
    /// after the message was published.
    Replay { numbers: Numbers, newest: u64 },
    /// The copy has no message. Those that depend on one of these numbers get a gap, whatever they match.
    Lost(Numbers),
}

impl Ticket {
    /// Stands for an entry that every summary has from its start.
    pub(crate) const FROM_START: Self = Self { number: 0, depends_on: 0 };
}

impl Recipients {
    pub(crate) const ALL: Self = Self::UpTo(APPLIED_ALL);

    pub(crate) fn include(self, ticket: Ticket) -> bool {
        match self {
            Self::UpTo(applied) => ticket.depends_on <= applied,
            Self::Replay { numbers, newest } => {
                numbers.contains(ticket.depends_on) && ticket.number <= newest
            }
            Self::Lost(numbers) => numbers.contains(ticket.depends_on),
        }
    }
}

impl Summaries {
    // ---- subscriptions ----

    /// Records the first subscription to a pattern. `now` is called only if the time is needed.
    pub(crate) fn add(&mut self, entry: Entry, mut now: impl FnMut() -> u64) -> Ticket {
        self.newest += 1;
        self.newest_addition = self.newest;
        self.entries += 1;

        let mut time = None;
        for lane in self.lanes.values_mut() {
            let copies = lane.starts.copies();
            lane.teller
                .add(entry, || Began { time: *time.get_or_insert_with(&mut now), copies });
            if self.entries >= MAX_ENTRIES {
                lane.teller.end();
            }
        }
        Ticket { number: self.newest, depends_on: self.newest }
    }

    /// Records a subscription whose entry is there already, for that with the ticket `other`.
    pub(crate) fn share(&mut self, other: Ticket) -> Ticket {
        self.newest += 1;
        Ticket { number: self.newest, depends_on: other.depends_on }
    }

    /// Records the end of the last subscription to a pattern. Returns whether an update is [due](Self::due).
    pub(crate) fn remove(&mut self, entry: Entry) -> bool {
        self.entries -= 1;

        let mut is_due = false;
        for lane in self.lanes.values_mut() {
            lane.teller.remove(entry);
            is_due |= lane.teller.is_due();
        }
        is_due
    }

    // ---- updates ----

    /// Handles what a publisher says of its filter. It does so before the first copy of its lane.
    pub(crate) fn on_state(
        &mut self,
        lane: AccountId,
        connection: ConnectionNumber,
        state: FilterState,
    ) {
        let entries = self.entries;
        let lane = self.lanes.entry(lane).or_insert_with(|| Lane {
            teller: Teller::new(entries),
            applied: APPLIED_ALL,
            starts: Starts::default(),
            ends_after: None,
        });
        lane.teller.on_state(connection, state);
        lane.ends_after = lane.ends_after.or(state.request.ends_after);
    }

    /// Records that no subscription has wanted a message of so many bytes. Returns whether the lane now
    /// [needs](Self::needs_entries) a summary.
    pub(crate) fn on_unwanted(&mut self, lane: AccountId, bytes: u64) -> bool {
        let lane = self.lanes.get_mut(&lane);
        lane.is_some_and(|lane| lane.teller.on_unwanted(bytes, self.entries))
    }

    /// Whether a lane waits for [`set_entries`](Self::set_entries).
    pub(crate) fn needs_entries(&self) -> bool {
        self.lanes.values().any(|lane| lane.teller.needs_entries())
    }

    /// Gives the whole summary to the lanes that need it.
    pub(crate) fn set_entries(&mut self, entries: &[Entry]) {
        for lane in self.lanes.values_mut() {
            lane.teller.set_entries(entries);
        }
    }

    /// Whether [`next_part`](Self::next_part) has something for a lane that must not wait for other traffic.
    pub(crate) fn is_due(&self, lane: AccountId) -> bool {
        self.lanes.get(&lane).is_some_and(|lane| lane.teller.is_due())
    }

    /// The lanes that are [due](Self::is_due).
    pub(crate) fn due(&self) -> impl Iterator<Item = AccountId> {
        let due = self.lanes.iter().filter(|(_, lane)| lane.teller.is_due());
        due.map(|(account, _)| *account)
    }

    /// Returns the next part, of up to `max_entries`, that the caller must send about a lane in `connection`. `now` is
    /// called only if the time is needed.
    pub(crate) fn next_part(
        &mut self,
        lane: AccountId,
        connection: ConnectionNumber,
        max_entries: usize,
        now: impl FnOnce() -> u64,
    ) -> Option<UpdatePart> {
        let Lane { teller, starts, .. } = self.lanes.get_mut(&lane)?;
        let now = || Began { time: now(), copies: starts.copies() };
        teller.next_part(connection, self.newest, max_entries, now)
    }

    // ---- copies ----

    /// Counts the next copy of a lane, and returns for whom it is.
    pub(crate) fn on_copy(&mut self, lane: AccountId, note: Option<FilterNote>) -> Recipients {
        let Some(Lane { applied, starts, .. }) = self.lanes.get_mut(&lane) else {
            return Recipients::ALL;
        };

        let recipients = match note {
            None => Recipients::UpTo(*applied),
            Some(FilterNote::Applied(number)) => Recipients::UpTo(number),
            Some(FilterNote::Replay { numbers, position }) => {
                let newest = starts.newest_at(position).unwrap_or(self.newest);
                Recipients::Replay { numbers, newest }
            }
            Some(FilterNote::Lost(numbers)) => Recipients::Lost(numbers),
        };

        starts.on_copy(self.newest);
        if let Recipients::UpTo(number) = recipients {
            starts.forget_up_to(number);
        }

        *applied = note.map_or(*applied, FilterNote::applied);
        recipients
    }

    /// Forgets a lane whose copies are all taken. Returns whether a subscription may lack some, because the publisher
    /// has ended the lane before it knew of that subscription.
    #[must_use]
    pub(crate) fn remove_lane(&mut self, lane: AccountId) -> bool {
        let ends_after = self.lanes.remove(&lane).and_then(|lane| lane.ends_after);
        ends_after.is_some_and(|applied| self.newest_addition > applied)
    }
}
