//! Each job of a local queue arrives in the replicated queue once, and in its order (`docs/upgrading.md#local-queues`).
//!
//! A run is complete only when the node has deleted the local queue. Until then, the later jobs may still be on its disk.

use std::collections::BTreeSet;

use dchan::JobId;

use super::{Run, Verdict, require};
use crate::{history::Event, plan::moves::JOBS};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    if run.plan.mover.is_none() {
        return Ok(());
    }

    // A job that is added again gets a new sequence number.
    let mut arrivals = BTreeSet::new();
    for entry in run.history {
        if let Event::Moved(jobs) = &entry.event {
            arrivals.extend(jobs.iter().map(|(number, JobId(id))| (*number, *id)));
        }
    }

    for (expected, (_, id)) in (1..).zip(&arrivals) {
        require!(*id == expected, "job {id} has arrived in the place of job {expected}");
    }

    let count = arrivals.len() as u128;
    require!(count == JOBS || !run.is_complete, "{count} of {JOBS} jobs have arrived");
    Ok(())
}
