//! Counts the waiting messages that may not go to every receiver: requests to one server or to all but one, and jobs
//! that avoid the worker where they failed.
//!
//! A worker lends a slot only to a lane in which a message is waiting (protocol rule 27). A lane must therefore not
//! keep a slot for a message that will go elsewhere, or the worker would be idle while other nodes have messages for
//! it.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;

use crate::{ReceiverId, lane::Destination};

#[derive(Default)]
pub(super) struct Restricted {
    /// There may be such messages. Read for each message, without the lock.
    any: AtomicBool,
    messages: Mutex<Messages>,
}

#[derive(Default)]
struct Messages {
    /// Where each request may go that waits beside the line.
    requests: Vec<Destination>,
    /// How many messages in the backlog must not go to a receiver.
    excluded: BTreeMap<ReceiverId, u64>,
    /// How many messages with a key wait for a receiver. They do not count among the others.
    keyed: BTreeMap<ReceiverId, u64>,
}

/// The counts of restricted waiting messages, with respect to one receiver.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RestrictedAt {
    /// How many must not go there.
    pub(super) excluded: u64,
    /// How many requests may go only there.
    pub(super) only_there: u64,
    /// How many with a key may go only there. They do not count among the others.
    pub(super) keyed: u64,
}

impl Restricted {
    /// Counts the messages that must not go to this receiver, or only there.
    pub(super) fn at(&self, receiver: ReceiverId) -> RestrictedAt {
        if !self.exist() {
            return RestrictedAt::default();
        }
        let messages = self.messages.lock();
        let count = |of: &BTreeMap<_, u64>| of.get(&receiver).copied().unwrap_or_default();
        let (mut excluded, mut only_there) = (count(&messages.excluded), 0);
        for request in &messages.requests {
            excluded += u64::from(!request.includes(receiver));
            only_there += u64::from(*request == Destination::Only(receiver));
        }
        RestrictedAt { excluded, only_there, keyed: count(&messages.keyed) }
    }

    /// Whether any message that waits for credit is restricted to some of the receivers.
    pub(super) fn exist(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Counts a waiting request that may only go to the receivers of `destination`, until the returned value is
    /// dropped.
    pub(super) fn begin<'a>(&'a self, destination: &'a Destination) -> RestrictedRequest<'a> {
        self.change(|messages| messages.requests.push(destination.clone()));
        RestrictedRequest(self, destination)
    }

    /// Sets how many messages with keys wait for which receivers.
    pub(super) fn set_keyed(&self, keyed: BTreeMap<ReceiverId, u64>) {
        if self.exist() || !keyed.is_empty() {
            self.change(|messages| messages.keyed = keyed);
        }
    }

    /// Sets how many messages in the backlog must not go to which receivers.
    pub(super) fn set_excluded(&self, excluded: &BTreeMap<ReceiverId, u64>) {
        if self.exist() || !excluded.is_empty() {
            self.change(|messages| messages.excluded.clone_from(excluded));
        }
    }

    fn change(&self, change: impl FnOnce(&mut Messages)) {
        let mut messages = self.messages.lock();
        change(&mut messages);
        let any = !messages.requests.is_empty()
            || !messages.excluded.is_empty()
            || !messages.keyed.is_empty();
        self.any.store(any, Ordering::Relaxed);
    }
}

/// A request that waits beside the line.
pub(super) struct RestrictedRequest<'a>(&'a Restricted, &'a Destination);

impl Drop for RestrictedRequest<'_> {
    fn drop(&mut self) {
        self.0.change(|messages| {
            if let Some(at) = messages.requests.iter().position(|request| request == self.1) {
                messages.requests.swap_remove(at);
            }
        });
    }
}
