//! What happens to subjects. Messages and subscriptions are named by numbers, which rise in the order of the history.

use std::time::Duration;

#[derive(Debug)]
pub(crate) enum SubjectEvent {
    /// `subscribe` or `inbox` has returned.
    Subscribed(u64, SubscriptionOptions),
    /// The subscription has taken all that has arrived, and is dropped.
    Unsubscribed(u64),
    /// A publish of this message begins, with this name and subject.
    Publishing(u64, &'static str, String),
    Published(u64),
    Flushed(SubjectFlush),
    /// The process ends right after a flush, without a shutdown.
    Exiting,
    /// The subscription has got this message, with this subject.
    Got(u64, u64, String),
    Gap(u64),
}

#[derive(Clone, Debug)]
pub(crate) struct SubscriptionOptions {
    pub(crate) name: &'static str,
    pub(crate) pattern: String,
    /// It is an inbox, and the pattern is its subject.
    pub(crate) is_inbox: bool,
    /// It has a small buffer and a slow reader.
    pub(crate) may_overflow: bool,
}

/// A flush that has returned.
#[derive(Debug)]
pub(crate) struct SubjectFlush {
    /// When the handle was opened or last flushed. An error is about the losses since then.
    pub(crate) since: Duration,
    pub(crate) began: Duration,
    /// What the handle has published since its last flush.
    pub(crate) messages: Vec<u64>,
    pub(crate) is_ok: bool,
}
