//! An async condition variable for state that changes often and is rarely waited for.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

/// Wakes tasks that wait for a condition. Signalling a change costs almost nothing while no task is waiting.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The number of tasks in [`wait_until`](Self::wait_until).
    watchers: AtomicUsize,
    changed: Notify,
}

/// Counts one waiting task until it is dropped.
struct Watcher<'a>(&'a AtomicUsize);

impl Changes {
    /// Wakes the waiting tasks, which check their condition again. Call this after each change, once the lock that the
    /// condition reads is released. No wakeup is lost: a task either saw the old state and is woken, or sees the new
    /// state.
    #[inline]
    pub(crate) fn on_change(&self) {
        if self.watchers.load(Ordering::SeqCst) > 0 {
            self.changed.notify_waiters();
        }
    }

    /// Waits until `condition` returns true. It is called at once, and again after each change.
    pub(crate) async fn wait_until(&self, mut condition: impl FnMut() -> bool) {
        // The task is counted before it checks the condition, so that no later change skips the notification.
        self.watchers.fetch_add(1, Ordering::SeqCst);
        let _watcher = Watcher(&self.watchers);

        loop {
            // The task registers before each check, so that a change between the check and the wait wakes it.
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();

            if condition() {
                return;
            }
            changed.await;
        }
    }
}

impl Drop for Watcher<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
