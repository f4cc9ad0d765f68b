//! When a job of a replicated queue may begin. It runs again only after a failed attempt, or if its worker was killed or
//! cut off: a new leader is no cause. A job that is over, failed, delayed or paused does not begin.

use std::time::Duration;

use dchan::JobStatus;

use super::{
    Period, may_skip_time,
    queue::{Job, Queue},
};
use crate::{
    history::{Ending, Kind, Outcome, ProcessId},
    model::{
        Run, Verdict,
        facts::{Handout, Message, OpenEnd},
        require,
        shutdowns::may_keep_attempt,
        timeline::{FOREVER, RECOVERY, TRANSIT},
    },
    plan::FaultKind,
};

/// How often an attempt that is not the last can begin without being counted, because the leader is lost as well.
const MAX_MISSES: usize = 2;
/// How long a new leader waits for a silent worker that is closing. It waits for any other as long as its node's lease.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn check(queue: &Queue<'_>, job: &Job<'_>) -> Verdict {
    repeats(queue, job)?;
    limit(queue, job)?;
    job.message.handouts.iter().try_for_each(|handout| start(queue, job, handout))
}

fn repeats(queue: &Queue<'_>, job: &Job<'_>) -> Verdict {
    let (run, id, handouts) = (queue.run, job.message.id, &job.message.handouts);
    let last = handouts.last().map_or(FOREVER, |last| last.began.at);
    let is_forgotten = |handout: &Handout| may_be_forgotten(run, job.message, handout, last);
    let known: Vec<_> = handouts.iter().filter(|handout| !is_forgotten(handout)).collect();
    for pair in known.windows(2) {
        let (first, next) = (pair[0], pair[1]);
        let is_retried = queue.retries(job).any(|retry| retry.period.end >= first.began.at);
        let is_released = match first.outcome {
            Some(Outcome::HandedBack | Outcome::Failed(_)) => true,
            Some(Outcome::Refused) => is_retried,
            _ => false,
        };
        let ends = [first.end, next.end];
        require!(
            is_released && first.ended.is_some_and(|ended| ended < next.began),
            "{id:?} has reached {ends:?}, and no rule allows the repeat"
        );
        let [before, after] = [first, next].map(|one| one.attempt.map(|attempt| attempt.number));
        if first.outcome == Some(Outcome::HandedBack) && !is_retried {
            // An attempt in between that may have been forgotten may also have counted.
            let has_failed_between = handouts.iter().any(|other| {
                let is_between = first.began < other.began && other.began < next.began;
                is_between && other.outcome != Some(Outcome::HandedBack)
            });
            let is_exact =
                !has_failed_between && is_undisturbed(run, first.ended_at()..next.began.at);
            require!(before == after || !is_exact, "{id:?} was handed back, and that has counted");
        }
        if let Some(Outcome::Failed(delay)) = first.outcome.filter(|_| !is_retried) {
            let is_early = next.began.at < first.ended_at() + delay;
            require!(
                !is_early || may_skip_time(run, next.began.at),
                "{id:?} is retried before {delay:?} have passed"
            );
            require!(before < after, "a failed attempt of {id:?} has not counted");
        }
    }
    Ok(())
}

/// Checks the number of attempts. The last one is committed before it begins, so it is never repeated.
fn limit(queue: &Queue<'_>, job: &Job<'_>) -> Verdict {
    let (id, most) = (job.message.id, queue.plan.max_attempts());
    let rounds = 1 + queue.retries(job).count();
    let used = job
        .message
        .handouts
        .iter()
        .filter(|one| one.outcome != Some(Outcome::HandedBack))
        .filter(|one| !may_keep_attempt(queue.run, one, most));
    let used = used.filter(|one| !queue.run.timeline.may_rewind(&(one.began.at..one.began.at)));
    let number = |one: &Handout| Some(one.attempt?.number as usize);
    let numbers: Vec<_> = match queue.lowered_at {
        None => used.filter_map(number).collect(),
        Some(lowered) => {
            // A job that was handed out before can begin afterwards. That is its last attempt, whatever its number.
            let is_late =
                |one: &Handout| may_be_cut_off(queue.run, job.message, one, lowered + TRANSIT);
            let later = used.filter(|one| one.began.at > lowered && !is_late(one));
            later.filter_map(number).map(|number| number.min(most)).collect()
        }
    };
    for number in numbers.iter().copied() {
        require!(number <= most, "{id:?} has an attempt {number} of {most}");
        let count = numbers.iter().filter(|other| **other == number).count();
        let allowed = rounds * if number == most { 1 } else { 1 + MAX_MISSES };
        require!(count <= allowed, "{id:?} has had its attempt {number} of {most} {count} times");
    }
    Ok(())
}

fn start(queue: &Queue<'_>, job: &Job<'_>, handout: &Handout) -> Verdict {
    let (run, message, began) = (queue.run, job.message, handout.began.at);
    let (id, delay) = (message.id, job.options.delay);
    let has_id = handout.attempt.is_some_and(|attempt| attempt.job == Some(job.options.id));
    require!(has_id, "{id:?} has another id than its push");
    let is_retried_after = |time| {
        queue
            .retries(job)
            .any(|retry| retry.period.end >= time && retry.period.start <= began)
    };
    require!(
        began >= message.offered.at + delay
            || is_retried_after(Duration::ZERO)
            || may_skip_time(run, began),
        "{id:?} begins before its delay of {delay:?} has passed"
    );
    pause(queue, job, handout)?;
    // The job may have been on its way to a worker that was cut off, or to a second one when the first has reported it.
    let is_lost =
        |one: &Handout| one.began < handout.began && may_be_cut_off(run, message, one, began);
    if may_be_cut_off(run, message, handout, began) || message.handouts.iter().any(is_lost) {
        return Ok(());
    }
    require!(began <= job.maybe_present.end, "{id:?} begins after it was done or discarded");
    let mut failed =
        queue.states(job.options.id).filter(|(_, status)| *status == JobStatus::Failed);
    let is_failed = failed.any(|(seen, _)| seen.end < began && !is_retried_after(seen.start));
    require!(!is_failed, "{id:?} begins after it has failed for good");
    Ok(())
}

/// Checks that a paused queue starts no job, apart from those that were on their way.
fn pause(queue: &Queue<'_>, job: &Job<'_>, handout: &Handout) -> Verdict {
    let (run, began) = (queue.run, handout.began.at);
    let Some(since) = queue.paused_since(&(began..began)) else {
        return Ok(());
    };
    let (timeline, way) = (&run.timeline, since.saturating_sub(TRANSIT)..since + TRANSIT);
    let is_held_up = run.facts.processes_of(handout.from).any(|leader| {
        timeline.is_separated(leader.machine, handout.process.machine, way.clone())
            || timeline.has_slow_disk(Some(leader.machine), way.clone())
    });
    // A worker gets jobs once it is registered, but a fault can delay the answer that its opening waits for.
    let was_opening =
        run.facts.ends[&handout.end].opened.at == began && !timeline.is_calm(way.start..began);
    let is_in_inbox = was_opening
        || has_waited_for_its_slot(queue, handout, since)
        || began <= last_inbox(queue, job, handout, way.end);
    let is_on_its_way = job.message.offered.at <= since
        && (began <= way.end || is_held_up || is_in_inbox || !timeline.is_timed());
    require!(is_on_its_way, "{:?} begins in a queue that is paused", job.message.id);
    Ok(())
}

/// Returns whether a job has begun as soon as its slot was free again. A keyed message of the worker's own process can take
/// the slot of a job that is on its way, which then waits in the inbox and counts as running.
fn has_waited_for_its_slot(queue: &Queue<'_>, handout: &Handout, paused: Duration) -> bool {
    let facts = &queue.run.facts;
    let has_held_the_slot = |other: &Handout| {
        other.end == handout.end
            && other.began.at <= paused + TRANSIT
            && other.ended.is_some_and(|ended| ended.at == handout.began.at)
    };

    queue.plan.is_keyed
        && facts.ends[&handout.end]
            .messages
            .iter()
            .filter_map(|id| facts.messages.get(id))
            .filter(|message| message.process == handout.process && message.push.is_none())
            .any(|message| message.handouts.iter().any(has_held_the_slot))
}

/// Returns until when a job that had reached a worker by the time `arrived` can have waited at idle workers. One that
/// cannot decode it, or whose node shuts down, passes it on.
fn last_inbox(queue: &Queue<'_>, job: &Job<'_>, handout: &Handout, arrived: Duration) -> Duration {
    let stay = |worker: &OpenEnd| {
        let (idle, death) = (worker.idle.clone()?, queue.run.timeline.end_of(worker.process));
        let is_unreadable = worker.is_old() && job.message.content.kind == Kind::Refunded;
        let end = idle.end.min(death) + TRANSIT;
        // The leader learns only afterwards that it must pass the job on.
        let is_cut_off = queue.run.facts.processes_of(handout.from).any(|leader| {
            queue
                .run
                .timeline
                .is_separated(leader.machine, worker.process.machine, idle.start..end)
        });
        (worker.id == handout.end || is_unreadable || death < idle.end)
            .then_some(idle.start..if is_cut_off { Duration::MAX } else { end })
    };
    let mut stays: Vec<_> = queue.run.facts.consumers(queue.plan.name).filter_map(stay).collect();
    stays.sort_by_key(|stay| stay.start);
    stays.iter().fold(arrived, |until, stay| {
        if stay.start <= until {
            until.max(stay.end)
        } else {
            until
        }
    })
}

/// Whether the job can have failed for good by this time. An attempt also counts if its worker or, for the last one, its
/// leader is lost before the job begins. A planned change of the leader is no such loss.
pub(super) fn may_be_failed(queue: &Queue<'_>, job: &Job<'_>, by: Duration) -> bool {
    let run = queue.run;
    let message = job.message;
    if message
        .handouts
        .iter()
        .any(|handout| handout.ended_at() <= by && is_final(queue, handout))
    {
        return true;
    }

    // No fault has failed a job that a worker has had afterwards. It may have used an attempt that the queue lacks later.
    let is_known = queue.lowered_at.is_none()
        && message.handouts.iter().all(|one| !may_be_forgotten(run, message, one, FOREVER));
    let ends = message.handouts.iter().map(Handout::ended_at).filter(|ended| *ended <= by);
    let has_failed_before =
        |ended: &Duration| queue.retries(job).any(|it| it.period.start <= *ended);
    let since = ends.max().filter(|ended| is_known && !has_failed_before(ended));
    !is_undisturbed(run, since.unwrap_or(message.offered.at)..by)
}

/// Whether the job has certainly failed for good before the period, and has not been retried by its end.
pub(super) fn is_surely_failed(queue: &Queue<'_>, job: &Job<'_>, period: &Period) -> bool {
    let (run, handouts) = (queue.run, &job.message.handouts);
    let is_retried = queue.retries(job).any(|retry| retry.period.start <= period.end);

    // A queue that begins with more attempts than its plan has may give the job a further one.
    let has_failed = |handout: &Handout| {
        let reported = handout.ended_at() + TRANSIT;
        is_final(queue, handout)
            && (queue.lowered_at.is_none() || handout.outcome == Some(Outcome::Refused))
            && reported < period.start
            && run.timeline.is_calm(job.message.offered.at..reported)
            && !run.timeline.may_rewind(&(handout.began.at..reported))
    };
    let mut states = queue.states(job.options.id);
    let is_seen =
        states.any(|(seen, status)| status == JobStatus::Failed && seen.end < period.start);
    !is_retried && (is_seen || handouts.iter().any(has_failed))
}

/// Whether the job has certainly never failed for good by this time.
pub(super) fn has_never_failed(queue: &Queue<'_>, job: &Job<'_>, by: Duration) -> bool {
    let (run, message) = (queue.run, job.message);
    let is_handed_out_later = |handout: &Handout| {
        handout.began.at > by && !may_be_forgotten(run, message, handout, FOREVER)
    };
    let goes_on =
        queue.retries(job).next().is_none() && message.handouts.iter().any(is_handed_out_later);
    goes_on || !may_be_failed(queue, job, by)
}

/// Whether an attempt has ended so that no other follows it.
fn is_final(queue: &Queue<'_>, handout: &Handout) -> bool {
    let is_last = handout
        .attempt
        .is_some_and(|it| it.number as usize >= queue.plan.max_attempts());
    handout.outcome == Some(Outcome::Refused) || (is_last && handout.has_failed())
}

/// Whether no leader and no worker is lost in the period. Leaders may hand over, and nodes may shut down in good time.
fn is_undisturbed(run: &Run<'_>, period: Period) -> bool {
    run.timeline
        .has_only_planned_changes(period, |process| is_graceful(run, process))
}

/// Whether a process has shut down in good time, while the other founders were there to hear its last outcomes.
fn is_graceful(run: &Run<'_>, process: ProcessId) -> bool {
    let timeline = &run.timeline;
    let Some((death, Ending::ShutDown { is_clean: true })) = timeline.ending(process) else {
        return false;
    };
    let mut others = (0..run.plan.machines.len())
        .filter(|at| run.plan.machines[*at].has_disk && *at != process.machine);
    let end = death.saturating_sub(RECOVERY)..death;
    !timeline.is_hasty(process) && others.all(|at| timeline.is_running(at, &end))
}

/// Whether the queue may have gone on, by the time `until`, without knowing the outcome of this handout.
pub(super) fn may_be_forgotten(
    run: &Run<'_>,
    job: &Message<'_>,
    handout: &Handout,
    until: Duration,
) -> bool {
    let ended = handout.ended_at().min(run.timeline.end_of(handout.process));
    run.timeline.may_rewind(&(handout.began.at..ended + TRANSIT))
        || is_killed(run, handout, until)
        || may_be_cut_off(run, job, handout, until)
}

/// Whether the process of the worker has ended before a leader has certainly committed the outcome.
fn is_killed(run: &Run<'_>, handout: &Handout, until: Duration) -> bool {
    let timeline = &run.timeline;
    let Some((death, ending)) = timeline.ending(handout.process) else {
        return false;
    };
    let (ended, machine) = (handout.ended_at(), handout.process.machine);
    if ending == (Ending::ShutDown { is_clean: false }) && death <= ended.saturating_add(TRANSIT) {
        // A shutdown that runs out of time gives up its jobs before the process ends.
        return true;
    }
    // A node that shuts down in good time reports its outcomes. Otherwise that takes a moment.
    let is_patient =
        ending == (Ending::ShutDown { is_clean: true }) && !timeline.is_hasty(handout.process);
    let last_report = ended.min(death).saturating_sub(TRANSIT)..death.min(ended + TRANSIT);
    let has_disk = |at: &usize| run.plan.machines[*at].has_disk && *at != machine;
    let is_reported = (is_patient || death > ended + TRANSIT)
        && timeline.has_only_shutdowns(last_report.clone())
        && (0..run.plan.machines.len())
            .filter(has_disk)
            .all(|at| timeline.is_up(at, last_report.clone()));
    // A node that shuts down is asked in vain, though its process may go on waiting for a leader.
    let is_gone = death <= until + TRANSIT
        || (ended <= until && timeline.has_fault(FaultKind::Shutdown, Some(machine), ended..until));
    is_gone && (handout.outcome.is_none() || !is_reported)
}

/// Whether a leader may have given up on the worker between the push and the time `until`.
fn may_be_cut_off(run: &Run<'_>, job: &Message<'_>, handout: &Handout, until: Duration) -> bool {
    let has_spare = run.plan.founders > 1 && run.plan.has_fixed_founders();
    let has_outage = |length, since| {
        run.timeline.may_cut_off(
            run.plan,
            handout.process.machine,
            has_spare,
            length,
            &(since..until),
        )
    };
    let closing = run.facts.ends[&handout.end].closing_at().max(job.offered.at);
    has_outage(run.plan.lease(), job.offered.at)
        || (closing < until && has_outage(CLOSING_TIMEOUT + RECOVERY, closing))
}
