//! Returns an idle connection to frequent heartbeats while something waits for the peer (rule `link-alert`).

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
};

use tokio::sync::{Notify, futures::Notified};

/// Whether this node must notice the silence of one peer quickly, although no channel uses their connection.
///
/// It takes no lock, so lanes and inboxes may raise it under theirs.
#[derive(Debug, Default)]
pub(crate) struct Alert {
    /// The alert was raised since the last heartbeat.
    is_raised: AtomicBool,
    /// The number of [`AlertGuard`]s.
    guards: AtomicUsize,
    monitor: Notify,
}

/// Keeps the heartbeats to a peer frequent until it is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct AlertGuard(Arc<Alert>);

impl Alert {
    /// Has the next heartbeat say that the connection is in use. An idle connection sends that heartbeat at once.
    #[inline]
    pub(crate) fn raise(&self) {
        // The flag is read first, because a busy lane raises it with each message.
        if !self.is_raised.load(SeqCst) && !self.is_raised.swap(true, SeqCst) {
            self.wake_monitor();
        }
    }

    /// Raises the alert for as long as the result lives.
    pub(crate) fn hold(self: &Arc<Self>) -> AlertGuard {
        self.guards.fetch_add(1, SeqCst);
        self.raise();
        AlertGuard(self.clone())
    }

    pub(crate) fn is_raised(&self) -> bool {
        self.is_raised.load(SeqCst) || self.guards.load(SeqCst) > 0
    }

    /// Returns whether the alert is raised, and lowers it unless it is held. Called for each heartbeat.
    pub(crate) fn take(&self) -> bool {
        self.is_raised.swap(false, SeqCst) || self.guards.load(SeqCst) > 0
    }

    /// Has the monitor check whether the connection is still idle.
    pub(crate) fn wake_monitor(&self) {
        self.monitor.notify_one();
    }

    /// Waits until the connection may have ceased to be idle. Only the monitor may call this.
    pub(super) fn woken(&self) -> Notified<'_> {
        self.monitor.notified()
    }
}

impl Drop for AlertGuard {
    fn drop(&mut self) {
        self.0.guards.fetch_sub(1, SeqCst);
    }
}
