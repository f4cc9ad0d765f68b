//! Wakes the receiver of an inbox after the lock is released.

use std::task::Waker;

/// The waker of the receiver, on its way from being registered to being woken.
#[derive(Default)]
pub(super) struct Wakeup {
    /// Set while the receiver waits, because it has found nothing.
    waiting: Option<Waker>,
    /// Set if the receiver must be woken once the lock is free.
    due: Option<Waker>,
}

impl Wakeup {
    /// Registers the waker of the receiver. Returns the waker that it replaces, to be dropped without the lock.
    #[must_use]
    pub(super) fn register(&mut self, waker: &Waker) -> Option<Waker> {
        match &self.waiting {
            Some(known) if known.will_wake(waker) => None,
            _ => self.waiting.replace(waker.clone()),
        }
    }

    /// Has the receiver woken once the lock is free, if it is waiting.
    #[inline]
    pub(super) fn wake(&mut self) {
        if self.waiting.is_some() {
            self.due = self.waiting.take();
        }
    }

    #[inline]
    pub(super) fn is_due(&self) -> bool {
        self.due.is_some()
    }

    /// Removes the waker that the caller must wake once the lock is free.
    pub(super) fn take_due(&mut self) -> Option<Waker> {
        self.due.take()
    }
}
