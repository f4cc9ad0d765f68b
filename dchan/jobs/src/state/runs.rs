//! Keeps the order within a *run*: the steps of a bundle from a [`Step::BeginRun`] up to the next one
//! (rule `outbox-runs`).
//!
//! Without it, a later push could be added although an earlier one is refused, for example because a cancelled job still
//! has the id of the earlier one.

use dchan_core::Namespace;

use super::State;
use crate::entry::{Outcome, Step};

/// How far the present run of a bundle is.
pub(super) enum Run {
    /// The bundle has had none, so its steps do not depend on each other.
    None,
    /// All pushes to this queue, or publishes to this topic, were accepted so far.
    Going(Namespace),
    Stopped,
}

impl Run {
    /// Returns whether a step is not to be applied, because an earlier one of its run was refused.
    pub(super) fn skips(&self, step: &Step) -> bool {
        matches!(self, Self::Stopped) && !matches!(step, Step::BeginRun(_))
    }

    /// Stops the run if its last step was refused.
    pub(super) fn on_applied(&mut self, state: &State, outcome: &Outcome) {
        if let Self::Going(name) = self
            && !is_accepted(state, name, outcome)
        {
            *self = Self::Stopped;
        }
    }
}

fn is_accepted(state: &State, name: &Namespace, outcome: &Outcome) -> bool {
    match *outcome {
        // This is the outcome of the step that begins the run.
        Outcome::OK => true,
        Outcome::UNROUTED => false,
        Outcome::Added | Outcome::Published { .. } | Outcome::Known { state: None, .. } => true,
        Outcome::Known { id, state: Some(_) } => {
            // If the known job is cancelled, the leader tells the client to push again later.
            let known = state.number_of(name).and_then(|queue| state.jobs.by_id(queue, id));
            known.is_some_and(|(number, _)| !state.jobs.options(number).is_cancelled)
        }
        _ => false,
    }
}
