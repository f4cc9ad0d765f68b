//! What the founders tell about an event and about a subscription.

use dchan_core::JobId;
use serde::{Deserialize, Serialize};

/// Which queues an event has reached. Returned by [`Topic::publish`](crate::Topic::publish).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published {
    pub(crate) id: JobId,
    pub(crate) added: u32,
    pub(crate) known: u32,
    pub(crate) missed: u32,
}

impl Published {
    /// Returns the id of the event's job in each queue.
    pub fn id(&self) -> JobId {
        self.id
    }

    /// Returns the number of queues that have got the event, now or [earlier](Self::known).
    pub fn queues(&self) -> usize {
        self.added.saturating_add(self.known) as usize
    }

    /// Returns the number of queues that knew the [id](crate::Publish::id) already, and so have got no further job.
    pub fn known(&self) -> usize {
        self.known as usize
    }

    /// Returns the number of full queues that were skipped, as they [may miss](crate::OpenJobs::may_miss) events.
    pub fn missed(&self) -> usize {
        self.missed as usize
    }
}

/// A subscription of a queue, as listed by [`ReplicatedQueue::subscriptions`](crate::ReplicatedQueue::subscriptions).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SubscriptionStatus {
    /// The [pattern](crate::OpenJobs::subscribe) of its topics.
    pub pattern: String,
    /// Whether it [may miss](crate::OpenJobs::may_miss) events.
    pub may_miss: bool,
    /// The number of events that it has missed.
    pub missed: u64,
}
