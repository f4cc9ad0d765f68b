//! Checks a history against what the manual promises. Each module is one promise, and cites its page.
//!
//! A loss, a repeat or an error is allowed only if the history shows a cause for which a page allows it. The
//! [`timeline`] knows the faults, and the [`facts`] know what happened to each message.

mod accounting;
mod batches;
mod broadcasts;
mod calls;
mod claims;
mod delays;
mod facts;
mod gaps;
mod health;
mod imports;
mod long_jobs;
mod memory;
mod moves;
mod order;
mod outbox;
mod overload;
mod refreshes;
mod repeats;
mod replicated;
mod restore;
mod shutdowns;
mod singleton;
mod streams;
mod subjects;
mod tasks;
mod timeline;
mod topics;
mod values;

use self::{facts::Facts, restore::Restored, timeline::Timeline};
use crate::{history::Entry, plan::Plan};

/// Everything that the checks know about a run.
struct Run<'a> {
    plan: &'a Plan,
    history: &'a [Entry],
    facts: Facts<'a>,
    timeline: Timeline,
    backups: Vec<Restored>,
    /// Whether all work has ended. Otherwise, what has not happened yet is no violation.
    is_complete: bool,
}

/// Either nothing, or the first violation of a promise.
type Verdict = Result<(), String>;

type Promise = (&'static str, fn(&Run<'_>) -> Verdict);

const PROMISES: &[Promise] = &[
    ("nodes stay healthy", health::check),
    ("no value differs", values::check),
    ("all that is acknowledged is accounted for", accounting::check),
    ("shutdowns", shutdowns::check),
    ("repeats only where a rule allows them", repeats::check),
    ("order", order::check),
    ("broadcasts", broadcasts::check),
    ("gaps of plain receivers", gaps::check),
    ("subjects", subjects::check),
    ("receivers end with their senders", imports::check),
    ("replicated queues", replicated::check),
    ("what a job claims once it is over", claims::check),
    ("the move of a local queue", moves::check),
    ("handlers, limits and schedules", tasks::check),
    ("one holder of a singleton", singleton::check),
    ("no queue sinks the cluster", overload::check),
    ("topics", topics::check),
    ("batches", batches::check),
    ("outbox", outbox::check),
    ("a run after every push", refreshes::check),
    ("long jobs", long_jobs::check),
    ("calls", calls::check),
    ("streams", streams::check),
    ("memory within its limits", memory::check),
    ("failover in time", delays::check),
];

/// Returns the first violation of each promise that the history breaks.
pub(crate) fn check(plan: &Plan, history: &[Entry], is_complete: bool) -> Vec<String> {
    let (facts, timeline) = (Facts::of(history), Timeline::of(plan, history));
    let backups = match restore::restore_all(history) {
        Ok(backups) => backups,
        Err(error) => return vec![format!("a backup can be restored: {error}")],
    };

    let run = Run { plan, history, facts, timeline, backups, is_complete };
    let broken = |(promise, check): &Promise| Some(format!("{promise}: {}", check(&run).err()?));
    PROMISES.iter().filter_map(broken).collect()
}

/// Returns the formatted violation from the current function unless the condition holds.
macro_rules! require {
    ($condition:expr, $($violation:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($violation)+));
        }
    };
}

use require;
