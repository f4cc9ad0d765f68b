//! The summaries of a receiver of subjects, with their lock and their clock.

use std::sync::{OnceLock, Weak};

use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

use crate::{base::suspend::micros_since, summary::Summaries};

/// What the inbox, the subscriptions and the publishers in this process share.
pub(crate) struct SharedSummaries {
    /// Locked after the inbox, and after the table of the subscriptions.
    state: Mutex<Summaries>,
    /// When the node started.
    started: Instant,
    /// Has a permit when an update may be due, or a lane may need a whole summary.
    pub(crate) changed: Notify,
    subscriptions: OnceLock<Weak<dyn Interest>>,
}

/// The subscriptions of a receiver. A publisher in the same process asks them, and needs no summary.
pub(crate) trait Interest: Send + Sync {
    /// Whether any subscription matches a subject. Called with the lock of a router.
    fn wants(&self, subject: &str) -> bool;
}

impl SharedSummaries {
    pub(crate) fn new(started: Instant) -> Self {
        Self {
            state: Mutex::default(),
            started,
            changed: Notify::new(),
            subscriptions: OnceLock::new(),
        }
    }

    /// Only the first call has an effect.
    pub(crate) fn set_subscriptions(&self, subscriptions: Weak<dyn Interest>) {
        let _once = self.subscriptions.set(subscriptions);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Summaries> {
        self.state.lock()
    }

    /// The time on the clock of the node's heartbeats.
    pub(crate) fn now(&self) -> u64 {
        micros_since(self.started)
    }

    /// See [`Interest::wants`].
    pub(crate) fn wants(&self, subject: &str) -> bool {
        let subscriptions = self.subscriptions.get().and_then(Weak::upgrade);
        subscriptions.is_some_and(|subscriptions| subscriptions.wants(subject))
    }
}
