//! Mirrors all messages of a channel to the observers that [tap](crate::Node::tap) it.
//!
//! Taps are receivers on a separate channel, so that nodes of earlier versions never send them messages. The router of
//! that channel gets an encoded copy of each message that the tapped router accepts.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use super::{Route, Router, selection::Outgoing};
use crate::{
    lane::{ReceiptCell, Requeued, RequeuedBody, SentType},
    wire::Flags,
};
use parking_lot::Mutex;

/// Whether a channel is tapped, and the router for the copies.
#[derive(Default)]
pub(super) struct Taps {
    /// Read for each message.
    exist: AtomicBool,
    router: Mutex<Option<Arc<Router>>>,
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

    /// Sets the router that gets copies of all messages. Returns the one before, which the caller must release.
    pub(crate) fn set_tap(&self, to: Option<Arc<Router>>) -> Option<Arc<Router>> {
        let exist = to.is_some();
        let before = std::mem::replace(&mut *self.taps.router.lock(), to);
        self.taps.exist.store(exist, Ordering::Relaxed);
        self.readiness.on_change();
        before
    }

    /// Waits until the channel is tapped, and returns the router that gets copies.
    pub(crate) async fn wait_for_tap(&self) -> Arc<Self> {
        loop {
            if let Some(tap) = self.tap() {
                return tap;
            }
            self.readiness.wait_until(|| self.is_tapped()).await;
        }
    }

    /// Encodes a copy of a message that is about to be sent. Returns `None` if it cannot be encoded; the taps then miss
    /// it.
    #[cold]
    pub(crate) fn copy_for_taps(&self, message: &Outgoing) -> Option<Box<Requeued>> {
        let value = message.value.get()?;
        // Each copy brings its schema, as it goes to many lanes. Nodes without schemas have no taps.
        let described = value.describe()?;
        let sent_type = SentType { of: SentType::of_described(), trace: None };
        let pieces = vec![described.prefix().into(), described.message.into()];
        // The copy gets its own receipt, because the original one reports the outcome of the message itself.
        let headers = message.receipt.as_ref().map(|receipt| receipt.headers().clone());
        let headers = headers.filter(|headers| !headers.is_empty());
        let receipt = headers.map(|headers| Arc::new(ReceiptCell::for_headers(headers)));
        let copy = Requeued::encoded(Flags::COPY, pieces, receipt);
        Some(Box::new(Requeued { sent_type: Some(sent_type), ..copy }))
    }

    /// Sends a copy of an accepted message to all taps. A tap with a full buffer misses it.
    #[cold]
    pub(crate) fn send_to_taps(&self, copy: &Requeued) {
        self.tap().inspect(|router| router.copy_to_all(copy));
    }

    /// Puts a copy into the lane of each receiver that has buffer capacity.
    fn copy_to_all(&self, copy: &Requeued) {
        let RequeuedBody::Encoded(pieces) = &copy.body else { return };
        let mut state = self.state.lock();
        let mark = self.next_mark(&state, None);
        state.next_copy += 1;
        let mut accepted = 0;
        for route in state.lanes.values() {
            let receipt = route.receipt_for_copy(mark, copy.receipt.as_ref());
            let message = Requeued::encoded(copy.flags, pieces.clone(), receipt);
            let message = Requeued { sent_type: copy.sent_type.clone(), ..message };
            if route.copy_if_free(message, self.max_message) {
                route.ahead().next_copy.store(mark.number + 1, Ordering::Relaxed);
                accepted += 1;
            }
        }
        state.retired.accepted += accepted;
        drop(state);
        self.routes.load().iter().for_each(Route::run_deferred_effects);
    }
}

impl Route {
    /// Puts a copy into the lane if that has credit. Returns whether it did.
    fn copy_if_free(&self, message: Requeued, most: u64) -> bool {
        if !self.admit_missable_or_ask() {
            return false;
        }
        match self {
            Self::Remote(lane) => lane.update(|out| {
                // The receiver may not have answered yet, and each node that has taps understands these.
                out.lane.announce_types(true);
                out.lane.announce_schemas(true);
                out.lane.send_headers(true);
                let is_put = out.lane.accept_requeued(&message, most).is_ok();
                out.on_more();
                is_put
            }),
            Self::Local(lane) => lane.put_requeued(message).is_ok(),
        }
    }
}
