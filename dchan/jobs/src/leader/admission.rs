//! Admission control for one entry: decides which jobs, schedules and subscriptions the founders have memory and disk
//! space for (rule `queue-refusals`).
//!
//! [`Capacity`] has the rule for each of the two resources.
//!
//! The *founders* are the nodes that each keep a replica of all queues. A *tick* adds the job of a schedule that is due. A
//! *reason* is either the text that tells a client why it is refused (`Reasons`), or the error of a failed attempt,
//! which stays with its job and so takes memory (`fit_reason`).

use std::collections::{BTreeMap, BTreeSet};

use dchan_core::Namespace;

use super::capacity::{Capacity, Resources};
use crate::{
    entry::{JobCause, JobNumber, NewJob, Role},
    protocol::{Action, Command},
    push::Push,
    state::{Job, QueueNumber, State, Usage, usage},
};

/// Replaces a reason for which there is no memory. It is so short that it takes the allocator's smallest block.
const REASON_NOT_STORED: &str = "(not stored: low memory)";

/// For each queue that an entry has refused a command for, the reason that its client is told.
pub(super) type Reasons = BTreeMap<Namespace, String>;

pub(super) struct Admission<'a> {
    state: &'a State,
    /// Why no job is accepted, if the disks are too full.
    full: Option<&'a str>,
    /// A resource whose size is unknown is `None`, and refuses nothing.
    memory: Option<Capacity<'a>>,
    disk: Option<Capacity<'a>>,
    /// The queues for which this entry has accepted a push so far. `None` stands for those that do not exist yet.
    pushed_to: BTreeSet<Option<QueueNumber>>,
    /// The queues with a bound in which this entry may have made room so far.
    relieved: BTreeSet<QueueNumber>,
    /// A command of this entry may have made room in a queue that refuses pushes.
    may_have_room_again: bool,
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
            relieved: BTreeSet::new(),
            may_have_room_again: false,
            reasons: Reasons::new(),
        }
    }

    /// Notes that this entry may make room in a queue, as a job leaves it or fails for good.
    pub(super) fn note_room(&mut self, queue: QueueNumber) {
        if self.state.bound(queue).is_some() {
            self.relieved.insert(queue);
        }
    }

    /// Notes a command that the entry takes. Any that is not listed here is assumed to make room in its queue.
    pub(super) fn on_command(&mut self, command: &Command) {
        let only_adds = matches!(
            command.action,
            Action::Push { .. } | Action::Publish { .. } | Action::BeginRun | Action::Open(_)
        );
        if only_adds {
            return;
        }

        if let Some(queue) = self.state.number_of(&command.queue) {
            self.note_room(queue);
            self.may_have_room_again |= self.state.bound(queue).is_some()
                || self.state.is_restoring(queue)
                || matches!(command.action, Action::SetBound(_));
        }
    }

    /// Notes that a list is refused although its queue may have room.
    pub(super) fn note_stopped_list(&mut self, name: &Namespace, reason: &str) {
        self.reasons.insert(name.clone(), reason.into());
        self.may_have_room_again = true;
    }

    /// Returns whether a queue may accept a push although it has refused an earlier one of this entry.
    pub(super) fn may_have_room_again(&self) -> bool {
        self.may_have_room_again
    }

    /// Returns whether its bound is sure to refuse a new job of a queue, whose content then need not be written.
    fn stays_at_bound(&self, queue: QueueNumber) -> bool {
        self.state.is_at_bound(queue) && !self.relieved.contains(&queue)
    }

    /// Decides on a push, and counts the memory of an accepted job against the later pushes of this entry. `queue` is
    /// `None` if the queue does not exist yet. `is_held` tells whether a job is lent, but at no worker.
    pub(super) fn admit_push(
        &mut self,
        name: &Namespace,
        queue: Option<QueueNumber>,
        push: &Push,
        is_held: impl Fn(JobNumber) -> bool,
    ) -> Decision {
        let Push { job, options, .. } = push;
        let role = push.role.as_ref();

        // A batch that has begun can be closed even while its queues are refused. A follow-up that begins a batch gets no
        // such favour, as a runaway producer could add any number of those.
        let closes_batch =
            matches!(role, Some(Role::FollowUp(id)) if self.state.batches().get(*id).is_some());

        // A bound refuses no follow-up, no failed job, and no push that replaces a job.
        let is_exempt = matches!(role, Some(Role::FollowUp(_))) || job.has_failed();
        let key_holder = self.key_holder(queue, job);
        let may_replace =
            key_holder.is_some() || (options.replaces && self.pushed_to.contains(&queue));
        if !is_exempt && !may_replace && queue.is_some_and(|queue| self.stays_at_bound(queue)) {
            return Decision::OnlyIfKnown;
        }

        if self.admits(queue) || (closes_batch && self.admits_exception(queue)) {
            if let Some(memory) = &mut self.memory {
                let of_role =
                    role.map_or(0, |role| usage::of_role(role) + usage::BATCH + usage::PAGE);
                let of_job = usage::of_push(job, options, push.supplement.has_chosen_id);
                memory.add_usage(queue, of_job + of_role);
            }
            self.pushed_to.insert(queue);
            return Decision::Accept;
        }

        // A push with `replaces` removes the job that has its unique key, if that job is waiting, delayed or held. The
        // queue then does not grow, unless the id of that job stays behind, or a batch counts the new one. A running
        // job would stay, and only lose the key.
        let is_replaceable = key_holder.is_some_and(|(number, holder)| {
            holder.is_replaceable(|| is_held(number)) && !holder.will_be_remembered()
        });
        if options.replaces && is_replaceable && role.is_none() && self.admits_exception(queue) {
            self.pushed_to.insert(queue);
            return Decision::Accept;
        }

        // The push must add no job. But a duplicate needs no space, and its client must learn that the job is there, so
        // a possible duplicate is still committed. Its client gets the reason only if it turns out to be a new job.
        self.note_refusal(name);
        if key_holder.is_some() || closes_batch || self.may_be_known(queue, job) {
            Decision::OnlyIfKnown
        } else {
            Decision::Refuse
        }
    }

    /// Returns why a push is refused for the size of its job, although its queue may have room for smaller ones.
    pub(super) fn why_too_large(&self, command: &Command) -> Option<String> {
        let Action::Push { job, size, options, .. } = &command.action else {
            return None;
        };
        let reason = self.memory.as_ref()?.why_too_large(*size)?;

        // A duplicate needs no memory.
        let queue = self.state.number_of(&command.queue);
        let has_key = !options.replaces && self.key_holder(queue, job).is_some();
        let is_duplicate = has_key || self.has_id(queue, job);
        (!is_duplicate).then_some(reason)
    }

    pub(super) fn has_id_or_key(&self, queue: QueueNumber, job: &NewJob) -> bool {
        self.has_id(Some(queue), job) || self.key_holder(Some(queue), job).is_some()
    }

    pub(super) fn has_id(&self, queue: Option<QueueNumber>, job: &NewJob) -> bool {
        queue.is_some_and(|queue| {
            self.state.jobs().by_id(queue, job.id).is_some()
                || self.state.is_remembered(queue, job.id)
        })
    }

    /// Returns the job that has the unique key of a new one.
    fn key_holder(&self, queue: Option<QueueNumber>, job: &NewJob) -> Option<(JobNumber, &'a Job)> {
        self.state.jobs().by_key(queue?, job.key_to_hold()?)
    }

    /// Returns whether a queue that may not grow still takes a replacement or the follow-up of a batch. These have a limit
    /// too, because a replacement can be the larger job, and there can be many batches to close.
    fn admits_exception(&self, queue: Option<QueueNumber>) -> bool {
        let mut capacities = self.memory.iter().chain(&self.disk);
        self.full.is_none() && capacities.all(|capacity| capacity.admits_exception(queue))
    }

    /// Returns whether a queue, as one of so many `subscribers`, has room for the job of an event.
    pub(super) fn admit_event(&mut self, queue: QueueNumber, subscribers: usize) -> bool {
        if !self.admits_event(queue, subscribers) {
            let lacking = self.lacking_for_event(queue, subscribers);
            if let Some(queue) = self.state.queue(queue)
                && !self.reasons.contains_key(&queue.name)
            {
                let reason = self.explain(&queue.name, lacking);
                self.reasons.insert(queue.name.clone(), reason);
            }
            return false;
        }
        !self.stays_at_bound(queue)
    }

    /// Like [`admits`](Self::admits), for the job of an event.
    pub(super) fn admits_event(&self, queue: QueueNumber, subscribers: usize) -> bool {
        self.full.is_none() && self.lacking_for_event(queue, subscribers).is_none()
    }

    fn lacking_for_event(&self, queue: QueueNumber, subscribers: usize) -> Option<&Capacity<'a>> {
        let mut capacities = self.memory.iter().chain(&self.disk);
        capacities.find(|capacity| !capacity.admits_event(queue, subscribers))
    }

    /// Counts the job of an admitted event against the rest of this entry.
    pub(super) fn count_event(&mut self, queue: QueueNumber, job: Usage) {
        if let Some(memory) = &mut self.memory {
            memory.add_usage(Some(queue), job.memory);
        }
        // Unlike pushes, events can take many times the size of their entry.
        if let Some(disk) = &mut self.disk {
            disk.add_usage(Some(queue), job.disk);
        }
        self.pushed_to.insert(Some(queue));
    }

    /// Returns whether applying a push may find that its job is a duplicate.
    pub(super) fn may_be_known(&self, queue: Option<QueueNumber>, job: &NewJob) -> bool {
        // Any push that this entry has accepted for the queue is taken for a possible original. Keeping their ids and keys
        // would cost each push, and few entries both accept and refuse jobs of one queue.
        let may_be_in_entry = self.pushed_to.contains(&queue);

        // A job with an `arrival` comes from the local queue of a node, which may have sent it before. The state keeps
        // a receipt for each such job, and applying the push looks for that.
        self.has_id(queue, job) || may_be_in_entry || job.arrival.is_some()
    }

    /// Returns whether a queue may grow. `None` stands for one that does not exist yet.
    pub(super) fn admits(&self, queue: Option<QueueNumber>) -> bool {
        self.full.is_none() && self.lacking(queue).is_none()
    }

    /// Returns whether a queue may grow by a job of this size.
    pub(super) fn admits_job(&self, queue: Option<QueueNumber>, size: u64) -> bool {
        let fits = self.memory.as_ref().is_none_or(|memory| memory.why_too_large(size).is_none());
        fits && self.admits(queue)
    }

    /// Returns whether a queue may get another schedule or subscription, which takes only memory.
    pub(super) fn has_memory_for(&self, queue: Option<QueueNumber>) -> bool {
        self.memory.as_ref().is_none_or(|memory| memory.admits(queue))
    }

    /// Decides on a queue that is opened for the first time. Only a great number of queues can keep it from opening.
    pub(super) fn admit_queue(&mut self) -> bool {
        let Some(memory) = self.memory.as_mut().filter(|memory| memory.has_many_queues()) else {
            return true;
        };

        let is_admitted = memory.admits(None);
        if is_admitted {
            memory.add_usage(None, usage::QUEUE);
        }
        is_admitted
    }

    /// Notes why a queue is not admitted, for the answer to its client.
    pub(super) fn note_refusal(&mut self, name: &Namespace) {
        if self.reasons.contains_key(name) {
            return;
        }

        let lacking = self.lacking(self.state.number_of(name));
        let reason = self.explain(name, lacking);
        self.reasons.insert(name.clone(), reason);
    }

    fn explain(&self, queue: &Namespace, lacking: Option<&Capacity<'a>>) -> String {
        let cause = match self.full {
            Some(reason) => reason.into(),
            None => lacking.map(Capacity::explain).unwrap_or_default(),
        };
        format!("there is no room for jobs of {queue:?}: {cause}")
    }

    /// Replaces the reason of a failed attempt unless there is memory for it. The outcome itself is never refused.
    pub(super) fn fit_reason(&mut self, number: JobNumber, reason: &mut Box<str>, cause: JobCause) {
        let Some(memory) = &mut self.memory else {
            return;
        };
        let Some(job) = self.state.jobs().get(number) else {
            return;
        };
        // Only the errors of handlers can all differ, and so take any amount of memory.
        if cause.is_loss() || self.state.jobs().shares_reason(job, reason, cause) {
            return;
        }

        if memory.admits_reason(job.queue) {
            memory.add_usage(Some(job.queue), usage::of_reason(reason));
        } else {
            *reason = REASON_NOT_STORED.into();
        }
    }

    /// Returns the resource that does not let a queue grow, if there is one.
    fn lacking(&self, queue: Option<QueueNumber>) -> Option<&Capacity<'a>> {
        self.memory.iter().chain(&self.disk).find(|capacity| !capacity.admits(queue))
    }
}
