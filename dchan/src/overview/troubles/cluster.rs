//! Detects problems of nodes, of the quorum, and of connections.

use std::collections::{BTreeMap, BTreeSet};

use dchan_report::internal::STUCK_MOVE;

use super::{CRITICAL, Trouble, WARNING, count, list};
use crate::overview::{
    NodeRow, Snapshot,
    nodes::{JITTER, MANY_CUTS},
    parts::Parts,
    units::time,
};

/// A node is reported after it has not responded for this many seconds.
pub(super) const SILENT_SECONDS: f64 = 5.0;

pub(super) fn find(snapshot: &Snapshot, parts: &Parts<'_>) -> Vec<Trouble> {
    let silent = snapshot.nodes.iter().filter(|node| node.silent >= SILENT_SECONDS);
    let faults = parts
        .nodes
        .iter()
        .filter_map(|(node, said)| Some((*node, said.fault.as_deref()?)));
    no_leader(snapshot, parts)
        .or_else(|| founders_down(snapshot, parts))
        .into_iter()
        .chain(faults.map(|(node, fault)| broken(node, fault)))
        .chain(parts.nodes.iter().flat_map(|(node, said)| {
            said.queue_faults.iter().map(|(queue, fault)| queue_fault(node, queue, fault))
        }))
        .chain(copies(parts))
        .chain(without_vote(parts))
        .chain(silent.map(silence))
        .chain(links(snapshot))
        .collect()
}

fn no_leader(snapshot: &Snapshot, parts: &Parts<'_>) -> Option<Trouble> {
    let without = parts.nodes.iter().filter(|(_, said)| !said.has_leader).count();
    // Nodes that have restarted without a quorum answer, but send no report.
    let all_wait = parts.nodes.is_empty() && snapshot.nodes.iter().any(|node| node.silent == 0.0);
    if without * 2 <= parts.nodes.len() && !(all_wait && parts.has_no_quorum) {
        return None;
    }
    let founders = snapshot.nodes.iter().filter(|node| node.votes);
    let silent: Vec<&str> =
        founders.filter(|node| node.silent > 0.0).map(|node| &*node.name).collect();
    let down = [&silent[..], &founders_without_row(snapshot, parts)].concat();
    let what = "the cluster has no leader with a quorum of founders".into();
    let advice = if down.is_empty() {
        ""
    } else {
        " If most founders are lost for good, see `dchan recover --help`."
    };
    let why =
        format!("Open channels keep working. New receivers, workers and nodes must wait.{advice}");
    let todo = if down.is_empty() {
        "Check that a majority of the founders are running and can reach each other.".into()
    } else {
        format!("Start the founders that are down: {}.", list(&down))
    };
    let trouble = Trouble::new(CRITICAL, "no-leader", what).cells(&["silent"]).why(why).todo(todo);
    Some(silent.into_iter().fold(trouble, |trouble, node| trouble.on("node", node)))
}

/// Reports founders that have shut down, or were lost before the first snapshot. Unlike other nodes that leave, they
/// still count towards the size of the quorum.
fn founders_down(snapshot: &Snapshot, parts: &Parts<'_>) -> Option<Trouble> {
    let down = founders_without_row(snapshot, parts);
    let (what, todo) = match down[..] {
        [] => return None,
        [one] => (
            format!("the founder {one} is down"),
            "Start it, or read its log. If it is lost, run `dchan founders replace`.",
        ),
        _ => (
            format!("the founders {} are down", list(&down)),
            "Start them. If one is permanently lost, run `dchan founders replace`.",
        ),
    };
    let all = parts.founders.len();
    let running = snapshot
        .nodes
        .iter()
        .filter(|node| node.votes && node.silent < SILENT_SECONDS)
        .count();
    let (level, risk) = match running.saturating_sub(all / 2 + 1) {
        0 => (
            CRITICAL,
            " If another one fails, the quorum is lost and no receiver or worker can be opened.",
        ),
        _ => (WARNING, ""),
    };
    let why = format!("{running} of {all} founders are running.{risk}");
    Some(Trouble::new(level, "founder-down", what).why(why).todo(todo))
}

/// The addresses of the founders that have left the view, and are not shown as silent nodes.
fn founders_without_row<'a>(snapshot: &Snapshot, parts: &Parts<'a>) -> Vec<&'a str> {
    let unlisted = parts.founders.iter().filter(|founder| !founder.listed);
    let addrs = unlisted.map(|founder| founder.addr.as_str());
    // A new node at the address of a founder does not have its vote yet, or never gets it.
    let has_row = |addr| snapshot.nodes.iter().any(|node| node.name == addr && node.votes);
    addrs.filter(|addr| !has_row(*addr)).collect()
}

/// Reports the running nodes that their operator takes for founders, so that the cluster is weaker than intended.
fn without_vote(parts: &Parts<'_>) -> Option<Trouble> {
    let lacking = parts.nodes.iter().filter(|(_, said)| said.lacks_vote);
    let mut nodes: Vec<&str> = lacking.map(|(node, _)| *node).collect();
    nodes.sort_unstable();
    let what = match nodes[..] {
        [] => return None,
        [one] => format!("{one} is named as a founder, but has no vote"),
        _ => format!("{} are named as founders, but have no vote", list(&nodes)),
    };
    let trouble = Trouble::new(WARNING, "no-vote", what)
        .why(format!("The cluster has only {}.", count(parts.founders.len() as u64, "founder")))
        .todo("Run `dchan founders add ADDR`, or restart with the current founders.");
    Some(nodes.into_iter().fold(trouble, |trouble, node| trouble.on("node", node)))
}

/// Reports the processes that run outside of the view, because a copy of their data directory has taken their place.
fn copies(parts: &Parts<'_>) -> impl Iterator<Item = Trouble> + use<> {
    let reported = parts.nodes.iter().flat_map(|(_, said)| &said.copies);
    let pairs: BTreeSet<_> = reported.map(|copy| (copy.addr.clone(), copy.of.clone())).collect();
    pairs.into_iter().map(|(addr, of)| {
        Trouble::new(
            CRITICAL,
            "copied",
            format!("{addr} is shut out, because {of} has its identity"),
        )
        .on("node", &addr)
        .on("node", &of)
        .why("One data directory is a copy of the other. Jobs that are in both run twice.")
        .todo("Stop one of the two, and give it a new identity. Keep its queues.")
    })
}

fn broken(node: &str, fault: &str) -> Trouble {
    Trouble::new(CRITICAL, "fault", format!("{node} has a fault that needs an operator"))
        .on("node", node)
        // The fault is not shortened, because it contains instructions.
        .why(format!("“{fault}”"))
        .todo("Fix the reported fault. Restart the node if it says so.")
}

fn queue_fault(node: &str, queue: &str, fault: &str) -> Trouble {
    let (what, fault) = match fault.strip_prefix(STUCK_MOVE) {
        Some(why) => {
            (format!("jobs of {queue} on {node} cannot move into the replicated queue"), why)
        }
        None => (format!("the queue {queue} on {node} is damaged or cannot be opened"), fault),
    };
    // The fault is not shortened, because it contains instructions.
    Trouble::new(CRITICAL, "queue-fault", what)
        .on("channel", queue)
        .on("node", node)
        .why(format!("“{fault}”"))
        .todo("Fix the reported error. Do not delete the queue's files: they hold jobs.")
}

fn silence(node: &NodeRow) -> Trouble {
    let what = format!("{} has not responded for {}", node.name, time(node.silent));
    let trouble = Trouble::new(CRITICAL, "silent", what).on("node", &node.name).cells(&["silent"]);
    let deaf: Vec<&str> = node.links.iter().map(|link| &*link.node).collect();
    match (node.hears, node.of) {
        (0, 0..=1) => trouble
            .why("No other node can reach it.")
            .todo("Check that its process is running and that its host is reachable."),
        (0, of) => trouble
            .why(format!("None of the {of} other nodes can reach it."))
            .todo("Check that its process is running and that its host is reachable."),
        (hears, of) => {
            trouble
                .why(format!("{hears} of {of} other nodes can reach it."))
                .todo(match deaf[..] {
                    [] => "Check whether that node or this one is overloaded.".into(),
                    _ => format!("Check the network between it and {}.", list(&deaf)),
                })
        }
    }
}

/// Connections between nodes that both answer. One trouble for each pair.
fn links(snapshot: &Snapshot) -> Vec<Trouble> {
    let answering = snapshot.nodes.iter().filter(|node| node.silent == 0.0);
    let mut pairs = BTreeMap::new();
    for node in answering {
        let links = node.links.iter().filter(|link| {
            snapshot
                .nodes
                .iter()
                .any(|other| other.name == link.node && other.silent == 0.0)
        });
        for link in links {
            let (a, b) = (node.name.as_str().min(&link.node), node.name.as_str().max(&link.node));
            pairs.entry((a, b)).or_insert(link);
        }
    }
    let trouble = |((a, b), link): ((&str, &str), &crate::overview::LinkRow)| {
        let what = if link.cuts >= MANY_CUTS {
            format!("the connection between {a} and {b} keeps dropping")
        } else if link.what == JITTER {
            format!("the connection between {a} and {b} is unstable")
        } else {
            format!("{a} and {b} cannot reach each other")
        };
        Trouble::new(WARNING, "link", what)
            .on("node", a)
            .on("node", b)
            .why(format!("Connection status: {}.", link.what))
            .todo("Check the network between the two nodes.")
    };
    pairs.into_iter().map(trouble).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_that_all_others_reach_is_not_blamed_on_a_link() {
        let trouble = silence(&NodeRow { hears: 5, of: 5, ..NodeRow::default() });
        assert!(trouble.todo.contains("overloaded"), "{trouble:?}");
    }
}
