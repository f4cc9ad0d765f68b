//! The timer that makes a router dispatch at its next deadline.

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::router::Router;

/// The earliest time for which a task is waiting. A router without deadlines has no such task.
#[derive(Default)]
pub(in crate::router) struct Timer(Mutex<Option<Instant>>);

impl Router {
    /// Dispatches at `deadline`, unless that will happen by then anyway. The caller may hold any lock.
    pub(in crate::router) fn dispatch_at(&self, deadline: Instant) {
        let shared = &self.peers.shared;
        let mut next = self.timer.0.lock();
        if next.is_some_and(|next| next <= deadline) || shared.stopping.is_cancelled() {
            return;
        }
        *next = Some(deadline);
        drop(next);
        let router = self.me.clone();
        shared.spawn_until_stopped(async move {
            sleep_until(deadline).await;
            if let Some(router) = router.upgrade() {
                router.timer.0.lock().take_if(|next| *next == deadline);
                router.change(|_| ());
            }
        });
    }
}
