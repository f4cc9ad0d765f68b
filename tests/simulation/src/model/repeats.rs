//! A message reaches a consumer again only after a failed attempt, or in the cases that "When a job runs twice" lists.
//! Attempts, their delays and a worker's slots stay within their limits (`docs/guarantees.md`).

use std::{collections::BTreeMap, time::Duration};

use super::{
    Run, Verdict,
    facts::{Handout, Message},
    require,
    timeline::{FOREVER, TRANSIT},
};
use crate::{
    history::{End, Entry, Event, Offer, Outcome, ProcessId},
    plan::FaultKind,
};

/// The outcome of a queue's job is fsynced within a second. The timer can start anew once.
const SYNC_DELAY: Duration = Duration::from_millis(2200);

pub(super) fn check(run: &Run<'_>) -> Verdict {
    for message in run.facts.sent() {
        attempts(run, message, &message.handouts.iter().collect::<Vec<_>>())?;
        let arrivals = message.handouts.iter().filter(|one| one.outcome == Some(Outcome::Done));
        let firsts = arrivals.filter_map(|one| one.arrival).filter(|one| !one.redelivered).count();
        require!(firsts <= 1, "{:?} is received twice without the flag", message.id);
    }
    for message in run.facts.pushed() {
        let mut by_home = BTreeMap::<_, Vec<_>>::new();
        message
            .handouts
            .iter()
            .for_each(|one| by_home.entry(one.from).or_default().push(one));
        by_home.values().try_for_each(|handouts| attempts(run, message, handouts))?;
        let may_fail_over = !run.timeline.is_healthy(message.offered.at..message.returned_at());
        require!(by_home.len() <= 1 || may_fail_over, "{:?} is in two queues", message.id);
    }
    slots_and_winners(run)
}

/// Checks the handouts of a message from one sender or one queue.
fn attempts(run: &Run<'_>, message: &Message<'_>, handouts: &[&Handout]) -> Verdict {
    let (id, is_job) = (message.id, matches!(message.offer, Offer::Push { .. }));
    let may_repeat = is_job || message.options.at_least_once;
    let is_retried = |handout: &Handout| message.retried.iter().any(|retry| *retry > handout.began);
    let is_released = |handout: &Handout| match handout.outcome {
        Some(Outcome::HandedBack) => true,
        Some(Outcome::Failed(_)) if may_repeat => true,
        Some(Outcome::Refused) if is_retried(handout) => true,
        _ => may_repeat && may_be_forgotten(run, message, handout),
    };
    let last: Vec<_> = handouts.iter().filter(|one| !is_released(one)).map(|one| one.end).collect();
    require!(last.len() <= 1, "{id:?} has reached {last:?}, and no rule allows the repeat");

    let is_known = |handout: &&Handout| !may_be_forgotten(run, message, handout);
    let jobs: Vec<_> = handouts.iter().filter_map(|handout| handout.attempt).collect();
    require!(jobs.iter().all(|job| job.job == jobs[0].job), "the id of the job {id:?} changes");
    if handouts.iter().all(is_known) && message.retried.is_empty() {
        handouts
            .windows(2)
            .try_for_each(|pair| backoff(run, message, pair[0], pair[1]))?;
    }
    let most = run.plan.channel(message.channel).map_or(0, |channel| channel.max_attempts());
    let is_counted = |handout: &&&Handout| {
        // An attempt that is handed back too late has counted, and one that the queue forgets has not.
        handout.attempt.is_some()
            && handout.outcome != Some(Outcome::HandedBack)
            && !(is_job && may_be_unrecorded(run, handout, handout.began.at))
    };
    let repeats = handouts.first().map_or(0, |first| repeats_of_push(run, message, first));
    let (count, most) =
        (handouts.iter().filter(is_counted).count(), most * (1 + message.retried.len() + repeats));
    require!(count <= most, "{id:?} has had {count} attempts instead of {most}");
    Ok(())
}

/// Checks that an attempt begins after the previous one has ended, and after its delay.
fn backoff(run: &Run<'_>, message: &Message<'_>, first: &Handout, next: &Handout) -> Verdict {
    let id = message.id;
    require!(first.ended.is_some_and(|ended| ended < next.began), "two attempts of {id:?} overlap");
    let Some(Outcome::Failed(delay)) = first.outcome else {
        return Ok(());
    };
    let period = first.began.at..next.began.at;
    // A sender that shuts down makes its last attempt at once, and a restarted queue trusts the wall clock.
    let may_be_early = run.timeline.has_fault(FaultKind::Shutdown, None, period)
        || run
            .timeline
            .has_fault(FaultKind::ClockJump, None, Duration::ZERO..next.began.at)
        || !run.timeline.is_timed();
    let is_early = next.began.at < first.ended_at() + delay;
    require!(!is_early || may_be_early, "{id:?} is retried before {delay:?} have passed");
    Ok(())
}

/// Whether the sender or the queue may have gone on without knowing the outcome of this handout.
pub(super) fn may_be_forgotten(run: &Run<'_>, message: &Message<'_>, handout: &Handout) -> bool {
    let timeline = &run.timeline;
    let period = message.offered.at..handout.ended_at();
    if !matches!(message.offer, Offer::Push { .. }) {
        return handout.outcome.is_none()
            || timeline.may_lose(message.process, handout.process, period);
    }
    let worker_end = timeline.end_of(handout.process);
    // A queue closes early in a shutdown, and does not wait for its running jobs.
    let is_shutting_down = |home: ProcessId| {
        let ended = handout.ended_at()..handout.ended_at() + TRANSIT;
        timeline.has_fault(FaultKind::Shutdown, Some(home.machine), ended)
    };
    handout.outcome.is_none()
        || repeats_of_push(run, message, handout) > 0
        || may_be_unrecorded(run, handout, handout.ended_at())
        || run.facts.processes_of(handout.from).any(|home| {
            // If the queue's process ends before it has the outcome, the next one asks the worker, if that still runs.
            let home_end = timeline.end_of(home);
            let is_interrupted = home_end >= handout.began.at.saturating_sub(TRANSIT)
                && (home_end <= handout.ended_at() + TRANSIT
                    || is_shutting_down(home)
                    || timeline.is_separated(
                        home.machine,
                        handout.process.machine,
                        period.clone(),
                    ));
            let asked = if is_interrupted && home_end < FOREVER {
                period.start..FOREVER
            } else {
                period.clone()
            };
            timeline.may_lose(home, handout.process, asked.clone())
                || (asked.end == FOREVER && worker_end < FOREVER)
        })
}

/// Returns how often a push may have added its job again after this handout. A restarted keeper does not remember a push
/// whose job is done, or which seems old after a jump of its wall clock, and the pusher may still retry it.
fn repeats_of_push(run: &Run<'_>, job: &Message<'_>, handout: &Handout) -> usize {
    let returned = job.returned_at().min(run.timeline.end_of(job.process));
    let ends_meanwhile = |home: &ProcessId| {
        let before = job.offered.at..handout.began.at;
        let has_jumped = run.timeline.has_fault(FaultKind::ClockJump, Some(home.machine), before);
        let since = if has_jumped { job.offered.at } else { handout.began.at };
        home.machine != job.process.machine
            && (since..returned).contains(&run.timeline.end_of(*home))
    };
    run.facts.processes_of(handout.from).filter(ends_meanwhile).count()
}

/// Whether the queue may have lost the record of what happened to an attempt at this time.
fn may_be_unrecorded(run: &Run<'_>, handout: &Handout, at: Duration) -> bool {
    run.facts.processes_of(handout.from).any(|home| {
        let Some((end, _)) = run.timeline.ending(home) else {
            return false;
        };
        let (machine, since) = (Some(home.machine), handout.began.at.saturating_sub(TRANSIT)..end);
        let is_late = run.timeline.is_separated(
            home.machine,
            handout.process.machine,
            since.start..at + TRANSIT,
        );
        let is_unsynced = end <= at + TRANSIT + SYNC_DELAY || is_late;
        let [has_lost_power, is_damaged] = [FaultKind::PowerLoss, FaultKind::Damage]
            .map(|kind| run.timeline.has_fault(kind, machine, end..FOREVER));
        // What a killed process has not fsynced is still lost in a later power failure.
        // On a full or stalled disk, outcomes stay in memory. Damage can remove records that the watermark does not cover
        // yet, or no longer covers after a power failure (`docs/internals/files.md`).
        end >= since.start
            && ((is_unsynced && (has_lost_power || is_damaged))
                || (has_lost_power && is_damaged)
                || run.timeline.has_slow_disk(machine, since.clone())
                || run.timeline.has_fault(FaultKind::DiskFull, machine, since))
    })
}

/// Checks that no worker or server exceeds its concurrency, and that only one `done` of a message counts.
fn slots_and_winners(run: &Run<'_>) -> Verdict {
    let (mut held, mut winners) = (BTreeMap::<_, usize>::new(), BTreeMap::<_, usize>::new());
    for Entry { at, event, .. } in run.history {
        match event {
            Event::Began(end, ..) => {
                let count = held.entry(end).or_default();
                *count += 1;
                if let End::Worker { slots, .. } | End::Server { slots, .. } =
                    run.facts.ends[end].kind
                {
                    require!(*count <= slots, "{end:?} has more jobs than slots at {at:?}");
                }
            }
            Event::Settled(end, ..) => _ = held.entry(end).and_modify(|count| *count -= 1),
            Event::DoneCounted(id) if matches!(run.facts.messages[id].offer, Offer::Send(_)) => {
                let count = winners.entry(id).or_default();
                *count += 1;
                require!(*count == 1, "two workers are told that their `done` of {id:?} counts");
            }
            _ => {}
        }
    }
    Ok(())
}
