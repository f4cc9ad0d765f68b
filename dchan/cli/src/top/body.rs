//! Renders the area between the header and the footer.
//!
//! From the top, it has the *troubles* (the cluster's problems, of two or three lines each), the numbers of the *open
//! entity* (the channel, service or node that `Enter` has opened), and tables, which the code calls grids. The *first
//! page* has no open entity. One trouble or row is *selected*, and the others scroll around it.

use ratatui::text::{Line, Span};

use super::{
    chart::{VALUES_PER_HOUR, chart},
    details::Entity,
    layout::{share, window},
    look,
    page::{LinePosition, Page},
    state::State,
    troubles::Form,
};

/// From this height on, the first page has all its tables, provided that the troubles leave enough lines.
const ALL_TABLES_HEIGHT: usize = 28;
/// What each of them needs then: a gap, its head, a row, and the number of the other rows.
const MIN_TABLE_HEIGHT: usize = 4;
/// From this height on, empty lines separate the parts of a page.
const SPACED_HEIGHT: usize = 14;
/// The columns that the chart of the last hour leaves for its label and for its highest value.
const CHART_MARGIN: usize = 21;

/// A page, laid out for a screen of some size.
pub(super) struct Body<'a> {
    state: &'a State,
    page: Page<'a>,
    selected: LinePosition,
    columns: usize,
    height: usize,
}

impl<'a> Body<'a> {
    pub(super) fn new(state: &'a State, columns: usize, height: usize) -> Self {
        let page = state.page();
        let index = state.selected(&page.selectables());
        let selected = page.position_of(index);
        Self { state, page, selected, columns, height }
    }

    /// The troubles, the numbers of the open entity if there is one, and as much of the tables as fits below them.
    pub(super) fn lines(&self) -> Vec<Line<'static>> {
        let mut lines = self.troubles();

        if let Some(entity) = self.state.entity() {
            lines.extend(self.gap());
            lines.push(self.facts(entity));
            lines.extend(self.last_hour(entity));
        }

        let lines_left = self.height.saturating_sub(lines.len());
        lines.extend(self.tables(lines_left));
        lines
    }

    /// An empty line, unless lines are scarce.
    fn gap(&self) -> Option<Line<'static>> {
        (self.height >= SPACED_HEIGHT).then(Line::default)
    }

    /// How many lines the troubles can have. On a small screen, they give way to the selected row.
    fn max_trouble_lines(&self) -> usize {
        match self.selected {
            LinePosition::Row { .. } if self.height < SPACED_HEIGHT => self.height / 3,
            _ => self.height.div_ceil(2),
        }
    }

    /// The troubles around the selected one, or the first troubles if a row is selected.
    fn troubles(&self) -> Vec<Line<'static>> {
        let troubles = &self.page.troubles;
        let max_lines = self.max_trouble_lines();
        let form = Form::fitting(self.columns, troubles.len(), max_lines);
        let selected = match self.selected {
            LinePosition::Trouble(index) => Some(index),
            LinePosition::Row { .. } => None,
        };
        // `shown` are the indexes of the troubles that fit. If there are more, and `window` has kept a line free to say
        // so, `left_out` is their number and the arrow that points to them.
        let (shown, left_out) =
            window(troubles.len(), selected.unwrap_or(0), max_lines, form.height());

        let mut lines = Vec::new();
        for index in shown {
            let is_selected = selected == Some(index);
            lines.extend(form.lines(troubles[index], is_selected, self.state.terminal));
        }
        // `shown` has at least one trouble, even if that has more than `max_lines`. It then loses its last lines.
        lines.truncate(max_lines);

        if let Some((count, arrow)) = left_out {
            lines.push(self.left_out_line(count, arrow));
        }
        lines
    }

    /// The numbers of the open entity, each behind its name.
    fn facts(&self, entity: Entity<'_>) -> Line<'static> {
        let mut spans = vec![Span::raw(" ")];
        for (name, value) in entity.facts(self.state.terminal) {
            let label = if name.is_empty() {
                "  ".to_owned()
            } else {
                format!("  {name} ")
            };
            spans.push(Span::styled(label, look::DIM));
            spans.push(Span::raw(value));
        }

        Line::from(spans)
    }

    /// The chart of the open entity, if it has one.
    fn last_hour(&self, entity: Entity<'_>) -> Option<Line<'static>> {
        // A chart consists of block characters, which have no substitute in ASCII.
        if !self.state.terminal.is_utf8 {
            return None;
        }

        let history = entity.history()?;
        let width = self.columns.saturating_sub(CHART_MARGIN).clamp(1, VALUES_PER_HOUR);
        Some(Line::from(vec![
            Span::styled("   last hour ", look::DIM),
            Span::raw(chart(history.values, history.min_top, width)),
            Span::styled(format!("  {}", history.highest), look::DIM),
        ]))
    }

    /// The tables of the page, which share `max_lines` among them.
    fn tables(&self, max_lines: usize) -> Vec<Line<'static>> {
        // The active tables are those that the selection moves through: on the first page the one that `Tab` has
        // chosen, and on the page of an entity all of them.
        let shows_all = self.state.opened().is_none()
            && self.height >= ALL_TABLES_HEIGHT
            && max_lines >= self.page.grids.len() * MIN_TABLE_HEIGHT;
        let shown = if shows_all {
            0..self.page.grids.len()
        } else {
            self.page.active.clone()
        };

        // A table needs the gap before it, its head, and its rows.
        let gap_height = usize::from(self.gap().is_some());
        let grids = &self.page.grids[shown.clone()];
        let needs: Vec<_> = grids.iter().map(|grid| gap_height + 1 + grid.rows.len()).collect();
        // If the lines are too few, the largest tables get less than they need.
        let heights = share(&needs, max_lines);

        let mut lines = Vec::new();
        for (index, height) in shown.zip(heights) {
            lines.extend(self.gap());
            lines.extend(self.table(index, height.saturating_sub(gap_height)));
        }
        lines
    }

    /// The table with this index, in at most `height` lines.
    fn table(&self, index: usize, height: usize) -> Vec<Line<'static>> {
        let grid = &self.page.grids[index];
        // A head without its rows says nothing.
        if height < 2 && !grid.rows.is_empty() {
            return Vec::new();
        }

        let selected = match self.selected {
            LinePosition::Row { grid, row } if grid == index => Some(row),
            _ => None,
        };
        let lines_below_head = height.saturating_sub(1);
        let (rows, left_out) = window(grid.rows.len(), selected.unwrap_or(0), lines_below_head, 1);

        let mut lines = grid.lines(self.columns, rows, selected, self.state.terminal);
        if let Some((count, arrow)) = left_out {
            lines.push(self.left_out_line(count, arrow));
        }
        lines
    }

    /// The line that says how many troubles or rows are left out, and where to look for them, such as `3 more: ↓`.
    fn left_out_line(&self, count: usize, arrow: char) -> Line<'static> {
        let text = self.state.terminal.spell(&format!("   {count} more: {arrow}"));
        Line::styled(text, look::DIM)
    }
}
