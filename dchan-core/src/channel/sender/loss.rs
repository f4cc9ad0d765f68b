//! Tells a sender that is lost from one that has finished, at the moment when it is dropped (rule `private-channel`).

use std::{cell::Cell, ops::Deref, sync::Arc, thread};

use super::SenderGuard;
use crate::router::is_encoding;

thread_local! {
    /// Whether this thread is in [`losing_senders`].
    static IS_LOSING: Cell<bool> = const { Cell::new(false) };
}

/// One clone's share of a sender. Each clone can be lost by itself, while the others go on.
#[derive(Clone)]
pub(super) struct Share(pub(super) Arc<SenderGuard>);

impl Deref for Share {
    type Target = SenderGuard;

    fn deref(&self) -> &SenderGuard {
        &self.0
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let is_lost = thread::panicking() || IS_LOSING.get();
        // A clone that a `Serialize` has made for itself is dropped under the lock of a lane.
        if is_lost && self.router.namespace.is_private() && !is_encoding() {
            self.router.on_sender_lost();
        }
    }
}

/// Calls `drop_them`, and counts the senders of private channels that it drops as lost.
///
/// This is for work that dchan interrupts, and for what is left of it after a panic was caught. Unwinding drops the
/// variables of an async block, but not the fields of other futures.
pub fn losing_senders(drop_them: impl FnOnce()) {
    let _restore_on_drop = LosingGuard(IS_LOSING.replace(true));
    drop_them();
}

/// Restores the earlier `IS_LOSING` when it is dropped, also if a user's `Drop` panics.
struct LosingGuard(bool);

impl Drop for LosingGuard {
    fn drop(&mut self) {
        IS_LOSING.set(self.0);
    }
}
