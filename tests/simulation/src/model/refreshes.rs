//! After each confirmed push with `until_begun`, a job with its key begins for the first time (`docs/jobs.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{Run, Verdict, require, timeline::FOREVER};
use crate::history::{Event, RefreshEvent};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    if !run.is_complete || run.timeline.may_rewind(&(Duration::ZERO..FOREVER)) {
        return Ok(());
    }

    let mut begun = BTreeSet::new();
    let mut last_runs = BTreeMap::new();
    let mut changes = Vec::new();
    for entry in run.history {
        match entry.event {
            Event::Refresh(RefreshEvent::Confirmed { page, change, .. }) => {
                changes.push((page, change))
            }
            Event::Refresh(RefreshEvent::Began { page, job, number }) => {
                // A later attempt may go on from what an earlier one has read.
                let is_first_attempt = begun.insert(job);
                if is_first_attempt {
                    last_runs.insert(page, number);
                }
            }
            _ => {}
        }
    }

    for (page, change) in changes {
        let is_refreshed = last_runs.get(&page).is_some_and(|run| *run > change);
        require!(is_refreshed, "no job for the page {page} begins after the change {change}");
    }
    Ok(())
}
