//! Decides whether a push with `until_begun` is a duplicate of the job that has its key, or replaces that job
//! (rule `queue-until-begun`).
//!
//! The log has no step for this option. So the leader chooses between those of a plain push and of a replacement, from the
//! state before the entry and from what earlier pushes of the entry may have done to the key.

use std::collections::BTreeMap;

use dchan_core::{JobId, Namespace};

use super::agenda::Agenda;
use crate::{
    QueueChange,
    entry::JobNumber,
    info::selection::Change,
    protocol::{Action, Command},
    push::Push,
    state::{Job, Options, State},
};

/// What the entry that is being built does to unique keys.
#[derive(Default)]
pub(super) struct KeysInEntry {
    holders: BTreeMap<(Namespace, Box<str>), NewHolder>,
    /// The ids of the accepted pushes. A later push with one of them adds nothing.
    ids: Vec<JobId>,
    /// A failed job, which has begun before, may have taken its key back.
    has_retries: bool,
}

/// A job that takes a key in this entry, unless applying its push refuses it.
#[derive(Clone, Copy)]
enum NewHolder {
    /// It has replaced one that may have begun, and stands for the later pushes with its key.
    Unbegun(JobId),
    /// It may never begin: it can expire, or comes from another queue with the state that it had there.
    Doubtful,
}

impl KeysInEntry {
    /// Turns a push with `until_begun` into a replacement if it must be one. Returns the job of this entry that makes it a
    /// duplicate, if there is one. The push must then look for that id, since its key may still be that of the old job.
    pub(super) fn resolve(
        &mut self,
        agenda: &Agenda,
        state: &State,
        command: &mut Command,
    ) -> Option<JobId> {
        match &mut command.action {
            Action::Push { job, options, extras: Some(extras), .. } if extras.until_begun => {
                let key = (command.queue.clone(), job.unique.clone()?);
                options.replaces = match self.holders.get(&key) {
                    Some(NewHolder::Unbegun(holder)) => return Some(*holder),
                    Some(NewHolder::Doubtful) => true,
                    None => match holder_of(state, &key.0, &key.1) {
                        Some((number, job)) => may_not_begin_again(agenda, state, number, job),
                        None => self.has_retries,
                    },
                };
            }
            Action::Push { .. } | Action::Publish { .. } | Action::BeginRun => {}
            // Any other command may remove the new jobs.
            _ => {
                for holder in self.holders.values_mut() {
                    *holder = NewHolder::Doubtful;
                }
            }
        }
        None
    }

    /// Notes a command that the entry takes.
    pub(super) fn on_command(&mut self, action: &Action) {
        self.has_retries |= match action {
            Action::Change(QueueChange::Retry(_) | QueueChange::RetryReason(..), _)
            | Action::RetryGroup(..) => true,
            Action::ChangeSelected(page) => page.change == Change::Retry,
            _ => false,
        };
    }

    /// Notes a push that the entry takes with its content. `has_free_id` is by the state before the entry.
    pub(super) fn on_accepted(
        &mut self,
        queue: &Namespace,
        push: &Push,
        has_free_id: impl FnOnce() -> bool,
    ) {
        let Push { job, options, .. } = push;

        if let Some(key) = job.unique.as_ref().filter(|_| !job.has_failed()) {
            let is_doubtful = options.expires_in.is_some() || job.past.is_some();
            let can_stand_for_others = push.until_begun
                && options.replaces
                && push.role.is_none()
                && job.upload.is_none()
                && has_free_id()
                && !self.ids.contains(&job.id);

            if is_doubtful {
                self.holders.insert((queue.clone(), key.clone()), NewHolder::Doubtful);
            } else if can_stand_for_others {
                self.holders.insert((queue.clone(), key.clone()), NewHolder::Unbegun(job.id));
            } else if options.replaces
                && !self.holders.is_empty()
                && let Some(replaced) = self.holders.get_mut(&(queue.clone(), key.clone()))
            {
                *replaced = NewHolder::Doubtful;
            }
        }

        self.ids.push(job.id);
    }
}

fn holder_of<'a>(state: &'a State, queue: &Namespace, key: &str) -> Option<(JobNumber, &'a Job)> {
    state.jobs().by_key(state.number_of(queue)?, key)
}

/// Returns whether a job may have begun, or can expire.
fn may_not_begin_again(agenda: &Agenda, state: &State, number: JobNumber, job: &Job) -> bool {
    let jobs = state.jobs();

    // Even a job that waits again can be at a worker that was considered lost, and that may still complete it.
    let is_unbegun = job.loans() == 0
        || agenda
            .queues
            .get(&job.queue)
            .is_some_and(|lending| lending.loans.is_unbegun(number));

    !is_unbegun || jobs.attempts(number, job) > 0 || jobs.options(number).expires != Options::NEVER
}
