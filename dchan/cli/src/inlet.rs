//! Where `dchan recv` gets its messages.

use dchan::{Headers, Receiver, RecvError, subjects::Subscription};
use futures::FutureExt;
use serde::de::DeserializeOwned;

/// A receiver of the channel, or a subscription to some of its subjects.
pub(crate) enum Inlet<T: Send + 'static> {
    Receiver(Box<Receiver<T>>),
    Subscription {
        subscription: Subscription<T>,
        /// The error that has ended the last batch. It is returned next, so that it keeps its place.
        error: Option<RecvError>,
    },
}

impl<T: DeserializeOwned + Clone + Send + Sync + 'static> Inlet<T> {
    /// Waits for a message, and appends it and those behind it, up to `limit`. Returns how many were missed before them,
    /// if that is known. Appends none if the receiver is closed. This is cancel safe.
    pub(crate) async fn recv_many(
        &mut self,
        messages: &mut Vec<T>,
        limit: usize,
    ) -> Result<u64, RecvError> {
        let (subscription, error) = match self {
            Self::Receiver(receiver) => {
                receiver.recv_many(messages, limit).await?;
                return Ok(receiver.take_missed());
            }
            Self::Subscription { subscription, error } => (subscription, error),
        };
        if let Some(error) = error.take() {
            return Err(error);
        }

        messages.push(subscription.recv().await?.into_value());
        for _ in 1..limit {
            match subscription.recv().now_or_never() {
                Some(Ok(message)) => messages.push(message.into_value()),
                Some(Err(next)) => {
                    *error = Some(next);
                    break;
                }
                None => break,
            }
        }
        Ok(0)
    }

    /// Does the same for one message, and sets `headers` to its own.
    pub(crate) async fn recv_with_headers(
        &mut self,
        messages: &mut Vec<T>,
        headers: &mut Headers,
    ) -> Result<u64, RecvError> {
        match self {
            Self::Receiver(receiver) => {
                let Some(delivery) = receiver.recv_delivery().await? else {
                    return Ok(0);
                };
                *headers = delivery.headers().clone();
                messages.push(delivery.value);
                Ok(delivery.missed)
            }
            Self::Subscription { subscription, .. } => {
                let message = subscription.recv().await?;
                *headers = message.headers().clone();
                messages.push(message.into_value());
                Ok(0)
            }
        }
    }

    /// Returns how many messages were missed since the last one. A subscription reports gaps instead.
    pub(crate) fn take_missed(&mut self) -> u64 {
        match self {
            Self::Receiver(receiver) => receiver.take_missed(),
            Self::Subscription { .. } => 0,
        }
    }

    /// Gives messages that were not written to other receivers. Those of a subscription were only copies.
    pub(crate) fn hand_back(self, unwritten: Vec<T>) {
        if let Self::Receiver(receiver) = self {
            // The call itself hands them back. Its future would only wait for the receiver's removal from the view,
            // which goes on in the background.
            drop(receiver.hand_back_with(unwritten));
        }
    }
}
