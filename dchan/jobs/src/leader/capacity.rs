//! Decides which queues may grow when the founders' memory or disks get short (admission control).
//!
//! From seven eighths of the capacity on, the *large* queues are refused: those that hold more than a sixteenth of it. The
//! last eighth is the *reserve* of the small queues, so that a runaway producer stops only its own queue.
//!
//! The *capacity* of the memory is the queues' share of the smallest limit that any founder has announced (`Budget`).
//! That of the disks is what the queues take already, plus what is still free.
//!
//! A founder may [retain](crate::view::budget::retained) memory that the queues have freed. It counts only against large
//! jobs, because all else uses it again.

use std::cmp::Reverse;

use dchan_core::internal::quoted;
use dchan_report::internal::{ByteSize, ShortageReport};

use super::content_pool::{ContentPool, is_small};
use crate::{
    state::{QueueNumber, State, Usage},
    view::budget::{Budget, memory_to_hand_out},
};

/// The number of queues that a report names.
const MAX_NAMED_QUEUES: usize = 3;

/// The reserve of the small queues is one in so many parts of the capacity.
const RESERVE_DIVISOR: u64 = 8;
/// A queue is large if it holds more than one in so many parts of the capacity.
const LARGE_QUEUE_DIVISOR: u64 = 16;
/// The reasons of failed attempts may exceed the limits by one in so many parts of the capacity.
const REASON_MARGIN_DIVISOR: u64 = 32;
/// So may replacements and the follow-ups of batches.
const EXCEPTION_MARGIN_DIVISOR: u64 = 16;
/// Topics whose subscribers are large together leave one in so many parts of the capacity to the other small queues.
const LAST_RESERVE_DIVISOR: u64 = 16;

/// The memory and the disk space of the founders, as far as they are known.
#[derive(Clone, Default)]
pub(super) struct Resources {
    pub(super) budget: Option<Budget>,
    /// The bytes that a majority of the disks has free, beyond the minimum that Raft keeps free.
    pub(super) spare_disk: Option<u64>,
    /// The memory that the contents of running jobs take on the leader.
    pub(super) contents: u64,
}

/// One resource, and how much of it the queues take.
pub(super) struct Capacity<'a> {
    state: &'a State,
    kind: Kind<'a>,
    /// In bytes, like `used`.
    pub(super) size: u64,
    used: u64,
    /// What the small queues hold together. It is only counted while the resource [is short](Self::is_short).
    used_by_small: u64,
}

#[derive(Clone, Copy)]
enum Kind<'a> {
    Memory(&'a Budget),
    Disk,
}

/// A queue that a report names, with what it takes of the resource, in bytes.
struct Holder<'a> {
    name: &'a str,
    bytes: u64,
    /// The part of `bytes` that is for the ids of jobs that are over.
    remembered: u64,
}

impl Resources {
    pub(super) fn memory<'a>(&'a self, state: &'a State) -> Option<Capacity<'a>> {
        let budget = self.budget.as_ref()?;
        Some(Capacity::new(state, Kind::Memory(budget), budget.capacity(), self.used_memory(state)))
    }

    /// Returns the memory that the queues take on the leader, or will take when their largest job is handed out.
    pub(super) fn used_memory(&self, state: &State) -> u64 {
        let for_largest = memory_to_hand_out(state.jobs().largest_len());
        state.stored_memory() + self.contents.max(for_largest)
    }

    pub(super) fn disk<'a>(&self, state: &'a State) -> Option<Capacity<'a>> {
        let used = state.total_usage().disk;
        let size = used.saturating_add(self.spare_disk?);
        Some(Capacity::new(state, Kind::Disk, size, used))
    }
}

impl<'a> Capacity<'a> {
    fn new(state: &'a State, kind: Kind<'a>, size: u64, used: u64) -> Self {
        let mut capacity = Self { state, kind, size, used, used_by_small: 0 };
        if capacity.is_short() {
            let usages = state.queues_after(None).map(|queue| capacity.used_by(queue));
            capacity.used_by_small =
                usages.filter(|used| *used <= size / LARGE_QUEUE_DIVISOR).sum();
        }
        capacity
    }

    /// Returns whether a queue may grow. `None` stands for one that does not exist yet.
    pub(super) fn admits(&self, queue: Option<QueueNumber>) -> bool {
        self.admits_with(queue, 0)
    }

    /// Returns why the memory that is left would not do to hand out a job of this size.
    pub(super) fn why_too_large(&self, size: u64) -> Option<String> {
        let Kind::Memory(budget) = self.kind else {
            return None;
        };
        let needed = memory_to_hand_out(size);
        if needed == 0 || size <= self.state.jobs().largest_len() {
            return None;
        }

        let cause = if self.state.stored_memory().saturating_add(needed) > self.size {
            self.explain()
        } else if budget.retained.saturating_add(needed) > self.size {
            explain_retained(budget)
        } else {
            return None;
        };
        Some(format!(
            "a job of {} needs twice its size to be handed out, but {cause}",
            ByteSize(size)
        ))
    }

    /// Returns whether a queue may get an event that goes to so many `subscribers`. If they hold more together than one
    /// small queue, they get only half of the reserve, or else a runaway publisher could fill it through many of them.
    pub(super) fn admits_event(&self, queue: QueueNumber, subscribers: usize) -> bool {
        if !self.is_short() {
            return true;
        }

        let share = self.size / LARGE_QUEUE_DIVISOR / subscribers.max(1) as u64;
        let last_reserve = self.size / LAST_RESERVE_DIVISOR;
        let leaves_last_reserve = self.used + last_reserve < self.size
            || self.used_by_small + last_reserve < self.size / RESERVE_DIVISOR;
        (leaves_last_reserve || self.used_by(queue) <= share) && self.admits(Some(queue))
    }

    /// Returns whether a queue may get a replacement or the follow-up of a batch.
    pub(super) fn admits_exception(&self, queue: Option<QueueNumber>) -> bool {
        self.admits_with(queue, self.size / EXCEPTION_MARGIN_DIVISOR)
    }

    /// Returns whether a job of a queue may gain a reason. Reasons get a little more space than pushes, because the reasons
    /// in a full queue are those that an operator needs most.
    pub(super) fn admits_reason(&self, queue: QueueNumber) -> bool {
        self.admits_with(Some(queue), self.size / REASON_MARGIN_DIVISOR)
    }

    /// Returns whether a queue may grow, if the limits are raised by `extra` bytes.
    fn admits_with(&self, queue: Option<QueueNumber>, extra: u64) -> bool {
        let used = self.used.saturating_sub(extra);
        if used < self.limit_for_large() {
            return true;
        }

        // Retries and restores are never refused, so the large queues can exceed their share. The small queues keep their
        // reserve even then.
        let has_reserve = self.used_by_small.saturating_sub(extra) < self.size / RESERVE_DIVISOR;
        !self.is_large(queue) && (used < self.size || has_reserve)
    }

    /// Counts what the entry that is being built adds to a queue.
    pub(super) fn add_usage(&mut self, queue: Option<QueueNumber>, bytes: u64) {
        self.used += bytes;
        if self.is_short() && !self.is_large(queue) {
            self.used_by_small += bytes;
        }
    }

    /// Returns whether the large queues are refused.
    fn is_short(&self) -> bool {
        self.used >= self.limit_for_large()
    }

    /// Returns the usage of all queues together from which on the large ones are refused.
    fn limit_for_large(&self) -> u64 {
        self.size / RESERVE_DIVISOR * (RESERVE_DIVISOR - 1)
    }

    fn is_large(&self, queue: Option<QueueNumber>) -> bool {
        match queue {
            Some(queue) => self.used_by(queue) > self.size / LARGE_QUEUE_DIVISOR,
            None => self.has_many_queues(),
        }
    }

    /// Returns whether the queues themselves take as much as a large one. New queues are then refused like its jobs.
    pub(super) fn has_many_queues(&self) -> bool {
        matches!(self.kind, Kind::Memory(_))
            && self.state.queue_overhead() > self.size / LARGE_QUEUE_DIVISOR
    }

    fn used_by(&self, queue: QueueNumber) -> u64 {
        self.kind.of(self.state.usage(queue))
    }

    /// Says why a queue is refused, and what to do.
    pub(super) fn explain(&self) -> String {
        let report = self.report(true);
        format!("{}. {}", report.usage, report.advice(None))
    }

    /// Returns whether the pushes to any queue, or the events of any topic, are refused.
    pub(super) fn is_refusing(&self) -> bool {
        if !self.is_short() {
            return false;
        }

        self.has_many_queues()
            || self.state.queues_after(None).any(|queue| !self.admits(Some(queue)))
            || self
                .state
                .subscriptions()
                .patterns()
                .any(|pattern| self.refuses_events(pattern))
    }

    /// Returns whether the events that match a pattern are refused. Taken as a topic, it finds the queues that get all of them.
    fn refuses_events(&self, pattern: &str) -> bool {
        let queues = self.state.subscriptions().subscribers(pattern);
        queues.keys().any(|queue| !self.admits_event(*queue, queues.len()))
    }

    /// Returns a report once half of the capacity is used.
    pub(super) fn shortage(&self) -> Option<ShortageReport> {
        (self.used > self.size / 2).then(|| self.report(self.is_refusing()))
    }

    fn report(&self, is_refusing: bool) -> ShortageReport {
        let other_remedy = self.remedy_without_workers();
        let alternatives = match self.kind {
            Kind::Memory(_) => {
                "discard the jobs that you do not need, or give the founders more memory (--max-memory)."
            }
            Kind::Disk => {
                "discard the jobs that you do not need, or free disk space. Do not delete queue files."
            }
        };

        ShortageReport {
            is_refusing,
            usage: self.describe(),
            workers_help: other_remedy.is_none(),
            remedy: other_remedy.unwrap_or(alternatives).into(),
            queues: self.largest().into_iter().map(|holder| holder.name.into()).collect(),
        }
    }

    fn describe(&self) -> String {
        let used = ByteSize(self.used);
        let size = ByteSize(self.size);
        let mut text = match self.kind {
            Kind::Memory(Budget { founder, limit, .. }) => format!(
                "the queues take {used} of the {size} of memory that are for them, as {founder} may use {}",
                ByteSize(*limit)
            ),
            Kind::Disk => format!(
                "the jobs take {used} of the {size} for which the disks of the founders have room"
            ),
        };

        let largest: Vec<_> = self.largest().iter().map(Holder::describe).collect();
        if !largest.is_empty() {
            text += &format!(" ({})", largest.join(", "));
        }

        let job_len = self.state.jobs().largest_len();
        let kept_free = memory_to_hand_out(job_len);
        if matches!(self.kind, Kind::Memory(_))
            && kept_free > 0
            && let Some(job) = self.state.jobs().largest()
            && let Some(queue) = self.state.queue(job.queue)
        {
            text += &format!(
                ", which includes {} to hand out a job of {} ({} in {})",
                ByteSize(kept_free),
                ByteSize(job_len),
                job.id(),
                quoted(queue.name.as_str())
            );
        }
        text
    }

    /// Returns the remedy if the room is taken by something else than jobs, so that workers would not help.
    fn remedy_without_workers(&self) -> Option<&'static str> {
        match self.kind {
            Kind::Memory(_) if self.state.queue_overhead() > self.used / 2 => Some(
                "Each queue takes memory even if it is empty. Delete those that you do not need, or give the founders more \
                 memory (--max-memory).",
            ),
            Kind::Memory(_) if self.largest().first().is_some_and(Holder::mostly_remembers) => {
                Some(
                    "Workers free no remembered id: each stays until its time is over, which by default is 15 minutes for a \
                 chosen id, and a day for an `Idempotency-Key`. Let the producers remember for less (`remember`), or give \
                 the founders more memory (--max-memory).",
                )
            }
            Kind::Memory(_) | Kind::Disk => None,
        }
    }

    /// Returns the queues that hold the most, the largest first. It leaves out those with less than a hundredth.
    fn largest(&self) -> Vec<Holder<'a>> {
        let mut all = Vec::new();
        for number in self.state.queues_after(None) {
            let bytes = self.used_by(number);
            if bytes > self.used / 100
                && let Some(queue) = self.state.queue(number)
            {
                let remembered = self.kind.of(Usage::memory(self.state.remembered_memory(number)));
                all.push(Holder { name: queue.name.as_str(), bytes, remembered });
            }
        }

        all.sort_by_key(|holder| Reverse(holder.bytes));
        all.truncate(MAX_NAMED_QUEUES);
        all
    }
}

impl Holder<'_> {
    fn mostly_remembers(&self) -> bool {
        self.remembered > self.bytes / 2
    }

    fn describe(&self) -> String {
        let mut text = format!("{} holds {}", quoted(self.name), ByteSize(self.bytes));
        if self.mostly_remembers() {
            text += &format!(
                " with {} for the remembered ids and idempotency keys of finished jobs",
                ByteSize(self.remembered)
            );
        }
        text
    }
}

/// Returns the size of the [`ContentPool`] for a queue whose usual job has `job_len` bytes.
pub(super) fn pool_size(budget: Option<&Budget>, state: &State, job_len: u64) -> u64 {
    let Some(budget) = budget else {
        return ContentPool::size(u64::MAX, 0);
    };

    let taken = if is_small(job_len) {
        // What these jobs take may be retained, and would then be lacking for the largest job.
        state.stored_memory() + memory_to_hand_out(state.jobs().largest_len())
    } else {
        state.stored_memory().max(budget.retained)
    };
    ContentPool::size(budget.capacity(), taken)
}

/// Says that the memory which a founder retains is in the way of a large job, and what to do.
fn explain_retained(budget: &Budget) -> String {
    format!(
        "the process of a founder holds on to {} of the {} of memory that are for the queues, as allocators do after a \
         backlog. Restart the founders one at a time, or give them more memory (--max-memory).",
        ByteSize(budget.retained),
        ByteSize(budget.capacity())
    )
}

impl Kind<'_> {
    fn of(self, usage: Usage) -> u64 {
        match self {
            Self::Memory(_) => usage.memory,
            Self::Disk => usage.disk,
        }
    }
}
