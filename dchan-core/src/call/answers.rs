//! The receiver for answers, which is drained on the thread on which they arrive.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Wake, Waker},
};

use bytes::Bytes;

use super::{Calls, envelope::EncodedResponse, waiting::UnverifiedType};
use crate::{
    inbox::{Batch, Body, Inbox, Next},
    lane::{Meta, Volume},
    wire::Flags,
};

/// The receiver for answers. It is its own waker, which the inbox calls when answers have arrived.
pub(super) struct AnswerReceiver {
    inbox: Weak<Inbox>,
    calls: Weak<Calls>,
    /// How often the waker was called since the inbox was last found empty.
    wakes: AtomicUsize,
}

impl AnswerReceiver {
    /// Creates the receiver for the answers in `inbox`, which holds it as its waker.
    pub(super) fn start(inbox: &Arc<Inbox>, calls: &Arc<Calls>) {
        let (inbox, calls) = (Arc::downgrade(inbox), Arc::downgrade(calls));
        Arc::new(Self { inbox, calls, wakes: AtomicUsize::new(0) }).wake();
    }

    /// Passes all answers in the inbox to their calls. When more arrive, the inbox wakes this receiver.
    fn empty_inbox(self: &Arc<Self>) {
        let (Some(inbox), Some(calls)) = (self.inbox.upgrade(), self.calls.upgrade()) else {
            return;
        };
        let waker = Waker::from(self.clone());
        loop {
            match inbox.next(Some(&waker)) {
                Next::Batch(batch) => {
                    let volume = Volume::new(batch.count, batch.bytes);
                    if inbox.begin_delivery(volume.messages) {
                        deliver(&calls, batch);
                        inbox.advance(volume);
                    }
                }
                Next::Lost(_) => {}
                Next::Empty | Next::Closed | Next::Stopped => return,
            }
        }
    }
}

impl Wake for AnswerReceiver {
    fn wake(self: Arc<Self>) {
        // If another thread is draining the inbox, it sees the incremented count and drains the inbox once more.
        if self.wakes.fetch_add(1, Ordering::AcqRel) > 0 {
            return;
        }
        let mut seen = 1;
        while seen > 0 {
            self.empty_inbox();
            seen = self.wakes.fetch_sub(seen, Ordering::AcqRel) - seen;
        }
    }
}

/// Strips the headers from an answer. Current nodes send no headers with answers.
fn without_headers(mut flags: Flags, mut message: Bytes) -> Bytes {
    Meta::detach(&mut flags, &mut message);
    message
}

/// Passes answers to the waiting calls of this process, and handles notifications from other processes, such as the
/// cancellation of a call whose handler runs here.
fn deliver(calls: &Calls, batch: Batch) {
    let from = batch.from;
    let messages: Vec<Bytes> = match batch.body {
        Body::Records(records) => {
            records.map(|record| without_headers(record.flags, record.body)).collect()
        }
        Body::Single { flags, pieces, .. } => vec![without_headers(flags, pieces.concat().into())],
        // Answers from this process do not go through the inbox.
        Body::Values(_) => Vec::new(),
    };
    let announced_type = batch.announced_type.filter(|announced_type| !announced_type.fits());
    for (message, number) in messages.iter().zip(batch.first..) {
        let response = match &announced_type {
            Some(announced_type) => EncodedResponse::read_as(announced_type, message),
            None => EncodedResponse::read(message),
        };
        let Some(response) = response else {
            continue;
        };
        let unverified = announced_type.as_deref().map(|announced| UnverifiedType {
            announced,
            number,
            message,
        });
        calls.on_response(from, response, unverified);
    }
}
