//! Messages from one sender to one receiver arrive in order unless they are flagged, and the messages of one key are
//! taken one after another (`docs/channels.md`, `docs/publish-subscribe.md`).

use std::collections::BTreeMap;

use super::{Run, Verdict, facts::Message, repeats::may_be_forgotten, require, timeline::FOREVER};
use crate::history::{Entry, Event, Kind, Method, Offer};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    in_lanes(run)?;
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for message in run.facts.sent().filter(|message| message.options.is_keyed) {
        by_key.entry((message.origin, message.content.key)).or_default().push(message);
    }
    for messages in by_key.values() {
        let started: Vec<_> = messages.iter().filter(|one| !one.handouts.is_empty()).collect();
        started.windows(2).try_for_each(|pair| of_key(run, pair[0], pair[1]))?;
    }
    Ok(())
}

fn in_lanes(run: &Run<'_>) -> Verdict {
    let mut last = BTreeMap::new();
    for Entry { event, .. } in run.history {
        let Event::Received(end, content, arrival) = event else {
            continue;
        };
        let Some(message) = run.facts.messages.get(&content.id) else {
            continue;
        };
        if arrival.rerouted || arrival.redelivered || matches!(message.offer, Offer::Push(_)) {
            continue;
        }
        // A keyed message may wait for its key to move, while other messages of its sender go ahead.
        let is_keyed = message.options.is_keyed && matches!(message.offer, Offer::Send(_));
        let key = is_keyed.then_some(content.key);
        if let Some(before) = last.insert((end, message.origin, key), content.id) {
            // A worker reserves nothing for a permit, so its message may wait for credit.
            let may_have_waited = matches!(message.offer, Offer::Send(Method::Permit))
                && run.plan.channel(message.channel).is_some_and(|channel| channel.has_workers)
                && matches!(run.facts.messages[&before].offer, Offer::Broadcast);
            let is_in_order = before < content.id || may_have_waited;
            require!(is_in_order, "{end:?} gets {:?} after {before:?}", content.id);
        }
    }
    Ok(())
}

/// Checks two messages that one sender has sent with the same key, one after the other.
fn of_key(run: &Run<'_>, first: &Message<'_>, second: &Message<'_>) -> Verdict {
    let may_overlap = [first, second].iter().any(|message| {
        message.handouts.iter().any(|handout| may_be_forgotten(run, message, handout))
    });
    // A node that has ended no longer holds back anything, and a receiver may record a message late on another thread.
    let is_plain = first.handouts.iter().any(|handout| handout.arrival.is_some());
    if may_overlap || first.content.kind == Kind::Refunded || (is_plain && !run.timeline.is_timed())
    {
        return Ok(());
    }
    let lines = first.handouts.iter().map(|handout| match handout.arrival {
        Some(_) => Some(handout.began),
        None => handout.ended,
    });
    let (over, next) = (lines.max().flatten(), second.handouts[0].began);
    let is_handed_back = is_plain && first.handouts.len() > 1;
    require!(
        over.is_some_and(|over| over < next) || is_handed_back,
        "{:?} begins before {:?} of the same key is over, at {:?}",
        second.id,
        first.id,
        over.map_or(FOREVER, |over| over.at)
    );
    Ok(())
}
