//! Tells a client why commands of its bundle have added no job.
//!
//! Each such outcome becomes [`Outcome::Full`], and its reason travels beside it.

use std::{collections::BTreeMap, iter::repeat_n};

use dchan_core::{Namespace, internal::quoted};

use super::admission::Reasons;
use crate::{
    entry::Outcome,
    protocol::{Action, Cause, Command, Refusal, STOPPING},
    state::{End, Phase, QueueNumber, State},
};

const RESTORING: &str = "the queue is being restored from a backup: finish that with `dchan restore FILE`, and then \
    `dchan restore --resume`";

/// What the leader keeps of a bundle until its commit, to explain its outcomes.
pub(super) struct BundleOutline {
    /// The queues of the commands in their order, each with the number of consecutive commands for it.
    queues: Vec<(Namespace, usize)>,
    /// At least one of the jobs comes in parts.
    has_parts: bool,
    /// The bundle consists of [runs that stop at a refusal](crate::entry::Step::BeginRun).
    is_ordered: bool,
    /// The bundle is no repeat, so its outcomes are those of this entry.
    is_new: bool,
    /// Its only command changes a selection, in any number of steps.
    pub(super) is_selection: bool,
    /// Its only command deletes a queue with its jobs, in up to two steps.
    pub(super) is_deletion: bool,
    /// The positions of the commands that wait for room after a refusal.
    waiting: Vec<usize>,
}

impl BundleOutline {
    pub(super) fn new(commands: &[Command], is_new: bool) -> Self {
        let chunks = commands.chunk_by(|one, next| one.queue == next.queue);
        Self {
            queues: chunks.map(|chunk| (chunk[0].queue.clone(), chunk.len())).collect(),
            has_parts: commands.iter().any(Command::has_parts),
            is_ordered: matches!(commands, [Command { action: Action::BeginRun, .. }, ..]),
            is_new,
            is_selection: matches!(commands, [Command { action: Action::ChangeSelected(_), .. }]),
            is_deletion: matches!(
                commands,
                [Command { action: Action::DeleteWithJobs { .. }, .. }]
            ),
            waiting: (0..commands.len()).filter(|at| commands[*at].attempt.is_some()).collect(),
        }
    }

    /// Counts the refused commands that fail, instead of waiting for room.
    pub(super) fn count_failed(&self, refusal: &Refusal) -> usize {
        refusal
            .commands
            .iter()
            .filter(|at| self.waiting.binary_search(at).is_err())
            .count()
    }

    /// Iterates over the queue of each command.
    pub(super) fn queues(&self) -> impl Iterator<Item = &Namespace> {
        self.queues.iter().flat_map(|(queue, commands)| repeat_n(queue, *commands))
    }
}

/// Finds the refusals among the outcomes of a bundle, and turns their outcomes into `Full`.
pub(super) fn explain(
    state: &State,
    reasons: &Reasons,
    bundle: &BundleOutline,
    outcomes: &mut [Outcome],
) -> Vec<Refusal> {
    let mut refusals: BTreeMap<_, Refusal> = BTreeMap::new();
    for (position, queue) in bundle.queues().enumerate() {
        let [outcome, later @ ..] = &mut outcomes[position..] else {
            break;
        };

        // If its run has gone on, a push has met its job before that was cancelled. A repeat would be out of order.
        let has_run_on = bundle.is_ordered
            && !matches!(later, [] | [Outcome::OutOfTurn | Outcome::Deferred | Outcome::OK, ..]);

        // The command of a publish names its topic, and its outcome the queue that has refused it.
        let mut subscriber = None;
        let cause = match outcome {
            Outcome::Blocked { queue, obstacle } => {
                subscriber = Some(*queue);
                Cause::from(*obstacle)
            }
            Outcome::Restoring => Cause::Restore,
            Outcome::AtBound => Cause::Bound,
            Outcome::Full => Cause::Founders,
            // A refused push that may be a duplicate is committed without its payload, because the log has no
            // step that only looks for a job. If the push is no duplicate, its outcome is `PartsMissing`. In a bundle
            // without parts, that outcome can have no other cause. `reasons` alone would not tell, as the outcomes of a
            // repeated bundle may stem from an earlier leader.
            Outcome::PartsMissing if !bundle.has_parts || reasons.contains_key(queue) => {
                Cause::Founders
            }
            Outcome::Known { .. } | Outcome::HasJobs
                if !has_run_on && meets_cancelled(state, queue, outcome, bundle.is_new) =>
            {
                Cause::CancelledJob
            }
            _ => continue,
        };
        *outcome = Outcome::Full;

        let refusal = refusals.entry((queue, subscriber, cause)).or_insert_with(|| {
            let reason = match subscriber {
                Some(subscriber) => cause.describe_for_event(state, reasons, subscriber),
                None => cause.describe(state, reasons, queue),
            };
            let queue = subscriber.or(state.number_of(queue));
            Refusal { commands: Vec::new(), reason, cause, queue }
        });
        refusal.commands.push(position);
    }

    refusals.into_values().collect()
}

/// Returns whether a command has had no effect only because of a cancelled job, which stays in the state until its worker
/// has stopped it. The outcome of a repeated bundle is an old one, and that job may have left since.
fn meets_cancelled(state: &State, queue: &Namespace, outcome: &Outcome, is_new: bool) -> bool {
    let jobs = state.jobs();
    let Some(queue) = state.number_of(queue) else {
        return false;
    };

    match *outcome {
        Outcome::Known { id, state: Some(_) } => match jobs.by_id(queue, id) {
            Some((number, _)) => jobs.options(number).is_cancelled,
            // With the time 0, even an end that has expired is found, as long as the state still has it.
            None => !is_new && state.end_of(queue, id, 0) == Some(End::Cancelled),
        },
        Outcome::HasJobs => {
            // The queue was not restored or deleted. That is a refusal if all the jobs that it still has are cancelled.
            let mut left = Phase::ALL
                .into_iter()
                .flat_map(|phase| jobs.in_phase(queue, phase, 0))
                .peekable();
            left.peek().is_some() && left.all(|job| jobs.options(job).is_cancelled)
        }
        _ => false,
    }
}

impl Cause {
    fn describe_for_event(
        self,
        state: &State,
        reasons: &Reasons,
        subscriber: QueueNumber,
    ) -> String {
        let Some(queue) = state.queue(subscriber) else {
            return "no queue has got the event because of a subscriber that is deleted by now: publish again".into();
        };

        let name = quoted(queue.name.as_str());
        let reason = self.describe(state, reasons, &queue.name);
        format!("no queue has got the event because of the subscriber {name}: {reason}")
    }

    fn describe(self, state: &State, reasons: &Reasons, queue: &Namespace) -> String {
        let name = quoted(queue.as_str());
        match self {
            Self::Restore => RESTORING.into(),
            Self::CancelledJob => STOPPING.into(),
            Self::Bound => {
                let bound = state.number_of(queue).and_then(|queue| state.bound(queue));
                let jobs = bound.map(|jobs| format!(" of {jobs} unfinished jobs")).unwrap_or_default();
                format!(
                    "the queue {name} is at its bound{jobs}: push again when workers have finished some, or raise \
                     `at_most`"
                )
            }
            // This entry has no reason for the outcome of a repeated bundle, which may stem from an earlier leader.
            Self::Founders => reasons.get(queue).cloned().unwrap_or_else(|| {
                format!("there was no room for jobs of {name} in the memory or on the disks of the founders: push again")
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dchan_core::JobId;

    use super::*;
    use crate::entry::{NewJob, PushOptions, Upload};

    fn push(queue: &str, upload: Option<Upload>) -> Command {
        let action = Action::Push {
            job: NewJob { upload, ..NewJob::new(JobId(1)) },
            size: 0,
            content: Bytes::new(),
            options: PushOptions::default(),
            extras: None,
        };
        Command::new(Namespace::new(queue).unwrap(), action)
    }

    #[test]
    fn a_later_leader_tells_a_refused_push_from_one_whose_parts_are_missing() {
        let state = State::default();
        let small = BundleOutline::new(&[push("a", None), push("a", None), push("b", None)], false);
        let mut outcomes = [Outcome::Added, Outcome::Added, Outcome::PartsMissing];
        let refusals = explain(&state, &Reasons::new(), &small, &mut outcomes);
        assert_eq!(outcomes[2], Outcome::Full);
        assert_eq!(refusals[0].cause, Cause::Founders);
        assert!(refusals[0].reason.contains("\"b\""), "{}", refusals[0].reason);

        let large = BundleOutline::new(&[push("a", Some(Upload { id: 1, parts: 1 }))], false);
        assert!(explain(&state, &Reasons::new(), &large, &mut [Outcome::PartsMissing]).is_empty());
    }
}
