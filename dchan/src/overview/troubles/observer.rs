//! Keeps an observer that has stalled from blaming other nodes for the answers that it has missed.

use std::{collections::BTreeSet, time::Duration};

use super::{Kind, Trouble, count};
use crate::overview::{NodeRow, Snapshot, units::millis};

/// Replaces the problems that a `stall` of the observer may have caused with one that says so.
pub(in crate::overview) fn blame_stall(
    troubles: &mut Vec<Trouble>,
    snapshot: &Snapshot,
    stall: Duration,
) {
    let doubtful = doubtful_nodes(snapshot);
    let rows: BTreeSet<_> = doubtful.iter().map(|node| format!("node/{}", node.name)).collect();
    let is_founder_doubtful = doubtful.iter().any(|node| node.votes);

    let found = troubles.len();
    troubles.retain(|trouble| match Kind::of(trouble) {
        Some(Kind::Silent) => !trouble.on.iter().any(|row| rows.contains(row)),
        Some(Kind::NoLeader | Kind::QueuesNoLeader) => !is_founder_doubtful,
        _ => true,
    });
    if troubles.len() < found {
        troubles.push(stalled(doubtful.len(), stall));
    }
}

/// Returns the silent nodes that may be healthy.
///
/// A healthy node may have only one connection, to some founder. That nobody hears a node therefore proves something
/// only if all founders that seem to run have answered, and the observer is not the only one of them.
fn doubtful_nodes(snapshot: &Snapshot) -> Vec<&NodeRow> {
    let (mut silent, answering): (Vec<_>, Vec<_>) =
        snapshot.nodes.iter().partition(|node| node.silent > 0.0);

    let has_witness = answering.iter().any(|node| node.votes && node.name != snapshot.from);
    let lacks_running_founder = silent.iter().any(|node| node.votes && node.hears > 0);
    if has_witness && !lacks_running_founder {
        silent.retain(|node| node.hears > 0);
    }
    silent
}

/// This is critical, because it may hide critical problems.
fn stalled(doubtful: usize, stall: Duration) -> Trouble {
    let nodes = count(doubtful as u64, "node");
    let what = format!("this process has stalled, so the state of {nodes} is unknown");
    let why = format!(
        "It stood still for {}. Nodes that are shown as silent may be healthy.",
        millis(stall.as_secs_f64() * 1000.0)
    );

    Trouble::new(Kind::ObserverStalled, what)
        .why(why)
        .todo("Check the load of this machine, or run `dchan top` on another one.")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kinds of problems that are left if only the founder `witness` answers. It does not hear the worker, and
    /// `hears` tells whether it hears the other founder.
    fn kinds_after_stall(witness: &str, hears: usize) -> Vec<String> {
        let row = |name: &str| NodeRow { name: name.into(), ..NodeRow::default() };
        let nodes = vec![
            NodeRow { votes: true, ..row(witness) },
            NodeRow { votes: true, silent: 9.0, hears, ..row("founder") },
            NodeRow { silent: 9.0, ..row("worker") },
        ];
        let snapshot = Snapshot { from: "observer".into(), nodes, ..Snapshot::default() };

        let trouble = |kind, node| Trouble::new(kind, String::new()).on("node", node);
        let mut troubles = vec![
            trouble(Kind::QueuesNoLeader, "founder"),
            trouble(Kind::Silent, "founder"),
            trouble(Kind::Silent, "worker"),
            trouble(Kind::Copied, "worker"),
        ];
        blame_stall(&mut troubles, &snapshot, Duration::from_secs(2));
        troubles.into_iter().map(|trouble| trouble.kind).collect()
    }

    #[test]
    fn a_stall_hides_no_silence_that_the_founders_confirm() {
        assert_eq!(kinds_after_stall("observer", 0), ["copied", "observer-stalled"]);
        assert_eq!(kinds_after_stall("b", 1), ["copied", "observer-stalled"]);
        assert_eq!(kinds_after_stall("b", 0), ["queues-no-leader", "silent", "silent", "copied"]);
    }
}
