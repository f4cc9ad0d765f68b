//! Optional behaviour of `recv`: skipping undecodable messages, reporting gaps, and the timeout for each message.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    task::{Context, Poll, Waker, ready},
};

use super::{Metadata, RawReceiver, Receiver, item_limit::ItemLimit};
use crate::{RecvError, channel::decode::ValueSlot};

/// The options that add a cost to each message. A receiver that uses none of them has no `Options`.
#[derive(Default)]
pub(super) struct Options {
    pub(super) item_limit: Option<ItemLimit>,
    pub(super) skips_unreadable: bool,
}

impl<T: Send + 'static> Receiver<T> {
    /// Makes the receiver skip messages that cannot be decoded as `T`, for example because their sender uses an
    /// incompatible type.
    ///
    /// By default, [`recv`](Self::recv) returns [`RecvError::Undecodable`] for each such message, which ends most
    /// receive loops, and it propagates a panic in the message's `Deserialize` implementation.
    ///
    /// A skipped message goes [to other receivers](RecvError::Undecodable), as it does after the error. The log
    /// describes how the types differ, at most five times a minute per channel, and
    /// [`NamespaceMetrics::undecodable`](crate::NamespaceMetrics::undecodable) counts every skipped message. The option
    /// adds a few nanoseconds to each message.
    ///
    /// This method is meant for receivers of [private channels](crate::Node::channel). It has the same effect as
    /// [`OpenReceiver::skip_unreadable`](crate::OpenReceiver::skip_unreadable).
    pub fn skip_unreadable(&mut self) {
        self.raw.skip_unreadable();
    }
}

impl RawReceiver {
    /// See [`Receiver::skip_unreadable`].
    pub(crate) fn skip_unreadable(&mut self) {
        self.options.get_or_insert_default().skips_unreadable = true;
    }

    /// Makes each receive call from now on check for a gap first.
    #[cold]
    pub(super) fn check_for_gaps(&mut self) {
        self.options.get_or_insert_default();
        self.looks_ahead = true;
    }

    /// Returns whether undecodable messages are skipped.
    pub(super) fn skips_unreadable(&self) -> bool {
        self.options.as_ref().is_some_and(|options| options.skips_unreadable)
    }

    /// Returns whether a receive call panicked after it removed a message and before it could return it.
    pub(super) fn has_lost_message(&self) -> bool {
        self.returned != self.consumed.messages + self.unacked.len() as u64
    }

    /// Calls `receive`, which decodes messages. Returns `None` if decoding panics and the receiver skips undecodable
    /// messages. The next [`settle_unacked`](Self::settle_unacked) then settles the message as undecodable.
    pub(super) fn catch_decoding<R>(&mut self, receive: impl FnOnce(&mut Self) -> R) -> Option<R> {
        match catch_unwind(AssertUnwindSafe(|| receive(self))) {
            Ok(received) => Some(received),
            Err(_) if self.skips_unreadable() && self.has_lost_message() => None,
            Err(panic) => resume_unwind(panic),
        }
    }

    /// Like [`poll_with`](Self::poll_with), for a receiver with options.
    #[inline(never)]
    pub(super) fn poll_with_options(
        &mut self,
        cx: &mut Context<'_>,
        slot: &mut dyn ValueSlot,
    ) -> Poll<Result<Option<Metadata>, RecvError>> {
        loop {
            let polled = self.poll_readable(Some(cx.waker()), slot);
            let has_skipped = polled.is_none();
            let limit = self.options.as_mut().and_then(|options| options.item_limit.as_mut());

            if let Some(Poll::Ready(next)) = polled {
                if let Some(limit) = limit {
                    limit.on_item();
                }
                return Poll::Ready(next);
            }

            // The application gets nothing from a skipped message, so the timeout keeps running.
            if let Some(limit) = limit {
                limit.poll(cx)?;
            }
            if !has_skipped {
                return Poll::Pending;
            }

            // There may be many messages to skip, so let other tasks run.
            ready!(tokio::task::coop::poll_proceed(cx)).made_progress();
        }
    }

    /// Returns the next message if it has arrived, for a receiver with options.
    pub(super) fn try_with_options(
        &mut self,
        slot: &mut dyn ValueSlot,
    ) -> Poll<Result<Option<Metadata>, RecvError>> {
        let next = ready!(self.try_readable(slot));

        // A cancelled `recv` may have left a timer running for this message.
        if let Some(limit) = self.options.as_mut().and_then(|options| options.item_limit.as_mut()) {
            limit.on_item();
        }
        Poll::Ready(next)
    }

    /// Returns the next message that has arrived and is not skipped.
    fn try_readable(
        &mut self,
        slot: &mut dyn ValueSlot,
    ) -> Poll<Result<Option<Metadata>, RecvError>> {
        if let Some(polled) = self.poll_readable(None, slot) {
            return polled;
        }

        // A message was skipped. Look only at the messages that have arrived so far, because a fast sender could
        // otherwise keep this loop running.
        let arrived = self.inbox.queued().messages;
        for _ in 0..=arrived {
            if let Some(polled) = self.poll_readable(None, slot) {
                return polled;
            }
        }
        Poll::Pending
    }

    /// Like [`poll_with`](Self::poll_with), but returns `None` if the receiver skipped a message. The next call
    /// continues with the following message.
    fn poll_readable(
        &mut self,
        waker: Option<&Waker>,
        slot: &mut dyn ValueSlot,
    ) -> Option<Poll<Result<Option<Metadata>, RecvError>>> {
        if self.inbox.missed.take_gap() {
            return Some(Poll::Ready(Err(RecvError::Gap)));
        }

        match self.catch_decoding(|receiver| receiver.poll_with(waker, slot)) {
            Some(Poll::Ready(Err(RecvError::Undecodable { .. }))) if self.skips_unreadable() => {
                None
            }
            Some(polled) => Some(polled),
            None => {
                // Decoding has panicked. This settles its message as undecodable.
                self.settle_unacked();
                None
            }
        }
    }
}
