//! The index of the jobs that may be lent, by priority and by group.
//!
//! It is derived from the jobs, so it is not part of the format. A group has no record of its own, only entries for its
//! jobs, and a group that is at its limit costs nothing until one of its jobs changes.
//!
//! The *members* of a group are its jobs that are lent, wait, or are between two attempts. Its other jobs are *dormant*.
//! A group with a job that may be lent has a *head*, by which the leader finds it.
//!
//! The *limit* is the number of jobs that one group may have lent at a time. The *best* priority is the highest, which
//! sorts first. `Role::Lent` sorts first too, so the members from that role on are all members.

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
    /// The job may have begun an attempt, and has not failed for good since.
    pub(crate) is_started: bool,
}

/// The part that a member plays in its group. The roles that can hold up the group sort first.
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
    /// Its second role, if it is ready for a further attempt.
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

/// A job of a group that has failed, or is delayed and has not begun. These sort by their fields, in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Dormant {
    queue: QueueNumber,
    group: GroupKey,
    phase: Phase,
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
    dormant: BTreeSet<Dormant>,
    /// The groups that get no loans because they were cancelled, and their old (*dead*) jobs are still being removed
    /// (*swept*). Several groups can share a key, so they are counted.
    swept: BTreeMap<(QueueNumber, GroupKey), usize>,
    /// The groups that get no loans because of their rate. Only the leader sets these.
    paced: BTreeSet<(QueueNumber, GroupKey)>,
}

/// Returns the key of a group. No name gets the key [`UNGROUPED`].
pub(crate) fn group_key(name: Option<&str>) -> GroupKey {
    name.map_or(UNGROUPED, |name| SipHasher13::new().hash(name.as_bytes()).max(UNGROUPED + 1))
}

impl Ready {
    /// Returns the highest priority of the jobs that may be lent.
    pub(crate) fn best(&self, queue: QueueNumber) -> Option<Priority> {
        let first = Head { queue, priority: Priority::High, group: 0 };
        let best_head = self.heads.range(first..).next().filter(|head| head.queue == queue);
        let best_grouped = best_head.map(|head| head.priority);

        Priority::ALL.into_iter().find(|priority| {
            Some(*priority) == best_grouped || self.has_ungrouped(queue, *priority)
        })
    }

    /// Returns the highest priority of the waiting jobs of a group, whether or not its limit lets them be lent.
    pub(crate) fn best_of_group(&self, queue: QueueNumber, group: GroupKey) -> Option<Priority> {
        let first = self.members(queue, group, Role::FIRST_WAITING).next()?;
        match first.role {
            Role::Waiting(priority) if !self.is_being_swept(queue, group) => Some(priority),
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

        // The jobs without a group have no head. Their key is the lowest, so their turn comes where the round wraps.
        let best = Priority::ALL.into_iter().find(|other| self.has_ungrouped(queue, *other));
        let ungrouped = if best == Some(priority) { Some(UNGROUPED) } else { None };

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
        // The two cases have iterators of different types. They are chained, and one of them is empty.
        let ungrouped = (group == UNGROUPED).then(|| self.ungrouped(queue));
        let grouped = (group != UNGROUPED).then(|| self.grouped(queue, group));
        ungrouped.into_iter().flatten().chain(grouped.into_iter().flatten())
    }

    /// Iterates over the waiting jobs without a group, in their order.
    fn ungrouped(&self, queue: QueueNumber) -> impl Iterator<Item = (Priority, JobNumber)> {
        Priority::ALL.into_iter().flat_map(move |priority| {
            let waiting = self.waiting.get(&Class { queue, priority, is_grouped: false });
            let jobs = waiting.into_iter().flat_map(|waiting| waiting.iter_from(0));
            jobs.map(move |job| (priority, job))
        })
    }

    /// Iterates over the members of a group that its limit allows to be lent, in their order.
    fn grouped(
        &self,
        queue: QueueNumber,
        group: GroupKey,
    ) -> impl Iterator<Item = (Priority, JobNumber)> {
        let is_passed_over =
            self.is_being_swept(queue, group) || self.paced.contains(&(queue, group));
        let limit = self.limits.get(&queue).map(|limit| *limit as usize);

        // The candidates are at most `most` members, from the role `first_role` on.
        let (first_role, most) = match limit {
            _ if is_passed_over => (Role::FIRST_WAITING, 0),
            None => (Role::FIRST_WAITING, usize::MAX),
            // Only the first member counts. So a job that has begun holds up its group until it is over, which keeps
            // the order.
            Some(1) => (Role::Lent, 1),
            Some(limit) => {
                let members = self.members(queue, group, Role::Lent).take(limit);
                let lent = members.take_while(|member| member.role == Role::Lent).count();
                (Role::FIRST_WAITING, limit - lent)
            }
        };

        let candidates = self.members(queue, group, first_role).take(most);
        candidates.map_while(|member| match member.role {
            Role::Resumed(priority) | Role::Waiting(priority) => Some((priority, member.job)),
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
        let first = members.next()?;
        if first.job != lent || first.role != Role::Lent {
            return None;
        }

        let next = members.next()?;
        match next.role {
            Role::Resumed(_) | Role::Waiting(_) if !self.is_being_swept(queue, group) => {
                Some(next.job)
            }
            _ => None,
        }
    }

    /// Iterates over the jobs with this group key and phase in ascending order, from the number `first` on.
    pub(super) fn of_group(
        &self,
        queue: QueueNumber,
        group: GroupKey,
        phase: Phase,
        first: JobNumber,
    ) -> impl Iterator<Item = JobNumber> {
        // The jobs of one phase are spread over the dormant ones and these roles, each in ascending order.
        let roles = match phase {
            Phase::Waiting => Priority::ALL.map(Role::Waiting).to_vec(),
            Phase::Delayed => vec![Role::Backoff],
            Phase::Lent => vec![Role::Lent],
            Phase::Failed => Vec::new(),
        };

        let dormant_key = |job| Dormant { queue, group, phase, job };
        let dormant = self.dormant.range(dormant_key(first)..=dormant_key(JobNumber::MAX));
        let mut lists: Vec<Box<dyn Iterator<Item = JobNumber>>> =
            vec![Box::new(dormant.map(|dormant| dormant.job))];
        for role in roles {
            let member_key = |job| Member { queue, group, role, job };
            let members = self.members.range(member_key(first)..=member_key(JobNumber::MAX));
            lists.push(Box::new(members.map(|member| member.job)));
        }

        merge(lists)
    }

    /// Returns any job with this group key.
    pub(super) fn any_of_group(&self, queue: QueueNumber, group: GroupKey) -> Option<JobNumber> {
        if let Some(job) = self.any_member(queue, group) {
            return Some(job);
        }

        let first = Dormant { queue, group, phase: Phase::Delayed, job: 0 };
        let last = Dormant { queue, group, phase: Phase::Failed, job: JobNumber::MAX };
        self.dormant.range(first..=last).next().map(|dormant| dormant.job)
    }

    /// Returns whether the dead jobs of a group are being swept. Its later jobs wait for that.
    pub(crate) fn is_being_swept(&self, queue: QueueNumber, group: GroupKey) -> bool {
        self.swept.contains_key(&(queue, group))
    }

    /// Returns a job of the group that is lent, waits, or is between two attempts.
    pub(crate) fn any_member(&self, queue: QueueNumber, group: GroupKey) -> Option<JobNumber> {
        self.members(queue, group, Role::Lent).next().map(|member| member.job)
    }

    /// Returns the number of waiting jobs with this priority.
    pub(crate) fn waiting(&self, queue: QueueNumber, priority: Priority) -> usize {
        let count = |is_grouped| {
            self.waiting
                .get(&Class { queue, priority, is_grouped })
                .map_or(0, NumberSet::len)
        };
        count(false) + count(true)
    }

    /// Returns the largest groups with their numbers of members, the largest first.
    pub(crate) fn largest(&self, queue: QueueNumber, most: usize) -> Vec<(usize, GroupKey)> {
        let sizes = self.sizes.range((queue, UNGROUPED)..=(queue, GroupKey::MAX));
        let large = sizes.map(|((_, group), size)| (*size, *group));

        // Groups with one member have no size. They are looked for only among the first members of the queue.
        let first_members = self.members_from(queue, UNGROUPED, Role::Lent).take(most);
        let single = first_members
            .filter(|member| !self.sizes.contains_key(&(queue, member.group)))
            .map(|member| (1, member.group));

        let mut largest = BTreeSet::new();
        for group in large.chain(single) {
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
        if let Some(Standing { phase: Phase::Waiting, priority, .. }) = before {
            let class = Class { queue, priority, is_grouped };
            self.waiting.entry(class).or_default().remove(job);
        }
        if let Some(Standing { phase: Phase::Waiting, priority, .. }) = after {
            let class = Class { queue, priority, is_grouped };
            self.waiting.entry(class).or_default().insert(job);
        }
        if !is_grouped {
            return;
        }

        let old_roles = Roles::of(before);
        let new_roles = Roles::of(after);
        self.update_members(queue, group, job, old_roles, new_roles);

        if let Some(Standing { phase, .. }) = before
            && !old_roles.is_member()
        {
            self.dormant.remove(&Dormant { queue, group, phase, job });
        }
        if let Some(Standing { phase, .. }) = after
            && !new_roles.is_member()
        {
            self.dormant.insert(Dormant { queue, group, phase, job });
        }
    }

    /// Changes the roles of a job, and with them the size and the head of its group.
    fn update_members(
        &mut self,
        queue: QueueNumber,
        group: GroupKey,
        job: JobNumber,
        before: Roles,
        after: Roles,
    ) {
        let old_head = self.head(queue, group);
        for role in before.all() {
            self.members.remove(&Member { queue, group, role, job });
        }

        // The job is in no role here, so any member is another job. Without one, the group has at most one member
        // before and after, and no size is stored for it.
        if before.is_member() != after.is_member() && self.any_member(queue, group).is_some() {
            let size = self.sizes.entry((queue, group)).or_insert(1);
            *size = if after.is_member() { *size + 1 } else { *size - 1 };
            if *size < 2 {
                self.sizes.remove(&(queue, group));
            }
        }

        for role in after.all() {
            self.members.insert(Member { queue, group, role, job });
        }
        self.replace_head(queue, group, old_head);
    }

    /// Notes that the sweep of a cancelled group begins or has ended.
    pub(super) fn set_swept(&mut self, queue: QueueNumber, group: GroupKey, is_being_swept: bool) {
        let old_head = self.head(queue, group);

        let before = self.swept.remove(&(queue, group)).unwrap_or(0);
        let sweeps = if is_being_swept {
            before + 1
        } else {
            before.saturating_sub(1)
        };
        if sweeps > 0 {
            self.swept.insert((queue, group), sweeps);
        }

        self.replace_head(queue, group, old_head);
    }

    /// Sets whether a group is passed over because of its rate. Returns whether that is a change.
    pub(super) fn set_paced(
        &mut self,
        queue: QueueNumber,
        group: GroupKey,
        is_paced: bool,
    ) -> bool {
        let old_head = self.head(queue, group);
        let has_changed = if is_paced {
            self.paced.insert((queue, group))
        } else {
            self.paced.remove(&(queue, group))
        };
        self.replace_head(queue, group, old_head);
        has_changed
    }

    pub(super) fn clear_paced(&mut self, queue: QueueNumber) {
        while let Some(&(_, group)) =
            self.paced.range((queue, UNGROUPED)..=(queue, GroupKey::MAX)).next()
        {
            self.set_paced(queue, group, false);
        }
    }

    /// Brings the head of a group up to date. `old_head` is the one that it had before its change.
    fn replace_head(&mut self, queue: QueueNumber, group: GroupKey, old_head: Option<Head>) {
        let new_head = self.head(queue, group);
        if old_head == new_head {
            return;
        }

        if let Some(head) = old_head {
            self.heads.remove(&head);
        }
        if let Some(head) = new_head {
            self.heads.insert(head);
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

        // Any head can depend on the limit, so all are made anew. The loop skips from one group to the next.
        self.heads.retain(|head| head.queue != queue);
        let mut next = Some(UNGROUPED);
        while let Some(first) = next {
            let Some(&Member { group, .. }) = self.members_from(queue, first, Role::Lent).next()
            else {
                break;
            };
            if let Some(head) = self.head(queue, group) {
                self.heads.insert(head);
            }
            next = group.checked_add(1);
        }
    }

    /// Drops what is left of a queue without jobs.
    pub(super) fn forget_queue(&mut self, queue: QueueNumber) {
        self.waiting.retain(|class, _| class.queue != queue);
        self.clear_paced(queue);
        self.limits.remove(&queue);
    }

    /// Returns the head that a group should have, which is `None` if none of its jobs may be lent.
    fn head(&self, queue: QueueNumber, group: GroupKey) -> Option<Head> {
        let (priority, _) = self.grouped(queue, group).next()?;
        Some(Head { queue, priority, group })
    }

    fn has_ungrouped(&self, queue: QueueNumber, priority: Priority) -> bool {
        let class = Class { queue, priority, is_grouped: false };
        self.waiting.get(&class).is_some_and(|jobs| jobs.len() > 0)
    }

    /// Iterates over the members of a group, from the role `first` on.
    fn members(
        &self,
        queue: QueueNumber,
        group: GroupKey,
        first: Role,
    ) -> impl Iterator<Item = &Member> {
        self.members_from(queue, group, first)
            .take_while(move |member| member.group == group)
    }

    /// Iterates over the members of all groups of a queue, from this group and role on.
    fn members_from(
        &self,
        queue: QueueNumber,
        group: GroupKey,
        role: Role,
    ) -> impl Iterator<Item = &Member> {
        let first = Member { queue, group, role, job: 0 };
        self.members.range(first..).take_while(move |member| member.queue == queue)
    }
}

impl Role {
    /// Sorts before the other roles of waiting jobs, and after all that can hold up a group.
    const FIRST_WAITING: Self = Self::Waiting(Priority::High);
}

impl Roles {
    fn of(standing: Option<Standing>) -> Self {
        let Some(Standing { phase, priority, is_started }) = standing else {
            return Self::default();
        };

        let counted = match phase {
            Phase::Lent => Some(Role::Lent),
            Phase::Delayed if is_started => Some(Role::Backoff),
            Phase::Waiting => Some(Role::Waiting(priority)),
            Phase::Delayed | Phase::Failed => None,
        };
        let resumed = match phase {
            Phase::Waiting if is_started => Some(Role::Resumed(priority)),
            _ => None,
        };
        Self { counted, resumed }
    }

    fn is_member(self) -> bool {
        self.counted.is_some()
    }

    fn all(self) -> impl Iterator<Item = Role> {
        self.counted.into_iter().chain(self.resumed)
    }
}

/// Merges ascending lists.
fn merge(lists: Vec<impl Iterator<Item = JobNumber>>) -> impl Iterator<Item = JobNumber> {
    // Each list that has numbers left, as its first number and the rest.
    let mut open: Vec<_> =
        lists.into_iter().filter_map(|mut rest| Some((rest.next()?, rest))).collect();

    std::iter::from_fn(move || {
        let (index, (first, rest)) =
            open.iter_mut().enumerate().min_by_key(|(_, (first, _))| *first)?;
        let least = *first;
        match rest.next() {
            Some(next) => *first = next,
            None => drop(open.swap_remove(index)),
        }
        Some(least)
    })
}
