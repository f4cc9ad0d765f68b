//! A plain receiver gets a gap where it has missed broadcasts, and one for each absence. It gets none on a channel without
//! broadcasts, for the values of `keep_last`, or without a cause (`docs/publish-subscribe.md`).

use std::{collections::BTreeMap, time::Duration};

use super::{
    Run, Verdict,
    broadcasts::copies,
    facts::{Moment, OpenEnd},
    require,
    timeline::{FOREVER, RECOVERY, TRANSIT},
};
use crate::{
    history::{End, EndId, Entry, Event, MessageId, Offer, ReceiverOptions},
    plan::FaultKind,
};

/// What one receiver has returned.
#[derive(Default)]
struct Seen {
    gaps: Vec<Moment>,
    /// The broadcasts that went to all receivers, and were not retained.
    broadcasts: Vec<(Moment, MessageId)>,
}

pub(super) fn check(run: &Run<'_>) -> Verdict {
    let mut receivers = BTreeMap::<EndId, Seen>::new();
    for (line, &Entry { at, ref event, .. }) in run.history.iter().enumerate() {
        let now = Moment { line, at };
        match *event {
            Event::Gap(end) => receivers.entry(end).or_default().gaps.push(now),
            Event::Received(end, content, _) if is_for_all(run, content.id) => {
                receivers.entry(end).or_default().broadcasts.push((now, content.id));
            }
            _ => {}
        }
    }

    for (id, seen) in &receivers {
        let end = &run.facts.ends[id];
        let End::Receiver(options) = end.kind else {
            continue;
        };
        if options.may_miss || options.is_tap {
            require!(seen.gaps.is_empty(), "{id:?} may miss broadcasts, and gets a gap");
            continue;
        }

        causes(run, end, seen)?;
        holes(run, end, seen)?;
        if options.is_steady && run.is_complete && run.timeline.ending(end.process).is_none() {
            absence(run, end, seen)?;
        }
    }
    Ok(())
}

fn is_for_all(run: &Run<'_>, id: MessageId) -> bool {
    run.facts.messages.get(&id).is_some_and(|message| {
        let options = message.options;
        matches!(message.offer, Offer::Broadcast) && !options.keeps_last && !options.only_tagged
    })
}

fn causes(run: &Run<'_>, end: &OpenEnd, seen: &Seen) -> Verdict {
    let Some(first) = seen.gaps.first() else {
        return Ok(());
    };

    let has_broadcasts = run.plan.channel(end.channel).is_some_and(|own| own.has_broadcasts);
    require!(has_broadcasts, "{:?} gets a gap on a channel without broadcasts", end.id);

    let life = end.opened.at.saturating_sub(TRANSIT)..first.at;
    let has_cause = !run.timeline.is_calm(life) || has_lost_tag(run, end, first.at);
    require!(has_cause, "{:?} gets a gap without a cause", end.id);
    Ok(())
}

/// Whether the node of a receiver has removed its tag by this time. If it sets the tag again, the broadcasts of a sender
/// with `only` go on behind a hole.
fn has_lost_tag(run: &Run<'_>, end: &OpenEnd, by: Duration) -> bool {
    let period = end.opened.at.saturating_sub(TRANSIT)..=by;
    let mut own = run.history.iter().filter(|entry| entry.process == Some(end.process));
    own.any(|entry| matches!(entry.event, Event::Tagged(false)) && period.contains(&entry.at))
}

/// Checks that a gap lies between any two copies from one sender that do not follow each other.
fn holes(run: &Run<'_>, end: &OpenEnd, seen: &Seen) -> Verdict {
    let mut last_of_sender = BTreeMap::new();
    for &(arrived, id) in &seen.broadcasts {
        let sender = run.facts.messages[&id].origin;
        let Some((last_arrived, last)) = last_of_sender.insert(sender, (arrived, id)) else {
            continue;
        };

        let mut sent = copies(run, sender, ReceiverOptions::default());
        if let Some(missed) = sent.find(|copy| last < copy.id && copy.id < id) {
            let is_reported = seen.gaps.iter().any(|gap| (last_arrived..arrived).contains(gap));
            require!(is_reported, "{:?} gets {id:?} without {:?} or a gap", end.id, missed.id);
        }
    }
    Ok(())
}

/// Checks a receiver that has had a broadcast, and whose only fault was a freeze that cost it its place in the view.
fn absence(run: &Run<'_>, end: &OpenEnd, seen: &Seen) -> Verdict {
    let Run { plan, timeline, .. } = run;
    let machine = end.process.machine;
    let [freeze] = &timeline.freezes(machine)[..] else {
        return Ok(());
    };

    // A frozen founder may be needed for its own removal.
    let is_removed = machine >= plan.founders
        && plan.has_fixed_founders()
        && freeze.end - freeze.start >= plan.lease() + RECOVERY;
    let is_only_fault =
        timeline.is_calm_apart_from(end.opened.at..FOREVER, machine, &[FaultKind::Freeze])
            && !has_lost_tag(run, end, FOREVER);
    let has_had_one = seen.broadcasts.first().is_some_and(|(first, _)| first.at < freeze.start);

    let gaps = seen.gaps.len();
    let is_due = is_removed && is_only_fault && has_had_one;
    require!(gaps == 1 || !is_due, "{:?} gets {gaps} gaps for its absence in {freeze:?}", end.id);
    Ok(())
}
