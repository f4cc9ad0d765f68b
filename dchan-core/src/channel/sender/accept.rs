//! Passes messages to the router, and returns rejected messages to the caller.

use std::{pin::Pin, sync::Arc};

use serde::Serialize;
use tokio::task::yield_now;

use super::Sender;
use crate::{
    Headers, PermitError, SendError, TrySendError,
    lane::{EncodeFault, ReceiptCell, Requeued},
    router::{Outgoing, Reserved, Unassigned, must_yield, receipt_for},
    spans::OpenSpan,
    trace_context,
};

impl<T: Serialize + Send + 'static> Sender<T> {
    /// Waits until a receiver has credit for one message, and reserves the credit unless the receiver is a worker.
    pub(super) async fn reserve_credit(&self) -> Result<Reserved, PermitError> {
        if must_yield() {
            yield_now().await;
        }
        if self.key_of.is_some() {
            // The receiver depends on the key of the message, which is not known yet.
            let free = self.router().wait_for_keyed().await;
            return free.map(|()| Reserved::Nothing).ok_or(PermitError::Closed);
        }
        match self.router().reserve() {
            Ok(reserved) => Ok(reserved),
            Err(Unassigned::Faulty) => Err(PermitError::Encoding),
            Err(Unassigned::Closed) => Err(PermitError::Closed),
            Err(Unassigned::Full) => {
                self.router().reserve_in_line().await.ok_or(PermitError::Closed)
            }
        }
    }

    /// Sends a message with reserved credit. If the lane of that credit has ended, uses another lane. An error contains
    /// the message.
    pub(in crate::channel) fn send_reserved(
        &self,
        reserved: &Reserved,
        headers: Headers,
        value: T,
    ) -> Result<(), TrySendError<T>> {
        let mut message = Outgoing::new(value, self.flags, receipt_for(headers));
        let span = message.begin_span("send", self.name());
        let copy = self.copy_for_taps(&message);
        let keyed = self.find_key(&mut message);
        let sent = keyed.and_then(|()| self.router().send_reserved(reserved, &mut message));
        if sent.is_ok() {
            self.send_to_taps(copy);
        }
        let sent = sent.or_else(|why| self.try_send_result(message, why));
        span.end(sent.as_ref().err().map(TrySendError::kind));
        sent
    }

    /// Waits until a lane has credit, and puts the message into it. The lane is chosen and the message is encoded in
    /// one step, in the poll that returns `Ready`.
    ///
    /// This is not an `async fn`, because that would copy the message once more.
    pub(super) fn accept(
        &self,
        value: T,
        receipt: Option<Arc<ReceiptCell>>,
    ) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        self.accept_message::<true>(Outgoing::new(value, self.flags, receipt))
    }

    /// Implements [`accept`](Self::accept). `MAY_HAVE_SPAN` is `false` if the message already has its span. It is a
    /// const parameter because a future that polls its own type is not inlined.
    #[inline]
    #[expect(clippy::manual_async_fn, reason = "that would copy the message once more")]
    fn accept_message<const MAY_HAVE_SPAN: bool>(
        &self,
        mut message: Outgoing<T>,
    ) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        async move {
            if MAY_HAVE_SPAN && trace_context::is_used() {
                let span = message.begin_span("send", self.name());
                if span.is_some() {
                    return self.accept_in(span, message).await;
                }
            }
            // Yield only once, not after each wait for credit: other tasks could exhaust one budget after another.
            if must_yield() {
                yield_now().await;
            }
            let copy = self.copy_for_taps(&message);
            let mut assigned = self.assign(&mut message);
            if assigned == Err(Unassigned::Full) {
                assigned = match message.key {
                    None => self.router().assign_in_line(&mut message).await,
                    Some(key) => self.router().assign_by_key_in_turn(key, &mut message).await,
                };
            }
            if assigned.is_err() {
                return self.send_result(message);
            }
            self.send_to_taps(copy);
            Ok(())
        }
    }

    /// Like [`accept`](Self::accept), for a message that has a span and carries the trace context in its headers. Ends
    /// the span with the result. The future is boxed so that it does not enlarge the futures of untraced messages.
    #[cold]
    fn accept_in<'a>(
        &'a self,
        span: OpenSpan,
        message: Outgoing<T>,
    ) -> Pin<Box<dyn Future<Output = Result<(), SendError<T>>> + Send + 'a>> {
        Box::pin(async move {
            let sent = self.accept_message::<false>(message).await;
            span.end(sent.as_ref().err().map(SendError::kind));
            sent
        })
    }

    /// Encodes a copy of the message if the channel has a tap.
    #[inline]
    pub(super) fn copy_for_taps(&self, message: &Outgoing<T>) -> Option<Box<Requeued>> {
        if self.router().is_tapped() { self.router().copy_for_taps(message) } else { None }
    }

    /// Sends the copy of an accepted message to the channel's taps.
    #[inline]
    pub(super) fn send_to_taps(&self, copy: Option<Box<Requeued>>) {
        if let Some(copy) = copy {
            self.router().send_to_taps(&copy);
        }
    }

    /// Puts a message into a lane that has credit for it.
    #[inline]
    fn assign(&self, message: &mut Outgoing<T>) -> Result<(), Unassigned> {
        if self.key_of.is_some() {
            self.assign_by_key(message)
        } else {
            self.router().assign(message)
        }
    }

    /// Like [`assign`](Self::assign), and also requests the credit that lanes lack.
    pub(super) fn assign_now(&self, message: &mut Outgoing<T>) -> Result<(), Unassigned> {
        if self.key_of.is_some() {
            self.assign_by_key(message)
        } else {
            self.router().assign_now(message)
        }
    }

    /// Puts a message into the lane to the receiver of its key, or holds it until that receiver may have it.
    fn assign_by_key(&self, message: &mut Outgoing<T>) -> Result<(), Unassigned> {
        self.find_key(message)?;
        match message.key {
            Some(key) => self.router().assign_by_key(key, message),
            None => self.router().assign(message),
        }
    }

    /// Computes the key of a message, if the sender has a key function.
    fn find_key(&self, message: &mut Outgoing<T>) -> Result<(), Unassigned> {
        if let (Some(key_of), Some(value)) = (&self.key_of, &message.value) {
            match key_of(value) {
                Ok(key) => message.key = Some(key),
                Err(error) => {
                    message.fault = Some(EncodeFault::Encode(error));
                    return Err(Unassigned::Faulty);
                }
            }
        }
        Ok(())
    }

    /// Converts a message that no lane accepted into an error. Do not call this for an accepted message: a message that
    /// was sent to another process still has its value, too.
    #[cold]
    pub(super) fn send_result(&self, message: Outgoing<T>) -> Result<(), SendError<T>> {
        match (message.value, message.fault) {
            (None, _) => Ok(()),
            (Some(value), Some(fault)) => Err(Self::error_for_fault(value, fault)),
            (Some(value), None) => Err(SendError::Closed(value)),
        }
    }

    /// Builds the error that returns the value to the application, with the reason why it cannot be sent.
    fn error_for_fault(value: T, fault: EncodeFault) -> SendError<T> {
        match fault {
            EncodeFault::Encode(error) => SendError::Encode { value, reason: error.to_string() },
            EncodeFault::TooLarge { len, max } => {
                SendError::TooLarge { value, size: len, limit: max }
            }
        }
    }

    /// Builds the result of a non-blocking send. `why` is the reason why no lane accepted the message.
    #[cold]
    pub(super) fn try_send_result(
        &self,
        message: Outgoing<T>,
        why: Unassigned,
    ) -> Result<(), TrySendError<T>> {
        if why != Unassigned::Full || self.is_closed() {
            return self.send_result(message).map_err(TrySendError::Never);
        }
        match message.value {
            None => Ok(()),
            Some(value) if self.router().has_receivers() => Err(TrySendError::Full(value)),
            Some(value) => Err(TrySendError::NoReceiver(value)),
        }
    }
}
