//! No node breaches the protocol, stops by itself, or fails for a reason other than an injected fault
//! (`docs/guarantees.md`).

use std::time::Duration;

use super::{Run, Verdict, require};
use crate::{
    history::{Entry, Event},
    plan::FaultKind,
};

pub(super) fn check(run: &Run<'_>) -> Verdict {
    for Entry { at, process, event } in run.history {
        let Some(process) = *process else {
            continue;
        };
        let has_had =
            |kind| run.timeline.has_fault(kind, Some(process.machine), Duration::ZERO..*at);
        match event {
            Event::Unexpected(what) => return Err(format!("{process:?} at {at:?}: {what}")),
            Event::Measured(seen) => {
                require!(
                    seen.breaches.is_empty(),
                    "peers of {process:?} breach {:?}",
                    seen.breaches
                );
                require!(!seen.is_dead, "{process:?} is not live at {at:?}");
                require!(!seen.is_unbalanced, "a ledger of {process:?} is unbalanced at {at:?}");
                // The reserve of a queue keeps its own jobs from filling the disk.
                let has_cause = has_had(FaultKind::DiskFull);
                require!(!seen.has_fault || has_cause, "{process:?} has a fault at {at:?}");
            }
            Event::StartFailed(why) => {
                require!(has_had(FaultKind::DiskFull), "{process:?} does not start: {why}");
            }
            _ => {}
        }
    }
    Ok(())
}
