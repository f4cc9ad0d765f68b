//! Detects problems of the replicated queues and their copies, and queues that could be replicated.

use super::{CRITICAL, HINT, Trouble, WARNING, cluster::SILENT_SECONDS, list};
use crate::overview::{
    CopyRow, CopyState, Snapshot,
    parts::{ChannelParts, Parts},
    replicated::Replicated,
    report::Report,
};

pub(in crate::overview) const QUEUES_NO_LEADER: &str = "queues-no-leader";
/// The leader may need this many seconds to notice that a founder has started.
const START_SECONDS: f64 = 10.0;

pub(super) fn find(snapshot: &Snapshot, parts: &Parts<'_>) -> Vec<Trouble> {
    let faults = parts.nodes.iter().filter_map(|(node, said)| Some(broken(node, fault_of(said)?)));
    let mut troubles: Vec<_> = faults.collect();
    let Some(replicated) = parts.replicated else { return troubles };
    let Some(leader) = &replicated.leader else {
        troubles.extend(no_leader(snapshot, replicated));
        return troubles;
    };
    troubles.extend(leader.lack_of_room.as_deref().map(full));
    let is_explained =
        |copy: &CopyRow| match parts.nodes.iter().find(|(node, _)| *node == copy.node) {
            Some((_, said)) => said.uptime < START_SECONDS || fault_of(said).is_some(),
            // A node that is starting or stopping sends no report.
            None => snapshot
                .nodes
                .iter()
                .any(|node| node.name == copy.node && node.votes && node.silent < SILENT_SECONDS),
        };
    let lost = leader.copies.iter().filter(|copy| copy.founder && copy.state == CopyState::Missing);
    troubles
        .extend(lost.filter(|copy| !is_explained(copy)).map(|copy| missing(copy, &leader.copies)));
    troubles
}

/// Names the queues whose jobs lie on one disk, if three founders could keep them.
pub(in crate::overview) fn hints(parts: &Parts<'_>) -> Vec<Trouble> {
    let is_able =
        |addr: &str| parts.nodes.iter().any(|(node, said)| *node == addr && said.replica.is_some());
    if parts.founders.len() < 3 || !parts.founders.iter().all(|one| is_able(one.addr.as_str())) {
        return Vec::new();
    }
    let exposed = parts.channels.iter().filter(|(_, channel)| has_jobs_on_one_disk(channel));
    let names: Vec<&str> = exposed.map(|(name, _)| *name).collect();
    if names.is_empty() {
        return Vec::new();
    }
    let hint =
        Trouble::new(HINT, "one-disk", format!("the jobs of {} lie on one disk", list(&names)))
            .why(format!(
                "They are lost with that disk, although {} founders could keep them.",
                parts.founders.len()
            ))
            .todo("Run `dchan jobs NAME --replicate`, or open it with `replicated()`.");
    vec![names.into_iter().fold(hint, |hint, name| hint.on("channel", name))]
}

fn has_jobs_on_one_disk(channel: &ChannelParts<'_>) -> bool {
    channel.queues.iter().any(|(_, queue)| {
        let counts =
            [queue.counts.waiting, queue.counts.delayed, queue.counts.running, queue.counts.failed];
        !queue.is_replicated && !queue.has_copies && (counts != [0; 4] || queue.pushed > 0.0)
    })
}

fn fault_of(report: &Report) -> Option<&str> {
    report.replica.as_ref()?.fault.as_deref()
}

fn no_leader(snapshot: &Snapshot, replicated: &Replicated) -> Option<Trouble> {
    if !replicated.lacks_leader() {
        return None;
    }
    let answers = |addr: &&str| {
        snapshot.nodes.iter().any(|node| node.name == *addr && node.silent < SILENT_SECONDS)
    };
    let down: Vec<&str> =
        replicated.members.iter().map(String::as_str).filter(|addr| !answers(addr)).collect();
    let shown =
        if replicated.queues.is_empty() { "are not shown" } else { "are shown as last seen" };
    let why = format!(
        "Their pushes fail, no job begins, and their jobs {shown}. If most copies are lost for good, see `dchan recover --help`."
    );
    let todo = match down[..] {
        [] => "Check that a majority of the founders are running and can reach each other.".into(),
        _ => format!("Start the founders that are down: {}.", list(&down)),
    };
    let what = "the replicated queues have no leader with a majority".into();
    Some(Trouble::new(CRITICAL, QUEUES_NO_LEADER, what).why(why).todo(todo))
}

fn broken(node: &str, fault: &str) -> Trouble {
    // The fault is not shortened, because it contains instructions.
    Trouble::new(
        CRITICAL,
        "copy-fault",
        format!("the copy of the replicated queues on {node} has a fault"),
    )
    .on("node", node)
    .cells(&["copy"])
    .why(format!("“{fault}”"))
    .todo("Fix the reported fault. Do not delete files unless it says so.")
}

fn full(reason: &str) -> Trouble {
    Trouble::new(CRITICAL, "disk-full", "the replicated queues are rejecting new jobs".into())
        .why(format!("“{reason}”"))
        .todo("Free disk space, or let workers finish jobs. Do not delete queue files.")
}

fn missing(copy: &CopyRow, all: &[CopyRow]) -> Trouble {
    let voters = all.iter().filter(|copy| copy.votes);
    let working = voters.clone().filter(|copy| copy.state != CopyState::Missing).count();
    let (level, risk) = match working.checked_sub(voters.count() / 2 + 1) {
        None => (CRITICAL, " Too few copies are left, so the queues have stopped."),
        Some(0) => (CRITICAL, " If another copy fails, the queues stop."),
        _ => (WARNING, ""),
    };
    let what = format!("the copy of the replicated queues on {} is missing", copy.node);
    Trouble::new(level, "copy-missing", what)
        .on("node", &copy.node)
        .cells(&["copy"])
        .why(format!("Their leader reports “{}”.{risk}", copy.reason))
        .todo("Start or fix that founder. If it is lost, run `dchan founders replace`.")
}
