//! Applies one entry to the state.
//!
//! The operations of the entry are applied in their order. Then each entry, even an empty one, does a bounded amount of
//! the work that is due: it *sweeps* (removes) [dead](super::tombstones) jobs, handles what has expired, and ends
//! batches.
//!
//! The leader builds an entry from the state before that entry, so an earlier operation can remove what a later one
//! names. Each operation therefore checks that its queue, job or schedule is still there.
//!
//! - An `Outcome` is the result of a client's command. `Outcome::OK` reports no changed job, so it also answers a
//!   command whose job or schedule is not there. The *outcomes* in the state are something else: how jobs have ended
//!   (`End`).
//! - A job's *key* is its unique key. A *held* job is lent, but at no worker. Only the leader knows that, so the steps
//!   name such jobs.
//! - A *payload* is the content of a job as it comes with the entry. It is lost unless `blobs.keep` makes a *blob* of
//!   it, which stays on the disk until it is released. The number of that blob is the number of the job.
//! - A *receipt* records that a job or a pause has come over from the local queue of a node, so that it does so only
//!   once.
//! - A *mark* records how far the restore of a queue from a backup is.

use std::collections::{BTreeMap, BTreeSet};

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::Blobs;

use super::{
    End, Job, MAX_SCHEDULES, Options, Phase, Publishes, Queue, QueueNumber, Schedule, ScheduleKey,
    State, Usage, Verdict, batch_rules, details::Details, earlier_formats::UNREADABLE,
    history::Ended, restore, runs::Run, stays::Stay, topics, usage,
};
use crate::{
    JobStatus,
    entry::{
        Arrival, BundleId, Entry, Format, JobCause, JobNumber, Millis, NewJob, Op, Origin, Outcome,
        Progress, PushOptions, Recurring, Return, Role, Settings, Step, Supplement, Tick,
    },
    options::{
        limits::{Limits, Rate},
        retry::Retries,
    },
};

pub(crate) const MAX_QUEUES: usize = 10_000;
/// The number of outcomes that all queues together keep.
pub(super) const MAX_OUTCOMES: usize = 1 << 17;
/// The number of outcomes that all queues together keep of jobs that were cancelled with their groups.
const MAX_SWEPT_OUTCOMES: usize = 1 << 15;

/// The number of dead jobs that one entry removes.
pub(super) const MAX_SWEPT: usize = 4096;

/// The number of delays and outcomes that can expire in one entry, so that none holds the state's lock for long.
const MAX_EXPIRIES: usize = 10_000;
/// How long the receipt is kept of a push that a node has passed on. The pusher has given up its retries by then.
const KEEP_PASSED_ON: Millis = 60_000;
/// How long a [chosen id](Supplement::has_chosen_id) stays taken after its job is done. This exceeds the longest default
/// backoff, so it covers the next attempt of a handler that has pushed the job.
const KEEP_CHOSEN_ID: Millis = 15 * 60_000;

/// What an entry has changed.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    /// The number of entries so far.
    pub(crate) entries: u64,
    /// The verdict on each bundle in the entry, in their order.
    pub(crate) verdicts: Vec<Verdict>,
    /// The jobs that the entry has lent. A later operation of the entry may have removed some.
    pub(crate) lent: Vec<(QueueNumber, JobNumber)>,
    /// The jobs that are over, or have failed for good.
    pub(crate) ended: Vec<JobNumber>,
    /// The queues that have changed in any way.
    pub(crate) changed: BTreeMap<QueueNumber, Tally>,
    /// The schedules that were added, changed or removed, or have ticked.
    pub(crate) schedules: Vec<ScheduleKey>,
    /// The singletons that have a new holder.
    pub(crate) granted: Vec<Box<str>>,
    /// The events that were published, by their topics.
    pub(crate) publishes: BTreeMap<Namespace, Publishes>,
}

/// Counts what has happened to the jobs of a queue.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) pushed: u64,
    pub(crate) done: u64,
    pub(crate) failed: u64,
    pub(crate) attempts_failed: u64,
    pub(crate) cancelled: u64,
    pub(crate) expired: u64,
    pub(crate) ticks: u64,
    pub(crate) ticks_skipped: u64,
}

/// An entry while it is applied.
pub(super) struct Applier<'a> {
    pub(super) state: &'a mut State,
    pub(super) blobs: &'a mut dyn Blobs,
    /// The [time on the leader's wall clock](Entry::wall), which new jobs get as the time of their push.
    pub(super) wall: u32,
    /// The queue that was opened last. Most pushes go to the same one as the push before them.
    last_opened: Option<(Namespace, QueueNumber)>,
    pub(super) applied: Applied,
}

/// A job to add, from whichever step. [`Step::PushWithSupplement`] has the same fields.
pub(super) struct Addition {
    pub(super) job: NewJob,
    pub(super) options: PushOptions,
    pub(super) retries: Option<Box<Retries>>,
    pub(super) role: Option<Role>,
    pub(super) supplement: Supplement,
    pub(super) payload: u32,
    pub(super) held: Option<JobNumber>,
}

impl Addition {
    pub(super) fn new(job: NewJob, options: PushOptions, payload: u32) -> Self {
        let supplement = Supplement::default();
        Self { job, options, retries: None, role: None, supplement, payload, held: None }
    }
}

/// Applies an entry. `now` is the time of the Raft group at which it was made.
pub(super) fn apply(
    state: &mut State,
    entry: Entry,
    now: Millis,
    blobs: &mut dyn Blobs,
) -> Applied {
    state.format = state.format.max(entry.format);
    state.now = state.now.max(now);
    state.entries = state.entries.saturating_add(1);

    let applied = Applied { entries: state.entries, ..Applied::default() };
    let mut applier = Applier { state, blobs, wall: entry.wall, last_opened: None, applied };

    // An entry begins with the outcomes of workers, most of which are `Done`. Finishing those together is quicker.
    let done: Vec<_> = entry
        .ops
        .iter()
        .map_while(|op| match op {
            Op::Done(job) => Some(*job),
            _ => None,
        })
        .collect();
    applier.finish_all(&done, End::Done);
    for op in entry.ops.into_iter().skip(done.len()) {
        applier.apply(op);
    }

    applier.sweep();
    applier.expire();
    batch_rules::conclude(&mut applier);
    applier.applied
}

impl Applier<'_> {
    fn apply(&mut self, op: Op) {
        match op {
            Op::Bundle(bundle, steps) => self.apply_bundle(bundle, steps),
            Op::Part { upload, index, payload } => {
                let keep = || self.blobs.keep(payload as usize);
                self.state.uploads.add(upload, index, self.state.now, keep);
            }
            Op::Abandon { upload } => self.state.uploads.abandon(upload, self.blobs),
            Op::Lend { job, is_counted } => self.lend(job, is_counted),
            Op::Done(job) => self.finish(job, End::Done),
            Op::Back(job, how) => self.take_back(job, how),
            Op::Tick(tick) => self.tick(tick),
            Op::Grant { name, holder, epoch } => {
                let is_granted = self.state.singletons.grant(name.clone(), holder, epoch);
                if is_granted {
                    self.applied.granted.push(name);
                }
            }
            Op::Revoke { name, offer } => self.state.singletons.revoke(&name, offer),
            Op::RestoreToken(token) => self.state.singletons.restore(token, self.state.now),
            Op::NewPositions(wall) => self.state.batches.begin_range(wall),
        }
    }

    /// Applies the steps of a bundle, unless it is or may be a repeat.
    fn apply_bundle(&mut self, bundle: BundleId, steps: Vec<Step>) {
        if let Some(verdict) = self.state.sessions.check(bundle) {
            self.applied.verdicts.push(verdict);
            return;
        }

        self.prefetch_ids(&steps);

        let mut outcomes = Vec::with_capacity(steps.len());
        let mut run = Run::None;
        for step in steps {
            if run.skips(&step) {
                outcomes.push(Outcome::OutOfTurn);
                continue;
            }

            let outcome = self.apply_step(step, &mut run);
            run.on_applied(self.state, &outcome);
            outcomes.push(outcome);
        }

        self.state.sessions.record(bundle, self.state.entries, outcomes.clone());
        self.applied.verdicts.push(Verdict::Applied(outcomes));
    }

    /// Prepares the search for duplicates, if a bundle begins with several plain pushes. They usually go to one queue.
    fn prefetch_ids(&self, steps: &[Step]) {
        let [Step::Push { queue, .. }, _, ..] = steps else {
            return;
        };
        let Some(queue) = self.state.number_of(queue) else {
            return;
        };

        let ids = steps.iter().map_while(|step| match step {
            Step::Push { job, .. } => Some(job.id),
            _ => None,
        });
        self.state.jobs.prefetch(queue, ids);
    }

    fn apply_step(&mut self, step: Step, run: &mut Run) -> Outcome {
        match step {
            Step::Open(name, settings) => match self.open(name) {
                Some(number) => self.change_queue(number, |queue| queue.settings.set(&settings)),
                None => Outcome::TooManyQueues,
            },
            Step::Push { queue, job, payload, lend } => {
                self.push(queue, Addition::new(job, PushOptions::default(), payload), lend)
            }
            Step::PushWith { queue, job, options, payload, lend, held } => {
                self.push(queue, Addition { held, ..Addition::new(job, options, payload) }, lend)
            }
            Step::PushWithRetries { queue, job, options, retries, payload, lend, held } => {
                let retries = Some(retries);
                let addition = Addition { retries, held, ..Addition::new(job, options, payload) };
                self.push(queue, addition, lend)
            }
            Step::PushWithRole { queue, job, options, retries, role, payload, lend, held } => {
                let plain = Addition::new(job, options, payload);
                self.push(queue, Addition { retries, role: Some(*role), held, ..plain }, lend)
            }
            Step::PushWithSupplement {
                queue,
                job,
                options,
                retries,
                role,
                supplement,
                payload,
                lend,
                held,
            } => {
                let role = role.map(|role| *role);
                let addition = Addition { job, options, retries, role, supplement, payload, held };
                self.push(queue, addition, lend)
            }
            Step::Publish { topic, event, subscribers, payload } => {
                topics::publish(self, topic, &event, Supplement::default(), &subscribers, payload)
            }
            Step::PublishWithChosenId { topic, event, subscribers, payload } => {
                let supplement = Supplement { has_chosen_id: true, ..Supplement::default() };
                topics::publish(self, topic, &event, supplement, &subscribers, payload)
            }
            Step::Subscribe { queue, pattern, may_miss } => {
                topics::subscribe(self, queue, &pattern, may_miss)
            }
            Step::Unsubscribe(queue, pattern) => match self.state.number_of(&queue) {
                Some(queue) => {
                    let is_found = topics::unsubscribe(self.state, queue, &pattern);
                    Outcome::Changed { jobs: is_found.into(), rest: None }
                }
                None => Outcome::NoQueue,
            },
            Step::ForgetBatch(id) => batch_rules::forget(self.state, id),
            Step::ForgetUnusedBatches => batch_rules::forget_unused(self.state),
            Step::CancelGroup { queue, group, held } => self.cancel_group(&queue, &group, held),
            Step::SetPaused(name, is_paused) => self.set_paused(&name, is_paused),
            Step::Resume(name) => self.resume(&name),
            Step::Retry(jobs, rest) => {
                let mut retried = 0;
                for job in jobs {
                    let is_held_back = self.state.jobs.get(job).is_some_and(Job::is_held_back);
                    let is_retried = !is_held_back && self.retry(job);
                    retried += u32::from(is_retried);
                }
                Outcome::Changed { jobs: retried, rest }
            }
            Step::Force(job) => Outcome::Changed { jobs: self.retry(job).into(), rest: None },
            Step::Discard(jobs, rest) => {
                let discarded = self.finish_all(&jobs, End::Cancelled);
                Outcome::Changed { jobs: discarded, rest }
            }
            Step::RunNow(queue, id) => self.run_now(&queue, id),
            Step::Delete(name) => self.delete(&name),
            Step::Answer(outcome) => outcome,
            Step::BeginRun(name) => {
                *run = Run::Going(name);
                Outcome::OK
            }
            Step::Adopt(name, settings, pause) => self.adopt(name, settings, pause),
            Step::Release(jobs, keep) => {
                for job in jobs {
                    self.state.receipts.release(job, self.state.now, keep);
                }
                Outcome::OK
            }
            Step::Cancel { queue, id, running } => {
                let status = self.cancel(&queue, id, running);
                Outcome::Status(status)
            }
            Step::Limit(name, limits, clears) => self.set_limits(name, limits, clears, None),
            Step::LimitWithGroupRate(name, limits, clears, rate) => {
                self.set_limits(name, limits, clears, Some(rate))
            }
            Step::Schedule(queue, name, recurring) => self.declare_schedule(queue, name, recurring),
            Step::SetSchedulePaused(queue, name, is_paused) => {
                self.pause_schedule(&queue, name, is_paused)
            }
            Step::RunSchedule { queue, name, id, payload } => {
                self.run_schedule(&queue, name, id, payload)
            }
            Step::Restore { queue, at, records, payload, wall } => {
                restore::add(self, queue, at, records, payload, wall)
            }
            Step::Restored(queue, end) => restore::complete(self, &queue, end),
            Step::ResumeRestored(queue) => restore::resume(self, &queue),
            Step::SetBound(name, bound) => self.set_bound(name, bound),
            Step::Unschedule(queue, name) => match self.state.number_of(&queue) {
                Some(queue) => {
                    let is_found = self.unschedule(ScheduleKey { queue, name });
                    Outcome::Changed { jobs: is_found.into(), rest: None }
                }
                None => Outcome::NoQueue,
            },
        }
    }

    // ---- queues ----

    /// Returns the number of a queue, which is created if necessary. Returns `None` if there are too many.
    pub(super) fn open(&mut self, name: Namespace) -> Option<QueueNumber> {
        if let Some((last_name, number)) = &self.last_opened
            && *last_name == name
        {
            return Some(*number);
        }

        let state = &mut *self.state;
        if let Some(number) = state.number_of(&name) {
            self.last_opened = Some((name, number));
            return Some(number);
        }
        if state.queues.len() >= MAX_QUEUES {
            return None;
        }

        let number = state.next_queue;
        state.next_queue = number.checked_add(1)?;

        state.names.insert(name.clone(), number);
        let queue = Queue { name, settings: Settings::default(), is_paused: false };
        state.queues.insert(number, queue);
        self.mark_changed(number);
        Some(number)
    }

    /// Prepares a queue for the jobs of a local queue, with the settings and the pause that they had there.
    fn adopt(&mut self, name: Namespace, mut settings: Settings, pause: Option<Origin>) -> Outcome {
        let Some(number) = self.open(name) else {
            return Outcome::TooManyQueues;
        };

        // A pause moves only once, so that a repeat does not undo a resume. Its receipt therefore never expires.
        let State { receipts, now, .. } = &mut *self.state;
        let new_pause = pause.filter(|pause| !receipts.has(*pause));
        if let Some(pause) = new_pause {
            receipts.add(pause, *now, Millis::MAX);
        }

        self.change_queue(number, |queue| {
            // The queue's own settings take precedence over the adopted ones.
            settings.set(&queue.settings);
            queue.settings = settings;
            queue.is_paused |= new_pause.is_some();
        })
    }

    fn set_paused(&mut self, name: &Namespace, is_paused: bool) -> Outcome {
        let Some(number) = self.state.number_of(name) else {
            return Outcome::NoQueue;
        };

        // The end of a restore sets the pause to `was_paused`, which must not undo this command. After a resume, jobs
        // can run and leave the queue, so a repeat of the restore cannot rely on the records that it has added.
        if let Some(mark) = self.state.restores.get_mut(&number) {
            mark.was_paused = is_paused;
            mark.is_changed |= !is_paused;
        }

        self.change_queue(number, |queue| queue.is_paused = is_paused)
    }

    fn resume(&mut self, name: &Namespace) -> Outcome {
        let Some(number) = self.state.number_of(name) else {
            return Outcome::NoQueue;
        };
        if self.state.is_restoring(number) {
            return Outcome::Restoring;
        }

        // With this receipt, a node that moves its jobs later does not bring the cluster-wide pause back.
        let pause = Origin::of_pause(name, Origin::PAUSE_EVERYWHERE);
        self.state.receipts.add(pause, self.state.now, Millis::MAX);

        self.set_paused(name, false)
    }

    pub(super) fn change_queue(
        &mut self,
        number: QueueNumber,
        change: impl FnOnce(&mut Queue),
    ) -> Outcome {
        if let Some(queue) = self.state.queues.get_mut(&number) {
            change(queue);
        }
        self.mark_changed(number);
        Outcome::OK
    }

    /// Creates a queue unless it exists, and changes the limits that are set. With `clears`, the others are removed.
    /// Invalid limits are ignored.
    pub(super) fn set_limits(
        &mut self,
        name: Namespace,
        limits: Limits,
        clears: bool,
        group_rate: Option<Rate>,
    ) -> Outcome {
        let Some(queue) = self.open(name) else {
            return Outcome::TooManyQueues;
        };

        let mut throttle = self.state.throttles.remove(&queue).unwrap_or_default();
        if clears {
            throttle.limits = Limits::default();
            self.state.group_rates.rates.remove(&queue);
        }
        if let Some(rate) = group_rate.filter(|rate| rate.check("rate_per_group").is_ok()) {
            self.state.group_rates.rates.insert(queue, rate);
        }
        if limits.check().is_ok() {
            throttle.limits.set(limits);
        }

        // Only a queue with limits has a throttle.
        if throttle.limits != Limits::default() {
            self.state.throttles.insert(queue, throttle);
        }
        self.state.jobs.set_group_limit(queue, throttle.limits.per_group);
        self.mark_changed(queue);
        Outcome::OK
    }

    fn set_bound(&mut self, name: Namespace, bound: Option<u64>) -> Outcome {
        let Some(queue) = self.open(name) else {
            return Outcome::TooManyQueues;
        };

        match bound {
            Some(jobs) => self.state.bounds.insert(queue, jobs),
            None => self.state.bounds.remove(&queue),
        };
        self.mark_changed(queue);
        Outcome::OK
    }

    fn delete(&mut self, name: &Namespace) -> Outcome {
        let Some(number) = self.state.number_of(name) else {
            return Outcome::NoQueue;
        };

        // The total leaves out dead jobs, which need their queue until they are swept.
        if self.state.jobs.total(number) > 0 || self.state.jobs.tombstones().has_queue(number) {
            return Outcome::HasJobs;
        }

        // The receipt of the pause expires at once, so that a later queue of this name can inherit a pause again.
        let pause = Origin::of_pause(name, Origin::PAUSE_EVERYWHERE);
        self.state.receipts.release(pause, self.state.now, 0);

        self.last_opened = None;
        self.state.names.remove(name);
        self.state.queues.remove(&number);
        self.state.jobs.forget_queue(number);
        self.state.throttles.remove(&number);
        self.state.bounds.remove(&number);
        self.state
            .remembered_sweep
            .begin_if_due(&self.state.remembered, &self.state.queues);
        restore::remove_mark(self, number);
        self.state.group_rates.rates.remove(&number);
        topics::unsubscribe_all(self.state, number);

        let schedules: Vec<_> =
            self.state.schedules_of(number).map(|(key, _)| key.clone()).collect();
        for key in schedules {
            self.unschedule(key);
        }

        self.mark_changed(number);
        Outcome::OK
    }

    // ---- schedules ----

    /// Adds a schedule, or replaces its timing and its job. A known schedule keeps its last tick and its pause.
    pub(super) fn declare_schedule(
        &mut self,
        queue: Namespace,
        name: Box<str>,
        recurring: Box<Recurring>,
    ) -> Outcome {
        let Some(queue) = self.open(queue) else {
            return Outcome::TooManyQueues;
        };
        let key = ScheduleKey { queue, name };
        let memory = usage::of_schedule(&key.name, &recurring);

        let State { schedules, jobs, now, .. } = &mut *self.state;
        if let Some(schedule) = schedules.get_mut(&key) {
            let freed = usage::of_schedule(&key.name, &schedule.recurring);
            jobs.usages.subtract(queue, Usage::memory(freed));
            schedule.recurring = recurring;
        } else if schedules.len() < MAX_SCHEDULES {
            schedules.insert(key.clone(), Schedule::new(recurring, *now));
        } else {
            return Outcome::TooManySchedules;
        }

        jobs.usages.add(queue, Usage::memory(memory));
        self.applied.schedules.push(key);
        Outcome::OK
    }

    /// Removes a schedule, and returns whether it was there.
    fn unschedule(&mut self, key: ScheduleKey) -> bool {
        self.set_last_job(&key, None);
        let removed = self.state.schedules.remove(&key);
        if let Some(schedule) = &removed {
            let freed = usage::of_schedule(&key.name, &schedule.recurring);
            self.state.jobs.usages.subtract(key.queue, Usage::memory(freed));
        }
        self.applied.schedules.push(key);
        removed.is_some()
    }

    fn pause_schedule(&mut self, queue: &Namespace, name: Box<str>, is_paused: bool) -> Outcome {
        let Some(queue) = self.state.number_of(queue) else {
            return Outcome::NoQueue;
        };
        let key = ScheduleKey { queue, name };
        let Some(schedule) = self.state.schedules.get_mut(&key) else {
            return Outcome::OK;
        };
        if !is_paused && self.state.restores.contains_key(&queue) {
            return Outcome::Restoring;
        }

        // The ticks that fell into the pause are not made up.
        if schedule.is_paused && !is_paused {
            schedule.skip_missed(self.state.now);
        }
        schedule.is_paused = is_paused;
        self.applied.schedules.push(key);
        Outcome::Changed { jobs: 1, rest: None }
    }

    /// Adds the job of a schedule outside its timing.
    fn run_schedule(
        &mut self,
        queue: &Namespace,
        name: Box<str>,
        id: JobId,
        payload: u32,
    ) -> Outcome {
        let Some(queue) = self.state.number_of(queue) else {
            return Outcome::NoQueue;
        };
        if self.state.is_restoring(queue) {
            return Outcome::Restoring;
        }

        self.sweep_ahead(queue, id, None);
        self.add_scheduled(&ScheduleKey { queue, name }, id, payload)
    }

    fn tick(&mut self, tick: Tick) {
        let Tick { queue, name, after, last, id, payload } = tick;
        let key = ScheduleKey { queue, name };
        self.sweep_ahead(queue, id, None);
        self.applied.schedules.push(key.clone());

        if self.state.is_schedule_paused(&key) {
            return;
        }
        let Some(schedule) = self.state.schedules.get_mut(&key) else {
            return;
        };
        // Each tick names the one before it, so that none is applied twice.
        if schedule.last != after {
            return;
        }

        schedule.last = last;
        schedule.elapsed = 0;
        // The tick counts as skipped, unless `add_scheduled` gets to its job and resets the count.
        schedule.skipped = schedule.skipped.saturating_add(1);

        let outcome = self.add_scheduled(&key, id, payload);
        match outcome {
            Outcome::Added => self.tally(queue).ticks += 1,
            Outcome::Known { .. } | Outcome::AtBound => self.tally(queue).ticks_skipped += 1,
            _ => {}
        }
    }

    /// Adds the job of a schedule, unless its previous job is in the way, its id is taken or the queue is at its bound.
    /// A previous job that has failed is not in the way.
    fn add_scheduled(&mut self, key: &ScheduleKey, id: JobId, payload: u32) -> Outcome {
        let is_at_bound = self.state.has_reached_bound(key.queue);
        let State { schedules, jobs, .. } = &mut *self.state;
        let Some(schedule) = schedules.get_mut(key) else {
            return Outcome::OK;
        };

        let Recurring { priority, ref group, may_overlap, .. } = *schedule.recurring;
        let previous = schedule.job.and_then(|id| jobs.by_id(key.queue, id));
        let busy = previous.filter(|(_, job)| job.phase != Phase::Failed && !may_overlap);
        if let Some((_, job)) = busy.or_else(|| jobs.by_id(key.queue, id)) {
            return known(job);
        }
        if is_at_bound {
            return Outcome::AtBound;
        }

        schedule.skipped = 0;
        let options = PushOptions { priority, group: group.clone(), ..PushOptions::default() };
        self.set_last_job(key, Some(id));

        // A tick with `NO_PAYLOAD` ends here with `PartsMissing`, having only moved its schedule on.
        match self.add_job(key.queue, Addition::new(NewJob::new(id), options, payload)) {
            Some(_) => Outcome::Added,
            None => Outcome::PartsMissing,
        }
    }

    /// Sets the last job of a schedule. `State::last_jobs` then waits for the end of this job, instead of the earlier one.
    pub(super) fn set_last_job(&mut self, key: &ScheduleKey, job: Option<JobId>) {
        let Some(schedule) = self.state.schedules.get_mut(key) else {
            return;
        };
        if schedule.job == job {
            return;
        }

        if let Some(earlier) = schedule.job {
            self.state.last_jobs.remove(&(key.queue, earlier));
        }
        schedule.job = job;
        if let Some(job) = job {
            self.state.last_jobs.insert((key.queue, job), None);
        }
    }

    // ---- jobs ----

    /// Applies a push. With `lend`, its job is lent at once.
    fn push(&mut self, queue: Namespace, addition: Addition, lend: bool) -> Outcome {
        let upload = addition.job.upload;
        let outcome = self.try_add(queue, addition, lend);

        // A push that adds its job takes the parts. After any other outcome, nothing needs them.
        if let Some(upload) = upload {
            self.state.uploads.abandon(upload.id, self.blobs);
        }
        outcome
    }

    /// Adds the job of a push, unless it is a duplicate or is refused.
    fn try_add(&mut self, queue: Namespace, mut addition: Addition, lend: bool) -> Outcome {
        let Some(queue) = self.open(queue) else {
            return Outcome::TooManyQueues;
        };
        if self.state.is_restoring(queue) {
            return Outcome::Restoring;
        }

        let arrival = addition.job.arrival.take();
        let Addition { job: new, options, role, held, .. } = &addition;
        self.sweep_ahead(queue, new.id, new.unique.as_deref());

        if let Some(arrival) = arrival.as_deref()
            && let Some(outcome) = self.check_arrival(queue, arrival)
        {
            return outcome;
        }
        if let Some(outcome) = self.find_duplicate(queue, new, options.replaces) {
            return outcome;
        }
        if let Some(role) = role
            && let Some(outcome) = batch_rules::check_push(self, new.id, role)
        {
            return outcome;
        }

        // A replacement leaves the number of jobs as it is, so the bound allows it. A batch can always be closed.
        let is_follow_up = matches!(role, Some(Role::FollowUp(_)));
        if self.state.has_reached_bound(queue)
            && self.state.competes(new.has_failed())
            && !is_follow_up
            && !self.would_replace(queue, new, *held)
        {
            return Outcome::AtBound;
        }

        let Some(number) = self.add_job(queue, addition) else {
            return Outcome::PartsMissing;
        };
        if lend {
            self.lend(number, false);
        }

        // The receipt keeps a job from another node from being added again, even after it is done.
        let State { receipts, now, .. } = &mut *self.state;
        match arrival.as_deref() {
            Some(Arrival::Moved { origin, keep, .. }) => receipts.add(*origin, *now, *keep),
            Some(Arrival::PassedOn { origin, .. }) => receipts.add(*origin, *now, KEEP_PASSED_ON),
            None => {}
        }
        Outcome::Added
    }

    /// Decides on a job from the local queue of a node. Returns its outcome if it has arrived before, or must wait for
    /// its predecessor, and `None` if the push goes on. A job that has moved before gets a receipt of its own, too.
    fn check_arrival(&mut self, queue: QueueNumber, arrival: &Arrival) -> Option<Outcome> {
        let state = &mut *self.state;
        match *arrival {
            Arrival::Moved { origin, keep, .. } if state.receipts.has(origin) => {
                // The receipt that was found may be another disk's, and expire before this one has let go of the job.
                state.receipts.add(origin, state.now, keep);
                Some(Outcome::Moved)
            }
            Arrival::Moved { after: Some(predecessor), .. } if !state.receipts.has(predecessor) => {
                Some(Outcome::OutOfTurn)
            }
            Arrival::Moved { .. } => None,
            Arrival::PassedOn { origin, within, is_repeat } => {
                if !state.receipts.has_id_since(origin, state.now.saturating_sub(within)) {
                    return None;
                }
                // The id has arrived lately. If the pusher is retrying, that was its own earlier try.
                if is_repeat {
                    return Some(Outcome::Moved);
                }

                // If the job is still in the queue, `find_duplicate` reports its state.
                if state.jobs.by_id(queue, origin.id).is_some() {
                    return None;
                }
                // As in a local queue, the id of a discarded job is free at once.
                if state.agreed_end_of(queue, origin.id, state.now) == Some(End::Cancelled) {
                    return None;
                }
                Some(Outcome::Known { id: origin.id, state: None })
            }
        }
    }

    /// Returns the outcome for a job whose id or unique key is taken.
    fn find_duplicate(&self, queue: QueueNumber, new: &NewJob, replaces: bool) -> Option<Outcome> {
        let State { jobs, remembered, now, .. } = &*self.state;
        if let Some((number, job)) = jobs.by_id(queue, new.id) {
            // A cancelled job is over for users. If its id stays taken, the push need not wait until it has stopped.
            let is_cancelled = jobs.options(number).is_cancelled;
            if is_cancelled && job.will_be_remembered() && self.state.format >= Format::Three {
                return Some(Outcome::Known { id: new.id, state: None });
            }
            return Some(known(job));
        }
        if remembered.get(queue, new.id, *now).is_some() {
            return Some(Outcome::Known { id: new.id, state: None });
        }

        // A replacement takes the key from the job that has it.
        let key = new.unique.as_deref()?;
        if replaces || !self.state.competes(new.has_failed()) {
            return None;
        }
        let (number, holder) = self.state.key_holder(queue, key)?;

        // A cancelled job is over for users, and only loses its key. Earlier formats have a replacement for such a push.
        if jobs.options(number).is_cancelled && self.state.format >= Format::Four {
            return None;
        }
        Some(known(holder))
    }

    /// Adds a job in place of the one that has its key. Returns `None` if some of the job's content is missing.
    pub(super) fn add_job(&mut self, queue: QueueNumber, addition: Addition) -> Option<JobNumber> {
        let Addition { job: new, options, retries, role, supplement, payload, held } = addition;
        let has_failed = new.has_failed();
        let NewJob { id, delay, unique, remember, upload, mut past, .. } = new;

        // The content comes first, so that a push whose content is missing replaces no job.
        let parts = match upload {
            Some(upload) => self.state.uploads.take(upload)?,
            None => Vec::new(),
        };
        let Some(number) = self.blobs.keep(payload as usize) else {
            for part in parts {
                self.blobs.release(part);
            }
            return None;
        };

        let mut position = None;
        if let Some(key) = &unique
            && self.state.competes(has_failed)
        {
            position = self.free_key(queue, key, role.as_ref(), held);
        }

        let role = role.map(Box::new);
        let flags = supplement.into();
        let reason = past.as_mut().and_then(|past| past.reason.take());
        let details = Details { unique, reason, parts: parts.into(), remember, role, flags };
        let mut job = Job {
            id: id.0.to_le_bytes(),
            queue,
            pushed_at: self.wall,
            phase: Phase::Waiting,
            time: self.state.now,
            attempts: 0,
            misses: 0,
            is_counted: false,
            loans: 0,
            details: details.unless_empty(),
        };
        make_ready_after(&mut job, self.state.now, delay);
        if let Some(past) = past {
            job.pushed_at = past.pushed_at;
            job.attempts = past.attempts;
            if past.is_failed {
                job.phase = Phase::Failed;
                job.time = self.state.now;
            }
        }

        let PushOptions { priority, group, expires_in, .. } = options;
        let expires = expires_in.map_or(Options::NEVER, |time| self.state.now.saturating_add(time));

        // A job that has had attempts in another queue has begun.
        let is_started = group.is_some() && job.attempts > 0 && job.phase != Phase::Failed;
        let options = Options { priority, group, expires, is_started, is_cancelled: false };

        batch_rules::on_added(self.state, number, &mut job, position);
        let phase = job.phase;
        self.insert(number, job, options);
        if let Some(retries) = retries {
            self.state.jobs.update_retries(number, |stored| *stored = *retries);
        }
        if supplement != Supplement::default() {
            self.apply_supplement(number, phase, supplement);
        }

        self.tally(queue).pushed += 1;
        Some(number)
    }

    /// Applies those parts of a new job's supplement that its details do not have.
    fn apply_supplement(&mut self, number: JobNumber, phase: Phase, supplement: Supplement) {
        // Both times are rounded down. Without the last second, the failure could seem older than it is.
        let failed_at = supplement.background.failed_at.unwrap_or(self.wall);
        let earlier = self.wall.saturating_sub(failed_at).saturating_sub(1);
        if let Some(stay) = Stay::of_arrival(phase, supplement.background, self.state.now, earlier)
        {
            self.state.jobs.set_stay(number, stay);
        }

        // The batch of a follow-up may have ended before this push.
        if supplement.needs_complete_batch {
            batch_rules::hold_back_if_incomplete(self, number);
        }
    }

    /// Puts a job into the tables, and counts its content.
    pub(super) fn insert(&mut self, number: JobNumber, job: Job, options: Options) {
        let size = job.blobs(number).map(|blob| self.blobs.size(blob)).sum();
        self.state.jobs.usages.add(job.queue, Usage::disk(size));
        self.state.jobs.insert(number, job, options);
    }

    /// Returns whether adding a job removes the one that has its key.
    fn would_replace(&self, queue: QueueNumber, new: &NewJob, held: Option<JobNumber>) -> bool {
        let holder = new.unique.as_deref().and_then(|key| self.state.key_holder(queue, key));
        holder.is_some_and(|(number, job)| self.is_replaceable(number, job, held))
    }

    /// Returns whether a push with the key of this job removes it. `held` is a lent job that no worker has.
    fn is_replaceable(&self, number: JobNumber, job: &Job, held: Option<JobNumber>) -> bool {
        // No worker can have a job that this entry has lent.
        job.is_replaceable(|| {
            held == Some(number) || self.applied.lent.contains(&(job.queue, number))
        })
    }

    /// Removes the job that holds this key, for a new one with this role. If a worker may have it, or if it has failed, it
    /// only loses the key. Returns the position in their batch that the new job takes over.
    fn free_key(
        &mut self,
        queue: QueueNumber,
        key: &str,
        role: Option<&Role>,
        held: Option<JobNumber>,
    ) -> Option<u64> {
        let (number, job) = self.state.key_holder(queue, key)?;
        if !self.is_replaceable(number, job, held) {
            self.state.jobs.drop_key(number);
            return None;
        }

        let position = batch_rules::position_for_replacement(self.state, number, role);
        self.finish(number, End::Cancelled);
        position
    }

    /// Lets a failed job that is retried hold its key again. If another job holds that by now, it runs without.
    fn reclaim_key(&mut self, queue: QueueNumber, number: JobNumber) {
        let Some(key) = self.state.jobs.get(number).and_then(Job::unique).map(String::from) else {
            return;
        };
        self.sweep_key(queue, &key);

        if let Some((holder, _)) = self.state.key_holder(queue, &key) {
            // A cancelled job is over for users.
            if !self.state.jobs.options(holder).is_cancelled {
                return self.state.jobs.drop_key(number);
            }
            self.state.jobs.drop_key(holder);
        }
        self.state.jobs.take_key(number);
    }

    /// Cancels a job, and returns its status afterwards. `running` is the job's number if a worker may have it.
    fn cancel(&mut self, queue: &Namespace, id: JobId, running: Option<JobNumber>) -> JobStatus {
        let Some(queue) = self.state.number_of(queue) else {
            return JobStatus::Unknown;
        };

        match self.state.jobs.by_id(queue, id) {
            Some((number, job)) if job.phase == Phase::Lent && running == Some(number) => {
                // The job stays until its worker has stopped it.
                self.state.jobs.update(number, |_, options| options.is_cancelled = true);
                JobStatus::Running
            }
            Some((number, _)) => {
                self.finish(number, End::Cancelled);
                JobStatus::Cancelled
            }
            None => match self.state.agreed_end_of(queue, id, self.state.now) {
                Some(end) => end.into(),
                None => JobStatus::Unknown,
            },
        }
    }

    /// Cancels all jobs of a group. `held` are the lent jobs that no worker has.
    fn cancel_group(&mut self, queue: &Namespace, group: &str, held: Vec<JobNumber>) -> Outcome {
        let Some(queue) = self.state.number_of(queue) else {
            return Outcome::NoQueue;
        };

        // A tombstone covers no lent jobs, so they are cancelled one by one. No worker can have a job that this entry
        // has lent.
        let idle: BTreeSet<_> = self.applied.lent.iter().map(|(_, job)| *job).chain(held).collect();
        let lent: Vec<_> = self.state.jobs.of_group(queue, group, Phase::Lent, 0).collect();
        let mut cancelled = 0;
        for number in lent {
            cancelled += usize::from(!self.state.jobs.options(number).is_cancelled);
            if idle.contains(&number) {
                self.finish(number, End::Cancelled);
            } else {
                self.state.jobs.update(number, |_, options| options.is_cancelled = true);
                // A later push with its key is a new job.
                self.state.jobs.drop_key(number);
            }
        }

        // The other jobs can be too many for one entry. They die at once, and are swept over time.
        let jobs = &mut self.state.jobs;
        let before = jobs.total(queue);
        // `Jobs::end` would not do here, because it can be lower on a member that has loaded a checkpoint.
        let end = jobs.last_of(queue).map_or(0, |last| last.saturating_add(1));
        jobs.add_tombstone(queue, group, end);
        cancelled += before.saturating_sub(jobs.total(queue));

        if cancelled > 0 {
            restore::on_removed(self, queue);
        }
        self.mark_changed(queue);
        Outcome::Changed { jobs: cancelled.try_into().unwrap_or(u32::MAX), rest: None }
    }

    /// Removes the next dead jobs.
    fn sweep(&mut self) {
        let dead: Vec<_> = self.state.jobs.dead().take(MAX_SWEPT).collect();
        self.finish_all(&dead, End::Cancelled);
    }

    /// Removes the dead jobs that are in the way of a new one with this id and key.
    pub(super) fn sweep_ahead(&mut self, queue: QueueNumber, id: JobId, key: Option<&str>) {
        if let Some(number) = self.state.jobs.dead_with_id(queue, id) {
            self.finish(number, End::Cancelled);
        }
        if let Some(key) = key {
            self.sweep_key(queue, key);
        }
    }

    fn sweep_key(&mut self, queue: QueueNumber, key: &str) {
        if let Some(number) = self.state.jobs.dead_with_key(queue, key, self.state.format) {
            self.finish(number, End::Cancelled);
        }
    }

    pub(super) fn lend(&mut self, number: JobNumber, is_counted: bool) {
        let Some(queue) = self.queue_if(number, &[Phase::Waiting]) else {
            return;
        };

        self.mark_changed(queue);
        self.state.jobs.update(number, |job, _| {
            job.phase = Phase::Lent;
            job.is_counted = is_counted;
            job.loans = job.loans.wrapping_add(1);
        });
        self.applied.lent.push((queue, number));
    }

    /// Ends the loan of a job that is not done.
    fn take_back(&mut self, number: JobNumber, how: Return) {
        let Some(queue) = self.queue_if(number, &[Phase::Lent]) else {
            return;
        };

        // A cancelled job has only stayed for its worker to stop it.
        if self.state.jobs.options(number).is_cancelled {
            self.finish(number, End::Cancelled);
            return;
        }

        self.note_loan_ended(queue);
        if how != Return::Unbegun {
            self.note_group_loan_ended(number);
        }

        // A job counts up to 255 attempts by itself. From format 2 on, its retry options count the rest.
        let is_attempt = how.is_attempt();
        let is_saturated = self.state.jobs.get(number).is_some_and(|job| job.attempts == u8::MAX);
        if is_attempt && is_saturated && self.state.format >= Format::Two {
            self.state.jobs.update_retries(number, |retries| {
                retries.overflow = retries.overflow.saturating_add(1);
            });
        }

        let has_failed = how.is_failure();
        let tally = self.tally(queue);
        tally.attempts_failed += u64::from(is_attempt);
        tally.failed += u64::from(has_failed);
        if has_failed {
            batch_rules::before_change(self.state, number, Progress::Failed);
            self.applied.ended.push(number);
        }

        // A job that may have begun holds up a group that runs one job at a time, until it is over or has failed.
        let is_started = match how {
            Return::Unbegun => self.state.jobs.options(number).is_started,
            _ => !has_failed,
        };
        let State { now, format, .. } = *self.state;
        let stay = stay_after(&how, now, self.wall).filter(|_| format >= Format::Four);
        self.state.jobs.update(number, |job, options| {
            options.is_started = is_started && options.group.is_some();
            apply_return(job, how, now, format);
        });
        if let Some(stay) = stay {
            self.state.jobs.set_stay(number, stay);
        }
    }

    /// Notes that a loan has ended, so that the next leader knows how long ago the last job of the queue began.
    fn note_loan_ended(&mut self, queue: QueueNumber) {
        if let Some(throttle) = self.state.throttles.get_mut(&queue) {
            throttle.settled_at = Some(self.state.now);
        }
    }

    /// Notes that the loan of a job ends, so that the next leader can keep the rate of the job's group. Does nothing for
    /// a job that is not lent.
    fn note_group_loan_ended(&mut self, number: JobNumber) {
        if !self.state.group_rates.rates.is_empty()
            && let Some(queue) = self.queue_if(number, &[Phase::Lent])
        {
            let group = self.state.jobs.options(number).group_key();
            self.state.group_rates.on_loan_ended(queue, group, self.state.now);
        }
    }

    /// Makes a failed or delayed job ready, with all its attempts and no expiry. Returns whether there is such a job.
    fn retry(&mut self, number: JobNumber) -> bool {
        let now = self.state.now;
        let Some(queue) = self.queue_if(number, &[Phase::Failed, Phase::Delayed]) else {
            return false;
        };
        // Only the end of its batch makes a follow-up ready.
        if self.state.jobs.get(number).and_then(Job::awaited_batch).is_some() {
            return false;
        }

        // A restore can have opened the batch of a failed follow-up again.
        let must_wait = batch_rules::must_wait(self.state, number);

        if self.state.format >= Format::Four && self.queue_if(number, &[Phase::Failed]).is_some() {
            self.reclaim_key(queue, number);
            batch_rules::reopen_for_member(self, number);
        }

        batch_rules::before_change(self.state, number, Progress::Unfinished);
        self.mark_changed(queue);
        self.state.jobs.update(number, |job, options| {
            job.attempts = 0;
            job.misses = 0;
            options.expires = Options::NEVER;
            job.set_reason(None, None);
            if must_wait {
                job.wait_for_batch();
            } else {
                make_ready_after(job, now, 0);
            }
        });
        if must_wait {
            batch_rules::note_waiting(self.state, number);
        }
        self.state.jobs.update_retries(number, |retries| retries.overflow = 0);
        true
    }

    fn run_now(&mut self, queue: &Namespace, id: JobId) -> Outcome {
        let Some(queue) = self.state.number_of(queue) else {
            return Outcome::NoQueue;
        };
        let Some((number, job)) = self.state.jobs.by_id(queue, id) else {
            return Outcome::OK;
        };
        if job.phase != Phase::Delayed || job.awaited_batch().is_some() {
            return Outcome::OK;
        }

        self.end_delay(queue, number);
        Outcome::Changed { jobs: 1, rest: None }
    }

    /// Makes a delayed job ready.
    pub(super) fn end_delay(&mut self, queue: QueueNumber, number: JobNumber) {
        let now = self.state.now;
        self.state.jobs.update(number, |job, _| make_ready_after(job, now, 0));
        self.mark_changed(queue);
    }

    /// Removes a job in any phase, as a worker that was considered lost can still complete it.
    pub(super) fn finish(&mut self, number: JobNumber, end: End) {
        self.finish_all(&[number], end);
    }

    /// Removes jobs, and records their outcomes together. Returns how many of the jobs were there.
    fn finish_all(&mut self, jobs: &[JobNumber], end: End) -> u32 {
        let mut outcomes = Vec::with_capacity(jobs.len());
        let mut found = 0;
        for job in jobs {
            let is_found = self.remove(*job, end, &mut outcomes);
            found += u32::from(is_found);
        }

        self.state.outcomes.insert_all(&outcomes);
        found
    }

    /// Removes a job, and returns whether it was there. The caller must move `outcomes` into the state.
    fn remove(&mut self, number: JobNumber, end: End, outcomes: &mut Vec<Ended>) -> bool {
        // These steps look the job up, so they precede its removal.
        self.note_group_loan_ended(number);
        let is_dead = self.state.jobs.is_dead(number);
        let end = if is_dead { End::Cancelled } else { end };
        let cancelled = self.state.jobs.cancelled();
        let is_cancelled = !cancelled.is_empty() && cancelled.contains(&number);
        let Some(job) = self.state.jobs.remove(number) else {
            return false;
        };
        self.applied.ended.push(number);
        batch_rules::on_removed(self, number, &job, end);

        let freed = job.blobs(number).map(|blob| self.blobs.release_sized(blob)).sum();
        let state = &mut *self.state;
        state.jobs.usages.subtract(job.queue, Usage::disk(freed));

        if let Some(last_end) = state.last_jobs.get_mut(&(job.queue, job.id())) {
            *last_end = Some(end);
        }

        // The outcome replaces that of any earlier job with this id, whichever table has it. That of a dead job goes
        // into `swept`, so that the cancellation of a large group does not evict the outcomes of all other jobs.
        let keep = state.queues.get(&job.queue).map_or(0, |queue| queue.settings.keep_outcomes());
        let key = (job.queue, job.id);
        let until = state.now.saturating_add(keep);
        state.spared.remove(key);
        if is_dead {
            state.outcomes.remove(key);
            state.swept.insert(key, end, until);
        } else {
            state.swept.remove(key);
            outcomes.push(((until, key), end));
        }

        // Whoever cancels a job can push its id again, even if its worker has still completed it.
        let is_done = end == End::Done && !is_cancelled;
        if let Some(time) = time_to_remember(&job, is_done) {
            // `now` is rounded down, which the extra millisecond makes up for.
            let until = state.now.saturating_add(time).saturating_add(1);
            state.remembered.insert(key, end, until);
        }

        if job.phase == Phase::Lent {
            self.note_loan_ended(job.queue);
        }
        // If the queue is being restored, it lacks a job of its backup from here on. A dead job was noted when its
        // group was cancelled. An expired one would expire in a new restore, too.
        if !is_dead && end != End::Expired {
            restore::on_removed(self, job.queue);
        }

        let tally = self.tally(job.queue);
        match end {
            End::Done => tally.done += 1,
            End::Cancelled => tally.cancelled += 1,
            End::Expired => tally.expired += 1,
        }
        true
    }

    /// Removes expired jobs, makes delayed ones ready, and forgets what is too old.
    fn expire(&mut self) {
        let now = self.state.now;

        for _ in 0..MAX_EXPIRIES {
            match self.state.jobs.first_expiry() {
                Some((expires, number)) if expires <= now => self.finish(number, End::Expired),
                _ => break,
            }
        }

        for _ in 0..MAX_EXPIRIES {
            let number = match self.state.jobs.first_due() {
                Some((due, number)) if due <= now => number,
                _ => break,
            };
            if let Some(queue) = self.queue_if(number, &[Phase::Delayed]) {
                self.mark_changed(queue);
                self.state.jobs.update(number, |job, _| job.phase = Phase::Waiting);
            } else {
                // The job is dead. It must not become ready, as its tombstone counts it among the delayed jobs.
                self.finish(number, End::Cancelled);
            }
        }

        while let Some((due, upload)) = self.state.uploads.first_due()
            && due <= now
        {
            self.state.uploads.abandon(upload, self.blobs);
        }

        // Outcomes that are evicted before their time move on to `spared` if their queue has few. Remembered ids have
        // no limit on their number.
        let forgotten = self.state.outcomes.prune(now, MAX_EXPIRIES, MAX_OUTCOMES);
        self.state.spared.spare(&forgotten, &self.state.outcomes, now);
        self.state.remembered.prune(now, MAX_EXPIRIES, usize::MAX);
        self.state.remembered_sweep.step(&mut self.state.remembered, &self.state.queues);
        self.state.swept.prune(now, MAX_EXPIRIES, MAX_SWEPT_OUTCOMES);
        self.state.group_rates.prune(now, MAX_EXPIRIES);
        self.state.receipts.prune(now, MAX_EXPIRIES);
    }

    /// Returns the queue of a job that is in one of these phases, and not dead.
    fn queue_if(&self, number: JobNumber, phases: &[Phase]) -> Option<QueueNumber> {
        self.state
            .jobs
            .get(number)
            .filter(|job| phases.contains(&job.phase) && !self.state.jobs.is_dead(number))
            .map(|job| job.queue)
    }

    pub(super) fn mark_changed(&mut self, queue: QueueNumber) {
        self.applied.changed.entry(queue).or_default();
    }

    /// Notes that a queue changes, and returns its counts for this entry.
    pub(super) fn tally(&mut self, queue: QueueNumber) -> &mut Tally {
        self.applied.changed.entry(queue).or_default()
    }
}

/// Returns the outcome of a push that this job is in the way of.
pub(super) fn known(job: &Job) -> Outcome {
    Outcome::Known { id: job.id(), state: Some(job.phase.idle_state()) }
}

/// Returns how long the id of a job that has left its queue stays taken.
fn time_to_remember(job: &Job, is_done: bool) -> Option<Millis> {
    let details = job.details.as_ref()?;
    if details.remember > 0 {
        return Some(details.remember);
    }
    (details.flags.has_chosen_id && is_done).then_some(KEEP_CHOSEN_ID)
}

/// Returns the stay of a job that is delayed or has failed after this return. `wall` is in seconds since 1970.
fn stay_after(how: &Return, now: Millis, wall: u32) -> Option<Stay> {
    let (delay, is_retrying) = match *how {
        Return::Unbegun | Return::Missing => return None,
        Return::Fail { .. } | Return::FailWithoutCause { .. } => return Some(Stay::failed(wall)),
        Return::Snoozed { delay } => (delay, false),
        Return::Retry { delay, .. }
        | Return::RetryWithoutCause { delay, .. }
        | Return::Postponed { delay }
        | Return::Unreadable { delay } => (delay, true),
    };
    (delay > 0).then_some(Stay::Delayed { since: now, is_retrying })
}

/// Moves a lent job to its next phase.
fn apply_return(job: &mut Job, how: Return, now: Millis, format: Format) {
    if how.is_attempt() {
        job.attempts = job.attempts.saturating_add(1);
        job.misses = 0;
    }

    match how {
        Return::Snoozed { delay } | Return::Postponed { delay } => {
            make_ready_after(job, now, delay)
        }
        Return::Unbegun => job.phase = Phase::Waiting,
        Return::Missing => {
            job.phase = Phase::Waiting;
            job.misses = job.misses.saturating_add(1);
        }
        Return::Unreadable { delay } => {
            let cause = (format >= Format::Four).then_some(JobCause::Unreadable);
            job.set_reason(Some(UNREADABLE.into()), cause);
            make_ready_after(job, now, delay);
        }
        Return::Retry { delay, reason, cause } => {
            job.set_reason_of_retry(reason, cause);
            make_ready_after(job, now, delay);
        }
        Return::RetryWithoutCause { delay, reason } => {
            job.set_reason(Some(reason), None);
            make_ready_after(job, now, delay);
        }
        Return::Fail { reason, cause } => job.fail(reason, Some(cause), now),
        Return::FailWithoutCause { reason } => job.fail(reason, None, now),
    }
}

/// Makes a job ready after a delay, or at once if that is 0.
fn make_ready_after(job: &mut Job, now: Millis, delay: Millis) {
    if delay == 0 {
        job.phase = Phase::Waiting;
        job.time = now;
    } else {
        job.phase = Phase::Delayed;
        // `now` is rounded down, so without the extra millisecond the delay could end too early.
        job.time = now.saturating_add(delay).saturating_add(1);

        // For a follow-up, the last of all times means that it waits for its batch.
        if matches!(job.role(), Some(Role::FollowUp(_))) {
            job.time = job.time.min(Options::NEVER - 1);
        }
    }
}
