//! The help screen, which explains the keys and the less obvious columns.

use ratatui::text::{Line, Span};

use super::look::{self, Capabilities};

/// The keys or heads of columns, each with its explanation. An empty pair is an empty line.
const KEYS: [(&str, &str); 19] = [
    ("↑ ↓  j k", "select a row; PgUp and PgDn move 10 rows"),
    ("Enter  Esc", "open the selected row; go back"),
    ("Tab", "switch to the next table"),
    ("/", "filter by name, node or failure reason; Esc clears the filter"),
    ("s", "sort by the next column; after the last, by severity and name"),
    ("S", "reverse the sort order"),
    ("f", "freeze the screen to read or copy it; press again to resume"),
    ("q", "quit"),
    ("", ""),
    ("r  R", "retry the selected job, or all that failed for the same reason"),
    ("d  D", "discard the selected job, or all that failed for the same reason"),
    ("c  p", "cancel the selected running job; pause or resume the open queue"),
    ("", ""),
    ("!!  !", "critical problem; warning"),
    ("waiting", "backlog: not yet delivered to a receiver or worker"),
    ("delayed", "waiting for a retry or batch, or pushed with a delay"),
    ("failed", "jobs that were refused, or have used all their attempts"),
    ("busy", "calls in progress / concurrency limit"),
    ("seen by", "nodes that reach this node / nodes that connect to it"),
];

/// The lines of the help screen, of which the first is empty.
pub(super) fn lines(terminal: Capabilities) -> Vec<Line<'static>> {
    let mut lines = vec![Line::default()];
    for (keys, explanation) in KEYS {
        let keys = terminal.spell(keys);
        let label = Span::styled(format!("   {keys:12}"), look::BOLD);
        lines.push(Line::from(vec![label, Span::raw(explanation)]));
    }

    lines
}
