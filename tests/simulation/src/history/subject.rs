//! What happens to subjects. Messages and subscriptions are named by numbers, which rise in the order of the history.

#[derive(Debug)]
pub(crate) enum SubjectEvent {
    /// `subscribe` has returned.
    Subscribed(u64, SubscriptionOptions),
    /// The subscription has taken all that has arrived, and is dropped.
    Unsubscribed(u64),
    /// A publish of this message begins, with this name and subject.
    Publishing(u64, &'static str, &'static str),
    Published(u64),
    /// The subscription has got this message, with this subject.
    Got(u64, u64, String),
    Gap(u64),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SubscriptionOptions {
    pub(crate) name: &'static str,
    pub(crate) pattern: &'static str,
    /// It has a small buffer and a slow reader.
    pub(crate) may_overflow: bool,
}
