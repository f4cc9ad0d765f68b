//! The state of the user interface.

use dchan::overview::{Action, Snapshot, Trouble};

use super::{
    details::Entity,
    grid::{CHART_RANK, Column, Grid},
    look::Capabilities,
    page::{Mark, Page, Selectable},
    row::Target,
    tables::Table,
    troubles::is_found,
};

/// What is shown, as the news and the keys have made it.
#[derive(Debug)]
pub(super) struct State {
    pub(super) look: Capabilities,
    newest: TimedSnapshot,
    /// What stays on the screen until the user goes on.
    frozen: Option<TimedSnapshot>,
    /// Nothing new has come for a while.
    is_old: bool,
    pub(super) list: List,
    /// The mark on the first page.
    mark: Mark,
    /// What `Enter` has opened, the last one on top.
    opened: Vec<Opened>,
    pub(super) footer: Footer,
    /// What the last line says until the next key, instead of the keys.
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
    pub(super) table: Table,
    pub(super) filter: String,
    /// How each table is sorted.
    sorting: [Sorting; 3],
}

#[derive(Clone, Copy, Debug, Default)]
struct Sorting {
    /// `None`: first those with troubles, then by name.
    column: Option<usize>,
    is_reversed: bool,
}

#[derive(Debug)]
struct Opened {
    on: String,
    mark: Mark,
}

/// What the last line is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Footer {
    /// It names the keys.
    Keys,
    /// The user types a filter.
    Filter,
    /// The whole screen explains the keys.
    Help,
    Question {
        text: String,
        action: Action,
    },
}

impl State {
    pub(super) fn new(news: TimedSnapshot, look: Capabilities) -> Self {
        let list =
            List { table: Table::Channels, filter: String::new(), sorting: Default::default() };
        let (frozen, is_old, mark, opened, message) = Default::default();
        Self {
            look,
            newest: news,
            frozen,
            is_old,
            list,
            mark,
            opened,
            footer: Footer::Keys,
            message,
        }
    }

    /// Shows news, unless the screen is frozen.
    pub(super) fn update(&mut self, news: TimedSnapshot) {
        self.newest = news;
        self.is_old = false;
    }

    /// Says from now on that the news are old.
    pub(super) fn set_old(&mut self) {
        self.is_old = true;
    }

    /// What is on the screen.
    pub(super) fn news(&self) -> &TimedSnapshot {
        self.frozen.as_ref().unwrap_or(&self.newest)
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    pub(super) fn is_old(&self) -> bool {
        self.is_old
    }

    pub(super) fn freeze_or_go_on(&mut self) {
        self.frozen = if self.frozen.is_none() {
            Some(self.newest.clone())
        } else {
            None
        };
    }

    /// The thing that is open: `channel/NAME`, `service/NAME` or `node/NAME`.
    pub(super) fn opened(&self) -> Option<&str> {
        self.opened.last().map(|opened| &*opened.on)
    }

    /// The thing that is open, unless it is gone.
    pub(super) fn thing(&self) -> Option<Entity<'_>> {
        Entity::find(&self.news().snapshot, self.opened()?)
    }

    /// What the screen shows between its first and its last line.
    pub(super) fn page(&self) -> Page<'_> {
        let snapshot = &self.news().snapshot;
        let Some(on) = self.opened() else {
            return self.first_page(snapshot);
        };
        let troubles = snapshot
            .troubles
            .iter()
            .chain(&snapshot.hints)
            .filter(|trouble| trouble.on.iter().any(|one| one == on));
        let grids =
            self.thing().map_or_else(Vec::new, |thing| thing.grids(snapshot, on, self.look));
        let active = 0..grids.len();
        Page { troubles: troubles.collect(), grids, active, on }
    }

    fn first_page<'a>(&'a self, snapshot: &'a Snapshot) -> Page<'a> {
        let found = |trouble: &&Trouble| is_found(trouble, &self.list.filter);
        let troubles = snapshot.troubles.iter().chain(&snapshot.hints).filter(found).collect();
        let grids = Table::ALL.iter().map(|table| self.list.grid(*table, snapshot, self.look));
        let active = self.list.table as usize;
        Page { troubles, grids: grids.collect(), active: active..active + 1, on: "" }
    }

    /// Which line of the page is marked.
    pub(super) fn marked(&self, stops: &[Selectable]) -> usize {
        self.opened.last().map_or(&self.mark, |opened| &opened.mark).find(stops)
    }

    /// What the marked line stands for.
    pub(super) fn target(&self) -> Option<Target> {
        let stops = self.page().stops();
        stops.get(self.marked(&stops))?.target.clone()
    }

    /// Marks another line.
    pub(super) fn mark(&mut self, at: usize) {
        let stops = self.page().stops();
        self.opened
            .last_mut()
            .map_or(&mut self.mark, |opened| &mut opened.mark)
            .set(at, &stops);
    }

    /// Opens a thing, and marks its first failed job.
    pub(super) fn open(&mut self, on: String) {
        self.opened.push(Opened { on, mark: Mark::default() });
        let is_job = |stop: &Selectable| matches!(stop.target, Some(Target::Job(_)));
        let job = self.page().stops().iter().position(is_job);
        self.mark(job.unwrap_or(0));
    }

    /// Returns to the page from which the last thing was opened. `false` if this is the first one.
    pub(super) fn close(&mut self) -> bool {
        self.opened.pop().is_some()
    }
}

impl List {
    fn grid(&self, table: Table, snapshot: &Snapshot, look: Capabilities) -> Grid {
        let mut grid = table.grid(snapshot, &self.filter, look);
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
        let column = (next..columns.len()).find(|at| columns[*at].rank != CHART_RANK);
        *sorting = Sorting { column, is_reversed: false };
        column.map(|at| columns[at])
    }

    pub(super) fn sort_other_way_round(&mut self) {
        let sorting = &mut self.sorting[self.table as usize];
        sorting.is_reversed = !sorting.is_reversed;
    }
}
