//! Counts the waiting messages that may not go to every receiver: requests to one server or to all but one, and jobs
//! that avoid the worker where they failed.
//!
//! A worker lends a slot, the credit for one job, only to a lane in which a message is waiting (rule `job-slots`). A
//! lane must therefore not keep a slot for a message that will go elsewhere, or the worker would be idle while other
//! nodes have messages for it.
//!
//! A restricted request waits *beside the line*: outside the FIFO queue of blocked senders, where it would hold up
//! those that may use any receiver.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;

use crate::{ReceiverId, lane::Destination};

/// The waiting messages that may go to only some of the receivers.
#[derive(Default)]
pub(super) struct Restricted {
    /// Whether `messages` has any. It is read without the lock.
    any: AtomicBool,
    messages: Mutex<Messages>,
}

#[derive(Default)]
struct Messages {
    /// The destination of each request that waits beside the line.
    requests: Vec<Destination>,
    /// How many messages in the backlog must not go to a receiver.
    excluded: BTreeMap<ReceiverId, u64>,
    /// How many messages with a key wait for each receiver. They are not part of the total demand.
    keyed: BTreeMap<ReceiverId, u64>,
}

/// The counts of restricted waiting messages, with respect to one receiver.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RestrictedAt {
    /// How many must not go there.
    pub(super) excluded: u64,
    /// How many requests may go only there.
    pub(super) only_there: u64,
    /// How many messages with a key may go only there. They are not part of the total demand.
    pub(super) keyed: u64,
}

impl Restricted {
    /// Counts the messages that must not go to this receiver, or only there.
    pub(super) fn at(&self, receiver: ReceiverId) -> RestrictedAt {
        if !self.exist() {
            return RestrictedAt::default();
        }

        let messages = self.messages.lock();
        let mut counts = RestrictedAt {
            excluded: messages.excluded.get(&receiver).copied().unwrap_or_default(),
            only_there: 0,
            keyed: messages.keyed.get(&receiver).copied().unwrap_or_default(),
        };
        for destination in &messages.requests {
            counts.excluded += u64::from(!destination.includes(receiver));
            counts.only_there += u64::from(*destination == Destination::Only(receiver));
        }
        counts
    }

    /// Whether any message that waits for credit is restricted to some of the receivers.
    pub(super) fn exist(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Counts a waiting request that may only go to the receivers of `destination`, until the returned value is
    /// dropped.
    pub(super) fn begin<'a>(&'a self, destination: &'a Destination) -> RestrictedRequest<'a> {
        self.change(|messages| messages.requests.push(destination.clone()));
        RestrictedRequest { restricted: self, destination }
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
pub(in crate::router) struct RestrictedRequest<'a> {
    restricted: &'a Restricted,
    destination: &'a Destination,
}

impl Drop for RestrictedRequest<'_> {
    fn drop(&mut self) {
        self.restricted.change(|messages| {
            // Requests with equal destinations are interchangeable, so any of their entries will do.
            let position = messages.requests.iter().position(|other| other == self.destination);
            if let Some(position) = position {
                messages.requests.swap_remove(position);
            }
        });
    }
}
