//! The contents of a page, independent of the screen size, and the selection on it.

use std::ops::Range;

use dchan::overview::Trouble;

use super::{grid::Grid, row::Target};

/// Troubles, and tables below them.
#[derive(Debug)]
pub(super) struct Page<'a> {
    pub(super) troubles: Vec<&'a Trouble>,
    pub(super) grids: Vec<Grid>,
    /// The tables that the mark goes through.
    pub(super) active: Range<usize>,
    /// The thing that the page is about. Empty on the first page.
    pub(super) on: &'a str,
}

/// A line that can be marked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selectable {
    /// What stays the same while the numbers change.
    key: String,
    /// `None` if there is nothing to open.
    pub(super) target: Option<Target>,
}

/// Where a line that can be marked is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinePosition {
    Trouble(usize),
    Row { grid: usize, row: usize },
}

impl Page<'_> {
    /// Where the line is that comes at this place from the top.
    pub(super) fn place(&self, at: usize) -> LinePosition {
        let Some(mut row) = at.checked_sub(self.troubles.len()) else {
            return LinePosition::Trouble(at);
        };
        for grid in self.active.clone() {
            let rows = self.grids[grid].rows.len();
            if row < rows {
                return LinePosition::Row { grid, row };
            }
            row -= rows;
        }
        LinePosition::Row { grid: self.active.end, row }
    }

    /// All lines that can be marked, from the top.
    pub(super) fn stops(&self) -> Vec<Selectable> {
        let troubles = self.troubles.iter().map(|trouble| {
            let other = trouble.on.iter().find(|on| *on != self.on);
            let key = format!("{} {}", trouble.kind, trouble.on.join(" "));
            Selectable { key, target: other.cloned().map(Target::Entity) }
        });
        let rows = self.grids[self.active.clone()].iter().flat_map(|grid| &grid.rows).map(|row| {
            Selectable { key: row.target.key().into(), target: Some(row.target.clone()) }
        });
        troubles.chain(rows).collect()
    }
}

/// The marked line. It stays marked when others come, go or change places.
#[derive(Clone, Debug, Default)]
pub(super) struct Mark {
    key: String,
    at: usize,
}

impl Mark {
    /// Which line is marked: if the one that was is gone, the one in its place.
    pub(super) fn find(&self, stops: &[Selectable]) -> usize {
        let is_it = |stop: &Selectable| stop.key == self.key;
        if stops.get(self.at).is_some_and(is_it) {
            return self.at;
        }
        let last = stops.len().saturating_sub(1);
        stops.iter().position(is_it).unwrap_or(self.at.min(last))
    }

    /// Marks another line.
    pub(super) fn set(&mut self, at: usize, stops: &[Selectable]) {
        self.at = at.min(stops.len().saturating_sub(1));
        self.key = stops.get(self.at).map(|stop| stop.key.clone()).unwrap_or_default();
    }
}
