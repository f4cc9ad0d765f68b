//! Decides on the deletion of a queue with its jobs (rule `queue-delete`), which a client asks for with
//! [`Action::DeleteWithJobs`](crate::protocol::Action::DeleteWithJobs).
//!
//! The founders delete only an empty queue. So the leader first looks for all that could keep the queue, and then has one
//! entry discard the jobs and delete it. These steps begin their entry, so no push can come between the decision and them.
//!
//! If the jobs are too many for one entry, it discards the first ones and pauses the queue, and the client repeats its command.

use dchan_core::Namespace;

use super::agenda::Agenda;
use crate::{
    JobStatus,
    entry::{Cursor, Outcome},
    state::{QueueNumber, State},
};

/// Returns the outcome of a deletion that must change nothing now.
pub(super) fn obstacle(
    agenda: &mut Agenda,
    state: &State,
    name: &Namespace,
    queue: QueueNumber,
    has_begun: bool,
) -> Option<Outcome> {
    let counts = agenda.queues.entry(queue).or_default().counts(state, queue);
    if counts.running > 0 {
        return Some(Outcome::Status(JobStatus::Running));
    }

    // The counts leave out the cancelled jobs, which stay until their workers have stopped them or they are swept.
    let idle = counts.waiting + counts.delayed + counts.failed;
    if idle < state.jobs().total(queue) || state.jobs().has_dead(queue) {
        return Some(Outcome::Status(JobStatus::Cancelled));
    }

    // Once jobs are gone, it is too late for a refusal. The producers then learn of the deletion from their next pushes.
    let has_producers = !has_begun && agenda.room.expects_pushes(name, queue);
    has_producers.then_some(Outcome::HasJobs)
}

/// Returns the outcome of a deletion from those of its steps.
pub(super) fn sum_up(outcomes: &[Outcome]) -> Outcome {
    match *outcomes {
        [obstacle] => obstacle,
        [discarded, Outcome::Changed { .. }] => discarded,
        // The decision rules out that the queue stays. If it did, the client would have to repeat its command.
        [Outcome::Changed { jobs, .. }, _] => {
            Outcome::Changed { jobs, rest: Some(Cursor { first: 0, end: 0, failed_until: 0 }) }
        }
        _ => Outcome::OutOfTurn,
    }
}
