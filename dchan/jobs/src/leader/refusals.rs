//! Tells a client why commands of its batch have added no job.
//!
//! Each such outcome becomes [`Outcome::Full`], which all releases can decode, and its reason travels beside it.

use std::collections::BTreeMap;

use dchan_core::Namespace;

use super::admission::Reasons;
use crate::{
    entry::Outcome,
    protocol::{Refusal, STOPPING},
    state::{End, Phase, State},
};

const RESTORING: &str = "the queue is being restored from a backup: finish that with `dchan restore FILE`, and then \
    `dchan restore --resume`";

/// The number of reasons that a client of an earlier release gets for one batch.
const MAX_SUMMARIZED: usize = 3;

/// Finds the refusals among the outcomes of the commands for these queues, and turns their outcomes into `Full`.
/// `is_new` tells whether the batch was applied just now, and is no repeat.
pub(super) fn explain(
    state: &State,
    reasons: &Reasons,
    queues: &[Namespace],
    outcomes: &mut [Outcome],
    is_new: bool,
) -> Vec<Refusal> {
    let mut refusals: BTreeMap<(&Namespace, Cause), Refusal> = BTreeMap::new();
    for (position, (outcome, queue)) in outcomes.iter_mut().zip(queues).enumerate() {
        let cause = match outcome {
            Outcome::Restoring => Cause::Restore,
            Outcome::AtBound => Cause::Bound,
            Outcome::Full => Cause::Founders,
            // The push had no payload, and was no duplicate after all.
            Outcome::PartsMissing if reasons.contains_key(queue) => Cause::Founders,
            Outcome::Known { .. } | Outcome::HasJobs
                if meets_cancelled(state, queue, outcome, is_new) =>
            {
                Cause::CancelledJob
            }
            _ => continue,
        };
        *outcome = Outcome::Full;

        let refusal = refusals.entry((queue, cause)).or_insert_with(|| Refusal {
            commands: Vec::new(),
            reason: cause.describe(state, reasons, queue),
            is_at_bound: cause == Cause::Bound,
        });
        refusal.commands.push(position);
    }
    refusals.into_values().collect()
}

/// Returns whether a command has had no effect only because of a cancelled job, which stays in the state until its worker
/// has stopped it. The outcome of a repeated batch is an old one, and that job may have left since.
fn meets_cancelled(state: &State, queue: &Namespace, outcome: &Outcome, is_new: bool) -> bool {
    let jobs = state.jobs();
    let Some(queue) = state.number_of(queue) else {
        return false;
    };
    match *outcome {
        Outcome::Known { id, state: Some(_) } => match jobs.by_id(queue, id) {
            Some((number, _)) => jobs.options(number).is_cancelled,
            None => !is_new && state.end_of(queue, id, 0) == Some(End::Cancelled),
        },
        Outcome::HasJobs => {
            let mut all =
                Phase::ALL.into_iter().flat_map(|it| jobs.in_phase(queue, it, 0)).peekable();
            all.peek().is_some() && all.all(|job| jobs.options(job).is_cancelled)
        }
        _ => false,
    }
}

/// Returns one reason for all refusals, as the clients of release 0.5 and before take it.
pub(super) fn summarize(refusals: &[Refusal]) -> Option<String> {
    let reasons: Vec<_> =
        refusals.iter().take(MAX_SUMMARIZED).map(|refusal| &*refusal.reason).collect();
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Restore,
    CancelledJob,
    Bound,
    /// Their memory or their disks.
    Founders,
}

impl Cause {
    fn describe(self, state: &State, reasons: &Reasons, queue: &Namespace) -> String {
        let name = queue.as_str();
        match self {
            Self::Restore => RESTORING.into(),
            Self::CancelledJob => STOPPING.into(),
            Self::Bound => {
                let bound = state.number_of(queue).and_then(|queue| state.bound(queue));
                let jobs = bound.map(|jobs| format!(" of {jobs} unfinished jobs")).unwrap_or_default();
                format!(
                    "the queue {name:?} is at its bound{jobs}: push again when workers have finished some, retry or \
                     discard its failed jobs, or raise `at_most`"
                )
            }
            // The outcome of a repeated batch may stem from an earlier leader.
            Self::Founders => reasons.get(queue).cloned().unwrap_or_else(|| {
                format!("there was no room for jobs of {name:?} in the memory or on the disks of the founders: push again")
            }),
        }
    }
}
