//! What each member of a batch counts as, also after it has left its queue (rule `batch-positions`).
//!
//! A restore can bring back any member, and must take it from the count that it is in by now. So each member has a
//! *position* in its batch, and keeps that in backups. A *page* has the [`Progress`] of consecutive positions.
//!
//! A batch can go on twice from one moment: in its cluster, and in one that is rebuilt from a backup or from older
//! volumes. A later backup of the first can still be restored into the second, so their new members must not get the same
//! positions. Each restore and each new leader therefore moves on to a random *range* of positions.

use dchan_core::JobId;
use dchan_raft::internal::SeqMap;
use imbl::{OrdMap, OrdSet};

use super::QueueNumber;
use crate::{
    base::hash::hash_u64,
    entry::{Millis, PAGE_LEN, Page, Progress},
};

/// The members of all batches. The tables are copy-on-write, so a checkpoint or a backup can clone them at no cost.
#[derive(Clone, Default)]
pub(super) struct Members {
    /// The positions of the members that are in their queues, by the numbers of these jobs.
    pub(super) positions: SeqMap<u64>,
    /// The pages by their batches and their first positions.
    pub(super) pages: OrdMap<(JobId, u64), Page>,
    /// The queues in which each batch has had members, besides its home.
    pub(super) other_queues: OrdSet<(JobId, QueueNumber)>,
    /// The first position of the present range.
    pub(super) range_start: u64,
    /// Counts the changes that this process has made to the pages. It tells how far a copy has drifted away.
    pub(super) changes: u64,
}

impl Members {
    pub(super) fn get(&self, batch: JobId, position: u64) -> Option<Progress> {
        let (first, index) = locate(position);
        self.pages.get(&(batch, first))?[index]
    }

    /// Moves on to a range that no other cluster has, unless that gets there from the same range at the same time.
    pub(super) fn begin_range(&mut self, wall: Millis) {
        // The range begins with a page, and ends long before the numbers do.
        let (first, _) = locate(hash_u64(self.range_start ^ wall) / 2);
        self.range_start = first;
    }

    /// Returns the position for the next member of a batch that has so many.
    pub(super) fn next_position(&self, batch: JobId, total: u64) -> u64 {
        let mut position = self.range_start.wrapping_add(total);
        while self.get(batch, position).is_some() {
            position = position.wrapping_add(1);
        }
        position
    }

    /// Sets what a member counts as, and returns what it has counted as. Its page must exist.
    pub(super) fn replace(
        &mut self,
        batch: JobId,
        position: u64,
        to: Progress,
    ) -> Option<Progress> {
        let (first, index) = locate(position);
        let page = self.pages.get_mut(&(batch, first))?;
        self.changes += 1;
        page[index].replace(to)
    }

    /// Iterates over the pages of a batch, each with its first position.
    pub(super) fn pages_of(&self, batch: JobId) -> impl Iterator<Item = (u64, &Page)> {
        let pages = self.pages.range((batch, 0)..=(batch, u64::MAX));
        pages.map(|((_, first), page)| (*first, page))
    }

    pub(super) fn other_queues_of(&self, batch: JobId) -> Vec<QueueNumber> {
        let queues = self.other_queues.range((batch, 0)..=(batch, QueueNumber::MAX));
        queues.map(|(_, queue)| *queue).collect()
    }

    /// Forgets the other queues of a batch, and returns their number.
    pub(super) fn remove_other_queues_of(&mut self, batch: JobId) -> u64 {
        let queues = self.other_queues_of(batch);
        for queue in &queues {
            self.other_queues.remove(&(batch, *queue));
        }
        queues.len() as u64
    }

    /// Removes the pages of a batch, and returns their number.
    pub(super) fn remove_pages_of(&mut self, batch: JobId) -> u64 {
        let firsts: Vec<_> = self.pages_of(batch).map(|(first, _)| first).collect();
        for first in &firsts {
            self.pages.remove(&(batch, *first));
        }

        self.changes += firsts.len() as u64;
        firsts.len() as u64
    }
}

/// Returns the first position of the page that has this one, and the index in that page.
pub(super) fn locate(position: u64) -> (u64, usize) {
    let index = position % PAGE_LEN as u64;
    (position - index, index as usize)
}
