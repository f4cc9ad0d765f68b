//! The table of outboxes.

use dchan::overview::{
    OutboxRow,
    units::{short, time},
};

use super::{
    grid::Column,
    look::Capabilities,
    row::{Cell, Row, Target},
    tables::number_or_dash,
    text::escaped,
};

pub(super) const OUTBOXES: [Column; 5] = [
    Column::number("relays", "relays", 6, 2),
    Column::number("relayed", "relayed", 7, 3),
    Column::number("duplicates", "duplicates", 10, 4),
    Column::number("oldest", "oldest", 6, 0),
    Column::number("errors", "failed", 6, 1),
];

pub(super) fn outbox_row(outbox: &OutboxRow, terminal: Capabilities) -> Row {
    let relays = outbox.relays.len();
    let working = relays.saturating_sub(outbox.faults.len());
    let cells = vec![
        Cell::text(format!("{working} of {relays}")),
        Cell::number(outbox.relayed as f64, short),
        Cell::number(outbox.duplicates as f64, short),
        number_or_dash(if_read(outbox.oldest, working), time, terminal),
        number_or_dash(if_read(outbox.failed as f64, working), short, terminal),
    ];
    Row::new(
        escaped(&outbox.name, terminal),
        cells,
        Target::Other(format!("outbox/{}", outbox.name)),
    )
}

/// Returns `None` in place of 0 if no relay works, because a table that cannot be read must not look empty.
fn if_read(number: f64, working_relays: usize) -> Option<f64> {
    if working_relays == 0 && number == 0.0 {
        None
    } else {
        Some(number)
    }
}
