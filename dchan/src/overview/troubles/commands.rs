//! Detects commands of `dchan work --keep-running` and `dchan serve --keep-running` that cannot start.

use std::collections::BTreeMap;

use dchan_report::internal::CommandReport;

use super::{Kind, Trouble, count, list, quoted};
use crate::overview::parts::Parts;

/// Returns one problem for each channel or service, because a deploy breaks all its commands in the same way.
pub(super) fn find(parts: &Parts<'_>) -> Vec<Trouble> {
    let mut failing = BTreeMap::<_, Vec<_>>::new();
    for (node, report) in &parts.nodes {
        if let Some(command) = &report.command
            && command.failed_starts > 0
        {
            let row = (command.is_service, command.name.as_str());
            failing.entry(row).or_default().push((*node, command));
        }
    }

    failing.values().filter_map(|commands| cannot_start(commands)).collect()
}

fn cannot_start(commands: &[(&str, &CommandReport)]) -> Option<Trouble> {
    let (node, command) = commands.first()?;
    let nodes: Vec<&str> = commands.iter().map(|(node, _)| *node).collect();
    let (table, tasks) = if command.is_service {
        ("service", "calls")
    } else {
        ("channel", "jobs")
    };

    let what = format!("the command for {} cannot start on {}", command.name, list(&nodes));
    let why = format!(
        "On {node}, it has ended {} without an answer, and gets no {tasks}: {}.",
        count(command.failed_starts.into(), "time"),
        quoted(&command.last_failure)
    );
    let trouble = Trouble::new(Kind::CommandFails, what)
        .on(table, &command.name)
        .on_each("node", &nodes)
        .why(why)
        .todo("Fix the command, or roll back its deploy. The node's log has all its output.");
    Some(trouble)
}
