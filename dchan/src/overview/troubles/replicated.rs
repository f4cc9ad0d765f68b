//! Detects problems of the replicated queues and their replicas.
//!
//! The leader of the replicated queues lists their replicas. A replica has `founder` set if
//! it is the present replica of a founder, and `votes` if it counts towards a majority. It is *missing* if its node does
//! not respond or cannot keep it, and *stalled* if its node runs but it has long been neither up to date nor catching
//! up.

use std::collections::BTreeSet;

use dchan_report::internal::{LeaderReport, Report, ShortageReport};

use super::{
    Kind, Trouble,
    cluster::{RECOVER, SILENT_SECONDS, leaves_no_majority, may_be_restarting},
    list, room,
};
use crate::overview::{
    CopyRow, CopyState, NodeRow, Snapshot, parts::Parts, replicated::Replicated,
};

/// The leader may need this many seconds to notice that a founder has started.
const START_SECONDS: f64 = 10.0;

pub(super) fn find(snapshot: &Snapshot, parts: &Parts<'_>) -> Vec<Trouble> {
    let mut troubles = Vec::new();

    // Each node reports on its own replica, with or without a leader. The loss of most replicas is one problem.
    let lost = lost_majority(parts);
    for (node, report) in &parts.nodes {
        if let Some(fault) = fault_of(report)
            && !lost.contains(node)
        {
            let from_leader = why_none_is_sent(parts, node).filter(|_| awaits_replica(report));
            troubles.push(copy_fault(node, from_leader.unwrap_or(fault)));
        }
    }
    troubles.extend(restore(snapshot));
    for (node, report) in &parts.nodes {
        let Some(replica) = &report.replica else {
            continue;
        };
        if let Some(reason) = &replica.slow_disk {
            troubles.push(slow_disk(node, reason));
        }
        if let Some(path) = &replica.diverged {
            troubles.push(diverged(node, path));
        }
    }

    let Some(replicated) = parts.replicated else {
        return troubles;
    };
    let Some(leader) = &replicated.leader else {
        troubles.extend(no_leader(snapshot, replicated, parts));
        return troubles;
    };

    // Only the leader reports shortages and missing replicas.
    troubles.extend(shortages(leader, snapshot, parts));
    for replica in &leader.copies {
        let report = parts
            .nodes
            .iter()
            .find(|(node, _)| *node == replica.node)
            .map(|(_, report)| *report);
        let is_stalled = leader.stalled.contains(&replica.node);
        if needs_recovery(replica, &leader.copies)
            && !is_explained(replica, is_stalled, report, &snapshot.nodes)
        {
            troubles.push(missing(replica, &leader.copies, parts));
        }
    }
    troubles
}

/// Returns whether a missing replica needs no problem of its own, because its node reports a fault, or is just starting or
/// stopping. Starting does not excuse a stalled replica, or a founder that keeps restarting would never be reported.
fn is_explained(
    replica: &CopyRow,
    is_stalled: bool,
    report: Option<&Report>,
    nodes: &[NodeRow],
) -> bool {
    match report {
        Some(report) if fault_of(report).is_some() => true,
        _ if is_stalled => false,
        Some(report) => report.uptime < START_SECONDS,
        // A node that is starting or stopping sends no report.
        None => nodes
            .iter()
            .any(|node| node.name == replica.node && node.votes && node.silent < SILENT_SECONDS),
    }
}

/// Reports the queues whose restore is unfinished or, if there are none, those that wait to be resumed after it.
fn restore(snapshot: &Snapshot) -> Option<Trouble> {
    // `restored` is `None` outside of a restore, `false` while the queue lacks jobs of its backup, and `true` from then
    // until it is resumed. `false` is less than `true`, so one unfinished queue decides.
    let is_whole = snapshot.channels.iter().filter_map(|row| row.dispatch.restored).min()?;
    let rows = snapshot.channels.iter().filter(|row| row.dispatch.restored == Some(is_whole));
    let names: Vec<&str> = rows.map(|row| &*row.name).collect();

    let trouble = if is_whole {
        let what = format!("the restore of {} is not yet resumed", list(&names));
        Trouble::new(Kind::Restore, what)
            .why("A restore leaves queues and their schedules paused.")
            .todo("Run `dchan restore --resume` when you are ready.")
    } else {
        let what = format!("the restore of {} is unfinished", list(&names));
        Trouble::new(Kind::Restore, what)
            .why("These queues may lack jobs of their backup, and refuse pushes.")
            .todo("Wait for `dchan restore FILE`, or repeat it. To give up, delete the queues.")
    };
    Some(trouble.critical_if(!is_whole).on_each("channel", &names))
}

fn fault_of(report: &Report) -> Option<&str> {
    report.replica.as_ref()?.fault.as_deref()
}

fn awaits_replica(report: &Report) -> bool {
    report.replica.as_ref().is_some_and(|replica| replica.awaits_replica)
}

/// Returns the leader's reason for the missing replica of a founder, which cannot know itself why it gets none.
fn why_none_is_sent<'a>(parts: &Parts<'a>, node: &str) -> Option<&'a str> {
    let leader = parts.replicated?.leader.as_ref()?;
    let replica = leader.copies.iter().find(|replica| {
        replica.founder && replica.node == node && replica.state == CopyState::Missing
    })?;
    Some(&replica.reason)
}

/// Returns the founders that run without a replica, if the queues have no leader and the others are no majority.
fn lost_majority<'a>(parts: &Parts<'a>) -> Vec<&'a str> {
    let mut lost = Vec::new();
    for (node, report) in &parts.nodes {
        if awaits_replica(report) {
            lost.push(*node);
        }
    }
    lost.sort_unstable();

    let lacks_leader = parts.replicated.is_some_and(Replicated::lacks_leader);
    if lacks_leader && leaves_no_majority(&lost, parts) {
        lost
    } else {
        Vec::new()
    }
}

fn no_leader(snapshot: &Snapshot, replicated: &Replicated, parts: &Parts<'_>) -> Option<Trouble> {
    if !replicated.lacks_leader() {
        return None;
    }

    // `replicated.members` lacks a founder that was removed from the view while there was still a quorum.
    let mut members: BTreeSet<&str> = replicated.members.iter().map(String::as_str).collect();
    members.extend(parts.founders.iter().map(|founder| founder.addr.as_str()));

    let mut down: Vec<&str> = Vec::new();
    for member in members {
        let answers = snapshot
            .nodes
            .iter()
            .any(|node| node.name == member && node.silent < SILENT_SECONDS);
        if !answers && !parts.wiped_founders.contains(&member) {
            down.push(member);
        }
    }

    let shown = if replicated.queues.is_empty() {
        "are not shown"
    } else {
        "are shown as last seen"
    };
    let mut cause = match &replicated.lack_of_majority {
        Some((node, lack)) => format!(" {node} reports “{lack}”."),
        None => String::new(),
    };
    let lost = lost_majority(parts);
    if !lost.is_empty() {
        cause += &format!(" These founders run without a copy on their disks: {}.", list(&lost));
    }
    let why = format!("Their pushes fail, no job begins, and their jobs {shown}.{cause}");

    let todo = match down[..] {
        [] if !lost.is_empty() => RECOVER.into(),
        [] if !cause.is_empty() => {
            "Start those nodes, or fix the cause, such as a full disk. Keep their files.".into()
        }
        [] => "Check that a majority of the founders are running and can reach each other.".into(),
        _ => format!("Start the founders that are down: {}.", list(&down)),
    };
    let what = "the replicated queues have no leader with a majority".into();
    Some(Trouble::new(Kind::QueuesNoLeader, what).why(why).todo(todo))
}

fn copy_fault(node: &str, fault: &str) -> Trouble {
    let what = format!("the copy of the replicated queues on {node} has a fault");
    // The fault is not shortened, because it contains instructions.
    Trouble::new(Kind::CopyFault, what)
        .on("node", node)
        .cells(&["copy"])
        .why(format!("“{fault}”"))
        .todo("Fix the reported fault. Do not delete files unless it says so.")
}

fn slow_disk(node: &str, reason: &str) -> Trouble {
    let why = format!(
        "It reports “{reason}”. Pushes and jobs wait for the disks of a majority of the founders."
    );
    Trouble::new(Kind::SlowDisk, format!("the disk of {node} is slow"))
        .on("node", node)
        .cells(&["copy"])
        .why(why)
        .todo("Check that disk, and what else uses it.")
}

/// Reports a replica that its node has set aside at `path`, because it has changes that the other founders have lost.
fn diverged(node: &str, path: &str) -> Trouble {
    let what = format!("the replicated queues have lost changes that {node} had confirmed");
    let why = format!(
        "Other founders were started from older files. The lost jobs of all queues are only in {path}. `dchan jobs \
         --from DIR` lists the queues there, and `dchan jobs NAME --export --from DIR` exports one."
    );
    Trouble::new(Kind::CopyDiverged, what)
        .on("node", node)
        .cells(&["copy"])
        .why(why)
        .todo("Export and import every queue of that directory. Only then remove it.")
}

fn shortages(
    leader: &LeaderReport,
    snapshot: &Snapshot,
    parts: &Parts<'_>,
) -> impl Iterator<Item = Trouble> {
    let disk = match &leader.lack_of_room {
        Some(reason) => Some(full(reason, &leader.copies)),
        None => leader.disk.as_ref().map(|report| {
            let kind = if report.is_refusing {
                Kind::DiskFull
            } else {
                Kind::DiskLow
            };
            shortage(kind, "disk space", report).todo(remedy(report, snapshot, parts))
        }),
    };
    let memory = leader.memory.as_ref().map(|report| {
        let kind = if report.is_refusing {
            Kind::MemoryFull
        } else {
            Kind::MemoryLow
        };
        shortage(kind, "memory", report).todo(remedy(report, snapshot, parts))
    });
    let crowded = leader
        .crowded_topic
        .as_ref()
        .map(|(topic, excess)| super::topics::crowded(topic, *excess));
    disk.into_iter().chain(memory).chain(crowded)
}

/// `resource` names what is short, in a sentence.
fn shortage(kind: Kind, resource: &str, report: &ShortageReport) -> Trouble {
    let mut what = if report.is_refusing {
        format!("the founders are rejecting new jobs for lack of {resource}")
    } else {
        format!("the founders are getting short of {resource}")
    };
    if let Some(largest) = report.queues.first() {
        what += &format!(", and {largest} holds the most");
    }

    let mut trouble = Trouble::new(kind, what);
    if let Some(largest) = report.queues.first() {
        trouble = trouble.on("channel", largest);
    }
    trouble.why(format!(
        "Large queues refuse jobs and skip ticks from seven eighths on, and {}.",
        report.usage
    ))
}

/// Returns the leader's remedy, without the advice to run workers if those would not make the largest queue smaller.
fn remedy(report: &ShortageReport, snapshot: &Snapshot, parts: &Parts<'_>) -> String {
    let largest = snapshot.channels.iter().find(|row| Some(&row.name) == report.queues.first());
    let Some(row) = largest.filter(|_| report.workers_help) else {
        return report.advice(None);
    };

    let queue = parts.channels.get(&*row.name).and_then(|channel| channel.queue);
    if let Some(advice) = queue.and_then(|queue| room::advice_if_abandoned(row, queue)) {
        return advice;
    }
    report.advice(room::remedy_for_size(row).as_deref())
}

/// Reports that the leader refuses pushes for `reason`. `all` is all replicas.
fn full(reason: &str, all: &[CopyRow]) -> Trouble {
    // Workers can finish jobs only while a majority of the replicas works.
    let or_work = if spare_votes(all).is_some() {
        ", or let workers finish jobs"
    } else {
        ""
    };
    Trouble::new(Kind::DiskFull, "the replicated queues are rejecting new jobs".into())
        .why(format!("“{reason}”"))
        .todo(format!("Free disk space{or_work}. Do not delete queue files."))
}

/// Returns how many more replicas may fail, or `None` if no majority works.
fn spare_votes(all: &[CopyRow]) -> Option<usize> {
    let voters = all.iter().filter(|replica| replica.votes);
    let working = voters.clone().filter(|replica| replica.state != CopyState::Missing).count();
    let majority = voters.count() / 2 + 1;
    working.checked_sub(majority)
}

/// Returns whether an operator should bring a replica back. The replica of a former founder matters only if the
/// queues have stopped, and its node has not begun a new replica.
fn needs_recovery(replica: &CopyRow, all: &[CopyRow]) -> bool {
    let is_replaced = all.iter().any(|other| other.founder && other.node == replica.node);
    let is_needed = replica.votes && !is_replaced && spare_votes(all).is_none();
    replica.state == CopyState::Missing && (replica.founder || is_needed)
}

fn missing(replica: &CopyRow, all: &[CopyRow], parts: &Parts<'_>) -> Trouble {
    const REPLACE: &str = "If it is lost, run `dchan founders replace`.";
    const KEEP: &str = "Keep its files: the queues cannot move to another founder now.";
    const LAST: &str = " If another copy fails, the queues stop.";
    let (is_critical, risk, otherwise) = match spare_votes(all) {
        None => (true, " Too few copies are left, so the queues have stopped.", KEEP),
        Some(0) => (!may_be_restarting(&replica.node, parts), LAST, REPLACE),
        _ => (false, "", REPLACE),
    };

    let what = format!("the copy of the replicated queues on {} is missing", replica.node);
    Trouble::new(Kind::CopyMissing, what)
        .critical_if(is_critical)
        .on("node", &replica.node)
        .cells(&["copy"])
        .why(format!("Their leader reports “{}”.{risk}", replica.reason))
        .todo(format!("Start that node, or fix the cause, such as a full disk. {otherwise}"))
}

#[cfg(test)]
mod tests {
    use dchan_report::internal::ReplicaReport;

    use super::*;
    use crate::overview::troubles::{CRITICAL, WARNING};

    fn voter(node: &str, state: CopyState, founder: bool) -> CopyRow {
        let mut row = CopyRow::default();
        row.node = node.into();
        row.state = state;
        row.founder = founder;
        row.votes = true;
        row
    }

    #[test]
    fn level_and_advice_depend_on_the_voters_that_are_left() {
        for (lost, working, level, ending) in [
            (1, 4, WARNING, "”."),
            (1, 2, CRITICAL, "If another copy fails, the queues stop."),
            (2, 1, CRITICAL, "the queues have stopped."),
        ] {
            let mut all = vec![voter("lost", CopyState::Missing, true); lost];
            all.extend(vec![voter("working", CopyState::InStep, true); working]);
            let mut new = voter("new", CopyState::InStep, true);
            new.votes = false;
            all.push(new);
            let trouble = missing(&all[0], &all, &Parts::default());
            assert!(trouble.level == level && trouble.why.ends_with(ending), "{trouble:?}");
            assert_eq!(trouble.todo.contains("founders replace"), working > lost);
            assert_eq!(full("", &all).todo.contains("workers"), working > lost);
        }
    }

    #[test]
    fn the_leader_says_why_a_founder_gets_no_replica() {
        let mut full = voter("full", CopyState::Missing, true);
        full.reason = "its disk is full".into();
        let leader = LeaderReport { copies: vec![full], ..LeaderReport::default() };
        let led = Replicated { leader: Some(leader), ..Replicated::default() };

        // The words of the fault are always the same, and decide nothing.
        for (awaits_replica, replicated, expected) in [
            (true, Some(&led), "“its disk is full”"),
            (false, Some(&led), "“this founder has no copy”"),
            (true, None, "“this founder has no copy”"),
        ] {
            let fault = Some("this founder has no copy".into());
            let replica = ReplicaReport { fault, awaits_replica, ..ReplicaReport::default() };
            let report = Report { replica: Some(replica), ..Report::default() };
            let parts = Parts { nodes: vec![("full", &report)], replicated, ..Parts::default() };
            assert_eq!(find(&Snapshot::default(), &parts)[0].why, expected);
        }
    }

    #[test]
    fn a_founder_that_keeps_starting_is_not_excused_for_ever() {
        let replica = voter("a", CopyState::Missing, true);
        let nodes = [NodeRow { name: "a".into(), votes: true, ..NodeRow::default() }];
        for report in [None, Some(&Report::default())] {
            assert!(is_explained(&replica, false, report, &nodes));
            assert!(!is_explained(&replica, true, report, &nodes));
        }
    }

    #[test]
    fn a_former_founder_is_missed_only_if_the_queues_have_stopped() {
        let missed = |all: &[CopyRow]| {
            let missed = all.iter().filter(|replica| needs_recovery(replica, all));
            missed.map(|replica| replica.node.clone()).collect::<Vec<_>>()
        };
        let mut all = vec![
            voter("a", CopyState::InStep, true),
            voter("b", CopyState::InStep, true),
            voter("former", CopyState::Missing, false),
        ];
        assert!(missed(&all).is_empty());
        // The founder b loses its replica, and begins a new one.
        all[1].votes = false;
        all.push(voter("b", CopyState::Missing, false));
        assert_eq!(missed(&all), ["former"]);
    }
}
