//! A long job learns at once that its worker stops, and only then. No job begins in a process that has stopped its workers
//! (`docs/jobs.md`).

use std::collections::BTreeMap;

use super::{
    Run, Verdict, require,
    timeline::{FOREVER, TRANSIT},
};
use crate::history::{BatchEvent, Entry, Event, TaskEvent};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    let mut shutdowns = BTreeMap::new();
    let mut stops = BTreeMap::new();
    for &Entry { at, process, ref event } in run.history {
        match *event {
            Event::ShuttingDown(_) => _ = shutdowns.insert(process, at),
            Event::WorkersStopped => _ = stops.insert(process, at),
            Event::AwaitedStop { worker, since, is_told } => {
                let shutdown = shutdowns.get(&process).copied().unwrap_or(FOREVER);
                let is_stopping = shutdown.min(run.facts.ends[&worker].closing_at()) <= at;
                require!(is_stopping || !is_told, "a job of {worker:?} is told to stop at {at:?}");

                let is_late = at > shutdown.max(since) + TRANSIT / 10;
                require!(!is_late, "a job of {worker:?} misses the shutdown at {shutdown:?}");
            }
            Event::Began(_, _, attempt) if attempt.job.is_none() => {}
            Event::Began(..)
            | Event::Task(TaskEvent::Began(..))
            | Event::Batch(_, BatchEvent::Began(..)) => {
                // The task of a handler can have been spawned in the same instant.
                let is_late = stops.get(&process).is_some_and(|stopped| *stopped < at);
                require!(!is_late, "{event:?} follows `stop_workers` at {at:?}");
            }
            _ => {}
        }
    }
    Ok(())
}
