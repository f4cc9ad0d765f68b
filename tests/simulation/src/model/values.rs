//! What arrives is what was sent, whichever versions of the type the two ends have, and it arrives only where it may
//! (`docs/types.md`).

use std::collections::BTreeMap;

use super::{
    Run, Verdict,
    facts::{Handout, Message},
    require,
    timeline::TRANSIT,
};
use crate::history::{Conversion, End, Entry, Event, Kind, Offer};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    contents(run)?;
    conversions(run)?;
    for message in run.facts.messages.values() {
        message
            .handouts
            .iter()
            .try_for_each(|handout| destination(run, message, handout))?;
    }
    Ok(())
}

fn contents(run: &Run<'_>) -> Verdict {
    for Entry { event, .. } in run.history {
        let (end, found) = match event {
            Event::Received(end, content, _) | Event::Began(end, content, _) => {
                (Some(end), content)
            }
            Event::DeadLetter(content, _) | Event::Answered(_, Ok(content)) => (None, content),
            Event::Undecodable(end) => {
                let end = &run.facts.ends[end];
                let mut messages = run.facts.messages.values();
                let is_unreadable = |message: &Message<'_>| {
                    message.channel == end.channel && message.content.kind == Kind::Refunded
                };
                let has_cause = end.is_old() && messages.any(is_unreadable);
                require!(has_cause, "{:?} cannot decode a message that fits its type", end.id);
                continue;
            }
            _ => continue,
        };
        let Some(sent) = run.facts.messages.get(&found.id) else {
            return Err(format!("{found:?} has arrived, but was never sent"));
        };
        require!(*found == sent.content, "{:?} has arrived as {found:?}", sent.content);
        require!(!sent.is_rejected, "{:?} has arrived, though it was not accepted", sent.id);
        let channel = end.map_or(sent.channel, |end| run.facts.ends[end].channel);
        require!(channel == sent.channel, "{:?} has arrived on the channel {channel}", sent.id);
        if let Event::Answered(request, _) = event {
            require!(*request == found.id, "{request:?} has got the answer to {:?}", found.id);
        }
    }
    Ok(())
}

fn destination(run: &Run<'_>, message: &Message<'_>, handout: &Handout) -> Verdict {
    let (id, end) = (message.id, handout.end);
    let is_worker = matches!(run.facts.ends[&end].kind, End::Worker { .. });
    match message.offer {
        Offer::Push(_) => {
            require!(is_worker, "the job {id:?} of a queue has reached the receiver {end:?}");
        }
        _ => {
            let origin = run.facts.nodes[&message.process].0;
            require!(handout.from == origin, "{id:?} names the wrong node as its origin");
        }
    }
    let is_copy = matches!(message.offer, Offer::Broadcast);
    require!(!(is_copy && is_worker), "the broadcast {id:?} has reached the worker {end:?}");
    let is_allowed = !message.options.only_tagged || may_be_tagged(run, message, handout);
    require!(is_allowed, "{id:?} has reached {end:?} on a node without the tag");
    Ok(())
}

/// Whether the sender can have seen the tag on the consumer's node while it held the message.
fn may_be_tagged(run: &Run<'_>, message: &Message<'_>, handout: &Handout) -> bool {
    let before = run.history[..handout.began.line].iter().rev();
    let mut own = before.filter(|entry| entry.process == Some(handout.process));
    match own.find(|entry| matches!(entry.event, Event::Tagged(_))) {
        None => false,
        Some(Entry { at, event: Event::Tagged(false), .. }) => {
            message.offered.at < *at + TRANSIT || !run.timeline.is_calm(*at..*at + TRANSIT)
        }
        Some(_) => true,
    }
}

fn conversions(run: &Run<'_>) -> Verdict {
    let mut sent = BTreeMap::new();
    for Entry { event, .. } in run.history {
        // The fields `from`, `to` and `small`, or `None` if the message does not fit.
        let expected = |conversion: Option<&Conversion>| match conversion? {
            // Fields match only by their names, so `small` gets its default.
            Conversion::Renamed => Some((1, 2, 0)),
            Conversion::Reordered | Conversion::Flattened | Conversion::MovedVariant => {
                Some((1, 2, 3))
            }
            Conversion::UnknownVariant
            | Conversion::NoCommonField
            | Conversion::TextForList
            | Conversion::NumberTooLarge => None,
        };
        match event {
            Event::Converting(id, conversion) => _ = sent.insert(*id, *conversion),
            Event::Converted(id, fields) => {
                let how = sent.get(id);
                require!(
                    expected(how) == Some(*fields),
                    "{id:?} ({how:?}) has arrived as {fields:?}"
                );
            }
            Event::ConversionRefused(id) => {
                require!(expected(sent.get(id)).is_none(), "{id:?} fits, but is undecodable");
            }
            _ => {}
        }
    }
    Ok(())
}
