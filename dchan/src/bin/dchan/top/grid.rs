//! Tables with fixed column positions, which do not move when the values change.

use std::ops::Range;

use ratatui::{
    style::Style,
    text::{Line, Span},
};

use super::{
    look::{self, Capabilities},
    row::Row,
    text::{self, Side, fill},
};

/// What names have at least: columns that leave less are not shown.
const MIN_NAME: usize = 14;
/// What names have at most, in most tables, so that a row is not torn apart.
const MAX_NAME: usize = 36;
/// The width of the mark before each name, with a space.
const MARK_WIDTH: usize = 3;

/// A column behind the names.
#[derive(Clone, Copy, Debug)]
pub(super) struct Column {
    pub(super) head: &'static str,
    /// The field of the snapshot that it shows, as troubles name it.
    pub(super) field: &'static str,
    pub(super) width: usize,
    pub(super) side: Side,
    /// Where the room is short, the highest rank is left out first.
    pub(super) rank: u8,
}

/// The rank of a column that only a screen has.
pub(super) const CHART_RANK: u8 = u8::MAX;

/// A table.
#[derive(Clone, Debug)]
pub(super) struct Grid {
    pub(super) title: String,
    pub(super) columns: Vec<Column>,
    /// The column by which it is sorted.
    pub(super) sorted: Option<usize>,
    pub(super) rows: Vec<Row>,
    /// The width of the names, at most.
    pub(super) widest: usize,
}

/// The columns that there is room for.
struct ColumnLayout {
    name: usize,
    gap: usize,
    shown: Vec<usize>,
}

impl Grid {
    pub(super) fn new(title: String, columns: &[Column], rows: Vec<Row>) -> Self {
        Self { title, columns: columns.into(), sorted: None, rows, widest: MAX_NAME }
    }

    /// Sorts the rows by a column: the highest numbers first, texts by the alphabet.
    pub(super) fn sort(&mut self, column: usize, is_reversed: bool) {
        self.rows.sort_by(|a, b| {
            let (a, b) = (&a.cells[column], &b.cells[column]);
            let order = b.number.total_cmp(&a.number).then_with(|| a.text.cmp(&b.text));
            if is_reversed { order.reverse() } else { order }
        });
        self.sorted = Some(column);
    }

    /// The head, and these rows, in lines of that width. One row may be marked.
    pub(super) fn lines(
        &self,
        width: usize,
        rows: Range<usize>,
        marked: Option<usize>,
        look: Capabilities,
    ) -> Vec<Line<'static>> {
        self.draw(&self.fit(width, look), rows, marked, look)
    }

    /// The head and all rows. No text is cut.
    pub(super) fn whole(mut self, look: Capabilities) -> Vec<Line<'static>> {
        for (at, column) in self.columns.iter_mut().enumerate() {
            column.width = self
                .rows
                .iter()
                .map(|row| text::width(&row.cells[at].text))
                .fold(column.width, usize::max);
        }
        let names = self.rows.iter().map(|row| &row.name).chain([&self.title]);
        let name = names.map(|name| text::width(name)).max().unwrap_or(0).max(MIN_NAME);
        let shown = (0..self.columns.len())
            .filter(|at| self.columns[*at].rank != CHART_RANK)
            .collect();
        self.draw(&ColumnLayout { name, gap: 2, shown }, 0..self.rows.len(), None, look)
    }

    fn draw(
        &self,
        shape: &ColumnLayout,
        rows: Range<usize>,
        marked: Option<usize>,
        look: Capabilities,
    ) -> Vec<Line<'static>> {
        let row = |at: usize| {
            let line = self.row(&self.rows[at], shape, look);
            if marked == Some(at) {
                line.style(look::MARKED)
            } else {
                line
            }
        };
        [self.head(shape, look)].into_iter().chain(rows.map(row)).collect()
    }

    /// Leaves out columns until names have enough room.
    fn fit(&self, width: usize, look: Capabilities) -> ColumnLayout {
        let gap = if width < 100 { 2 } else { 3 };
        let room = |shown: &[usize]| {
            let taken: usize = shown.iter().map(|at| self.columns[*at].width + gap).sum();
            width.saturating_sub(MARK_WIDTH + taken)
        };
        let mut shown: Vec<usize> = (0..self.columns.len()).collect();
        if !look.is_utf8 {
            shown.retain(|at| self.columns[*at].rank != CHART_RANK);
        }
        while room(&shown) < MIN_NAME
            && let Some(last) = shown.iter().copied().max_by_key(|at| self.columns[*at].rank)
        {
            shown.retain(|at| *at != last);
        }
        ColumnLayout { name: room(&shown).min(self.widest), gap, shown }
    }

    fn head(&self, shape: &ColumnLayout, look: Capabilities) -> Line<'static> {
        let title = fill(&self.title, shape.name, Side::Left, look);
        let mut spans = vec![Span::raw(" ".repeat(MARK_WIDTH)), Span::styled(title, look::BOLD)];
        for at in &shape.shown {
            let Column { head, width, side, .. } = self.columns[*at];
            let style = if self.sorted == Some(*at) {
                look::BOLD
            } else {
                look::SOFT
            };
            spans.push(" ".repeat(shape.gap).into());
            spans.push(Span::styled(fill(head, width, side, look), style));
        }
        spans.into()
    }

    fn row(&self, row: &Row, shape: &ColumnLayout, look: Capabilities) -> Line<'static> {
        let mark = fill(&"!".repeat(row.level.into()), MARK_WIDTH, Side::Left, look);
        let name = fill(&row.name, shape.name, Side::Left, look);
        let mut spans = vec![Span::styled(mark, look::of_level(row.level)), name.into()];
        for at in &shape.shown {
            let (cell, Column { width, side, .. }) = (&row.cells[*at], self.columns[*at]);
            let style = match &*cell.text {
                "0" => look::SOFT,
                _ if cell.level > 0 => look::of_level(cell.level),
                _ => Style::new(),
            };
            spans.push(" ".repeat(shape.gap).into());
            spans.push(Span::styled(fill(&cell.text, width, side, look), style));
        }
        spans.into()
    }
}
