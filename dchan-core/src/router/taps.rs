//! Mirrors all messages of a channel to the observers that [tap](crate::Node::tap) it. It touches only the copies, and
//! the lanes to the taps.
//!
//! Taps are receivers on a separate channel, so that they take no message from the real receivers. The router of that
//! channel gets an encoded copy of each message that the tapped router accepts.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Route, Router, lanes::Lanes, selection::Outgoing};
use crate::{
    Headers,
    lane::{CopyMark, Encoding, Message, Meta},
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

impl Taps {
    /// Sets the router that gets copies of all messages, and returns the previous one.
    pub(super) fn replace(&self, to: Option<Arc<Router>>) -> Option<Arc<Router>> {
        let exist = to.is_some();
        let before = std::mem::replace(&mut *self.router.lock(), to);
        self.exist.store(exist, Ordering::Relaxed);
        before
    }

    #[inline]
    pub(super) fn exist(&self) -> bool {
        self.exist.load(Ordering::Relaxed)
    }

    pub(super) fn router(&self) -> Option<Arc<Router>> {
        self.router.lock().clone()
    }
}

impl TapCopy {
    /// Copies only the headers of `meta`. A tap must not affect the outcome of the message.
    pub(super) fn new(pieces: Vec<Bytes>, meta: Option<&Meta>) -> Box<Self> {
        Box::new(Self {
            pieces,
            headers: meta.map(|meta| meta.headers.clone()).unwrap_or_default(),
        })
    }

    /// Encodes a message that is about to be sent. `None` if it cannot be encoded.
    #[cold]
    pub(super) fn encode(message: &Outgoing) -> Option<Box<Self>> {
        let described = message.value.get()?.describe()?;
        let pieces = vec![described.prefix().into(), described.message.into()];
        Some(Self::new(pieces, message.meta.as_ref()))
    }

    /// Puts the copy into each lane whose receiver has buffer capacity, as the broadcast `mark`. Returns how many lanes
    /// have adopted it.
    pub(super) fn put_all(&self, lanes: &Lanes, mark: CopyMark, max_message: u64) -> u64 {
        let mut adopted = 0;
        for route in lanes.active() {
            let meta =
                Meta { headers: self.headers.clone(), copy: route.mark(mark), ..Meta::default() };
            let encoding = Encoding::SelfDescribing;
            let message = Message::encoded(Flags::COPY, self.pieces.clone(), encoding, meta);
            let is_put = route.try_put_tap_copy(message, max_message);
            if is_put {
                route.ahead().next_copy.store(mark.number + 1, Ordering::Relaxed);
                adopted += 1;
            }
        }
        adopted
    }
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
