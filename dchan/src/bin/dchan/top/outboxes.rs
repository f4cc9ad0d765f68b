//! The table of outboxes.

use dchan::overview::{
    OutboxRow,
    units::{short, time},
};

use super::{
    grid::Column,
    look::Capabilities,
    row::{Cell, Row, Target},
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
        Cell::number(outbox.oldest, time),
        Cell::number(outbox.failed as f64, short),
    ];
    Row::new(
        escaped(&outbox.name, terminal),
        cells,
        Target::Other(format!("outbox/{}", outbox.name)),
    )
}
