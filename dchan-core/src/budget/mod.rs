//! The node-wide memory budget for accepted but unsettled messages. It applies backpressure to senders when it is
//! exhausted.
//!
//! These messages stay in the memory of the sending process until they are *settled*: until their outcome is final.
//! Each lane may always use [`Allowance::MINIMUM`] bytes, and reserves more from the budget in blocks, so that most
//! messages cost a single comparison. When the budget is exhausted, lanes wait in a FIFO queue and get one block at a
//! time, so a busy lane cannot starve the others.

mod allowance;

use std::{
    collections::VecDeque,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::metrics::RetainedMetrics;

pub(crate) use allowance::Allowance;

/// The size of a block, in bytes.
const BLOCK_BYTES: u64 = 64 * 1024;
/// The smallest partial block that a waiting lane is granted.
const MIN_GRANT_BYTES: u64 = BLOCK_BYTES / 4;

/// The memory that the lanes of a node share, in addition to each lane's minimum.
#[derive(Debug)]
pub(crate) struct Budget {
    total: u64,
    /// The bytes that all lanes have reserved. This may exceed `total`, because an accepted message is always kept.
    reserved: AtomicU64,
    /// The length of `queue`, to be read without its lock.
    waiting: AtomicUsize,
    /// The lanes that wait for memory, in the order in which they get it.
    queue: Mutex<VecDeque<Weak<dyn BudgetWaiter>>>,
    /// Wakes [`serve`](Budget::serve): there may be memory for the first lane in the queue.
    freed: Notify,
}

/// A lane that waits for memory.
pub(crate) trait BudgetWaiter: Send + Sync + std::fmt::Debug {
    /// Called with memory for the lane, when its turn in the queue has come. A lane that does not need the memory any
    /// more drops the reservation.
    fn on_reserved(self: Arc<Self>, reservation: MemoryReservation);
}

/// Reserved memory. It is returned to the budget when this is dropped.
#[derive(Debug)]
pub(crate) struct MemoryReservation {
    budget: Arc<Budget>,
    bytes: u64,
}

impl Budget {
    /// A budget of `total` bytes, of which nothing is reserved. [`serve`](Self::serve) must run as a task, or waiting
    /// lanes never get memory.
    pub(crate) fn new(total: u64) -> Arc<Self> {
        Arc::new(Self {
            total,
            reserved: AtomicU64::new(0),
            waiting: AtomicUsize::new(0),
            queue: Mutex::default(),
            freed: Notify::new(),
        })
    }

    /// Gives returned memory to waiting lanes, for as long as it is polled.
    ///
    /// This is a task of its own, because memory is returned under locks that the waiting lanes need.
    pub(crate) async fn serve(self: Arc<Self>) {
        loop {
            self.freed.notified().await;
            while let Some((waiter, reservation)) = self.next_grant() {
                // If the lane is gone, dropping the reservation returns the memory.
                if let Some(waiter) = waiter.upgrade() {
                    waiter.on_reserved(reservation);
                }
            }
        }
    }

    /// Removes the first waiting lane from the queue, and reserves a block for it, or what is left of the budget.
    /// `None` if no lane waits, or less than [`MIN_GRANT_BYTES`] is left.
    fn next_grant(self: &Arc<Self>) -> Option<(Weak<dyn BudgetWaiter>, MemoryReservation)> {
        let mut queue = self.queue.lock();
        if queue.is_empty() {
            return None;
        }

        // The memory comes first, so that the lane keeps its position in the queue if there is none.
        let bytes = self.reserve_block(MIN_GRANT_BYTES)?;
        let reservation = MemoryReservation { budget: self.clone(), bytes };
        let waiter = queue.pop_front()?;
        self.waiting.store(queue.len(), SeqCst);
        Some((waiter, reservation))
    }

    /// Reserves a block, or the rest of the budget if that is smaller. Returns the size, or `None` if it would be less
    /// than `least`.
    fn reserve_block(&self, least: u64) -> Option<u64> {
        let updated = self.reserved.try_update(SeqCst, SeqCst, |reserved| {
            let block = self.next_block_size(reserved);
            if block < least {
                return None;
            }
            Some(reserved + block)
        });

        let reserved_before = updated.ok()?;
        Some(self.next_block_size(reserved_before))
    }

    /// The size of the next block, if `reserved` bytes of the budget are in use.
    fn next_block_size(&self, reserved: u64) -> u64 {
        self.total.saturating_sub(reserved).min(BLOCK_BYTES)
    }

    /// Adds a lane to the queue. It must not be in it already.
    fn wait(&self, waiter: Weak<dyn BudgetWaiter>) {
        let mut queue = self.queue.lock();
        queue.push_back(waiter);
        self.waiting.store(queue.len(), SeqCst);
        drop(queue);

        self.notify_if_free(self.reserved.load(SeqCst));
    }

    /// Wakes [`serve`](Self::serve) if a lane waits, and the `reserved` bytes of all lanes leave memory for it.
    ///
    /// This is called after memory is returned, and after a lane is queued. If both happen at the same time, the later
    /// call sees both changes, so no wakeup is lost.
    fn notify_if_free(&self, reserved: u64) {
        if reserved + MIN_GRANT_BYTES <= self.total && self.is_contended() {
            self.freed.notify_one();
        }
    }

    /// How much is reserved and how many lanes wait, for the metrics of the node.
    pub(crate) fn metrics(&self) -> RetainedMetrics {
        RetainedMetrics {
            bytes: self.reserved.load(SeqCst),
            limit: self.total,
            waiting: self.waiting.load(SeqCst),
        }
    }

    /// Whether all memory is reserved.
    pub(crate) fn is_used_up(&self) -> bool {
        self.reserved.load(SeqCst) >= self.total
    }

    /// Whether memory is left even after each waiting lane has got a block.
    fn has_room(&self) -> bool {
        let awaited = self.waiting.load(SeqCst) as u64 * BLOCK_BYTES;
        self.reserved.load(SeqCst) + awaited < self.total
    }

    /// Whether lanes wait for memory.
    fn is_contended(&self) -> bool {
        self.waiting.load(SeqCst) > 0
    }
}

impl MemoryReservation {
    /// Creates an empty reservation.
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self { budget, bytes: 0 }
    }

    /// Returns the memory to its budget, and begins an empty reservation in `budget`. Returns false, and changes
    /// nothing, if the reservation belongs to `budget` already.
    pub(crate) fn move_to(&mut self, budget: &Arc<Budget>) -> bool {
        if Arc::ptr_eq(&self.budget, budget) {
            return false;
        }

        *self = Self::new(budget.clone());
        true
    }

    /// Whether all memory of its budget is reserved.
    pub(crate) fn is_used_up(&self) -> bool {
        self.budget.is_used_up()
    }

    /// Grows the reservation to `bytes`, even beyond the budget: that memory is in use already.
    pub(crate) fn cover(&mut self, bytes: u64) {
        let more = bytes.saturating_sub(self.bytes);
        self.budget.reserved.fetch_add(more, SeqCst);
        self.bytes += more;
    }

    /// Returns what exceeds `bytes` to the budget.
    pub(crate) fn shrink_to(&mut self, bytes: u64) {
        let excess = self.bytes.saturating_sub(bytes);
        if excess == 0 {
            return;
        }

        self.bytes -= excess;
        let reserved_before = self.budget.reserved.fetch_sub(excess, SeqCst);
        self.budget.notify_if_free(reserved_before - excess);
    }

    /// Reserves one more block, or what is left of the budget, unless other lanes wait.
    fn grow(&mut self) {
        if self.budget.is_contended() {
            return;
        }
        // Unlike a waiting lane, this one takes a remainder of any size.
        if let Some(block) = self.budget.reserve_block(0) {
            self.bytes += block;
        }
    }

    /// Adds another reservation of the same budget to this one.
    fn merge(&mut self, mut other: Self) {
        // `other` is left empty, so that dropping it returns nothing to the budget.
        self.bytes += std::mem::take(&mut other.bytes);
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests;
