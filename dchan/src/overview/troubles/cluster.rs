//! Detects problems of nodes, of the quorum, and of connections.
//!
//! A node's `silent` is the seconds for which it has not answered the observer, and 0 if it answers. Of the `of` other
//! nodes that are connected to it or try to be, `hears` have a working connection. `parts.nodes` has only the nodes
//! that have sent a report. `snapshot.nodes` has a *row* for silent nodes too, and for a while after their removal.

use std::collections::{BTreeMap, BTreeSet};

use super::{Kind, RESTART_TIME, Trouble, count, list};
use crate::overview::{
    LinkRow, NodeRow, Snapshot,
    nodes::{JITTER, MANY_CUTS},
    parts::Parts,
    units::time,
};

/// A node is reported after it has not responded for this many seconds.
pub(super) const SILENT_SECONDS: f64 = 5.0;

/// A node with at least so many unstable connections gets one problem for all of them.
const MANY_UNSTABLE_LINKS: usize = 10;

/// The advice if most founders have lost their files.
pub(super) const RECOVER: &str =
    "Bring their disks back, or run `dchan recover` on a founder with its data.";

pub(super) fn find(snapshot: &Snapshot, parts: &Parts<'_>) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    // The lack of a leader names the founders that are down, so they need no second problem.
    troubles.extend(no_leader(snapshot, parts).or_else(|| founders_down(snapshot, parts)));

    for (node, report) in &parts.nodes {
        if let Some(fault) = &report.fault {
            troubles.push(node_fault(node, fault));
        }
    }
    troubles.extend(copies(parts));
    troubles.extend(without_vote(parts));

    let silent = snapshot.nodes.iter().filter(|node| node.silent >= SILENT_SECONDS);
    troubles.extend(silent.map(silence));
    troubles.extend(links(snapshot));
    troubles
}

fn no_leader(snapshot: &Snapshot, parts: &Parts<'_>) -> Option<Trouble> {
    let without_leader = parts.nodes.iter().filter(|(_, report)| !report.has_leader).count();
    let most_lack_leader = without_leader * 2 > parts.nodes.len();
    // Nodes that have restarted without a quorum answer, but send no report. If all nodes do that, only the observer's
    // own state tells whether there is a leader.
    let all_wait = parts.nodes.is_empty() && snapshot.nodes.iter().any(|node| node.silent == 0.0);
    let is_leaderless = most_lack_leader || (all_wait && parts.has_no_quorum);
    if !is_leaderless {
        return None;
    }

    let founders = snapshot.nodes.iter().filter(|node| node.votes);
    let silent: Vec<&str> =
        founders.filter(|node| node.silent > 0.0).map(|node| &*node.name).collect();
    let wiped = &parts.wiped_founders;
    let mut down = [&silent[..], &founders_without_row(snapshot, parts)].concat();
    down.retain(|founder| !wiped.contains(founder));

    let mut what = "the cluster has no leader with a quorum of founders".to_owned();
    if !most_lack_leader {
        // That is how it looks through a port that is forwarded to one follower.
        what += ", or this observer cannot reach it";
    }
    let mut why = match wiped[..] {
        [] => String::new(),
        [one] => format!("{one} runs, but has lost its data directory. "),
        _ => format!("{} run, but have lost their data directories. ", list(wiped)),
    };
    why += "Open channels keep working. New receivers, workers and nodes must wait.";

    let todo = if leaves_no_majority(wiped, parts) {
        RECOVER.into()
    } else if down.is_empty() {
        "Check that a majority of the founders are running and can reach each other.".into()
    } else {
        why += " If most founders are lost for good, see `dchan recover --help`.";
        format!("Start the founders that are down: {}.", list(&down))
    };

    let trouble = Trouble::new(Kind::NoLeader, what).cells(&["silent"]).why(why).todo(todo);
    Some(trouble.on_each("node", &silent))
}

/// Returns whether the founders besides these are no majority.
pub(super) fn leaves_no_majority(lost: &[&str], parts: &Parts<'_>) -> bool {
    !lost.is_empty() && lost.len() * 2 >= parts.founders.len()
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
    let quorum = all / 2 + 1;
    let has_spare_vote = running > quorum;
    let is_deploy = running >= quorum && down.iter().all(|addr| may_be_restarting(addr, parts));

    let risk = if has_spare_vote {
        ""
    } else {
        " If another one fails, the quorum is lost and no receiver or worker can be opened."
    };
    let why = format!("{running} of {all} founders are running.{risk}");
    Some(
        Trouble::new(Kind::FounderDown, what)
            .critical_if(!has_spare_vote && !is_deploy)
            .on_each("node", &down)
            .why(why)
            .todo(todo),
    )
}

/// Returns whether the founder at `addr` has shut down less than [`RESTART_TIME`] ago, as in a rolling deploy.
pub(super) fn may_be_restarting(addr: &str, parts: &Parts<'_>) -> bool {
    let Some(founder) = parts.founders.iter().find(|founder| founder.addr.as_str() == addr) else {
        return false;
    };

    // The node that has missed it the longest is right, as the others may have started later.
    let mut seconds = None;
    for (_, report) in &parts.nodes {
        if report.losses.iter().any(|loss| loss.node == founder.id) {
            return false;
        }
        if let Some((_, down)) = report.founders_down.iter().find(|(id, _)| *id == founder.id) {
            seconds = Some(down.max(seconds.unwrap_or(0.0)));
        }
    }
    seconds.is_some_and(|seconds| seconds < RESTART_TIME.as_secs_f64())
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
    let lacking = parts.nodes.iter().filter(|(_, report)| report.lacks_vote);
    let mut nodes: Vec<&str> = lacking.map(|(node, _)| *node).collect();
    nodes.sort_unstable();

    let what = match nodes[..] {
        [] => return None,
        [one] => format!("{one} is named as a founder, but has no vote"),
        _ => format!("{} are named as founders, but have no vote", list(&nodes)),
    };
    let trouble = Trouble::new(Kind::NoVote, what)
        .why(format!("The cluster has only {}.", count(parts.founders.len() as u64, "founder")))
        .todo("Run `dchan founders add ADDR`, or restart with the current founders.");
    Some(trouble.on_each("node", &nodes))
}

/// Reports the processes that run outside of the view, because a copy of their data directory has taken their place.
fn copies(parts: &Parts<'_>) -> impl Iterator<Item = Trouble> + use<> {
    let reported = parts.nodes.iter().flat_map(|(_, report)| &report.copies);
    // Several nodes may have refused the same process.
    let pairs: BTreeSet<_> = reported.map(|copy| (copy.addr.clone(), copy.of.clone())).collect();
    pairs.into_iter().map(|(addr, of)| {
        let what = format!("{addr} is shut out, because {of} has its identity");
        Trouble::new(Kind::Copied, what)
            .on("node", &addr)
            .on("node", &of)
            .why("One data directory is a copy of the other.")
            .todo("Stop one of the two, and give it a new identity. Keep its files.")
    })
}

fn node_fault(node: &str, fault: &str) -> Trouble {
    Trouble::new(Kind::Fault, format!("{node} has a fault that needs an operator"))
        .on("node", node)
        // The fault is not shortened, because it contains instructions.
        .why(format!("“{fault}”"))
        .todo("Fix the reported fault. Restart the node if it says so.")
}

fn silence(node: &NodeRow) -> Trouble {
    let what = format!("{} has not responded for {}", node.name, time(node.silent));
    let why: String = match (node.hears, node.of) {
        (0, 0..=1) => "No other node can reach it.".into(),
        (0, of) => format!("None of the {of} other nodes can reach it."),
        (hears, of) => format!("{hears} of {of} other nodes can reach it."),
    };

    let badly_connected: Vec<&str> = node.links.iter().map(|link| &*link.node).collect();
    let todo: String = if node.hears == 0 {
        "Check that its process is running and that its host is reachable.".into()
    } else if badly_connected.is_empty() {
        "Check that this machine can reach its address, and that neither is overloaded.".into()
    } else {
        format!("Check the network between it and {}.", list(&badly_connected))
    };

    Trouble::new(Kind::Silent, what)
        .on("node", &node.name)
        .cells(&["silent"])
        .why(why)
        .todo(todo)
}

/// Reports the faulty connections between nodes that both answer. A silent node has a problem of its own.
fn links(snapshot: &Snapshot) -> Vec<Trouble> {
    let answering = snapshot.nodes.iter().filter(|node| node.silent == 0.0);
    let addrs: BTreeSet<&str> = answering.clone().map(|node| &*node.name).collect();

    // Both ends may report a connection. With their addresses in order, each pair of nodes has one entry.
    let mut pairs = BTreeMap::new();
    for node in answering {
        for link in &node.links {
            if addrs.contains(link.node.as_str()) {
                let first = node.name.as_str().min(&link.node);
                let second = node.name.as_str().max(&link.node);
                pairs.entry((first, second)).or_insert(link);
            }
        }
    }

    let mut unstable_peers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (&(first, second), link) in &pairs {
        if link.what == JITTER {
            unstable_peers.entry(first).or_default().push(second);
            unstable_peers.entry(second).or_default().push(first);
        }
    }
    unstable_peers.retain(|_, peers| peers.len() >= MANY_UNSTABLE_LINKS);

    let mut troubles = Vec::new();
    for (node, peers) in &unstable_peers {
        troubles.push(unstable_links(node, peers));
    }
    for ((first, second), link) in pairs {
        let is_reported = link.what == JITTER
            && (unstable_peers.contains_key(first) || unstable_peers.contains_key(second));
        if !is_reported {
            troubles.push(faulty_link(first, second, link));
        }
    }
    troubles
}

fn unstable_links(node: &str, peers: &[&str]) -> Trouble {
    let what = format!("the connections of {node} to {} are unstable", list(peers));
    Trouble::new(Kind::Link, what)
        .on("node", node)
        .why(format!("Connection status: {JITTER}."))
        .todo("Check the network of that node, and whether it or its peers are overloaded.")
}

fn faulty_link(first: &str, second: &str, link: &LinkRow) -> Trouble {
    let what = if link.cuts >= MANY_CUTS {
        format!("the connection between {first} and {second} keeps dropping")
    } else if link.what == JITTER {
        format!("the connection between {first} and {second} is unstable")
    } else {
        format!("{first} and {second} cannot reach each other")
    };

    let todo = if link.cuts >= MANY_CUTS {
        "Check the network, and whether a proxy restarts or limits the size of requests."
    } else {
        "Check the network between the two nodes."
    };

    Trouble::new(Kind::Link, what)
        .on("node", first)
        .on("node", second)
        .why(format!("Connection status: {}.", link.what))
        .todo(todo)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_unstable_connections_of_one_node_are_one_problem() {
        let mut nodes = vec![NodeRow { name: "hub".into(), ..NodeRow::default() }];
        for number in 10..30 {
            let what = if number == 10 { "silent 4 s" } else { JITTER };
            let links = vec![LinkRow { node: "hub".into(), what: what.into(), cuts: 0 }];
            nodes.push(NodeRow { name: format!("w{number}"), links, ..NodeRow::default() });
        }

        let troubles = links(&Snapshot { nodes, ..Snapshot::default() });
        let texts: Vec<_> = troubles.iter().map(|trouble| &trouble.what).collect();
        let expected = [
            "the connections of hub to w11, w12, w13 and 16 more are unstable",
            "hub and w10 cannot reach each other",
        ];
        assert_eq!(texts, expected);
    }

    #[test]
    fn a_node_hides_no_connection_of_another_one_with_its_address() {
        let node = |name: &str, links| NodeRow { name: name.into(), links, ..NodeRow::default() };
        let faulty = LinkRow { node: "b".into(), what: JITTER.into(), cuts: 0 };
        let nodes = vec![node("a", vec![faulty]), node("a", Vec::new()), node("b", Vec::new())];
        assert_eq!(links(&Snapshot { nodes, ..Snapshot::default() }).len(), 1);
    }

    #[test]
    fn a_silent_node_that_all_others_reach_is_not_blamed_on_a_link() {
        let trouble = silence(&NodeRow { hears: 5, of: 5, ..NodeRow::default() });
        assert!(trouble.todo.contains("overloaded"), "{trouble:?}");
    }
}
