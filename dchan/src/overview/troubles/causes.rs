//! Merges the problems that have one cause, so that an outage is stated once.
//!
//! This follows the debouncer. An *effect* therefore stays on display until the problem that explains it appears.

use super::{CRITICAL, QUEUES_NO_LEADER, Trouble, replicated::RECOVERY_NOTE, sort};
use crate::overview::NodeRow;

/// Moves each problem that another one explains into that one.
pub(in crate::overview) fn merge_effects(
    mut troubles: Vec<Trouble>,
    nodes: &[NodeRow],
) -> Vec<Trouble> {
    // The widest causes come first.
    for kind in ["no-leader", QUEUES_NO_LEADER, "copy-missing", "workers-die", "queue-full"] {
        let (mut causes, others): (Vec<_>, Vec<_>) =
            troubles.into_iter().partition(|trouble| trouble.kind == kind);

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
    match (&*cause.kind, &*effect.kind) {
        ("no-leader", QUEUES_NO_LEADER) => true,
        ("no-leader" | QUEUES_NO_LEADER, "founder-down" | "copy-missing" | "stranded-unknown") => {
            true
        }
        ("no-leader" | QUEUES_NO_LEADER, "silent") => is_dead_founder(effect, nodes),
        ("copy-missing", "silent") => shares_row && is_dead_founder(effect, nodes),
        ("copy-missing", "founder-down") => shares_row,
        // Further workers would die too.
        ("workers-die", "no-workers" | "behind") => shares_row,
        ("queue-full", "no-workers" | "behind") => shares_row && cause.level == CRITICAL,
        _ => false,
    }
}

/// A silent founder that other nodes can reach needs other advice than to start it.
fn is_dead_founder(silence: &Trouble, nodes: &[NodeRow]) -> bool {
    let mut dead = nodes.iter().filter(|node| node.votes && node.hears == 0);
    dead.any(|node| silence.on.contains(&format!("node/{}", node.name)))
}

fn include(cause: &mut Trouble, effect: Trouble) {
    match &*effect.kind {
        QUEUES_NO_LEADER => {
            cause.why += " The replicated queues have no leader either. ";
            cause.why += effect.why.trim_end_matches(RECOVERY_NOTE);
        }
        // The lack of a leader names its founders itself.
        _ if matches!(&*cause.kind, "no-leader" | QUEUES_NO_LEADER) => {}
        // These begin with a name or a number.
        "silent" | "no-workers" | "behind" => cause.why += &format!(" {}.", effect.what),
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
