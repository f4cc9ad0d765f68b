//! The unfinished jobs of all queues, and the indexes that find them.
//!
//! The tables also hold [dead](super::tombstones) jobs until they are swept. Lookups by id, key, phase or group skip
//! those, unless their names begin with `stored`. Lookups by number do not.
//!
//! A job's *number* is given in push order, and is unique among all queues. Its *id* is what users see, and can be used
//! again once the job is over. Its *key* is the unique key of its push, whereas a *group key* is the hash of its
//! group's name. From format 4 on, a failed job keeps the text of its key, but does not *hold* it.
//!
//! The content of a job is not here, but in the *blobs* that Raft keeps on the disk.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, hash_map::Entry},
    iter::successors,
    sync::Arc,
};

use dchan_core::JobId;
use dchan_raft::internal::SeqMap;
use serde::{Deserialize, Serialize};

use super::{
    QueueNumber,
    details::{Details, Flags, SharedDetails},
    earlier_formats,
    history::shrink_if_sparse,
    id_index::IdIndex,
    number_set::NumberSet,
    ready::{GroupKey, Ready, Standing, group_key},
    stays::Stay,
    tombstones::{Tombstone, Tombstones},
    usage::{self, Usage, Usages},
    waits::Waits,
};
use crate::{
    JobState, Priority,
    base::{content::PART_LEN, hash::hash_u64},
    entry::{Background, Format, JobCause, JobNumber, Millis, Role, Supplement},
    options::retry::Retries,
};

/// An unfinished job, without its content.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Job {
    /// The id in little-endian bytes. A `u128` would add padding to each job.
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

/// What decides when a job may begin. Most jobs have the default, which takes no memory.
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

/// The unfinished jobs. Checkpoints contain only the four tables and the tombstones, from which the indexes are rebuilt.
#[derive(Default)]
pub(crate) struct Jobs {
    table: SeqMap<Job>,
    options: SeqMap<Options>,
    retries: SeqMap<Retries>,
    stays: SeqMap<Stay>,
    tombstones: Tombstones,
    /// Exceeds the numbers of all jobs in the table.
    end: JobNumber,
    /// The jobs by their ids.
    ids: IdIndex,
    /// The jobs by their unique keys. From format 4 on, it depends on a member's last checkpoint which failed jobs are
    /// here, so lookups skip those.
    keys: HashMap<(QueueNumber, Box<str>), JobNumber>,
    phases: BTreeMap<(QueueNumber, Phase), NumberSet>,
    /// The delayed jobs, by the time at which they become ready.
    due: BTreeSet<(Millis, JobNumber)>,
    /// The waiting and delayed jobs that can expire.
    expiries: BTreeSet<(Millis, JobNumber)>,
    /// The lent jobs that are cancelled.
    cancelled: BTreeSet<JobNumber>,
    ready: Ready,
    /// The group keys that groups with different names have shared. Any other key identifies its group, so the names
    /// of its jobs' groups need not be compared.
    collisions: BTreeSet<(QueueNumber, GroupKey)>,
    waits: Waits,
    /// The jobs that have parts, by the number of their blobs.
    large: BTreeSet<(usize, JobNumber)>,
    shared: SharedDetails,
    /// The number of jobs that stem from events.
    pub(super) events: usize,
    /// The methods of this type count the memory of the jobs. Their contents and the schedules are counted from outside.
    pub(super) usages: Usages,
}

/// The properties of a job that can change, and by which it is indexed.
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

    /// Returns whether a job in this phase can have a [`Stay`].
    fn has_stay(self) -> bool {
        matches!(self, Self::Delayed | Self::Failed)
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

    /// Returns the kind of its reason, if it has one.
    pub(crate) fn cause(&self) -> Option<JobCause> {
        let reason = self.reason()?;
        Some(self.flags().cause.unwrap_or_else(|| earlier_formats::cause_of(reason)))
    }

    /// Returns whether its last attempt was a [loss](JobCause::is_loss).
    pub(crate) fn was_lost(&self) -> bool {
        self.cause().is_some_and(JobCause::is_loss)
    }

    /// Returns whether its last two attempts were losses, and it gets another.
    pub(crate) fn was_lost_again(&self) -> bool {
        match self.flags().cause {
            Some(_) => self.flags().was_lost_again,
            None => self.reason().is_some_and(earlier_formats::was_lost_again),
        }
    }

    /// Returns whether it is a follow-up that fails unless all members of its batch are done.
    pub(crate) fn needs_complete_batch(&self) -> bool {
        self.flags().needs_complete_batch
    }

    /// Returns whether it is a follow-up that has failed because its batch is incomplete.
    pub(crate) fn is_held_back(&self) -> bool {
        self.phase == Phase::Failed && self.flags().cause == Some(JobCause::IncompleteBatch)
    }

    pub(super) fn flags(&self) -> Flags {
        self.details.as_ref().map(|details| details.flags).unwrap_or_default()
    }

    /// Returns what format 4 stores about the job, which has this stay.
    pub(super) fn supplement(&self, stay: Option<Stay>) -> Supplement {
        let Flags { cause, was_lost_again, has_chosen_id, needs_complete_batch } = self.flags();
        let mut background = Background { cause, was_lost_again, ..Background::default() };
        match stay {
            Some(Stay::Delayed { is_retrying, .. }) => background.is_retrying = Some(is_retrying),
            Some(Stay::Failed { at, .. }) => background.failed_at = at,
            None => {}
        }
        Supplement { has_chosen_id, needs_complete_batch, background }
    }

    pub(crate) fn role(&self) -> Option<&Role> {
        self.details.as_ref()?.role.as_deref()
    }

    /// Returns the topic of the event that the job stems from.
    pub(crate) fn topic(&self) -> Option<&str> {
        self.role()?.topic()
    }

    /// Returns the batch for whose end this follow-up is still waiting.
    pub(crate) fn awaited_batch(&self) -> Option<JobId> {
        match self.role()? {
            Role::FollowUp(batch) if self.time == Options::NEVER => Some(*batch),
            _ => None,
        }
    }

    /// Delays a follow-up for ever. The end of its batch cuts that short.
    pub(super) fn wait_for_batch(&mut self) {
        if self.is_held_back() {
            self.set_reason(None, None);
        }
        self.phase = Phase::Delayed;
        self.time = Options::NEVER;
    }

    /// Lets the job fail for good.
    pub(super) fn fail(&mut self, reason: Box<str>, cause: Option<JobCause>, now: Millis) {
        self.set_reason(Some(reason), cause);
        self.phase = Phase::Failed;
        self.time = now;
    }

    /// Gives a role to a job that is not in the tables yet.
    pub(super) fn set_role(&mut self, role: Role) {
        Arc::make_mut(self.details.get_or_insert_default()).role = Some(Box::new(role));
    }

    /// Like [`set_role`](Self::set_role), for its flags.
    pub(super) fn set_flags(&mut self, flags: Flags) {
        Arc::make_mut(self.details.get_or_insert_default()).flags = flags;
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

    /// Returns how often the job has been lent.
    pub(crate) fn loans(&self) -> u32 {
        self.loans
    }

    /// Returns whether the id stays taken after the job is over, however it ends.
    pub(crate) fn will_be_remembered(&self) -> bool {
        self.details.as_ref().is_some_and(|details| details.remember > 0)
    }

    /// Returns whether the content takes several blobs.
    pub(crate) fn has_parts(&self) -> bool {
        self.details.as_ref().is_some_and(|details| !details.parts.is_empty())
    }

    /// Returns the blobs with the content of the job that has this number, in order.
    pub(crate) fn blobs(&self, number: JobNumber) -> impl Iterator<Item = u64> {
        let parts = self.details.iter().flat_map(|details| details.parts.iter().copied());
        parts.chain([number])
    }

    /// Returns a number that identifies the present loan of the job among all loans of jobs with its id. Workers
    /// remember outcomes under it, so it must be the same in all versions.
    pub(crate) fn stamp(&self, number: JobNumber) -> u64 {
        let loan = u64::from(self.pushed_at) << 32 | u64::from(self.loans);
        hash_u64(hash_u64(number) ^ loan)
    }

    /// Replaces the reason. The entries of formats 1 to 3 give it no cause.
    pub(super) fn set_reason(&mut self, reason: Option<Box<str>>, cause: Option<JobCause>) {
        // A job gets no details just to say that it has no reason.
        if reason.is_none() && self.details.is_none() {
            return;
        }

        // Other jobs may share the details, and must keep their reason.
        let details = Arc::make_mut(self.details.get_or_insert_default());
        details.reason = reason;
        details.flags.cause = cause;
        details.flags.was_lost_again = false;
    }

    /// Like [`set_reason`](Self::set_reason), for an attempt after which the job gets another.
    pub(super) fn set_reason_of_retry(&mut self, reason: Box<str>, cause: JobCause) {
        let was_lost_again = cause.is_loss() && self.was_lost();
        self.set_reason(Some(reason), Some(cause));
        self.set_flags(Flags { was_lost_again, ..self.flags() });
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
        let attempts = self.retries(number).overflow.saturating_add(job.attempts.into());
        attempts.min(u32::MAX - 2)
    }

    /// Returns when a job has got into its phase, or has become ready if it is lent. That is 0 for a job that is delayed
    /// since its push, or since an entry of formats 1 to 3.
    pub(crate) fn since(&self, number: JobNumber, job: &Job) -> Millis {
        match (job.phase, self.stay(number)) {
            (Phase::Delayed, Some(Stay::Delayed { since, .. })) => since,
            (Phase::Delayed, _) => 0,
            _ => job.time,
        }
    }

    /// Returns for how long a failed job has been so at the time `now`, also before its import or its restore.
    pub(crate) fn failed_for(&self, number: JobNumber, job: &Job, now: Millis) -> Millis {
        let earlier = self.stay(number).map_or(0, Stay::failed_earlier);
        now.saturating_add(earlier).saturating_sub(job.time)
    }

    /// Returns how a job has got into its state, for an export.
    pub(crate) fn background(&self, number: JobNumber, job: &Job) -> Background {
        job.supplement(self.stay(number)).background
    }

    pub(super) fn stay(&self, number: JobNumber) -> Option<Stay> {
        self.stays.get(number).copied()
    }

    /// Returns whether a job is under the [tombstone](super::tombstones) of its group.
    pub(crate) fn is_dead(&self, number: JobNumber) -> bool {
        if self.tombstones.is_empty() {
            return false;
        }

        let Some(job) = self.get(number) else {
            return false;
        };
        let Some(group) = self.options(number).group.as_deref() else {
            return false;
        };
        number < self.tombstones.end(job.queue, group, job.phase)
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

    /// Returns whether a cancelled job has this id, which is free once its worker has stopped it.
    pub(crate) fn is_id_held_by_cancelled(&self, queue: QueueNumber, id: JobId) -> bool {
        self.by_id(queue, id).is_some_and(|(number, job)| {
            self.options(number).is_cancelled && !job.will_be_remembered()
        })
    }

    /// Returns the dead job that has this id.
    pub(super) fn dead_with_id(&self, queue: QueueNumber, id: JobId) -> Option<JobNumber> {
        if !self.tombstones.has_queue(queue) {
            return None;
        }

        let (number, _) = self.stored_by_id(queue, id)?;
        self.is_dead(number).then_some(number)
    }

    /// Returns the dead job that holds this key by the rules of a format.
    pub(super) fn dead_with_key(
        &self,
        queue: QueueNumber,
        key: &str,
        format: Format,
    ) -> Option<JobNumber> {
        if !self.tombstones.has_queue(queue) {
            return None;
        }

        let (number, _) = self.stored_holder(queue, key, format)?;
        self.is_dead(number).then_some(number)
    }

    /// Makes the next lookups of these ids quicker.
    pub(super) fn prefetch(&self, queue: QueueNumber, ids: impl Iterator<Item = JobId>) {
        self.ids.prefetch(ids.map(|id| (queue, id.0.to_le_bytes())));
    }

    fn stored_by_id(&self, queue: QueueNumber, id: JobId) -> Option<(JobNumber, &Job)> {
        let key = (queue, id.0.to_le_bytes());

        // The index has only a hash of each key and the lower half of each number, so its candidates must be checked.
        let numbers = self.ids.candidates(key).flat_map(|low| self.numbers_ending_in(low));
        let mut jobs = numbers.filter_map(|number| Some((number, self.get(number)?)));
        jobs.find(|(_, job)| (job.queue, job.id) == key)
    }

    /// Iterates over the numbers that have this lower half, and the upper half of any job. Usually, all jobs have the
    /// same upper half.
    fn numbers_ending_in(&self, low: u32) -> impl Iterator<Item = JobNumber> {
        let highs = successors(self.upper_half_from(0), move |high| {
            let first_of_next = (high + 1).checked_mul(1 << 32)?;
            self.upper_half_from(first_of_next)
        });
        highs.map(move |high| high << 32 | u64::from(low))
    }

    /// Returns the upper half of the first job's number, from the number `first` on.
    fn upper_half_from(&self, first: JobNumber) -> Option<u64> {
        // Until the numbers outgrow 32 bits, the table need not be searched.
        if self.end >> 32 == 0 {
            return if first == 0 { Some(0) } else { None };
        }

        let (number, _) = self.table.iter_from(first).next()?;
        Some(number >> 32)
    }

    /// Returns the job that holds a key when the leader's next entry is applied, which has the latest format.
    pub(crate) fn by_key(&self, queue: QueueNumber, key: &str) -> Option<(JobNumber, &Job)> {
        self.holder(queue, key, Format::LATEST)
    }

    /// Returns the job that holds a key by the rules of a format.
    pub(super) fn holder(
        &self,
        queue: QueueNumber,
        key: &str,
        format: Format,
    ) -> Option<(JobNumber, &Job)> {
        self.stored_holder(queue, key, format)
            .filter(|(number, _)| !self.is_dead(*number))
    }

    fn stored_holder(
        &self,
        queue: QueueNumber,
        key: &str,
        format: Format,
    ) -> Option<(JobNumber, &Job)> {
        let number = *self.keys.get(&(queue, key.into()))?;
        let job = self.get(number)?;
        (job.phase != Phase::Failed || format < Format::Four).then_some((number, job))
    }

    /// Iterates over the jobs of a queue that are in this phase, from the number `first` on. With 0, those are all of
    /// them.
    pub(crate) fn in_phase(
        &self,
        queue: QueueNumber,
        phase: Phase,
        first: JobNumber,
    ) -> impl DoubleEndedIterator<Item = JobNumber> {
        // If all of the jobs are dead, none needs to be looked at.
        let numbers = self.phases.get(&(queue, phase)).filter(|_| self.count(queue, phase) > 0);
        numbers
            .into_iter()
            .flat_map(move |numbers| numbers.iter_from(first))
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
        // This is 0 unless the group was cancelled, and still has dead jobs.
        let first_alive = self.tombstones.end(queue, group, phase);
        self.stored_of_group(queue, group, phase, first.max(first_alive))
    }

    fn stored_of_group(
        &self,
        queue: QueueNumber,
        group: &str,
        phase: Phase,
        first: JobNumber,
    ) -> impl Iterator<Item = JobNumber> {
        // The index knows only the hash of a group's name. The names are compared if other groups have that hash.
        let key = group_key(Some(group));
        let is_shared = self.collisions.contains(&(queue, key)) || self.collides(queue, key, group);
        let with_key = self.ready.of_group(queue, key, phase, first);
        with_key.filter(move |number| !is_shared || self.is_in_group(*number, group))
    }

    /// Returns whether the jobs with this key belong to another group, judging by one of them.
    fn collides(&self, queue: QueueNumber, key: GroupKey, group: &str) -> bool {
        self.ready
            .any_of_group(queue, key)
            .is_some_and(|number| !self.is_in_group(number, group))
    }

    fn is_in_group(&self, number: JobNumber, group: &str) -> bool {
        self.options(number).group.as_deref() == Some(group)
    }

    /// Iterates over the jobs of a group that a tombstone with this end covers. It covers no lent job.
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

    /// Returns the number of a queue's jobs in this phase, without the dead ones.
    pub(crate) fn count(&self, queue: QueueNumber, phase: Phase) -> usize {
        let stored = self.phases.get(&(queue, phase)).map_or(0, NumberSet::len);
        stored.saturating_sub(self.tombstones.dead(queue, phase))
    }

    /// Returns the number of a queue's jobs, without the dead ones.
    pub(crate) fn total(&self, queue: QueueNumber) -> usize {
        Phase::ALL.into_iter().map(|phase| self.count(queue, phase)).sum()
    }

    /// Returns whether a queue has dead jobs that are not swept yet.
    pub(crate) fn has_dead(&self, queue: QueueNumber) -> bool {
        self.tombstones.has_queue(queue)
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

    /// Returns the largest of the jobs that have parts.
    pub(crate) fn largest(&self) -> Option<&Job> {
        self.large.last().and_then(|(_, number)| self.get(*number))
    }

    /// Returns the size of the largest job that has parts, rounded up to whole parts.
    pub(crate) fn largest_len(&self) -> u64 {
        self.large.last().map_or(0, |(blobs, _)| (blobs * PART_LEN) as u64)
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
    pub(crate) fn shares_reason(&self, job: &Job, reason: &str, cause: JobCause) -> bool {
        let mut details = job.details.as_deref().cloned().unwrap_or_default();
        details.reason = Some(reason.into());
        details.flags.cause = Some(cause);
        details.flags.was_lost_again = false;
        job.reason() == Some(reason) || self.shared.has(job.queue, details)
    }

    /// Returns the memory that is counted for no queue.
    pub(super) fn overhead(&self) -> u64 {
        // The Raft group's index of blobs has the same gaps as the table, and a third of its size.
        let gaps = self.table.overhead() / 3 * 4
            + self.options.overhead()
            + self.retries.overhead()
            + self.stays.overhead();
        let retries = self.retries.len() as u64 * usage::RETRIES;
        let stays = self.stays.len() as u64 * usage::STAY;
        gaps as u64 + retries + stays
    }

    pub(super) fn all_options(&self) -> &SeqMap<Options> {
        &self.options
    }

    pub(super) fn all_retries(&self) -> &SeqMap<Retries> {
        &self.retries
    }

    pub(super) fn all_stays(&self) -> &SeqMap<Stay> {
        &self.stays
    }

    pub(super) fn table(&self) -> &SeqMap<Job> {
        &self.table
    }

    /// Adds a job, whose number and id must be free. So must its key, unless the job has failed.
    pub(super) fn insert(&mut self, number: JobNumber, mut job: Job, options: Options) {
        let mut memory = usage::of_job(&job, &options);
        memory += self.shared.acquire(job.queue, &mut job.details);
        self.usages.add(job.queue, Usage::memory(memory));

        // A collision shows only while the index has none but the other group's jobs, so this check comes first.
        let group = options.group_key();
        if let Some(name) = options.group.as_deref()
            && self.collides(job.queue, group, name)
        {
            self.collisions.insert((job.queue, group));
        }

        let after = Indexed::of(&job, &options);
        self.reindex(job.queue, group, number, None, Some(after));
        if let Some(key) = job.unique() {
            // A failed job takes the key from no other.
            let holder = self.keys.entry((job.queue, key.into())).or_insert(number);
            if job.phase != Phase::Failed {
                *holder = number;
            }
        }
        self.ids.insert((job.queue, job.id), number);
        self.events += usize::from(job.topic().is_some());
        if job.has_parts() {
            self.large.insert((job.blobs(number).count(), number));
        }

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
        // A job without options is changed with fresh ones, which are stored only if they then differ from the default.
        let mut fresh_options = Options::default();
        let options = self.options.get_mut(number).unwrap_or(&mut fresh_options);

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
            // Setting the same reason again makes a copy of the details, so the job gets the shared ones back.
            job.details = old_details;
        }
        if taken != freed {
            self.usages.add(queue, Usage::memory(taken));
            self.usages.subtract(queue, Usage::memory(freed));
        }

        let after = Indexed::of(job, options);
        if !fresh_options.is_default() {
            self.options.insert(number, fresh_options);
        }
        self.reindex(queue, group, number, Some(before), Some(after));

        if before.standing.phase.has_stay() && before.standing.phase != after.standing.phase {
            self.stays.remove(number);
        }
    }

    /// Notes how a job has got into the phase that it is in, which must be delayed or failed.
    pub(super) fn set_stay(&mut self, number: JobNumber, stay: Stay) {
        self.stays.insert(number, stay);
    }

    /// Changes the retry options of a job, which are stored only if any is set.
    pub(super) fn update_retries(&mut self, number: JobNumber, change: impl FnOnce(&mut Retries)) {
        let mut retries = self.retries.remove(number).unwrap_or_default();
        change(&mut retries);
        if retries != Retries::NONE {
            self.retries.insert(number, retries);
        }
    }

    /// Puts a tombstone on the jobs of a group whose numbers are below `end`.
    pub(super) fn add_tombstone(&mut self, queue: QueueNumber, group: &str, end: JobNumber) {
        let dead = Phase::ALL.map(|phase| self.covered(queue, group, phase, end).count());
        // A tombstone leaves with its last dead job, so one without any would stay for ever.
        if dead == [0; 4] {
            return;
        }

        let is_new = self.tombstones.insert(queue, group, Tombstone { end, dead });
        if is_new {
            self.ready.set_swept(queue, group_key(Some(group)), true);
        }
    }

    /// Lets a failed job that is about to be retried hold its key again, which must be free.
    pub(super) fn take_key(&mut self, number: JobNumber) {
        if let Some(job) = self.table.get(number)
            && let Some(key) = job.unique()
        {
            self.keys.insert((job.queue, key.into()), number);
        }
    }

    /// Takes the unique key from a job, which stays in its queue.
    pub(super) fn drop_key(&mut self, number: JobNumber) {
        let Some(job) = self.table.get(number) else {
            return;
        };
        let Some(key) = job.unique() else {
            return;
        };
        let key = (job.queue, key.into());
        self.release_key(key, number);

        self.update(number, |job, _| {
            if let Some(details) = &mut job.details {
                Arc::make_mut(details).unique = None;
            }
        });
    }

    pub(super) fn remove(&mut self, number: JobNumber) -> Option<Job> {
        let job = self.table.remove(number)?;
        let options = self.options.remove(number).unwrap_or_default();

        let mut memory = usage::of_job(&job, &options);
        memory += self.shared.release(job.queue, &job.details);
        self.usages.subtract(job.queue, Usage::memory(memory));

        let before = Indexed::of(&job, &options);
        self.reindex(job.queue, options.group_key(), number, Some(before), None);
        if let Some(key) = job.unique() {
            self.release_key((job.queue, key.into()), number);
        }
        self.ids.remove((job.queue, job.id), number);
        self.events -= usize::from(job.topic().is_some());
        if job.has_parts() {
            self.large.remove(&(job.blobs(number).count(), number));
        }
        self.retries.remove(number);
        if job.phase.has_stay() {
            self.stays.remove(number);
        }

        if let Some(group) = &options.group {
            let was_last_dead = self.tombstones.on_removed(job.queue, group, job.phase, number);
            if was_last_dead {
                self.ready.set_swept(job.queue, options.group_key(), false);
            }
        }
        Some(job)
    }

    pub(super) fn set_group_limit(&mut self, queue: QueueNumber, limit: Option<u32>) {
        self.ready.set_limit(queue, limit);
    }

    /// Drops the indexes of a queue that has no jobs.
    pub(super) fn forget_queue(&mut self, queue: QueueNumber) {
        self.phases.retain(|(owner, _), _| *owner != queue);
        self.collisions.retain(|(owner, _)| *owner != queue);
        self.ready.forget_queue(queue);
    }

    /// Removes a key from the index, unless another job has taken it since this one failed.
    fn release_key(&mut self, key: (QueueNumber, Box<str>), number: JobNumber) {
        if let Entry::Occupied(holder) = self.keys.entry(key)
            && *holder.get() == number
        {
            holder.remove();
            shrink_if_sparse(&mut self.keys);
        }
    }

    /// Moves a job within the indexes. `before` is `None` for a new job, and `after` for one that is removed.
    fn reindex(
        &mut self,
        queue: QueueNumber,
        group: GroupKey,
        number: JobNumber,
        before: Option<Indexed>,
        after: Option<Indexed>,
    ) {
        if let Some(before) = &before {
            self.remove_from_indexes(queue, number, before);
        }
        if let Some(after) = &after {
            self.add_to_indexes(queue, number, after);
        }

        let old_standing = before.map(|job| job.standing);
        let new_standing = after.map(|job| job.standing);
        self.ready.update(queue, group, number, old_standing, new_standing);
    }

    fn add_to_indexes(&mut self, queue: QueueNumber, number: JobNumber, job: &Indexed) {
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

    fn remove_from_indexes(&mut self, queue: QueueNumber, number: JobNumber, job: &Indexed) {
        if let Some(numbers) = self.phases.get_mut(&(queue, job.standing.phase)) {
            numbers.remove(number);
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
