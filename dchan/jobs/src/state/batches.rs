//! The batches of all queues, with their counts.
//!
//! Each *member* names its batch in its [role](crate::entry::Role), and the batch counts each change of the member's
//! [`Progress`], which [`Members`] has. The *follow-up* is the one job that waits for the batch's end.

use std::collections::BTreeSet;

use dchan_core::JobId;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{
    Phase, QueueNumber,
    members::{self, Members},
    usage::{self, Usage, Usages},
};
use crate::{
    BatchCounts,
    entry::{JobNumber, Millis, PAGE_LEN, Page, Progress},
};

/// How long a batch stays after its end.
const KEEP_ENDED: Millis = 7 * 24 * 3_600_000;
/// A batch is *abandoned* once it has been open without unfinished members for this long.
const ABANDONED_AFTER: Millis = 3_600_000;

#[derive(Default)]
pub(crate) struct Batches {
    /// The map is copy-on-write, so a checkpoint can clone it at no cost.
    all: OrdMap<JobId, Batch>,
    /// The batches by their stage, and within that by [`Batch::since`].
    stages: BTreeSet<(Stage, Millis, JobId)>,
    members: Members,
    pub(super) usages: Usages,
    /// The number of batches that have not ended.
    unfinished: usize,
    /// Counts the batches that this process has added or removed. It tells how far a copy of `all` has drifted away.
    pub(super) turnover: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// The queue of its first job, whose memory it counts towards. That queue may be deleted by now.
    pub(crate) home: QueueNumber,
    /// Tells it from an earlier or later batch with the same id, also in backups.
    pub(super) stamp: u64,
    /// When it has ended, or else when it has entered its present stage.
    pub(crate) since: Millis,
    /// The number of all members. Those that the next three counts leave over were removed.
    pub(super) total: u64,
    pub(super) unfinished: u64,
    pub(super) done: u64,
    pub(super) failed: u64,
    /// Jobs with lower numbers are no members. Failed members can outlive their batch, and must not change the counts of a
    /// later one with the same id.
    first_member: JobNumber,
    pub(super) follow_up: FollowUp,
    pub(super) is_closed: bool,
    pub(super) has_ended: bool,
    /// A restore may still bring members, so the batch must not end.
    pub(super) is_restored: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FollowUp {
    /// The batch has had none, or one that was removed before the end, or while it was held back.
    Missing,
    Stored(JobNumber),
    /// It has left its queue after the end.
    Over,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// It waits until all restored queues are resumed.
    Restored,
    /// It has unfinished members.
    Active,
    /// It is open, and has no unfinished members.
    Idle,
    /// It is closed, has no unfinished members, and ends with the entry that is being applied.
    Ending,
    /// It has ended, and stays for its follow-up.
    Followed,
    /// It has ended, and stays only for its counts.
    Ended,
}

impl Batches {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the number of batches that have not ended.
    pub(crate) fn unfinished(&self) -> usize {
        self.unfinished
    }

    pub(crate) fn get(&self, id: JobId) -> Option<&Batch> {
        self.all.get(&id)
    }

    /// Iterates over the batches that have unfinished members, the oldest first.
    pub(crate) fn active(&self) -> impl Iterator<Item = (JobId, &Batch)> {
        self.in_stage(Stage::Active)
    }

    /// Iterates over the open batches without unfinished members, the oldest first.
    pub(crate) fn idle(&self) -> impl Iterator<Item = (JobId, &Batch)> {
        self.in_stage(Stage::Idle)
    }

    /// Iterates over the batches that wait until all restored queues are resumed.
    pub(crate) fn restored(&self) -> impl Iterator<Item = (JobId, &Batch)> {
        self.in_stage(Stage::Restored)
    }

    pub(super) fn in_stage(&self, stage: Stage) -> impl Iterator<Item = (JobId, &Batch)> {
        self.stages
            .range((stage, 0, JobId(0))..=(stage, Millis::MAX, JobId(u128::MAX)))
            .filter_map(|(_, _, id)| Some((*id, self.get(*id)?)))
    }

    pub(super) fn first_in(&self, stage: Stage) -> Option<JobId> {
        self.in_stage(stage).next().map(|(id, _)| id)
    }

    /// Returns the batch that is forgotten next, and when.
    pub(super) fn first_expiry(&self) -> Option<(Millis, JobId)> {
        let (id, batch) = self.in_stage(Stage::Ended).next()?;
        Some((batch.since.saturating_add(KEEP_ENDED), id))
    }

    pub(super) fn all(&self) -> &OrdMap<JobId, Batch> {
        &self.all
    }

    pub(super) fn members(&self) -> &Members {
        &self.members
    }

    /// Adds a batch, unless there is one with this id.
    pub(super) fn insert(&mut self, id: JobId, batch: Batch) {
        if self.all.contains_key(&id) {
            return;
        }

        self.stages.insert((batch.stage(), batch.since, id));
        self.usages.add(batch.home, Usage::memory(usage::BATCH));
        self.turnover += 1;
        self.unfinished += usize::from(!batch.has_ended);
        self.all.insert(id, batch);
    }

    pub(super) fn update(&mut self, id: JobId, now: Millis, change: impl FnOnce(&mut Batch)) {
        let Some(batch) = self.all.get_mut(&id) else {
            return;
        };
        let old_stage = batch.stage();
        let had_ended = batch.has_ended;

        change(batch);
        if batch.stage() == old_stage {
            return;
        }

        self.unfinished += usize::from(had_ended);
        self.unfinished -= usize::from(batch.has_ended);

        self.stages.remove(&(old_stage, batch.since, id));
        if !had_ended {
            batch.since = now;
        }
        self.stages.insert((batch.stage(), batch.since, id));
    }

    pub(super) fn remove(&mut self, id: JobId) {
        if let Some(batch) = self.all.remove(&id) {
            let pages = self.members.remove_pages_of(id);
            let queues = self.members.remove_other_queues_of(id);
            let memory = usage::BATCH + pages * usage::PAGE + queues * usage::QUEUE_OF_BATCH;

            self.stages.remove(&(batch.stage(), batch.since, id));
            self.usages.subtract(batch.home, Usage::memory(memory));
            self.unfinished -= usize::from(!batch.has_ended);
            self.turnover += 1;
        }
    }

    // ---- members ----

    pub(super) fn begin_range(&mut self, wall: Millis) {
        self.members.begin_range(wall);
    }

    pub(super) fn set_range_start(&mut self, position: u64) {
        self.members.range_start = position;
    }

    /// Notes that a batch has members in a queue, so that a backup has it with that queue when they are over.
    pub(super) fn add_queue(&mut self, id: JobId, queue: QueueNumber) {
        if let Some(batch) = self.all.get(&id)
            && batch.home != queue
            && !self.members.other_queues.contains(&(id, queue))
        {
            self.members.other_queues.insert((id, queue));
            self.usages.add(batch.home, Usage::memory(usage::QUEUE_OF_BATCH));
        }
    }

    /// Counts a job as a new member of a batch that has not ended.
    pub(super) fn join(&mut self, id: JobId, now: Millis, member: JobNumber, progress: Progress) {
        let Some(batch) = self.get(id) else {
            return;
        };

        let position = self.members.next_position(id, batch.total);
        self.add_position(id, now, position);
        self.rejoin(id, now, member, position, progress);
    }

    /// Returns whether a batch has this position, and counts no unfinished member there.
    pub(super) fn is_vacant(&self, id: JobId, position: u64) -> bool {
        self.members.get(id, position).is_some_and(|it| it != Progress::Unfinished)
    }

    /// Counts a job as the member at a [vacant](Self::is_vacant) position.
    pub(super) fn rejoin(
        &mut self,
        id: JobId,
        now: Millis,
        member: JobNumber,
        position: u64,
        progress: Progress,
    ) {
        self.insert_position(member, position);
        self.update(id, now, |batch| batch.first_member = batch.first_member.min(member));
        self.count(id, now, member, progress);
    }

    /// Moves a member to another count, unless its batch has ended.
    pub(super) fn count(&mut self, id: JobId, now: Millis, member: JobNumber, to: Progress) {
        if self.get(id).is_some_and(|batch| batch.has_member(member) && !batch.has_ended)
            && let Some(&position) = self.members.positions.get(member)
        {
            self.set(id, now, position, to);
        }
    }

    /// Like [`count`](Self::count), for a member that has left its queue.
    pub(super) fn leave(&mut self, id: JobId, now: Millis, member: JobNumber, to: Progress) {
        self.count(id, now, member, to);
        self.members.positions.remove(member);
    }

    /// Counts the members on a page of a backup that the batch does not know, or knows only from a backup in which they
    /// had not got as far. The others stay in their counts until they rejoin.
    pub(super) fn merge(&mut self, id: JobId, now: Millis, first: u64, page: &Page) {
        let Some(has_ended) = self.get(id).map(|batch| batch.has_ended) else {
            return;
        };

        for (position, saved) in (first..u64::MAX).zip(page) {
            let Some(saved) = saved.map(Progress::left_out) else {
                continue;
            };

            match self.members.get(id, position) {
                None => self.add_position(id, now, position),
                Some(known) if known.gives_way_to(saved) && !has_ended => {}
                Some(_) => continue,
            }
            self.set(id, now, position, saved);
        }
    }

    pub(super) fn insert_position(&mut self, member: JobNumber, position: u64) {
        self.members.positions.insert(member, position);
    }

    /// Adds a page to a batch, and leaves its counts as they are.
    pub(super) fn insert_page(&mut self, id: JobId, first: u64, page: Page) {
        let Some(batch) = self.all.get(&id) else {
            return;
        };

        let replaced = self.members.pages.insert((id, first), page);
        self.members.changes += 1;
        if replaced.is_none() {
            self.usages.add(batch.home, Usage::memory(usage::PAGE));
        }
    }

    /// Counts one more member. It begins as removed, which is what only the total counts.
    fn add_position(&mut self, id: JobId, now: Millis, position: u64) {
        let (first, _) = members::locate(position);
        if !self.members.pages.contains_key(&(id, first)) {
            self.insert_page(id, first, [None; PAGE_LEN]);
        }

        self.members.replace(id, position, Progress::Removed);
        self.update(id, now, |batch| batch.total = batch.total.saturating_add(1));
    }

    fn set(&mut self, id: JobId, now: Millis, position: u64, to: Progress) {
        if let Some(from) = self.members.replace(id, position, to) {
            self.update(id, now, |batch| batch.recount(from, to));
        }
    }
}

impl Batch {
    /// Returns an open batch without members.
    pub(super) fn new(home: QueueNumber, stamp: u64, now: Millis) -> Self {
        Self {
            home,
            stamp,
            since: now,
            total: 0,
            unfinished: 0,
            done: 0,
            failed: 0,
            first_member: JobNumber::MAX,
            follow_up: FollowUp::Missing,
            is_closed: false,
            has_ended: false,
            is_restored: false,
        }
    }

    pub(crate) fn counts(&self) -> BatchCounts {
        let Self { total, done, failed, is_closed, has_ended, .. } = *self;
        let removed = total
            .saturating_sub(self.unfinished)
            .saturating_sub(done)
            .saturating_sub(failed);
        BatchCounts { total, done, failed, removed, is_closed, has_ended }
    }

    /// Returns the follow-up while it waits for the end of the batch.
    pub(crate) fn waiting_follow_up(&self) -> Option<JobNumber> {
        match self.follow_up {
            FollowUp::Stored(number) if !self.has_ended => Some(number),
            _ => None,
        }
    }

    /// Returns the follow-up if it is still in its queue after the batch has ended.
    pub(crate) fn ready_follow_up(&self) -> Option<JobNumber> {
        match self.follow_up {
            FollowUp::Stored(number) if self.has_ended => Some(number),
            _ => None,
        }
    }

    /// Returns whether all its members are done, and none has failed or was removed.
    pub(super) fn is_complete(&self) -> bool {
        self.done >= self.total
    }

    pub(crate) fn is_abandoned(&self, now: Millis) -> bool {
        self.stage() == Stage::Idle && now.saturating_sub(self.since) >= ABANDONED_AFTER
    }

    pub(super) fn stage(&self) -> Stage {
        if self.has_ended {
            return match self.follow_up {
                FollowUp::Stored(_) => Stage::Followed,
                FollowUp::Missing | FollowUp::Over => Stage::Ended,
            };
        }

        if self.is_restored {
            Stage::Restored
        } else if self.unfinished > 0 {
            Stage::Active
        } else if self.is_closed {
            Stage::Ending
        } else {
            Stage::Idle
        }
    }

    /// Returns whether a job that names the id of this batch is its member, and not that of a forgotten one.
    pub(super) fn has_member(&self, job: JobNumber) -> bool {
        job >= self.first_member
    }

    /// Moves a member from one count to another.
    fn recount(&mut self, from: Progress, to: Progress) {
        if let Some(count) = self.count_of(from) {
            *count = count.saturating_sub(1);
        }
        if let Some(count) = self.count_of(to) {
            *count = count.saturating_add(1);
        }
    }

    fn count_of(&mut self, progress: Progress) -> Option<&mut u64> {
        match progress {
            Progress::Unfinished => Some(&mut self.unfinished),
            Progress::Done => Some(&mut self.done),
            Progress::Failed | Progress::LeftOutFailed => Some(&mut self.failed),
            Progress::Removed | Progress::LeftOut => None,
        }
    }
}

impl Progress {
    /// Returns what a member of a backup counts as while the cluster does not have its job.
    fn left_out(self) -> Self {
        match self {
            Self::Unfinished => Self::LeftOut,
            Self::Failed => Self::LeftOutFailed,
            other => other,
        }
    }

    /// Returns whether a member that is left out has got further in another backup, which has it as `other`.
    fn gives_way_to(self, other: Self) -> bool {
        match self {
            Self::LeftOut => true,
            Self::LeftOutFailed => other != Self::LeftOut,
            Self::Unfinished | Self::Done | Self::Failed | Self::Removed => false,
        }
    }
}

impl From<Phase> for Progress {
    fn from(phase: Phase) -> Self {
        match phase {
            Phase::Waiting | Phase::Delayed | Phase::Lent => Self::Unfinished,
            Phase::Failed => Self::Failed,
        }
    }
}
