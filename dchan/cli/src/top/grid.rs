//! Tables with fixed column positions, which do not move when the values change.
//!
//! A *trouble* is a problem that the snapshot reports. The *level* of a row or a cell is that of its worst trouble: 2
//! if that is critical, 1 for a warning, and 0 without any. The *mark* before a row shows the level as `!!` or `!`.

use std::ops::Range;

use ratatui::text::{Line, Span};

use super::{
    look::{self, Capabilities},
    row::Row,
    text::{self, Side, fill},
};

/// The least width of the names. Columns that would leave less are not shown.
const MIN_NAME_WIDTH: usize = 14;
/// The most width that names get in most tables, so that a name stays near its numbers on a wide screen.
const MAX_NAME_WIDTH: usize = 36;
/// The width of the mark before each name, with a space.
const MARK_WIDTH: usize = 3;
/// From this width of the screen on, the gaps between columns are wider.
const WIDE_SCREEN: usize = 100;

/// A column behind the names.
#[derive(Clone, Copy, Debug)]
pub(super) struct Column {
    pub(super) head: &'static str,
    /// The field of the snapshot that it shows, as troubles name it.
    pub(super) field: &'static str,
    pub(super) width: usize,
    pub(super) side: Side,
    /// On a narrow screen, the column with the highest rank is left out first.
    pub(super) rank: u8,
}

/// The rank that identifies a column of charts. Charts cannot be sorted, and a printed report leaves them out.
pub(super) const CHART_RANK: u8 = u8::MAX;

impl Column {
    /// A column of numbers, which are aligned to the right.
    pub(super) const fn number(
        head: &'static str,
        field: &'static str,
        width: usize,
        rank: u8,
    ) -> Self {
        Self { head, field, width, side: Side::Right, rank }
    }

    /// A column of texts, which are aligned to the left.
    pub(super) const fn text(
        head: &'static str,
        field: &'static str,
        width: usize,
        rank: u8,
    ) -> Self {
        Self { head, field, width, side: Side::Left, rank }
    }

    pub(super) fn is_chart(&self) -> bool {
        self.rank == CHART_RANK
    }
}

/// A table with its rows. Each row shows a mark, a name and its cells, and the title stands above the names.
#[derive(Clone, Debug)]
pub(super) struct Grid {
    pub(super) title: String,
    pub(super) columns: Vec<Column>,
    /// The index of the column by which the rows are sorted.
    pub(super) sorted: Option<usize>,
    pub(super) rows: Vec<Row>,
    min_name_width: usize,
    max_name_width: usize,
}

/// How a table divides the width of its lines.
struct ColumnLayout {
    name_width: usize,
    /// The spaces before each column.
    gap: usize,
    /// The indexes of the columns that are shown.
    shown: Vec<usize>,
}

impl Grid {
    pub(super) fn new(title: String, columns: &[Column], rows: Vec<Row>) -> Self {
        Self {
            title,
            columns: columns.into(),
            sorted: None,
            rows,
            min_name_width: MIN_NAME_WIDTH,
            max_name_width: MAX_NAME_WIDTH,
        }
    }

    /// Lets the names take all the width that the columns leave, as the content of a job needs.
    pub(super) fn with_wide_names(self) -> Self {
        Self { max_name_width: usize::MAX, ..self }
    }

    /// Leaves out columns rather than cut the title.
    pub(super) fn with_whole_title(self) -> Self {
        let width = text::width(&self.title);
        self.reserving(width)
    }

    /// Leaves out columns rather than cut the names. Those of nodes may differ only in the ports at their ends.
    pub(super) fn with_whole_names(self) -> Self {
        let longest = self.rows.iter().map(|row| text::width(&row.name)).max();
        self.reserving(longest.unwrap_or(0))
    }

    fn reserving(mut self, width: usize) -> Self {
        self.min_name_width = width;
        self.max_name_width = self.max_name_width.max(width);
        self
    }

    /// Sorts the rows by a column: the highest numbers first, texts by the alphabet.
    pub(super) fn sort(&mut self, column: usize, is_reversed: bool) {
        self.rows.sort_by(|left, right| {
            let left = &left.cells[column];
            let right = &right.cells[column];
            let order =
                right.number.total_cmp(&left.number).then_with(|| left.text.cmp(&right.text));
            if is_reversed { order.reverse() } else { order }
        });
        self.sorted = Some(column);
    }

    /// The head and these rows, for a screen of that width. `selected` is the index of a row.
    pub(super) fn lines(
        &self,
        width: usize,
        rows: Range<usize>,
        selected: Option<usize>,
        terminal: Capabilities,
    ) -> Vec<Line<'static>> {
        let layout = self.fit(width, terminal);
        self.draw(&layout, rows, selected, terminal)
    }

    /// The head and all rows, for a printed report. The columns are as wide as their texts, so that no text is cut.
    pub(super) fn report_lines(mut self, terminal: Capabilities) -> Vec<Line<'static>> {
        let mut name_width = text::width(&self.title).max(MIN_NAME_WIDTH);
        for row in &self.rows {
            name_width = name_width.max(text::width(&row.name));
            for (column, cell) in self.columns.iter_mut().zip(&row.cells) {
                column.width = column.width.max(text::width(&cell.text));
            }
        }

        let shown = (0..self.columns.len())
            .filter(|index| !self.columns[*index].is_chart())
            .collect();
        let layout = ColumnLayout { name_width, gap: 2, shown };
        self.draw(&layout, 0..self.rows.len(), None, terminal)
    }

    fn draw(
        &self,
        layout: &ColumnLayout,
        rows: Range<usize>,
        selected: Option<usize>,
        terminal: Capabilities,
    ) -> Vec<Line<'static>> {
        let mut lines = vec![self.head(layout, terminal)];
        for index in rows {
            let mut line = self.row(&self.rows[index], layout, terminal);
            if selected == Some(index) {
                line = line.style(look::REVERSED);
            }
            lines.push(line);
        }

        lines
    }

    /// Leaves out columns until the names have enough width.
    fn fit(&self, width: usize, terminal: Capabilities) -> ColumnLayout {
        let gap = if width < WIDE_SCREEN { 2 } else { 3 };

        let mut shown: Vec<usize> = (0..self.columns.len()).collect();
        // A chart consists of block characters, which have no substitute in ASCII.
        if !terminal.is_utf8 {
            shown.retain(|index| !self.columns[*index].is_chart());
        }

        // On a narrow screen, long names leave half of it to the columns.
        let min_name_width = self.min_name_width.min(width / 2).max(MIN_NAME_WIDTH);
        while self.width_for_names(width, gap, &shown) < min_name_width
            && let Some(least_needed) =
                shown.iter().copied().max_by_key(|index| self.columns[*index].rank)
        {
            shown.retain(|index| *index != least_needed);
        }

        let name_width = self.width_for_names(width, gap, &shown).min(self.max_name_width);
        ColumnLayout { name_width, gap, shown }
    }

    /// How much of `width` the marks and the `shown` columns leave.
    fn width_for_names(&self, width: usize, gap: usize, shown: &[usize]) -> usize {
        let taken: usize = shown.iter().map(|index| self.columns[*index].width + gap).sum();
        width.saturating_sub(MARK_WIDTH + taken)
    }

    fn head(&self, layout: &ColumnLayout, terminal: Capabilities) -> Line<'static> {
        let title = fill(&self.title, layout.name_width, Side::Left, terminal);
        let mut spans = vec![Span::raw(" ".repeat(MARK_WIDTH)), Span::styled(title, look::BOLD)];

        for &index in &layout.shown {
            let Column { head, width, side, .. } = self.columns[index];
            let style = if self.sorted == Some(index) {
                look::BOLD
            } else {
                look::DIM
            };
            spans.push(" ".repeat(layout.gap).into());
            spans.push(Span::styled(fill(head, width, side, terminal), style));
        }

        spans.into()
    }

    fn row(&self, row: &Row, layout: &ColumnLayout, terminal: Capabilities) -> Line<'static> {
        let mark = fill(&"!".repeat(row.level.into()), MARK_WIDTH, Side::Left, terminal);
        let name = fill(&row.name, layout.name_width, Side::Left, terminal);
        let mut spans = vec![Span::styled(mark, look::of_level(row.level)), name.into()];

        for &index in &layout.shown {
            let cell = &row.cells[index];
            let Column { width, side, .. } = self.columns[index];
            let style = if cell.text == "0" {
                look::DIM
            } else {
                look::of_level(cell.level)
            };
            spans.push(" ".repeat(layout.gap).into());
            spans.push(Span::styled(fill(&cell.text, width, side, terminal), style));
        }

        spans.into()
    }
}
