//! A set of lent jobs in the order in which they are handed out: by strict priority, and among the groups of one priority by
//! round robin.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
};

use crate::{
    Priority,
    entry::{JobNumber, Millis},
    state::{GroupKey, Options, UNGROUPED},
};

/// Lent jobs of one queue that no worker has.
#[derive(Default)]
pub(super) struct RoundRobin {
    order: BTreeSet<(Rank, JobNumber)>,
    /// Finds a job in `order`.
    ranks: BTreeMap<JobNumber, Rank>,
    /// The number of jobs with each priority.
    counts: [usize; 3],
    /// For each priority, the group that has had the last turn.
    last: [GroupKey; 3],
    /// No job expires before this time. The job that had this expiry may have left since.
    first_expiry: Option<Millis>,
    /// The groups that have gained or lost a job, since the owner last emptied this list.
    pub(super) changed: Vec<GroupKey>,
}

/// Sorts the jobs by priority, and within a priority by group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    priority: Priority,
    group: GroupKey,
}

impl RoundRobin {
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the highest priority of the jobs.
    pub(super) fn best(&self) -> Option<Priority> {
        self.order.first().map(|(rank, _)| rank.priority)
    }

    pub(super) fn count(&self, priority: Priority) -> usize {
        self.counts[priority as usize]
    }

    /// Returns the number of jobs with this priority or a higher one.
    pub(super) fn ahead(&self, priority: Priority) -> usize {
        self.counts[..=priority as usize].iter().sum()
    }

    pub(super) fn has_group(&self, priority: Priority, group: GroupKey) -> bool {
        let rank = Rank { priority, group };
        self.order.range((rank, 0)..=(rank, JobNumber::MAX)).next().is_some()
    }

    pub(super) fn contains(&self, job: JobNumber) -> bool {
        self.ranks.contains_key(&job)
    }

    pub(super) fn with_priority(&self, priority: Priority) -> impl Iterator<Item = JobNumber> {
        self.order
            .iter()
            .filter(move |(rank, _)| rank.priority == priority)
            .map(|(_, job)| *job)
    }

    /// Iterates over the jobs, first over the one whose turn it is, and then over those that probably follow it.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = JobNumber> {
        self.next()
            .into_iter()
            .flat_map(|next| self.order.range(next..).chain(self.order.range(..next)))
            .map(|(_, job)| *job)
    }

    /// Returns the job whose turn it is.
    pub(super) fn peek(&self) -> Option<JobNumber> {
        self.next().map(|(_, job)| job)
    }

    /// Returns the element of `order` whose turn it is.
    fn next(&self) -> Option<(Rank, JobNumber)> {
        let (first_rank, first_job) = *self.order.first()?;
        let (last_rank, _) = *self.order.last()?;

        // If all jobs have one priority and one group, there are no turns to take.
        if first_rank == last_rank {
            return Some((first_rank, first_job));
        }

        // The turn goes to the next group with the highest priority, and after the last such group to the first one again.
        let priority = first_rank.priority;
        let served = Rank { priority, group: self.last[priority as usize] };
        let mut later = self.order.range((Excluded((served, JobNumber::MAX)), Unbounded));
        match later.next() {
            Some(&(rank, job)) if rank.priority == priority => Some((rank, job)),
            _ => Some((first_rank, first_job)),
        }
    }

    pub(super) fn first_expiry(&self) -> Option<Millis> {
        self.first_expiry
    }

    pub(super) fn insert(&mut self, job: JobNumber, options: &Options) {
        let rank = Rank { priority: options.priority, group: options.group_key() };
        let is_new = self.ranks.insert(job, rank).is_none();
        if is_new {
            self.order.insert((rank, job));
            self.counts[rank.priority as usize] += 1;
            self.note_change(rank.group);
            self.note_expiry(options);
        }
    }

    /// Removes the job whose turn it is.
    pub(super) fn pop(&mut self) -> Option<JobNumber> {
        let (rank, job) = self.next()?;
        self.last[rank.priority as usize] = rank.group;
        self.remove(job);
        Some(job)
    }

    /// Removes a job, and returns its priority if it was there.
    pub(super) fn remove(&mut self, job: JobNumber) -> Option<Priority> {
        let rank = self.ranks.remove(&job)?;
        self.order.remove(&(rank, job));
        self.counts[rank.priority as usize] -= 1;
        self.note_change(rank.group);
        Some(rank.priority)
    }

    /// Removes and returns the jobs for which `kept` returns `None`. For each other job it returns the options, from which the
    /// first expiry is found anew.
    pub(super) fn retain<'a>(
        &mut self,
        kept: impl Fn(JobNumber) -> Option<&'a Options>,
    ) -> Vec<JobNumber> {
        let mut removed = Vec::new();
        self.first_expiry = None;

        let jobs: Vec<_> = self.ranks.keys().copied().collect();
        for job in jobs {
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
