//! Keeps an observer that has stalled from blaming other nodes for the answers that it has missed.

use std::{collections::BTreeSet, time::Duration};

use super::{CRITICAL, QUEUES_NO_LEADER, Trouble, count};
use crate::overview::{NodeRow, Snapshot, units::millis};

/// Replaces the problems that a `stall` of the observer may have caused with one that says so.
pub(in crate::overview) fn blame_stall(
    troubles: &mut Vec<Trouble>,
    snapshot: &Snapshot,
    stall: Duration,
) {
    let doubtful: Vec<_> =
        snapshot.nodes.iter().filter(|node| is_doubtful(node, &snapshot.from)).collect();
    let rows: BTreeSet<_> = doubtful.iter().map(|node| format!("node/{}", node.name)).collect();
    let is_founder_doubtful = doubtful.iter().any(|node| node.votes);

    let found = troubles.len();
    troubles.retain(|trouble| match trouble.kind.as_str() {
        "silent" => !trouble.on.iter().any(|row| rows.contains(row)),
        "no-leader" | QUEUES_NO_LEADER | "stranded-unknown" => !is_founder_doubtful,
        _ => true,
    });
    if troubles.len() < found {
        troubles.push(stalled(doubtful.len(), stall));
    }
}

/// Whether a node has not answered the `observer`, and the other nodes do not confirm that it is out of reach.
fn is_doubtful(node: &NodeRow, observer: &str) -> bool {
    let is_confirmed = node.hears == 0 && node.links.iter().any(|link| link.node != observer);
    node.silent > 0.0 && !is_confirmed
}

/// This is critical, because it may hide critical problems.
fn stalled(doubtful: usize, stall: Duration) -> Trouble {
    let nodes = count(doubtful as u64, "node");
    let what = format!("this process has stalled, so the state of {nodes} is unknown");
    let why = format!(
        "It stood still for {}. Nodes that are shown as silent may be healthy.",
        millis(stall.as_secs_f64() * 1000.0)
    );

    Trouble::new(CRITICAL, "observer-stalled", what)
        .why(why)
        .todo("Check the load of this machine, or run `dchan top` on another one.")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overview::LinkRow;

    /// The kinds that are left of the problems of a silent founder, which `witness` cannot reach.
    fn kinds_after_stall(witness: &str) -> Vec<String> {
        let links = vec![LinkRow { node: witness.into(), what: "silent 9 s".into(), cuts: 0 }];
        let founder =
            NodeRow { name: "a".into(), silent: 9.0, votes: true, links, ..NodeRow::default() };
        let snapshot =
            Snapshot { from: "observer".into(), nodes: vec![founder], ..Snapshot::default() };

        let trouble = |kind| Trouble::new(CRITICAL, kind, String::new()).on("node", "a");
        let mut troubles = Vec::from([QUEUES_NO_LEADER, "silent", "copied"].map(trouble));
        blame_stall(&mut troubles, &snapshot, Duration::from_secs(2));
        troubles.into_iter().map(|trouble| trouble.kind).collect()
    }

    #[test]
    fn a_stall_hides_no_silence_that_another_node_confirms() {
        assert_eq!(kinds_after_stall("observer"), ["copied", "observer-stalled"]);
        assert_eq!(kinds_after_stall("b"), [QUEUES_NO_LEADER, "silent", "copied"]);
    }
}
