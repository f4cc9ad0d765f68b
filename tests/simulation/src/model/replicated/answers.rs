//! What a replicated queue says of its jobs was true at some time during the request (linearizability).

use std::{collections::BTreeMap, time::Duration};

use dchan::{JobCounts, JobId, JobStatus};

use super::{
    Period,
    attempts::{may_be_failed, may_be_forgotten},
    may_skip_time, must_answer,
    queue::{Answered, Job, Queue},
};
use crate::{
    history::{Answer, Change, Content, Effect, Kind, PushOptions, PushResult},
    model::{
        Verdict,
        facts::OpenEnd,
        require,
        timeline::{TRANSIT, meet},
    },
};

/// Later pushes can overtake a job from about this size on, because it is stored in parts (`docs/guarantees.md#order-of-jobs`).
const PARTED_BYTES: usize = 255 << 10;

pub(super) fn check(queue: &Queue<'_>) -> Verdict {
    for Answered { process, period, answer } in &queue.answers {
        let is_true = match answer {
            Answer::Failed(_) => !must_answer(queue.run, *process, period),
            Answer::Status(id, status) => is_status(queue, *id, *status, period),
            Answer::Counts(counts) => are_counts(queue, counts, period),
            Answer::Waiting(ids) => is_in_order(queue, ids),
            // The queue was open before the request, so only a recovery can have undone its creation.
            Answer::Unlisted => queue.run.timeline.may_rewind(&(Duration::ZERO..period.end)),
            Answer::Read(id, content) => is_content(queue, *id, *content, period),
            Answer::IsPaused(false) => queue.paused_since(period).is_none(),
            Answer::IsPaused(true) => may_be_paused(queue, period),
        };
        let name = queue.plan.name;
        require!(is_true, "{name} answers {answer:?} to {process:?} during {period:?}");
    }
    Ok(())
}

fn is_status(queue: &Queue<'_>, id: JobId, status: JobStatus, period: &Period) -> bool {
    let mut jobs = queue.jobs.iter().filter(|job| job.options.id == id);
    if PushOptions::is_shared(id) {
        return match status {
            JobStatus::Done | JobStatus::Cancelled | JobStatus::Unknown => {
                !jobs.any(|job| is_surely_present(job, period))
            }
            _ => jobs.any(|job| may_be_present(job, period)),
        };
    }
    jobs.all(|job| {
        may_have_status(queue, job, status, period) && may_follow(queue, job, status, period)
    })
}

fn may_have_status(queue: &Queue<'_>, job: &Job<'_>, status: JobStatus, period: &Period) -> bool {
    let (run, message) = (queue.run, job.message);
    let is_changed = queue.retries(job).any(|retry| retry.period.start <= period.end);
    let is_delayed = period.end < message.offered.at + job.options.delay
        && !is_changed
        && !may_skip_time(run, period.end);
    let is_idle = may_be_present(job, period) && !is_surely_running(queue, job, period);
    match status {
        // An outcome is kept for an hour.
        JobStatus::Unknown => {
            job.surely_present.start >= period.start
                || (job.surely_present.end <= period.end && may_skip_time(run, period.end))
        }
        JobStatus::Done => message.done().is_some_and(|done| done.at <= period.end),
        JobStatus::Cancelled => {
            is_idle_or_gone(queue, job, period)
                && queue.discards(job).any(|discard| discard.period.start <= period.end)
        }
        JobStatus::Failed => is_idle && !is_delayed && may_be_failed(queue, job, period.end),
        JobStatus::Waiting => is_idle && !is_delayed,
        JobStatus::Delayed => is_idle && may_be_delayed(queue, job, period),
        JobStatus::Running => {
            may_be_present(job, period) && !is_delayed && may_be_running(queue, job, period)
        }
        _ => false,
    }
}

fn is_idle_or_gone(queue: &Queue<'_>, job: &Job<'_>, period: &Period) -> bool {
    job.may_be_stored && !is_surely_running(queue, job, period)
}

/// Whether the status fits the earlier ones: a job that is over stays so, and a failed one waits for an operator.
fn may_follow(queue: &Queue<'_>, job: &Job<'_>, status: JobStatus, period: &Period) -> bool {
    let mut earlier = queue.states(job.options.id).filter(|(seen, _)| seen.end < period.start);
    earlier.all(|(seen, before)| match before {
        JobStatus::Done | JobStatus::Cancelled => status == before || status == JobStatus::Unknown,
        JobStatus::Failed if matches!(status, JobStatus::Waiting | JobStatus::Delayed) => {
            queue.retries(job).any(|retry| meet(&retry.period, &(seen.start..period.end)))
        }
        JobStatus::Unknown => true,
        _ => status != JobStatus::Unknown || may_skip_time(queue.run, period.end),
    })
}

fn may_be_delayed(queue: &Queue<'_>, job: &Job<'_>, period: &Period) -> bool {
    let message = job.message;
    period.start <= message.returned_at() + job.options.delay + TRANSIT
        || message.content.kind == Kind::Refunded
        || message
            .handouts
            .iter()
            .any(|one| one.has_failed() && one.ended_at() <= period.end)
        || !queue.run.timeline.is_calm(message.offered.at..period.end)
}

/// Whether a worker may have had the job, or it was on its way there or back.
fn may_be_running(queue: &Queue<'_>, job: &Job<'_>, period: &Period) -> bool {
    let (message, near) = (job.message, period.start.saturating_sub(TRANSIT)..period.end + TRANSIT);
    // A worker that closes returns the jobs that it has not begun.
    let may_hold = |worker: &OpenEnd| {
        let is_idle = worker.idle.as_ref().is_some_and(|idle| meet(idle, &near));
        near.contains(&worker.closing_at())
            || near.contains(&worker.opened.at)
            || (is_idle && near.start <= queue.run.timeline.end_of(worker.process))
    };
    message.content.kind == Kind::Refunded
        || message.handouts.iter().any(|one| meet(&(one.began.at..one.ended_at()), &near))
        || queue.run.facts.consumers(queue.plan.name).any(may_hold)
        || !queue.run.timeline.is_calm(near)
}

fn is_surely_running(queue: &Queue<'_>, job: &Job<'_>, period: &Period) -> bool {
    let handouts = &job.message.handouts;
    let is_known = |one| !may_be_forgotten(queue.run, job.message, one, period.end);
    handouts.iter().all(is_known)
        && handouts.iter().any(|one| {
            let until = one.ended_at().min(queue.run.timeline.end_of(one.process));
            one.began.at < period.start && period.end < until
        })
}

fn are_counts(queue: &Queue<'_>, counts: &JobCounts, period: &Period) -> bool {
    let count = |is: &dyn Fn(&Job<'_>) -> bool| queue.jobs.iter().filter(|job| is(job)).count();
    let possible = |job: &Job<'_>| may_be_present(job, period);
    let total = counts.waiting + counts.delayed + counts.running + counts.failed;
    (count(&|job| is_surely_present(job, period))..=count(&possible)).contains(&total)
        && counts.running >= count(&|job| is_surely_running(queue, job, period))
        && counts.failed <= count(&|job| possible(job) && may_be_failed(queue, job, period.end))
}

/// Whether the confirmed pushes of each task are listed in the order in which it has made them.
fn is_in_order(queue: &Queue<'_>, ids: &[JobId]) -> bool {
    let mut previous = BTreeMap::new();
    for id in ids.iter().filter(|id| !PushOptions::is_shared(**id)) {
        let Some(job) = queue.jobs.iter().find(|job| job.options.id == *id) else {
            return false;
        };

        let message = job.message;
        let is_added = matches!(message.push, Some(PushResult::Added(_)));
        if !is_added || message.content.len > PARTED_BYTES {
            continue;
        }
        if previous.insert(message.origin, message.id) > Some(message.id) {
            return false;
        }
    }
    true
}

fn is_content(queue: &Queue<'_>, id: JobId, content: Content, period: &Period) -> bool {
    queue.jobs.iter().any(|job| {
        let pushed = Content { has_header: false, ..job.message.content };
        job.options.id == id && pushed == content && may_be_present(job, period)
    })
}

fn may_be_paused(queue: &Queue<'_>, period: &Period) -> bool {
    let mut pauses = queue.requests(Change::Pause, Duration::ZERO);
    pauses.any(|pause| {
        let is_after =
            |resume: &Period| pause.period.end < resume.start && resume.end < period.start;
        let mut resumes = queue.requests(Change::Resume, Duration::ZERO);
        pause.period.start <= period.end
            && !resumes.any(|it| it.effect == Effect::Applied && is_after(&it.period))
    })
}

fn is_surely_present(job: &Job<'_>, period: &Period) -> bool {
    job.surely_present.start < period.start && period.end < job.surely_present.end
}

fn may_be_present(job: &Job<'_>, period: &Period) -> bool {
    job.may_be_stored && meet(&job.maybe_present, period)
}
