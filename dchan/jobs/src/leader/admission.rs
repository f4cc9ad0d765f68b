//! Judges what would make a queue grow, while one entry is built.

use std::collections::{BTreeMap, BTreeSet};

use dchan_core::Namespace;

use super::capacity::{Capacity, Resources};
use crate::{
    entry::{JobNumber, NewJob, PushOptions},
    state::{QueueNumber, State, usage},
};

/// Replaces a reason for which there is no memory. It is so short that it takes the allocator's smallest block.
const NO_ROOM_FOR_REASON: &str = "(not stored: low memory)";

/// Why the queues were refused that an entry has refused.
pub(super) type Reasons = BTreeMap<Namespace, String>;

pub(super) struct Admission<'a> {
    state: &'a State,
    /// Why no job is accepted, if the disks are too full.
    full: Option<&'a str>,
    memory: Option<Capacity<'a>>,
    disk: Option<Capacity<'a>>,
    /// The queues for which this entry has accepted a push so far. `None` stands for those that do not exist yet.
    pushed_to: BTreeSet<Option<QueueNumber>>,
    pub(super) reasons: Reasons,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Accept,
    /// The push must add no job, but may be a duplicate. Only applying it can tell, so it is committed without a payload.
    OnlyIfKnown,
    Refuse,
}

impl<'a> Admission<'a> {
    pub(super) fn new(state: &'a State, resources: &'a Resources, full: Option<&'a str>) -> Self {
        Self {
            state,
            full,
            memory: resources.memory(state),
            disk: resources.disk(state),
            pushed_to: BTreeSet::new(),
            reasons: Reasons::new(),
        }
    }

    /// Judges a push to the queue with this name and number. `is_held` tells whether a job is lent, but at no worker.
    pub(super) fn push(
        &mut self,
        name: &Namespace,
        queue: Option<QueueNumber>,
        job: &NewJob,
        options: &PushOptions,
        is_held: impl Fn(JobNumber) -> bool,
    ) -> Decision {
        if self.admits(queue) {
            if let Some(memory) = &mut self.memory {
                memory.take(queue, usage::of_push(job, options));
            }
            self.pushed_to.insert(queue);
            return Decision::Accept;
        }

        // A job that takes the place of another one needs no more room, unless the disks cannot even hold both for a moment.
        let holder = queue
            .zip(job.unique.as_deref())
            .and_then(|(queue, key)| self.state.jobs().by_key(queue, key));
        let is_replaceable =
            holder.is_some_and(|(number, holder)| holder.is_replaceable(|| is_held(number)));
        if options.replaces && is_replaceable && self.full.is_none() {
            self.pushed_to.insert(queue);
            return Decision::Accept;
        }

        self.refuse(name);
        if holder.is_some() || self.may_be_known(queue, job) {
            Decision::OnlyIfKnown
        } else {
            Decision::Refuse
        }
    }

    fn may_be_known(&self, queue: Option<QueueNumber>, job: &NewJob) -> bool {
        let is_stored = queue.is_some_and(|queue| {
            self.state.jobs().by_id(queue, job.id).is_some()
                || self.state.is_remembered(queue, job.id)
        });
        // Keeping the ids and keys of the entry would cost each push. Few entries both accept and refuse jobs of one queue.
        let may_be_in_entry = self.pushed_to.contains(&queue);
        // A job from the disk of a node may have a receipt.
        is_stored || may_be_in_entry || job.arrival.is_some()
    }

    /// Returns whether a queue may grow. `None` stands for one that does not exist yet.
    pub(super) fn admits(&self, queue: Option<QueueNumber>) -> bool {
        self.full.is_none() && self.lacking(queue).is_none()
    }

    /// Returns whether a queue may get another schedule, which takes only memory.
    pub(super) fn admits_schedule(&self, queue: Option<QueueNumber>) -> bool {
        self.memory.as_ref().is_none_or(|memory| memory.admits(queue))
    }

    /// Notes why a queue is not admitted, for the answer to its client.
    pub(super) fn refuse(&mut self, name: &Namespace) {
        if self.reasons.contains_key(name) {
            return;
        }
        let cause = match self.full {
            Some(reason) => reason.into(),
            None => self
                .lacking(self.state.number_of(name))
                .map(Capacity::explain)
                .unwrap_or_default(),
        };
        self.reasons.insert(
            name.clone(),
            format!("there is no room for jobs of {:?}: {cause}", name.as_str()),
        );
    }

    /// Replaces the reason of a failed attempt unless there is memory for it. The outcome itself is never refused.
    pub(super) fn fit_reason(&mut self, number: JobNumber, reason: &mut Box<str>) {
        let Some(memory) = &mut self.memory else {
            return;
        };
        let Some(job) = self.state.jobs().get(number) else {
            return;
        };
        if self.state.jobs().shares_reason(job, reason) {
            return;
        }

        if memory.admits_reason(job.queue) {
            memory.take(Some(job.queue), usage::of_reason(reason));
        } else {
            *reason = NO_ROOM_FOR_REASON.into();
        }
    }

    fn lacking(&self, queue: Option<QueueNumber>) -> Option<&Capacity<'a>> {
        self.memory.iter().chain(&self.disk).find(|capacity| !capacity.admits(queue))
    }
}
