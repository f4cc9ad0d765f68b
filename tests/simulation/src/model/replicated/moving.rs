//! A job that moves from a node's own queue into a replicated one is neither lost nor added twice, and keeps its attempts
//! and its delay. A pause of all nodes holds for both kinds of queue (`docs/internals/keepers.md#moves`).

use std::time::Duration;

use super::{attempts, may_skip_time};
use crate::{
    history::{Event, Offer, Outcome, PushResult},
    model::{
        Run, Verdict,
        facts::{Handout, Message},
        queues::may_be_destroyed,
        repeats, require,
        timeline::{FOREVER, TRANSIT},
    },
    plan::{ChannelPlan, FaultKind},
};

pub(super) fn check(run: &Run<'_>, channel: &ChannelPlan) -> Verdict {
    for job in run.facts.moving().filter(|job| job.channel == channel.name) {
        let id = job.id;
        let is_refused = matches!(
            job.push,
            Some(PushResult::Refused(_) | PushResult::Full(_) | PushResult::TooLarge)
        );
        require!(
            !is_refused || job.handouts.is_empty(),
            "{id:?} runs, though its push was refused"
        );
        let is_over = job.done().is_some() || job.discarded.is_some() || job.is_left_failed;
        let is_due = run.is_complete && matches!(job.push, Some(PushResult::Added(_)));
        require!(!is_due || is_over || may_be_destroyed(run, job), "{id:?} is lost in a move");
        delay(run, job)?;
        pause(run, job)?;
        // A push that is repeated at another keeper adds its job there, too.
        if run.timeline.is_healthy(job.offered.at..job.returned_at())
            || run.plan.machines[job.process.machine].has_disk
        {
            repeats(run, job, channel)?;
        }
    }
    Ok(())
}

fn delay(run: &Run<'_>, job: &Message<'_>) -> Verdict {
    let (Offer::Push { delay, .. }, Some(first)) = (job.offer, job.handouts.first()) else {
        return Ok(());
    };
    let may_be_early = !job.retried.is_empty()
        || may_skip_time(run, first.began.at)
        || run
            .timeline
            .has_fault(FaultKind::ClockJump, None, job.offered.at..first.began.at);
    let is_early = first.began.at < job.offered.at + delay;
    require!(
        !is_early || may_be_early,
        "{:?} begins before its delay of {delay:?} has passed",
        job.id
    );
    Ok(())
}

/// Checks that a job which is pushed during a pause does not begin in it, whichever queue has the job.
fn pause(run: &Run<'_>, job: &Message<'_>) -> Verdict {
    let Some(began) = job.handouts.first().map(|first| first.began) else {
        return Ok(());
    };
    let last_change = run.history[..began.line].iter().rev().find_map(|entry| match entry.event {
        Event::Paused(queue) if queue == job.channel => Some(Some(entry.at)),
        Event::Resuming(queue) if queue == job.channel => Some(None),
        _ => None,
    });
    let Some(since) = last_change.flatten() else {
        return Ok(());
    };
    let must_wait = since < job.offered.at
        && run.timeline.is_calm(since.saturating_sub(TRANSIT)..began.at)
        && !is_being_created(run, since);
    require!(!must_wait, "{:?} begins in a moving queue that is paused", job.id);
    Ok(())
}

/// Whether the request that has created the replicated queue can have overlapped the pause that returned at this time.
fn is_being_created(run: &Run<'_>, paused: Duration) -> bool {
    let mut requests = run.history.iter().filter_map(|entry| match entry.event {
        Event::Replicated(since) => Some(since..entry.at),
        _ => None,
    });
    requests.clone().any(|request| request.start <= paused)
        && requests.all(|request| paused <= request.end + TRANSIT)
}

fn repeats(run: &Run<'_>, job: &Message<'_>, channel: &ChannelPlan) -> Verdict {
    let (id, until) = (job.id, job.handouts.last().map_or(FOREVER, |last| last.began.at));
    let is_known = |one: &&Handout| {
        !repeats::may_be_forgotten(run, job, one)
            && !attempts::may_be_forgotten(run, job, one, until)
    };
    let known: Vec<_> = job.handouts.iter().filter(is_known).collect();
    for pair in known.windows(2) {
        let is_released = match pair[0].outcome {
            Some(Outcome::HandedBack | Outcome::Failed(_)) => true,
            Some(Outcome::Refused) => !job.retried.is_empty(),
            _ => false,
        };
        let is_after = pair[0].ended.is_some_and(|ended| ended < pair[1].began);
        require!(is_released && is_after, "{id:?} runs twice in a move");
    }
    let count = known.iter().filter(|one| one.outcome != Some(Outcome::HandedBack)).count();
    let most = channel.max_attempts() * (1 + job.retried.len());
    require!(count <= most, "{id:?} has had {count} attempts instead of {most} in a move");
    Ok(())
}
