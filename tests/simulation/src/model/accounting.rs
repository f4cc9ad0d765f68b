//! A message that a sender has accepted is taken, or fails for a reason that a page names. Receipts, flushes and
//! ledgers tell the truth about it (`docs/channels.md`).

use std::{collections::BTreeSet, time::Duration};

use dchan::ReceiptError;

use super::{
    Run, Verdict,
    facts::{Message, OpenEnd},
    require,
    timeline::{FOREVER, TRANSIT},
};
use crate::history::{Ending, Entry, Event, Kind, Offer, Outcome, ProcessId};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    for message in run.facts.sent() {
        receipt(run, message)?;
        dead_letter(run, message)?;
        if run.is_complete && message.is_accepted && message.done().is_none() {
            let has_cause = has_lost_sender(run, message)
                || may_be_unknown(run, message, FOREVER)
                || may_have_failed(run, message)
                || may_be_undecodable(run, message, FOREVER);
            require!(has_cause, "{:?} was accepted, and is lost without a cause", message.id);
        }
    }
    totals(run)
}

fn receipt(run: &Run<'_>, message: &Message<'_>) -> Verdict {
    let Some((moment, result)) = message.receipt else {
        return Ok(());
    };
    let has_cause = match result {
        // On another thread, the receiver may record the message after the sender has recorded the receipt.
        Ok(()) => message.done().is_some_and(|done| done < moment || !run.timeline.is_timed()),
        Err(_) if has_lost_sender(run, message) => true,
        Err(ReceiptError::Unknown) => may_be_unknown(run, message, moment.at),
        Err(ReceiptError::Failed) => may_have_failed(run, message),
        Err(ReceiptError::Undecodable) => may_be_undecodable(run, message, moment.at),
        Err(_) => false,
    };
    require!(has_cause, "the receipt of {:?} says {result:?} without a cause", message.id);
    Ok(())
}

fn dead_letter(run: &Run<'_>, message: &Message<'_>) -> Verdict {
    let id = message.id;
    if let Some(attempts) = message.dead_letter {
        let failures = message.handouts.iter().filter(|handout| handout.has_failed()).count();
        let is_counted = usize::from(attempts) >= failures || lost_attempts(run, message) > 0;
        require!(is_counted, "the dead letter of {id:?} states {attempts} of {failures} attempts");
        let has_cause = may_have_failed(run, message)
            || may_be_undecodable(run, message, FOREVER)
            || has_lost_sender(run, message);
        require!(has_cause, "{id:?} is a dead letter, though it has not failed");
        return Ok(());
    }
    let is_wanted = run.plan.channel(message.channel).is_some_and(|own| own.dead_letters.is_some());
    let has_failed =
        matches!(message.receipt, Some((_, Err(ReceiptError::Failed | ReceiptError::Undecodable))));
    let is_due = run.is_complete && run.timeline.ending(message.process).is_none();
    require!(!(is_wanted && has_failed && is_due), "{id:?} has failed, but is no dead letter");
    Ok(())
}

/// Checks that flushes and ledgers count at least the messages that nobody has taken.
fn totals(run: &Run<'_>) -> Verdict {
    for (line, Entry { process, event, .. }) in run.history.iter().enumerate() {
        let is_untaken = |message: &&Message<'_>| {
            let is_taken =
                message.done().is_some_and(|done| done.line < line || !run.timeline.is_timed());
            matches!(message.offer, Offer::Send(_)) && message.is_accepted && !is_taken
        };
        let (reported, untaken): (_, Vec<_>) = match event {
            Event::Flushed(end, failed) => {
                let own = run.facts.ends[end].messages.iter().map(|id| &run.facts.messages[id]);
                (failed, own.filter(is_untaken).map(|message| message.id).collect())
            }
            Event::Astray(count) => {
                let own = run.facts.sent().filter(|message| Some(message.process) == *process);
                (count, own.filter(is_untaken).map(|message| message.id).collect())
            }
            _ => continue,
        };
        require!(untaken.len() as u64 <= *reported, "{process:?}: {event:?} omits {untaken:?}");
    }
    Ok(())
}

/// Whether the sending process has ended without delivering what it had accepted.
fn has_lost_sender(run: &Run<'_>, message: &Message<'_>) -> bool {
    run.timeline.ending(message.process).is_some_and(|(_, how)| {
        how != Ending::ShutDown { is_clean: true }
            || has_learned_of_loss_in_shutdown(run, message.process)
    })
}

/// Whether a flush or a receipt has reported a loss during the shutdown of this process, which then succeeds all the same.
fn has_learned_of_loss_in_shutdown(run: &Run<'_>, process: ProcessId) -> bool {
    let own = run.history.iter().filter(|entry| entry.process == Some(process));
    own.skip_while(|entry| !matches!(entry.event, Event::ShuttingDown(_)))
        .any(|entry| {
            matches!(
                entry.event,
                Event::Flushed(_, 1..) | Event::Receipt(_, Err(ReceiptError::NoReceiver))
            )
        })
}

fn may_be_unknown(run: &Run<'_>, message: &Message<'_>, until: Duration) -> bool {
    !message.options.at_least_once && !lost_consumers(run, message, until).is_empty()
}

/// Whether the message can have been given up by this time, because it has found only consumers that cannot decode it.
fn may_be_undecodable(run: &Run<'_>, message: &Message<'_>, until: Duration) -> bool {
    let consumers = || run.facts.consumers(message.channel);
    if message.content.kind != Kind::Refunded || !consumers().any(OpenEnd::is_old) {
        return false;
    }

    // It waits for `times.lane` for a consumer that can decode it, and each steady one can.
    let offered = message.offered.at;
    let would_take_it = |end: &OpenEnd| {
        end.is_steady()
            && end.opened.at + 2 * TRANSIT < offered + run.plan.lane()
            && run.timeline.end_of(end.process) >= until
            && run.timeline.is_calm(offered..until)
    };
    let is_bound = message.options.is_keyed || message.options.only_tagged;
    is_bound || !consumers().any(would_take_it)
}

/// Whether a worker has refused the message, or its attempts can be used up.
fn may_have_failed(run: &Run<'_>, message: &Message<'_>) -> bool {
    let attempts = match run.plan.channel(message.channel) {
        Some(channel) if message.options.at_least_once => channel.max_attempts(),
        _ => 1,
    };
    let failures = message.handouts.iter().filter(|handout| handout.has_failed()).count();
    message.handouts.iter().any(|handout| handout.outcome == Some(Outcome::Refused))
        || failures + lost_attempts(run, message) >= attempts
}

/// Returns how many attempts can have ended with the loss of their consumer. A process that is only cut off can be
/// lost once in each of two outages.
fn lost_attempts(run: &Run<'_>, message: &Message<'_>) -> usize {
    let is_cut_off = |process: &ProcessId| {
        let since = message.offered.at..FOREVER;
        run.timeline.is_separated(message.process.machine, process.machine, since)
    };
    let lost = lost_consumers(run, message, FOREVER);
    lost.len() + lost.iter().filter(|process| is_cut_off(process)).count()
}

/// Returns the processes with consumers that the sender may have given up on while they had the message.
fn lost_consumers(run: &Run<'_>, message: &Message<'_>, until: Duration) -> BTreeSet<ProcessId> {
    let processes = run.facts.consuming.get(message.channel).into_iter().flatten();
    let period = message.offered.at..until;
    let is_lost = |at: &ProcessId| run.timeline.may_lose(message.process, *at, period.clone());
    processes.copied().filter(is_lost).collect()
}
