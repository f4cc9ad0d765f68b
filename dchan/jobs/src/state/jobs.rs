//! The unfinished jobs of all queues, and the indexes that find them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    iter::successors,
    sync::Arc,
};

use dchan_core::JobId;
use dchan_raft::internal::SeqMap;
use serde::{Deserialize, Serialize};

use super::{
    QueueNumber,
    details::{Details, SharedDetails},
    history::shrink_if_sparse,
    id_index::IdIndex,
    number_set::NumberSet,
    ready::{GroupKey, Ready, Standing, group_key},
    tombstones::{Tombstone, Tombstones},
    usage::{self, Usage, Usages},
    waits::Waits,
};
use crate::{
    JobState, Priority,
    base::hash::hash_u64,
    entry::{JobNumber, Millis},
    options::retry::Retries,
};

/// An unfinished job, without its content.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Job {
    /// A `u128` would add padding to each job.
    pub(super) id: [u8; 16],
    pub(crate) queue: QueueNumber,
    /// The time of the push, in seconds since 1970.
    pub(crate) pushed_at: u32,
    pub(crate) phase: Phase,
    /// When a delayed job is due, when a failed one has failed, and otherwise when it became ready.
    pub(crate) time: Millis,
    /// The number of attempts that have ended, up to 255. [`Jobs::attempts`] has the whole number.
    pub(super) attempts: u8,
    /// How often new leaders have found the job at no worker, since its last attempt.
    pub(crate) misses: u8,
    /// Whether the present loan counts as an attempt even if the job is missing afterwards.
    pub(crate) is_counted: bool,
    /// How often the job has been lent.
    pub(super) loans: u32,
    pub(super) details: Option<Arc<Details>>,
}

/// The state of a job in the log. Only the leader knows which of the lent jobs are running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Phase {
    Waiting,
    Delayed,
    Lent,
    Failed,
}

/// When a job may begin. Most jobs have the default, which takes no memory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Options {
    pub(crate) priority: Priority,
    pub(crate) group: Option<Box<str>>,
    /// The time from which on the job does not begin.
    pub(crate) expires: Millis,
    /// The job has a group and may have begun, and has not failed for good since.
    pub(crate) is_started: bool,
    /// The job was cancelled while a worker had it.
    pub(crate) is_cancelled: bool,
}

static NO_OPTIONS: Options = Options {
    priority: Priority::Normal,
    group: None,
    expires: Options::NEVER,
    is_started: false,
    is_cancelled: false,
};

/// The unfinished jobs. Checkpoints contain only the three tables and the tombstones, from which the indexes are rebuilt.
#[derive(Default)]
pub(crate) struct Jobs {
    table: SeqMap<Job>,
    options: SeqMap<Options>,
    retries: SeqMap<Retries>,
    tombstones: Tombstones,
    /// Exceeds the numbers of all jobs in the table.
    end: JobNumber,
    ids: IdIndex,
    keys: HashMap<(QueueNumber, Box<str>), JobNumber>,
    phases: BTreeMap<(QueueNumber, Phase), NumberSet>,
    due: BTreeSet<(Millis, JobNumber)>,
    /// The waiting and delayed jobs that can expire.
    expiries: BTreeSet<(Millis, JobNumber)>,
    cancelled: BTreeSet<JobNumber>,
    ready: Ready,
    /// The keys that groups with different names have shared. For all others, no job's name needs to be read.
    collisions: BTreeSet<(QueueNumber, GroupKey)>,
    waits: Waits,
    shared: SharedDetails,
    /// The methods of this type count the memory of the jobs. Their contents and the schedules are counted from outside.
    pub(super) usages: Usages,
}

/// All that the indexes which change know of a job.
#[derive(Clone, Copy, PartialEq)]
struct Indexed {
    standing: Standing,
    time: Millis,
    expires: Millis,
    is_cancelled: bool,
}

impl Options {
    pub(crate) const NEVER: Millis = Millis::MAX;

    pub(crate) fn group_key(&self) -> GroupKey {
        group_key(self.group.as_deref())
    }

    pub(super) fn is_default(&self) -> bool {
        *self == NO_OPTIONS
    }
}

impl Default for Options {
    fn default() -> Self {
        NO_OPTIONS.clone()
    }
}

impl Indexed {
    fn of(job: &Job, options: &Options) -> Self {
        let Options { priority, expires, is_started, is_cancelled, .. } = *options;
        let standing = Standing { phase: job.phase, priority, is_started };
        Self { standing, time: job.time, expires, is_cancelled }
    }

    fn can_expire(&self) -> bool {
        self.expires != Options::NEVER
            && matches!(self.standing.phase, Phase::Waiting | Phase::Delayed)
    }
}

impl Phase {
    pub(crate) const ALL: [Self; 4] = [Self::Waiting, Self::Delayed, Self::Lent, Self::Failed];

    /// Returns the state that users see for a job that is not running.
    pub(crate) fn idle_state(self) -> JobState {
        match self {
            Self::Waiting | Self::Lent => JobState::Waiting,
            Self::Delayed => JobState::Delayed,
            Self::Failed => JobState::Failed,
        }
    }
}

impl Job {
    pub(crate) fn id(&self) -> JobId {
        JobId(u128::from_le_bytes(self.id))
    }

    pub(crate) fn unique(&self) -> Option<&str> {
        self.details.as_ref()?.unique.as_deref()
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        self.details.as_ref()?.reason.as_deref()
    }

    /// Returns whether a worker may ever have had the job.
    pub(crate) fn was_lent(&self) -> bool {
        self.loans > 0
    }

    /// Returns whether a push that replaces this job removes it, instead of only taking its key. `is_held` tells whether
    /// a lent job is at no worker. This rule is part of the format.
    pub(crate) fn is_replaceable(&self, is_held: impl FnOnce() -> bool) -> bool {
        match self.phase {
            Phase::Waiting | Phase::Delayed => true,
            Phase::Lent => is_held(),
            Phase::Failed => false,
        }
    }

    /// Returns whether the content takes several blobs.
    pub(crate) fn has_parts(&self) -> bool {
        self.details.as_ref().is_some_and(|details| !details.parts.is_empty())
    }

    /// Returns the blobs with the content of the job that has this number, in order.
    pub(crate) fn blobs(&self, number: JobNumber) -> impl Iterator<Item = u64> {
        self.details
            .iter()
            .flat_map(|details| details.parts.iter().copied())
            .chain([number])
    }

    /// Returns a number that identifies the present loan of the job among all loans of jobs with its id. Workers
    /// remember outcomes under it, so it must be the same in all versions.
    pub(crate) fn stamp(&self, number: JobNumber) -> u64 {
        hash_u64(hash_u64(number) ^ (u64::from(self.pushed_at) << 32 | u64::from(self.loans)))
    }

    pub(super) fn set_reason(&mut self, reason: Option<Box<str>>) {
        if reason.is_some() || self.details.is_some() {
            Arc::make_mut(self.details.get_or_insert_default()).reason = reason;
        }
    }
}

impl Jobs {
    pub(crate) fn get(&self, number: JobNumber) -> Option<&Job> {
        self.table.get(number)
    }

    pub(crate) fn options(&self, number: JobNumber) -> &Options {
        self.options.get(number).unwrap_or(&NO_OPTIONS)
    }

    pub(crate) fn retries(&self, number: JobNumber) -> &Retries {
        self.retries.get(number).unwrap_or(&Retries::NONE)
    }

    /// Returns the number of a job's attempts that have ended. The next one is never number `u32::MAX`, so a job with that
    /// limit is retried for ever.
    pub(crate) fn attempts(&self, number: JobNumber, job: &Job) -> u32 {
        self.retries(number)
            .overflow
            .saturating_add(job.attempts.into())
            .min(u32::MAX - 2)
    }

    /// Returns whether a job is under the [tombstone](super::tombstones) of its group.
    pub(super) fn is_dead(&self, number: JobNumber) -> bool {
        if self.tombstones.is_empty() {
            return false;
        }
        let both = self.get(number).zip(self.options(number).group.as_deref());
        both.is_some_and(|(job, group)| number < self.tombstones.end(job.queue, group, job.phase))
    }

    pub(super) fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }

    pub(super) fn ready_mut(&mut self) -> &mut Ready {
        &mut self.ready
    }

    pub(crate) fn ready(&self) -> &Ready {
        &self.ready
    }

    /// Returns since when the jobs of this priority wait, to within a second.
    pub(crate) fn waiting_since(&self, queue: QueueNumber, priority: Priority) -> Option<Millis> {
        self.waits.first(queue, priority)
    }

    /// Returns the lent jobs that are cancelled.
    pub(crate) fn cancelled(&self) -> &BTreeSet<JobNumber> {
        &self.cancelled
    }

    pub(crate) fn by_id(&self, queue: QueueNumber, id: JobId) -> Option<(JobNumber, &Job)> {
        self.stored_by_id(queue, id).filter(|(number, _)| !self.is_dead(*number))
    }

    /// Returns the dead jobs that have this id or this key.
    pub(super) fn dead_with(
        &self,
        queue: QueueNumber,
        id: JobId,
        key: Option<&str>,
    ) -> Vec<JobNumber> {
        if !self.tombstones.has_queue(queue) {
            return Vec::new();
        }
        let by_id = self.stored_by_id(queue, id).map(|(number, _)| number);
        let by_key = key.and_then(|key| self.keys.get(&(queue, key.into())).copied());
        by_id.into_iter().chain(by_key).filter(|number| self.is_dead(*number)).collect()
    }

    fn stored_by_id(&self, queue: QueueNumber, id: JobId) -> Option<(JobNumber, &Job)> {
        let key = (queue, id.0.to_le_bytes());
        let numbers = self.ids.candidates(key).flat_map(|low| self.numbers_ending_in(low));
        let mut jobs = numbers.filter_map(|number| Some((number, self.get(number)?)));
        jobs.find(|(_, job)| (job.queue, job.id) == key)
    }

    /// Iterates over the numbers that have this lower half, and the upper half of any job. That is usually one.
    fn numbers_ending_in(&self, low: u32) -> impl Iterator<Item = JobNumber> {
        let high_from = |first: JobNumber| match self.end >> 32 {
            0 => (first == 0).then_some(0),
            _ => self.table.iter_from(first).next().map(|(number, _)| number >> 32),
        };
        let highs =
            successors(high_from(0), move |high| high_from((high + 1).checked_mul(1 << 32)?));
        highs.map(move |high| high << 32 | u64::from(low))
    }

    pub(crate) fn by_key(&self, queue: QueueNumber, key: &str) -> Option<(JobNumber, &Job)> {
        let number =
            *self.keys.get(&(queue, key.into())).filter(|number| !self.is_dead(**number))?;
        Some((number, self.get(number)?))
    }

    /// Iterates over the jobs of a queue that are in this phase, from the number `first` on.
    pub(crate) fn in_phase(
        &self,
        queue: QueueNumber,
        phase: Phase,
        first: JobNumber,
    ) -> impl DoubleEndedIterator<Item = JobNumber> {
        let all = self.phases.get(&(queue, phase)).filter(|_| self.count(queue, phase) > 0);
        all.into_iter()
            .flat_map(move |all| all.iter_from(first))
            .filter(|number| !self.is_dead(*number))
    }

    /// Like [`in_phase`](Self::in_phase), for one group. It looks at no other job.
    pub(crate) fn of_group(
        &self,
        queue: QueueNumber,
        group: &str,
        phase: Phase,
        first: JobNumber,
    ) -> impl Iterator<Item = JobNumber> {
        self.stored_of_group(
            queue,
            group,
            phase,
            first.max(self.tombstones.end(queue, group, phase)),
        )
    }

    fn stored_of_group(
        &self,
        queue: QueueNumber,
        group: &str,
        phase: Phase,
        first: JobNumber,
    ) -> impl Iterator<Item = JobNumber> {
        let key = group_key(Some(group));
        let is_shared = self.collisions.contains(&(queue, key)) || self.collides(queue, key, group);
        let with_key = self.ready.of_group(queue, key, phase, first);
        with_key.filter(move |number| !is_shared || self.is_in_group(*number, group))
    }

    /// Returns whether the first job with this key belongs to another group.
    fn collides(&self, queue: QueueNumber, key: GroupKey, group: &str) -> bool {
        self.ready
            .any_of_group(queue, key)
            .is_some_and(|number| !self.is_in_group(number, group))
    }

    fn is_in_group(&self, number: JobNumber, group: &str) -> bool {
        self.options(number).group.as_deref() == Some(group)
    }

    /// Iterates over the jobs of a group that a tombstone with this end covers.
    fn covered(
        &self,
        queue: QueueNumber,
        group: &str,
        phase: Phase,
        end: JobNumber,
    ) -> impl Iterator<Item = JobNumber> {
        self.stored_of_group(queue, group, phase, 0)
            .take_while(move |number| *number < end && phase != Phase::Lent)
    }

    /// Iterates over the dead jobs, in the order in which they are swept.
    pub(super) fn dead(&self) -> impl Iterator<Item = JobNumber> {
        self.tombstones.iter().flat_map(move |(queue, group, end)| {
            Phase::ALL
                .into_iter()
                .flat_map(move |phase| self.covered(queue, group, phase, end))
        })
    }

    pub(crate) fn count(&self, queue: QueueNumber, phase: Phase) -> usize {
        self.phases
            .get(&(queue, phase))
            .map_or(0, NumberSet::len)
            .saturating_sub(self.tombstones.dead(queue, phase))
    }

    pub(super) fn total(&self, queue: QueueNumber) -> usize {
        Phase::ALL.into_iter().map(|phase| self.count(queue, phase)).sum()
    }

    /// Returns the newest job of a queue, even if it is dead.
    pub(super) fn last_of(&self, queue: QueueNumber) -> Option<JobNumber> {
        Phase::ALL
            .into_iter()
            .filter_map(|phase| self.phases.get(&(queue, phase))?.iter_from(0).next_back())
            .max()
    }

    /// Returns a number that exceeds those of all jobs.
    pub(crate) fn end(&self) -> JobNumber {
        self.end
    }

    /// Returns the delayed job that is due first.
    pub(super) fn first_due(&self) -> Option<(Millis, JobNumber)> {
        self.due.first().copied()
    }

    /// Returns the waiting or delayed job that expires first.
    pub(super) fn first_expiry(&self) -> Option<(Millis, JobNumber)> {
        self.expiries.first().copied()
    }

    /// Returns whether a job would gain no memory with this reason, because others have it already.
    pub(crate) fn shares_reason(&self, job: &Job, reason: &str) -> bool {
        let mut details = job.details.as_deref().cloned().unwrap_or_default();
        details.reason = Some(reason.into());
        job.reason() == Some(reason) || self.shared.has(job.queue, details)
    }

    /// Returns the memory that is counted for no queue.
    pub(super) fn overhead(&self) -> u64 {
        // The group's index of blobs has the same gaps as the table, and a third of its size.
        let gaps =
            self.table.overhead() / 3 * 4 + self.options.overhead() + self.retries.overhead();
        gaps as u64 + self.retries.len() as u64 * usage::RETRIES
    }

    pub(super) fn all_options(&self) -> &SeqMap<Options> {
        &self.options
    }

    pub(super) fn all_retries(&self) -> &SeqMap<Retries> {
        &self.retries
    }

    pub(super) fn table(&self) -> &SeqMap<Job> {
        &self.table
    }

    /// Adds a job, whose number, id and key must be free.
    pub(super) fn insert(&mut self, number: JobNumber, mut job: Job, options: Options) {
        let memory =
            usage::of_job(&job, &options) + self.shared.acquire(job.queue, &mut job.details);
        self.usages.add(job.queue, Usage::memory(memory));

        let after = Indexed::of(&job, &options);
        let group = options.group_key();
        if options
            .group
            .as_deref()
            .is_some_and(|name| self.collides(job.queue, group, name))
        {
            self.collisions.insert((job.queue, group));
        }
        self.reindex(job.queue, group, number, None, Some(after));
        if let Some(key) = job.unique() {
            self.keys.insert((job.queue, key.into()), number);
        }
        self.ids.insert((job.queue, job.id), number);
        self.table.insert(number, job);
        if !options.is_default() {
            self.options.insert(number, options);
        }
        self.end = self.end.max(number.saturating_add(1));
    }

    /// Changes a job, but not its queue, its id or its group. Only [`drop_key`](Self::drop_key) may change its key.
    pub(super) fn update(
        &mut self,
        number: JobNumber,
        change: impl FnOnce(&mut Job, &mut Options),
    ) {
        let Some(job) = self.table.get_mut(number) else {
            return;
        };
        let mut default = Options::default();
        let options = self.options.get_mut(number).unwrap_or(&mut default);
        let queue = job.queue;
        let group = options.group_key();
        let before = Indexed::of(job, options);
        let old_details = job.details.clone();
        let mut freed = usage::of_job(job, options);

        change(job, options);

        let mut taken = usage::of_job(job, options);
        if job.details != old_details {
            freed += self.shared.release(queue, &old_details);
            taken += self.shared.acquire(queue, &mut job.details);
        } else {
            // Setting the same reason again has made a copy.
            job.details = old_details;
        }
        if taken != freed {
            self.usages.add(queue, Usage::memory(taken));
            self.usages.subtract(queue, Usage::memory(freed));
        }

        let after = Indexed::of(job, options);
        if !default.is_default() {
            self.options.insert(number, default);
        }
        self.reindex(queue, group, number, Some(before), Some(after));
    }

    pub(super) fn update_retries(&mut self, number: JobNumber, change: impl FnOnce(&mut Retries)) {
        let mut retries = self.retries.remove(number).unwrap_or_default();
        change(&mut retries);
        if retries != Retries::NONE {
            self.retries.insert(number, retries);
        }
    }

    /// Puts a tombstone on the jobs of a group whose numbers are below `end`.
    pub(super) fn bury(&mut self, queue: QueueNumber, group: &str, end: JobNumber) {
        let dead = Phase::ALL.map(|phase| self.covered(queue, group, phase, end).count());
        if dead != [0; 4] && self.tombstones.insert(queue, group, Tombstone { end, dead }) {
            self.ready.set_swept(queue, group_key(Some(group)), true);
        }
    }

    /// Frees the unique key of a job, which stays in its queue.
    pub(super) fn drop_key(&mut self, number: JobNumber) {
        let Some(job) = self.table.get(number) else {
            return;
        };
        let Some(key) = job.unique() else {
            return;
        };
        self.keys.remove(&(job.queue, key.into()));

        self.update(number, |job, _| {
            if let Some(details) = &mut job.details {
                Arc::make_mut(details).unique = None;
            }
        });
    }

    pub(super) fn remove(&mut self, number: JobNumber) -> Option<Job> {
        let job = self.table.remove(number)?;
        let options = self.options.remove(number).unwrap_or_default();
        let memory = usage::of_job(&job, &options) + self.shared.release(job.queue, &job.details);
        self.usages.subtract(job.queue, Usage::memory(memory));

        let before = Indexed::of(&job, &options);
        self.reindex(job.queue, options.group_key(), number, Some(before), None);
        if let Some(key) = job.unique() {
            self.keys.remove(&(job.queue, key.into()));
            shrink_if_sparse(&mut self.keys);
        }
        self.ids.remove((job.queue, job.id), number);
        self.retries.remove(number);
        if let Some(group) = &options.group
            && self.tombstones.on_removed(job.queue, group, job.phase, number)
        {
            self.ready.set_swept(job.queue, options.group_key(), false);
        }
        Some(job)
    }

    pub(super) fn set_group_limit(&mut self, queue: QueueNumber, limit: Option<u32>) {
        self.ready.set_limit(queue, limit);
    }

    /// Drops the indexes of a queue that has no jobs.
    pub(super) fn forget_queue(&mut self, queue: QueueNumber) {
        self.phases.retain(|(of, _), _| *of != queue);
        self.collisions.retain(|(of, _)| *of != queue);
        self.ready.forget_queue(queue);
    }

    fn reindex(
        &mut self,
        queue: QueueNumber,
        group: GroupKey,
        number: JobNumber,
        before: Option<Indexed>,
        after: Option<Indexed>,
    ) {
        if let Some(before) = &before {
            self.leave(queue, number, before);
        }
        if let Some(after) = &after {
            self.enter(queue, number, after);
        }
        let standing = |job: Indexed| job.standing;
        self.ready
            .update(queue, group, number, before.map(standing), after.map(standing));
    }

    fn enter(&mut self, queue: QueueNumber, number: JobNumber, job: &Indexed) {
        self.phases.entry((queue, job.standing.phase)).or_default().insert(number);
        if job.standing.phase == Phase::Waiting {
            self.waits.insert(queue, job.standing.priority, job.time);
        }
        if job.standing.phase == Phase::Delayed {
            self.due.insert((job.time, number));
        }
        if job.can_expire() {
            self.expiries.insert((job.expires, number));
        }
        if job.is_cancelled {
            self.cancelled.insert(number);
        }
    }

    fn leave(&mut self, queue: QueueNumber, number: JobNumber, job: &Indexed) {
        if let Some(all) = self.phases.get_mut(&(queue, job.standing.phase)) {
            all.remove(number);
        }
        if job.standing.phase == Phase::Waiting {
            self.waits.remove(queue, job.standing.priority, job.time);
        }
        if job.standing.phase == Phase::Delayed {
            self.due.remove(&(job.time, number));
        }
        if job.can_expire() {
            self.expiries.remove(&(job.expires, number));
        }
        if job.is_cancelled {
            self.cancelled.remove(&number);
        }
    }
}
