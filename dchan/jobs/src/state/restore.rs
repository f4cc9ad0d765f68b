//! Applies the steps of a restore (rule `restore-queues`).
//!
//! The first record of a queue pauses and *marks* it. The mark counts the records, so each is applied once and in its
//! order, however often the restore is repeated. The queue refuses pushes until it is whole. Its schedules do not tick
//! until a resume removes the mark.
//!
//! A *record* is one item of a backup: the settings of a queue, a schedule, a subscription, a batch, a job or a part
//! of it, or a remembered id. A queue is *whole* once it has all its records.

use dchan_core::{JobId, Namespace};
use serde::{Deserialize, Serialize};

use super::{
    Batch, Job, Options, Phase, QueueNumber, ScheduleKey, State, apply::Applier, batch_rules,
    batches::FollowUp, details::Details, stays::Stay, topics,
};
use crate::{
    JobState,
    entry::{
        Background, Format, JobNumber, LastTick, Millis, Outcome, RestorePosition, Role,
        backup::{JobRecord, Record, SavedBatch, SavedJob, SavedQueue, SavedRole, SavedSchedule},
    },
    options::retry::Retries,
};

/// How far the restore of a queue is.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Mark {
    /// The first record that the queue lacks.
    pub(super) next: RestorePosition,
    /// The queue has all its records.
    pub(super) is_whole: bool,
    /// Jobs were removed or could run, so the count of the records does not tell what the queue has.
    pub(super) is_changed: bool,
    /// The queue is paused in the backup, or an operator has paused it since.
    pub(super) was_paused: bool,
    /// The blobs with the first parts of the next job.
    pub(super) parts: Vec<u64>,
}

/// A queue while records are added to it.
struct Filler<'a, 'b> {
    applier: &'a mut Applier<'b>,
    name: Namespace,
    queue: QueueNumber,
    /// A copy, which is put into the state after the last record.
    mark: Mark,
    /// The present time in milliseconds since 1970, which is how the records give their times.
    wall: Millis,
    /// The follow-ups that were left out, because their batches have others.
    skipped: u32,
}

/// Adds those of the records that the queue lacks. They begin at the position `at`, and their contents are the entry's
/// payloads from the index `payload` on.
pub(super) fn add(
    applier: &mut Applier<'_>,
    name: Namespace,
    at: RestorePosition,
    records: Vec<Record>,
    mut payload: u32,
    wall: Millis,
) -> Outcome {
    let (queue, mark) = match find_mark(applier, &name, at) {
        Ok(found) => found,
        Err(refusal) => return refusal,
    };

    // A repeat begins with records that the queue has already. They are skipped, and so are their payloads.
    let known = mark.next.record - at.record;
    let mut filler = Filler { applier, name, queue, mark, wall, skipped: 0 };
    let mut outcome = Outcome::OK;
    for (index, mut record) in (0..).zip(records) {
        let has_content = record.content_mut().is_some();
        if index >= known {
            if let Err(refusal) = filler.add(record, payload) {
                outcome = refusal;
                break;
            }
            filler.mark.next.record += 1;
        }
        payload = payload.saturating_add(has_content.into());
    }

    // The mark is stored after a refusal too, because the records before that have been added.
    let Filler { mark, skipped, .. } = filler;
    applier.state.restores.insert(queue, mark);
    applier.mark_changed(queue);

    if outcome == Outcome::OK && skipped > 0 {
        return Outcome::FollowUpsSkipped(skipped);
    }
    outcome
}

/// Returns the queue and its mark, if the records from `at` on fit there.
fn find_mark(
    applier: &mut Applier<'_>,
    name: &Namespace,
    at: RestorePosition,
) -> Result<(QueueNumber, Mark), Outcome> {
    // Only the first record creates the queue.
    let queue = match at.record {
        0 => applier.open(name.clone()).ok_or(Outcome::TooManyQueues)?,
        _ => applier.state.number_of(name).ok_or(Outcome::NoQueue)?,
    };

    if let Some(mark) = applier.state.restores.get(&queue) {
        if mark.next.backup != at.backup {
            return Err(Outcome::Restoring);
        }
        let leaves_no_gap = at.record <= mark.next.record;
        if leaves_no_gap && !mark.is_changed {
            return Ok((queue, mark.clone()));
        }
    }

    // There is no restore to go on with. A new one needs the first record, and an empty queue.
    if at.record > 0 {
        return Err(Outcome::NoQueue);
    }
    if applier.state.jobs.total(queue) > 0 {
        return Err(Outcome::HasJobs);
    }

    remove_mark(applier, queue);
    let mark =
        Mark { next: at, is_whole: false, is_changed: false, was_paused: false, parts: Vec::new() };
    Ok((queue, mark))
}

/// Removes the mark of a queue, with the parts of a job whose own record has not come.
pub(super) fn remove_mark(applier: &mut Applier<'_>, queue: QueueNumber) {
    let Some(mark) = applier.state.restores.remove(&queue) else {
        return;
    };
    for part in mark.parts {
        applier.blobs.release(part);
    }
}

/// Notes that a queue loses jobs. If it has a mark, a repeat of its restore must begin anew.
pub(super) fn on_removed(applier: &mut Applier<'_>, queue: QueueNumber) {
    if let Some(mark) = applier.state.restores.get_mut(&queue) {
        mark.is_changed = true;
    }
}

/// Notes that a queue is whole, if it has exactly the records before `end`.
pub(super) fn complete(
    applier: &mut Applier<'_>,
    name: &Namespace,
    end: RestorePosition,
) -> Outcome {
    let state = &mut *applier.state;
    let Some(queue) = state.number_of(name) else {
        return Outcome::NoQueue;
    };
    let Some(mark) = state.restores.get_mut(&queue) else {
        return Outcome::NoQueue;
    };
    // Clients take `NoQueue` to mean that the queue was changed or deleted during its restore.
    if mark.next != end || mark.is_changed {
        return Outcome::NoQueue;
    }

    mark.is_whole = true;
    Outcome::OK
}

/// Ends the restore of a queue that is whole. It stays paused only if its mark says so.
pub(super) fn resume(applier: &mut Applier<'_>, name: &Namespace) -> Outcome {
    let state = &mut *applier.state;
    let Some(queue) = state.number_of(name) else {
        return Outcome::NoQueue;
    };
    if state.is_restoring(queue) {
        return Outcome::Restoring;
    }
    let Some(mark) = state.restores.remove(&queue) else {
        return Outcome::OK;
    };

    // The ticks that were missed since the backup are not made up.
    for (key, schedule) in state.schedules.iter_mut().filter(|(key, _)| key.queue == queue) {
        schedule.skip_missed(state.now);
        applier.applied.schedules.push(key.clone());
    }

    applier.change_queue(queue, |queue| queue.is_paused = mark.was_paused)
}

impl Filler<'_, '_> {
    fn add(&mut self, record: Record, payload: u32) -> Result<(), Outcome> {
        match record {
            Record::Queue(saved) => {
                self.set_queue(*saved);
                self.applier.state.batches.begin_range(self.wall);
            }
            Record::Schedule(saved) => self.add_schedule(*saved)?,
            Record::Part(_) => {
                let part = self.keep(payload)?;
                self.mark.parts.push(part);
            }
            Record::Job(..) | Record::JobWithRole(..) | Record::JobWithSupplement(..) => {
                if let Some(job) = record.into_job() {
                    self.add_job(job, payload)?;
                }
            }
            Record::Batch(id, saved, pages) => {
                self.add_batch(id, &saved);
                if self.is_same_batch(id, &saved) {
                    let state = &mut *self.applier.state;
                    state.batches.add_queue(id, self.queue);
                    for (first, page) in &pages {
                        state.batches.merge(id, state.now, *first, page);
                    }
                }
            }
            Record::Subscription { pattern, may_miss } => {
                let outcome =
                    topics::subscribe(self.applier, self.name.clone(), &pattern, may_miss);
                if outcome != Outcome::OK {
                    return Err(outcome);
                }
            }
            Record::Remembered(id, end, until) => {
                let until = self.raft_time(until);
                let key = (self.queue, id.0.to_le_bytes());
                self.applier.state.remembered.insert(key, end, until);
            }
        }
        Ok(())
    }

    fn set_queue(&mut self, saved: SavedQueue) {
        self.mark.was_paused = saved.is_paused;
        let clears_others = true;
        self.applier
            .set_limits(self.name.clone(), saved.limits, clears_others, saved.group_rate);
        self.applier.change_queue(self.queue, |queue| {
            queue.settings = saved.settings;
            queue.is_paused = true;
        });

        // The mark pauses the schedules that the queue has already, which the leader must learn.
        let paused = self.applier.state.schedules_of(self.queue).map(|(key, _)| key.clone());
        self.applier.applied.schedules.extend(paused);
    }

    fn add_schedule(&mut self, saved: SavedSchedule) -> Result<(), Outcome> {
        let key = ScheduleKey { queue: self.queue, name: saved.name.clone() };
        let declared =
            self.applier.declare_schedule(self.name.clone(), saved.name, saved.recurring);
        self.applier.set_last_job(&key, saved.last_job);

        // If the schedule is not there, the outcome of its declaration says why.
        let state = &mut *self.applier.state;
        let schedule = state.schedules.get_mut(&key).ok_or(declared)?;
        schedule.is_paused = saved.is_paused;

        // The last tick can precede the start of the Raft group's clock, so it is given as a time that has elapsed.
        schedule.last = LastTick { time: state.now, wall: None };
        schedule.elapsed = self.wall.saturating_sub(saved.last_tick);

        if let Some(job) = saved.last_job {
            state.last_jobs.insert((self.queue, job), saved.last_end);
        }
        Ok(())
    }

    fn add_job(&mut self, record: JobRecord, payload: u32) -> Result<(), Outcome> {
        let saved = *record.job;
        let role = record.role.map(|role| *role);
        let SavedJob { id, unique, reason, remember, priority, group, .. } = saved;
        let queue = self.queue;

        self.applier.sweep_ahead(queue, id, unique.as_deref());
        let state = &*self.applier.state;
        let key = unique.as_deref().filter(|_| state.competes(saved.state == JobState::Failed));
        let is_taken = state.jobs.by_id(queue, id).is_some()
            || key.is_some_and(|key| state.key_holder(queue, key).is_some());
        if is_taken {
            return Err(Outcome::HasJobs);
        }

        // A batch has one follow-up. If another queue has it, that has replaced this one since the backup.
        if let Some(SavedRole { role: Role::FollowUp(batch), .. }) = role
            && let FollowUp::Stored(_) = batch_rules::living_follow_up(self.applier, batch)
        {
            for part in self.mark.parts.drain(..) {
                self.applier.blobs.release(part);
            }
            self.skipped += 1;
            return Ok(());
        }

        if let Some((id, batch)) = role.as_ref().and_then(SavedRole::batch_with_id) {
            self.add_batch(id, batch);
        }
        if let Some(id) = role.as_ref().and_then(SavedRole::unfinished_batch) {
            batch_rules::reopen(self.applier, id)?;
        }

        let number = self.keep(payload)?;

        // A job whose delay has passed since the backup is ready. Only a delayed job has a time in the future.
        let (phase, time) = match saved.state {
            JobState::Delayed if saved.time > self.wall => (Phase::Delayed, saved.time),
            JobState::Failed => (Phase::Failed, saved.time.min(self.wall)),
            _ => (Phase::Waiting, saved.time.min(self.wall)),
        };
        let parts = std::mem::take(&mut self.mark.parts);
        let flags = record.supplement.into();
        let details = Details { unique, reason, parts: parts.into(), remember, role: None, flags };
        let mut job = Job {
            id: id.0.to_le_bytes(),
            queue,
            pushed_at: saved.pushed_at,
            phase,
            time: self.raft_time(time),
            attempts: saved.attempts.try_into().unwrap_or(u8::MAX),
            misses: 0,
            is_counted: false,
            loans: saved.attempts,
            details: details.unless_empty(),
        };
        if let Some(role) = role {
            self.set_role(number, &mut job, role);
        }

        let expires = saved.expires.map_or(Options::NEVER, |time| self.raft_time(time));
        let is_started = saved.is_started && group.is_some() && phase != Phase::Failed;
        let options = Options { priority, group, expires, is_started, is_cancelled: false };
        let stay = self.stay_of(&job, time, record.supplement.background);
        self.applier.insert(number, job, options);
        if let Some(stay) = stay {
            self.applier.state.jobs.set_stay(number, stay);
        }

        // The job may have been done since the backup. Its id must still be free at once if it is cancelled now.
        if flags.has_chosen_id {
            self.applier.state.remembered.remove((queue, id.0.to_le_bytes()));
        }

        // A job counts up to 255 attempts by itself, and its retry options count the rest.
        let overflow = saved.attempts.saturating_sub(u8::MAX.into());
        let retries = Retries { overflow, ..saved.retries };
        self.applier.state.jobs.update_retries(number, |stored| *stored = retries);
        Ok(())
    }

    /// Returns the stay of a restored job, whose record has this `time` and this background.
    fn stay_of(&self, job: &Job, time: Millis, background: Background) -> Option<Stay> {
        let State { now, format, .. } = *self.applier.state;
        if format < Format::Four {
            return None;
        }

        // A failure can precede the start of the Raft group's clock.
        let earlier = self.wall.saturating_sub(time).saturating_sub(now) / 1000;
        Stay::of_arrival(job.phase, background, now, earlier.try_into().unwrap_or(u32::MAX))
    }

    /// Gives a job its role back, and enters it into its batch.
    fn set_role(&mut self, number: JobNumber, job: &mut Job, saved: SavedRole) {
        let (Role::Member(id) | Role::FollowUp(id)) = saved.role else {
            return job.set_role(saved.role);
        };
        let Some(batch) = &saved.batch else {
            return;
        };

        // The position of a member means nothing to another batch with the same id.
        let is_same_batch = self.is_same_batch(id, batch);
        let state = &mut *self.applier.state;
        if let Some(position) = saved.position
            && is_same_batch
            && state.batches.is_vacant(id, position)
        {
            job.set_role(saved.role);
            state.batches.rejoin(id, state.now, number, position, job.phase.into());
            return;
        }

        // Any other member is new to the batch, unless it has outlived its own.
        if saved.role == Role::FollowUp(id) || batch.ended_at.is_none() {
            job.set_role(saved.role);
            batch_rules::on_added(state, number, job, None);
        }
    }

    /// Adds a batch without its members, unless the cluster has one with this id.
    fn add_batch(&mut self, id: JobId, saved: &SavedBatch) {
        let since = self.raft_time(saved.ended_at.unwrap_or(self.wall));
        let mut batch = Batch::new(self.queue, saved.stamp, since);
        batch.is_closed = saved.is_closed;
        batch.has_ended = saved.ended_at.is_some();
        batch.is_restored = saved.ended_at.is_none();
        if saved.is_followed {
            batch.follow_up = FollowUp::Over;
        }

        self.applier.state.batches.insert(id, batch);
    }

    /// Returns whether the cluster's batch with this id is the one of the backup, however far either has got.
    fn is_same_batch(&self, id: JobId, saved: &SavedBatch) -> bool {
        self.applier
            .state
            .batches
            .get(id)
            .is_some_and(|batch| batch.stamp == saved.stamp)
    }

    /// Makes a blob of the entry's payload with this index, and returns its number.
    fn keep(&mut self, payload: u32) -> Result<u64, Outcome> {
        self.applier.blobs.keep(payload as usize).ok_or(Outcome::PartsMissing)
    }

    /// Converts milliseconds since 1970 to a time of the Raft group.
    fn raft_time(&self, wall: Millis) -> Millis {
        wall.saturating_add(self.applier.state.now).saturating_sub(self.wall)
    }
}
