//! Renders the area between the header and the footer.

use ratatui::text::{Line, Span};

use super::{
    chart::chart,
    details::Entity,
    layout::{share, window},
    look,
    page::{LinePosition, Page},
    state::State,
    troubles::Form,
};

/// From this height on, the first page has all three tables.
const ALL_TABLES_HEIGHT: usize = 28;
/// From this height on, empty lines separate what belongs together.
const SPACED_HEIGHT: usize = 14;

/// A page for a screen of some size.
pub(super) struct Body<'a> {
    state: &'a State,
    page: Page<'a>,
    marked: LinePosition,
    columns: usize,
    height: usize,
}

impl<'a> Body<'a> {
    pub(super) fn new(state: &'a State, columns: usize, height: usize) -> Self {
        let page = state.page();
        let marked = page.place(state.marked(&page.stops()));
        Self { state, page, marked, columns, height }
    }

    /// At most `height` lines.
    pub(super) fn lines(&self) -> Vec<Line<'static>> {
        let mut lines = self.troubles();
        if let Some(thing) = self.state.thing() {
            lines.extend(self.gap());
            lines.extend(self.numbers(thing));
        }
        lines.extend(self.tables(self.height.saturating_sub(lines.len())));
        lines
    }

    /// An empty line, unless lines are scarce.
    fn gap(&self) -> Option<Line<'static>> {
        (self.height >= SPACED_HEIGHT).then(Line::default)
    }

    /// How many lines troubles can have. On a small screen, they give way to the marked row.
    fn room_for_troubles(&self) -> usize {
        match self.marked {
            LinePosition::Row { .. } if self.height < SPACED_HEIGHT => self.height / 3,
            _ => self.height.div_ceil(2),
        }
    }

    fn troubles(&self) -> Vec<Line<'static>> {
        let (all, room, look) = (&self.page.troubles, self.room_for_troubles(), self.state.look);
        let form = Form::fitting(self.columns, all.len(), room);
        let marked = match self.marked {
            LinePosition::Trouble(at) => Some(at),
            LinePosition::Row { .. } => None,
        };
        let (shown, more) = window(all.len(), marked.unwrap_or(0), room, form.height());
        let lines = shown.flat_map(|at| form.lines(all[at], marked == Some(at), look));
        let mut lines: Vec<_> = lines.take(room).collect();
        lines.extend(more.map(|more| self.more(more)));
        lines
    }

    /// The numbers of the thing that is open, and its last hour.
    fn numbers(&self, thing: Entity<'_>) -> Vec<Line<'static>> {
        let facts = thing.facts(self.state.look).into_iter().flat_map(|(name, fact)| {
            let name = if name.is_empty() {
                "  ".into()
            } else {
                format!("  {name} ")
            };
            [Span::styled(name, look::SOFT), fact.into()]
        });
        let facts = [Span::raw(" ")].into_iter().chain(facts).collect();
        [facts].into_iter().chain(self.last_hour(thing)).collect()
    }

    fn last_hour(&self, thing: Entity<'_>) -> Option<Line<'static>> {
        let (past, least, top) = thing.past().filter(|_| self.state.look.is_utf8)?;
        let width = self.columns.saturating_sub(21).clamp(1, 60);
        let name = Span::styled("   last hour ", look::SOFT);
        Some(
            vec![
                name,
                chart(past, least, width).into(),
                Span::styled(format!("  {top}"), look::SOFT),
            ]
            .into(),
        )
    }

    /// The tables that there is room for.
    fn tables(&self, room: usize) -> Vec<Line<'static>> {
        let has_all = self.state.opened().is_none() && self.height >= ALL_TABLES_HEIGHT;
        let shown = if has_all {
            0..self.page.grids.len()
        } else {
            self.page.active.clone()
        };
        let gap = self.gap().into_iter().len();
        let needs: Vec<_> =
            shown.clone().map(|at| gap + 1 + self.page.grids[at].rows.len()).collect();
        let tables = shown.zip(share(&needs, room));
        tables
            .flat_map(|(at, height)| {
                self.gap().into_iter().chain(self.table(at, height.saturating_sub(gap)))
            })
            .collect()
    }

    /// One of the tables, with so many lines at most.
    fn table(&self, at: usize, height: usize) -> Vec<Line<'static>> {
        let grid = &self.page.grids[at];
        // A head without its rows says nothing.
        if height < 2 && !grid.rows.is_empty() {
            return Vec::new();
        }
        let marked = match self.marked {
            LinePosition::Row { grid, row } if grid == at => Some(row),
            _ => None,
        };
        let (rows, more) =
            window(grid.rows.len(), marked.unwrap_or(0), height.saturating_sub(1), 1);
        let mut lines = grid.lines(self.columns, rows, marked, self.state.look);
        lines.extend(more.map(|more| self.more(more)));
        lines
    }

    /// Says how many lines are left out, and where most of them are.
    fn more(&self, (count, arrow): (usize, char)) -> Line<'static> {
        Line::styled(self.state.look.spell(&format!("   {count} more: {arrow}")), look::SOFT)
    }
}
