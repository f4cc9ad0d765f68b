//! Detects batches that nobody has closed.

use super::{Kind, Trouble};
use crate::overview::{BatchRow, units::time};

/// Reports the batch that has been abandoned for longest. Any others are part of the same problem.
pub(super) fn find(batches: &[BatchRow]) -> Option<Trouble> {
    let mut abandoned = batches.iter().filter(|batch| batch.abandoned);
    let oldest = abandoned.next()?;
    let others = abandoned.count();

    let mut why = format!(
        "It has had no unfinished members for {}. Its producer may have stopped before `after_batch`.",
        time(oldest.idle?)
    );
    if others > 0 {
        // The snapshot does not list all batches.
        why += &format!(" The same holds for at least {others} more.");
    }

    let what = format!("the batch {} was never closed", oldest.id);
    let trouble = Trouble::new(Kind::BatchOpen, what)
        .why(why)
        .todo(format!("Close it, or run `dchan batch {} --forget`.", oldest.id));
    Some(trouble)
}
