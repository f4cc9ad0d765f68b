//! The batches in a [backup](super::backup) (rule `restore-batches`).
//!
//! Queues can be restored singly and in any order. So a batch is saved whole with each queue that has a job of it, before
//! the first of these jobs. It is also saved with the queues whose members are all over, and with the one in which it
//! has begun.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dchan_core::{JobId, Namespace};
use dchan_raft::internal::SeqMap;
use imbl::OrdMap;

use super::{Batch, Batches, Job, QueueNumber, batches::FollowUp, members::Members, usage};
use crate::entry::{
    JobNumber, Millis, Role,
    backup::{Record, SavedBatch, SavedRole},
};

/// The most pages of members in one record.
const PAGES_PER_RECORD: usize = 128;

/// A change of a tree copies one of its nodes, with about so many batches or pages.
const ITEMS_PER_NODE: u64 = 12;

/// The batches at one moment.
#[derive(Default)]
pub(super) struct BatchSnapshot {
    /// The batches that may still have to be saved.
    all: OrdMap<JobId, Batch>,
    members: Members,
    /// The batches whose follow-ups are held back.
    held_back: BTreeSet<JobId>,
    /// How many batches the state had added or removed.
    turnover: u64,
    /// The moment by the clock of the Raft group, and in milliseconds since 1970.
    now: Millis,
    wall: Millis,
    /// The queues with which each batch has been saved.
    saved_with: BTreeSet<(JobId, QueueNumber)>,
    /// The records that come next.
    records: VecDeque<(QueueNumber, Record)>,
}

/// What a snapshot is compared with, from a later moment.
pub(super) struct LaterBatches {
    members: Members,
    turnover: u64,
}

impl BatchSnapshot {
    pub(super) fn new(batches: &Batches, now: Millis, wall: Millis) -> Self {
        Self {
            all: batches.all().clone(),
            members: batches.members().clone(),
            turnover: batches.turnover,
            now,
            wall,
            ..Self::default()
        }
    }

    /// Notes which follow-ups among these jobs are held back. It looks at each batch, so it must not hold the state's lock.
    pub(super) fn find_held_back(&mut self, jobs: &SeqMap<Job>) {
        for (id, batch) in &self.all {
            let follow_up = batch.ready_follow_up().and_then(|number| jobs.get(number));
            if follow_up.is_some_and(Job::is_held_back) {
                self.held_back.insert(*id);
            }
        }
    }

    /// Returns the next record that must precede this job, if there is one.
    pub(super) fn next_before(&mut self, job: &Job) -> Option<(QueueNumber, Record)> {
        if let Some(&(Role::Member(id) | Role::FollowUp(id))) = job.role() {
            self.save_with(id, job.queue);
        }
        self.records.pop_front()
    }

    /// Returns the next record once all jobs are saved. `queues` are those of the backup.
    pub(super) fn next_after_jobs(
        &mut self,
        queues: &BTreeMap<QueueNumber, Namespace>,
    ) -> Option<(QueueNumber, Record)> {
        while self.records.is_empty() {
            let &(id, Batch { home, .. }) = self.all.get_min()?;

            // Each record belongs to a queue. If the batch's own is deleted, any other will do.
            let (queue, _) = queues.get_key_value(&home).or(queues.first_key_value())?;
            self.save_with(id, *queue);
            for queue in self.members.other_queues_of(id) {
                if queues.contains_key(&queue) {
                    self.save_with(id, queue);
                }
            }
            self.all.remove(&id);
        }
        self.records.pop_front()
    }

    /// Returns `None` if the job has no role, or has outlived a batch that is forgotten.
    pub(super) fn save_role(&self, number: JobNumber, job: &Job) -> Option<SavedRole> {
        let mut saved = SavedRole { role: job.role()?.clone(), batch: None, position: None };
        let (Role::Member(id) | Role::FollowUp(id)) = saved.role else {
            return Some(saved);
        };

        let batch = self.all.get(&id)?;
        if saved.role == Role::Member(id) {
            if !batch.has_member(number) {
                return None;
            }
            saved.position = self.members.positions.get(number).copied();
        }

        saved.batch = Some(self.describe(id, batch));
        Some(saved)
    }

    /// Returns the bytes that this snapshot keeps alive, and that the state does not count.
    pub(super) fn pinned_memory(&self, later: &LaterBatches) -> u64 {
        let copied_batches = later.turnover.saturating_sub(self.turnover) * ITEMS_PER_NODE;
        let batches = copied_batches.min(self.all.len() as u64) * usage::BATCH;

        let Members { positions, pages, changes, .. } = &self.members;
        let copied_pages = later.members.changes.saturating_sub(*changes) * ITEMS_PER_NODE;
        let pages = copied_pages.min(pages.len() as u64) * usage::PAGE;

        batches + pages + positions.memory_apart_from(&later.members.positions, |_, _| 0)
    }

    /// Adds the records of a batch for a queue, unless that has them.
    fn save_with(&mut self, id: JobId, queue: QueueNumber) {
        let Some(batch) = self.all.get(&id) else {
            return;
        };
        let is_new = self.saved_with.insert((id, queue));
        if !is_new {
            return;
        }

        let saved = Box::new(self.describe(id, batch));
        let mut pages = self.members.pages_of(id).map(|(first, page)| (first, *page)).peekable();

        // A batch without members gets a record too.
        loop {
            let next_pages = pages.by_ref().take(PAGES_PER_RECORD).collect();
            self.records.push_back((queue, Record::Batch(id, saved.clone(), next_pages)));

            if pages.peek().is_none() {
                break;
            }
        }
    }

    fn describe(&self, id: JobId, batch: &Batch) -> SavedBatch {
        let is_released = batch.follow_up != FollowUp::Missing && !self.held_back.contains(&id);
        let since = batch.since.saturating_add(self.wall).saturating_sub(self.now);
        SavedBatch {
            stamp: batch.stamp,
            is_closed: batch.is_closed,
            ended_at: batch.has_ended.then_some(since),
            is_followed: batch.has_ended && is_released,
        }
    }
}

impl LaterBatches {
    pub(super) fn new(batches: &Batches) -> Self {
        Self { members: batches.members().clone(), turnover: batches.turnover }
    }
}
