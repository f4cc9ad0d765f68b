//! A message reaches a consumer again only after a failed attempt, or in the cases that "When a job runs twice" lists.
//! Attempts, their delays and a worker's slots stay within their limits (`docs/guarantees.md`).

use std::collections::BTreeMap;

use super::{
    Run, Verdict,
    facts::{Handout, Message},
    require,
    shutdowns::may_keep_attempt,
};
use crate::{
    history::{End, Entry, Event, Offer, Outcome},
    plan::FaultKind,
};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    for message in run.facts.sent() {
        attempts(run, message)?;
        let arrivals = message.handouts.iter().filter(|one| one.outcome == Some(Outcome::Done));
        let firsts = arrivals.filter_map(|one| one.arrival).filter(|one| !one.redelivered).count();
        require!(firsts <= 1, "{:?} is received twice without the flag", message.id);
    }
    slots_and_winners(run)
}

/// Checks the handouts of a message that a sender has sent.
fn attempts(run: &Run<'_>, message: &Message<'_>) -> Verdict {
    let id = message.id;
    let handouts = &message.handouts;
    let may_repeat = message.options.at_least_once;
    let is_released = |handout: &Handout| match handout.outcome {
        Some(Outcome::HandedBack) => true,
        Some(Outcome::Failed(_)) if may_repeat => true,
        _ => may_repeat && may_be_forgotten(run, message, handout),
    };
    let last: Vec<_> = handouts.iter().filter(|one| !is_released(one)).map(|one| one.end).collect();
    require!(last.len() <= 1, "{id:?} has reached {last:?}, and no rule allows the repeat");

    let is_known = |handout: &Handout| !may_be_forgotten(run, message, handout);
    let jobs: Vec<_> = handouts.iter().filter_map(|handout| handout.attempt).collect();
    require!(jobs.iter().all(|job| job.job == jobs[0].job), "the id of the job {id:?} changes");
    if handouts.iter().all(is_known) {
        handouts
            .windows(2)
            .try_for_each(|pair| backoff(run, message, &pair[0], &pair[1]))?;
    }
    let most = run.plan.channel(message.channel).map_or(0, |channel| channel.max_attempts());
    // An attempt that is handed back too late may have counted, but need not.
    let is_counted = |handout: &&Handout| {
        handout.attempt.is_some()
            && handout.outcome != Some(Outcome::HandedBack)
            && !may_keep_attempt(run, handout, most)
    };
    let count = handouts.iter().filter(is_counted).count();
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
    // A sender that shuts down makes its last attempt at once.
    let may_be_early =
        run.timeline.has_fault(FaultKind::Shutdown, None, period) || !run.timeline.is_timed();
    let is_early = next.began.at < first.ended_at() + delay;
    require!(!is_early || may_be_early, "{id:?} is retried before {delay:?} have passed");
    Ok(())
}

/// Whether the sender may have gone on without knowing the outcome of this handout.
pub(super) fn may_be_forgotten(run: &Run<'_>, message: &Message<'_>, handout: &Handout) -> bool {
    let period = message.offered.at..handout.ended_at();
    handout.outcome.is_none() || run.timeline.may_lose(message.process, handout.process, period)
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
