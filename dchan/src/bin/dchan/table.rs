//! Formats plain-text tables.

/// Returns a table whose columns are as wide as their widest cell, in characters.
pub(crate) fn table<const N: usize>(rows: &[[String; N]]) -> String {
    table_of_columns(rows, [true; N])
}

/// Like [`table`], with only some of the columns.
pub(crate) fn table_of_columns<const N: usize>(
    rows: &[[String; N]],
    is_shown: [bool; N],
) -> String {
    let mut widths = [0_usize; N];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }

    let mut text = String::new();
    for row in rows {
        let mut cells = Vec::new();
        for (column, cell) in row.iter().enumerate() {
            if is_shown[column] {
                cells.push(format!("{cell:width$}", width = widths[column]));
            }
        }
        text += cells.join("  ").trim_end();
        text.push('\n');
    }
    text
}
