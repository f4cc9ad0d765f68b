//! A job that moves from a node's own queue into a replicated one is neither lost nor added twice, and keeps its attempts
//! and its delay (`docs/moving-queues.md`).

use super::{attempts, may_skip_time};
use crate::{
    history::{Offer, Outcome, PushResult},
    model::{
        Run, Verdict,
        facts::{Handout, Message},
        queues::may_be_destroyed,
        repeats, require,
        timeline::FOREVER,
    },
    plan::{ChannelPlan, FaultKind},
};

pub(super) fn check(run: &Run<'_>, channel: &ChannelPlan) -> Verdict {
    for job in run.facts.moving().filter(|job| job.channel == channel.name) {
        let id = job.id;
        let is_refused = matches!(job.push, Some(PushResult::Refused(_) | PushResult::TooLarge));
        require!(
            !is_refused || job.handouts.is_empty(),
            "{id:?} runs, though its push was refused"
        );
        let is_over = job.done().is_some() || job.discarded.is_some() || job.is_left_failed;
        let is_due = run.is_complete && matches!(job.push, Some(PushResult::Added(_)));
        require!(!is_due || is_over || may_be_destroyed(run, job), "{id:?} is lost in a move");
        delay(run, job)?;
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
        || run.timeline.has_fault(FaultKind::ClockJump, None, job.offered.at..first.began.at);
    let is_early = first.began.at < job.offered.at + delay;
    require!(
        !is_early || may_be_early,
        "{:?} begins before its delay of {delay:?} has passed",
        job.id
    );
    Ok(())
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
