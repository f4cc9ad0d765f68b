//! One lane's share of the node's memory budget.

use std::sync::{Arc, Weak};

use super::{BLOCK_BYTES, Budget, BudgetWaiter, MemoryReservation};

/// The memory that one lane may use: a fixed minimum, plus its reservation from the node's budget. The lane's lock
/// guards it.
#[derive(Debug)]
pub(crate) struct Allowance {
    reservation: MemoryReservation,
    waiter: Weak<dyn BudgetWaiter>,
    /// The lane waits in the budget's queue.
    waiting: bool,
}

impl Allowance {
    /// The bytes that each lane may always use.
    pub(crate) const MINIMUM: u64 = 64 * 1024;

    /// Creates an allowance of the [minimum](Self::MINIMUM), which reserves nothing from `budget`. `waiter` is the
    /// lane, which receives the memory that it [waits](Self::wait) for.
    pub(crate) fn new(budget: Arc<Budget>, waiter: Weak<dyn BudgetWaiter>) -> Self {
        Self { reservation: MemoryReservation::new(budget), waiter, waiting: false }
    }

    /// The lane may accept a message while it uses fewer bytes than this.
    pub(crate) fn limit(&self) -> u64 {
        Self::MINIMUM + self.reservation.bytes
    }

    /// Whether a lane that uses `held` bytes may accept a message. The message may exceed the limit, as its size is not
    /// known before it is encoded.
    #[inline]
    pub(crate) fn has_room(&self, held: u64) -> bool {
        held < self.limit()
    }

    /// Extends the reservation if messages that the lane has accepted have used it up. `held`: the bytes that the lane
    /// uses now.
    #[inline]
    pub(crate) fn on_more(&mut self, held: u64) {
        if !self.has_room(held) {
            self.extend(held);
        }
    }

    /// Reserves what the lane uses beyond its minimum, even if the budget has less, and up to one more block unless
    /// other lanes wait.
    #[cold]
    fn extend(&mut self, held: u64) {
        self.reservation.cover(held - Self::MINIMUM);
        self.reservation.grow();
    }

    /// Updates the reservation after messages were settled. `held`: the bytes that the lane uses now. A lane beyond its
    /// minimum keeps up to one spare block, unless other lanes wait for memory.
    pub(crate) fn on_less(&mut self, held: u64) {
        let needed = held.saturating_sub(Self::MINIMUM);
        let spare = if needed == 0 || self.reservation.budget.is_contended() {
            0
        } else {
            BLOCK_BYTES
        };
        self.reservation.shrink_to(needed + spare);
    }

    /// Moves the lane, which uses `held` bytes, to `budget`, and releases what it has reserved of the last one. If it
    /// waited for memory, it must [`wait`](Self::wait) again. Does nothing if the lane has this budget already.
    pub(crate) fn move_to(&mut self, budget: &Arc<Budget>, held: u64) {
        if self.reservation.move_to(budget) {
            self.waiting = false;
            self.on_more(held);
        }
    }

    /// Queues the sending side of the lane for more memory, unless it is queued already. The lane gets the memory
    /// through [`BudgetWaiter::on_reserved`].
    pub(crate) fn wait(&mut self) {
        if !std::mem::replace(&mut self.waiting, true) {
            self.reservation.budget.wait(self.waiter.clone());
        }
    }

    /// Adds `reservation`, for which the lane has waited, if that is still `needed` to accept a message. Otherwise, or
    /// if the lane has moved to another budget since, the reservation is returned.
    pub(crate) fn on_turn(&mut self, reservation: MemoryReservation, needed: bool) {
        if !Arc::ptr_eq(&self.reservation.budget, &reservation.budget) {
            // The lane has moved to another budget meanwhile.
            return;
        }
        self.waiting = false;
        if needed {
            self.reservation.merge(reservation);
        }
    }
}
