//! A graceful shutdown reports the lost messages that nothing else has reported, and no others. A job that outlasts it
//! keeps its attempt, unless that was the last one (`docs/channels.md`, `docs/jobs.md`).

use std::collections::BTreeMap;

use super::{
    Run, Verdict,
    facts::{Handout, Message},
    require,
};
use crate::{
    history::{Entry, Event, Offer, ProcessId},
    plan::{FaultKind, Feature},
};

/// What one process has lost on one channel, and how it has learnt of that.
#[derive(Default)]
struct Losses {
    /// The accepted messages that nobody has taken, and that have neither a failed receipt nor a dead letter.
    silent: u64,
    /// The messages that have one of the two.
    named: u64,
    /// The result of each flush. It counts the messages of other senders too, so two of them can have the same.
    flushes: Vec<u64>,
}

pub(super) fn check(run: &Run<'_>) -> Verdict {
    for (line, Entry { process, event, .. }) in run.history.iter().enumerate() {
        match (event, *process) {
            (&Event::ShutDown { lost, reported }, Some(process)) => {
                report(run, process, line, lost, reported)?;
            }
            (Event::Outlasting(end, id), _) => {
                let job = &run.facts.messages[id];
                let mut handouts = job.handouts.iter();
                let held = handouts.rposition(|one| one.end == *end && one.began.line < line);
                if let Some([held, next, ..]) = held.map(|position| &job.handouts[position..]) {
                    kept_attempt(run, job, held, next)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether an attempt may have outlasted the shutdown of its node, and so not have counted.
pub(super) fn may_keep_attempt(run: &Run<'_>, handout: &Handout, max_attempts: usize) -> bool {
    let is_last = handout.attempt.is_some_and(|attempt| attempt.number as usize >= max_attempts);
    let is_cut_short = run.timeline.ending(handout.process).is_some_and(|(death, _)| {
        run.timeline.end_of_grace(handout.process) <= handout.ended_at().min(death)
    });
    is_cut_short && !is_last
}

/// Checks the number in the error of a shutdown that has returned at this line of the history.
fn report(run: &Run<'_>, process: ProcessId, line: usize, lost: u64, reported: u64) -> Verdict {
    let mut least = 0;
    let mut known = 0;
    for Losses { silent, named, flushes } in losses(run, process, line).values() {
        least += silent.saturating_sub(flushes.iter().sum());
        known += flushes.iter().copied().fold(*named, u64::max);
    }

    require!(least <= reported, "{process:?} reports {reported} of {least} lost messages");

    // The ledger leaves out private channels.
    require!(
        reported + known <= lost || run.plan.has(Feature::PrivateChannels),
        "{process:?} reports {reported} of {lost} lost messages, of which {known} were known"
    );
    Ok(())
}

fn losses(run: &Run<'_>, process: ProcessId, line: usize) -> BTreeMap<&'static str, Losses> {
    let mut channels = BTreeMap::<_, Losses>::new();
    for message in run.facts.sent().filter(|it| it.process == process && it.is_accepted) {
        let losses = channels.entry(message.channel).or_default();
        if matches!(message.receipt, Some((_, Err(_)))) || message.dead_letter.is_some() {
            losses.named += 1;
        } else if message.done().is_none_or(|done| done.line > line) {
            losses.silent += 1;
        }
    }

    for entry in run.history.iter().filter(|entry| entry.process == Some(process)) {
        if let Event::Flushed(end, failed) = entry.event {
            channels.entry(run.facts.ends[&end].channel).or_default().flushes.push(failed);
        }
    }
    channels
}

/// Checks the attempt that follows one which a worker has held until its process ended.
fn kept_attempt(run: &Run<'_>, job: &Message<'_>, held: &Handout, next: &Handout) -> Verdict {
    let timeline = &run.timeline;
    let period = held.began.at..next.began.at;
    let is_only_fault =
        timeline.is_calm_apart_from(period.clone(), held.process.machine, &[FaultKind::Shutdown])
            && timeline.has_only_planned_changes(period, |process| process == held.process);

    // A sender that shuts down too gives up its lanes, and an operator's retry resets the count.
    let has_other_origin = matches!(job.offer, Offer::Push(_)) || job.process != held.process;
    let is_comparable = has_other_origin && job.retried.is_empty();
    if !is_only_fault || !is_comparable || timeline.is_hasty(held.process) {
        return Ok(());
    }

    let (Some(before), Some(after)) = (held.attempt, next.attempt) else {
        return Ok(());
    };
    require!(before.number == after.number, "{:?} has lost an attempt to a shutdown", job.id);
    Ok(())
}
