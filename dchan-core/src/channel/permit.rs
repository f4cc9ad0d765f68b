//! Permits, which reserve the credit for one message before that message exists.

use std::{fmt, ops::Deref, sync::Arc};

use serde::Serialize;

use super::{SendError, Sender, TrySendError};
use crate::{
    Headers,
    router::{Reserved, Router},
};

/// Reserved capacity for one message at a receiver, returned by [`Sender::reserve`].
///
/// Dropping the permit releases the capacity.
pub struct Permit<'a, T> {
    sender: &'a Sender<T>,
    reservation: CreditReservation<&'a Router>,
    headers: Headers,
}

/// A [`Permit`] that owns its sender, returned by [`Sender::reserve_owned`].
pub struct OwnedPermit<T> {
    reservation: CreditReservation<Arc<Router>>,
    sender: Sender<T>,
    headers: Headers,
}

/// Reserved credit, which is released when this is dropped.
pub(super) struct CreditReservation<R: Deref<Target = Router>> {
    router: R,
    /// `None` once the credit has been used.
    reserved: Option<Reserved>,
}

impl<R: Deref<Target = Router>> CreditReservation<R> {
    /// Takes over credit that was reserved at the router, and releases it if no message uses it.
    pub(super) fn new(router: R, reserved: Reserved) -> Self {
        Self { router, reserved: Some(reserved) }
    }

    /// Sends a message with the reserved credit, without waiting. The credit is consumed or released even if the
    /// message is rejected.
    fn send<T: Serialize + Send + 'static>(
        mut self,
        sender: &Sender<T>,
        headers: Headers,
        value: T,
    ) -> Result<(), TrySendError<T>> {
        if let Err(error) = headers.check() {
            let reason = error.to_string();
            return Err(TrySendError::Never(SendError::Encode { value, reason }));
        }

        // The router uses up or releases the credit from here on, so `drop` must not release it again.
        match self.reserved.take() {
            Some(reserved) => sender.send_reserved(&reserved, headers, value),
            None => Err(TrySendError::Full(value)),
        }
    }
}

impl<R: Deref<Target = Router>> Drop for CreditReservation<R> {
    fn drop(&mut self) {
        if let Some(reserved) = self.reserved.take() {
            self.router.unreserve(&reserved);
        }
    }
}

impl<'a, T: Serialize + Send + 'static> Permit<'a, T> {
    /// Combines the sender with credit that was reserved for it.
    pub(super) fn new(sender: &'a Sender<T>, reservation: CreditReservation<&'a Router>) -> Self {
        Self { sender, reservation, headers: Headers::default() }
    }

    /// Adds a header to the message, replacing any earlier header with the same key.
    ///
    /// A header is a string that the receiver looks up by its key. Headers stay with the message until it is taken,
    /// both within a process and between nodes, across retries, and in a [dead letter](crate::DeadLetter).
    ///
    /// [`send`](Self::send) returns an error unless the headers follow these rules:
    ///
    /// - All keys and values together have at most [`Headers::MAX`] bytes. These bytes also count towards the [size
    ///   limit](crate::Limits::message) of the message.
    /// - No key begins with the reserved prefix `dchan.`.
    ///
    /// ```
    /// # use dchan_core::Sender;
    /// # async fn example(orders: Sender<String>) -> Result<(), Box<dyn std::error::Error>> {
    /// let permit = orders.reserve().await?;
    /// permit.header("shop", "eu").header("priority", "high").send("widget".into())?;
    /// # Ok(()) }
    /// ```
    pub fn header(mut self, key: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.headers.set(key.as_ref(), value.as_ref());
        self
    }

    /// Sends a message using the reserved capacity.
    ///
    /// # Errors
    ///
    /// Returns a [`TrySendError`], which contains the message, in these cases:
    ///
    /// - The message cannot be encoded or is too large, or its [headers](Self::header) are invalid.
    /// - The receiver is gone and no other receiver has capacity.
    /// - The node has stopped.
    pub fn send(self, value: T) -> Result<(), TrySendError<T>> {
        self.reservation.send(self.sender, self.headers, value)
    }
}

impl<T: Serialize + Send + 'static> OwnedPermit<T> {
    /// Combines the sender with credit that was reserved for it.
    pub(super) fn new(sender: Sender<T>, reservation: CreditReservation<Arc<Router>>) -> Self {
        Self { sender, reservation, headers: Headers::default() }
    }

    /// Adds a header to the message. See [`Permit::header`].
    pub fn header(mut self, key: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.headers.set(key.as_ref(), value.as_ref());
        self
    }

    /// Sends a message using the reserved capacity, and returns the sender.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Permit::send`]. The sender is dropped in that case.
    pub fn send(self, value: T) -> Result<Sender<T>, TrySendError<T>> {
        let Self { sender, reservation, headers } = self;
        reservation.send(&sender, headers, value)?;
        Ok(sender)
    }

    /// Releases the reserved capacity without sending a message, and returns the sender.
    pub fn release(self) -> Sender<T> {
        self.sender
    }
}

impl<T> fmt::Debug for Permit<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Permit").field("sender", self.sender).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for OwnedPermit<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnedPermit")
            .field("sender", &self.sender)
            .finish_non_exhaustive()
    }
}
