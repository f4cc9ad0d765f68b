//! The index of the jobs that may be lent, by priority and by group.
//!
//! It is derived from the jobs, so it is not part of the format. A group has no record of its own, only entries for its
//! jobs, and a group that is at its limit costs nothing until one of its jobs changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Included},
};

use siphasher::sip::SipHasher13;

use super::{Phase, QueueNumber, number_set::NumberSet};
use crate::{Priority, entry::JobNumber};

/// The hash of a group's name. Groups take turns in the order of their keys. The hash is part of format 2.
pub(crate) type GroupKey = u64;

/// The jobs without a group take turns like one group, which has no limit.
pub(crate) const UNGROUPED: GroupKey = 0;

/// What the index knows of a job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) phase: Phase,
    pub(crate) priority: Priority,
    pub(crate) is_started: bool,
}

/// The part of a job in its group. Those that can hold up the group sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Lent,
    /// It has begun, and waits for the time of its next attempt.
    Backoff,
    /// It has begun, and is ready for its next attempt. Such a job is also listed as `Waiting`.
    Resumed(Priority),
    Waiting(Priority),
}

/// The roles of one job.
#[derive(Clone, Copy, Default)]
struct Roles {
    /// The role under which it counts as a member of its group.
    counted: Option<Role>,
    resumed: Option<Role>,
}

/// Names a set of waiting jobs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    queue: QueueNumber,
    priority: Priority,
    is_grouped: bool,
}

/// A job in one of its roles. Members sort by their fields, in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Member {
    queue: QueueNumber,
    group: GroupKey,
    role: Role,
    job: JobNumber,
}

/// A group that has a job which may be lent, under the priority of that job. Heads sort by their fields, in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    queue: QueueNumber,
    priority: Priority,
    group: GroupKey,
}

#[derive(Default)]
pub(crate) struct Ready {
    waiting: BTreeMap<Class, NumberSet>,
    members: BTreeSet<Member>,
    heads: BTreeSet<Head>,
    /// The sizes of the groups with more than one member.
    sizes: BTreeMap<(QueueNumber, GroupKey), usize>,
    /// How many jobs of one group may be lent at a time.
    limits: BTreeMap<QueueNumber, u32>,
    /// The jobs of groups that are no members: the failed ones, and those that are delayed and have not begun.
    dormant: BTreeSet<(QueueNumber, GroupKey, Phase, JobNumber)>,
    /// The groups that get no loans because they have dead jobs, with the number of such names that have this key.
    swept: BTreeMap<(QueueNumber, GroupKey), usize>,
    /// The groups that get no loans because of their rate. Only the leader sets these.
    paced: BTreeSet<(QueueNumber, GroupKey)>,
}

pub(crate) fn group_key(name: Option<&str>) -> GroupKey {
    name.map_or(UNGROUPED, |name| SipHasher13::new().hash(name.as_bytes()).max(UNGROUPED + 1))
}

impl Ready {
    /// Returns the highest priority of the jobs that may be lent.
    pub(crate) fn best(&self, queue: QueueNumber) -> Option<Priority> {
        let grouped = self.heads.range(Head { queue, priority: Priority::High, group: 0 }..).next();
        let grouped = grouped.filter(|head| head.queue == queue).map(|head| head.priority);
        Priority::ALL
            .into_iter()
            .find(|it| Some(*it) == grouped || self.has_ungrouped(queue, *it))
    }

    /// Returns the highest priority of the waiting jobs of a group, whether or not its limit lets them be lent.
    pub(crate) fn best_of_group(&self, queue: QueueNumber, group: GroupKey) -> Option<Priority> {
        match self.members(queue, group, Role::Waiting(Priority::High)).next()?.role {
            Role::Waiting(priority) if !self.is_swept(queue, group) => Some(priority),
            _ => None,
        }
    }

    /// Iterates once over the groups whose next job has this priority, and begins after the group `last`.
    pub(crate) fn groups(
        &self,
        queue: QueueNumber,
        priority: Priority,
        last: GroupKey,
    ) -> impl Iterator<Item = GroupKey> {
        let key = |group| Head { queue, priority, group };
        let later = self.heads.range((Excluded(key(last)), Included(key(GroupKey::MAX))));
        let earlier = self.heads.range(key(UNGROUPED)..=key(last));
        let best = Priority::ALL.into_iter().find(|it| self.has_ungrouped(queue, *it));
        let ungrouped = (best == Some(priority)).then_some(UNGROUPED);
        later
            .map(|head| head.group)
            .chain(ungrouped)
            .chain(earlier.map(|head| head.group))
    }

    /// Iterates over the jobs of a group that may be lent together, in their order.
    pub(crate) fn jobs(
        &self,
        queue: QueueNumber,
        group: GroupKey,
    ) -> impl Iterator<Item = (Priority, JobNumber)> {
        let ungrouped = Priority::ALL.into_iter().filter(move |_| group == UNGROUPED);
        let ungrouped = ungrouped.flat_map(move |priority| {
            let all = self.waiting.get(&Class { queue, priority, is_grouped: false }).into_iter();
            all.flat_map(|all| all.iter_from(0)).map(move |job| (priority, job))
        });
        let grouped = (group != UNGROUPED).then(|| self.grouped(queue, group));
        ungrouped.chain(grouped.into_iter().flatten())
    }

    fn grouped(
        &self,
        queue: QueueNumber,
        group: GroupKey,
    ) -> impl Iterator<Item = (Priority, JobNumber)> {
        let waiting = Role::Waiting(Priority::High);
        let (first, most) = match self.limits.get(&queue).map(|limit| *limit as usize) {
            _ if self.is_swept(queue, group) || self.paced.contains(&(queue, group)) => {
                (waiting, 0)
            }
            None => (waiting, usize::MAX),
            // A job that has begun holds up its group until it is over, which keeps the order.
            Some(1) => (Role::Lent, 1),
            Some(limit) => {
                let all = self.members(queue, group, Role::Lent).take(limit);
                (waiting, limit - all.take_while(|it| it.role == Role::Lent).count())
            }
        };
        self.members(queue, group, first).take(most).map_while(|it| match it.role {
            Role::Resumed(priority) | Role::Waiting(priority) => Some((priority, it.job)),
            Role::Lent | Role::Backoff => None,
        })
    }

    /// Returns the job of a group with a limit of 1 that may be lent once this lent one is gone.
    pub(crate) fn next_after(
        &self,
        queue: QueueNumber,
        group: GroupKey,
        lent: JobNumber,
    ) -> Option<JobNumber> {
        let mut members = self.members(queue, group, Role::Lent);
        members.next().filter(|first| first.job == lent && first.role == Role::Lent)?;
        let next = members.next().filter(|_| !self.is_swept(queue, group))?;
        matches!(next.role, Role::Resumed(_) | Role::Waiting(_)).then_some(next.job)
    }

    /// Iterates over the jobs with this group key and phase in ascending order, from the number `first` on.
    pub(super) fn of_group(
        &self,
        queue: QueueNumber,
        group: GroupKey,
        phase: Phase,
        first: JobNumber,
    ) -> impl Iterator<Item = JobNumber> {
        let roles = match phase {
            Phase::Waiting => Priority::ALL.map(Role::Waiting).to_vec(),
            Phase::Delayed => vec![Role::Backoff],
            Phase::Lent => vec![Role::Lent],
            Phase::Failed => Vec::new(),
        };
        let dormant = self
            .dormant
            .range((queue, group, phase, first)..=(queue, group, phase, JobNumber::MAX));
        let mut lists: Vec<Box<dyn Iterator<Item = JobNumber>>> =
            vec![Box::new(dormant.map(|(.., job)| *job))];
        for role in roles {
            let member = |job| Member { queue, group, role, job };
            lists.push(Box::new(
                self.members.range(member(first)..=member(JobNumber::MAX)).map(|it| it.job),
            ));
        }
        merge(lists)
    }

    /// Returns any job with this group key.
    pub(super) fn any_of_group(&self, queue: QueueNumber, group: GroupKey) -> Option<JobNumber> {
        let all = (queue, group, Phase::Delayed, 0)..=(queue, group, Phase::Failed, JobNumber::MAX);
        self.any_member(queue, group)
            .or_else(|| self.dormant.range(all).next().map(|(.., job)| *job))
    }

    pub(crate) fn is_swept(&self, queue: QueueNumber, group: GroupKey) -> bool {
        self.swept.contains_key(&(queue, group))
    }

    /// Returns a job of the group that is lent, waits, or is between two attempts.
    pub(crate) fn any_member(&self, queue: QueueNumber, group: GroupKey) -> Option<JobNumber> {
        self.members(queue, group, Role::Lent).next().map(|it| it.job)
    }

    /// Returns the number of waiting jobs with this priority.
    pub(crate) fn waiting(&self, queue: QueueNumber, priority: Priority) -> usize {
        let set = |is_grouped| self.waiting.get(&Class { queue, priority, is_grouped });
        [false, true].into_iter().filter_map(set).map(NumberSet::len).sum()
    }

    /// Returns the largest groups with their numbers of members, the largest first.
    pub(crate) fn largest(&self, queue: QueueNumber, most: usize) -> Vec<(usize, GroupKey)> {
        let single = self.members_from(queue, UNGROUPED, Role::Lent).take(most);
        let single = single.filter(|it| !self.sizes.contains_key(&(queue, it.group)));
        let large = self.sizes.range((queue, UNGROUPED)..=(queue, GroupKey::MAX));
        let large = large.map(|((_, group), size)| (*size, *group));
        let mut largest = BTreeSet::new();
        for group in large.chain(single.map(|it| (1, it.group))) {
            if largest.len() < most || largest.first().is_some_and(|least| group > *least) {
                largest.insert(group);
            }
            if largest.len() > most {
                largest.pop_first();
            }
        }
        largest.into_iter().rev().collect()
    }

    /// Records that a job has changed. A standing of `None` means that it does not exist.
    pub(crate) fn update(
        &mut self,
        queue: QueueNumber,
        group: GroupKey,
        job: JobNumber,
        before: Option<Standing>,
        after: Option<Standing>,
    ) {
        let is_grouped = group != UNGROUPED;
        let is_waiting = |it: &Standing| it.phase == Phase::Waiting;
        if let Some(Standing { priority, .. }) = before.filter(is_waiting) {
            self.waiting
                .entry(Class { queue, priority, is_grouped })
                .or_default()
                .remove(job);
        }
        if let Some(Standing { priority, .. }) = after.filter(is_waiting) {
            self.waiting
                .entry(Class { queue, priority, is_grouped })
                .or_default()
                .insert(job);
        }
        if is_grouped {
            self.update_group(queue, group, job, Roles::of(before), Roles::of(after));
            let is_dormant = |it: &Standing| Roles::of(Some(*it)).counted.is_none();
            if let Some(Standing { phase, .. }) = before.filter(is_dormant) {
                self.dormant.remove(&(queue, group, phase, job));
            }
            if let Some(Standing { phase, .. }) = after.filter(is_dormant) {
                self.dormant.insert((queue, group, phase, job));
            }
        }
    }

    fn update_group(
        &mut self,
        queue: QueueNumber,
        group: GroupKey,
        job: JobNumber,
        before: Roles,
        after: Roles,
    ) {
        let head = self.head(queue, group);
        for role in before.all() {
            self.members.remove(&Member { queue, group, role, job });
        }
        if before.counted.is_some() != after.counted.is_some()
            && self.any_member(queue, group).is_some()
        {
            let size = self.sizes.entry((queue, group)).or_insert(1);
            *size = if after.counted.is_some() { *size + 1 } else { *size - 1 };
            if *size < 2 {
                self.sizes.remove(&(queue, group));
            }
        }
        self.members.extend(after.all().map(|role| Member { queue, group, role, job }));
        self.replace_head(queue, group, head);
    }

    /// Notes that the sweep of a cancelled group begins or has ended.
    pub(super) fn set_swept(&mut self, queue: QueueNumber, group: GroupKey, is_swept: bool) {
        let head = self.head(queue, group);
        let names = self.swept.remove(&(queue, group)).unwrap_or(0);
        let names = if is_swept { names + 1 } else { names.saturating_sub(1) };
        if names > 0 {
            self.swept.insert((queue, group), names);
        }
        self.replace_head(queue, group, head);
    }

    /// Sets whether a group is passed over because of its rate. Returns whether that is a change.
    pub(super) fn set_paced(
        &mut self,
        queue: QueueNumber,
        group: GroupKey,
        is_paced: bool,
    ) -> bool {
        let head = self.head(queue, group);
        let has_changed = if is_paced {
            self.paced.insert((queue, group))
        } else {
            self.paced.remove(&(queue, group))
        };
        self.replace_head(queue, group, head);
        has_changed
    }

    pub(super) fn clear_paced(&mut self, queue: QueueNumber) {
        while let Some(&(_, group)) =
            self.paced.range((queue, UNGROUPED)..=(queue, GroupKey::MAX)).next()
        {
            self.set_paced(queue, group, false);
        }
    }

    fn replace_head(&mut self, queue: QueueNumber, group: GroupKey, head: Option<Head>) {
        let new_head = self.head(queue, group);
        if head != new_head {
            if let Some(head) = head {
                self.heads.remove(&head);
            }
            self.heads.extend(new_head);
        }
    }

    /// Sets how many jobs of one group may be lent at a time. A change looks at all groups of the queue.
    pub(crate) fn set_limit(&mut self, queue: QueueNumber, limit: Option<u32>) {
        let before = match limit {
            Some(limit) => self.limits.insert(queue, limit),
            None => self.limits.remove(&queue),
        };
        if before == limit {
            return;
        }
        self.heads.retain(|head| head.queue != queue);
        let mut next = Some(UNGROUPED);
        while let Some(first) = next {
            let Some(&Member { group, .. }) = self.members_from(queue, first, Role::Lent).next()
            else {
                break;
            };
            let head = self.head(queue, group);
            self.heads.extend(head);
            next = group.checked_add(1);
        }
    }

    /// Drops what is left of a queue without jobs.
    pub(super) fn forget_queue(&mut self, queue: QueueNumber) {
        self.waiting.retain(|class, _| class.queue != queue);
        self.clear_paced(queue);
        self.limits.remove(&queue);
    }

    fn head(&self, queue: QueueNumber, group: GroupKey) -> Option<Head> {
        self.grouped(queue, group)
            .next()
            .map(|(priority, _)| Head { queue, priority, group })
    }

    fn has_ungrouped(&self, queue: QueueNumber, priority: Priority) -> bool {
        let class = Class { queue, priority, is_grouped: false };
        self.waiting.get(&class).is_some_and(|all| all.len() > 0)
    }

    /// Iterates over the members of a group, from the role `first` on.
    fn members(
        &self,
        queue: QueueNumber,
        group: GroupKey,
        first: Role,
    ) -> impl Iterator<Item = &Member> {
        self.members_from(queue, group, first).take_while(move |it| it.group == group)
    }

    /// Iterates over the members of all groups of a queue, from this group and role on.
    fn members_from(
        &self,
        queue: QueueNumber,
        group: GroupKey,
        role: Role,
    ) -> impl Iterator<Item = &Member> {
        let all = self.members.range(Member { queue, group, role, job: 0 }..);
        all.take_while(move |it| it.queue == queue)
    }
}

impl Roles {
    fn of(standing: Option<Standing>) -> Self {
        let Some(Standing { phase, priority, is_started }) = standing else {
            return Self::default();
        };
        let counted = match phase {
            Phase::Lent => Some(Role::Lent),
            Phase::Delayed => is_started.then_some(Role::Backoff),
            Phase::Waiting => Some(Role::Waiting(priority)),
            Phase::Failed => None,
        };
        let is_resumed = phase == Phase::Waiting && is_started;
        Self { counted, resumed: is_resumed.then_some(Role::Resumed(priority)) }
    }

    fn all(self) -> impl Iterator<Item = Role> {
        self.counted.into_iter().chain(self.resumed)
    }
}

/// Merges ascending lists.
fn merge(lists: Vec<impl Iterator<Item = JobNumber>>) -> impl Iterator<Item = JobNumber> {
    let mut heads: Vec<_> =
        lists.into_iter().filter_map(|mut rest| Some((rest.next()?, rest))).collect();
    std::iter::from_fn(move || {
        let (at, (head, rest)) = heads.iter_mut().enumerate().min_by_key(|(_, (head, _))| *head)?;
        let least = *head;
        match rest.next() {
            Some(next) => *head = next,
            None => drop(heads.swap_remove(at)),
        }
        Some(least)
    })
}
