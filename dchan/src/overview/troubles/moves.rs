//! Shows the moves of local queues into the queues of their names, and the way out for jobs that cannot move.
//!
//! A directory may be the only place that has its jobs. Even an import that succeeds skips those whose ids or unique keys
//! are taken, so the advice is to move a directory away and to keep it.

use std::collections::BTreeMap;

use dchan_report::internal::{MoveReport, Obstacle};

use super::{Kind, Trouble, count, jobs_command, list, queue_command, shell_quoted};
use crate::overview::parts::Parts;

/// The name under which a node reports a directory of local queues that it cannot list. No queue can have it.
const UNKNOWN_QUEUES: &str = "*";

/// Returns a problem for each local queue whose jobs do not move.
pub(super) fn find(parts: &Parts<'_>) -> Vec<Trouble> {
    let mut troubles: Vec<Trouble> = Vec::new();
    for (node, report) in &parts.nodes {
        let first = troubles.len();
        for local in &report.moves {
            let Some(obstacle) = &local.obstacle else {
                continue;
            };

            // A node may have several copies with one name. Problems are told apart by their kinds and rows, so the next
            // directory gets its own only when this one is gone.
            let trouble = obstructed(node, local, obstacle);
            let mut of_node = troubles[first..].iter_mut();
            match of_node.find(|other| other.kind == trouble.kind && other.on == trouble.on) {
                Some(other) => other.why += &format!(" There is also {}.", local.dir),
                None => troubles.push(trouble),
            }
        }
    }
    troubles
}

/// Returns the hints about moves that are under way, and about local queues that a report has left out.
pub(super) fn hints(parts: &Parts<'_>) -> Vec<Trouble> {
    let mut hints = Vec::new();
    for (node, report) in &parts.nodes {
        hints.extend(moving(node, &report.moves));
        if report.unlisted_moves > 0 {
            hints.push(unlisted(node, report.unlisted_moves));
        }
    }
    hints
}

/// Names the nodes whose local queues have paused a queue, in the problem that reports this pause.
pub(super) fn name_pauses(troubles: &mut [Trouble], parts: &Parts<'_>) {
    let mut nodes_by_queue = BTreeMap::<&str, Vec<&str>>::new();
    for (node, report) in &parts.nodes {
        for local in report.moves.iter().filter(|local| local.has_paused) {
            nodes_by_queue.entry(&local.queue).or_default().push(node);
        }
    }

    for trouble in troubles.iter_mut().filter(|trouble| trouble.is(Kind::Paused)) {
        let nodes = trouble.rows("channel").find_map(|queue| nodes_by_queue.get(queue));
        if let Some(nodes) = nodes {
            trouble.what += &format!(", because its local queue was paused on {}", list(nodes));
        }
    }
}

fn moving(node: &str, moves: &[MoveReport]) -> Option<Trouble> {
    let under_way: Vec<_> = moves
        .iter()
        .filter(|local| local.obstacle.is_none() && !local.is_over())
        .collect();
    if under_way.is_empty() {
        return None;
    }

    let names: Vec<&str> = under_way.iter().map(|local| &*local.queue).collect();
    let counted = under_way.iter().filter_map(|local| local.left).fold(0, u64::saturating_add);
    let is_counted = under_way.iter().all(|local| local.left.is_some());
    let why = match counted {
        _ if is_counted => format!("It has {} left to move.", count(counted, "job")),
        0 => "It is counting them.".into(),
        _ => format!("It has at least {} left to move.", count(counted, "job")),
    };

    let what = format!("{node} is moving its local jobs of {} to the founders", list(&names));
    let hint = Trouble::new(Kind::Moving, what)
        .on("node", node)
        .on_each("channel", &names)
        .why(why)
        .todo("Keep that node running, and its data directory, until this is over.");
    Some(hint)
}

fn unlisted(node: &str, queues: usize) -> Trouble {
    let what = format!("{node} has {}", count(queues as u64, "further local queue"));
    Trouble::new(Kind::ManyMoves, what)
        .on("node", node)
        .why("They are listed once those before them have moved, or are gone.")
        .todo("Keep its data directory for as long as it has local queues.")
}

fn obstructed(node: &str, local: &MoveReport, obstacle: &Obstacle) -> Trouble {
    // The causes are not shortened, because they may contain instructions.
    let trouble = match obstacle {
        Obstacle::Waiting(cause) if local.queue == UNKNOWN_QUEUES => {
            return unreadable(node, &local.dir, cause);
        }
        Obstacle::Waiting(cause) => waiting(node, local, cause),
        Obstacle::Refused(cause) => refused(node, local, cause),
        Obstacle::Damaged(cause) => damaged(node, local, cause),
        Obstacle::Copies => copies(node, local),
    };
    trouble.on("node", node).on("channel", &local.queue)
}

/// There is no name to export, so the only way out is to fix the cause.
fn unreadable(node: &str, dir: &str, cause: &str) -> Trouble {
    Trouble::new(Kind::MoveWaits, format!("{node} cannot look for local queues"))
        .on("node", node)
        .why(format!("“{cause}” Any jobs in {dir} move as soon as it can be read."))
        .todo("Fix the reported error. Keep that directory: it may hold jobs.")
}

fn waiting(node: &str, local: &MoveReport, cause: &str) -> Trouble {
    let what = format!("{} on {node} cannot move to the founders now", jobs_of(local));
    let why = format!("“{cause}” They stay in {}, and move as soon as they can.", local.dir);
    let todo = format!(
        "Fix that cause. Only if the founders can never take them, for example without data directories, move the jobs to \
         another cluster: {}",
        by_hand(local)
    );
    Trouble::new(Kind::MoveWaits, what).why(why).todo(todo)
}

fn refused(node: &str, local: &MoveReport, cause: &str) -> Trouble {
    let what = format!("the founders refuse {} on {node}", jobs_of(local));
    let why = format!("“{cause}” They stay in {}. All others have moved.", local.dir);
    let todo = format!(
        "If a job is too large, raise `--max-memory` on the founders, or `limits.message` on all nodes, and restart that \
         node. Otherwise, move the jobs yourself, and correct them in the export: {}",
        by_hand(local)
    );
    Trouble::new(Kind::MoveRefused, what).why(why).todo(todo)
}

fn damaged(node: &str, local: &MoveReport, cause: &str) -> Trouble {
    let what = format!("the local queue {} on {node} is damaged", local.queue);
    let why = format!("“{cause}” No job moves, and {} is untouched.", local.dir);

    // The export lacks the jobs that cannot be read, so this directory is never deleted.
    let todo = format!("To rescue the readable jobs, {} It may hold further jobs.", by_hand(local));
    Trouble::new(Kind::MoveDamaged, what).why(why).todo(todo)
}

fn copies(node: &str, local: &MoveReport) -> Trouble {
    let what = format!("{node} has copies of another node's local jobs of {}", local.queue);
    let why = format!(
        "They are in {}, and never move, because some may be finished. They matter only if the disk of the other node, \
         whose id is in that path, is lost.",
        local.dir
    );
    let todo = format!(
        "If that disk is lost, run on the machine with the copies `{}` and then `{}`, which may repeat finished jobs. Delete \
         that directory only once the other node has moved all its jobs, or the imported ones are done.",
        export(local),
        import(local)
    );
    Trouble::new(Kind::LocalCopies, what).why(why).todo(todo)
}

/// `38 local jobs of mails`, or `the local jobs of mails` if their number is unknown.
fn jobs_of(local: &MoveReport) -> String {
    match local.left {
        Some(left) => format!("{} of {}", count(left, "local job"), local.queue),
        None => format!("the local jobs of {}", local.queue),
    }
}

/// Returns the steps that move the jobs by hand.
///
/// The directory goes before the import, so that the node cannot move the same jobs even if the import ends half-way. The
/// node starts before it, because it may be the only founder.
fn by_hand(local: &MoveReport) -> String {
    format!(
        "stop that node, and run on its machine `{}`. Move that directory out of the data directory, and start the node \
         again. Then repeat `{}` until it succeeds. Keep the directory.",
        export(local),
        import(local)
    )
}

/// The jobs pass through a file, because a pipe would hide a failure of the export.
fn export(local: &MoveReport) -> String {
    let command = jobs_command(&local.queue, &["--export", "--from", &shell_quoted(&local.dir)]);
    format!("umask 077; {command} > {}", file_name(local))
}

fn import(local: &MoveReport) -> String {
    let command = queue_command("push", &local.queue, &["--import"]);
    format!("{command} < {}", file_name(local))
}

fn file_name(local: &MoveReport) -> String {
    let stem = local.queue.replace(|char: char| !char.is_alphanumeric(), "_");
    format!("{stem}.jsonl")
}

#[cfg(test)]
mod tests {
    use dchan_report::internal::Report;

    use super::*;
    use crate::overview::{
        ChannelRow, Snapshot,
        troubles::{self, CRITICAL, HINT, WARNING},
    };

    const EXPORT: &str =
        "`umask 077; dchan jobs mails --export --from /data/queues/mails > mails.jsonl`";
    const IMPORT: &str = "`dchan push mails --import < mails.jsonl`";
    const AWAY: &str = "Move that directory out of the data directory, and start the node again";

    fn mails(obstacle: Option<Obstacle>) -> MoveReport {
        MoveReport {
            queue: "mails".into(),
            dir: "/data/queues/mails".into(),
            left: Some(38),
            has_paused: false,
            obstacle,
        }
    }

    fn report(moves: Vec<MoveReport>) -> Report {
        Report { moves, has_leader: true, ..Report::default() }
    }

    /// Returns the problems, and then the hints, of a cluster with these channels and the node `a:1`.
    fn shown(report: &Report, channels: Vec<ChannelRow>) -> Vec<Trouble> {
        let parts = Parts { nodes: vec![("a:1", report)], ..Parts::default() };
        let mut all = troubles::find(&Snapshot { channels, ..Snapshot::default() }, &parts);
        all.extend(troubles::hints(&parts));
        all
    }

    #[track_caller]
    fn only(moves: Vec<MoveReport>) -> Trouble {
        let mut all = shown(&report(moves), Vec::new());
        assert_eq!(all.len(), 1, "{all:#?}");
        all.remove(0)
    }

    #[track_caller]
    fn assert_in_order(text: &str, steps: &[&str]) {
        let mut rest = text;
        for step in steps {
            let Some((_, after)) = rest.split_once(step) else {
                panic!("“{step}” is missing, or too early: {text}");
            };
            rest = after;
        }
    }

    #[test]
    fn a_move_is_a_hint_until_it_is_over() {
        let hint = only(vec![mails(None)]);
        assert_eq!((&*hint.kind, hint.level), ("moving", HINT));
        assert_eq!(hint.what, "a:1 is moving its local jobs of mails to the founders");
        assert_eq!(hint.why, "It has 38 jobs left to move.");

        let uncounted = MoveReport { queue: "bills".into(), left: None, ..mails(None) };
        assert_eq!(only(vec![uncounted.clone()]).why, "It is counting them.");
        let both = only(vec![uncounted, mails(None)]);
        assert_eq!(both.on, ["node/a:1", "channel/bills", "channel/mails"]);
        assert_eq!(both.why, "It has at least 38 jobs left to move.");

        let over = MoveReport { left: Some(0), has_paused: true, ..mails(None) };
        assert_eq!(shown(&report(vec![over]), Vec::new()), []);
    }

    #[test]
    fn only_the_pause_that_a_local_queue_has_caused_names_its_node() {
        let paused = |name: &str| ChannelRow {
            name: name.into(),
            queue: true,
            paused: true,
            ..ChannelRow::default()
        };
        let over = MoveReport { left: Some(0), has_paused: true, ..mails(None) };
        let other = MoveReport { queue: "bills".into(), has_paused: false, ..over.clone() };

        let all = shown(&report(vec![over, other]), vec![paused("bills"), paused("mails")]);
        let texts: Vec<_> = all.iter().map(|trouble| &trouble.what).collect();
        let named = "mails is paused, because its local queue was paused on a:1";
        assert_eq!(texts, ["bills is paused", named]);
    }

    #[test]
    fn a_move_that_waits_is_done_by_hand_only_while_its_node_is_stopped() {
        let trouble = only(vec![mails(Some(Obstacle::Waiting("the disks are full".into())))]);
        assert_eq!((&*trouble.kind, trouble.level), ("move-waits", WARNING));
        assert_eq!(trouble.what, "38 local jobs of mails on a:1 cannot move to the founders now");
        assert!(trouble.why.contains("the disks are full"), "{trouble:?}");

        let steps =
            ["Fix that cause", "stop that node", EXPORT, AWAY, IMPORT, "Keep the directory"];
        assert_in_order(&trouble.todo, &steps);
    }

    #[test]
    fn a_directory_that_cannot_be_listed_is_kept_and_not_exported() {
        let obstacle = Obstacle::Waiting("permission denied".into());
        let trouble = only(vec![MoveReport { queue: "*".into(), ..mails(Some(obstacle)) }]);
        assert_eq!(trouble.on, ["node/a:1"]);
        assert!(trouble.why.contains("permission denied"), "{trouble:?}");
        assert!(trouble.todo.contains("Keep") && !trouble.todo.contains("export"), "{trouble:?}");
    }

    #[test]
    fn refused_jobs_leave_the_data_directory_before_their_import() {
        let trouble = only(vec![mails(Some(Obstacle::Refused("a job is too large".into())))]);
        assert_eq!((&*trouble.kind, trouble.level), ("move-refused", CRITICAL));
        assert!(trouble.why.contains("a job is too large"), "{trouble:?}");
        assert_in_order(
            &trouble.todo,
            &["--max-memory", "restart", EXPORT, AWAY, IMPORT, "Keep the directory"],
        );
    }

    #[test]
    fn a_damaged_queue_is_exported_and_never_deleted() {
        let obstacle = Obstacle::Damaged("a segment is missing".into());
        let trouble = only(vec![MoveReport { left: None, ..mails(Some(obstacle)) }]);
        assert_eq!((&*trouble.kind, trouble.level), ("move-damaged", CRITICAL));
        assert!(trouble.why.contains("a segment is missing"), "{trouble:?}");
        assert_in_order(
            &trouble.todo,
            &["stop that node", EXPORT, AWAY, IMPORT, "Keep the directory"],
        );
        assert!(!trouble.todo.to_lowercase().contains("delete"), "{trouble:?}");
    }

    #[test]
    fn copies_are_imported_only_if_their_home_is_lost() {
        let copies = mails(Some(Obstacle::Copies));
        let second = MoveReport { dir: "/data/other".into(), ..copies.clone() };

        let trouble = only(vec![copies, second]);
        assert_eq!((&*trouble.kind, trouble.level), ("local-copies", WARNING));
        assert!(trouble.why.ends_with("There is also /data/other."), "{trouble:?}");
        let steps = ["If that disk is lost", EXPORT, IMPORT, "finished jobs", "only once"];
        assert_in_order(&trouble.todo, &steps);
    }

    #[test]
    fn the_commands_can_be_pasted_whatever_the_names_are() {
        let local =
            MoveReport { queue: "-a/$b".into(), dir: "/my data/it's".into(), ..mails(None) };
        let exporting =
            r#"umask 077; dchan jobs --export --from '/my data/it'"'"'s' -- '-a/$b' > _a__b.jsonl"#;
        assert_eq!(export(&local), exporting);
        assert_eq!(import(&local), "dchan push --import -- '-a/$b' < _a__b.jsonl");
    }

    #[test]
    fn the_local_queues_that_a_report_leaves_out_are_counted() {
        let all = shown(&Report { unlisted_moves: 980, ..report(Vec::new()) }, Vec::new());
        let texts: Vec<_> = all.iter().map(|hint| &hint.what).collect();
        assert_eq!(texts, ["a:1 has 980 further local queues"]);
    }
}
