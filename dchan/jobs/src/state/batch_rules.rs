//! Keeps the [batches](super::batches) in step with their jobs while an entry is applied, and ends them
//! (rule `batch-end`).
//!
//! A job changes the counts of its batch when it is added, fails for good, is retried after that, or is removed. The
//! [`Applier`] does each of these in one place, from which it calls this module.
//!
//! A batch is *incomplete* if members have failed or were removed. At its end, a follow-up that
//! [needs all of them](Job::needs_complete_batch) is *held back*: it fails without an attempt. Any other is *released*.
//! Until then, the retry of a failed member reopens the batch.

use dchan_core::{JobId, internal::counted};

use super::{
    End, Job, Phase, State,
    apply::{Applier, known},
    batches::{Batch, FollowUp, Stage},
    stays::Stay,
};
use crate::{
    BatchCounts,
    entry::{Format, JobCause, JobNumber, Millis, Outcome, Progress, Role},
};

/// The number of batches that one entry resumes or forgets, so that none holds the state's lock for long.
pub(crate) const MAX_BATCHES_AT_ONCE: usize = 10_000;

/// Returns the outcome of a push whose batch does not take it, and `None` if the push goes on.
pub(super) fn check_push(applier: &mut Applier<'_>, id: JobId, role: &Role) -> Option<Outcome> {
    match *role {
        Role::Member(batch) if applier.state.batches.get(batch)?.has_ended => {
            Some(Outcome::BatchEnded)
        }
        Role::FollowUp(batch) => match living_follow_up(applier, batch) {
            FollowUp::Missing => None,
            FollowUp::Stored(number) => applier.state.jobs.get(number).map(known),
            FollowUp::Over => Some(Outcome::Known { id, state: None }),
        },
        Role::Member(_) | Role::Event(_) => None,
    }
}

/// Returns the position of a job that is about to be replaced by one with this role, if both are members of one batch. The
/// new job takes it over, so that the batch has lost no member.
pub(super) fn position_for_replacement(
    state: &State,
    replaced: JobNumber,
    role: Option<&Role>,
) -> Option<u64> {
    let &Role::Member(id) = role? else {
        return None;
    };
    let is_same_batch =
        state.jobs.get(replaced)?.role() == role && state.batches.get(id)?.has_member(replaced);
    if state.format < Format::Four || !is_same_batch {
        return None;
    }
    state.batches.members().positions.get(replaced).copied()
}

/// Enters a new job into its batch, which begins if it has not. A member can take over a vacant `position`. A follow-up
/// closes the batch, and waits for its end.
pub(super) fn on_added(state: &mut State, number: JobNumber, job: &mut Job, position: Option<u64>) {
    let State { batches, now, .. } = state;
    match job.role() {
        Some(&Role::Member(id)) => {
            batches.insert(id, Batch::new(job.queue, job.stamp(number), *now));
            batches.add_queue(id, job.queue);
            match position {
                Some(position) => batches.rejoin(id, *now, number, position, job.phase.into()),
                None => batches.join(id, *now, number, job.phase.into()),
            }
        }
        Some(&Role::FollowUp(id)) => {
            batches.insert(id, Batch::new(job.queue, job.stamp(number), *now));
            batches.update(id, *now, |batch| {
                batch.is_closed = true;
                batch.follow_up = FollowUp::Stored(number);
                if !batch.has_ended {
                    job.wait_for_batch();
                }
            });
        }
        Some(Role::Event(_)) | None => {}
    }
}

/// Counts a job that is about to fail for good, or to be retried.
pub(super) fn before_change(state: &mut State, number: JobNumber, to: Progress) {
    if let Some(job) = state.jobs.get(number)
        && let Some(&Role::Member(id)) = job.role()
    {
        state.batches.count(id, state.now, number, to);
    }
}

/// Counts a job that has left its queue.
pub(super) fn on_removed(applier: &mut Applier<'_>, number: JobNumber, job: &Job, end: End) {
    let now = applier.state.now;
    match job.role() {
        Some(&Role::Member(id)) => {
            // A failed member that is discarded stays failed. But a worker that was considered lost can complete it.
            let to = match end {
                End::Done => Progress::Done,
                _ if job.phase == Phase::Failed => Progress::Failed,
                End::Cancelled | End::Expired => Progress::Removed,
            };
            if job.phase == Phase::Failed && to == Progress::Done {
                reopen_unless_followed(applier, id, number);
            }
            applier.state.batches.leave(id, now, number, to);
        }
        Some(&Role::FollowUp(id)) => {
            let is_released = job.awaited_batch().is_none() && !job.is_held_back();
            let left = if is_released { FollowUp::Over } else { FollowUp::Missing };
            applier.state.batches.update(id, now, |batch| batch.follow_up = left);
        }
        Some(Role::Event(_)) | None => {}
    }
}

/// Ends the closed batches without unfinished members, and forgets the old ones. This comes last in an entry, so that a batch
/// does not end between the removal of a member and the addition of its replacement.
pub(super) fn conclude(applier: &mut Applier<'_>) {
    let now = applier.state.now;

    for _ in 0..MAX_BATCHES_AT_ONCE {
        let Some(id) = next_to_resume(applier.state) else {
            break;
        };
        applier.state.batches.update(id, now, |batch| batch.is_restored = false);
    }

    while let Some(id) = applier.state.batches.first_in(Stage::Ending) {
        end(applier, id);
    }

    for _ in 0..MAX_BATCHES_AT_ONCE {
        match next_to_expire(applier.state) {
            Some((expires, id)) if expires <= now => applier.state.batches.remove(id),
            _ => break,
        }
    }
}

/// Returns a restored batch that may go on. Its members can be in any queue, so it waits until all are resumed.
pub(super) fn next_to_resume(state: &State) -> Option<JobId> {
    if !state.restores.is_empty() {
        return None;
    }
    state.batches.first_in(Stage::Restored)
}

/// Returns the batch that is forgotten next, and when. None is while a restore may still bring its follow-up.
pub(super) fn next_to_expire(state: &State) -> Option<(Millis, JobId)> {
    if state.restores.values().any(|mark| !mark.is_whole) {
        return None;
    }
    state.batches.first_expiry()
}

/// Makes a batch wait for the jobs of a restore. If it has ended, it goes on, and a follow-up that is ready waits again.
pub(super) fn reopen(applier: &mut Applier<'_>, id: JobId) -> Result<(), Outcome> {
    if let FollowUp::Stored(number) = living_follow_up(applier, id)
        && let Some(job) = applier.state.jobs.get(number)
        && job.awaited_batch().is_none()
    {
        match job.phase {
            Phase::Lent => return Err(Outcome::FollowUpLent(job.id())),
            // It waits once it is retried.
            Phase::Failed if !job.is_held_back() => {}
            Phase::Waiting | Phase::Delayed | Phase::Failed => wait_again(applier, number),
        }
    }

    applier.state.batches.update(id, applier.state.now, |batch| {
        batch.has_ended = false;
        batch.is_restored = true;
    });
    Ok(())
}

/// Reopens the batch of a failed job that is about to be retried, unless its follow-up has been released.
pub(super) fn reopen_for_member(applier: &mut Applier<'_>, member: JobNumber) {
    if let Some(&Role::Member(id)) = applier.state.jobs.get(member).and_then(Job::role) {
        reopen_unless_followed(applier, id, member);
    }
}

fn reopen_unless_followed(applier: &mut Applier<'_>, id: JobId, member: JobNumber) {
    let batch = applier.state.batches.get(id);
    let has_ended = batch.is_some_and(|batch| batch.has_ended && batch.has_member(member));
    if !has_ended || applier.state.format < Format::Four {
        return;
    }

    match living_follow_up(applier, id) {
        FollowUp::Missing => {}
        FollowUp::Stored(number)
            if applier.state.jobs.get(number).is_some_and(Job::is_held_back) =>
        {
            wait_again(applier, number);
        }
        FollowUp::Stored(_) | FollowUp::Over => return,
    }
    applier
        .state
        .batches
        .update(id, applier.state.now, |batch| batch.has_ended = false);
}

/// Lets a follow-up that is not lent wait for its batch once more.
fn wait_again(applier: &mut Applier<'_>, number: JobNumber) {
    let Some(job) = applier.state.jobs.get(number) else {
        return;
    };

    applier.mark_changed(job.queue);
    applier.state.jobs.update(number, |job, options| {
        job.wait_for_batch();
        options.is_started = false;
    });
    note_waiting(applier.state, number);
}

/// Notes that a follow-up waits for its batch again from now on.
pub(super) fn note_waiting(state: &mut State, number: JobNumber) {
    if state.format >= Format::Four {
        state
            .jobs
            .set_stay(number, Stay::Delayed { since: state.now, is_retrying: false });
    }
}

/// Returns whether a job is the follow-up of a batch that has not ended.
pub(super) fn must_wait(state: &State, number: JobNumber) -> bool {
    let Some(&Role::FollowUp(id)) = state.jobs.get(number).and_then(Job::role) else {
        return false;
    };
    state.batches.get(id).is_some_and(|batch| !batch.has_ended)
}

fn end(applier: &mut Applier<'_>, id: JobId) {
    let follow_up = living_follow_up(applier, id);
    applier
        .state
        .batches
        .update(id, applier.state.now, |batch| batch.has_ended = true);

    if let FollowUp::Stored(number) = follow_up
        && let Some(job) = applier.state.jobs.get(number)
        && job.awaited_batch().is_some()
    {
        applier.end_delay(job.queue, number);
        hold_back_if_incomplete(applier, number);
    }
}

/// Lets a follow-up that has just become ready fail, if it needs a complete batch and has none.
pub(super) fn hold_back_if_incomplete(applier: &mut Applier<'_>, number: JobNumber) {
    let State { jobs, batches, now, .. } = &mut *applier.state;
    let Some(job) = jobs.get(number).filter(|job| job.needs_complete_batch()) else {
        return;
    };
    let Some(&Role::FollowUp(id)) = job.role() else {
        return;
    };
    let Some(batch) = batches.get(id).filter(|batch| batch.has_ended && !batch.is_complete())
    else {
        return;
    };

    let queue = job.queue;
    let BatchCounts { total, failed, removed, .. } = batch.counts();
    let members = counted(total, "member");
    let reason =
        format!("its batch is incomplete: of {members}, {failed} failed and {removed} removed");
    jobs.update(number, |job, _| job.fail(reason.into(), Some(JobCause::IncompleteBatch), *now));
    jobs.set_stay(number, Stay::failed(applier.wall));

    applier.tally(queue).failed += 1;
    applier.applied.ended.push(number);
}

/// Returns the follow-up of a batch. If that was cancelled with its group, it is swept first.
pub(super) fn living_follow_up(applier: &mut Applier<'_>, id: JobId) -> FollowUp {
    if let FollowUp::Stored(number) = follow_up_of(applier.state, id)
        && applier.state.jobs.is_dead(number)
    {
        applier.finish(number, End::Cancelled);
    }
    follow_up_of(applier.state, id)
}

fn follow_up_of(state: &State, id: JobId) -> FollowUp {
    state.batches.get(id).map_or(FollowUp::Missing, |batch| batch.follow_up)
}

/// Forgets a batch, unless a job depends on it.
pub(super) fn forget(state: &mut State, id: JobId) -> Outcome {
    match state.batches.get(id).map(Batch::stage) {
        None => Outcome::OK,
        Some(Stage::Idle | Stage::Ended) => {
            state.batches.remove(id);
            Outcome::Changed { jobs: 1, rest: None }
        }
        Some(_) => Outcome::BatchInUse,
    }
}

/// Forgets some of the batches that have ended and lost their follow-ups, or are abandoned. The outcome counts them.
pub(super) fn forget_unused(state: &mut State) -> Outcome {
    let ended = state.batches.in_stage(Stage::Ended);
    let abandoned = state.batches.idle().take_while(|(_, batch)| batch.is_abandoned(state.now));
    let unused: Vec<_> =
        ended.chain(abandoned).take(MAX_BATCHES_AT_ONCE).map(|(id, _)| id).collect();

    for id in &unused {
        state.batches.remove(*id);
    }
    Outcome::Changed { jobs: unused.len() as u32, rest: None }
}
