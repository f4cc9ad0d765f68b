//! A replicated queue is one queue, whatever happens to a minority of the founders. A job whose push has returned is done,
//! failed or discarded in the end, and a push that has stored nothing never runs (`docs/guarantees.md`).

mod answers;
mod attempts;
mod copies;
mod deletions;
mod queue;

use std::{collections::BTreeSet, ops::Range, time::Duration};

use self::queue::{Job, Queue};
use super::{
    Run, Verdict,
    overload::{are_small_queues_full, may_have_large_backlog},
    require,
    timeline::{FOREVER, RECOVERY, TRANSIT, meet},
};
use crate::{
    history::{Event, ProcessId, PushResult},
    plan::{FaultKind, Focus},
    world::Machine,
};

type Period = Range<Duration>;

/// How long a chosen id stays taken after its job is done, unless its push has said otherwise.
const DEFAULT_MEMORY: Duration = Duration::from_mins(15);

pub(super) fn check(run: &Run<'_>) -> Verdict {
    if !matches!(run.plan.focus, Some(Focus::Operator | Focus::Restores)) {
        copies::check(run)?;
    }
    for channel in run.plan.channels.iter().filter(|channel| channel.has_replicated) {
        let queue = Queue::of(run, channel);
        for job in &queue.jobs {
            result_of_push(&queue, job)?;
            attempts::check(&queue, job)?;
            if run.is_complete && job.is_stored {
                fate(&queue, job)?;
            }
        }
        answers::check(&queue)?;
    }
    deletions::check(run)
}

fn result_of_push(queue: &Queue<'_>, job: &Job<'_>) -> Verdict {
    let (run, message) = (queue.run, job.message);
    let (id, Some(result)) = (message.id, message.push) else {
        return Ok(());
    };
    let period = message.offered.at..message.returned_at();
    require!(job.may_be_stored || message.handouts.is_empty(), "{id:?} runs despite {result:?}");
    let mut rivals = queue.jobs.iter().filter(|other| other.message.id != id);
    match result {
        PushResult::Added(added) => {
            require!(*added == job.options.id, "the push of {id:?} returns another id");
            let holder = rivals.find(|other| must_hold(queue, other, job, &period));
            require!(
                holder.is_none(),
                "{id:?} is added beside {:?}",
                holder.map(|it| it.message.id)
            );
        }
        PushResult::Known(known) => {
            let is_holder = |other: &Job<'_>| {
                other.options.id == *known && may_hold(queue, other, job, &period)
            };
            require!(rivals.any(is_holder), "{id:?} is known as {known}, which no job has");
        }
        PushResult::TooLarge => {
            require!(message.content.len > run.plan.max_message, "{id:?} is not too large");
        }
        PushResult::Full(why) => {
            require!(
                may_be_full(run, &period, why),
                "{id:?} is refused, though there is room: {why}"
            );
        }
        PushResult::Refused(_) | PushResult::Unconfirmed => {
            let is_due = must_answer(run, message.process, &period);
            require!(!is_due, "the push of {id:?} fails without a cause: {result:?}");
        }
    }
    Ok(())
}

/// Whether `holder` certainly had the id or the key of `job` during the whole period.
fn must_hold(queue: &Queue<'_>, holder: &Job<'_>, job: &Job<'_>, period: &Period) -> bool {
    let (same_id, same_key) = holder.collides(job);
    let present = &holder.surely_present;
    if present.start >= period.start {
        return false;
    }

    // By default, only a job that is done leaves its id taken.
    let may_be_discarded = queue.discards(holder).any(|it| it.period.start <= period.end);
    let memory = match holder.options.remember {
        _ if may_skip_time(queue.run, period.end) => Duration::ZERO,
        Some(time) => time,
        None if may_be_discarded => Duration::ZERO,
        None => DEFAULT_MEMORY,
    };
    let has_id = same_id && period.end < present.end + memory;

    // A job that has failed may have lost its key for good.
    let has_key = same_key
        && period.end < present.end
        && attempts::has_never_failed(queue, holder, period.end);
    has_id || has_key
}

/// Whether `holder` can have had the id or the key of `job` at some time in the period.
fn may_hold(queue: &Queue<'_>, holder: &Job<'_>, job: &Job<'_>, period: &Period) -> bool {
    let (same_id, same_key) = holder.collides(job);
    let present = &holder.maybe_present;
    let is_done = holder.message.done().is_some_and(|done| done.at <= period.end);
    let memory = match holder.options.remember {
        Some(time) => time,
        None if is_done => DEFAULT_MEMORY,
        None => Duration::ZERO,
    };

    // The clock of the group can fall behind during a fault.
    let is_remembered = !memory.is_zero()
        && present.start <= period.end
        && (period.start <= present.end + memory + Duration::from_millis(10)
            || !queue.run.timeline.is_calm(present.end..period.end));
    let has_id = same_id && (meet(present, period) || is_remembered);
    let has_key =
        same_key && meet(present, period) && !attempts::is_surely_failed(queue, holder, period);
    holder.may_be_stored && (has_id || has_key)
}

fn fate(queue: &Queue<'_>, job: &Job<'_>) -> Verdict {
    let (id, message) = (job.message.id, job.message);
    let may_be_discarded = queue.discards(job).next().is_some();
    let is_over = message.done().is_some() || may_be_discarded || message.is_left_failed;
    require!(is_over, "{id:?} was stored, and is lost");
    let may_be_failed = attempts::may_be_failed(queue, job, FOREVER);
    require!(!message.is_left_failed || may_be_failed, "{id:?} has failed with attempts left");
    Ok(())
}

/// Whether a fault explains why the push of a small job has failed.
pub(super) fn may_fail(
    run: &Run<'_>,
    process: ProcessId,
    period: &Period,
    result: &PushResult,
) -> bool {
    match result {
        PushResult::Full(why) => may_be_full(run, period, why),
        PushResult::Refused(_) | PushResult::Unconfirmed => !must_answer(run, process, period),
        _ => false,
    }
}

/// Whether a request of this process must succeed: there is no fault, or only one machine fails, and it is not the
/// only founder.
fn must_answer(run: &Run<'_>, process: ProcessId, period: &Period) -> bool {
    use FaultKind::{CopyDamage, DiskFull, DiskLost, Freeze, PowerLoss, Shutdown};
    let (plan, timeline) = (run.plan, &run.timeline);
    let is_spare = |at: &usize| {
        *at != process.machine && run.plan.has_fixed_founders() && (plan.founders > 1 || *at > 0)
    };
    let kinds = [Shutdown, Freeze, PowerLoss, DiskLost, CopyDamage];
    // The first request needs all founders.
    let is_born = run.facts.replicated().any(|job| {
        matches!(job.push, Some(PushResult::Added(_))) && job.returned_at() < period.start
    });
    let mut spares = (0..plan.machines.len()).filter(is_spare).filter(|_| is_born);
    let is_up = |at: usize| timeline.is_up(at, period.clone());
    let is_served = |spare: usize| {
        timeline.is_calm_apart_from(period.clone(), spare, &kinds)
            && (0..plan.machines.len()).all(|at| at == spare || is_up(at))
    };
    // A member whose write has failed stops until it is restarted.
    !timeline.has_fault(DiskFull, None, Duration::ZERO..period.end)
        && ((timeline.is_calm(period.clone()) && (0..plan.machines.len()).all(is_up))
            || spares.any(is_served))
        && !waits_for_room(run, period)
}

/// Whether the period meets the time from the last loss of a copy until the operator has made room for a full one
/// (`docs/internals/files.md`).
fn waits_for_room(run: &Run<'_>, period: &Period) -> bool {
    let mut backwards = run.history.iter().rev();
    let made_room = backwards.find(|entry| matches!(entry.event, Event::MadeRoomForLeader));
    let lost = backwards.find(|entry| match &entry.event {
        Event::FaultBegan(_, fault) => {
            matches!(fault.kind, FaultKind::CopyDamage | FaultKind::DiskLost)
        }
        _ => false,
    });
    lost.zip(made_room)
        .is_some_and(|(from, to)| meet(&(from.at..to.at + RECOVERY), period))
}

/// Whether a disk or the memory was really about as full as the refusal `why` says.
pub(super) fn may_be_full(run: &Run<'_>, period: &Period, why: &str) -> bool {
    let recently = period.start.saturating_sub(RECOVERY)..period.end + TRANSIT;
    // The leader goes by the last report of a member that it cannot reach.
    let since = if run.timeline.is_calm(recently.clone()) {
        recently.start
    } else {
        Duration::ZERO
    };
    let mut low = BTreeSet::new();
    for entry in run.history.iter().take_while(|entry| entry.at <= recently.end) {
        match entry.event {
            Event::LowOnSpace(machine, true) => _ = low.insert(machine),
            Event::LowOnSpace(machine, false) if entry.at < since => _ = low.remove(&machine),
            _ => {}
        }
    }
    // A snapshot needs room for all jobs once more.
    let may_lack_snapshot = why.contains("for a snapshot")
        && run.facts.bytes_pushed(period.end) > Machine::DISK_BYTES / 3;
    let may_lack_memory = why.contains("--max-memory")
        && (may_have_large_backlog(run, period) || are_small_queues_full(why));
    !low.is_empty() || may_lack_snapshot || may_lack_memory || !run.timeline.is_timed()
}

/// Whether the clock of the group may have run ahead by this time. A wall clock measures the time during which the
/// founders were down.
pub(super) fn may_skip_time(run: &Run<'_>, until: Duration) -> bool {
    let has_restarted = |process: &ProcessId| {
        run.plan.machines[process.machine].has_disk && run.timeline.end_of(*process) <= until
    };
    run.timeline.has_fault(FaultKind::ClockJump, None, Duration::ZERO..until)
        && run.facts.nodes.keys().any(has_restarted)
}
