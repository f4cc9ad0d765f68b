//! The contents of a page, independent of the screen size, and the selection on it.
//!
//! A *trouble* is a problem that the snapshot reports. An *entity* is a channel, a service or a node, and its *path* is
//! `channel/NAME`, `service/NAME` or `node/NAME`. The *first page* lists all entities, and each other page is about
//! one.

use std::ops::Range;

use dchan::overview::Trouble;

use super::{grid::Grid, row::Target};

/// Troubles, and tables below them.
#[derive(Debug)]
pub(super) struct Page<'a> {
    pub(super) troubles: Vec<&'a Trouble>,
    pub(super) grids: Vec<Grid>,
    /// The indexes of the tables that the selection moves through. On the first page, that is one table at a time.
    pub(super) active: Range<usize>,
    /// The path of the entity that the page is about. Empty on the first page.
    pub(super) path: &'a str,
}

/// A line that can be selected: a trouble, or a row of an active table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selectable {
    /// Identifies the line from one snapshot to the next.
    key: String,
    /// `None` if there is nothing to open.
    pub(super) target: Option<Target>,
}

/// Where a line that can be selected is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinePosition {
    Trouble(usize),
    Row { grid: usize, row: usize },
}

impl Page<'_> {
    /// Where the line with this index among the [`selectables`](Self::selectables) is.
    pub(super) fn position_of(&self, index: usize) -> LinePosition {
        if index < self.troubles.len() {
            return LinePosition::Trouble(index);
        }

        let mut row = index - self.troubles.len();
        for grid in self.active.clone() {
            let rows = self.grids[grid].rows.len();
            if row < rows {
                return LinePosition::Row { grid, row };
            }
            row -= rows;
        }

        // The page has no such line, so the position is behind the active tables.
        LinePosition::Row { grid: self.active.end, row }
    }

    /// All lines that can be selected, from the top.
    pub(super) fn selectables(&self) -> Vec<Selectable> {
        let mut selectables = Vec::new();

        for trouble in &self.troubles {
            let key = format!("{} {}", trouble.kind, trouble.on.join(" "));
            // `Enter` opens the first entity that the trouble concerns, other than the one of this page.
            let other = trouble.on.iter().find(|path| *path != self.path);
            selectables.push(Selectable { key, target: other.cloned().map(Target::Entity) });
        }

        for grid in &self.grids[self.active.clone()] {
            for row in &grid.rows {
                let key = row.target.key().to_owned();
                selectables.push(Selectable { key, target: Some(row.target.clone()) });
            }
        }

        selectables
    }
}

/// The selected line. It stays selected when other lines come, go or move.
#[derive(Clone, Debug, Default)]
pub(super) struct Selection {
    key: String,
    /// Where the line was when it was selected.
    index: usize,
}

impl Selection {
    /// Returns the index of the selected line. If that line is gone, the line at its former index takes over.
    pub(super) fn find(&self, selectables: &[Selectable]) -> usize {
        let has_key = |line: &Selectable| line.key == self.key;

        // Several lines can have one key, such as two workers on one node, so the former index is tried first.
        if selectables.get(self.index).is_some_and(has_key) {
            return self.index;
        }

        let last = selectables.len().saturating_sub(1);
        selectables.iter().position(has_key).unwrap_or(self.index.min(last))
    }

    /// Selects the line with this index, or the last line if there are fewer.
    pub(super) fn set(&mut self, index: usize, selectables: &[Selectable]) {
        let last = selectables.len().saturating_sub(1);
        self.index = index.min(last);
        self.key = selectables.get(self.index).map(|line| line.key.clone()).unwrap_or_default();
    }
}
