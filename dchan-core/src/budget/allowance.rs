//! One lane's share of the node's memory budget. The *held* bytes of a lane are the memory that its messages use now.

use std::sync::{Arc, Weak};

use super::{BLOCK_BYTES, Budget, BudgetWaiter, MemoryReservation};

/// The memory that one lane may use: a fixed minimum, plus its reservation from the node's budget. The lane's lock
/// guards it.
#[derive(Debug)]
pub(crate) struct Allowance {
    reservation: MemoryReservation,
    waiter: Weak<dyn BudgetWaiter>,
    /// The lane waits in the budget's queue.
    is_waiting: bool,
}

impl Allowance {
    /// The bytes that each lane may always use.
    pub(crate) const MINIMUM: u64 = 64 * 1024;

    /// Creates an allowance of the [minimum](Self::MINIMUM), which reserves nothing from `budget`. `waiter` is the
    /// lane, which receives the memory that it [waits](Self::wait) for.
    pub(crate) fn new(budget: Arc<Budget>, waiter: Weak<dyn BudgetWaiter>) -> Self {
        Self { reservation: MemoryReservation::new(budget), waiter, is_waiting: false }
    }

    /// The lane may accept a message while it uses fewer bytes than this, whatever the other lanes hold.
    pub(crate) fn limit(&self) -> u64 {
        Self::MINIMUM + self.reservation.bytes
    }

    /// Whether a lane that uses `held` bytes may accept a message. The message may exceed the limit, as its size is not
    /// known before it is encoded.
    #[inline]
    pub(crate) fn has_capacity(&self, held: u64) -> bool {
        held < self.limit() || self.can_extend()
    }

    /// Whether the lane can have more memory at once. A lane may be at its limit although the budget has room, because
    /// its reservation follows only its own messages. It must not have to queue then, as a broadcast cannot wait.
    #[cold]
    fn can_extend(&self) -> bool {
        // A lane that has queued needs the block of its turn, or others could take the memory before it wakes.
        !self.is_waiting && self.reservation.budget.has_room()
    }

    /// Called after the lane has accepted messages. Extends the reservation if the `held` bytes have used it up.
    #[inline]
    pub(crate) fn grow_for(&mut self, held: u64) {
        if held >= self.limit() {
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

    /// Called after messages were settled. Shrinks the reservation to what the `held` bytes need.
    pub(crate) fn shrink_for(&mut self, held: u64) {
        let needed = held.saturating_sub(Self::MINIMUM);

        // A lane beyond its minimum keeps up to one spare block, so that it rarely touches the shared budget, unless
        // other lanes wait for memory.
        let keeps_spare = needed > 0 && !self.reservation.budget.is_contended();
        let spare = if keeps_spare { BLOCK_BYTES } else { 0 };
        self.reservation.shrink_to(needed + spare);
    }

    /// Moves the lane, which uses `held` bytes, to `budget`, and releases its reservation in the previous budget. If it
    /// waited for memory, it must [`wait`](Self::wait) again. Does nothing if the lane has this budget already.
    pub(crate) fn move_to(&mut self, budget: &Arc<Budget>, held: u64) {
        let has_moved = self.reservation.move_to(budget);
        if has_moved {
            self.is_waiting = false;
            self.grow_for(held);
        }
    }

    /// Queues the sending side of the lane for more memory, unless it is queued already. The lane gets the memory
    /// through [`BudgetWaiter::on_reserved`].
    pub(crate) fn wait(&mut self) {
        if !self.is_waiting {
            self.is_waiting = true;
            self.reservation.budget.wait(self.waiter.clone());
        }
    }

    /// Adds the `reservation` for which the lane has waited, if it is still `needed` to accept a message. Otherwise the
    /// memory goes back to its budget.
    pub(crate) fn on_reserved(&mut self, reservation: MemoryReservation, needed: bool) {
        if !Arc::ptr_eq(&self.reservation.budget, &reservation.budget) {
            // The lane has moved to another budget meanwhile, and may be waiting in the queue of that budget.
            return;
        }

        self.is_waiting = false;
        if needed {
            self.reservation.merge(reservation);
        }
    }
}
