//! The state of the user interface.
//!
//! A *snapshot* is the state of the cluster at one moment, with its *troubles* (problems) and *hints* (advice). An
//! *entity* is a channel, a service or a node, and its *path* is `channel/NAME`, `service/NAME` or `node/NAME`. The
//! *first page* lists all entities in three tables. `Enter` *opens* the page of one, on top of the current page.

use dchan::overview::{Action, Snapshot};

use super::{
    details::Entity,
    grid::{Column, Grid},
    look::Capabilities,
    page::{Page, Selectable, Selection},
    row::{Target, concerns},
    tables::Table,
    troubles::matches_filter,
};

/// Everything that decides what the screen shows. Snapshots and keys change it.
#[derive(Debug)]
pub(super) struct State {
    pub(super) terminal: Capabilities,
    newest: TimedSnapshot,
    /// The snapshot that stays on the screen while the user has frozen it.
    frozen: Option<TimedSnapshot>,
    /// No snapshot has come for a while.
    is_stale: bool,
    pub(super) list: List,
    /// The selection on the first page.
    selection: Selection,
    /// The stack of the pages that `Enter` has opened. The last one is on the screen.
    opened: Vec<Opened>,
    pub(super) aim: Aim,
    pub(super) footer: Footer,
    /// What the footer says in place of the list of keys, until the next key is pressed.
    pub(super) message: Option<String>,
}

/// A snapshot, and when it was made: `16:49:30 UTC`.
#[derive(Clone, Debug, Default)]
pub(super) struct TimedSnapshot {
    pub(super) snapshot: Snapshot,
    pub(super) at: String,
}

/// The tables of the first page.
#[derive(Debug)]
pub(super) struct List {
    /// The table that the keys apply to.
    pub(super) table: Table,
    pub(super) filter: String,
    /// How each table is sorted, in the order of [`Table::ALL`].
    sorting: [Sorting; Table::ALL.len()],
}

#[derive(Clone, Copy, Debug, Default)]
struct Sorting {
    /// Without a column, the rows are sorted by the level of their troubles, and then by name.
    column: Option<usize>,
    is_reversed: bool,
}

/// The page of an entity.
#[derive(Debug)]
struct Opened {
    path: String,
    selection: Selection,
}

/// Whether the user can be taken to know which line of the open page is selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aim {
    Chosen,
    /// The user has changed the line's job, and so expects the next line to take its place.
    Changed,
    /// The chosen line has gone by itself, and another one has taken its place.
    Displaced,
}

/// What the last line is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Footer {
    /// The line lists the keys, or shows a message.
    Keys,
    /// The user types a filter.
    Filter,
    /// The whole screen explains the keys.
    Help,
    /// The user is asked to confirm an action.
    Question { text: String, action: Action },
}

impl State {
    pub(super) fn new(first: TimedSnapshot, terminal: Capabilities) -> Self {
        let list =
            List { table: Table::Channels, filter: String::new(), sorting: Default::default() };

        Self {
            terminal,
            newest: first,
            frozen: None,
            is_stale: false,
            list,
            selection: Selection::default(),
            opened: Vec::new(),
            aim: Aim::Chosen,
            footer: Footer::Keys,
            message: None,
        }
    }

    /// Takes a new snapshot, which is shown unless the screen is frozen.
    pub(super) fn update(&mut self, newest: TimedSnapshot) {
        let before = self.target();
        self.newest = newest;
        self.is_stale = false;

        let after = self.target();
        let is_replaced = before.as_ref().map(Target::key) != after.as_ref().map(Target::key);
        if is_replaced && self.opened().is_some() {
            self.select_successor();
        }
    }

    /// Holds on to the line that has taken the place of the selected one, so that later snapshots do not replace it again.
    fn select_successor(&mut self) {
        let was_expected = self.aim == Aim::Changed;
        self.select(self.selected(&self.page().selectables()));
        if !was_expected {
            self.aim = Aim::Displaced;
        }
    }

    /// Makes the header warn of stale data, until the next [`update`](Self::update).
    pub(super) fn set_stale(&mut self) {
        self.is_stale = true;
    }

    /// The snapshot that is on the screen.
    pub(super) fn shown(&self) -> &TimedSnapshot {
        self.frozen.as_ref().unwrap_or(&self.newest)
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    pub(super) fn toggle_freeze(&mut self) {
        self.frozen = if self.frozen.is_none() {
            Some(self.newest.clone())
        } else {
            None
        };
    }

    /// The path of the open entity. `None` on the first page.
    pub(super) fn opened(&self) -> Option<&str> {
        self.opened.last().map(|opened| opened.path.as_str())
    }

    /// The open entity, unless it is gone from the snapshot.
    pub(super) fn entity(&self) -> Option<Entity<'_>> {
        let path = self.opened()?;
        Entity::find(&self.shown().snapshot, path)
    }

    /// What the screen shows between its first and its last line.
    pub(super) fn page(&self) -> Page<'_> {
        let snapshot = &self.shown().snapshot;
        let Some(path) = self.opened() else {
            return self.first_page(snapshot);
        };

        let all_troubles = snapshot.troubles.iter().chain(&snapshot.hints);
        let troubles = all_troubles.filter(|trouble| concerns(trouble, path)).collect();
        let grids = match self.entity() {
            Some(entity) => entity.grids(snapshot, path, self.terminal),
            None => Vec::new(),
        };

        let active = 0..grids.len();
        Page { troubles, grids, active, path }
    }

    fn first_page<'a>(&'a self, snapshot: &'a Snapshot) -> Page<'a> {
        let all_troubles = snapshot.troubles.iter().chain(&snapshot.hints);
        let troubles = all_troubles
            .filter(|trouble| matches_filter(trouble, &self.list.filter))
            .collect();
        let tables = self.tables();
        let grids = tables
            .iter()
            .map(|table| self.list.grid(*table, snapshot, self.terminal))
            .collect();

        let active = tables.iter().take_while(|table| **table != self.list.table).count();
        Page { troubles, grids, active: active..active + 1, path: "" }
    }

    /// The tables of the first page. The one that the keys apply to stays, even when its last row has gone.
    pub(super) fn tables(&self) -> Vec<Table> {
        let mut tables = Table::ALL.to_vec();
        tables.retain(|table| *table == self.list.table || table.is_used(&self.shown().snapshot));
        tables
    }

    /// The index of the selected line among the `selectables` of the current page.
    pub(super) fn selected(&self, selectables: &[Selectable]) -> usize {
        let selection = match self.opened.last() {
            Some(opened) => &opened.selection,
            None => &self.selection,
        };
        selection.find(selectables)
    }

    /// What the selected line stands for.
    pub(super) fn target(&self) -> Option<Target> {
        let selectables = self.page().selectables();
        let index = self.selected(&selectables);
        selectables.get(index)?.target.clone()
    }

    /// Selects another line of the current page.
    pub(super) fn select(&mut self, index: usize) {
        let selectables = self.page().selectables();
        let selection = match self.opened.last_mut() {
            Some(opened) => &mut opened.selection,
            None => &mut self.selection,
        };
        selection.set(index, &selectables);
        self.aim = Aim::Chosen;
    }

    /// Opens the page of an entity, and selects its first failed job or else its first line.
    pub(super) fn open(&mut self, path: String) {
        self.opened.push(Opened { path, selection: Selection::default() });

        let selectables = self.page().selectables();
        let first_failed_job =
            selectables.iter().position(|line| matches!(line.target, Some(Target::Job(_))));
        self.select(first_failed_job.unwrap_or(0));
    }

    /// Returns to the page from which the current one was opened.
    pub(super) fn close(&mut self) {
        self.opened.pop();
    }
}

impl List {
    /// The rows of a table, filtered and sorted as the user has chosen.
    fn grid(&self, table: Table, snapshot: &Snapshot, terminal: Capabilities) -> Grid {
        let mut grid = table.grid(snapshot, &self.filter, terminal);
        let Sorting { column, is_reversed } = self.sorting[table as usize];
        if let Some(column) = column {
            grid.sort(column, is_reversed);
        }
        grid
    }

    /// Sorts the table by its next column, or after the last one by troubles and names again. Returns the column.
    pub(super) fn sort_by_next(&mut self, columns: &[Column]) -> Option<Column> {
        let sorting = &mut self.sorting[self.table as usize];
        let next = sorting.column.map_or(0, |column| column + 1);
        let column = (next..columns.len()).find(|index| !columns[*index].is_chart());

        *sorting = Sorting { column, is_reversed: false };
        column.map(|index| columns[index])
    }

    pub(super) fn reverse_sorting(&mut self) {
        let sorting = &mut self.sorting[self.table as usize];
        sorting.is_reversed = !sorting.is_reversed;
    }
}
