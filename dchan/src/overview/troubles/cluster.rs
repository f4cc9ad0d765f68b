//! Troubles of nodes, and of what connects them.

use std::collections::BTreeMap;

use super::{NOW, SOON, Trouble, list, quoted};
use crate::overview::{NodeRow, Snapshot, nodes::MANY_CUTS, parts::Parts, units::time};

/// A node may be silent for so many seconds.
const SILENT: f64 = 5.0;

pub(super) fn find(snapshot: &Snapshot, parts: &Parts<'_>) -> Vec<Trouble> {
    let silent = snapshot.nodes.iter().filter(|node| node.silent >= SILENT);
    let faults =
        parts.nodes.iter().filter_map(|(node, said)| Some((*node, said.fault.as_deref()?)));
    no_leader(snapshot, parts)
        .or_else(|| founders_down(snapshot, parts))
        .into_iter()
        .chain(faults.map(|(node, fault)| broken(node, fault)))
        .chain(parts.nodes.iter().flat_map(|(node, said)| {
            said.queue_faults.iter().map(|(queue, fault)| queue_fault(node, queue, fault))
        }))
        .chain(silent.map(silence))
        .chain(links(snapshot))
        .collect()
}

fn no_leader(snapshot: &Snapshot, parts: &Parts<'_>) -> Option<Trouble> {
    let without = parts.nodes.iter().filter(|(_, said)| !said.has_leader).count();
    if without * 2 <= parts.nodes.len() {
        return None;
    }
    let founders = snapshot.nodes.iter().filter(|node| node.votes);
    let silent: Vec<&str> =
        founders.filter(|node| node.silent > 0.0).map(|node| &*node.name).collect();
    let down = [&silent[..], &founders_without_row(snapshot, parts)].concat();
    let what = "no leader with a majority of the founders answers".into();
    let why = "What is open goes on. New receivers, workers and nodes have to wait.";
    let todo = if down.is_empty() {
        "See whether most founders run, and whether they reach each other.".into()
    } else {
        format!("Start the founders that are down: {}.", list(&down))
    };
    let trouble = Trouble::new(NOW, "no-leader", what).cells(&["silent"]).why(why).todo(todo);
    Some(silent.into_iter().fold(trouble, |trouble, node| trouble.on("node", node)))
}

/// Founders that have stopped, or were lost before the first look. Unlike other nodes they are missed, as they keep their
/// votes.
fn founders_down(snapshot: &Snapshot, parts: &Parts<'_>) -> Option<Trouble> {
    let down = founders_without_row(snapshot, parts);
    let (what, todo) = match down[..] {
        [] => return None,
        [one] => (
            format!("the founder {one} is down"),
            "Start it. If it is gone for good, use `dchan founders replace`.",
        ),
        _ => (
            format!("the founders {} are down", list(&down)),
            "Start them. For one that is gone for good, use `dchan founders replace`.",
        ),
    };
    let all = parts.founders.len();
    let running = snapshot.nodes.iter().filter(|node| node.votes && node.silent < SILENT).count();
    let (level, risk) = match running.saturating_sub(all / 2 + 1) {
        0 => (NOW, " If another one fails, no receiver or worker can be opened."),
        _ => (SOON, ""),
    };
    let why = format!("{running} of {all} founders run.{risk}");
    Some(Trouble::new(level, "founder-down", what).why(why).todo(todo))
}

/// The addresses of the founders that have left the view, and are not shown as silent nodes.
fn founders_without_row<'a>(snapshot: &Snapshot, parts: &Parts<'a>) -> Vec<&'a str> {
    let unlisted = parts.founders.iter().filter(|founder| !founder.listed);
    let addrs = unlisted.map(|founder| founder.addr.as_str());
    addrs.filter(|addr| snapshot.nodes.iter().all(|node| node.name != *addr)).collect()
}

fn broken(node: &str, fault: &str) -> Trouble {
    Trouble::new(NOW, "fault", format!("{node} has a fault that it cannot mend"))
        .on("node", node)
        .why(quoted(fault))
        .todo("Solve that, and restart the node.")
}

fn queue_fault(node: &str, queue: &str, fault: &str) -> Trouble {
    let what = format!("the queue {queue} on {node} is damaged or cannot be opened");
    // In full, as it says what to do.
    Trouble::new(NOW, "queue-fault", what)
        .on("channel", queue)
        .on("node", node)
        .why(format!("“{fault}”"))
        .todo("Fix what the reason names, and keep the files: they hold jobs.")
}

fn silence(node: &NodeRow) -> Trouble {
    let what = format!("{} has been silent for {}", node.name, time(node.silent));
    let trouble = Trouble::new(NOW, "silent", what).on("node", &node.name).cells(&["silent"]);
    let deaf: Vec<&str> = node.links.iter().map(|link| &*link.node).collect();
    match (node.hears, node.of) {
        (0, 0..=1) => trouble
            .why("No other node hears it.")
            .todo("See whether its process and its host run, and have a network."),
        (0, of) => trouble
            .why(format!("None of the {of} other nodes hears it."))
            .todo("See whether its process and its host run, and have a network."),
        (hears, of) => trouble
            .why(format!("{hears} of {of} other nodes hear it."))
            .todo(format!("See the network between it and {}.", list(&deaf))),
    }
}

/// Connections between nodes that both answer. One trouble for each pair.
fn links(snapshot: &Snapshot) -> Vec<Trouble> {
    let answering = snapshot.nodes.iter().filter(|node| node.silent == 0.0);
    let mut pairs = BTreeMap::new();
    for node in answering {
        let links = node.links.iter().filter(|link| {
            snapshot.nodes.iter().any(|other| other.name == link.node && other.silent == 0.0)
        });
        for link in links {
            let (a, b) = (node.name.as_str().min(&link.node), node.name.as_str().max(&link.node));
            pairs.entry((a, b)).or_insert(link);
        }
    }
    let trouble = |((a, b), link): ((&str, &str), &crate::overview::LinkRow)| {
        let what = if link.cuts >= MANY_CUTS {
            format!("the connection between {a} and {b} breaks again and again")
        } else {
            format!("{a} and {b} do not hear each other")
        };
        Trouble::new(SOON, "link", what)
            .on("node", a)
            .on("node", b)
            .why(format!("It was {}.", link.what))
            .todo("See the network between them.")
    };
    pairs.into_iter().map(trouble).collect()
}
