//! Formats plain-text tables.

use unicode_width::UnicodeWidthStr;

/// Returns a table whose columns are as wide as their widest cell is on a terminal.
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
                *width = (*width).max(cell.width());
            }
        }

        let mut text = String::new();
        for row in rows {
            let mut cells = Vec::new();
            for (column, cell) in row.iter().enumerate() {
                if is_shown[column] {
                    let padding = " ".repeat(self.widths[column] - cell.width());
                    cells.push(format!("{cell}{padding}"));
                }
            }
            text += cells.join("  ").trim_end();
            text.push('\n');
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_by_their_width_on_a_terminal() {
        let four_wide = ["abcd", "漢字", "हिंदी", "👩\u{200d}🚀❤\u{fe0f}", "cafe\u{301}"];
        for text in four_wide {
            let rows = [[text, "1"], ["abcde", "2"]].map(|row| row.map(String::from));
            assert_eq!(table(&rows), format!("{text}   1\nabcde  2\n"));
        }
    }
}
