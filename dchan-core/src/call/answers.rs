//! The receiver for answers, which is drained on the thread on which they arrive.

use std::{
    iter::once,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Wake, Waker},
};

use bytes::Bytes;

use super::{
    Calls,
    answer::Answer,
    envelope::{EncodedResponse, Status, read_head},
    stream::ItemArrivals,
};
use crate::{
    NodeId,
    headers::HeaderBlock,
    inbox::{AnnouncedType, Batch, Body, Inbox, Next},
    lane::Volume,
    link::on_messages_for_task,
    wire::Flags,
};

/// The receiver for answers. It is its own waker, which the inbox calls when answers have arrived.
pub(super) struct AnswerReceiver {
    inbox: Weak<Inbox>,
    calls: Weak<Calls>,
    /// How often the waker was called since the inbox was last found empty. The thread that raises this count from 0
    /// drains the inbox, so only one thread does that at a time.
    wakes: AtomicUsize,
}

impl AnswerReceiver {
    /// Creates the receiver for the answers in `inbox`, which holds it as its waker.
    pub(super) fn start(inbox: &Arc<Inbox>, calls: &Arc<Calls>) {
        let receiver = Arc::new(Self {
            inbox: Arc::downgrade(inbox),
            calls: Arc::downgrade(calls),
            wakes: AtomicUsize::new(0),
        });

        // Draining the inbox for the first time registers the waker.
        receiver.wake();
    }

    /// Passes all answers in the inbox to their calls. When more arrive, the inbox wakes this receiver.
    fn drain_inbox(self: &Arc<Self>) {
        let (Some(inbox), Some(calls)) = (self.inbox.upgrade(), self.calls.upgrade()) else {
            return;
        };

        let waker = Waker::from(self.clone());
        loop {
            match inbox.next(Some(&waker)) {
                Next::Batch(batch) => {
                    let volume = Volume::new(batch.count, batch.bytes);
                    // This announces all messages of the batch at once. The inbox refuses the delivery if the node has
                    // stopped, and it has handed the batch back to its sender.
                    let may_deliver = inbox.begin_delivery(volume.messages);
                    if may_deliver {
                        deliver(&calls, batch);
                        // The next call of `next` settles these messages, which frees their credit.
                        inbox.advance(volume);
                    }
                }
                // A plain call notices the loss of its server by itself, or ends at its deadline.
                Next::Lost(node) => calls.streams.on_lane_lost(node),
                Next::Gap => {}
                Next::Empty | Next::MayBeDone(_) | Next::Closed | Next::Stopped => return,
            }
        }
    }
}

impl Wake for AnswerReceiver {
    fn wake(self: Arc<Self>) {
        // If another thread is draining the inbox, it sees the incremented count and drains the inbox once more.
        let earlier_wakes = self.wakes.fetch_add(1, Ordering::AcqRel);
        if earlier_wakes > 0 {
            return;
        }

        // A pass serves the wakes that were counted before it began. Wakes that arrive during it need another pass.
        let mut unserved = 1;
        while unserved > 0 {
            self.drain_inbox();
            let counted = self.wakes.fetch_sub(unserved, Ordering::AcqRel);
            unserved = counted - unserved;
        }
    }
}

/// Strips the headers from a response. A correct node sends none.
#[inline]
fn without_headers(flags: Flags, message: &[u8]) -> &[u8] {
    if !flags.has(Flags::HEADERS) {
        return message;
    }
    HeaderBlock::split_validated(message).map_or(message, |(_headers, response)| response)
}

/// Passes answers and items to the waiting calls of this process, and handles notifications from other processes, such as
/// the cancellation of a call whose handler runs here.
fn deliver(calls: &Arc<Calls>, batch: Batch) {
    let Batch { from, body, announced_type, .. } = batch;
    // A type that is known to be compatible needs no further checks, and its messages are read like those without one.
    let announced_type = announced_type.filter(|announced_type| !announced_type.fits());
    let announced_type = announced_type.as_ref();

    match body {
        Body::Records(records) => {
            deliver_frame(calls, from, announced_type, &records.0, records.in_place());
        }
        Body::Single { flags, pieces, .. } => {
            let message = Bytes::from(pieces.concat());
            deliver_frame(calls, from, announced_type, &message, once((flags, &message[..])));
        }
        // Answers from this process do not go through the inbox.
        Body::Values(_) => {}
    }
}

/// Delivers responses of one type, which are parts of `frame`.
fn deliver_frame<'a>(
    calls: &'a Arc<Calls>,
    from: NodeId,
    announced_type: Option<&'a Arc<AnnouncedType>>,
    frame: &'a Bytes,
    messages: impl Iterator<Item = (Flags, &'a [u8])>,
) {
    let mut items = ItemArrivals::new(calls, from, announced_type, frame);
    for (flags, message) in messages {
        let message = without_headers(flags, message);
        match read_head(message, announced_type.map(Arc::as_ref)) {
            Some((id, Status::Item { number })) => items.add(id, number, message),
            Some((id, Status::Bundle { first })) => items.add_bundle(id, first, message),
            Some((id, status)) => {
                // The end of a stream must not overtake its items.
                items.flush();
                if matches!(status, Status::Began { .. } | Status::Ended { .. }) {
                    on_messages_for_task(id, 1);
                }

                let message = frame.slice_ref(message);
                let response =
                    EncodedResponse { status, message, announced_type: announced_type.cloned() };
                calls.on_response(from, id, Answer::Remote(response));
            }
            // A response whose id or status is damaged belongs to no call.
            None => {}
        }
    }
    items.flush();
}
