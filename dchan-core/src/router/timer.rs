//! The timer of the dispatcher. It keeps one deadline, and calls `Router::on_timer` when that has come.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::Router;
use crate::peers::Shared;

/// Makes a router dispatch at a later time.
pub(super) struct Timer {
    /// The earliest deadline for which a task is waiting. A router without deadlines has no such task.
    next: Mutex<Option<Instant>>,
    router: Weak<Router>,
    shared: Arc<Shared>,
}

impl Timer {
    pub(super) fn new(router: Weak<Router>, shared: Arc<Shared>) -> Self {
        Self { next: Mutex::new(None), router, shared }
    }

    /// Dispatches at `deadline`, unless that will happen by then anyway. The caller may hold any lock.
    pub(super) fn dispatch_at(&self, deadline: Instant) {
        let shared = &self.shared;
        let mut next = self.next.lock();
        if next.is_some_and(|next| next <= deadline) || shared.stopping.is_cancelled() {
            return;
        }
        *next = Some(deadline);
        drop(next);

        // A task that waits for a later deadline is not cancelled. It only dispatches once more.
        let router = self.router.clone();
        shared.spawn_until_stopped(async move {
            sleep_until(deadline).await;
            if let Some(router) = router.upgrade() {
                router.on_timer(deadline);
            }
        });
    }

    /// Records that no task waits for `deadline` any more. Another deadline may have replaced it meanwhile, and stays.
    pub(super) fn on_expired(&self, deadline: Instant) {
        let mut next = self.next.lock();
        if *next == Some(deadline) {
            *next = None;
        }
    }
}
