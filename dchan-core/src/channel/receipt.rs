//! Waiting for the outcome of one message.

use std::{future::poll_fn, sync::Arc, time::Duration};

use super::ReceiptError;
use crate::{
    lane::{Outcome, ReceiptCell},
    router::Losses,
};

/// A handle to the outcome of one message, returned by [`Sender::send_tracked`](crate::Sender::send_tracked).
///
/// Dropping the receipt has no effect on the message. A [shutdown](crate::Node::shutdown) does not report a loss again
/// that the receipt has returned.
#[derive(Debug)]
#[must_use = "without waiting for it, a receipt says nothing: use `send` instead"]
pub struct Receipt {
    cell: Arc<ReceiptCell>,
    losses: Arc<Losses>,
    /// How many flushes had failed when the message was accepted. A later one may have reported its loss.
    failed_flushes: u64,
}

impl Receipt {
    /// Creates the receipt for a message that was just accepted, and whose outcome will be stored in `cell`.
    pub(crate) fn new(cell: Arc<ReceiptCell>, losses: &Arc<Losses>) -> Self {
        Self { cell, losses: losses.clone(), failed_flushes: losses.failed_flushes() }
    }

    /// Waits until the message is acknowledged: the receiving application has taken it or, if the receiver is a worker,
    /// has completed the job.
    ///
    /// # Errors
    ///
    /// Returns a [`ReceiptError`] if the message was not taken or its outcome is unknown. Never returns
    /// [`ReceiptError::TimedOut`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Calling it again waits for the same outcome.
    #[doc(alias = "ack")]
    #[doc(alias = "acknowledged")]
    pub async fn taken(&mut self) -> Result<(), ReceiptError> {
        let outcome = poll_fn(|cx| self.cell.poll(cx.waker())).await;
        self.report(outcome)
    }

    /// Waits until the message is acknowledged, like [`taken`](Self::taken), but for at most `time`.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`taken`](Self::taken), and [`ReceiptError::TimedOut`] if the timeout expires. The
    /// message may still be taken after a timeout.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Calling it again waits for the same outcome.
    pub async fn taken_within(&mut self, time: Duration) -> Result<(), ReceiptError> {
        match tokio::time::timeout(time, self.taken()).await {
            Ok(outcome) => outcome,
            Err(_) => Err(ReceiptError::TimedOut(time)),
        }
    }

    /// Returns the outcome of the message without waiting, or `None` if the message has no outcome yet.
    pub fn outcome(&self) -> Option<Result<(), ReceiptError>> {
        self.cell.outcome().map(|outcome| self.report(outcome))
    }

    /// Returns the outcome for the application, which knows of it from now on.
    fn report(&self, outcome: Outcome) -> Result<(), ReceiptError> {
        self.losses.on_receipt(&self.cell, outcome, self.failed_flushes);
        to_result(outcome)
    }
}

/// Converts the outcome of a message to the result of its [`Receipt`]. Every outcome except `Taken` is an error.
fn to_result(outcome: Outcome) -> Result<(), ReceiptError> {
    match outcome {
        Outcome::Taken => Ok(()),
        Outcome::Unknown => Err(ReceiptError::Unknown),
        Outcome::Undecodable => Err(ReceiptError::Undecodable),
        Outcome::NoReceiver => Err(ReceiptError::NoReceiver),
        Outcome::Failed => Err(ReceiptError::Failed),
    }
}
