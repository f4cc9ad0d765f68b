//! Shares the leader's memory for the contents of jobs among the queues, by dynamic thresholds.
//!
//! The leader has the content of a job in memory from its read until its outcome. A queue may take more only while it has
//! less than is still free, so that the long jobs of one queue always leave room for others. A job without parts may
//! exceed that limit, as its size is unknown until it is read. A larger one must fit into the pool, or else runs alone.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Leader;
use crate::base::content::PART_LEN;

/// Even full queues leave one in so many parts of their capacity to the pool, because only running jobs can empty them.
const MIN_POOL_DIVISOR: u64 = 16;
/// A queue of small jobs may always take so many bytes, so that no huge job of another queue stops it.
const SMALL_SHARE: u64 = 64 << 10;
const SMALL_JOB: u64 = 4 << 10;
/// So may any queue whose next job has no parts, while the *modest* shares take less than one in so many parts of the pool.
const MODEST_DIVISOR: u64 = 8;
/// The size up to which a share is modest. It has room for such a job.
const MODEST_SHARE: u64 = 2 * PART_LEN as u64;
/// From this size on, allocators take a block from the system, and give it back.
const MAPPED_BLOCK: u64 = 128 << 10;

#[derive(Default)]
pub(super) struct ContentPool {
    /// The bytes of all shares.
    used: AtomicU64,
    used_by_modest: AtomicU64,
    /// The bytes of the shares whose jobs [are small](is_small).
    used_by_small_jobs: AtomicU64,
    /// The feeders that have nothing, in the order in which they are served.
    line: Mutex<VecDeque<Arc<Notify>>>,
}

/// What one queue has of the pool.
pub(super) struct Share {
    pool: Arc<ContentPool>,
    /// Wakes the queue's feeder.
    wake: Arc<Notify>,
    bytes: u64,
    has_small_jobs: bool,
    is_in_line: bool,
}

/// Returns whether jobs of this size share the heap with the state, so that they use retained memory and add to it.
pub(super) fn is_small(job_len: u64) -> bool {
    job_len < MAPPED_BLOCK
}

impl Leader {
    /// Returns the memory of the running jobs that [are small](is_small).
    pub(crate) fn small_contents(&self) -> u64 {
        self.contents.used_by_small_jobs.load(Relaxed)
    }
}

impl ContentPool {
    /// Returns the size of the pool, if the queues have this capacity and their state takes `stored` bytes of it.
    pub(super) fn size(capacity: u64, stored: u64) -> u64 {
        // The other half stays for pushes.
        let half_of_rest = capacity.saturating_sub(stored) / 2;
        half_of_rest.max(capacity / MIN_POOL_DIVISOR)
    }

    pub(super) fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Returns whether any queue waits for its first bytes.
    pub(super) fn is_contended(&self) -> bool {
        !self.line.lock().is_empty()
    }

    fn wake_first(&self) {
        if let Some(first) = self.line.lock().front() {
            first.notify_one();
        }
    }
}

impl Share {
    pub(super) fn new(pool: Arc<ContentPool>, wake: Arc<Notify>) -> Self {
        Self { pool, wake, bytes: 0, has_small_jobs: false, is_in_line: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns how many more bytes the queue may take of a pool of this size. `job_len` is the size of its usual job,
    /// and `large_len` that of its next one if that has parts.
    pub(super) fn room(&mut self, size: u64, job_len: u64, large_len: Option<u64>) -> u64 {
        // The class of a share changes only while it is empty, or for a large job, so that no such job counts as small.
        if large_len.is_some() {
            self.set_small_jobs(false);
        } else if self.is_empty() {
            self.set_small_jobs(is_small(job_len));
        }

        let used = self.pool.used();
        let used_by_modest = self.pool.used_by_modest.load(Relaxed);
        if large_len.is_some_and(|len| used + len > size) && used > used_by_modest {
            return 0;
        }

        let has_turn =
            self.pool.line.lock().front().is_none_or(|first| Arc::ptr_eq(first, &self.wake));

        let mut limit = if has_turn { size.saturating_sub(used) } else { 0 };

        let has_modest_room = used_by_modest < size / MODEST_DIVISOR;
        if large_len.is_none() && (job_len <= SMALL_JOB || has_modest_room) {
            limit = limit.max(SMALL_SHARE);
        }
        limit.saturating_sub(self.bytes)
    }

    fn set_small_jobs(&mut self, has_small_jobs: bool) {
        if self.has_small_jobs && !has_small_jobs {
            self.pool.used_by_small_jobs.fetch_sub(self.bytes, Relaxed);
        }
        self.has_small_jobs = has_small_jobs;
    }

    /// Notes how many bytes the queue has now.
    pub(super) fn set(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if self.has_small_jobs {
            self.pool.used_by_small_jobs.fetch_sub(before, Relaxed);
            self.pool.used_by_small_jobs.fetch_add(bytes, Relaxed);
        }
        if before <= MODEST_SHARE {
            self.pool.used_by_modest.fetch_sub(before, Relaxed);
        }
        if bytes <= MODEST_SHARE {
            self.pool.used_by_modest.fetch_add(bytes, Relaxed);
        }

        if bytes > before {
            self.pool.used.fetch_add(bytes - before, Relaxed);
        } else if bytes < before {
            self.pool.used.fetch_sub(before - bytes, Relaxed);
            self.pool.wake_first();
        }
    }

    /// Notes whether the queue waits for room. If it has nothing, no other queue gets more before it.
    pub(super) fn set_waiting(&mut self, is_waiting: bool) {
        let is_in_line = is_waiting && self.is_empty();
        if is_in_line == self.is_in_line {
            return;
        }

        self.is_in_line = is_in_line;
        if is_in_line {
            self.pool.line.lock().push_back(self.wake.clone());
        } else {
            self.pool.line.lock().retain(|other| !Arc::ptr_eq(other, &self.wake));
            self.pool.wake_first();
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set_waiting(false);
        self.set(0);
    }
}
