//! Table rows, and the items that they refer to.
//!
//! An *entity* is a channel, a service or a node, and its *path* is `channel/NAME`, `service/NAME` or `node/NAME`. A
//! *trouble* is a problem that the snapshot reports: `on` has the paths that it concerns, and `cells` the fields to
//! highlight. Its *level* is 2 if it is critical, and 1 for a warning.

use dchan::{
    internal::name_with_addr,
    overview::{Snapshot, Trouble},
};

use super::{grid::Column, look::Capabilities, text::escaped};
use crate::escape::Name;

/// A row, which has a cell for each column of its table.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) cells: Vec<Cell>,
    /// The level of the row's worst trouble, or 0 if it has none.
    pub(super) level: u8,
    pub(super) target: Target,
}

impl Row {
    /// A row without troubles, until [`highlight`] adds them. `name` must be escaped.
    pub(super) fn new(name: String, cells: Vec<Cell>, target: Target) -> Self {
        Self { name, cells, level: 0, target }
    }

    /// A row for the entity with the path `kind/name`.
    pub(super) fn of_entity(
        kind: &str,
        name: &str,
        cells: Vec<Cell>,
        terminal: Capabilities,
    ) -> Self {
        let shown = terminal.spell(&Name(name).to_string());
        Self::new(shown, cells, Target::Entity(format!("{kind}/{name}")))
    }

    /// A row for the node with this address.
    pub(super) fn of_node(
        snapshot: &Snapshot,
        addr: &str,
        cells: Vec<Cell>,
        terminal: Capabilities,
    ) -> Self {
        let name = escaped(&node_label(snapshot, addr), terminal);
        Self::new(name, cells, Target::Entity(format!("node/{addr}")))
    }
}

/// What a row stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// `channel/NAME`, `service/NAME` or `node/NAME`, which `Enter` opens.
    Entity(String),
    Job(FailedJob),
    /// A running job of a queue, with the beginning of its content.
    Running {
        id: String,
        name: String,
    },
    /// A row without an action. The text is its [key](Self::key).
    Other(String),
}

/// A failed job of a queue, and those that failed for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FailedJob {
    pub(super) id: String,
    /// The beginning of its content, as it is shown.
    pub(super) name: String,
    pub(super) reason: String,
    /// How many jobs have this reason.
    pub(super) count: usize,
    /// Tells which jobs were counted.
    pub(super) cursor: String,
    /// It is a follow-up whose batch is incomplete.
    pub(super) lacks_members: bool,
}

impl Target {
    /// Identifies the row from one snapshot to the next.
    pub(super) fn key(&self) -> &str {
        match self {
            Self::Entity(key) | Self::Running { id: key, .. } | Self::Other(key) => key,
            Self::Job(job) => &job.id,
        }
    }
}

/// A text in a column.
#[derive(Clone, Debug, Default)]
pub(super) struct Cell {
    pub(super) text: String,
    /// The number that the text shows, for sorting. It is -1 if there is none, which is below all real values.
    pub(super) number: f64,
    /// The level of the worst trouble that points at this cell, or 0 if none does.
    pub(super) level: u8,
}

impl Cell {
    pub(super) fn text(text: impl Into<String>) -> Self {
        Self { text: text.into(), number: -1.0, level: 0 }
    }

    /// A number as `format` shows it. 0 has no unit.
    pub(super) fn number(number: impl Into<f64>, format: fn(f64) -> String) -> Self {
        let number = number.into();
        let text = if number == 0.0 { "0".into() } else { format(number) };
        Self { text, number, level: 0 }
    }

    /// A [number](Self::number), or a blank cell if the number does not apply to this row.
    pub(super) fn optional(number: Option<impl Into<f64>>, format: fn(f64) -> String) -> Self {
        number.map_or_else(|| Self::text(""), |number| Self::number(number, format))
    }
}

/// The name of a node together with its address.
pub(super) fn node_label(snapshot: &Snapshot, addr: &str) -> String {
    let node = snapshot.nodes.iter().find(|node| node.name == addr);
    name_with_addr(node.map_or("", |node| &node.display_name), addr)
}

/// Raises the levels of a row and its cells to those of the troubles that concern every entity in `paths`.
pub(super) fn highlight(row: &mut Row, columns: &[Column], troubles: &[Trouble], paths: &[&str]) {
    for trouble in troubles {
        if !paths.iter().all(|path| concerns(trouble, path)) {
            continue;
        }

        row.level = row.level.max(trouble.level);
        for (cell, column) in row.cells.iter_mut().zip(columns) {
            if trouble.cells.iter().any(|field| field == column.field) {
                cell.level = cell.level.max(trouble.level);
            }
        }
    }
}

/// Whether a trouble concerns the entity with this path.
pub(super) fn concerns(trouble: &Trouble, path: &str) -> bool {
    trouble.on.iter().any(|concerned| concerned == path)
}
