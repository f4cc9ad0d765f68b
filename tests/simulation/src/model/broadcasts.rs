//! Every receiver gets every broadcast, or is told how many it has missed. It ends up with the value that `keep_last`
//! retains. A tap sees every message, or is told likewise (`docs/publish-subscribe.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use dchan::CallError;

use super::{
    Run, Verdict,
    facts::{Message, OpenEnd},
    require,
    timeline::{FOREVER, TRANSIT},
};
use crate::{
    history::{End, EndId, Entry, Event, Kind, Offer, ReceiverOptions},
    plan::FaultKind,
};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    counts(run)?;
    subscriptions(run)?;
    for end in run.facts.ends.values() {
        let End::Receiver(options) = end.kind else {
            continue;
        };
        let reads_to_the_end = options.is_steady && run.timeline.ending(end.process).is_none();
        if run.is_complete && reads_to_the_end {
            completeness(run, end, options)?;
            last_value(run, end)?;
        }
    }
    Ok(())
}

/// Checks that each gap between two copies from one sender has been reported by the time that the second one arrives,
/// and that a receiver without `may_miss` has a gap only after a fault.
fn counts(run: &Run<'_>) -> Verdict {
    let (mut last, mut unreported) = (BTreeMap::new(), BTreeMap::<EndId, i64>::new());
    for Entry { at, event, .. } in run.history {
        if let Event::Missed(end, count) = event {
            *unreported.entry(*end).or_default() -= *count as i64;
        }
        let Event::Received(end, content, arrival) = event else {
            continue;
        };
        let (receiver, unreported) = (&run.facts.ends[end], unreported.entry(*end).or_default());
        *unreported -= arrival.missed as i64;
        let End::Receiver(options) = receiver.kind else {
            continue;
        };
        let message = run.facts.messages.get(&content.id);
        let Some(message) = message.filter(|message| is_copied(message, options)) else {
            continue;
        };
        let Some(before) = last.insert((end, message.origin), message.id) else {
            continue;
        };
        require!(before != message.id, "{end:?} gets the copy {before:?} twice");
        let skipped = copies(run, message.origin, options)
            .filter(|one| before < one.id && one.id < message.id);
        let skipped: Vec<_> = skipped.map(|one| one.id).collect();
        let is_calm = run.timeline.is_calm(run.facts.messages[&before].offered.at..*at);
        // A tap does not count what is sent while its node is absent from the view.
        *unreported += if options.is_tap && !is_calm {
            0
        } else {
            skipped.len() as i64
        };
        require!(*unreported <= 0, "{end:?} is not told that it has missed {skipped:?}");
        let may_miss = options.may_miss || options.is_tap || !is_calm;
        require!(skipped.is_empty() || may_miss, "{end:?} misses {skipped:?} without a cause");
    }
    Ok(())
}

/// Checks a receiver that stays open to the end. If no fault interferes, it gets the broadcasts that were sent after
/// its subscription took effect, or counts them as missed.
fn completeness(run: &Run<'_>, end: &OpenEnd, options: ReceiverOptions) -> Verdict {
    let got: BTreeSet<_> = end.messages.iter().copied().collect();
    let is_sender =
        |own: &&OpenEnd| own.channel == end.channel && matches!(own.kind, End::Sender(_));
    let senders = run.facts.ends.values().filter(is_sender);
    let mut lacking = Vec::new();
    for sender in senders.filter(|sender| run.timeline.ending(sender.process).is_none()) {
        let own: Vec<_> = copies(run, sender.id, options).collect();
        let first = own.iter().find(|copy| got.contains(&copy.id));
        let is_due = |copy: &&&Message<'_>| {
            // Misses count from the first copy on.
            let is_subscribed = match options.may_miss {
                true => first.is_some_and(|first| first.id < copy.id),
                false if sender.process == end.process => copy.offered > end.opened,
                false => copy.offered.at > end.opened.at + TRANSIT,
            };
            let until = if options.may_miss {
                FOREVER
            } else {
                copy.returned_at() + 10 * TRANSIT
            };
            is_subscribed && run.timeline.is_calm(copy.offered.at.saturating_sub(TRANSIT)..until)
        };
        // Only a publisher is sure to stay open until it has told a receiver what that has missed at the end.
        if !options.may_miss || matches!(sender.kind, End::Sender(own) if own.keeps_last) {
            lacking.extend(
                own.iter().filter(is_due).map(|copy| copy.id).filter(|id| !got.contains(id)),
            );
        }
    }
    let allowed = if options.may_miss {
        reported_misses(run, end.id)
    } else {
        0
    };
    require!(
        lacking.len() as u64 <= allowed,
        "{:?} lacks {lacking:?}, and is told of {allowed}",
        end.id
    );
    Ok(())
}

/// Checks the last value of `keep_last` at a receiver that stays open to the end.
fn last_value(run: &Run<'_>, end: &OpenEnd) -> Verdict {
    let is_publisher = |sender: &&OpenEnd| {
        let keeps_last = matches!(sender.kind, End::Sender(options) if options.keeps_last);
        keeps_last && sender.channel == end.channel && run.timeline.ending(sender.process).is_none()
    };
    let last_of = |sender: &OpenEnd| copies(run, sender.id, ReceiverOptions::default()).last();
    let retained: Vec<_> =
        run.facts.ends.values().filter(is_publisher).filter_map(last_of).collect();
    let Some(newest) = retained.iter().max_by_key(|message| message.returned) else {
        return Ok(());
    };
    // A receiver must not need the receivers that the conclusion of the run opens in order to catch up.
    let is_over = |entry: &Entry| matches!(entry.event, Event::Astray(_));
    let over = run.history.iter().position(is_over).filter(|line| end.opened.line < *line);
    let mut history = run.history[..over.unwrap_or(run.history.len())].iter().rev();
    let last = history.find_map(|entry| match &entry.event {
        Event::Received(id, content, _) if *id == end.id => {
            Some(content.id).filter(|id| run.facts.messages[id].options.keeps_last)
        }
        _ => None,
    });
    let publishers = run.plan.channel(end.channel).map_or(0, |channel| channel.publishers);
    let is_steady_clock =
        !run.timeline.has_fault(FaultKind::ClockJump, None, Duration::ZERO..FOREVER);
    let is_new = end.opened.at > newest.returned_at() + TRANSIT && run.timeline.is_timed();
    let is_right = |message: &&Message<'_>| {
        Some(message.id) == last
            && (!is_steady_clock || message.returned_at() + TRANSIT / 100 >= newest.offered.at)
    };
    // A receiver that is open while several nodes publish may end up with any of their values.
    let is_promised = is_new || (publishers == 1 && is_steady_clock);
    require!(
        !is_promised || retained.iter().any(is_right),
        "{:?} ends with {last:?} instead of the retained {:?}",
        end.id,
        newest.id
    );
    Ok(())
}

fn subscriptions(run: &Run<'_>) -> Verdict {
    for Entry { at, process, event } in run.history {
        if let Event::Subscribed(began, result) = event {
            // A node that was cut off from its source of the view subscribes again only when it notices that it lags. A
            // broadcast may wait for that for longer than the call does.
            let is_slow = matches!(result, Err(CallError::TimedOut { .. }));
            let is_due = run.timeline.is_calm(if is_slow { Duration::ZERO } else { *began }..*at);
            require!(
                !is_due || *result == Ok(true),
                "the subscriber on {process:?} has {result:?} at {at:?}"
            );
        }
    }
    Ok(())
}

/// Returns the accepted messages of a sender that a receiver with these options should get a copy of.
pub(super) fn copies<'a>(
    run: &'a Run<'_>,
    sender: EndId,
    options: ReceiverOptions,
) -> impl Iterator<Item = &'a Message<'a>> {
    let all = run.facts.ends[&sender].messages.iter().map(|id| &run.facts.messages[id]);
    all.filter(move |message| message.is_accepted && is_copied(message, options))
}

fn is_copied(message: &Message<'_>, options: ReceiverOptions) -> bool {
    match message.offer {
        Offer::Broadcast => options.is_tap || !message.options.only_tagged,
        Offer::Send(_) => {
            options.is_tap && !(options.is_old && message.content.kind == Kind::Refunded)
        }
        Offer::Push(_) | Offer::Call { .. } => false,
    }
}

fn reported_misses(run: &Run<'_>, receiver: EndId) -> u64 {
    let count = |entry: &Entry| match entry.event {
        Event::Received(end, _, arrival) if end == receiver => arrival.missed,
        Event::Missed(end, count) if end == receiver => count,
        _ => 0,
    };
    run.history.iter().map(count).sum()
}
