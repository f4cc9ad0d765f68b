//! Keeps the order of the requests that wait for a slot: at each server, the oldest goes first (rule `call-order`).
//!
//! A request that has to wait takes a *place*, which has a number. Requests for any server wait for each other here,
//! and only the oldest enters the line. Requests for one server wait for each other in a queue of the caller. Between
//! the two kinds, the numbers decide, for each server by itself. So a busy server holds up no request that can go to
//! another.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    sync::atomic::{AtomicUsize, Ordering},
    task::{Poll, Waker},
};

use parking_lot::Mutex;

use crate::{ReceiverId, changes::Changes};

/// The places of the waiting requests of a router.
#[derive(Default)]
pub(in crate::router) struct RequestOrder {
    /// How many places there are. A request that need not wait reads only this.
    count: AtomicUsize,
    places: Mutex<Places>,
}

#[derive(Default)]
struct Places {
    next_number: u64,
    /// The requests for any server, with the wakers of those that wait to be the oldest.
    for_any: BTreeMap<u64, Option<Waker>>,
    /// The requests for one server.
    for_one: BTreeSet<(ReceiverId, u64)>,
}

impl Places {
    fn take_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// Whether a request for any server is older than the place `number`.
    fn has_older_for_any(&self, number: u64) -> bool {
        self.for_any.first_key_value().is_some_and(|(oldest, _)| *oldest < number)
    }

    /// Whether a request that may go to `server` is older than the place `number`.
    fn has_older_for(&self, server: ReceiverId, number: u64) -> bool {
        let mut older_for_one = self.for_one.range((server, 0)..(server, number));
        older_for_one.next().is_some() || self.has_older_for_any(number)
    }
}

impl RequestOrder {
    /// Whether no request waits.
    #[inline]
    pub(in crate::router) fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    /// Whether any waiting request may go to `server`.
    pub(in crate::router) fn has_request_for(&self, server: ReceiverId) -> bool {
        !self.is_empty() && self.places.lock().has_older_for(server, u64::MAX)
    }

    /// Takes the place behind all requests that wait, for a request to any server. `changes` is notified when it is
    /// dropped.
    pub(in crate::router) fn take_for_any<'a>(&'a self, changes: &'a Changes) -> PlaceForAny<'a> {
        self.count.fetch_add(1, Ordering::SeqCst);

        let mut places = self.places.lock();
        let number = places.take_number();
        places.for_any.insert(number, None);
        PlaceForAny { order: self, changes, number }
    }

    /// Takes the place behind all requests that wait, for a request to `server`, and returns its number. The caller
    /// must [release](Self::release_for_one) it.
    pub(in crate::router) fn take_for_one(&self, server: ReceiverId) -> u64 {
        self.count.fetch_add(1, Ordering::SeqCst);

        let mut places = self.places.lock();
        let number = places.take_number();
        places.for_one.insert((server, number));
        number
    }

    /// Whether a request for any server is older than the place `number`.
    pub(in crate::router) fn has_older_for_any(&self, number: u64) -> bool {
        self.places.lock().has_older_for_any(number)
    }

    /// Removes the place of a request to `server`. The caller must wake the line.
    pub(in crate::router) fn release_for_one(&self, server: ReceiverId, number: u64) {
        self.places.lock().for_one.remove(&(server, number));
        self.count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The place of a request that may go to any server. Dropping it lets the later requests go on.
pub(in crate::router) struct PlaceForAny<'a> {
    order: &'a RequestOrder,
    changes: &'a Changes,
    number: u64,
}

impl PlaceForAny<'_> {
    /// Waits until this is the oldest of the requests for any server.
    pub(in crate::router) async fn wait_until_oldest(&self) {
        poll_fn(|cx| {
            let mut places = self.order.places.lock();
            if !places.has_older_for_any(self.number) {
                return Poll::Ready(());
            }
            let replaced = places.for_any.insert(self.number, Some(cx.waker().clone()));

            // A waker may own a whole task, so it is not dropped under the lock.
            drop(places);
            drop(replaced);
            Poll::Pending
        })
        .await;
    }

    /// Whether no older request waits that may go to `server`.
    pub(in crate::router) fn is_next_at(&self, server: ReceiverId) -> bool {
        !self.order.places.lock().has_older_for(server, self.number)
    }
}

impl Drop for PlaceForAny<'_> {
    fn drop(&mut self) {
        let order = self.order;
        let mut places = order.places.lock();
        let own_waker = places.for_any.remove(&self.number);
        let oldest = places.for_any.values_mut().next().and_then(Option::take);
        drop(places);
        drop(own_waker);
        order.count.fetch_sub(1, Ordering::SeqCst);

        if let Some(oldest) = oldest {
            oldest.wake();
        }
        // Requests for one server wait for `changes`.
        self.changes.on_change();
    }
}
