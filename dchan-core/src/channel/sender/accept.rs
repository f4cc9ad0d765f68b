//! Passes messages to the router, and returns rejected messages to the caller.

use serde::Serialize;
use tokio::task::yield_now;

use super::Sender;
use crate::{
    Headers, HeadersError, PermitError, SendError, TrySendError,
    lane::{EncodeFault, Meta},
    router::{Outgoing, Reserved, Router, Unassigned, must_yield},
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
        let mut message = Outgoing::new(value, self.flags, Meta::with_headers(headers));
        let span = message.begin_span("send", self.name());
        let copy = self.router.copy_for_taps(&message);
        self.find_key(&mut message);
        let keyed = if message.fault.is_some() { Err(Unassigned::Faulty) } else { Ok(()) };
        let sent = keyed.and_then(|()| self.router().send_reserved(reserved, &mut message));
        if sent.is_ok() {
            self.router.send_to_taps(copy);
        }
        let sent = sent.or_else(|why| self.try_send_result(message, why));
        span.end(sent.as_ref().err().map(TrySendError::kind));
        sent
    }

    /// Waits until a lane has credit, and puts the message into it. The lane is chosen and the message is encoded in
    /// one step, in the poll that returns `Ready`.
    ///
    /// `attach` adds the metadata in place. This is not an `async fn`, because that would copy the message once more.
    #[inline]
    pub(super) fn accept(
        &self,
        value: T,
        attach: impl FnOnce(&mut Option<Meta>) -> Result<(), HeadersError> + Send,
    ) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        let mut message = Outgoing::new(value, self.flags, None);
        async move {
            if let Err(error) = attach(&mut message.meta) {
                return invalid_headers(message.value, &error);
            }
            // Yield only once, not after each wait for credit: other tasks could exhaust one budget after another.
            if must_yield() {
                yield_now().await;
            }
            let router = self.router();
            let mut tried = None;
            self.find_key(&mut message);
            if message.fault.is_none() && !trace_context::is_used() && !router.is_tapped() {
                let Err(why) = router.assign_inlined(&mut message) else { return Ok(()) };
                tried = Some(why);
            }
            if route(router, &mut message, tried).await {
                Ok(())
            } else {
                self.send_result(message)
            }
        }
    }

    /// Puts a message into a lane that has credit for it, and requests the credit that lanes lack. A keyed message may
    /// instead be held until the receiver of its key may have it.
    pub(super) fn assign_now(&self, message: &mut Outgoing<Option<T>>) -> Result<(), Unassigned> {
        self.find_key(message);
        match message.key {
            _ if message.fault.is_some() => Err(Unassigned::Faulty),
            Some(key) => self.router().assign_by_key(key, message),
            None => self.router().assign_now(message),
        }
    }

    /// Computes the key of a message, if the sender has a key function. If that fails, the message has a fault.
    #[inline]
    fn find_key(&self, message: &mut Outgoing<Option<T>>) {
        if let (Some(key_of), Some(value)) = (&self.key_of, &message.value) {
            match key_of(value) {
                Ok(key) => message.key = Some(key),
                Err(error) => message.fault = Some(EncodeFault::Encode(error)),
            }
        }
    }

    /// Converts a message that no lane accepted into an error. Do not call this for an accepted message: a message that
    /// was sent to another process still has its value, too.
    #[cold]
    pub(super) fn send_result(&self, message: Outgoing<Option<T>>) -> Result<(), SendError<T>> {
        match message.value {
            None => Ok(()),
            Some(value) => Err(error_for(value, message.fault)),
        }
    }

    /// Builds the result of a non-blocking send. `why` is the reason why no lane accepted the message.
    #[cold]
    pub(super) fn try_send_result(
        &self,
        message: Outgoing<Option<T>>,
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

/// Routes a message that has a span or a tap, or for which the first attempt has failed with `tried`. Returns
/// whether a lane has accepted it. If not, the message has a fault or the router is closed.
#[inline]
async fn route(router: &Router, message: &mut Outgoing, tried: Option<Unassigned>) -> bool {
    let span = message.begin_span("send", &router.namespace);
    let copy = router.copy_for_taps(message);
    let mut assigned = match (tried, message.key) {
        (Some(why), _) => Err(why),
        _ if message.fault.is_some() => Err(Unassigned::Faulty),
        (None, Some(key)) => router.assign_by_key(key, message),
        (None, None) => router.assign(message),
    };
    if assigned == Err(Unassigned::Full) {
        assigned = match message.key {
            Some(key) => router.assign_by_key_in_turn(key, message).await,
            None => router.assign_in_line(message).await,
        };
    }
    if assigned.is_err() {
        span.end(Some(error_for((), message.fault.clone()).kind()));
        return false;
    }
    router.send_to_taps(copy);
    true
}

#[cold]
fn invalid_headers<T>(value: Option<T>, error: &HeadersError) -> Result<(), SendError<T>> {
    value.map_or(Ok(()), |value| Err(SendError::Encode { value, reason: error.to_string() }))
}

/// Builds the error that returns a value to the application. Without a fault, the router is closed.
fn error_for<T>(value: T, fault: Option<EncodeFault>) -> SendError<T> {
    match fault {
        Some(EncodeFault::Encode(error)) => SendError::Encode { value, reason: error.to_string() },
        Some(EncodeFault::TooLarge { len, max }) => {
            SendError::TooLarge { value, size: len, limit: max }
        }
        None => SendError::Closed(value),
    }
}
