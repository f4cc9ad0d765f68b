//! What a store must remember, as far as its callers can know.

use std::collections::{HashMap, HashSet};

use crate::store::{Begun, Insertion, NewJob, State};

/// All that a test pushed and was told. Each change has a number, from 1.
#[derive(Default)]
pub(super) struct Model {
    changes: u64,
    /// The changes of each job, oldest first. `None`: it was finished.
    jobs: HashMap<u128, Vec<(u64, Option<ModelJob>)>>,
    /// All jobs that were ever pushed, as they were pushed last.
    pushed: HashMap<u128, NewJob>,
    /// Pushes without an answer yet, and how many of them a worker has had already.
    pending: HashMap<u128, u32>,
    /// Pushes that were refused: a crash may leave the job there all the same.
    refused: HashSet<u128>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct ModelJob {
    /// Delayed jobs count as waiting.
    pub(super) state: State,
    pub(super) attempts: u32,
    pub(super) reason: Option<Box<str>>,
}

impl Model {
    /// The number of the last change.
    pub(super) fn last_change(&self) -> u64 {
        self.changes
    }

    /// The unfinished jobs.
    pub(super) fn unfinished(&self) -> Vec<u128> {
        let mut ids: Vec<u128> =
            self.jobs.keys().filter(|id| self.now(**id).is_some()).copied().collect();
        ids.sort_unstable();
        ids
    }

    pub(super) fn now(&self, id: u128) -> Option<&ModelJob> {
        self.jobs.get(&id)?.last()?.1.as_ref()
    }

    pub(super) fn change(&mut self, id: u128, state: Option<ModelJob>) {
        self.changes += 1;
        self.jobs.entry(id).or_default().push((self.changes, state));
    }

    /// A push begins.
    pub(super) fn push(&mut self, job: &NewJob) {
        self.pushed.insert(job.id, job.clone());
        self.pending.insert(job.id, 0);
    }

    /// The store has answered a push.
    pub(super) fn answer(&mut self, job: &NewJob, answer: Insertion) {
        match answer {
            Insertion::New => match self.pending.get_mut(&job.id) {
                Some(begun) if *begun > 0 => *begun -= 1,
                _ => self.store(job.id),
            },
            Insertion::Known(id) => {
                let known = &self.pushed[&id];
                assert!(id == job.id || known.unique.is_some() && known.unique == job.unique);
                let was_there = self.pending.contains_key(&id) || self.jobs.contains_key(&id);
                assert!(was_there, "{id} was never stored");
            }
        }
    }

    /// The store has refused a push.
    pub(super) fn refuse(&mut self, id: u128) {
        self.refused.insert(id);
    }

    /// All pushes are answered.
    pub(super) fn end_pushes(&mut self) {
        self.pending.clear();
    }

    /// A worker got a job.
    pub(super) fn begin(&mut self, begun: &Begun) {
        let id = begun.id;
        if self.now(id).is_none() {
            let pending = self.pending.get_mut(&id);
            *pending.unwrap_or_else(|| panic!("job {id} was finished, or never pushed")) += 1;
            self.store(id);
        }
        let before = self.now(id).unwrap().clone();
        assert_eq!(before.state, State::Waiting, "job {id}");
        assert_eq!(begun.attempt, before.attempts + 1, "job {id}");
        self.check_content(begun);
        let running = ModelJob { state: State::Running, attempts: begun.attempt, ..before };
        self.change(id, Some(running));
    }

    pub(super) fn check_content(&self, begun: &Begun) {
        let pushed = &self.pushed[&begun.id];
        assert!(begun.body == pushed.body && begun.schema == pushed.schema, "job {}", begun.id);
    }

    /// Compares what is there after a crash that may have undone the changes after `kept`, and goes on from there.
    pub(super) fn restart(&mut self, kept: u64, found: HashMap<u128, ModelJob>) {
        let ids: HashSet<u128> = self.jobs.keys().chain(found.keys()).copied().collect();
        for id in ids {
            let state = found.get(&id).cloned();
            let changes = self.jobs.get(&id).map_or(&[][..], |changes| changes);
            let first = changes.iter().rposition(|(number, _)| *number <= kept);
            let mut possible: Vec<_> =
                changes[first.unwrap_or(0)..].iter().map(|(_, state)| state.clone()).collect();
            if first.is_none() {
                possible.push(None);
            }
            if self.refused.contains(&id) {
                possible.push(Some(self.first_state(id)));
            }
            assert!(possible.contains(&state), "job {id} is {state:?}, not one of {possible:?}");
        }
        let found = found.into_iter().map(|(id, state)| (id, vec![(0, Some(state))]));
        self.jobs = found.collect();
        self.refused.clear();
    }

    /// The job is on the disk.
    fn store(&mut self, id: u128) {
        self.refused.remove(&id);
        let state = self.first_state(id);
        self.jobs.insert(id, vec![(0, Some(state))]);
    }

    fn first_state(&self, id: u128) -> ModelJob {
        ModelJob { state: State::Waiting, attempts: self.pushed[&id].attempts, reason: None }
    }
}
