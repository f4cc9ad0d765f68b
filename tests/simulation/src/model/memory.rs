//! A node holds no more untaken messages than `docs/performance.md#memory` allows. This is checked both in the
//! node's own metrics and, independently of them, from the messages that it has accepted.

use std::collections::BTreeMap;

use super::{
    Run, Verdict,
    facts::{Message, Moment, OpenEnd},
    require,
    timeline::TRANSIT,
};
use crate::history::{End, Entry, Event, Kind};

/// What each lane may hold beyond `limits.retained`, besides one message.
const LANE_BYTES: usize = 64 << 10;

/// The program keeps so few consumers open that no more lanes hold a large message at a time, except in a churn.
const MAX_LANES: usize = 12;

/// The payloads of the entry that the leader of the replicated queues has on its way to each other founder.
const ENTRY_BYTES: usize = 1 << 20;

pub(super) fn check(run: &Run<'_>) -> Verdict {
    // Senders have lanes to a consumer once it is registered. On a slow disk, its own node learns of that much later.
    let mut opening = BTreeMap::<_, usize>::new();
    for Entry { at, process, event } in run.history {
        if let Some(process) = process {
            let count = opening.entry(*process).or_default();
            *count = count.saturating_add_signed(change_of_opening(event));
        }
        let Event::Measured(seen) = event else {
            continue;
        };
        let is_new = |end: &&OpenEnd| {
            // The lanes to a process that has ended in a churn keep their messages until they are given up.
            let ended = run.timeline.end_of(end.process);
            let is_awaited = at.checked_sub(ended).is_some_and(|since| since <= run.plan.lane());
            let last_seen = if is_awaited { ended } else { *at };
            matches!(end.kind, End::Receiver(_)) && end.opened.at.abs_diff(last_seen) < TRANSIT
        };
        opening.retain(|process, _| {
            at.saturating_sub(run.timeline.end_of(*process)) <= run.plan.lane()
        });
        let opened = run.facts.ends.values().filter(is_new).count();
        let lanes = (opened + opening.values().sum::<usize>()).max(MAX_LANES);
        let may_lead = run.plan.channels.iter().any(|channel| channel.has_replicated)
            && process.is_some_and(|process| run.plan.machines[process.machine].has_disk);
        let entries = if may_lead {
            run.plan.founders.saturating_sub(1) * ENTRY_BYTES
        } else {
            0
        };
        let most = run.plan.retained() as usize + (lanes * run.plan.max_message).max(entries);
        // Dead letters that wait for a receiver have a limit of their own.
        let is_letter = |message: &&Message<'_>| {
            Some(message.process) == *process
                && message.done().is_none()
                && (!message.handouts.is_empty() || message.content.kind == Kind::Refunded)
                && message.offered.at < *at
        };
        let letters = || {
            run.facts
                .sent()
                .filter(is_letter)
                .map(|letter| letter.content.len)
                .sum::<usize>()
        };
        let retained = seen.retained as usize;
        require!(
            retained <= most || retained <= most + letters(),
            "{process:?} retains {retained} bytes at {at:?}"
        );
    }
    let mut by_sender = BTreeMap::<_, Vec<_>>::new();
    run.facts
        .sent()
        .for_each(|message| by_sender.entry(message.origin).or_default().push(message));
    by_sender.values().try_for_each(|messages| of_sender(run, messages))
}

/// Returns how an event changes the number of consumers that its process is opening.
fn change_of_opening(event: &Event) -> isize {
    match event {
        Event::ConsumerOpening(_) => 1,
        Event::Opened(_, _, End::Receiver(options)) if !options.is_tap => -1,
        Event::Opened(_, _, End::Worker { .. }) => -1,
        _ => 0,
    }
}

/// Checks the messages of one sender that were accepted and that no consumer had seen yet.
fn of_sender(run: &Run<'_>, messages: &[&Message<'_>]) -> Verdict {
    let largest = messages.iter().map(|message| message.content.len).max().unwrap_or(0);
    let mut changes = Vec::new();
    for message in messages {
        if let (Some(accepted), Some(handout)) = (message.returned, message.handouts.first()) {
            let len = message.content.len as isize;
            changes.extend([(accepted, len), (handout.began.max(accepted), -len)]);
        }
    }
    changes.sort();
    let mut held = 0;
    for (now, change) in changes {
        held += change;
        if held > 2 * run.plan.retained() as isize {
            let most = allowance(run, messages[0], now, largest);
            require!(
                held as usize <= most,
                "{:?} holds {held} bytes at {:?}",
                messages[0].origin,
                now.at
            );
        }
    }
    Ok(())
}

/// Returns how many bytes the sender of a message may hold: both budgets, and the extra of each recent consumer.
fn allowance(run: &Run<'_>, first: &Message<'_>, now: Moment, largest: usize) -> usize {
    let consumers = run.facts.consumers(first.channel).filter(|end| {
        let until = end.closing_at().min(run.timeline.end_of(end.process));
        let is_settled =
            run.timeline.is_calm(until..until + TRANSIT) && until + TRANSIT < first.offered.at;
        end.opened.at <= now.at + TRANSIT && !is_settled
    });
    // Within one process, and after the sender has given up on a consumer, the consumer's capacity is the limit.
    let extra = consumers.map(|end| {
        let is_uncounted = end.process == first.process
            || run.timeline.may_lose(first.process, end.process, first.offered.at..now.at);
        let capacity = match end.kind {
            End::Receiver(options) => options.capacity_bytes,
            End::Worker { slots, .. } => {
                slots.min(if first.options.is_keyed { 4 } else { slots }) * largest
            }
            _ => 0,
        };
        LANE_BYTES + largest + if is_uncounted { capacity } else { 0 }
    });
    2 * run.plan.retained() as usize + largest + extra.sum::<usize>()
}
