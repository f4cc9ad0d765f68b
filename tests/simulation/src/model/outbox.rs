//! Each row of an outbox becomes one job, in the order of the rows, unless its key is taken (`docs/outbox.md`).

use std::collections::{BTreeMap, BTreeSet};

use dchan_jobs::internal::Fate;

use super::{Run, Verdict, require};
use crate::{
    history::{Event, OutboxEvent},
    plan::outbox::{ROWS, has_key},
};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    let mut added = BTreeSet::new();
    let mut numbers = BTreeMap::new();
    for entry in run.history {
        match &entry.event {
            Event::Outbox(OutboxEvent::Pushed(first, fates)) => {
                let mut has_stopped = false;
                for (row, fate) in (*first..).zip(fates) {
                    require!(
                        has_stopped == (*fate == Fate::Untried),
                        "row {row} is {fate:?} in {fates:?}"
                    );
                    require!(*fate != Fate::Added || added.insert(row), "row {row} is added twice");
                    has_stopped |= !matches!(fate, Fate::Added | Fate::Known);
                }
            }
            Event::Outbox(OutboxEvent::Listed(jobs)) => {
                for &(row, number) in jobs {
                    require!(
                        *numbers.entry(row).or_insert(number) == number,
                        "row {row} has two jobs"
                    );
                }
            }
            Event::Outbox(OutboxEvent::Finished) => {
                let expected = (0..ROWS).filter(|row| *row == 0 || !has_key(*row));
                require!(
                    numbers.keys().copied().eq(expected),
                    "only these rows have had jobs: {numbers:?}"
                );
            }
            _ => {}
        }
    }

    require!(numbers.values().is_sorted(), "the jobs of the rows are out of order: {numbers:?}");
    Ok(())
}
