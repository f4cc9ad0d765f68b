//! Formats plain-text tables.

/// Returns a table whose columns are as wide as their widest cell, in characters.
pub(crate) fn table<const N: usize>(rows: &[[String; N]]) -> String {
    Table::default().add(rows, [true; N])
}

/// A table that can be printed in parts. Its columns grow with the widest cell so far.
pub(crate) struct Table<const N: usize> {
    widths: [usize; N],
}

impl<const N: usize> Default for Table<N> {
    fn default() -> Self {
        Self { widths: [0; N] }
    }
}

impl<const N: usize> Table<N> {
    /// Returns the lines for further rows, with only some of the columns.
    pub(crate) fn add(&mut self, rows: &[[String; N]], is_shown: [bool; N]) -> String {
        for row in rows {
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = (*width).max(cell.chars().count());
            }
        }

        let mut text = String::new();
        for row in rows {
            let mut cells = Vec::new();
            for (column, cell) in row.iter().enumerate() {
                if is_shown[column] {
                    cells.push(format!("{cell:width$}", width = self.widths[column]));
                }
            }
            text += cells.join("  ").trim_end();
            text.push('\n');
        }
        text
    }
}
