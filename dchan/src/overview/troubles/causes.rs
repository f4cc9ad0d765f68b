//! Merges the problems that have one cause, so that an outage is stated once.
//!
//! This follows the debouncer. An *effect* therefore stays on display until the problem that explains it appears.

use super::{CRITICAL, Kind, Trouble, replicated::RECOVERY_NOTE, sort};
use crate::overview::NodeRow;

/// Moves each problem that another one explains into that one.
pub(in crate::overview) fn merge_effects(
    mut troubles: Vec<Trouble>,
    nodes: &[NodeRow],
) -> Vec<Trouble> {
    // The widest causes come first.
    for kind in
        [Kind::NoLeader, Kind::QueuesNoLeader, Kind::CopyMissing, Kind::WorkersDie, Kind::QueueFull]
    {
        let (mut causes, others): (Vec<_>, Vec<_>) =
            troubles.into_iter().partition(|trouble| trouble.is(kind));

        troubles = Vec::new();
        for other in others {
            match causes.iter_mut().find(|cause| explains(cause, &other, nodes)) {
                Some(cause) => include(cause, other),
                None => troubles.push(other),
            }
        }
        troubles.extend(causes);
    }

    sort(&mut troubles);
    troubles
}

fn explains(cause: &Trouble, effect: &Trouble, nodes: &[NodeRow]) -> bool {
    let shares_row = effect.on.iter().any(|row| cause.on.contains(row));
    let Some(kinds) = Kind::of(cause).zip(Kind::of(effect)) else {
        return false;
    };

    match kinds {
        (Kind::NoLeader, Kind::QueuesNoLeader) => true,
        (
            Kind::NoLeader | Kind::QueuesNoLeader,
            Kind::FounderDown | Kind::CopyMissing | Kind::StrandedUnknown,
        ) => true,
        (Kind::NoLeader | Kind::QueuesNoLeader, Kind::Silent) => is_dead_founder(effect, nodes),
        (Kind::CopyMissing, Kind::Silent) => shares_row && is_dead_founder(effect, nodes),
        (Kind::CopyMissing, Kind::FounderDown) => shares_row,
        // Further workers would die too.
        (Kind::WorkersDie, Kind::NoWorkers | Kind::Behind) => shares_row,
        (Kind::QueueFull, Kind::NoWorkers | Kind::Behind) => shares_row && cause.level == CRITICAL,
        _ => false,
    }
}

/// A silent founder that other nodes can reach needs other advice than to start it.
fn is_dead_founder(silence: &Trouble, nodes: &[NodeRow]) -> bool {
    let mut dead = nodes.iter().filter(|node| node.votes && node.hears == 0);
    dead.any(|node| silence.on.contains(&format!("node/{}", node.name)))
}

fn include(cause: &mut Trouble, effect: Trouble) {
    match Kind::of(&effect) {
        Some(Kind::QueuesNoLeader) => {
            cause.why += " The replicated queues have no leader either. ";
            cause.why += effect.why.trim_end_matches(RECOVERY_NOTE);
        }
        // The lack of a leader names its founders itself.
        _ if cause.is(Kind::NoLeader) || cause.is(Kind::QueuesNoLeader) => {}
        // These begin with a name or a number.
        Some(Kind::Silent | Kind::NoWorkers | Kind::Behind) => {
            cause.why += &format!(" {}.", effect.what)
        }
        _ => cause.why += &format!(" Also, {}.", effect.what),
    }

    cause.level = cause.level.max(effect.level);
    add_new(&mut cause.on, effect.on);
    add_new(&mut cause.cells, effect.cells);
    add_new(&mut cause.includes, vec![effect.kind]);
}

fn add_new(all: &mut Vec<String>, more: Vec<String>) {
    for item in more {
        if !all.contains(&item) {
            all.push(item);
        }
    }
}
