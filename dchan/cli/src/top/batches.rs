//! The table of the batches that have not ended.

use dchan::overview::{
    BatchRow,
    units::{short, time},
};

use super::{
    grid::Column,
    look::Capabilities,
    row::{Cell, Row, Target},
    text::escaped,
};

pub(super) const BATCHES: [Column; 6] = [
    Column::text("queue", "queue", 12, 3),
    Column::number("progress", "progress", 8, 0),
    Column::number("total", "total", 5, 1),
    Column::number("failed", "failed", 6, 2),
    Column::number("removed", "removed", 7, 5),
    Column::text("state", "state", 11, 4),
];

pub(super) fn batch_row(batch: &BatchRow, terminal: Capabilities) -> Row {
    // An idle batch may lack any number of members, so it must not look complete.
    let progress = batch.idle.is_none().then(|| percent_finished(batch));

    let cells = vec![
        Cell::text(escaped(&batch.queue, terminal)),
        Cell::optional(progress, |percent| format!("{percent} %")),
        Cell::number(batch.total as f64, short),
        Cell::number(batch.failed as f64, short),
        Cell::number(batch.removed as f64, short),
        Cell::text(state(batch)),
    ];
    Row::new(escaped(&batch.id, terminal), cells, Target::Other(format!("batch/{}", batch.id)))
}

/// The share of the members that are over. It is rounded down, so that 100 means all.
fn percent_finished(batch: &BatchRow) -> f64 {
    let finished = batch.done as f64 + batch.failed as f64 + batch.removed as f64;
    (100.0 * finished / batch.total.max(1) as f64).floor()
}

fn state(batch: &BatchRow) -> String {
    match batch {
        BatchRow { restored: true, .. } => "restored".into(),
        BatchRow { closed: true, .. } => "closed".into(),
        BatchRow { idle: Some(seconds), .. } => format!("idle {}", time(*seconds)),
        _ => "open".into(),
    }
}
