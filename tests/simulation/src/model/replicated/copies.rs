//! No healthy copy is destroyed. A node sets its copy aside only if that was damaged or the cluster was recovered from
//! another one, and deletes it only if it is no founder any more (`docs/runbooks.md#repair-a-replica`).

use std::{collections::BTreeMap, time::Duration};

use super::Period;
use crate::{
    history::{Disposal, Effect, Entry, Event, PushResult, Seats},
    model::{Run, Verdict, require},
    plan::FaultKind,
    world::Machine,
};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    space(run)?;
    // When each machine has given up its previous copy.
    let mut previous = BTreeMap::new();
    for Entry { at, process, event } in run.history {
        let (Event::CopyGivenUp(disposal), Some(process)) = (event, process) else {
            continue;
        };
        let (machine, timeline) = (process.machine, &run.timeline);
        let life = previous.insert(machine, *at).unwrap_or_default()..*at;
        let has_cause = match disposal {
            Disposal::SetAsideAsDamaged => [FaultKind::CopyDamage, FaultKind::Rollback]
                .into_iter()
                .any(|kind| timeline.has_fault(kind, Some(machine), life.clone())),
            // An honest cluster never does that. The scenario of restored volumes has its own checks.
            Disposal::SetAsideAsDiverged | Disposal::SetAsideAsForeign => false,
            Disposal::SetAsideAsSuperseded => {
                timeline.has_fault(FaultKind::Disaster, None, life.clone())
                    && (!timeline.has_fault(FaultKind::Disaster, Some(machine), life)
                        || may_be_blank(run, *at))
            }
            Disposal::Deleted => may_be_blank(run, *at) || may_be_removed(run, machine, *at),
        };
        require!(has_cause, "{process:?} gives up a healthy copy at {at:?}: {disposal:?}");
    }
    Ok(())
}

/// Checks that only failed jobs keep a disk full once all other work has ended.
fn space(run: &Run<'_>) -> Verdict {
    let is_full = run.history.iter().any(|entry| matches!(entry.event, Event::DisksEnlarged));
    let failed = run.facts.messages.values().filter(|job| job.is_left_failed);
    let bytes: usize = failed.map(|job| job.content.len).sum();
    let has_cause = bytes as u64 >= Machine::DISK_BYTES / 8;
    require!(!is_full || has_cause, "a disk stays full with {bytes} bytes of failed jobs");
    Ok(())
}

/// Whether the copy can stem from a birth that was not finished. No job is confirmed until one is.
fn may_be_blank(run: &Run<'_>, at: Duration) -> bool {
    !run.facts.replicated().any(|job| {
        matches!(job.push, Some(PushResult::Added(_)))
            && job.returned_at() < at
            && !run.timeline.may_rewind(&(job.offered.at..job.returned_at()))
    })
}

/// Whether a command may have removed the machine from the founders, and no later one has added it again.
fn may_be_removed(run: &Run<'_>, machine: usize, at: Duration) -> bool {
    let is_added_after = |time: Duration| {
        commands(run).any(|(period, seats, effect)| {
            let is_added = seats.added == Some(machine) && effect == Effect::Applied;
            is_added && time < period.start && period.end < at
        })
    };
    commands(run).any(|(period, seats, effect)| {
        let is_removed = seats.removed == Some(machine) && period.start <= at;
        match effect {
            Effect::Applied => is_removed && !is_added_after(period.end),
            Effect::Unknown => is_removed,
            Effect::None => false,
        }
    })
}

fn commands(run: &Run<'_>) -> impl Iterator<Item = (Period, Seats, Effect)> {
    run.history.iter().filter_map(|entry| match entry.event {
        Event::Commanded(since, seats, effect) => Some((since..entry.at, seats, effect)),
        _ => None,
    })
}
