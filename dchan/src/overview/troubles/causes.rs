//! Merges the problems that have one cause, so that an outage is stated once.
//!
//! This follows the debouncer. An *effect* therefore stays on display until the problem that explains it appears.

use super::{CRITICAL, Kind, Trouble, count, sort};
use crate::overview::{NodeRow, gather::Known};

/// The widest causes come first.
const CAUSES: [Kind; 6] = [
    Kind::NoLeader,
    Kind::QueuesNoLeader,
    Kind::CopyMissing,
    Kind::CommandFails,
    Kind::WorkersDie,
    Kind::QueueFull,
];

/// Moves each problem that another one explains into that one.
pub(in crate::overview) fn merge_effects(
    mut troubles: Vec<Trouble>,
    nodes: &[NodeRow],
    known: &Known,
) -> Vec<Trouble> {
    for kind in CAUSES {
        let causes: Vec<_> = troubles.extract_if(.., |trouble| trouble.is(kind)).collect();
        for mut cause in causes {
            let effects =
                troubles.extract_if(.., |other| explains(&cause, other, nodes, known)).collect();
            include(&mut cause, effects);

            // As an effect, this problem needs no such note, because its cause has one.
            if kind == Kind::QueuesNoLeader {
                cause.why += " If most copies are lost for good, see `dchan recover --help`.";
            }
            troubles.push(cause);
        }
    }

    sort(&mut troubles);
    troubles
}

fn explains(cause: &Trouble, effect: &Trouble, nodes: &[NodeRow], known: &Known) -> bool {
    let Some(kinds) = Kind::of(cause).zip(Kind::of(effect)) else {
        return false;
    };

    let shares_row = effect.on.iter().any(|row| cause.on.contains(row));
    match kinds {
        (Kind::NoLeader, Kind::QueuesNoLeader) => true,
        (Kind::NoLeader | Kind::QueuesNoLeader, Kind::FounderDown | Kind::CopyMissing) => true,
        (Kind::NoLeader | Kind::QueuesNoLeader, Kind::Silent) => is_dead_founder(effect, nodes),
        (Kind::CopyMissing, Kind::Silent) => shares_row && is_dead_founder(effect, nodes),
        (Kind::CopyMissing, Kind::FounderDown) => shares_row,
        // Further workers would die too.
        (Kind::CommandFails | Kind::WorkersDie, Kind::NoWorkers | Kind::Behind) => shares_row,
        (Kind::WorkersDie, Kind::Silent | Kind::Lost) => {
            effect.rows("node").all(|addr| is_dead_worker(addr, cause, nodes, known))
        }
        (Kind::QueueFull, Kind::NoWorkers | Kind::Behind) => shares_row && cause.level == CRITICAL,
        _ => false,
    }
}

/// A silent founder that other nodes can reach needs other advice than to start it.
fn is_dead_founder(silence: &Trouble, nodes: &[NodeRow]) -> bool {
    let mut dead = nodes.iter().filter(|node| node.votes && node.hears == 0);
    dead.any(|node| silence.rows("node").any(|addr| addr == node.name))
}

/// Returns whether the absent node at `addr` has worked for the queue of a crash loop. A founder is a problem of its own, and
/// so is a silent node that others can reach.
fn is_dead_worker(addr: &str, crash_loop: &Trouble, nodes: &[NodeRow], known: &Known) -> bool {
    let mut rows = nodes.iter().filter(|node| node.name == addr);
    if rows.any(|node| node.votes || (node.silent > 0.0 && node.hears > 0)) {
        return false;
    }

    crash_loop.rows("channel").any(|queue| known.had_receiver(addr, queue))
}

fn include(cause: &mut Trouble, effects: Vec<Trouble>) {
    // A crash loop leaves a silent node behind with each crash, so only the first one gets a sentence.
    let mut further_silent = 0;

    for effect in effects {
        if cause.is(Kind::WorkersDie)
            && effect.is(Kind::Silent)
            && cause.includes.contains(&effect.kind)
        {
            further_silent += 1;
        } else {
            add_evidence(cause, &effect);
        }

        cause.level = cause.level.max(effect.level);
        add_new(&mut cause.on, effect.on);
        add_new(&mut cause.cells, effect.cells);
        add_new(&mut cause.includes, vec![effect.kind]);
    }

    if further_silent > 0 {
        cause.why +=
            &format!(" There is no response from {} either.", count(further_silent, "more worker"));
    }
}

fn add_evidence(cause: &mut Trouble, effect: &Trouble) {
    match Kind::of(effect) {
        Some(Kind::QueuesNoLeader) => {
            cause.why += " The replicated queues have no leader either. ";
            cause.why += &effect.why;
        }
        // The lack of a leader names its founders itself.
        _ if cause.is(Kind::NoLeader) || cause.is(Kind::QueuesNoLeader) => {}
        // These begin with a name or a number.
        Some(Kind::Silent | Kind::Lost | Kind::NoWorkers | Kind::Behind) => {
            cause.why += &format!(" {}.", effect.what)
        }
        _ => cause.why += &format!(" Also, {}.", effect.what),
    }
}

fn add_new(all: &mut Vec<String>, more: Vec<String>) {
    for item in more {
        if !all.contains(&item) {
            all.push(item);
        }
    }
}
