//! The jobs of a queue that are lent ahead, and that no worker has yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
};

use crate::{
    Priority,
    entry::{JobNumber, Millis},
    state::{GroupKey, Options, UNGROUPED},
};

/// They are handed out by priority. Within a priority, their groups take turns (round robin).
#[derive(Default)]
pub(super) struct Held {
    order: BTreeSet<(Place, JobNumber)>,
    places: BTreeMap<JobNumber, Place>,
    /// By priority.
    counts: [usize; 3],
    /// For each priority, the group that has had the last turn.
    last: [GroupKey; 3],
    /// No job expires before this time.
    first_expiry: Option<Millis>,
    /// The groups that have gained or lost a job, since this was last emptied.
    pub(super) changed: Vec<GroupKey>,
}

/// The order of the fields is that of the jobs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    priority: Priority,
    group: GroupKey,
}

impl Held {
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the highest priority of the jobs.
    pub(super) fn best(&self) -> Option<Priority> {
        self.order.first().map(|(place, _)| place.priority)
    }

    pub(super) fn count(&self, priority: Priority) -> usize {
        self.counts[priority as usize]
    }

    /// Returns the number of jobs with this priority or a higher one.
    pub(super) fn ahead(&self, priority: Priority) -> usize {
        self.counts[..=priority as usize].iter().sum()
    }

    pub(super) fn has_group(&self, priority: Priority, group: GroupKey) -> bool {
        let place = Place { priority, group };
        self.order.range((place, 0)..=(place, JobNumber::MAX)).next().is_some()
    }

    pub(super) fn contains(&self, job: JobNumber) -> bool {
        self.places.contains_key(&job)
    }

    pub(super) fn with_priority(&self, priority: Priority) -> impl Iterator<Item = JobNumber> {
        self.order
            .iter()
            .filter(move |(place, _)| place.priority == priority)
            .map(|(_, job)| *job)
    }

    /// Iterates over the jobs, first over the one whose turn it is, and then over those that probably follow it.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = JobNumber> {
        let from = |next| self.order.range(next..).chain(self.order.range(..next));
        self.next().into_iter().flat_map(from).map(|(_, job)| *job)
    }

    /// Returns the job whose turn it is.
    pub(super) fn peek(&self) -> Option<JobNumber> {
        self.next().map(|(_, job)| job)
    }

    fn next(&self) -> Option<(Place, JobNumber)> {
        let first @ (Place { priority, .. }, _) = *self.order.first()?;
        if self.order.last()?.0 == first.0 {
            return Some(first);
        }
        let last = Place { priority, group: self.last[priority as usize] };
        let later = self.order.range((Excluded((last, JobNumber::MAX)), Unbounded)).next().copied();
        Some(later.filter(|(place, _)| place.priority == priority).unwrap_or(first))
    }

    pub(super) fn first_expiry(&self) -> Option<Millis> {
        self.first_expiry
    }

    pub(super) fn insert(&mut self, job: JobNumber, options: &Options) {
        let place = Place { priority: options.priority, group: options.group_key() };
        if self.places.insert(job, place).is_none() {
            self.order.insert((place, job));
            self.counts[place.priority as usize] += 1;
            self.note_change(place.group);
            self.note_expiry(options);
        }
    }

    /// Removes the job whose turn it is.
    pub(super) fn pop(&mut self) -> Option<JobNumber> {
        let (place, job) = self.next()?;
        self.last[place.priority as usize] = place.group;
        self.remove(job);
        Some(job)
    }

    /// Removes a job, and returns its priority if it was there.
    pub(super) fn remove(&mut self, job: JobNumber) -> Option<Priority> {
        let place = self.places.remove(&job)?;
        self.order.remove(&(place, job));
        self.counts[place.priority as usize] -= 1;
        self.note_change(place.group);
        Some(place.priority)
    }

    /// Removes and returns the jobs for which `kept` returns no options.
    pub(super) fn retain<'a>(
        &mut self,
        kept: impl Fn(JobNumber) -> Option<&'a Options>,
    ) -> Vec<JobNumber> {
        let mut removed = Vec::new();
        self.first_expiry = None;
        for job in Vec::from_iter(self.places.keys().copied()) {
            match kept(job) {
                Some(options) => self.note_expiry(options),
                None => removed.push(job),
            }
        }
        for job in &removed {
            self.remove(*job);
        }
        removed
    }

    fn note_change(&mut self, group: GroupKey) {
        if group != UNGROUPED && self.changed.last() != Some(&group) {
            self.changed.push(group);
        }
    }

    fn note_expiry(&mut self, options: &Options) {
        if options.expires < self.first_expiry.unwrap_or(Options::NEVER) {
            self.first_expiry = Some(options.expires);
        }
    }
}
