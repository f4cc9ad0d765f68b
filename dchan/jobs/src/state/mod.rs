//! The state machine of all replicated queues. It reads no clock, no file and no random number.
//!
//! Every member must reach the same state from the same entries. So the limits and rules in this module are part of
//! the format, and change only with its version.
//!
//! A *group* is a group of jobs within a queue, unless it is called the Raft group. Times are in milliseconds on the
//! clock of the Raft group. Start with `apply`, which makes the changes, and `jobs`, which has the tables.
//!
//! The *format* is the version of entries and checkpoints. A job is *lent*
//! while a worker may have it. It is *dead* once its whole group is cancelled, until a later entry *sweeps* (removes)
//! it.

mod apply;
mod backup;
mod batch_rules;
mod batch_snapshot;
#[cfg(test)]
mod batch_tests;
mod batches;
mod checkpoint;
mod details;
pub(crate) mod earlier_formats;
#[cfg(test)]
mod format_2_tests;
#[cfg(test)]
mod format_3_tests;
#[cfg(test)]
mod format_4_tests;
mod group_rates;
mod history;
mod id_index;
mod jobs;
mod members;
mod number_set;
mod paced;
mod ready;
mod receipts;
#[cfg(test)]
mod recorded_log_tests;
#[cfg(test)]
mod recorded_tests;
mod remembered_sweep;
mod restore;
#[cfg(test)]
mod restore_tests;
mod runs;
mod schedules;
mod sessions;
mod sharded_map;
mod singletons;
mod spared;
mod stays;
mod subscriptions;
#[cfg(test)]
mod tests;
mod tombstones;
mod topics;
mod uploads;
pub(crate) mod usage;
#[cfg(test)]
mod usage_tests;
mod waits;

use std::{
    collections::BTreeMap,
    io,
    ops::Bound,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use dchan_core::{JobId, Namespace, internal::retry::RetryPolicy};
use dchan_raft::internal::{Blobs, Frozen, StateMachine};
use serde::{Deserialize, Serialize};

use self::{
    checkpoint::Keep, group_rates::GroupRates, history::History, receipts::Receipts,
    remembered_sweep::RememberedSweep, sessions::Sessions, spared::Spared, stays::Stay,
    uploads::Uploads,
};
use crate::{
    entry::{BundleId, Entry, Format, JobNumber, Millis, Op, Outcome, Settings},
    info::RestoreStatus,
    options::limits::Limits,
};

pub(crate) use self::{
    apply::{Applied, MAX_QUEUES, Tally},
    backup::{LaterTables, Snapshot},
    batch_rules::MAX_BATCHES_AT_ONCE,
    batches::{Batch, Batches},
    jobs::{Job, Jobs, Options, Phase},
    paced::PacedState,
    ready::{GroupKey, Ready, UNGROUPED, group_key},
    schedules::{MAX_SCHEDULES, Schedule, ScheduleKey, Schedules},
    sessions::Verdict,
    singletons::{MAX_SINGLETONS, Singletons},
    subscriptions::{MAX_SUBSCRIPTIONS, Subscription, Subscriptions},
    topics::Publishes,
    usage::Usage,
};
#[cfg(test)]
pub(crate) use self::{ready::Standing, tests::Replica};

pub(crate) use crate::entry::End;

/// Identifies a queue. The number of a deleted queue is not used again.
pub(crate) type QueueNumber = u32;

/// All replicated queues, as the entries so far have left them.
#[derive(Default)]
pub(crate) struct State {
    /// The latest format that any entry has had.
    format: Format,
    /// The time of the last entry.
    now: Millis,
    /// The number of entries so far.
    entries: u64,
    queues: BTreeMap<QueueNumber, Queue>,
    names: BTreeMap<Namespace, QueueNumber>,
    next_queue: QueueNumber,
    jobs: Jobs,
    /// How the last jobs have ended: done, cancelled or expired. Their number is limited.
    outcomes: History,
    /// How the jobs have ended whose ids stay taken. Like jobs, they are never evicted.
    remembered: History,
    remembered_sweep: RememberedSweep,
    /// The outcomes of quiet queues that were evicted from `outcomes`.
    spared: Spared,
    /// The outcomes of the last jobs that were cancelled with their groups. They are kept apart, so that they evict no
    /// others.
    swept: History,
    sessions: Sessions,
    uploads: Uploads,
    receipts: Receipts,
    /// The limits of the queues that have any.
    throttles: BTreeMap<QueueNumber, Throttle>,
    schedules: Schedules,
    group_rates: GroupRates,
    singletons: Singletons,
    /// The last job of each schedule, with its end once it is over. The end stays here after the outcome is forgotten.
    last_jobs: BTreeMap<(QueueNumber, JobId), Option<End>>,
    /// The queues that are being restored, or are restored and not yet resumed.
    restores: BTreeMap<QueueNumber, restore::Mark>,
    /// The number of unfinished jobs at which a queue refuses pushes, for those that have one.
    bounds: BTreeMap<QueueNumber, u64>,
    subscriptions: Subscriptions,
    batches: Batches,
    /// See [`take_peak_memory`](Self::take_peak_memory). It is this member's own, and no part of the format.
    peak_memory: AtomicU64,
}

/// The limits of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Throttle {
    pub(crate) limits: Limits,
    /// When the last loan of a job ended. No job has begun since, unless it is lent now.
    pub(crate) settled_at: Option<Millis>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Queue {
    pub(crate) name: Namespace,
    pub(crate) settings: Settings,
    pub(crate) is_paused: bool,
}

impl State {
    pub(crate) fn format(&self) -> Format {
        self.format
    }

    /// Returns the time of the last entry.
    pub(crate) fn now(&self) -> Millis {
        self.now
    }

    pub(crate) fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    pub(crate) fn queue(&self, number: QueueNumber) -> Option<&Queue> {
        self.queues.get(&number)
    }

    pub(crate) fn queue_count(&self) -> usize {
        self.queues.len()
    }

    pub(crate) fn throttle(&self, queue: QueueNumber) -> Throttle {
        self.throttles.get(&queue).copied().unwrap_or_default()
    }

    pub(crate) fn group_rates(&self) -> &GroupRates {
        &self.group_rates
    }

    pub(crate) fn bound(&self, queue: QueueNumber) -> Option<u64> {
        self.bounds.get(&queue).copied()
    }

    pub(crate) fn is_at_bound(&self, queue: QueueNumber) -> bool {
        self.room_within_bound(queue) == Some(0)
    }

    /// Returns how many further jobs the bound of a queue allows, or `None` if it has no bound. That is for the leader's
    /// next entry, which has the latest format.
    pub(crate) fn room_within_bound(&self, queue: QueueNumber) -> Option<u64> {
        self.room_in_format(queue, Format::LATEST)
    }

    /// Like [`is_at_bound`](Self::is_at_bound), for the entry that is being applied.
    fn has_reached_bound(&self, queue: QueueNumber) -> bool {
        self.room_in_format(queue, self.format) == Some(0)
    }

    fn room_in_format(&self, queue: QueueNumber, format: Format) -> Option<u64> {
        let bound = self.bound(queue)?;

        // A cancelled job stays in the tables until its worker has stopped it, but does not count against the bound.
        let cancelled_jobs = self.jobs.cancelled().iter().filter_map(|job| self.jobs.get(*job));
        let cancelled = cancelled_jobs.filter(|job| job.queue == queue).count();
        let mut counted = self.jobs.total(queue).saturating_sub(cancelled);

        // No worker removes failed jobs, so they would fill the bound for good.
        if format >= Format::Four {
            counted = counted.saturating_sub(self.jobs.count(queue, Phase::Failed));
        }
        Some(bound.saturating_sub(counted as u64))
    }

    /// Returns the job that holds a key in the entry that is being applied.
    fn key_holder(&self, queue: QueueNumber, key: &str) -> Option<(JobNumber, &Job)> {
        self.jobs.holder(queue, key, self.format)
    }

    /// Returns whether a job that is added as failed, or not, takes its key and counts towards the bound.
    fn competes(&self, has_failed: bool) -> bool {
        !has_failed || self.format < Format::Four
    }

    /// Returns the limits and the bound of a queue in words.
    pub(crate) fn describe_limits(&self, queue: QueueNumber) -> String {
        let mut limits = vec![self.throttle(queue).limits.to_string()];
        if let Some(rate) = self.group_rates.get(queue) {
            limits.push(format!("{rate} per group"));
        }
        if let Some(jobs) = self.bound(queue) {
            limits.push(format!("at most {jobs} unfinished"));
        }

        limits.retain(|limit| !limit.is_empty());
        limits.join(", ")
    }

    /// Returns what the jobs, schedules, subscriptions, batches and remembered ids of a queue take.
    pub(crate) fn usage(&self, queue: QueueNumber) -> Usage {
        let remembered = self.remembered_memory(queue);
        self.jobs.usages.of(queue) + self.batches.usages.of(queue) + Usage::memory(remembered)
    }

    /// Returns what all queues take. Outcomes and sessions count only where they outgrow their reserve. The spared
    /// outcomes, which take at most a few megabytes, do not count.
    pub(crate) fn total_usage(&self) -> Usage {
        let outcomes = self.outcomes.len() + self.swept.len();
        let others = self.jobs.overhead()
            + self.batches.members().positions.overhead() as u64
            + usage::beyond_reserve(outcomes, self.sessions.memory())
            + self.remembered.len() as u64 * usage::REMEMBERED_ID
            + self.receipts.all().len() as u64 * usage::RECEIPT
            + self.group_rates.recent().len() as u64 * usage::RECENT_GROUP;
        self.jobs.usages.total() + self.batches.usages.total() + Usage::memory(others)
    }

    /// Returns the part of a queue's [usage](Self::usage) that is for the remembered ids of jobs that are over.
    pub(crate) fn remembered_memory(&self, queue: QueueNumber) -> u64 {
        self.remembered.count(queue) as u64 * usage::REMEMBERED_ID
    }

    /// Returns the memory that the queues take on the leader, without the contents of running jobs.
    pub(crate) fn stored_memory(&self) -> u64 {
        self.total_usage().memory + self.queue_overhead()
    }

    /// Returns the most [stored memory](Self::stored_memory) since the last call. A member that replays its log may pass a
    /// whole backlog between two calls.
    pub(crate) fn take_peak_memory(&self) -> u64 {
        self.peak_memory.swap(0, Relaxed).max(self.stored_memory())
    }

    /// Returns the memory that the leader needs for the queues themselves, besides this state.
    pub(crate) fn queue_overhead(&self) -> u64 {
        usage::of_queues(self.queues.len())
    }

    /// Returns whether this id stays taken although its job is over.
    pub(crate) fn is_remembered(&self, queue: QueueNumber, id: JobId) -> bool {
        self.remembered.get(queue, id, self.now).is_some()
    }

    pub(crate) fn retry_policy(&self, number: JobNumber, job: &Job) -> RetryPolicy {
        let default = Settings::default();
        let settings = self.queue(job.queue).map_or(&default, |queue| &queue.settings);
        settings.retry_policy(self.jobs.retries(number))
    }

    /// Returns whether a delayed job waits for a retry at the time `now`: after a failed attempt, or because no worker
    /// could read it. Any other is scheduled or snoozed, or waits for its batch.
    pub(crate) fn is_retrying(&self, number: JobNumber, job: &Job, now: Millis) -> bool {
        if job.phase != Phase::Delayed || job.reason().is_none() || job.awaited_batch().is_some() {
            return false;
        }
        if let Some(Stay::Delayed { is_retrying, .. }) = self.jobs.stay(number) {
            return is_retrying;
        }

        let policy = self.retry_policy(number, job);
        let attempts = self.jobs.attempts(number, job);
        let due_in = Duration::from_millis(job.time.saturating_sub(now));
        earlier_formats::is_retrying(&policy, attempts, Some(job.loans()), due_in)
    }

    /// Returns whether the present or next attempt of a job is its last.
    pub(crate) fn is_last_attempt(&self, number: JobNumber, job: &Job) -> bool {
        self.jobs.attempts(number, job) + 1 >= self.retry_policy(number, job).attempts
    }

    /// Returns whether a job is lent for its last attempt. If a worker may have it, a backup or an export has it as failed,
    /// so that no copy of the job repeats that attempt.
    pub(crate) fn is_last_loan(&self, number: JobNumber, job: &Job) -> bool {
        job.phase == Phase::Lent && self.is_last_attempt(number, job)
    }

    pub(crate) fn singletons(&self) -> &Singletons {
        &self.singletons
    }

    pub(crate) fn subscriptions(&self) -> &Subscriptions {
        &self.subscriptions
    }

    pub(crate) fn batches(&self) -> &Batches {
        &self.batches
    }

    pub(crate) fn schedules(&self) -> &Schedules {
        &self.schedules
    }

    /// Returns whether a schedule is paused, by itself or by a restore.
    pub(crate) fn is_schedule_paused(&self, key: &ScheduleKey) -> bool {
        self.restores.contains_key(&key.queue)
            || self.schedules.get(key).is_some_and(|schedule| schedule.is_paused)
    }

    /// Returns how the last job of a schedule has ended, if that is known.
    pub(crate) fn last_end(&self, queue: QueueNumber, schedule: &Schedule) -> Option<End> {
        let job = schedule.job?;
        let noted = *self.last_jobs.get(&(queue, job))?;

        // A checkpoint of format 1 lacks the ends of last jobs, but may still have their outcomes.
        noted.or_else(|| self.end_of(queue, job, self.now))
    }

    /// Returns how far the restore of a queue is, until the queue is resumed.
    pub(crate) fn restore(&self, queue: QueueNumber) -> Option<RestoreStatus> {
        self.restores.get(&queue).map(|mark| RestoreStatus {
            backup: mark.next.backup,
            is_whole: mark.is_whole,
            is_changed: mark.is_changed,
        })
    }

    /// Returns whether a queue has only a part of its backup so far.
    pub(crate) fn is_restoring(&self, queue: QueueNumber) -> bool {
        self.restore(queue).is_some_and(|restore| !restore.is_whole)
    }

    /// Iterates over the schedules of a queue, in the order of their names.
    pub(crate) fn schedules_of(
        &self,
        queue: QueueNumber,
    ) -> impl Iterator<Item = (&ScheduleKey, &Schedule)> {
        let first = ScheduleKey { queue, name: Box::default() };
        self.schedules.range(first..).take_while(move |(key, _)| key.queue == queue)
    }

    pub(crate) fn number_of(&self, name: &Namespace) -> Option<QueueNumber> {
        self.names.get(name).copied()
    }

    /// Iterates over the queues whose names follow `after`, in the order of their names.
    pub(crate) fn queues_after(
        &self,
        after: Option<&Namespace>,
    ) -> impl Iterator<Item = QueueNumber> {
        let first = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.names
            .range::<Namespace, _>((first, Bound::Unbounded))
            .map(|(_, number)| *number)
    }

    /// Returns how the last job with this id has ended, if that is still known at the time `now`.
    pub(crate) fn end_of(&self, queue: QueueNumber, id: JobId, now: Millis) -> Option<End> {
        self.agreed_end_of(queue, id, now).or_else(|| self.spared.get(queue, id, now))
    }

    /// Like [`end_of`](Self::end_of), but the same on all members, so that applying an entry may depend on it.
    fn agreed_end_of(&self, queue: QueueNumber, id: JobId, now: Millis) -> Option<End> {
        // A dead job is cancelled already, but gets its outcome only when it is swept.
        if self.jobs.dead_with_id(queue, id).is_some() {
            return Some(End::Cancelled);
        }

        let histories = [&self.remembered, &self.outcomes, &self.swept];
        histories.into_iter().find_map(|history| history.get(queue, id, now))
    }

    /// Returns the time from which an entry would change the state, even an empty one.
    pub(crate) fn next_due(&self) -> Option<Millis> {
        // A sweep goes on with each entry, and so does the resuming of restored batches.
        if !self.jobs.tombstones().is_empty()
            || self.remembered_sweep.is_under_way()
            || batch_rules::next_to_resume(self).is_some()
        {
            return Some(self.now);
        }

        let deadlines = [self.jobs.first_due(), self.jobs.first_expiry(), self.uploads.first_due()];
        let of_jobs = deadlines.into_iter().flatten().map(|(due, _)| due);
        let of_batches = batch_rules::next_to_expire(self).map(|(due, _)| due);
        of_jobs.chain(of_batches).min()
    }

    /// Returns the time from which an entry would forget something that counts as used memory.
    pub(crate) fn next_forgetting(&self) -> Option<Millis> {
        let outcomes = self.outcomes.len() + self.swept.len();
        let do_outcomes_count = usage::beyond_reserve(outcomes, self.sessions.memory()) > 0;

        let expiries = [
            self.remembered.first_expiry(),
            self.receipts.first_expiry(),
            self.group_rates.first_expiry(),
            self.outcomes.first_expiry().filter(|_| do_outcomes_count),
            self.swept.first_expiry().filter(|_| do_outcomes_count),
        ];
        expiries.into_iter().flatten().min()
    }

    /// Returns whether a bundle has been applied, and a queue has had no room for one of its pushes.
    pub(crate) fn has_refused(&self, bundle: BundleId) -> bool {
        self.sessions.has_refused(bundle)
    }

    /// Returns whether the next entry would apply the steps of this bundle.
    pub(crate) fn is_new(&self, bundle: BundleId) -> bool {
        self.sessions.check(bundle).is_none()
    }

    /// Returns whether each of these bundles will be the last one of its session, once `next` is applied.
    pub(crate) fn are_last_bundles(&self, bundles: &[BundleId], next: &Entry) -> bool {
        // A bundle can evict the session of a later one in its entry, which is then not applied. So the entry is tried
        // out on a copy of the sessions, for which only the number of outcomes matters.
        let mut sessions = self.sessions.clone();
        for op in &next.ops {
            if let Op::Bundle(id, steps) = op
                && sessions.check(*id).is_none()
            {
                sessions.record(*id, self.entries + 1, vec![Outcome::OK; steps.len()]);
            }
        }

        bundles.iter().all(|bundle| sessions.is_last(*bundle))
    }
}

impl StateMachine for State {
    type Output = Applied;

    fn apply(
        &mut self,
        command: &[u8],
        now: Duration,
        blobs: &mut dyn Blobs,
    ) -> io::Result<Applied> {
        let entry = Entry::decode(command)?;
        self.peak_memory.fetch_max(self.stored_memory(), Relaxed);
        Ok(apply::apply(self, entry, raft_time(now), blobs))
    }

    fn freeze(&self) -> Frozen {
        checkpoint::freeze(self)
    }

    fn load(from: &mut dyn io::Read) -> io::Result<Self> {
        checkpoint::load(from, Keep::All)
    }

    fn check(from: &mut dyn io::Read) -> io::Result<()> {
        checkpoint::load(from, Keep::SmallTables).map(drop)
    }

    fn on_loaded(&mut self, size_of: &dyn Fn(u64) -> u64) {
        // A checkpoint does not have the sizes of the blobs, so the disk is counted here.
        let mut usages = std::mem::take(&mut self.jobs.usages);
        for (number, job) in self.jobs.table().iter() {
            let size = job.blobs(number).map(size_of).sum();
            usages.add(job.queue, Usage::disk(size));
        }
        self.jobs.usages = usages;
    }
}

/// Converts a time of the Raft group. It is rounded down, so that nothing is due too early.
pub(crate) fn raft_time(now: Duration) -> Millis {
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}
