//! Mirrors all messages of a channel to the observers that [tap](crate::Node::tap) it.
//!
//! Taps are receivers on a separate channel, so that they take no message from the real receivers. The router of that
//! channel gets an encoded copy of each message that the tapped router accepts.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Route, Router, selection::Outgoing};
use crate::{
    Headers,
    lane::{Encoding, Message, Meta},
    wire::Flags,
};

/// Whether a channel is tapped, and the router for the copies.
#[derive(Default)]
pub(super) struct Taps {
    /// Whether `router` is set. It is read without the lock, for each message.
    exist: AtomicBool,
    router: Mutex<Option<Arc<Router>>>,
}

/// The copy of a message for all taps. Its pieces begin with their schema, because it goes to many lanes.
pub(crate) struct TapCopy {
    pieces: Vec<Bytes>,
    headers: Headers,
}

impl TapCopy {
    /// Copies only the headers of `meta`. A tap must not affect the outcome of the message.
    pub(super) fn new(pieces: Vec<Bytes>, meta: Option<&Meta>) -> Box<Self> {
        Box::new(Self {
            pieces,
            headers: meta.map(|meta| meta.headers.clone()).unwrap_or_default(),
        })
    }
}

impl Router {
    /// Whether anyone taps the channel.
    #[inline]
    pub(crate) fn is_tapped(&self) -> bool {
        self.taps.exist.load(Ordering::Relaxed)
    }

    /// The router that gets copies of all messages.
    pub(crate) fn tap(&self) -> Option<Arc<Self>> {
        self.taps.router.lock().clone()
    }

    /// Sets the router that gets copies of all messages. Returns the previous router, which the caller must release.
    pub(crate) fn set_tap(&self, to: Option<Arc<Router>>) -> Option<Arc<Router>> {
        let exist = to.is_some();
        let before = std::mem::replace(&mut *self.taps.router.lock(), to);
        self.taps.exist.store(exist, Ordering::Relaxed);

        self.changes.on_change();
        before
    }

    /// Waits until the channel is tapped, and returns the router that gets copies.
    pub(crate) async fn wait_for_tap(&self) -> Arc<Self> {
        loop {
            if let Some(tap) = self.tap() {
                return tap;
            }
            self.changes.wait_until(|| self.is_tapped()).await;
        }
    }

    /// Encodes a copy of a message that is about to be sent, if the channel is tapped. If it cannot be encoded, the
    /// taps miss it.
    #[inline]
    pub(crate) fn copy_for_taps(&self, message: &Outgoing) -> Option<Box<TapCopy>> {
        if self.is_tapped() { encode_copy(message) } else { None }
    }

    /// Sends the copy of an accepted message to all taps. A tap with a full buffer misses it.
    #[inline]
    pub(crate) fn send_to_taps(&self, copy: Option<Box<TapCopy>>) {
        if let Some(copy) = copy
            && let Some(router) = self.tap()
        {
            router.copy_to_all(&copy);
        }
    }

    /// Broadcasts a copy on the channel of the taps, without waiting: it goes into the lane of each receiver that has
    /// buffer capacity.
    #[cold]
    fn copy_to_all(&self, TapCopy { pieces, headers }: &TapCopy) {
        let mut state = self.state.lock();
        // Each copy uses up a number, so that a tap can tell how many it has missed. `None`: it is not retained.
        let mark = state.broadcasts.next_mark(None);
        state.broadcasts.on_sent(mark);

        let mut accepted = 0;
        for route in state.lanes.values() {
            let meta = Meta { headers: headers.clone(), copy: route.mark(mark), ..Meta::default() };
            let encoding = Encoding::SelfDescribing;
            let message = Message::encoded(Flags::COPY, pieces.clone(), encoding, meta);
            let is_put = route.try_put_tap_copy(message, self.max_message);
            if is_put {
                route.ahead().next_copy.store(mark.number + 1, Ordering::Relaxed);
                accepted += 1;
            }
        }
        // A lane does not count a message that it adopts as accepted.
        state.retired.accepted += accepted;

        drop(state);
        self.routes.run_deferred_effects();
    }
}

#[cold]
fn encode_copy(message: &Outgoing) -> Option<Box<TapCopy>> {
    let described = message.value.get()?.describe()?;
    let pieces = vec![described.prefix().into(), described.message.into()];
    Some(TapCopy::new(pieces, message.meta.as_ref()))
}

impl Route {
    /// Puts a copy into the lane if its receiver has buffer capacity. Returns whether it did.
    fn try_put_tap_copy(&self, mut message: Message, max_message: u64) -> bool {
        if !self.admit_missable_or_ask() {
            return false;
        }

        match self {
            Self::Remote(lane) => lane.update(|out| {
                let is_put = out.lane.adopt(&mut message, max_message).is_ok();
                if is_put {
                    out.on_copied();
                    out.grow_allowance();
                }
                is_put
            }),
            Self::Local(lane) => lane.adopt_copy(message).is_ok(),
        }
    }
}
